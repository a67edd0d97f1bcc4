//! The unique entries and foreign key checks of a load.
//!
//! All rows are new, so entries are only added, and references are checked while more rows arrive. The rules are those of
//! the write pipeline: [`Entries`] and [`Keys`] (C1). A table with a constraint that needs all rows at once is not loaded
//! like this.

use std::sync::Arc;

use nodedb_types::{Collection, Result, Value, threshold};

use super::foreign_key::{Check, Keys, are_ignored, check_or_defer};
use super::unique::Entries;
use crate::catalog::Snapshot;
use crate::transaction::{Command, StatementContext};

/// Keys that are remembered, so that each is looked for once. When there are more it begins again.
const KNOWN_MAX: usize = 1 << 16;

/// The keys of one foreign key of the table.
#[derive(Default)]
struct Referring {
    /// To be looked for.
    new: Keys,
    known: Keys,
}

/// The unique index entries and foreign key checks for the new rows of a bulk load.
pub(super) struct NewRows {
    collection: Arc<Collection>,
    pub entries: Vec<Entries>,
    /// In the order of the table's foreign keys. Empty if these are switched off.
    references: Vec<Referring>,
}

impl NewRows {
    /// Collects the unique indexes and foreign keys that a bulk load must maintain. The table must be locked.
    ///
    /// Returns `None` if the table references itself, has an exclusion constraint or a deferrable unique constraint, or
    /// records each written row for a subscription or for peers.
    pub fn new(
        context: &StatementContext,
        catalog: &Snapshot,
        collection: &Arc<Collection>,
    ) -> Option<NewRows> {
        let indexes = || catalog.indexes_of(collection.id);
        let checks_keys = !are_ignored(context, collection);
        let mut reaching = catalog.references_reaching(collection);
        if checks_keys && reaching.any(|(of, _)| of.id == collection.id)
            || super::sync::is_recorded_at_once(collection)
            || indexes().any(|index| index.properties.exclusion.is_some())
        {
            return None;
        }
        let references = collection.references.iter().filter(|_| checks_keys);
        Some(NewRows {
            entries: indexes()
                .filter_map(|index| Entries::of(collection, index))
                .collect(),
            references: references.map(|_| Referring::default()).collect(),
            collection: collection.clone(),
        })
    }

    /// Whether a bulk load has nothing to check or maintain here, because the table has no unique indexes and no foreign
    /// keys.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.references.is_empty()
    }

    /// Collects the foreign key values of a new row, to be checked later.
    pub fn note(&mut self, values: &[Value]) -> Result<()> {
        let table = &self.collection;
        for (reference, keys) in table.references.iter().zip(&mut self.references) {
            let own = reference.columns.iter().map(|at| &values[*at]);
            keys.new.add(table, reference, own)?;
        }
        Ok(())
    }

    /// Checks the foreign keys of the rows added since the last call, and locks the rows that they reference. Fails with
    /// 23503 if a referenced row does not exist. For a deferred foreign key, it only queues the check.
    pub async fn check_references(
        &mut self,
        context: &StatementContext,
        command: &Command,
    ) -> Result<()> {
        for (reference, own) in self.collection.references.iter().zip(&mut self.references) {
            if own.known.len() > threshold(KNOWN_MAX, 1) {
                own.known = Keys::default();
            }
            let keys = std::mem::take(&mut own.new).unless_in(&mut own.known);
            if keys.is_empty() {
                continue;
            }
            let present = Check::Present {
                of: self.collection.clone(),
                reference: reference.clone(),
                keys,
            };
            check_or_defer(context, command, present, false).await?;
        }
        Ok(())
    }
}
