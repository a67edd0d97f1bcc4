//! The stored form of a tablespace.

use std::sync::Arc;

use nodedb_types::access::ObjectKind;
use nodedb_types::file_set::{Sharing, Tablespace};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::dependency::Address;

pub(super) static ENTRY: Entry<Tablespace> = Entry {
    rules: Rules {
        name: "tablespace",
        namespace: Namespace::Database,
        has_name_lock: false,
        ownership: Ownership::Privileges(ObjectKind::Tablespace),
        dependents: |catalog, _| {
            let cold = catalog.all_collections().filter(|table| table.is_cold());
            cold.map(|table| Address::Table(table.name.clone()))
                .collect()
        },
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

impl Snapshot {
    /// Returns the database's tablespace. There is at most one.
    pub fn tablespace(&self) -> Option<&Arc<Tablespace>> {
        self.objects_of(Kind::Tablespace)
            .find_map(|object| match object {
                Object::Tablespace(own) => Some(own),
                _ => None,
            })
    }
}

fn header(own: &Tablespace) -> Header<'_> {
    Header {
        kind: Kind::Tablespace,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

fn encode<'a>(own: &'a Tablespace, definition: &mut Map<String, Json>) -> &'a str {
    definition.extend(
        own.sharing
            .names()
            .map(|name| (name.to_owned(), json!(true))),
    );
    definition.insert("location".to_owned(), json!(own.location));
    // An earlier release takes the text for forever, and has stored null for that.
    let keep = own
        .keep_seconds
        .map_or(json!("default"), |seconds| json!(seconds));
    definition.insert("keep_seconds".to_owned(), keep);
    ""
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    Some(Object::Tablespace(Arc::new(Tablespace {
        sharing: Sharing {
            group_reads: stored.definition.get(Sharing::GROUP_READ).is_some(),
            has_plain_iceberg: stored.definition.get(Sharing::PLAIN_ICEBERG).is_some(),
        },
        id: stored.id,
        name: stored.name,
        location: stored.definition.get("location")?.as_str()?.to_owned(),
        keep_seconds: match stored.definition.get("keep_seconds")? {
            Json::Null => Some(nodedb_types::file_set::KEEP_FOREVER),
            other => other.as_u64(),
        },
        access: stored.access,
    })))
}
