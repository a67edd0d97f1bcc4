//! Checks the rows of a transaction against the indexes that exist at its commit (N1).
//!
//! A row is checked when it is written. If its table has got an index since, it is checked again before the vote. Only
//! [`Transaction::check_row`] records which indexes a transaction has seen, so it does not matter which path a row
//! takes afterwards. An index that is added during the commit waits for it, and its build then meets the rows.

use std::cell::RefCell;
use std::collections::BTreeMap;

use nodedb_bridge::event::EventOp;
use nodedb_types::{CollectionId, Result, ShardId};

use super::replaced::Replaced;
use super::{CHECK_UNITS, Transaction};
use crate::core::commit::Part;
use crate::core::state::{State, stale_schema};
use crate::core::write::check_row;
use crate::shard::insert::Inserts;
use crate::shard::table::Table;

/// What a transaction must remember to check its rows against the indexes of their tables.
#[derive(Default)]
pub struct IndexChecks {
    /// For each table, the counter [`Table::indexes_added`] as of the first row check.
    seen: RefCell<BTreeMap<(ShardId, CollectionId), u64>>,
    pub replaced: Replaced,
}

impl Transaction {
    /// Fails if the row is too large or one of the table's indexes rejects it. Also remembers which indexes the table had,
    /// so that the commit can check the rows again if an index is added meanwhile.
    pub fn check_row(&self, table: &Table, row: &[u8]) -> Result<()> {
        let mut seen = self.indexes.seen.borrow_mut();
        seen.entry((table.shard, table.id))
            .or_insert_with(|| table.indexes_added());
        check_row(table, row)
    }

    /// Whether all the transaction's rows in the table were checked against the table's current indexes.
    pub(super) fn has_seen_indexes(&self, table: &Table) -> bool {
        let seen = self.indexes.seen.borrow();
        !table.is_indexed() || seen.get(&(table.shard, table.id)) == Some(&table.indexes_added())
    }
}

impl State {
    /// Checks a transaction's rows again before it votes in two-phase commit. Fails if a table has been dropped since the
    /// rows were written, or if a newly added index rejects a row.
    pub(super) async fn recheck(&self, transaction: &Transaction, parts: &[Part]) -> Result<()> {
        for part in parts {
            if part.table.is_dropped() {
                return Err(stale_schema(part.table.id));
            }
            if transaction.has_seen_indexes(&part.table) {
                continue;
            }
            for effect in &part.effects {
                if effect.op == EventOp::Delete {
                    self.spend(1).await;
                    continue;
                }
                check_row(&part.table, &effect.after)?;
                self.spend(CHECK_UNITS).await;
            }
            for (_, row) in part.loaded.iter().flat_map(Inserts::rows) {
                check_row(&part.table, row.row)?;
                self.spend(CHECK_UNITS).await;
            }
        }
        Ok(())
    }
}
