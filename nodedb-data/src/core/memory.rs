//! Keeps a core within its share of memory.
//!
//! **Fixed memory** cannot be evicted: locations, sets of rows, and the directories and tails of
//! indexes. It is measured after the maintenance of a changed table and at checkpoints. Beyond its
//! limit, a write that would add to it fails with 53200 before it is logged. Reads and deletions
//! continue. Every role may create temporary tables, so these get at most half of the limit.
//! Each role has a fair share of the limit and of that half (B2).
//!
//! The **buffer pool** gets two thirds of the rest. A page can be evicted once it is written.
//! Checkpoints write dirty pages in the background, but begin only between commits. When they fall
//! behind, the task that applies rows or builds an index writes the pages itself.

use std::cell::{Cell, RefCell};

use nodedb_bridge::budget::share::{Claimant, Holdings, allowance};
use nodedb_bridge::event::EventOp;
use nodedb_types::limits::{BUFFER_POOL_BYTES_MIN, SUPERUSER_SHARE};
use nodedb_types::{Failure, Result, SqlState};

use super::commit::Part;
use super::state::State;
use super::transaction::Transaction;
use crate::shard::effect::RowEffect;
use crate::shard::measured::Measured;
use crate::shard::table::Table;
use crate::store::buffer_pool::{Loan, PageKind};

/// Fixed memory of a row in one index, bytes, roughly.
const ENTRY_BYTES: usize = 4;
/// What a row of a transaction takes at the peak of its commit, beside its contents: its write intent, its entries in the
/// lists of the commit and in the history, and the allocator's overhead. Measured with rows of 60 bytes.
pub const COMMIT_ROW_BYTES: usize = 704;
/// Fewer bytes of pages are not worth holding up a writer.
const WRITE_OUT_BYTES_MIN: usize = 256 << 10;

/// The memory of a transaction's rows on this core.
#[derive(Default)]
pub struct TransactionMemory {
    /// The bytes that its account is charged.
    pub charged: Cell<usize>,
    /// What the buffer pool has given up for the rest.
    loan: RefCell<Option<Loan>>,
}

#[derive(Default)]
pub struct FixedMemory {
    /// Bytes of all tables' indexes and sets of rows.
    tables: Cell<usize>,
    /// The bytes that count for each role, with the locations of its rows.
    held: RefCell<Holdings>,
    /// The part of `held` that temporary tables take.
    temporary: RefCell<Holdings>,
    /// Bytes of pages that the last try could not write: the disk was full, or they are of dropped
    /// tables.
    unwritable: Cell<usize>,
}

impl FixedMemory {
    /// Adds the charges of a table to the sums of the roles, or removes them.
    fn count(&self, table: &Measured, change: fn(&mut Holdings, Claimant, usize)) {
        for &(claimant, bytes) in table.charges() {
            change(&mut self.held.borrow_mut(), claimant, bytes);
            if table.is_temporary {
                change(&mut self.temporary.borrow_mut(), claimant, bytes);
            }
        }
    }

    fn measure(&self, table: &Table) {
        let (bytes, charged) = if table.is_dropped() {
            (0, 0)
        } else {
            let bytes = table.fixed_bytes();
            (bytes, bytes + table.location_bytes())
        };
        let mut measured = table.measured.borrow_mut();
        self.tables.set(self.tables.get() - measured.bytes + bytes);
        measured.bytes = bytes;
        if charged != measured.charged_bytes() {
            self.count(&measured, Holdings::remove_units);
            measured.is_temporary = table.collection().name.is_temporary();
            measured.charge(charged);
            self.count(&measured, Holdings::add_units);
        }
    }
}

/// Whether `writer` may take `more` bytes of `capacity`, of which `total` are in use.
///
/// Memory is measured after a write, so a role can exceed its share. That must not stop the other roles, and never takes
/// the part of the superusers.
fn has_room(held: &Holdings, writer: Claimant, capacity: usize, total: usize, more: usize) -> bool {
    let own = held.of(writer);
    let fits = |used| allowance(writer, capacity, used, own) > more;
    let excess = || {
        let largest = held.largest().filter(|other| *other != writer);
        largest.map_or(0, |other| {
            held.of(other)
                .saturating_sub(allowance(other, capacity, 0, 0))
        })
    };
    fits(total)
        || fits(total.saturating_sub(excess()))
        || writer == Claimant::Superuser && own + more < capacity / SUPERUSER_SHARE
}

