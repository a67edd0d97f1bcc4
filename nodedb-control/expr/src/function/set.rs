//! Set-returning functions, in a select list and in FROM. In FROM, `generate_series` is a relation of its
//! own ([`crate::expr::rel::Rel::Series`]).

use std::fmt;

use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::array::TEXTS;
use super::crypto::armor;
use super::json::{json, plain};
use super::spatial::{self, cell};
use super::{TEXT_TYPE, arguments, json_text};
use nodedb_types::datatype::table::h3index::H3INDEX;
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::json::Json;
use nodedb_types::value::Element;

/// A built-in set-returning function.
pub struct SetFunction {
    pub name: &'static str,
    pub arguments: &'static [DataType],
    pub returns: DataType,
    /// Whether a NULL argument makes the function return no rows, without its implementation being called.
    pub is_strict: bool,
    pub kernel: fn(&[Value]) -> Result<Vec<Value>>,
}

impl fmt::Debug for SetFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.name, self.arguments.len())
    }
}

pub const LISTENING_CHANNELS: &str = "pg_listening_channels";
pub const ANCESTORS: &str = "pg_partition_ancestors";
/// The name of the `information_schema` function that returns the elements of an array with their positions.
pub const EXPAND_ARRAY: &str = "_pg_expandarray";
pub const EXPAND_POSITION: &str = "_pg_expandarray.n";

const J: DataType = DataType::Jsonb;
const T: DataType = TEXT_TYPE;
const I: DataType = DataType::Int4;
const OID: DataType = DataType::Int8;

static FUNCTIONS: &[SetFunction] = &[
    set("jsonb_array_elements", &[J], J, |v| elements(v, false)),
    set("jsonb_array_elements_text", &[J], T, |v| elements(v, true)),
    set("jsonb_object_keys", &[J], T, object_keys),
    // The binder gives it the channels.
    set(LISTENING_CHANNELS, &[], T, |v| match v {
        [Value::Array(channels)] => channels.items(),
        other => Err(super::wrong_arguments(other)),
    }),
    // The columns of jsonb_each and jsonb_each_text, see [`record`].
    set(EACH_KEY, &[J], T, |v| {
        Ok(members(v)?
            .into_iter()
            .map(|(k, _)| Value::Text(k))
            .collect())
    }),
    set(EACH_VALUE, &[J], J, |v| {
        Ok(members(v)?.iter().map(|(_, j)| json(j)).collect())
    }),
    set(EACH_TEXT, &[J], T, |v| {
        Ok(members(v)?.iter().map(|(_, j)| plain(j)).collect())
    }),
    set("json_array_elements", &[JSON], JSON, |v| {
        json_text::elements(v, false)
    }),
    set("json_array_elements_text", &[JSON], T, |v| {
        json_text::elements(v, true)
    }),
    set("json_object_keys", &[JSON], T, json_text::object_keys),
    set(JSON_KEY, &[JSON], T, |v| {
        json_text::each(v, |(key, _)| Value::Text(key))
    }),
    set(JSON_VALUE, &[JSON], JSON, |v| {
        json_text::each(v, |(_, value)| value.to_json())
    }),
    set(JSON_TEXT, &[JSON], T, |v| {
        json_text::each(v, |(_, value)| value.to_text())
    }),
    // The columns of jsonb_fields.
    set(FIELD_PATH, &[J], T, |v| {
        let fields = super::document::fields(v)?.into_iter();
        Ok(fields.map(|(path, _)| Value::Text(path)).collect())
    }),
    set(FIELD_TYPE, &[J], T, |v| {
        let fields = super::document::fields(v)?.into_iter();
        Ok(fields
            .map(|(_, kind)| Value::Text(kind.to_owned()))
            .collect())
    }),
    set("regexp_matches", &[T, T], TEXTS, super::regexp::matches_of),
    set(
        "regexp_matches",
        &[T, T, T],
        TEXTS,
        super::regexp::matches_of,
    ),
    set("regexp_split_to_table", &[T, T], T, super::regexp::split),
    set("regexp_split_to_table", &[T, T, T], T, super::regexp::split),
    SetFunction {
        is_strict: false,
        ..set("string_to_table", &[T, T], T, string_to_table)
    },
    SetFunction {
        is_strict: false,
        ..set("string_to_table", &[T, T, T], T, string_to_table)
    },
    // The binder tells the type of the elements.
    set(
        "unnest",
        &[super::array::TEXTS],
        T,
        |v| arguments!(v, Value::Array(array) => array.items()),
    ),
    set("generate_subscripts", &[T, I], I, subscripts),
    set("h3_grid_disk", &[H3INDEX], H3INDEX, cell::disk),
    set("h3_grid_disk", &[H3INDEX, I], H3INDEX, cell::disk),
    set("h3_cell_to_children", &[H3INDEX], H3INDEX, cell::children),
    set(
        "h3_cell_to_children",
        &[H3INDEX, I],
        H3INDEX,
        cell::children,
    ),
    set(OPTION_NAME, &[TEXTS], T, |v| {
        options(v, |name, _| name.into())
    }),
    set(OPTION_VALUE, &[TEXTS], T, |v| {
        options(v, |_, value| value.into())
    }),
    set(HEADER_KEY, &[T], T, |v| armor::headers(v, 0)),
    set(HEADER_VALUE, &[T], T, |v| armor::headers(v, 1)),
    // The binder gives it the ancestors.
    set(
        ANCESTORS,
        &[DataType::Array(Element::Int8)],
        OID,
        |v| match v {
            [Value::Array(all)] => all.items(),
            other => Err(super::wrong_arguments(other)),
        },
    ),
];

