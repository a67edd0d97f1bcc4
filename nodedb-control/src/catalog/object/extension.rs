//! The stored form of an extension, and the extensions of a snapshot.

use std::sync::Arc;

use nodedb_query::extension::{Extension, PLPGSQL, Package};
use nodedb_types::RoleId;
use serde_json::{Map, Value as Json, json};

use super::{Header, Kind, Object, Stored};

pub(super) fn header(extension: &Extension) -> Header<'_> {
    Header {
        kind: Kind::Extension,
        id: extension.package.id,
        name: &extension.name,
        access: &extension.access,
    }
}

/// Adds the extension's members to `definition`. It has no source.
pub(super) fn encode(extension: &Extension, definition: &mut Map<String, Json>) -> &'static str {
    definition.insert("comment".to_owned(), json!(extension.comment));
    definition.insert("dropped".to_owned(), json!(extension.is_dropped));
    ""
}

pub(super) fn decode(stored: Stored<'_>) -> Option<Object> {
    Some(Object::Extension(Arc::new(Extension {
        package: Package::named(&stored.name)?,
        name: stored.name,
        comment: stored
            .definition
            .get("comment")?
            .as_str()
            .map(str::to_owned),
        access: stored.access,
        is_dropped: stored.definition.get("dropped")?.as_bool()?,
    })))
}

/// The extensions that are installed, given those that are stored.
pub fn installed<'a>(stored: impl Iterator<Item = &'a Object>) -> Vec<Arc<Extension>> {
    let stored = stored.filter_map(|object| match object {
        Object::Extension(extension) => Some(extension.clone()),
        _ => None,
    });
    let mut all: Vec<_> = stored.collect();
    if all.iter().all(|extension| *extension.package != PLPGSQL) {
        all.push(Arc::new(Extension::new(
            &PLPGSQL,
            "pg_catalog",
            RoleId::OWNER,
        )));
    }
    all.retain(|extension| !extension.is_dropped);
    all.sort_by_key(|extension| std::cmp::Reverse(extension.package.id));
    all
}
