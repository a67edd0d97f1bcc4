//! Computes the select lists of views and derived tables late, where they can raise a data error.
//!
//! In `t JOIN (SELECT k, x::int AS n FROM u) v USING (k)`, the cast must not see rows of `u` that have no partner. So
//! it moves above the joins and filters around its query, unless their conditions read it. A column that nothing reads is
//! not computed at all. Volatile expressions stay where they are.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel, SetKind, SubqueryKind};
use nodedb_types::{DataType, Value};

use super::graph::{
    Graph, Named, column, extend, for_subqueries, kept, one_row, only_if, substituted, visible,
};
use super::raising::{raises, tree_raises};

type Expressions = Vec<(ColumnId, Expr)>;

/// Expressions on their way up. Those of a layer may read the results of earlier layers.
type Layers = Vec<Expressions>;

/// Postpones the expressions of the plan's select lists that can raise a data error.
pub(super) fn postpone(graph: &mut Graph) {
    let mut root = std::mem::replace(&mut graph.root, one_row());
    let read = visible(&root).into_iter().collect();
    query(graph, &mut root, read);
    graph.root = root;
}

fn query(graph: &mut Graph, rel: &mut Rel, read: Named) {
    if tree_raises(rel) {
        drop_unread(graph, rel, read);
        lift(graph, rel);
        subqueries(graph, rel);
    }
}

fn subqueries(graph: &mut Graph, rel: &mut Rel) {
    for input in rel.inputs_mut() {
        subqueries(graph, input);
    }
    for_subqueries(rel, &mut |subquery| {
        let read = match subquery.kind {
            SubqueryKind::Exists => Named::new(),
            _ => subquery.columns.iter().copied().collect(),
        };
        query(graph, &mut subquery.rel, read);
    });
}

/// Replaces with NULL the expressions that can raise and that the columns `read` of `rel` do not depend on.
fn drop_unread(graph: &Graph, rel: &mut Rel, mut read: Named) {
    match rel {
        Rel::Project { input, expressions } => {
            let mut below = Named::new();
            for (id, e) in expressions {
                if read.contains_key(id) || e.is_volatile() {
                    graph.used(e, &mut below);
                } else if raises(e) {
                    *e = Expr::Constant(Value::Null, e.data_type());
                }
            }
            drop_unread(graph, input, below);
        }
        Rel::SetOperation {
            kind: SetKind::Union,
            all: true,
            left,
            right,
            columns,
        } => {
            for side in [left, right] {
                let pairs = side.columns().into_iter().zip(columns.iter());
                let below = pairs.filter(|(_, (id, _))| read.contains_key(id));
                drop_unread(graph, side, below.map(|(own, _)| own).collect());
            }
        }
        Rel::Join {
            left, right, on, ..
        } => {
            graph.used(on, &mut read);
            drop_unread(graph, right, read.clone());
            read.extend(graph.free(right));
            drop_unread(graph, left, read);
        }
        Rel::Filter { .. }
        | Rel::Sort { .. }
        | Rel::Limit { .. }
        | Rel::Window { .. }
        | Rel::Expand { .. }
        | Rel::Aggregate { .. } => {
            for e in rel.expressions() {
                graph.used(e, &mut read);
            }
            drop_unread(graph, rel.inputs_mut().swap_remove(0), read);
        }
        _ => {
            for input in rel.inputs_mut() {
                let all = visible(input).into_iter().collect();
                drop_unread(graph, input, all);
            }
        }
    }
}

/// Whether an operator is or becomes a join, or filters one.
fn is_joining(rel: &Rel) -> bool {
    match rel {
        Rel::Filter { input, predicate } => predicate.has_subquery() || is_joining(input),
        other => matches!(other, Rel::Join { .. }),
    }
}

fn lift(graph: &mut Graph, rel: &mut Rel) {
    if !is_joining(rel) {
        return lift_in_inputs(graph, rel);
    }
    // The joins of a graph pattern keep the form that `super::walk` looks for.
    if rel.has_walk() {
        return;
    }
    let columns = visible(rel);
    let layers = take(graph, rel, Named::new());
    if !layers.is_empty() {
        let joined = std::mem::replace(rel, one_row());
        *rel = Rel::Project {
            input: Box::new(layers.into_iter().fold(joined, extend)),
            expressions: kept(&columns),
        };
    }
}

fn lift_in_inputs(graph: &mut Graph, rel: &mut Rel) {
    for input in rel.inputs_mut() {
        lift(graph, input);
    }
}

