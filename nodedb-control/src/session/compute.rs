//! The computing steps of a statement: parsing, binding, planning, and expressions over rows (law P5).
//!
//! Each step is attempted on the worker. One that turns out to be long is repeated on another thread
//! ([`nodedb_bridge::offload`]), where a cancel or the deadline stops it. Statements that the server writes itself
//! are prepared by the synchronous methods of [`Session`], within a fixed amount of CPU time.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_planner::plan::Plan;
use nodedb_planner::plan::lazy::LazyQuery;
use nodedb_query::plans::{Client, Declared, Prepared};
use nodedb_query::{BindContext, Bound};
use nodedb_sql::build::Sql;
use nodedb_sql::parse::{self, Parsed, Statement};
use nodedb_sql::statement::cursor::CursorStatement;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::execute::bulk;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::execute::{scan, space};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::Command;
use nodedb_transaction::transaction::sequence_calls::Calls;
use nodedb_types::limits::SCOPE_FREE_BYTES;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};
use sqlparser::ast;

use super::Session;
use super::execution::Execution;

/// A statement that was bound on another thread.
pub(super) struct Offloaded {
    pub snapshot: Arc<Snapshot>,
    pub bound: Arc<Bound>,
    pub memory: Option<Charge>,
}

/// Returns the syntax tree that must be bound to prepare `statement`, such as the query inside an `EXPLAIN`. `None` if
/// there is nothing to bind.
pub(super) fn bindable(statement: &Statement) -> Option<&ast::Statement> {
    match statement {
        Statement::Sql(statement) | Statement::Explain { statement, .. } => Some(statement),
        Statement::Live(query) => Some(query),
        Statement::SetConfig(set) => Some(&set.arguments),
        Statement::Publish(publish) => Some(&publish.messages),
        Statement::Cursor(cursor) => match &**cursor {
            CursorStatement::Declare { query, .. } => Some(query),
            _ => None,
        },
        _ => None,
    }
}

pub fn only_one(mut all: Vec<Parsed>) -> Result<Option<Arc<Parsed>>> {
    if all.len() > 1 {
        let message = "cannot insert multiple commands into a prepared statement";
        return Err(Failure::new(SqlState::SyntaxError, message)
            .with_hint("Send the statements one by one."));
    }
    Ok(all.pop().map(Arc::new))
}

impl Session {
    /// Creates the deadline of a new statement: it clears earlier cancel requests and starts the timeout. Inside a routine
    /// it returns the deadline of the client's statement.
    pub fn deadline(&self) -> Deadline {
        if let Some(deadline) = self.inner.deadline() {
            return deadline;
        }
        self.registered.cancel.clear();
        self.worker.runtime.charge_to(&self.kept.statements);
        let timeout = self.timeout_ns.or(self.settings.statement_timeout_ns());
        let timeout = super::budget::timeout_ns(self, timeout);
        let left = timeout.map(|ns| ns.saturating_sub(self.preparing.ns.get()));
        Deadline {
            cancel: self.registered.cancel.clone(),
            deadline_ns: left.map(|ns| self.worker.runtime.now_ns().saturating_add(ns)),
            runtime: self.worker.runtime.clone(),
            pool: Some(if self.is_pausing {
                self.kept.cursors.clone()
            } else {
                self.kept.statements.clone()
            }),
            trace: self.inner.tracing.current(),
            examined: None,
        }
    }

    /// Resets the session's measured time for preparing statements. Otherwise that time would count towards the
    /// `statement_timeout` of the next statement that runs.
    pub fn forget_preparing(&self) {
        self.preparing.ns.set(0);
    }

    /// Runs `work`, a step of preparing a statement, on another thread so that it does not block the worker. The time
    /// counts towards the statement's timeout. Returns the result and, if it takes much memory, a charge that counts that
    /// memory against the limit until it is dropped.
    pub async fn prepare_aside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<(T, Option<Charge>)> {
        let (deadline, runtime) = (self.deadline(), &self.worker.runtime);
        let slot = match super::budget::take_slot(self) {
            Ok(slot) => slot,
            Err(failure) => return Err(super::budget::refusal(self, failure).await),
        };
        let from_ns = runtime.now_ns();
        let measured = move || Ok((work()?, budget::held()));
        let result = offload(&self.worker, &deadline, measured).await;
        let spent_ns = self.preparing.ns.take() + (runtime.now_ns() - from_ns);
        let charged = result.and_then(|(result, bytes)| {
            let mut memory = (bytes > SCOPE_FREE_BYTES).then(|| Charge::new(self.account()));
            memory.as_mut().map_or(Ok(()), |memory| memory.add(bytes))?;
            Ok((result, memory))
        });
        let (result, memory) = match &slot {
            Some(slot) => charged.map_err(|failure| slot.explain(failure))?,
            None => charged?,
        };
        self.preparing.ns.set(spent_ns);
        Ok((result, memory))
    }

