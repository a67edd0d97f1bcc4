//! Incremental views: materialized views that a consumer keeps up to date (`nodedb-event/services/src/view/`).
//!
//! `CREATE` and `REFRESH` fill the view as usual, and put its consumer before the snapshot that they read. The consumer may
//! so meet changes that the view already has. That is harmless, because it computes rows again and adds no differences.

use std::sync::Arc;

use nodedb_expr::catalog::SessionInfo;
use nodedb_query::BindContext;
use nodedb_query::{Bucket, Incremental};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::catalog::stream_history::ANY_STREAM;
use nodedb_transaction::catalog::system::CONSUMERS;
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist;
use nodedb_transaction::persist::consumer::{Edit, Row};
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::arrow_map::value_at;
use nodedb_types::datetime::TimeZone;
use nodedb_types::partition::{Bound, Limit};
use nodedb_types::view::Materialized;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Result, RoleId, SqlState, Value, budget, key, text,
};

use super::partition::aging;
use super::timeseries;
use crate::change::DdlContext;
use crate::consumer::{self, Start};
use crate::object;
use crate::stop::Stop;

/// The offsets of time zones are multiples of a quarter of an hour, and are less than a week.
const ZONE_STEP_US: i64 = 15 * 60 * 1_000_000;
const ZONE_STEPS_MAX: i64 = 7 * 24 * 4;

const OPTION: &str = "incremental";

/// Records which query computed an incremental view's rows, and how retention in the source table has affected them.
/// The consumer that updates the view stores this together with its position in the event stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct State {
    /// A fingerprint of the query that computed the incremental view's stored rows. Comparing it with [`Analysis::meaning`]
    /// shows whether the query has changed since. The special values [`State::UNPOPULATED`] and [`State::OUTDATED`] mean
    /// that the view has no data, or must be recomputed.
    pub meaning: i64,
    /// The buckets that begin before this time are frozen: the view no longer updates them, and retention may delete their
    /// rows. The time is in microseconds. It does not decrease if the retention period is extended, because deleted rows do not come back.
    pub deleted_before_us: i64,
    /// The number of changes in the source table that the incremental view ignored because they came too late. The view
    /// stops updating a time bucket once the bucket is older than the source table's retention period.
    pub dropped: i64,
}

impl State {
    /// A special value for the query fingerprint `State::meaning`: the incremental view has no data and is not being
    /// updated.
    pub const UNPOPULATED: i64 = -1;
    /// A special value for the query fingerprint `State::meaning`: all rows of the incremental view must be recomputed.
    pub const OUTDATED: i64 = -2;
    /// The place of `meaning` among the offsets of a position.
    const MEANING_OFFSET: usize = 0;
    /// The place of `deleted_before_us` among the offsets of a position.
    const DELETED_BEFORE_OFFSET: usize = nodedb_transaction::node::consumers::FROZEN_OFFSET;

    pub fn of(position: &Position) -> State {
        let [meaning, deleted_before_us, dropped] =
            <[i64; 3]>::try_from(&position.offsets[..]).unwrap_or([State::OUTDATED, i64::MIN, 0]);
        State {
            meaning,
            deleted_before_us,
            dropped,
        }
    }

    /// Returns the edit of a consumer's row that makes it compute all rows again, unless the view has no data.
    pub fn outdate() -> Edit {
        Edit::Replace {
            offset: State::MEANING_OFFSET,
            to: State::OUTDATED,
            unless: State::UNPOPULATED,
        }
    }

    /// Returns the edit of a consumer's row that freezes the buckets before a time. A batch that is running then fails to
    /// commit.
    pub(super) fn freeze(before_us: i64) -> Edit {
        Edit::Raise {
            offset: State::DELETED_BEFORE_OFFSET,
            to: before_us,
        }
    }

    pub fn at(self, position: Position) -> Position {
        Position {
            offsets: vec![self.meaning, self.deleted_before_us, self.dropped],
            ..position
        }
    }
}

