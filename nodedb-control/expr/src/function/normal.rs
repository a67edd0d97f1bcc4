//! Unicode normalization: `normalize(text [, form])` and `IS [form] NORMALIZED`.

use nodedb_types::budget::ticking;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use unicode_normalization::UnicodeNormalization;

use super::{Function, TEXT, TEXT_TYPE, arguments, row};

fn normalized(text: &str, form: &str) -> Result<String> {
    Ok(match form.to_ascii_uppercase().as_str() {
        "NFC" => ticking(text.chars()).nfc().collect(),
        "NFD" => ticking(text.chars()).nfd().collect(),
        "NFKC" => ticking(text.chars()).nfkc().collect(),
        "NFKD" => ticking(text.chars()).nfkd().collect(),
        _ => {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                format!("invalid normalization form: {form}"),
            ));
        }
    })
}

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "normalize",
        &[TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::Text(s) => normalized(s, "NFC").map(Value::Text)),
        "the text in the form NFC",
    ),
    row(
        "normalize",
        &[TEXT, TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::Text(s), Value::Text(form) => normalized(s, form).map(Value::Text)),
        "the text in a Unicode normalization form",
    ),
    row(
        "is_normalized",
        &[TEXT],
        DataType::Bool,
        |v| arguments!(v, Value::Text(s) => Ok(Value::Bool(normalized(s, "NFC")? == *s))),
        "whether the text is in the form NFC",
    ),
    row(
        "is_normalized",
        &[TEXT, TEXT],
        DataType::Bool,
        |v| arguments!(v, Value::Text(s), Value::Text(form) => Ok(Value::Bool(normalized(s, form)? == *s))),
        "whether the text is in a Unicode normalization form",
    ),
];
