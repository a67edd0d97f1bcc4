//! The unique entries and foreign key checks of a load.
//!
//! All rows are new, so entries are only added, and references are checked while more rows arrive. A table whose
//! foreign key refers to itself cannot be loaded like this, because a row may refer to a later one.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_types::schema::Reference;
use nodedb_types::{Collection, CollectionId, DataType, Failure, Index, Result, Value, key, row};

use super::foreign_key::{Check, check_or_defer, not_present, referred, target};
use crate::catalog::Snapshot;
use crate::transaction::{Command, StatementContext};

/// Keys that are remembered, so that each is looked for once. When there are more it begins again.
const KNOWN_MAX: usize = 1 << 16;

/// The entries of one unique index.
pub struct Entries {
    index: Arc<Index>,
    pub collection: CollectionId,
    columns: Vec<usize>,
    types: Vec<DataType>,
}

/// A foreign key of the table.
struct Referring {
    reference: Reference,
    to: Arc<Collection>,
    /// The columns of the key that it refers to, in that key's order.
    order: Vec<usize>,
    /// Keys to be looked for.
    new: BTreeSet<Box<[u8]>>,
    known: BTreeSet<Box<[u8]>>,
}

/// See the module.
pub struct NewRows {
    collection: Arc<Collection>,
    pub entries: Vec<Entries>,
    references: Vec<Referring>,
}

impl Entries {
    /// The key and the content of a new row's entry; `None` when a value is NULL.
    pub fn of(&self, values: &[Value], row_key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        if self.columns.iter().any(|column| values[*column].is_null()) {
            return Ok(None);
        }
        let own = self.columns.iter().map(|column| &values[*column]);
        let key = key::of_all(own.clone())?;
        key::check_length(&key)?;
        let all = own.cloned().chain([Value::Bytea(row_key.to_vec())]);
        let content = row::encode(&all.collect::<Vec<_>>(), &self.types)?;
        Ok(Some((key, content)))
    }

    /// What a duplicate entry means for the table.
    pub fn failure(&self, of: &Collection, failure: Failure) -> Failure {
        let duplicate = of.duplicate(self.index.name.to_string());
        match failure.detail() {
            Some(detail) => duplicate.with_detail(detail),
            None => duplicate,
        }
    }
}

impl NewRows {
    /// What depends on new rows of the table; `None` when they may refer to one another.
    pub fn new(catalog: &Snapshot, collection: &Arc<Collection>) -> Result<Option<NewRows>> {
        catalog.check_enforcing_indexes(collection.id)?;
        if collection.references.iter().any(|r| r.to == collection.id) {
            return Ok(None);
        }
        let entries = catalog.indexes_of(collection.id).filter_map(|index| {
            let entries = index.entries(collection)?;
            Some(Entries {
                index: index.clone(),
                collection: entries.id,
                columns: index.entry_columns(),
                types: entries.columns.iter().map(|c| c.data_type).collect(),
            })
        });
        let referring = |reference: &Reference| {
            let to = target(catalog, reference)?;
            let (_, order) = referred(catalog, &to, reference)?;
            Ok(Referring {
                reference: reference.clone(),
                to,
                order,
                new: BTreeSet::new(),
                known: BTreeSet::new(),
            })
        };
        Ok(Some(NewRows {
            entries: entries.collect(),
            references: collection
                .references
                .iter()
                .map(referring)
                .collect::<Result<_>>()?,
            collection: collection.clone(),
        }))
    }

    /// Whether nothing depends on the rows.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.references.is_empty()
    }

    /// Notes what the row refers to.
    pub fn note(&mut self, values: &[Value]) -> Result<()> {
        for referring in &mut self.references {
            let Referring {
                reference,
                to,
                order,
                ..
            } = &*referring;
            if reference.columns.iter().any(|at| values[*at].is_null()) {
                continue;
            }
            let mut key = Vec::new();
            for at in order {
                let data_type = &to.columns[reference.to_columns[*at]].data_type;
                let value = values[reference.columns[*at]].clone();
                let Ok(value) = value.coerce(data_type) else {
                    let all = reference.columns.iter().map(|at| values[*at].clone());
                    let all: Vec<Value> = all.collect();
                    return Err(not_present(&self.collection, reference, to, &all));
                };
                key::encode(&value, &mut key)?;
            }
            if !referring.known.contains(&key[..]) {
                referring.new.insert(key.into());
            }
        }
        Ok(())
    }

    /// Locks what was noted, unless its foreign key is deferred; 23503 when it is not there.
    pub async fn check_references(
        &mut self,
        caller: &StatementContext,
        command: &Command,
    ) -> Result<()> {
        for referring in &mut self.references {
            if referring.new.is_empty() {
                continue;
            }
            let keys = std::mem::take(&mut referring.new);
            if referring.known.len() + keys.len() > KNOWN_MAX {
                referring.known.clear();
            }
            referring.known.extend(keys.iter().cloned());
            let present = Check::Present {
                of: self.collection.clone(),
                reference: referring.reference.clone(),
                keys,
            };
            check_or_defer(caller, command, present, false).await?;
        }
        Ok(())
    }
}
