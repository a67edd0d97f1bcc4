//! Patterns that are matched against a `citext` ignore case.

use nodedb_expr::expr::Expr;
use nodedb_types::datatype::table::citext::CITEXT;
use nodedb_types::{DataType, Result, Value};
use sqlparser::tokenizer::Span;

use super::{Binder, type_of};

/// Rewrites a pattern-matching call on a `citext` into the case-insensitive call on text. Returns the function name and
/// the arguments; other calls are returned unchanged.
pub(super) fn without_case<'n>(
    binder: &mut Binder<'_>,
    name: &'n str,
    mut arguments: Vec<Expr>,
) -> Result<(&'n str, Vec<Expr>)> {
    let [text, pattern, ..] = &arguments[..] else {
        return Ok((name, arguments));
    };
    let flags_at = match name {
        _ if type_of(text) != Some(CITEXT) => return Ok((name, arguments)),
        "~~" => return Ok(("~~*", arguments)),
        "~" => return Ok(("~*", arguments)),
        _ if type_of(pattern).is_some_and(|of| of != CITEXT) => return Ok((name, arguments)),
        "regexp_match" | "regexp_matches" | "regexp_split_to_array" | "regexp_split_to_table" => 2,
        "regexp_replace" => 3,
        _ => return Ok((name, arguments)),
    };
    // A flag `c` of the caller comes later, so it wins.
    let ignore_case = Expr::Constant(Value::from("i"), DataType::Text(None));
    if arguments.len() == flags_at {
        arguments.push(ignore_case);
    } else if let [flags] = &mut arguments.get_mut(flags_at..).unwrap_or_default()
        && !matches!(type_of(flags), Some(DataType::Int4))
    {
        *flags = binder.call("||", vec![ignore_case, flags.clone()], Span::empty())?;
    }
    Ok((name, arguments))
}
