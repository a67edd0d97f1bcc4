//! Background maintenance of a core, one step in each turn.
//!
//! It frees old row versions that no snapshot reads (MVCC garbage collection), frees dropped tables
//! and indexes, evicts pages from the buffer pool, merges the runs of indexes, links the rows of vector indexes, and
//! builds prefix filters.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use nodedb_types::{CollectionId, CommitTs, Result};

use super::queue::Queue;
use super::state::State;
use crate::executor::Signal;
use crate::index::SharedIndex;
use crate::index::step::Stop;
use crate::pace::{Budget, UNITS_PER_TURN};
use crate::shard::table::Table;
use crate::store::buffer_pool::{Loan, PageMiss, SWEEP_UNITS};
use crate::store::prefix_filter::BUILD_UNITS;

/// What each of the pieces that are counted beforehand may take of a turn. They run before merging
/// and dismantling, which take what is left.
const STEP_UNITS: u32 = UNITS_PER_TURN / 4;
/// Units for releasing a version.
const TRIM_UNITS: u32 = 2;
/// Versions released per turn.
const TRIM_PER_TURN: usize = (STEP_UNITS / TRIM_UNITS) as usize;
/// Tables with little to do that are looked at per turn.
const TABLES_PER_TURN: usize = 8;
/// Rows of dropped tables, or pages of their keys, freed per turn.
const FREE_PER_TURN: usize = (STEP_UNITS / TRIM_UNITS) as usize;
/// Pages that the clock's hand passes per turn.
const SWEEP_PER_TURN: usize = (STEP_UNITS / SWEEP_UNITS) as usize;
const _: () = assert!(
    SWEEP_PER_TURN > 0
        && TRIM_UNITS * (TRIM_PER_TURN + FREE_PER_TURN) as u32
            + SWEEP_UNITS * SWEEP_PER_TURN as u32
            <= UNITS_PER_TURN * 3 / 4,
    "a turn that trims, frees and sweeps has something left for merging"
);

/// However small the memory is, the lists of changed rows may take this much. A change takes about 72 bytes.
const HISTORY_LIST_BYTES_MIN: usize = 32 << 20;

/// What an index that is behind gets beyond a turn that is used up. Else the queries that it slows would starve it.
const CATCH_UP_UNITS: u32 = UNITS_PER_TURN / 5;

/// The queues of tables and indexes that need background maintenance on a core.
#[derive(Default)]
pub struct Maintenance {
    /// Changed since their history was last found empty.
    aged: RefCell<VecDeque<Rc<Table>>>,
    /// Changed since their index methods last said that nothing is left to merge.
    unmerged: RefCell<VecDeque<Rc<Table>>>,
    dropped: RefCell<VecDeque<Rc<Table>>>,
    /// Of dropped indexes and tables.
    dropped_indexes: RefCell<VecDeque<SharedIndex>>,
    /// The memory of the lists of changed rows in `aged`.
    history_loan: RefCell<Option<Loan>>,
    /// Whether the old row versions take more than half of their limit.
    pub is_history_half_full: Cell<bool>,
    /// The snapshot below which the last round trimmed: nothing more can go until it moves.
    trimmed_to: Cell<CommitTs>,
    /// Tables that were looked at in turn without finding anything, and the snapshot below which.
    fruitless: Cell<(CommitTs, usize)>,
    /// Whether background maintenance has worked on an index that lagged behind its table, at any time since the core
    /// started. The WAL does not record that work, so the core then writes a checkpoint at shutdown to preserve it.
    pub has_caught_up: Cell<bool>,
    /// Signals that old row versions were freed, so segments of the row store may now be worth compacting.
    pub released: Signal,
    /// Signals that rows have changed in a table with columnar storage.
    pub columnar_changed: Signal,
    /// Signals that rows of a bulk load were applied to a table with columnar storage.
    pub loaded: Signal,
    /// Lets one task at a time move rows into or out of row groups.
    pub conversions: Queue,
    /// Lets one `VACUUM FULL` at a time rewrite tables.
    pub rewrites: Queue,
}

