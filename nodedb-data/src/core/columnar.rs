//! Schedules the conversion of rows to columnar storage. `crate::shard::columnar` does the work.
//!
//! One task checks the columnar tables while their rows change, and afterwards until nothing is
//! left to do. Full id ranges are converted during a load. The rest is converted when the table has
//! not changed between two checks.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_types::{CollectionId, CommitTs, Result, ShardId};

use super::state::State;
use crate::executor::{first_of, next_turn};
use crate::pace::UNITS_PER_TURN;
use crate::shard::Shard;
use crate::shard::columnar::{Conversion, RangeAction};
use crate::shard::table::Table;
use crate::store::columns::build::Encoder;

/// Units of a turn after which the rest is left to others.
const STEP_UNITS: u32 = UNITS_PER_TURN / 2;
/// Units for a step of copying, and values and bytes of its rows that cost another.
const COPY_UNITS: u32 = 10;
const COPY_CELLS_PER_UNIT: usize = 3;
const COPY_BYTES_PER_UNIT: usize = 128;
/// Units for a step in which rows change over to their row group, and rows that cost another.
const ADMIT_UNITS: u32 = 5;
const ADMITTED_PER_UNIT: usize = 2;
/// Rows of a column that are encoded for a unit.
const ENCODED_PER_UNIT: usize = 16;

impl State {
    /// The core's background task that converts rows to columnar storage once they no longer change.
    pub async fn columnar_loop(self: Rc<State>) {
        // How often rows of a table had changed at the last look, and the oldest snapshot when rows were
        // tried that it still reads in another version.
        let mut seen: BTreeMap<(ShardId, CollectionId), (u64, Option<CommitTs>)> = BTreeMap::new();
        loop {
            let changed = self.maintenance.columnar_changed.wait();
            let mut before = std::mem::take(&mut seen);
            for (&id, shard) in &self.shards {
                let converts = |table: &&Rc<Table>| table.has_columns() && !table.is_set_aside();
                for table in shard.tables().iter().filter(converts) {
                    let (id_ranges, changes) = table.touched_id_ranges();
                    let last = before.remove(&(id, table.id));
                    let oldest = self.snapshots.oldest();
                    // As long as somebody reads at an old snapshot, the same rows would be tried in vain.
                    let is_in_vain =
                        oldest < self.clock.visible() && last == Some((changes, Some(oldest)));
                    let is_quiet = last.is_some_and(|(known, _)| known == changes);
                    if !is_in_vain {
                        let has_converted = self.convert_table(table, &id_ranges, is_quiet).await;
                        if has_converted && is_quiet {
                            self.checkpoint_after_load();
                        }
                    }
                    if !table.touched_id_ranges().0.is_empty() {
                        let tried_at = is_quiet.then_some(oldest);
                        seen.insert((id, table.id), (changes, tried_at));
                    }
                }
            }
            if seen.is_empty() {
                changed.await;
            }
            let until = self.timers.now_ns() + self.config.columnar_interval_ns;
            while self.timers.now_ns() < until
                && first_of(
                    self.maintenance.loaded.wait(),
                    self.timers.until(Some(until)),
                )
                .await
            {
                self.convert_full_id_ranges().await;
            }
        }
    }

    /// Converts the id ranges that a load has filled between two checks, so that the next
    /// checkpoint finds fewer rows in the row log.
    async fn convert_full_id_ranges(&self) {
        for table in self.shards.values().flat_map(Shard::tables) {
            // Rows that a snapshot does not see yet would stay behind.
            if table.has_columns() && !table.has_changed_since(self.snapshots.oldest()) {
                let (id_ranges, _) = table.touched_id_ranges();
                self.convert_table(&table, &id_ranges, false).await;
            }
        }
    }

