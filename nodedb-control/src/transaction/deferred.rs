//! The constraint checks that a transaction has deferred to its commit, or to `SET CONSTRAINTS … IMMEDIATE`.
//!
//! This module keeps the queue and decides when a check is due. The write pipeline supplies the checks
//! ([`DeferredCheck`]). A check that has passed stays in the queue while `ROLLBACK TO` can undo the reason why it passed.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::CommandNumber;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState};

use super::{Command, StatementContext, Transaction};

/// A constraint check that a transaction has postponed, such as that of a deferred foreign key.
pub trait DeferredCheck {
    /// Whether the check reads or verifies rows of this table.
    fn concerns(&self, table: CollectionId) -> bool;

    /// The approximate memory of the queued check, in bytes.
    fn bytes(&self) -> usize;

    /// Whether this check calls a trigger function. If so, it needs the session to run that function.
    fn calls_routine(&self) -> bool {
        false
    }

    /// Runs the constraint check if it is due, and returns whether it ran. It is due at the commit (`is_commit`), or when
    /// the constraint is no longer deferred. A violation is returned as an error.
    fn run<'a>(
        &'a self,
        context: &'a StatementContext,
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
    _memory: Charge,
}

struct Entry {
    check: Rc<dyn DeferredCheck>,
    /// The statement that queued it.
    command: CommandNumber,
    /// The `SET CONSTRAINTS` in which it passed.
    passed_in: Option<CommandNumber>,
    _memory: Charge,
}

/// The work that a transaction has postponed until its commit, such as the checks of `DEFERRED` constraints.
#[derive(Default)]
pub struct Deferred {
    /// The keys that the transaction has written in synced tables. After the transaction has ended, sync replicas read
    /// these keys again when they pull changes.
    pub(super) synced: RefCell<Option<crate::node::sync::Writing>>,
    /// The innermost trigger that is running. `None` if there is none, or if its table does not belong to a sync
    /// subscription.
    pub(crate) firing: RefCell<Option<nodedb_sync::Trigger>>,
    pub replay: super::replay::Replay,
    entries: RefCell<Vec<Entry>>,
    modes: RefCell<Vec<Mode>>,
    /// All entries and modes are charged here: the account of the first statement that has added one.
    account: OnceCell<Arc<MemoryAccount>>,
    /// The calls of [`run_due`] in progress. A trigger can run `SET CONSTRAINTS` itself.
    running: Rc<()>,
    /// The tables with async triggers that it has written, each with the first statement that did.
    async_writes: RefCell<Vec<(CommandNumber, CollectionId)>>,
    /// The topic messages that the transaction has published. They are written at the commit.
    pub messages: super::messages::Messages,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.borrow().is_empty()
    }

    fn charge(&self, context: &StatementContext, bytes: usize) -> Result<Charge> {
        let mut memory = Charge::new(self.account.get_or_init(|| context.account()).clone());
        memory.add(bytes).map_err(|failure| {
            failure.with_hint(
                "Run the deferred checks earlier with SET CONSTRAINTS ALL IMMEDIATE, or commit.",
            )
        })?;
        Ok(memory)
    }

    /// Queues a check on behalf of the statement with the number `command`. Fails with 53200 if memory is short.
    pub(crate) fn push(
        &self,
        context: &StatementContext,
        command: CommandNumber,
        check: Rc<dyn DeferredCheck>,
    ) -> Result<()> {
        let _memory = self.charge(context, size_of::<Entry>() + check.bytes())?;
        self.entries.borrow_mut().push(Entry {
            check,
            command,
            passed_in: None,
            _memory,
        });
        Ok(())
    }

    /// Whether a trigger waits in the queue.
    pub(crate) fn has_triggers(&self) -> bool {
        self.entries
            .borrow()
            .iter()
            .any(|entry| entry.passed_in.is_none() && entry.check.calls_routine())
    }

    /// Records a `SET CONSTRAINTS` by the statement with the number `command`. An empty `names` means all constraints.
    /// Fails with 53200 if memory is short.
    pub(crate) fn set_mode(
        &self,
        context: &StatementContext,
        command: CommandNumber,
        names: &[String],
        are_deferred: bool,
    ) -> Result<()> {
        let bytes = names.iter().map(|name| size_of::<String>() + name.len());
        let _memory = self.charge(context, size_of::<Mode>() + bytes.sum::<usize>())?;
        self.modes.borrow_mut().push(Mode {
            command,
            names: names.to_vec(),
            are_deferred,
            _memory,
        });
        Ok(())
    }

    /// Whether a foreign key or a constraint trigger is deferred at present.
    pub(crate) fn is_deferred(&self, name: &str, timing: ReferenceTiming) -> bool {
        if self.replay.is_relaxed.get() {
            return true;
        }
        if timing == ReferenceTiming::Always {
            return false;
        }
        let modes = self.modes.borrow();
        let applies =
            |mode: &&Mode| mode.names.is_empty() || mode.names.iter().any(|known| known == name);
        match modes.iter().rev().find(applies) {
            Some(mode) => mode.are_deferred,
            None => timing == ReferenceTiming::Deferred,
        }
    }

    /// Undoes the effects of the statements numbered `from` and later on the deferred checks. Checks that they queued are
    /// removed. Checks that passed during those statements become pending again.
    pub(super) fn undo(&self, from: CommandNumber) {
        let mut entries = self.entries.borrow_mut();
        entries.retain(|entry| entry.command < from);
        for entry in entries.iter_mut() {
            entry.passed_in.take_if(|passed| *passed >= from);
        }
        self.modes.borrow_mut().retain(|mode| mode.command < from);
        self.async_writes
            .borrow_mut()
            .retain(|(command, _)| *command < from);
        self.messages.undo(from);
        self.replay.undo(from);
    }

    /// Records that the statement numbered `command` writes to `table`, if that table has an async trigger.
    pub(crate) fn note_write(&self, command: CommandNumber, table: &Collection) {
        if table.triggers.iter().any(|trigger| trigger.is_async) && !self.has_async_events(table.id)
        {
            self.async_writes.borrow_mut().push((command, table.id));
        }
    }

    /// Whether the transaction has written rows of this table that will fire an async trigger after the commit.
    pub(crate) fn has_async_events(&self, table: CollectionId) -> bool {
        self.async_writes
            .borrow()
            .iter()
            .any(|(_, id)| *id == table)
    }

    /// Forgets that the transaction has written to `table`, so that no async trigger events count as pending for it. Used
    /// after a table rewrite, because copied rows fire no async triggers.
    pub(crate) fn forget_writes(&self, table: CollectionId) {
        self.async_writes
            .borrow_mut()
            .retain(|(_, id)| *id != table);
    }

    /// Fails with 55006 if the transaction has a pending deferred check on this table. The table must not be altered
    /// before that check has run.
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
    /// Fails with 55006 while a deferred check of the table's rows is pending. See [`Deferred::check_settled`].
    pub fn check_settled(&self, id: CollectionId) -> Result<()> {
        match self.catalog().collection_by_id(id) {
            Some(table) => self.deferred.check_settled(table),
            None => Ok(()),
        }
    }
}