/// The analysed query of an incremental view. The consumer that updates the view uses it to turn changes in the source
/// tables into changes of the view's rows.
pub struct Analysis {
    pub query: Incremental,
    /// A fingerprint of the incremental view's query. If it changes, the query may give a different result for the same
    /// source rows, so the view's stored rows are out of date. It is never negative.
    pub meaning: i64,
    /// The view's time column, which holds a timestamp or a time bucket from a source time series. `None` if the view has
    /// no such column.
    pub bucket: Option<Bucket>,
}

impl Analysis {
    /// Binds and analyses the query of an incremental view, as the view's owner and in UTC. Fails with 0A000 if the query
    /// cannot be maintained incrementally, for example because its result depends on the time zone.
    pub fn of(worker: &Worker, catalog: &Arc<Snapshot>, view: &Collection) -> Result<Analysis> {
        let query = bind(worker, catalog, view, 0)?;
        if bind(worker, catalog, view, 3600)?.digest != query.digest {
            let what = "an expression that depends on the time zone in an incremental view";
            let hint = "Name the time zone, or use time_bucket.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
        let owner = catalog.role_by_id(view.access.owner);
        let name = owner.iter().flat_map(|owner| owner.name.bytes());
        let meaning = name.fold(query.digest, |hash, byte| {
            hash.wrapping_mul(257) ^ u64::from(byte)
        });
        let source = |bucket: &Bucket| &query.sources[bucket.source];
        let of_time = query.buckets.iter();
        let of_time = of_time.filter(|b| time_column(source(b)) == Some(b.source_column));
        let bucket =
            of_time.min_by_key(|b| !matches!(timeseries::retention(source(b)), Ok(Some(_))));
        Ok(Analysis {
            meaning: meaning as i64 & i64::MAX,
            bucket: bucket.cloned(),
            query,
        })
    }

    /// Returns the time, in microseconds, before which the view's buckets are frozen. `None` if no bucket is frozen.
    pub fn frozen_before_us(&self, state: State) -> Option<i64> {
        Some(state.deleted_before_us).filter(|us| *us > i64::MIN && self.bucket.is_some())
    }

    /// Returns the start of the bucket that has a time. It is `i64::MIN` if there is no such bucket.
    pub(super) fn bucket_start_us(&self, worker: &Worker, time_us: i64) -> i64 {
        let start_us = self.bucket_of(worker, time_us);
        start_us.unwrap_or(i64::MIN).min(time_us)
    }

    /// Returns the value of the view's time column for a time of the source. It may be a local time.
    fn bucket_of(&self, worker: &Worker, time_us: i64) -> Option<i64> {
        let bucket = self.bucket.as_ref().filter(|_| time_us > i64::MIN)?;
        let column = &self.query.sources[bucket.source].columns[bucket.source_column];
        let time = aging::value_of(time_us, column.data_type);
        let environment = worker.environment(&Arc::new(SessionInfo::new(RoleId::OWNER)));
        aging::time_of(&bucket.start_of(&time, &environment).ok()?)
    }

    /// Returns a time before which all source rows are in the buckets before `bucket_us`. It is earlier than `bucket_us`
    /// if the buckets are in a time zone east of UTC.
    pub(super) fn rows_before_us(&self, worker: &Worker, bucket_us: i64) -> i64 {
        let has_later_rows = |time_us: &i64| {
            let last = self.bucket_of(worker, time_us.saturating_sub(1));
            last.is_some_and(|own| own >= bucket_us)
        };
        let times = (0..ZONE_STEPS_MAX).map(|step| bucket_us.saturating_sub(step * ZONE_STEP_US));
        let mut times = times.skip_while(has_later_rows);
        times.next().unwrap_or(i64::MIN)
    }

    /// Returns the time before which whole buckets are older than the retention of their source. A change that commits from
    /// now on is too late for them. It is `i64::MIN` without a retention.
    pub fn expired_before_us(&self, worker: &Worker) -> Result<i64> {
        let Some(bucket) = &self.bucket else {
            return Ok(i64::MIN);
        };
        let expired_us = expired_before_us(worker, &self.query.sources[bucket.source])?;
        Ok(self.bucket_start_us(worker, expired_us))
    }

    /// Builds a SQL condition that is true for the incremental view's rows whose time is before `before_us`. Such rows are
    /// frozen: they are no longer updated. The condition is never NULL. It is `false` if `before_us` is `None` or the view
    /// has no time column.
    pub fn frozen(&self, view: &Collection, before_us: Option<i64>) -> Sql {
        let (Some(bucket), Some(before_us)) = (&self.bucket, before_us) else {
            return sql!("false");
        };
        let column = &view.columns[bucket.column];
        let (value, data_type) = match column.data_type.unrounded() {
            DataType::TimestampTz => (Value::TimestampTz(before_us), DataType::TimestampTz),
            _ => (Value::Timestamp(before_us), DataType::Timestamp),
        };
        let mut literal = String::new();
        text::format(&value, &mut literal);
        let (name, literal) = (Sql::name(&column.name), Sql::string(&literal));
        sql!(
            "({} < {}::{}) IS TRUE",
            name,
            literal,
            Sql::data_type(&data_type)
        )
    }
}

/// The column by which the rows of a table expire.
fn time_column(table: &Collection) -> Option<usize> {
    aging::time_key(table).or_else(|| timeseries::time_column(table))
}

/// The upper bound of a partition of `table` in microseconds, if all its rows are older than the table's retention.
pub(crate) fn expired_end_us(
    worker: &Worker,
    table: &Collection,
    partition: &Collection,
) -> Result<Option<i64>> {
    let (Some(time), Some(Bound::Range(_, end))) = (time_column(table), partition.bound()) else {
        return Ok(None);
    };
    let [Limit::Value(end)] = &end[..] else {
        return Ok(None);
    };
    let (end, _) = key::decode(end, &table.columns[time].data_type)?;
    let expired_us = expired_before_us(worker, table)?;
    Ok(aging::time_of(&end).filter(|end_us| *end_us <= expired_us))
}

fn bind(
    worker: &Worker,
    catalog: &Arc<Snapshot>,
    view: &Collection,
    zone_seconds: i32,
) -> Result<Incremental> {
    let mut session = SessionInfo::new(view.access.owner);
    session.inputs.style = text::Style::in_zone(TimeZone::of_offset(zone_seconds));
    let context = BindContext {
        catalog: Arc::new(SessionCatalog {
            snapshot: catalog.clone(),
            settings: Vec::new(),
            sessions: worker.node.sessions.clone(),
            files: None,
            who: Arc::new(catalog.authority(view.access.owner)),
        }),
        session: &session,
        text: "",
    };
    let query = view.defining_view().map(Arc::new);
    let query = query.ok_or_else(|| Failure::internal("an incremental view without a query"))?;
    budget::scope(|| Incremental::of(&query, &context))
}

/// Whether the options of `CREATE MATERIALIZED VIEW` ask for an incremental view.
pub(super) fn is_wanted(options: &[(String, String)]) -> Result<bool> {
    let mut is_wanted = false;
    for (name, value) in options {
        // Storage parameters such as `fillfactor` cannot change a result (Q1).
        if super::property::is_of_tables(name) || name == crate::lake::iceberg::option::OPTION {
            continue;
        }
        if name != OPTION {
            let what = format!("the option \"{name}\" of a materialized view");
            return Err(Failure::unsupported(what));
        }
        let value = text::parse(value, &DataType::Bool).map_err(|_| {
            let message = format!("invalid value for boolean option \"{name}\": {value}");
            Failure::new(SqlState::InvalidParameterValue, message)
        });
        is_wanted = value? == Value::Bool(true);
    }
    Ok(is_wanted)
}

/// Whether the transaction may have written one of the tables in `reads`, which a view reads. Call it before the current
/// statement locks these tables.
pub(super) fn may_have_written(
    ddl: &DdlContext,
    reads: &[(nodedb_types::RelationName, usize)],
) -> bool {
    let catalog = ddl.catalog();
    let tables = reads
        .iter()
        .filter_map(|(name, _)| catalog.collection(name));
    let mut written = tables.flat_map(|table| catalog.tree_of(table.id));
    written.any(|id| ddl.command.transaction.has_table_lock(id, false))
}

/// Creates the consumer that maintains a new incremental view, and returns its id. It locks the source tables, so the role
/// needs the `TRIGGER` privilege on them.
///
/// `is_restored` is true when the view is loaded from a dump. The view is then created even if it can no longer be
/// maintained because a function or table has changed. Its consumer reports the cause (C1).
pub(super) async fn create_consumer(
    ddl: &DdlContext,
    view: &Collection,
    is_restored: bool,
    stop: &mut Stop,
) -> Result<CollectionId> {
    let catalog = ddl.catalog();
    let sources = match Analysis::of(ddl.worker(), &catalog, view) {
        Err(failure) if is_restored && failure.code() == SqlState::FeatureNotSupported => {
            let reads = view.materialized.iter().flat_map(|own| &own.reads);
            let tables = reads.map(|(name, _)| catalog.collection(name).cloned());
            let tables: Option<Vec<_>> = tables.collect();
            tables.filter(|all| !all.is_empty()).ok_or(failure)?
        }
        analysis => analysis?.query.sources,
    };
    for source in &sources {
        let allowed = source.access.allows(ObjectKind::Table, &ddl.who());
        if !allowed.has(Privilege::Trigger) {
            let hint =
                "An incremental view needs the privilege TRIGGER on the tables that it reads.";
            return Err(nodedb_expr::name::denied("table", &source.name).with_hint(hint));
        }
    }
    let id = object::new_id(ddl, stop).await?;
    let tables: Vec<CollectionId> = sources.iter().map(|source| source.id).collect();
    consumer::create(ddl, id, &tables, Start::Now, stop).await?;
    Ok(id)
}

/// Raises [`State::deleted_before_us`] of a consumer. A batch that is running then fails to commit.
async fn freeze(ddl: &DdlContext, id: CollectionId, before_us: i64) -> Result<()> {
    let raise = State::freeze(before_us).of(id)?;
    ddl.write(CONSUMERS, vec![raise]).await.map(drop)
}

/// Locks the row of a consumer, and reads its state as the transaction sees it.
async fn state(ddl: &DdlContext, id: CollectionId) -> Result<State> {
    freeze(ddl, id, i64::MIN).await?;
    let (statement, _snapshot) = ddl.reader().snapshot();
    let key = persist::consumer::key(id);
    let values = persist::store::get_in(ddl.worker(), &statement, CONSUMERS, &key).await?;
    let row = values.as_deref().map(Row::read).transpose()?;
    Ok(State::of(&row.unwrap_or_default().position))
}

/// Returns the incremental views that may have buckets of `table`, each with its consumer. The analysis is missing for a view
/// whose query cannot be maintained at present.
pub(super) fn aggregates_of(
    worker: &Worker,
    catalog: &Arc<Snapshot>,
    table: &Collection,
) -> Vec<(Arc<Collection>, CollectionId, Option<Analysis>)> {
    let reads_it = |own: &Arc<Materialized>| {
        own.is_populated && own.reads.iter().any(|(name, _)| *name == table.name)
    };
    let has_buckets = |own: &Analysis| {
        (own.bucket.as_ref()).is_some_and(|bucket| own.query.sources[bucket.source].id == table.id)
    };
    let aggregate = |view: &Arc<Collection>| {
        view.materialized.as_ref().filter(|own| reads_it(own))?;
        let (id, analysis) = (view.consumer()?, Analysis::of(worker, catalog, view).ok());
        (analysis.as_ref().is_none_or(has_buckets)).then(|| (view.clone(), id, analysis))
    };
    catalog.all_collections().filter_map(aggregate).collect()
}

/// Fails with 2BP01 if the time column of a locked table changes while a view can have frozen buckets of it.
pub(super) async fn check_time_column(
    ddl: &DdlContext,
    old: &Collection,
    new: &Collection,
) -> Result<()> {
    if timeseries::time_column(old) == timeseries::time_column(new) {
        return Ok(());
    }
    let has_retention = expired_before_us(ddl.worker(), old)? > i64::MIN;
    for (view, id, _) in aggregates_of(ddl.worker(), &ddl.catalog(), old) {
        if has_retention || state(ddl, id).await?.deleted_before_us > i64::MIN {
            let message = format!(
                "cannot change the time column of table \"{}\" because view \"{}\" has frozen buckets",
                old.name, view.name
            );
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_hint("Drop the view, or discard its rows with REFRESH ... WITH NO DATA."));
        }
    }
    Ok(())
}