/// Takes the expressions that can raise out of a tree of joins, filters and projections. The columns `needed` stay.
fn take(graph: &mut Graph, rel: &mut Rel, mut needed: Named) -> Layers {
    match rel {
        Rel::Filter { input, predicate } => {
            graph.used(predicate, &mut needed);
            take(graph, input, needed)
        }
        Rel::Join {
            kind: kind @ (JoinKind::Inner | JoinKind::Left | JoinKind::Right | JoinKind::Full),
            left,
            right,
            on,
        } => {
            graph.used(on, &mut needed);
            let mut of_right = take(graph, right, needed.clone());
            needed.extend(graph.free(right));
            let mut layers = take(graph, left, needed);
            if matches!(kind, JoinKind::Right | JoinKind::Full) {
                null_if_missing(graph, left, &mut layers);
            }
            if matches!(kind, JoinKind::Left | JoinKind::Full) {
                null_if_missing(graph, right, &mut of_right);
            }
            layers.extend(of_right);
            layers
        }
        Rel::Project { input, expressions } if !matches!(**input, Rel::Aggregate { .. }) => {
            take_of_list(graph, input, expressions, &needed)
        }
        _ => {
            lift_in_inputs(graph, rel);
            Layers::new()
        }
    }
}

/// Makes the expressions that were taken from one side of an outer join NULL where that side has no row.
fn null_if_missing(graph: &mut Graph, side: &mut Rel, layers: &mut Layers) {
    if layers.is_empty() {
        return;
    }
    let is_present = graph.fresh();
    let rows = std::mem::replace(side, one_row());
    *side = extend(rows, vec![(is_present, Expr::bool(true))]);
    for (_, e) in layers.iter_mut().flatten() {
        only_if(Expr::column(is_present, DataType::Bool), e);
    }
}

/// Whether an expression reads a materialized CTE. The references to a correlated one share their rows only while they
/// stay inside their lateral subquery.
fn reads_materialized(e: &Expr) -> bool {
    fn is_in(rel: &Rel) -> bool {
        matches!(rel, Rel::Materialized { .. })
            || rel.inputs().into_iter().any(is_in)
            || rel.expressions().into_iter().any(reads_materialized)
    }
    e.any(|part| matches!(part, Expr::Subquery(subquery) if is_in(&subquery.rel)))
}

/// Takes expressions out of a projection and its input. The projection then passes on the columns that they read.
fn take_of_list(
    graph: &mut Graph,
    input: &mut Rel,
    expressions: &mut Expressions,
    needed: &Named,
) -> Layers {
    let stays = |id: &ColumnId, e: &Expr| {
        needed.contains_key(id) || e.is_volatile() || reads_materialized(e)
    };
    let mut below = Named::new();
    for (_, e) in expressions.iter().filter(|(id, e)| stays(id, e)) {
        graph.used(e, &mut below);
    }
    let mut layers = take(graph, input, below);
    let is_late = |(id, e): &mut (ColumnId, Expr)| {
        let mut used = Named::new();
        graph.used(e, &mut used);
        let reads_taken = layers.iter().flatten().any(|(id, _)| used.contains_key(id));
        !stays(id, e) && (reads_taken || !used.is_empty() && raises(e))
    };
    let late: Expressions = expressions.extract_if(.., is_late).collect();
    if late.is_empty() {
        return Layers::new();
    }
    // Ids below a projection may occur again in a copy of its query, so all that leave it are new.
    let mut names = Expressions::new();
    for (id, e) in layers.iter_mut().flatten() {
        let new = graph.fresh();
        names.push((std::mem::replace(id, new), Expr::column(new, e.data_type())));
    }
    layers.push(late);
    let mut used = Named::new();
    for (_, e) in layers.iter().flatten() {
        graph.used(e, &mut used);
    }
    for own in visible(input)
        .iter()
        .filter(|(id, _)| used.contains_key(id))
    {
        let new = graph.fresh();
        expressions.push((new, column(own)));
        names.push((own.0, Expr::column(new, own.1)));
    }
    for (_, e) in layers.iter_mut().flatten() {
        *e = renamed(graph, std::mem::replace(e, Expr::bool(true)), &names);
    }
    layers
}

/// Replaces columns in an expression, and the references of its subqueries to them.
fn renamed(graph: &Graph, e: Expr, names: &Expressions) -> Expr {
    let Ok(done) = substituted(e, names).transform::<!>(&mut |mut part| {
        if let Expr::Subquery(subquery) = &mut part {
            let free = graph.free(&subquery.rel);
            subquery.rel.map_expressions::<!>(&mut |e| match e {
                Expr::Column { id, .. } if free.contains_key(&id) => Ok(substituted(e, names)),
                other => Ok(other),
            })?;
        }
        Ok(part)
    });
    done
}
