//! The internal functions behind `COLLATE`.

use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::datatype::table::string::{CHAR, byte_of};
use nodedb_types::datatype::{Field, RowType};
use nodedb_types::value::{Element, Record};
use nodedb_types::{DataType, Result, Value};

use super::record::internal;
use super::{Argument, Function, arguments};
use crate::case::Case;
use crate::collation::{equality_key, is_nondeterministic, key};

/// The function that represents `text COLLATE name` in an expression. It only marks the text with a collation, so
/// evaluating it returns the text unchanged.
/// With a third argument, the collation is implicit.
pub static COLLATE: Function = internal("collate", &[Argument::Any; 2], |values, _| {
    Ok(values[0].clone())
})
.variadic();

/// The function that computes the sort key of a text: a value that sorts as the text does under a given collation.
pub static KEY: Function = internal(
    "collation_key",
    &[Argument::Any; 2],
    |values, _| arguments!(values, text, Value::Text(order) => keyed(text.clone(), &|text| key(text, order))),
);

/// The function that computes the equality key of a text under a nondeterministic collation, or those of an array of texts.
pub static EQUALITY_KEY: Function = internal(
    "equality_key",
    &[Argument::Any; 2],
    |values, _| arguments!(values, text, Value::Text(order) => keyed(text.clone(), &|text| equality_key(text, order))),
);

/// The function that gives each element of an array that equals a text the spelling of that text. Its arguments are the
/// array, the text, and the order of a nondeterministic collation.
pub static RESPELLED: Function = internal("respelled", &[Argument::Any; 3], |values, _| {
    let [Value::Array(all), text, Value::Text(order)] = values else {
        return Ok(values[0].clone());
    };
    let wanted = key_under(text.clone(), order)?;
    let respelled = |item: Value| {
        let is_equal = key_under(item.clone(), order)? == wanted;
        Ok(if is_equal { text.clone() } else { item })
    };
    all.map(all.element(), respelled).map(Value::Array)
})
.sees_null();

/// Returns what stands for a text, or an array of texts, in comparisons under a collation: its [`EQUALITY_KEY`] if the
/// collation is nondeterministic, and otherwise its [`KEY`].
pub fn key_under(value: Value, order: &str) -> Result<Value> {
    if is_nondeterministic(order) {
        keyed(value, &|text| equality_key(text, order))
    } else {
        keyed(value, &|text| key(text, order))
    }
}

/// The function that computes the key of a row, or the keys of an array of rows. Its further arguments are pairs of a
/// collation's name and order. In the result, each field with one of these collations is replaced with its key.
pub static ROW_KEY: Function = internal("row_key", &[Argument::Any], |values, _| {
    row_key(values[0].clone(), &values[1..])
})
.variadic();

/// The function that computes the sort key of a `"char"`, or of an array or a row that contains one. The text of a byte
/// beyond ASCII is an escape sequence, which sorts differently. [`TEXT_OF_KEY`] reads the key.
pub static BYTE_KEY: Function = internal("byte_key", &[Argument::Any], |values, _| {
    byte_key(values[0].clone())
});

/// `lower`, `upper` and `initcap` under a collation. Their second argument is its order.
pub static CASE_MAPPINGS: [Function; 3] = [
    internal("lower", &[Argument::Any; 2], |v, _| mapped(v, Case::lower)),
    internal("upper", &[Argument::Any; 2], |v, _| mapped(v, Case::upper)),
    internal("initcap", &[Argument::Any; 2], |v, _| {
        mapped(v, Case::capitalized)
    }),
];

/// `ILIKE` under a collation. Its arguments are the text, the pattern, the escape character and the collation's order.
pub static COLLATED_ILIKE: Function = internal("~~*", &[Argument::Any; 4], |values, _| {
    arguments!(values, Value::Text(text), Value::Text(pattern), Value::Text(escape), Value::Text(order) => {
        let escape = super::pattern::escape_of(escape)?;
        super::pattern::is_like_in_any_case(text, pattern, escape, Case::of(order)).map(Value::Bool)
    })
});

