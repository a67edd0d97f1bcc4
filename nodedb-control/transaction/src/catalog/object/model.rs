//! The stored form of a model. Its API key is stored as it is, because every request carries it.

use std::sync::Arc;

use nodedb_types::access::ObjectKind;
use serde_json::{Map, Value as Json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::model::{Model, Options};

pub(super) static ENTRY: Entry<Model> = Entry {
    rules: Rules {
        name: "model",
        namespace: Namespace::Database,
        has_name_lock: true,
        ownership: Ownership::Privileges(ObjectKind::Model),
        dependents: |catalog, name| crate::catalog::model::dependents(catalog, name),
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

fn header(model: &Model) -> Header<'_> {
    Header {
        kind: Kind::Model,
        id: model.id,
        name: &model.name,
        access: &model.access,
    }
}

fn encode<'a>(model: &'a Model, definition: &mut Map<String, Json>) -> &'a str {
    definition.insert("options".to_owned(), model.options.list().collect());
    ""
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let mut options = Options::default();
    for (name, value) in stored.definition.get("options")?.as_object()? {
        options.set(name, value.as_str()?).ok()?;
    }
    Some(Object::Model(Arc::new(Model {
        id: stored.id,
        name: stored.name,
        options,
        access: stored.access,
    })))
}
