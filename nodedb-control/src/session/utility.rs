//! Statements that are neither queries nor writes: settings, jobs, descriptions.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::request::Op;
use nodedb_expr::catalog::ResultColumn;
use nodedb_query::plans::Prepared;
use nodedb_query::settings::Settings;
use nodedb_sql::name;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::ExplainFormat;
use nodedb_sql::statement::cursor::CursorStatement;
use nodedb_sql::statement::maintenance::Maintenance;
use nodedb_sql::statement::setting::{Discard, SetConfig, SettingStatement};
use nodedb_sql::statement::stream::{StreamStatement, StreamTable};
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::stream::list;
use nodedb_transaction::catalog::system::COUNTERS;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::job::JobState;
use nodedb_transaction::node::restored;
use nodedb_transaction::persist::{self, store};
use nodedb_transaction::write::audit::By;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::copy::file;
use super::copy::from_file::copy_from_file;
use super::execution::{Execution, Tag};
use super::maintenance::{create_partitions, maintain_partitions};
use super::routine::definition;
use super::{
    Session, access_token, backup, check, explain, fork, plpgsql, schema, services, set_config,
    temporary, vacuum,
};

/// Builds the result columns of a utility statement from a list of names and types.
pub fn columns(list: &[(&str, DataType)]) -> Arc<[ResultColumn]> {
    list.iter()
        .map(|(name, data_type)| ResultColumn::plain((*name).to_owned(), *data_type))
        .collect()
}

pub const TEXT: DataType = DataType::Text(None);

pub(super) fn explain_columns(format: ExplainFormat) -> Arc<[ResultColumn]> {
    let is_json = format == ExplainFormat::Json;
    let json = nodedb_types::datatype::table::json::JSON;
    columns(&[("QUERY PLAN", if is_json { json } else { TEXT })])
}

/// The result of `REFRESH ICEBERG`.
pub(super) fn tag_columns() -> Arc<[ResultColumn]> {
    columns(&[("tag", TEXT)])
}

fn job_columns() -> Arc<[ResultColumn]> {
    columns(&[
        ("id", DataType::Int8),
        ("kind", TEXT),
        ("object", TEXT),
        ("state", TEXT),
        ("done", DataType::Int8),
        ("total", DataType::Int8),
        ("error", TEXT),
    ])
}

fn describe_columns() -> Arc<[ResultColumn]> {
    columns(&[
        ("column", TEXT),
        ("type", TEXT),
        ("nullable", DataType::Bool),
        ("key", DataType::Bool),
        ("indexes", TEXT),
    ])
}

fn collections_columns() -> Arc<[ResultColumn]> {
    columns(&[
        ("name", TEXT),
        ("engine", TEXT),
        ("columns", DataType::Int8),
    ])
}

fn streams_columns() -> Arc<[ResultColumn]> {
    columns(&[
        ("name", TEXT),
        ("collection", TEXT),
        ("retention_bytes", DataType::Int8),
        ("created_ts", DataType::Int8),
    ])
}

/// Returns the result columns of a statement that calls `set_config`: one text column for each call.
pub(super) fn set_config_columns(set: &SetConfig) -> Arc<[ResultColumn]> {
    let names = set.names.iter().map(|name| (&**name, TEXT));
    columns(&names.collect::<Vec<_>>())
}

/// The columns of `SHOW`, for one setting or for all.
fn show_columns(settings: &Settings, name: Option<&str>) -> Result<Arc<[ResultColumn]>> {
    Ok(match name {
        Some(name) => columns(&[(&settings.shown_name(name)?, TEXT)]),
        None => columns(&[("name", TEXT), ("setting", TEXT), ("description", TEXT)]),
    })
}

/// Converts rows of values to record batches. The values must have the types of `columns`.
pub fn rows(columns: &[ResultColumn], rows: Vec<Vec<Value>>) -> Result<Vec<RecordBatch>> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let types: Vec<_> = columns
        .iter()
        .map(|c| (c.name.clone(), c.data_type))
        .collect();
    let mut builder = BatchBuilder::new(&types);
    for row in rows {
        for (i, value) in row.iter().enumerate() {
            builder.push_value(i, value)?;
        }
        builder.end_row();
    }
    Ok(vec![builder.finish()?])
}

pub fn text(value: impl Into<String>) -> Value {
    Value::Text(value.into())
}

