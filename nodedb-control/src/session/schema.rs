//! Schema changes: as statements of the session's transaction, or as transactions of their own.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::{offload, runtime};
use nodedb_ddl::change::{self, DdlContext, Outcome};
use nodedb_ddl::lake::iceberg;
use nodedb_ddl::object::extension::member;
use nodedb_ddl::object::extension::script::{self, Script, Step};
use nodedb_ddl::object::subscription::changes_slot;
use nodedb_ddl::stop::{self, Stop};
use nodedb_ddl::table::{create, materialized, rewrite};
use nodedb_ddl::{attempt, consumer, directory, quota, statement};
use nodedb_query::plans::{Declared, Prepared};
use nodedb_sql::build::cache_key;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::create_extension::dumped_table;
use nodedb_sql::statement::database;
use nodedb_sql::statement::grant::GrantStatement;
use nodedb_sql::statement::object::ObjectStatement;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_sql::statement::table::CreateTable;
use nodedb_sql::statement::transaction::{Isolation, Lock, LockMode, Modes};
use nodedb_sql::statement::trigger::{Action, TriggerStatement};
use nodedb_sql::statement::view::CreateMaterializedView;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::groups::messages::Forwarded;
use nodedb_transaction::node::principal::Credential;
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::transaction::{StatementContext, Transaction};
use nodedb_transaction::write::audit::By;
use nodedb_types::access::ObjectKind;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast;

use super::execution::{Execution, Tag};
use super::groups::{forward, orphans};
use super::routine::calling;
use super::{Session, temporary, utility};

/// A dump may be loaded on a machine that is this many times slower.
const LOADING_TIME_FACTOR: u64 = 10;

/// One attempt of a schema change. It is boxed, so that the code around it is compiled once and not for each caller.
pub(super) type Task = Box<dyn Fn(DdlContext, Stop) -> LocalBoxFuture<'static, Result<Outcome>>>;

