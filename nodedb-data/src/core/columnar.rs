//! Packing rows into columns: when, and in which pieces (`crate::shard::columnar` says how).
//!
//! One task looks at the tables that store columns while rows of them change, and for as long after that
//! as something is left to be done. Extents that are full are packed during a load, the rest when the
//! table has not changed between two looks.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_types::{CollectionId, CommitTs, Result, ShardId};

use super::executor::{first_of, next_turn};
use super::state::State;
use crate::pace::UNITS_PER_TURN;
use crate::shard::Shard;
use crate::shard::columnar::{Due, Packing};
use crate::shard::table::Table;
use crate::store::columns::build::{BLOCK_BYTES_MAX, Encoder};

/// Units of a turn after which the rest is left to others.
const PIECE_UNITS: u32 = UNITS_PER_TURN / 2;
/// Units for a step of copying, and values and bytes of its rows that cost another.
const COPY_UNITS: u32 = 10;
const COPY_CELLS_PER_UNIT: usize = 3;
const COPY_BYTES_PER_UNIT: usize = 128;
/// Units for a step in which rows change over to their block, and rows that cost another.
const ADMIT_UNITS: u32 = 5;
const ADMITTED_PER_UNIT: usize = 2;
/// Rows of a column that are encoded for a unit.
const ENCODED_PER_UNIT: usize = 16;

impl State {
    /// Packs rows that have come to rest; one task of the core.
    pub async fn pack_loop(self: Rc<State>) {
        // How often rows of a table had changed at the last look, and the oldest snapshot when rows were
        // tried that it still reads in another version.
        let mut seen: BTreeMap<(ShardId, CollectionId), (u64, Option<CommitTs>)> = BTreeMap::new();
        loop {
            let changed = self.upkeep.unpacked.wait();
            let mut before = std::mem::take(&mut seen);
            for (&id, shard) in &self.shards {
                for table in shard.tables().iter().filter(|table| table.has_columns()) {
                    let (extents, changes) = table.touched_extents();
                    let last = before.remove(&(id, table.id));
                    let oldest = self.snapshots.oldest();
                    // As long as somebody reads at an old snapshot, the same rows would be tried in vain.
                    let is_in_vain =
                        oldest < self.clock.now() && last == Some((changes, Some(oldest)));
                    let is_quiet = last.is_some_and(|(known, _)| known == changes);
                    if !is_in_vain {
                        let has_packed = self.pack_table(table, &extents, is_quiet).await;
                        if has_packed && is_quiet {
                            self.checkpoint_after_load();
                        }
                    }
                    if !table.touched_extents().0.is_empty() {
                        let tried_at = Some(oldest).filter(|_| is_quiet);
                        seen.insert((id, table.id), (changes, tried_at));
                    }
                }
            }
            if seen.is_empty() {
                changed.await;
            }
            let until = self.timers.now_ns() + self.config.pack_ns;
            while self.timers.now_ns() < until
                && first_of(self.upkeep.loaded.wait(), self.timers.until(Some(until))).await
            {
                self.pack_full_extents().await;
            }
        }
    }

    /// Packs what a load has filled between two looks. So fewer of its rows are in the row log when a checkpoint comes.
    async fn pack_full_extents(&self) {
        for table in self.shards.values().flat_map(Shard::tables) {
            // Rows that a snapshot does not see yet would stay behind.
            if table.has_columns() && !table.has_changed_since(self.snapshots.oldest()) {
                let (extents, _) = table.touched_extents();
                self.pack_table(&table, &extents, false).await;
            }
        }
    }

