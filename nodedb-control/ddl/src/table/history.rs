//! `ADD` and `DROP SYSTEM VERSIONING`, and what other schema changes do to a history.
//!
//! The definition of a history is derived from that of its table ([`nodedb_types::history`]), so renames, privileges and
//! policies need nothing here. Its indexes are built and dropped with the table's, and a rewrite copies both.

use std::sync::Arc;

use nodedb_bridge::plan::{RowAction, RowWrite, SchemaStep};
use nodedb_expr::array::is_array;
use nodedb_expr::catalog::VERSIONING_OPTION;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::table::CreateTable;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::persist::cores::everywhere;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::write::put_hidden;
use nodedb_types::arrow_map::value_at;
use nodedb_types::history::{
    self, COLUMNS, OPEN, PENDING_COMMIT, PENDING_US, VERSION, Versioning, column_named,
};
use nodedb_types::wall_time::SHORT_LEAD_US_MAX;
use nodedb_types::{
    Collection, CommitTs, DataType, Engine, Failure, Index, RelationName, Result, SqlState, Value,
    text,
};
use sqlparser::ast::ObjectName;

use super::rewrite::{self, Values};
use super::{columns, create, options};
use crate::change::{self, DdlContext};
use crate::index::placeholder;
use crate::object;
use crate::stop::Stop;

pub const RETENTION: &str = "history_retention";

/// How far a superuser may move the commit clock ahead by loading versions. It never goes back, so a typo must not.
const LOADED_LEAD_US_MAX: i64 = 86_400_000_000;
/// The pause between two looks at the commit clock.
const CLOCK_POLL_NS: u64 = 10_000_000;

/// The name of a table of versions in the query that joins it. No name of a user has a NUL.
const GIVEN: &str = "\0versions";

/// Applies `WITH SYSTEM VERSIONING` to a newly created table, which has no rows yet.
pub async fn add_declared(
    ddl: &DdlContext,
    name: &RelationName,
    create: &CreateTable,
    stop: &mut Stop,
) -> Result<()> {
    let table = ddl.catalog().require(name)?.clone();
    let retention = options::set(&create.options, table.engine)?.history_retention;
    let mut changed = if create.is_versioned {
        with_history(ddl, &table, i64::MIN, stop).await?
    } else if retention.is_none() {
        return Ok(());
    } else {
        Collection::clone(&table)
    };
    set_retention(ddl, &mut changed, retention.flatten())?;
    publish(ddl, changed, stop).await
}

