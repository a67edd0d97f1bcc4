//! Reads a table by equalities for many outer rows at once, and matches the replies with the outer rows by hashing.
//!
//! The equality with the most distinct values is the *key*. Outer rows that agree in the other conditions are a *group*.
//!
//! 1. If one index answers all other conditions with few rows, each group's rows are read once. That is a hash join.
//! 2. If the key's values are expected to have no gaps, each group's range of them is read once.
//! 3. Otherwise, or if those rows prove too many, each group looks up the list of its key's values.
//! 4. Groups with short lists share a request, as the branches of an `OR`.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::SortKey;
use nodedb_planner::plan::small::{Equality, Read};
use nodedb_types::arrow_map::value_at;
use nodedb_types::threshold;

use super::read::{Extent, ROWS_PER_REQUEST, filled, groups_by, stages};
use super::rows::{Groups, Rows, Scope};
use super::{Abort, Outcome, Run, attempt, is_final};

/// For each value of the key, the estimated rows up to which a hash join is tried, and the rows at which it is given up.
const HASHED_ROWS_EXPECTED: f64 = 2.0;
const HASHED_ROWS_MAX: usize = 3;
/// The fewest values of a group whose range is read instead of their list.
const RANGE_VALUES_MIN: usize = 4;
/// The fewest groups that share requests. An `OR` is planned each time, whereas the plan of a list is kept.
const SHARING_GROUPS_MIN: usize = 4;
/// The most groups in one request, and the most values of each. An access path has room for all their ranges.
const SHARED_GROUPS_MAX: usize = 64;
const SHARED_VALUES_MAX: usize = 16;

/// The lookups of a read for some outer rows.
pub(super) struct Batch<'a> {
    read: &'a Read,
    scope: Scope<'a>,
    key: &'a Equality,
    /// The estimated rows of a group without the key.
    rows_without_key: f64,
    /// Whether the key's values in a group are expected to have no gaps.
    is_consecutive: bool,
    others: Vec<&'a Expr>,
    groups: Groups,
}

