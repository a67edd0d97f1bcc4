//! Sessions, for all protocols.
//!
//! A listener makes a [`Session`], has texts prepared and runs them; what comes back is an
//! [`execution::Execution`] that it drains at its own pace. A session needs futures and reply
//! streams only (`nodedb_bridge::runtime`), so the simulation steps the same code.
//!
//! | file | holds |
//! |---|---|
//! | [`schema`] | schema changes |
//! | [`utility`] | settings, jobs, descriptions |
//! | [`copy`] | `COPY … FROM STDIN` |
//! | [`explain`] | `EXPLAIN [ANALYZE]` |
//! | [`key_operation`] | commands of protocols without SQL |
//! | [`access_token`] | `CREATE TOKEN`, `DROP TOKEN`, `SHOW TOKENS` |
//! | `fork` | `CREATE FORK`, `ALTER FORK`, `DROP FORK` |
//! | [`transaction`] | transactions that clients begin and end |
//! | [`cursor`], [`prepared`] | cursors, and statements that SQL prepares |
//! | [`writable_cte`] | statements whose WITH clause writes |
//! | `advisory` | statements that take advisory locks |
//! | [`notification`] | `LISTEN`, `NOTIFY` and `pg_notify` |
//! | `inner`, `plpgsql` | statements that routines run, and the interpreter of PL/pgSQL |
//! | [`notices`] | messages that do not end a statement |
//! | [`routine`] | functions and procedures, and the statements that call them |
//! | [`services`] | the boundary to streams, topics, consumers and the other services |
//! | [`compute`] | parsing, binding and planning |
//! | `policy_changes` | plans that a change of row policies has overtaken |
//! | [`kept`] | memory that stays between statements |
//! | `database` | admission to a database, and creating and dropping one |
//! | [`groups`] | requests of other Raft groups; statements that run in group 0 |
//! | [`authority`] | the current role, `SET ROLE` |
//! | [`end_user`], [`budget`] | restricted sessions; the ceilings of a role |
//! | `maintenance` | the sessions of background jobs; `backfill_mode` |
//! | [`upgrade`] | the conversion of an older catalog |
//! | `confined`, `trace` | sessions that can only read; the spans of statements |
//! | `pg_dump`, `time_limit` | what a dump would leave out; `transaction_timeout` |

pub mod access_token;
mod advisory;
pub mod authority;
mod backup;
pub mod budget;
mod check;
pub mod compute;
mod confined;
pub mod copy;
mod cursor;
mod database;
mod document;
pub mod end_user;
pub mod execution;
pub mod explain;
mod fork;
pub mod groups;
mod inner;
pub mod kept;
pub mod key_operation;
pub mod maintenance;
pub mod notices;
mod notification;
pub mod padding;
mod pg_dump;
mod plpgsql;
mod policy_changes;
pub mod portal;
pub mod prepared;
mod routine;
mod schema;
pub mod services;
mod set_config;
mod statistics;
mod temporary;
mod time_limit;
mod trace;
pub mod transaction;
pub mod transient;
mod trigger;
pub mod upgrade;
pub mod utility;
mod vacuum;
pub mod writable_cte;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::GetRow;
use nodedb_expr::catalog::environment::{Environment, RandomCounter};
use nodedb_expr::catalog::{ResultColumn, SessionInfo};
use nodedb_planner::plan::{self, Plan, WritePlan};
use nodedb_query::plans::{BoundVariables, Declared, Kind, Prepared};
use nodedb_query::settings::Settings;
use nodedb_query::{BindContext, Bound};
use nodedb_sql::parse::{self, Parsed, Statement};
use nodedb_sql::statement::maintenance::Maintenance;
use nodedb_transaction::catalog::policy_changes::Epoch;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::execute::{export, read};
use nodedb_transaction::node::activity::Activity;
use nodedb_transaction::node::cancel::{self, Deadline};
use nodedb_transaction::node::registry::Registered;
use nodedb_transaction::node::{Counters, Worker, monitor};
use nodedb_transaction::persist::{audit, follower};
use nodedb_transaction::transaction::sequence_calls::{Calls, SessionEffects};
use nodedb_transaction::transaction::{
    Command, CommitCounter, Nesting, SchemaVersions, ShownSettings, StatementContext,
};
use nodedb_transaction::write::{self, word};
use nodedb_types::limits::STATEMENT_RETRIES_MAX;
use nodedb_types::text::Style;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use authority::redacted;
use compute::Offloaded;
use execution::{Execution, Tag};
use routine::calling;