impl Maintenance {
    /// Queues a table for maintenance after changes to its rows were applied.
    pub fn changed(&self, table: &Rc<Table>) {
        if table.has_columns() {
            self.columnar_changed.notify();
        }
        if !table.is_aged.replace(true) {
            self.aged.borrow_mut().push_back(table.clone());
        }
        self.merge_later(table);
        self.trimmed_to.set(CommitTs::default());
        self.fruitless.take();
    }

    /// Queues a table whose indexes may have background work, such as merging.
    pub fn merge_later(&self, table: &Rc<Table>) {
        if !table.is_unmerged.replace(true) {
            self.unmerged.borrow_mut().push_back(table.clone());
        }
    }

    /// Queues a dropped table, whose rows are freed once no reader uses them.
    pub fn dropped(&self, table: Rc<Table>) {
        self.aged.borrow_mut().retain(|t| !Rc::ptr_eq(t, &table));
        self.unmerged
            .borrow_mut()
            .retain(|t| !Rc::ptr_eq(t, &table));
        self.dropped.borrow_mut().push_back(table);
    }

    /// Whether a dropped table or index has not been freed yet.
    pub fn has_dropped(&self) -> bool {
        !self.dropped.borrow().is_empty() || !self.dropped_indexes.borrow().is_empty()
    }

    /// Whether a dropped table or index without readers is being freed.
    pub fn is_freeing(&self) -> bool {
        self.dropped
            .borrow()
            .iter()
            .any(|own| Rc::strong_count(own) == 1)
            || self
                .dropped_indexes
                .borrow()
                .iter()
                .any(|own| Rc::strong_count(own) == 1)
    }

    /// Queues a dropped index, whose data is freed once no reader uses it.
    pub fn index_dropped(&self, method: SharedIndex) {
        self.dropped_indexes.borrow_mut().push_back(method);
    }
}

impl State {
    /// Runs one step of background maintenance. Returns true if more work is ready at once.
    pub fn maintenance_step(self: &Rc<State>) -> Result<bool> {
        let trimmed = self.trim_step();
        let freed = self.free_step();
        let dismantled = self.dismantle_step();
        let swept = self.sweep_step();
        let merged = self.merge_step()?;
        Ok(trimmed | freed | dismantled | swept | merged)
    }

    fn sweep_step(&self) -> bool {
        if !self.buffer_pool.needs_sweep() {
            return false;
        }
        self.buffer_pool.sweep(SWEEP_PER_TURN)
    }

    /// Small transactions leave a few versions in each of several tables. A turn for each table would cost more than
    /// releasing them.
    fn trim_step(&self) -> bool {
        let mut left = TRIM_PER_TURN;
        while self.trim_next_table(&mut left) {
            if left == 0 {
                return true;
            }
        }
        false
    }

    /// Releases up to `left` versions and subtracts them; true when more could be done at once.
    fn trim_next_table(&self, left: &mut usize) -> bool {
        let maintenance = &self.maintenance;
        let forced = self.forced_trim();
        if maintenance.aged.borrow().is_empty() {
            return false;
        }
        let oldest = self.snapshots.oldest();
        if oldest == maintenance.trimmed_to.get() && forced.is_none() {
            return false;
        }
        let (at, forced) = forced.map_or((0, None), |(at, floor)| (at, Some(floor)));
        let Some(table) = maintenance.aged.borrow_mut().remove(at) else {
            return false;
        };
        let trimmed = table.trim(oldest, forced, *left);
        *left = left.saturating_sub(trimmed.versions + TRIM_PER_TURN / TABLES_PER_TURN);
        self.budget.spend(TRIM_UNITS * trimmed.versions as u32);
        let fruitless = match (trimmed.versions, maintenance.fruitless.get()) {
            (0, (below, tables)) if below == oldest => tables + 1,
            (0, _) => 1,
            _ => 0,
        };
        maintenance.fruitless.set((oldest, fruitless));
        if trimmed.versions > 0 {
            maintenance.released.notify();
        }
        let mut aged = maintenance.aged.borrow_mut();
        let is_alone = aged.is_empty();
        if table.has_history() {
            aged.push_back(table);
        } else {
            table.is_aged.set(false);
        }
        if !trimmed.more && (is_alone || fruitless >= aged.len()) {
            maintenance.trimmed_to.set(oldest);
            return false;
        }
        !aged.is_empty()
    }

