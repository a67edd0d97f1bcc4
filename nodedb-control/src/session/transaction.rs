//! Transactions of a session: begun by `BEGIN`, or by a message of several statements.
//!
//! A listener asks [`Session::status`] what to tell the client, and calls [`Session::fail`] whenever it
//! reports an error: from then on the transaction can only be ended, or rolled back to a savepoint.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::RowWrite;
use nodedb_ddl::table::partition::inherit::with_those_of_partitions;
use nodedb_planner::plan::WritePlan;
use nodedb_query::settings::{SESSION_USER, Settings, check_settings_bytes};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::transaction::{Control, Isolation, Modes};
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::Transaction;
use nodedb_transaction::write;
use nodedb_types::notice::Level;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::{CollectionId, Failure, Result, SqlState};

use super::authority::redacted;
use super::execution::{Execution, Tag};
use super::{Session, temporary};

const HTTP_HINT: &str = "Send the statements as a list, or begin with POST /v1/transactions.";
const NATIVE_HINT: &str = "Use Client::transaction in the SDK, or send the statements with psql.";

/// The session's transaction.
#[derive(Default)]
pub(super) struct Block {
    /// `None` outside of one, and in one that has failed for good.
    transaction: Option<Rc<Transaction>>,
    has_failed: bool,
    /// The client has not begun it: it is made of the statements of one message.
    is_implicit: bool,
    is_read_only: bool,
    isolation: Isolation,
    is_deferrable: bool,
    /// As they were at its beginning.
    settings: Option<Settings>,
    /// What `SET LOCAL` has changed, with the value before.
    local: Vec<(String, String)>,
    savepoints: Vec<Savepoint>,
    /// Whether a statement of a restricted session has begun to write or to lock rows in it.
    pub has_written: Cell<bool>,
    /// Whether it is the transaction of one call. See [`Separate`].
    pub is_separate: bool,
}

/// A session whose transaction is set aside for another one. Dropping it rolls that back, unless it has committed.
pub(super) struct Separate<'s> {
    pub session: &'s mut Session,
    outer: Block,
    named: super::cursor::Named,
}

impl<'s> Separate<'s> {
    pub fn begin(session: &'s mut Session) -> Separate<'s> {
        let modes = session.modes();
        let outer = std::mem::take(&mut session.block);
        let of_call = session.named.for_separate_call();
        let named = std::mem::replace(&mut session.named, of_call);
        session.begin(modes);
        (session.block.is_implicit, session.block.is_separate) = (true, true);
        session.block.local.clone_from(&outer.local);
        // The limits on the time of the outer transaction go on counting.
        if let Some(open) = &outer.transaction {
            (session.activity()).note_transaction(Some(open.now_us), false);
        }
        Separate {
            session,
            outer,
            named,
        }
    }

    /// What `SET LOCAL` has changed lasts until the outer transaction ends, and so do the cursors that are still open.
    pub async fn commit(mut self, deadline: &Deadline) -> Result<()> {
        self.outer.local = std::mem::take(&mut self.session.block.local);
        let of_call = std::mem::take(&mut self.session.named);
        self.session.commit(deadline).await?;
        // After the commit, so that a name which the client has taken cannot undo the call.
        let calling = self.outer.transaction.as_ref();
        let declared_in = calling.map(|own| own.last_command());
        self.named.adopt(of_call, declared_in)
    }
}

impl Drop for Separate<'_> {
    fn drop(&mut self) {
        let session = &mut *self.session;
        if session.is_in_transaction() {
            session.leave(true);
        }
        session.block = std::mem::take(&mut self.outer);
        session.named = std::mem::take(&mut self.named);
        let txn = session.transaction().map(|own| own.id);
        session.effects.locks.owner.set_txn(txn);
        session.show_block();
        session.show_modes();
    }
}

/// What a `ROLLBACK TO` gives back besides rows.
#[derive(Clone)]
struct Savepoint {
    name: String,
    settings: Settings,
    /// As in [`Block`].
    local: Vec<(String, String)>,
    is_read_only: bool,
    _memory: Rc<Charge>,
}

/// What a savepoint takes beside its name and its settings, bytes.
const SAVEPOINT_BYTES: usize = 2 * size_of::<Savepoint>();

