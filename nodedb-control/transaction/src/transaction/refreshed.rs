//! Materialized views that were refreshed after a transaction took its snapshot.
//!
//! A refresh writes a new collection, of which that snapshot sees nothing. As in PostgreSQL, the transaction reads the new
//! rows nevertheless: it takes a second snapshot for this view alone. If it has read the old rows, it cannot repeat that
//! read, and fails with 40001.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::request::Statement;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{CollectionId, Result, SchemaVersion};

use super::{Command, StatementContext, Transaction, rewritten};

/// The materialized views that a transaction has read, by their first ids.
#[derive(Default)]
pub(super) struct ReadViews(RefCell<BTreeMap<CollectionId, ReadView>>);

struct ReadView {
    /// The collection that had the view's rows.
    collection: CollectionId,
    /// Set if the transaction's snapshot is too old for it.
    snapshot: Option<SnapshotGuard>,
}

impl Transaction {
    /// Like [`Transaction::check_filled`], for a statement of the session. It may read a refreshed view.
    pub fn admit_reads(&self, schema_versions: &[(CollectionId, SchemaVersion)]) -> Result<()> {
        if self.isolation() == Isolation::ReadCommitted {
            return Ok(());
        }
        let catalog = self.catalog();
        for table in schema_versions {
            let is_filled = self.check_filled(std::slice::from_ref(table));
            // An incremental view changes with its tables, so a later state of it would contradict them.
            let view = catalog.collection_by_id(table.0);
            let view = view.filter(|own| own.materialized.is_some() && own.consumer().is_none());
            let Some(view) = view else {
                is_filled?;
                continue;
            };
            let mut views = self.snapshots.views.0.borrow_mut();
            let read = views.entry(view.first_id()).or_insert_with(|| ReadView {
                collection: view.id,
                snapshot: is_filled.is_err().then(|| self.worker.slot.acquire()),
            });
            assert!(
                read.snapshot.is_none() || self.snapshots.main.borrow().is_some(),
                "a view gets a later snapshot only after the transaction has taken its own"
            );
            if read.collection != view.id || read.snapshot.is_none() {
                is_filled?;
            }
        }
        Ok(())
    }
}

impl Command {
    /// Like [`Transaction::admit_reads`], for a statement of a `STABLE` or `IMMUTABLE` function that this command has called.
    /// That statement has the newest catalog and this command's snapshot, also at `READ COMMITTED`.
    pub fn admit_reads(&self, schema_versions: &[(CollectionId, SchemaVersion)]) -> Result<()> {
        let transaction = &self.transaction;
        let (Some(guard), Isolation::ReadCommitted) = (&self.snapshot, transaction.isolation())
        else {
            return transaction.admit_reads(schema_versions);
        };
        let catalog = transaction.catalog();
        for (id, _) in schema_versions {
            if !catalog.is_filled_after(*id, guard.snapshot()) {
                continue;
            }
            let view = catalog.collection_by_id(*id);
            let view = view.filter(|own| own.materialized.is_some() && own.consumer().is_none());
            let first_id = view.ok_or_else(|| rewritten(&catalog, *id))?.first_id();
            let mut views = transaction.snapshots.views.0.borrow_mut();
            if views.get(&first_id).is_none_or(|own| own.collection != *id) {
                let read = ReadView {
                    collection: *id,
                    snapshot: Some(transaction.worker.slot.acquire()),
                };
                views.insert(first_id, read);
            }
        }
        Ok(())
    }
}

impl StatementContext {
    /// Returns the description of the statement for a request that reads `collection`.
    pub(crate) fn reading_of<'s>(
        &self,
        statement: &'s Arc<Statement>,
        collection: CollectionId,
    ) -> Cow<'s, Arc<Statement>> {
        let Some(command) = self.command.as_ref() else {
            return Cow::Borrowed(statement);
        };
        let views = command.transaction.snapshots.views.0.borrow();
        let read = views.values().find(|own| own.collection == collection);
        match read.and_then(|own| own.snapshot.as_ref()) {
            None => Cow::Borrowed(statement),
            Some(later) => Cow::Owned(Arc::new(Statement {
                snapshot: later.snapshot().max(statement.snapshot),
                trace: statement.trace.clone(),
                schema_versions: statement.schema_versions.clone(),
                account: statement.account.clone(),
                transaction_ref: statement.transaction_ref.clone(),
                ..**statement
            })),
        }
    }
}