pub use self::authority::may_connect;

pub struct Session {
    pub(crate) worker: Rc<Worker>,
    pub settings: Settings,
    /// One up with every change of them.
    settings_version: u64,
    /// A copy of them for internal statements.
    shared_settings: ShownSettings,
    pub(crate) info: Arc<SessionInfo>,
    roles: authority::TakenRoles,
    /// Overrides the role of `SET ROLE` and that of the login while a `SECURITY DEFINER` routine runs.
    definer: routine::Definer,
    login: authority::Login,
    registered: Registered,
    /// Overrides `statement_timeout` for one statement, in nanoseconds.
    timeout_ns: Option<u64>,
    time_limit: Option<time_limit::Watch>,
    block: transaction::Block,
    commits: CommitCounter,
    /// Its advisory locks, and its values of `currval`.
    effects: Arc<SessionEffects>,
    named: cursor::Named,
    /// There may be a temporary table for which commits do something.
    at_commit: bool,
    preparing: Preparing,
    kept: kept::Kept,
    inner: Rc<inner::Inner>,
    /// Whether the client will fetch the next statement's rows in portions, so that the statement may stay suspended
    /// between fetches. Its memory then comes from the pool for cursors.
    pub is_pausing: bool,
}

/// What preparing a statement leaves for its run.
struct Preparing {
    /// Time that offloaded parsing and binding have taken of its timeout.
    ns: Cell<u64>,
    /// As it was just before its plan was checked against the catalog.
    policies: Cell<Epoch>,
    /// It is the query of a `COPY … TO STDOUT`.
    is_export: bool,
    /// It is a query with effects, whose caller asks for its rows with [`Session::demand`].
    is_suspended: Cell<bool>,
}

impl Session {
    /// Looks names up where the settings say, and before that among these temporary tables.
    fn look_up_in(&mut self, temporary: Option<Arc<str>>) {
        let path = self
            .settings
            .path(&self.info.inputs.user)
            .with_temporary(temporary);
        Arc::make_mut(&mut self.info).inputs.path = Arc::new(path);
    }

    /// Returns the worker on whose thread the session runs. Catalog lookups through it refer to the session's database.
    pub fn worker(&self) -> &Rc<Worker> {
        &self.worker
    }

    /// Overrides `statement_timeout`, in nanoseconds. `None` goes back to the setting.
    pub fn set_timeout_ns(&mut self, timeout_ns: Option<u64>) {
        self.timeout_ns = timeout_ns;
    }

    pub fn style(&self) -> &Style {
        &self.info.inputs.style
    }

    /// Returns the time at which the open transaction began, or else the current time, in microseconds since 1970.
    pub fn now_us(&self) -> i64 {
        let current = || self.worker.node.clock.time().unix_us();
        self.transaction().map_or_else(current, |open| open.now_us)
    }

    /// Returns the number that stands in for PostgreSQL's backend process id. A cancel request names the session by it.
    pub fn process(&self) -> u32 {
        self.registered.id.0 as u32
    }

    /// Returns the session's cancel flag. A listener sets the flag when it notices that the client has disconnected.
    pub fn cancel(&self) -> &Arc<cancel::Cancel> {
        &self.registered.cancel
    }

    pub fn activity(&self) -> &Arc<Activity> {
        &self.registered.activity
    }

    /// Prepares SQL text that comes from the server itself and has at most one statement. Returns `None` if it has none.
    pub fn prepare_text(
        &self,
        text: &str,
        hints: &[Option<DataType>],
    ) -> Result<Option<Rc<Prepared>>> {
        let prepared = self.prepared_text(text, hints);
        prepared.inspect_err(|f| self.activity().failed(text, f))
    }

