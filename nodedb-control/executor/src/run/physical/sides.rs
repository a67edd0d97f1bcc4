//! Builds the two sides of a join, and lets one side hand its keys to the other.
//!
//! The planner chooses the side that is kept in memory. It is read first and hands its keys over, unless the join also shows the other side's rows
//! without a match. In that case a small preserved side is read first instead, into a shared part. So a subquery in the
//! select list is computed only for the rows around it.

use datafusion_common::{DataFusionError, Result};
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_planner::relational::sides::{KeyEstimate, Sides, is_small_beside};
use nodedb_planner::relational::{Wanted, of_inputs};

use super::{Built, Physical, joined};
use crate::run::join::JoinMode;
use crate::run::key_filter::{KeyFilter, below, is_whole};
use crate::run::operator::{Input, operator};
use crate::run::shared::SharedRows;

/// One side of a join before it is built.
struct Side<'a> {
    rel: &'a Rel,
    wanted: &'a Wanted,
    /// From the operators above.
    filters: Vec<KeyFilter>,
    /// A guess at its rows under these.
    rows: f64,
}

/// Filters, each with the column that has its keys.
type Handed = Vec<(KeyFilter, ColumnId)>;

impl Side<'_> {
    fn is_filtered(&self) -> bool {
        self.filters.iter().any(|filter| filter.is_selective)
    }

    fn keys_for(&self, other: &Side<'_>, on: &Expr) -> Handed {
        KeyFilter::of_join(other.rel, (self.rel, self.rows), on, self.is_filtered())
    }

    /// Whether it is worth holding all its rows to narrow the other side.
    fn is_small_beside(&self, other: &Side<'_>) -> bool {
        is_small_beside(self.rows, other.rows)
            && (self.is_filtered() || !is_whole(self.rel))
            && !self.rel.is_volatile()
            && !self.rel.calls_routine()
    }
}

impl Physical {
    pub(super) fn join(
        &mut self,
        rel: &Rel,
        kind: JoinKind,
        sides: [&Rel; 2],
        on: &Expr,
        wanted: &Wanted,
        filters: &[KeyFilter],
    ) -> Result<Built> {
        if let Some(built) = self.after_walk(rel, wanted, filters)? {
            return Ok(built);
        }
        let inner = of_inputs(rel, wanted);
        let filters = sides.map(|side| below(rel, side, filters));
        let keys = [0, 1].map(|at| key_estimates(sides[at], &filters[at]));
        let Sides { rows, swapped } = self.graph.sides(kind, sides, &keys);
        let [left, right] = filters;
        let [mut left, mut right] = [(0, left), (1, right)].map(|(at, filters)| Side {
            rel: sides[at],
            wanted: &inner[at],
            rows: rows[at],
            filters,
        });
        if swapped {
            std::mem::swap(&mut left, &mut right);
        }
        let mode = mode_of(kind, swapped);
        if matches!(mode, JoinMode::Left | JoinMode::Single) && left.is_small_beside(&right) {
            let mut handed = left.keys_for(&right, on);
            let mut right = self.side(right, &mut handed)?;
            let mut left = self.side(left, &mut Vec::new())?;
            if !handed.is_empty() {
                right.rows = self.read_first(&mut left, handed, right.rows);
            }
            return joined(mode, left, right, on.clone(), wanted, false);
        }
        let mut handed = if mode.needs_right_rows() {
            right.keys_for(&left, on)
        } else {
            Vec::new()
        };
        let mut right = self.side(right, &mut Vec::new())?;
        let left = self.side(left, &mut handed)?;
        let is_right_first = !handed.is_empty();
        right.rows = self.watched(&right, handed);
        joined(mode, left, right, on.clone(), wanted, is_right_first)
    }

    /// Builds a side with more filters. Those that no scan has taken are removed.
    fn side(&mut self, mut side: Side<'_>, handed: &mut Handed) -> Result<Built> {
        let more = handed.iter().map(|(filter, _)| filter.clone());
        side.filters.extend(more);
        let built = self.narrowed(side.rel, side.wanted, &side.filters)?;
        drop(side);
        handed.retain(|(filter, _)| filter.is_used());
        Ok(built)
    }

    /// Passes through the rows of one side of a join, and collects their keys for the runtime filters.
    fn watched(&self, side: &Built, handed: Handed) -> Input {
        let watch = |rows, (filter, key): (KeyFilter, ColumnId)| match side
            .columns
            .iter()
            .position(|(id, _)| *id == key)
        {
            Some(at) => filter.watch(rows, at, self.context.account.clone()),
            None => rows,
        };
        handed.into_iter().fold(side.rows.clone(), watch)
    }

    /// The rows of `right`, which begin when all of `left` has been read for its keys. `left` then gives the same rows
    /// again.
    fn read_first(&self, left: &mut Built, handed: Handed, right: Input) -> Input {
        let kept = SharedRows::new(left.rows.clone());
        left.rows = kept.reader();
        let schema = right.schema();
        let inputs = vec![self.watched(left, handed), right];
        operator("Left Keys", inputs, schema, move |inputs, context| {
            // A recursion runs the join again with other rows. No reader has begun yet.
            kept.reset();
            let mut keys = inputs[0].execute(0, context.clone())?;
            let right = inputs[1].clone();
            let rows = async move {
                while keys.try_next().await?.is_some() {}
                Ok::<_, DataFusionError>(right.execute(0, context)?.boxed())
            };
            Ok(stream::once(rows).try_flatten().boxed())
        })
    }
}

fn key_estimates(side: &Rel, filters: &[KeyFilter]) -> Vec<KeyEstimate> {
    let selective = filters.iter().filter(|filter| filter.is_selective);
    let estimate = |filter: &KeyFilter| KeyEstimate {
        keys: filter.likely_keys,
        is_looked_up: filter.is_looked_up_in(side),
    };
    selective.map(estimate).collect()
}

fn mode_of(kind: JoinKind, swapped: bool) -> JoinMode {
    match (kind, swapped) {
        (JoinKind::Inner, _) => JoinMode::Inner,
        (JoinKind::Full, _) => JoinMode::Full,
        (JoinKind::Single, _) => JoinMode::Single,
        (JoinKind::Left, false) | (JoinKind::Right, true) => JoinMode::Left,
        (JoinKind::Right, false) | (JoinKind::Left, true) => JoinMode::Right,
        (JoinKind::Semi, false) => JoinMode::LeftSemi,
        (JoinKind::Semi, true) => JoinMode::RightSemi,
        (JoinKind::Anti, false) => JoinMode::LeftAnti,
        (JoinKind::Anti, true) => JoinMode::RightAnti,
    }
}
