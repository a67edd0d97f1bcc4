//! Reads the out-of-line values of large rows (decision 0040).
//!
//! Tasks on a core see such a row as its [stub](nodedb_types::row::stub). One that needs a value copies its pieces
//! into a buffer, one piece in each turn (P2). The buffer is charged to the statement until its last user drops it, and
//! is freed on another thread. Whatever passes over a whole value at once is offloaded.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, BinaryArray, RecordBatch, RecordBatchOptions, StringArray, new_null_array,
};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::datatypes::DataType as Arrow;
use bytes::Bytes;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::expression::{BatchExpression, Input};
use nodedb_bridge::offload::Offload;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::json::Path;
use nodedb_types::limits::{LARGE_READ_SPARE_WAIT_MS, LARGE_READ_WAIT_MS_MAX, ROW_BYTES_MAX};
use nodedb_types::row::RowView;
use nodedb_types::row::stub::{self, Cell};
use nodedb_types::{DataType, Failure, Result, SqlState};

use crate::offload::{POLL_NS, Task};
use crate::pace::Budget;
use crate::rows::Rows;
use crate::store::row_log::pieces::PIECE_BYTES;

/// The cost of copying one piece of an out-of-line value into new memory, in work units.
pub const PIECE_UNITS: u32 = 400;
/// Memory that a reader likes to leave to later steps of its statement, in multiples of the value.
const SPARE_COPIES: usize = 3;
/// After so long a wait it leaves one copy less of a value that is sent, milliseconds.
const SHORT_WAIT_MS: u64 = 50;
/// The part of its memory up to which a statement reads values ahead of its client, as a divisor.
const AHEAD_SHARE: usize = 16;
/// Longest pause between two looks at the memory or the client, nanoseconds.
const PAUSE_NS_MAX: u64 = 16 * POLL_NS;

/// Says whether a large (out-of-line) value is read for a reply or for an expression. The two uses need different
/// amounts of memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The out-of-line value is read to be sent in a reply. The receiver may keep it in memory until the next value
    /// arrives.
    Send,
    /// The out-of-line value is read to evaluate an expression, which may copy it. Its memory is freed after the
    /// evaluation.
    Compute,
}

/// A large buffer, together with its charge on the statement's memory account. The buffer is freed on another thread.
pub struct LargeBytes {
    bytes: Vec<u8>,
    charge: Option<Charge>,
    offload: Option<Offload>,
}

impl LargeBytes {
    /// Takes ownership of a buffer and charges its size to the statement's memory account. Fails with 53200 if the
    /// statement has no memory for it.
    pub fn new(task: Task<'_>, bytes: Vec<u8>) -> Result<LargeBytes> {
        let mut charge = Charge::new(task.statement.account.clone());
        let charged = charge.add(bytes.len());
        let mut large = LargeBytes::uncharged(task, bytes);
        large.charge = Some(charge);
        charged.map(|()| large)
    }

    /// Wraps a large buffer without counting it against the statement's memory limit. Use it for a buffer that was already
    /// counted before it was sent to this core.
    pub fn uncharged(task: Task<'_>, bytes: Vec<u8>) -> LargeBytes {
        let offload = task.host.offload().cloned();
        LargeBytes {
            bytes,
            charge: None,
            offload,
        }
    }

    pub fn into_vec(mut self) -> Vec<u8> {
        self.offload = None;
        std::mem::take(&mut self.bytes)
    }
}

impl AsRef<[u8]> for LargeBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for LargeBytes {
    fn drop(&mut self) {
        if let Some(offload) = &self.offload {
            offload.discard(std::mem::take(&mut self.bytes));
        }
    }
}

/// Reads one piece of a large row and passes it to `see`.
///
/// A large row stores its long values out of line, in numbered pieces. `place` locates the row's pieces, and `at` is
/// the piece number. Fails with 72000 if the pieces have been freed.
pub async fn read_piece<T>(
    rows: &dyn Rows,
    budget: &Budget,
    (place, at): (u32, usize),
    mut see: impl FnMut(&[u8]) -> T,
) -> Result<T> {
    let log = rows.row_log().ok_or_else(freed)?;
    budget.turn().await;
    loop {
        let found = log
            .borrow()
            .piece(place, at)
            .map(|piece| piece.map(|piece| see(&piece)));
        match found {
            Ok(seen) => {
                budget.spend(PIECE_UNITS);
                return seen.ok_or_else(freed);
            }
            Err(miss) => {
                let fetch = miss.fetch();
                log.borrow().read_ahead(place, at + 1);
                fetch.await?;
            }
        }
    }
}

/// Concatenates the ranges `kept` of the out-of-line values at `place`, and returns piece number `at` of the result.
pub async fn piece_of_ranges(
    rows: &dyn Rows,
    budget: &Budget,
    (place, at): (u32, usize),
    kept: &[std::ops::Range<usize>],
) -> Result<Vec<u8>> {
    let (mut piece, mut skipped) = (Vec::new(), at * PIECE_BYTES);
    for range in kept {
        let mut from = range.start + skipped;
        skipped = skipped.saturating_sub(range.len());
        while from < range.end && piece.len() < PIECE_BYTES {
            let offset = from % PIECE_BYTES;
            let length = (range.end - from).min(PIECE_BYTES - offset.max(piece.len()));
            let copy = |bytes: &[u8]| piece.extend_from_slice(&bytes[offset..offset + length]);
            read_piece(rows, budget, (place, from / PIECE_BYTES), copy).await?;
            from += length;
        }
    }
    Ok(piece)
}

