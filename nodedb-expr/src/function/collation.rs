//! The internal functions behind `COLLATE`.

use nodedb_types::Value;
use nodedb_types::value::Element;

use super::record::internal;
use super::{Argument, Function, arguments};
use crate::collation::{equality_key, key};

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
    |values, _| arguments!(values, Value::Text(text), Value::Text(name) => key(text, name).map(Value::Bytea)),
);

/// The function that computes the equality key of a text under a nondeterministic collation, or those of an array of texts.
pub static EQUALITY_KEY: Function = internal("equality_key", &[Argument::Any; 2], |values, _| {
    let of_text = |value: &Value, order: &str| match value {
        Value::Text(text) => equality_key(text, order).map(Value::Bytea),
        _ => Ok(Value::Null),
    };
    match values {
        [Value::Array(all), Value::Text(order)] => all
            .map(Element::Bytea, |item| of_text(&item, order))
            .map(Value::Array),
        [value, Value::Text(order)] => of_text(value, order),
        other => Err(super::wrong_arguments(other)),
    }
});

/// The function that recovers the original text from a collation key.
pub static TEXT_OF_KEY: Function = internal("collated_text", &[Argument::Any], |values, _| {
    arguments!(values, Value::Bytea(key) => {
        let text = key.rsplit(|byte| *byte == 0).next().unwrap_or_default();
        Ok(Value::Text(String::from_utf8_lossy(text).into_owned()))
    })
});
