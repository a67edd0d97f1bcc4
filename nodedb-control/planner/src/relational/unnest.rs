//! Decorrelation: turns dependent joins, whose right side refers to the left side, into ordinary joins.
//!
//! Two ways, tried in this order:
//!
//! 1. **Pulling up** ([`super::pull`]): the conditions that refer to the left side move into the
//!    join. Enough for most queries that people write.
//! 2. **Pushing down** (this module), which works for every query: the right side is computed once
//!    for each distinct combination of the values that it refers to (the *domain*) and joined on
//!    these. The domain goes down through the right side's operators until nothing below refers to
//!    it: a filter or a projection uses its columns, a grouping or a window has them as further keys,
//!    a limit becomes a row number per combination. (T. Neumann, A. Kemper: Unnesting Arbitrary
//!    Queries, BTW 2015.)
//!
//! Each join below `J` is done before `J`, so what is pushed through never has a dependent join. The
//! domain is a part of the graph ([`Rel::Shared`]), and so is the left side that it is made of. NULL
//! counts as a value of the domain.
//!
//! A domain can also number its rows. The number then stands for a large value in joins and groupings, which would
//! otherwise copy and compare an array once for each of its elements.

mod push;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Rel, SortKey, WindowCall, WindowKind};
use nodedb_types::{DataType, Failure, Result, Value};

use self::push::{domain_sides, numbered};
use super::graph::{Columns, Graph, column, filter, join, one_row, substituted, visible};
use super::guards;
use super::pull::{self, Pulled};
use super::raising::{plan_raises, raises};

/// Decorrelates the plan: turns every dependent join into an ordinary join.
pub(super) fn unnest(graph: &mut Graph) -> Result<()> {
    // Parts that flattening made lie below joins of the tree; those made here are done already.
    for part in 0..graph.parts.len() {
        let rel = std::mem::replace(&mut graph.parts[part].rel, one_row());
        graph.parts[part].rel = rewrite(graph, rel)?;
    }
    let root = std::mem::replace(&mut graph.root, one_row());
    graph.root = rewrite(graph, root)?;
    Ok(())
}

fn rewrite(graph: &mut Graph, mut rel: Rel) -> Result<Rel> {
    guards::lower_conditions(graph, &mut rel);
    for slot in rel.inputs_mut() {
        let input = std::mem::replace(slot, one_row());
        *slot = rewrite(graph, input)?;
    }
    let outer = match &rel {
        Rel::Join { left, right, .. } | Rel::Mark { left, right, .. } => {
            let free = graph.free(right);
            let mut outer = visible(left);
            outer.retain(|(id, _)| free.contains_key(id));
            outer
        }
        _ => return Ok(rel),
    };
    if outer.is_empty() {
        return Ok(rel);
    }
    if rel.inputs().last().is_some_and(|r| runs_for_each_row(r)) {
        return by_row(graph, rel, outer);
    }
    // A condition that is pulled up could no longer choose the start of a walk.
    let pulled = if rel.inputs().last().is_some_and(|right| right.has_walk()) {
        Pulled::Not(rel)
    } else {
        match pull::simple(graph, rel, &outer, false) {
            Pulled::Not(rel) => {
                pull_guarded(graph, &rel, &outer).map_or(Pulled::Not(rel), Pulled::Done)
            }
            done => done,
        }
    };
    match pulled {
        Pulled::Done(rel) => Ok(rel),
        Pulled::Not(rel) if outer.iter().any(|(_, t)| has_equal_forms(*t)) => {
            by_row(graph, rel, outer)
        }
        Pulled::Not(rel) => by_domain(graph, rel, &outer, false),
    }
}

/// Pulls up the conditions of a right side that can raise a data error, after guards have taken their place.
fn pull_guarded(graph: &mut Graph, rel: &Rel, outer: &Columns) -> Option<Rel> {
    let mut rel = plan_raises(graph, rel.inputs().last()?).then(|| rel.clone())?;
    let (Rel::Join {
        left, right, on, ..
    }
    | Rel::Mark {
        left, right, on, ..
    }) = &mut rel
    else {
        return None;
    };
    let part = graph.share(std::mem::replace(&mut **left, one_row()));
    **left = graph.read(part);
    let values = outer_values(graph, part, on, outer);
    let domain = graph.share(values);
    if guards::add_all(graph, right, domain, outer) == [true]
        && let Pulled::Done(rel) = pull::simple(graph, rel, outer, true)
    {
        return Some(rel);
    }
    graph.parts.truncate(part);
    graph.guard_domains.remove(&domain);
    None
}

/// Whether outer rows with equal values cannot share the result of a subquery. They can share the calls of a stable routine
/// in a `try`, which shows neither its notices nor its errors.
fn runs_for_each_row(subquery: &Rel) -> bool {
    fn calls_routine(rel: &Rel) -> bool {
        match rel {
            Rel::Project { input, expressions } => {
                expressions.iter().any(|(_, e)| e.calls_routine()) || calls_routine(input)
            }
            Rel::Expand { input, .. } if rel.subplan().is_some_and(|plan| plan.is_tried) => {
                input.calls_routine()
            }
            _ => rel.calls_routine(),
        }
    }
    subquery.is_volatile() || calls_routine(subquery)
}

