//! Statements that call routines, and `CALL`.
//!
//! Such a statement has a transaction, and all its rows are collected before the first is sent. It runs as a future that
//! does not borrow the session, so that the session can serve its calls ([`nodedb_transaction::transaction::routine_calls`]). If it
//! runs again after a conflict, the statements of its routines are undone with it.
//!
//! A query whose rows are fetched in portions is suspended between them instead ([`Suspension`]).

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::StreamExt;
use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::function::caught::redact;
use nodedb_expr::routine::{CallOrigin, ProcedureCall};
use nodedb_planner::plan::small::Mode;
use nodedb_planner::plan::{Command, Plan};
use nodedb_query::Bound;
use nodedb_query::plans::{Kind, Prepared};
use nodedb_transaction::execute::{lazy, read};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::routine_calls::{Invocation, Request, Requests, Returned};
use nodedb_transaction::transaction::sequence_calls::Calls;
use nodedb_transaction::transaction::{Cursor, StatementContext};
use nodedb_transaction::write::writable_cte::Suspended;
use nodedb_transaction::write::{self, Done};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Failure, Result, RoleId, SqlState, Value};

use super::direct;
use super::merged_reranks::Merged;
use super::restricted::{Restricted, check_may_call, domain_owner};
use crate::session::compute::Planner;
use crate::session::execution::{Execution, Tag};
use crate::session::writable_cte::{self, Planned};
use crate::session::{Session, end_user, policy_changes, utility, written_again};

pub(in crate::session) async fn run_calling(
    session: &mut Session,
    bound: &Arc<Bound>,
    columns: Option<Arc<[ResultColumn]>>,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    let run = async |session: &mut Session, may_commit| {
        if let Some(columns) = &columns
            && let Some(call) = direct_call(session, bound, parameters)
        {
            return run_direct(session, call, bound, columns, deadline).await;
        }
        let done = run_to_end(session, bound, parameters, deadline).await?;
        if let Some(procedure) = bound.procedure() {
            let call = call_procedure(
                session,
                procedure,
                &done.returning,
                columns,
                deadline,
                may_commit,
            );
            return Box::pin(call).await;
        }
        Ok(match bound.command() {
            Command::Select => {
                let columns = columns.unwrap_or_else(|| [].into());
                Execution::ready(columns, Tag::Rows("SELECT"), done.returning)
                    .with_memory(done.memory)
            }
            command => session.written(command, columns, done),
        })
    };
    session.in_transaction(deadline, run).await
}

/// Returns the only call of a query, if the session can make that call without a plan ([`direct`]).
fn direct_call(session: &Session, bound: &Bound, parameters: &[Value]) -> Option<Invocation> {
    let is_allowed = session.settings.seek_plans() != Mode::Off
        && !session.preparing.is_export
        && !session.info.inputs.is_restricted;
    if !is_allowed {
        return None;
    }
    direct::invocation(bound, parameters, &|| session.environment())
}

/// Makes a [`direct_call`] in the open transaction. It has the command and the snapshot that it would have in a planned query.
fn run_direct<'a>(
    session: &'a mut Session,
    call: Invocation,
    bound: &'a Bound,
    columns: &'a Arc<[ResultColumn]>,
    deadline: &'a Deadline,
) -> LocalBoxFuture<'a, Result<Execution>> {
    Box::pin(async move {
        session.check_filled(bound)?;
        session.assign_id_for(bound);
        let mut context = session.statement_context(bound.schema_versions().clone(), deadline);
        context.policies = session.preparing.policies.get();
        let (statement, snapshot) = context.snapshot();
        context.check_policies()?;
        let command = context.require_command()?.clone().at(snapshot);
        // What the query sees is kept while the routine writes.
        let _cursor = command.cursor();
        let reading = Some(command.clone());
        deadline.check()?;
        let returned = session.invoke(call, deadline, reading, false).await;
        // An inner statement has had its own retries.
        let Returned::Value(value) = returned.map_err(Failure::without_retry)? else {
            return Err(Failure::internal("a function without a single value"));
        };
        deadline.check()?;
        direct::result(columns, value, Charge::new(statement.account.clone()))
    })
}

