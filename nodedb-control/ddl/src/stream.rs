//! `CREATE CHANGE STREAM` and `DROP CHANGE STREAM`, and what a stream's filter requires of its table.
//!
//! Streams are created and dropped outside of clients' transactions, by one commit of their rows. Both wait for
//! transactions that change one of the tables or a partition of one. So such a transaction knows all streams
//! that read its table.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_expr::catalog::similar;
use nodedb_query::BindContext;
use nodedb_sql::name::fold;
use nodedb_sql::statement::stream::StreamTable;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::group::Source;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::catalog::stream::options_row;
use nodedb_transaction::catalog::{Snapshot, system, type_use};
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::node::ledger::LAKE_VERSION;
use nodedb_transaction::persist::cores::{emit_step, everywhere, reset_events};
use nodedb_transaction::persist::{ids, store};
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::transaction::{StatementContext, Transaction};
use nodedb_transaction::write::audit::By;
use nodedb_types::limits::{STREAM_RETENTION_BYTES, STREAM_TABLES_MAX};
use nodedb_types::schema::{Stream, StreamOptions};
use nodedb_types::{
    Collection, CollectionId, CommitTs, Failure, RelationName, Result, SqlState, StreamId, Value,
};

use super::change::{DdlContext, Outcome, dropped, duplicate, exists, missing};
use super::stop::Stop;
use super::{locks, stream_history};

/// A `CREATE CHANGE STREAM` whose names are resolved.
pub struct NewStream {
    pub name: String,
    pub tables: Vec<(RelationName, StreamTable)>,
    pub options: Vec<(String, String)>,
    pub if_not_exists: bool,
}

/// The locks of a statement that creates or drops a stream. They belong to a transaction that writes nothing.
struct Locks {
    tables: Vec<CollectionId>,
    holder: StatementContext,
}

/// Locks the name of a stream, and the tables that `find` returns against schema changes and other such statements. After a
/// lock wait they are looked up again.
async fn lock(
    by: &By,
    name: &str,
    find: impl Fn(&Snapshot) -> Vec<CollectionId>,
    stop: &mut Stop,
) -> Result<Locks> {
    let (mut context, catalog) = (by.context.clone(), &by.context.worker.catalog);
    let command =
        Transaction::new(&context.worker, Isolation::ReadCommitted).command(context.lock_timeouts);
    context.command = Some(command.clone());
    let with_partitions = |now: Arc<Snapshot>| {
        let tables = find(&now);
        let trees = BTreeSet::from_iter(tables.iter().flat_map(|id| now.tree_of(*id)));
        (tables, trees)
    };
    loop {
        let (tables, trees) = with_partitions(catalog.load());
        // Also before the locks, so that a role without rights cannot block others.
        check_owns(by, &tables)?;
        let all = async {
            table::take(&context, &command, locks::stream_name(name)).await?;
            for id in &trees {
                table::share(&context, *id).await?;
                table::take(&context, &command, locks::streams_of(*id)).await?;
            }
            check_owns(by, &tables)
        };
        stop.unless(all).await??;
        if with_partitions(catalog.load()) == (tables.clone(), trees) {
            return Ok(Locks {
                tables,
                holder: context,
            });
        }
    }
}

fn check_owns(by: &By, tables: &[CollectionId]) -> Result<()> {
    let now = by.context.worker.catalog.load();
    let who = now.authority(by.context.info.role);
    let mut tables = tables.iter().filter_map(|id| now.collection_by_id(*id));
    match tables.find(|table| !table.access.is_owned_by(&who)) {
        Some(table) => {
            let message = format!("must be owner of table {}", table.name);
            Err(Failure::new(SqlState::InsufficientPrivilege, message))
        }
        None => Ok(()),
    }
}

/// The options of `WITH`: the retention, and those that all tables share.
fn read_options(given: &[(String, String)]) -> Result<(u64, StreamOptions)> {
    let (mut retention, mut options) = (STREAM_RETENTION_BYTES, StreamOptions::default());
    let names = ["format", "retention_bytes", "snapshot"];
    for (name, value) in given {
        let invalid = |message| Failure::new(SqlState::InvalidParameterValue, message);
        match (name.as_str(), value.to_lowercase().as_str()) {
            ("retention_bytes", bytes) if let Ok(bytes @ 1..) = bytes.parse::<i64>() => {
                retention = bytes.unsigned_abs()
            }
            ("snapshot", "true" | "on" | "yes" | "1") => options.has_snapshot = true,
            ("snapshot", "false" | "off" | "no" | "0") => options.has_snapshot = false,
            ("format", format @ ("json" | "debezium")) => {
                options.is_debezium = format == "debezium"
            }
            (name, _) if names.contains(&name) => {
                return Err(invalid(format!("invalid value for {name}: \"{value}\"")));
            }
            _ => {
                let failure = invalid(format!("unrecognized parameter \"{name}\""));
                return Err(match similar(name, names) {
                    Some(similar) => failure.with_hint(format!("did you mean \"{similar}\"?")),
                    None => failure,
                });
            }
        }
    }
    Ok((retention, options))
}

