//! The stored form of a consumer group.

use std::sync::Arc;

use nodedb_types::{CollectionId, StreamId};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::group::{Group, Source};

pub(super) static ENTRY: Entry<Group> = Entry {
    rules: Rules {
        name: "consumer group",
        namespace: Namespace::Database,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
        dependents: |_, _| Vec::new(),
        on_drop: OnDrop::DeleteWithState(crate::catalog::system::GROUP_POSITIONS),
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |own| Some(own.source),
    encode,
    decode,
};

fn header(group: &Group) -> Header<'_> {
    Header {
        kind: Kind::Group,
        id: group.id,
        name: &group.name,
        access: &group.access,
    }
}

fn encode<'a>(group: &'a Group, definition: &mut Map<String, Json>) -> &'a str {
    let (member, id) = match group.source {
        Source::Topic(id) => ("topic", id.0),
        Source::Stream(id) => ("stream", id.0),
    };
    definition.insert(member.to_owned(), json!(id));
    ""
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let id = |member| u32::try_from(stored.definition.get(member)?.as_u64()?).ok();
    let source = match id("topic") {
        Some(id) => Source::Topic(CollectionId(id)),
        None => Source::Stream(StreamId(id("stream")?)),
    };
    Some(Object::Group(Arc::new(Group {
        id: stored.id,
        name: stored.name,
        source,
        access: stored.access,
    })))
}
