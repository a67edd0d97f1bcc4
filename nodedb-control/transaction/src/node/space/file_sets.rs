//! `ndb_file_sets`: one row for each folder that the node knows in a tablespace.
//!
//! A role sees the file sets of the tables whose sizes it may see. Only a superuser sees the locations (O6).

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::{DataType, Result, Value};

use super::view::SpaceTable;
use super::{sees_all_sizes, sees_size_of};
use crate::catalog::consumer::shown;
use crate::catalog::file_set::{Entry, KEEP_FOREVER};
use crate::node::virtual_table::{batch_of, columns_of};
use crate::node::{Node, forks};

/// The default of `keep`, for files that no copy of the database can name.
const COLD_KEEP_SECONDS: u64 = 30 * 86_400;

const TEXT: DataType = DataType::Text(None);
const MOMENT: DataType = DataType::TimestampTz;
const COLUMNS: [(&str, DataType); 12] = [
    ("location", TEXT),
    ("database", TEXT),
    ("table_name", TEXT),
    ("purpose", TEXT),
    ("state", TEXT),
    ("rows", DataType::Int8),
    ("files", DataType::Int8),
    ("bytes", DataType::Int8),
    ("created_at", MOMENT),
    ("released_at", MOMENT),
    ("deleted_after", MOMENT),
    ("inherited", DataType::Bool),
];

/// The state of a node of a cluster whose data directory was copied. Its ledger has the writer's id of the original.
pub struct Copied {
    /// Whether the folders in the ledger have been marked as inherited.
    pub is_handled: AtomicBool,
    /// Stores that in the data directory. It blocks.
    pub note_handled: Box<dyn Fn() -> Result<()> + Send + Sync>,
}

/// Returns how long the released cold rows of a folder stay in a tablespace without the option `keep`.
///
/// A backup may have been moved or restored anywhere, so its readers cannot be asked. If a copy of the database may name the
/// files, they therefore stay until `VACUUM (KEEP_COLD …)` says that it is no longer needed.
pub fn default_keep_seconds(node: &Node, entry: &Entry) -> u64 {
    // In this order, a backup that ends meanwhile is seen by one of the first two tests.
    let is_uncopied = !(node.backups.get()).is_some_and(|own| own.status().is_writing)
        && (node.ledger.may_be_copied.get()).is_some_and(|test| !test(entry))
        && archive_keep(node).is_none()
        // A node does not know the backups of the others.
        && node.cluster().is_none_or(|own| own.raft.nodes().len() == 1)
        && !is_in_fork(node, entry);
    if is_uncopied {
        COLD_KEEP_SECONDS
    } else {
        KEEP_FOREVER
    }
}

/// Returns how long this node's archive and forks need the released cold rows of a folder.
pub fn needed_seconds(node: &Node, entry: &Entry) -> u64 {
    if is_in_fork(node, entry) {
        KEEP_FOREVER
    } else {
        archive_keep(node).unwrap_or(0).min(KEEP_FOREVER)
    }
}

fn archive_keep(node: &Node) -> Option<u64> {
    (node.ledger.setup.get()?.archive_keep)()
}

/// Whether a fork was made while a table may have named the folder, or is being made.
fn is_in_fork(node: &Node, entry: &Entry) -> bool {
    let is_named = |at| entry.begun <= at && entry.released.is_none_or(|end| at <= end);
    let all = forks::list(&node.monitor);
    (all.iter()).any(|fork| fork.copied.is_none_or(|own| is_named(own.commit)))
}

pub(in crate::node) struct FileSetTable(pub SpaceTable);

impl FileSetTable {
    fn row(&self, node: &Node, entry: &Entry, names: (String, String)) -> [Value; COLUMNS.len()] {
        let times = node.clock.wall_times();
        let is_inherited = !node.ledger.owns(entry);
        let state = match entry.released {
            Some(_) => "released",
            None if entry.is_committed => "in use",
            None => "writing",
        };
        let released_us = entry.released.map(|at| times.unix_us(at));
        let deleted_us = released_us
            .zip(entry.kept_us(default_keep_seconds(node, entry)))
            .filter(|_| !is_inherited)
            .and_then(|(released, kept)| released.checked_add(kept));
        let moment = |unix_us: Option<i64>| unix_us.map_or(Value::Null, Value::TimestampTz);
        let [rows, files, bytes] = match entry.size {
            Some((rows, files, bytes)) => {
                [rows, files.into(), bytes].map(|n| Value::Int8(n as i64))
            }
            None => [const { Value::Null }; 3],
        };
        let location = self.0.reader.is_superuser.then(|| entry.key());
        [
            location.unwrap_or(Value::Null),
            Value::Text(names.0),
            Value::Text(names.1),
            Value::Text(entry.purpose.name().to_owned()),
            Value::Text(state.to_owned()),
            rows,
            files,
            bytes,
            moment(Some(times.unix_us(entry.begun))),
            moment(released_us),
            moment(deleted_us),
            Value::Bool(is_inherited),
        ]
    }

    fn visible_rows(&self, node: &Node) -> Vec<[Value; COLUMNS.len()]> {
        let (reader, catalogs) = (&self.0.reader, self.0.catalogs(node));
        let mut tables = BTreeMap::new();
        for catalog in &catalogs {
            let all = catalog.all_collections();
            for table in all.filter(|own| sees_size_of(own, catalog, reader)) {
                let id = (catalog.database_id(), table.first_id());
                tables.insert(id, (catalog.database(), table));
            }
        }
        let row = |entry: &Entry| {
            let names = match tables.get(&(entry.database, entry.table)) {
                Some((database, table)) => (database.name.to_string(), shown(&table.name)),
                None if sees_all_sizes(reader) => entry.names.clone(),
                None => return None,
            };
            Some(self.row(node, entry, names))
        };
        let all = node.space.latest();
        all.file_sets.iter().filter_map(row).collect()
    }
}

impl VirtualTable for FileSetTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let rows = self.0.node.upgrade().map(|node| self.visible_rows(&node));
        batch_of(&COLUMNS, rows.into_iter().flatten())
    }
}