/// Adds the column list and the filter of one table.
fn shape(
    by: &By,
    now: &Arc<Snapshot>,
    table: &Arc<Collection>,
    written: &StreamTable,
    options: &mut StreamOptions,
) -> Result<()> {
    if !written.columns.is_empty() {
        let position = |name| {
            let name = fold(name)?;
            table.target_column(&name).ok_or_else(|| {
                let message = format!(
                    "column \"{name}\" of relation \"{}\" does not exist",
                    table.name
                );
                Failure::new(SqlState::UndefinedColumn, message)
            })
        };
        let columns = written
            .columns
            .iter()
            .map(position)
            .collect::<Result<Vec<_>>>()?;
        if table.has_primary_key() && !table.key.iter().all(|at| columns.contains(at)) {
            let message = format!(
                "the column list must include the primary key of \"{}\"",
                table.name
            );
            return Err(Failure::new(SqlState::InvalidColumnReference, message));
        }
        options.columns = Some(columns);
    }
    if let Some(condition) = &written.filter {
        let (statement_context, node) = (&by.context, &by.context.worker.node);
        let seen = now.along(
            &statement_context.info.inputs.path,
            statement_context.info.role,
        );
        let condition = seen.with_collation_schemas(sqlparser::ast::Expr::clone(condition))?;
        let condition = seen.with_bare_built_in_types(condition)?;
        let text = type_use::qualified(&seen, &stored_expression(&condition)?);
        // `ALTER DOMAIN` could make the filter fail for events that are logged already.
        let is_domain = |id| {
            now.type_by_id(id)
                .is_some_and(|own| own.as_domain().is_some())
        };
        if type_use::named(now, &text, false)
            .into_iter()
            .any(is_domain)
        {
            let failure =
                Failure::unsupported("a cast to a domain in the filter of a change stream");
            return Err(failure.with_hint("Cast to the base type of the domain."));
        }
        let context = BindContext {
            catalog: Arc::new(SessionCatalog {
                snapshot: now.clone(),
                settings: Vec::new(),
                sessions: node.sessions.clone(),
                files: None,
                who: Arc::new(now.authority(statement_context.info.role)),
            }),
            session: &statement_context.info,
            text: "",
        };
        let environment = statement_context
            .worker
            .environment(&statement_context.info);
        let test = nodedb_types::budget::scope(|| {
            nodedb_query::stream_filter(table, &text, &context, environment)
        })?;
        (options.filter, options.filtered_columns) = (Some(text), test.columns().to_vec());
    }
    Ok(())
}