/// Runs all deferred checks of a transaction before it commits.
pub(super) async fn check_all(
    context: &StatementContext,
    transaction: &Rc<Transaction>,
) -> Result<()> {
    let command = transaction.command(context.lock_timeouts);
    let mut context = context.clone();
    context.command = Some(command.clone());
    run_due(&context, &command, true).await
}

/// Runs the queued checks that are no longer deferred, or all of them at the commit. Checks that are queued meanwhile are
/// included.
pub(crate) async fn run_due(
    context: &StatementContext,
    command: &Command,
    is_commit: bool,
) -> Result<()> {
    let Deferred {
        entries, running, ..
    } = &command.transaction.deferred;
    let running = running.clone();
    for at in 0.. {
        let check = match entries.borrow_mut().get_mut(at) {
            None => break,
            Some(entry) if entry.passed_in.is_some() => continue,
            Some(entry) => {
                entry.passed_in = Some(command.transaction_ref.command);
                entry.check.clone()
            }
        };
        // A check sees what the triggers before it have written.
        let context = context.after_routines();
        let has_run = check
            .run(&context, context.require_command()?, is_commit)
            .await;
        if has_run != Ok(true)
            && let Some(entry) = entries.borrow_mut().get_mut(at)
        {
            entry.passed_in = None;
        }
        has_run?;
    }
    // Each running call holds one reference, and the transaction another.
    let is_outermost = Rc::strong_count(&running) == 2;
    if is_outermost && !command.transaction.has_savepoints() {
        entries
            .borrow_mut()
            .retain(|entry| entry.passed_in.is_none());
    }
    Ok(())
}