    /// Frees some of a table's row versions that no snapshot reads, without waiting for background maintenance. Called when
    /// no row id is free for a new row. Returns false if nothing could be freed.
    pub async fn release_some(&self, table: &Table) -> bool {
        let trimmed = table.trim(self.snapshots.oldest(), None, TRIM_PER_TURN);
        self.spend(TRIM_UNITS * trimmed.versions as u32).await;
        trimmed.versions > 0
    }

    /// When history takes too much room: the table with most of it, by its place among the aged,
    /// and up to where it loses some. Readers below that fail. The buffer pool shrinks by the lists of the history.
    fn forced_trim(&self) -> Option<(usize, CommitTs)> {
        let aged = self.maintenance.aged.borrow();
        let bytes = || aged.iter().map(|table| table.history_bytes());
        let listed = aged.iter().map(|table| table.history_list_bytes()).sum();
        let mut loan = self.maintenance.history_loan.borrow_mut();
        loan.get_or_insert_with(|| Loan::of(&self.buffer_pool.lent_bytes))
            .set(listed);
        let listed_max = (self.config.data_bytes_max / 2).max(HISTORY_LIST_BYTES_MIN);
        let (kept, kept_max) = (bytes().sum::<usize>(), self.config.history_bytes_max);
        (self.maintenance.is_history_half_full).set(kept > kept_max / 2 || listed > listed_max / 2);
        if listed <= listed_max && kept <= kept_max {
            return None;
        }
        let (at, _) = bytes().enumerate().max_by_key(|(_, bytes)| *bytes)?;
        Some((at, aged[at].history_end_of(TRIM_PER_TURN)?))
    }

    fn free_step(&self) -> bool {
        let Some(table) = take_unshared(&mut self.maintenance.dropped.borrow_mut()) else {
            return false;
        };
        let freed = table.free(FREE_PER_TURN);
        self.budget.spend(TRIM_UNITS * freed.versions as u32);
        self.maintenance.released.notify();
        if freed.more {
            self.maintenance.dropped.borrow_mut().push_back(table);
            return true;
        }
        // A checkpoint names no index of a dropped table, so these may go at any time.
        while let Some(method) = table.take_index() {
            self.maintenance.index_dropped(method);
        }
        !self.maintenance.dropped.borrow().is_empty()
    }

    fn dismantle_step(&self) -> bool {
        let Some(method) = take_unshared(&mut self.maintenance.dropped_indexes.borrow_mut()) else {
            return false;
        };
        if method.borrow_mut().dismantle(&self.budget).is_err() {
            self.maintenance
                .dropped_indexes
                .borrow_mut()
                .push_back(method);
            return true;
        }
        !self.maintenance.dropped_indexes.borrow().is_empty()
    }

    /// Merging goes on when the page is there. If it cannot be read, the next change of the table tries again.
    fn merge_after(self: &Rc<State>, miss: PageMiss, table: &Rc<Table>) {
        let (state, table, fetch) = (self.clone(), table.clone(), miss.fetch());
        self.spawner.spawn(async move {
            if fetch.await.is_ok() && !table.is_dropped() {
                state.maintenance.merge_later(&table);
            }
        });
    }

    /// Queues a table that was just read, if its searches have asked for a prefix filter.
    pub fn build_filters_later(&self, collection: CollectionId) {
        if self.buffer_pool.wants_filters.take() {
            for table in self.tables(collection, None).iter().flatten() {
                self.maintenance.merge_later(table);
            }
        }
    }