/// Runs `ADD SYSTEM VERSIONING`. By default, the history of existing rows starts now. `source` can name a table with
/// earlier row versions to import, and optionally the time from which that history is complete.
pub async fn add(
    ddl: &DdlContext,
    table: &Collection,
    source: Option<(ObjectName, Option<String>)>,
    stop: &mut Stop,
) -> Result<()> {
    if table.properties.versioning.is_some() {
        return Err(Failure::new(
            SqlState::DuplicateObject,
            format!("table \"{}\" is already system-versioned", table.name),
        ));
    }
    rewrite::check_snapshot(ddl)?;
    if let Some(lead_ns) = ddl.worker().node.clock.short_lead_ns() {
        pause(ddl, lead_ns, stop).await?;
    }
    // The table is locked, so all its rows are older.
    let mut now = ddl.worker().node.clock.next();
    let published = ddl.worker().catalog.load();
    let known = published
        .all_collections()
        .find(|known| known.first_id() == table.first_id());
    let is_written = known.is_some_and(|known| {
        [known.id, table.id]
            .iter()
            .any(|id| ddl.command.transaction.has_table_lock(*id, false))
    });
    let (since_us, given) = match source {
        None if is_written => {
            // Its versions would start before the rows were committed.
            return Err(Failure::unsupported(
                "ADD SYSTEM VERSIONING in a transaction that has written or indexed the table",
            )
            .with_hint("Commit first."));
        }
        None => (known.map_or(i64::MIN, |_| now.unix_us()), None),
        Some((name, since)) => {
            let since = since
                .map(|since| text::parse(&since, &DataType::TimestampTz))
                .transpose()?;
            let since_us = if let Some(Value::TimestampTz(since_us)) = since {
                since_us
            } else {
                i64::MIN
            };
            let given = given_versions(ddl, table, &name, stop).await?;
            now = ddl.worker().node.clock.next();
            (since_us.min(now.unix_us()), Some(given))
        }
    };
    let changed = with_history(ddl, table, since_us, stop).await?;
    let starts = match known {
        Some(_) => [time(now.unix_us()), Sql::integer(now.0), sql!("NULL::text")],
        None => [
            time(PENDING_US),
            Sql::integer(PENDING_COMMIT),
            Sql::string(&ddl.context.info.user),
        ],
    };
    let (catalog, history) = (ddl.catalog(), history_of(&changed)?);
    let filled = fill(ddl, (table, &changed), given.as_deref(), starts, stop);
    let indexes = catalog.indexes_by_age(table.id);
    placeholder::during(ddl, indexes, &history, Box::pin(filled)).await?;
    // An older snapshot does not see the versions.
    ddl.note(Change::FillCollection(table.id));
    publish(ddl, changed, stop).await?;
    if given.is_none() {
        return Ok(());
    }
    // The given keys may have been converted or computed again.
    let checked = check_keys(ddl, ddl.catalog().require(&table.name)?).await;
    checked.map_err(|failure| match failure.code() {
        SqlState::UniqueViolation => failure.with_hint(
            "The keys must remain distinct after conversion to the table's column types.",
        ),
        _ => failure,
    })
}

/// Adds system versioning to a table if `options`, the options of its new primary key, turn it on.
pub(super) async fn add_with_key(
    ddl: &DdlContext,
    name: &RelationName,
    options: &[(String, String)],
    stop: &mut Stop,
) -> Result<()> {
    for (_, value) in options.iter().filter(|(own, _)| own == VERSIONING_OPTION) {
        if text::parse(value, &DataType::Bool)? == Value::Bool(true) {
            let table = ddl.catalog().require(name)?.clone();
            Box::pin(add(ddl, &table, None, stop)).await?;
        }
    }
    Ok(())
}

/// Writes the first versions of a table that gets a history. `starts`: the time, the commit and the role of rows that have no
/// current version in `given`.
async fn fill(
    ddl: &DdlContext,
    (table, changed): (&Collection, &Collection),
    given: Option<&Collection>,
    mut starts: [Sql; 3],
    stop: &mut Stop,
) -> Result<()> {
    let first = table.columns.len();
    let new = as_table(changed, first)?;
    let of = |relation: &str, name: &str| sql!("{}.{}", Sql::name(relation), Sql::name(name));
    let data = |relation: &str| {
        let kept = table.kept().filter(|at| !table.columns[*at].is_generated);
        Values::from_iter(kept.map(|at| (at, of(relation, &table.columns[at].name))))
    };
    let mut join = Sql::default();
    if let Some(given) = given {
        let mut ended = data(&given.name);
        let names = COLUMNS[..VERSION]
            .iter()
            .map(|(name, _)| *name)
            .chain(["row_start_commit"]);
        ended.extend((first..).zip(names.map(|name| of(&given.name, name))));
        copy(
            ddl,
            (given, &sql!("WHERE row_end < {}", time(OPEN))),
            &new,
            &ended,
            stop,
        )
        .await?;
        for (start, name) in
            starts
                .iter_mut()
                .zip(["row_start", "row_start_commit", "row_start_role"])
        {
            *start = sql!("coalesce({}, {})", of(GIVEN, name), start);
        }
        let key = table.key.iter().map(|at| &table.columns[*at].name);
        let same = Sql::join(
            " AND ",
            key.map(|name| sql!("{} = {}", of(GIVEN, name), of(&table.name, name))),
        );
        let is_open = sql!("{} = {}", of(GIVEN, "row_end"), time(OPEN));
        join = sql!(
            "LEFT JOIN {} AS {} ON {} AND {}",
            Sql::relation(&given.name),
            Sql::name(GIVEN),
            same,
            is_open
        );
    }
    let ([start, start_commit, start_role], mut current) = (starts, data(&table.name));
    let own = [
        start,
        time(OPEN),
        start_commit,
        Sql::integer(OPEN),
        start_role,
        sql!("NULL"),
        Sql::integer(0),
    ];
    current.extend((first..).zip(own));
    copy(ddl, (table, &join), &new, &current, stop).await
}