impl Session {
    /// Returns the result columns of a utility statement, or `None` if it returns no rows.
    pub(super) fn utility_columns(&self, parsed: &Parsed) -> Result<Option<Arc<[ResultColumn]>>> {
        Ok(match &parsed.statement {
            Statement::ExplainAlter(_) => Some(explain_columns(ExplainFormat::Text)),
            Statement::Setting(statement) => match &**statement {
                SettingStatement::Show(name) => {
                    Some(show_columns(&self.settings, name.as_deref())?)
                }
                _ => None,
            },
            Statement::Maintenance(statement) => match **statement {
                Maintenance::Vacuum { .. } | Maintenance::Checkpoint | Maintenance::ResumeJobs => {
                    None
                }
                Maintenance::Backup(_) => Some(backup::backup_columns()),
                Maintenance::Check(_) => Some(check::columns()),
                Maintenance::CheckCluster => Some(check::cluster_columns()),
                Maintenance::RotateKeys => Some(check::rotation_columns()),
                Maintenance::RemoveAudit(_) => None,
                Maintenance::RefreshIceberg => Some(tag_columns()),
                Maintenance::CreatePartitions(..) | Maintenance::MaintainPartitions(_) => None,
                Maintenance::CheckAudit => Some(check::audit_columns()),
                Maintenance::Describe(_) => Some(describe_columns()),
                Maintenance::Fork(ref statement) => fork::columns(statement),
                Maintenance::ShowJobs => Some(job_columns()),
                Maintenance::ShowCollections => Some(collections_columns()),
                Maintenance::ShowStreams => Some(streams_columns()),
            },
            Statement::Consumer(_) | Statement::ReadStream(_) => {
                services::registered()?.columns(&parsed.statement)?
            }
            Statement::AccessToken(token) => access_token::columns(token),
            Statement::SetConfig(set) => Some(set_config_columns(set)),
            Statement::Prepared(prepared) => self.prepared_columns(prepared)?,
            Statement::Cursor(cursor) => match &**cursor {
                CursorStatement::Fetch {
                    name, moves: false, ..
                } => Some(self.cursor_columns(&name::fold(name)?)?),
                _ => None,
            },
            _ => None,
        })
    }

    pub(super) async fn run_utility(
        &mut self,
        prepared: &Rc<Prepared>,
        parameters: &Arc<[Value]>,
        deadline: Deadline,
    ) -> Result<Execution> {
        let parsed = &prepared.parsed;
        let tag = parsed.syntax.tag;
        if parsed.writes() {
            self.check_writable(tag)?;
        }
        self.check_confined(parsed)?;
        self.may_run(parsed)?;
        match &parsed.statement {
            Statement::Transaction(control) => self.control(control, &deadline).await,
            // On the heap, so that a COMMIT is not moved about with room for what follows.
            Statement::Schema(statement) => {
                Box::pin(self.run_schema_change(statement, (prepared, parameters), &deadline)).await
            }
            Statement::Routine(statement) => {
                Box::pin(definition::change_routine(self, statement, tag, &deadline)).await
            }
            Statement::ExplainAlter(altered) => {
                Box::pin(explain::explain_alter(self, altered, &deadline)).await
            }
            Statement::Live(_) => Err(live_refused()),
            Statement::Do(block) => Box::pin(plpgsql::run_do(self, block, &deadline)).await,
            Statement::Lock(lock) => Box::pin(self.lock_tables(lock, &deadline)).await,
            Statement::Notification(statement) => {
                self.check_leading(tag)?;
                Box::pin(self.run_notification(statement, tag, &deadline)).await
            }
            Statement::Setting(statement) => Box::pin(self.run_setting(statement)).await,
            Statement::Maintenance(statement) => {
                Box::pin(self.run_maintenance(statement, &deadline)).await
            }
            Statement::Stream(statement) => {
                Box::pin(self.change_streams(statement, tag, &deadline)).await
            }
            Statement::Sql(_) | Statement::Explain { .. } => {
                Err(Failure::internal("a query was not bound"))
            }
            Statement::AccessToken(token) => {
                Box::pin(access_token::run_token_statement(
                    self,
                    (token, parsed),
                    &deadline,
                ))
                .await
            }
            Statement::Cursor(cursor) => {
                Box::pin(self.run_cursor(prepared, cursor, parameters, &deadline)).await
            }
            Statement::Prepared(statement) => {
                Box::pin(self.run_prepared(&parsed.text, statement, &deadline)).await
            }
            Statement::SetConfig(set) => {
                Box::pin(set_config::set_config(
                    self, prepared, set, parameters, &deadline,
                ))
                .await
            }
            Statement::Consumer(_) | Statement::Publish(_) | Statement::ReadStream(_) => {
                let services = services::registered()?;
                services.run(self, prepared, parameters, deadline).await
            }
            // Listeners that can receive rows begin it themselves.
            Statement::CopyTo(copy) => match &copy.file {
                Some(path) => {
                    Box::pin(file::copy_to_file(
                        self,
                        copy,
                        &prepared.parsed.text,
                        path,
                        &deadline,
                    ))
                    .await
                }
                None => Err(Failure::unsupported("COPY over this protocol")),
            },
            Statement::Copy(copy) => {
                Box::pin(copy_from_file(self, copy, &parsed.text, &deadline)).await
            }
        }
    }

