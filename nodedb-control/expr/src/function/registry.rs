//! Functions behind `regclass` and the other object identifier types.
//!
//! Their values are OIDs. The binder inserts [`NAMED`] where one is written out, and [`RESOLVED`] where one is read from a
//! name (`bind/registry.rs`).

use nodedb_types::datatype::table::identifier::{oid_in, unresolved_name};
use nodedb_types::datatype::table::tid;
use nodedb_types::quote::quoted;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, BOOL, Function, INT8, Kernel, Returns, arguments, row};
use crate::catalog::Registry;
use crate::catalog::lookup::CatalogLookup;
use crate::name::{names_in, no_relation, relation_name};

pub(super) const OIDS_TYPE: DataType = DataType::Array(nodedb_types::value::Element::Int8);

/// Normalizes the case and quoting of an object's name. For example, `Public."t"` becomes `public.t`.
pub fn canonical(registry: Registry, text: &str) -> Result<String> {
    Ok(match registry {
        Registry::Schema | Registry::Role => match names_in(text, '.').as_deref() {
            Some([name]) => quoted(name),
            _ => return Err(Failure::new(SqlState::InvalidName, "invalid name syntax")),
        },
        _ => match relation_name(text)? {
            (Some(schema), name) => [quoted(&schema), quoted(&name)].join("."),
            (None, name) => quoted(&name),
        },
    })
}

/// Returns the schema in the input of a type such as `regclass`, if it names one.
pub fn written_schema(registry: Registry, text: &str) -> Option<String> {
    if matches!(registry, Registry::Schema | Registry::Role) {
        return None;
    }
    // A signature, a modifier or the brackets of an array can follow the name.
    let mut is_quoted = false;
    let end = text.find(|c: char| {
        is_quoted ^= c == '"';
        !is_quoted && registry != Registry::Relation && matches!(c, '(' | '[')
    });
    relation_name(&text[..end.unwrap_or(text.len())]).ok()?.0
}

/// Whether PostgreSQL has a function or an operator with this name that has no row in NodeDB's catalog.
fn has_no_row(registry: Registry, text: &str) -> bool {
    let name = text.split('(').next().unwrap_or(text).trim();
    let name = name.strip_prefix("pg_catalog.").unwrap_or(name);
    match registry {
        Registry::Routine | Registry::Signature => {
            let endings = ["_subscript_handler", "_typanalyze", "equalimage"];
            name.starts_with("pg_") && super::absent::is_absent(name)
                || matches!(name, "shell_in" | "shell_out")
                || endings.iter().any(|own| name.ends_with(own))
        }
        Registry::Operator | Registry::OperatorSignature => matches!(name, "|/" | "||/"),
        _ => false,
    }
}

/// Creates the error for a name that no object of a kind has.
pub fn missing(registry: Registry, text: &str) -> Failure {
    if has_no_row(registry, text) {
        return Failure::unsupported(format!("looking up \"{text}\" in the catalog"));
    }
    let (state, what) = match registry {
        Registry::Relation => return no_relation(text),
        Registry::Type => (SqlState::UndefinedObject, "type"),
        Registry::Schema => (SqlState::InvalidSchemaName, "schema"),
        Registry::Role => (SqlState::UndefinedObject, "role"),
        Registry::Collation => (SqlState::UndefinedObject, "collation"),
        Registry::Configuration => (SqlState::UndefinedObject, "text search configuration"),
        Registry::Dictionary => (SqlState::UndefinedObject, "text search dictionary"),
        Registry::Routine | Registry::Signature => (SqlState::UndefinedFunction, "function"),
        Registry::Operator | Registry::OperatorSignature => {
            let message = format!("operator does not exist: {text}");
            return Failure::new(SqlState::UndefinedFunction, message);
        }
    };
    Failure::new(state, format!("{what} \"{text}\" does not exist"))
}

/// The function that converts the object identifiers in a value to their [named form](DataType::named_form).
pub static NAMED: Function = Function::new(
    "object_name",
    &[Argument::Any],
    Returns::Same,
    Kernel::Access(|v, lookup| arguments!(v, value => named(value.clone(), lookup))),
    "",
);

/// The function that converts a named form, or an array of one, to OIDs. If its second argument is false, an unknown name
/// gives NULL instead of an error.
pub static RESOLVED: Function = Function::new(
    "object_oid",
    &[Argument::Any, BOOL],
    Returns::Same,
    Kernel::Access(
        |v, lookup| arguments!(v, value, Value::Bool(must_exist) => resolved(value, *must_exist, lookup)),
    ),
    "",
);

/// Gives each object identifier in a value, such as a `regclass`, the name with which it is printed.
pub fn named(value: Value, lookup: &dyn CatalogLookup) -> Result<Value> {
    let Some(of) = value.data_type_hint().filter(|of| of.needs_names()) else {
        return Ok(value);
    };
    match (&value, of.named_form()) {
        (Value::Array(array), DataType::Array(element)) => array
            .map(element, |item| named(item, lookup))
            .map(Value::Array),
        (Value::Record(row), DataType::Record(to)) => {
            let fields = row.values()?.into_iter().map(|field| named(field, lookup));
            Record::new(to, &fields.collect::<Result<Vec<_>>>()?).map(Value::Record)
        }
        _ => Ok(match Registry::of(of).zip(oid_in(&value)) {
            Some((registry, oid)) => registry.named_value(oid, &lookup.name_of(registry, oid)),
            None => value,
        }),
    }
}

fn resolved(value: &Value, must_exist: bool, lookup: &dyn CatalogLookup) -> Result<Value> {
    let Some(of) = value.data_type_hint().map(DataType::numbered_form) else {
        return Ok(Value::Null);
    };
    if let (Value::Array(array), DataType::Array(element)) = (value, of) {
        let all = array.map(element, |item| resolved(&item, must_exist, lookup));
        return all.map(Value::Array);
    }
    match Registry::of(of).zip(unresolved_name(value)) {
        Some((registry, name)) => {
            let oid = lookup.oid_of(registry, name, must_exist)?;
            Ok(oid.map_or(Value::Null, |oid| registry.value(oid)))
        }
        None => value.clone().coerce(&of),
    }
}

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
