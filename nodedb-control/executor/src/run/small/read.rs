//! Reads a table for a batch of outer rows.
//!
//! Lookups by equalities share their requests ([`super::batched`]). Other outer rows get a request each, with its own order
//! and limit. Requests are in flight together, in rounds that double.

use std::ops::Range;
use std::sync::Arc;

use nodedb_bridge::plan::SetQuery;
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_expr::expr::{Expr, eval};
use nodedb_planner::access::partitions::{can_match, uses_key};
use nodedb_planner::plan::small::{Mode, Overflow, Read};
use nodedb_planner::small::{Fetch, PopularValues, Request, Requests};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Failure, ShardId, budget, threshold};

use super::batched::Batch;
use super::policy::PolicyRead;
use super::progress::certain_rows;
use super::rows::{Groups, Rows, Scope};
use super::shares::{Merged, merge};
use super::{Abort, BYTES_MAX, Outcome, ROWS_MAX, Run, attempt, within};
use crate::run::ScanRun;

/// The number of rows that cost as much as one more request.
pub(super) const ROWS_PER_REQUEST: usize = 32;
const WORK_PER_REQUEST: usize = 128;
/// The work of testing whether a partition can have the rows of one lookup.
const WORK_PER_PRUNING: usize = 4;
/// The most values of a partition key that are tested one by one.
const PRUNED_VALUES_MAX: usize = 256;
/// What each branch adds to a request that is one `OR`.
const WORK_PER_BRANCH: usize = 16;
/// What a request counts for that has tested all rows of its table. A plan must not repeat such a scan often.
const WORK_PER_SCAN: usize = super::WORK_MAX / 12;
/// Among so many rows, one is likely to pass the remaining conditions.
const FIRST_STAGE_ROWS: f64 = 8.0;
/// Up to this many lookups of one row or of the first rows of an order get one request each. A shared request has no limit for a single value,
/// so it would read all rows of a frequent one.
const SEPARATE_LOOKUPS_MAX: usize = 4;
const FIRST_ROUND: usize = 8;
const ROUND_MAX: usize = 32;

/// How much the requests of a read ask for.
pub(super) struct Extent {
    pub goal: Option<usize>,
    /// If set, each core is asked for only so many rows of the goal. If one falls short, there is no result.
    /// Without a goal, the result ends where a row that was not sent could come next ([`certain_rows`]).
    pub share: Option<usize>,
    pub rows_max: usize,
    /// If set, the rows of other shards may be left out.
    pub shards: Option<Range<u16>>,
    /// If set, there is no result unless the limit of each request [bounds its work](Request::is_bounded).
    pub is_bounded: bool,
}

/// Divides the shards into those that are asked first and the rest, if any one of many rows is enough, as for `EXISTS`.
pub(super) fn stages(
    read: &Read,
    scope: Scope<'_>,
    goal: Option<usize>,
) -> Vec<Option<Range<u16>>> {
    let shards = scope.given.environment.shards;
    let first = ((f64::from(shards) * FIRST_STAGE_ROWS / read.rows_each).ceil() as u16).max(1);
    let first = threshold(first, 1);
    let is_any = goal == Some(1) && read.is_seek && read.order.is_empty();
    if is_any && first <= shards / 2 && read.scan.collection.shard_columns().is_empty() {
        vec![Some(0..first), Some(first..shards)]
    } else {
        vec![None]
    }
}

/// A request that is in flight.
struct Sent {
    origin: u32,
    replies: Vec<ReplyReader>,
    expressions: Arc<[Expr]>,
    /// The query, if `EXPLAIN ANALYZE` shows it.
    shown: Option<Arc<SetQuery>>,
    has_goal: bool,
    /// Whether the cores test rows without an index.
    is_scan: bool,
}

