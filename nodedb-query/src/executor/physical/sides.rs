//! Chooses which side of a join is kept in memory, and which side hands its keys to the other.
//!
//! The smaller side is kept. It is read first and hands its keys over, unless the join also shows the other side's rows
//! without a match. In that case a small preserved side is read first instead, into a shared part. So a subquery in the
//! select list is computed only for the rows around it.

use datafusion_common::{DataFusionError, Result};
use futures::{StreamExt, TryStreamExt, stream};

use super::{Built, Physical, joined};
use crate::executor::join::JoinMode;
use crate::executor::key_filter::{KeyFilter, below, is_whole};
use crate::executor::operator::{Input, operator};
use crate::executor::shared::SharedRows;
use crate::expr::{ColumnId, CompareOp, Expr};
use crate::planner::{Wanted, of_inputs};
use crate::rel::{JoinKind, Rel};
use crate::rules::lookup::{FEW_KEYS, Lookup};

/// A guess at the rows that a key of a filter matches.
const ROWS_PER_KEY: f64 = 10.0;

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
        (self.rows <= FEW_KEYS as f64 || self.rows * 2.0 < other.rows)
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
        let [mut left, mut right] = [0, 1].map(|at| {
            let filters = below(rel, sides[at], filters);
            Side {
                rel: sides[at],
                wanted: &inner[at],
                rows: self.rows_under(sides[at], &filters, kind),
                filters,
            }
        });
        // Without statistics, a subquery that an index answers is taken for much smaller than its estimate.
        if kind == JoinKind::Semi && is_found_by_index(right.rel) {
            right.rows = right.rows.sqrt();
        }
        // The right side of an operator is kept in memory.
        let swapped = kind != JoinKind::Single && left.rows * 2.0 < right.rows;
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
        let mut handed = match mode.needs_right_rows() {
            true => right.keys_for(&left, on),
            false => Vec::new(),
        };
        let mut right = self.side(right, &mut Vec::new())?;
        let left = self.side(left, &mut handed)?;
        let is_right_first = !handed.is_empty();
        right.rows = self.watched(&right, handed);
        joined(mode, left, right, on.clone(), wanted, is_right_first)
    }

    /// A guess at the rows of a side. The planner has ordered inner joins without the filters, so there only a few keys
    /// that are looked up count.
    fn rows_under(&self, side: &Rel, filters: &[KeyFilter], kind: JoinKind) -> f64 {
        let is_outer = matches!(kind, JoinKind::Left | JoinKind::Single);
        let counts = |filter: &&KeyFilter| {
            is_outer || filter.likely_keys <= FEW_KEYS as f64 && filter.is_looked_up_in(side)
        };
        let selective = filters.iter().filter(|filter| filter.is_selective);
        let rows = selective.filter(counts);
        let rows = rows.map(|filter| filter.likely_keys * ROWS_PER_KEY);
        let by_domain = is_outer.then(|| self.rows_by_domain(side)).flatten();
        rows.chain(by_domain).fold(self.graph.size(side), f64::min)
    }

    /// A guess at the rows of a subquery that is computed for the shared values of an outer query.
    fn rows_by_domain(&self, rel: &Rel) -> Option<f64> {
        match rel {
            Rel::Shared { part, .. } => {
                let part = &self.graph.parts[*part].rel;
                let rows = self.rows_by_domain(part);
                rows.or_else(|| Some(self.graph.size(part)))
            }
            Rel::Join {
                kind: JoinKind::Inner,
                left,
                right,
                ..
            } => {
                let rows = self.rows_by_domain(right);
                Some(rows.or_else(|| self.rows_by_domain(left))? * ROWS_PER_KEY)
            }
            Rel::Join {
                kind: JoinKind::Right | JoinKind::Full,
                ..
            }
            | Rel::SetOperation { .. }
            | Rel::Recursive { .. } => None,
            other => self.rows_by_domain(other.inputs().first()?),
        }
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

    /// The same rows, which give the filters their keys.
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

/// Whether a chain over one table has a text search, or compares an indexed column with given values.
fn is_found_by_index(rel: &Rel) -> bool {
    match rel {
        Rel::Filter { input, predicate } if let Rel::Scan(scan) = &**input => {
            let is_indexed = |e: &Expr| {
                let column = e.as_column().and_then(|id| scan.position(id));
                column.is_some_and(|column| Lookup::of(scan, column).is_some())
            };
            predicate.clone().conjuncts().iter().any(|term| match term {
                Expr::Compare(CompareOp::Eq, a, b) => {
                    is_indexed(a) && b.constant().is_some()
                        || is_indexed(b) && a.constant().is_some()
                }
                Expr::InList(operand, _) | Expr::InSet(operand, _) => is_indexed(operand),
                Expr::Column { id, .. } => scan.extras.iter().any(|extra| extra.column == *id),
                _ => false,
            })
        }
        other => matches!(other.inputs()[..], [input] if is_found_by_index(input)),
    }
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