fn freed() -> Failure {
    Failure::new(SqlState::SnapshotTooOld, "snapshot too old")
        .with_hint("A large value was freed while the statement read it. Run the statement or transaction again.")
}

fn damaged(what: &str) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!("malformed out-of-line value: {what}"),
    )
}

impl Task<'_> {
    /// Charges the statement with a value that is about to be read.
    ///
    /// All cores read at a time, and each could send several values ahead. So this leaves memory to spare for the steps
    /// that use the values. It waits for that without a limit while the requester is busy with earlier ones. Only
    /// while the requester waits, and the statement's memory does not change, it settles for less, and finally fails.
    async fn admit(self, bytes: usize, purpose: Purpose) -> Result<Charge> {
        let account = &self.statement.account;
        let (mut pause_ns, mut waited_ns, mut known) = (POLL_NS, 0, account.used());
        loop {
            let waited_ms = waited_ns / 1_000_000;
            let is_ahead = account.used() + bytes > account.limit() / AHEAD_SHARE;
            if !(is_ahead && self.requester.has_backlog()) {
                let spare_copies = match waited_ms {
                    LARGE_READ_SPARE_WAIT_MS.. => 0,
                    SHORT_WAIT_MS.. if purpose == Purpose::Send => SPARE_COPIES - 1,
                    _ => SPARE_COPIES,
                };
                // It is charged before the test, so that cores which come together see each other.
                let mut charge = Charge::new(account.clone());
                match charge.add(bytes) {
                    Ok(())
                        if account.used() < bytes + bytes / 2
                            || account.free() >= spare_copies * bytes =>
                    {
                        return Ok(charge);
                    }
                    Err(failure)
                        if bytes > account.limit() || waited_ms >= LARGE_READ_WAIT_MS_MAX =>
                    {
                        return Err(failure);
                    }
                    _ => {}
                }
            }
            // Cores that have met try again at different times.
            let ns = pause_ns + u64::from(self.host.core().0) % 16 * POLL_NS / 4;
            self.sleep(ns).await?;
            pause_ns = PAUSE_NS_MAX.min(2 * pause_ns);
            let has_changed =
                std::mem::replace(&mut known, account.used()).abs_diff(known) > bytes / 2;
            if has_changed || self.requester.has_backlog() {
                waited_ns = 0;
            } else if self.requester.probe() {
                waited_ns += ns;
            }
        }
    }

    /// Evaluates an expression over one large row, on another thread. If the evaluation runs out of memory, it is retried
    /// after other cores have released some of the statement's memory.
    pub async fn evaluate_large(
        self,
        expression: &Arc<dyn BatchExpression>,
        batch: &RecordBatch,
    ) -> Result<ArrayRef> {
        let (account, bytes) = (&self.statement.account, batch.get_array_memory_size());
        let mut waited_ns = 0;
        loop {
            let (expression, batch) = (expression.clone(), batch.clone());
            let failure = match self.offload(move || expression.evaluate(&batch)).await? {
                Err(failure) if failure.code() == SqlState::OutOfMemory => failure,
                values => return values,
            };
            let used = account.used();
            loop {
                if used < bytes + bytes / 2 || waited_ns >= LARGE_READ_WAIT_MS_MAX * 1_000_000 {
                    return Err(failure);
                }
                self.sleep(PAUSE_NS_MAX).await?;
                waited_ns += PAUSE_NS_MAX;
                if account.used() < used {
                    break;
                }
            }
        }
    }

    /// `start`, followed by the bytes of cells of a stub.
    async fn concatenate(
        self,
        rows: &dyn Rows,
        stub: &RowView<'_>,
        start: &[u8],
        cells: &[Cell<'_>],
        purpose: Purpose,
    ) -> Result<LargeBytes> {
        let length = start.len() + cells.iter().map(Cell::bytes).sum::<usize>();
        let charge = self.admit(length, purpose).await?;
        let mut large = LargeBytes::uncharged(self, Vec::with_capacity(length));
        large.charge = Some(charge);
        let (out, budget) = (&mut large.bytes, self.host.budget());
        out.extend_from_slice(start);
        for cell in cells {
            let mut left = match cell {
                Cell::Null => continue,
                Cell::Inline(bytes) => {
                    budget.turn().await;
                    out.extend_from_slice(bytes);
                    budget.spend(1 + (bytes.len() * PIECE_UNITS as usize / PIECE_BYTES) as u32);
                    continue;
                }
                Cell::OutOfLine(bytes) => bytes.clone(),
            };
            let place = stub.place().ok_or_else(|| damaged("it has no place"))?;
            while !left.is_empty() {
                self.check()?;
                let (at, from) = (left.start / PIECE_BYTES, left.start % PIECE_BYTES);
                let wanted = from..PIECE_BYTES.min(from + left.len());
                let copy = |piece: &[u8]| {
                    piece
                        .get(wanted.clone())
                        .map(|part| out.extend_from_slice(part))
                };
                let copied = read_piece(rows, budget, (place, at), copy).await?;
                copied.ok_or_else(|| damaged("a piece is too short"))?;
                left.start += wanted.len();
            }
        }
        Ok(large)
    }

    /// Builds an ordinary row that has only the given `columns` of `stub`, in that order. A stub is a row whose long values
    /// are stored out of line. Those values are read in for the chosen columns.
    pub async fn project(
        self,
        rows: &dyn Rows,
        stub: &RowView<'_>,
        columns: &[usize],
    ) -> Result<LargeBytes> {
        let cells = columns.iter().map(|column| stub.cell(*column));
        let cells = cells.collect::<Result<Vec<_>>>()?;
        let (header, _) = stub::header_of(&cells)?;
        self.concatenate(rows, stub, &header, &cells, Purpose::Compute)
            .await
    }

    /// Returns a row with all its values. If `row` is a stub (its long values are stored out of line), those values are
    /// read in.
    pub async fn whole(self, rows: &dyn Rows, row: &[u8]) -> Result<LargeBytes> {
        let view = RowView::new(row)?;
        self.project(rows, &view, &Vec::from_iter(0..view.columns()))
            .await
    }

    /// Loads a large row's out-of-line values into a one-row batch, replacing their NULL placeholders.
    ///
    /// `stub` is the inline part of the row. `inputs` maps each batch column to its source column in the row, if any.
    pub async fn complete(
        self,
        rows: &dyn Rows,
        stub: &RowView<'_>,
        batch: RecordBatch,
        inputs: &[Option<Input>],
        purpose: Purpose,
    ) -> Result<RecordBatch> {
        let (schema, mut arrays, _) = batch.into_parts();
        for (at, input) in inputs.iter().enumerate() {
            let Some((input, value)) = input
                .as_ref()
                .and_then(|i| Some((i, stub.out_of_line_at(i.column)?)))
            else {
                continue;
            };
            if let Some(same) = inputs[..at]
                .iter()
                .position(|other| other.as_ref() == Some(input))
            {
                arrays[at] = arrays[same].clone();
                continue;
            }
            let bytes = self
                .concatenate(rows, stub, &[], &[Cell::OutOfLine(value.bytes)], purpose)
                .await?;
            let (path, data_type) = (input.path.clone(), arrays[at].data_type().clone());
            arrays[at] = self
                .offload(move || array_of(bytes, path.as_deref(), &data_type))
                .await??;
        }
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        RecordBatch::try_new_with_options(schema, arrays, &options)
            .map_err(|error| Failure::internal(format!("a large row: {error}")))
    }

    /// Builds a one-row batch from a large row, loading out-of-line values as needed.
    ///
    /// `stub` is the inline part of the row. `inputs` selects the columns or document fields, and `named` gives their
    /// names and types.
    pub async fn batch_of(
        self,
        rows: &dyn Rows,
        stub: &[u8],
        inputs: &[Input],
        named: &[(String, DataType)],
        purpose: Purpose,
    ) -> Result<RecordBatch> {
        let (stub, mut builder) = (RowView::new(stub)?, BatchBuilder::new(named));
        for (at, (input, (_, data_type))) in inputs.iter().zip(named).enumerate() {
            builder.push_stored(at, input.stored(&stub.inline())?, data_type)?;
        }
        builder.end_row();
        let inputs: Vec<_> = inputs.iter().cloned().map(Some).collect();
        self.complete(rows, &stub, builder.finish()?, &inputs, purpose)
            .await
    }
}

/// The array of one value, or of the field at a path of a document. A long value is not copied.
fn array_of(value: LargeBytes, path: Option<&Path>, data_type: &Arrow) -> Result<ArrayRef> {
    let mut bytes = Bytes::from_owner(value);
    if let Some(path) = path {
        let span = path.span(&bytes);
        bytes = match span.filter(|span| {
            bytes
                .get(span.clone())
                .is_some_and(|field| field != b"null")
        }) {
            None => return Ok(new_null_array(data_type, 1)),
            Some(span) if span.len() <= ROW_BYTES_MAX => Bytes::copy_from_slice(&bytes[span]),
            Some(span) => bytes.slice(span),
        };
    }
    let (offsets, values) = (
        OffsetBuffer::from_lengths([bytes.len()]),
        Buffer::from(bytes),
    );
    match data_type {
        Arrow::Utf8 => match StringArray::try_new(offsets, values, None) {
            Ok(text) => Ok(Arc::new(text)),
            Err(_) => Err(damaged("text that is not UTF-8")),
        },
        Arrow::Binary => Ok(Arc::new(BinaryArray::new(offsets, values, None))),
        other => Err(Failure::internal(format!(
            "an out-of-line value of type {other}"
        ))),
    }
}
