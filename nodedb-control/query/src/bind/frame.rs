//! Binds window frames.

use nodedb_expr::batch::rows_only;
use nodedb_expr::coercion::{casts_implicitly, casts_on_assignment, plain};
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::eval::evaluate;
use nodedb_expr::rel::{ColumnId, Exclude, Frame, FrameBound, FrameUnits, SortKey};
use nodedb_sql::extension::{self, Exclusion};
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};

use super::state::{Clause, Levels};
use super::{Binder, zone};

/// The rows that a window's frame leaves out.
pub(super) fn exclusion(window: &ast::WindowSpec) -> Exclude {
    match extension::window_base(window).1 {
        None | Some(Exclusion::NoOthers) => Exclude::NoOthers,
        Some(Exclusion::CurrentRow) => Exclude::CurrentRow,
        Some(Exclusion::Group) => Exclude::Group,
        Some(Exclusion::Ties) => Exclude::Ties,
    }
}

/// What messages call the offsets of a frame: the clause alone, and with its window.
fn clause_of(units: FrameUnits) -> (&'static str, &'static str) {
    match units {
        FrameUnits::Rows => ("ROWS", "window ROWS"),
        FrameUnits::Range => ("RANGE", "window RANGE"),
        FrameUnits::Groups => ("GROUPS", "window GROUPS"),
    }
}

pub(super) fn bind(
    binder: &mut Binder<'_>,
    frame: &ast::WindowFrame,
    exclude: Exclude,
    order: &mut [SortKey],
) -> Result<Frame> {
    check_frame(frame, !order.is_empty())?;
    let units = match frame.units {
        ast::WindowFrameUnits::Rows => FrameUnits::Rows,
        ast::WindowFrameUnits::Range => FrameUnits::Range,
        ast::WindowFrameUnits::Groups => FrameUnits::Groups,
    };
    let has_offset = |b: &ast::WindowFrameBound| {
        matches!(
            b,
            ast::WindowFrameBound::Preceding(Some(_)) | ast::WindowFrameBound::Following(Some(_))
        )
    };
    let along = match units {
        FrameUnits::Range
            if has_offset(&frame.start_bound)
                || frame.end_bound.as_ref().is_some_and(has_offset) =>
        {
            Some(range_types(binder, order)?)
        }
        _ => None,
    };
    let start = frame_bound(binder, &frame.start_bound, units, along)?;
    let end = match &frame.end_bound {
        Some(bound) => frame_bound(binder, bound, units, along)?,
        None => FrameBound::CurrentRow,
    };
    let is_moment = |key: &SortKey| key.expr.data_type() == DataType::TimestampTz;
    let has_days = |bound: &FrameBound| bound.offset().is_some_and(may_count_days);
    if zone::of_session(binder).is_some()
        && along.is_some()
        && order.iter().any(is_moment)
        && (has_days(&start) || has_days(&end))
    {
        return Err(Failure::unsupported(
            "RANGE with a distance of days or months in a time zone other than UTC",
        )
        .with_hint("Order by the local time, such as ts AT TIME ZONE 'Europe/Berlin'."));
    }
    Ok(Frame {
        units,
        start,
        end,
        exclude,
    })
}

/// The types of the ORDER BY column and of the offsets of a RANGE frame. Converts the column to a type
/// to which offsets can be added: dates to timestamps, `numeric(p, s)` to `numeric`.
fn range_types(binder: &mut Binder<'_>, order: &mut [SortKey]) -> Result<(DataType, DataType)> {
    let [key] = order else {
        return Err(Failure::new(
            SqlState::WindowingError,
            "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
        ));
    };
    let from = key.expr.data_type();
    let (to, offset) = match from {
        DataType::Int2 | DataType::Int4 | DataType::Int8 => (from, DataType::Int8),
        DataType::Numeric(_) => (DataType::Numeric(None), DataType::Numeric(None)),
        DataType::Float4 | DataType::Float8 => (from, DataType::Float8),
        DataType::Date | DataType::Timestamp => (DataType::Timestamp, DataType::Interval),
        DataType::TimestampTz | DataType::Interval => (from, DataType::Interval),
        TIME => (DataType::Interval, DataType::Interval),
        other => {
            return Err(Failure::unsupported(format!(
                "RANGE with offset PRECEDING/FOLLOWING for column type {}",
                other.plain_name()
            )));
        }
    };
    let taken = std::mem::replace(&mut key.expr, Expr::bool(true));
    key.expr = binder.convert(taken, to, true)?;
    Ok((from, offset))
}

