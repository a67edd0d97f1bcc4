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
use nodedb_types::datetime::TimeZone;
use nodedb_types::partition::{Bound, Limit};
use nodedb_types::view::Materialized;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Result, SqlState, Value, budget, key, text,
};

use super::partition::aging;
use super::timeseries;
use crate::change::DdlContext;
use crate::consumer::{self, Start};
use crate::object;
use crate::stop::Stop;

const OPTION: &str = "incremental";
/// Buckets freeze this much before retention may delete from them. It covers the time until a refresh has its snapshot.
const FREEZE_MARGIN_US: i64 = 1_000_000;

/// Records which query computed an incremental view's rows, and how retention in the source table has affected them.
/// The consumer that updates the view stores this together with its position in the event stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct State {
    /// A fingerprint of the query that computed the incremental view's stored rows. Comparing it with [`Analysis::meaning`]
    /// shows whether the query has changed since. The special values [`State::UNPOPULATED`] and [`State::OUTDATED`] mean
    /// that the view has no data, or must be recomputed.
    pub meaning: i64,
    /// Retention may have deleted rows older than this time from the incremental view's source table. The time is in
    /// microseconds. It does not decrease if the retention period is extended, because deleted rows do not come back.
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
    const DELETED_BEFORE_OFFSET: usize = 1;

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

    /// Returns the time, in microseconds, before which retention may have deleted source rows of the incremental view. The
    /// view's time buckets that begin earlier are frozen: they are no longer updated. `None` if no bucket is frozen. Call
    /// it after, or just before, taking the MVCC snapshot at which the source is read.
    pub fn frozen_before_us(&self, worker: &Worker, state: State) -> Result<Option<i64>> {
        let Some(bucket) = &self.bucket else {
            return Ok(None);
        };
        let expired = expired_before_us(worker, &self.query.sources[bucket.source])?;
        let before = state.deleted_before_us.max(expired);
        Ok(Some(before).filter(|before| *before > i64::MIN))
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
    let raise = Edit::Raise {
        offset: State::DELETED_BEFORE_OFFSET,
        to: before_us,
    };
    ddl.write(CONSUMERS, vec![raise.of(id)?]).await.map(drop)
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

/// Saves a time series' old retention cutoff in its incremental views when the table's options change. The table must be
/// locked. Time buckets before the cutoff stay frozen (no longer updated), because the views may have missed rows that
/// retention deleted.
///
/// Fails with 2BP01 if the time column changes while a view has frozen buckets.
pub(super) async fn keep_frozen(
    ddl: &DdlContext,
    old: &Collection,
    new: &Collection,
) -> Result<()> {
    let has_same_time = timeseries::time_column(old) == timeseries::time_column(new);
    if has_same_time && timeseries::retention(old)? == timeseries::retention(new)? {
        return Ok(());
    }
    let (catalog, expired_us) = (ddl.catalog(), expired_before_us(ddl.worker(), old)?);
    for view in catalog.all_collections() {
        let reads_it = |own: &Arc<Materialized>| {
            own.is_populated && own.reads.iter().any(|(name, _)| *name == old.name)
        };
        let is_reader = view.materialized.as_ref().is_some_and(reads_it);
        let Some(id) = view.consumer().filter(|_| is_reader) else {
            continue;
        };
        // A view that is stopped may have buckets of this table too.
        if let Ok(Analysis { query, bucket, .. }) = Analysis::of(ddl.worker(), &catalog, view)
            && bucket.is_none_or(|bucket| query.sources[bucket.source].id != old.id)
        {
            continue;
        }
        freeze(ddl, id, expired_us).await?;
        if !has_same_time && state(ddl, id).await?.deleted_before_us > i64::MIN {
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
fn expired_before_us(worker: &Worker, table: &Collection) -> Result<i64> {
    let Some(retention) = timeseries::retention(table)? else {
        return Ok(i64::MIN);
    };
    let now = (worker.node.clock).settled_after_us(retention.span(), FREEZE_MARGIN_US);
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
            .and_then(|analysis| analysis.frozen_before_us(ddl.worker(), state))
            .is_ok_and(|before_us| before_us.is_some());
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
    let state = state(ddl, id).await?;
    let analysis = Analysis::of(ddl.worker(), &ddl.catalog(), old)?;
    let before_us = analysis.frozen_before_us(ddl.worker(), state)?;
    Ok(before_us.map(|_| analysis.frozen(old, before_us)))
}
