//! The internal functions behind `COLLATE`.

use nodedb_types::Value;

use super::record::internal;
use super::{Argument, Function, arguments};
use crate::collation::key;

/// The function that represents `text COLLATE name` in an expression. It only marks the text with a collation, so
/// evaluating it returns the text unchanged.
pub static COLLATE: Function = internal("collate", &[Argument::Any; 2], |values, _| {
    Ok(values[0].clone())
});

/// The function that computes the sort key of a text: a value that sorts as the text does under a given collation.
pub static KEY: Function = internal(
    "collation_key",
    &[Argument::Any; 2],
    |values, _| arguments!(values, Value::Text(text), Value::Text(name) => key(text, name).map(Value::Bytea)),
);

/// The function that recovers the original text from a collation key.
pub static TEXT_OF_KEY: Function = internal("collated_text", &[Argument::Any], |values, _| {
    arguments!(values, Value::Bytea(key) => {
        let text = key.rsplit(|byte| *byte == 0).next().unwrap_or_default();
        Ok(Value::Text(String::from_utf8_lossy(text).into_owned()))
    })
});