/// Names that no call can have.
const EACH_KEY: &str = "jsonb_each.key";
const EACH_VALUE: &str = "jsonb_each.value";
const EACH_TEXT: &str = "jsonb_each_text.value";
const JSON_KEY: &str = "json_each.key";
const JSON_VALUE: &str = "json_each.value";
const JSON_TEXT: &str = "json_each_text.value";
const FIELD_PATH: &str = "jsonb_fields.path";
const FIELD_TYPE: &str = "jsonb_fields.type";
const OPTION_NAME: &str = "pg_options_to_table.option_name";
const OPTION_VALUE: &str = "pg_options_to_table.option_value";
const HEADER_KEY: &str = "pgp_armor_headers.key";
const HEADER_VALUE: &str = "pgp_armor_headers.value";

pub type Columns = &'static [(&'static str, &'static str)];

/// Returns the result columns of the set-returning function `name`, if it has several, as `jsonb_each` does. Each
/// column is computed by a separate internal function, so an entry is `(column name, function name)`. These functions
/// all return the same number of rows.
pub fn record(name: &str) -> Option<Columns> {
    match name {
        "jsonb_each" => Some(&[("key", EACH_KEY), ("value", EACH_VALUE)]),
        "jsonb_each_text" => Some(&[("key", EACH_KEY), ("value", EACH_TEXT)]),
        "json_each" => Some(&[("key", JSON_KEY), ("value", JSON_VALUE)]),
        "json_each_text" => Some(&[("key", JSON_KEY), ("value", JSON_TEXT)]),
        "pg_options_to_table" => {
            Some(&[("option_name", OPTION_NAME), ("option_value", OPTION_VALUE)])
        }
        EXPAND_ARRAY => Some(&[("x", "unnest"), ("n", EXPAND_POSITION)]),
        "pgp_armor_headers" => Some(&[("key", HEADER_KEY), ("value", HEADER_VALUE)]),
        "each" => Some(super::hstore::EACH),
        "jsonb_fields" => Some(&[("path", FIELD_PATH), ("type", FIELD_TYPE)]),
        _ if name.starts_with("st_") => spatial::sets::record(name),
        _ => super::text_search::rows::record(name),
    }
}

