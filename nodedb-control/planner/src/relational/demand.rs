//! Which columns an operator needs of its inputs.

use std::borrow::Cow;
use std::collections::BTreeSet;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::Rel;

use super::graph::{Graph, visible};

pub type Wanted = BTreeSet<ColumnId>;

fn add(e: &Expr, wanted: &mut Wanted) {
    wanted.extend(e.columns().into_iter().map(|(id, _)| id));
}

/// Returns the output columns that the operator `rel` must compute. These are the columns that its parent reads
/// (`wanted`), plus any whose expressions have side effects, such as `nextval`.
pub fn with_effects<'w>(rel: &Rel, wanted: &'w Wanted) -> Cow<'w, Wanted> {
    let mut all = Cow::Borrowed(wanted);
    if let Rel::Project { expressions, .. } = rel {
        for (id, _) in expressions.iter().filter(|(_, e)| e.has_effects()) {
            all.to_mut().insert(*id);
        }
    }
    all
}

/// Returns the columns that each input of the operator `rel` must provide, so that `rel` can produce the columns
/// `wanted`.
pub fn of_inputs(rel: &Rel, wanted: &Wanted) -> Vec<Wanted> {
    let wanted = &*with_effects(rel, wanted);
    match rel {
        Rel::Project { expressions, .. } => {
            let mut inner = Wanted::new();
            for (_, e) in expressions.iter().filter(|(id, _)| wanted.contains(id)) {
                add(e, &mut inner);
            }
            vec![inner]
        }
        Rel::Aggregate {
            keys, aggregates, ..
        } => {
            let mut inner = Wanted::new();
            keys.iter().for_each(|(_, e)| add(e, &mut inner));
            for (_, call) in aggregates.iter().filter(|(id, _)| wanted.contains(id)) {
                let order = call.order.iter().map(|key| &key.expr);
                for e in call.arguments.iter().chain(&call.filter).chain(order) {
                    add(e, &mut inner);
                }
            }
            vec![inner]
        }
        Rel::Algorithm { inputs, .. } => {
            let all = |input: &Rel| input.columns().into_iter().map(|c| c.0).collect();
            inputs.iter().map(all).collect()
        }
        // What is distinct is decided by all columns.
        Rel::Distinct { input, .. } => vec![input.columns().into_iter().map(|c| c.0).collect()],
        Rel::SetOperation { left, right, .. }
        | Rel::Recursive {
            start: left,
            step: right,
            ..
        } => [left, right]
            .map(|side| side.columns().into_iter().map(|c| c.0).collect())
            .into(),
        Rel::Walk(walk) => walk.wanted_of_inputs(wanted),
        Rel::Window { calls, .. } => {
            let mut inner = wanted.clone();
            for (id, call) in calls {
                if inner.remove(id) {
                    call.expressions().for_each(|e| add(e, &mut inner));
                }
            }
            vec![inner]
        }
        other => {
            let mut inner = wanted.clone();
            other
                .expressions()
                .into_iter()
                .for_each(|e| add(e, &mut inner));
            let sides = other.inputs().into_iter().map(|input| {
                let own = visible(input).into_iter().map(|(id, _)| id);
                own.filter(|id| inner.contains(id)).collect()
            });
            sides.collect()
        }
    }
}

/// Returns, for each shared subplan of a query, the columns that it must compute because some operator reads them.
/// `shown` is the set of the query's result columns.
pub fn of_parts(graph: &Graph, shown: &Wanted) -> Vec<Wanted> {
    let mut parts = vec![Wanted::new(); graph.parts.len()];
    let mut changed = walk(graph, &graph.root, shown, &mut parts);
    // A part is read by others, whose wants grow with those of their readers. There are no circles,
    // so this ends after as many rounds as parts lie upon one another.
    while changed {
        changed = false;
        for (at, part) in graph.parts.iter().enumerate() {
            let wanted = parts[at].clone();
            changed |= walk(graph, &part.rel, &wanted, &mut parts);
        }
    }
    parts
}

/// Adds what a tree wants of the parts that it reads; says whether that is more than before.
fn walk(graph: &Graph, rel: &Rel, wanted: &Wanted, parts: &mut [Wanted]) -> bool {
    if let Rel::Shared { part, columns } = rel {
        let given = columns.iter().zip(&graph.parts[*part].columns);
        let more = given.filter(|((id, _), _)| wanted.contains(id));
        let before = parts[*part].len();
        parts[*part].extend(more.map(|(_, (own, _))| *own));
        return parts[*part].len() > before;
    }
    let inner = of_inputs(rel, wanted);
    let mut changed = false;
    for (input, wanted) in rel.inputs().into_iter().zip(&inner) {
        changed |= walk(graph, input, wanted, parts);
    }
    changed
}
