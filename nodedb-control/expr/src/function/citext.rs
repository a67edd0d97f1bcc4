//! The string functions that search a `citext` without regard to case. For patterns, see `bind/citext.rs`.

use nodedb_types::datatype::table::citext::{CITEXT, folded};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::{Argument, Function, INT4, TEXT, TEXT_TYPE, arguments, row};
use crate::size::check_size;

const C: Argument = Argument::Is(CITEXT);

fn text(value: &Value) -> String {
    let mut out = String::new();
    nodedb_types::text::format(value, &mut out);
    out
}

/// The parts of a text between the occurrences of a separator, in their own spelling.
fn parts(whole: &Value, separator: &Value) -> Vec<String> {
    let (whole, separator) = (text(whole), folded(&text(separator)));
    if separator.is_empty() {
        return vec![whole];
    }
    // Folding keeps the number of characters.
    let (mut rest, skipped) = (whole.chars(), separator.chars().count());
    let own = |part: &str| {
        budget::tick();
        let own = rest.by_ref().take(part.chars().count()).collect();
        rest.nth(skipped - 1);
        own
    };
    folded(&whole).split(&separator).map(own).collect()
}

fn position(values: &[Value]) -> Result<Value> {
    let whole = folded(&text(&values[0]));
    let found = whole.find(&folded(&text(&values[1])));
    Ok(Value::Int4(
        found.map_or(0, |at| whole[..at].chars().count() as i32 + 1),
    ))
}

fn replace(values: &[Value]) -> Result<Value> {
    let (parts, new) = (parts(&values[0], &values[1]), text(&values[2]));
    check_size(parts.len().saturating_mul(new.len()))?;
    Ok(parts.join(&new).into())
}

fn split_part(values: &[Value]) -> Result<Value> {
    arguments!(values, whole, separator, Value::Int4(number) => {
        let (mut parts, skipped) = (parts(whole, separator).into_iter(), number.unsigned_abs() as usize);
        match number {
            0 => Err(Failure::new(SqlState::InvalidParameterValue, "field position must not be zero")),
            1.. => Ok(parts.nth(skipped - 1).unwrap_or_default().into()),
            _ => Ok(parts.nth_back(skipped - 1).unwrap_or_default().into()),
        }
    })
}

fn translate(values: &[Value]) -> Result<Value> {
    let (whole, from, to) = (
        text(&values[0]),
        folded(&text(&values[1])),
        text(&values[2]),
    );
    let translated = |(own, lower): (char, char)| {
        budget::scan(from.len());
        match from.chars().position(|c| c == lower) {
            Some(at) => to.chars().nth(at),
            None => Some(own),
        }
    };
    let lower = folded(&whole);
    Ok(Value::Text(
        whole
            .chars()
            .zip(lower.chars())
            .filter_map(translated)
            .collect(),
    ))
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("strpos", &[C, C], DataType::Int4, position, "first position of a part in any case, or 0"),
    row("replace", &[C, C, C], TEXT_TYPE, replace, "with a part replaced, in any case"),
    row("split_part", &[C, C, INT4], TEXT_TYPE, split_part, "one of the parts between separators in any case"),
    row("translate", &[C, C, TEXT], TEXT_TYPE, translate, "with characters replaced, in any case"),
];
