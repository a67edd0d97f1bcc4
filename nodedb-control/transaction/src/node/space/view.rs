//! `ndb_space`: one row for everything that holds disk space. Its `bytes` add up to the size of the data directory.
//! Its `cold_bytes` are in tablespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use arrow::array::RecordBatch;
use nodedb_bridge::space::Size;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::access::Authority;
use nodedb_types::{Collection, DataType, Result, Value};

use super::{Measurement, sees_all_sizes, sees_size_of};
use crate::catalog::consumer::{self, shown};
use crate::catalog::file_set::Purpose;
use crate::catalog::{Snapshot, system};
use crate::node::Node;
use crate::node::virtual_table::{batch_of, columns_of};

const TEXT: DataType = DataType::Text(None);
const COLUMNS: [(&str, DataType); 7] = [
    ("kind", TEXT),
    ("database", TEXT),
    ("name", TEXT),
    ("table_name", TEXT),
    ("bytes", DataType::Int8),
    ("unwritten_bytes", DataType::Int8),
    ("cold_bytes", DataType::Int8),
];

pub(in crate::node) struct SpaceTable {
    pub node: Weak<Node>,
    pub catalog: Arc<Snapshot>,
    pub reader: Arc<Authority>,
}

/// A row of the view.
struct Holder {
    kind: &'static str,
    database: Option<String>,
    name: String,
    table: Option<String>,
    size: Size,
    cold_bytes: u64,
}

/// A change stream or a consumer. Each retains the newest WAL of all tables and databases.
pub struct LogReader {
    /// `stream` or `consumer`.
    pub kind: &'static str,
    pub database: String,
    pub name: String,
    retention_bytes: u64,
}

/// Returns the change streams and consumers of a database that retain WAL.
pub fn log_readers(catalog: &Snapshot) -> Vec<LogReader> {
    let mut all = BTreeMap::new();
    for stream in catalog.all_streams() {
        all.insert(
            ("stream", stream.shown_name().to_owned()),
            stream.retention_bytes,
        );
    }
    for own in consumer::all(catalog) {
        if let Some(feed) = consumer::feeds(catalog, own.id).first() {
            all.insert(("consumer", own.name), feed.retention_bytes);
        }
    }
    for own in catalog.live_slots() {
        let retention_bytes = nodedb_types::limits::STREAM_RETENTION_BYTES;
        all.insert(("consumer", own.name.to_string()), retention_bytes);
    }
    let reader = |((kind, name), retention_bytes)| LogReader {
        kind,
        database: catalog.database().name.to_string(),
        name,
        retention_bytes,
    };
    all.into_iter().map(reader).collect()
}

fn of_node(kind: &'static str, name: &str, size: Size) -> Holder {
    Holder {
        kind,
        database: None,
        name: name.to_owned(),
        table: None,
        size,
        cold_bytes: 0,
    }
}

fn add_table(all: &Measurement, catalog: &Snapshot, table: &Collection, holders: &mut Vec<Holder>) {
    let mut cold = table.properties.cold.as_ref();
    let mut add = |kind, name, size| {
        let (database, table) = (
            Some(catalog.database().name.to_string()),
            Some(shown(&table.name)),
        );
        holders.push(Holder {
            kind,
            database,
            name,
            table,
            size,
            // The first row is that of the table itself.
            cold_bytes: cold.take().map_or(0, |cold| cold.set.bytes),
        });
    };
    let kind = match &table.materialized {
        Some(_) => "materialized view",
        None if table.is_topic() => "topic",
        None => "table",
    };
    add(kind, shown(&table.name), all.rows(table));
    if table.properties.versioning.is_some() {
        add("history", shown(&table.name), all.history(table));
    }
    if table.has_primary_key() {
        add(
            "index",
            shown(&table.name.beside(table.key_name())),
            all.primary_key(table),
        );
    }
    for index in catalog.indexes_of(table.id) {
        add("index", shown(&index.name), all.index(index));
    }
}

/// Adds what the shards' files hold beside the tables in `holders`.
fn add_store(all: &Measurement, holders: &mut Vec<Holder>) {
    for table in system::all() {
        holders.push(match table.id {
            system::AUDIT => of_node("audit", "ndb_audit", all.collection(table.id)),
            id => of_node("system", &table.name, all.collection(id)),
        });
    }
    let cores = &all.cores;
    let used: Size = cores
        .rows
        .values()
        .chain(cores.keys.values())
        .chain(cores.indexes.values())
        .copied()
        .sum();
    let named = holders.iter().map(|own| own.size).sum();
    holders.push(of_node(
        "pending",
        "uncommitted or dropped objects",
        used.saturating_sub(named),
    ));
    holders.push(of_node("reclaimable", "dead rows", cores.dead_rows));
    let files = Size::on_disk(all.files.get("store").copied().unwrap_or(0));
    holders.push(of_node(
        "reclaimable",
        "unused blocks",
        files.saturating_sub(used + cores.dead_rows),
    ));
}