/// Runs a statement in the open transaction. It runs again after it has waited for an advisory lock.
async fn run_to_end(
    session: &mut Session,
    bound: &Arc<Bound>,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Done> {
    let transaction = session.transaction().cloned();
    let transaction =
        transaction.ok_or_else(|| Failure::internal("a call outside of a transaction"))?;
    session.check_filled(bound)?;
    session.assign_id_for(bound);
    end_user::note_writes(session, bound);
    session.check_indirect_calls(bound, deadline)?;
    let commits = session.commits.count();
    let _tables = transaction.use_tables(bound.schema_versions().iter().map(|(id, _)| *id));
    let sequences = session.sequence_calls(bound, false);
    let locking = sequences.as_ref().filter(|_| bound.takes_locks());
    // The statements of routines note their own.
    let policies = session.preparing.policies.get();
    let done = loop {
        let undo_point = transaction.cursor_at(transaction.last_command() + 1);
        let mut context = session.statement_context(bound.schema_versions().clone(), deadline);
        context.policies = policies;
        context.set_read_scope(bound.read_scope());
        context.sequences.clone_from(&sequences);
        let done = attempt(
            session,
            bound,
            parameters,
            context.clone(),
            sequences.as_ref(),
        )
        .await;
        // A call that has committed by itself must not run again.
        if session.commits.count() > commits {
            break done.map_err(Failure::without_retry);
        }
        let has_waited = match locking.filter(|_| done.is_err()) {
            Some(calls) => Box::pin(calls.locks.wait(&context)).await?,
            None => false,
        };
        if has_waited || done.as_ref().is_err_and(Failure::retry) {
            Box::pin(transaction.undo(&undo_point, false)).await?;
        }
        if !has_waited {
            break done;
        }
        if let Some(calls) = locking {
            calls.begin_again();
        }
    };
    if let Some(calls) = locking {
        transaction.keep_advisory(calls.locks.finish());
    }
    let done = done?;
    if let Some(calls) = sequences.filter(|_| bound.notifies()) {
        let command = transaction.command(session.settings.lock_timeouts());
        transaction.outbox.notify(
            command.transaction_ref.command,
            calls.notifications.take(),
            || session.account(),
        )?;
    }
    Ok(done)
}

async fn attempt(
    session: &mut Session,
    bound: &Arc<Bound>,
    parameters: &Arc<[Value]>,
    mut context: StatementContext,
    sequences: Option<&Arc<Calls>>,
) -> Result<Done> {
    let (worker, deadline) = (session.worker.clone(), context.deadline.clone());
    let mut environment = session.environment();
    environment.sequences = sequences.map(|calls| calls.clone() as _);
    if let Some(calls) = sequences.filter(|_| bound.notifies()) {
        calls.notifications.take();
        calls.notifications.open(session.account());
    }
    let planner = Planner::new(&worker, bound, parameters, &deadline, sequences);
    let requests = context.open_channel();
    let writes = bound.writes_before();
    if !writes.is_empty() {
        writable_cte::check_parts(session, bound, &writes)?;
        let parts = Planned::new(planner, environment, writes.len());
        let work = write::writable_cte::run(&context, &parts);
        let done = serving(session, requests, &deadline, work).await?;
        return context.wait_for_sequences().await.map(|()| done);
    }
    let plan = planner.plan(&environment).await?;
    match &plan {
        Plan::Write(write) => session.check_may_write(write)?,
        Plan::Lock(_) => session.check_writable("SELECT FOR UPDATE")?,
        _ => {}
    }
    let work = pin!(async {
        let done = match plan {
            Plan::Write(write) => {
                let again = async || written_again(planner.plan_again(&environment).await?);
                Box::pin(write::write(&context, *write, &again)).await?
            }
            Plan::Lock(lock) => Box::pin(write::row_locks::select(&context, &lock)).await?,
            plan => Box::pin(collect(&context, plan)).await?,
        };
        context.wait_for_sequences().await.map(|()| done)
    });
    serving(session, requests, &deadline, work).await
}

/// A query with effects whose rows are fetched in portions, by a cursor, a portal or a loop. It runs only inside
/// [`Session::demand`], so it locks rows and calls functions only for the rows that are fetched.
pub(in crate::session) struct Suspension {
    /// `None` after a failure.
    query: Option<Suspended>,
    context: StatementContext,
    requests: Requests,
    /// Keeps what the query sees of its transaction's writes.
    cursor: Cursor,
    /// The rows that were demanded and not read yet, and their memory.
    pub ready: Rc<RefCell<VecDeque<RecordBatch>>>,
    memory: Charge,
}

/// Starts a query in the open transaction, without computing any of its rows.
pub(in crate::session) async fn suspend(
    session: &mut Session,
    bound: &Arc<Bound>,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    if bound.locks_rows() {
        session.check_writable("SELECT FOR UPDATE")?;
    }
    session.check_filled(bound)?;
    session.assign_id_for(bound);
    // Each demand has the timeout of the statement that makes it.
    let own = Deadline {
        deadline_ns: None,
        ..deadline.clone()
    };
    let mut context = policy_changes::bound_context(session, bound, &own);
    context.sequences = session.sequence_calls(bound, false);
    let cursor = context.require_command()?.cursor();
    let mut requests = context.open_channel();
    // Another role may fetch the rows. The functions still run as the role that has chosen them (S2).
    context.routines = context
        .routines
        .map(|calls| calls.as_role(session.info.role));
    let (worker, mut environment) = (session.worker.clone(), session.environment());
    environment.sequences = context.sequences.clone().map(|calls| calls as _);
    if let Some(calls) = &context.sequences {
        calls.notifications.open(session.account());
    }
    let planner = Planner::new(
        &worker,
        bound,
        parameters,
        deadline,
        context.sequences.as_ref(),
    );
    let mut parts = Planned::new(planner, environment, bound.writes_before().len());
    parts.is_suspended = true;
    let start = deadline.guard(Suspended::start(&context, &parts));
    let query = serving_part(session, &mut requests, deadline, start).await;
    drop(parts);
    keep_effects(session, &context)?;
    let query = Suspension {
        query: Some(query??),
        memory: Charge::new(context.account()),
        context,
        requests,
        cursor,
        ready: Rc::default(),
    };
    Ok(Execution::suspended(bound.columns().into(), query))
}

/// Hands the advisory locks and notifications of a suspended query to its transaction.
fn keep_effects(session: &Session, context: &StatementContext) -> Result<()> {
    let (Some(calls), Some(command)) = (&context.sequences, &context.command) else {
        return Ok(());
    };
    let (transaction, sent) = (&command.transaction, calls.notifications.take());
    // As in PostgreSQL, they belong to the query, and outlast the rollback of a fetch.
    transaction.keep_advisory_of(command.transaction_ref.command, calls.locks.finish());
    if sent.is_empty() {
        return Ok(());
    }
    let number = command.again().transaction_ref.command;
    transaction
        .outbox
        .notify(number, sent, || session.account())
}

impl Session {
    /// Asks that the next statement be suspended, if it is a query with effects. The caller must then get its rows through
    /// [`Session::demand`]. `is_read_at_once`: it will demand at least one row before anything else happens. Returns
    /// whether the statement will be suspended, for which it needs an open transaction.
    pub fn suspend_next(&self, prepared: &Prepared, is_read_at_once: bool) -> bool {
        // The queries of a restricted session do not outlive their statement.
        let suspends = matches!(&prepared.kind, Kind::Bound(bound)
            if bound.is_query_with_effects() && !(is_read_at_once && bound.has_one_row()))
            && !self.principal().is_restricted();
        self.preparing.is_suspended.set(suspends);
        suspends
    }

    /// Withdraws [`Session::suspend_next`], in case the statement has failed before it began.
    pub fn end_suspending(&self) {
        self.preparing.is_suspended.set(false);
    }

    /// Makes a suspended query compute its next `rows` rows, or all that it has left. Does nothing for other statements.
    /// The caller must have read the earlier rows, and may read as many as it has demanded.
    pub fn demand<'a>(
        &'a mut self,
        execution: &'a mut Execution,
        rows: u64,
        deadline: &'a Deadline,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(own) = execution.suspension.as_deref_mut() else {
                return Ok(());
            };
            own.cursor.check()?;
            let Some(mut query) = own.query.take() else {
                let message = "portal cannot be run anymore";
                return Err(Failure::new(
                    SqlState::ObjectNotInPrerequisiteState,
                    message,
                ));
            };
            let (context, ready) = (&own.context, &own.ready);
            let command = context.require_command()?;
            let tables = context.schema_versions.iter().map(|(id, _)| *id);
            let tables = command.transaction.use_tables(tables);
            // The row locks belong to this statement, so that a rollback to a later savepoint than the query's releases them.
            let number = command.again().transaction_ref.command;
            own.requests.shared.last_inner.set(number);
            own.memory = Charge::new(context.account());
            let (memory, mut left) = (&mut own.memory, rows);
            let work = Box::pin(deadline.guard(async {
                while left > 0
                    && let Some(batch) = query.next(left).await?
                {
                    if left != lazy::ALL {
                        left -= batch.num_rows() as u64;
                    }
                    memory.add(lazy::bytes_of(&batch))?;
                    ready.borrow_mut().push_back(batch);
                }
                context.wait_for_sequences().await
            }));
            let outcome = serving_part(self, &mut own.requests, deadline, work).await;
            drop(tables);
            keep_effects(self, context)?;
            // Earlier rows have been sent, so the statement cannot run again.
            outcome.flatten().map_err(Failure::without_retry)?;
            own.query = Some(query);
            if left > 0 {
                execution.suspension = None;
            }
            Ok(())
        })
    }
}

