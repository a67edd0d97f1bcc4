//! Reads a table under a policy that the cores cannot test (S1).
//!
//! Replies are filtered as they arrive, in chunks that each have limits of their own. Only the visible rows are kept and
//! counted. So hidden rows cost time, but do not decide whether the executor gives up.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::UInt32Array;
use arrow::compute::take;
use nodedb_bridge::plan::{Direction, Order, SetQuery, Source};
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_expr::expr::{Expr, eval};
use nodedb_planner::plan::small::{Read, Subplan};
use nodedb_planner::small::{Fetch, Request};
use nodedb_types::{Failure, threshold};

use super::progress::certain_rows;
use super::rows::{Rows, Scope};
use super::{Abort, BYTES_MAX, Outcome, Run, is_final};

/// The fewest and the most rows that are tested together.
const CHUNK_MIN: usize = 8;
const CHUNK_MAX: usize = 256;
/// The factor by which the limit of a request exceeds the goal, and grows if too few rows are visible.
const GROWTH: usize = 4;

/// Collects the visible rows of one request.
pub(super) struct PolicyRead<'a> {
    pub run: &'a Run<'a>,
    pub read: &'a Read,
    pub policy: &'a Subplan,
    pub scope: Scope<'a>,
    pub rows_max: usize,
}

#[derive(Default)]
struct Visible {
    parts: Vec<Rows>,
    rows: usize,
    bytes: usize,
}

/// Makes the first rows of a query without an order the same for each limit, because hidden rows make the limit grow.
fn fix_order(query: &mut SetQuery) {
    let is_keys = |own: &Source| matches!(own, Source::Keys(_));
    let is_no_index = |own: &Source| is_keys(own) || matches!(own, Source::Expression(_));
    let is_key_range = query.sources.iter().any(is_keys) && query.sources.iter().all(is_no_index);
    // An oblivious scan collects a range before it returns a row. But the role may be unable to read the key.
    if is_key_range && !query.hints.is_oblivious && !query.hints.breaks_ties_by_id {
        query.order = Order::Key(Direction::Ascending);
    } else {
        query.hints.is_oblivious = true;
    }
}

impl PolicyRead<'_> {
    /// Returns the visible rows of a request, or at least the first `goal` of them. Returns `None` if they are too many.
    /// If `keeps_order` is set, the result ends where a row that was not read could come next ([`certain_rows`]).
    pub(super) async fn rows(
        &self,
        fetch: Fetch,
        goal: Option<usize>,
        keeps_order: bool,
    ) -> Outcome<Option<Rows>> {
        let goal = goal.filter(|_| fetch.has_goal || self.read.order.is_empty());
        let is_ordered =
            matches!(&fetch.request, Request::Query(query) if !matches!(query.order, Order::Any));
        let is_many = |goal: &usize| {
            matches!(fetch.request, Request::Query(_))
                && self.read.rows_each > threshold(goal.saturating_mul(GROWTH), 0) as f64
        };
        let mut limit = goal.filter(|goal| is_ordered || is_many(goal));
        let goal = goal.unwrap_or(usize::MAX);
        'request: loop {
            limit = limit.map(|rows| rows.saturating_mul(threshold(GROWTH, 2)));
            let mut request = fetch.request.clone();
            if let Request::Query(query) = &mut request {
                let query = Arc::make_mut(query);
                query.limit = limit.map(|rows| rows as u64);
                if limit.is_some() && !is_ordered {
                    fix_order(query);
                }
            }
            let (mut visible, mut of_cores) = (Visible::default(), Vec::new());
            for reply in self.run.context.host.send(request).await {
                // In an order, the first rows may all be on one core.
                let wanted = goal.saturating_add(if is_ordered { visible.rows } else { 0 });
                let Some(tested) = self
                    .receive(reply, &fetch.expressions, wanted, &mut visible)
                    .await?
                else {
                    return Ok(None);
                };
                if visible.rows < wanted && limit.is_some_and(|limit| tested >= limit) {
                    continue 'request;
                }
                if !visible.parts.is_empty() {
                    of_cores.push(Rows::concat(std::mem::take(&mut visible.parts))?);
                }
            }
            return Ok(Some(match visible.rows {
                0 => Rows::empty(&self.read.columns),
                _ if keeps_order && is_ordered => {
                    certain_rows(&of_cores, goal, &self.read.order, self.scope)?
                }
                _ => Rows::concat(of_cores)?,
            }));
        }
    }

    /// Reads a core's reply until `visible` has `wanted` rows. Returns the number of tested rows, or `None` if too many
    /// are visible.
    async fn receive(
        &self,
        mut reply: ReplyReader,
        expressions: &[Expr],
        wanted: usize,
        visible: &mut Visible,
    ) -> Outcome<Option<usize>> {
        let mut tested = 0;
        while visible.rows < wanted {
            let mut batch = match reply.next().await {
                Some(Frame::Batch(batch)) => batch,
                Some(Frame::End(_)) => break,
                Some(Frame::Failed(failure)) => return Err(failure.into()),
                _ => {
                    return Err(
                        Failure::internal("a core has not answered a read with rows").into(),
                    );
                }
            };
            while batch.num_rows() > 0 && visible.rows < wanted {
                let missing = wanted - visible.rows;
                let length = missing
                    .max(tested)
                    .clamp(CHUNK_MIN, CHUNK_MAX)
                    .min(batch.num_rows());
                let (chunk, mut rows) = (batch.slice(0, length), Rows::new(vec![0; length]));
                batch = batch.slice(length, batch.num_rows() - length);
                for ((id, _), e) in self.read.columns.iter().zip(expressions) {
                    rows.columns.push((*id, eval::evaluate(e, &chunk)?));
                }
                tested += length;
                let passed = UInt32Array::from_iter_values(
                    self.test(&rows).await?.into_iter().take(missing),
                );
                rows.origins.truncate(passed.len());
                for (_, array) in &mut rows.columns {
                    *array = take(array, &passed, None)?;
                }
                visible.rows += rows.len();
                visible.bytes += rows.bytes();
                if visible.rows > self.rows_max || visible.bytes > BYTES_MAX {
                    return Ok(None);
                }
                visible.parts.extend((!passed.is_empty()).then_some(rows));
            }
        }
        Ok(Some(tested))
    }

    /// Returns the positions of the rows that the policy allows. A chunk that exceeds a limit is halved.
    async fn test(&self, rows: &Rows) -> Outcome<Vec<u32>> {
        let (context, mut passed) = (self.run.context, Vec::new());
        let mut pending = Vec::from_iter(std::iter::once(0..rows.len()));
        // Results for hidden rows must not outlive their chunk.
        let scope = Scope {
            progress: None,
            ..self.scope
        };
        while let Some(Range { start, end }) = pending.pop() {
            context.host.yield_now().await;
            let mut part = Rows::new(vec![0; end - start]);
            for (id, array) in &rows.columns {
                part.columns.push((*id, array.slice(start, end - start)));
            }
            match Run::new(context)
                .apply(self.policy, &part, scope, None)
                .await
            {
                Ok((found, groups)) => {
                    let all = groups.into_iter().zip(start as u32..);
                    passed.extend(
                        all.filter(|(group, _)| !found.range(*group).is_empty())
                            .map(|(_, at)| at),
                    );
                }
                Err(Abort::Failed(failure)) if is_final(&failure, context.mode) => {
                    return Err(failure.into());
                }
                Err(_) if part.len() == 1 => return Err(Abort::TooLarge),
                Err(_) => pending.extend([start.midpoint(end)..end, start..start.midpoint(end)]),
            }
        }
        Ok(passed)
    }
}
