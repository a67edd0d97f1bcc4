//! The properties of tables and indexes as the rows of the catalog store them. Those without any have no member.

use std::sync::Arc;

use nodedb_types::file_set::{Cold, FileSet};
use nodedb_types::history::Versioning;
use nodedb_types::partition::{Bound, Limit, Partition, Partitioning, Strategy};
use nodedb_types::properties::{
    Embedding, Exclusion, ExtendedStatistics, IndexProperties, Period, ReplicaIdentity,
    TableProperties,
};
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::sharding::Sharding;
use nodedb_types::{CollectionId, IndexId};
use serde_json::{Map, Value as Json, json};

use super::database::pairs;

const MEMBER: &str = "properties";

pub(super) fn put_of_table(definition: &mut Map<String, Json>, own: &TableProperties) {
    super::uses::put(definition, &own.uses);
    if *own == TableProperties::default() {
        return;
    }
    let mut json = json!({
        "first_id": own.first_id.map(|id| id.0),
        "unlogged": own.is_unlogged,
        "replica_identity": match &own.replica_identity {
            ReplicaIdentity::Default => Json::Null,
            ReplicaIdentity::Full => json!(true),
            ReplicaIdentity::Nothing => json!(false),
            ReplicaIdentity::Index(name) => json!(name),
        },
        "synced": own.synced.as_ref().map(super::sync::synced_json),
        "subscribed": own.subscribed.as_ref().map(super::sync::subscribed_json),
        "clustered_on": own.clustered_on,
        "partitioning": own.partitioning.as_ref().map(|own| json!([own.strategy.name(), own.key])),
        "partition": own.partition.as_ref().map(|own| json!([own.parent.0, bound_json(&own.bound)])),
        "storage": own.storage,
        "versioning": own.versioning.as_ref().map(|own| json!([own.history.0, own.first, own.since_us, own.retention])),
        "period": own.period.as_ref().map(|own| json!([own.name, own.columns])),
        "embeddings": Vec::from_iter(own.embeddings.iter().map(|own| json!([own.id.0, own.column, own.source, own.model.0]))),
    });
    if own.ignores_foreign_keys {
        json["ignores_foreign_keys"] = json!(true);
    }
    if let Some(synced) = (own.synced.as_ref()).filter(|own| !own.former_names.is_empty()) {
        json["former_names"] = json!(synced.former_names);
    }
    if let Some(id) = own.of_type {
        json["of_type"] = json!(id.0);
    }
    if !own.statistics.is_empty() {
        json["statistics"] = own.statistics.iter().map(statistics_json).collect();
    }
    if let Some(cold) = &own.cold {
        json["cold"] = json!([cold.set.to_json(), cold.positions]);
    }
    if let Some(name) = &own.iceberg {
        json["iceberg"] = json!(name);
    }
    match &own.sharding {
        Sharding::Key => {}
        Sharding::Columns(columns) => json["sharding"] = json!(columns),
        Sharding::Single => json["sharding"] = json!(1),
    }
    definition.insert(MEMBER.to_owned(), json);
}

/// Reads a table's properties from its JSON definition. Returns `None` if they are malformed.
pub(super) fn of_table(definition: &Json) -> Option<TableProperties> {
    let own = &definition[MEMBER];
    Some(TableProperties {
        uses: super::uses::member(definition)?,
        first_id: own["first_id"].as_u64().map(|id| CollectionId(id as u32)),
        is_unlogged: own["unlogged"] == true,
        replica_identity: match &own["replica_identity"] {
            Json::Bool(true) => ReplicaIdentity::Full,
            Json::Bool(false) => ReplicaIdentity::Nothing,
            Json::String(name) => ReplicaIdentity::Index(name.clone()),
            _ => ReplicaIdentity::Default,
        },
        synced: optional(&own["synced"], |synced| {
            super::sync::read_synced(synced, &own["former_names"])
        })?,
        subscribed: optional(&own["subscribed"], super::sync::read_subscribed)?,
        clustered_on: own["clustered_on"].as_str().map(str::to_owned),
        partitioning: optional(&own["partitioning"], |own| {
            let (_, strategy) = Strategy::ALL
                .into_iter()
                .find(|(name, _)| own[0] == *name)?;
            Some(Partitioning {
                strategy,
                key: serde_json::from_value(own[1].clone()).ok()?,
            })
        })?,
        partition: optional(&own["partition"], |own| {
            Some(Partition {
                parent: CollectionId(own[0].as_u64()? as u32),
                bound: read_bound(&own[1])?,
            })
        })?,
        storage: pairs(&own["storage"])?,
        versioning: optional(&own["versioning"], |own| {
            let (history, first, since_us, retention) = serde_json::from_value(own.clone()).ok()?;
            Some(Versioning {
                history: CollectionId(history),
                first,
                since_us,
                retention,
            })
        })?,
        history_of: None,
        cold: optional(&own["cold"], |own| {
            Some(Arc::new(Cold {
                set: FileSet::from_json(&own[0])?,
                positions: serde_json::from_value(own[1].clone()).ok()?,
            }))
        })?,
        iceberg: own["iceberg"].as_str().map(str::to_owned),
        ignores_foreign_keys: own["ignores_foreign_keys"] == true,
        of_type: own["of_type"].as_u64().map(|id| CollectionId(id as u32)),
        statistics: optional(&own["statistics"], |all| {
            all.as_array()?.iter().map(read_statistics).collect()
        })?
        .unwrap_or_default(),
        sharding: match &own["sharding"] {
            Json::Null => Sharding::Key,
            count if *count == 1 => Sharding::Single,
            columns => Sharding::Columns(serde_json::from_value(columns.clone()).ok()?),
        },
        period: optional(&own["period"], |own| {
            let (name, columns) = serde_json::from_value(own.clone()).ok()?;
            Some(Period { name, columns })
        })?,
        embeddings: optional(&own["embeddings"], |all| {
            all.as_array()?.iter().map(read_embedding).collect()
        })?
        .unwrap_or_default(),
    })
}

