//! Stores the longest values of large rows out of line, and frees them (decision 0040).
//!
//! A row above [`ROW_BYTES_MAX`] is split as soon as it reaches its core. The values go into pages of the row log, one
//! piece in each turn, and belong to the transaction until its commit is applied. From then on the row is its stub: in
//! write intents, effects and versions. So a transaction may write more large values than fit in memory.

use std::cmp::Reverse;
use std::rc::Rc;

use nodedb_bridge::expression::Rewrite;
use nodedb_bridge::plan::{LoadRow, RowList, at_line};
use nodedb_bridge::request::Statement;
use nodedb_types::history::room_to_end;
use nodedb_types::limits::{ROW_BYTES_MAX, VERSION_END_BYTES};
use nodedb_types::row::{RowView, stub};
use nodedb_types::{Failure, Result, ShardId, SqlState};

use super::reply::Reply;
use super::state::State;
use super::transaction::Transaction;
use crate::large::{LargeBytes, PIECE_UNITS};
use crate::offload::{Rewriter, Task};
use crate::shard::apply::units_of;
use crate::shard::table::Table;
use crate::store::row_log::pieces::{PIECE_BYTES, Reservation};
use crate::wal::WalError;

/// Units for freeing a piece.
const FREE_UNITS: u32 = 50;
/// Values up to this length move out of line last.
const KEPT_BYTES: usize = 8 << 10;

/// The columns of a row that may move out of line: long ones without an index first, the longest first. With
/// `keeps_indexed`, short ones without an index also come before those with an index.
fn candidates(table: &Table, row: &RowView<'_>, keeps_indexed: bool) -> Result<Vec<usize>> {
    let (indexes, mut all) = (table.indexes(), Vec::new());
    for (at, column) in table.collection().columns.iter().enumerate() {
        if column.data_type.can_be_out_of_line()
            && let Some(value) = row.column_bytes(at)?
        {
            let is_indexed = indexes
                .iter()
                .any(|index| index.definition.columns.contains(&at));
            // Short values stay in the row as long as possible, so that they can be indexed later.
            all.push((
                keeps_indexed && is_indexed,
                value.len() <= KEPT_BYTES,
                is_indexed,
                Reverse(value.len()),
                at,
            ));
        }
    }
    all.sort_unstable();
    Ok(all.into_iter().map(|(.., at)| at).collect())
}

