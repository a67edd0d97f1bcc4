//! Large rows in the log: each is a run of Prepare records, with the pieces of its values and then its effect.

use std::rc::Rc;

use nodedb_types::limits::LARGE_COMMIT_BYTES_MAX;
use nodedb_types::row::RowView;
use nodedb_types::row::stub::{is_stub, with_place};
use nodedb_types::{Failure, Result, ShardId, SqlState};

use super::Transaction;
use super::record::put_participants;
use crate::core::commit::Part;
use crate::core::state::State;
use crate::fields::malformed;
use crate::large::{PIECE_UNITS, read_piece};
use crate::shard::effect::{self, EffectRef, Piece};
use crate::shard::intent::Dependencies;
use crate::shard::table::Table;
use crate::store::row_log::pieces::{PIECE_BYTES, Reservation};
use crate::wal::reserve::Allowance;

/// Room for the participants and the header of a piece, bytes.
const HEADER_BYTES: usize = 1024;

impl Transaction {
    /// Keeps the out-of-line values in `reservation` from being freed until the transaction has ended and its rows are
    /// applied.
    pub fn keep(&self, reservation: Reservation) {
        self.values.borrow_mut().push(reservation);
    }
}

/// Appends the large rows of one transaction to the WAL.
pub(super) struct LargeRows<'a> {
    pub state: &'a State,
    pub transaction: &'a Rc<Transaction>,
    pub dependencies: &'a Dependencies,
    pub participants: &'a [ShardId],
    /// The total size in bytes of the large rows (rows with out-of-line values) that this transaction has written to the
    /// WAL so far.
    pub bytes: u64,
    /// How much of the disk reserve the rows of the current table may use.
    pub allowance: Allowance,
}

impl LargeRows<'_> {
    /// Writes a row change to the WAL, together with the out-of-line values of the old and the new row. Fails with 54000 if
    /// the transaction's rows with such values exceed [`LARGE_COMMIT_BYTES_MAX`] in total.
    pub async fn log(&mut self, part: &Part, effect: EffectRef<'_>) -> Result<()> {
        let after = self.log_image(part, effect.after, false).await?;
        let before = match effect.before {
            Some(before) => Some(self.log_image(part, before, true).await?),
            None => None,
        };
        let mut payload = Vec::new();
        put_participants(&mut payload, self.participants);
        effect::encode_count(1, &mut payload);
        let (after, before) = (&after[..], before.as_deref());
        EffectRef {
            after,
            before,
            ..effect
        }
        .encode(&mut payload);
        self.append(part, payload).await
    }

    /// Appends the pieces of an image, if it has any. Returns the image as the log has it.
    async fn log_image(&mut self, part: &Part, image: &[u8], is_before: bool) -> Result<Vec<u8>> {
        if !is_stub(image) {
            return Ok(image.to_vec());
        }
        let stub = RowView::new(image)?;
        let (place, total) = (stub.place().unwrap_or_default(), stub.out_of_line_bytes());
        self.bytes += (image.len() + total) as u64;
        if self.bytes > LARGE_COMMIT_BYTES_MAX {
            let message = format!(
                "the transaction writes more than {LARGE_COMMIT_BYTES_MAX} bytes of large rows"
            );
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Split the transaction, or load the rows with COPY."));
        }
        for (at, offset) in (0..total).step_by(PIECE_BYTES).enumerate() {
            let encode = |bytes: &[u8]| {
                let mut payload = Vec::with_capacity(HEADER_BYTES + bytes.len());
                put_participants(&mut payload, self.participants);
                Piece {
                    is_before,
                    total,
                    offset,
                    bytes,
                }
                .encode(&mut payload);
                (bytes.len() == PIECE_BYTES.min(total - offset)).then_some(payload)
            };
            let payload = read_piece(&*part.table, &self.state.budget, (place, at), encode).await?;
            let payload =
                payload.ok_or_else(|| Failure::internal("a piece has the wrong length"))?;
            self.append(part, payload).await?;
        }
        with_place(image, 0)
    }

    async fn append(&self, part: &Part, payload: Vec<u8>) -> Result<()> {
        self.state
            .append_prepare(
                self.transaction,
                self.dependencies,
                part,
                payload,
                self.allowance,
            )
            .await
    }
}

/// Collects the out-of-line values of a large row while they are read back from the WAL. Only the values of the row's new
/// version (the after image) are collected.
pub(super) struct Incoming {
    reservation: Reservation,
    total: usize,
    stored: usize,
}

impl Incoming {
    /// Stores one piece of an out-of-line value that is being read back from the WAL. Pieces of before images are skipped,
    /// because only change streams need them.
    pub async fn add(
        incoming: &mut Option<Incoming>,
        state: &State,
        table: &Table,
        piece: Piece<'_>,
    ) -> Result<()> {
        if piece.is_before {
            return Ok(());
        }
        let incoming = incoming.get_or_insert_with(|| Incoming {
            reservation: table.log.borrow_mut().reserve(piece.total),
            total: piece.total,
            stored: 0,
        });
        if (piece.total, piece.offset) != (incoming.total, incoming.stored) {
            return Err(malformed("a piece of a large row is missing"));
        }
        incoming.stored += piece.bytes.len();
        state.checkpoint.note_units(PIECE_UNITS);
        // The commit must take effect, so on a full disk the pieces stay in memory.
        state
            .put_piece(
                table,
                &incoming.reservation,
                piece.offset / PIECE_BYTES,
                piece.bytes.to_vec(),
            )
            .await;
        Ok(())
    }

    /// Finishes reading a large row back from the WAL. `incoming` holds its out-of-line values, and `stub` is the rest of
    /// the row. Returns `stub`, updated to point to where the values are now stored. `transaction` keeps them from being
    /// freed.
    pub fn finish(
        incoming: Option<Incoming>,
        transaction: &Transaction,
        stub: &[u8],
    ) -> Result<Vec<u8>> {
        let total = RowView::new(stub)?.out_of_line_bytes();
        let incoming =
            incoming.filter(|incoming| incoming.total == total && incoming.stored == total);
        let incoming = incoming.ok_or_else(|| malformed("a large row without its values"))?;
        let stub = with_place(stub, incoming.reservation.place)?;
        transaction.keep(incoming.reservation);
        Ok(stub)
    }
}