fn all() -> impl Iterator<Item = &'static SetFunction> {
    let others = [
        super::chunk::SET_FUNCTIONS,
        super::hstore::SET_FUNCTIONS,
        super::jsonpath::SET_FUNCTIONS,
        super::transaction::SET_FUNCTIONS,
        spatial::sets::FUNCTIONS,
        super::text_search::rows::FUNCTIONS,
    ];
    FUNCTIONS.iter().chain(others.into_iter().flatten())
}

pub(super) const fn set(
    name: &'static str,
    arguments: &'static [DataType],
    returns: DataType,
    kernel: fn(&[Value]) -> Result<Vec<Value>>,
) -> SetFunction {
    SetFunction {
        name,
        arguments,
        returns,
        is_strict: true,
        kernel,
    }
}

/// Iterates over the names and argument types of all set-returning functions. An entry that computes one column of a
/// multi-column function has a name of the form `function.column`.
pub fn set_functions() -> impl Iterator<Item = (&'static str, &'static [DataType])> {
    all().map(|f| (f.name, f.arguments))
}

/// Whether `name` is a built-in set-returning function.
pub fn is_set_function(name: &str) -> bool {
    name == "generate_series"
        || super::introspection::returns_array_of_rows(name)
        || all().any(|f| f.name == name)
}

pub fn set_function(name: &str, arguments: usize) -> Option<&'static SetFunction> {
    all().find(|f| f.name == name && f.arguments.len() == arguments)
}

fn elements(values: &[Value], as_text: bool) -> Result<Vec<Value>> {
    let refused = |what: &str| {
        Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("cannot extract elements from {what}"),
        ))
    };
    arguments!(values, Value::Jsonb(text) => match Json::parse(text)? {
        Json::Array(items) => Ok(items.iter().map(if as_text { plain } else { json }).collect()),
        Json::Object(_) => refused("an object"),
        _ => refused("a scalar"),
    })
}

fn members(values: &[Value]) -> Result<Vec<(String, Json)>> {
    arguments!(values, Value::Jsonb(text) => match Json::parse(text)? {
        Json::Object(members) => Ok(members.into_iter().collect()),
        _ => Err(Failure::new(
            SqlState::InvalidParameterValue,
            "cannot call jsonb_each on a non-object",
        )),
    })
}

fn object_keys(values: &[Value]) -> Result<Vec<Value>> {
    let refused = |what: &str| {
        Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("cannot call jsonb_object_keys on {what}"),
        ))
    };
    arguments!(values, Value::Jsonb(text) => match Json::parse(text)? {
        Json::Object(members) => Ok(members.into_iter().map(|(k, _)| Value::Text(k)).collect()),
        Json::Array(_) => refused("an array"),
        _ => refused("a scalar"),
    })
}

/// The positions of the integers in an `int2vector` or its like, which begin with 0.
fn subscripts(values: &[Value]) -> Result<Vec<Value>> {
    arguments!(values, Value::Text(numbers), Value::Int4(dimension) => {
        let places = match dimension {
            1 => 0..numbers.split_whitespace().count() as i32,
            _ => 0..0,
        };
        Ok(places.map(Value::Int4).collect())
    })
}

/// The elements of `string_to_array`.
fn string_to_table(values: &[Value]) -> Result<Vec<Value>> {
    match super::array::of_text(values)? {
        Value::Array(parts) => parts.items(),
        _ => Ok(Vec::new()),
    }
}

/// A part of each `name=value` in an array.
fn options(values: &[Value], part: fn(&str, Option<&str>) -> Value) -> Result<Vec<Value>> {
    let of = |item: Value| match item {
        Value::Text(option) => Ok(option.split_once('=').map_or_else(
            || part(&option, None),
            |(name, value)| part(name, Some(value)),
        )),
        _ => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "an option must not be null",
        )),
    };
    arguments!(values, Value::Array(all) => all.items()?.into_iter().map(of).collect())
}