/// One stream for each table, without their ids.
fn define(by: &By, now: &Arc<Snapshot>, new: &NewStream, held: &Locks) -> Result<Vec<Stream>> {
    let (retention_bytes, shared) = read_options(&new.options)?;
    // The log is kept for all tables, so this is disk space of the whole node (B2).
    if retention_bytes > STREAM_RETENTION_BYTES && !now.authority(by.context.info.role).is_superuser
    {
        let message =
            format!("must be superuser to set retention_bytes above {STREAM_RETENTION_BYTES}");
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    let mut streams: Vec<Stream> = Vec::new();
    for (name, written) in &new.tables {
        let table = now.require(name)?;
        if !held.tables.contains(&table.id) {
            // The table was created after the statement had begun.
            return Err(dropped());
        }
        if table.name.is_temporary() {
            return Err(Failure::unsupported("a change stream of a temporary table"));
        }
        if table.is_partitioned() {
            let feature = "a change stream of a partitioned table";
            locks::require_cluster_version(&by.context.worker, LAKE_VERSION, feature)?;
        }
        if streams.iter().any(|stream| stream.collection == table.id) {
            let message = format!("table \"{name}\" is named more than once");
            return Err(Failure::new(SqlState::DuplicateObject, message));
        }
        let mut options = StreamOptions {
            other_tables: new.tables.len() - 1,
            ..shared.clone()
        };
        shape(by, now, table, written, &mut options)?;
        let (id, name, created) = (StreamId(0), new.name.clone(), CommitTs(0));
        streams.push(Stream {
            id,
            name,
            collection: table.id,
            created,
            retention_bytes,
            options,
        });
    }
    Ok(streams)
}

/// Defines the streams, and locks the types that their filters may use (D1). Returns them with a catalog that was read
/// under all of these locks.
async fn define_with_locks(
    by: &By,
    new: &NewStream,
    held: &Locks,
    stop: &mut Stop,
) -> Result<(Arc<Snapshot>, Vec<Stream>)> {
    let mut locked = BTreeSet::new();
    loop {
        let now = by.context.worker.catalog.load();
        let (streams, mut used) = (define(by, &now, new, held)?, BTreeSet::new());
        for stream in &streams {
            if let Some(filter) = &stream.options.filter
                && let Some(table) = now.collection_by_id(stream.collection)
            {
                used.extend(type_use::named(&now, filter, false));
                // A filter can have the labels and attributes of a column's type without the name of the type.
                used.extend(type_use::needed_by(&now, table).iter().map(|own| own.id));
            }
        }
        if used.is_subset(&locked) {
            return Ok((now, streams));
        }
        for id in used {
            stop.unless(table::share(&held.holder, locks::relation(id)))
                .await??;
            locked.insert(id);
        }
    }
}

pub fn create<'a>(
    by: &'a By,
    new: &'a NewStream,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let worker = &by.context.worker;
        if new.tables.len() > STREAM_TABLES_MAX {
            let message = format!("a change stream can have at most {STREAM_TABLES_MAX} tables");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let tables = |now: &Snapshot| {
            new.tables
                .iter()
                .filter_map(|(name, _)| Some(now.collection(name)?.id))
                .collect()
        };
        let held = lock(by, &new.name, tables, stop).await?;
        if worker.catalog.load().stream(&new.name).is_some() {
            return exists(
                duplicate(SqlState::DuplicateObject, "change stream", &new.name),
                new.if_not_exists,
            );
        }
        let (now, mut streams) = define_with_locks(by, new, &held, stop).await?;
        let added: Vec<_> = streams.iter().cloned().map(Arc::new).collect();
        let after = (added.iter().cloned()).fold(Snapshot::clone(&now), Snapshot::with_stream);
        let changes: Vec<_> = added.into_iter().map(Change::ChangeStream).collect();
        super::quota::check(&by.context, now.clone(), Arc::new(after), &changes).await?;
        if let Err(failure) = start(by, &now, &mut streams).await {
            for stream in &streams {
                reset_events(worker, &now, stream.collection).await;
            }
            return Err(failure);
        }
        let add = |catalog: Snapshot, stream| catalog.with_stream(Arc::new(stream));
        worker
            .node
            .catalogs
            .change(&worker.catalog, |now| streams.into_iter().fold(now, add));
        Ok(Outcome::Done)
    })
}

/// Makes the cores log what the streams show, gives them their ids, and writes their rows.
async fn start(by: &By, now: &Snapshot, streams: &mut [Stream]) -> Result<()> {
    let (worker, count) = (&by.context.worker, streams.len() as u32);
    let drawn = ids::draw(worker, Counter::Stream, count).await?;
    let first = drawn.first;
    for stream in streams.iter() {
        for id in now.tree_of(stream.collection) {
            let bytes = now.retention_of(id).max(Some(stream.retention_bytes));
            everywhere(worker, &emit_step(id, bytes)).await?;
        }
    }
    // From here on every commit of every core is logged with what the stream shows of it.
    let (created, mut rows) = (worker.node.clock.next(), Vec::new());
    for (id, stream) in (first..).zip(streams.iter_mut()) {
        (stream.id, stream.created) = (StreamId(id), created);
        if id != first {
            stream.name = format!("{}\0{id:010}", stream.name);
            stream.options.part_of = Some(StreamId(first));
        }
        rows.push((
            system::STREAMS,
            store::row_write(system::STREAMS, &system::stream_row(stream))?,
        ));
        if let Some(row) = options_row(stream)? {
            rows.push((
                system::STREAM_OPTIONS,
                store::row_write(system::STREAM_OPTIONS, &row)?,
            ));
        }
    }
    let object = format!("change stream {}", streams[0].name);
    by.autocommit_all("CREATE CHANGE STREAM", &object, rows)
        .await
}

