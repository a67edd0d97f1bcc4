//! The boundary between sessions and `nodedb-services`, which lies above this crate.
//!
//! A session passes the statements and functions of the services to the registered [`Services`]. The methods here are
//! those that only the services call.

use std::sync::{Arc, OnceLock};

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::RowWrite;
use nodedb_bridge::trace::{Span, SpanContext};
use nodedb_expr::catalog::{ResultColumn, SessionInfo};
use nodedb_expr::routine::EventFunction;
use nodedb_query::plans::Prepared;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::catalog::policy_changes::Epoch;
use nodedb_transaction::catalog::system::SCHEDULE_RUNS;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::routine_calls::{Invocation, Returned};
use nodedb_transaction::transaction::{Command, StatementContext};
use nodedb_types::{DataType, Failure, Result, RoleId, SqlState, Value};

use super::Session;
use super::execution::Execution;

/// The interface through which a session runs the statements and functions of change streams, topics, consumers, schedules
/// and sync.
pub trait Services: Sync {
    /// Returns the types of the parameters (`$1`, `$2`, …) of a statement that the services run, such as one on a change
    /// stream or a topic. `hints` are the types that the client has declared.
    fn parameters(
        &self,
        statement: &Statement,
        hints: &[Option<DataType>],
    ) -> Result<Vec<DataType>>;

    /// Returns the result columns of a statement, or `None` if it returns no rows.
    fn columns(&self, statement: &Statement) -> Result<Option<Arc<[ResultColumn]>>>;

    /// Runs a statement on a change stream, topic, consumer, schedule or offline sync. The session has already checked that
    /// the current role and transaction mode allow the statement.
    fn run<'a>(
        &self,
        session: &'a mut Session,
        prepared: &'a Prepared,
        parameters: &'a Arc<[Value]>,
        deadline: Deadline,
    ) -> LocalBoxFuture<'a, Result<Execution>>;

    /// Runs a built-in SQL function that the event services implement, such as one that reads a change stream. `call` holds
    /// the arguments. `reading` identifies the calling statement and its snapshot.
    fn call<'a>(
        &self,
        session: &'a mut Session,
        function: EventFunction,
        call: &'a Invocation,
        reading: Option<Command>,
        deadline: &'a Deadline,
    ) -> LocalBoxFuture<'a, Result<Returned>>;
}

/// The services have no state of their own, so all nodes of a process share them.
static REGISTERED: OnceLock<&'static dyn Services> = OnceLock::new();

/// Installs the implementation of change streams, topics, consumers, schedules and offline sync, which all sessions of
/// this process then call. Only the first call has an effect.
pub fn register(services: &'static dyn Services) {
    REGISTERED.get_or_init(|| services);
}

pub(super) fn registered() -> Result<&'static dyn Services> {
    let services = REGISTERED.get().copied();
    services.ok_or_else(|| Failure::internal("the services were not registered"))
}

impl Session {
    /// Returns the session state that the binder needs, such as the current role, the database and the search path.
    pub fn info(&self) -> &Arc<SessionInfo> {
        &self.info
    }

    /// The role that has logged in. `SET ROLE` does not change it.
    pub fn login_role(&self) -> RoleId {
        self.login.id
    }

    /// Returns the change counter of row policies, as the session read it when it last validated a prepared statement. If
    /// the counter has advanced since, the statement's plan may contain outdated policies.
    pub fn policy_epoch(&self) -> Epoch {
        self.preparing.policies.get()
    }

    /// Returns the length of the chain of async triggers that led to this session's writes, where each trigger's write
    /// fired the next trigger. It is 0 for a client's session.
    pub fn event_depth(&self) -> u8 {
        self.login.event_depth
    }

    /// Sets the length of the chain of async triggers that led to this session's writes. The session's write events carry
    /// this number, so that triggers that keep firing each other can be stopped.
    pub fn set_event_depth(&mut self, depth: u8) {
        self.login.event_depth = depth;
    }

    /// Returns the tracing span under which the session's work is recorded, or `None` if the work is not traced.
    pub fn current_span(&self) -> Option<SpanContext> {
        self.inner.tracing.current().map(|span| span.context)
    }

    /// Makes `span` the parent tracing span of the work that the session does from now on.
    pub fn set_current_span(&self, span: &Span) {
        self.inner.tracing.set_current(Some(span));
    }

    /// Creates the context for a write by a service, such as publishing to a topic, as a new statement of the open
    /// transaction. The statement sees the latest committed data, even inside a `STABLE` function. Fails if no transaction
    /// is open.
    pub fn writing_context(&self, deadline: &Deadline) -> Result<StatementContext> {
        let mut context = self.statement_context([].into(), deadline);
        context.command = Some(context.require_command()?.again().at_newest());
        Ok(context)
    }

    /// Runs the statement of a schedule in the open transaction, and returns its command tag. `claim` is the row that
    /// records this run of the schedule; the caller has already inserted it in that transaction. Some statements, such as
    /// `CALL`, can commit the transaction. This function then leaves a new one open.
    pub fn run_scheduled<'a>(
        &'a mut self,
        parsed: &'a Arc<Parsed>,
        claim: RowWrite,
    ) -> LocalBoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let (prepared, none) = (self.prepare(parsed, &[]).await?, Arc::default());
            if !prepared.parameters.is_empty() {
                return Err(Failure::new(
                    SqlState::UndefinedParameter,
                    "there is no parameter $1",
                ));
            }
            if ["CALL", "DO"].contains(&parsed.syntax.tag) {
                // As an inner statement, it may end the transaction.
                let _running = self.activity().run(&parsed.text, &none);
                let _nested = self.enter_routine(&self.deadline(), None)?;
                self.inner.claim.replace(Some(claim));
                self.inner.pass_commit(true);
                return drain(self.run_inner(&prepared, &none).await?).await;
            }
            let runs_alone = matches!(
                parsed.statement,
                Statement::Maintenance(_) | Statement::Stream(_)
            );
            if runs_alone {
                self.commit_block().await?;
            }
            let tag = drain(self.run(&prepared, &none).await?).await?;
            if runs_alone {
                self.begin_block(Modes::default())?;
            }
            Ok(tag)
        })
    }

    /// Inserts the row that records a schedule's run again, if a rollback has undone it. Called in the new transaction
    /// after a scheduled procedure has committed or rolled back.
    pub(super) async fn renew_claim(&self, is_committed: bool) -> Result<()> {
        let Some(claim) = self.inner.claim.take().filter(|_| !is_committed) else {
            return Ok(());
        };
        self.inner.claim.replace(Some(claim.clone()));
        self.write_system(SCHEDULE_RUNS, vec![claim])
            .await
            .map(drop)
    }
}

/// Discards the rows of a statement, and returns its tag.
async fn drain(mut execution: Execution) -> Result<String> {
    let mut rows = 0;
    while let Some(batch) = execution.next().await? {
        rows += batch.num_rows() as u64;
    }
    Ok(execution.tag.text(rows))
}
