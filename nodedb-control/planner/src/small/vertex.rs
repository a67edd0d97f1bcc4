//! Join elimination for the vertices of graph patterns.
//!
//! A vertex is not read if only its key is used and a foreign key proves that it exists ([`VertexReference`]). Its
//! conditions move to the edge or the walk that refers to it. One hop from a given key is then one read of the edges.

use nodedb_bridge::op::ordered::exact;
use nodedb_expr::coercion::is_lossless;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::Rel;
use nodedb_expr::rel::hints::VertexReference;
use nodedb_types::Value;

use super::join::Member;
use super::term::{self, Ids, Term, keys_without};
use super::walk::are_alike;
use super::{Demand, Planned, Planner};
use crate::plan::small::{Needs, Step};
use crate::relational::visible;

impl Planner<'_> {
    /// Plans an inner join without the vertices that foreign keys prove. Returns `None` if it has no such vertex, or if
    /// the other members have no plan.
    pub(super) fn without_vertices(
        &mut self,
        members: &[Member<'_>],
        demand: &Demand,
    ) -> Option<Planned> {
        if !self.foreign_keys_hold || members.iter().all(|own| references(own).is_empty()) {
            return None;
        }
        self.spend(members.len() * demand.terms.len())?;
        let (mut rest, mut below) = (Vec::new(), demand.clone());
        let (mut shown, mut tests) = (Vec::new(), Vec::new());
        for member in members {
            let mut all = references(member).iter();
            let found = all.find_map(|own| Some((own, moved(member, own, members, &below)?)));
            let Some((reference, reduced)) = found else {
                let columns = visible(member.rel).into_iter();
                shown.extend(columns.map(|(id, of)| (id, Expr::column(id, of))));
                rest.push(member.clone());
                continue;
            };
            below = reduced;
            shown.extend(reference.key());
            for [_, (id, of)] in reference.columns.iter().filter(|_| reference.is_nullable) {
                let is_compared = |term: &Term| {
                    matches!(term.expr, Expr::Compare(..))
                        && term.expr.children().any(|e| e.as_column() == Some(*id))
                };
                if !below.terms.iter().any(is_compared) {
                    below.columns.insert(*id);
                    tests.push(term::term(
                        Expr::IsNull(Box::new(Expr::column(*id, *of))).negate(),
                    ));
                }
            }
        }
        if rest.len() == members.len() {
            return None;
        }
        shown.retain(|(id, _)| demand.columns.contains(id));
        shown
            .iter()
            .for_each(|(_, e)| term::add_uses(e, &mut below.columns));
        let planned = self.inner(&rest, below)?;
        Some(
            self.filter(planned, &tests)?
                .then(Needs::Rows, Step::Project(shown)),
        )
    }
}

fn references<'r>(member: &Member<'r>) -> &'r [VertexReference] {
    match member.rel {
        Rel::Scan(scan) => &scan.hints.references,
        _ => &[],
    }
}

/// Rewrites a demand on a join so that it uses `reference` in place of `vertex`. Returns `None` if it needs the vertex.
fn moved(
    vertex: &Member<'_>,
    reference: &VertexReference,
    members: &[Member<'_>],
    demand: &Demand,
) -> Option<Demand> {
    let key: Ids = reference.columns.iter().map(|[key, _]| key.0).collect();
    let [_, (first, _)] = reference.columns.first()?;
    let holder = members.iter().find(|member| member.own.contains(first))?;
    let is_needed = members
        .iter()
        .any(|member| !member.free.is_disjoint(&vertex.own));
    if is_needed || !(&demand.all_columns() & &vertex.own).is_subset(&key) {
        return None;
    }
    let mut below = demand.clone();
    let own = below
        .terms
        .extract_if(.., |term| !term.uses.is_disjoint(&key));
    let (_, conditions) = reference.split_links(own.map(|term| term.expr.clone()).collect())?;
    for condition in conditions {
        let moved = term::term(rewritten(condition, reference));
        let is_movable = match (holder.rel, &moved.expr) {
            (_, Expr::Compare(CompareOp::NotEq, ..)) => true,
            // The walk may start here, and a path without edges does not prove its start.
            (Rel::Walk(walk), Expr::Compare(CompareOp::Eq, ..)) => {
                matches!(walk.min.constant(), Some(Value::Int8(1..)))
            }
            // Only a read of the vertices turns other conditions into the keys that a walk starts from.
            (Rel::Walk(_), _) => false,
            _ => true,
        };
        if !is_movable || !moved.uses.is_disjoint(&key) {
            return None;
        }
        below.terms.push(moved);
    }
    for sort in &mut below.order {
        sort.expr = rewritten(sort.expr.clone(), reference);
    }
    below.order = keys_without(&below.order, &key);
    Some(below)
}

/// Replaces the key columns of a vertex by the columns that refer to them. It leaves a column in a subquery, and one that
/// would need a narrowing cast, which no index serves.
fn rewritten(e: Expr, reference: &VertexReference) -> Expr {
    let referring = |e: &Expr| {
        let mut columns = reference.columns.iter();
        let [_, (id, of)] = columns.find(|[key, _]| e.as_column() == Some(key.0))?;
        Some(Expr::column(*id, *of))
    };
    let widened = |e: Expr, to| match e.data_type() {
        from if are_alike(from, to) => Some(e),
        from if !is_lossless(from, to) => None,
        _ if let Some(value) = e.constant() => Some(Expr::Constant(exact(value, &to)?, to)),
        _ => Some(Expr::Cast {
            operand: Box::new(e),
            to,
            explicit: false,
        }),
    };
    if let Expr::Compare(op, left, right) = &e {
        let [left, right] =
            [left, right].map(|side| referring(side).unwrap_or_else(|| Expr::clone(side)));
        let compared = |to| {
            let sides = (widened(left.clone(), to)?, widened(right.clone(), to)?);
            Some(Expr::Compare(*op, Box::new(sides.0), Box::new(sides.1)))
        };
        if let Some(done) = compared(left.data_type()).or_else(|| compared(right.data_type())) {
            return done;
        }
    }
    e.replace(&|part| widened(referring(part)?, part.data_type()))
}
