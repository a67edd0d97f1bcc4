//! `time_bucket_gapfill`: a query that groups by buckets of time, and has a row for every bucket in a span of time.
//!
//! `locf(x)` and `interpolate(x)` say what stands in the rows that are added; everything else that is not grouped by is
//! NULL there. The span is given with the call, or it is what the WHERE clause says of the time.
//!
//! The rows of the grouping are given their neighbours by window functions. Then each becomes several rows: itself, the
//! missing buckets up to the next one, and for the first one those before it. So an added row has at hand what the rows
//! around it hold (`filled` in `function/time_bucket.rs`). A grouping by the bucket alone that has no rows gets one of
//! NULLs, which becomes the whole span. `HAVING` comes afterwards, and sees the added rows too.

use nodedb_expr::coercion::is_number;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::function::time_bucket::FILLED;
use nodedb_expr::rel::{
    AggregateKind, ColumnId, JoinKind, Rel, SetCall, SetCallKind, SortKey, WindowCall, WindowKind,
};
use nodedb_types::datetime::Interval;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use super::name::fold_case;
use super::{Binder, type_of};

/// Lower bounds of the time in a WHERE clause, and upper ones, of which the narrowest is found.
const BOUNDS_MAX: usize = 6;

/// What stands in rows that are added.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Filling {
    /// The value of the last row before.
    Carried,
    /// The last value before that is not NULL. It also replaces the NULLs of rows that are there.
    CarriedOverNulls,
    /// A value on the line between the rows around.
    Interpolated,
}

/// A call of `locf` or `interpolate`.
#[derive(Clone, Debug)]
struct Filled {
    /// Its column in the result.
    id: ColumnId,
    how: Filling,
    value: Expr,
    /// What is carried up to the first row.
    first: Expr,
}

/// The bucket, time span and fill expressions of a query that uses `time_bucket_gapfill`.
#[derive(Clone, Debug)]
pub(super) struct Gaps {
    /// The key that is grouped by.
    bucket: Expr,
    width: Expr,
    time: Expr,
    zone: Option<Expr>,
    span: Option<[Expr; 2]>,
    fillings: Vec<Filled>,
}

impl Gaps {
    /// Returns the ids of the columns that hold the results of the `locf` and `interpolate` calls.
    pub(super) fn columns(&self) -> impl Iterator<Item = ColumnId> {
        self.fillings.iter().map(|filled| filled.id)
    }

    /// Returns the expressions of the `locf` and `interpolate` calls, which are evaluated after grouping.
    pub(super) fn expressions_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        let fillings = self.fillings.iter_mut();
        fillings.flat_map(|filled| [&mut filled.value, &mut filled.first])
    }
}

pub(super) fn not_grouped() -> Failure {
    let message = "time_bucket_gapfill must be a key of GROUP BY";
    Failure::new(SqlState::GroupingError, message)
}

fn case(condition: Expr, then: Expr, otherwise: Expr) -> Expr {
    Expr::Case {
        branches: vec![(condition, then)],
        data_type: otherwise.data_type(),
        otherwise: Box::new(otherwise),
    }
}

fn compared(op: CompareOp, a: &Expr, b: &Expr) -> Expr {
    Expr::Compare(op, Box::new(a.clone()), Box::new(b.clone()))
}

/// The arguments of `locf` in the order of its parameters; `None` for a call that has others.
fn locf_arguments(call: &ast::Function) -> Option<[Option<&ast::Expr>; 3]> {
    use ast::{FunctionArg, FunctionArgExpr};
    let ast::FunctionArguments::List(list) = &call.args else {
        return None;
    };
    if list.duplicate_treatment.is_some() || !list.clauses.is_empty() {
        return None;
    }
    let mut found = [None; 3];
    for (at, argument) in list.args.iter().enumerate() {
        let (at, argument) = match argument {
            FunctionArg::Unnamed(arg) => (at, arg),
            FunctionArg::Named { name, arg, .. }
            | FunctionArg::ExprNamed {
                name: ast::Expr::Identifier(name),
                arg,
                ..
            } => {
                let mut names = ["value", "prev", "treat_null_as_missing"].into_iter();
                (names.position(|known| known == fold_case(name))?, arg)
            }
            FunctionArg::ExprNamed { .. } => return None,
        };
        let FunctionArgExpr::Expr(argument) = argument else {
            return None;
        };
        if found.get_mut(at)?.replace(argument).is_some() {
            return None;
        }
    }
    Some(found)
}

