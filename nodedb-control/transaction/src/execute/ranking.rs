//! Completes a ranked set query with what is known only at run time, and sends it.
//!
//! A vector search gets its effort ([`super::recall`]). A text search gets the BM25 statistics of all shards, so that
//! scores do not depend on where rows are stored. Counting them first would take a second round, which is avoided in
//! two cases:
//!
//! * A core that has the whole table counts them itself.
//! * If the worker can predict them ([`crate::node::text_statistics`]), it sends the ranking together with the request
//!   to count. The ranking is used only if the counts equal the prediction.

use std::sync::Arc;

use nodedb_bridge::op::{IndexRank, text};
use nodedb_bridge::plan::{Order, RankSpec, SetExpr, SetQuery, TextStatistics};
use nodedb_bridge::request::{Op, Statement};
use nodedb_types::{CollectionId, IndexId, Result, ShardId};

use super::recall;
use crate::node::text_statistics::Search;
use crate::transaction::StatementContext;
use nodedb_dispatch::collect::Gathered;

/// Completes a query and passes it to `send`, whose result it returns. It may drop a result and call `send` again.
pub(super) async fn send_completed<T>(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &Arc<SetQuery>,
    send: impl AsyncFn(&StatementContext, &Arc<Statement>, &Arc<SetQuery>) -> T,
) -> Result<T> {
    let statement = &*context.reading_of(statement, query.collection);
    let completed = match &query.order {
        Order::Rank(RankSpec {
            index: Some(index),
            rank: IndexRank::Vector(_),
        }) => {
            Box::pin(recall::with_effort(
                context,
                statement,
                *index,
                query.clone(),
            ))
            .await
        }
        Order::Rank(RankSpec {
            index: Some(index),
            rank: IndexRank::Text(rank),
        }) if rank.statistics.is_none() => {
            note_counted(context, query.collection, rank);
            if let Some(partitions) = &rank.partitions {
                with_statistics(
                    query,
                    Box::pin(of_partitions(context, statement, rank, partitions)).await?,
                )
            } else if context.worker.dispatcher.cores() == 1
                || only_shard(context, query.collection).is_some()
            {
                query.clone()
            } else {
                let counting =
                    Box::pin(count(context, statement, query.collection, *index, rank)).await;
                // Under a row policy, one user's statistics must not affect the work of another.
                let search =
                    (rank.of.is_none() && !query.explain).then(|| Search::new(*index, &rank.query));
                let (recent, mut early) = (&context.worker.text_statistics, None);
                let predicted = search.and_then(|search| recent.predict(search));
                if let Some(predicted) = &predicted {
                    early = Some(
                        send(
                            context,
                            statement,
                            &with_statistics(query, predicted.clone()),
                        )
                        .await,
                    );
                }
                let counted = Arc::new(counting.statistics().await?);
                search.inspect(|search| recent.record(*search, &counted));
                match early.filter(|_| predicted.as_ref() == Some(&counted)) {
                    Some(replies) => return Ok(replies),
                    None => with_statistics(query, counted),
                }
            }
        }
        _ => query.clone(),
    };
    Ok(send(context, statement, &completed).await)
}

/// Adds the rows that BM25 statistics count to the read set of a serializable transaction. Every score depends on them.
fn note_counted(context: &StatementContext, table: CollectionId, rank: &text::Rank) {
    if let Some(reads) = context.reads() {
        reads.note_set(&match &rank.of {
            Some(counted) => counted.0.clone(),
            None => Arc::new(SetQuery::count(table, Vec::new(), SetExpr::All)),
        });
    }
}

fn with_statistics(query: &SetQuery, statistics: Arc<TextStatistics>) -> Arc<SetQuery> {
    let mut query = query.clone();
    if let Order::Rank(spec) = &mut query.order
        && let IndexRank::Text(rank) = &mut spec.rank
    {
        rank.statistics = Some(statistics);
    }
    Arc::new(query)
}

/// Returns the statistics of all partitions together. The first ranking of a statement counts them.
async fn of_partitions(
    context: &StatementContext,
    statement: &Arc<Statement>,
    rank: &text::Rank,
    partitions: &text::PartitionStatistics,
) -> Result<Arc<TextStatistics>> {
    if let Some(total) = partitions.total.get() {
        return Ok(total.clone());
    }
    let mut total = TextStatistics::default();
    for (table, index, of) in &partitions.parts {
        let rank = text::Rank {
            of: of.clone(),
            ..rank.clone()
        };
        note_counted(context, *table, &rank);
        let counting = count(context, statement, *table, *index, &rank).await;
        total.merge(&counting.statistics().await?);
    }
    Ok(partitions.total.get_or_init(|| Arc::new(total)).clone())
}

/// Returns the shard of a table with `shards = 1`.
fn only_shard(context: &StatementContext, table: CollectionId) -> Option<ShardId> {
    let (catalog, config) = (context.worker.catalog.load(), &context.worker.node.config);
    catalog
        .collection_by_id(table)?
        .only_shard(config.key_seed, config.shards)
}

/// Asks the cores of one table for its BM25 statistics.
async fn count(
    context: &StatementContext,
    statement: &Arc<Statement>,
    collection: CollectionId,
    index: IndexId,
    rank: &text::Rank,
) -> Gathered {
    let dispatcher = &context.worker.dispatcher;
    let op = || Op::RankStatistics {
        collection,
        index,
        rank: IndexRank::Text(rank.clone()),
    };
    match only_shard(context, collection) {
        Some(shard) => Gathered::new(vec![dispatcher.send_to(shard, statement, op()).await]),
        None => dispatcher.gather(statement, |_| op()).await,
    }
}
