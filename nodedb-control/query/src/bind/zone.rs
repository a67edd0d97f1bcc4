//! Casts and calls that depend on the session's time zone.
//!
//! Below the binder, casts and functions compute in UTC. If the session has another zone, the affected
//! expressions are replaced by calls that name the zone (`function::zone`). So a bound statement is valid
//! only for the time zone that it was bound in.

use nodedb_expr::coercion::plain;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::interval::WITH_CARRY;
use nodedb_expr::function::record::{READ_IN_STYLE, SHOWN_IN_STYLE, TEXT_IN_STYLE, type_in_style};
use nodedb_expr::function::{Function, relative_time, zone};
use nodedb_expr::volatility::Volatility;
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datetime::TimeZone;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, Value};
use sqlparser::tokenizer::Span;

use super::{Binder, style};

const TEXT: DataType = DataType::Text(None);
const MOMENTS: DataType = DataType::Array(Element::TimestampTz);

fn raw_cast(operand: Expr, to: DataType) -> Expr {
    Expr::Cast {
        operand: Box::new(operand),
        to,
        explicit: true,
    }
}

/// The session's time zone for the text being bound, unless that is UTC.
pub(super) fn of_session<'a>(binder: &Binder<'a>) -> Option<&'a TimeZone> {
    let zone = &style::of_source(binder).zone;
    (!zone.is_utc()).then_some(zone)
}

/// Lets the seconds in `timestamp 'epoch' + n * interval '1 second'` reach any date.
fn allow_long_intervals(operands: &mut [Expr], is_utc: bool) {
    let has_equal_days = |e: &Expr| match e.data_type() {
        DataType::Date | DataType::Timestamp => true,
        of => of == DataType::TimestampTz && is_utc,
    };
    if !operands.iter().any(has_equal_days) {
        return;
    }
    for e in operands {
        if let Expr::Call {
            function,
            returns: DataType::Interval,
            ..
        } = e
            && let Some(carrying) = WITH_CARRY.iter().find(|own| own.name == function.name)
        {
            *function = carrying;
        }
    }
}

/// A call of a function whose last argument is the session's zone.
fn call_session(binder: &mut Binder<'_>, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
    let zone = Value::Text(style::of_source(binder).zone.name().to_owned());
    arguments.push(Expr::Constant(zone, TEXT));
    binder.call(name, arguments, Span::empty())
}

/// Builds a cast that uses the session's time zone or formats. If these do not affect the cast, returns the operand
/// unchanged as the inner `Err`.
pub(super) fn cast_in_zone(
    binder: &mut Binder<'_>,
    e: Expr,
    to: DataType,
    explicit: bool,
) -> Result<std::result::Result<Expr, Expr>> {
    let e = match style::cast_in_formats(binder, e, to, explicit)? {
        Err(e) if of_session(binder).is_some() => e,
        done => return Ok(done),
    };
    let cast = match (plain(e.data_type()), plain(to)) {
        (DataType::TimestampTz, DataType::Timestamp) => {
            call_session(binder, "session_local", vec![e])?
        }
        (DataType::TimestampTz | TIME | TEXT, TIMETZ) => {
            let now = binder.call("now", Vec::new(), Span::empty())?;
            call_session(binder, "session_timetz", vec![e, now])?
        }
        (DataType::TimestampTz, DataType::Date | TIME) => {
            raw_cast(call_session(binder, "session_local", vec![e])?, to)
        }
        (DataType::TimestampTz, TEXT) => {
            let text = call_session(binder, "session_text", vec![e])?;
            binder.convert(text, to, explicit)?
        }
        (DataType::Timestamp, DataType::TimestampTz) => {
            call_session(binder, "session_moment", vec![e])?
        }
        (DataType::Date, DataType::TimestampTz) => {
            let midnight = raw_cast(e, DataType::Timestamp);
            call_session(binder, "session_moment", vec![midnight])?
        }
        (TEXT, DataType::TimestampTz) => {
            let text = binder.convert(e, TEXT, explicit)?;
            call_session(binder, "session_read", vec![text])?
        }
        (TEXT, MOMENTS) => call_session(binder, "session_elements", vec![e])?,
        (MOMENTS, TEXT) => {
            let text = call_session(binder, "session_text", vec![e])?;
            binder.convert(text, to, explicit)?
        }
        (MOMENTS, DataType::Array(Element::Text(_))) => {
            let texts = call_session(binder, "session_texts", vec![e])?;
            binder.convert(texts, to, explicit)?
        }
        // Arrays of dates and timestamps go through their text, which has the local time.
        (MOMENTS, DataType::Array(Element::Date | Element::Timestamp | Element::Logical(_))) => {
            raw_cast(call_session(binder, "session_text", vec![e])?, to)
        }
        (DataType::Array(from), DataType::Array(to))
            if DataType::from(from) == TIME && DataType::from(to) == TIMETZ =>
        {
            let what = "a cast from time[] to timetz[] in a time zone other than UTC";
            return Err(Failure::unsupported(what));
        }
        (DataType::Array(Element::Date | Element::Timestamp | Element::Text(_)), MOMENTS) => {
            call_session(binder, "session_elements", vec![raw_cast(e, TEXT)])?
        }
        (from, TEXT) if from.has_time_zone() => {
            let text = style::call_in_style(binder, &TEXT_IN_STYLE, vec![e], TEXT);
            binder.convert(text, to, explicit)?
        }
        (TEXT, rows) if rows.has_time_zone() => {
            style::call_in_style(binder, &READ_IN_STYLE, vec![e], to)
        }
        _ => return Ok(Err(e)),
    };
    Ok(Ok(cast))
}

