//! Cardinality estimates.
//!
//! The cores report the number of rows of each collection, which is cheap. The selectivity of a condition
//! is estimated from its form. Estimates decide the order of joins and their build sides, never a result.

use std::collections::BTreeMap;

use nodedb_expr::algorithm::Call;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel, Scan};
use nodedb_types::{CollectionId, Value, budget};

use super::graph::Graph;

/// Rows of a collection whose number was not asked for.
const UNKNOWN: f64 = 1000.0;

/// The row count of each collection, for the planner's estimates.
#[derive(Clone, Debug, Default)]
pub struct Sizes(BTreeMap<CollectionId, u64>);

impl Sizes {
    pub fn set(&mut self, collection: CollectionId, rows: u64) {
        self.0.insert(collection, rows);
    }

    pub(super) fn of(&self, scan: &Scan) -> f64 {
        let known = self.0.get(&scan.collection.id);
        known.map_or(UNKNOWN, |rows| (*rows as f64).max(1.0))
    }
}

impl Graph {
    /// Returns the row count of the scanned table, or `None` if the planner was given no count for it.
    pub fn counted_rows(&self, scan: &Scan) -> Option<u64> {
        self.sizes.0.get(&scan.collection.id).copied()
    }

    /// Estimates the number of rows of a relation. The result is at least 1.
    pub fn size(&self, rel: &Rel) -> f64 {
        budget::tick();
        let rows = match rel {
            Rel::Scan(scan) => self.sizes.of(scan),
            Rel::Filter { input, predicate } => {
                let key = match &**input {
                    Rel::Scan(scan) => scan.collection.key_column().map(|key| scan.columns[key]),
                    _ => None,
                };
                let terms = predicate.clone().conjuncts();
                let is_key = |e: &Expr| matches!(e, Expr::Column { id, .. } if Some(*id) == key);
                let by_key = terms.iter().any(|term| match term {
                    Expr::Compare(CompareOp::Eq, l, r) => is_key(l) || is_key(r),
                    _ => false,
                });
                match by_key {
                    true => 1.0,
                    false => terms.iter().map(share).product::<f64>() * self.size(input),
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
                _ => rows *= share(term),
            }
        }
        // Without more knowledge, the values of the smaller side count as a key.
        let least = if is_keyed { left.min(right) } else { 1.0 };
        (rows / keys.values().product::<f64>().max(least)).max(1.0)
    }
}

/// The share of rows for which a condition is true.
fn share(e: &Expr) -> f64 {
    match e {
        Expr::Compare(CompareOp::Eq, ..) | Expr::Same(..) => 0.05,
        Expr::Compare(CompareOp::NotEq, ..) | Expr::Not(_) => 0.9,
        Expr::InList(..) | Expr::InSet(..) | Expr::Call { .. } => 0.1,
        Expr::And(terms) => terms.iter().map(share).product(),
        Expr::Or(terms) => terms.iter().map(share).sum::<f64>().min(1.0),
        _ => 0.3,
    }
}
