//! Foreign keys that are checked when their transaction commits, or when it says `SET CONSTRAINTS … IMMEDIATE`.
//!
//! A later statement may repair what an earlier one has broken, so the rows decide: a key is looked up only if a row
//! still refers to it. A check that has passed is kept while a `ROLLBACK TO` can undo the reason why it passed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::plan::CommandNumber;
use nodedb_query::catalog::qualified;
use nodedb_types::arrow_map::value_at;
use nodedb_types::schema::{Reference, ReferenceTiming};
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState, Value, key};

use super::{Check, KEYS_AT_A_TIME, Referring, newest, present, referred, target, unused};
use crate::session::StatementContext;
use crate::transaction::{Command, Transaction};
use crate::write::RunAs;

/// `SET CONSTRAINTS`.
struct Mode {
    command: CommandNumber,
    /// None stand for all.
    names: Vec<String>,
    are_deferred: bool,
}

/// Keys of one foreign key that are to be checked. It names the constraint, whose definition is looked up when the
/// check runs: tables and columns may be renamed until then, and the referenced table may be rewritten.
struct Queued {
    /// The referencing table.
    table: CollectionId,
    constraint: String,
    keys: Vec<Vec<Value>>,
    /// The referenced table, if the keys were removed from it; `None` if new rows refer to them.
    removed_from: Option<CollectionId>,
}

struct Entry {
    queued: Rc<Queued>,
    /// The statement that has queued it.
    command: CommandNumber,
    /// The `SET CONSTRAINTS` in which it has passed.
    passed_in: Option<CommandNumber>,
}

/// The checks that a transaction has deferred.
#[derive(Default)]
pub struct Deferred {
    entries: RefCell<Vec<Entry>>,
    modes: RefCell<Vec<Mode>>,
}

impl Deferred {
    pub fn is_empty(&self) -> bool {
        self.entries.borrow().is_empty()
    }

    /// Queues a check if its constraint is deferred, and returns it otherwise.
    pub(super) fn put_off(&self, command: &Command, check: Check) -> Result<Option<Check>> {
        let (Check::Present { reference, .. } | Check::Unused { reference, .. }) = &check;
        if !self.is_deferred(reference) {
            return Ok(Some(check));
        }
        let constraint = reference.name.clone();
        let (table, keys, removed_from) = match check {
            Check::Present {
                of,
                reference,
                keys,
            } => (of.id, values_of(command, &reference, &keys)?, None),
            Check::Unused { to, of, keys, .. } => (of.id, keys, Some(to.id)),
        };
        self.entries.borrow_mut().push(Entry {
            queued: Rc::new(Queued {
                table,
                constraint,
                keys,
                removed_from,
            }),
            command: command.within.command,
            passed_in: None,
        });
        Ok(None)
    }

    fn is_deferred(&self, reference: &Reference) -> bool {
        if reference.timing == ReferenceTiming::Always {
            return false;
        }
        let modes = self.modes.borrow();
        let is_meant = |mode: &&Mode| mode.names.is_empty() || mode.names.contains(&reference.name);
        match modes.iter().rev().find(is_meant) {
            Some(mode) => mode.are_deferred,
            None => reference.timing == ReferenceTiming::Deferred,
        }
    }

    /// Undoes the statements from this number on: their checks go, and those that passed in them are due again.
    pub fn undo(&self, from: CommandNumber) {
        let mut entries = self.entries.borrow_mut();
        entries.retain(|entry| entry.command < from);
        for entry in entries.iter_mut() {
            entry.passed_in.take_if(|passed| *passed >= from);
        }
        self.modes.borrow_mut().retain(|mode| mode.command < from);
    }

    /// Fails with 55006 while a check of the collection's rows is due.
    pub fn check_settled(&self, collection: &Collection) -> Result<()> {
        let concerns = |entry: &Entry| {
            let tables = [Some(entry.queued.table), entry.queued.removed_from];
            entry.passed_in.is_none() && tables.contains(&Some(collection.id))
        };
        match self.entries.borrow().iter().any(concerns) {
            false => Ok(()),
            true => Err(Failure::new(
                SqlState::ObjectInUse,
                format!(
                    "cannot change table \"{}\" because it has pending trigger events",
                    collection.name
                ),
            )
            .with_hint("SET CONSTRAINTS ALL IMMEDIATE checks its foreign keys now.")),
        }
    }
}

/// Runs all deferred checks of a transaction, before it commits.
pub async fn settle_deferred(caller: &StatementContext, open: &Rc<Transaction>) -> Result<()> {
    let command = open.command(caller.patience);
    let mut caller = caller.clone();
    caller.command = Some(command.clone());
    settle(&caller, &command, true).await
}