    /// Works on the prefix filters of a table's key index. Returns true if more work is ready at once.
    fn build_key_filters(self: &Rc<State>, table: &Rc<Table>) -> bool {
        loop {
            match table.build_key_filter() {
                Ok(true) if self.budget.spend(BUILD_UNITS) => {}
                Ok(more) => return more,
                Err(miss) => {
                    self.merge_after(miss, table);
                    return false;
                }
            }
        }
    }

    fn merge_step(self: &Rc<State>) -> Result<bool> {
        if self.maintenance.unmerged.borrow().is_empty() {
            return Ok(false);
        }
        // Merges make pages, which only a checkpoint lets leave memory.
        if self.recovered.get() && self.has_too_much_unwritten() {
            self.want_checkpoint();
            return Ok(false);
        }
        // Tables without indexes are only measured.
        for _ in 1..TABLES_PER_TURN {
            let is_plain =
                |table: &mut Rc<Table>| !table.is_indexed() && !self.build_key_filters(table);
            let Some(table) = self
                .maintenance
                .unmerged
                .borrow_mut()
                .pop_front_if(is_plain)
            else {
                break;
            };
            self.measure(&table);
            table.is_unmerged.set(false);
        }
        let Some(table) = self.maintenance.unmerged.borrow_mut().pop_front() else {
            return Ok(false);
        };
        // A replay has the core to itself.
        let (mut more, mut has_share) = (false, self.recovered.get());
        // Catching up may take minutes, and must not hold up the merges of the other indexes.
        let mut indexes = table.indexes();
        // Until its build has added all rows, such an index would do work in vain.
        indexes.retain(|index| {
            index.built.get() == u32::MAX || !index.method.borrow().catches_up_last()
        });
        indexes.sort_by_key(|index| index.method.borrow().is_behind());
        for index in indexes {
            let is_behind = index.method.borrow().is_behind();
            self.maintenance
                .has_caught_up
                .update(|has| has || is_behind);
            let least;
            let budget = if !self.budget.is_spent() {
                &*self.budget
            } else if is_behind && std::mem::take(&mut has_share) {
                least = Budget::new(CATCH_UP_UNITS);
                &least
            } else {
                more = true;
                continue;
            };
            match index.method.borrow_mut().work(budget) {
                Ok(()) => {}
                Err(Stop::Spent) => more = true,
                Err(Stop::PageMiss(miss)) => self.merge_after(miss, &table),
                Err(Stop::Failed(failure)) => return Err(failure),
            }
        }
        more |= self.build_key_filters(&table);
        self.report_invalid(&table);
        if more {
            self.maintenance.unmerged.borrow_mut().push_back(table);
        } else {
            table.is_unmerged.set(false);
            self.measure(&table);
        }
        Ok(more || !self.maintenance.unmerged.borrow().is_empty())
    }
}

/// Takes out the first that nobody else holds: queries, builds and work that is not applied yet may
/// hold those before it.
fn take_unshared<T: ?Sized>(queue: &mut VecDeque<Rc<T>>) -> Option<Rc<T>> {
    let at = queue.iter().position(|one| Rc::strong_count(one) == 1)?;
    queue.remove(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_that_is_held_does_not_stand_in_the_way() {
        let mut queue: VecDeque<Rc<u8>> = (0..3).map(Rc::new).collect();
        let holders = [queue[0].clone(), queue[2].clone()];
        assert_eq!(take_unshared(&mut queue).as_deref(), Some(&1));
        assert_eq!(take_unshared(&mut queue), None);
        drop(holders);
        assert_eq!(take_unshared(&mut queue).as_deref(), Some(&0));
        assert_eq!(take_unshared(&mut queue).as_deref(), Some(&2));
        assert_eq!(take_unshared(&mut queue), None);
    }
}
