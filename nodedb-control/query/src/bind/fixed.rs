//! Fixes the dates, times and intervals in a new definition.
//!
//! A definition is stored as text, and each statement that uses it reads that text again. A literal such as `'now'` or
//! `'2024-01-01 12:00'` would then have another value in each session. PostgreSQL reads it once, when the definition is
//! made. So it is replaced by the ISO form of the value that it has at that time.

use nodedb_expr::function::relative_time::{innermost, is_relative, is_temporal, parse_at};
use nodedb_sql::parse;
use nodedb_sql::print::Edits;
use nodedb_types::datetime::{DateOrder, IntervalStyle, TimeZone};
use nodedb_types::text::{Style, format_in, parse_in};
use nodedb_types::{DataType, Failure, Result, Value};
use sqlparser::ast;

use super::Binder;
use super::expression::string_value;
use super::resolve::string;
use super::stored::{Place, bind_expression, scan_for, with_string};
use crate::context::BindContext;

/// The state of fixing the literals of one definition.
pub(super) struct Fixing {
    now_us: i64,
    found: Vec<Replacement>,
}

struct Replacement {
    position: u32,
    written: String,
    fixed: String,
}

/// Returns the SQL expression `definition` with literals that have the same value in every session and on every day.
/// `now_us` is the time of the transaction. Returns `None` if no literal needs a change, or if the expression is invalid.
pub fn with_fixed_literals(
    place: Place<'_>,
    definition: &str,
    now_us: i64,
    context: &BindContext<'_>,
) -> Option<String> {
    if !definition.contains('\'') {
        return None;
    }
    let context = BindContext {
        text: definition,
        ..context.clone()
    };
    let mut binder = Binder::new(&context, &[]);
    let scan = scan_for(&mut binder, place).ok()?;
    binder.definition.begin().fixing = Some(Fixing {
        now_us,
        found: Vec::new(),
    });
    let tree = parse::expression(definition).ok()?;
    bind_expression(&mut binder, place, scan, &tree).ok()?;
    let found = binder.definition.begin().fixing.take()?.found;
    if found.is_empty() {
        return None;
    }
    Some(Edits::default().text_with(&tree, &mut |part| {
        let literal = match part {
            ast::Expr::Value(literal) => literal,
            ast::Expr::TypedString(typed) => &typed.value,
            _ => return None,
        };
        let position = binder.position(literal.span)?;
        let written = string_value(&literal.value).ok()?;
        let is_it = |own: &&Replacement| own.position == position && own.written == written;
        Some(with_string(part, &found.iter().find(is_it)?.fixed))
    }))
}

/// Reads a literal of the definition that is being fixed, and records its new text. Returns `None` if no definition is
/// being fixed, or if the literal is invalid or needs no change.
pub(super) fn read_literal(
    binder: &mut Binder<'_>,
    text: &str,
    position: u32,
    of: DataType,
) -> Option<Value> {
    let style = &binder.context.session.inputs.style;
    let fixing = binder.definition.fixing_mut()?;
    let may_vary = is_temporal(of) || of.has_time_zone() || innermost(of) == DataType::Interval;
    if !may_vary {
        return None;
    }
    let value = parse_at(text, &of, style, fixing.now_us).ok()?;
    let is_same = |other: &Style| parse_in(text, &of, other).is_ok_and(|own| own == value);
    if !is_relative(text, of) && other_styles().iter().all(is_same) {
        return None;
    }
    let mut fixed = String::new();
    format_in(&value, &Style::in_zone(style.zone.clone()), &mut fixed);
    fixing.found.push(Replacement {
        position,
        written: text.to_owned(),
        fixed,
    });
    Some(value)
}

/// Reads a literal such as `'now'` in a definition that is stored with resolved names: a view, a policy or a routine.
/// The resolver replaces it by its value. Returns `None` for other literals and outside of such a definition.
pub(super) fn read_relative(
    binder: &mut Binder<'_>,
    text: &str,
    position: u32,
    of: DataType,
) -> Result<Option<Value>> {
    let session = binder.context.session;
    let (Some(now_us), Some(resolver)) = (
        session.inputs.schema_change_us,
        binder.definition.resolver_mut(),
    ) else {
        return Ok(None);
    };
    if !is_relative(text, of) {
        return Ok(None);
    }
    let (value, mut fixed) = (
        parse_at(text, &of, &session.inputs.style, now_us)?,
        String::new(),
    );
    format_in(
        &value,
        &Style::in_zone(session.inputs.style.zone.clone()),
        &mut fixed,
    );
    if resolver.replace_literal(text, position, string(&fixed)) {
        Ok(Some(value))
    } else {
        Err(
            Failure::unsupported(format!("'{text}' without a cast in this definition"))
                .with_hint("Cast it to its type, or use now() or current_date."),
        )
    }
}

/// A literal that has one value under all of these settings has it under any.
fn other_styles() -> [Style; 3] {
    let (mut day_first, mut year_first) = (Style::default(), Style::default());
    day_first.formats.dates.order = DateOrder::Dmy;
    day_first.formats.intervals = IntervalStyle::SqlStandard;
    day_first.zone = TimeZone::of_offset(3600);
    year_first.formats.dates.order = DateOrder::Ymd;
    [Style::default(), day_first, year_first]
}