/// Names no constraint for all of them.
pub async fn set_constraints(
    caller: &StatementContext,
    command: &Command,
    names: &[String],
    are_deferred: bool,
) -> Result<()> {
    command.open.deferred.modes.borrow_mut().push(Mode {
        command: command.within.command,
        names: names.to_vec(),
        are_deferred,
    });
    settle(caller, command, false).await
}

/// Runs the checks that are due. `all`: also those that are still deferred.
async fn settle(caller: &StatementContext, command: &Command, all: bool) -> Result<()> {
    let (deferred, catalog) = (&command.open.deferred, command.open.catalog());
    let count = deferred.entries.borrow().len();
    for at in 0..count {
        let queued = match &deferred.entries.borrow()[at] {
            entry if entry.passed_in.is_none() => entry.queued.clone(),
            _ => continue,
        };
        // A table or a constraint that was dropped since needs no check.
        if let Some(of) = catalog.collection_by_id(queued.table)
            && let Some(reference) = of.references.iter().find(|r| r.name == queued.constraint)
        {
            if !all && deferred.is_deferred(reference) {
                continue;
            }
            run(caller, command, of, reference, &queued).await?;
        }
        deferred.entries.borrow_mut()[at].passed_in = Some(command.within.command);
    }
    if !command.open.has_savepoints() {
        deferred
            .entries
            .borrow_mut()
            .retain(|entry| entry.passed_in.is_none());
    }
    Ok(())
}

/// Fails with 23503 if a row refers to one of the keys and no row has it.
async fn run(
    caller: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    queued: &Queued,
) -> Result<()> {
    let keys = still(caller, command, of, reference, &queued.keys).await?;
    match present(caller, command, of, reference, keys).await {
        // The message names the statement's own side of the foreign key.
        Err(failure)
            if failure.code() == SqlState::ForeignKeyViolation && queued.removed_from.is_some() =>
        {
            let to = target(&command.open.catalog(), reference)?;
            unused(caller, command, &to, of, reference, queued.keys.clone()).await?;
            Err(failure)
        }
        present => present,
    }
}

/// Keys of the collection that a foreign key refers to, as values of the foreign key.
fn values_of(
    command: &Command,
    reference: &Reference,
    keys: &BTreeSet<Box<[u8]>>,
) -> Result<Vec<Vec<Value>>> {
    let catalog = command.open.catalog();
    let to = target(&catalog, reference)?;
    let (_, order) = referred(&catalog, &to, reference)?;
    let decoded = keys.iter().map(|bytes| {
        let mut values = vec![Value::Null; order.len()];
        let mut rest = &bytes[..];
        for at in &order {
            let data_type = &to.columns[reference.to_columns[*at]].data_type;
            let (value, used) = key::decode(rest, data_type)?;
            values[*at] = value;
            rest = &rest[used..];
        }
        Ok(values)
    });
    decoded.collect()
}

/// Those of some keys that rows refer to now.
async fn still(
    caller: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<BTreeSet<Box<[u8]>>> {
    let (caller, command) = newest(caller, command);
    let catalog = command.open.catalog();
    let mut found = BTreeSet::new();
    let to = target(&catalog, reference)?;
    let (_, order) = referred(&catalog, &to, reference)?;
    for keys in keys.chunks(KEYS_AT_A_TIME) {
        let mut rows = Referring {
            of,
            reference,
            parameters: Vec::new(),
        };
        let columns = (0..reference.columns.len()).map(|at| rows.column(at));
        let columns = columns.collect::<Vec<_>>().join(", ");
        let condition = rows.is_one_of(keys.iter());
        let text = format!(
            "SELECT DISTINCT {columns} FROM {} WHERE {condition}",
            qualified(&of.name)
        );
        for batch in RunAs::owner_of(of)
            .query(&caller, &text, rows.parameters)
            .await?
        {
            for row in 0..batch.num_rows() {
                let mut bytes = Vec::new();
                for at in &order {
                    let data_type = &of.columns[reference.columns[*at]].data_type;
                    let value = value_at(RecordBatch::column(&batch, *at), row, data_type)?;
                    let to = &to.columns[reference.to_columns[*at]].data_type;
                    key::encode(&value.coerce(to)?, &mut bytes)?;
                }
                found.insert(bytes.into());
            }
        }
    }
    Ok(found)
}

impl Transaction {
    /// See [`Deferred::check_settled`].
    pub fn check_settled(&self, id: CollectionId) -> Result<()> {
        match self.catalog().collection_by_id(id) {
            Some(collection) => self.deferred.check_settled(collection),
            None => Ok(()),
        }
    }
}
