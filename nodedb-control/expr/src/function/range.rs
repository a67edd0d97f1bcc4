//! Constructors, operators and functions of ranges and multiranges.
//!
//! Both are lists of ranges (see [`nodedb_types::datatype::table::range`]), so one implementation serves all
//! combinations of operands.

use nodedb_types::datatype::table::range::{self, Bound, Kind, Range, merged, ranges};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::record::internal;
use super::{Argument, Function, Kernel, Returns, TEXT, row, wrong_arguments};

const R: Argument = Argument::Range;
const M: Argument = Argument::Multirange;
const E: Argument = Argument::Bound;
const B: DataType = DataType::Bool;

const FIRST: Returns = Returns::Of(|types| types[0]);
const SUBTYPE: Returns =
    Returns::Of(|types| Kind::of_either(types[0]).map_or(types[0], |kind| kind.subtype));
const RANGE: Returns =
    Returns::Of(|types| Kind::of_either(types[0]).map_or(types[0], |kind| kind.range));
const MULTIRANGE: Returns =
    Returns::Of(|types| Kind::of_either(types[0]).map_or(types[0], |kind| kind.multirange));

fn data_exception(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::DataException, message.into())
}

/// A list as a value of a range or multirange type. `operation` is named in the error for a range with gaps.
fn value_of(all: Vec<Range>, of: &DataType, operation: &str) -> Result<Value> {
    let kind = Kind::of_either(*of).ok_or_else(|| Failure::internal("no range type"))?;
    if *of == kind.multirange {
        return Ok(kind.multirange_of(all));
    }
    match merged(all) {
        mut all if all.len() <= 1 => Ok(kind.range_of(all.pop())),
        _ => Err(data_exception(format!(
            "result of range {operation} would not be contiguous"
        ))),
    }
}

fn constructed(values: &[Value], of: &DataType) -> Result<Value> {
    let (has_lower, has_upper) = match values.get(2) {
        None => (true, false),
        Some(Value::Text(flags))
            if let [open @ (b'[' | b'('), close @ (b']' | b')')] = flags.as_bytes() =>
        {
            (*open == b'[', *close == b']')
        }
        Some(Value::Null) => {
            return Err(data_exception(
                "range constructor flags argument must not be null",
            ));
        }
        Some(_) => {
            return Err(
                Failure::new(SqlState::SyntaxError, "invalid range bound flags")
                    .with_hint("Valid values are \"[]\", \"[)\", \"(]\", and \"()\"."),
            );
        }
    };
    let lower = Bound::lower(values[0].clone(), has_lower)?;
    let range = Range::new(lower, Bound::upper(values[1].clone(), has_upper)?)?;
    value_of(range.into_iter().collect(), of, "")
}

/// The ranges of all values, which are not NULL.
fn listed<'a>(values: impl IntoIterator<Item = &'a Value>) -> Result<Vec<Range>> {
    let lists = values.into_iter().map(ranges).collect::<Result<Vec<_>>>()?;
    Ok(lists.into_iter().flatten().collect())
}

fn union(values: &[Value], of: &DataType) -> Result<Value> {
    match values {
        [Value::Null] => Ok(Value::Null),
        _ if values.iter().any(Value::is_null) => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "multirange values cannot contain null members",
        )),
        _ => value_of(listed(values)?, of, "union"),
    }
}

/// The parts that two lists share.
fn shared<'a>(
    mut a: &'a [Range],
    mut b: &'a [Range],
) -> impl Iterator<Item = (&'a Bound, &'a Bound)> {
    let pairs = std::iter::from_fn(move || {
        budget::tick();
        let (x, y) = (a.first()?, b.first()?);
        if x.upper < y.upper {
            a = &a[1..];
        } else {
            b = &b[1..];
        }
        Some(((&y.lower).max(&x.lower), (&x.upper).min(&y.upper)))
    });
    pairs.filter(|(lower, upper)| lower <= upper)
}

fn intersection(a: &[Range], b: &[Range]) -> Vec<Range> {
    let owned = |(lower, upper): (&Bound, &Bound)| Range {
        lower: lower.clone(),
        upper: upper.clone(),
    };
    shared(a, b).map(owned).collect()
}

/// Everything that is not in a list.
fn complement(all: &[Range]) -> Result<Vec<Range>> {
    let (mut gaps, mut lower) = (Vec::new(), Bound::lower(Value::Null, false)?);
    for range in all {
        if !range.lower.value.is_null() {
            let upper = Bound::upper(range.lower.value.clone(), !range.lower.is_inclusive())?;
            gaps.push(Range { lower, upper });
        }
        if range.upper.value.is_null() {
            return Ok(gaps);
        }
        lower = Bound::lower(range.upper.value.clone(), !range.upper.is_inclusive())?;
    }
    gaps.push(Range {
        lower,
        upper: Bound::upper(Value::Null, false)?,
    });
    Ok(gaps)
}

