//! Charges a quota or a budget for the rows that a core computes: those of updates by key, and of key operations such as Redis commands.
//!
//! This code runs on the cores, so it uses only atomic operations (P2).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::key_operation::{KeyOperation, KeyRow, KeyRows, ListedRow, Stop};
use nodedb_bridge::plan::{OnConflict, RowAction};
use nodedb_bridge::request::Op;
use nodedb_types::Result;

use super::indexes::Costs;
use super::{Limit, Quota, row_bytes};

/// The bytes that a key operation may add for free if it deletes a row. Deleting a large Redis key adds a small row.
const DELETION_BYTES_MAX: u64 = 256;

/// A limit to which the bytes of written rows are charged.
pub(super) trait Payer: std::fmt::Debug + Send + Sync {
    /// Charges `bytes`. Fails if they do not fit.
    fn take(&self, bytes: u64) -> Result<()>;

    /// Charges `bytes` of rows and `entry_bytes` of their index entries. Fails if they do not fit.
    fn take_indexed(&self, bytes: u64, entry_bytes: u64) -> Result<()> {
        self.take(bytes + entry_bytes)
    }

    /// Receives each row that an update has computed on a core.
    fn note_row(&self, _: &[u8]) {}
}

/// The part of a quota that one request may use.
#[derive(Debug)]
pub(super) struct Allowance {
    pub quota: Arc<Quota>,
    pub limit: Arc<Limit>,
    pub room: AtomicU64,
    /// The counter of the request's transaction, or the quota's own.
    pub account: Arc<AtomicU64>,
}

impl Payer for Allowance {
    fn take(&self, bytes: u64) -> Result<()> {
        if self
            .room
            .try_update(Relaxed, Relaxed, |room| room.checked_sub(bytes))
            .is_err()
        {
            self.quota.is_full.store(true, Relaxed);
            return Err(self.limit.exceeded());
        }
        self.account.fetch_add(bytes, Relaxed);
        Ok(())
    }
}

/// Makes the callbacks of a request charge `payer` for the rows that they write.
pub(super) fn wrap(op: &mut Op, payer: &Arc<dyn Payer>, costs: &Costs) {
    match op {
        Op::Write(batch) => {
            for row in &mut batch.rows {
                if let RowAction::Rewrite(inner)
                | RowAction::Insert {
                    on_conflict: OnConflict::Rewrite(inner),
                    ..
                } = &mut row.action
                {
                    *inner = Arc::new(Metered::new(inner.clone(), payer, costs));
                }
            }
        }
        Op::Run(run) => {
            for placed in &mut run.operations {
                placed.operation = Arc::new(Metered::new(placed.operation.clone(), payer, costs));
            }
        }
        _ => {}
    }
}

#[derive(Debug)]
struct Metered<T> {
    inner: T,
    payer: Arc<dyn Payer>,
    costs: Costs,
    /// The bytes of rows that were charged. A core may run a callback several times for one write.
    charged: AtomicU64,
    charged_entries: AtomicU64,
}

impl<T> Metered<T> {
    fn new(inner: T, payer: &Arc<dyn Payer>, costs: &Costs) -> Metered<T> {
        Metered {
            inner,
            payer: payer.clone(),
            costs: costs.clone(),
            charged: AtomicU64::new(0),
            charged_entries: AtomicU64::new(0),
        }
    }

    /// Charges the part of `bytes` and `entry_bytes` that earlier runs have not paid for.
    fn charge(&self, bytes: u64, entry_bytes: u64) -> Result<()> {
        self.payer.take_indexed(
            bytes.saturating_sub(self.charged.load(Relaxed)),
            entry_bytes.saturating_sub(self.charged_entries.load(Relaxed)),
        )?;
        self.charged.fetch_max(bytes, Relaxed);
        self.charged_entries.fetch_max(entry_bytes, Relaxed);
        Ok(())
    }
}

impl RowRewrite for Metered<Arc<dyn RowRewrite>> {
    fn rewrite(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite> {
        let rewrite = self.inner.rewrite(current, proposed)?;
        if let Rewrite::Replace(row) = &rewrite {
            // The request was charged for the proposed row.
            let bytes = row.len().saturating_sub(proposed.map_or(0, <[u8]>::len)) as u64;
            let paid = proposed.map_or(0, |own| self.costs.entry_bytes(0, own));
            self.charge(bytes, self.costs.entry_bytes(0, row).saturating_sub(paid))?;
            self.payer.note_row(row);
        }
        Ok(rewrite)
    }
}

impl KeyOperation for Metered<Arc<dyn KeyOperation>> {
    /// Only the growth is charged, because a command that removes an item also rewrites the row of its key.
    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop> {
        let mut rows = CountingRows {
            rows,
            costs: &self.costs,
            sizes: BTreeMap::new(),
            added: 0,
            removed: 0,
            has_deleted: false,
        };
        let answer = self.inner.run(&mut rows)?;
        let free = rows.removed
            + if rows.has_deleted {
                DELETION_BYTES_MAX
            } else {
                0
            };
        self.charge(rows.added.saturating_sub(free), 0)
            .map_err(Stop::Failed)?;
        Ok(answer)
    }

    fn first_key(&self) -> Option<&[u8]> {
        self.inner.first_key()
    }

    fn is_large(&self) -> bool {
        self.inner.is_large()
    }
}

/// Counts the bytes that a key operation adds and removes, with their index entries.
struct CountingRows<'a> {
    rows: &'a mut dyn KeyRows,
    costs: &'a Costs,
    /// The sizes of the rows that the operation has read or written, by table and key.
    sizes: BTreeMap<(usize, Vec<u8>), u64>,
    added: u64,
    removed: u64,
    has_deleted: bool,
}

impl KeyRows for CountingRows<'_> {
    fn now_us(&self) -> i64 {
        self.rows.now_us()
    }

    fn expect(&mut self, table: usize, keys: &[Vec<u8>]) -> Result<(), Stop> {
        self.rows.expect(table, keys)
    }

    fn get(&mut self, table: usize, key: &[u8]) -> Result<Option<KeyRow>, Stop> {
        let found = self.rows.get(table, key)?;
        if let Some(own) = &found {
            let bytes = row_bytes(key, &own.row) + self.costs.entry_bytes(table, &own.row);
            self.sizes.insert((table, key.to_vec()), bytes);
        }
        Ok(found)
    }

    fn list(&mut self, table: usize, prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop> {
        self.rows.list(table, prefix)
    }

    fn put(&mut self, table: usize, key: &[u8], row: Option<Vec<u8>>) -> Result<(), Stop> {
        let bytes = row.as_ref().map_or(0, |row| {
            row_bytes(key, row) + self.costs.entry_bytes(table, row)
        });
        self.added += bytes;
        self.removed += self.sizes.insert((table, key.to_vec()), bytes).unwrap_or(0);
        self.has_deleted |= row.is_none();
        self.rows.put(table, key, row)
    }
}