    fn prepared_text(
        &self,
        text: &str,
        hints: &[Option<DataType>],
    ) -> Result<Option<Rc<Prepared>>> {
        // The keys of internal plans contain a NUL.
        parse::check_no_nul(text)?;
        let key: Arc<str> = text.into();
        let version = self.catalog_version();
        let (plans, declared) = (&self.worker.plans, Declared::types(hints));
        if let Some(found) = plans.get(
            &key,
            declared,
            &self.info,
            (self.worker.database(), version),
        ) {
            return Ok(Some(found));
        }
        let Some(parsed) = compute::only_one(parse::parse(text)?)? else {
            return Ok(None);
        };
        let prepared = self.bind(parsed, declared, None)?;
        self.remember(key, &prepared);
        Ok(Some(prepared))
    }

    fn prepared(&self, parsed: &Arc<Parsed>, declared: Declared<'_>) -> Result<Rc<Prepared>> {
        let version = self.catalog_version();
        let plans = &self.worker.plans;
        let text = &parsed.text;
        let version = (self.worker.database(), version);
        // A job has more rights on its tables than a client of the same role, so they share no plans.
        if !self.login.is_of_node
            && let Some(found) = plans.get(text, declared, &self.info, version)
        {
            return Ok(found);
        }
        let prepared = self.bind(parsed.clone(), declared, None)?;
        self.remember(parsed.text.clone(), &prepared);
        Ok(prepared)
    }

    /// Whether other sessions may use the statements that this one binds.
    fn shares_plans(&self) -> bool {
        !self.login.is_of_node && self.transaction().is_none_or(|open| open.schema.is_empty())
    }

    fn remember(&self, text: Arc<str>, prepared: &Rc<Prepared>) {
        if self.shares_plans() && prepared.is_cacheable() {
            self.worker
                .plans
                .put(self.worker.database(), text, prepared);
        }
    }

    fn bind(
        &self,
        parsed: Arc<Parsed>,
        declared: Declared<'_>,
        offloaded: Option<Offloaded>,
    ) -> Result<Rc<Prepared>> {
        let (snapshot, known, memory) = match offloaded {
            Some(done) => (done.snapshot, Some(done.bound), done.memory),
            None => (self.catalog(), None, None),
        };
        self.check_borrowed(&parsed.statement)?;
        end_user::check_statement(self, &parsed)?;
        self.check_tables(&parsed, &snapshot)?;
        let catalog_version = snapshot.version();
        let (hints, uses) = (declared.hints, Cell::new(Vec::new()));
        let variables = |all: &Arc<nodedb_query::Variables>| {
            let (all, uses) = (all.clone(), uses.take());
            Box::new(BoundVariables { all, uses })
        };
        let prepared = |kind, parameters: Vec<DataType>, columns| Prepared {
            parsed: parsed.clone(),
            hints: hints.to_vec(),
            variables: declared.variables.map(variables),
            kind,
            instance: None,
            parameters,
            columns,
            catalog_version,
            settings_version: self.settings_version(),
            role: self.info.role,
            inputs: self.info.inputs.clone(),
            memory,
            query_id: Default::default(),
        };
        let context = || BindContext {
            catalog: self.session_catalog(snapshot.clone()),
            session: &self.info,
            text: &parsed.text,
        };
        let bound = |statement: &ast::Statement| -> Result<Arc<Bound>> {
            let bind = || declared.bind(statement, &context()).map(Arc::new);
            let bound = known.clone().map_or_else(bind, Ok)?;
            uses.set(bound.variable_uses().to_vec());
            Ok(bound)
        };
        Ok(Rc::new(match &parsed.statement {
            Statement::Sql(statement) => {
                let bound = bound(statement)?;
                let columns = (!bound.columns().is_empty()
                    || bound.command() == plan::Command::Select && bound.procedure().is_none())
                .then(|| bound.columns().into());
                prepared(
                    Kind::Bound(bound.clone()),
                    bound.parameters().to_vec(),
                    columns,
                )
            }
            Statement::Explain { options, statement } => {
                let bound = bound(statement)?;
                let (parameters, options) = (bound.parameters().to_vec(), *options);
                let columns = Some(utility::explain_columns(options.format));
                prepared(Kind::Explain { bound, options }, parameters, columns)
            }
            other if let Some(query) = compute::bindable(other) => {
                let parameters = bound(query)?.parameters().to_vec();
                prepared(Kind::Utility, parameters, self.utility_columns(&parsed)?)
            }
            Statement::ReadStream(read)
                if read.since.is_none()
                    && self
                        .catalog()
                        .has_relation(&self.catalog().find(None, "stream")) =>
            {
                let bound = bound(&read.as_query()?)?;
                let (parameters, columns) = (bound.parameters().to_vec(), bound.columns().into());
                prepared(Kind::Bound(bound), parameters, Some(columns))
            }
            Statement::ReadStream(_) => {
                let parameters = services::registered()?.parameters(&parsed.statement, hints)?;
                prepared(Kind::Utility, parameters, self.utility_columns(&parsed)?)
            }
            Statement::Schema(statement)
                if let Some(query) = statement
                    .table_query()
                    .filter(|_| declared.variables.is_some()) =>
            {
                prepared(Kind::Utility, bound(&query)?.parameters().to_vec(), None)
            }
            Statement::Maintenance(statement)
                if let Maintenance::Describe(collection) = &**statement
                    && document::holds_documents(self, collection)? =>
            {
                let bound = bound(&document::fields_of(self, collection)?)?;
                let columns = Some(bound.columns().into());
                prepared(Kind::Bound(bound), Vec::new(), columns)
            }
            _ => prepared(Kind::Utility, Vec::new(), self.utility_columns(&parsed)?),
        }))
    }

