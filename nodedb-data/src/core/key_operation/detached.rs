//! Runs a key operation on another thread, because it reads or writes a large value (P2).
//!
//! The operation gets copies of the rows that were read for it, with their out-of-line values. For any other row it
//! stops, as it does on a core.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::key_operation::{KeyOperation, KeyRow, KeyRows, ListedRow, Stop};
use nodedb_types::row::stub::is_stub;
use nodedb_types::{Result, budget};

use super::rows::{RowKey, written_now};
use crate::large::LargeBytes;
use crate::offload::Task;
use crate::shard::table::Table;

/// A row that was read for a key operation, such as a Redis command. The first field is the row as stored. If some of
/// its values are large and stored separately, the second field is the row with those values filled in.
pub struct Loaded(KeyRow, Option<LargeBytes>);

impl Loaded {
    pub async fn of(task: Task<'_>, table: &Table, row: &KeyRow) -> Result<Loaded> {
        let whole = if is_stub(&row.row) {
            Some(task.whole(table, &row.row).await?)
        } else {
            None
        };
        Ok(Loaded(row.clone(), whole))
    }

    fn into_row(self) -> KeyRow {
        let Loaded(row, whole) = self;
        match whole {
            Some(whole) => KeyRow {
                row: whole.into_vec().into(),
                ..row
            },
            None => row,
        }
    }
}

/// A row that was found by a key prefix scan, with the bytes of its key.
pub type LoadedItem = (Arc<[u8]>, Loaded);

/// The rows that a key operation, such as a Redis command, needs in order to run on a helper thread. That thread cannot
/// access the store, so the core reads them in advance.
pub struct Inputs {
    pub now_us: i64,
    pub rows: Vec<(RowKey, Option<Loaded>)>,
    pub lists: Vec<(RowKey, Vec<LoadedItem>)>,
}

/// The outcome of running a key operation on another thread: the rows that it wrote, or the rows that it still needs before
/// it can finish.
#[derive(Default)]
pub struct Outputs {
    pub written: BTreeMap<RowKey, Option<Vec<u8>>>,
    pub unread: Vec<RowKey>,
    pub unlisted: Option<RowKey>,
}

struct Detached {
    now_us: i64,
    rows: BTreeMap<RowKey, Option<KeyRow>>,
    lists: BTreeMap<RowKey, Arc<[ListedRow]>>,
    outputs: Outputs,
}

/// Runs a key operation, such as a Redis command, on the rows in `inputs`, without access to the store. Returns its
/// answer or the reason why it stopped. The `Outputs` hold its writes if it succeeded, or else any rows that it lacked.
pub fn run(operation: &dyn KeyOperation, inputs: Inputs) -> (Result<Box<[u8]>, Stop>, Outputs) {
    let listed = |items: Vec<LoadedItem>| {
        items
            .into_iter()
            .map(|(key, row)| (key, row.into_row()))
            .collect()
    };
    let mut rows = Detached {
        now_us: inputs.now_us,
        rows: inputs
            .rows
            .into_iter()
            .map(|(place, row)| (place, row.map(Loaded::into_row)))
            .collect(),
        lists: inputs
            .lists
            .into_iter()
            .map(|(place, items)| (place, listed(items)))
            .collect(),
        outputs: Outputs::default(),
    };
    let result = operation.run(&mut rows);
    if result.is_err() {
        rows.outputs.written.clear();
    }
    (result, rows.outputs)
}

impl Detached {
    /// Stops the operation unless the row was read.
    fn known(&mut self, table: usize, key: &[u8]) -> Result<RowKey, Stop> {
        let place: RowKey = (table, key.into());
        if self.rows.contains_key(&place) {
            return Ok(place);
        }
        self.outputs.unread.push(place);
        Err(Stop::Unread)
    }
}

impl KeyRows for Detached {
    fn now_us(&self) -> i64 {
        self.now_us
    }

    fn expect(&mut self, table: usize, keys: &[Vec<u8>]) -> Result<(), Stop> {
        match keys
            .iter()
            .filter(|key| self.known(table, key).is_err())
            .count()
        {
            0 => Ok(()),
            _ => Err(Stop::Unread),
        }
    }

    fn get(&mut self, table: usize, key: &[u8]) -> Result<Option<KeyRow>, Stop> {
        let place = self.known(table, key)?;
        budget::tick();
        Ok(match self.outputs.written.get(&place) {
            Some(row) => row.as_deref().map(|row| written_now(row.into())),
            None => self.rows[&place].clone(),
        })
    }

    fn list(&mut self, table: usize, prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop> {
        let place: RowKey = (table, prefix.into());
        self.lists.get(&place).cloned().ok_or_else(|| {
            self.outputs.unlisted = Some(place);
            Stop::Unread
        })
    }

    fn put(&mut self, table: usize, key: &[u8], row: Option<Vec<u8>>) -> Result<(), Stop> {
        let place = self.known(table, key)?;
        self.outputs.written.insert(place, row);
        Ok(())
    }
}