impl State {
    pub(super) fn task<'a>(&'a self, statement: &'a Statement, reply: &'a Reply) -> Task<'a> {
        Task {
            host: self,
            statement,
            requester: reply,
        }
    }

    /// Stores the longest values of a large row out of line, on behalf of a transaction. Returns the stub, which is the row
    /// without those values. Fails with 54000 if the values exceed a limit of the row or of an index, and with 53100 on a
    /// full disk.
    pub(super) async fn store_large(
        &self,
        task: Task<'_>,
        transaction: &Transaction,
        table: &Table,
        row: &[u8],
    ) -> Result<Vec<u8>> {
        let room = room_to_end(&table.collection(), row)?;
        let split = |keeps_indexed| {
            let candidates = candidates(table, &RowView::new(row)?, keeps_indexed)?;
            let (stub, values) = stub::split(row, &candidates, room)?;
            transaction.check_row(table, &stub).map(|()| (stub, values))
        };
        // A value that its index refuses out of line may stay if short ones move, such as defaults of added columns.
        let (stub, values) = split(false).or_else(|failure| split(true).map_err(|_| failure))?;
        let mut left: usize = values.iter().map(|value| value.len()).sum();
        let reservation = table.log.borrow_mut().reserve(left);
        self.spend_large(units_of(1, 4 * stub.len())).await;
        let (mut piece, mut at) = (Vec::new(), 0);
        for mut value in values {
            while !value.is_empty() {
                let length = PIECE_BYTES.min(left);
                piece.reserve_exact(length - piece.len());
                let (part, rest) = value.split_at(value.len().min(length - piece.len()));
                piece.extend_from_slice(part);
                value = rest;
                if piece.len() == length {
                    task.check()?;
                    self.read_only.check()?;
                    let is_written = self
                        .put_piece(table, &reservation, at, std::mem::take(&mut piece))
                        .await;
                    // Pieces that cannot be written stay in memory.
                    if !is_written || self.wal().is_full() {
                        return Err(WalError::NoSpace.into());
                    }
                    (at, left) = (at + 1, left - length);
                }
            }
        }
        let stub = stub::with_place(&stub, reservation.place)?;
        transaction.keep(reservation);
        Ok(stub)
    }

    /// Stores one piece of an out-of-line value, and writes dirty pages to disk if there are too many. Returns false if the
    /// disk was full.
    pub(super) async fn put_piece(
        &self,
        table: &Table,
        reservation: &Reservation,
        at: usize,
        piece: Vec<u8>,
    ) -> bool {
        {
            let mut log = table.log.borrow_mut();
            log.put_piece(reservation, at, piece);
            // During a replay no other task frees pieces.
            log.free_piece();
        }
        self.spend(PIECE_UNITS).await;
        if !self.has_too_much_unwritten() {
            return true;
        }
        self.measure(table);
        Box::pin(self.write_out()).await
    }

    /// If a row is too large, moves its longest values out of line and leaves only the rest (the stub) in `row`.
    pub(super) async fn shrink(
        &self,
        task: Task<'_>,
        transaction: &Transaction,
        table: &Table,
        row: &mut Box<[u8]>,
    ) -> Result<()> {
        if row.len() + VERSION_END_BYTES > ROW_BYTES_MAX
            && row.len() + room_to_end(&table.collection(), row)? > ROW_BYTES_MAX
        {
            let large = LargeBytes::uncharged(task, std::mem::take(row).into_vec());
            *row = Box::pin(self.store_large(task, transaction, table, large.as_ref()))
                .await?
                .into();
        }
        Ok(())
    }

    /// Moves the longest values of a bulk load's large rows out of line. Returns the shortened rows and the number of bytes
    /// moved.
    pub(super) async fn shrink_all(
        &self,
        task: Task<'_>,
        (transaction, table): (&Transaction, &Table),
        relation: &str,
        rows: RowList,
    ) -> Result<(RowList, usize)> {
        if rows.bytes() <= ROW_BYTES_MAX || rows.iter().all(|row| row.row.len() <= ROW_BYTES_MAX) {
            return Ok((rows, 0));
        }
        let mut shrunk = RowList::default();
        let all = async {
            for row in rows.iter() {
                if row.row.len() <= ROW_BYTES_MAX {
                    shrunk.push(row);
                    self.spend(1 + units_of(0, row.row.len())).await;
                    continue;
                }
                let stub = self.store_large(task, transaction, table, row.row).await;
                let stub = stub.map_err(|failure| at_line(failure, relation, row.line))?;
                shrunk.push(LoadRow { row: &stub, ..row });
            }
            Ok::<_, Failure>(())
        };
        let result = Box::pin(all).await;
        let moved = rows.bytes() - shrunk.bytes();
        task.discard(rows);
        result.map(|()| (shrunk, moved))
    }

    /// Loads a large row's out-of-line values, and computes the update that is pending in `rewriter` on another thread.
    ///
    /// On the first attempt the row is not locked, so its values may be freed before they are loaded. In that case the call
    /// succeeds without computing the update.
    pub(super) async fn resolve(
        &self,
        task: Task<'_>,
        transaction: &Transaction,
        table: &Table,
        rewriter: &mut Rewriter,
    ) -> Result<()> {
        let is_locked = rewriter.has_offloaded();
        let Some((with, current, proposed)) = rewriter.take_pending() else {
            return Ok(());
        };
        let whole = match task.whole(table, &current).await {
            Err(failure) if failure.code() == SqlState::SnapshotTooOld && !is_locked => {
                return Ok(());
            }
            whole => whole?,
        };
        let proposed = match proposed {
            Some(row) => Some(task.whole(table, &row).await?),
            None => None,
        };
        let work = move || {
            let result = with.rewrite(whole.as_ref(), proposed.as_ref().map(AsRef::as_ref));
            drop((whole.into_vec(), proposed.map(LargeBytes::into_vec)));
            result
        };
        let result = match task.offload(work).await? {
            Ok(Rewrite::Replace(row)) if row.len() > ROW_BYTES_MAX => {
                let row = LargeBytes::new(task, row)?;
                Ok(Rewrite::Replace(
                    self.store_large(task, transaction, table, row.as_ref())
                        .await?,
                ))
            }
            result => result,
        };
        rewriter.resolve(current, result);
        Ok(())
    }

    /// The core's background task that frees one shard's large values when they are no longer used. Such values are stored
    /// in pieces, separately from their rows.
    pub async fn free_pieces_loop(self: Rc<State>, shard: ShardId) {
        let log = self.shards[&shard].log.clone();
        let unused = log.borrow().unused();
        loop {
            let added = unused.added.wait();
            while log.borrow_mut().free_piece() {
                self.spend(FREE_UNITS).await;
            }
            added.await;
        }
    }
}