fn intersected(values: &[Value], of: &DataType) -> Result<Value> {
    value_of(
        intersection(&ranges(&values[0])?, &ranges(&values[1])?),
        of,
        "",
    )
}

fn difference(values: &[Value], of: &DataType) -> Result<Value> {
    let others = complement(&ranges(&values[1])?)?;
    value_of(
        intersection(&ranges(&values[0])?, &others),
        of,
        "difference",
    )
}

/// The smallest range that contains all of the values.
fn hull(values: &[Value], of: &DataType) -> Result<Value> {
    let all = merged(listed(values)?).into_iter();
    let hull = all.reduce(|first, last| Range {
        upper: last.upper,
        ..first
    });
    value_of(hull.into_iter().collect(), of, "")
}

/// Computes `range_agg` if `is_union` is set, and otherwise `range_intersect_agg`. NULL values are ignored.
pub fn aggregated<'a>(
    values: impl Iterator<Item = &'a Value>,
    is_union: bool,
    of: &DataType,
) -> Result<Value> {
    let mut values = values.filter(|value| !value.is_null());
    let Some(first) = values.next() else {
        return Ok(Value::Null);
    };
    let all = if is_union {
        listed([first].into_iter().chain(values))?
    } else {
        values.try_fold(ranges(first)?, |all, next| {
            ranges(next).map(|next| intersection(&all, &next))
        })?
    };
    value_of(all, of, "")
}

/// The function that converts a multirange to an array of its ranges. It is used to implement `unnest` of a multirange.
pub static AS_ARRAY: Function = internal("multirange_parts", &[M], |values, of| {
    let part = |range| value_of(vec![range], &of.element_or_self(), "");
    let parts = ranges(&values[0])?.into_iter().map(part);
    super::array::made(&parts.collect::<Result<Vec<_>>>()?, of)
});

/// An operand of a relation as a list. A value of the subtype is the range of that value alone.
fn operand(value: &Value) -> Result<Vec<Range>> {
    match value {
        Value::Logical(_) => ranges(value),
        _ => Ok(vec![Range {
            lower: Bound::lower(value.clone(), true)?,
            upper: Bound::upper(value.clone(), true)?,
        }]),
    }
}

fn related(values: &[Value], holds: fn(&[Range], &[Range]) -> bool) -> Result<Value> {
    match values {
        [a, b] => Ok(Value::Bool(holds(&operand(a)?, &operand(b)?))),
        other => Err(wrong_arguments(other)),
    }
}

fn contains(a: &[Range], b: &[Range]) -> bool {
    shared(a, b).eq(b.iter().map(|range| (&range.lower, &range.upper)))
}

/// Applies a test to the outer bounds of two lists. False if one is empty.
fn by_ends(a: &[Range], b: &[Range], holds: fn([&Bound; 2], [&Bound; 2]) -> bool) -> bool {
    fn ends(all: &[Range]) -> Option<[&Bound; 2]> {
        Some([&all.first()?.lower, &all.last()?.upper])
    }
    ends(a).zip(ends(b)).is_some_and(|(a, b)| holds(a, b))
}

/// The lowest or the highest bound; `None` if the value is empty.
fn end(value: &Value, is_upper: bool) -> Result<Option<Bound>> {
    let mut all = ranges(value)?.into_iter();
    Ok(if is_upper {
        all.next_back().map(|range| range.upper)
    } else {
        all.next().map(|range| range.lower)
    })
}

fn end_value(value: &Value, is_upper: bool) -> Result<Value> {
    Ok(end(value, is_upper)?.map_or(Value::Null, |bound| bound.value))
}

fn end_is(value: &Value, is_upper: bool, test: fn(&Bound) -> bool) -> Result<Value> {
    Ok(end(value, is_upper)?.as_ref().is_some_and(test).into())
}

const fn typed(
    name: &'static str,
    arguments: &'static [Argument],
    returns: Returns,
    kernel: fn(&[Value], &DataType) -> Result<Value>,
    summary: &'static str,
) -> Function {
    Function::new(name, arguments, returns, Kernel::Typed(kernel), summary)
}

