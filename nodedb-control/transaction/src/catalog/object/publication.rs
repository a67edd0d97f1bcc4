//! The stored form of a publication.

use std::sync::Arc;

use nodedb_expr::publication::{Actions, Member, Publication};
use nodedb_types::{CollectionId, NamespaceId};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;

pub(super) static ENTRY: Entry<Publication> = Entry {
    rules: Rules {
        name: "publication",
        namespace: Namespace::Database,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
        dependents: |_, _| Vec::new(),
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    // It outlives its tables.
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

/// The fields of a [`Member`], in their order.
type StoredMember = (u32, Option<Vec<usize>>, Option<String>, Vec<usize>);

fn header(own: &Publication) -> Header<'_> {
    Header {
        kind: Kind::Publication,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

fn encode<'a>(own: &'a Publication, definition: &mut Map<String, Json>) -> &'a str {
    let member = |of: &Member| json!([of.table.0, of.columns, of.filter, of.filtered_columns]);
    let members = [
        ("all_tables", json!(own.is_for_all_tables)),
        ("tables", own.tables.iter().map(member).collect()),
        ("schemas", own.schemas.iter().map(|id| id.0).collect()),
        ("publish", json!(own.actions.text())),
        ("via_root", json!(own.is_via_root)),
    ];
    definition.extend(members.map(|(name, value)| (name.to_owned(), value)));
    ""
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let all = stored.definition;
    let tables: Vec<StoredMember> = serde_json::from_value(all["tables"].clone()).ok()?;
    let schemas: Vec<u32> = serde_json::from_value(all["schemas"].clone()).ok()?;
    let member = |(table, columns, filter, filtered_columns): StoredMember| Member {
        table: CollectionId(table),
        columns,
        filter,
        filtered_columns,
    };
    Some(Object::Publication(Arc::new(Publication {
        id: stored.id,
        name: stored.name,
        access: stored.access,
        is_for_all_tables: all["all_tables"].as_bool()?,
        tables: tables.into_iter().map(member).collect(),
        schemas: schemas.into_iter().map(NamespaceId).collect(),
        actions: Actions::parse(all["publish"].as_str()?).ok()?,
        is_via_root: all["via_root"].as_bool()?,
    })))
}

impl Snapshot {
    pub fn all_publications(&self) -> impl Iterator<Item = &Arc<Publication>> {
        self.objects_of(Kind::Publication)
            .filter_map(|object| match object {
                Object::Publication(own) => Some(own),
                _ => None,
            })
    }

    pub fn publication(&self, name: &str) -> Option<&Arc<Publication>> {
        match self.object(Kind::Publication, &Publication::key(name))? {
            Object::Publication(own) => Some(own),
            _ => None,
        }
    }
}
