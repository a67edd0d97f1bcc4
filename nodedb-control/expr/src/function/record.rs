//! Functions of row values: the constructor, access to fields, and the forms in a session's style.

use std::cmp::Ordering;

use nodedb_types::arrow_map::portable_value;
use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::json::{moment_in, write_fields};
use nodedb_types::text::Style;
use nodedb_types::value::{Element, Record};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, key, text, wire};

use super::compare::{order, require_comparison};
use super::subscript::{with_element, with_slice};
use super::{
    Argument, BOOL, Function, INT4, Kernel, Returns, TEXT, TEXT_TYPE, arguments, row,
    wrong_arguments,
};

const ANY_ROW: Argument = Argument::Is(RECORD);

/// Defines an internal function. Only the binder creates calls of it, and the binder supplies the result type.
pub const fn internal(
    name: &'static str,
    arguments: &'static [Argument],
    kernel: fn(&[Value], &DataType) -> Result<Value>,
) -> Function {
    Function::new(name, arguments, Returns::Same, Kernel::Typed(kernel), "")
}

/// The row constructor, used for `ROW(…)` and for whole-row references.
pub static ROW: Function = internal("ROW", &[Argument::Any], |values, returns| {
    let DataType::Record(of) = returns else {
        return Err(wrong_arguments(values));
    };
    Record::new(*of, values).map(Value::Record)
})
.variadic()
.sees_null();

/// The function that returns a field of a row by its position, counted from 0.
pub static FIELD_AT: Function = internal(
    "row_field",
    &[ANY_ROW, INT4],
    |values, _| arguments!(values, Value::Record(row), Value::Int4(at) => row.get(*at as usize)),
);

/// The function that computes [`composite_key`].
pub static COMPOSITE_KEY: Function = internal("composite_key", &[ANY_ROW], |values, _| {
    composite_key(&values[0])
});

/// Returns the `bytea` that stands for a composite value in an index. Two values of a type have the same key exactly if they
/// are equal. The key is stored, so the type must keep its attributes while an index has it.
pub fn composite_key(value: &Value) -> Result<Value> {
    key::of(value).map(Value::Bytea)
}

/// Whether `of` is a composite type that an index can have. An enum cannot be part of it, because its stored numbers can
/// change.
pub fn has_composite_key(of: DataType) -> bool {
    let fits = |field: DataType| match field.element_or_self() {
        nested @ DataType::Record(_) => has_composite_key(nested),
        other => key::is_key_type(&field) && key::is_key_type(&other) && !other.is_enum(),
    };
    let DataType::Record(row) = of else {
        return false;
    };
    let fields = row.fields().filter(|_| row.is_composite());
    fields.is_some_and(|all| all.iter().all(|own| fits(own.data_type)))
}

/// The function that assigns to a part of a row or array, as in `SET a[1].x = 5`.
///
/// Its arguments are `(whole, new_part, step…)`. Each step selects a field (its position, from 0), an element
/// (subscripts as `integer[]`) or a slice (bounds as `bigint[]`). [`OPEN_BOUND`] stands for an omitted bound.
pub static WITH_PART: Function =
    internal("with_part", &[Argument::Any], |values, of| match values {
        [whole, part, path @ ..] => with_part(whole.clone(), *of, path, part),
        other => Err(wrong_arguments(other)),
    })
    .variadic()
    .sees_null();

/// The function that implements `row IS NULL` (all fields are NULL) and `row IS NOT NULL` (no field is NULL). Its
/// second argument is true for the former and false for the latter.
pub static FIELDS_ARE_NULL: Function =
    internal("row_is_null", &[ANY_ROW, BOOL], |values, _| match values {
        [Value::Record(row), Value::Bool(wanted)] => {
            let fields = row.values()?;
            Ok(fields.iter().all(|v| v.is_null() == *wanted).into())
        }
        [_, wanted] => Ok(wanted.clone()),
        other => Err(wrong_arguments(other)),
    })
    .sees_null();

