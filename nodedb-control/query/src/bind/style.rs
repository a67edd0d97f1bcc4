//! Literals and casts that depend on `DateStyle`, `IntervalStyle`, `extra_float_digits` and `bytea_output`.
//!
//! Below the binder, values have their default text. As for time zones ([`super::zone`]), the affected expressions are
//! replaced by calls that name the session's [`Style`].

use nodedb_expr::coercion::plain;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::Function;
use nodedb_expr::function::record::{READ_IN_STYLE, SHOWN_IN_STYLE, TEXT_IN_STYLE, type_in_style};
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datetime::TimeZone;
use nodedb_types::text::{Formats, Style, format_in, parse_in};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, Value};

use super::Binder;
use super::resolve::{self, string};

const TEXT: DataType = DataType::Text(None);

/// Whether the text being bound must compute without the client's settings. The client of a restricted session chooses only
/// those of its own text. Otherwise it could move `current_date` in a policy, or find the hour that a view cuts off (S4).
pub(super) fn ignores_client(binder: &Binder<'_>) -> bool {
    let (source, routines) = (&binder.source, &binder.statement.routines);
    let is_defined = source.is_stored && !routines.is_of_statement || routines.is_inlining();
    source.ignores_client || is_defined && binder.context.session.inputs.is_restricted
}

/// The style in which the text being bound computes.
pub(super) fn of_source<'a>(binder: &Binder<'a>) -> &'a Style {
    let session = binder.context.session;
    match &session.inputs.default_style {
        Some(style) if ignores_client(binder) => style,
        _ => &session.inputs.style,
    }
}

fn formats(binder: &Binder<'_>) -> Formats {
    if binder.source.has_default_formats {
        Formats::default()
    } else {
        of_source(binder).formats
    }
}

pub(super) fn current(binder: &Binder<'_>) -> Style {
    Style {
        zone: of_source(binder).zone.clone(),
        formats: formats(binder),
    }
}

pub(super) fn in_default_formats<'a, T>(
    binder: &mut Binder<'a>,
    bind: impl FnOnce(&mut Binder<'a>) -> T,
) -> T {
    let before = std::mem::replace(&mut binder.source.has_default_formats, true);
    let bound = bind(binder);
    binder.source.has_default_formats = before;
    bound
}

/// Runs `bind` for the text of a view or policy that is already stored. Name resolutions are not recorded meanwhile.
pub(super) fn existing<'a, T>(
    binder: &mut Binder<'a>,
    bind: impl FnOnce(&mut Binder<'a>) -> T,
) -> T {
    let before = std::mem::replace(&mut binder.source.is_existing, true);
    let bound = resolve::unresolved(binder, bind);
    binder.source.is_existing = before;
    bound
}

/// Parses a literal as type `of`. `position` is its position in the SQL text, or 0 if unknown.
///
/// Literals in stored definitions are always read in UTC and the default formats. So a session-dependent literal in a
/// new definition is rewritten in ISO form with its offset. Fails with 0A000 if the literal cannot be rewritten and
/// would change its value.
pub(super) fn read_literal(
    binder: &mut Binder<'_>,
    text: &str,
    position: u32,
    of: DataType,
) -> Result<Value> {
    let in_zone = |zone| parse_in(text, &of, &Style::in_zone(zone));
    let is_stored = binder.source.is_stored && !binder.statement.routines.is_of_statement;
    // Outside of a query or a write, a stored definition may be a new one that is being checked.
    let may_be_new = binder.definition.is_row_expression()
        || binder.definition.is_resolving()
        || is_stored && !binder.statement.effects.is_statement;
    if binder.source.is_existing || !may_be_new {
        return if is_stored || binder.is_in_resolved_body() {
            in_zone(TimeZone::default())
        } else {
            parse_in(text, &of, &current(binder))
        };
    }
    let style = &binder.context.session.inputs.style;
    let has_zone = of.has_time_zone() || of == TIMETZ;
    if !has_zone && !style.formats.change_input(of) {
        return parse_in(text, &of, style);
    }
    let (own, stored) = (parse_in(text, &of, style), in_zone(TimeZone::default()));
    let is_same = own.as_ref().ok() == stored.as_ref().ok();
    if is_same && stored.as_ref().ok() == in_zone(TimeZone::of_offset(3600)).as_ref().ok() {
        return own;
    }
    let is_replaced = own.as_ref().is_ok_and(|value| {
        let mut fixed = String::new();
        format_in(value, &Style::in_zone(style.zone.clone()), &mut fixed);
        binder
            .definition
            .resolver_mut()
            .is_some_and(|resolver| resolver.replace_literal(text, position, string(&fixed)))
    });
    if is_same || is_replaced {
        return own;
    }
    let what = format!(
        "in a definition, the literal '{text}', which depends on TimeZone, DateStyle or IntervalStyle,"
    );
    Err(Failure::unsupported(what)
        .with_hint("Write it in the form of ISO 8601, with the offset of its time zone."))
}

/// Builds a function call, inserting the session's style (its time zone and output formats) as the second argument.
pub(super) fn call_in_style(
    binder: &Binder<'_>,
    function: &'static Function,
    mut arguments: Vec<Expr>,
    returns: DataType,
) -> Expr {
    arguments.insert(1, Expr::Constant(Value::Text(current(binder).name()), TEXT));
    super::record::call(function, arguments, returns)
}

/// Builds a cast that uses session formats such as `DateStyle`. If the formats do not affect this cast, returns the
/// operand unchanged as the inner `Err`.
pub(super) fn cast_in_formats(
    binder: &mut Binder<'_>,
    e: Expr,
    to: DataType,
    explicit: bool,
) -> Result<std::result::Result<Expr, Expr>> {
    let (from, formats) = (plain(e.data_type()), formats(binder));
    let is_texts = |of| matches!(of, DataType::Array(Element::Text(_)));
    let is_record = |of: DataType| matches!(of.element_or_self(), DataType::Record(_));
    let text = if plain(to) == TEXT && formats.change_output(from) {
        call_in_style(binder, &TEXT_IN_STYLE, vec![e], TEXT)
    } else if is_texts(to) && formats.change_output(from) {
        // The text of an array is that of the array of its elements' texts.
        call_in_style(binder, &TEXT_IN_STYLE, vec![e], TEXT)
    } else if (from == TEXT || is_texts(from) && !is_record(to)) && formats.change_input(to) {
        // A time without an offset needs the present date, which the cast in a zone has.
        if to == TIMETZ {
            return Ok(Err(e));
        }
        let text = binder.convert(e, TEXT, true)?;
        return Ok(Ok(call_in_style(binder, &READ_IN_STYLE, vec![text], to)));
    } else {
        return Ok(Err(e));
    };
    binder.convert(text, to, explicit).map(Ok)
}

/// Wraps a function argument so that it is printed in the session's formats, such as `DateStyle`. Returns false, and
/// leaves the argument unchanged, if the formats do not affect its text.
pub(super) fn show_in_formats(binder: &Binder<'_>, e: &mut Expr, is_json: bool) -> bool {
    let of = e.data_type();
    if !formats(binder).change_output(of) {
        return false;
    }
    let returns = type_in_style(of, &current(binder), is_json);
    let given = std::mem::replace(e, Expr::bool(true));
    *e = call_in_style(
        binder,
        &SHOWN_IN_STYLE,
        vec![given, Expr::bool(is_json)],
        returns,
    );
    true
}
