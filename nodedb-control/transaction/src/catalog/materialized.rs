//! The stored form of a materialized view's query. It is a member of its collection's row.

use std::sync::Arc;

use nodedb_types::CollectionId;
use nodedb_types::view::Materialized;
use serde_json::{Value as Json, json};

use super::access;

pub(super) fn json(view: &Materialized) -> Json {
    json!({
        "query": view.query,
        "reads": access::put_reads(&view.reads),
        "populated": view.is_populated,
        "consumer": view.consumer.map(|id| id.0),
    })
}

pub(super) fn read(stored: &Json) -> Option<Arc<Materialized>> {
    Some(Arc::new(Materialized {
        query: stored.get("query")?.as_str()?.to_owned(),
        reads: access::reads(stored)?,
        is_populated: stored.get("populated")?.as_bool()?,
        consumer: stored["consumer"]
            .as_u64()
            .map(|id| CollectionId(id as u32)),
    }))
}
