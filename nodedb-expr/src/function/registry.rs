//! Functions behind `regclass`, the other object identifier types, `name` and `"char"`.
//!
//! A value of such a type is an OID. A call of the function that has the type's name marks it, so that the
//! binder can show it as a name (`bind/registry.rs`).

use nodedb_types::datatype::table::tid;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::quote::quoted;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Function, INT8, TEXT, TEXT_TYPE, arguments, row};
use crate::catalog::Registry;
use crate::name::{names_in, no_relation, relation_name, type_names};

/// The name of the function that looks up an object's OID by its name, for `regclass` and similar types.
pub const LOOKUP: &str = "registered_oid";
/// The name of the function that looks up an object's name by its OID, for `regclass` and similar types.
pub const NAME: &str = "registered_name";

pub(super) const OIDS_TYPE: DataType = DataType::Array(nodedb_types::value::Element::Int8);
pub(super) const OIDS: super::Argument = super::Argument::Is(OIDS_TYPE);

/// Normalizes the case and quoting of an object name that is cast to `regclass` or a similar type. For example,
/// `Public."t"` becomes `public.t`. `registry` is the kind of object, such as a relation or a role.
pub fn canonical(registry: Registry, text: &str) -> Result<String> {
    let invalid = || Failure::new(SqlState::InvalidName, "invalid name syntax");
    Ok(match registry {
        Registry::Relation | Registry::Routine => match relation_name(text)? {
            (Some(schema), name) => [quoted(&schema), quoted(&name)].join("."),
            (None, name) => quoted(&name),
        },
        Registry::Schema | Registry::Role => match names_in(text, '.').as_deref() {
            Some([name]) => quoted(name),
            _ => return Err(invalid()),
        },
        Registry::Signature => {
            let parts = text.trim_end().strip_suffix(')');
            let (name, types) = parts.and_then(|text| text.split_once('(')).ok_or_else(|| {
                let state = SqlState::InvalidTextRepresentation;
                Failure::new(state, "expected a left parenthesis")
            })?;
            let types = types.split(',').filter(|one| !one.trim().is_empty());
            let types = types.map(parameter_type).collect::<Result<Vec<_>>>()?;
            let name = canonical(Registry::Routine, name)?;
            format!("{name}({})", types.join(","))
        }
        // Modifiers such as `(10, 2)` do not change the type.
        Registry::Type => {
            let (before, modifiers) = text.split_once('(').unwrap_or((text, ")"));
            let (_, after) = modifiers.split_once(')').ok_or_else(invalid)?;
            let words = before.split_whitespace().chain(after.split_whitespace());
            let name = words.collect::<Vec<_>>().join(" ").to_lowercase();
            let name = name.strip_prefix("pg_catalog.").unwrap_or(&name);
            name.replace(" [", "[").replace('"', "")
        }
    })
}

/// The type of a parameter as a signature shows it.
fn parameter_type(text: &str) -> Result<String> {
    let name = canonical(Registry::Type, text)?;
    let found = type_names().into_iter().find(|(_, known)| *known == name);
    let known = found.and_then(|(oid, _)| DataType::from_oid(u32::try_from(oid).ok()?));
    Ok(match known {
        Some(DataType::Char(_)) => TEXT_TYPE.name(),
        Some(known) => known.name(),
        None => name.strip_prefix("public.").unwrap_or(&name).to_owned(),
    })
}

pub fn missing(registry: Registry, text: &str) -> Failure {
    let (state, what) = match registry {
        Registry::Relation => return no_relation(text),
        Registry::Type => (SqlState::UndefinedObject, "type"),
        Registry::Schema => (SqlState::InvalidSchemaName, "schema"),
        Registry::Role => (SqlState::UndefinedObject, "role"),
        Registry::Routine | Registry::Signature => (SqlState::UndefinedFunction, "function"),
    };
    Failure::new(state, format!("{what} \"{text}\" does not exist"))
}

/// A negative integer stands for the OID that has the same bits.
fn checked_oid(n: i64) -> Result<Value> {
    let oid = u32::try_from(n).or_else(|_| i32::try_from(n).map(i32::cast_unsigned));
    let oid = oid.map_err(|_| super::arithmetic::out_of_range("OID"))?;
    Ok(Value::Int8(oid.into()))
}

/// The first byte of a text, or the byte that `\ooo` stands for. Bytes beyond ASCII are shown in that form.
fn one_byte(text: &str) -> String {
    let octal = text.strip_prefix('\\').filter(|digits| digits.len() == 3);
    let octal = octal.and_then(|digits| u8::from_str_radix(digits, 8).ok());
    match octal.or(text.bytes().next()) {
        None | Some(0) => String::new(),
        Some(byte @ 128..) => format!("\\{byte:o}"),
        Some(byte) => char::from(byte).to_string(),
    }
}

const fn marker(registry: Registry) -> Function {
    row(
        registry.type_name(),
        &[INT8],
        DataType::Int8,
        |v| arguments!(v, oid => Ok(oid.clone())),
        "an OID that is shown as the name of its object",
    )
}

pub(super) static FUNCTIONS: &[Function] = &[
    marker(Registry::Relation),
    marker(Registry::Type),
    marker(Registry::Schema),
    marker(Registry::Role),
    marker(Registry::Routine),
    marker(Registry::Signature),
    row(
        "_regclass",
        &[OIDS],
        OIDS_TYPE,
        |v| arguments!(v, oids => Ok(oids.clone())),
        "OIDs that are shown as the names of their relations",
    ),
    row(
        "_regtype",
        &[OIDS],
        OIDS_TYPE,
        |v| arguments!(v, oids => Ok(oids.clone())),
        "OIDs that are shown as the names of their types",
    ),
    row(
        "oid",
        &[INT8],
        DataType::Int8,
        |v| arguments!(v, Value::Int8(n) => checked_oid(*n)),
        "the cast to oid",
    ),
    row(
        "char",
        &[TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::Text(text) => Ok(Value::Text(one_byte(text)))),
        "the cast to \"char\": one byte",
    ),
    row(
        "name",
        &[TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::Text(text) => Ok(text[..text.floor_char_boundary(NAME_BYTES_MAX)].into())),
        "the cast to name: cut to the length of an identifier",
    ),
];

/// The function that computes the key by which a row is assigned to a partition ([`nodedb_types::partition::key`]). Its
/// arguments are the modulus and any number of values.
pub static PARTITION_KEY: Function = row(
    "partition_key",
    &[INT8],
    DataType::Bytea,
    |v| match v {
        [Value::Int8(modulus), values @ ..] => {
            nodedb_types::partition::key(*modulus as u32, values).map(Value::Bytea)
        }
        other => Err(super::wrong_arguments(other)),
    },
    "the key by which a row belongs to a partition",
)
.sees_null();

/// The function that computes a row's `ctid` from its row id.
pub static TID_OF_ROW: Function = row(
    "ctid",
    &[INT8],
    tid::TID,
    |v| arguments!(v, Value::Int8(id) => Ok(tid::of_row_id(*id))),
    "the position of a row",
);
