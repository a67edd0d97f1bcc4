//! Cardinality estimates.
//!
//! They begin with the statistics of the scans ([`crate::access::selectivity`]). Estimates decide the order of joins and
//! their build sides, never a result.

use std::collections::BTreeMap;

use nodedb_expr::algorithm::Call;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel, Scan};
use nodedb_types::{Value, budget};

use super::domain::Domains;
use super::graph::Graph;
use crate::access::selectivity::{guess, is_one_row, sampled_rows};

/// The assumed rows of a table without statistics. It is large, so that joins rather keep a known table in memory.
const UNKNOWN_ROWS: f64 = 100_000.0;

/// Returns the row count of the scanned table for choices of the executor, or `None` if it is unknown. It may include
/// hidden rows, so it must not affect anything that `EXPLAIN` shows.
pub fn counted_rows(scan: &Scan) -> Option<u64> {
    let statistics = scan.hints.statistics.as_ref()?;
    statistics.rows().or_else(|| statistics.hidden_magnitude())
}

impl Graph {
    /// Lets later estimates use the rough sizes of tables that have hidden rows. The plan is final by now, so these sizes
    /// only decide which side of a join is read first.
    pub fn prepare_execution(&mut self) {
        self.is_executing = true;
        if self.domains.has_hidden_rows {
            self.domains = Domains::new(self);
        }
    }

    /// Estimates the rows of a table. Without a count, each foreign key suggests that the table is larger.
    pub(super) fn table_rows(&self, scan: &Scan) -> f64 {
        let known = if self.is_executing {
            counted_rows(scan)
        } else {
            scan.hints.statistics.as_ref().and_then(|own| own.rows())
        };
        let assumed = UNKNOWN_ROWS * (1 + 3 * scan.collection.references.len()) as f64;
        known.map_or(assumed, |rows| (rows as f64).max(1.0))
    }

    /// Estimates the number of rows of a relation. The result is at least 1.
    pub fn size(&self, rel: &Rel) -> f64 {
        budget::tick();
        let rows = match rel {
            Rel::Scan(scan) => self.table_rows(scan),
            Rel::Filter { input, predicate } => {
                let terms = predicate.clone().conjuncts();
                match &**input {
                    Rel::Scan(scan) if is_one_row(scan, &terms) => 1.0,
                    Rel::Scan(scan) if let Some(rows) = sampled_rows(scan, &terms) => rows,
                    _ => terms.iter().map(guess).product::<f64>() * self.size(input),
                }
            }
            Rel::Project { input, .. }
            | Rel::Sort { input, .. }
            | Rel::Window { input, .. }
            | Rel::Expand { input, .. } => self.size(input),
            Rel::Limit { input, limit, .. } => {
                let most = limit.as_ref().and_then(Expr::constant);
                match most {
                    Some(Value::Int8(n)) => self.size(input).min(*n as f64),
                    _ => self.size(input),
                }
            }
            Rel::Distinct { input, .. } => self.size(input) / 2.0,
            Rel::Aggregate { keys, .. } if keys.is_empty() => 1.0,
            Rel::Aggregate { input, keys, .. } => {
                let values = keys
                    .iter()
                    .map(|(id, _)| Some(self.domains.of(*id)?.values));
                match values.product::<Option<f64>>() {
                    Some(groups) => groups.min(self.size(input) / 2.0),
                    None => self.size(input) / 4.0,
                }
            }
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => {
                let (left, right) = (self.size(left), self.size(right));
                let pairs = self.joined(left, right, &on.clone().conjuncts());
                match kind {
                    JoinKind::Inner => pairs,
                    JoinKind::Semi => pairs.min(left / 2.0),
                    JoinKind::Anti => left / 2.0,
                    JoinKind::Single => left,
                    JoinKind::Left => pairs.max(left),
                    JoinKind::Right => pairs.max(right),
                    JoinKind::Full => pairs.max(left).max(right),
                }
            }
            Rel::Mark { left, .. } => self.size(left),
            Rel::SetOperation { left, right, .. } => self.size(left) + self.size(right),
            Rel::Recursive { start, .. } => self.size(start) * 10.0,
            Rel::Walk(walk) => {
                let seeds = walk.seeds.iter().map(|seed| self.size(&seed.rel));
                seeds.reduce(f64::min).unwrap_or(1.0) * 10.0
            }
            Rel::Shared { part, .. } => {
                let part = &self.parts[*part];
                part.rows.unwrap_or_else(|| self.size(&part.rel))
            }
            Rel::Algorithm { call, inputs, .. } => {
                let vertices = &inputs[Call::FIRST_TABLE..][..call.tables.len()];
                vertices.iter().map(|table| self.size(table)).sum()
            }
            Rel::Values { rows, .. } => rows.len() as f64,
            Rel::Virtual { table, .. } => table.table.count().map_or(100.0, |rows| rows as f64),
            Rel::Working { .. } | Rel::Series { .. } => 100.0,
            Rel::Materialized { input, .. } => self.size(input),
        };
        rows.max(1.0)
    }
}

impl Graph {
    /// Estimates the number of rows of an inner join whose sides have `left` and `right` rows, under the conditions `on`.
    pub(super) fn joined<'e>(
        &self,
        left: f64,
        right: f64,
        on: impl IntoIterator<Item = &'e Expr>,
    ) -> f64 {
        let (mut rows, mut is_keyed) = (left * right, false);
        // Distinct values of the keys between each two collections.
        let mut keys: BTreeMap<[u32; 2], f64> = BTreeMap::new();
        for term in on {
            let known = |(l, r)| self.domains.of(l).zip(self.domains.of(r));
            match (term, term.equated().and_then(known)) {
                (_, Some((l, r))) => {
                    let values = keys
                        .entry([l.scan.min(r.scan), l.scan.max(r.scan)])
                        .or_insert(1.0);
                    // Several columns have no more combinations than there are rows.
                    *values = (*values * l.values)
                        .min(l.rows.min(r.rows))
                        .max(l.values)
                        .max(*values);
                }
                (Expr::Compare(CompareOp::Eq, ..) | Expr::Same(..), _) => is_keyed = true,
                _ => rows *= guess(term),
            }
        }
        // Without more knowledge, the values of the smaller side count as a key.
        let least = if is_keyed { left.min(right) } else { 1.0 };
        (rows / keys.values().product::<f64>().max(least)).max(1.0)
    }
}
