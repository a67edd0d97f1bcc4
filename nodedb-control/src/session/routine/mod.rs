//! Runs routines: their rights and settings, and then the body in its language.
//!
//! | file | holds |
//! |---|---|
//! | [`calling`] | statements that call routines, and `CALL` |
//! | [`direct`] | queries that are only one call, which need no plan |
//! | [`sql`] | bodies in SQL, and the actions of rules |
//! | [`internal`] | `pg_sleep`, `set_config`, `txid_current` and their like |
//! | [`model_calls`], [`merged_reranks`] | the functions that call a model |
//! | [`aggregate`] | the transitions and the result of a user-defined aggregate |
//! | [`event`] | the functions of change streams, topics and schedules |
//! | [`restricted`] | calls by schema changes, loads and jobs, which may only read |
//! | [`isolated`] | calls that run as another role than the session's current one |
//! | [`unchecked`] | the snapshot of calls while a restricted statement has rows that can still be refused |
//! | [`trusted_writes`] | which calls of a restricted session commit by themselves |
//! | [`separate`] | what keeps the client from undoing such a call |
//! | [`definition`] | the session's part of `CREATE FUNCTION` |

mod aggregate;
pub(super) mod calling;
pub(super) mod definition;
mod direct;
mod internal;
pub(super) mod isolated;
mod merged_reranks;
pub(super) mod model_calls;
mod restricted;
mod separate;
mod sql;
pub(super) mod trusted_writes;
mod unchecked;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::RowWrite;
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::routine::{CallOrigin, Declared, Internal, Language, Routine};
use nodedb_query::Bound;
use nodedb_query::restricted::RESPONSE_SETTINGS;
use nodedb_query::settings::Settings;
use nodedb_transaction::catalog::system::REPLIES;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::cancel::{Deadline, Shield};
use nodedb_transaction::transaction::Command;
use nodedb_transaction::transaction::payments::pay_for_new_row;
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned, UncheckedRows};
use nodedb_types::datatype::Pin;
use nodedb_types::datatype::table::refcursor::REFCURSOR;
use nodedb_types::role_budget::Limit;
use nodedb_types::{DataType, Failure, Result, RoleId, SqlState, Value};

use super::plpgsql::call::run_plpgsql;
use super::transaction::Separate;
use super::{Session, services};
use isolated::Isolated;
use separate::{RESERVE_BYTES, Reserve, is_conflict};
use sql::run_sql;
use unchecked::Visibility;

/// The caller of a SQL routine keeps the arguments, and so does the statement of its body.
const ARGUMENT_COPIES: usize = 2;

/// The owner of the innermost `SECURITY DEFINER` routine that is running.
pub(super) type Definer = Option<(RoleId, Arc<str>)>;

impl Session {
    /// Runs one call of a function or procedure in the session's transaction. `calling_command` identifies the calling
    /// statement and its snapshot. `may_commit` says whether the routine may use `COMMIT` and `ROLLBACK`.
    pub fn invoke(
        &mut self,
        call: Invocation,
        deadline: &Deadline,
        calling_command: Option<Command>,
        may_commit: bool,
    ) -> impl Future<Output = Result<Returned>> {
        self.invoke_with(call, deadline, calling_command, may_commit, None)
    }

    /// Whether a call must commit before its caller gets the result ([`trusted_writes`]).
    fn must_commit(&self, call: &Invocation) -> Result<bool> {
        let routine = &call.callee.routine;
        // The client can make a routine with its own rights fail after the result is known, so that one is not included.
        let is_trusted =
            routine.attributes.is_security_definer || super::end_user::is_in_trusted_code(self);
        if !is_trusted
            || !self.separates_calls()
            || !routine.is_volatile()
            || routine.attributes.aggregate.is_some()
            || trusted_writes::is_of_rule(call)
        {
            return Ok(false);
        }
        (self.inner.trusted_writes).may_write(&self.catalog(), routine, true)
    }

    /// Whether the session is restricted, and runs neither a rule of a table nor a call that commits by itself.
    fn separates_calls(&self) -> bool {
        self.principal().is_restricted() && !self.block.is_separate && !self.inner.is_in_rule()
    }

