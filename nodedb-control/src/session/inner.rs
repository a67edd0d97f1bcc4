//! Inner statements: those that a routine runs while a statement of the client is running.
//!
//! They take the path of a client's statement, so they can do whatever those do, with the rights of the current role.
//! They share the deadline and the cancel flag of the outermost statement. Each is a new command of its transaction,
//! except in a function that is not volatile, which reads what the calling statement reads.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_query::Variables;
use nodedb_query::plans::{Declared, Kind, Prepared};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::transaction::Control;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::Command;
use nodedb_transaction::transaction::routine_calls::UncheckedRows;
use nodedb_types::limits::{ROUTINE_DEPTH_MAX, TURN_TARGET_US};
use nodedb_types::{Failure, Result, SqlState, Value, budget};
use sqlparser::ast;

use super::Session;
use super::authority::redacted;
use super::execution::Execution;
use super::notices::Notices;
use super::routine::isolated;

/// A session's state for the routines that are currently running in it.
#[derive(Default)]
pub(super) struct Inner {
    /// One for each of them, the outermost first.
    levels: RefCell<Vec<RoutineLevel>>,
    /// The next `CALL` or `DO` may end the transaction.
    passes_commit: Cell<bool>,
    /// When the routines have to yield the worker, nanoseconds of the monotone clock.
    turn_end_ns: Cell<u64>,
    savepoints: Cell<u64>,
    /// When the outermost statement began, microseconds since 1970.
    statement_us: Cell<i64>,
    /// Whether the functions and procedures that the session is now running are forbidden to write.
    pub is_restricted: Cell<bool>,
    /// Whether the session is running a routine as another role, such as a trigger in a foreign key cascade. The routine
    /// cannot see or leave behind temporary objects, prepared statements or cursors. See `routine::isolated`.
    pub is_isolated: Cell<bool>,
    pub notices: Rc<Notices>,
    pub tracing: super::trace::Tracing,
    /// While a schedule runs a procedure: the insert of the row that records this run of the schedule. If the procedure
    /// runs `ROLLBACK`, the row is lost, and is inserted again from here. Cleared when the procedure commits.
    pub claim: RefCell<Option<nodedb_bridge::plan::RowWrite>>,
    /// The seed of `random()` in the next statement, once the session has called `setseed`.
    pub random_seed: Cell<Option<u64>>,
    pub model_calls: Cell<super::routine::model_calls::Calls>,
    pub returned_types: super::routine::ReturnedTypes,
    pub trusted_writes: super::routine::trusted_writes::Answers,
    /// See [`Session::mark_separate_commit`]. Cleared when a call has committed it.
    pub commit_mark: RefCell<Option<(nodedb_bridge::plan::RowWrite, usize)>>,
}

struct RoutineLevel {
    deadline: Deadline,
    reads_as: Option<Command>,
    /// The rows of an outer statement that must not grant access to the routines that this one calls.
    hidden_rows: Option<Rc<UncheckedRows>>,
    trigger_depth: usize,
    /// Whether a trigger, a policy, a default or a check has called it.
    is_of_rule: bool,
    /// For the variables of all levels.
    account: Arc<MemoryAccount>,
    /// Tells where the routine is, as a line of a failure's context.
    position: Option<Rc<dyn Fn() -> String>>,
}

/// A guard for one running routine call. The call counts towards the session's nesting depth until the guard is dropped.
#[must_use]
pub(super) struct Nested {
    inner: Rc<Inner>,
    depth: usize,
}

impl Drop for Nested {
    fn drop(&mut self) {
        self.inner.levels.borrow_mut().truncate(self.depth);
    }
}

impl Inner {
    /// Marks the innermost running routine as a trigger function, at trigger nesting depth `depth`.
    pub fn mark_trigger(&self, depth: usize) {
        if let Some(level) = self.levels.borrow_mut().last_mut() {
            level.trigger_depth = depth;
        }
    }

    /// Marks the innermost running routine as one that a trigger, a policy, a default or a check has called.
    pub fn mark_rule(&self) {
        if let Some(level) = self.levels.borrow_mut().last_mut() {
            level.is_of_rule = true;
        }
    }

    pub fn is_in_rule(&self) -> bool {
        self.levels.borrow().iter().any(|level| level.is_of_rule)
    }

    pub fn trigger_depth(&self) -> usize {
        self.levels
            .borrow()
            .last()
            .map_or(0, |level| level.trigger_depth)
    }

    /// Returns `statement_timestamp()` for a statement that begins now. Inside a routine, this is the start time of the
    /// outermost statement.
    pub fn statement_us(&self, now_us: i64) -> i64 {
        if self.levels.borrow().is_empty() {
            self.statement_us.set(now_us);
        }
        self.statement_us.get()
    }

    /// The start time of the outermost statement, in microseconds since 1970.
    pub fn statement_start_us(&self) -> i64 {
        self.statement_us.get()
    }

    /// The deadline and cancel flag of the outermost statement. `None` if no routine is running.
    pub fn deadline(&self) -> Option<Deadline> {
        let levels = self.levels.borrow();
        levels.last().map(|level| level.deadline.clone())
    }