/// The functions that take ranges and multiranges alike.
macro_rules! functions {
    ($($of:ident),*) => {
        &[
            $(
                typed("lower", &[$of], SUBTYPE, |v, _| end_value(&v[0], false), "the lower bound; NULL if there is none"),
                typed("upper", &[$of], SUBTYPE, |v, _| end_value(&v[0], true), "the upper bound; NULL if there is none"),
                row("isempty", &[$of], B, |v| Ok(ranges(&v[0])?.is_empty().into()), "whether it is empty"),
                row("lower_inc", &[$of], B, |v| end_is(&v[0], false, Bound::is_inclusive), "whether it includes its lower bound"),
                row("upper_inc", &[$of], B, |v| end_is(&v[0], true, Bound::is_inclusive), "whether it includes its upper bound"),
                row("lower_inf", &[$of], B, |v| end_is(&v[0], false, |end| end.value.is_null()), "whether it is unbounded below"),
                row("upper_inf", &[$of], B, |v| end_is(&v[0], true, |end| end.value.is_null()), "whether it is unbounded above"),
                typed("+", &[$of, $of], FIRST, union, "union"),
                typed("*", &[$of, $of], FIRST, intersected, "intersection"),
                typed("-", &[$of, $of], FIRST, difference, "difference"),
                row("@>", &[$of, E], B, |v| related(v, contains), "contains a value"),
                row("<@", &[E, $of], B, |v| related(v, |a, b| contains(b, a)), "is contained"),
            )*
            typed("range_union", &[R, R], FIRST, union, "union"),
            typed("range_intersect", &[R, R], FIRST, intersected, "intersection"),
            typed("range_minus", &[R, R], FIRST, difference, "difference"),
            typed("range_merge", &[R, R], FIRST, hull, "the smallest range that contains both"),
            typed("range_merge", &[M], RANGE, hull, "the smallest range that contains it"),
            typed("multirange", &[R], MULTIRANGE, union, "a multirange of one range"),
        ]
    };
}

pub(super) static FUNCTIONS: &[Function] = functions!(R, M);

macro_rules! constructors {
    ($($prefix:literal $kind:ident),*) => {
        &[$(
            typed(concat!($prefix, "range"), &[Argument::Is(range::$kind.subtype); 2], Returns::Is(range::$kind.range), constructed, "the range from one bound up to another; NULL is unbounded").sees_null(),
            typed(concat!($prefix, "range"), &[Argument::Is(range::$kind.subtype), Argument::Is(range::$kind.subtype), TEXT], Returns::Is(range::$kind.range), constructed, "the same with bounds as in `[]`, `[)`, `(]` or `()`").sees_null(),
            typed(concat!($prefix, "multirange"), &[], Returns::Is(range::$kind.multirange), union, "an empty multirange"),
            typed(concat!($prefix, "multirange"), &[Argument::Is(range::$kind.range)], Returns::Is(range::$kind.multirange), union, "the union of ranges").variadic().sees_null(),
        )*]
    };
}

pub(super) static CONSTRUCTORS: &[Function] = constructors!("int4" OF_INT4, "int8" OF_INT8, "num" OF_NUMERIC, "ts" OF_TIMESTAMP, "tstz" OF_TIMESTAMPTZ, "date" OF_DATE);

/// An operator for each combination of operands, and a function for two ranges.
macro_rules! relations {
    ($($operator:literal, $function:literal, $summary:literal, $holds:expr;)*) => {
        &[$(
            row($operator, &[R, R], B, |v| related(v, $holds), $summary),
            row($operator, &[R, M], B, |v| related(v, $holds), $summary),
            row($operator, &[M, R], B, |v| related(v, $holds), $summary),
            row($operator, &[M, M], B, |v| related(v, $holds), $summary),
            row($function, &[R, R], B, |v| related(v, $holds), $summary),
        )*]
    };
}

pub(super) static RELATIONS: &[Function] = relations! {
    "@>", "range_contains", "contains", contains;
    "<@", "range_contained_by", "is contained", |a, b| contains(b, a);
    "&&", "range_overlaps", "have a value in common", |a, b| shared(a, b).next().is_some();
    "<<", "range_before", "is strictly left of", |a, b| by_ends(a, b, |a, b| a[1] < b[0]);
    ">>", "range_after", "is strictly right of", |a, b| by_ends(a, b, |a, b| a[0] > b[1]);
    "&<", "range_overleft", "does not extend to the right of", |a, b| by_ends(a, b, |a, b| a[1] <= b[1]);
    "&>", "range_overright", "does not extend to the left of", |a, b| by_ends(a, b, |a, b| a[0] >= b[0]);
    "-|-", "range_adjacent", "is adjacent to", |a, b| by_ends(a, b, |a, b| a[1].meets(b[0]) || b[1].meets(a[0]));
};
