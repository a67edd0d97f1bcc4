//! Measures the space that the tables and indexes of a shard take.
//!
//! Indexes and row groups have pages of their own. The row log is shared, so each row is charged its share of its
//! segment. For a large table that is estimated from a sample of its locations. Nothing is read from the disk, and
//! neither writes nor a start maintain a counter.

use nodedb_bridge::space::{Size, SpaceReport};
use nodedb_types::limits::CHUNK_IDS;

use super::Shard;
use super::table::Table;
use crate::pace::Budget;
use crate::store::extent::bytes_of;
use crate::store::page_table::PageTable;

/// The most runs of [`CHUNK_IDS`] locations that are examined for one table.
const SAMPLED_RUNS: u64 = 64;
/// Pages or locations that are examined for a unit.
const ENTRIES_PER_UNIT: usize = 4;

async fn spend(budget: &Budget, entries: usize) {
    if !budget.spend((entries / ENTRIES_PER_UNIT) as u32 + 1) {
        budget.turn().await;
    }
}

async fn size_of_pages<L>(pages: PageTable<L>, budget: &Budget) -> Size {
    let mut size = Size::default();
    for (_, group) in pages.groups() {
        size += Size::on_disk(bytes_of(group.mark.extent().as_slice()));
        size += group
            .entries()
            .flatten()
            .map(|(frame, _)| frame.size())
            .sum::<Size>();
        spend(budget, group.entries().count()).await;
    }
    size
}

impl Shard {
    /// Adds the sizes of this shard's tables and indexes to `report`.
    pub async fn add_sizes(&self, report: &mut SpaceReport, budget: &Budget) {
        let (mut live, mut from) = (Size::default(), 0);
        loop {
            let Some(segment) = self.log.borrow().next_segment(from) else {
                break;
            };
            let (current, dead) = self.log.borrow().live_and_dead_size(segment);
            live += current;
            report.dead_rows += dead;
            from = segment + 1;
            spend(budget, ENTRIES_PER_UNIT).await;
        }
        let mut tables = self.tables();
        tables.extend(
            self.dropping
                .borrow()
                .iter()
                .filter_map(std::rc::Weak::upgrade),
        );
        let mut estimates = Vec::new();
        for table in tables {
            self.add_own_pages(&table, report, budget).await;
            match table.size_in_row_log(budget).await {
                (size, true) => estimates.push((table.id, size.total())),
                (size, false) => {
                    *report.rows.entry(table.id).or_default() += size;
                    live = live.saturating_sub(size);
                }
            }
        }
        // The sum of the sampled tables is known, so the samples only divide it.
        let all = estimates.iter().map(|(_, bytes)| bytes).sum();
        for (id, bytes) in estimates {
            *report.rows.entry(id).or_default() += live.scaled(bytes, all);
        }
    }

    async fn add_own_pages(&self, table: &Table, report: &mut SpaceReport, budget: &Budget) {
        let keys = table.pages.borrow().snapshot().0;
        let keys = size_of_pages(keys, budget).await;
        *report.keys.entry(table.id).or_default() += keys;
        let locations = table.locations.borrow().snapshot();
        let mut rows = size_of_pages(locations, budget).await;
        if let Some(columns) = table.columns.as_ref().map(|own| own.borrow().snapshot()) {
            rows += size_of_pages(columns.heads, budget).await;
            rows += size_of_pages(columns.parts, budget).await;
        }
        *report.rows.entry(table.id).or_default() += rows;
        for index in table.indexes() {
            let pages = index.method.borrow().pages().save();
            let mut size = size_of_pages(pages, budget).await;
            if index.is_current() {
                size.stored += self.snapshot_bytes(index.definition.id);
            }
            // Some methods keep their newest entries outside of pages until a checkpoint.
            if size.stored == 0 {
                size.unwritten += index.method.borrow().bytes() as u64;
            }
            *report.indexes.entry(index.definition.id).or_default() += size;
        }
    }
}

impl Table {
    /// Returns the space of this table's live rows in the row log, and whether that is an estimate.
    async fn size_in_row_log(&self, budget: &Budget) -> (Size, bool) {
        let (used, end) = (
            self.locations.borrow().used(),
            self.locations.borrow().end(),
        );
        let is_sampled = used > SAMPLED_RUNS * u64::from(CHUNK_IDS);
        let stride = if is_sampled { end / SAMPLED_RUNS } else { 0 };
        let (mut size, mut seen, mut next) = (Size::default(), 0, Some(0));
        while let Some(from) = next.filter(|from| *from < end) {
            let mut run = Vec::new();
            let after = self.locations.borrow().walk(from, |_, location| {
                run.push(location);
                run.len() < CHUNK_IDS as usize
            });
            assert!(after.is_none_or(|after| after > from), "the walk advances");
            next = after.map(|after| after.max(from + stride));
            let count = run.len();
            seen += count as u64;
            run.retain(|location| !location.is_deletion());
            size += self.log.borrow().size_of(&run);
            spend(budget, count).await;
        }
        (size.scaled(used, seen), is_sampled)
    }
}
