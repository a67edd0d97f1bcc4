//! Functions that PostgreSQL's manual does not list. Its system views use them, and tools copy those queries.

use nodedb_types::datatype::table::identifier::{OID, REGCLASS};
use nodedb_types::datatype::table::numbers::OIDVECTOR;
use nodedb_types::datatype::table::string::NAME;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::{Result, Value};

use super::look;
use crate::catalog::lookup::{CatalogLookup, CatalogRow};
use crate::function::{Argument, Function, TEXT, TEXT_TYPE, arguments, row};

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    look("oidvectortypes", &[Argument::Is(OIDVECTOR)], TEXT_TYPE, type_names, "the names of the types with these OIDs"),
    look("pg_get_replica_identity_index", &[Argument::Is(REGCLASS)], REGCLASS, replica_identity, "the index that is a table's replica identity"),
    row("nameconcatoid", &[TEXT, Argument::Is(OID)], NAME, name_with_oid, "a name and an OID, as in `specific_name`"),
];

fn type_names(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, list => {
        let list = CatalogRow::key(list);
        let oids = list.split(' ').filter_map(|oid| oid.parse().ok());
        let names: Vec<String> = oids.map(|oid| lookup.format_type(oid, -1)).collect();
        Ok(Value::Text(names.join(", ")))
    })
}

fn replica_identity(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(table) => {
        let kind = lookup.row("pg_class", *table).map(|own| own.text("relreplident"));
        let flag = match kind.as_deref() {
            Some("d") => "indisprimary",
            Some("i") => "indisreplident",
            _ => return Ok(Value::Null),
        };
        let indexes = lookup.rows("pg_index", "indrelid", &Value::Int8(*table));
        let found = indexes.iter().find(|own| own.flag(flag) && own.flag("indimmediate"));
        Ok(found.map(|own| own.number("indexrelid")).into())
    })
}

fn name_with_oid(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(name), Value::Int8(oid) => {
        let ending = format!("_{oid}");
        let kept = &name[..name.floor_char_boundary(NAME_BYTES_MAX - ending.len())];
        Ok(Value::Text(format!("{kept}{ending}")))
    })
}
