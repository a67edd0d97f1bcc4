//! Columns for other processes, which do not have the definitions of enums and row types.
//!
//! An enum value becomes its label, and a row becomes a `json` object. Arrays become arrays of those.

use arrow::array::{Array as ArrowArray, ArrayRef};

use super::{BatchBuilder, value_at};
use crate::datatype::Registry;
use crate::datatype::table::identifier::OID;
use crate::datatype::table::json::JSON;
use crate::datatype::table::numbers;
use crate::failure::Result;
use crate::value::{DataType, Element, Value};
use crate::{json, text};

/// Returns the type in which a result column is sent to a native protocol client. Enums become `text` and row types
/// become `json`, also inside arrays, because the client lacks their definitions. An `oid` becomes `bigint`, and the other
/// types of the catalog, such as `name` and `regclass`, become `text`. Other types are unchanged.
pub fn portable_type(data_type: DataType) -> DataType {
    match data_type {
        DataType::Record(_) => JSON,
        DataType::Array(element) => {
            Element::of(portable_type(element.into())).map_or(data_type, DataType::Array)
        }
        OID => DataType::Int8,
        DataType::Text(_) if data_type.characters().is_none() => DataType::Text(None),
        _ if data_type.is_enum()
            || Registry::of(data_type).is_some()
            || numbers::array_type(data_type).is_some() =>
        {
            DataType::Text(None)
        }
        _ => data_type,
    }
}

/// Converts an Arrow column of `data_type` for a client that lacks the definitions of enums and row types. Enum values
/// become their labels, and composite values become JSON objects. The result has the [`portable_type`].
pub fn portable(array: &dyn ArrowArray, data_type: DataType) -> Result<ArrayRef> {
    let to = portable_type(data_type);
    let mut builder = BatchBuilder::new(&[(String::new(), to)]);
    for row in 0..array.len() {
        let value = value_at(array, row, &data_type)?;
        builder.push_value(0, &converted(value, to, write_exactly)?)?;
        builder.end_row();
    }
    Ok(builder.finish()?.column(0).clone())
}

/// Converts a value of `data_type` for a client that lacks the definitions of enums and row types. An enum value
/// becomes its label, and a composite value becomes a JSON object. The result has the [`portable_type`].
pub fn portable_value(value: Value, data_type: DataType) -> Result<Value> {
    if portable_type(data_type) != data_type {
        converted(value, portable_type(data_type), json::write_text)
    } else {
        Ok(value)
    }
}

/// Like `to_json`, but a numeric is a string, as over HTTP. Clients would read a number as a double.
fn write_exactly(value: &Value, out: &mut String) {
    match value {
        Value::Numeric(number) => json::quote(&number.to_string(), out),
        Value::Array(array) => array.write_nested(["[", ",", "]"], out, write_exactly),
        Value::Record(row) => json::write_fields_with(row, ",", out, write_exactly),
        other => json::write_text(other, out),
    }
}

fn converted(value: Value, to: DataType, write: fn(&Value, &mut String)) -> Result<Value> {
    match (value, to) {
        (row @ Value::Record(_), _) => {
            let mut object = String::new();
            write(&row, &mut object);
            text::parse(&object, &to)
        }
        (Value::Array(array), DataType::Array(element)) => array
            .map(element, |item| converted(item, element.into(), write))
            .map(Value::Array),
        (other, _) => other.coerce(&to),
    }
}