/// Builds a `FROM` item that reads a table's rows, including their old versions if it is system-versioned.
pub(crate) fn all_versions(table: &Collection) -> Sql {
    match table.properties.versioning {
        Some(_) => sql!("{} FOR SYSTEM_TIME ALL", Sql::relation(&table.name)),
        None => Sql::relation(&table.name),
    }
}

fn time(unix_us: i64) -> Sql {
    let mut shown = String::new();
    text::format(&Value::TimestampTz(unix_us), &mut shown);
    sql!("{}::timestamptz", Sql::string(&shown))
}

async fn pause(ddl: &DdlContext, ns: u64, stop: &mut Stop) -> Result<()> {
    let runtime = &ddl.worker().runtime;
    stop.unless(runtime.sleep_until(runtime.now_ns() + ns))
        .await
}

/// The newest timestamp that the versions in the table `name` may have. It is above the commit clock if they come from a
/// server whose clock was ahead, and that lead is acceptable.
async fn newest_allowed(ddl: &DdlContext, name: &RelationName) -> Result<CommitTs> {
    let query = sql!(
        "SELECT max(greatest(row_start_commit, nullif(row_end_commit, {})))::bigint FROM {}",
        Sql::integer(OPEN),
        Sql::relation(name)
    );
    let found = ddl.first_row(name, &query).await?;
    let found = found.map(|row| value_at(row.column(0), 0, &DataType::Int8));
    let newest = match found.transpose()? {
        Some(Value::Int8(commit @ 1..)) => CommitTs(commit as u64),
        _ => CommitTs(0),
    };
    let lead_us_max = if ddl.who().is_superuser {
        LOADED_LEAD_US_MAX
    } else {
        SHORT_LEAD_US_MAX
    };
    let clock = &ddl.worker().node.clock;
    let is_acceptable = newest.unix_us() - clock.time().unix_us() <= lead_us_max;
    let now = clock.next();
    Ok(if is_acceptable { newest.max(now) } else { now })
}

/// Waits until new commits are later than `newest`. After more than a short lead, the commit clock skips to it.
async fn pass(ddl: &DdlContext, newest: CommitTs, stop: &mut Stop) -> Result<()> {
    let clock = &ddl.worker().node.clock;
    if newest.unix_us() - clock.time().unix_us() > SHORT_LEAD_US_MAX {
        clock.skip_to(newest);
    }
    while clock.next() <= newest {
        pause(ddl, CLOCK_POLL_NS, stop).await?;
    }
    Ok(())
}