    /// True when something was due.
    async fn convert_table(&self, table: &Table, id_ranges: &[u32], is_quiet: bool) -> bool {
        let mut was_due = false;
        // This task holds the shard's tables, and a checkpoint may fit the disk only once a dropped one is freed.
        let make_room = async || Ok(self.until_written(|| self.maintenance.has_dropped()).await);
        for &id_range in id_ranges {
            let _alone = self.maintenance.conversions.enter().await;
            let due = table.due(id_range, is_quiet);
            self.spend(COPY_UNITS).await;
            if due == RangeAction::Nothing && !is_quiet {
                continue;
            }
            was_due |= due != RangeAction::Nothing;
            table.set_touched(id_range, false);
            // Rows that cannot be read or converted stay in the row log. Reading such a row fails.
            let is_held_back = match due {
                RangeAction::Nothing => Ok(false),
                RangeAction::Tail => {
                    self.convert_id_range(table, id_range, None, &[], make_room)
                        .await
                }
                RangeAction::All => {
                    let first = table.first_ordinal(id_range);
                    self.convert_id_range(table, id_range, Some(first), &[], make_room)
                        .await
                }
                RangeAction::ToRowLog => self
                    .move_range_to_row_log(table, id_range)
                    .await
                    .map(|()| false),
            };
            if is_held_back == Ok(true) {
                table.set_touched(id_range, true);
            }
        }
        was_due
    }

    /// Converts the rows of an id range from an ordinal on, or those after its row groups. True
    /// when some must be converted later. The columns `erased` become NULL.
    ///
    /// `make_room` is awaited before each row group, and returns whether to go on.
    pub(super) async fn convert_id_range(
        &self,
        table: &Table,
        id_range: u32,
        from: Option<u64>,
        erased: &[usize],
        make_room: impl AsyncFn() -> Result<bool>,
    ) -> Result<bool> {
        let (mut from, mut is_held_back) = (from, false);
        loop {
            if !make_room().await? {
                return Ok(true);
            }
            let mut conversion = table.begin_conversion(id_range, from);
            conversion.erase(erased);
            self.copy(table, &mut conversion).await?;
            let Some(encoded) = self.encode_row_group(&mut conversion).await else {
                return Ok(is_held_back | conversion.is_held_back);
            };
            if !table.check_row_group_size(&encoded) {
                from = Some(conversion.first());
                continue;
            }
            if !table.is_convertible(&conversion) {
                return Ok(true);
            }
            let row_group = table.put_row_group(&conversion, encoded);
            let admitted = self.admit(table, &conversion, row_group).await;
            table.end_conversion(id_range);
            admitted?;
            is_held_back |= conversion.is_held_back;
            from = Some(conversion.next());
        }
    }

    async fn copy(&self, table: &Table, conversion: &mut Conversion) -> Result<()> {
        // If this advanced between two steps, the first rows of a load would stay behind, too few to be converted later.
        let (oldest, mut spent) = (self.snapshots.oldest(), 0);
        loop {
            let step = match table.copy_some(conversion, oldest) {
                Ok(step) => step?,
                Err(miss) => {
                    miss.fetch().await?;
                    continue;
                }
            };
            let units = step.cells / COPY_CELLS_PER_UNIT + step.bytes / COPY_BYTES_PER_UNIT;
            self.spend_step(&mut spent, COPY_UNITS + units as u32).await;
            if step.is_last {
                return Ok(());
            }
        }
    }

    async fn encode_row_group(&self, conversion: &mut Conversion) -> Option<Encoder> {
        let mut encoded = conversion.encode()?;
        let units = COPY_UNITS + (conversion.rows().len() / ENCODED_PER_UNIT) as u32;
        while encoded.step() {
            self.spend(units).await;
            next_turn().await;
        }
        Some(encoded)
    }

    async fn admit(&self, table: &Table, conversion: &Conversion, row_group: u32) -> Result<()> {
        let (mut rows, mut spent) = (conversion.rows(), 0);
        while !rows.is_empty() {
            match table.admit_some(conversion, row_group, rows) {
                Ok(Some(done)) => {
                    rows = &rows[done..];
                    let units = ADMIT_UNITS + (done / ADMITTED_PER_UNIT) as u32;
                    self.spend_step(&mut spent, units).await;
                }
                Ok(None) => break,
                Err(miss) => miss.fetch().await?,
            }
        }
        self.maintenance.released.notify();
        Ok(())
    }

    async fn move_range_to_row_log(&self, table: &Table, id_range: u32) -> Result<()> {
        let mut spent = 0;
        for surrogate in table.columnar_rows(id_range) {
            while let Err(miss) = table.move_to_row_log(surrogate) {
                miss.fetch().await?;
            }
            self.spend_step(&mut spent, COPY_UNITS).await;
        }
        Ok(())
    }

    /// Spends units, and leaves the turn to others when they have come to a piece.
    async fn spend_step(&self, spent: &mut u32, units: u32) {
        *spent += units;
        self.spend(units).await;
        if *spent >= STEP_UNITS {
            *spent = 0;
            next_turn().await;
        }
    }
}
