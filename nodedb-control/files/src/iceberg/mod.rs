//! Writes the metadata of Apache Iceberg tables, in format version 2. NodeDB never reads it back.
//!
//! Each snapshot has a folder with a manifest, a manifest list and a metadata file. The table is unpartitioned and has no
//! delete files. A snapshot has no parent, because it replaces all rows and its manifest does not say what was removed.

mod avro;
mod manifest;

use std::sync::Arc;

use nodedb_expr::catalog::file_sets::{IcebergMetadata, IcebergSnapshot};
use nodedb_types::file_set::Field;
use nodedb_types::{Failure, Result, Value, text};
use serde_json::{Map, Value as Json, json};

use crate::file_set::folder::{Folder, Stores};
use crate::file_set::list::{LIST_NAME, List};
use crate::file_set::types::{Stored, element_id};
use crate::remote::REQUESTS_MAX;
use manifest::Manifest;

const MANIFEST_NAME: &str = "manifest.avro";
const MANIFEST_LIST_NAME: &str = "manifest-list.avro";

/// Writes the files of a snapshot to the folder `location`.
pub(crate) fn write_snapshot(
    stores: &Arc<Stores>,
    location: &str,
    snapshot: &IcebergSnapshot,
) -> Result<IcebergMetadata> {
    let entries = snapshot.earlier.iter().map(|own| serde_json::from_str(own));
    let mut entries = entries
        .collect::<Result<Vec<Json>, _>>()
        .map_err(|error| Failure::internal(format!("an earlier Iceberg snapshot: {error}")))?;
    let (folder, number) = (Folder::new(stores, location)?, snapshot.number);
    let (manifest, schema) = (manifest(stores, snapshot)?, schema(snapshot, &entries));
    // Readers refuse a history whose times descend, as they would after the clock was set back.
    let times = entries.iter().map(|own| &own["snapshot"]["timestamp-ms"]);
    let time_ms = times
        .filter_map(Json::as_i64)
        .fold(snapshot.time_ms, i64::max);
    let entry = json!({
        "snapshot": {
            "snapshot-id": number,
            "sequence-number": number,
            "timestamp-ms": time_ms,
            "manifest-list": folder.url_of(MANIFEST_LIST_NAME),
            "schema-id": schema["schema-id"],
            "summary": {
                "operation": "overwrite",
                "total-records": manifest.rows.to_string(),
                "total-data-files": manifest.files().to_string(),
                "total-files-size": manifest.bytes.to_string(),
                "total-delete-files": "0",
                "total-position-deletes": "0",
                "total-equality-deletes": "0",
            },
        },
        "schema": schema,
    });
    entries.push(entry.clone());
    let text = table_metadata(snapshot.table_uuid, location, &entries).to_string();
    let name = format!("v{number}.metadata.json");
    let (manifest, list) = manifest.encode(&folder.url_of(MANIFEST_NAME), &schema);
    folder.put(MANIFEST_NAME, &manifest)?;
    folder.put(MANIFEST_LIST_NAME, &list)?;
    folder.put(&name, text.as_bytes())?;
    Ok(IcebergMetadata {
        location: folder.url_of(&name),
        text,
        entry: entry.to_string(),
    })
}

/// Collects the files of all sets from their lists.
fn manifest(stores: &Arc<Stores>, snapshot: &IcebergSnapshot) -> Result<Manifest> {
    if (snapshot.sets.iter()).any(|set| set.rows > 0 && set.files == 0) {
        return Err(Failure::unsupported(
            "rows without columns in an Iceberg table",
        ));
    }
    let mut manifest = Manifest::new(snapshot.number);
    let sets = Vec::from_iter(snapshot.sets.iter().filter(|set| set.files > 0));
    for sets in sets.chunks(REQUESTS_MAX) {
        let requests = sets
            .iter()
            .map(|set| Folder::new(stores, &set.location)?.send_verified(LIST_NAME, set.checksum));
        for (set, request) in sets.iter().zip(requests.collect::<Result<Vec<_>>>()?) {
            let list = List::decode(&request.wait()?)?;
            manifest.add(&set.location, &list, &snapshot.fields)?;
        }
    }
    Ok(manifest)
}

/// Returns the snapshot's schema. A new one has the snapshot's number as its id, so no id ever stands for two schemas.
fn schema(snapshot: &IcebergSnapshot, earlier: &[Json]) -> Json {
    let field = |field: &Field| {
        let stored = Stored::of(field.data_type);
        let mut of = json!(stored.primitive.name());
        if stored.is_list {
            let id = element_id(field.id);
            of =
                json!({"type": "list", "element-id": id, "element": of, "element-required": false});
        }
        json!({"id": field.id, "name": field.name, "required": false, "type": of})
    };
    let fields = Json::from_iter(snapshot.fields.iter().map(field));
    let mut known = earlier.iter().map(|entry| &entry["schema"]);
    let id = snapshot.number % i32::MAX as u64;
    match known.find(|schema| schema["fields"] == fields) {
        Some(schema) => schema.clone(),
        None => json!({"type": "struct", "schema-id": id, "fields": fields}),
    }
}

/// Returns the contents of the metadata file. `entries` has all snapshots, and ends with the current one.
fn table_metadata(uuid: u128, location: &str, entries: &[Json]) -> Json {
    let (mut schemas, mut log, mut references) = (Vec::new(), Vec::new(), Map::new());
    for entry in entries {
        if !schemas.contains(&&entry["schema"]) {
            schemas.push(&entry["schema"]);
        }
        let (id, time) = (
            &entry["snapshot"]["snapshot-id"],
            &entry["snapshot"]["timestamp-ms"],
        );
        log.push(json!({"snapshot-id": id, "timestamp-ms": time}));
        references.insert(format!("r{id}"), json!({"snapshot-id": id, "type": "tag"}));
        references.insert("main".into(), json!({"snapshot-id": id, "type": "branch"}));
    }
    let fields = schemas.iter().filter_map(|own| own["fields"].as_array());
    let ids = fields
        .flatten()
        .flat_map(|own| [&own["id"], &own["type"]["element-id"]]);
    let current = &entries[entries.len() - 1]["snapshot"];
    let mut table_uuid = String::new();
    text::format(&Value::Uuid(uuid.to_be_bytes()), &mut table_uuid);
    json!({
        "format-version": 2,
        "table-uuid": table_uuid,
        "location": location,
        "last-sequence-number": current["sequence-number"],
        "last-updated-ms": current["timestamp-ms"],
        "last-column-id": ids.filter_map(Json::as_u64).max().unwrap_or(0),
        "current-schema-id": current["schema-id"],
        "schemas": schemas,
        "default-spec-id": 0,
        "partition-specs": [{"spec-id": 0, "fields": []}],
        "last-partition-id": 999,
        "default-sort-order-id": 0,
        "sort-orders": [{"order-id": 0, "fields": []}],
        "properties": {"gc.enabled": "false"},
        "current-snapshot-id": current["snapshot-id"],
        "refs": references,
        "snapshots": Json::from_iter(entries.iter().map(|entry| entry["snapshot"].clone())),
        "snapshot-log": log,
        "metadata-log": [],
    })
}