/// Locks the table of `USING`, and fails with 22023 unless its versions are in order. They are in the past on return.
async fn given_versions(
    ddl: &DdlContext,
    of: &Collection,
    name: &ObjectName,
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let name = ddl.catalog().relation(name)?;
    let given = ddl
        .table(&name, |found| ddl.owns(&found.access, "table", &name), stop)
        .await?;
    create::refuse(
        given.id == of.id || given.is_partitioned() || given.properties.versioning.is_some(),
        "taking versions from this table",
    )?;
    if !of.has_primary_key() {
        // The caller refuses such a table.
        return Ok(given);
    }
    let key = Sql::list(of.key.iter().map(|at| Sql::name(&of.columns[*at].name)));
    let newest = newest_allowed(ddl, &name).await?;
    let (now_us, now, open_us, open) = (
        time(newest.unix_us()),
        Sql::integer(newest.0),
        time(OPEN),
        Sql::integer(OPEN),
    );
    let is_valid = sql!(
        "row_start <= least(row_end, {}) AND row_start_commit BETWEEN 1 AND least(row_end_commit, {}) \
         AND (row_end <= {} AND row_end_commit <= {} OR row_end = {} AND row_end_commit = {}) \
         AND row_start_commit < row_end_commit AND row_end <= coalesce(lead(row_start) OVER later, row_end) \
         AND row_end_commit <= coalesce(lead(row_start_commit) OVER later, row_end_commit)",
        now_us,
        now,
        now_us,
        now,
        open_us,
        open
    );
    let query = sql!(
        "SELECT 1 FROM (SELECT {} AS is_valid FROM {} WINDOW later AS (PARTITION BY {} ORDER BY row_start_commit)) AS v \
         WHERE is_valid IS NOT TRUE LIMIT 1",
        is_valid,
        Sql::relation(&name),
        key
    );
    if ddl.first_row(&name, &query).await?.is_some() {
        return Err(Failure::new(SqlState::InvalidParameterValue, format!("table \"{name}\" has invalid versions"))
            .with_detail("A version must start before it ends, lie in the past, and overlap no other version of its row.")
            .with_hint("A superuser can load versions that a wrong clock has put up to a day ahead."));
    }
    pass(ddl, newest, stop).await?;
    Ok(given)
}

/// The table's definition with an empty history, which exists on the cores.
async fn with_history(
    ddl: &DdlContext,
    table: &Collection,
    since_us: i64,
    stop: &mut Stop,
) -> Result<Collection> {
    let (mut changed, first) = (table.clone(), table.columns.len());
    changed.columns.extend(
        (first..)
            .zip(COLUMNS)
            .map(|(at, (_, of))| columns::dropped(at, of)),
    );
    changed.properties.versioning = Some(Versioning {
        history: object::new_id(ddl, stop).await?,
        first,
        since_us,
        retention: None,
    });
    check(&changed)?;
    create(ddl, &history_of(&changed)?).await?;
    Ok(changed)
}

/// Stores a definition from [`with_history`], and gives the history the table's indexes.
async fn publish(ddl: &DdlContext, table: Collection, stop: &mut Stop) -> Result<()> {
    for index in ddl.catalog().indexes_by_age(table.id) {
        let (mut index, job) = (Index::clone(index), change::index_job(&ddl.context, index));
        let built = async {
            index.properties.history = change::history_index_id(ddl, &table).await?;
            change::build_on_history(ddl, &table, &index, &job, stop).await
        };
        let built = built.await;
        job.finish(built.as_ref().map(|_| ()));
        built?;
        ddl.replace_index(index).await?;
    }

    ddl.replace(table).await
}

/// Creates the empty history collection of a system-versioned table on the cores.
pub(crate) async fn create(ddl: &DdlContext, history: &Collection) -> Result<()> {
    ddl.note(Change::MakeHidden(history.id));
    everywhere(
        ddl.worker(),
        &SchemaStep::CreateCollection(Arc::new(history.of_cores())),
    )
    .await
}

fn not_versioned(table: &Collection) -> Failure {
    Failure::new(
        SqlState::WrongObjectType,
        format!("\"{}\" is not a system-versioned table", table.name),
    )
}

fn history_of(table: &Collection) -> Result<Collection> {
    table.history().ok_or_else(|| not_versioned(table))
}

/// The history of a table as an ordinary table, for the statement that fills or reads it. The names of its own columns are
/// not those of a document's fields.
fn as_table(table: &Collection, old_columns: usize) -> Result<Collection> {
    let mut history = history_of(table)?;
    // A version may be older than the constraints of a domain. A new column needs its domain's default.
    for column in &mut history.columns[..old_columns] {
        column.set_type(column.data_type.into());
    }
    let first = history.history_columns().unwrap_or_default();
    for column in &mut history.columns[first..][..COLUMNS.len()] {
        column.is_hidden = false;
        if !column.name.is_empty() {
            column.name.insert(0, '\0');
        }
    }
    Ok(history)
}

