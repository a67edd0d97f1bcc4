//! Estimates the number of distinct values of columns.
//!
//! Columns that a query equates draw their values from one domain. If one of them is a primary key, the
//! domain has as many values as that collection has rows. Otherwise the smallest collection counts, unless samples show fewer
//! values. The idea is from T. Ebergen: Join Order Optimization with (Almost) No Statistics, 2022.

use std::collections::BTreeMap;

use nodedb_expr::expr::ColumnId;
use nodedb_expr::rel::Rel;

use super::graph::Graph;
use super::size::table_rows;
use crate::access::selectivity::Estimator;

/// The size estimates for a column of a collection: its number of rows and of distinct values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Domain {
    pub scan: u32,
    /// The number of rows in the table that contains the column being estimated.
    pub rows: f64,
    pub values: f64,
    is_key: bool,
}

#[derive(Debug, Default)]
pub(super) struct Domains {
    columns: BTreeMap<ColumnId, Domain>,
    /// For each column, those that are equated with it or are copies of it.
    equal: BTreeMap<ColumnId, Vec<ColumnId>>,
}

impl Domains {
    pub(super) fn new(graph: &Graph) -> Domains {
        let mut domains = Domains::default();
        for rel in graph
            .parts
            .iter()
            .map(|part| &part.rel)
            .chain([&graph.root])
        {
            domains.gather(rel);
        }
        while let Some(first) = domains.equal.keys().next().copied() {
            domains.unite(first);
        }
        domains
    }

    pub(super) fn of(&self, column: ColumnId) -> Option<Domain> {
        self.columns.get(&column).copied()
    }

    fn gather(&mut self, rel: &Rel) {
        for input in rel.inputs() {
            self.gather(input);
        }
        match rel {
            Rel::Scan(scan) => {
                let (rows, sample) = (table_rows(scan), Estimator::of(scan));
                for (at, id) in scan.columns.iter().enumerate() {
                    let is_key = scan.collection.key_column() == Some(at);
                    let sampled = sample.as_ref().and_then(|sample| sample.distinct(at));
                    self.columns.insert(
                        *id,
                        Domain {
                            scan: scan.id,
                            rows,
                            values: sampled.unwrap_or(rows),
                            is_key,
                        },
                    );
                }
            }
            Rel::Project {
                expressions: list, ..
            }
            | Rel::Aggregate { keys: list, .. } => {
                for (id, e) in list {
                    if let Some(from) = e.as_column()
                        && let Some(domain) = self.of(from)
                    {
                        self.columns.insert(*id, domain);
                        self.equate(*id, from);
                    }
                }
            }
            // Its ends get their number of values from the keys that they are equated with.
            Rel::Walk(walk) => {
                for (id, _) in walk.ends.iter().flat_map(|end| &end.columns) {
                    let (scan, rows) = (u32::MAX, f64::MAX);
                    self.columns.insert(
                        *id,
                        Domain {
                            scan,
                            rows,
                            values: rows,
                            is_key: false,
                        },
                    );
                }
            }
            Rel::Filter { predicate: on, .. } | Rel::Join { on, .. } => on.visit(&mut |e| {
                if let Some((l, r)) = e.equated() {
                    self.equate(l, r);
                }
            }),
            _ => {}
        }
    }

    fn equate(&mut self, a: ColumnId, b: ColumnId) {
        self.equal.entry(a).or_default().push(b);
        self.equal.entry(b).or_default().push(a);
    }

    /// Gives one number of values to all columns that are connected with this one.
    fn unite(&mut self, first: ColumnId) {
        let (mut open, mut members) = (vec![first], Vec::new());
        while let Some(id) = open.pop() {
            if let Some(others) = self.equal.remove(&id) {
                open.extend(others);
                members.extend(self.of(id).map(|domain| (id, domain)));
            }
        }
        let domains = || members.iter().map(|(_, domain)| domain);
        let of_key = domains()
            .filter(|d| d.is_key)
            .map(|d| d.rows)
            .reduce(f64::max);
        let sampled = domains().map(|d| d.values).fold(1.0, f64::max);
        let values = of_key.unwrap_or(domains().map(|d| d.rows).fold(sampled, f64::min));
        for (id, domain) in members {
            self.columns.insert(id, Domain { values, ..domain });
        }
    }
}