/// The lower bounds and the upper bounds that a condition has for the time.
fn bounds(condition: &Expr, time: &Expr) -> [Vec<(CompareOp, Expr)>; 2] {
    let (mut start, mut end) = (Vec::new(), Vec::new());
    for term in condition.clone().conjuncts() {
        let Expr::Compare(op, a, b) = term else {
            continue;
        };
        let (op, bound) = match (*a == *time, *b == *time) {
            (true, _) => (op, *b),
            (_, true) => (op.flipped(), *a),
            _ => continue,
        };
        if bound.has_subquery() || bound.any(|e| matches!(e, Expr::Column { .. })) {
            continue;
        }
        match op {
            CompareOp::Gt | CompareOp::GtEq => start.push((op, bound)),
            CompareOp::Lt | CompareOp::LtEq => end.push((op, bound)),
            CompareOp::Eq | CompareOp::NotEq => {}
        }
    }
    [start, end]
}

/// Binds a call of `time_bucket_gapfill`, `locf` or `interpolate`. Returns `None` for any other function.
pub(super) fn call(
    binder: &mut Binder<'_>,
    name: &str,
    call: &ast::Function,
) -> Result<Option<Expr>> {
    let span = call.name.span();
    let (mut how, arguments) = match name {
        "time_bucket_gapfill" => return gap_bucket(binder, call).map(Some),
        "locf" => (Filling::Carried, locf_arguments(call)),
        "interpolate" => match binder.plain_arguments(call)?[..] {
            [value] => (Filling::Interpolated, Some([Some(value), None, None])),
            _ => (Filling::Interpolated, None),
        },
        _ => return Ok(None),
    };
    let Some([Some(value), first, skips_nulls]) = arguments else {
        let count = binder.plain_arguments(call)?.len();
        return Err(binder.at(undefined(name, &vec![None; count]), span));
    };
    let value = binder.typed(value)?;
    let data_type = value.data_type();
    if how == Filling::Interpolated && !is_number(data_type) {
        return Err(binder.at(undefined(name, &[Some(data_type)]), span));
    }
    let first = match first {
        Some(first) => {
            let first = binder.expr(first)?;
            binder.coerce(first, data_type)?
        }
        None => Expr::Constant(Value::Null, data_type),
    };
    if let Some(skips_nulls) = skips_nulls {
        match binder.typed(skips_nulls)?.constant() {
            Some(Value::Bool(true)) => how = Filling::CarriedOverNulls,
            Some(Value::Bool(false) | Value::Null) => {}
            _ => {
                let message = "treat_null_as_missing must be true or false";
                let failure = Failure::new(SqlState::InvalidParameterValue, message);
                return Err(binder.at(failure, span));
            }
        }
    }
    let id = binder.column_id();
    let Some(gaps) = binder
        .levels
        .current
        .gaps
        .as_mut()
        .filter(|_| binder.levels.current.grouping.is_some())
    else {
        let message = format!("{name} can only be used with time_bucket_gapfill");
        return Err(binder.at(Failure::new(SqlState::GroupingError, message), span));
    };
    gaps.fillings.push(Filled {
        id,
        how,
        value,
        first,
    });
    Ok(Some(Expr::column(id, data_type)))
}