/// Awaits `work`, a running statement, and meanwhile executes the routine calls that arrive through `requests`.
pub(in crate::session) async fn serving<T>(
    session: &mut Session,
    mut requests: Requests,
    deadline: &Deadline,
    work: impl Future<Output = T>,
) -> T {
    serving_part(session, &mut requests, deadline, work).await
}

/// Like [`serving`], for a statement that goes on later.
async fn serving_part<T>(
    session: &mut Session,
    requests: &mut Requests,
    deadline: &Deadline,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    loop {
        let Request {
            calls,
            table_owner,
            answer,
        } = match select(work.as_mut(), requests.queue.next()).await {
            Either::Left((done, _)) => return done,
            Either::Right((Some(request), _)) => request,
            Either::Right((None, _)) => return work.await,
        };
        let before = session
            .transaction()
            .map(|transaction| transaction.last_command());
        let origin = calls.first().map(|call| call.callee.origin);
        let serve = async |session: &mut Session| {
            serve(session, calls, table_owner, requests, deadline).await
        };
        let results = match origin {
            Some(CallOrigin::HidingCondition) => Box::pin(run_muted(session, serve)).await,
            Some(CallOrigin::View) => {
                let _muted = session.notices().mute();
                serve(session).await.map_err(redact)
            }
            _ => serve(session).await,
        };
        let after = session
            .transaction()
            .map(|transaction| transaction.last_command());
        if let Some(last) = after.filter(|_| after != before) {
            requests.shared.last_inner.set(last);
        }
        // An inner statement has had its own retries. The statement may have failed meanwhile.
        let _ = answer.send(results.map_err(Failure::without_retry));
    }
}