    /// Runs a prepared statement. `parameters` must have the statement's parameter types. A write is durable when this
    /// returns; the rows of a query are produced on demand.
    pub async fn run(
        &mut self,
        prepared: &Rc<Prepared>,
        parameters: &Arc<[Value]>,
    ) -> Result<Execution> {
        self.follow_rename();
        if let Some(target) = self.backfill_target(prepared) {
            return self.run_backfill(target, prepared, parameters).await;
        }
        let commits = self.commits.count();
        let answer = |session: &Session, mut execution: Execution| {
            execution.is_committed = session.commits.count() > commits;
            execution
        };
        if temporary::watches_commits(self) && prepared.writes_rows()
            || budget::needs_transaction(self, prepared)
        {
            self.begin_implicit();
            let run = self.run_checked(prepared, parameters).await;
            let execution = run.inspect_err(|_| self.fail())?;
            self.end_implicit().await?;
            return Ok(answer(self, execution));
        }
        let counters = &self.worker.node.counters;
        Counters::add(&counters.statements, 1);
        self.kept.counted.begin_statement();
        let mut span = self.trace_statement(&prepared.parsed);
        let mut deadline = self.deadline();
        let deadline_ns = deadline.deadline_ns;
        let measurement = self.measure(prepared, &mut deadline);
        let running = self.activity().run(prepared.text(), parameters);
        running.log_as(|| statistics::class_in_log(self, prepared));
        let omitted = |catalog: &_| {
            pg_dump::omitted_definitions(&self.worker, catalog, &prepared.parsed.statement)
        };
        let mut slot = None;
        let mut admitted = self
            .admit(&prepared.parsed.statement)
            .and_then(|()| self.check_pg_dump(omitted))
            .and_then(|()| budget::begin(self, &prepared.parsed.statement))
            .map(|taken| slot = taken);
        // The end of a transaction has no slot, and releases its locks without a pause.
        if slot.is_some() {
            admitted = deadline.pace().await;
        }
        let read = admitted.and_then(|()| self.row_read(prepared, prepared.values(parameters)));
        let run = match read {
            Ok(Some(RowRead {
                schema_versions,
                get,
                columns,
            })) => {
                let context = policy_changes::planned_context(self, schema_versions, &deadline);
                let read = std::pin::pin!(read::row(&context, get));
                match deadline.guard(read).await.flatten() {
                    Ok(row) => Ok(Execution::row(columns, Tag::Rows("SELECT"), row)),
                    // The schema moved; the long way tries again.
                    Err(failure) if failure.retry() => {
                        self.run_counted(prepared, parameters, deadline).await
                    }
                    Err(failure) => Err(failure),
                }
            }
            // On the heap, so that the read of a row is not moved about with room for the rest.
            Ok(None) => self.run_counted(prepared, parameters, deadline).await,
            Err(failure) => Err(failure),
        };
        self.forget_preparing();
        let run = run.and_then(|mut execution| {
            execution.watch(self, deadline_ns, slot.as_ref());
            answer(self, execution).with_slot(slot)
        });
        match run {
            Ok(mut execution) => {
                self.queue_notices(&mut execution);
                if !self.is_in_transaction() {
                    self.kept.counted.succeed_alone();
                }
                Ok(execution.with_running(running).measured(measurement, span))
            }
            Err(failure) => {
                let failure = budget::refusal(self, failure).await;
                Counters::add(&self.worker.node.counters.failures, 1);
                running.failed(&failure);
                span.iter_mut().for_each(|span| span.fail(&failure));
                Err(redacted(&self.catalog(), &self.info, failure))
            }
        }
    }