/// Adds the WAL. Streams and consumers share one log, which is divided in proportion to their retentions.
fn add_log(all: &Measurement, readers: Vec<LogReader>, holders: &mut Vec<Holder>) {
    let (cores, bytes) = (&all.cores, all.files.get("wal").copied().unwrap_or(0));
    let retained = bytes.saturating_sub(cores.recovery_log);
    let for_readers = match (readers.is_empty(), cores.has_backup) {
        (true, _) => 0,
        (false, true) => retained.min(cores.stream_log_max),
        (false, false) => retained,
    };
    let for_backup = if cores.has_backup {
        retained - for_readers
    } else {
        0
    };
    holders.push(of_node(
        "wal",
        "recovery",
        Size::on_disk(bytes - for_readers - for_backup),
    ));
    if cores.has_backup {
        holders.push(of_node(
            "backup",
            "WAL for the next backup",
            Size::on_disk(for_backup),
        ));
    }
    let whole = readers
        .iter()
        .fold(0_u64, |sum, own| sum.saturating_add(own.retention_bytes));
    for reader in readers {
        let size = Size::on_disk(for_readers).scaled(reader.retention_bytes, whole);
        holders.push(Holder {
            database: Some(reader.database),
            ..of_node(reader.kind, &reader.name, size)
        });
    }
}

/// Adds the file sets that hold the rows of no table.
fn add_file_sets(all: &Measurement, catalogs: &[Arc<Snapshot>], holders: &mut Vec<Holder>) {
    let tables = catalogs.iter().flat_map(|own| own.all_collections());
    let cold = tables.filter_map(|table| Some(&table.properties.cold.as_ref()?.set.location));
    let (cold, mut sums) = (BTreeSet::from_iter(cold), BTreeMap::<_, u64>::new());
    let others = (all.file_sets.iter()).filter(|own| !cold.contains(&own.location));
    for entry in others {
        let name = match entry.purpose {
            Purpose::Cold => "former cold rows",
            Purpose::Copy | Purpose::Metadata => "copies for Iceberg",
        };
        *sums.entry(name).or_default() += entry.bytes();
    }
    holders.extend(sums.into_iter().map(|(name, cold_bytes)| Holder {
        cold_bytes,
        ..of_node("file sets", name, Size::default())
    }));
}

impl SpaceTable {
    /// The catalogs of the databases whose sizes the reader may see, beginning with its own.
    pub(super) fn catalogs(&self, node: &Node) -> Vec<Arc<Snapshot>> {
        let (mut catalogs, sees_all) = (node.catalogs.snapshots(), sees_all_sizes(&self.reader));
        catalogs.retain(|own| sees_all && own.database_id() != self.catalog.database_id());
        catalogs.insert(0, self.catalog.clone());
        catalogs
    }

    fn holders(&self, node: &Node) -> Vec<Holder> {
        let (all, sees_all) = (node.space.latest(), sees_all_sizes(&self.reader));
        let (catalogs, mut holders) = (self.catalogs(node), Vec::new());
        for catalog in &catalogs {
            for table in catalog
                .all_collections()
                .filter(|own| sees_size_of(own, catalog, &self.reader))
            {
                add_table(&all, catalog, table, &mut holders);
            }
        }
        if !sees_all {
            return holders;
        }
        add_store(&all, &mut holders);
        add_file_sets(&all, &catalogs, &mut holders);
        add_log(
            &all,
            catalogs.iter().flat_map(|own| log_readers(own)).collect(),
            &mut holders,
        );
        for (name, bytes) in &all.files {
            let kind = match &**name {
                "store" | "wal" => continue,
                "forks" => "forks",
                "raft" => "raft",
                "reserve" => "reserve",
                _ => "file",
            };
            holders.push(of_node(kind, name, Size::on_disk(*bytes)));
        }
        holders
    }
}

impl VirtualTable for SpaceTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let row = |own: Holder| {
            [
                Value::Text(own.kind.to_owned()),
                own.database.map_or(Value::Null, Value::Text),
                Value::Text(own.name),
                own.table.map_or(Value::Null, Value::Text),
                Value::Int8(own.size.stored as i64),
                Value::Int8(own.size.unwritten as i64),
                Value::Int8(own.cold_bytes as i64),
            ]
        };
        let holders = self
            .node
            .upgrade()
            .into_iter()
            .flat_map(|node| self.holders(&node));
        batch_of(&COLUMNS, holders.map(row))
    }
}