impl<'a> Batch<'a> {
    /// Returns `None` if no lookup of the read is an equality.
    pub(super) fn new(read: &'a Read, scope: Scope<'a>) -> Outcome<Option<Batch<'a>>> {
        let (mut best, mut most) = (None, 0);
        for (at, (_, key)) in read.lookups.iter().enumerate() {
            let Some(key) = key else {
                continue;
            };
            let values = match read.lookups.len() {
                1 => 1,
                _ => groups_by(&[&key.outer], scope)?.firsts.len(),
            };
            if values >= most {
                (best, most) = (Some((at, key)), values);
            }
        }
        let Some((place, key)) = best else {
            return Ok(None);
        };
        let others = read.lookups.iter().enumerate();
        let others = Vec::from_iter(others.filter(|(at, _)| *at != place).map(|(_, (e, _))| e));
        Ok(Some(Batch {
            read,
            scope,
            key,
            rows_without_key: *read.rows_without.get(place).unwrap_or(&f64::INFINITY),
            is_consecutive: read.consecutive == Some(place),
            groups: groups_by(&others, scope)?,
            others,
        }))
    }

    /// The conditions of a group, apart from the key.
    fn conditions(&self, group: usize) -> Outcome<Vec<Expr>> {
        let first = self.groups.firsts[group];
        filled(self.read, &self.others, self.scope, first)
    }

    /// Whether a hash join is expected to cost less than looking up so many values.
    fn prefers_hashing(&self, values: usize) -> bool {
        let each = self.rows_without_key + ROWS_PER_REQUEST as f64;
        each * self.groups.firsts.len() as f64
            <= threshold(HASHED_ROWS_EXPECTED, 1e6) * values as f64
    }

    /// Whether ranges are expected to cost less than looking up so many values. Each group's range needs a request.
    fn prefers_ranges(&self, values: usize) -> bool {
        let groups = self.groups.firsts.len();
        self.is_consecutive
            && groups < SHARING_GROUPS_MIN
            && values >= groups * threshold(RANGE_VALUES_MIN, 1)
    }

    /// For each group, the key's values in ascending order.
    fn sorted_lists(&self) -> Outcome<Vec<Vec<Expr>>> {
        let grouped = Rows {
            columns: self.scope.outer.columns.clone(),
            origins: self.groups.of_row.clone(),
        };
        let by_key = SortKey {
            expr: self.key.outer.clone(),
            descending: false,
            nulls_first: false,
        };
        self.lists(&self.scope.sorted(&grouped, &[by_key])?)
    }

    /// The conditions of a group whose key lies between the ends of a sorted `list`.
    fn ranged(&self, group: usize, list: &[Expr]) -> Outcome<Vec<Expr>> {
        let (Some(low), Some(high)) = (list.first(), list.last()) else {
            return Ok(vec![Expr::bool(false)]);
        };
        let mut conditions = self.conditions(group)?;
        let inner = attempt(|| Ok(self.scope.given.fold(self.key.inner.clone())?))?;
        for (op, end) in [(CompareOp::GtEq, low), (CompareOp::LtEq, high)] {
            let (inner, end) = (Box::new(inner.clone()), Box::new(end.clone()));
            conditions.push(Expr::Compare(op, inner, end));
        }
        Ok(conditions)
    }

    /// Returns all equalities if groups can share a request. These then tell the rows of the groups apart.
    fn shared_keys(&self) -> Option<Vec<&'a Equality>> {
        if self.groups.firsts.len() < threshold(SHARING_GROUPS_MIN, 2) {
            return None;
        }
        let keys = self.read.lookups.iter().map(|(_, key)| key.as_ref());
        keys.map(|key| key.filter(|key| key.inner.as_column().is_some()))
            .collect()
    }

    /// For each group, the key's values in the outer rows at the positions `open`.
    fn lists(&self, open: &[u32]) -> Outcome<Vec<Vec<Expr>>> {
        let values = self.scope.evaluate(&self.key.outer, self.scope.outer)?;
        let data_type = self.key.outer.data_type();
        let mut lists = vec![Vec::new(); self.groups.firsts.len()];
        for at in open.iter().map(|at| *at as usize) {
            let value = value_at(&values, at, &data_type)?;
            if !value.is_null() {
                lists[self.groups.of_row[at] as usize].push(Expr::Constant(value, data_type));
            }
        }
        Ok(lists)
    }

    /// The conditions of a group whose key has one of the values in `list`.
    fn listed(&self, group: usize, list: Vec<Expr>) -> Outcome<Vec<Expr>> {
        if list.is_empty() {
            return Ok(vec![Expr::bool(false)]);
        }
        let mut conditions = self.conditions(group)?;
        let inner = attempt(|| Ok(self.scope.given.fold(self.key.inner.clone())?))?;
        conditions.push(Expr::InList(Box::new(inner), list));
        Ok(conditions)
    }
}

/// Divides the groups with these lists of values among requests. Returns the groups of each request.
fn requests_of(lists: &[Vec<Expr>]) -> Vec<Vec<usize>> {
    let (short, long): (Vec<usize>, Vec<usize>) =
        (0..lists.len()).partition(|group| lists[*group].len() <= threshold(SHARED_VALUES_MAX, 2));
    let shared = short.chunks(threshold(SHARED_GROUPS_MAX, 2));
    shared.chain(long.chunks(1)).map(<[_]>::to_vec).collect()
}

