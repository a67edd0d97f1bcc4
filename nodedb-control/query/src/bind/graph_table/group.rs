//! Group variables: the variable of a quantified edge stands for all edges of a path.
//!
//! Outside of its own pattern it can be used only in an aggregate, as in `sum(e.km)`. The walk gives each such property as
//! an array, and the aggregate becomes a subquery over the elements of these arrays.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, ColumnId, Rel, SetCall, SortKey, Subquery, SubqueryKind,
};
use nodedb_types::{DataType, Failure, Result, SqlState};

use super::pattern::Variable;
use super::{Match, Parts, columns_in, property_of, walk};
use crate::bind::Binder;
use crate::bind::aggregate::Grouping;
use crate::bind::name::NamedColumn;
use crate::bind::set::no_columns;

/// Declares a group variable (the variable of a quantified edge pattern), and returns one column for each of its
/// properties.
pub(super) fn declare(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    variable: &Variable,
) -> Result<Vec<NamedColumn>> {
    let properties = all.properties(variable).into_iter();
    let columns = properties.map(|(name, data_type)| NamedColumn {
        name: name.to_owned(),
        id: binder.column_id(),
        data_type,
    });
    let columns: Vec<NamedColumn> = columns.collect();
    if let Some(name) = &variable.name {
        super::declare(&mut binder.levels, name, columns.clone(), None)?;
    }
    Ok(columns)
}

/// Builds a subquery for each aggregate over a group variable. Returns each subquery with the id of the column that it
/// replaces.
pub(super) fn group_aggregates(
    binder: &mut Binder<'_>,
    grouping: Grouping,
    parts: &mut Parts,
) -> Result<Vec<(ColumnId, Expr)>> {
    if !grouping.asked.is_empty() {
        let message = "GROUPING is not allowed in GRAPH_TABLE";
        return Err(Failure::new(SqlState::GroupingError, message));
    }
    let calls = grouping.calls.into_iter();
    calls
        .map(|(id, call)| Ok((id, group_aggregate(binder, call, parts)?)))
        .collect()
}

fn group_aggregate(
    binder: &mut Binder<'_>,
    mut call: AggregateCall,
    parts: &mut Parts,
) -> Result<Expr> {
    let used: Vec<ColumnId> = call.expressions().flat_map(columns_in).collect();
    let walks = parts.walks.iter_mut().flatten();
    let mut walks = walks.filter(|open| open.group.iter().any(|c| used.contains(&c.id)));
    let (Some(open), None) = (walks.next(), walks.next()) else {
        let message = "an aggregate in GRAPH_TABLE must read the properties of one quantified edge";
        let hint = "Aggregate over matches outside of GRAPH_TABLE. Count the edges of a path with path_length(p).";
        return Err(Failure::new(SqlState::GroupingError, message).with_hint(hint));
    };
    let mut calls = Vec::new();
    for column in open
        .group
        .clone()
        .into_iter()
        .filter(|c| used.contains(&c.id))
    {
        let array = walk::array_of(binder, open, column.data_type, &|_, _, rows, _| {
            Ok(property_of(rows, &column.name, column.data_type))
        })?;
        calls.push((column.id, binder.unnested(as_outer(array, &[]))?.0));
    }
    let own: Vec<ColumnId> = calls.iter().map(|(id, _)| *id).collect();
    let order = call.order.iter_mut().map(|key| &mut key.expr);
    for e in call
        .arguments
        .iter_mut()
        .chain(&mut call.filter)
        .chain(order)
    {
        *e = as_outer(e.clone(), &own);
    }
    let collects = matches!(
        call.kind,
        AggregateKind::ArrayAgg | AggregateKind::StringAgg
    );
    if (collects || call.kind.is_json()) && !call.distinct {
        let position = binder.column_id();
        calls.push((position, SetCall::ordinality()));
        call.order.push(SortKey {
            expr: Expr::column(position, DataType::Int8),
            descending: false,
            nulls_first: false,
        });
    }
    let (id, input) = (binder.column_id(), Box::new(no_columns()));
    Ok(Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::Scalar,
        columns: vec![(id, call.returns)],
        rel: Rel::Aggregate {
            input: Box::new(Rel::Expand { input, calls }),
            keys: Vec::new(),
            sets: None,
            aggregates: vec![(id, call)],
        },
        operand: None,
    })))
}

/// An expression as a subquery sees it, whose own columns are these.
fn as_outer(e: Expr, own: &[ColumnId]) -> Expr {
    e.replace(&|part| match *part {
        Expr::Column { id, data_type, .. } if !own.contains(&id) => Some(Expr::Column {
            id,
            data_type,
            outer: true,
        }),
        _ => None,
    })
}

/// Fails with 42803 if an expression reads a group variable outside of an aggregate.
pub(super) fn refuse_single_use<'e>(
    parts: &Parts,
    list: impl Iterator<Item = &'e Expr>,
) -> Result<()> {
    let used: Vec<ColumnId> = list.flat_map(columns_in).collect();
    let mut columns = parts.walks.iter().flatten().flat_map(|open| &open.group);
    let Some(column) = columns.find(|column| used.contains(&column.id)) else {
        return Ok(());
    };
    let message = format!(
        "property \"{}\" of a quantified edge must be used in an aggregate function",
        column.name
    );
    let hint = "Use array_agg for its values along the path. A condition on each edge belongs in its brackets.";
    Err(Failure::new(SqlState::GroupingError, message).with_hint(hint))
}