/// Replaces a call such as `current_date`, which reads the client's time zone when it runs, if the text being bound has
/// another zone.
fn local_now(binder: &mut Binder<'_>, name: &str) -> Result<Option<Expr>> {
    let differs = style::of_source(binder).zone != binder.context.session.inputs.style.zone;
    // The binder of a mask does not know the client's zone.
    if !differs && !binder.source.ignores_client {
        return Ok(None);
    }
    let to = match name {
        "current_date" => DataType::Date,
        "current_time" => TIMETZ,
        "localtime" => TIME,
        "localtimestamp" => DataType::Timestamp,
        relative_time::ABSOLUTE if differs => {
            let what = "a text such as 'today' in a definition, after a restricted session has set its time zone,";
            return Err(Failure::unsupported(what).with_hint("Use now() or current_date."));
        }
        _ => return Ok(None),
    };
    let now = binder.call("now", Vec::new(), Span::empty())?;
    binder.convert(now, to, true).map(Some)
}

/// Rebuilds a function call to use the session's time zone, or returns `None` if that is not needed. If the function prints
/// timestamps as text, converts those `arguments` in place and returns `None`.
pub(super) fn call_in_zone(
    binder: &mut Binder<'_>,
    function: &'static Function,
    arguments: &mut Vec<Expr>,
) -> Result<Option<Expr>> {
    if let Some(now) = local_now(binder, function.name)? {
        return Ok(Some(now));
    }
    if function.name == "timezone" && function.volatility == Volatility::Stable {
        let mut arguments = std::mem::take(arguments);
        arguments.push(binder.call("now", Vec::new(), Span::empty())?);
        return binder
            .call("session_at_zone", arguments, Span::empty())
            .map(Some);
    }
    if let Some(name) = zone::shown_for(function) {
        for argument in arguments.iter_mut() {
            show_moment(binder, argument, name)?;
        }
        return Ok(None);
    }
    if matches!(function.name, "+" | "-") {
        allow_long_intervals(arguments, of_session(binder).is_none());
    }
    if of_session(binder).is_none() {
        return Ok(None);
    }
    if let Some(name) = zone::counterpart(function) {
        let mut arguments = std::mem::take(arguments);
        if name == "session_add" && arguments[0].data_type() == DataType::Interval {
            arguments.swap(0, 1);
        }
        return call_session(binder, name, arguments).map(Some);
    }
    if function.name == "timeofday" {
        let now = binder.call("clock_timestamp", Vec::new(), Span::empty())?;
        let template = Expr::Constant(
            "Dy Mon DD HH24:MI:SS.US YYYY TZ".into(),
            DataType::Text(None),
        );
        return binder
            .call("to_char", vec![now, template], Span::empty())
            .map(Some);
    }
    let takes_moments = arguments
        .iter()
        .any(|e| e.data_type() == DataType::TimestampTz);
    match (function.name, arguments.len()) {
        ("age", 2) if takes_moments => {
            let local = std::mem::take(arguments)
                .into_iter()
                .map(|e| call_session(binder, "session_local", vec![e]))
                .collect::<Result<Vec<_>>>()?;
            binder.call("age", local, Span::empty()).map(Some)
        }
        ("date", 1) if takes_moments => {
            let local = call_session(binder, "session_local", std::mem::take(arguments))?;
            binder.call("date", vec![local], Span::empty()).map(Some)
        }
        ("to_timestamp", 2) => {
            call_session(binder, "session_template", std::mem::take(arguments)).map(Some)
        }
        // It reads a local time, as if it were that of UTC.
        ("make_timestamptz", 6) => {
            let read = Expr::Call {
                function,
                arguments: std::mem::take(arguments),
                returns: DataType::TimestampTz,
            };
            let local = raw_cast(read, DataType::Timestamp);
            call_session(binder, "session_moment", vec![local]).map(Some)
        }
        _ => Ok(None),
    }
}

fn show_moment(binder: &mut Binder<'_>, e: &mut Expr, name: &str) -> Result<()> {
    if style::show_in_formats(binder, e, name == "session_json") || of_session(binder).is_none() {
        return Ok(());
    }
    let name = match (e.data_type(), name) {
        (DataType::TimestampTz, name) => name,
        (MOMENTS, "session_text") => "session_texts",
        (MOMENTS, name) => name,
        (rows, name) if rows.has_time_zone() => {
            let given = std::mem::replace(e, Expr::bool(true));
            let is_json = name == "session_json";
            let arguments = vec![given, Expr::bool(is_json)];
            let returns = type_in_style(rows, &style::current(binder), is_json);
            *e = style::call_in_style(binder, &SHOWN_IN_STYLE, arguments, returns);
            return Ok(());
        }
        _ => return Ok(()),
    };
    let moment = std::mem::replace(e, Expr::bool(true));
    *e = call_session(binder, name, vec![moment])?;
    Ok(())
}

/// Converts a timestamp to its JSON text in the session's time zone. Returns other expressions unchanged.
pub(super) fn json_moment(binder: &mut Binder<'_>, mut e: Expr) -> Result<Expr> {
    show_moment(binder, &mut e, "session_json")?;
    Ok(e)
}
