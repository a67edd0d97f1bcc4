//! Rows from JSON objects: `json_populate_record` and its relatives.
//!
//! The first argument is a row that gives the type, and the values of the fields for which the object has no member.

use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::json::{Fragment, JSON};
use nodedb_types::text::Style;
use nodedb_types::value::{Array, Element, Record};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::record::internal;
use super::record::named_style;
use super::{Argument, Function, wrong_arguments};

/// The function behind `json_populate_record` and related functions. It takes a row, a `json` document, the session's style
/// (time zone and text formats) and the name of the SQL function. It returns a row or an array of rows, depending on the
/// call's result type.
pub static POPULATE: Function = internal("populate", &[Argument::Any], populate)
    .variadic()
    .sees_null();

fn populate(values: &[Value], returns: &DataType) -> Result<Value> {
    let [base, document, Value::Text(style), Value::Text(name)] = values else {
        return Err(wrong_arguments(values));
    };
    let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
    let DataType::Record(of) = returns.element_or_self() else {
        return Err(wrong_arguments(values));
    };
    if document.is_null() {
        return Ok(if *returns == DataType::Record(of) {
            base.clone()
        } else {
            Value::Null
        });
    }
    let (document, style) = (Fragment::of(document)?, named_style(style)?);
    if *returns == DataType::Record(of) {
        return row(of, base, document, &style);
    }
    if document.kind() != "array" {
        return Err(invalid(format!("cannot call {name} on a non-array")));
    }
    let rows = document
        .elements()
        .into_iter()
        .map(|object| match object.kind() {
            "object" => row(of, base, object, &style)
                .inspect(|row| nodedb_types::budget::reserve(crate::size::heap_bytes(row))),
            _ => Err(invalid(format!(
                "argument of {name} must be an array of objects"
            ))),
        });
    Array::new(Element::Record(of), &rows.collect::<Result<Vec<_>>>()?).map(Value::Array)
}

fn row(of: RowType, base: &Value, object: Fragment<'_>, style: &Style) -> Result<Value> {
    if object.kind() != "object" {
        let what = if object.kind() == "array" {
            "an array"
        } else {
            "a scalar"
        };
        let message = format!("cannot call populate_composite on {what}");
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    let fields = of.fields().unwrap_or_default();
    let mut values = match base {
        Value::Record(base) => base.values()?,
        _ => vec![Value::Null; fields.len()],
    };
    // Of equal keys the last one counts.
    let members: std::collections::HashMap<_, _> = object.members().into_iter().collect();
    for (value, field) in values.iter_mut().zip(fields.iter()) {
        if let Some(member) = members.get(&field.name) {
            *value =
                converted(*member, field.data_type, value, style).map_err(
                    |failure| match failure.hint() {
                        None if failure.message() == EXPECTED_ARRAY => {
                            failure.with_hint(format!("See the value of key \"{}\".", field.name))
                        }
                        _ => failure,
                    },
                )?;
        }
    }
    Record::new(of, &values).map(Value::Record)
}

const EXPECTED_ARRAY: &str = "expected JSON array";

/// A JSON value as one of a type. `base`: what a row takes for missing members.
fn converted(json: Fragment<'_>, to: DataType, base: &Value, style: &Style) -> Result<Value> {
    match (json.kind(), to) {
        ("null", _) => Ok(Value::Null),
        (_, JSON | DataType::Jsonb) => text::parse(json.text(), &to),
        ("string", _) => text::parse_in(&json.string().unwrap_or_default(), &to, style),
        (_, DataType::Record(of)) => row(of, base, json, style),
        ("array", DataType::Array(element)) => {
            let elements = json.elements();
            if elements
                .first()
                .is_some_and(|first| first.kind() == "array")
                && !DataType::from(element).is_json()
            {
                return nested(elements, to, style, 2);
            }
            let items = elements
                .into_iter()
                .map(|item| converted(item, element.into(), &Value::Null, style));
            Array::new(element, &items.collect::<Result<Vec<_>>>()?).map(Value::Array)
        }
        (_, DataType::Array(_)) => Err(Failure::new(
            SqlState::InvalidTextRepresentation,
            EXPECTED_ARRAY,
        )),
        _ => text::parse_in(json.text(), &to, style),
    }
}

/// An array whose parts are JSON arrays, which begin the dimension `depth`.
fn nested(parts: Vec<Fragment<'_>>, to: DataType, style: &Style, depth: usize) -> Result<Value> {
    nodedb_types::value::Dimension::check_count(depth)?;
    let malformed = |message| Failure::new(SqlState::InvalidTextRepresentation, message);
    let part = |part: Fragment<'_>| match (part.kind(), part.elements()) {
        ("array", inner) if inner.first().is_some_and(|first| first.kind() == "array") => {
            nested(inner, to, style, depth + 1)
        }
        ("array", _) => converted(part, to, &Value::Null, style),
        _ => Err(malformed(EXPECTED_ARRAY)),
    };
    let parts = parts.into_iter().map(part).collect::<Result<Vec<_>>>()?;
    super::array::stacked(&parts, &to, malformed("malformed JSON array"))
}
