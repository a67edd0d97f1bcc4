//! Reads a page behind a large `OFFSET` without the rows that it skips (decision 0100).
//!
//! 1. Each core sends the sort keys and the ids of its first rows, usually from index entries alone.
//! 2. The sort keys tell which rows are in the page or tie with one of its ends.
//! 3. The plan becomes a read of these rows by their ids, which also sorts the ties.
//!
//! Both reads have the same snapshot, so an id names the same row in both (I1). If the cores have sent too few sort keys,
//! the plan stays as it is.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Int32Type, Int64Type};
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{
    Order, Output, OutputColumn, ScanReport, SetExpr, SetQuery, Source, Ties,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_dispatch::collect::unexpected;
use nodedb_planner::access::TOP_ROWS_MAX;
use nodedb_planner::plan::{Cost, SetPlan};
use nodedb_types::{Result, ShardId, threshold};

use super::compute::cost_if;
use super::read;
use crate::transaction::StatementContext;

/// Skipping fewer rows costs less than a second round of requests.
const OFFSET_MIN: u64 = 128;
/// The largest sum of `OFFSET` and `LIMIT`. A core holds up to so many sort keys before it sends them.
const END_MAX: u64 = 1 << 17;
/// Among more sort keys, another thread finds the page, so that the worker is not stalled (P5).
const KEYS_ON_WORKER_MAX: usize = 16_384;
/// A core sends so many further sort keys, and one more for each `KEYS_PER_SPARE`, to reach the end of the last ties.
const SPARE_KEYS: u64 = 32;
const KEYS_PER_SPARE: u64 = 16;

/// A row as a core describes it in the first round.
#[derive(Clone, Copy)]
struct KeyedRow<'a> {
    sort_key: &'a [u8],
    id: u32,
    shard: ShardId,
}

/// The rows of a page, and those that tie with its ends.
struct Page {
    /// Their ids, which ascend.
    ids: Arc<[u32]>,
    shards: Vec<ShardId>,
    /// The number of these rows that come before the page.
    skipped: u64,
}

/// Whether a plan skips enough rows for [`narrow`], and can find its rows again by their ids.
pub fn is_deep(plan: &SetPlan) -> bool {
    let (query, offset) = (&*plan.query, plan.offset);
    let (Some(limit @ 1..), Output::Rows(columns)) = (plan.limit, &query.output) else {
        return false;
    };
    let needs_source = |column: &OutputColumn| matches!(column, OutputColumn::Truth(_));
    offset >= threshold(OFFSET_MIN.max(limit), 1)
        && offset.saturating_add(limit) <= END_MAX
        && matches!(query.order, Order::Key(_) | Order::Index { .. })
        && query.hints.shared.is_none()
        && !query.is_observable()
        && !columns.iter().any(needs_source)
}

/// Tries to replace the query of a [deep](is_deep) plan by a read of the page's rows. If it has done so and the query has
/// `explain` set, it returns the reports of the first round.
pub async fn narrow(
    context: &StatementContext,
    statement: &Arc<Statement>,
    plan: &mut SetPlan,
) -> Result<Vec<ScanReport>> {
    let end = plan.offset + plan.limit.unwrap_or(0);
    let asked = with_spare_keys(mean_per_core(context, plan, end), end);
    let mut first = SetQuery {
        output: Output::SortKeys,
        limit: Some(asked),
        ..SetQuery::clone(&plan.query)
    };
    if let Order::Index { ties, .. } = &mut first.order {
        *ties = Ties::Any;
    }
    let (first, dispatcher) = (Arc::new(first), &context.worker.dispatcher);
    let mut charge = Charge::new(statement.account.clone());
    let (mut replies, mut reports) = (Vec::new(), Vec::new());
    // A core sends only after it has found all its rows, so reading the replies in order delays none.
    for reader in read::ask(context, statement, &first).await {
        let mut batches = Vec::new();
        let report = dispatcher.drain(reader, |frame| match frame {
            Frame::Batch(batch) => {
                let selecting = batch.num_rows() * size_of::<KeyedRow<'_>>();
                charge.add(batch.get_array_memory_size() + selecting)?;
                batches.push(batch);
                Ok(())
            }
            other => Err(unexpected(&other)),
        });
        reports.extend(report.await?.map(|report| *report));
        replies.push(batches);
    }
    let keys = replies.iter().flatten().map(RecordBatch::num_rows);
    let is_large = keys.sum::<usize>() > threshold(KEYS_ON_WORKER_MAX, 8);
    let (offset, computer) = (plan.offset, context.computer());
    let find = move || Ok(find_page(&replies, asked, offset, end));
    let Some(page) = computer.run(cost_if(is_large, Cost::Small), find).await? else {
        return Ok(Vec::new());
    };
    plan.offset = page.skipped;
    select_rows(Arc::make_mut(&mut plan.query), page);
    Ok(reports)
}