fn frame_bound(
    binder: &mut Binder<'_>,
    bound: &ast::WindowFrameBound,
    units: FrameUnits,
    along: Option<(DataType, DataType)>,
) -> Result<FrameBound> {
    let mut distance = |e: &Option<Box<ast::Expr>>| match e {
        // The days and months of an offset do not count for a time of day.
        Some(e) if along.is_some_and(|(column, _)| column == TIME) => {
            let offset = frame_offset(binder, e, units, along)?;
            let day = Expr::Constant(Value::Text("day".into()), DataType::Text(None));
            let days = binder.call("date_trunc", vec![day, offset.clone()], e.span())?;
            binder.call("-", vec![offset, days], e.span()).map(Some)
        }
        Some(e) => frame_offset(binder, e, units, along).map(Some),
        None => Ok(None),
    };
    Ok(match bound {
        ast::WindowFrameBound::CurrentRow => FrameBound::CurrentRow,
        ast::WindowFrameBound::Preceding(e) => FrameBound::Preceding(distance(e)?),
        ast::WindowFrameBound::Following(e) => FrameBound::Following(distance(e)?),
    })
}

/// Binds an offset. It can refer to columns of outer queries, but not to those of this query.
fn frame_offset(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    units: FrameUnits,
    along: Option<(DataType, DataType)>,
) -> Result<Expr> {
    let (clause, place) = clause_of(units);
    let grouping = binder.levels.current.grouping.take();
    let around = std::mem::replace(&mut binder.levels.current.clause, Clause::Named(place));
    let bound = binder.expr(e);
    binder.levels.current.clause = around;
    binder.levels.current.grouping = grouping;
    let bound = bound?;
    if names_own_column(&binder.levels, &bound) {
        let failure = Failure::new(
            SqlState::InvalidColumnReference,
            format!("argument of {clause} must not contain variables"),
        );
        return Err(binder.at(failure, e.span()));
    }
    if bound.is_unknown() {
        let to = along.map_or(DataType::Int8, |(_, offset)| offset);
        return binder.coerce(bound, to);
    }
    let from = bound.data_type();
    match along {
        None if casts_on_assignment(from, DataType::Int8) => binder.coerce(bound, DataType::Int8),
        None => {
            let failure = Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "argument of {clause} must be type bigint, not type {}",
                    from.plain_name()
                ),
            );
            Err(binder.at(failure, e.span()))
        }
        Some((_, offset)) if casts_implicitly(plain(from), offset) || plain(from) == offset => {
            binder.coerce(bound, offset)
        }
        Some((column, _)) => {
            let failure = Failure::unsupported(format!(
                "RANGE with offset PRECEDING/FOLLOWING for column type {} and offset type {}",
                column.plain_name(),
                from.plain_name()
            ));
            let failure = failure.with_hint("Cast the offset value to an appropriate type.");
            Err(binder.at(failure, e.span()))
        }
    }
}

fn names_own_column(levels: &Levels, e: &Expr) -> bool {
    let relations = levels.scopes.last().map_or(&[][..], |s| &s.relations[..]);
    let is_own = |id: &ColumnId| {
        let mut columns = relations.iter().flat_map(|r| &r.columns);
        columns.any(|c| c.id == *id)
    };
    e.any(|part| match part {
        Expr::Column { outer, .. } => !outer,
        Expr::Subquery(s) => s.rel.outer_columns().iter().any(|(id, _)| is_own(id)),
        _ => false,
    })
}

/// Whether an offset may count days or months, whose length depends on the time zone.
fn may_count_days(offset: &Expr) -> bool {
    if !offset.is_constant() {
        return true;
    }
    // What cannot be computed fails when the statement runs.
    let row = rows_only(1).and_then(|row| evaluate(offset, &row));
    let value = row.and_then(|array| value_at(&array, 0, &DataType::Interval));
    matches!(value, Ok(Value::Interval(interval)) if (interval.months, interval.days) != (0, 0))
}

/// 42P20 for a frame that ends before it starts, and for GROUPS without ORDER BY.
fn check_frame(frame: &ast::WindowFrame, is_ordered: bool) -> Result<()> {
    use ast::WindowFrameBound::{CurrentRow, Following, Preceding};
    let wrong = match (&frame.start_bound, &frame.end_bound) {
        (Following(None), _) => "frame start cannot be UNBOUNDED FOLLOWING",
        (_, Some(Preceding(None))) => "frame end cannot be UNBOUNDED PRECEDING",
        (Following(_), None) => "frame starting from following row cannot end with current row",
        (CurrentRow, Some(Preceding(_))) => {
            "frame starting from current row cannot have preceding rows"
        }
        (Following(_), Some(Preceding(_) | CurrentRow)) => {
            "frame starting from following row cannot have preceding rows"
        }
        _ if frame.units == ast::WindowFrameUnits::Groups && !is_ordered => {
            "GROUPS mode requires an ORDER BY clause"
        }
        _ => return Ok(()),
    };
    Err(Failure::new(SqlState::WindowingError, wrong))
}