async fn copy(
    ddl: &DdlContext,
    from: (&Collection, &Sql),
    to: &Collection,
    values: &Values,
    stop: &mut Stop,
) -> Result<()> {
    let (node, who) = (&ddl.worker().node, (ddl.context.info.role, ddl.database()));
    let job = node.jobs.start(
        "write history",
        to.name.to_string(),
        node.clock.now(),
        who,
        1,
    );
    let filled = stop
        .unless(rewrite::fill(ddl, from, to, values, &job))
        .await
        .flatten();
    job.finish(filled.as_ref().map(|_| ()));
    filled
}

/// Copies the history of a rewritten table, if it has one. Each old version is converted in the same way as a current row.
pub(super) async fn rewrite(
    ddl: &DdlContext,
    old: &Collection,
    new: &Collection,
    values: &Values,
    stop: &mut Stop,
) -> Result<()> {
    let Some(versioning) = &old.properties.versioning else {
        return Ok(());
    };
    create(ddl, &history_of(new)?).await?;
    ddl.note(Change::DropHidden(versioning.history));
    let (from, mut values) = (as_table(old, 0)?, values.clone());
    values.extend(rewrite::same(
        &from,
        (versioning.first..).take(COLUMNS.len()),
    ));
    let to = as_table(new, old.columns.len())?;
    let (catalog, all) = (ddl.catalog(), Sql::default());
    let copied = Box::pin(copy(ddl, (&from, &all), &to, &values, stop));
    let copied = placeholder::during(ddl, catalog.indexes_by_age(old.id), &to, copied).await;
    copied.map_err(|failure| {
        if failure.is_of_values() {
            failure.with_hint(
                "An old version of a row has this value. DELETE HISTORY erases such versions.",
            )
        } else {
            failure
        }
    })
}

/// Checks a table's history after the type of a key column has changed. Fails with 23505 if two row versions now have the
/// same key and overlap in time.
pub(super) async fn check_keys(ddl: &DdlContext, table: &Collection) -> Result<()> {
    let key = Sql::list(
        table
            .key
            .iter()
            .map(|at| Sql::name(&table.columns[*at].name)),
    );
    let query = sql!(
        "SELECT 1 FROM (SELECT row_end_commit > lead(row_start_commit) OVER later OR row_end > lead(row_start) OVER later AS is_wrong \
         FROM {} FOR SYSTEM_TIME ALL WINDOW later AS (PARTITION BY {} ORDER BY row_start_commit)) AS v WHERE is_wrong LIMIT 1",
        Sql::relation(&table.name),
        key
    );
    if table.properties.versioning.is_none() || ddl.first_row(&table.name, &query).await?.is_none()
    {
        return Ok(());
    }
    let message = format!(
        "two rows in the history of table \"{}\" would have the same key",
        table.name
    );
    Err(Failure::new(SqlState::UniqueViolation, message)
        .with_hint("DELETE HISTORY erases old versions."))
}

/// Writes the history rows that the current transaction has created, and returns the other `rows`. The new history rows
/// need the transaction's commit timestamp, so a table rewrite cannot copy them in a separate commit.
pub(super) async fn write_pending(
    context: &StatementContext,
    to: &Collection,
    rows: Vec<RowWrite>,
) -> Result<Vec<RowWrite>> {
    let Some(first) = to.history_columns() else {
        return Ok(rows);
    };
    let (pending, committed): (Vec<_>, Vec<_>) = rows.into_iter().partition(|write| {
        matches!(&write.action, RowAction::Insert { row, .. } if history::stamped(row, first, CommitTs(0)).is_ok_and(|own| own.is_some()))
    });
    if !pending.is_empty() {
        // The shared lock tells later schema changes that the transaction has rows in the table.
        table::share(context, to.table_id()).await?;
    }
    put_hidden(context, context.require_command()?, to.id, pending).await?;
    Ok(committed)
}