/// The bucket itself, which is that of `time_bucket`.
fn gap_bucket(binder: &mut Binder<'_>, call: &ast::Function) -> Result<Expr> {
    let span = call.name.span();
    let arguments = binder.plain_arguments(call)?;
    let mut bound = Vec::new();
    for argument in arguments {
        bound.push(binder.expr(argument)?);
    }
    let types: Vec<Option<DataType>> = bound.iter().map(type_of).collect();
    let has_zone = matches!(bound.len(), 3 | 5);
    if !(2..=5).contains(&bound.len()) {
        return Err(binder.at(undefined("time_bucket_gapfill", &types), span));
    }
    let bounds = bound.split_off(if has_zone { 3 } else { 2 });
    if has_zone && let Some(zone) = bound.pop() {
        bound.push(binder.coerce(zone, DataType::Text(None))?);
    }
    let bucket = binder.call("time_bucket", bound, span)?;
    let Expr::Call { arguments, .. } = &bucket else {
        return Err(Failure::internal("a bucket that is no call"));
    };
    let (width, time) = (arguments[0].clone(), arguments[1].clone());
    let zone = arguments.get(2).cloned();
    let bounds = bounds
        .into_iter()
        .map(|e| binder.coerce(e, time.data_type()));
    let span_given: Vec<Expr> = bounds.collect::<Result<_>>()?;
    let known = binder
        .levels
        .current
        .gaps
        .as_ref()
        .map(|gaps| gaps.bucket == bucket);
    match known {
        Some(true) => {}
        Some(false) => {
            let failure = Failure::unsupported("a second time_bucket_gapfill");
            return Err(binder.at(failure, span));
        }
        None => {
            binder.levels.current.gaps = Some(Gaps {
                bucket: bucket.clone(),
                width,
                time,
                zone,
                span: span_given.try_into().ok(),
                fillings: Vec::new(),
            });
        }
    }
    Ok(bucket)
}

/// Where the added rows begin and end: the end itself has none.
fn gap_span(binder: &mut Binder<'_>, gaps: &Gaps, grouped: &Rel) -> Result<[Expr; 2]> {
    if let Some(span) = &gaps.span {
        return Ok(span.clone());
    }
    let found = match grouped {
        Rel::Filter { predicate, .. } => bounds(predicate, &gaps.time),
        _ => Default::default(),
    };
    let missing = |which: &str| {
        let message = format!(
            "missing time_bucket_gapfill argument: could not infer {which} from WHERE clause"
        );
        Failure::new(SqlState::InvalidParameterValue, message).with_hint(
            "Pass start and finish as arguments, or compare the time with constants in WHERE.",
        )
    };
    let [starts, ends] = found;
    let ends = ends
        .into_iter()
        .map(|(op, end)| excluded_end(binder, op, end));
    let ends = ends.collect::<Result<Vec<Expr>>>()?;
    let starts: Vec<Expr> = starts.into_iter().map(|(_, start)| start).collect();
    // Each comparison doubles the size of the expression.
    if starts.len().max(ends.len()) > BOUNDS_MAX {
        let what = format!("time_bucket_gapfill with more than {BOUNDS_MAX} bounds on one side");
        return Err(Failure::unsupported(what));
    }
    let narrowest = |op, all: Vec<Expr>| {
        all.into_iter()
            .reduce(|a, b| case(compared(op, &a, &b), a, b))
    };
    Ok([
        narrowest(CompareOp::Gt, starts).ok_or_else(|| missing("start"))?,
        narrowest(CompareOp::Lt, ends).ok_or_else(|| missing("finish"))?,
    ])
}

/// The first time that an upper bound excludes.
fn excluded_end(binder: &mut Binder<'_>, op: CompareOp, end: Expr) -> Result<Expr> {
    if op == CompareOp::Lt {
        return Ok(end);
    }
    let least = match end.data_type() {
        DataType::Timestamp | DataType::TimestampTz => {
            let micro = Interval {
                months: 0,
                days: 0,
                micros: 1,
            };
            Expr::Constant(Value::Interval(micro), DataType::Interval)
        }
        _ => Expr::Constant(Value::Int4(1), DataType::Int4),
    };
    let data_type = end.data_type();
    let end = binder.call("+", vec![end, least], Span::empty())?;
    binder.convert(end, data_type, true)
}