/// The transaction status that a session reports to its client when it is ready for the next message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    Idle,
    InTransaction,
    Failed,
}

fn ends_or_undoes(statement: &Statement) -> bool {
    matches!(
        statement,
        Statement::Transaction(
            Control::Commit { .. } | Control::Rollback { .. } | Control::RollbackTo(_)
        )
    )
}

impl Session {
    pub fn status(&self) -> Status {
        match &self.block {
            block if block.has_failed => Status::Failed,
            block if block.transaction.is_some() && !block.is_implicit => Status::InTransaction,
            _ => Status::Idle,
        }
    }

    /// Sets whether a client of the native protocol has exclusive use of the session. Only such a client may begin and end
    /// transactions with SQL statements.
    pub fn set_exclusive(&mut self, is_exclusive: bool) {
        self.login.is_exclusive = is_exclusive;
    }

    /// How long the session may stay idle in its current transaction. `None` outside of a transaction, or if there is no
    /// limit.
    pub fn idle_limit(&self) -> Option<Duration> {
        if !self.is_in_transaction() {
            return None;
        }
        self.settings.idle_ns().map(Duration::from_nanos)
    }

    /// Whether the session is in a transaction that outlasts a single statement, including a failed one.
    pub fn is_in_transaction(&self) -> bool {
        self.block.transaction.is_some() || self.block.has_failed
    }

    /// Whether the session is in an implicit transaction, which ends with the client's current message.
    pub fn is_in_implicit(&self) -> bool {
        self.block.is_implicit
    }

    pub fn transaction(&self) -> Option<&Rc<Transaction>> {
        self.block.transaction.as_ref()
    }

    /// Whether the statements of a multi-statement query must run as one transaction. They must if any of them writes,
    /// takes locks, begins or ends a transaction, or changes the state of the session, as `SET` does.
    pub fn are_together(all: &[std::sync::Arc<Parsed>]) -> bool {
        all.len() > 1 && all.iter().any(|p| p.acts() || p.changes_session())
    }

    /// Begins an implicit transaction, which ends with the client's current message. Does nothing if a transaction is open.
    pub fn begin_implicit(&mut self) {
        if !self.is_in_transaction() {
            self.trace_transaction();
            self.begin(Modes::default());
            self.block.is_implicit = true;
        }
    }

    /// Begins a transaction as `BEGIN` does, but through a direct call instead of SQL. Fails with 25001 if a transaction is
    /// already open.
    pub fn begin_block(&mut self, modes: Modes) -> Result<()> {
        if self.is_in_transaction() {
            return Err(Failure::new(
                SqlState::ActiveTransaction,
                "there is already a transaction in progress",
            ));
        }
        self.trace_transaction();
        self.begin(modes);
        Ok(())
    }

    /// Commits the transaction that [`Session::begin_block`] began. If one of its statements has failed, rolls back and
    /// fails with 25P02, whereas SQL's `COMMIT` would answer `ROLLBACK`.
    pub async fn commit_block(&mut self) -> Result<()> {
        if !self.is_in_transaction() {
            return Err(no_transaction("a commit"));
        }
        if self.block.has_failed {
            self.roll_back().await;
            return Err(Failure::new(
                SqlState::InFailedTransaction,
                "the transaction was rolled back because one of its statements failed",
            ));
        }
        self.commit_traced().await
    }

    /// A commit that is no statement.
    async fn commit_traced(&mut self) -> Result<()> {
        let span = self.trace_command("COMMIT");
        let deadline = self.deadline();
        let committed = self.commit(&deadline).await;
        if let Err(failure) = &committed {
            self.worker.node.monitor.errors.count(failure.code());
            span.into_iter().for_each(|mut span| span.fail(failure));
        }
        committed
    }

