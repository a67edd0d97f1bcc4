//! Graph walks. A walk starts at the ends whose keys its conditions fix, and reads each frontier with a lookup.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::Rel;
use nodedb_expr::rel::walk::{Walk, WalkLookup};
use nodedb_types::{DataType, Value};

use super::term::{self, Ids, Term};
use super::{Demand, Planned, Planner, parts};
use crate::plan::small::{Equality, FrontierRead, GraphWalk, Node, Subplan};

/// The estimated number of edges of a vertex.
const DEGREE: f64 = 8.0;
/// The most hops that an estimate counts. The executor gives up if a longer walk keeps growing.
const HOPS_MAX: i64 = 3;

/// Whether a query has a graph walk, or a vertex that a foreign key proves.
pub(super) fn has_pattern(rel: &Rel) -> bool {
    let is_part = |rel: &Rel| match rel {
        Rel::Scan(scan) => !scan.hints.references.is_empty(),
        other => matches!(other, Rel::Walk(_)),
    };
    parts::count(rel, is_part) > 0
}

/// Whether values of two types have the same representation and the same equality.
pub(super) fn are_alike(one: DataType, other: DataType) -> bool {
    one == other || matches!((one, other), (DataType::Text(_), DataType::Text(_)))
}

/// Takes the equalities out of `terms` that fix the whole key of an end of a walk. Returns `None` if neither end has them.
pub(super) fn known_ends(walk: &Walk, terms: &mut Vec<Term>) -> Option<[Vec<Equality>; 2]> {
    let own: Ids = walk.columns().into_iter().map(|(id, _)| id).collect();
    let ends = walk.ends.each_ref().map(|end| {
        let mut rest = terms.clone();
        let value = |&(column, of): &(ColumnId, DataType)| {
            let (at, outer) = rest.iter().enumerate().find_map(|(at, term)| {
                let (inner, outer) = term::sides(&term.expr, &own)?;
                let is_key = matches!(inner, Expr::Column { id, .. } if *id == column);
                (is_key && are_alike(of, outer.data_type())).then(|| (at, outer.clone()))
            })?;
            rest.remove(at);
            let inner = Expr::column(column, of);
            Some(Equality { inner, outer })
        };
        let key: Option<Vec<_>> = end.columns.iter().map(value).collect();
        key.inspect(|_| *terms = rest).unwrap_or_default()
    });
    ends.iter().any(|key| !key.is_empty()).then_some(ends)
}

impl Planner<'_> {
    pub(super) fn walk(&mut self, walk: &Walk, mut demand: Demand) -> Option<Planned> {
        let (mut walk, wanted) = (walk.clone(), demand.all_columns());
        let ends = known_ends(&walk, &mut demand.terms)?;
        let is_known = ends.each_ref().map(|key| !key.is_empty());
        if self.foreign_keys_hold {
            walk.trust_foreign_keys();
        }
        let (mut lookups, mut per_vertex, mut depth) = (Vec::new(), 0.0, 0);
        for lookup in walk.lookups(is_known, &wanted) {
            let (planned, uses) = self.frontier(&lookup)?;
            per_vertex = planned.total.max(per_vertex);
            depth = planned.depth.max(depth);
            let (node, mut columns) = (Box::new(planned.node), lookup.rel.columns());
            columns.retain(|(id, _)| lookup.columns.contains(id));
            lookups.push(FrontierRead {
                input: lookup.input,
                plan: Subplan { node, uses },
                columns,
            });
        }
        let mut hops = match walk.max.as_ref().and_then(Expr::constant) {
            Some(Value::Int8(max)) => (*max).clamp(1, HOPS_MAX),
            _ => HOPS_MAX,
        };
        let is_between = is_known == [true; 2];
        if is_between && walk.selector.is_some() {
            hops = (hops + 1) / 2;
        }
        let vertices = DEGREE.powi(hops as i32 - 1);
        let total = 1.0 + vertices * per_vertex;
        let planned = Planned {
            node: Node::Walk(Box::new(GraphWalk {
                walk,
                wanted,
                ends,
                lookups,
            })),
            rows: if is_between { 1.0 } else { vertices * DEGREE },
            is_guessed: false,
            startup: total,
            total,
            sorted: 0,
            depth: depth + 2,
        };
        self.filter(planned, &demand.terms)
    }

    /// Plans a lookup of a walk. Also returns the columns of the outer row, which hold the key that is looked up.
    fn frontier(&mut self, lookup: &WalkLookup<'_>) -> Option<(Planned, Vec<ColumnId>)> {
        let (mut demand, mut uses) = (Demand::of(lookup.columns.clone()), Vec::new());
        for &(column, of) in &lookup.key {
            let value = self.fresh();
            let link = term::equal(Expr::column(column, of), Expr::column(value, of));
            demand.terms.push(term::term(link));
            uses.push(value);
        }
        Some((self.rel(lookup.rel, demand)?, uses))
    }
}