/// Makes a [`Task`] of a closure, which is cloned for each attempt.
pub(super) fn boxed<T>(task: impl FnOnce(DdlContext, Stop) -> T + Clone + 'static) -> Task
where
    T: Future<Output = Result<Outcome>> + 'static,
{
    Box::new(move |ddl, stop| Box::pin(task.clone()(ddl, stop)))
}

/// The command tag of a schema change, given that of its syntax.
fn tag_of(statement: &SchemaStatement, tag: &'static str) -> &'static str {
    match statement {
        // `ALTER GROUP … ADD USER` grants a role too.
        _ if tag == "ALTER ROLE" => tag,
        SchemaStatement::Grant(GrantStatement::Roles { change, .. }) if change.is_grant => {
            "GRANT ROLE"
        }
        SchemaStatement::Grant(GrantStatement::Roles { .. }) => "REVOKE ROLE",
        _ => tag,
    }
}

impl Session {
    /// Runs a schema change in the session's transaction, or in a transaction of its own if there is none.
    pub(super) async fn change_schema(
        &self,
        tag: &'static str,
        deadline: &Deadline,
        task: Task,
    ) -> Result<Execution> {
        let context = self.statement_context([].into(), deadline);
        self.schema_change(context, tag, task).await
    }

    /// Like [`Session::change_schema`] for a change that computes or tests rows, and so may call routines. These can only
    /// read.
    pub(super) async fn change_schema_calling(
        &mut self,
        tag: &'static str,
        deadline: &Deadline,
        task: Task,
    ) -> Result<Execution> {
        let is_alone = !self.is_in_transaction();
        let run = async |session: &mut Session, _| {
            if is_alone {
                session.shape(&Modes {
                    isolation: Some(Isolation::ReadCommitted),
                    is_read_only: None,
                    is_deferrable: None,
                })?;
            }
            let mut context = session.statement_context([].into(), deadline);
            let requests = context.open_channel();
            requests.shared.restricted_to.set(Some(session.info.role));
            let change = session.schema_change(context, tag, task);
            calling::serving(session, requests, deadline, change).await
        };
        self.in_transaction(deadline, run).await
    }

    /// Returns a future that runs a schema change without borrowing the session.
    pub(super) fn schema_change(
        &self,
        mut context: StatementContext,
        tag: &'static str,
        task: Task,
    ) -> LocalBoxFuture<'static, Result<Execution>> {
        let deadline = context.deadline.clone();
        let is_alone = context.command.is_none();
        let command = match context.command.take() {
            Some(command) => command,
            None => Transaction::new(&context.worker, Isolation::ReadCommitted)
                .command(context.lock_timeouts),
        };
        let transaction = command.transaction.clone();
        let by = By::new(context.clone(), self.activity());
        let undo_point = command.cursor();
        let is_loading = self.is_loading();
        let once = async move |ddl: &DdlContext, stop: &mut Stop| {
            let before = ddl.command.transaction.catalog();
            let done = match task(ddl.clone(), stop.clone()).await? {
                skipped @ Outcome::Skipped(_) => return Ok(skipped),
                done => done.into_notices(),
            };
            consumer::forget_dropped(ddl, &before).await?;
            let paused = consumer::pause_reassigned(ddl, &before).await?;
            quota::check_statement(ddl, &before, is_loading).await?;
            by.changed(&ddl.command, tag, &before).await?;
            Ok(Outcome::noted([done, paused].concat()))
        };
        let whole = move |_, mut stop: Stop| async move {
            let changed = attempt::run(context.clone(), command, &mut stop, once).await;
            match &changed {
                // What it has done before it was skipped goes.
                Ok(Outcome::Skipped(_)) if !is_alone => {
                    transaction.undo(&undo_point, false).await?
                }
                _ if !is_alone => {}
                Ok(Outcome::Done | Outcome::Noted(_)) => {
                    transaction.commit(&context).await?;
                    let work = &transaction.deferred.directory;
                    if let Some(warning) = Box::pin(work.acknowledge(&context.worker)).await {
                        let notices = [changed?.into_notices(), vec![warning]];
                        return Ok(Outcome::Noted(notices.concat()));
                    }
                }
                _ => {
                    transaction.roll_back().await;
                    Box::pin(transaction.deferred.directory.cancel(&context.worker)).await;
                }
            }
            changed
        };
        let worker = self.worker.clone();
        Box::pin(async move { Session::change(&worker, tag, &deadline, is_loading, whole).await })
    }

    /// Whether the session is loading a dump. That is assumed if a superuser has turned `check_function_bodies` off. While
    /// a dump loads, the size and time limits for definitions are raised, so that definitions near a limit can be restored
    /// (C1).
    pub(super) fn is_loading(&self) -> bool {
        self.settings
            .get("check_function_bodies")
            .is_ok_and(|value| value == "off")
            && self.who().is_superuser
    }

    /// Runs a schema change in a separate task, so that a client disconnect cannot leave it half done. If the statement is
    /// cancelled, times out or is dropped, the task is asked to stop, but may ignore the request.
    pub(super) async fn change<T>(
        worker: &Rc<Worker>,
        tag: &'static str,
        deadline: &Deadline,
        is_loading: bool,
        task: impl FnOnce(Rc<Worker>, Stop) -> T,
    ) -> Result<Execution>
    where
        T: Future<Output = Result<Outcome>> + 'static,
    {
        let (stopper, stop) = stop::pair();
        let factor = if is_loading { LOADING_TIME_FACTOR } else { 1 };
        let task = offload::with_longer_scopes(factor, Box::pin(task(worker.clone(), stop)));
        let mut change = runtime::spawn(&*worker.runtime, task);
        let outcome = match deadline.guard(&mut change).await {
            Ok(outcome) => outcome,
            Err(why) => {
                stopper.stop(why);
                change.await
            }
        };
        match outcome {
            Some(Ok(Outcome::Done)) => Ok(Execution::done(Tag::Plain(tag))),
            Some(Ok(Outcome::Noted(notices))) => {
                Ok(Execution::done(Tag::Plain(tag)).with_notices(notices))
            }
            Some(Ok(Outcome::Skipped(notice))) => {
                Ok(Execution::done(Tag::Plain(tag)).with_notices(vec![notice]))
            }
            Some(Err(failure)) => Err(failure),
            None => Err(Failure::new(
                SqlState::AdminShutdown,
                "terminating connection due to administrator command",
            )),
        }
    }

    pub(super) async fn run_schema_change(
        &mut self,
        statement: &SchemaStatement,
        (prepared, parameters): (&Prepared, &Arc<[Value]>),
        deadline: &Deadline,
    ) -> Result<Execution> {
        let tag = tag_of(statement, prepared.parsed.syntax.tag);
        let mut statement = temporary::with_temporary_name(self, statement.clone())?;
        self.check_stored_setting(&mut statement)?;
        if let SchemaStatement::CreateTable(table) = &mut statement
            && self.settings.get("default_shards")? == "1"
        {
            nodedb_ddl::table::sharding::default_to_one_shard(table);
        }
        if let Some(what) = changes_slot(&statement, &self.catalog())? {
            self.check_alone(what)?;
        }
        let acts_at_commit =
            matches!(&statement, SchemaStatement::CreateTable(table) if table.at_commit.is_some());
        let starts_later = self.is_in_transaction()
            && matches!(&statement, SchemaStatement::Trigger(TriggerStatement { action: Action::Create(new), .. }) if new.is_async);
        let of_script = member::target(&statement, &self.catalog())?;
        let is_orphan = matches!(&statement, SchemaStatement::Database(of) if orphans::dropped_by(&self.worker.node, of).is_some());
        let mut done = match statement {
            _ if forward::is_on_directory(&statement) && self.forwards() && !is_orphan => {
                let (notices, _) = Box::pin(self.forward(&prepared.parsed, &[], deadline)).await?;
                Execution::done(Tag::Plain(tag)).with_notices(notices)
            }
            _ if forward::is_on_owned(&statement) && self.forwards() => {
                Box::pin(self.change_owned(statement, &prepared.parsed, deadline)).await?
            }
            _ if script::is_needed(&statement, &self.catalog())? => {
                Box::pin(self.run_scripts(&statement, tag, deadline)).await?
            }
            SchemaStatement::Database(of)
                if matches!(
                    of.action,
                    database::Action::Create(_) | database::Action::Drop { .. }
                ) =>
            {
                Box::pin(self.create_or_drop_database(of, tag, deadline)).await?
            }
            SchemaStatement::CreateTable(table) if table.execute.is_some() => {
                Box::pin(self.create_table_of_prepared(table, deadline)).await?
            }
            SchemaStatement::CreateTable(table) if !parameters.is_empty() => {
                Box::pin(self.create_table_of_variables(table, prepared, parameters)).await?
            }
            SchemaStatement::CreateTable(table) if table.query.is_some() => {
                self.create_table_as(table, deadline).await?
            }
            SchemaStatement::CreateMaterializedView(view) => {
                self.create_materialized(view, tag, deadline).await?
            }
            statement @ (SchemaStatement::AlterTable(_)
            | SchemaStatement::CreateTable(_)
            | SchemaStatement::CreateIndex(_)
            | SchemaStatement::Reindex(_)
            | SchemaStatement::Object(
                ObjectStatement::Collation(_) | ObjectStatement::Configuration(_),
            )
            | SchemaStatement::Type(_))
                if self.catalog().has_routines() && !acts_at_commit =>
            {
                let task = move |ddl, mut stop| async move {
                    statement::run(&ddl, statement, &mut stop).await
                };
                Box::pin(self.change_schema_calling(tag, deadline, boxed(task))).await?
            }
            statement @ SchemaStatement::Truncate { .. } => {
                Box::pin(self.truncate(statement, tag, deadline)).await?
            }
            SchemaStatement::Refresh(view) => {
                let task = move |ddl, mut stop| async move {
                    materialized::refresh(&ddl, &view, &mut stop).await
                };
                Box::pin(self.change_schema_calling(tag, deadline, boxed(task))).await?
            }
            statement => {
                let task = move |ddl, mut stop| async move {
                    statement::run(&ddl, statement, &mut stop).await
                };
                self.change_schema(tag, deadline, boxed(task)).await?
            }
        };
        if let Some(target) = of_script {
            member::check_own(&self.catalog(), &self.worker.catalog.load(), target)?;
        }
        if starts_later {
            let message = "a new async trigger does not fire for the transaction that creates it";
            done.notices
                .push(Failure::new(SqlState::SuccessfulCompletion, message));
        }
        if acts_at_commit {
            temporary::begin_at_commit(self).await?;
        }
        Ok(done)
    }

    /// Whether a statement on the directory must go to group 0 now. One that is part of a transaction cannot (G1).
    pub(super) fn forwards(&self) -> bool {
        self.worker.node.group() != 0
            && !self.is_in_transaction()
            && self.inner.deadline().is_none()
            && self.definer.is_none()
            && !self.principal().is_restricted()
    }

    /// Runs a statement in group 0 with this session's roles, as [`forward::send`] does. `routines` are those of a
    /// restricted token.
    pub(super) async fn forward(
        &self,
        parsed: &Parsed,
        routines: &[RelationName],
        deadline: &Deadline,
    ) -> Result<(Vec<Failure>, Option<String>)> {
        let activity = self.activity();
        let named = |own: &RelationName| (own.schema().to_owned(), (**own).to_owned());
        let statement = Forwarded {
            // The text of a parsed statement has no password.
            text: nodedb_sql::print::text(&parsed.statement),
            database: self.worker.database().0,
            roles: [activity.role.0, self.login.id.0, self.info.role.0],
            needs_login: activity.needs_login,
            token: match activity.credential {
                Credential::Token(hash) => Some(hash),
                _ => None,
            },
            settings: forward::settings(&self.settings, &parsed.statement)?,
            client: activity.origin.client,
            protocol: activity.origin.protocol.name().to_owned(),
            routines: routines.iter().map(named).collect(),
        };
        forward::send(
            &self.worker,
            activity,
            statement,
            &parsed.statement,
            deadline,
        )
        .await
    }

    /// Runs `REASSIGN OWNED` or `DROP OWNED` outside of group 0. If it concerns a database, group 0 does that part first.
    async fn change_owned(
        &self,
        statement: SchemaStatement,
        parsed: &Parsed,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let task =
            move |ddl, mut stop| async move { statement::run(&ddl, statement, &mut stop).await };
        let run = || self.change_schema(parsed.syntax.tag, deadline, boxed(task.clone()));
        match run().await {
            Err(failure) if directory::needs_group_zero(&failure) => {
                let (notices, _) = self.forward(parsed, &[], deadline).await?;
                let mut done = run().await?;
                let new = notices
                    .into_iter()
                    .filter(|own| !done.notices.contains(own));
                let new = Vec::from_iter(new);
                done.notices.extend(new);
                Ok(done)
            }
            done => done,
        }
    }

    /// Installs or updates an extension that consists of scripts.
    async fn run_scripts(
        &mut self,
        statement: &SchemaStatement,
        tag: &'static str,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let run = async |session: &mut Session, _| {
            let (catalog, who, mut notices) = (session.catalog(), session.who(), Vec::new());
            let node = &session.worker.node;
            for step in script::plan(statement, (node, &catalog), (&session.info.user, &who))? {
                match step {
                    Step::Notice(notice) => notices.push(notice),
                    Step::BuiltIn(new) => {
                        let new = SchemaStatement::CreateExtension(new);
                        let task = move |ddl, mut stop| async move {
                            statement::run(&ddl, new, &mut stop).await
                        };
                        session.change_schema(tag, deadline, boxed(task)).await?;
                    }
                    Step::Script(own) => Box::pin(session.run_script(own, tag, deadline)).await?,
                }
            }
            Ok(Execution::done(Tag::Plain(tag)).with_notices(notices))
        };
        self.in_transaction(deadline, run).await
    }

    async fn run_script(
        &mut self,
        own: Script,
        tag: &'static str,
        deadline: &Deadline,
    ) -> Result<()> {
        let (text, path) = (own.text.clone(), own.search_path.clone());
        let task = move |ddl, mut stop| async move { script::begin(&ddl, &own, &mut stop).await };
        self.change_schema(tag, deadline, boxed(task)).await?;
        // After a failure, the rollback restores these.
        let mut saved = Vec::new();
        for (name, value) in [
            ("search_path", &*path),
            ("check_function_bodies", "off"),
            ("client_min_messages", "warning"),
        ] {
            saved.push((name, self.settings.get(name)?, self.is_local(name)));
            self.set(name, Some(value), true)?;
        }
        let dumped = Box::pin(self.run_statements_of_script(&text, deadline)).await?;
        for (name, value, was_local) in saved {
            self.set(name, Some(&value), was_local)?;
        }
        let task = move |ddl, _| async move { script::end(&ddl, &dumped).await };
        self.change_schema(tag, deadline, boxed(task))
            .await
            .map(drop)
    }

    /// Returns the arguments of the script's calls of `pg_extension_config_dump`.
    async fn run_statements_of_script(
        &mut self,
        text: &str,
        deadline: &Deadline,
    ) -> Result<Vec<(i64, String)>> {
        let _nested = self.enter_routine(deadline, None)?;
        let (mut dumped, none) = (Vec::new(), Arc::<[Value]>::from([]));
        for parsed in self.parse_inner(text).await? {
            let arguments = dumped_table(&parsed.statement)?;
            let is_dumped = arguments.is_some();
            let declared = Declared {
                hints: &[],
                variables: None,
            };
            let parsed = Arc::new(arguments.unwrap_or(parsed));
            let prepared = self.prepare_declared(&parsed, declared).await;
            let prepared = prepared.map_err(Failure::without_position)?;
            let mut execution = self.run_inner(&prepared, &none).await?;
            while let Some(batch) = execution.next().await? {
                for row in (0..batch.num_rows()).filter(|_| is_dumped) {
                    let oid = value_at(batch.column(0), row, &DataType::Int8)?;
                    let condition = value_at(batch.column(1), row, &DataType::Text(None))?;
                    if let (Value::Int8(oid), Value::Text(condition)) = (oid, condition) {
                        dumped.push((oid, condition));
                    }
                }
            }
        }
        Ok(dumped)
    }

    /// `CREATE TABLE … AS`.
    async fn create_table_as(
        &mut self,
        mut plain: CreateTable,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let skip = plain.if_not_exists;
        let Some(query) = plain.query.take() else {
            return Err(Failure::internal("a table of no query"));
        };
        let shape = cache_key(&query);
        let tree = ast::Statement::Query(query.clone());
        let prepared = self.prepare_tree(shape, tree, &[]).await?;
        let shown = prepared.columns.as_deref().unwrap_or_default();
        let is_filled = plain.with_data;
        let collection = create::collection_as(plain, shown, &self.catalog())?;
        let rows = Rc::new(Cell::new(0));
        let counted = rows.clone();
        let task = move |ddl, mut stop| async move {
            let stop = &mut stop;

            let made = rewrite::create_as(&ddl, collection, is_filled.then_some(query), skip, stop);
            let (made, rows) = made.await?;
            counted.set(rows);
            Ok(made)
        };
        let change = self.change_schema_calling("CREATE TABLE AS", deadline, boxed(task));
        let mut done = Box::pin(change).await?;
        if done.notices.is_empty() && is_filled {
            done.tag = Tag::Changed("SELECT", rows.get());
        }
        Ok(done)
    }

    /// `CREATE TABLE … AS EXECUTE`.
    async fn create_table_of_prepared(
        &mut self,
        mut plain: CreateTable,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let (name, arguments) =
            (plain.execute.take()).ok_or_else(|| Failure::internal("a table of no statement"))?;
        let prepared = self.restore(self.executable(&name)?).await?;
        plain.query = match &prepared.parsed.statement {
            Statement::Sql(statement) if let ast::Statement::Query(query) = &**statement => {
                Some(query.clone())
            }
            _ => {
                let message = "prepared statement is not a SELECT";
                return Err(Failure::new(SqlState::WrongObjectType, message));
            }
        };
        let arguments = self.prepare_arguments(&name, &prepared, &arguments).await?;
        let create = async |session: &mut Session, _| {
            let values = session.arguments(arguments, deadline).await?;
            let created = session.create_table_of_variables(plain, &prepared, &values);
            Box::pin(created).await
        };
        self.in_transaction(deadline, create).await
    }

    /// `CREATE TABLE … AS` whose query has parameters, such as the variables of a routine: an empty table, then an inner `INSERT`.
    async fn create_table_of_variables(
        &mut self,
        mut plain: CreateTable,
        of: &Prepared,
        parameters: &Arc<[Value]>,
    ) -> Result<Execution> {
        let (skip, with_data, deadline) = (plain.if_not_exists, plain.with_data, self.deadline());
        let query = plain
            .query
            .take()
            .ok_or_else(|| Failure::internal("a table of no query"))?;
        let part = |tree: ast::Statement| {
            Arc::new(Parsed::new(
                &cache_key(&tree),
                Statement::Sql(Box::new(tree)),
            ))
        };
        let prepared = self
            .prepare_part(&part(ast::Statement::Query(query.clone())), of)
            .await?;
        let shown = prepared.columns.as_deref().unwrap_or_default();
        let mut table = create::collection_as(plain, shown, &self.catalog())?;
        let insert = part(rewrite::insert_of(&table.name, query)?);
        let task = move |ddl: DdlContext, mut stop| async move {
            table.access = ddl.access_of_new(ObjectKind::Table, table.name.schema());
            change::create_collection(&ddl, table, Vec::new(), skip, &mut stop).await
        };
        let mut done = self
            .change_schema("CREATE TABLE AS", &deadline, boxed(task))
            .await?;
        if done.notices.is_empty() && with_data {
            let insert = self.prepare_part(&insert, of).await?;
            let inserted = match self.inner.deadline() {
                Some(_) => self.run_inner(&insert, parameters).await?,
                None => self.run_counted(&insert, parameters, deadline).await?,
            };
            if let Tag::Changed(_, rows) = inserted.tag {
                done.tag = Tag::Changed("SELECT", rows);
            }
        }
        Ok(done)
    }

    async fn create_materialized(
        &mut self,
        view: CreateMaterializedView,
        tag: &'static str,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let rows = Rc::new(Cell::new(None));
        let (counted, is_loading) = (rows.clone(), self.is_loading());
        let task = move |ddl, mut stop| async move {
            let (made, rows) = materialized::create(&ddl, &view, is_loading, &mut stop).await?;
            counted.set(rows);
            Ok(made)
        };
        let mut done = Box::pin(self.change_schema_calling(tag, deadline, boxed(task))).await?;
        if let Some(rows) = rows.get() {
            done.tag = Tag::Changed("SELECT", rows);
        }
        Ok(done)
    }

    /// Runs `LOCK TABLE`. Modes up to `ROW EXCLUSIVE` take the shared table lock, and stronger modes take the exclusive
    /// one.
    pub(super) async fn lock_tables(&self, lock: &Lock, deadline: &Deadline) -> Result<Execution> {
        let mut context = self.statement_context([].into(), deadline);
        let Some(command) = context.command.clone() else {
            return Err(Failure::new(
                SqlState::NoActiveTransaction,
                "LOCK TABLE can only be used in transaction blocks",
            ));
        };
        if self.login.is_read_only && lock.mode != LockMode::AccessShare {
            return Err(self.mode().refusal("LOCK TABLE in this mode"));
        }
        if lock.nowait {
            context.lock_timeouts.lock_timeout_ns = Some(0);
        }
        let mut names = Vec::new();
        for (table, is_only) in &lock.tables {
            let catalog = self.catalog();
            let name = catalog.relation(table)?;
            let is_only = *is_only && catalog.view(&name).is_none();
            for name in self.tables_to_lock(&name, lock.mode)? {
                let partitions = catalog.descendants(catalog.require(&name)?).into_iter();
                let partitions = partitions.filter(|_| !is_only).map(|own| own.name.clone());
                let partitions = Vec::from_iter(partitions);
                names.push(name);
                names.extend(partitions);
            }
        }
        for name in names {
            let find = || Ok::<_, Failure>(self.catalog().require(&name)?.id);
            let mut collection = find()?;
            loop {
                match lock.mode {
                    LockMode::AccessShare | LockMode::RowShare | LockMode::RowExclusive => {
                        table::share(&context, collection).await.map(drop)?;
                    }
                    _ => table::take(&context, &command, collection).await?,
                }
                // Another table may have taken its place meanwhile.
                let now = find()?;
                if now == collection {
                    break;
                }
                collection = now;
            }
        }
        Ok(Execution::done(Tag::Plain("LOCK TABLE")))
    }
}

/// Runs `REFRESH ICEBERG`, and returns the tag of the new snapshots. If a table was left out, it fails after its commit.
pub(super) async fn refresh_iceberg(session: &Session, deadline: &Deadline) -> Result<Execution> {
    const TAG: &str = "REFRESH ICEBERG";
    session.check_alone(TAG)?;
    let number = Rc::new(Cell::new(Ok(0)));
    let published = number.clone();
    let task = move |ddl, mut stop| async move {
        published.set(iceberg::refresh::run(&ddl, &mut stop).await?);
        Ok(Outcome::Done)
    };
    session.change_schema(TAG, deadline, boxed(task)).await?;
    let (columns, tag) = (
        utility::tag_columns(),
        iceberg::state::tag(number.replace(Ok(0))?),
    );
    let batches = utility::rows(&columns, vec![vec![Value::Text(tag)]])?;
    Ok(Execution::ready(columns, Tag::Plain(TAG), batches))
}