    /// Parses a client's SQL text into its statements.
    pub async fn parse(&self, text: &str) -> Result<Vec<Arc<Parsed>>> {
        self.forget_preparing();
        let all = match budget::attempt(|| parse::parse(text)) {
            Some(all) => all,
            None => self.parse_aside(text).await,
        };
        let all = all.inspect_err(|f| self.activity().failed(text, f))?;
        Ok(all.into_iter().map(Arc::new).collect())
    }

    pub(super) fn parse_aside<'a>(
        &'a self,
        text: &'a str,
    ) -> LocalBoxFuture<'a, Result<Vec<Parsed>>> {
        Box::pin(async move {
            nodedb_sql::limits::check_length(text)?;
            let text = text.to_owned();
            let (mut all, memory) = self.prepare_aside(move || parse::parse(&text)).await?;
            let memory = memory.map(|charge| {
                Arc::new(parse::TreeMemory {
                    bytes: charge.bytes(),
                    charge: Box::new(charge),
                })
            });
            for parsed in &mut all {
                parsed.memory.clone_from(&memory);
            }
            Ok(all)
        })
    }

    /// Prepares SQL text from a client. The text may hold at most one statement. Returns `None` if it holds none.
    pub async fn prepare_client_text(
        &self,
        text: &str,
        hints: &[Option<DataType>],
    ) -> Result<Option<Rc<Prepared>>> {
        self.forget_preparing();
        let aside = async || match only_one(self.parse_aside(text).await?)? {
            Some(parsed) => {
                let prepared = self.bind_aside(&parsed, Declared::types(hints)).await?;
                self.remember(text.into(), &prepared);
                Ok(Some(prepared))
            }
            None => Ok(None),
        };
        let prepared = match budget::attempt(|| self.prepared_text(text, hints)) {
            Some(prepared) => prepared,
            None => Box::pin(aside()).await,
        };
        prepared.inspect_err(|f| self.activity().failed(text, f))
    }

    fn client(&self) -> Client<'_> {
        Client {
            database: self.worker.database(),
            catalog_version: self.catalog_version(),
            session: &self.info,
        }
    }

    /// Prepares a client's SQL text without parsing it, if the plan cache has a statement that differs only in literals.
    /// The result must be run with [`Session::run`].
    pub fn shared_statement(&self, text: &str) -> Option<Rc<Prepared>> {
        self.forget_preparing();
        let find = || {
            parse::check_no_nul(text).map(|()| self.worker.plans.get_shared(text, self.client()))
        };
        self.shares_plans().then(|| budget::attempt(find))??.ok()?
    }

    /// Offers a statement that was just prepared from a client's text to later calls of [`Session::shared_statement`].
    pub fn share_statement(&self, prepared: &Rc<Prepared>) {
        if !self.shares_plans() || !self.is_current(prepared) {
            return;
        }
        let context = || BindContext {
            catalog: self.session_catalog(self.catalog()),
            session: &self.info,
            text: prepared.text(),
        };
        // The statement is short and was bound before. If binding exceeds a limit this time, it is only not shared.
        let _ = budget::scope(|| Ok(self.worker.plans.share(prepared, self.client(), &context)));
    }

    /// Prepares an outdated statement for the current catalog and settings.
    pub(super) fn prepare_again<'a>(
        &'a self,
        old: &'a Prepared,
    ) -> LocalBoxFuture<'a, Result<Rc<Prepared>>> {
        Box::pin(async move {
            let own = match &old.instance {
                Some(instance) => only_one(self.parse_inner(&instance.text).await?)?,
                None => None,
            };
            self.prepare_part(own.as_ref().unwrap_or(&old.parsed), old)
                .await
        })
    }

    /// Prepares a statement that was built as a syntax tree instead of being parsed. The plan cache is keyed by SQL text,
    /// so the caller supplies the substitute key `shape`. It must not collide with real SQL; including a NUL ensures that.
    pub async fn prepare_tree(
        &self,
        shape: String,
        tree: ast::Statement,
        hints: &[Option<DataType>],
    ) -> Result<Rc<Prepared>> {
        let parsed = Parsed::new(&shape, Statement::Sql(Box::new(tree)));
        self.prepare(&Arc::new(parsed), hints).await
    }

    /// Prepares one parsed statement. `hints` are the parameter types that the client has declared.
    pub async fn prepare(
        &self,
        parsed: &Arc<Parsed>,
        hints: &[Option<DataType>],
    ) -> Result<Rc<Prepared>> {
        let prepared = self.prepare_declared(parsed, Declared::types(hints)).await;
        prepared.inspect_err(|f| self.activity().failed(&parsed.text, f))
    }

    /// Prepares a statement that is nested in another, such as the query of `DECLARE CURSOR`. `part` inherits the declared
    /// parameters of the enclosing statement `of`. It may also be that whole statement, in order to prepare it again.
    pub async fn prepare_part(&self, part: &Arc<Parsed>, of: &Prepared) -> Result<Rc<Prepared>> {
        let prepared = self.prepare_declared(part, of.declared()).await?;
        if prepared.variable_uses() == of.variable_uses() {
            Ok(prepared)
        } else {
            Err(Failure::unsupported(
                "a change of a statement's variables while it runs",
            ))
        }
    }

    /// Prepares a statement with the declared parameter types or variables. A failure is not logged.
    pub(super) async fn prepare_declared(
        &self,
        parsed: &Arc<Parsed>,
        declared: Declared<'_>,
    ) -> Result<Rc<Prepared>> {
        if let Some(prepared) = budget::attempt(|| self.prepared(parsed, declared)) {
            return prepared;
        }
        let prepared = self.bind_aside(parsed, declared).await?;
        self.remember(parsed.text.clone(), &prepared);
        Ok(prepared)
    }

    pub(super) fn planner<'a>(
        &'a self,
        bound: &'a Arc<Bound>,
        parameters: &'a Arc<[Value]>,
        deadline: &'a Deadline,
        sequences: Option<&'a Arc<Calls>>,
    ) -> Planner<'a> {
        Planner::new(&self.worker, bound, parameters, deadline, sequences)
    }

    /// Tries to run a query with its seek plan, which needs no planning. Returns `None` if the query must be planned.
    pub(super) async fn seek(
        &self,
        bound: &Bound,
        columns: &Arc<[ResultColumn]>,
        parameters: &[Value],
        deadline: &Deadline,
        environment: &Environment,
    ) -> Result<Option<Execution>> {
        if self.preparing.is_export || self.info.inputs.is_restricted {
            return Ok(None);
        }
        let mode = self.settings.seek_plans();
        let Some(plan) = bound.seek_plan(parameters, mode) else {
            return Ok(None);
        };
        let context = super::policy_changes::bound_context(self, bound, deadline);
        let found = scan::seeks(&context, &plan, parameters, environment, mode).await?;
        Ok(found.map(|(rows, memory)| {
            let cursor = context.command.as_ref().map(Command::cursor);
            Execution::listed(columns.clone(), rows, memory).with_cursor(cursor)
        }))
    }

    /// Gives the transaction an id if the statement may read the `xmin` of a row that the transaction has written.
    pub(super) fn assign_id_for(&self, bound: &Bound) {
        if bound.reads_xmin()
            && let Some(transaction) = self.transaction().filter(|own| own.has_row_locks())
        {
            transaction.public_id();
        }
    }

    /// Returns the session's view of a catalog snapshot, against which its statements are bound.
    pub fn session_catalog(&self, snapshot: Arc<Snapshot>) -> Arc<SessionCatalog> {
        Arc::new(SessionCatalog {
            snapshot,
            settings: self.settings.all_and_own(),
            sessions: self.worker.node.sessions.clone(),
            files: self.worker.node.files.get().cloned(),
            who: self.who(),
        })
    }

    fn bind_aside<'a>(
        &'a self,
        parsed: &'a Arc<Parsed>,
        declared: Declared<'a>,
    ) -> LocalBoxFuture<'a, Result<Rc<Prepared>>> {
        Box::pin(async move {
            super::end_user::check_statement(self, parsed)?;
            if bindable(&parsed.statement).is_none() {
                return self.bind(parsed.clone(), declared, None);
            }
            let snapshot = self.catalog();
            let (catalog, info) = (self.session_catalog(snapshot.clone()), self.info.clone());
            let (own, types) = (parsed.clone(), declared.hints.to_vec());
            let variables = declared.variables.cloned();
            let bind = move || {
                let context = BindContext {
                    catalog,
                    session: &info,
                    text: &own.text,
                };
                let statement = bindable(&own.statement);
                let statement = statement.ok_or_else(|| Failure::internal("nothing to bind"))?;
                let declared = Declared {
                    hints: &types,
                    variables: variables.as_ref(),
                };
                declared.bind(statement, &context).map(Arc::new)
            };
            let (bound, memory) = self.prepare_aside(bind).await?;
            let offloaded = Offloaded {
                snapshot,
                bound,
                memory,
            };
            self.bind(parsed.clone(), declared, Some(offloaded))
        })
    }

    /// Prepares and runs an internal statement, which the server has built as a syntax tree. The types of its parameters
    /// are taken from the values in `parameters`.
    pub fn run_built<'a>(
        &'a mut self,
        statement: &'a Sql,
        parameters: &'a [Value],
    ) -> LocalBoxFuture<'a, Result<Execution>> {
        Box::pin(async move {
            let types: Vec<_> = parameters.iter().map(Value::data_type_hint).collect();
            let prepared = self
                .prepare(&Arc::new(statement.statement()?), &types)
                .await?;
            self.run(&prepared, &parameters.into()).await
        })
    }
}