    /// Fails with 25006 or 25001 if the session's transaction does not let a call of `routine` commit by itself, and with
    /// 53N01 if the budget has no room for its writes.
    fn check_separable(&self, routine: &Routine, deadline: &Deadline) -> Result<Option<Reserve>> {
        self.check_writable(&routine.signature())?;
        if self.block.has_written.get() {
            return Err(trusted_writes::after_writes(routine));
        }
        let Some(allowance) = &self.activity().allowance else {
            return Ok(None);
        };
        let needed = |limit| Some(allowance.limit(limit)?.div_ceil(4).min(RESERVE_BYTES));
        if let Some(bytes) = needed(Limit::SystemBytesPerDay) {
            let now_ns = self.worker.runtime.now_ns();
            drop(allowance.pay(Limit::SystemBytesPerDay, bytes, now_ns)?);
        }
        let (Some(meter), Some(bytes)) =
            (deadline.write_meter(), needed(Limit::WrittenBytesPerDay))
        else {
            return Ok(None);
        };
        meter.take(bytes, 0)?;
        let meter = meter.clone();
        Ok(Some(Reserve { meter, bytes }))
    }

    /// Like [`Session::check_separable`], for the calls that a statement makes through views and domains. Call it before the
    /// statement runs, because a refusal in the condition of a view would only hide the row.
    fn check_indirect_calls(&self, bound: &Bound, deadline: &Deadline) -> Result<()> {
        for routine in bound.indirect_calls() {
            if self.separates_calls()
                && (self.inner.trusted_writes).may_write(&self.catalog(), routine, false)?
            {
                self.check_separable(routine, deadline)?;
            }
        }
        Ok(())
    }