/// Runs calls that may be for hidden rows (S1). The client gets none of their notices. If they fail, the statement goes
/// on, so they are rolled back and the error is logged.
async fn run_muted<T>(
    session: &mut Session,
    calls: impl AsyncFnOnce(&mut Session) -> Result<T>,
) -> Result<T> {
    let _muted = session.notices().mute();
    let savepoint = session.inner.savepoint_name();
    session.savepoint(&savepoint)?;
    let outcome = calls(session).await;
    if let Some(failure) = outcome.as_ref().err().filter(|own| own.is_catchable()) {
        session.activity().policy_failed(failure);
        session.roll_back_to(&savepoint).await?;
    }
    session.release_savepoint(&savepoint)?;
    outcome
}

fn serve<'a>(
    session: &'a mut Session,
    mut calls: Vec<Invocation>,
    table_owner: Option<RoleId>,
    requests: &'a Requests,
    deadline: &'a Deadline,
) -> LocalBoxFuture<'a, Result<Vec<Returned>>> {
    Box::pin(async move {
        // A role that changes a table or loads a dump has not chosen to run the functions of the table's rules (S3).
        let restricted_to = requests.shared.restricted_to.get();
        let owner = table_owner.filter(|_| restricted_to.is_some() || session.is_loading());
        let owner = match (owner.or(restricted_to), calls.first()) {
            (Some(role), Some(call)) => domain_owner(session, &call.callee, role)?.or(owner),
            _ => owner,
        };
        // The binder has checked the statement's role, not the owner. A load must restore the rows that other roles wrote.
        if let (Some(owner), Some(call)) = (owner, calls.first())
            && !session.is_loading()
        {
            check_may_call(session, owner, &call.callee.routine)?;
        }
        if owner.is_some() {
            calls.iter_mut().for_each(|call| call.role = None);
        }
        let role = owner.or(restricted_to);
        let scope = Restricted::enter(
            session,
            role,
            calls.first().map(|call| &*call.callee.routine),
        )?;
        let merged = Merged::merge(&mut calls);
        let mut results = Vec::with_capacity(calls.len());
        // A call is charged for its own result only while it runs.
        let mut memory = (calls.len() > 1).then(|| Charge::new(scope.session.account()));
        for call in calls {
            let reading = requests.shared.reading();
            let unchecked = requests.shared.unchecked_rows();
            let returned = (scope.session).invoke_with(call, deadline, reading, false, unchecked);
            let returned = returned.await?;
            if let Some(memory) = &mut memory {
                memory.add(returned.bytes())?;
            }
            results.push(returned);
        }
        Ok(match merged {
            Some(merged) => merged.split(results),
            None => results,
        })
    })
}

