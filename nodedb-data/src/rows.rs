//! The interface by which a query reads one collection on one shard.
//!
//! The shard changes between turns, so nothing is borrowed beyond a call. There are two views.
//! Indexes, `alive` and the key order show the *applied* state. `poll_read` shows the version that
//! is *visible* at the statement's snapshot. [`Rows::changed_since`] names the rows for which they
//! may differ.

mod changes;
mod own_index;

pub use changes::{Changes, Mark};
pub use own_index::OwnIndex;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};

use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::expression::Bounds;
use nodedb_bridge::plan::Direction;
use nodedb_types::{Collection, CommitTs, Failure, IndexId, Result, ShardId, Surrogate};

use super::row_set::RowSet;
use crate::index::SharedIndex;
use crate::pace::{ROW_SCANNED, Turn};
use crate::row_set::BlockSet;
use crate::store::buffer_pool::PendingRead;
use crate::store::columns::scan::{ColumnBatch, ScanColumn, Zone};
use crate::store::key_index::{RangeCursor, RangeStep};
use crate::store::row_log::RowLog;

/// The number of rows to pass to [`Rows::prefetch`] at a time.
pub const PREFETCHED_ROWS: usize = 16;

/// One MVCC version of a row, borrowed for the duration of a call.
#[derive(Clone, Copy, Debug)]
pub struct Version<'a> {
    /// The row's values, in the encoding of `nodedb_types::row`.
    pub row: &'a [u8],
    /// The row's primary key, in its canonical byte encoding. A hidden key (generated for a table without a primary key)
    /// has eight bytes.
    pub key: &'a [u8],
    pub surrogate: Surrogate,
    /// When this version was committed.
    pub version: CommitTs,
    /// The commit timestamp of the insert that created the row. Updates do not change it.
    pub birth: CommitTs,
}

/// A position in a table's key order. It stays valid while rows are inserted and deleted.
#[derive(Clone, Debug)]
pub struct KeyCursor {
    pub direction: Direction,
    /// The last key that the cursor returned.
    pub after: Option<Box<[u8]>>,
    /// The disk read that must finish before the cursor can return more keys.
    pub reading: PendingRead,
}

impl KeyCursor {
    pub fn new(direction: Direction) -> KeyCursor {
        KeyCursor {
            direction,
            after: None,
            reading: PendingRead::default(),
        }
    }
}

/// Read access to one table on one shard. It is owned by a core's thread, and a query holds it as `Rc<dyn Rows>`.
pub trait Rows {
    fn shard(&self) -> ShardId;

    fn collection(&self) -> Arc<Collection>;

    /// Returns the table's row log, if it has one. Readers use it to fetch out-of-line values, which are too large to be
    /// stored in their rows.
    fn row_log(&self) -> Option<&RefCell<RowLog>> {
        None
    }

    /// Returns the index with this id, if this shard has it. A running query may keep using it after `DROP INDEX`, when it
    /// is no longer updated. That is safe, because the query rechecks all rows that changed after its snapshot.
    fn index(&self, index: IndexId) -> Option<SharedIndex>;

    /// The number of rows in this shard of the table, as of the latest applied commit. Deleted rows do not count.
    fn rows_alive(&self) -> u64;

    /// Returns the rows that exist as of the latest applied commit, within one block of 65,536 row ids.
    fn alive(&self, block: u16) -> BlockSet;

    /// Starts to load rows into the CPU cache, so that their cache misses overlap. It does nothing for rows that are adjacent.
    fn prefetch(&self, _ids: &[u32]) {}

    /// Returns the number of the page that holds a row, if that page must be read from disk first.
    fn page_on_disk(&self, _id: u32) -> Option<u32> {
        None
    }

    /// Returns those of a block's `rows` that are in [`Rows::alive`].
    fn alive_among(&self, block: u16, mut rows: BlockSet) -> BlockSet {
        rows.intersect(&self.alive(block));
        rows
    }

    /// Returns the number of the first block of 65,536 row ids in which the table has rows. The search starts at block
    /// `from`.
    fn next_alive_block(&self, from: u16) -> Option<u16>;

    /// Returns the rows that were written or deleted after `snapshot`, within one block of 65,536 row ids. A query cannot
    /// trust the indexes for these rows (the code calls them U). A row joins the set before its versions or index entries
    /// change.
    ///
    /// Fails with 72000 if the snapshot is too old, as do [`Rows::next_changed_block`] and [`Rows::changed_after`].
    fn changed_since(&self, snapshot: CommitTs, block: u16) -> Result<BlockSet>;

    /// Returns the number of the first block of 65,536 row ids that has a row written or deleted after `snapshot`. The
    /// search starts at block `from`. [`Rows::changed_since`] returns the rows themselves.
    fn next_changed_block(&self, snapshot: CommitTs, from: u16) -> Result<Option<u16>>;

    /// The number of rows that the reader's own transaction has written here. They are among [`Rows::changed_since`].
    fn own_rows(&self) -> u64 {
        0
    }

    /// Returns an index over the rows that the reader's own transaction has written, after bringing it up to date. It has
    /// the order of the ordered index `method`, or else of the primary key. A new index is charged to `account`.
    /// Returns `None` if there are no such rows, or if their set has changed since the read began.
    fn poll_own_index(
        &self,
        method: Option<&SharedIndex>,
        account: &Arc<MemoryAccount>,
        turn: &Turn<'_>,
    ) -> Poll<Option<Rc<RefCell<OwnIndex>>>> {
        let _ = (method, account, turn);
        Poll::Ready(None)
    }

