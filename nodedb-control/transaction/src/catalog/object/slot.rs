//! The stored form of a replication slot.

use std::sync::Arc;

use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::slot::{Plugin, Slot, State};

pub(super) static ENTRY: Entry<Slot> = Entry {
    rules: Rules {
        name: "replication slot",
        namespace: Namespace::Database,
        has_name_lock: false,
        ownership: Ownership::Custom,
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

fn header(slot: &Slot) -> Header<'_> {
    Header {
        kind: Kind::Slot,
        id: slot.id,
        name: &slot.name,
        access: &slot.access,
    }
}

fn encode<'a>(slot: &'a Slot, definition: &mut Map<String, Json>) -> &'a str {
    definition.insert("temporary".to_owned(), json!(slot.is_temporary));
    definition.insert("state".to_owned(), json!(slot.state.name()));
    slot.plugin.name()
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let is_stored = |state: &State| stored.definition["state"] == state.name();
    Some(Object::Slot(Arc::new(Slot {
        id: stored.id,
        plugin: Plugin::named(stored.source)?,
        is_temporary: stored.definition["temporary"].as_bool()?,
        state: State::ALL.into_iter().find(is_stored)?,
        name: stored.name,
        access: stored.access,
    })))
}

impl Snapshot {
    pub fn all_slots(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.objects_of(Kind::Slot)
            .filter_map(|object| match object {
                Object::Slot(own) => Some(own),
                _ => None,
            })
    }

    pub fn slot(&self, name: &str) -> Option<&Arc<Slot>> {
        match self.object(Kind::Slot, &Slot::key(name))? {
            Object::Slot(own) => Some(own),
            _ => None,
        }
    }
}