    /// Returns the statement that called the running `STABLE` or `IMMUTABLE` function. The function must see the same data
    /// as that statement. Returns `None` outside of such a function.
    pub fn reads_as(&self) -> Option<Command> {
        self.levels.borrow().last()?.reads_as.clone()
    }

    /// Returns what [`Inner::hide_rows`] has set for the innermost routine.
    pub(super) fn hidden_rows(&self) -> Option<Rc<UncheckedRows>> {
        self.levels.borrow().last()?.hidden_rows.clone()
    }

    /// Sets the rows that must not grant access to the routines that the innermost one calls.
    pub(super) fn hide_rows(&self, rows: Option<Rc<UncheckedRows>>) {
        if let Some(level) = self.levels.borrow_mut().last_mut() {
            level.hidden_rows = rows;
        }
    }

    pub fn account(&self) -> Result<Arc<MemoryAccount>> {
        let levels = self.levels.borrow();
        let level = levels.last().ok_or_else(no_routine)?;
        Ok(level.account.clone())
    }

    /// Sets the callback that describes where the innermost routine is currently executing. The description appears in the
    /// context of errors.
    pub fn set_position(&self, position: Rc<dyn Fn() -> String>) {
        if let Some(level) = self.levels.borrow_mut().last_mut() {
            level.position = Some(position);
        }
    }

    /// Returns the call stack of the running PL/pgSQL routine, for `GET DIAGNOSTICS`. There is one line per calling
    /// routine, beginning with the direct caller. The running routine itself is left out.
    pub fn outer_positions(&self) -> Vec<String> {
        let levels = self.levels.borrow();
        let outer = levels.iter().rev().skip(1);
        outer.filter_map(|l| Some(l.position.as_ref()?())).collect()
    }

    /// Generates a name for the internal savepoint of a PL/pgSQL block with `EXCEPTION` handlers. The name begins with a
    /// NUL, so it cannot clash with a client's savepoint.
    pub fn savepoint_name(&self) -> String {
        format!("\0{}", self.savepoints.replace(self.savepoints.get() + 1))
    }

    /// Sets whether the procedure or `DO` block that the running routine calls next may use `COMMIT` and `ROLLBACK`.
    pub fn pass_commit(&self, may_commit: bool) {
        self.passes_commit.set(may_commit);
    }
}

fn no_routine() -> Failure {
    Failure::internal("an inner statement outside of a routine")
}

impl Session {
    /// Begins a call of a routine. Fails with 54001 if routines would be nested deeper than [`ROUTINE_DEPTH_MAX`].
    ///
    /// For a non-volatile routine, `reads_as` is the command of the calling statement, so that both see the same data.
    pub(super) fn enter_routine(
        &self,
        deadline: &Deadline,
        reads_as: Option<Command>,
    ) -> Result<Nested> {
        let mut levels = self.inner.levels.borrow_mut();
        let depth = levels.len();
        if depth >= ROUTINE_DEPTH_MAX {
            let detail = format!("Routines can be nested at most {ROUTINE_DEPTH_MAX} levels deep.");
            let failure = Failure::new(SqlState::StatementTooComplex, "stack depth limit exceeded");
            return Err(failure.with_detail(detail));
        }
        let account = match levels.last() {
            Some(outer) => outer.account.clone(),
            None => deadline.account(&self.worker.node),
        };
        let trigger_depth = levels.last().map_or(0, |outer| outer.trigger_depth);
        levels.push(RoutineLevel {
            deadline: deadline.clone(),
            reads_as,
            hidden_rows: None,
            trigger_depth,
            is_of_rule: false,
            account,
            position: None,
        });
        let inner = self.inner.clone();
        Ok(Nested { inner, depth })
    }

    /// Keeps a long-running function or procedure from monopolizing its worker thread: yields to other tasks if its time
    /// slice is used up. Fails with 57014 if the statement was cancelled or has timed out.
    pub async fn pace(&self, deadline: &Deadline) -> Result<()> {
        deadline.check()?;
        let (runtime, inner) = (&self.worker.runtime, &self.inner);
        let now_ns = runtime.now_ns();
        // The first call of a statement only starts the clock.
        let end_ns = inner.turn_end_ns.get();
        if now_ns < end_ns {
            return Ok(());
        }
        if end_ns != 0 {
            deadline.yield_now().await?;
        }
        inner
            .turn_end_ns
            .set(runtime.now_ns() + TURN_TARGET_US * 1000);
        Ok(())
    }

    /// Runs `work` in the session's open transaction. If there is none, uses a new one, which commits if `work` succeeds
    /// and rolls back otherwise. The `bool` tells `work` whether it may itself run `COMMIT`, as a procedure can.
    pub async fn in_transaction<T>(
        &mut self,
        deadline: &Deadline,
        work: impl AsyncFnOnce(&mut Session, bool) -> Result<T>,
    ) -> Result<T> {
        let is_passed = self.inner.passes_commit.take();
        self.inner
            .statement_us(self.worker.node.clock.time().unix_us());
        if self.is_in_transaction() {
            let is_inner = !self.inner.levels.borrow().is_empty();
            return work(self, is_passed && is_inner).await;
        }
        self.inner.turn_end_ns.set(0);
        self.begin_implicit();
        match work(self, true).await {
            Ok(done) => self.commit(deadline).await.map(|()| done),
            Err(failure) => {
                self.roll_back_block().await;
                Err(failure)
            }
        }
    }