fn statistics_json(own: &ExtendedStatistics) -> Json {
    json!([
        own.id.0,
        own.name,
        own.columns,
        own.expressions,
        own.kinds,
        own.target,
        own.comment
    ])
}

fn read_statistics(own: &Json) -> Option<ExtendedStatistics> {
    let (id, name, columns, expressions, kinds, target, comment) =
        serde_json::from_value(own.clone()).ok()?;
    Some(ExtendedStatistics {
        id: CollectionId(id),
        name,
        columns,
        expressions,
        kinds,
        target,
        comment,
    })
}

fn read_embedding(own: &Json) -> Option<Embedding> {
    let (id, column, source, model) = serde_json::from_value(own.clone()).ok()?;
    Some(Embedding {
        id: CollectionId(id),
        column,
        source,
        model: CollectionId(model),
    })
}

/// Reads a member that may be null. `None` if it is malformed.
fn optional<T>(member: &Json, read: impl Fn(&Json) -> Option<T>) -> Option<Option<T>> {
    if member.is_null() {
        Some(None)
    } else {
        read(member).map(Some)
    }
}

/// A value is an array of bytes. `false` is MINVALUE and `true` is MAXVALUE.
fn bound_json(bound: &Bound<Vec<u8>>) -> Json {
    let limit = |limit: &Limit<Vec<u8>>| match limit {
        Limit::Value(bytes) => json!(bytes),
        other => json!(*other == Limit::Max),
    };
    match bound {
        Bound::Default => Json::Null,
        Bound::List(all) => json!({ "in": all }),
        Bound::Range(from, to) => {
            json!({ "from": Vec::from_iter(from.iter().map(limit)), "to": Vec::from_iter(to.iter().map(limit)) })
        }
        Bound::Hash { modulus, remainder } => json!({ "modulus": modulus, "remainder": remainder }),
    }
}

fn read_bound(own: &Json) -> Option<Bound<Vec<u8>>> {
    let limit = |limit: &Json| match limit.as_bool() {
        Some(is_max) => Some(if is_max { Limit::Max } else { Limit::Min }),
        None => serde_json::from_value(limit.clone()).ok().map(Limit::Value),
    };
    let limits = |name: &str| {
        own[name]
            .as_array()?
            .iter()
            .map(limit)
            .collect::<Option<_>>()
    };
    Some(if own.is_null() {
        Bound::Default
    } else if let Some(modulus) = own["modulus"].as_u64() {
        Bound::Hash {
            modulus: modulus as u32,
            remainder: own["remainder"].as_u64()? as u32,
        }
    } else if own["in"].is_array() {
        Bound::List(serde_json::from_value(own["in"].clone()).ok()?)
    } else {
        Bound::Range(limits("from")?, limits("to")?)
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
            "primary": exclusion.is_primary,
            "guard": exclusion.guard,
        })
    });
    let json = json!({
        "method": own.method,
        "classes": own.classes,
        "condition_columns": own.condition_columns,
        "takes_long_values": own.takes_long_values,
        "collated_key": own.is_collated_key,
        "storage": own.storage,
        "exclusion": exclusion,
        "history": own.history.map(|id| id.0),
    });
    definition.insert(MEMBER.to_owned(), json);
}

/// Reads an index's properties from its JSON definition. Returns `None` if they are malformed.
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
            is_primary: exclusion["primary"] == true,
            guard: exclusion["guard"].as_u64().map(|at| at as usize),
        }),
    };
    let classes: Option<_> = serde_json::from_value(own["classes"].clone()).ok()?;
    Some(IndexProperties {
        method: own["method"].as_str().map(str::to_owned),
        classes: classes.unwrap_or_default(),
        condition_columns: own["condition_columns"].as_u64().unwrap_or(0) as usize,
        takes_long_values: own["takes_long_values"] == true,
        is_collated_key: own["collated_key"] == true,
        history: own["history"].as_u64().map(|id| IndexId(id as u32)),
        storage: pairs(&own["storage"])?,
        exclusion,
    })
}