impl Run<'_> {
    /// Returns up to `goal` rows for each outer row. A partition is asked only for the values that it can have.
    pub(super) async fn read(
        &self,
        read: &Read,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let lookups = read.lookups.iter().map(|(e, _)| e);
        let pruning = Vec::from_iter(lookups.filter(|e| uses_key(&read.scan, e)));
        let groups = (!pruning.is_empty()).then(|| groups_by(&pruning, scope));
        let groups = groups.transpose()?;
        let Some(groups) = groups.filter(|own| own.firsts.len() <= PRUNED_VALUES_MAX) else {
            return self.read_popular_apart(read, scope, goal).await;
        };
        let mut is_possible: Vec<bool> = Vec::new();
        for first in &groups.firsts {
            let terms = filled(read, &pruning, scope, *first)?;
            is_possible.push(attempt(|| Ok(can_match(&read.scan, terms)?))?);
            self.worked(WORK_PER_PRUNING).await?;
        }
        let all = groups.of_row.iter().zip(0u32..);
        let kept = all.filter(|(group, _)| is_possible[**group as usize]);
        let kept = Vec::from_iter(kept.map(|(_, at)| at));
        let outer = &scope.outer.take(kept.clone())?;
        let scope = Scope { outer, ..scope };
        let rows = Box::pin(self.read_popular_apart(read, scope, goal)).await?;
        Ok(rows.among_all(&kept))
    }

    /// Gives each popular value a request with its own limit, because a shared request would read all of its rows.
    async fn read_popular_apart(
        &self,
        read: &Read,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let popular = popular_rows(read, scope, goal)?;
        if popular.is_empty() {
            return self.read_for_all(read, scope, goal, true).await;
        }
        let mut others = scope.each().origins;
        others.retain(|at| popular.binary_search(at).is_err());
        let mut parts = Vec::new();
        for (positions, may_share) in [(others, true), (popular, false)] {
            let outer = &scope.outer.take(positions.clone())?;
            let scope = Scope { outer, ..scope };
            let rows = Box::pin(self.read_for_all(read, scope, goal, may_share)).await?;
            parts.push(rows.among_all(&positions));
        }
        scope.sort(Rows::concat(parts)?, &[])
    }

    /// Without `may_share`, each distinct outer row gets a request of its own.
    async fn read_for_all(
        &self,
        read: &Read,
        scope: Scope<'_>,
        goal: Option<usize>,
        may_share: bool,
    ) -> Outcome<Rows> {
        let count = scope.outer.len();
        if count == 0 {
            return Ok(Rows::empty(&read.columns));
        }
        let pushed = goal.filter(|_| count == 1 || read.is_seek || read.lookups.is_empty());
        let overflow = Abort::Overflow(Overflow {
            scan: read.scan.id,
            is_seek: read.is_seek,
            had_goal: pushed.is_some(),
        });
        let is_many = count > threshold(SEPARATE_LOOKUPS_MAX, 1);
        let is_separate = !is_many && read.rows_each > 1.0 && pushed == Some(1);
        let is_short =
            read.has_few_rows && is_many && read.lookups.iter().all(|(_, key)| key.is_some());
        if count > 1
            && may_share
            && (pushed.is_none() || read.order.is_empty() && !is_separate || is_short)
            && let Some(batch) = Batch::new(read, scope)?
        {
            let rows_max = pushed.map_or(ROWS_MAX, |goal| {
                ROWS_MAX.min(count * (goal + ROWS_PER_REQUEST))
            });
            match Box::pin(self.together(&batch, goal, rows_max)).await? {
                Some(rows) => return Ok(rows),
                None if pushed.is_none() => return Err(overflow),
                None => {}
            }
        }
        let optional = read.optional.iter().filter(|_| count == 1);
        let lookups: Vec<&Expr> = read
            .lookups
            .iter()
            .map(|(e, _)| e)
            .chain(optional)
            .collect();
        let groups = groups_by(&lookups, scope)?;
        let rows_max = if pushed.is_none() && read.lookups.is_empty() {
            threshold(Read::LEADING_ROWS_MAX, 4)
        } else {
            ROWS_MAX
        };
        let conditions = |group: usize| filled(read, &lookups, scope, groups.firsts[group]);
        // Among many requests, one would be likely to fall short.
        let only = pushed.filter(|_| groups.firsts.len() == 1);
        if let Some((goal, progress)) = only.zip(scope.progress)
            && !read.order.is_empty()
        {
            let continued = self.continue_read(progress, read, conditions(0)?, scope, goal);
            if let Some(rows) = Box::pin(continued).await? {
                return rows.cut(0, Some(goal))?.spread(&groups.of_row);
            }
        }
        let mut extent = Extent {
            goal: pushed,
            share: only.and_then(|goal| self.share_of_core(read, scope, goal)),
            rows_max,
            shards: None,
            is_bounded: false,
        };
        loop {
            let all = (0..groups.firsts.len()).map(conditions);
            if let Some(rows) = self.fetch(read, all, scope, &extent).await? {
                return rows.cut(0, goal)?.spread(&groups.of_row);
            }
            if extent.share.take().is_none() {
                return Err(overflow);
            }
        }
    }

    /// Sends a request for each list of conditions. The origin of a row is the position of its list. Returns `None` if
    /// there are more than `rows_max` rows.
    pub(super) async fn fetch(
        &self,
        read: &Read,
        lists: impl ExactSizeIterator<Item = Outcome<Vec<Expr>>>,
        scope: Scope<'_>,
        extent: &Extent,
    ) -> Outcome<Option<Rows>> {
        let Extent { goal, rows_max, .. } = *extent;
        let mut requests = attempt(|| Ok(Requests::new(read, scope.given)?))?;
        let count = lists.len();
        within(count * WORK_PER_REQUEST, super::WORK_MAX)?;
        let (mut sent, mut round) = (Vec::new(), FIRST_ROUND);
        let (mut parts, mut rows, mut bytes) = (Vec::new(), 0, 0);
        for (at, list) in lists.enumerate() {
            let list = list?;
            let branches = match &list[..] {
                [Expr::Or(branches)] => branches.len(),
                _ => 0,
            };
            let asked = extent.share.or(goal);
            let (fetch, held) =
                budget::scope(|| Ok((requests.fetch(list, asked, rows_max)?, budget::held())))?;
            within(held, BYTES_MAX)?;
            self.charge(held).await?;
            if let Some(mut fetch) = fetch {
                if extent.is_bounded && !fetch.request.is_bounded() {
                    return Ok(None);
                }
                // The plan has expected an index. A scan for each outer row would be slower than a hash join.
                if count > 1 && self.context.mode == Mode::Auto && !fetch.request.is_indexed() {
                    return Err(Abort::TooLarge);
                }
                let is_scan = self.context.mode == Mode::Auto
                    && matches!(&fetch.request, Request::Query(query) if !query.sources.is_empty())
                    && !fetch.request.is_indexed();
                if let (Request::Query(query), Some(shards)) = (&mut fetch.request, &extent.shards)
                    && query.shards().is_none()
                {
                    Arc::make_mut(query).hints.shards = Some(shards.clone().map(ShardId).collect());
                }
                if let Some(policy) = &read.policy {
                    let (run, rows_max) = (self, rows_max - rows);
                    let visible = PolicyRead {
                        run,
                        read,
                        policy,
                        scope,
                        rows_max,
                    };
                    let Some(mut own) =
                        Box::pin(visible.rows(fetch, asked, extent.share.is_some())).await?
                    else {
                        return Ok(None);
                    };
                    own.origins.fill(at as u32);
                    (rows, bytes) = (rows + own.len(), bytes + own.bytes());
                    within(bytes, BYTES_MAX)?;
                    self.worked(own.len() + usize::from(is_scan) * WORK_PER_SCAN)
                        .await?;
                    parts.push(self.hold(own).await?);
                } else {
                    sent.push(self.send(fetch, at as u32, is_scan).await);
                }
            }
            self.worked(WORK_PER_REQUEST + branches * WORK_PER_BRANCH)
                .await?;
            if sent.len() < round && at + 1 < count {
                continue;
            }
            round = ROUND_MAX.min(2 * round);
            for own in sent.drain(..) {
                let Some(own) = self
                    .receive(read, own, scope, extent, rows_max - rows)
                    .await?
                else {
                    return Ok(None);
                };
                rows += own.iter().map(Rows::len).sum::<usize>();
                bytes += own.iter().map(Rows::bytes).sum::<usize>();
                within(bytes, BYTES_MAX)?;
                parts.extend(own);
            }
        }
        if parts.is_empty() {
            return Ok(Some(Rows::empty(&read.columns)));
        }
        scope.sort(Rows::concat(parts)?, &read.order).map(Some)
    }

    async fn send(&self, mut fetch: Fetch, origin: u32, is_scan: bool) -> Sent {
        let mut shown = None;
        if let (Request::Query(query), Some(_)) = (&mut fetch.request, self.context.reports) {
            Arc::make_mut(query).explain = true;
            shown = Some(query.clone());
        }
        Sent {
            origin,
            replies: self.context.host.send(fetch.request).await,
            expressions: fetch.expressions,
            shown,
            has_goal: fetch.has_goal,
            is_scan,
        }
    }

    /// Reads the replies to one request, core by core. Returns `None` if there are more than `rows_max` rows, or if a
    /// core's share falls short.
    async fn receive(
        &self,
        read: &Read,
        sent: Sent,
        scope: Scope<'_>,
        extent: &Extent,
        rows_max: usize,
    ) -> Outcome<Option<Vec<Rows>>> {
        let (goal, share) = (extent.goal, extent.share.filter(|_| sent.has_goal));
        let (mut parts, mut count, mut of_cores) = (Vec::new(), 0, Vec::new());
        for mut reply in sent.replies {
            let report = loop {
                let batch = match reply.next().await {
                    Some(Frame::Batch(batch)) => batch,
                    Some(Frame::End(report)) => break report,
                    Some(Frame::Failed(failure)) => return Err(failure.into()),
                    _ => {
                        return Err(
                            Failure::internal("a core has not answered a read with rows").into(),
                        );
                    }
                };
                count += batch.num_rows();
                if count > rows_max {
                    return Ok(None);
                }
                let mut rows = Rows::new(vec![sent.origin; batch.num_rows()]);
                for ((id, _), e) in read.columns.iter().zip(&*sent.expressions) {
                    rows.columns.push((*id, eval::evaluate(e, &batch)?));
                }
                within(rows.bytes(), BYTES_MAX)?;
                self.worked(rows.len()).await?;
                parts.push(self.hold(rows).await?);
            };
            self.scans.borrow_mut().extend(report.map(|report| ScanRun {
                scan_id: Some(read.scan.id),
                query: sent.shown.clone(),
                report: *report,
            }));
            if share.is_some() {
                if !parts.is_empty() {
                    of_cores.push(Rows::concat(std::mem::take(&mut parts))?);
                }
            } else if let Some(goal) = goal.filter(|goal| sent.has_goal && count > 2 * goal) {
                // Every core sends its own first rows. An early merge keeps the limit independent of the number of cores.
                parts = vec![
                    scope
                        .sort(Rows::concat(parts)?, &read.order)?
                        .cut(0, Some(goal))?,
                ];
                count = goal;
            }
        }
        if sent.is_scan && goal.or(share).is_none_or(|goal| count < goal) {
            self.worked(WORK_PER_SCAN).await?;
        }
        if let Some((share, goal)) = share.zip(goal).filter(|_| !of_cores.is_empty()) {
            let is_cut = |at: usize| of_cores[at].len() >= share;
            match merge(&of_cores, is_cut, &read.order, scope, goal)? {
                Merged::Complete(rows) => parts.push(rows),
                Merged::Short(_) => return Ok(None),
            }
        } else if let Some(share) = share.filter(|_| !of_cores.is_empty()) {
            parts.push(certain_rows(&of_cores, share, &read.order, scope)?);
        }
        Ok(Some(parts))
    }
}