impl Run<'_> {
    /// Returns up to `goal` rows for each outer row, or `None` if the table has more than `rows_max` rows for all of them.
    pub(super) async fn together(
        &self,
        batch: &Batch<'_>,
        goal: Option<usize>,
        rows_max: usize,
    ) -> Outcome<Option<Rows>> {
        let (read, scope, key) = (batch.read, batch.scope, batch.key);
        let outer = scope.keys(&batch.groups.of_row, [&key.outer], scope.outer)?;
        let matched = |rows: Rows| {
            let own = scope.keys(&rows.origins, [&key.inner], &rows)?;
            rows.matched(&own, &outer, goal)
        };
        let mut open = Groups::of(&outer, scope.outer.len())?.firsts;
        if batch.prefers_hashing(open.len()) {
            let rows_max = rows_max.min(HASHED_ROWS_MAX * open.len());
            let all = (0..batch.groups.firsts.len()).map(|group| batch.conditions(group));
            if let Some(rows) = Box::pin(self.inner_side(batch, all, rows_max)).await? {
                return matched(rows).map(Some);
            }
        }
        if batch.prefers_ranges(open.len()) {
            let rows_max = rows_max.min(ROWS_PER_REQUEST * open.len());
            let all = batch.sorted_lists()?.into_iter().enumerate();
            let all = all.map(|(group, list)| batch.ranged(group, &list));
            if let Some(rows) = Box::pin(self.inner_side(batch, all, rows_max)).await? {
                return matched(rows).map(Some);
            }
        }
        let mut parts = Vec::new();
        for shards in stages(read, scope, goal) {
            let lists = batch.lists(&open)?;
            let extent = Extent {
                goal: None,
                share: None,
                rows_max,
                shards,
                is_bounded: false,
            };
            let found = if let Some(keys) = batch.shared_keys() {
                Box::pin(self.shared(batch, &keys, lists, &extent, goal)).await?
            } else {
                let all = lists.into_iter().enumerate();
                let all = all.map(|(group, list)| batch.listed(group, list));
                let rows = self.fetch(read, all, scope, &extent).await?;
                rows.map(matched).transpose()?
            };
            let Some(found) = found else {
                return Ok(None);
            };
            open.retain(|at| extent.shards.is_some() && found.range(*at).is_empty());
            parts.push(found);
            if open.is_empty() {
                break;
            }
        }
        scope.sort(Rows::concat(parts)?, &[]).map(Some)
    }

    /// Reads the inner side of a hash join. `all` has the conditions of each group, and the origin of a row is its group.
    /// Returns `None` if lookups are needed.
    async fn inner_side(
        &self,
        batch: &Batch<'_>,
        all: impl ExactSizeIterator<Item = Outcome<Vec<Expr>>>,
        rows_max: usize,
    ) -> Outcome<Option<Rows>> {
        let extent = Extent {
            goal: None,
            share: None,
            rows_max,
            shards: None,
            is_bounded: true,
        };
        match self.fetch(batch.read, all, batch.scope, &extent).await {
            Err(Abort::Failed(failure)) if is_final(&failure, self.context.mode) => {
                Err(failure.into())
            }
            // A row that no outer row needs may be too large.
            other => Ok(other.ok().flatten()),
        }
    }

    /// Looks up the lists of several groups in each request, and returns up to `goal` rows for each outer row.
    async fn shared(
        &self,
        batch: &Batch<'_>,
        keys: &[&Equality],
        mut lists: Vec<Vec<Expr>>,
        extent: &Extent,
        goal: Option<usize>,
    ) -> Outcome<Option<Rows>> {
        let (scope, requests) = (batch.scope, requests_of(&lists));
        let mut request_of = vec![0; lists.len()];
        for (groups, request) in requests.iter().zip(0u32..) {
            groups.iter().for_each(|group| request_of[*group] = request);
        }
        let all = requests.iter().map(|groups| -> Outcome<Vec<Expr>> {
            let mut branches = Vec::new();
            for &group in groups {
                branches.push(batch.listed(group, std::mem::take(&mut lists[group]))?);
            }
            Ok(match branches.len() {
                1 => branches.remove(0),
                _ => vec![Expr::Or(branches.into_iter().map(Expr::all).collect())],
            })
        });
        let Some(rows) = self.fetch(batch.read, all, scope, extent).await? else {
            return Ok(None);
        };
        // Two groups can have equal values, such as 1.0 and 1.00. So a row counts only for the groups of its request.
        let of_row = batch.groups.of_row.iter();
        let asked = Vec::from_iter(of_row.map(|group| request_of[*group as usize]));
        let own = scope.keys(&rows.origins, keys.iter().map(|key| &key.inner), &rows)?;
        let outer = scope.keys(&asked, keys.iter().map(|key| &key.outer), scope.outer)?;
        rows.matched(&own, &outer, goal).map(Some)
    }
}
