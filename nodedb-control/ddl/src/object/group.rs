//! `CREATE CONSUMER GROUP` and `ALTER CONSUMER GROUP`. Any role that may read a topic or a stream may create a group on it.

use std::sync::Arc;

use nodedb_sql::name::fold;
use nodedb_sql::statement::topic::{GroupAction, GroupSource, GroupStatement, Start};
use nodedb_transaction::catalog::group::{Group, Position, Source};
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::stream;
use nodedb_transaction::catalog::system::GROUP_POSITIONS;
use nodedb_transaction::catalog::topic::Topic;
use nodedb_transaction::execute::topic;
use nodedb_transaction::persist::store;
use nodedb_types::access::Access;
use nodedb_types::{Failure, RelationName, Result, SqlState};

use super::owned;
use crate::change::{DdlContext, Outcome, dropped, exists};
use crate::locks;
use crate::stop::Stop;

pub async fn run(ddl: &DdlContext, statement: GroupStatement, stop: &mut Stop) -> Result<Outcome> {
    let name = Group::key(&fold(&statement.name)?);
    match statement.action {
        GroupAction::Create {
            if_not_exists,
            source,
            start,
        } => match create(ddl, name, &source, start, stop).await {
            Err(failure) if failure.code() == SqlState::DuplicateObject => {
                return exists(failure, if_not_exists);
            }
            created => created?,
        },
        GroupAction::Reset { start, partition } => {
            if let Object::Group(group) = owned::require_own(ddl, Kind::Group, &name, stop).await? {
                let rows = positions(ddl, group.source, start, partition)
                    .await?
                    .into_iter();
                let rows = rows.map(|(at, position)| {
                    store::row_replace(GROUP_POSITIONS, &position.row(group.id, at))
                });
                stop.unless(ddl.write(GROUP_POSITIONS, rows.collect::<Result<_>>()?))
                    .await??;
            }
        }
        GroupAction::Owner(to) => owned::change_owner(ddl, Kind::Group, &name, &to, stop).await?,
    }
    Ok(Outcome::Done)
}

/// Resolves the topic or change stream that a consumer group reads, and locks it so that it cannot be dropped. The role
/// must be allowed to read it.
pub(super) async fn lock_source(
    ddl: &DdlContext,
    source: &GroupSource,
    stop: &mut Stop,
) -> Result<Source> {
    let (catalog, who) = (ddl.catalog(), ddl.who());
    let (source, table) = match source {
        GroupSource::Topic(written) => {
            let table = catalog.require(&catalog.relation(written)?)?;
            Topic::require(table)?;
            topic::may_read(&catalog, &who, table)?;
            (Source::Topic(table.id), table.id)
        }
        GroupSource::Stream(written) => {
            let first = stream::readable(&catalog, &who, &fold(written)?)?.remove(0);
            ddl.share(locks::stream_name(&fold(written)?), stop).await?;
            (Source::Stream(first.stream.id), first.table.id)
        }
    };
    ddl.share(table, stop).await?;
    let now = ddl.catalog();
    if now.collection_by_id(table).is_some() && source.is_of(&now, table) {
        Ok(source)
    } else {
        Err(ddl.outdated())
    }
}

async fn create(
    ddl: &DdlContext,
    name: RelationName,
    source: &GroupSource,
    start: Start,
    stop: &mut Stop,
) -> Result<()> {
    let (source, who) = (lock_source(ddl, source, stop).await?, ddl.who());
    let id = owned::reserve(ddl, (Kind::Group, &name), who.role, stop).await?;
    let rows = positions(ddl, source, start, None).await?.into_iter();
    let rows = rows.map(|(at, position)| store::row_write(GROUP_POSITIONS, &position.row(id, at)));
    ddl.write(GROUP_POSITIONS, rows.collect::<Result<_>>()?)
        .await?;
    let group = Group {
        id,
        name,
        source,
        access: Access::of(who.role),
    };
    super::insert(ddl, Object::Group(Arc::new(group))).await
}

/// Where `start` is in one partition, or in all of them.
async fn positions(
    ddl: &DdlContext,
    source: Source,
    start: Start,
    only: Option<u64>,
) -> Result<Vec<(u16, Position)>> {
    let ranges = match source {
        Source::Topic(id) => {
            let table = ddl
                .catalog()
                .collection_by_id(id)
                .cloned()
                .ok_or_else(dropped)?;
            let (statement, _snapshot) = ddl.reader().snapshot();
            let all = topic::partitions_at(ddl.worker(), &statement, &table).await?;
            all.iter()
                .map(|partition| partition.first..=partition.next)
                .collect()
        }
        Source::Stream(_) => {
            let until_now = 0..=ddl.worker().node.clock.now().0 as i64 + 1;
            vec![until_now]
        }
    };
    let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
    if let Some(partition) = only.filter(|partition| *partition >= ranges.len() as u64) {
        return Err(invalid(format!("partition {partition} does not exist")));
    }
    let chosen = (0u16..)
        .zip(ranges)
        .filter(|(at, _)| only.is_none_or(|only| only == u64::from(*at)));
    chosen
        .map(|(at, range)| {
            let next = match start {
                Start::Beginning => *range.start(),
                Start::End => *range.end(),
                // A position that retention has passed is kept as it is, so that a dump can restore it.
                Start::At(next) if next as i64 <= *range.end() => next as i64,
                Start::At(next) => {
                    return Err(invalid(format!(
                        "position {next} is after the end of partition {at}"
                    )));
                }
            };
            Ok((at, Position::at(next)))
        })
        .collect()
}
