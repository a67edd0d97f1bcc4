//! Estimates the number of distinct values of columns.
//!
//! Columns that a query equates draw their values from one domain. If one of them is a primary key, the
//! domain has as many values as that collection has rows. Otherwise the smallest collection counts, unless samples show
//! otherwise. The idea is from T. Ebergen: Join Order Optimization with (Almost) No Statistics, 2022.

use std::collections::BTreeMap;

use nodedb_expr::expr::ColumnId;
use nodedb_expr::rel::Rel;

use super::graph::Graph;
use crate::access::selectivity::Estimator;

/// The size estimates for a column of a collection: its number of rows and of distinct values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Domain {
    pub scan: u32,
    /// The number of rows in the table that contains the column being estimated.
    pub rows: f64,
    pub values: f64,
    is_key: bool,
    is_sampled: bool,
}

#[derive(Debug, Default)]
pub(super) struct Domains {
    columns: BTreeMap<ColumnId, Domain>,
    /// For each column, those that are equated with it or are copies of it.
    equal: BTreeMap<ColumnId, Vec<ColumnId>>,
    /// Whether any table has rows that are hidden from the statement's role.
    pub has_hidden_rows: bool,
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
            domains.gather(rel, graph);
        }
        while let Some(first) = domains.equal.keys().next().copied() {
            domains.unite(first);
        }
        domains
    }

    pub(super) fn of(&self, column: ColumnId) -> Option<Domain> {
        self.columns.get(&column).copied()
    }

    fn gather(&mut self, rel: &Rel, graph: &Graph) {
        for input in rel.inputs() {
            self.gather(input, graph);
        }
        match rel {
            Rel::Scan(scan) => {
                let (rows, sample) = (graph.table_rows(scan), Estimator::of(scan));
                let statistics = scan.hints.statistics.as_ref();
                self.has_hidden_rows |=
                    statistics.is_some_and(|own| own.hidden_magnitude().is_some());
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
                            is_sampled: sampled.is_some(),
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
                            is_sampled: false,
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
        let most = domains().map(|d| d.values).fold(1.0, f64::max);
        let values = of_key.unwrap_or(domains().map(|d| d.rows).fold(most, f64::min));
        // A small table may hold only some of the values. Samples are imprecise, so only a clear excess counts.
        let larger = domains().filter(|d| d.is_sampled && d.values > 4.0 * values);
        let values = larger.map(|d| d.values).fold(values, f64::max);
        for (id, domain) in members {
            self.columns.insert(id, Domain { values, ..domain });
        }
    }
}