/// The function that casts a value to text, using a session's time zone and text formats.
pub static TEXT_IN_STYLE: Function =
    internal("session_row_text", &[Argument::Any, TEXT], |values, _| {
        arguments!(values, value, Value::Text(style) => {
            let mut out = String::new();
            text::format_in(value, &named_style(style)?, &mut out);
            Ok(Value::Text(out))
        })
    });

/// The function that parses a value from text, using a session's time zone and text formats. It is the inverse of
/// [`TEXT_IN_STYLE`].
pub static READ_IN_STYLE: Function = internal("session_row", &[TEXT, TEXT], |values, returns| {
    arguments!(values, Value::Text(written), Value::Text(style) => {
        text::parse_in(written, returns, &named_style(style)?)
    })
});

/// The function that replaces parts of a value by their text, where that text depends on session settings. An example
/// is a row's `timestamptz` fields, which depend on the time zone. Its arguments are the value, the session's time zone
/// and formats, and whether the text is meant for JSON.
pub static SHOWN_IN_STYLE: Function = internal(
    "session_fields",
    &[Argument::Any, TEXT, BOOL],
    |values, _| {
        arguments!(values, value, Value::Text(style), Value::Bool(is_json) => {
            in_style(value.clone(), &named_style(style)?, *is_json)
        })
    },
);

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "row_to_json",
        &[ANY_ROW],
        JSON,
        |v| arguments!(v, Value::Record(row) => to_json(row, false)),
        "an object with a member for each field",
    ),
    row(
        "row_to_json",
        &[ANY_ROW, BOOL],
        JSON,
        |v| arguments!(v, Value::Record(row), Value::Bool(pretty) => to_json(row, *pretty)),
        "the same, with a line for each member if true",
    ),
    row(
        "ndb_native_row",
        &[ANY_ROW],
        DataType::Bytea,
        |v| arguments!(v, Value::Record(row) => to_native(row)),
        "the names and values of the fields in the native protocol's form, for the SDK's `fetch`",
    ),
];

fn to_native(row: &Record) -> Result<Value> {
    let fields = row.fields();
    let values = row.values()?.into_iter().zip(fields.iter());
    let values = values.map(|(value, field)| portable_value(value, field.data_type));
    let values = values.collect::<Result<Vec<_>>>()?;
    let names = fields.iter().map(|field| field.name.as_str());
    Ok(Value::Bytea(wire::encode_row(names.zip(&values))))
}

/// The value that stands for an omitted bound in an assignment to an array slice, such as the upper bound in
/// `SET a[2:] = …`.
pub const OPEN_BOUND: i64 = i64::MIN;

fn with_part(whole: Value, of: DataType, path: &[Value], part: &Value) -> Result<Value> {
    match (of, path) {
        (_, []) => Ok(part.clone()),
        (DataType::Record(row), [Value::Int4(at), rest @ ..]) => {
            let (fields, at) = (row.fields().unwrap_or_default(), *at as usize);
            let mut values = match &whole {
                Value::Record(row) => row.values()?,
                _ => Vec::new(),
            };
            values.resize(fields.len(), Value::Null);
            let old = std::mem::replace(&mut values[at], Value::Null);
            values[at] = with_part(old, fields[at].data_type, rest, part)?;
            Record::new(row, &values).map(Value::Record)
        }
        (DataType::Array(element), [Value::Array(step), rest @ ..]) => {
            let subscripts = step.items()?;
            if subscripts.iter().any(Value::is_null) {
                let message = "array subscript in assignment must not be null";
                return Err(Failure::new(SqlState::NullValueNotAllowed, message));
            }
            if step.element() == Element::Int4 {
                let new = |old| with_part(old, element.into(), rest, part);
                return with_element(&whole, element, &super::array::integers(&subscripts)?, new);
            }
            let bound = |bound: &Value| crate::array::integer(bound)?.try_into().ok();
            let bounds: Vec<Option<i32>> = subscripts.iter().map(bound).collect();
            with_slice(&whole, element, bounds.as_chunks().0, part)
        }
        _ => Err(wrong_arguments(path)),
    }
}