    /// Runs a call in a transaction of its own. Fails as [`Session::check_separable`] does.
    fn invoke_separately<'a>(
        &'a mut self,
        call: Invocation,
        deadline: &'a Deadline,
        may_commit: bool,
    ) -> LocalBoxFuture<'a, Result<Returned>> {
        Box::pin(async move {
            // The client can stop its statement between two calls.
            deadline.yield_now().await?;
            let reserve = self.check_separable(&call.callee.routine, deadline)?;
            let shield = Shield::new(&deadline.cancel);
            deadline.check()?;
            let allowance = self.activity().allowance.as_ref();
            let most_ms = allowance.and_then(|own| own.limit(Limit::StatementTimeout));
            let own = Deadline {
                cancel: shield.call.clone(),
                deadline_ns: most_ms.map(|ms| deadline.runtime.now_ns() + ms * 1_000_000),
                ..deadline.clone()
            };
            let has_timeout = self.settings.lock_timeouts().lock_timeout_ns.is_some();
            let of_client = has_timeout.then(|| self.settings.get("lock_timeout"));
            let of_client = of_client.transpose()?;
            if has_timeout {
                self.settings.restore("lock_timeout", "0");
            }
            let returned = self.repeat_call(&call, own, reserve, may_commit).await;
            if let Some(value) = of_client {
                self.settings.restore("lock_timeout", &value);
            }
            returned
        })
    }

    /// Runs a call until it has committed, or has failed for a reason that no other session has caused.
    async fn repeat_call(
        &mut self,
        call: &Invocation,
        mut deadline: Deadline,
        mut reserve: Option<Reserve>,
        may_commit: bool,
    ) -> Result<Returned> {
        // The budget's failure, once the call runs on the reserve.
        let mut exceeded = None;
        loop {
            let failure = match self.attempt_call(call, &deadline, may_commit).await {
                Ok(returned) => {
                    if exceeded.is_some()
                        && let Some(spent) = &mut reserve
                    {
                        spent.bytes = 0;
                    }
                    return Ok(returned);
                }
                Err(failure) => failure,
            };
            if Limit::WrittenBytesPerDay.has_caused(&failure) {
                match (&reserve, exceeded) {
                    (Some(own), None) => {
                        deadline.pool = Some(own.pool(&self.worker.node, self.principal()))
                    }
                    (_, first) => return Err(first.unwrap_or(failure)),
                }
                exceeded = Some(failure);
            } else if !is_conflict(&failure) {
                return Err(failure);
            }
            deadline.yield_now().await?;
            deadline.check()?;
        }
    }

    async fn attempt_call(
        &mut self,
        call: &Invocation,
        deadline: &Deadline,
        may_commit: bool,
    ) -> Result<Returned> {
        let call = Invocation {
            callee: call.callee.clone(),
            arguments: call.arguments.clone(),
            trigger: None,
            role: call.role,
        };
        let separate = Separate::begin(self);
        separate.session.write_commit_mark(deadline).await?;
        let returned = separate.session.invoke(call, deadline, None, may_commit);
        let returned = returned.await?;
        // The deferred checks must not read as a stable routine around this call does.
        let _nested = separate.session.enter_routine(deadline, None)?;
        separate.commit(deadline).await?;
        self.inner.commit_mark.take();
        Ok(returned)
    }

    /// Has the first call that commits by itself also write `row` to `sys.replies`. The row has `bytes` of data.
    pub fn mark_separate_commit(&self, row: RowWrite, bytes: usize) {
        self.inner.commit_mark.replace(Some((row, bytes)));
    }

    async fn write_commit_mark(&self, deadline: &Deadline) -> Result<()> {
        let Some((row, bytes)) = self.inner.commit_mark.borrow().clone() else {
            return Ok(());
        };
        let _nested = self.enter_routine(deadline, None)?;
        let context = self.statement_context([].into(), deadline);
        pay_for_new_row(&context, REPLIES, bytes).await?;
        drop(context);
        self.write_system(REPLIES, vec![row]).await.map(drop)
    }

    /// Like [`Session::invoke`]. `written` are the rows of the calling statement that can still be refused.
    async fn invoke_with(
        &mut self,
        call: Invocation,
        deadline: &Deadline,
        calling_command: Option<Command>,
        may_commit: bool,
        written: Option<Rc<UncheckedRows>>,
    ) -> Result<Returned> {
        let routine = call.callee.routine.clone();
        let attributes = &routine.attributes;
        if attributes.is_strict && call.arguments.iter().any(Value::is_null) {
            return Ok(if routine.returns_set {
                Returned::Set(Vec::new())
            } else {
                Returned::Value(Value::Null)
            });
        }
        // A Redis client has named no table, so it must not run the triggers and policies of one (S3).
        if self.acts_for_node() || matches!(self.activity().origin.protocol, Protocol::Resp) {
            let message = format!(
                "function {} cannot be called by an internal operation or a Redis command",
                routine.signature()
            );
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        if routine.is_trigger() && call.trigger.is_none() {
            let message = "trigger functions can only be called as triggers";
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        if self.must_commit(&call)? {
            return self.invoke_separately(call, deadline, may_commit).await;
        }
        let table = call.trigger.as_ref().map(|data| &data.table.name);
        let isolated = Isolated::enter(self, call.role, table, Some(&routine.name))?;
        let session = &mut *isolated.session;
        if let Language::Internal(Internal::Event(function)) = routine.language {
            let scope = Scope::enter(session, &routine, may_commit)?;
            let session = &mut *scope.session;
            let services = services::registered()?;
            let called = services.call(session, function, &call, calling_command, deadline);
            return called.await;
        }
        let Visibility { is_stable, hidden } = Visibility::of(session, &call.callee, written)?;
        let calling_command = match &hidden {
            Some(rows) => Some(rows.hidden_from(calling_command)),
            None => calling_command,
        };
        let _nested =
            session.enter_routine(deadline, calling_command.clone().filter(|_| is_stable))?;
        session.inner.hide_rows(hidden);
        if trusted_writes::is_of_rule(&call) {
            session.inner.mark_rule();
        }
        session.pace(deadline).await?;
        if let Some(trigger) = &call.trigger {
            session.inner.mark_trigger(trigger.depth);
        }
        if attributes.aggregate.is_some() {
            let folded = aggregate::fold(session, &call, deadline, calling_command);
            return Box::pin(folded).await.map(Returned::Value);
        }
        let mut scope = Scope::enter(session, &routine, may_commit)?;
        scope.note_origin(call.callee.origin);
        let mut memory = Charge::new(scope.session.inner.account()?);
        memory.add(scope.settings.iter().map(|saved| saved.value.len()).sum())?;
        if matches!(routine.language, Language::Sql) {
            // PL/pgSQL charges its arguments as variables.
            memory.add(
                call.arguments
                    .iter()
                    .map(nodedb_expr::expr::simple::value_bytes)
                    .sum::<usize>()
                    * ARGUMENT_COPIES,
            )?;
        }
        let may_commit = may_commit && !scope.has_changes();
        let session = &mut *scope.session;
        let returned = match routine.language {
            Language::Sql => match call.trigger {
                Some(data) => Box::pin(sql::run_rule(session, &call.callee, data)).await,
                None => Box::pin(run_sql(session, &call.callee, call.arguments)).await,
            },
            Language::PlPgSql => Box::pin(run_plpgsql(session, call, may_commit)).await,
            Language::Internal(Internal::Rerank) => {
                let scores = Box::pin(model_calls::rerank(session, &call.arguments));
                deadline.guard(scores).await?
            }
            Language::Internal(function) => {
                let value =
                    Box::pin(internal::run_internal(session, function, &call, deadline)).await;
                value.map(Returned::Value)
            }
        };
        returned.inspect(|own| session.inner.returned_types.note(own))
    }
}

/// Pins the row types of the last rows that the session's routines have returned. A batch, such as that of a cursor, has only
/// the tag of a `record`.
#[derive(Default)]
pub(super) struct ReturnedTypes(RefCell<Vec<Pin>>);

impl ReturnedTypes {
    const TYPES_MAX: usize = 1024;
    const BYTES_MAX: usize = 1 << 20;

    fn note(&self, returned: &Returned) {
        let first = match returned {
            Returned::Value(value) => Some(value),
            Returned::Set(values) => values.first(),
            Returned::Pieces(_) | Returned::Trigger(_) => None,
        };
        if let Some(Value::Record(row)) = first
            && let Some(pin) = DataType::Record(row.row_type()).pin()
            && self.0.borrow().first() != Some(&pin)
        {
            let mut pins = self.0.borrow_mut();
            pins.retain(|known| *known != pin);
            let mut bytes = 0;
            pins.retain(|known| {
                bytes += known.anonymous_bytes();
                bytes <= Self::BYTES_MAX
            });
            pins.insert(0, pin);
            pins.truncate(Self::TYPES_MAX);
        }
    }
}

/// A session with the role and the settings of a routine. Dropping it restores them, also if the call is abandoned.
struct Scope<'s> {
    session: &'s mut Session,
    /// That of the caller, if the routine has changed it.
    definer: Option<Definer>,
    settings: Vec<Saved>,
    /// The default settings of a restricted session, with which its routines compute (S4).
    defaults: Option<Box<Settings>>,
    /// The client's settings, if `defaults` have replaced some.
    of_client: Option<Box<Settings>>,
    /// The settings of a restricted session before its `SECURITY DEFINER` routine, with the local ones. What the routine
    /// sets for its own statements must not hold for the client's (S4).
    restricted: Option<Box<(Settings, LocalSettings)>>,
    /// Whether the routine's signature has a cursor.
    gives_cursors: bool,
    /// Whether this call has set `PlanInputs::is_in_definition`.
    enters_definition: bool,
}