    /// Fails with 25001 inside a transaction. `what` names the command that must run outside of one.
    pub fn check_alone(&self, what: &str) -> Result<()> {
        if self.is_in_transaction() {
            Err(Failure::new(
                SqlState::ActiveTransaction,
                format!("{what} cannot run inside a transaction block"),
            ))
        } else {
            Ok(())
        }
    }

    async fn run_maintenance(
        &mut self,
        statement: &Maintenance,
        deadline: &Deadline,
    ) -> Result<Execution> {
        match statement {
            Maintenance::Vacuum {
                is_vacuum,
                is_full,
                is_analyze,
                keep_cold,
                tables,
            } => {
                if *is_vacuum {
                    self.check_alone("VACUUM")?;
                }
                let options = vacuum::options(self, *is_full, keep_cold.as_deref(), tables)?;
                let catalog = self.catalog();
                let tag = if *is_vacuum { "VACUUM" } else { "ANALYZE" };
                let (named, mut tables) = (tables, Vec::new());
                for name in named {
                    if !catalog.is_provided(name)? {
                        tables.push(catalog.require(&catalog.relation(name)?)?.clone());
                    }
                }
                if tables.is_empty() && !named.is_empty() {
                    return Ok(Execution::done(Tag::Plain(tag)));
                }
                let mut notices = Vec::new();
                if *is_vacuum {
                    notices = Box::pin(vacuum::vacuum(self, &tables, options, deadline)).await?;
                    self.count_maintenance(&tables, false);
                }
                if *is_analyze {
                    self.count_maintenance(&tables, true);
                    Box::pin(self.analyze(tables, deadline)).await?;
                }
                Ok(Execution::done(Tag::Plain(tag)).with_notices(notices))
            }
            Maintenance::Backup(directory) => {
                self.check_alone("BACKUP")?;
                self.check_leading("BACKUP")?;
                backup::backup(self, directory, deadline).await
            }
            Maintenance::Checkpoint => {
                backup::ask_all(self, deadline, |_| Op::Checkpoint).await?;
                Ok(Execution::done(Tag::Plain("CHECKPOINT")))
            }
            Maintenance::Check(table) => check::check(self, table, deadline).await,
            Maintenance::CheckCluster => check::check_cluster(self, deadline).await,
            Maintenance::RotateKeys => check::rotate_keys(self, deadline).await,
            Maintenance::RemoveAudit(first) => {
                vacuum::remove_audit_rows(self, *first, deadline).await
            }
            Maintenance::CreatePartitions(table, range) => {
                Box::pin(create_partitions(self, table, range, deadline)).await
            }
            Maintenance::MaintainPartitions(table) => {
                Box::pin(maintain_partitions(self, table, deadline)).await
            }
            Maintenance::CheckAudit => check::check_audit(self, deadline).await,
            Maintenance::Describe(table) => self.describe(table),
            Maintenance::Fork(statement) => {
                self.check_alone(statement.tag())?;
                self.check_leading(statement.tag())?;
                let by = By::new(self.statement_context([].into(), deadline), self.activity());
                Box::pin(fork::run(statement, self.who(), self.catalog(), by)).await
            }
            Maintenance::RefreshIceberg => schema::refresh_iceberg(self, deadline).await,
            Maintenance::ResumeJobs => self.resume_jobs(deadline).await,
            Maintenance::ShowJobs => self.show_jobs(),
            Maintenance::ShowCollections => self.show_collections(),
            Maintenance::ShowStreams => self.show_streams(),
        }
    }

    /// Runs `RESUME JOBS`. It does nothing on a node that holds none.
    async fn resume_jobs(&self, deadline: &Deadline) -> Result<Execution> {
        const TAG: &str = "RESUME JOBS";
        self.check_alone(TAG)?;
        self.check_writable(TAG)?;
        let jobs = &self.worker.node.sessions.consumers.held;
        if let Some(database) = jobs.database() {
            let row = store::row_write(COUNTERS, &persist::restored::row(database, restored::ALL))?;
            let by = By::new(self.statement_context([].into(), deadline), self.activity());
            match by.autocommit(TAG, "restored copy", COUNTERS, row).await {
                Err(failure) if failure.code() != SqlState::UniqueViolation => return Err(failure),
                // Another session may have stored the row.
                _ => jobs.release(restored::ALL),
            }
        }
        Ok(Execution::done(Tag::Plain(TAG)))
    }

