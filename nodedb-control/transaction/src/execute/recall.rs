//! Gives a nearest-neighbour search the effort that the session's settings ask for.
//!
//! For `vector_recall` the effort comes from samples ([`crate::node::recall`]). A sample is one more round of a real
//! query before its own. It belongs to the statement, so it has the same snapshot, row policies, time limit and memory
//! account. Only numbers are kept of it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::vector::{RecallSample, Search};
use nodedb_bridge::plan::{Order, SetQuery, Source};
use nodedb_bridge::request::{Op, Statement};
use nodedb_query::settings::accuracy::Accuracy;
use nodedb_types::limits::VECTOR_WALK_ROWS_MAX;
use nodedb_types::{IndexId, Result};

use crate::node::recall::Kind;
use crate::transaction::StatementContext;

/// Sets how much effort a nearest-neighbour query spends on searching the vector index `index`, and returns the updated
/// query. The effort follows from the session's settings.
pub(super) async fn with_effort(
    context: &StatementContext,
    statement: &Arc<Statement>,
    index: IndexId,
    query: Arc<SetQuery>,
) -> Arc<SetQuery> {
    let Some(k @ 1..=VECTOR_WALK_ROWS_MAX) = query.limit else {
        return query;
    };
    let target = match context.reading.accuracy {
        Accuracy::Ef(ef) => return with_search(query, Search::with_ef(ef)),
        Accuracy::Recall(target) if target >= 1.0 => return query,
        Accuracy::Recall(target) => target,
    };
    let recalls = &context.worker.node.sessions.recalls;
    let kind = Kind::new(index, k, filter_shape(&query));
    if recalls.is_sample_due(kind) {
        // If the sample fails, so will the query, and that reports the error.
        if let Ok(sample) = sample(context, statement, &query).await {
            recalls.record(kind, k, sample);
        }
    }
    with_search(query, recalls.search(kind, k, target))
}

fn with_search(mut query: Arc<SetQuery>, search: Search) -> Arc<SetQuery> {
    if let Order::Rank(spec) = &mut Arc::make_mut(&mut query).order
        && let IndexRank::Vector(rank) = &mut spec.rank
    {
        rank.search = search;
    }
    query
}

/// A hash of the indexes and columns that the conditions read. Conditions on one column may be correlated with the
/// vectors while those on another are not, so they are measured apart.
fn filter_shape(query: &SetQuery) -> u64 {
    let mut hasher = DefaultHasher::new();
    for source in &query.sources {
        std::mem::discriminant(source).hash(&mut hasher);
        match source {
            Source::Index { index, .. } => index.0.hash(&mut hasher),
            Source::Expression(expression) => {
                for input in expression.inputs() {
                    input.column.hash(&mut hasher);
                }
            }
            Source::Keys(_) | Source::KeyList(_) | Source::RowIds(_) => {}
        }
    }
    hasher.finish()
}

async fn sample(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &Arc<SetQuery>,
) -> Result<RecallSample> {
    let mut query = with_search(query.clone(), Search::Sample);
    Arc::make_mut(&mut query).explain = true;
    let dispatcher = &context.worker.dispatcher;
    let readers = dispatcher.send_to_owners(query.shards(), statement, || Op::Query(query.clone()));
    let mut all = RecallSample::default();
    // The replies have no rows, so reading them in order blocks no core.
    for reader in readers.await {
        let report = dispatcher.drain(reader, |_| Ok(())).await?;
        all.merge(report.and_then(|report| report.sample).unwrap_or_default());
    }
    Ok(all)
}
