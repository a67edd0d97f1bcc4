//! `ndb_backups`: the archive and the other backups that the node has written since its start.
//!
//! The threads that write them publish a summary after each success. So reading the view never waits for a disk or a bucket.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::access::Authority;
use nodedb_types::{DataType, Result, RoleId, Value};

use super::monitor::Monitor;
use super::virtual_table::{batch_of, columns_of};

/// The number of locations in the view, besides the archive. The one that was written longest ago is removed first.
const LOCATIONS_MAX: usize = 16;

const COLUMNS: [(&str, DataType); 5] = [
    ("location", DataType::Text(None)),
    ("is_archive", DataType::Bool),
    ("bytes", DataType::Int8),
    ("restorable_from", DataType::TimestampTz),
    ("restorable_to", DataType::TimestampTz),
];

/// What the node has stored at one location.
pub struct StoredBackup {
    /// A path or an `s3://` URL. Neither can contain a credential.
    pub location: String,
    pub is_archive: bool,
    pub bytes: u64,
    /// The first and the last moment of each period that can be restored, in microseconds since 1970. There is none before
    /// the archive's first success.
    pub periods: Vec<(i64, i64)>,
}

/// The summaries of a node's backups, in the order in which they were last written.
#[derive(Default)]
pub struct StoredBackups {
    all: Mutex<Vec<StoredBackup>>,
}

impl StoredBackups {
    fn all(&self) -> MutexGuard<'_, Vec<StoredBackup>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a summary, or replaces that of the same location.
    pub fn publish(&self, backup: StoredBackup) {
        let mut all = self.all();
        all.retain(|other| other.location != backup.location);
        all.push(backup);
        let others = Vec::from_iter((0..all.len()).filter(|at| !all[*at].is_archive));
        if others.len() > LOCATIONS_MAX {
            all.remove(others[0]);
        }
    }
}

pub(super) struct BackupTable {
    pub monitor: Arc<Monitor>,
    pub reader: Arc<Authority>,
}

impl BackupTable {
    /// One row for each period, or one with NULLs if there is none.
    fn rows_of(&self, backup: &StoredBackup) -> Vec<[Value; COLUMNS.len()]> {
        // The archive's location is a setting of the server.
        let sees_location =
            self.reader.is_superuser || self.reader.has_role(RoleId::READ_ALL_SETTINGS);
        let location = sees_location.then(|| backup.location.clone());
        let row = |period: Option<&(i64, i64)>| {
            [
                location.clone().map_or(Value::Null, Value::Text),
                Value::Bool(backup.is_archive),
                period.map_or(Value::Null, |_| Value::Int8(backup.bytes as i64)),
                period.map_or(Value::Null, |(from, _)| Value::TimestampTz(*from)),
                period.map_or(Value::Null, |(_, to)| Value::TimestampTz(*to)),
            ]
        };
        if backup.periods.is_empty() {
            vec![row(None)]
        } else {
            backup.periods.iter().map(Some).map(row).collect()
        }
    }
}

impl VirtualTable for BackupTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let mut rows = Vec::new();
        if self.reader.reads_all_stats() {
            for backup in self.monitor.backups.all().iter() {
                rows.extend(self.rows_of(backup));
            }
        }
        batch_of(&COLUMNS, rows.into_iter())
    }
}