/// Runs `DROP SYSTEM VERSIONING`, which erases the table's history.
pub async fn remove(ddl: &DdlContext, table: &Collection) -> Result<()> {
    let mut changed = table.clone();
    let versioning = changed
        .properties
        .versioning
        .take()
        .ok_or_else(|| not_versioned(table))?;
    for index in ddl.catalog().indexes_by_age(table.id) {
        let mut index = Index::clone(index);
        index.properties.history = None;
        ddl.replace_index(index).await?;
    }
    ddl.note(Change::DropHidden(versioning.history));
    ddl.replace(changed).await
}

/// Sets or resets `history_retention`. Versions that had expired under the old retention stay excluded from the history.
pub(super) fn set_retention(
    ddl: &DdlContext,
    table: &mut Collection,
    written: Option<String>,
) -> Result<()> {
    let (refusal, now_us) = (
        not_versioned(table),
        ddl.worker().node.clock.time().unix_us(),
    );
    let versioning = table.properties.versioning.as_mut().ok_or(refusal)?;
    let parsed = |written: String| match text::parse(&written, &DataType::Interval)? {
        Value::Interval(span) if (1..=i128::from(now_us)).contains(&span.span_max()) => {
            Ok((written, span.span_max() as i64))
        }
        _ => {
            let message = format!(
                "{RETENTION} must be longer than 0 and must not reach back before 1970, not \"{written}\""
            );
            Err(Failure::new(SqlState::InvalidParameterValue, message))
        }
    };
    versioning.since_us = versioning.horizon_us(&ddl.worker().node.clock.wall_times(), now_us);
    versioning.retention = written.map(parsed).transpose()?;
    Ok(())
}

/// Fails if the changed definition of a system-versioned table is incompatible with system versioning.
pub(super) fn check(table: &Collection) -> Result<()> {
    if table.properties.versioning.is_none() {
        return Ok(());
    }
    let rules = [
        (
            table.is_partitioned() || table.bound().is_some(),
            "a partitioned table or a partition",
        ),
        (table.name.is_temporary(), "a temporary table"),
        (
            table.materialized.is_some() || table.is_topic() || is_array(table),
            "this kind of relation",
        ),
        (
            matches!(table.engine, Engine::Kv | Engine::Timeseries),
            "a table with the engine kv or timeseries",
        ),
        // A dump has the rows of such a table before the views and indexes that they could name (C1).
        (
            table.has_object_names(),
            "a table with a column of regclass or another OID alias type",
        ),
        (
            !table.has_primary_key(),
            "a table without a primary key, or with a changing one,",
        ),
    ];
    if let Some((_, what)) = rules.iter().find(|(is_broken, _)| *is_broken) {
        return Err(Failure::unsupported(format!("system versioning of {what}")));
    }
    match table
        .shown()
        .find(|(_, column)| column_named(&column.name).is_some())
    {
        None => Ok(()),
        Some((_, column)) => {
            let message = format!(
                "column name \"{}\" conflicts with a system column name",
                column.name
            );
            Err(Failure::new(SqlState::DuplicateColumn, message))
        }
    }
}

/// Fails with 0A000 if a rewrite would fill a column of a system-versioned table from a volatile expression. A row and its
/// copy in the history would get different values.
pub(super) fn refuse_volatile(table: &Collection, is_volatile: bool) -> Result<()> {
    if is_volatile && table.properties.versioning.is_some() {
        Err(Failure::unsupported(
            "filling a column of a system-versioned table with a volatile function or a sequence",
        )
        .with_hint(
            "Add a column without a default, fill it with UPDATE, and set its default then.",
        ))
    } else {
        Ok(())
    }
}

pub(super) fn cannot_truncate(table: &Collection) -> Failure {
    Failure::new(
        SqlState::FeatureNotSupported,
        format!("cannot truncate system-versioned table \"{}\"", table.name),
    )
    .with_hint("Use DELETE, and then DELETE HISTORY.")
}