/// Adds a row for each missing time bucket to a grouped relation.
pub(super) fn fill(binder: &mut Binder<'_>, grouped: Rel, gaps: Gaps) -> Result<Rel> {
    let Rel::Aggregate {
        input,
        keys,
        sets: None,
        aggregates,
    } = &grouped
    else {
        return Err(Failure::unsupported(
            "time_bucket_gapfill with grouping sets",
        ));
    };
    let bucket = keys.iter().find(|(_, e)| *e == gaps.bucket);
    let (bucket, data_type) = bucket
        .map(|(id, e)| (*id, e.data_type()))
        .ok_or_else(not_grouped)?;
    let [start, end] = gap_span(binder, &gaps, input)?;
    let keys: Vec<(ColumnId, DataType)> = keys.iter().map(|(id, e)| (*id, e.data_type())).collect();
    let values: Vec<(ColumnId, DataType)> = aggregates
        .iter()
        .map(|(id, call)| (*id, call.returns))
        .collect();

    // All columns under new names, since those of the result are others in the added rows.
    let mut renamed: Vec<(ColumnId, Expr)> = Vec::new();
    let mut rename = |binder: &mut Binder<'_>, e: Expr| {
        let (id, data_type) = (binder.column_id(), e.data_type());
        renamed.push((id, e));
        Expr::column(id, data_type)
    };
    let mut of_keys = Vec::new();
    let mut at = None;
    for (id, data_type) in &keys {
        let column = rename(binder, Expr::column(*id, *data_type));
        if *id == bucket {
            at = Some(column.clone());
        }
        of_keys.push((*id, column));
    }
    let mut of_values = Vec::new();
    for (id, data_type) in &values {
        of_values.push((*id, rename(binder, Expr::column(*id, *data_type))));
    }
    let mut of_fillings = Vec::new();
    for filled in gaps.fillings {
        let (value, first) = (rename(binder, filled.value), rename(binder, filled.first));
        of_fillings.push(Filled {
            value,
            first,
            ..filled
        });
    }
    let at = at.ok_or_else(not_grouped)?;
    let grouped = match keys.len() {
        1 => at_least_one_row(grouped),
        _ => grouped,
    };
    let mut rel = Rel::Project {
        input: Box::new(grouped),
        expressions: renamed,
    };

    let others = of_keys.iter().filter(|(id, _)| *id != bucket);
    let mut windows = Windows {
        partition: others.map(|(_, e)| e.clone()).collect(),
        order: at.clone(),
        calls: Vec::new(),
    };
    for filled in &mut of_fillings {
        if filled.how == Filling::CarriedOverNulls {
            // A value and the NULLs behind it have the same count of values up to them.
            let count = WindowKind::Aggregate(AggregateKind::Count);
            let run = windows.add(binder.column_id(), count, &filled.value, None);
            rel = windows.over(rel);
            let kind = WindowKind::FirstValue;
            let last = windows.add(binder.column_id(), kind, &filled.value, Some(run));
            let data_type = last.data_type();
            filled.value = Expr::Coalesce(vec![last, filled.first.clone()], data_type);
            rel = windows.over(rel);
        }
    }
    let before = windows.add(binder.column_id(), WindowKind::Lag, &at, None);
    let after = windows.add(binder.column_id(), WindowKind::Lead, &at, None);
    let mut next_values = Vec::new();
    for Filled { how, value, .. } in &of_fillings {
        next_values.push(match how {
            Filling::Carried | Filling::CarriedOverNulls => value.clone(),
            Filling::Interpolated => windows.add(binder.column_id(), WindowKind::Lead, value, None),
        });
    }
    let rel = windows.over(rel);

    // An argument that is NULL makes no row, so rows without a time are left out. Where there is no other row, such
    // a row stands at the first bucket and brings the whole span.
    let is_null = |e: &Expr| Expr::IsNull(Box::new(e.clone()));
    let mut first_bucket = gaps.bucket;
    if let Expr::Call { arguments, .. } = &mut first_bucket {
        arguments[1] = start.clone();
    }
    let has_span = compared(CompareOp::Lt, &start, &end);
    let is_alone = Expr::And(vec![is_null(&at), is_null(&before), has_span]);
    let place = case(is_alone, first_bucket, at.clone());
    let from = case(is_null(&before), start.clone(), at.clone());
    let until = Expr::Coalesce(vec![after.clone(), end.clone()], data_type);
    let mut arguments = vec![gaps.width, from, place, until, start, end];
    arguments.extend(gaps.zone);
    let filled = binder.column_id();
    let call = SetCall {
        kind: SetCallKind::Function(&FILLED),
        arguments,
        returns: data_type,
    };
    let rel = Rel::Expand {
        input: Box::new(rel),
        calls: vec![(filled, call)],
    };

    let filled = Expr::column(filled, data_type);
    let compare = |op| compared(op, &filled, &at);
    let mut expressions = Vec::new();
    for (id, e) in of_keys {
        let e = if id == bucket { filled.clone() } else { e };
        expressions.push((id, e));
    }
    for (id, e) in of_values {
        let missing = Expr::Constant(Value::Null, e.data_type());
        expressions.push((id, case(compare(CompareOp::Eq), e, missing)));
    }
    for (
        Filled {
            id,
            how,
            value,
            first,
        },
        next,
    ) in of_fillings.into_iter().zip(next_values)
    {
        let added = match how {
            Filling::Carried | Filling::CarriedOverNulls => value.clone(),
            Filling::Interpolated => {
                let places = [filled.clone(), at.clone(), after.clone()];
                let mut arguments = vec![
                    binder.convert(value.clone(), DataType::Float8, true)?,
                    binder.convert(next, DataType::Float8, true)?,
                ];
                arguments.extend(places);
                let between = binder.call("interpolated", arguments, Span::empty())?;
                binder.convert(between, value.data_type(), true)?
            }
        };
        let behind = case(compare(CompareOp::Gt), added, first);
        expressions.push((id, case(compare(CompareOp::Eq), value, behind)));
    }
    Ok(Rel::Project {
        input: Box::new(rel),
        expressions,
    })
}