/// The time before which retention may delete the rows of a table by now. `i64::MIN` if it deletes none.
pub(crate) fn expired_before_us(worker: &Worker, table: &Collection) -> Result<i64> {
    let Some(retention) = timeseries::retention(table)? else {
        return Ok(i64::MIN);
    };
    let now = worker.node.clock.settled_us(retention.span());
    // It fails for a retention that reaches beyond the oldest time, which deletes nothing.
    let oldest = nodedb_expr::function::add_in(&TimeZone::of_offset(0), now, retention, -1);
    Ok(oldest.unwrap_or(i64::MIN))
}

/// Moves the consumer of an incremental view to the current time, before the view is filled or emptied. It does nothing for
/// other materialized views.
///
/// Set `has_written` if the transaction may have written the view's source tables. The view is then marked for
/// recomputation, because the fill may read uncommitted row versions that are overwritten later and so produce no events.
pub(super) async fn restart(ddl: &DdlContext, view: &Collection, has_written: bool) -> Result<()> {
    let (Some(id), Some(materialized)) = (view.consumer(), &view.materialized) else {
        return Ok(());
    };
    let mut state = state(ddl, id).await?;
    state.meaning = if materialized.is_populated {
        match Analysis::of(ddl.worker(), &ddl.catalog(), view) {
            Ok(analysis) if !has_written => analysis.meaning,
            // A dump must load even if a policy has stopped the view. The consumer reports that.
            Ok(_) | Err(_) => State::OUTDATED,
        }
    } else {
        State::UNPOPULATED
    };
    // The fill computes every key or fails, but it copies frozen buckets, which may be stale.
    let has_frozen = materialized.is_populated
        && Analysis::of(ddl.worker(), &ddl.catalog(), view)
            .is_ok_and(|analysis| analysis.frozen_before_us(state).is_some());
    if !has_frozen {
        consumer::delete_letters(ddl, id).await?;
    }
    let now = Position::at(ddl.worker().node.clock.next());
    // The fill must know each partition that has rows from before the position.
    let commits = &ddl.worker().node.stream_commits;
    commits.published(ANY_STREAM, now.commit_ts).await;
    consumer::set_position(ddl, id, state.at(now)).await
}