    async fn change_streams(
        &self,
        statement: &StreamStatement,
        tag: &'static str,
        deadline: &Deadline,
    ) -> Result<Execution> {
        self.check_alone(tag)?;
        let by = || By::new(self.statement_context([].into(), deadline), self.activity());
        match statement {
            StreamStatement::Create {
                name,
                tables,
                if_not_exists,
                options,
            } => {
                // A node without an event plane could not serve it.
                if self.worker.node.streams.get().is_none() {
                    return Err(Failure::unsupported("a change stream"));
                }
                let resolved = |table: &StreamTable| {
                    Ok((self.catalog().relation(&table.name)?, table.clone()))
                };
                let new = nodedb_ddl::stream::NewStream {
                    name: name::fold(name)?,
                    tables: tables.iter().map(resolved).collect::<Result<_>>()?,
                    options: options.clone(),
                    if_not_exists: *if_not_exists,
                };
                let by = by();
                let task = |_, mut stop| async move {
                    nodedb_ddl::stream::create(&by, &new, &mut stop).await
                };
                Session::change(&self.worker, tag, deadline, self.is_loading(), task).await
            }
            StreamStatement::Drop { names, if_exists } => {
                let mut notices = Vec::new();
                for name in names.iter().map(name::fold).collect::<Result<Vec<_>>>()? {
                    let (by, if_exists) = (by(), *if_exists);
                    let task = |_, mut stop| async move {
                        nodedb_ddl::stream::drop(&by, &name, if_exists, &mut stop).await
                    };
                    notices.extend(
                        Session::change(&self.worker, tag, deadline, false, task)
                            .await?
                            .notices,
                    );
                }
                Ok(Execution::done(Tag::Plain(tag)).with_notices(notices))
            }
        }
    }

    async fn run_setting(&mut self, statement: &SettingStatement) -> Result<Execution> {
        let tag = match statement {
            SettingStatement::Show(name) => return self.show(name.as_deref()),
            SettingStatement::Set {
                name,
                value,
                is_local,
            } => return self.set(name, value.as_deref(), *is_local),
            SettingStatement::SetFromCurrent { name, is_local } => {
                let value = self.settings.get(name)?;
                return self.set(name, Some(&value), *is_local);
            }
            SettingStatement::SetZoneOffset { interval, is_local } => {
                return self.set("timezone", Some(&offset_hours(interval)?), *is_local);
            }
            SettingStatement::Reset(name) => {
                match name {
                    Some(name) => {
                        self.reset_setting(name)?;
                        self.set_for_good(name);
                    }
                    None => {
                        // As in PostgreSQL, only `RESET ROLE` and `DISCARD ALL` end a role.
                        let role = self.settings.role().unwrap_or("none").to_owned();
                        let user = self.settings.session_user().to_owned();
                        self.settings.reset_all();
                        self.settings
                            .set(nodedb_query::settings::SESSION_USER, &user)?;
                        self.settings.set("role", &role)?;
                    }
                }
                self.settings_changed();
                "RESET"
            }
            SettingStatement::Discard(what) => self.discard(*what).await?,
        };
        Ok(Execution::done(Tag::Plain(tag)))
    }