impl Transaction {
    /// Returns whose share of fixed memory the transaction's rows use.
    pub fn claimant(&self) -> Claimant {
        (self.account.as_ref()).map_or(Claimant::Superuser, |own| own.claimant())
    }

    /// Returns `bytes` of what [`State::lend_to`] has lent.
    pub fn repay(&self, bytes: usize) {
        if let Some(loan) = &mut *self.memory.loan.borrow_mut() {
            loan.set(loan.bytes().saturating_sub(bytes));
        }
    }
}

impl State {
    /// Updates the core's count of the memory that this table holds outside the buffer pool, such as in its indexes. Then
    /// resizes the buffer pool to fit into the memory that remains.
    pub fn measure(&self, table: &Table) {
        self.fixed_memory.measure(table);
        let config = &self.config;
        // Pages of many sizes come and go, so the allocator needs room beside them.
        let left = config.data_bytes_max.saturating_sub(self.fixed_bytes()) / 3 * 2;
        let least = BUFFER_POOL_BYTES_MIN.min(config.buffer_pool_bytes_max);
        self.buffer_pool
            .set_limit(left.clamp(least, config.buffer_pool_bytes_max));
    }

    /// Makes room in the buffer pool for `bytes` more that a transaction uses and its account does not know of.
    pub fn lend_to(&self, transaction: &Transaction, bytes: usize) {
        let mut loan = transaction.memory.loan.borrow_mut();
        let loan = loan.get_or_insert_with(|| Loan::of(&self.buffer_pool.lent_bytes));
        loan.set(loan.bytes() + bytes);
        if self.buffer_pool.wants_checkpoint() {
            self.want_checkpoint();
        }
    }

    /// Whether the buffer pool has so many dirty pages that they must be written to disk before more pages are changed.
    pub fn has_too_much_unwritten(&self) -> bool {
        let (dirty, unwritable) = (self.buffer_pool.dirty(), &self.fixed_memory.unwritable);
        unwritable.set(unwritable.get().min(dirty));
        let quarter = (self.buffer_pool.capacity() / 4).max(WRITE_OUT_BYTES_MIN);
        dirty > 3 * quarter && dirty - unwritable.get() > quarter
    }

    /// Writes the dirty pages of all shards to disk. Returns false if the disk is full; the pages then stay in memory. Any
    /// other write error makes the node read-only (W1).
    pub async fn write_out(&self) -> bool {
        let mut has_space = true;
        let dir = self.checkpoint.store_dir.borrow().clone();
        for shard in self.shards.values() {
            if self.read_only.why().is_some() || !self.buffer_pool.wants_checkpoint() {
                break;
            }
            let written = shard.write_out(&self.io, &dir, &self.budget).await;
            match written {
                Err(failure) if failure.code() == SqlState::IoError => self.set_read_only(&failure),
                Err(failure) if failure.code() == SqlState::DiskFull => has_space = false,
                _ => {}
            }
        }
        self.note_written();
        // Only a checkpoint frees the blocks that the last one gave to these pages.
        if self.recovered.get() {
            self.want_checkpoint();
        }
        has_space
    }

    /// Call this after trying to write all dirty pages to disk. Pages that are still dirty could not be written, for
    /// example because the disk is full. Their size is remembered, so that they do not trigger another attempt at once.
    pub fn note_written(&self) {
        self.fixed_memory.unwritable.set(self.buffer_pool.dirty());
    }

    fn fixed_bytes(&self) -> usize {
        self.fixed_memory.tables.get() + self.buffer_pool.held(PageKind::Locations)
    }

    /// Fails with 53200 when `writer` has no memory for another `more` bytes.
    fn check_fixed_memory(&self, more: usize, writer: Claimant) -> Result<()> {
        let (fixed, most) = (&self.fixed_memory, self.config.fixed_bytes_max);
        // Memory is measured after a write, so temporary tables can exceed their half. That must not stop other tables.
        let excess = fixed.temporary.borrow().total().saturating_sub(most / 2);
        let total = self.fixed_bytes().saturating_sub(excess);
        if has_room(&fixed.held.borrow(), writer, most, total, more) {
            return Ok(());
        }
        Err(Failure::new(
            SqlState::OutOfMemory,
            "not enough memory to store more rows",
        )
        .with_hint("Delete rows, drop an index, or start the server with more --memory."))
    }