/// Builds the SQL condition for the rows that a refresh of an incremental view keeps: those in time buckets that are no
/// longer updated. `None` if the refresh keeps no rows.
pub(super) async fn kept_by_refresh(ddl: &DdlContext, old: &Collection) -> Result<Option<Sql>> {
    let is_populated = old.materialized.as_ref().is_some_and(|m| m.is_populated);
    let Some(id) = old.consumer().filter(|_| is_populated) else {
        return Ok(None);
    };
    let mut state = state(ddl, id).await?;
    let analysis = Analysis::of(ddl.worker(), &ddl.catalog(), old)?;
    // Expired buckets stay unless the source still has rows for them, even if nothing has frozen them yet.
    let mut expired_us = analysis.expired_before_us(ddl.worker())?;
    if let Some(bucket) = &analysis.bucket
        && expired_us > state.deleted_before_us
    {
        let source = &analysis.query.sources[bucket.source];
        let column = &source.columns[bucket.source_column];
        let (time, table) = (Sql::name(&column.name), Sql::relation(&source.name));
        let oldest = sql!("SELECT pg_catalog.min({}) FROM {}", time, table);
        if let Some(row) = ddl.first_row(&source.name, &oldest).await?
            && let Some(oldest_us) =
                aging::time_of(&value_at(row.column(0), 0, &column.data_type.unrounded())?)
        {
            expired_us = expired_us.min(analysis.bucket_start_us(ddl.worker(), oldest_us));
        }
        freeze(ddl, id, expired_us).await?;
        state.deleted_before_us = state.deleted_before_us.max(expired_us);
    }
    let before_us = analysis.frozen_before_us(state);
    Ok(before_us.map(|_| analysis.frozen(old, before_us)))
}