    /// Returns the command tag. Plans are checked at each use, so they need not be discarded.
    async fn discard(&mut self, what: Discard) -> Result<&'static str> {
        if matches!(what, Discard::All | Discard::Temporary) {
            self.check_alone(what.tag())?;
            if let Some(cleared) = temporary::clear_temporary(self) {
                cleared.await;
            }
        }
        if what == Discard::All {
            self.named.forget_all();
            self.settings.reset_all();
            self.settings_changed();
            self.effects.locks.unlock_all();
            let queue = &self.worker.node.sessions.notifications;
            queue.unlisten_all(self.listener());
        }
        if matches!(what, Discard::All | Discard::Sequences) {
            self.effects.sequences.forget();
        }
        Ok(what.tag())
    }

    fn show(&self, name: Option<&str>) -> Result<Execution> {
        let columns = show_columns(&self.settings, name)?;
        let values = match name {
            None => {
                let all = self.settings.all_and_of_server(&self.who()).into_iter();
                all.map(|s| vec![text(s.name), text(s.value), text(s.description)])
                    .collect()
            }
            Some(name) => vec![vec![text(self.settings.show(name, || self.who())?)]],
        };
        let batches = rows(&columns, values)?;
        Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
    }

    /// Runs `SET`, or `SET LOCAL` if `is_local`. A `value` of `None` resets the setting to its default.
    pub fn set(&mut self, name: &str, value: Option<&str>, is_local: bool) -> Result<Execution> {
        if !is_local {
            self.set_for_good(name);
        } else if !self.set_local(name)? {
            return Ok(without_effect());
        }
        match value {
            Some(value) => self.set_setting(name, value)?,
            None => self.reset_setting(name)?,
        }
        self.settings_changed();
        Ok(Execution::done(Tag::Plain("SET")))
    }

    fn show_jobs(&self) -> Result<Execution> {
        let (jobs, who) = (self.worker.node.jobs.list(), self.who());
        let values = jobs
            .iter()
            .filter(|job| job.database == self.worker.database())
            .filter(|job| who.is_superuser || who.has_role(job.role))
            .map(|job| {
                let (done, total) = job.progress();
                let state = job.state();
                let error = match &state {
                    JobState::Failed(message) => text(message.clone()),
                    JobState::Running | JobState::Done => Value::Null,
                };
                vec![
                    Value::Int8(job.id as i64),
                    text(job.kind),
                    text(job.object.clone()),
                    text(state.name()),
                    Value::Int8(done as i64),
                    Value::Int8(total as i64),
                    error,
                ]
            })
            .collect();
        let columns = job_columns();
        let batches = rows(&columns, values)?;
        Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
    }

    fn show_collections(&self) -> Result<Execution> {
        let catalog = self.catalog();

        let values = catalog
            .all_collections()
            .filter(|c| !catalog.path().is_foreign(c.name.schema()))
            .map(|c| {
                vec![
                    text(shown(&c.name)),
                    text(if c.is_topic() {
                        "topic"
                    } else {
                        nodedb_expr::array::engine_name(c)
                    }),
                    Value::Int8(c.shown().count() as i64),
                ]
            })
            .collect();
        let columns = collections_columns();
        let batches = rows(&columns, values)?;
        Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
    }

    fn show_streams(&self) -> Result<Execution> {
        let values = list(&self.worker.catalog.load())
            .into_iter()
            .map(|(stream, collection)| {
                vec![
                    text(stream.shown_name()),
                    text(shown(&collection.name)),
                    Value::Int8(stream.retention_bytes as i64),
                    Value::Int8(stream.created.0 as i64),
                ]
            })
            .collect();
        let columns = streams_columns();
        let batches = rows(&columns, values)?;
        Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
    }

    fn describe(&self, collection: &ast::ObjectName) -> Result<Execution> {
        let catalog = self.catalog();
        let collection = catalog.require(&catalog.relation(collection)?)?;
        let values = collection
            .shown()
            .map(|(i, column)| {
                let indexes: Vec<String> = catalog
                    .indexes_of(collection.id)
                    .filter(|index| index.columns.contains(&i))
                    .map(|index| format!("{} ({})", index.name, index.method))
                    .collect();
                vec![
                    text(column.name.clone()),
                    text(column.data_type.name()),
                    Value::Bool(!column.not_null),
                    Value::Bool(collection.has_primary_key() && collection.is_key(i)),
                    text(indexes.join(", ")),
                ]
            })
            .collect();
        let columns = describe_columns();
        let batches = rows(&columns, values)?;
        Ok(Execution::ready(columns, Tag::Plain("DESCRIBE"), batches))
    }
}

/// `SET LOCAL` outside of a transaction.
fn without_effect() -> Execution {
    let notice = Failure::new(
        SqlState::NoActiveTransaction,
        "SET LOCAL can only be used in transaction blocks",
    );
    Execution::done(Tag::Plain("SET")).with_notices(vec![notice])
}

/// The offset of `SET TIME ZONE INTERVAL`, in hours.
fn offset_hours(text: &str) -> Result<String> {
    let offset = nodedb_types::datetime::parse_interval(text)?;
    if offset.months != 0 || offset.days != 0 {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid value for parameter \"TimeZone\": \"{text}\""),
        )
        .with_detail("Cannot specify months or days in a time zone interval."));
    }
    Ok((offset.micros as f64 / 3.6e9).to_string())
}

/// Creates the error for a `LIVE SELECT` that arrives through an interface that supports only one result per statement.
fn live_refused() -> Failure {
    Failure::unsupported("LIVE SELECT here")
        .with_hint("Use /v1/live over HTTP, Client::live of the SDK, or ndb sql.")
}
