//! How the rows of the catalog tell databases apart, and the row of a database itself.
//!
//! All databases share the system collections. Tables and sequences have ids that are unique on the node, and name their
//! database in their definition. Indexes and streams belong to the database of their table. Schemas, objects and names
//! have the database in their key. The default database is left out everywhere.

use nodedb_types::database::{DEFAULT_DATABASE, Database, StoredSettings};
use nodedb_types::{DatabaseId, NamespaceId, Result, Value};
use serde_json::{Map, Value as Json, json};

use super::{access, system};

/// Builds the primary key of a row in `sys.schemas` or `sys.objects`. It packs the database and the id of the schema or
/// object into one integer.
pub fn key(database: DatabaseId, id: u32) -> Value {
    let high = if database == DatabaseId::DEFAULT {
        0
    } else {
        database.0
    };
    Value::Int8(i64::from(high) << 32 | i64::from(id))
}

/// Splits the key of a row in `sys.schemas` or `sys.objects` into the database and the id. This is the inverse of [`key`].
pub fn split_key(key: &Value) -> Result<(DatabaseId, u32)> {
    let key = system::integer(key)?;
    Ok(match (key >> 32) as u32 {
        0 => (DatabaseId::DEFAULT, key as u32),
        high => (DatabaseId(high), key as u32),
    })
}

/// Returns the key of a name in `sys.names`. Outside the default database, the name is prefixed with two NULs and the
/// database id. No name in the default database begins with two NULs, so keys cannot collide.
pub fn name_key(database: DatabaseId, name: &str) -> String {
    match database {
        DatabaseId::DEFAULT => name.to_owned(),
        other => format!("\0\0{other}\0{name}"),
    }
}

/// Stores the database id in the JSON definition of a table or a sequence, unless it is the default database.
pub(super) fn put(definition: &mut Map<String, Json>, database: DatabaseId) {
    if database != DatabaseId::DEFAULT {
        definition.insert("database".to_owned(), json!(database.0));
    }
}

/// Returns the database id stored in a `sys.collections` or `sys.sequences` row.
pub fn of_row(row: &[Value]) -> Result<DatabaseId> {
    let definition = system::json_of(row.last().unwrap_or(&Value::Null))?;
    Ok(member(&definition))
}

pub(super) fn member(definition: &Json) -> DatabaseId {
    definition["database"]
        .as_u64()
        .map_or(DatabaseId::DEFAULT, |id| DatabaseId(id as u32))
}

/// Encodes a database as its row in `sys.schemas`.
pub fn row(database: &Database) -> Result<Vec<Value>> {
    let mut definition = json!({
        "comment": database.comment,
        "closed": !database.allows_connections,
        "connections_max": database.connections_max,
        "bytes_max": database.bytes_max,
        "template": database.is_template,
        "settings": database.settings,
        "global_settings": database.global_settings,
    });
    if let Json::Object(members) = &mut definition {
        access::put(members, &database.access);
    }
    Ok(vec![
        key(database.id, NamespaceId::DATABASE.0),
        Value::Text(database.name.to_string()),
        system::jsonb(definition)?,
    ])
}

pub fn read(row: &[Value]) -> Result<Database> {
    let bad = || system::corrupt("sys.schemas");
    let [key, name, definition] = row else {
        return Err(bad());
    };
    let (id, definition) = (split_key(key)?.0, system::json_of(definition)?);
    Ok(Database {
        id,
        name: if id == DatabaseId::DEFAULT {
            DEFAULT_DATABASE
        } else {
            system::text(name)?
        }
        .into(),
        access: access::member(&definition).ok_or_else(bad)?,
        comment: definition["comment"].as_str().map(str::to_owned),
        allows_connections: definition["closed"] != true,
        connections_max: definition["connections_max"]
            .as_u64()
            .map(|most| most as u32),
        bytes_max: definition["bytes_max"].as_u64(),
        is_template: definition["template"] == true,
        settings: pairs(&definition["settings"]).ok_or_else(bad)?,
        global_settings: pairs(&definition["global_settings"]).ok_or_else(bad)?,
    })
}

/// Decodes a JSON list of setting names with their values. A missing list counts as empty.
pub(super) fn pairs(list: &Json) -> Option<StoredSettings> {
    serde_json::from_value::<Option<_>>(list.clone())
        .ok()
        .map(Option::unwrap_or_default)
}
