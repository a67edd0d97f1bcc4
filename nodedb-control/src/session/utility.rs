//! Statements that are neither queries nor writes: settings, jobs, descriptions.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_query::catalog::{ResultColumn, quoted, similar};
use nodedb_sql::name;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::STREAM_RETENTION_BYTES;
use nodedb_types::name::PUBLIC;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast::{self, Set};

use super::execution::{Execution, Tag};
use super::settings::Settings;
use super::{Session, access_token, backup, check, stream};
use crate::ddl::change;
use crate::ddl::table::create;
use crate::node::cancel::Deadline;
use crate::node::job::JobState;
use crate::node::plans::Prepared;
use crate::write::audit::By;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::cursor::CursorStatement;
use nodedb_sql::statement::sequence::Action;
use nodedb_sql::statement::setting::SetConfig;

/// Columns of a statement's rows, for a table of this module.
pub(super) fn columns(list: &[(&str, DataType)]) -> Arc<[ResultColumn]> {
    list.iter()
        .map(|(name, data_type)| ResultColumn {
            name: (*name).to_owned(),
            data_type: *data_type,
            shown_as: None,
        })
        .collect()
}

pub(super) const TEXT: DataType = DataType::Text(None);

pub(super) fn explain_columns() -> Arc<[ResultColumn]> {
    columns(&[("QUERY PLAN", TEXT)])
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

/// A text for each call.
pub(super) fn set_config_columns(set: &SetConfig) -> Arc<[ResultColumn]> {
    let names = set.names.iter().map(|name| (&**name, TEXT));
    columns(&names.collect::<Vec<_>>())
}

fn setting_columns(name: &str) -> Arc<[ResultColumn]> {
    columns(&[(name, TEXT)])
}

fn all_settings_columns() -> Arc<[ResultColumn]> {
    columns(&[("name", TEXT), ("setting", TEXT), ("description", TEXT)])
}

/// Makes rows of values that have the columns' types.
pub(super) fn rows(columns: &[ResultColumn], rows: Vec<Vec<Value>>) -> Result<Vec<RecordBatch>> {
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

pub(super) fn text(value: impl Into<String>) -> Value {
    Value::Text(value.into())
}

/// What `EXPLAIN` was asked for: whether to run the statement.
pub fn explain_options(statement: &Statement) -> Result<bool> {
    let Statement::Sql(statement) = statement else {
        return Err(Failure::internal("EXPLAIN of another statement"));
    };
    let ast::Statement::Explain {
        analyze,
        verbose: _,
        query_plan,
        estimate,
        format,
        options,
        ..
    } = &**statement
    else {
        return Err(Failure::internal("EXPLAIN of another statement"));
    };
    if *query_plan || *estimate {
        return Err(Failure::unsupported("this form of EXPLAIN"));
    }
    if format.is_some() {
        return Err(Failure::unsupported("EXPLAIN in another format than text"));
    }
    let mut analyze = *analyze;
    for option in options.iter().flatten() {
        let value = option.arg.as_ref().map(create::constant).transpose()?;
        let on = match value.as_deref().map(str::to_lowercase).as_deref() {
            None | Some("true" | "on" | "1") => true,
            Some("false" | "off" | "0") => false,
            Some("text") => true,
            Some(other) => {
                return Err(Failure::new(
                    SqlState::InvalidParameterValue,
                    format!("unrecognized value for EXPLAIN option: \"{other}\""),
                ));
            }
        };
        match option.name.value.to_lowercase().as_str() {
            "analyze" => analyze = on,
            // The plan is always shown whole, with costs and times as far as there are any.
            "verbose" | "costs" | "timing" | "summary" | "format" => {}
            other if !on => {
                return Err(Failure::unsupported(format!("the EXPLAIN option {other}")));
            }
            other => return Err(Failure::unsupported(format!("the EXPLAIN option {other}"))),
        }
    }
    Ok(analyze)
}

/// Words of a multi-word setting as PostgreSQL joins them.
fn setting_name(words: &[ast::Ident]) -> String {
    let lower: Vec<String> = words.iter().map(|w| w.value.to_lowercase()).collect();
    match lower.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["time", "zone"] => "TimeZone".to_owned(),
        ["transaction", "isolation", "level"] => "transaction_isolation".to_owned(),
        ["session", "authorization"] => "session_authorization".to_owned(),
        _ => lower.join("."),
    }
}

impl Session {
    /// The columns that a utility statement gives.
    pub(super) fn utility_columns(&self, parsed: &Parsed) -> Result<Option<Arc<[ResultColumn]>>> {
        Ok(match &parsed.statement {
            Statement::Sql(statement) => match &**statement {
                ast::Statement::ShowVariable { variable } => Some(self.show_columns(variable)?),
                _ => None,
            },
            Statement::Backup { .. } => Some(backup::backup_columns()),
            Statement::Check { .. } => Some(check::columns()),
            Statement::CheckAudit => Some(check::audit_columns()),
            Statement::ShowJobs => Some(job_columns()),
            Statement::ShowCollections => Some(collections_columns()),
            Statement::Describe { .. } => Some(describe_columns()),
            Statement::ShowStreams => Some(streams_columns()),
            Statement::AccessToken(token) => access_token::columns(token),
            Statement::SetConfig(set) => Some(set_config_columns(set)),
            Statement::ReadStream(read) => Some(stream::columns(read)?),
            Statement::Prepared(prepared) => self.prepared_columns(prepared)?,
            Statement::Cursor(cursor) => match &**cursor {
                CursorStatement::Fetch {
                    name, moves: false, ..
                } => Some(self.cursor_columns(&name::fold(name)?)?),
                _ => None,
            },
            Statement::CreateStream { .. }
            | Statement::DropStream { .. }
            | Statement::Sequence(_)
            | Statement::Comment(_)
            | Statement::Role(_)
            | Statement::Grant(_)
            | Statement::Policy(_)
            | Statement::Copy(_)
            | Statement::CopyTo(_)
            | Statement::Maintain { .. }
            | Statement::Transaction(_) => None,
        })
    }

    fn show_columns(&self, words: &[ast::Ident]) -> Result<Arc<[ResultColumn]>> {
        let name = setting_name(words);
        if name == "all" {
            return Ok(all_settings_columns());
        }
        Ok(setting_columns(&Settings::canonical_name(&name)?))
    }

    pub(super) async fn run_utility(
        &mut self,
        prepared: &Rc<Prepared>,
        parameters: &Arc<[Value]>,
        limits: Deadline,
    ) -> Result<Execution> {
        let text = &prepared.parsed.text;
        // A lock changes nothing, so a read-only transaction may take it.
        let is_lock = matches!(&prepared.parsed.statement, Statement::Sql(sql) if matches!(**sql, ast::Statement::Lock(_)));
        if prepared.writes() && !is_lock {
            let words: Vec<&str> = text.split_whitespace().take(2).collect();
            let what = words.join(" ").to_uppercase();
            self.check_writable(&what)?;
            let is_stream = matches!(
                prepared.parsed.statement,
                Statement::CreateStream { .. } | Statement::DropStream { .. }
            );
            if is_stream {
                self.check_alone(&what)?;
            }
        }
        self.may_run(&prepared.parsed.statement)?;
        match &prepared.parsed.statement {
            Statement::Transaction(control) => self.control(control, &limits).await,
            // On the heap, so that a COMMIT is not moved about with room for what follows.
            Statement::Sql(statement) => {
                Box::pin(self.run_sql_utility(statement, prepared, &limits)).await
            }
            Statement::Backup { directory } => {
                self.check_alone("BACKUP")?;
                Box::pin(self.backup(directory, &limits)).await
            }
            Statement::Check { collection } => Box::pin(self.check(collection, &limits)).await,
            Statement::CheckAudit => Box::pin(self.check_audit(&limits)).await,
            Statement::ShowJobs => self.show_jobs(),
            Statement::ShowCollections => self.show_collections(),
            Statement::ShowStreams => self.show_streams(),
            Statement::Describe { collection } => self.describe(collection),
            Statement::CreateStream {
                name,
                collection,
                if_not_exists,
                options,
            } => {
                // Nothing may be accepted that is not served: a node without readers has no streams.
                if self.worker.node.streams.get().is_none() {
                    return Err(Failure::unsupported("a change stream"));
                }
                let (name, if_not_exists) = (name::fold(name)?, *if_not_exists);
                let collection = self.catalog().relation(collection)?;
                let retention = retention(options)?;
                let by = By::new(self.caller([].into(), &limits), self.activity());
                let task = |_, mut stop| async move {
                    let stop = &mut stop;
                    change::create_stream(&by, name, &collection, retention, if_not_exists, stop)
                        .await
                };
                Box::pin(self.change("CREATE CHANGE STREAM", &limits, task)).await
            }
            Statement::DropStream { names, if_exists } => {
                let names = names.iter().map(name::fold).collect::<Result<Vec<_>>>()?;
                let mut notices = Vec::new();
                for name in names {
                    let if_exists = *if_exists;
                    let by = By::new(self.caller([].into(), &limits), self.activity());
                    let task = |_, mut stop| async move {
                        change::drop_stream(&by, &name, if_exists, &mut stop).await
                    };
                    let done = self.change("DROP CHANGE STREAM", &limits, task);
                    let done = Box::pin(done).await?;
                    notices.extend(done.notices);
                }
                let done = Execution::done(Tag::Plain("DROP CHANGE STREAM"));
                Ok(done.with_notices(notices))
            }
            Statement::Sequence(statement) => {
                let mut statement = statement.clone();
                if let Action::Create { is_temporary, .. } = &statement.action
                    && *is_temporary
                {
                    statement.name = self.temporary_name(&statement.name)?;
                }
                Box::pin(self.change_sequence(&statement, &limits)).await
            }
            Statement::Comment(comment) => Box::pin(self.comment(comment, &limits)).await,
            Statement::Role(role) => Box::pin(self.change_role(role, &limits)).await,
            Statement::Grant(grant) => Box::pin(self.grant(grant, &limits)).await,
            Statement::Policy(policy) => Box::pin(self.change_policy(policy, &limits)).await,
            Statement::AccessToken(token) => {
                Box::pin(self.run_token_statement(token, &limits)).await
            }
            Statement::Cursor(cursor) => {
                Box::pin(self.run_cursor(prepared, cursor, parameters, &limits)).await
            }
            Statement::Prepared(statement) => {
                Box::pin(self.run_prepared(text, statement, &limits)).await
            }
            Statement::Maintain { is_vacuum, tables } => self.maintain(*is_vacuum, tables),
            Statement::SetConfig(set) => Box::pin(self.set_config(set, parameters, &limits)).await,
            Statement::ReadStream(read) => {
                Box::pin(stream::read(self, read, parameters, limits)).await
            }
            // Listeners that can receive rows begin it themselves.
            Statement::CopyTo(copy) => match &copy.file {
                Some(path) => {
                    Box::pin(self.copy_to_file(copy, &prepared.parsed.text, path, &limits)).await
                }
                None => Err(Failure::unsupported("COPY over this protocol")),
            },
            Statement::Copy(_) => Err(Failure::unsupported("COPY over this protocol")),
        }
    }

    /// Fails with 25001 in a transaction.
    fn check_alone(&self, what: &str) -> Result<()> {
        match self.is_in_transaction() {
            false => Ok(()),
            true => Err(Failure::new(
                SqlState::ActiveTransaction,
                format!("{what} cannot run inside a transaction block"),
            )),
        }
    }

    /// Storage cleans itself, and the planner asks for the numbers of rows when it needs them: all that is
    /// left to do is to say so.
    fn maintain(&self, is_vacuum: bool, tables: &[ast::ObjectName]) -> Result<Execution> {
        if is_vacuum {
            self.check_alone("VACUUM")?;
        }
        let catalog = self.catalog();
        for table in tables {
            catalog.require(&catalog.relation(table)?)?;
        }
        let tag = if is_vacuum { "VACUUM" } else { "ANALYZE" };
        Ok(Execution::done(Tag::Plain(tag)))
    }

    async fn run_sql_utility(
        &mut self,
        statement: &ast::Statement,
        prepared: &Rc<Prepared>,
        limits: &Deadline,
    ) -> Result<Execution> {
        if let Some(statement) = self.as_temporary(statement)? {
            let text = &prepared.parsed.text;
            let done = self.run_schema_change(&statement, text, limits).await?;
            if let ast::Statement::CreateTable(create) = &statement
                && create.on_commit.is_some()
            {
                self.begin_at_commit().await?;
            }
            return Ok(done);
        }
        match statement {
            ast::Statement::CreateTable(_)
            | ast::Statement::CreateSchema { .. }
            | ast::Statement::AlterTable(_)
            | ast::Statement::CreateIndex(_)
            | ast::Statement::CreateView(_)
            | ast::Statement::AlterIndex { .. }
            | ast::Statement::Truncate(_)
            | ast::Statement::Lock(_)
            | ast::Statement::Drop { .. } => {
                self.run_schema_change(statement, &prepared.parsed.text, limits)
                    .await
            }
            ast::Statement::Explain { statement, .. } => match &**statement {
                ast::Statement::AlterTable(altered) => {
                    if explain_options(&prepared.parsed.statement)? {
                        return Err(Failure::unsupported("EXPLAIN ANALYZE of ALTER TABLE"));
                    }
                    self.explain_alter(altered, limits).await
                }
                other => Err(refused(other, &prepared.parsed.text)),
            },
            ast::Statement::ShowVariable { variable } => self.show(variable),
            ast::Statement::Set(set) => self.set(set),
            ast::Statement::Reset(reset) => self.reset(reset),
            ast::Statement::Discard { object_type } => {
                if matches!(
                    object_type,
                    ast::DiscardObject::ALL | ast::DiscardObject::TEMP
                ) {
                    self.check_alone(&format!("DISCARD {object_type}"))?;
                    if let Some(cleared) = self.clear_temporary() {
                        cleared.await;
                    }
                }
                if *object_type == ast::DiscardObject::ALL {
                    self.named.forget_all();
                    self.settings.reset_all();
                    self.settings_changed();
                    self.locks.unlock_all();
                }
                if matches!(
                    object_type,
                    ast::DiscardObject::ALL | ast::DiscardObject::SEQUENCES
                ) {
                    self.sequences.forget();
                }
                // Plans are checked at each use.
                Ok(Execution::done(Tag::Plain(match object_type {
                    ast::DiscardObject::ALL => "DISCARD ALL",
                    ast::DiscardObject::PLANS => "DISCARD PLANS",
                    ast::DiscardObject::SEQUENCES => "DISCARD SEQUENCES",
                    ast::DiscardObject::TEMP => "DISCARD TEMP",
                })))
            }
            // There are no channels that a session listens to, which is what pools of connections ask for
            // between two users.
            ast::Statement::UNLISTEN { .. } => Ok(Execution::done(Tag::Plain("UNLISTEN"))),
            // A listener that keeps statements by name has forgotten them by now.
            ast::Statement::Deallocate { name, .. } => {
                self.deallocate(name)?;
                Ok(Execution::done(Tag::Plain("DEALLOCATE")))
            }
            other => Err(refused(other, &prepared.parsed.text)),
        }
    }

    fn show(&self, words: &[ast::Ident]) -> Result<Execution> {
        let name = setting_name(words);
        let columns = self.show_columns(words)?;
        let values = match name.as_str() {
            "all" => self
                .settings
                .all()
                .into_iter()
                .map(|s| vec![text(s.name), text(s.value), text(s.description)])
                .collect(),
            name => vec![vec![text(self.settings.get(name)?)]],
        };
        let batches = rows(&columns, values)?;
        Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
    }

    fn set(&mut self, set: &Set) -> Result<Execution> {
        match set {
            Set::SingleAssignment {
                scope,
                hivevar,
                variable,
                values,
            } => {
                if *hivevar {
                    return Err(Failure::unsupported("this form of SET"));
                }
                let name = variable.to_string();
                let is_local = matches!(scope, Some(ast::ContextModifier::Local));
                if is_local && !self.set_local(&name)? {
                    return Ok(without_effect());
                }
                let value = match name.eq_ignore_ascii_case("search_path") {
                    true => schema_name,
                    false => set_value,
                };
                let values = values.iter().map(value).collect::<Result<Vec<_>>>()?;
                self.assign(&name, &values.join(", "), is_local)?;
            }
            Set::SetTimeZone { value, local } => {
                if *local && !self.set_local("TimeZone")? {
                    return Ok(without_effect());
                }
                match time_zone_value(value)? {
                    Some(value) => self.assign("TimeZone", &value, *local)?,
                    None => self.settings.reset("TimeZone")?,
                }
            }
            Set::SetNames { charset_name, .. } => {
                self.assign("client_encoding", &charset_name.value, false)?;
            }
            Set::SetRole {
                context_modifier,
                role_name,
            } => {
                let is_local = matches!(context_modifier, Some(ast::ContextModifier::Local));
                if is_local && !self.set_local("role")? {
                    return Ok(without_effect());
                }
                match role_name.as_ref().map(name::fold).transpose()? {
                    Some(name) => self.assign("role", &name, is_local)?,
                    None => self.settings.reset("role")?,
                }
            }
            Set::SetNamesDefault {} => self.settings.reset("client_encoding")?,
            _ => return Err(Failure::unsupported("this form of SET")),
        }
        self.settings_changed();
        Ok(Execution::done(Tag::Plain("SET")))
    }

    fn assign(&mut self, name: &str, value: &str, is_local: bool) -> Result<()> {
        if !is_local {
            self.set_for_good(name);
        }
        match value.eq_ignore_ascii_case("default") {
            true => self.settings.reset(name),
            false => self.set_setting(name, value),
        }
    }

    fn reset(&mut self, reset: &ast::ResetStatement) -> Result<Execution> {
        match &reset.reset {
            ast::Reset::ALL => self.settings.reset_all(),
            ast::Reset::ConfigurationParameter(name) => {
                self.settings.reset(&name.to_string())?;
            }
        }
        self.settings_changed();
        Ok(Execution::done(Tag::Plain("RESET")))
    }

    fn show_jobs(&self) -> Result<Execution> {
        let (jobs, who) = (self.worker.node.jobs.list(), self.who());
        let values = jobs
            .iter()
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
        let own = self.info.path.temporary.as_deref();
        let values = catalog
            .all_collections()
            .filter(|c| !c.name.is_temporary() || Some(c.name.schema()) == own)
            .map(|c| {
                vec![
                    text(shown(&c.name)),
                    text(c.engine.name()),
                    Value::Int8(c.shown().count() as i64),
                ]
            })
            .collect();
        let columns = collections_columns();
        let batches = rows(&columns, values)?;
        Ok(Execution::ready(columns, Tag::Plain("SHOW"), batches))
    }

    fn show_streams(&self) -> Result<Execution> {
        let values = stream::list(&self.worker.node)
            .into_iter()
            .map(|(stream, collection)| {
                vec![
                    text(stream.name.clone()),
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

/// A relation's name, with its schema where that is not `public`.
fn shown(name: &RelationName) -> String {
    match name.schema() {
        PUBLIC => name.to_string(),
        schema => format!("{schema}.{name}"),
    }
}

/// A value of `SET search_path`, as a list of names has it.
fn schema_name(value: &ast::Expr) -> Result<String> {
    match value {
        ast::Expr::Identifier(ident) if ident.quote_style.is_none() => {
            Ok(ident.value.to_lowercase())
        }
        other => create::constant(other).map(|name| quoted(&name)),
    }
}

/// A value of `SET`: a literal or a word, without quotes.
fn set_value(value: &ast::Expr) -> Result<String> {
    match value {
        ast::Expr::UnaryOp {
            op: ast::UnaryOperator::Minus,
            expr,
        } => Ok(format!("-{}", create::constant(expr)?)),
        ast::Expr::CompoundIdentifier(_) => Ok(value.to_string()),
        other => create::constant(other),
    }
}

/// What `SET TIME ZONE` names: a zone, or an interval, which is an offset in hours. `None` for
/// `LOCAL`.
fn time_zone_value(value: &ast::Expr) -> Result<Option<String>> {
    let ast::Expr::Interval(interval) = value else {
        let value = set_value(value)?;
        return Ok((!value.eq_ignore_ascii_case("local")).then_some(value));
    };
    let text = create::constant(&interval.value)?;
    let offset = nodedb_types::datetime::parse_interval(&text)?;
    if offset.months != 0 || offset.days != 0 {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid value for parameter \"TimeZone\": \"{text}\""),
        )
        .with_detail("Cannot specify months or days in a time zone interval."));
    }
    Ok(Some((offset.micros as f64 / 3.6e9).to_string()))
}

/// `WITH (retention_bytes = n)`.
fn retention(options: &[ast::SqlOption]) -> Result<u64> {
    let mut retention = STREAM_RETENTION_BYTES;
    for (name, value) in create::key_values(options)? {
        if name != "retention_bytes" {
            let failure = Failure::new(
                SqlState::InvalidParameterValue,
                format!("unrecognized parameter \"{name}\""),
            );
            return Err(match similar(&name, ["retention_bytes"]) {
                Some(similar) => failure.with_hint(format!("did you mean \"{similar}\"?")),
                None => failure,
            });
        }
        retention = value.parse().ok().filter(|n| *n > 0).ok_or_else(|| {
            Failure::new(
                SqlState::InvalidParameterValue,
                format!("invalid value for retention_bytes: \"{value}\""),
            )
        })?;
    }
    Ok(retention)
}

/// What is not supported, named by its first words as the parser understood them.
fn refused(statement: &ast::Statement, text: &str) -> Failure {
    let what = match statement {
        ast::Statement::CreateFunction(_) => "CREATE FUNCTION",
        ast::Statement::Merge(_) => "MERGE",
        ast::Statement::Prepare { .. } => "PREPARE",
        ast::Statement::Execute { .. } => "EXECUTE",
        _ => {
            let words: Vec<&str> = text.split_whitespace().take(2).collect();
            return Failure::unsupported(words.join(" ").to_uppercase());
        }
    };
    Failure::unsupported(what)
}