/// Whether equal values of a type can be told apart, as 1.0 and 1.00 can.
fn has_equal_forms(data_type: DataType) -> bool {
    data_type.has_normal_form()
        || matches!(
            data_type,
            DataType::Numeric(None)
                | DataType::Float4
                | DataType::Float8
                | DataType::Vector(_)
                | DataType::Interval
                | DataType::Jsonb
                | DataType::Array(_)
                | DataType::Record(_)
        )
}

/// The positions in `outer` of all values of unbounded size, if `right` makes rows from one, as `unnest` does.
fn expanded(right: &Rel, outer: &Columns) -> Vec<usize> {
    use DataType::*;
    let is_large = |at: &usize| {
        matches!(
            outer[*at].1,
            Array(_) | Jsonb | Record(_) | Text(_) | Bytea | Logical(_) | Geometry(_)
        )
    };
    let large: Vec<_> = (0..outer.len()).filter(is_large).collect();
    let reads_large = |arguments: &[Expr]| {
        arguments
            .iter()
            .flat_map(Expr::columns)
            .any(|(id, _)| large.iter().any(|at| outer[*at].0 == id))
    };
    let expands = |rel: &Rel| match rel {
        Rel::Expand { calls, .. } if rel.subplan().is_none() && !rel.calls_routine() => {
            calls.iter().any(|(_, call)| reads_large(&call.arguments))
        }
        Rel::Series { arguments, .. } => reads_large(arguments),
        _ => false,
    };
    if right.any_operator(&expands) && !right.has_walk() {
        large
    } else {
        Vec::new()
    }
}

/// Evaluates the right side for each row of the left, also for equal ones: the domain has their numbers.
fn by_row(graph: &mut Graph, mut rel: Rel, mut outer: Columns) -> Result<Rel> {
    if let Rel::Join { left, .. } | Rel::Mark { left, .. } = &mut rel {
        let number = graph.fresh();
        **left = numbered(std::mem::replace(&mut **left, one_row()), number);
        outer.push((number, DataType::Int8));
    }
    by_domain(graph, rel, &outer, true)
}

/// Joins on the domain of the values that the right side refers to. With `is_numbered`, the last one is a row number.
fn by_domain(graph: &mut Graph, rel: Rel, outer: &Columns, is_numbered: bool) -> Result<Rel> {
    match rel {
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => {
            let (left, right, pairs) = domain_sides(graph, *left, *right, &on, outer, is_numbered)?;
            let mut on = on.conjuncts();
            on.extend(pairs);
            Ok(join(kind, left, right, on))
        }
        Rel::Mark {
            left,
            right,
            column,
            on,
            compare,
        } => {
            let (left, right, pairs) = domain_sides(graph, *left, *right, &on, outer, is_numbered)?;
            // So far `on` only says which rows reach the subquery. Nothing reads the mark of the others.
            Ok(Rel::Mark {
                left: Box::new(left),
                right: Box::new(right),
                column,
                on: Expr::all(pairs),
                compare,
            })
        }
        _ => Err(Failure::internal("only joins are dependent")),
    }
}

/// Reads the columns `outer` of a join's left side, which is the shared subplan `part`. It leaves out the rows that the
/// join's condition `on` excludes by themselves.
fn outer_values(graph: &mut Graph, part: usize, on: &Expr, outer: &Columns) -> Rel {
    let all = graph.parts[part].columns.clone();
    let read = graph.fresh_for(&all);
    let wanted = outer.iter().filter_map(|(id, _)| {
        let at = all.iter().position(|(known, _)| known == id)?;
        Some(read[at])
    });
    let wanted: Columns = wanted.collect();
    let pairs = all.iter().zip(&read);
    let names: Vec<_> = pairs.map(|((id, _), own)| (*id, column(own))).collect();
    let is_left = |id| all.iter().any(|(known, _)| *known == id);
    let mut reached = on.clone().conjuncts();
    reached.retain(|e| !raises(e) && e.columns().into_iter().all(|(id, _)| is_left(id)));
    let reached = reached.into_iter().map(|e| substituted(e, &names));
    let rows = Rel::Shared {
        part,
        columns: read,
    };
    Rel::Project {
        input: Box::new(filter(rows, reached.collect())),
        expressions: wanted
            .iter()
            .map(|own| (graph.fresh(), column(own)))
            .collect(),
    }
}

/// Returns `COALESCE(value, 0)`, for a count that is NULL when there were no rows to count.
pub(super) fn count_or_zero(value: &(ColumnId, DataType)) -> Expr {
    let zero = Expr::Constant(Value::Int8(0), DataType::Int8);
    Expr::Coalesce(vec![column(value), zero], DataType::Int8)
}

pub fn row_number(partition: Vec<Expr>, order: Vec<SortKey>) -> WindowCall {
    WindowCall {
        kind: WindowKind::RowNumber,
        arguments: Vec::new(),
        filter: None,
        partition,
        order,
        frame: None,
        returns: DataType::Int8,
    }
}