/// `given`: one row with the arguments.
async fn call_procedure(
    session: &mut Session,
    procedure: &ProcedureCall,
    given: &[RecordBatch],
    columns: Option<Arc<[ResultColumn]>>,
    deadline: &Deadline,
    may_commit: bool,
) -> Result<Execution> {
    let callee = procedure.callee.clone();
    let arrays = given.iter().flat_map(RecordBatch::columns);
    let arguments = arrays
        .zip(callee.inputs())
        .map(|(array, (_, of))| value_at(array, 0, &of));
    let call = Invocation {
        arguments: arguments.collect::<Result<_>>()?,
        callee,
        trigger: None,
        role: None,
    };
    let returned = session.invoke(call, deadline, None, may_commit).await;
    let returned = returned.map_err(Failure::without_retry)?;
    let Some(columns) = columns.filter(|columns| !columns.is_empty()) else {
        return Ok(Execution::done(Tag::Plain("CALL")));
    };
    let values = match returned {
        Returned::Value(Value::Record(row)) => row.values()?,
        _ => return Err(Failure::internal("procedure returned null record")),
    };
    let rows = utility::rows(&columns, vec![values])?;
    Ok(Execution::ready(columns, Tag::Plain("CALL"), rows))
}

/// All rows of a query, charged to its statement.
async fn collect(context: &StatementContext, plan: Plan) -> Result<Done> {
    let mut memory = Charge::new(context.account());
    let (mut rows, mut returning) = (read::start(context.clone(), plan).await?, Vec::new());
    while let Some(batch) = context.deadline.guard(rows.next()).await?.transpose()? {
        memory.add(batch.get_array_memory_size())?;
        returning.push(batch);
    }
    Ok(Done {
        affected: 0,
        returning,
        memory: Some(memory),
    })
}
