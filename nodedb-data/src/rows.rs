//! The interface by which a query reads one collection on one shard.
//!
//! The shard changes between turns, so nothing is borrowed beyond a call. There are two views.
//! Indexes, `alive` and the key order show the *applied* state. `poll_read` shows the version that
//! is *visible* at the statement's snapshot. [`Rows::changed_since`] names the rows for which they
//! may differ.

mod changes;

pub use changes::{Changes, Mark};

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Poll, ready};

use nodedb_bridge::expression::Bounds;
use nodedb_bridge::plan::Direction;
use nodedb_types::{Collection, CommitTs, Failure, IndexId, Result, ShardId, Surrogate};

use super::row_set::RowSet;
use crate::index::SharedIndex;
use crate::pace::{ROW_SCANNED, Turn};
use crate::row_set::BlockSet;
use crate::store::buffer_pool::PendingRead;
use crate::store::columns::scan::{ColumnBatch, ScanColumn};
use crate::store::row_log::RowLog;

/// One version of a row, lent for the length of a call.
#[derive(Clone, Copy, Debug)]
pub struct Version<'a> {
    /// Encoded by `nodedb_types::row`.
    pub row: &'a [u8],
    /// Canonical key bytes; of a hidden key its eight bytes.
    pub key: &'a [u8],
    pub surrogate: Surrogate,
    /// When this version was committed.
    pub version: CommitTs,
    /// When the row's first version was committed.
    pub birth: CommitTs,
}

/// A position in the key order, which stays good while rows come and go.
#[derive(Clone, Debug)]
pub struct KeyCursor {
    pub direction: Direction,
    /// The last key that was given.
    pub after: Option<Box<[u8]>>,
    /// What the next entries wait for.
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

/// One collection on one shard. Owned by a core's thread; a query holds it as `Rc<dyn Rows>`.
pub trait Rows {
    fn shard(&self) -> ShardId;

    fn collection(&self) -> Arc<Collection>;

    /// Where the out-of-line values of its rows are.
    fn row_log(&self) -> Option<&RefCell<RowLog>> {
        None
    }

    /// The index, if this shard has it. A reader may keep it beyond a drop: rows that change
    /// after that are in [`Rows::changed_since`].
    fn index(&self, index: IndexId) -> Option<SharedIndex>;

    /// Rows of the latest applied state.
    fn rows_alive(&self) -> u64;

    /// Rows of a block alive in the latest applied state.
    fn alive(&self, block: u16) -> BlockSet;

    /// The first block at or above `from` with rows alive.
    fn next_alive_block(&self, from: u16) -> Option<u16>;

    /// U of a block: rows with a version, or an end, committed above `snapshot`. A row is in it
    /// before the first of its structures is touched. Fails with 72000 when not all of them are
    /// known any more, as the next two do.
    fn changed_since(&self, snapshot: CommitTs, block: u16) -> Result<BlockSet>;

    /// The first block at or above `from` in which [`Rows::changed_since`] is not empty.
    fn next_changed_block(&self, snapshot: CommitTs, from: u16) -> Result<Option<u16>>;

    /// What is applied from now on is in `changed_after(mark, ..)`.
    fn mark(&self) -> Mark;

    /// Rows that changed at or after `mark`, which a reader at `snapshot` took.
    fn changed_after(&self, mark: Mark, snapshot: CommitTs) -> Result<RowSet>;

    /// Shows `see` the version of a row that is visible at `snapshot`; false when there is none.
    /// Charging [`crate::pace::ROW_READ`] is the caller's business, as it knows what it does with
    /// the row; the shard charges what it does beyond, such as walking old versions. Fails with
    /// 72000 when the history that far back is gone. `see` is called at the most once, in the call
    /// that returns `Ready`. `reading` is the row's own, new at the first call and the same at
    /// those that follow `Pending`.
    fn poll_read(
        &self,
        surrogate: Surrogate,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<()>,
    ) -> Poll<Result<bool>>;

    /// The same for the applied version, which is in the indexes.
    fn poll_applied(
        &self,
        surrogate: Surrogate,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<()>,
    ) -> Poll<Result<bool>> {
        self.poll_read(surrogate, CommitTs(u64::MAX), reading, turn, see)
    }

    /// [`Rows::poll_read`] of one row after another, from `ids[*done]` on; `done` counts them. `see` says
    /// whether it wants the next one. Each row is visible at the snapshot, else this fails with XX000.
    /// Here the units are spent by the shard.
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

    /// The wanted columns of the first of these rows, where they are stored column by
    /// column. `None`: none of these rows is. The ids ascend, and each row is visible at the snapshot. The
    /// units are spent by the shard.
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

    /// How many of the first of these rows are known to have values outside of the bounds, without a look at
    /// them. Otherwise as [`Rows::poll_columns`].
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

    /// The row that has a key in the applied state. `reading` is as in [`Rows::poll_read`].
    fn poll_find(
        &self,
        key: &[u8],
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<Surrogate>>>;

    /// Appends the next at most `max` entries of the applied key index in the cursor's direction
    /// to `entries`, and moves the cursor behind them; none at the end.
    fn poll_keys(
        &self,
        cursor: &mut KeyCursor,
        max: usize,
        entries: &mut Vec<(Box<[u8]>, Surrogate)>,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>>;
}

/// One row of [`Rows::poll_each`].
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
    Poll::Ready(match ready!(read)? {
        true => Ok(goes_on),
        false => Err(Failure::internal(format!("row {id} is no longer visible"))),
    })
}
