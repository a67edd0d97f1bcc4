//! The constraint checks that a transaction has deferred to its commit, or to `SET CONSTRAINTS … IMMEDIATE`.
//!
//! This module keeps the queue and decides when a check is due. The write pipeline supplies the checks
//! ([`DeferredCheck`]). A check that has passed stays in the queue while `ROLLBACK TO` can undo the reason why it passed.
//!
//! Checks between two triggers see the same writes of the transaction, so those of one constraint run as one batch.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::budget::meter::Payment;
use nodedb_bridge::plan::CommandNumber;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::{
    Collection, CollectionId, Failure, IndexId, Result, SqlState, Value, threshold,
};

use super::{Command, StatementContext, Transaction};

/// The most keys that are gathered from several checks into batches at a time.
const BATCH_KEYS_MAX: usize = 1024;

/// What a deferred check verifies about its keys. The keys of checks with an equal rule can be verified together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule<'a> {
    /// The referencing table, the name of its foreign key, and the referenced table if the keys were removed from it.
    ForeignKey(CollectionId, &'a str, Option<CollectionId>),
    /// The index of an exclusion constraint or a deferrable unique constraint.
    Exclusion(IndexId),
}

/// A constraint check that a transaction has postponed, such as that of a deferred foreign key.
pub trait DeferredCheck {
    /// Whether the check reads or verifies rows of this table.
    fn concerns(&self, table: CollectionId) -> bool;

    /// The approximate memory of the queued check, in bytes.
    fn bytes(&self) -> usize;

    /// Returns the check's rule and its keys. Returns `None` for the call of a trigger, which the session must run.
    fn keys(&self) -> Option<(Rule<'_>, &[Vec<Value>])> {
        None
    }

    /// Runs the check for `keys` if it is due, and returns whether it ran. It is due at the commit (`is_commit`), or when
    /// the constraint is no longer deferred. A violation is returned as an error.
    fn run<'a>(
        &'a self,
        context: &'a StatementContext,
        command: &'a Command,
        keys: &'a [Vec<Value>],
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
    /// No statement above this number has queued or run this entry or an earlier one. An undo starts its search here.
    command_max: CommandNumber,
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
    pub firing: RefCell<Option<nodedb_sync::Trigger>>,
    /// The numbers of written rows, which the commit adds to the planner's statistics.
    pub(super) changes: RefCell<nodedb_expr::statistics::UncommittedChanges>,
    pub replay: super::replay::Replay,
    pub borrowed_writes: super::locks::borrowed::Writes,
    entries: RefCell<Vec<Entry>>,
    /// At least so many entries at the start of the queue have passed.
    passed: Cell<usize>,
    modes: RefCell<Vec<Mode>>,
    /// All entries and modes are charged here: the account of the first statement that has added one.
    account: OnceCell<Arc<MemoryAccount>>,
    /// The calls of [`run_due`] in progress. A trigger can run `SET CONSTRAINTS` itself.
    running: Rc<()>,
    /// The tables with async triggers that it has written, each with the first statement that did.
    async_writes: RefCell<Vec<(CommandNumber, CollectionId)>>,
    /// The topic messages that the transaction has published. They are written at the commit.
    pub messages: super::messages::Messages,
    /// What each statement has paid from the client's budget. The commit makes it final.
    pub(super) payments: RefCell<Vec<(CommandNumber, Payment)>>,
    /// Set once the commit is admitted.
    pub(super) admission: RefCell<Option<super::admission::Admission>>,
    /// The ids that each statement has drawn for new objects. They stay reserved until it is undone or the transaction ends.
    pub ids: RefCell<Vec<(CommandNumber, crate::node::ids::Drawn)>>,
    /// The folders in a tablespace that it writes or names. They are held until it is dropped, which is after its commit has
    /// published the catalog.
    pub folders: RefCell<Vec<crate::node::ledger::Hold>>,
    /// What it has done to the directory of groups. Its holds last at most until it is dropped.
    pub directory: crate::node::groups::versions::DirectoryWork,
}