    /// True when something was due.
    async fn pack_table(&self, table: &Table, extents: &[u32], is_quiet: bool) -> bool {
        let mut was_due = false;
        for &extent in extents {
            let due = table.due(extent, is_quiet);
            self.spend(COPY_UNITS).await;
            if due == Due::Nothing && !is_quiet {
                continue;
            }
            was_due |= due != Due::Nothing;
            table.set_touched(extent, false);
            // What cannot be read or packed stays in the log. Reading such a row fails.
            let is_held_back = match due {
                Due::Nothing => Ok(false),
                Due::Tail => self.pack_extent(table, extent, None).await,
                Due::All => {
                    let first = table.first_place(extent);
                    self.pack_extent(table, extent, Some(first)).await
                }
                Due::Unpack => self.unpack_extent(table, extent).await.map(|()| false),
            };
            if is_held_back == Ok(true) {
                table.set_touched(extent, true);
            }
        }
        was_due
    }

    /// Packs the rows of an extent from a place on, or those behind its blocks. True when some have to
    /// be packed later.
    async fn pack_extent(&self, table: &Table, extent: u32, from: Option<u64>) -> Result<bool> {
        let (mut from, mut rows_max, mut is_held_back) = (from, usize::MAX, false);
        loop {
            self.until_written().await;
            let mut packing = table.pack(extent, from, rows_max);
            self.copy(table, &mut packing).await?;
            let Some(encoded) = self.encode_block(&mut packing).await else {
                return Ok(is_held_back | packing.is_held_back);
            };
            let rows = packing.rows().len();
            if encoded.bytes() > BLOCK_BYTES_MAX && rows > 1 {
                rows_max = rows / 2;
                from = Some(packing.first());
                continue;
            }
            if !table.is_packable(&packing) {
                return Ok(true);
            }
            let block = table.put_block(&packing, encoded);
            let admitted = self.admit(table, &packing, block).await;
            table.end_packing(extent);
            admitted?;
            is_held_back |= packing.is_held_back;
            from = Some(packing.next());
        }
    }

    async fn copy(&self, table: &Table, packing: &mut Packing) -> Result<()> {
        let mut spent = 0;
        loop {
            let step = match table.copy_some(packing, self.snapshots.oldest()) {
                Ok(step) => step?,
                Err(missing) => {
                    missing.fetch().await?;
                    continue;
                }
            };
            let units = step.cells / COPY_CELLS_PER_UNIT + step.bytes / COPY_BYTES_PER_UNIT;
            self.spend_piece(&mut spent, COPY_UNITS + units as u32)
                .await;
            if step.is_last {
                return Ok(());
            }
        }
    }

    async fn encode_block(&self, packing: &mut Packing) -> Option<Encoder> {
        let mut encoded = packing.encode()?;
        let units = COPY_UNITS + (packing.rows().len() / ENCODED_PER_UNIT) as u32;
        while encoded.step() {
            self.spend(units).await;
            next_turn().await;
        }
        Some(encoded)
    }

    async fn admit(&self, table: &Table, packing: &Packing, block: u32) -> Result<()> {
        let (mut rows, mut spent) = (packing.rows(), 0);
        while !rows.is_empty() {
            match table.admit_some(packing, block, rows) {
                Ok(Some(done)) => {
                    rows = &rows[done..];
                    let units = ADMIT_UNITS + (done / ADMITTED_PER_UNIT) as u32;
                    self.spend_piece(&mut spent, units).await;
                }
                Ok(None) => break,
                Err(missing) => missing.fetch().await?,
            }
        }
        self.upkeep.released.notify();
        Ok(())
    }

    async fn unpack_extent(&self, table: &Table, extent: u32) -> Result<()> {
        let mut spent = 0;
        for surrogate in table.packed_rows(extent) {
            while let Err(missing) = table.unpack(surrogate) {
                missing.fetch().await?;
            }
            self.spend_piece(&mut spent, COPY_UNITS).await;
        }
        Ok(())
    }

    /// Spends units, and leaves the turn to others when they have come to a piece.
    async fn spend_piece(&self, spent: &mut u32, units: u32) {
        *spent += units;
        self.spend(units).await;
        if *spent >= PIECE_UNITS {
            *spent = 0;
            next_turn().await;
        }
    }
}
