//! `facet(value [, limit]) OVER ()`: how many of the query's rows have each value, before its limit.
//!
//! All facets of a query are one subquery, which returns a JSON array with an element for each:
//!
//! 1. One grouping set for each facet counts the rows. The cores compute them together.
//! 2. Each group becomes `(number of the facet, value as JSON, count)`. An array counts for each distinct element.
//! 3. The values of each facet are sorted by their counts, cut to its limit, and collected.
//!
//! Beside `facet` or `rrf`, `count(*) OVER ()` is the facet of a constant.

use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::search::FACET_VALUES;
use nodedb_expr::rel::{SetCall, SetCallKind, WindowCall, WindowKind};
use nodedb_planner::relational::row_number;
use nodedb_types::limits::FACETS_MAX;

use super::fusion;
use super::search::{self, Windows, aggregate_of, ascending, compared, filtered, is_null, null};
use super::*;
use crate::bind::state::Statement;

const JSONB: DataType = DataType::Jsonb;

/// The columns of the groups of all facets.
struct Counts {
    number: Expr,
    value: Expr,
    count: Expr,
}

fn integer(n: usize) -> Expr {
    Expr::Constant(Value::Int4(n as i32), DataType::Int4)
}

fn json(text: &str) -> Expr {
    Expr::Constant(Value::Jsonb(text.to_owned()), JSONB)
}

fn word(text: &str) -> Expr {
    Expr::Constant(text.into(), DataType::Text(None))
}

fn is_total(call: &WindowCall) -> bool {
    call.kind == WindowKind::Aggregate(AggregateKind::CountStar)
        && call.frame.is_none()
        && call.expressions().next().is_none()
}

/// Binds a call of `facet` as a window call. Its arguments are the value and the limit, which may be NULL.
pub(super) fn call(binder: &mut Binder<'_>, call: &ast::Function) -> Result<WindowCall> {
    match &call.over {
        Some(ast::WindowType::WindowSpec(ast::WindowSpec {
            window_name: None,
            partition_by,
            order_by,
            window_frame: None,
        })) if partition_by.is_empty() && order_by.is_empty() => {}
        Some(_) => return Err(Failure::unsupported("facet with a window other than ()")),
        None => {
            let message = "window function facet requires an OVER clause";
            return Err(Failure::new(SqlState::WrongObjectType, message)
                .with_hint("Write facet(…) OVER ()."));
        }
    }
    let (value, limit) = match binder.plain_arguments(call)?[..] {
        [value] => (binder.typed(value)?, null(DataType::Int8)),
        [value, limit] => {
            let value = binder.typed(value)?;
            let limit = fusion::fixed_argument(binder, limit, DataType::Int8, "limit")?;
            (value, binder.call("row_count", vec![limit], Span::empty())?)
        }
        ref other => {
            let types = vec![None; other.len()];
            return Err(nodedb_expr::function::resolve::undefined("facet", &types));
        }
    };
    nodedb_expr::function::compare::require_equality([value.data_type()])?;
    Ok(WindowCall {
        kind: WindowKind::Facet,
        arguments: vec![value, limit],
        returns: JSONB,
        ..row_number(Vec::new(), Vec::new())
    })
}