impl Deferred {
    pub fn is_empty(&self) -> bool {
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
    pub fn push(
        &self,
        context: &StatementContext,
        command: CommandNumber,
        check: Rc<dyn DeferredCheck>,
    ) -> Result<()> {
        let _memory = self.charge(context, size_of::<Entry>() + check.bytes())?;
        let mut entries = self.entries.borrow_mut();
        let command_max = command.max(entries.last().map_or(0, |last| last.command_max));
        entries.push(Entry {
            check,
            command,
            passed_in: None,
            command_max,
            _memory,
        });
        Ok(())
    }

    /// Whether a trigger waits in the queue.
    pub fn has_triggers(&self) -> bool {
        self.entries
            .borrow()
            .iter()
            .any(|entry| entry.passed_in.is_none() && entry.check.keys().is_none())
    }

    /// Records a `SET CONSTRAINTS` by the statement with the number `command`. An empty `names` means all constraints.
    /// Fails with 53200 if memory is short.
    pub fn set_mode(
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
        self.borrowed_writes.undo(from);
        let mut entries = self.entries.borrow_mut();
        let first = entries.partition_point(|entry| entry.command_max < from);
        entries
            .extract_if(first.., |entry| entry.command >= from)
            .for_each(drop);
        for entry in &mut entries[first..] {
            entry.passed_in.take_if(|passed| *passed >= from);
            entry.command_max = from - 1;
        }
        self.passed.set(self.passed.get().min(first));
        let mut modes = self.modes.borrow_mut();
        while modes.pop_if(|mode| mode.command >= from).is_some() {}
        self.async_writes
            .borrow_mut()
            .retain(|(command, _)| *command < from);
        let mut payments = self.payments.borrow_mut();
        while payments.pop_if(|(command, _)| *command >= from).is_some() {}
        self.ids.borrow_mut().retain(|(command, _)| *command < from);
        self.messages.undo(from);
        self.replay.undo(from);
    }

    /// Returns the pending checks from position `from` on that can run together, each with its position: one trigger, or
    /// checks of keys.
    fn next_checks(&self, from: usize) -> Vec<(usize, Rc<dyn DeferredCheck>)> {
        let entries = self.entries.borrow();
        let later = entries.iter().enumerate().skip(from);
        let (mut checks, mut keys) = (Vec::new(), 0);
        for (at, entry) in later.filter(|(_, entry)| entry.passed_in.is_none()) {
            keys += entry
                .check
                .keys()
                .map_or(BATCH_KEYS_MAX + 1, |(_, own)| own.len());
            if keys > threshold(BATCH_KEYS_MAX, 3) && !checks.is_empty() {
                break;
            }
            checks.push((at, entry.check.clone()));
        }
        checks
    }

    /// Records that the statement numbered `command` writes to `table`, if that table has an async trigger.
    pub(crate) fn note_write(&self, command: CommandNumber, table: &Collection) {
        if table.triggers.iter().any(|trigger| trigger.is_async) && !self.has_async_events(table.id)
        {
            self.async_writes.borrow_mut().push((command, table.id));
        }
    }

    /// Whether the transaction has written rows of this table that will fire an async trigger after the commit.
    pub fn has_async_events(&self, table: CollectionId) -> bool {
        self.async_writes
            .borrow()
            .iter()
            .any(|(_, id)| *id == table)
    }

    /// Forgets that the transaction has written to `table`, so that no async trigger events count as pending for it. Used
    /// after a table rewrite, because copied rows fire no async triggers.
    pub fn forget_writes(&self, table: CollectionId) {
        self.async_writes
            .borrow_mut()
            .retain(|(_, id)| *id != table);
    }

    /// Whether a check of one of `tables` is pending. The first `seen` queued checks are skipped, and `seen` is set to
    /// their present number, so that repeated calls look at each check once.
    pub fn has_unchecked(&self, tables: &[CollectionId], seen: &mut usize) -> bool {
        let entries = self.entries.borrow();
        let new = entries.get(std::mem::replace(seen, entries.len())..);
        let new = new.unwrap_or(&entries);
        tables.iter().any(|table| {
            let is_pending = |own: &Entry| own.passed_in.is_none() && own.check.concerns(*table);
            self.replay.concerns(*table) || new.iter().any(is_pending)
        })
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
pub fn run_due<'a>(
    context: &'a StatementContext,
    command: &'a Command,
    is_commit: bool,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let deferred = &command.transaction.deferred;
        let (running, number) = (deferred.running.clone(), command.transaction_ref.command);
        let mut from = deferred.passed.get();
        for entry in &mut deferred.entries.borrow_mut()[from..] {
            entry.command_max = entry.command_max.max(number);
        }
        let mark = |at: usize, has_passed: bool| {
            if let Some(entry) = deferred.entries.borrow_mut().get_mut(at) {
                entry.passed_in = has_passed.then_some(number);
            }
        };
        while let checks @ [.., (last, _)] = &deferred.next_checks(from)[..] {
            from = last + 1;
            // A check sees what the triggers before it have written.
            let context = context.after_routines();
            let command = context.require_command()?;
            let mut batches = BTreeMap::new();
            for (_, check) in checks.iter().filter(|_| checks.len() > 1) {
                if let Some((rule, keys)) = check.keys() {
                    let (_, all) = batches.entry(rule).or_insert((check, Vec::new()));
                    all.extend_from_slice(keys);
                }
            }
            let mut outcomes = BTreeMap::new();
            for (rule, (check, keys)) in batches {
                match check.run(&context, command, &keys, is_commit).await {
                    // Its checks run one by one, so that the error is that of the first statement with a violation.
                    Err(failure) if failure.object().constraint.is_some() => None,
                    has_run => outcomes.insert(rule, has_run?),
                };
            }
            for (at, check) in checks {
                // A trigger that runs `SET CONSTRAINTS` must not fire itself again.
                mark(*at, true);
                let (rule, keys) = check.keys().unzip();
                let has_run = match rule.and_then(|rule| outcomes.get(&rule)) {
                    Some(has_run) => Ok(*has_run),
                    None => {
                        check
                            .run(&context, command, keys.unwrap_or_default(), is_commit)
                            .await
                    }
                };
                mark(*at, has_run == Ok(true));
                has_run?;
            }
        }
        // Each running call holds one reference, and the transaction another.
        if Rc::strong_count(&running) == 2 {
            let mut entries = deferred.entries.borrow_mut();
            if !command.transaction.has_savepoints() {
                entries.retain(|entry| entry.passed_in.is_none());
                deferred.passed.set(0);
            }
            let later = entries[deferred.passed.get()..].iter();
            let more = later.take_while(|entry| entry.passed_in.is_some()).count();
            deferred.passed.set(deferred.passed.get() + more);
        }
        Ok(())
    })
}
