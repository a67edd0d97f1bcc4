//! The constraint checks that a transaction has deferred to its commit, or to `SET CONSTRAINTS … IMMEDIATE`.
//!
//! This module keeps the queue and decides when a check is due. The write pipeline supplies the checks
//! ([`DeferredCheck`]). A check that has passed stays in the queue while `ROLLBACK TO` can undo the reason why it passed.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::CommandNumber;
use nodedb_types::schema::{Reference, ReferenceTiming};
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState};

use super::{Command, StatementContext, Transaction};

/// A queued check of one constraint.
pub trait DeferredCheck {
    /// Whether it reads or checks rows of this table.
    fn concerns(&self, table: CollectionId) -> bool;

    /// Runs the check. Returns false without running it if the constraint is still deferred, unless `is_commit`.
    fn run<'a>(
        &'a self,
        caller: &'a StatementContext,
        command: &'a Command,
        is_commit: bool,
    ) -> LocalBoxFuture<'a, Result<bool>>;
}

/// `SET CONSTRAINTS`.
struct Mode {
    command: CommandNumber,
    /// Empty for `ALL`.
    names: Vec<String>,
    are_deferred: bool,
}

struct Entry {
    check: Rc<dyn DeferredCheck>,
    /// The statement that queued it.
    command: CommandNumber,
    /// The `SET CONSTRAINTS` in which it passed.
    passed_in: Option<CommandNumber>,
}

/// The deferred checks of a transaction.
#[derive(Default)]
pub struct Deferred {
    entries: RefCell<Vec<Entry>>,
    modes: RefCell<Vec<Mode>>,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.borrow().is_empty()
    }

    /// Queues a check for the statement with this number.
    pub(crate) fn push(&self, command: CommandNumber, check: Rc<dyn DeferredCheck>) {
        self.entries.borrow_mut().push(Entry {
            check,
            command,
            passed_in: None,
        });
    }

    /// Whether a foreign key is deferred at present.
    pub(crate) fn is_deferred(&self, reference: &Reference) -> bool {
        if reference.timing == ReferenceTiming::Always {
            return false;
        }
        let modes = self.modes.borrow();
        let applies = |mode: &&Mode| mode.names.is_empty() || mode.names.contains(&reference.name);
        match modes.iter().rev().find(applies) {
            Some(mode) => mode.are_deferred,
            None => reference.timing == ReferenceTiming::Deferred,
        }
    }

    /// Undoes the statements from this number on: removes their checks, and makes those that passed in them due again.
    pub(super) fn undo(&self, from: CommandNumber) {
        let mut entries = self.entries.borrow_mut();
        entries.retain(|entry| entry.command < from);
        for entry in entries.iter_mut() {
            entry.passed_in.take_if(|passed| *passed >= from);
        }
        self.modes.borrow_mut().retain(|mode| mode.command < from);
    }

    /// Fails with 55006 while a check of the table's rows is pending.
    pub fn check_settled(&self, table: &Collection) -> Result<()> {
        let is_pending =
            |entry: &Entry| entry.passed_in.is_none() && entry.check.concerns(table.id);
        if !self.entries.borrow().iter().any(is_pending) {
            return Ok(());
        }
        let name = &table.name;
        let message =
            format!("cannot change table \"{name}\" because it has pending trigger events");
        Err(Failure::new(SqlState::ObjectInUse, message)
            .with_hint("SET CONSTRAINTS ALL IMMEDIATE checks its foreign keys now."))
    }
}

impl Transaction {
    /// See [`Deferred::check_settled`].
    pub fn check_settled(&self, id: CollectionId) -> Result<()> {
        match self.catalog().collection_by_id(id) {
            Some(table) => self.deferred.check_settled(table),
            None => Ok(()),
        }
    }
}

/// Runs all deferred checks of a transaction before it commits.
pub(super) async fn check_all(caller: &StatementContext, open: &Rc<Transaction>) -> Result<()> {
    let command = open.command(caller.patience);
    let mut caller = caller.clone();
    caller.command = Some(command.clone());
    check_due(&caller, &command, true).await
}

/// `SET CONSTRAINTS`. No names mean all constraints.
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
    check_due(caller, command, false).await
}

async fn check_due(caller: &StatementContext, command: &Command, is_commit: bool) -> Result<()> {
    let entries = &command.open.deferred.entries;
    let count = entries.borrow().len();
    for at in 0..count {
        let check = match &entries.borrow()[at] {
            entry if entry.passed_in.is_none() => entry.check.clone(),
            _ => continue,
        };
        if check.run(caller, command, is_commit).await? {
            entries.borrow_mut()[at].passed_in = Some(command.within.command);
        }
    }
    if !command.open.has_savepoints() {
        entries
            .borrow_mut()
            .retain(|entry| entry.passed_in.is_none());
    }
    Ok(())
}
