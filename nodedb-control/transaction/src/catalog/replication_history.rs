//! The rows of `sys.replication_history`: what tables and publications were before a schema change.
//!
//! A slot sends each commit with the definitions of that time, also of tables that are gone by now (L1). It finds them by
//! undoing these records from the present catalog.
//!
//! 1. While its database has a slot, each statement writes records in its transaction (`ddl::replication_history`).
//! 2. The commit of a record's row says when the change happened. The key orders the records of one commit.
//! 3. The job `slots` deletes the records that all slots have passed.
//!
//! The records are not part of a catalog snapshot. Each reader of a slot loads them.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::publication::{Publication, is_publishable};
use nodedb_expr::user_type::UserType;
use nodedb_types::properties::ReplicaIdentity;
use nodedb_types::{
    Collection, CollectionId, CommitTs, DataType, DatabaseId, NamespaceId, Result, Value,
};
use serde_json::{Value as Json, json};

use super::object::Object;
use super::system::{corrupt, integer, json_of, jsonb, text};
use super::{Snapshot, stream_history, type_use};

/// The columns after `details` hold a table's definition, as those of `sys.stream_history` do.
pub(super) const COLUMNS: [(&str, DataType, bool); 11] = [
    ("id", DataType::Int8, true),
    ("database", DataType::Int8, true),
    ("object", DataType::Int8, true),
    ("kind", DataType::Text(None), true),
    ("details", DataType::Jsonb, true),
    ("collection", DataType::Int8, false),
    ("name", DataType::Text(None), false),
    ("engine", DataType::Text(None), false),
    ("version", DataType::Int4, false),
    ("key_column", DataType::Int4, false),
    ("columns", DataType::Jsonb, false),
];

/// What a slot needs to know of a table, between two schema changes.
#[derive(Clone, PartialEq, Debug)]
pub struct Version {
    pub table: Arc<Collection>,
    /// The user-defined types of its columns.
    pub types: Vec<Arc<UserType>>,
    pub schema: NamespaceId,
    /// The columns of its replica identity. `None` if the whole row identifies it.
    pub identity: Option<Vec<usize>>,
    /// The columns that its unique indexes and exclusion constraints read.
    pub unique: BTreeSet<usize>,
}

impl Version {
    /// Returns `None` for a table that cannot be published.
    pub fn of(catalog: &Snapshot, table: &Arc<Collection>) -> Option<Version> {
        if !is_publishable(table) {
            return None;
        }
        let enforcing = || {
            catalog
                .indexes_of(table.id)
                .filter(|own| own.is_enforcing())
        };
        let key = || table.has_primary_key().then(|| table.key.clone());
        let identity = match &table.properties.replica_identity {
            ReplicaIdentity::Default => key(),
            ReplicaIdentity::Index(name) if *name == table.key_name() => key(),
            ReplicaIdentity::Index(name) => enforcing()
                .find(|index| *index.name == **name)
                .map(|index| index.columns.clone()),
            ReplicaIdentity::Full | ReplicaIdentity::Nothing => None,
        };
        Some(Version {
            table: table.clone(),
            types: type_use::needed_by(catalog, table),
            schema: catalog.schema_id(table),
            identity,
            unique: enforcing().flat_map(|own| own.entry_columns()).collect(),
        })
    }
}

/// A table that a transaction has written.
#[derive(Clone, Debug)]
pub struct Written {
    /// The table as it was at the writes, and then the partitioned tables above it.
    pub lineage: Vec<Arc<Collection>>,
    /// The number of the transaction's row writes, up to the last of these.
    pub writes: u64,
}

/// Returns the first id of the table of which `table` is a partition.
pub fn parent(table: &Collection) -> Option<CollectionId> {
    Some(table.properties.partition.as_ref()?.parent)
}

