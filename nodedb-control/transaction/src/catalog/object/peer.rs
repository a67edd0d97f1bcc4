//! The stored form of a peer. Its URL is stored as it is, because every request needs the password.

use std::sync::Arc;

use nodedb_types::CollectionId;
use nodedb_types::properties::Connection;
use serde_json::{Map, Value as Json, from_value, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::peer::{Peer, Target};

pub(super) static ENTRY: Entry<Peer> = Entry {
    rules: Rules {
        name: "peer",
        namespace: Namespace::Database,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
        dependents: |_, _| Vec::new(),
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
    /// Iterates over the peers, in the order of their names.
    pub fn all_peers(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.objects_of(Kind::Peer)
            .filter_map(|object| match object {
                Object::Peer(own) => Some(own),
                _ => None,
            })
    }

    /// Iterates over the enabled peers. A database that allows no connections has none, so a scratch database does not sync.
    pub fn active_peers(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.all_peers()
            .filter(|own| own.is_enabled && self.database().allows_connections)
    }
}

fn header(own: &Peer) -> Header<'_> {
    Header {
        kind: Kind::Peer,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

fn encode<'a>(own: &'a Peer, definition: &mut Map<String, Json>) -> &'a str {
    definition.insert("enabled".to_owned(), json!(own.is_enabled));
    let tables = own.tables.iter().map(|id| id.0).collect();
    definition.insert("tables".to_owned(), tables);
    match &own.target {
        Target::Connection(connection) => &connection.0,
        Target::Key {
            key,
            address,
            database,
        } => {
            let stored = json!([key.to_string(), address, database]);
            definition.insert("key".to_owned(), stored);
            ""
        }
    }
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let definition = stored.definition;
    let target = match definition.get("key") {
        None => Target::Connection(Connection(stored.source.to_owned())),
        Some(parts) => {
            let (key, address, database): (String, _, _) = from_value(parts.clone()).ok()?;
            Target::Key {
                key: key.parse().ok()?,
                address,
                database,
            }
        }
    };
    let tables: Vec<u32> = from_value(definition["tables"].clone()).ok()?;
    Some(Object::Peer(Arc::new(Peer {
        id: stored.id,
        name: stored.name,
        access: stored.access,
        target,
        is_enabled: definition["enabled"].as_bool()?,
        tables: tables.into_iter().map(CollectionId).collect(),
    })))
}