/// Removes the `facet` calls from `windows` and returns the columns that compute them. The result is a list of
/// projections, each of which may use the columns of earlier ones.
pub(super) fn facets(
    binder: &mut Binder<'_>,
    rows: &mut Rel,
    windows: &mut Windows,
) -> Result<Vec<Vec<(ColumnId, Expr)>>> {
    let calls = windows.extract_if(.., |(_, c)| c.kind == WindowKind::Facet || is_total(c));
    let calls: Windows = calls.collect();
    if calls.is_empty() {
        return Ok(Vec::new());
    }
    if calls.len() > FACETS_MAX {
        let message = format!("a query can have at most {FACETS_MAX} facets");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let parts = calls.iter().map(|(_, call)| match &call.arguments[..] {
        [value, limit] => (value.clone(), limit.clone()),
        _ => (Expr::bool(true), null(DataType::Int8)),
    });
    let (values, limits): (Vec<Expr>, Vec<Expr>) = parts.unzip();
    let rows = search::copy_of_rows(&mut binder.statement, rows)?;
    let (groups, counts) = facet_groups(binder, rows, values)?;
    let (groups, counts) = facet_elements(&mut binder.statement, groups, counts);
    let all = (
        binder.column_id(),
        facet_lists(binder, groups, counts, limits)?,
    );
    let mut columns = Vec::new();
    for (at, (id, call)) in calls.iter().enumerate() {
        let arguments = vec![Expr::column(all.0, JSONB), integer(at)];
        let mut value = binder.call("->", arguments, Span::empty())?;
        if is_total(call) {
            value = binder.call("->", vec![value, integer(0)], Span::empty())?;
            value = binder.call("->>", vec![value, word("count")], Span::empty())?;
            value = binder.convert(value, DataType::Int8, true)?;
        }
        columns.push((*id, value));
    }
    Ok(vec![vec![all], columns])
}

/// Step 1. Each grouping set has a value and a constant, which tells the sets apart.
fn facet_groups(binder: &mut Binder<'_>, rows: Rel, values: Vec<Expr>) -> Result<(Rel, Counts)> {
    let (mut keys, mut sets) = (Vec::new(), Vec::new());
    let (mut numbers, mut shown) = (Vec::new(), Vec::new());
    for (at, value) in values.into_iter().enumerate() {
        let (key, number) = (binder.column_id(), binder.column_id());
        let group = Expr::column(key, value.data_type());
        shown.push(binder.call("to_jsonb", vec![group], Span::empty())?);
        numbers.push(Expr::column(number, DataType::Int4));
        sets.push(vec![keys.len(), keys.len() + 1]);
        keys.extend([(key, value), (number, integer(at))]);
    }
    shown.push(json("null"));
    let count = binder.column_id();
    let counted = aggregate_of(AggregateKind::CountStar, Vec::new(), DataType::Int8);
    let groups = Rel::Aggregate {
        input: Box::new(rows),
        keys,
        sets: Some(sets),
        aggregates: vec![(count, counted)],
    };
    let counts = Counts {
        number: Expr::Coalesce(numbers, DataType::Int4),
        value: Expr::Coalesce(shown, JSONB),
        count: Expr::column(count, DataType::Int8),
    };
    Ok((groups, counts))
}

/// Step 2.
fn facet_elements(statement: &mut Statement, groups: Rel, counts: Counts) -> (Rel, Counts) {
    let [number, whole, rows, element, count] = std::array::from_fn(|_| statement.column_id());
    let narrow = Rel::Project {
        input: Box::new(groups),
        expressions: vec![
            (number, counts.number),
            (whole, counts.value),
            (rows, counts.count),
        ],
    };
    let elements = SetCall {
        kind: SetCallKind::Function(&FACET_VALUES),
        arguments: vec![Expr::column(whole, JSONB)],
        returns: JSONB,
    };
    let counts = Counts {
        number: Expr::column(number, DataType::Int4),
        value: Expr::column(element, JSONB),
        count: Expr::column(count, DataType::Int8),
    };
    let rows = vec![Expr::column(rows, DataType::Int8)];
    let sum = aggregate_of(AggregateKind::Sum, rows, DataType::Int8);
    let groups = Rel::Aggregate {
        input: Box::new(Rel::Expand {
            input: Box::new(narrow),
            calls: vec![(element, elements)],
        }),
        keys: vec![
            (number, counts.number.clone()),
            (element, counts.value.clone()),
        ],
        sets: None,
        aggregates: vec![(count, sum)],
    };
    (groups, counts)
}

/// Step 3.
fn facet_lists(
    binder: &mut Binder<'_>,
    groups: Rel,
    counts: Counts,
    limits: Vec<Expr>,
) -> Result<Expr> {
    let [place, entry] = std::array::from_fn(|_| binder.column_id());
    let most_first = SortKey {
        descending: true,
        ..ascending(counts.count.clone())
    };
    let order = vec![most_first, ascending(counts.value.clone())];
    let numbered = Rel::Window {
        input: Box::new(groups),
        calls: vec![(place, row_number(vec![counts.number.clone()], order))],
    };
    let place = Expr::column(place, DataType::Int8);
    let (mut kept, mut aggregates, mut lists) = (Vec::new(), Vec::new(), Vec::new());
    for (at, limit) in limits.into_iter().enumerate() {
        let is_own = compared(CompareOp::Eq, counts.number.clone(), integer(at));
        let is_within = compared(CompareOp::LtEq, place.clone(), limit.clone());
        let is_within = Expr::Or(vec![is_null(limit), is_within]);
        kept.push(Expr::And(vec![is_own.clone(), is_within]));
        let entries = vec![Expr::column(entry, JSONB)];
        let list = AggregateCall {
            filter: Some(is_own),
            order: vec![ascending(place.clone())],
            ..aggregate_of(AggregateKind::JsonbAgg, entries, JSONB)
        };
        let id = binder.column_id();
        aggregates.push((id, list));
        let list = vec![Expr::column(id, JSONB), json("[]")];
        lists.push(Expr::Coalesce(list, JSONB));
    }
    let members = vec![word("value"), counts.value, word("count"), counts.count];
    let object = binder.call("jsonb_build_object", members, Span::empty())?;
    let entries = search::extended(
        &binder.statement,
        filtered(numbered, Expr::Or(kept)),
        vec![(entry, object)],
    );
    let collected = Rel::Aggregate {
        input: Box::new(entries),
        keys: Vec::new(),
        sets: None,
        aggregates,
    };
    let all = binder.call("jsonb_build_array", lists, Span::empty())?;
    search::scalar(binder, collected, all, "facet")
}