    /// Runs a statement that runs another one as a part. If the part `has_effects`, they commit only with the whole.
    pub(super) async fn atomically(
        &mut self,
        has_effects: bool,
        deadline: &Deadline,
        work: impl AsyncFnOnce(&mut Session) -> Result<Execution>,
    ) -> Result<Execution> {
        if !has_effects || self.is_in_transaction() {
            return work(self).await;
        }
        let whole = async |session: &mut Session, _| {
            let mut execution = work(session).await?;
            execution
                .buffer(deadline.account(&session.worker.node))
                .await?;
            Ok(execution.with_cursor(None))
        };
        Box::pin(self.in_transaction(deadline, whole)).await
    }

    /// Prepares a statement of a routine. The plan usually comes from the worker's plan cache.
    pub(super) async fn prepare_inner(
        &self,
        parsed: &Arc<Parsed>,
        variables: &Arc<Variables>,
    ) -> Result<Rc<Prepared>> {
        let declared = Declared {
            hints: &[],
            variables: Some(variables),
        };
        let prepared = self.prepare_declared(parsed, declared).await;
        prepared.map_err(Failure::without_position)
    }

    /// Parses SQL text that a routine has built at run time into statements.
    pub async fn parse_inner(&self, text: &str) -> Result<Vec<Parsed>> {
        let all = match budget::attempt(|| nodedb_sql::parse::parse(text)) {
            Some(all) => all,
            None => self.parse_aside(text).await,
        };
        all.map_err(Failure::without_position)
    }

    /// Runs a statement of a routine, after [`Session::enter_routine`] and in a transaction.
    pub(super) async fn run_inner(
        &mut self,
        prepared: &Rc<Prepared>,
        parameters: &Arc<[Value]>,
    ) -> Result<Execution> {
        let deadline = self.inner.deadline().ok_or_else(no_routine)?;
        self.admit_inner(prepared)?;
        self.pace(&deadline).await?;
        match self.run_counted(prepared, parameters, deadline).await {
            Ok(mut execution) => {
                self.queue_notices(&mut execution);
                Ok(execution)
            }
            // A handler can read the detail, so it is removed here and not only for the client.
            Err(failure) => Err(redacted(&self.catalog(), &self.info, failure).without_position()),
        }
    }

    /// Fails with 0A000 for a statement that cannot run in the innermost routine.
    pub(super) fn admit_inner(&self, prepared: &Prepared) -> Result<()> {
        let refused = |message: String| Err(Failure::new(SqlState::FeatureNotSupported, message));
        let parsed = &prepared.parsed;
        let first_word = parsed.syntax.tag.split(' ').next();
        if matches!(first_word, Some("DISCARD" | "LISTEN" | "UNLISTEN"))
            || matches!(parsed.statement, Statement::Transaction(Control::Set(_)))
        {
            isolated::check_not_isolated(self, parsed.syntax.tag)?;
        }
        let tag = match (&parsed.statement, &prepared.kind) {
            (Statement::Transaction(Control::Set(_) | Control::SetConstraints { .. }), _) => {
                parsed.syntax.tag
            }
            (Statement::Transaction(_), _) => {
                return refused(format!("{} is not allowed in a routine", parsed.syntax.tag));
            }
            (Statement::Copy(copy), _) if copy.file.is_some() => {
                return refused("cannot COPY from a file in a routine".into());
            }
            (Statement::Copy(_), _) => {
                return refused("cannot COPY from the client in a routine".into());
            }
            (Statement::CopyTo(copy), _) if copy.file.is_none() => {
                return refused("cannot COPY to the client in a routine".into());
            }
            (Statement::SetConfig(_), _) => return self.check_unrestricted("set_config()"),
            (Statement::ReadStream(_), _) => return self.check_unrestricted("reading a stream"),
            (Statement::Sql(tree), Kind::Bound(bound)) => match &**tree {
                ast::Statement::Query(_) if parsed.writes() => parsed.syntax.tag,
                ast::Statement::Query(_) if bound.locks_rows() => "SELECT FOR UPDATE",
                ast::Statement::Query(_) if bound.notifies() => {
                    return self.check_unrestricted("pg_notify()");
                }
                ast::Statement::Query(_) if bound.takes_locks() => {
                    return self.check_unrestricted("an advisory lock");
                }
                ast::Statement::Query(_) => return Ok(()),
                _ => parsed.syntax.tag,
            },
            _ => parsed.syntax.tag,
        };
        let levels = self.inner.levels.borrow();
        if levels.last().is_some_and(|level| level.reads_as.is_some()) {
            refused(format!("{tag} is not allowed in a non-volatile function"))
        } else {
            self.check_unrestricted(tag)
        }
    }
}
