//! The rows of `sys.schemas`. `public` has none until it is changed, and one without a name after it was dropped.

use nodedb_types::DatabaseId;
use nodedb_types::schema::Namespace;
use nodedb_types::{NamespaceId, Result, Value};
use serde_json::Value as Json;

use super::{access, comment, system};

pub fn row(namespace: &Namespace, database: DatabaseId) -> Result<Vec<Value>> {
    let mut definition = serde_json::Map::new();
    definition.insert("comments".to_owned(), comment::json(&namespace.comments));
    access::put(&mut definition, &namespace.access);
    Ok(vec![
        super::database::key(database, namespace.id.0),
        Value::Text(namespace.name.to_string()),
        system::jsonb(Json::Object(definition))?,
    ])
}

pub fn read(row: &[Value]) -> Result<Namespace> {
    let bad = || system::corrupt("sys.schemas");
    let [id, name, definition] = row else {
        return Err(bad());
    };
    let definition = system::json_of(definition)?;
    Ok(Namespace {
        id: NamespaceId(super::database::split_key(id)?.1),
        name: system::text(name)?.into(),
        comments: comment::member(&definition).ok_or_else(bad)?,
        access: access::member(&definition).ok_or_else(bad)?,
    })
}