/// Returns the ascending positions of the outer rows that are likely to have far more than `goal` rows.
fn popular_rows(read: &Read, scope: Scope<'_>, goal: Option<usize>) -> Outcome<Vec<u32>> {
    let goal = goal.filter(|_| scope.outer.len() > 1);
    let rows_min = goal.map(|goal| goal.saturating_add(threshold(ROWS_PER_REQUEST, 0)));
    let Some(popular) = rows_min.and_then(|rows| PopularValues::of(read, rows)) else {
        return Ok(Vec::new());
    };
    let (outer, mut positions) = (&popular.key.outer, Vec::new());
    let values = scope.evaluate(outer, scope.outer)?;
    for at in 0..scope.outer.len() {
        if popular.contains(&value_at(&values, at, &outer.data_type())?) {
            positions.push(at as u32);
        }
    }
    Ok(positions)
}

/// Groups the outer rows by the columns that conditions refer to.
pub(super) fn groups_by(conditions: &[&Expr], scope: Scope<'_>) -> Outcome<Groups> {
    if scope.outer.len() == 1 {
        return Groups::of(&[], 1);
    }
    let used = conditions.iter().flat_map(|e| e.columns());
    let arrays: Vec<_> = used
        .filter_map(|(id, _)| scope.outer.get(id).cloned())
        .collect();
    Groups::of(&arrays, scope.outer.len())
}

/// Replaces the references to the outer row in conditions by the values of the outer row at position `at`.
pub(super) fn filled(
    read: &Read,
    conditions: &[&Expr],
    scope: Scope<'_>,
    at: u32,
) -> Outcome<Vec<Expr>> {
    let fill = &mut |e: Expr| match e {
        Expr::Column { id, data_type, .. }
            if let Some(array) = scope.outer.get(id)
                && read.scan.position(id).is_none() =>
        {
            Outcome::Ok(Expr::Constant(
                value_at(array, at as usize, &data_type)?,
                data_type,
            ))
        }
        other => Ok(scope.given.fold_node(other)?),
    };
    attempt(|| {
        conditions
            .iter()
            .map(|e| (*e).clone().transform(fill))
            .collect()
    })
}
