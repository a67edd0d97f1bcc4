//! The stored form of a model. Its API key is stored as it is, because every request carries it.

use std::sync::Arc;

use serde_json::{Map, Value as Json};

use super::{Header, Kind, Object, Stored};
use crate::catalog::model::{Model, Options};

pub(super) fn header(model: &Model) -> Header<'_> {
    Header {
        kind: Kind::Model,
        id: model.id,
        name: &model.name,
        access: &model.access,
    }
}

pub(super) fn encode(model: &Model, definition: &mut Map<String, Json>) -> &'static str {
    definition.insert("options".to_owned(), model.options.list().collect());
    ""
}

pub(super) fn decode(stored: Stored<'_>) -> Option<Object> {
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