    /// Writes rows of a system collection as a statement of the open transaction. Returns the number of changed rows.
    pub fn write_system(
        &self,
        collection: CollectionId,
        rows: Vec<RowWrite>,
    ) -> LocalBoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let deadline = self.deadline();
            let context = self.statement_context([].into(), &deadline);
            match &context.command {
                Some(command) => write::write_system(&context, command, collection, rows).await,
                None => Err(Failure::internal("there is no transaction to write in")),
            }
        })
    }

    pub async fn roll_back_block(&mut self) {
        self.roll_back().await;
    }

    /// Commits the implicit transaction that [`Session::begin_implicit`] began, if there is one.
    pub async fn end_implicit(&mut self) -> Result<()> {
        if self.block.is_implicit {
            self.commit_traced().await
        } else {
            Ok(())
        }
    }

    /// Called after an error was reported to the client. Marks an explicit transaction as failed, and rolls back an
    /// implicit one.
    pub fn fail(&mut self) {
        if !self.is_in_transaction() {
            return self.kept.counted.fail_alone();
        }
        if self.block.is_implicit {
            self.leave(true);
            return;
        }
        self.block.has_failed = true;
        let keeps = self
            .block
            .transaction
            .as_ref()
            .is_some_and(|o| o.has_savepoints());
        if !keeps && let Some(transaction) = self.block.transaction.take() {
            transaction.abort_later();
        }
        self.show_block();
    }

    /// Tells `pg_stat_activity` and the metrics the state of the transaction block.
    fn show_block(&self) {
        let begun_us = self.transaction().map(|open| open.now_us);
        self.activity()
            .note_transaction(begun_us, self.block.has_failed);
    }

    /// Fails with 40001 if the transaction's schema changes have become void, unless the statement ends them.
    pub(super) fn check_borrowed(&self, statement: &Statement) -> Result<()> {
        match self.transaction() {
            Some(open) if !ends_or_undoes(statement) => {
                open.schema.check_borrowed(&self.worker.catalog)
            }
            _ => Ok(()),
        }
    }

    /// Fails with 25P02 if the transaction has failed, unless the statement ends it or rolls back to a savepoint.
    pub(super) fn admit(&self, statement: &Statement) -> Result<()> {
        if self.block.has_failed && !ends_or_undoes(statement) {
            Err(Failure::new(
                SqlState::InFailedTransaction,
                "current transaction is aborted, commands ignored until end of transaction block",
            ))
        } else {
            self.check_borrowed(statement)
        }
    }

    /// Fails with 25006 in a read-only transaction. `what` names the command in the error message.
    pub fn check_writable(&self, what: &str) -> Result<()> {
        let is_read_only = if self.is_in_transaction() {
            self.block.is_read_only
        } else {
            self.settings.is_read_only()
        };
        if self.info.inputs.system_time.is_some() {
            let message = format!("cannot execute {what} while system_time is set");
            return Err(
                Failure::new(SqlState::ReadOnly, message).with_hint("Use RESET system_time.")
            );
        }
        if is_read_only || self.login.is_read_only {
            Err(Failure::new(
                SqlState::ReadOnly,
                format!("cannot execute {what} in a read-only transaction"),
            ))
        } else {
            Ok(())
        }
    }

    /// Fails with 25006 for a write in a read-only transaction, unless the write goes to a temporary table.
    pub(super) fn check_may_write(&self, write: &WritePlan) -> Result<()> {
        if write.collection.name.is_temporary() {
            Ok(())
        } else {
            self.check_writable(nodedb_transaction::write::word(write.command))
        }
    }

    fn begin(&mut self, modes: Modes) {
        let isolation = modes.isolation.unwrap_or(self.settings.isolation());
        let read_only = self.settings.is_read_only();
        self.block = Block {
            transaction: Some(Transaction::block(&self.worker, isolation, self.account())),
            is_read_only: modes.is_read_only.unwrap_or(read_only),
            isolation,
            is_deferrable: modes
                .is_deferrable
                .unwrap_or_else(|| self.settings.is_deferrable()),
            settings: Some(self.settings.clone()),
            ..Block::default()
        };
        let txn = self
            .block
            .transaction
            .as_ref()
            .map(|transaction| transaction.id);
        self.effects.locks.owner.set_txn(txn);
        self.show_block();
        self.show_modes();
    }

    /// `SHOW transaction_isolation` and the other modes.
    fn show_modes(&mut self) {
        if self.block.transaction.is_some() {
            self.settings.show_transaction(Some(self.modes()));
        }
    }

    /// Ends the block. `undoes`: what was set in it is as before.
    fn leave(&mut self, undoes: bool) {
        let block = std::mem::take(&mut self.block);
        if block.settings.is_some() {
            self.kept.counted.end_transaction(!undoes);
        }
        self.named.end_transaction(undoes);
        self.effects.locks.owner.set_txn(None);
        self.show_block();
        if let Some(transaction) = block.transaction {
            transaction.abort_later();
        }
        if undoes {
            if let Some(settings) = block.settings {
                self.settings.go_back_to(settings);
            }
        } else {
            for (name, value) in block.local.iter().rev() {
                self.settings.restore(name, value);
            }
        }
        self.settings.show_transaction(None);
        if undoes || !block.local.is_empty() {
            self.settings_changed()
        } else {
            // The modes of the transaction are settings, too.
            self.settings_version += 1;
        }
    }

    pub(super) fn commit<'a>(
        &'a mut self,
        deadline: &'a Deadline,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // Appending messages locks their partitions, so no check may wait after that (B2).
            let checks_first = self.transaction().is_some_and(|transaction| {
                transaction.deferred.has_triggers() || !transaction.deferred.messages.is_empty()
            });
            if checks_first && let Err(failure) = Box::pin(self.run_deferred(true, deadline)).await
            {
                self.roll_back().await;
                return Err(redacted(&self.catalog(), &self.info, failure));
            }
            // After the triggers, which may read and create temporary tables.
            if self.at_commit
                && let Err(failure) = Box::pin(temporary::before_commit(self, deadline)).await
            {
                self.roll_back().await;
                return Err(failure);
            }
            if self
                .transaction()
                .is_some_and(|transaction| !transaction.deferred.messages.is_empty())
                && let Err(failure) =
                    write::topic::append(&self.statement_context([].into(), deadline)).await
            {
                self.roll_back().await;
                return Err(failure.without_retry());
            }
            let committed = match self.block.transaction.clone() {
                Some(transaction) => {
                    let mut context = self.statement_context([].into(), deadline);
                    context.command = None;
                    let committed = transaction.commit(&context).await;
                    let work = &transaction.deferred.directory;
                    if committed.is_ok()
                        && work.is_pending()
                        && let Some(warning) = Box::pin(work.acknowledge(&self.worker)).await
                    {
                        self.notify_client(Level::Warning, warning);
                    }
                    committed
                }
                None => Ok(()),
            };
            // A deferred foreign key fails here, with the values of a row.
            let committed =
                committed.map_err(|failure| redacted(&self.catalog(), &self.info, failure));
            self.leave(committed.is_err());
            committed
        })
    }

    async fn roll_back(&mut self) {
        if let Some(transaction) = self.block.transaction.clone() {
            transaction.roll_back().await;
        }
        self.leave(true);
    }

    /// Makes the current value of a setting last beyond the end of the transaction, even if an earlier `SET LOCAL` had
    /// changed the setting.
    pub(super) fn set_for_good(&mut self, name: &str) {
        if name.eq_ignore_ascii_case(SESSION_USER) {
            self.set_for_good("role");
        }
        let local = &mut self.block.local;
        local.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
    }

    /// Replaces the list of settings that `SET LOCAL` has changed, and returns the old list.
    pub(super) fn replace_local(&mut self, local: Vec<(String, String)>) -> Vec<(String, String)> {
        std::mem::replace(&mut self.block.local, local)
    }

    /// Whether the transaction has changed this setting with `SET LOCAL`.
    pub(super) fn is_local(&self, name: &str) -> bool {
        let mut local = self.block.local.iter();
        local.any(|(known, _)| known.eq_ignore_ascii_case(name))
    }

    /// Saves the value of a setting that `SET LOCAL` is about to change. Returns false outside of a transaction.
    pub(super) fn set_local(&mut self, name: &str) -> Result<bool> {
        if !self.is_in_transaction() {
            return Ok(false);
        }
        if name.eq_ignore_ascii_case(SESSION_USER) {
            // Changing the session user also changes the role.
            self.set_local("role")?;
        }
        let name = Settings::canonical_name(name)
            .map_err(|unknown| self.settings.unchangeable(name, unknown))?;
        if !self.block.local.iter().any(|(known, _)| *known == name) {
            // One that nobody has set before is empty afterwards, as in PostgreSQL.
            let is_own = name.contains('.');
            let value = match self.settings.get(&name) {
                Err(_) if is_own => String::new(),
                value => value?,
            };
            let kept = self
                .block
                .local
                .iter()
                .map(|(name, value)| name.len() + value.len());
            check_settings_bytes(kept.sum::<usize>() + name.len() + value.len())?;
            self.block.local.push((name, value));
        }
        Ok(true)
    }

    /// Runs a transaction control statement, such as `BEGIN`, `COMMIT` or `ROLLBACK`.
    pub(super) async fn control(
        &mut self,
        control: &Control,
        deadline: &Deadline,
    ) -> Result<Execution> {
        self.check_protocol(control)?;
        let is_explicit = self.is_in_transaction() && !self.block.is_implicit;
        let mut notices = Vec::new();
        let tag = match control {
            Control::Begin { tag, modes } => {
                if is_explicit {
                    notices.push(Failure::new(
                        SqlState::ActiveTransaction,
                        "there is already a transaction in progress",
                    ));
                } else if self.block.is_implicit {
                    // What the message has done before belongs to it.
                    self.shape(modes)?;
                    self.block.is_implicit = false;
                } else {
                    self.begin(*modes);
                }
                *tag
            }
            Control::Commit { chain } | Control::Rollback { chain } => {
                if !is_explicit {
                    if *chain {
                        return Err(no_transaction("COMMIT AND CHAIN"));
                    }
                    notices.push(Failure::new(
                        SqlState::NoActiveTransaction,
                        "there is no transaction in progress",
                    ));
                }
                let modes = self.modes();
                let commits = matches!(control, Control::Commit { .. });
                let commits = commits && !self.block.has_failed;
                if commits {
                    self.commit(deadline).await?;
                } else {
                    self.roll_back().await;
                }
                if *chain {
                    self.begin(modes);
                }
                if commits { "COMMIT" } else { "ROLLBACK" }
            }
            Control::Savepoint(name) => {
                self.block_for("SAVEPOINT")?;
                self.savepoint(name)?;
                "SAVEPOINT"
            }
            Control::Release(name) => {
                self.block_for("RELEASE SAVEPOINT")?;
                self.release_savepoint(name)?;
                "RELEASE"
            }
            Control::RollbackTo(name) => {
                if is_explicit && self.block.transaction.is_none() {
                    return Err(Failure::new(
                        SqlState::InvalidSavepoint,
                        format!("savepoint \"{name}\" does not exist"),
                    ));
                }
                self.block_for("ROLLBACK TO SAVEPOINT")?;
                self.roll_back_to(name).await?;
                "ROLLBACK"
            }
            Control::Set(modes) => {
                if self.is_in_transaction() {
                    self.shape(modes)?;
                } else {
                    notices.push(no_transaction("SET TRANSACTION"));
                }
                "SET"
            }
            Control::SetSnapshot(name) => {
                self.block_for("SET TRANSACTION SNAPSHOT")?
                    .import_snapshot(name)?;
                "SET"
            }
            Control::SetConstraints {
                names,
                are_deferred,
            } => {
                if self.is_in_transaction() {
                    Box::pin(self.set_constraints(names, *are_deferred, deadline)).await?;
                } else {
                    notices.push(no_transaction("SET CONSTRAINTS"));
                }
                "SET CONSTRAINTS"
            }
            Control::SetSession(modes) => {
                self.set_default_modes(modes)?;
                "SET"
            }
        };
        Ok(Execution::done(Tag::Plain(tag)).with_notices(notices))
    }

    /// `SET SESSION CHARACTERISTICS`.
    fn set_default_modes(&mut self, modes: &Modes) -> Result<()> {
        if let Some(isolation) = modes.isolation {
            let name = "default_transaction_isolation";
            self.settings.set(name, isolation.name())?;
        }
        if let Some(read_only) = modes.is_read_only {
            let value = if read_only { "on" } else { "off" };
            self.settings.set("default_transaction_read_only", value)?;
        }
        if let Some(is) = modes.is_deferrable {
            self.settings
                .set("default_transaction_deferrable", &is.to_string())?;
        }
        Ok(())
    }

    fn require_transaction(&self) -> Result<&Rc<Transaction>> {
        let transaction = self.transaction();
        transaction.ok_or_else(|| Failure::internal("a savepoint outside of a transaction"))
    }

    /// Sets a savepoint in the open transaction.
    pub fn savepoint(&mut self, name: &str) -> Result<()> {
        let memory = self.keep(self.savepoint_bytes(name))?;
        self.require_transaction()?.savepoint(name.to_owned());
        let savepoint = Savepoint {
            name: name.to_owned(),
            settings: self.settings.clone(),
            local: self.block.local.clone(),
            is_read_only: self.block.is_read_only,
            _memory: Rc::new(memory),
        };
        self.block.savepoints.push(savepoint);
        Ok(())
    }

    /// Releases the newest savepoint of this name and all later savepoints.
    pub fn release_savepoint(&mut self, name: &str) -> Result<()> {
        self.require_transaction()?.release(name)?;
        let savepoints = &mut self.block.savepoints;
        if let Some(at) = savepoints.iter().rposition(|s| s.name == *name) {
            // As in PostgreSQL, an access mode ends with the savepoint after which it was set.
            self.block.is_read_only = savepoints[at].is_read_only;
            savepoints.truncate(at);
            self.show_modes();
        }
        Ok(())
    }

    /// Rolls back to the newest savepoint of this name. The savepoint itself is kept.
    pub fn roll_back_to<'a>(&'a mut self, name: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let transaction = self.require_transaction()?.clone();
            let from = transaction.roll_back_to(name).await?;
            self.named.undo(from);
            let savepoints = &mut self.block.savepoints;
            if let Some(at) = savepoints.iter().rposition(|s| s.name == *name) {
                savepoints.truncate(at + 1);
                let savepoint = savepoints[at].clone();
                self.settings.go_back_to(savepoint.settings);
                self.block.local = savepoint.local;
                self.block.is_read_only = savepoint.is_read_only;
                self.show_modes();
                self.settings_changed();
            }
            self.block.has_failed = false;
            self.show_block();
            Ok(())
        })
    }

    /// Runs `COMMIT` or `ROLLBACK` inside a routine. The next transaction begins at once, with the same modes if `chain` is
    /// set.
    pub(super) async fn end_and_begin(
        &mut self,
        commits: bool,
        chain: bool,
        deadline: &Deadline,
    ) -> Result<()> {
        if self.require_transaction()?.has_savepoints() {
            let what = if commits { "commit" } else { "roll back" };
            let message = format!("cannot {what} while a subtransaction is active");
            return Err(Failure::new(
                SqlState::InvalidTransactionTermination,
                message,
            ));
        }
        let modes = if chain {
            self.modes()
        } else {
            Modes::default()
        };
        let mut ended = Ok(());
        if commits {
            ended = self.commit(deadline).await;
        } else {
            self.roll_back().await;
        }
        self.begin(modes);
        self.block.is_implicit = true;
        self.renew_claim(commits && ended.is_ok()).await?;
        ended
    }

    /// By statements transactions begin and end only in a session with one user: elsewhere other
    /// requests may come between them.
    fn check_protocol(&self, control: &Control) -> Result<()> {
        let protocol = self.activity().origin.protocol;
        let is_end = matches!(
            control,
            Control::Begin { .. } | Control::Commit { .. } | Control::Rollback { .. }
        );
        let (over, hint) = match protocol {
            Protocol::Native if is_end && !self.login.is_exclusive => {
                ("the native protocol", NATIVE_HINT)
            }
            Protocol::Http if is_end => ("HTTP", HTTP_HINT),
            Protocol::Http if matches!(control, Control::SetSession(_)) => {
                return Err(Failure::unsupported("SET SESSION over HTTP"));
            }
            _ => return Ok(()),
        };
        let what = format!("beginning or ending a transaction by a statement over {over}");
        Err(Failure::unsupported(what).with_hint(hint))
    }

    /// `SET CONSTRAINTS`: what is not deferred any more is looked after now.
    async fn set_constraints(
        &mut self,
        names: &[String],
        are_deferred: bool,
        deadline: &Deadline,
    ) -> Result<()> {
        let catalog = self.catalog();
        let all = || {
            let keys = catalog
                .all_collections()
                .flat_map(|table| &table.references);
            let triggers = catalog.all_collections().flat_map(|table| &table.triggers);
            let triggers =
                triggers.filter_map(|trigger| Some((&*trigger.name, trigger.constraint?)));
            let indexes = catalog
                .all_collections()
                .flat_map(|table| catalog.indexes_of(table.id));
            let indexes = indexes.filter(|index| index.is_constraint()).map(|index| {
                let exclusion = index.properties.exclusion.as_ref();
                (
                    &*index.name,
                    exclusion.map_or(ReferenceTiming::Always, |own| own.timing),
                )
            });
            keys.map(|key| (&*key.name, key.timing))
                .chain(triggers)
                .chain(indexes)
        };
        for name in names {
            let mut named = all().filter(|(known, _)| known == name).peekable();
            if named.peek().is_none() {
                return Err(Failure::new(
                    SqlState::UndefinedObject,
                    format!("constraint \"{name}\" does not exist"),
                ));
            }
            if named.all(|(_, timing)| timing == ReferenceTiming::Always) {
                return Err(Failure::new(
                    SqlState::WrongObjectType,
                    format!("constraint \"{name}\" is not deferrable"),
                ));
            }
        }
        let names = &with_those_of_partitions(&catalog, names);
        let context = self.statement_context([].into(), deadline);
        if let Some(command) = &context.command {
            let deferred = &command.transaction.deferred;
            deferred.set_mode(
                &context,
                command.transaction_ref.command,
                names,
                are_deferred,
            )?;
        }
        Box::pin(self.run_deferred(false, deadline)).await
    }

    /// The transaction that the client has begun; 25P01 when there is none.
    fn block_for(&self, what: &str) -> Result<&Rc<Transaction>> {
        let transaction = self.block.transaction.as_ref();
        transaction
            .filter(|_| !self.block.is_implicit)
            .ok_or_else(|| no_transaction(what))
    }

    fn modes(&self) -> Modes {
        Modes {
            isolation: Some(self.block.isolation),
            is_read_only: Some(self.block.is_read_only),
            is_deferrable: Some(self.block.is_deferrable),
        }
    }

    /// The memory of one more savepoint. Settings that have not changed are shared with the one before it.
    fn savepoint_bytes(&self, name: &str) -> usize {
        let last = self.block.savepoints.last();
        let is_shared = last.is_some_and(|last| last.settings.is_shared_with(&self.settings));
        let settings = if is_shared { 0 } else { self.settings.bytes() };
        let local = self
            .block
            .local
            .iter()
            .map(|(name, value)| name.len() + value.len());
        SAVEPOINT_BYTES + 2 * name.len() + settings + local.sum::<usize>()
    }

    /// Fails with 25001 unless the transaction is still at its beginning.
    fn check_may_become_writable(&self) -> Result<()> {
        let message = match &self.block.transaction {
            Some(transaction) if transaction.has_savepoints() => {
                "cannot set transaction read-write mode inside a read-only transaction"
            }
            Some(transaction) if transaction.last_command() > 0 => {
                "transaction read-write mode must be set before any query"
            }
            _ => return Ok(()),
        };
        Err(Failure::new(SqlState::ActiveTransaction, message))
    }

    pub(super) fn shape(&mut self, modes: &Modes) -> Result<()> {
        if let (Some(isolation), Some(transaction)) = (modes.isolation, &self.block.transaction) {
            transaction.set_isolation(isolation)?;
            self.block.isolation = isolation;
        }
        if let Some(read_only) = modes.is_read_only {
            if self.block.is_read_only && !read_only {
                self.check_may_become_writable()?;
            }
            self.block.is_read_only = read_only;
        }
        self.block.is_deferrable = modes.is_deferrable.unwrap_or(self.block.is_deferrable);
        self.show_modes();
        Ok(())
    }

    /// Fails with 0A000 if this node is a follower in a cluster. `what` names the command in the error message.
    pub fn check_leading(&self, what: &str) -> Result<()> {
        if self.worker.node.is_following() {
            Err(Failure::unsupported(format!("{what} on a follower"))
                .with_hint("Connect without follower_reads."))
        } else {
            Ok(())
        }
    }
}

fn no_transaction(what: &str) -> Failure {
    Failure::new(
        SqlState::NoActiveTransaction,
        format!("{what} can only be used in transaction blocks"),
    )
}

/// The error for a client that was idle in a transaction for too long.
pub fn idle_in_transaction() -> Failure {
    Failure::new(
        SqlState::IdleInTransactionTimeout,
        "terminating connection due to idle-in-transaction timeout",
    )
}