fn mapped(values: &[Value], map: fn(Case, &str) -> String) -> Result<Value> {
    arguments!(values, Value::Text(text), Value::Text(order) => Ok(Value::Text(map(Case::of(order), text))))
}

/// Returns what must stand before a regular expression to give it the letters of a collation.
pub fn regex_director(case: Case) -> &'static str {
    super::posix::director(case)
}

/// Returns the type of the [`BYTE_KEY`] of a value. Returns `None` if the type `of` contains no `"char"`.
pub fn byte_key_type(of: DataType) -> Option<DataType> {
    let element = match of.element_or_self() {
        CHAR => DataType::Bytea,
        DataType::Record(row) => {
            nodedb_types::budget::tick();
            row.fields()?
                .iter()
                .find_map(|own| byte_key_type(own.data_type))
                .and(Some(RECORD))?
        }
        _ => return None,
    };
    Some(of.map_element(|_| element))
}

fn byte_key(value: Value) -> Result<Value> {
    match value {
        Value::Array(all) if matches!(all.element(), Element::Record(_)) => all
            .map(Element::Record(RowType::ANY), byte_key)
            .map(Value::Array),
        Value::Record(row) => {
            with_keys(&row, |field, value| match byte_key_type(field.data_type) {
                Some(of) => Ok((of, byte_key(value)?)),
                None => Ok((field.data_type, value)),
            })
        }
        text => keyed(text, &|text| {
            Ok([&[byte_of(text), 0][..], text.as_bytes()].concat())
        }),
    }
}

/// Builds an anonymous row of the types and values that `key` returns for the fields of `row`.
fn with_keys(
    row: &Record,
    key: impl Fn(&Field, Value) -> Result<(DataType, Value)>,
) -> Result<Value> {
    let (mut fields, mut values) = (Vec::new(), Vec::new());
    for (field, value) in row.fields().iter().zip(row.values()?) {
        let (of, value) = key(field, value)?;
        fields.push((String::new(), of));
        values.push(value);
    }
    Record::anonymous(fields, &values).map(Value::Record)
}

/// Applies `key` to a string, or to each element of an array of strings.
fn keyed(value: Value, key: &dyn Fn(&str) -> Result<Vec<u8>>) -> Result<Value> {
    match value {
        Value::Null => Ok(Value::Null),
        Value::Text(text) => key(&text).map(Value::Bytea),
        Value::Array(all) => all
            .map(Element::Bytea, |item| keyed(item, key))
            .map(Value::Array),
        other => keyed(other.coerce(&DataType::Text(None))?, key),
    }
}

fn row_key(value: Value, orders: &[Value]) -> Result<Value> {
    let row = match value {
        Value::Record(row) => row,
        Value::Array(all) => {
            return all
                .map(Element::Record(RowType::ANY), |item| row_key(item, orders))
                .map(Value::Array);
        }
        null => return Ok(null),
    };
    with_keys(&row, |field, value| {
        let order = orders.chunks(2).find_map(|pair| match pair {
            [Value::Text(name), Value::Text(order)] if field.collation.as_ref() == Some(name) => {
                Some(order)
            }
            _ => None,
        });
        let of = field.data_type;
        let (element, value) = match order {
            Some(order) => (DataType::Bytea, key_under(value, order)?),
            None if of.has_collated_field() => (RECORD, row_key(value, orders)?),
            None => (of.element_or_self(), value),
        };
        Ok((of.map_element(|_| element), value))
    })
}

/// The function that recovers the original text from a collation key, or the texts from an array of keys.
pub static TEXT_OF_KEY: Function = internal("collated_text", &[Argument::Any], |values, _| {
    text_of_key(values[0].clone())
});

fn text_of_key(key: Value) -> Result<Value> {
    match key {
        Value::Bytea(key) => {
            let text = key.rsplit(|byte| *byte == 0).next().unwrap_or_default();
            Ok(Value::Text(String::from_utf8_lossy(text).into_owned()))
        }
        Value::Array(all) => all.map(Element::Text(None), text_of_key).map(Value::Array),
        null => Ok(null),
    }
}
