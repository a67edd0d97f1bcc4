//! The order of neighbouring inner joins.
//!
//! Of all pairs of relations that a condition connects, the one with the smallest result is joined, until one
//! relation is left (L. Fegaras: A New Heuristic for Optimizing Large Queries, 1998). So small tables meet
//! before they meet a large one. The larger side of each join is the left one, which is not kept in memory.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{JoinKind, Rel};

use super::graph::{Graph, Named, filter, join, one_row, visible};

/// A condition, and the numbers of the relations that it refers to.
type Term = (Expr, BTreeSet<usize>);

/// Chooses the order of the inner joins of `relations`, and returns the join tree. Each condition in `terms` refers to
/// several of the relations.
pub(super) fn joins(graph: &Graph, relations: Vec<Rel>, terms: Vec<Expr>) -> Rel {
    let mut owners = BTreeMap::new();
    for (at, relation) in relations.iter().enumerate() {
        owners.extend(visible(relation).into_iter().map(|(id, _)| (id, at)));
    }
    let term = |e: Expr| {
        let mut used = Named::new();
        graph.used(&e, &mut used);
        (
            e,
            used.keys()
                .filter_map(|id| owners.get(id).copied())
                .collect(),
        )
    };
    let mut terms: Vec<Term> = terms.into_iter().map(term).collect();
    let mut sizes: BTreeMap<usize, f64> = relations
        .iter()
        .map(|r| graph.size(r))
        .enumerate()
        .collect();
    let mut relations = relations;
    while let Some(([a, b], rows)) = cheapest(graph, &sizes, &terms) {
        for (_, of) in &mut terms {
            if of.remove(&b) {
                of.insert(a);
            }
        }
        let on = terms
            .extract_if(.., |(_, of)| of.iter().eq([&a]))
            .map(|(e, _)| e);
        let sides = if sizes[&a] < sizes[&b] {
            [b, a]
        } else {
            [a, b]
        };
        let [left, right] = sides.map(|at| std::mem::replace(&mut relations[at], one_row()));
        relations[a] = join(JoinKind::Inner, left, right, on.collect());
        sizes.remove(&b);
        sizes.insert(a, rows);
    }
    filter(
        relations.swap_remove(0),
        terms.into_iter().map(|(e, _)| e).collect(),
    )
}

/// The pair to join next, the lower number first, and its rows; `None` when one relation is left.
fn cheapest(
    graph: &Graph,
    sizes: &BTreeMap<usize, f64>,
    terms: &[Term],
) -> Option<([usize; 2], f64)> {
    let mut pairs: BTreeMap<[usize; 2], Vec<&Expr>> = BTreeMap::new();
    for (e, of) in terms.iter().filter(|(_, of)| of.len() == 2) {
        pairs
            .entry([*of.first()?, *of.last()?])
            .or_default()
            .push(e);
    }
    if pairs.is_empty() {
        // The product of the two smallest; if possible, of two that bring a condition closer.
        let mut all: Vec<usize> = match terms.iter().find(|(_, of)| of.len() > 2) {
            Some((_, of)) => of.iter().copied().collect(),
            None => sizes.keys().copied().collect(),
        };
        all.sort_by(|a, b| sizes[a].total_cmp(&sizes[b]));
        let [a, b] = *all.first_chunk()?;
        pairs.insert([a.min(b), a.max(b)], Vec::new());
    }
    let rows = pairs
        .into_iter()
        .map(|([a, b], on)| ([a, b], graph.joined(sizes[&a], sizes[&b], on)));
    rows.min_by(|a, b| a.1.total_cmp(&b.1))
}