    /// Returns the current position in the table's sequence of changes. [`Rows::changed_after`] with this mark returns the
    /// rows that change from now on.
    fn mark(&self) -> Mark;

    /// Returns the rows that have changed since `mark` was taken with `Rows::mark`. Fails with 72000 if the query's
    /// `snapshot` is too old, because some changes may then have been forgotten.
    fn changed_after(&self, mark: Mark, snapshot: CommitTs) -> Result<RowSet>;

    /// Calls `see` with the version of a row that is visible at `snapshot`. Returns false if no version is visible. Fails
    /// with 72000 if the snapshot is so old that its row versions have been released.
    ///
    /// `see` is called at most once, in the call that returns `Ready`. Pass a new `reading` for each row, and pass the same
    /// one again after `Pending`.
    ///
    /// The caller must charge [`crate::pace::ROW_READ`] to the work budget. The shard charges any extra work, such as
    /// following old versions.
    fn poll_read(
        &self,
        surrogate: Surrogate,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<()>,
    ) -> Poll<Result<bool>>;

    /// Calls `see` with the latest applied version of a row, which is the version that the indexes hold. Otherwise it works
    /// like [`Rows::poll_read`].
    fn poll_applied(
        &self,
        surrogate: Surrogate,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<()>,
    ) -> Poll<Result<bool>> {
        self.poll_read(surrogate, CommitTs(u64::MAX), reading, turn, see)
    }

    /// Calls `see` with each row in `ids` as of `snapshot`, until `see` returns false. `done` counts the finished rows, so
    /// that a call after `Pending` resumes there. Fails with XX000 if a row is not visible at `snapshot`.
    ///
    /// Unlike [`Rows::poll_read`], it charges the turn's work budget itself.
    fn poll_each(
        &self,
        ids: &[u32],
        done: &mut usize,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<bool>,
    ) -> Poll<Result<()>> {
        while *done < ids.len() {
            let goes_on = ready!(poll_next(self, ids[*done], snapshot, reading, turn, see))?;
            *done += 1;
            if !goes_on {
                break;
            }
            if !turn.spend(ROW_SCANNED) {
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads the `wanted` columns of the rows `ids` from columnar storage. One call may cover only a prefix of `ids`.
    ///
    /// Returns `None` if none of the rows is in columnar storage. The ids must ascend, and each row must be visible at
    /// `snapshot`. This method charges the work budget itself.
    fn poll_columns(
        &self,
        ids: &[u32],
        wanted: &mut [ScanColumn],
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<ColumnBatch>>> {
        let _ = (ids, wanted, snapshot, reading, turn);
        Poll::Ready(Ok(None))
    }

    /// Returns how many rows at the start of `ids` a scan can skip, because zone maps show that their values are outside
    /// `bounds`. The ids must ascend, and each row must be visible at `snapshot`. This method charges the work budget.
    fn poll_pruned(
        &self,
        ids: &[u32],
        bounds: &[Bounds],
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<usize>> {
        let _ = (ids, bounds, snapshot, reading, turn);
        Poll::Ready(Ok(0))
    }

    /// Divides a prefix of `ids`, at least one row, into zones by the zone maps of a column of integers, dates or
    /// timestamps. The ids must ascend, and each row must be visible at `snapshot`. This method charges the work budget.
    fn poll_zones(
        &self,
        ids: &[u32],
        column: usize,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<Zone>>> {
        let _ = (column, snapshot, reading, turn);
        Poll::Ready(Ok(vec![Zone::unknown(ids.len())]))
    }

    /// Returns the id of the row with this primary key, as of the latest applied commit. `reading` tracks the disk read:
    /// pass a new one for each key, and the same one again after `Pending`.
    fn poll_find(
        &self,
        key: &[u8],
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<Surrogate>>>;

    /// Takes one step of a pass over ranges of the primary key, as of the latest applied commit. Rows may have been shown
    /// before `Pending`. The table must have a declared key. The caller must charge the work budget.
    fn poll_ranges(
        &self,
        cursor: &mut RangeCursor,
        step: &mut RangeStep<'_>,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>>;

    /// Appends the next primary keys and their row ids to `entries`, and advances `cursor`.
    ///
    /// Reads up to `max` keys from the table's latest applied state. Appends nothing at the end of the index.
    fn poll_keys(
        &self,
        cursor: &mut KeyCursor,
        max: usize,
        entries: &mut Vec<(Box<[u8]>, Surrogate)>,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>>;
}

/// Reads one row for [`Rows::poll_each`]. Returns whether `see` wants the next row.
pub(crate) fn poll_next<R: Rows + ?Sized>(
    rows: &R,
    id: u32,
    snapshot: CommitTs,
    reading: &mut PendingRead,
    turn: &Turn<'_>,
    see: &mut dyn FnMut(Version<'_>) -> Result<bool>,
) -> Poll<Result<bool>> {
    let Some(surrogate) = Surrogate::new(id) else {
        return Poll::Ready(Err(Failure::internal("0 names no row")));
    };
    let mut goes_on = true;
    let mut show = |version: Version<'_>| {
        goes_on = see(version)?;
        Ok(())
    };
    let read = rows.poll_read(surrogate, snapshot, reading, turn, &mut show);
    Poll::Ready(if ready!(read)? {
        Ok(goes_on)
    } else {
        Err(Failure::internal(format!("row {id} is no longer visible")))
    })
}
