//! The properties of tables and indexes as the rows of the catalog store them. Those without any have no member.

use nodedb_types::CollectionId;
use nodedb_types::properties::{Exclusion, IndexProperties, ReplicaIdentity, TableProperties};
use nodedb_types::schema::ReferenceTiming;
use serde_json::{Map, Value as Json, json};

use super::database::pairs;

const MEMBER: &str = "properties";

pub(super) fn put_of_table(definition: &mut Map<String, Json>, own: &TableProperties) {
    if *own == TableProperties::default() {
        return;
    }
    let json = json!({
        "first_id": own.first_id.map(|id| id.0),
        "unlogged": own.is_unlogged,
        "replica_identity": match &own.replica_identity {
            ReplicaIdentity::Default => Json::Null,
            ReplicaIdentity::Full => json!(true),
            ReplicaIdentity::Nothing => json!(false),
            ReplicaIdentity::Index(name) => json!(name),
        },
        "clustered_on": own.clustered_on,
        "storage": own.storage,
    });
    definition.insert(MEMBER.to_owned(), json);
}

/// `None` if the member is malformed.
pub(super) fn of_table(definition: &Json) -> Option<TableProperties> {
    let own = &definition[MEMBER];
    Some(TableProperties {
        first_id: own["first_id"].as_u64().map(|id| CollectionId(id as u32)),
        is_unlogged: own["unlogged"] == true,
        replica_identity: match &own["replica_identity"] {
            Json::Bool(true) => ReplicaIdentity::Full,
            Json::Bool(false) => ReplicaIdentity::Nothing,
            Json::String(name) => ReplicaIdentity::Index(name.clone()),
            _ => ReplicaIdentity::Default,
        },
        clustered_on: own["clustered_on"].as_str().map(str::to_owned),
        storage: pairs(&own["storage"])?,
    })
}

pub(super) fn put_of_index(definition: &mut Map<String, Json>, own: &IndexProperties) {
    if *own == IndexProperties::default() {
        return;
    }
    let exclusion = own.exclusion.as_ref().map(|exclusion| {
        json!({
            "operators": exclusion.operators,
            "deferred": (exclusion.timing != ReferenceTiming::Always).then_some(exclusion.timing == ReferenceTiming::Deferred),
            "unique": exclusion.is_unique,
            "guard": exclusion.guard,
        })
    });
    let json = json!({
        "method": own.method,
        "classes": own.classes,
        "storage": own.storage,
        "exclusion": exclusion,
    });
    definition.insert(MEMBER.to_owned(), json);
}

/// `None` if the member is malformed.
pub(super) fn of_index(definition: &Json) -> Option<IndexProperties> {
    let own = &definition[MEMBER];
    let exclusion = match &own["exclusion"] {
        Json::Null => None,
        exclusion => Some(Exclusion {
            operators: serde_json::from_value(exclusion["operators"].clone()).ok()?,
            timing: match exclusion["deferred"].as_bool() {
                None => ReferenceTiming::Always,
                Some(false) => ReferenceTiming::Immediate,
                Some(true) => ReferenceTiming::Deferred,
            },
            is_unique: exclusion["unique"] == true,
            guard: exclusion["guard"].as_u64().map(|at| at as usize),
        }),
    };
    let classes: Option<_> = serde_json::from_value(own["classes"].clone()).ok()?;
    Some(IndexProperties {
        method: own["method"].as_str().map(str::to_owned),
        classes: classes.unwrap_or_default(),
        storage: pairs(&own["storage"])?,
        exclusion,
    })
}