/// The rows of a relation, or one row of NULLs where it has none.
fn at_least_one_row(rel: Rel) -> Rel {
    Rel::Join {
        kind: JoinKind::Left,
        left: Box::new(Rel::Values {
            columns: Vec::new(),
            rows: vec![Vec::new()],
        }),
        right: Box::new(rel),
        on: Expr::Constant(Value::Bool(true), DataType::Bool),
    }
}

/// Window functions over the rows of each group, in the order of their buckets.
struct Windows {
    partition: Vec<Expr>,
    order: Expr,
    calls: Vec<(ColumnId, WindowCall)>,
}

impl Windows {
    /// Adds a call and returns its column. `part`: divides the groups further.
    fn add(&mut self, id: ColumnId, kind: WindowKind, argument: &Expr, part: Option<Expr>) -> Expr {
        let returns = match kind {
            WindowKind::Aggregate(_) => DataType::Int8,
            _ => argument.data_type(),
        };
        let call = WindowCall {
            kind,
            arguments: vec![argument.clone()],
            filter: None,
            partition: self.partition.iter().cloned().chain(part).collect(),
            order: vec![SortKey {
                expr: self.order.clone(),
                descending: false,
                nulls_first: false,
            }],
            frame: None,
            returns,
        };
        self.calls.push((id, call));
        Expr::column(id, returns)
    }

    /// A relation with the calls that were added since the last time.
    fn over(&mut self, rel: Rel) -> Rel {
        Rel::Window {
            input: Box::new(rel),
            calls: std::mem::take(&mut self.calls),
        }
    }
}