/// Whether a table has left its parent between two definitions.
pub fn is_detached(then: &Collection, now: &Collection) -> bool {
    parent(then).is_some() && parent(then) != parent(now)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Truncation {
    pub cascades: bool,
    pub restarts_identity: bool,
}

/// The change of one object by one statement.
#[derive(Clone, PartialEq, Debug)]
pub enum Record {
    /// The table before the statement. `None` if it did not exist, or could not be published.
    Table(Option<Arc<Version>>),
    /// The statement has emptied the table. A [`Record::Table`] follows, because that gives it another collection.
    Truncated(Truncation),
    /// The transaction has written the table before the statement, which changes it, a table above it or a publication.
    Written,
    /// The publication before the statement. `None` if it did not exist.
    Publication(Option<Arc<Publication>>),
}

impl Record {
    /// Encodes the record of `object`, which is the id of a publication or the first id of a table. `key` must be a new
    /// timestamp.
    pub fn row(&self, key: CommitTs, of: DatabaseId, object: CollectionId) -> Result<Vec<Value>> {
        let mut table = Vec::new();
        let (kind, details) = match self {
            Record::Table(None) => ("table", Json::Null),
            Record::Table(Some(own)) => {
                table = stream_history::table_values(&own.table, &own.types, Vec::new())?;
                ("table", json!([own.schema.0, own.identity, own.unique]))
            }
            Record::Truncated(own) => ("truncated", json!([own.cascades, own.restarts_identity])),
            Record::Written => ("written", Json::Null),
            Record::Publication(None) => ("publication", Json::Null),
            Record::Publication(Some(own)) => {
                let row = Object::Publication(own.clone()).row(of)?;
                ("publication", json!([&*own.name, json_of(&row[3])?]))
            }
        };
        let mut row = vec![
            Value::Int8(key.0.cast_signed()),
            Value::Int8(of.0.into()),
            Value::Int8(object.0.into()),
            kind.into(),
            jsonb(details)?,
        ];
        row.extend(table);
        row.resize(COLUMNS.len(), Value::Null);
        Ok(row)
    }

    /// Decodes a row, and returns the record with its object. Fails with XX001 if the row is corrupt.
    pub fn read(row: &[Value]) -> Result<(CollectionId, Record)> {
        let bad = || corrupt("sys.replication_history");
        let [_, _, object, kind, details, table @ ..] = row else {
            return Err(bad());
        };
        let record = match (text(kind)?, json_of(details)?) {
            ("table", Json::Null) => Record::Table(None),
            ("table", details) => {
                let (schema, identity, unique) =
                    serde_json::from_value(details).map_err(|_| bad())?;
                let (table, types) = stream_history::read_table(table)?;
                Record::Table(Some(Arc::new(Version {
                    table,
                    types,
                    schema: NamespaceId(schema),
                    identity,
                    unique,
                })))
            }
            ("truncated", details) => Record::Truncated(Truncation {
                cascades: details[0] == true,
                restarts_identity: details[1] == true,
            }),
            ("written", _) => Record::Written,
            ("publication", Json::Null) => Record::Publication(None),
            ("publication", details) => {
                let name = details[0].as_str().ok_or_else(bad)?;
                let stored = [
                    object.clone(),
                    Value::Text(Publication::key(name).spelling()),
                    "".into(),
                    jsonb(details[1].clone())?,
                ];
                match Object::from_row(&stored)?.1 {
                    Object::Publication(own) => Record::Publication(Some(own)),
                    _ => return Err(bad()),
                }
            }
            _ => return Err(bad()),
        };
        Ok((CollectionId(integer(object)? as u32), record))
    }
}

#[cfg(test)]
mod tests {
    use nodedb_expr::publication::{Actions, Member};

    use super::*;
    use crate::catalog::system;

    #[test]
    fn each_kind_of_record_is_read_as_it_is_written() {
        let id = CollectionId(2000);
        let publication = Publication {
            id,
            name: Publication::key("a b"),
            access: Default::default(),
            is_for_all_tables: false,
            tables: vec![Member {
                table: CollectionId(1500),
                columns: Some(vec![0, 2]),
                filter: Some("a > 1".to_owned()),
                filtered_columns: vec![0],
            }],
            schemas: vec![NamespaceId(4)],
            actions: Actions::ALL,
            is_via_root: true,
        };
        let table = system::collection(system::COUNTERS);
        let version = Version::of(&Snapshot::default(), &table).map(Arc::new);
        assert_eq!(version.as_ref().unwrap().identity, Some(vec![0]));
        let truncation = Truncation {
            cascades: true,
            restarts_identity: false,
        };
        for record in [
            Record::Table(None),
            Record::Table(version),
            Record::Truncated(truncation),
            Record::Written,
            Record::Publication(None),
            Record::Publication(Some(Arc::new(publication))),
        ] {
            let row = record.row(CommitTs(1), DatabaseId::DEFAULT, id).unwrap();
            assert_eq!(Record::read(&row).unwrap(), (id, record));
        }
    }
}