pub fn drop<'a>(
    by: &'a By,
    name: &'a str,
    if_exists: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let worker = &by.context.worker;
        let tables = |now: &Snapshot| now.captured(name).iter().map(|one| one.table.id).collect();
        let held = lock(by, name, tables, stop).await?;
        let now = worker.catalog.load();
        let all = now.captured(name);
        if all.is_empty() || !all.iter().all(|one| held.tables.contains(&one.table.id)) {
            return missing(SqlState::UndefinedObject, "change stream", name, if_exists);
        }
        let source = Source::Stream(all[0].stream.id);
        if let Some(webhook) = now.all_webhooks().find(|webhook| webhook.source == source) {
            let message = format!(
                "cannot drop change stream {name} because webhook {} reads it",
                webhook.name
            );
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_hint("Drop the webhook first."));
        }
        if let Some(group) = now.all_groups().find(|group| group.source == source) {
            let message = format!(
                "cannot drop change stream {name} because consumer group {} reads it",
                group.name
            );
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_hint("Drop the consumer group first."));
        }
        let mut rows = Vec::new();
        for one in &all {
            let row = store::row_delete(&Value::Int8(one.stream.id.0.into()))?;
            rows.extend([
                (system::STREAMS, row.clone()),
                (system::STREAM_OPTIONS, row),
            ]);
        }
        by.autocommit_all("DROP CHANGE STREAM", &format!("change stream {name}"), rows)
            .await?;
        let without = |now: Snapshot| {
            all.iter()
                .fold(now, |next, one| next.without_stream(&one.stream.name))
        };
        let next = without(Snapshot::clone(&now));
        worker.node.catalogs.change(&worker.catalog, without);
        for one in &all {
            reset_events(worker, &next, one.table.id).await;
            stream_history::delete(worker, one.stream.id, &now.history(one.stream.id)).await;
        }
        Ok(Outcome::Done)
    })
}

/// Fails with 2BP01 if the filter of a change stream reads this column. Without the column, the filter could not be applied
/// to old events.
pub(super) fn check_unfiltered(
    catalog: &Snapshot,
    table: &Collection,
    column: usize,
) -> Result<()> {
    let Some(stream) = catalog
        .streams_of(table.id)
        .find(|stream| stream.options.filtered_columns.contains(&column))
    else {
        return Ok(());
    };
    let (column, stream) = (&table.columns[column].name, stream.shown_name());
    let message = format!(
        "cannot change column {column} because the filter of change stream {stream} reads it"
    );
    Err(Failure::new(SqlState::DependentObjectsStillExist, message)
        .with_hint("Drop the change stream first."))
}

/// Fails with 2BP01 if `column` is the only column left in the column list of a change stream. Dropping it would leave an
/// empty list, which SQL cannot express (C1).
pub(super) fn check_others_are_listed(
    catalog: &Snapshot,
    table: &Collection,
    column: usize,
) -> Result<()> {
    let has_no_other = |stream: &&Arc<Stream>| {
        let listed = stream.options.columns.as_ref();
        listed.is_some_and(|listed| {
            let kept = table.kept().filter(|at| listed.contains(at));
            kept.eq([column])
        })
    };
    let Some(stream) = catalog.streams_of(table.id).find(has_no_other) else {
        return Ok(());
    };
    let (column, stream) = (&table.columns[column].name, stream.shown_name());
    let message = format!(
        "cannot drop column {column} because it is the only column of change stream {stream}"
    );
    Err(Failure::new(SqlState::DependentObjectsStillExist, message)
        .with_hint("Drop the change stream first."))
}

/// Fails with 2BP01 if a change stream's column list does not include all columns of the table's new primary key.
pub(super) fn check_key_is_shown(
    catalog: &Snapshot,
    table: CollectionId,
    new: &Collection,
) -> Result<()> {
    let hides_key = |stream: &&Arc<Stream>| {
        let listed = stream
            .options
            .columns
            .as_ref()
            .filter(|_| new.has_primary_key());
        listed.is_some_and(|listed| !new.key.iter().all(|at| listed.contains(at)))
    };
    let Some(stream) = catalog.streams_of(table).find(hides_key) else {
        return Ok(());
    };
    let message = format!(
        "the column list of change stream {} does not include the new primary key",
        stream.shown_name()
    );
    Err(Failure::new(SqlState::DependentObjectsStillExist, message)
        .with_hint("Drop the change stream first."))
}

/// Applies `reword` to the filter text of each change stream on a locked table. It is called after a rename.
pub(super) async fn reword(
    ddl: &DdlContext,
    table: CollectionId,
    reword: impl Fn(&str) -> Result<String>,
) -> Result<()> {
    for stream in ddl.catalog().streams_of(table) {
        let Some(filter) = &stream.options.filter else {
            continue;
        };
        let mut stream = Stream::clone(stream);
        stream.options.filter = Some(reword(filter)?);
        replace_options(ddl, stream).await?;
    }
    Ok(())
}

/// Replaces the stored options of a change stream. Its table must be locked.
pub(super) async fn replace_options(ddl: &DdlContext, stream: Stream) -> Result<()> {
    let rows = options_row(&stream)?.map(|row| store::row_replace(system::STREAM_OPTIONS, &row));
    ddl.write(
        system::STREAM_OPTIONS,
        rows.into_iter().collect::<Result<_>>()?,
    )
    .await?;
    ddl.note(Change::ChangeStream(Arc::new(stream)));
    Ok(())
}
