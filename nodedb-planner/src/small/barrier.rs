//! Which conditions and sort keys pass a security barrier (S1).
//!
//! They must be leakproof. That is not enough if hidden rows leave the cores, as under a policy with a subquery. Such rows
//! count towards the executor's limits, and the order of a result can show whether the executor gave up. So only indexed
//! columns may then select rows below the barrier. Lookups need these columns.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Rel, Scan};

use super::term::{self, Ids, add_uses, ids, uses};
use super::{Demand, Planned, Planner};
use crate::access::expression_index::partial;

impl Planner<'_> {
    /// Plans a security barrier over `input`.
    pub(super) fn barrier(&mut self, input: &Rel, mut demand: Demand) -> Option<Planned> {
        let protected = match is_filtered_by_cores(input) {
            true => Ids::new(),
            false => &ids(input) - &indexed(input),
        };
        let passes = |e: &Expr| term::is_leakproof(e) && uses(e).is_disjoint(&protected);
        let above = demand.retain(|term| passes(&term.expr));
        let safe = demand
            .order
            .iter()
            .take_while(|key| passes(&key.expr))
            .count();
        demand.order.truncate(safe);
        let planned = self.rel(input, demand)?;
        self.filter(planned, &above)
    }
}

/// Whether a relation is one table whose conditions are all tested by the cores.
fn is_filtered_by_cores(rel: &Rel) -> bool {
    match rel {
        Rel::Scan(scan) => !scan.is_fenced,
        Rel::Project { input, .. } | Rel::Filter { input, .. } => {
            rel.expressions().into_iter().all(Expr::runs_on_cores) && is_filtered_by_cores(input)
        }
        _ => false,
    }
}

/// Returns the columns of a relation that hold the values of indexed columns.
fn indexed(rel: &Rel) -> Ids {
    match rel {
        Rel::Scan(scan) => indexed_in(scan),
        Rel::Project { input, expressions }
        | Rel::Aggregate {
            input,
            keys: expressions,
            ..
        } => {
            let below = indexed(input);
            let copy = |(id, e): &(ColumnId, Expr)| below.contains(&e.as_column()?).then_some(*id);
            expressions.iter().filter_map(copy).collect()
        }
        Rel::SetOperation {
            left,
            right,
            columns,
            ..
        } => {
            let of = |side: &Rel| -> Ids {
                let below = indexed(side);
                let pairs = columns.iter().zip(side.columns());
                pairs
                    .filter(|(_, own)| below.contains(&own.0))
                    .map(|(column, _)| column.0)
                    .collect()
            };
            &of(left) & &of(right)
        }
        _ => rel.inputs().into_iter().flat_map(indexed).collect(),
    }
}

/// Returns the columns of a table's primary key, ordered indexes and partial indexes.
fn indexed_in(scan: &Scan) -> Ids {
    let ordered = scan.indexes.iter().filter(|index| index.method == "btree");
    let positions = ordered
        .flat_map(|index| &index.columns)
        .chain(&scan.collection.key);
    let mut all: Ids = positions.map(|at| scan.columns[*at]).collect();
    for (_, e) in scan.computed.iter().filter(|(_, e)| partial(e).is_some()) {
        add_uses(e, &mut all);
    }
    all
}
