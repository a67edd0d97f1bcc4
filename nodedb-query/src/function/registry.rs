//! Functions behind `regclass`, the other object identifier types, `name` and `"char"`.
//!
//! A value of such a type is an OID. A call of the function that has the type's name marks it, so that the
//! binder can show it as a name (`bind/registry.rs`).

use nodedb_types::datatype::table::tid;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, BOOL, Function, INT8, TEXT, TEXT_TYPE, TEXTS, arguments, row};
use crate::catalog::{Registry, names_in, no_relation, quoted, relation_name};
use crate::catalog_tables::type_names;

/// The function from a name to an OID.
pub(crate) const LOOKUP: &str = "registered_oid";
/// The function from an OID to a name.
pub(crate) const NAME: &str = "registered_name";

const OIDS: Argument = Argument::Is(DataType::Array(Element::Int8));

/// A name in the spelling in which the binder lists it.
pub(crate) fn canonical(registry: Registry, text: &str) -> Result<String> {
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

pub(crate) fn missing(registry: Registry, text: &str) -> Failure {
    let (state, what) = match registry {
        Registry::Relation => return no_relation(text),
        Registry::Type => (SqlState::UndefinedObject, "type"),
        Registry::Schema => (SqlState::InvalidSchemaName, "schema"),
        Registry::Role => (SqlState::UndefinedObject, "role"),
        Registry::Routine | Registry::Signature => (SqlState::UndefinedFunction, "function"),
    };
    Failure::new(state, format!("{what} \"{text}\" does not exist"))
}

/// The OID that stands at the position of a name. Without such a name the result is NULL unless `must_exist`.
pub(crate) fn oid_of(
    registry: Registry,
    text: &str,
    must_exist: bool,
    names: &Array,
    oids: &Array,
) -> Result<Value> {
    let number = if text == "-" { "0" } else { text };
    if must_exist && let Ok(oid) = number.parse::<u32>() {
        return Ok(Value::Int8(oid.into()));
    }
    let names = names.items()?;
    let position = |wanted: String| {
        let wanted = Value::Text(wanted);
        names.iter().position(|name| *name == wanted)
    };
    // The name of a type of the catalog is written like that of a relation.
    let element = text.trim_end().trim_end_matches("[]");
    let own = (registry == Registry::Type).then(|| canonical(Registry::Relation, element).ok());
    let own = own
        .flatten()
        .map(|name| name + &text.trim_end()[element.len()..]);
    match own
        .and_then(position)
        .or(position(canonical(registry, text)?))
    {
        Some(at) => oids.get(at),
        None if must_exist => Err(missing(registry, text)),
        None => Ok(Value::Null),
    }
}

fn lookup(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(kind), Value::Text(text), Value::Bool(must_exist), Value::Array(names), Value::Array(oids) => {
        let registry = Registry::named(kind).ok_or_else(|| missing(Registry::Type, kind))?;
        oid_of(registry, text, *must_exist, names, oids)
    })
}

fn name_of(oid: i64, names: &Array, oids: &Array) -> Result<Value> {
    match oids.items()?.iter().position(|o| *o == Value::Int8(oid)) {
        Some(at) => names.get(at),
        None if oid == 0 => Ok("-".into()),
        None => Ok(Value::Text(oid.to_string())),
    }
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
    row(
        LOOKUP,
        &[TEXT, TEXT, BOOL, TEXTS, OIDS],
        DataType::Int8,
        lookup,
        "the OID of an object by its name",
    ),
    row(
        NAME,
        &[INT8, TEXTS, OIDS],
        TEXT_TYPE,
        |v| arguments!(v, Value::Int8(oid), Value::Array(names), Value::Array(oids) => name_of(*oid, names, oids)),
        "the name of an object by its OID",
    ),
];

/// The value of `ctid`, from a row's surrogate.
pub(crate) static TID_OF_ROW: Function = row(
    "ctid",
    &[INT8],
    tid::TID,
    |v| arguments!(v, Value::Int8(id) => Ok(tid::of_row_id(*id))),
    "the position of a row",
);