    /// Runs a statement before its commit, and fails if the budget would refuse to send its rows.
    fn run_checked<'a>(
        &'a mut self,
        prepared: &'a Rc<Prepared>,
        parameters: &'a Arc<[Value]>,
    ) -> LocalBoxFuture<'a, Result<Execution>> {
        Box::pin(async move {
            let mut execution = self.run(prepared, parameters).await?;
            match execution.check_ready().await {
                Ok(()) => Ok(execution),
                Err(failure) => Err(budget::refusal(self, failure).await),
            }
        })
    }

    /// The read of one row by its key, if the statement is that: the one that clients run most
    /// needs neither a plan nor a batch. `None` also when it has to be prepared again.
    fn row_read(&self, prepared: &Prepared, parameters: &[Value]) -> Result<Option<RowRead>> {
        let (Kind::Bound(bound), Some(columns)) = (&prepared.kind, &prepared.columns) else {
            return Ok(None);
        };
        let node = &self.worker.node;
        if !self.is_current(prepared) {
            return Ok(None);
        }
        self.check_filled(bound)?;
        self.check_objects(bound)?;
        let read = bound.row_read(parameters, node.config.key_seed, node.config.shards)?;
        Ok(read.map(|get| RowRead {
            schema_versions: bound.schema_versions().clone(),
            get,
            columns: columns.clone(),
        }))
    }

    /// Runs a statement that [`Session::run`] has admitted, or a part of one. It is bound again if the schema changes.
    pub fn run_counted<'a>(
        &'a mut self,
        prepared: &'a Rc<Prepared>,
        parameters: &'a Arc<[Value]>,
        deadline: Deadline,
    ) -> LocalBoxFuture<'a, Result<Execution>> {
        Box::pin(async move {
            let is_suspended = self.preparing.is_suspended.take();
            end_user::check_statement(self, &prepared.parsed)?;
            let mut prepared = prepared.clone();
            for attempt in 0.. {
                prepared = self.current(prepared).await?;
                let parameters = prepared.values(parameters);
                if let Kind::Bound(bound) | Kind::Explain { bound, .. } = &prepared.kind {
                    self.check_objects(bound)?;
                    self.check_pg_dump(|catalog| Ok(pg_dump::omitted_values(catalog, bound)))?;
                    if bound.shows_core_counters() {
                        deadline
                            .guard(monitor::collect_cores(&self.worker))
                            .await??;
                    }
                    if let Some(examined) = &deadline.examined {
                        examined.note_reader(self.info.role, bound.hides_rows());
                    }
                }
                let policies = self.preparing.policies.get();
                let sequences = match &prepared.kind {
                    Kind::Bound(bound) if !bound.calls_routines() => {
                        self.sequence_calls(bound, false)
                    }
                    _ => None,
                };
                let run = match &prepared.kind {
                    Kind::Utility
                        if let Statement::Transaction(control) = &prepared.parsed.statement =>
                    {
                        return self.control(control, &deadline).await;
                    }
                    // On the heap, so that a write is not moved about with room for these.
                    Kind::Utility => {
                        return Box::pin(self.run_utility(&prepared, parameters, deadline)).await;
                    }
                    Kind::Explain { bound, options }
                        if options.analyze && bound.calls_routines() =>
                    {
                        Box::pin(explain::explain_calling(
                            self, bound, *options, parameters, &deadline,
                        ))
                        .await
                    }
                    Kind::Explain { bound, options } => {
                        let run = explain::explain(self, bound, *options, parameters, &deadline);
                        Box::pin(run).await
                    }
                    Kind::Bound(bound) if is_suspended && bound.is_query_with_effects() => {
                        Box::pin(calling::suspend(self, bound, parameters, &deadline)).await
                    }
                    Kind::Bound(bound)
                        if bound.calls_routines() || bound.takes_locks_in_parts() =>
                    {
                        let columns = prepared.columns.clone();
                        let run = calling::run_calling(self, bound, columns, parameters, &deadline);
                        Box::pin(run).await
                    }
                    Kind::Bound(bound) => {
                        let columns = prepared.columns.clone();
                        let padding = match &columns {
                            Some(columns) if prepared.writes() => {
                                execution::reserve_padding(self, columns)?
                            }
                            _ => None,
                        };
                        self.run_bound(bound, columns, parameters, &deadline, sequences.clone())
                            .await
                            .map(|execution| execution.with_padding(padding))
                    }
                };
                match run {
                    // The schema moved under the plan; a write has its own, longer retry.
                    Err(failure) if failure.retry() && attempt < STATEMENT_RETRIES_MAX => {
                        Counters::add(&self.worker.node.counters.retries, 1);
                        deadline.check()?;
                        if failure.code() != SqlState::SerializationFailure {
                            return Err(failure);
                        }
                        if !Box::pin(self.wait_for_change(&prepared, policies, &failure, &deadline))
                            .await?
                        {
                            return Err(failure);
                        }
                        if let Some(calls) = sequences {
                            calls.give_back();
                        }
                    }
                    other => return Ok(other?.of(&prepared)),
                }
            }
            Err(Failure::internal("a statement was tried without end"))
        })
    }

    /// Waits for the change of the schema or of a policy that has made a statement fail. Returns false if there is none, so
    /// that another attempt would fail too.
    async fn wait_for_change(
        &self,
        prepared: &Prepared,
        policies: Epoch,
        failure: &Failure,
        deadline: &Deadline,
    ) -> Result<bool> {
        if let Kind::Bound(bound) | Kind::Explain { bound, .. } = &prepared.kind
            && policy_changes::wait_for_policies(self, policies, bound.schema_versions(), deadline)
                .await?
        {
            return Ok(true);
        }
        // The cores know of an invalid index before the catalog does.
        if self.worker.node.is_following() || failure.needs_new_plan() {
            let later = follower::later_catalog(&self.worker, prepared.catalog_version);
            deadline.guard(later).await?;
        }
        Ok(prepared.catalog_version != self.catalog_version())
    }

    /// Whether a statement was prepared for the present catalog and what it knows of the session's settings.
    fn is_current(&self, prepared: &Prepared) -> bool {
        policy_changes::note_policies(self);
        let shows_settings = match &prepared.kind {
            Kind::Bound(bound) | Kind::Explain { bound, .. } => bound.is_of_session(),
            Kind::Utility => false,
        };
        prepared.catalog_version == self.catalog_version()
            && prepared.role == self.info.role
            && prepared.inputs == self.info.inputs
            && (!shows_settings || prepared.settings_version == self.settings_version())
    }

    /// Fails with 40001 if a schema change has rewritten or populated one of the statement's tables since the transaction
    /// took its snapshot. The snapshot cannot see those rows. A refreshed view is read at a later snapshot instead.
    ///
    /// In a `STABLE` or `IMMUTABLE` function, the snapshot is that of the calling statement.
    pub fn check_filled(&self, bound: &Bound) -> Result<()> {
        if let Some(caller) = self.inner.reads_as() {
            return caller.admit_reads(bound.schema_versions());
        }
        match self.transaction() {
            Some(transaction) => transaction.admit_reads(bound.schema_versions()),
            None => Ok(()),
        }
    }

    /// Returns the statement prepared for the newest catalog, preparing it again if needed. Fails with 0A000 if its
    /// parameters or result columns would change.
    pub async fn current(&self, prepared: Rc<Prepared>) -> Result<Rc<Prepared>> {
        if self.is_current(&prepared) || matches!(prepared.kind, Kind::Utility) {
            return Ok(prepared);
        }
        let again = self.prepare_again(&prepared).await?;
        again.check_shape(&prepared.parameters, prepared.columns.as_deref())?;
        Ok(again)
    }

    async fn run_bound(
        &self,
        bound: &Arc<Bound>,
        columns: Option<Arc<[ResultColumn]>>,
        parameters: &Arc<[Value]>,
        deadline: &Deadline,
        sequences: Option<Arc<Calls>>,
    ) -> Result<Execution> {
        if let Some(calls) = sequences.as_ref().filter(|_| bound.notifies())
            && !calls.notifications.is_open()
        {
            let run = self.run_bound(bound, columns, parameters, deadline, sequences.clone());
            return Box::pin(self.run_notifying(run, calls, deadline)).await;
        }
        self.check_filled(bound)?;
        self.assign_id_for(bound);
        if bound
            .schema_versions()
            .iter()
            .any(|(id, _)| *id == system::AUDIT)
        {
            // On a full disk it shows what is sealed.
            let _ = Box::pin(deadline.guard(audit::seal(&self.worker))).await?;
        }
        if bound.shows_row_counts() {
            Box::pin(deadline.guard(self.count_rows())).await?;
        }
        let writes = bound.writes_before();
        if !writes.is_empty() {
            let run = writable_cte::run_writable_cte(
                self, bound, &writes, columns, parameters, deadline, sequences,
            );
            return Box::pin(run).await;
        }
        let mut environment = self.environment();
        if let Some(columns) = columns.as_ref().filter(|_| sequences.is_none())
            && let Some(execution) = self
                .seek(bound, columns, parameters, deadline, &environment)
                .await?
        {
            return Ok(execution);
        }
        environment.sequences = sequences.clone().map(|calls| calls as _);
        // As of now, when the statement is known to fit it.
        let catalog_version = self.catalog_version();
        let planner = self.planner(bound, parameters, deadline, sequences.as_ref());
        let plan = planner.plan(&environment).await?;
        let again = async || planner.plan_again(&environment).await;
        let mut context = policy_changes::bound_context(self, bound, deadline);
        context.sequences.clone_from(&sequences);
        context.catalog_version = catalog_version;
        if let Some(calls) = sequences.as_ref().filter(|_| bound.takes_locks()) {
            let run = advisory::run_locking(self, context, plan, again, columns, calls);
            return Box::pin(run).await;
        }
        match plan {
            Plan::Write(write) => {
                let tag = write.command;
                self.check_may_write(&write)?;
                let again = async || written_again(again().await?);
                let done = write::write(&context, *write, &again).await?;
                Ok(self.written(tag, columns, done))
            }
            Plan::Lock(lock) => {
                self.check_writable("SELECT FOR UPDATE")?;
                let columns = columns.unwrap_or_else(|| Vec::new().into());
                let done = write::row_locks::select(&context, &lock).await?;
                context.wait_for_sequences().await?;
                let execution = Execution::ready(columns, Tag::Rows("SELECT"), done.returning);
                Ok(execution.with_memory(done.memory))
            }
            plan => {
                let columns = columns.unwrap_or_else(|| Vec::new().into());
                let cursor = context.command.as_ref().map(Command::cursor);
                let mut rows = if self.preparing.is_export {
                    export::start(context, plan, &columns).await?
                } else {
                    read::start_statement(context, plan).await?
                };
                if let Some(calls) = sequences.clone() {
                    rows = calls.before(rows, self.worker.clone());
                }
                let tag = Tag::Rows("SELECT");
                let execution = Execution::streaming(columns, tag, deadline.clone(), rows);
                Ok(execution.with_cursor(cursor))
            }
        }
    }

    /// The answer of a write.
    fn written(
        &self,
        command: plan::Command,
        columns: Option<Arc<[ResultColumn]>>,
        done: write::Done,
    ) -> Execution {
        Counters::add(&self.worker.node.counters.rows_written, done.affected);
        let tag = Tag::Changed(word(command), done.affected);
        match columns {
            None => Execution::done(tag),
            Some(columns) => {
                Execution::ready(columns, tag, done.returning).with_memory(done.memory)
            }
        }
    }

    /// Returns the current definition of a parameter's type. An enum may have gained labels since the statement was
    /// prepared.
    pub fn present_type(&self, of: DataType) -> DataType {
        let linked = of.user_oid().and_then(|_| self.catalog().linked(of));
        linked.unwrap_or(of)
    }

    /// Returns the catalog as the session sees it, including the changes of its open transaction.
    pub fn catalog(&self) -> Arc<Snapshot> {
        let catalog = match self.transaction() {
            Some(transaction) => transaction.catalog(),
            None => self.worker.catalog.load(),
        };
        Arc::new(catalog.along(&self.info.inputs.path, self.info.role))
    }

    /// A version number that changes whenever [`Session::catalog`] changes.
    pub fn catalog_version(&self) -> u64 {
        match self.transaction() {
            Some(transaction) => transaction.catalog_version(),
            None => self.worker.catalog.version(),
        }
    }

    /// The sequences for a statement that calls any. `is_trial`: it is only explained.
    fn sequence_calls(&self, bound: &Bound, is_trial: bool) -> Option<Arc<Calls>> {
        bound.calls_sequences().then(|| {
            let mode = self.mode();
            let session = self.effects.clone();
            let who = self.sequence_rights();
            Calls::new(self.catalog(), session, who, mode, is_trial)
        })
    }

    /// Builds the environment for one execution of a statement: the inputs besides its parameters, such as the current
    /// time.
    pub fn environment(&self) -> Environment {
        let mut environment = self.worker.environment(&self.info);
        self.confine_sessions(&mut environment.sessions);
        if let Some(seed) = self.inner.random_seed.get() {
            environment.random = RandomCounter::new(seed);
            self.inner.random_seed.set(Some(seed.wrapping_add(1)));
        }
        environment.cursors = self.named.positions(self.transaction());
        if let Some(transaction) = self.transaction() {
            environment.now_us = transaction.now_us;
            environment.transaction_id = transaction.assigned_id().unwrap_or(0);
            environment.trigger_depth = self.inner.trigger_depth();
            environment.statement_us = self.inner.statement_us(environment.statement_us);
            if environment.trigger_depth > 0 {
                transaction.colocate_hidden_key(&mut environment);
            }
        }
        environment
    }

    /// Creates the context for a new statement, inside the session's transaction if there is one.
    pub fn statement_context(
        &self,
        schema_versions: SchemaVersions,
        deadline: &Deadline,
    ) -> StatementContext {
        let mut lock_timeouts = self.settings.lock_timeouts();
        lock_timeouts.preempts = self.login.is_background;
        let next = || {
            self.transaction()
                .map(|transaction| transaction.command(lock_timeouts))
        };
        StatementContext {
            worker: self.worker.clone(),
            info: self.info.clone(),
            settings: self.shared_settings.clone(),
            session: self.registered.id,
            actor: self.actor(),
            deadline: deadline.clone(),
            schema_versions,
            catalog_version: self.catalog_version(),
            policies: Epoch::UNCHECKED,
            command: self.inner.reads_as().or_else(next),
            lock_timeouts,
            reading: nodedb_transaction::transaction::ReadOptions::of(&self.settings),
            isolation: self.settings.isolation(),
            read_scope: nodedb_query::ReadScope::Predicates,
            shared: None,
            sequences: None,
            routines: None,
            effects: self.effects.clone(),
            commits: self.commits.clone(),
            nesting: Nesting {
                statements: 0,
                triggers: self.inner.trigger_depth(),
            },
        }
    }
}

/// The read of one row by its key, and the columns that it shows.
struct RowRead {
    schema_versions: SchemaVersions,
    get: GetRow,
    columns: Arc<[ResultColumn]>,
}

/// A copy of the settings for a [`StatementContext`].
fn shown(settings: &Settings) -> ShownSettings {
    let settings = settings.clone();
    Rc::new(move || settings.all_and_own())
}

/// The plan of a write that runs again.
fn written_again(plan: Plan) -> Result<WritePlan> {
    match plan {
        Plan::Write(write) => Ok(*write),
        _ => Err(Failure::internal("a write became a read")),
    }
}
