//! The stored form of a webhook. Its secret is stored as it is, because every request is signed with it.

use std::sync::Arc;

use nodedb_types::{CollectionId, StreamId};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::group::Source;
use crate::catalog::webhook::{Options, Secret, Webhook};

pub(super) static ENTRY: Entry<Webhook> = Entry {
    rules: Rules {
        name: "webhook",
        namespace: Namespace::Database,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
        dependents: |_, _| Vec::new(),
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |own| Some(own.source),
    encode,
    decode,
};

fn header(webhook: &Webhook) -> Header<'_> {
    Header {
        kind: Kind::Webhook,
        id: webhook.id,
        name: &webhook.name,
        access: &webhook.access,
    }
}

fn encode<'a>(webhook: &'a Webhook, definition: &mut Map<String, Json>) -> &'a str {
    let source = match webhook.source {
        Source::Topic(id) => ("topic", id.0),
        Source::Stream(id) => ("stream", id.0),
    };
    for (name, number) in webhook.options.list().into_iter().chain([source]) {
        definition.insert(name.to_owned(), json!(number));
    }
    definition.insert("secret".to_owned(), json!(webhook.secret.text()));
    &webhook.url.0
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let number = |member| u32::try_from(stored.definition.get(member)?.as_u64()?).ok();
    Some(Object::Webhook(Arc::new(Webhook {
        id: stored.id,
        source: match number("topic") {
            Some(id) => Source::Topic(CollectionId(id)),
            None => Source::Stream(StreamId(number("stream")?)),
        },
        url: nodedb_types::secret::Secret(stored.source.to_owned()),
        secret: match stored.definition.get("secret")?.as_str() {
            Some(text) => Secret::parse(text).ok()?,
            None => Secret(Vec::new()),
        },
        options: Options {
            batch_size: number("batch_size")?,
            max_attempts: number("max_attempts")?,
            timeout_ms: number("timeout_ms")?,
        },
        name: stored.name,
        access: stored.access,
    })))
}