/// Makes the plans of one execution of a statement.
pub(super) struct Planner<'a> {
    worker: &'a Worker,
    deadline: &'a Deadline,
    pub bound: &'a Arc<Bound>,
    parameters: &'a Arc<[Value]>,
    /// Planning may call them, so their values are given back before it is repeated.
    sequences: Option<&'a Arc<Calls>>,
}

impl<'a> Planner<'a> {
    pub fn new(
        worker: &'a Worker,
        bound: &'a Arc<Bound>,
        parameters: &'a Arc<[Value]>,
        deadline: &'a Deadline,
        sequences: Option<&'a Arc<Calls>>,
    ) -> Planner<'a> {
        Planner {
            worker,
            deadline,
            bound,
            parameters,
            sequences,
        }
    }

    /// Builds the statement's plan for this execution.
    pub async fn plan(&self, environment: &Environment) -> Result<Plan> {
        self.measure_sizes().await?;
        self.plan_by(environment, Bound::instantiate).await
    }

    async fn measure_sizes(&self) -> Result<()> {
        if self.bound.shows_sizes() {
            space::measure(self.worker, self.deadline).await
        } else {
            Ok(())
        }
    }

    /// Plans the statement for a retry. It first releases the sequence values that the previous attempt has taken, if
    /// possible.
    pub async fn plan_again(&self, environment: &Environment) -> Result<Plan> {
        self.begin_again();
        self.plan(environment).await
    }

    /// Plans one part of a statement that has writes in its `WITH` clause. `at` is the index of the part: the writes come
    /// first, and the main statement is last.
    pub async fn plan_part(&self, at: usize, environment: &Environment) -> Result<Plan> {
        let part = move |bound: &Bound, parameters: &[Value], environment: &Environment| {
            bound.instantiate_part(at, parameters, environment)
        };
        self.measure_sizes().await?;
        // The parts before this one keep the values that they took, so nothing can be given back.
        match self.sequences {
            Some(_) => Box::pin(self.plan_aside(environment, part)).await,
            None => self.plan_by(environment, part).await,
        }
    }

    /// Like [`Planner::plan_part`], for the lazy executor.
    pub async fn plan_lazily(&self, at: usize, environment: &Environment) -> Result<LazyQuery> {
        let part = move |bound: &Bound, parameters: &[Value], environment: &Environment| {
            bound.instantiate_lazily(at, parameters, environment)
        };
        self.measure_sizes().await?;
        // It only folds constants, so it takes no value of a sequence.
        let attempt = || budget::attempt(|| part(self.bound, self.parameters, environment));
        match (!bulk::is_large(self.parameters)).then(attempt).flatten() {
            Some(query) => query,
            None => Box::pin(self.plan_aside(environment, part)).await,
        }
    }

    /// Prepares for a retry of the statement. If it calls routines, these may have used its values of sequences, so those
    /// are not given back.
    pub fn begin_again(&self) {
        match self.sequences {
            Some(calls) if self.bound.calls_routines() => calls.begin_again(),
            _ => self.give_back(),
        }
    }

    fn give_back(&self) {
        if let Some(calls) = self.sequences {
            calls.give_back();
        }
    }

    async fn plan_by(
        &self,
        environment: &Environment,
        make: impl Fn(&Bound, &[Value], &Environment) -> Result<Plan> + Send + 'static,
    ) -> Result<Plan> {
        if bulk::is_large(self.parameters) {
            return Box::pin(self.plan_aside(environment, make)).await;
        }
        if let Some(plan) = budget::attempt(|| make(self.bound, self.parameters, environment)) {
            return plan;
        }
        self.give_back();
        Box::pin(self.plan_aside(environment, make)).await
    }

    async fn plan_aside<T: Send + 'static>(
        &self,
        environment: &Environment,
        make: impl FnOnce(&Bound, &[Value], &Environment) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (bound, parameters) = (self.bound.clone(), self.parameters.clone());
        let environment = environment.clone();
        let plan = move || make(&bound, &parameters, &environment);
        offload(self.worker, self.deadline, plan).await
    }
}