/// The names of the settings that `SET LOCAL` has changed, each with the value to go back to.
type LocalSettings = Vec<(String, String)>;

/// A setting as it was before the call.
struct Saved {
    name: String,
    value: String,
    /// The transaction had changed it by `SET LOCAL`.
    was_local: bool,
}

impl<'s> Scope<'s> {
    fn enter(session: &'s mut Session, routine: &Routine, may_commit: bool) -> Result<Scope<'s>> {
        let is_cursor = |declared: &Declared| matches!(declared, Declared::Is(of) if of.element_or_self() == REFCURSOR);
        let mut scope = Scope {
            session,
            definer: None,
            settings: Vec::new(),
            defaults: None,
            of_client: None,
            restricted: None,
            enters_definition: false,
            gives_cursors: is_cursor(&routine.returns)
                || routine
                    .parameters
                    .iter()
                    .any(|own| is_cursor(&own.declared)),
        };
        let session = &mut *scope.session;
        if routine.attributes.is_security_definer {
            let owner = session.catalog().role_by_id(routine.access.owner);
            let owner = owner.ok_or_else(|| Failure::internal("a routine without its owner"))?;
            scope.definer = Some(session.definer.replace((owner.id, owner.name.clone())));
            if session.info.inputs.is_restricted {
                let local = session.replace_local(Vec::new());
                scope.restricted = Some(Box::new((session.settings.clone(), local)));
            }
        }
        // A procedure that may commit does only what its client could do, and a rollback would restore the settings.
        let commits =
            may_commit && scope.definer.is_none() && routine.attributes.settings.is_empty();
        let is_built_in = matches!(routine.language, Language::Internal(_))
            || routine.name.schema() == PG_CATALOG;
        scope.defaults = session.login.defaults.take_if(|_| !commits && !is_built_in);
        if let Some(defaults) = &scope.defaults
            && !session.settings.computes_like(defaults)
        {
            scope.of_client = Some(Box::new(session.settings.clone()));
            session.settings.compute_like(defaults);
        }
        // The path comes first, because the name of a text search configuration is looked up in it.
        let clauses = routine.attributes.settings.iter();
        let is_path = |(name, _): &&(String, String)| name.eq_ignore_ascii_case("search_path");
        for (name, value) in clauses
            .clone()
            .filter(is_path)
            .chain(clauses.filter(|own| !is_path(own)))
        {
            // As a local change, so that a plain SET inside of the routine can be told from it.
            scope.settings.push(Saved {
                name: name.clone(),
                value: session.settings.get(name).unwrap_or_default(),
                was_local: session.is_local(name),
            });
            session.set_local(name)?;
            session.set_setting(name, value)?;
        }
        if scope.has_changes() {
            scope.session.settings_changed();
        }
        Ok(scope)
    }

    fn note_origin(&mut self, origin: CallOrigin) {
        let own = &self.session.info.inputs;
        let is_definition = origin != CallOrigin::Statement && own.is_restricted
            || super::end_user::is_in_trusted_code(self.session);
        if is_definition && !own.is_in_definition {
            self.enters_definition = true;
            Arc::make_mut(&mut self.session.info)
                .inputs
                .is_in_definition = true;
        }
    }

    fn has_changes(&self) -> bool {
        self.definer.is_some() || !self.settings.is_empty() || self.of_client.is_some()
    }
}

impl Drop for Scope<'_> {
    fn drop(&mut self) {
        if let Some(defaults) = self.defaults.take() {
            self.session.login.defaults = Some(defaults);
        }
        if self.enters_definition {
            Arc::make_mut(&mut self.session.info)
                .inputs
                .is_in_definition = false;
        }
        if !self.has_changes() {
            return;
        }
        let session = &mut *self.session;
        if let Some(definer) = self.definer.take() {
            session.definer = definer;
        }
        // What the routine has set for good stays, as in PostgreSQL.
        for saved in self.settings.drain(..).rev() {
            if session.is_local(&saved.name) {
                session.settings.restore(&saved.name, &saved.value);
            }
            if !saved.was_local {
                session.set_for_good(&saved.name);
            }
        }
        if let Some(own) = &self.of_client {
            session.settings.compute_like(own);
        }
        if let Some((settings, local)) = self.restricted.take().map(|own| *own) {
            if !session.settings.is_copy_of(&settings) {
                let response = RESPONSE_SETTINGS.map(|name| (name, session.settings.get(name)));
                session.settings.go_back_to(settings);
                for (name, value) in response {
                    value
                        .into_iter()
                        .for_each(|own| session.settings.restore(name, &own));
                }
            }
            session.replace_local(local);
        }
        session.settings_changed();
        if session.info.inputs.is_restricted {
            session.named.end_trusted_code(self.gives_cursors);
        }
    }
}
