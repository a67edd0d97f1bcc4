//! The operators that compare bytes: `~<~` and its like for texts, whatever their collation is, and `*=` and its like for
//! rows, to which `1.0` and `1.00` differ.

use std::cmp::Ordering;

use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Result, Value, key, text};

use super::compare::CompareOp;
use super::record::internal;
use super::{Argument, Function, TEXT, arguments, row, wrong_arguments};

const TEXTS: &[Argument] = &[TEXT, TEXT];
const ROWS: &[Argument] = &[Argument::Is(RECORD), Argument::Is(RECORD)];
const BOOL: DataType = DataType::Bool;
const OF_TEXTS: &str = "compares the bytes of two texts, whatever their collation is";
const OF_ROWS: &str = "compares two rows by the stored forms of their fields";

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("~<~", TEXTS, BOOL, |v| holds(v, Ordering::is_lt), OF_TEXTS),
    row("~<=~", TEXTS, BOOL, |v| holds(v, Ordering::is_le), OF_TEXTS),
    row("~>=~", TEXTS, BOOL, |v| holds(v, Ordering::is_ge), OF_TEXTS),
    row("~>~", TEXTS, BOOL, |v| holds(v, Ordering::is_gt), OF_TEXTS),
    row("*=", ROWS, BOOL, |v| holds(v, Ordering::is_eq), OF_ROWS),
    row("*<>", ROWS, BOOL, |v| holds(v, Ordering::is_ne), OF_ROWS),
    row("*<", ROWS, BOOL, |v| holds(v, Ordering::is_lt), OF_ROWS),
    row("*<=", ROWS, BOOL, |v| holds(v, Ordering::is_le), OF_ROWS),
    row("*>=", ROWS, BOOL, |v| holds(v, Ordering::is_ge), OF_ROWS),
    row("*>", ROWS, BOOL, |v| holds(v, Ordering::is_gt), OF_ROWS),
];

/// Converts a row to a `bytea` that sorts as `*<` orders rows.
pub static ROW_IMAGE: Function = internal(
    "row_image",
    &[Argument::Is(RECORD)],
    |values, _| arguments!(values, Value::Record(row) => image(row).map(Value::Bytea)),
);

/// Returns the comparison that an operator such as `~<~` makes between the bytes of texts.
pub fn text_comparison(symbol: &str) -> Option<CompareOp> {
    Some(match symbol {
        "~<~" => CompareOp::Lt,
        "~<=~" => CompareOp::LtEq,
        "~>=~" => CompareOp::GtEq,
        "~>~" => CompareOp::Gt,
        _ => return None,
    })
}

fn holds(values: &[Value], test: fn(Ordering) -> bool) -> Result<Value> {
    Ok(Value::Bool(test(match values {
        [Value::Text(a), Value::Text(b)] => a.cmp(b),
        [Value::Record(a), Value::Record(b)] => image(a)?.cmp(&image(b)?),
        other => return Err(wrong_arguments(other)),
    })))
}

/// As in PostgreSQL, integers compare as unsigned numbers, and NULL comes last. Other fields compare by their texts.
fn image(row: &Record) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    for field in row.values()? {
        all.push(u8::from(field.is_null()));
        let bytes = match field {
            Value::Null => continue,
            Value::Int2(number) => number.to_be_bytes().to_vec(),
            Value::Int4(number) => number.to_be_bytes().to_vec(),
            Value::Int8(number) => number.to_be_bytes().to_vec(),
            other => {
                let mut shown = String::new();
                text::format(&other, &mut shown);
                shown.into_bytes()
            }
        };
        all.extend(key::of(&Value::Bytea(bytes))?);
    }
    Ok(all)
}