/// Finds the rows at the positions from `offset` to before `end` in the replies of the cores. Each core was asked for
/// `asked` sort keys. Returns `None` if these were too few.
fn find_page(replies: &[Vec<RecordBatch>], asked: u64, offset: u64, end: u64) -> Option<Page> {
    let (mut rows, mut bound) = (Vec::<KeyedRow<'_>>::new(), None::<&[u8]>);
    for batches in replies {
        let before = rows.len();
        for batch in batches {
            let keys = batch.column(0).as_binary::<i32>();
            let ids = batch.column(1).as_primitive::<Int64Type>();
            let shards = batch.column(2).as_primitive::<Int32Type>();
            rows.extend((0..batch.num_rows()).map(|at| KeyedRow {
                sort_key: keys.value(at),
                id: ids.value(at) as u32,
                shard: ShardId(shards.value(at) as u16),
            }));
        }
        if (rows.len() - before) as u64 == asked {
            let last = rows.last().map(|row| row.sort_key);
            bound = bound.into_iter().chain(last).min();
        }
    }
    let skipped = keep_page(&mut rows, bound, offset as usize, end as usize)? as u64;
    let mut ids = Vec::from_iter(rows.iter().map(|row| row.id));
    ids.sort_unstable();
    debug_assert!(ids.is_sorted_by(|a, b| a < b), "a row is sent once");
    let mut shards = Vec::from_iter(rows.iter().map(|row| row.shard));
    shards.sort_unstable();
    shards.dedup();
    Some(Page {
        ids: ids.into(),
        shards,
        skipped,
    })
}

/// The number of a query's first `end` rows that one core is expected to have at most.
pub(super) fn mean_per_core(context: &StatementContext, plan: &SetPlan, end: u64) -> u64 {
    let (table, config) = (&plan.collection, &context.worker.node.config);
    let is_hashed = table.has_primary_key() && table.shard_columns().is_empty();
    if is_hashed && plan.query.shards().is_none() {
        (end * u64::from(config.shards.div_ceil(config.cores))).div_ceil(u64::from(config.shards))
    } else {
        end
    }
}

/// Adds a margin to `mean`, the number of the first `end` rows that a core is expected to have.
fn with_spare_keys(mean: u64, end: u64) -> u64 {
    // The square root of the mean is at least one standard deviation.
    let keys = end.min(mean + 3 * mean.isqrt()) + threshold(SPARE_KEYS, 1) + mean / KEYS_PER_SPARE;
    // Above this limit a core may sort all its rows in memory, which the query in one round would not.
    if end <= TOP_ROWS_MAX {
        keys.min(TOP_ROWS_MAX)
    } else {
        keys
    }
}

/// Keeps the rows at the positions from `offset` to before `end`, and those that tie with them. Returns how many of the
/// kept rows come before `offset`.
///
/// `rows` may lack rows whose sort key is `bound` or greater. Returns `None` if one of these could have to be kept.
fn keep_page(
    rows: &mut Vec<KeyedRow<'_>>,
    bound: Option<&[u8]>,
    offset: usize,
    end: usize,
) -> Option<usize> {
    if let Some(bound) = bound {
        rows.retain(|row| row.sort_key < bound);
        if rows.len() < end {
            return None;
        }
    }
    let end = end.min(rows.len());
    if end <= offset {
        rows.clear();
        return Some(0);
    }
    let (_, last, _) = rows.select_nth_unstable_by_key(end - 1, |row| row.sort_key);
    let last = last.sort_key;
    let (_, first, _) = rows[..end].select_nth_unstable_by_key(offset, |row| row.sort_key);
    let first = first.sort_key;
    let before = rows.iter().filter(|row| row.sort_key < first).count();
    rows.retain(|row| (first..=last).contains(&row.sort_key));
    Some(offset - before)
}

/// Replaces the conditions and the limit of a query by a list of rows that are known to meet the conditions.
fn select_rows(query: &mut SetQuery, page: Page) {
    query.sources = vec![Source::RowIds(page.ids)];
    query.set = SetExpr::Source(0);
    // With a limit a core could scan the index for these rows.
    query.limit = None;
    query.hints.shards = Some(page.shards);
    if let Order::Index { within, .. } = &mut query.order {
        *within = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kept sort keys and the number to skip, for rows with one byte each.
    fn page(keys: &[u8], bound: Option<u8>, offset: usize, end: usize) -> Option<(Vec<u8>, usize)> {
        let mut rows = Vec::from_iter(keys.chunks(1).map(|sort_key| KeyedRow {
            sort_key,
            id: 1,
            shard: ShardId(0),
        }));
        let bound = bound.as_ref().map(std::slice::from_ref);
        let skipped = keep_page(&mut rows, bound, offset, end)?;
        let mut kept = Vec::from_iter(rows.iter().map(|row| row.sort_key[0]));
        kept.sort_unstable();
        Some((kept, skipped))
    }

    #[test]
    fn a_page_has_the_ties_of_its_ends() {
        let keys = [1, 2, 4, 5, 2, 2, 3, 4, 6];
        assert_eq!(page(&keys, None, 2, 6), Some((vec![2, 2, 2, 3, 4, 4], 1)));
        assert_eq!(page(&keys, None, 4, 5), Some((vec![3], 0)));
        assert_eq!(page(&keys, None, 8, 20), Some((vec![6], 0)));
        assert_eq!(page(&keys, None, 9, 20), Some((Vec::new(), 0)));
    }

    #[test]
    fn spare_keys_do_not_turn_a_top_k_into_a_full_sort() {
        assert_eq!(with_spare_keys(4020, 4020), TOP_ROWS_MAX);
        assert!((2010..4020).contains(&with_spare_keys(2010, 4020)));
        assert!(with_spare_keys(5000, 5000) > 5000);
    }

    #[test]
    fn a_page_must_end_below_the_bound() {
        let keys = [1, 2, 4, 5, 2, 2, 3, 4, 6];
        assert_eq!(page(&keys, Some(5), 6, 7), Some((vec![4, 4], 1)));
        assert_eq!(page(&keys, Some(5), 6, 8), None);
        assert_eq!(page(&keys, Some(4), 4, 6), None);
    }
}
