//! Several text scores of one table. A set query has one ranking, so each further score comes from a copy of the scan,
//! which is joined by key.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{JoinKind, Rel, Scan};

use super::joined::{COPY_ID_BIT, same_row};
use super::{is_within, project};
use crate::relational::graph::{Columns, Graph, any_scan, column, filter, join, one_row, visible};
use crate::relational::{Wanted, of_inputs, of_parts};

/// Leaves each scan at most one score that is read. Conditions must have been pushed down.
pub(in crate::relational) fn separate_scores(graph: &mut Graph) {
    let has_several = |rel: &Rel| any_scan(rel, &|scan| scores(scan).len() > 1);
    if !has_several(&graph.root) && !graph.parts.iter().any(|part| has_several(&part.rel)) {
        return;
    }
    let shown = visible(&graph.root).into_iter().map(|(id, _)| id).collect();
    for (part, wanted) in of_parts(graph, &shown).iter().enumerate() {
        let mut rel = std::mem::replace(&mut graph.parts[part].rel, one_row());
        visit(graph, &mut rel, wanted);
        graph.parts[part].rel = rel;
    }
    let mut root = std::mem::replace(&mut graph.root, one_row());
    visit(graph, &mut root, &shown);
    graph.root = root;
}

fn scores(scan: &Scan) -> Columns {
    let scores = scan.extras.iter().filter(|own| own.is_score());
    scores.map(|own| (own.column, own.data_type())).collect()
}

fn visit(graph: &mut Graph, rel: &mut Rel, wanted: &Wanted) {
    let (mut below, mut terms) = (&*rel, Vec::new());
    while let Rel::Filter { input, predicate } = below {
        terms.splice(..0, predicate.clone().conjuncts());
        below = input;
    }
    let Rel::Scan(scan) = below else {
        let wanted = of_inputs(rel, wanted);
        for (input, wanted) in rel.inputs_mut().into_iter().zip(&wanted) {
            visit(graph, input, wanted);
        }
        return;
    };
    let (mut read, tested) = (
        scores(scan),
        Columns::from_iter(terms.iter().flat_map(Expr::columns)),
    );
    read.retain(|own| wanted.contains(&own.0) || tested.contains(own));
    if read.len() > 1 {
        *rel = joined(graph, scan, terms, &read);
    }
}

/// Returns the rows of `scan` that satisfy `terms`, with all of `scores`.
fn joined(graph: &mut Graph, scan: &Scan, terms: Vec<Expr>, scores: &Columns) -> Rel {
    let (each, above): (Vec<_>, Vec<_>) = terms
        .into_iter()
        .partition(|e| e.runs_on_cores() && scan.is_plain(e) && is_within(e, &scan.visible()));
    let mut first = scan.clone();
    first
        .extras
        .retain(|own| scores[1..].iter().all(|(id, _)| *id != own.column));
    let mut rows = filter(Rel::Scan(first), each.clone());
    for score in &scores[1..] {
        let (key, id) = (scan.row_key(), scan.id | COPY_ID_BIT);
        let renamed = graph.fresh_for(&key);
        let shown = renamed.iter().zip(&key).chain([(score, score)]);
        let copy = filter(Rel::Scan(Scan { id, ..scan.clone() }), each.clone());
        let copy = project(copy, shown.map(|(to, from)| (to.0, column(from))).collect());
        rows = join(JoinKind::Inner, rows, copy, same_row(scan, &renamed));
    }
    filter(rows, above)
}