    /// Fails with 53200 if there is not enough memory for the index entries of these rows. It does not yield, so use it
    /// only for a small number of rows.
    pub fn check_memory(&self, parts: &[Part], writer: Claimant) -> Result<()> {
        let (mut more, writer) = (Growth::default(), writer.group());
        for part in parts {
            more.add(&part.table, &part.effects, writer);
        }
        self.check_growth(&more, writer)
    }

    /// Fails with 53200 if the index entries for the row changes in `parts` would not fit in memory. It yields regularly,
    /// so it suits any number of rows. `more` is the memory that earlier, not yet applied rows will need. This call adds
    /// the needs of `parts` to it, and checks the total.
    pub async fn check_memory_in_turns(
        &self,
        parts: &[Part],
        more: &mut Growth,
        writer: Claimant,
    ) -> Result<()> {
        let writer = writer.group();
        for part in parts {
            for effects in part.effects.chunks(EFFECTS_PER_STEP) {
                more.add(&part.table, effects, writer);
                self.spend(effects.len() as u32).await;
            }
            for rows in &part.loaded {
                more.add_new(&part.table, rows.count(), writer);
                self.spend(1).await;
            }
        }
        self.check_growth(more, writer)
    }

    /// Fails with 53200 when `builder` has no memory to go on building an index of this table.
    pub fn check_build(&self, table: &Table, builder: Claimant) -> Result<()> {
        if table.collection().name.is_temporary() {
            self.check_temporary(0, builder)?;
        }
        self.check_fixed_memory(0, builder)
    }

    fn check_temporary(&self, more: usize, writer: Claimant) -> Result<()> {
        let held = self.fixed_memory.temporary.borrow();
        if has_room(
            &held,
            writer,
            self.config.fixed_bytes_max / 2,
            held.total(),
            more,
        ) {
            return Ok(());
        }
        let message = "not enough memory for the rows of temporary tables";
        Err(Failure::new(SqlState::OutOfMemory, message)
            .with_hint("Drop temporary tables, or start the server with more --memory."))
    }

    fn check_growth(&self, more: &Growth, writer: Claimant) -> Result<()> {
        if more.has_temporary_rows {
            self.check_temporary(more.bytes, writer)?;
        }
        if more.has_rows {
            self.check_fixed_memory(more.bytes, writer)
        } else {
            Ok(())
        }
    }
}

/// Rows that are looked at without a pause.
const EFFECTS_PER_STEP: usize = 64;

/// An estimate of how much more memory the indexes and row id bitmaps will take once pending writes are applied. It is
/// used to refuse writes that would exceed the core's memory limit.
#[derive(Clone, Copy, Default)]
pub struct Growth {
    has_rows: bool,
    has_temporary_rows: bool,
    bytes: usize,
}

impl Growth {
    fn add(&mut self, table: &Table, effects: &[RowEffect], writer: Claimant) {
        if table.id.is_system() {
            return;
        }
        let count = |op| effects.iter().filter(|effect| effect.op == op).count();
        if table.is_indexed() && count(EventOp::Update) > 0 {
            self.note_rows(table, writer);
        }
        self.add_new(table, count(EventOp::Insert), writer);
    }

    fn note_rows(&mut self, table: &Table, writer: Claimant) {
        table.measured.borrow_mut().writer = Some(writer);
        self.has_rows = true;
        self.has_temporary_rows |= table.collection().name.is_temporary();
    }

    fn add_new(&mut self, table: &Table, rows: usize, writer: Claimant) {
        if rows > 0 && !table.id.is_system() {
            self.note_rows(table, writer);
            self.bytes += rows * table.indexes().len() * ENTRY_BYTES;
        }
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::RoleId;

    use super::*;

    #[test]
    fn a_role_beyond_its_share_stops_only_itself() {
        let [first, second] = [100, 101].map(|id| Claimant::Role(RoleId(id)));
        let rooms = |held: &Holdings| {
            [first, second, Claimant::Superuser]
                .map(|own| has_room(held, own, 1600, held.total(), 10))
        };
        let mut held = Holdings::default();
        held.add_units(first, 1100);
        assert_eq!(rooms(&held), [true; 3]);
        for more in [100, 1000] {
            held.add_units(first, more);
            assert_eq!(rooms(&held), [false, true, true]);
        }
        held.add_units(second, 1000);
        assert_eq!(rooms(&held), [false, false, true]);
        held.add_units(Claimant::Superuser, 100);
        assert_eq!(rooms(&held), [false; 3]);
    }
}
