//! User-defined aggregates over window frames that all begin with their partition, such as a running total.
//!
//! Folding each frame anew would take quadratic time. So the call becomes three windows, one above the other:
//!
//! 1. The first numbers the rows, and counts the values in each frame.
//! 2. The second gathers the values and the counts of a partition into two arrays.
//! 3. The third calls the aggregate once with these, and scatters the array of its results over the rows.

use std::sync::Arc;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{AggregateKind, Exclude, FrameBound, Rel, SortKey, WindowCall, WindowKind};
use nodedb_expr::routine::Callee;
use nodedb_planner::relational::row_number;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Value};

use crate::bind::state::{Levels, Statement};

const LENGTHS: DataType = DataType::Array(Element::Int8);

fn is_running(call: &WindowCall) -> bool {
    // These expressions are computed in more than one of the windows.
    let mut repeated = call.expressions().skip(call.arguments.len());
    !repeated.any(|e| e.is_volatile() || e.calls_routine() || e.has_subquery())
        && call.frame.as_ref().is_none_or(|frame| {
            matches!(frame.start, FrameBound::Preceding(None)) && frame.exclude == Exclude::NoOthers
        })
}

/// Returns the result of the aggregate `callee` for the array `collected`. If that array comes from a window whose frames
/// only grow, the window call becomes a [`WindowKind::Running`].
pub(super) fn result(levels: &mut Levels, mut callee: Callee, collected: Expr) -> Expr {
    let (returns, windows) = (callee.returns, levels.current.windows.as_mut());
    if let Some((id, call)) = windows.and_then(|all| all.last_mut())
        && collected.as_column() == Some(*id)
        && is_running(call)
        && let Some(element) = Element::of(returns)
    {
        callee.returns = DataType::Array(element);
        call.kind = WindowKind::Running;
        call.arguments.push(Expr::Routine {
            callee: Arc::new(callee),
            arguments: Vec::new(),
        });
        return Expr::column(*id, returns);
    }
    Expr::Routine {
        callee: Arc::new(callee),
        arguments: vec![collected],
    }
}

/// Returns `input` with a column for each of the window calls.
pub(in crate::bind) fn with_windows(
    statement: &mut Statement,
    input: Rel,
    calls: Vec<(ColumnId, WindowCall)>,
) -> Rel {
    let mut levels: [Vec<(ColumnId, WindowCall)>; 3] = Default::default();
    for (id, mut call) in calls {
        let is_running = call.kind == WindowKind::Running;
        let Some(Expr::Routine { callee, .. }) = call.arguments.pop_if(|_| is_running) else {
            levels[0].push((id, call));
            continue;
        };
        let mut add = |level: usize, call: WindowCall| {
            let (id, returns) = (statement.column_id(), call.returns);
            levels[level].push((id, call));
            Expr::column(id, returns)
        };
        let value = std::mem::take(&mut call.arguments);
        let number = add(0, row_number(call.partition.clone(), call.order.clone()));
        let (kind, returns) = (
            WindowKind::Aggregate(AggregateKind::CountStar),
            DataType::Int8,
        );
        let length = add(
            0,
            WindowCall {
                kind,
                returns,
                ..call.clone()
            },
        );
        let order = SortKey {
            expr: number,
            descending: false,
            nulls_first: false,
        };
        let numbered = row_number(call.partition, vec![order]);
        let over = |kind, arguments, returns| WindowCall {
            kind,
            arguments,
            returns,
            ..numbered.clone()
        };
        let mut values = over(WindowKind::Gather, value, call.returns);
        values.filter = call.filter;
        let values = add(1, values);
        let lengths = add(1, over(WindowKind::Gather, vec![length.clone()], LENGTHS));
        let (data_type, is_later) = (callee.returns, Expr::IsNull(Box::new(lengths.clone())));
        let arguments = vec![values, lengths];
        let results = Expr::Case {
            branches: vec![(is_later, Expr::Constant(Value::Null, data_type))],
            otherwise: Box::new(Expr::Routine { callee, arguments }),
            data_type,
        };
        let returns = data_type.element_or_self();
        levels[2].push((
            id,
            over(WindowKind::Scatter, vec![results, length], returns),
        ));
    }
    let levels = levels.into_iter().filter(|calls| !calls.is_empty());
    levels.fold(input, |input, calls| Rel::Window {
        input: Box::new(input),
        calls,
    })
}