fn to_json(row: &Record, is_pretty: bool) -> Result<Value> {
    let mut object = String::new();
    write_fields(row, if is_pretty { ",\n " } else { "," }, &mut object);
    text::parse(&object, &JSON)
}

/// Looks up a style (a session's time zone and text formats) by its name. The binder passes that name as a function
/// argument.
pub(super) fn named_style(name: &str) -> Result<Style> {
    Style::named(name).ok_or_else(|| Failure::internal(format!("unknown style {name}")))
}

/// Returns the type that a value of type `of` has after it is formatted with the session's time zone and text formats
/// (`style`). A scalar becomes text if `style` affects its output, and otherwise keeps its type. For JSON output
/// (`is_json`), floats, `date` and `timestamp` always keep their type.
pub fn type_in_style(of: DataType, style: &Style, is_json: bool) -> DataType {
    let stays = matches!(
        of.element_or_self().unrounded(),
        DataType::Float4 | DataType::Float8 | DataType::Date | DataType::Timestamp
    );
    match of {
        _ if !style.changes_output(of) || is_json && stays => of,
        DataType::Record(_) => RECORD,
        DataType::Array(Element::Record(_)) => DataType::Array(Element::Record(RowType::ANY)),
        DataType::Array(_) => super::array::TEXTS,
        _ => TEXT_TYPE,
    }
}

fn in_style(value: Value, style: &Style, is_json: bool) -> Result<Value> {
    let each = |values: Vec<Value>| -> Result<Vec<Value>> {
        let values = values.into_iter();
        values
            .map(|value| in_style(value, style, is_json))
            .collect()
    };
    let Some(of) = value
        .data_type_hint()
        .filter(|of| style.changes_output(*of))
    else {
        return Ok(value);
    };
    let shown_type = |of| type_in_style(of, style, is_json);
    match (&value, shown_type(of)) {
        (Value::Record(row), _) => {
            let fields = row.fields();
            let fields = fields.iter();
            let fields = fields.map(|field| (field.name.clone(), shown_type(field.data_type)));
            Record::anonymous(fields, &each(row.values()?)?).map(Value::Record)
        }
        (Value::Array(array), DataType::Array(element)) => array
            .map(element, |item| in_style(item, style, is_json))
            .map(Value::Array),
        (Value::TimestampTz(micros), _) if is_json => {
            moment_in(*micros, &style.zone).map(Value::Text)
        }
        (Value::Date(_) | Value::Timestamp(_), _) if is_json => Ok(value),
        (_, to) => {
            let mut out = String::new();
            text::format_in(&value, style, &mut out);
            text::parse(&out, &to)
        }
    }
}

/// Compares two rows field by field, with NULLs last. Fails with 42804 if corresponding fields have different types.
pub(super) fn compared(a: &Record, b: &Record) -> Result<Ordering> {
    let (left, right) = (a.fields(), b.fields());
    let mismatch = |message| Err(Failure::new(SqlState::DatatypeMismatch, message));
    for (at, (l, r)) in left.iter().zip(right.iter()).enumerate() {
        let [l, r] = [l, r].map(|field| crate::coercion::plain(field.data_type));
        if l != r && l.oid() != r.oid() {
            let (l, r, column) = (l.name(), r.name(), at + 1);
            return mismatch(format!(
                "cannot compare dissimilar column types {l} and {r} at record column {column}"
            ));
        }
        require_comparison(l, "an equality operator")?;
        let ordering = match (a.get(at)?, b.get(at)?) {
            (a, b) if a.is_null() || b.is_null() => a.is_null().cmp(&b.is_null()),
            (a, b) => order(&a, &b)?,
        };
        if ordering.is_ne() {
            return Ok(ordering);
        }
    }
    if left.len() == right.len() {
        Ok(Ordering::Equal)
    } else {
        mismatch("cannot compare record types with different numbers of columns".into())
    }
}
