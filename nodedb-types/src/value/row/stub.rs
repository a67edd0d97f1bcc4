//! The stub of a large row: the row without its longest values, which are stored out of line.
//!
//! Only the data plane makes and sees stubs. A [`RowView`] reads their other columns as usual, and fails for an
//! out-of-line value. So code that does not know about them cannot take such a value for NULL.
//!
//! A stub is a row of version 2 whose out-of-line columns are marked as NULL. A trailer follows the data:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | the place of the values in this node's store; 0 in the WAL |
//! | 7 for each value, by ascending column | its column (2), its length (4) and its first byte (1) |
//!
//! The values are stored as one string of bytes, in this order.

use std::ops::Range;

use super::{HEADER, NARROW, RowView, assembled, header_bytes, malformed, too_big, width_for};
use crate::failure::{Failure, Result};
use crate::limits::{LARGE_ROW_BYTES_MAX, ROW_BYTES_MAX};
use crate::sqlstate::SqlState;

pub(super) const VERSION: u8 = 2;
const PLACE_BYTES: usize = 4;
const ENTRY_BYTES: usize = 7;

/// Describes a column value that is stored separately from its row, because the row would otherwise be too large.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutOfLine {
    pub column: usize,
    /// The value's range in the byte string that holds all large values moved out of its row. The range is never empty.
    pub bytes: Range<usize>,
    /// The first byte of the out-of-line value. It lets a reader tell whether a JSON document is an object without fetching
    /// the value.
    pub first_byte: u8,
}

/// The content of one column of an encoded row: NULL, the value's bytes, or the location of a large value that is
/// stored outside the row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cell<'a> {
    Null,
    Inline(&'a [u8]),
    /// A large value that is stored outside its row. All such values of a row form one byte string, and this is the
    /// value's range within it.
    OutOfLine(Range<usize>),
}

impl Cell<'_> {
    pub fn bytes(&self) -> usize {
        match self {
            Cell::Null => 0,
            Cell::Inline(bytes) => bytes.len(),
            Cell::OutOfLine(bytes) => bytes.len(),
        }
    }
}

/// Whether an encoded row is a stub: a row whose longest values are stored out of line.
#[inline]
pub fn is_stub(row: &[u8]) -> bool {
    row.first() == Some(&VERSION)
}

/// Shrinks an oversized row by taking out values, which are to be stored separately. Returns the remaining row (the
/// stub) and those values in column order. The stub's pointer to them is 0 until `with_place` sets it.
///
/// The columns in `candidates` are taken out one by one, until the stub is at least `room` bytes below
/// [`ROW_BYTES_MAX`]. Fails with 54000 if that cannot be reached.
pub fn split<'a>(
    row: &'a [u8],
    candidates: &[usize],
    room: usize,
) -> Result<(Vec<u8>, Vec<&'a [u8]>)> {
    if row.len() + room > LARGE_ROW_BYTES_MAX {
        return Err(too_big(row.len() + room, LARGE_ROW_BYTES_MAX));
    }
    let view = RowView::new(row)?;
    let (mut moved, mut left) = (Vec::new(), row.len() + room + PLACE_BYTES);
    for column in candidates {
        let value = view.column_bytes(*column)?.unwrap_or_default();
        if left > ROW_BYTES_MAX && value.len() > ENTRY_BYTES {
            left -= value.len() - ENTRY_BYTES;
            moved.push((*column, value));
        }
    }
    if left > ROW_BYTES_MAX || moved.is_empty() {
        return Err(too_big(left, ROW_BYTES_MAX).with_detail(
            "Only texts, byte strings, JSON, arrays and shapes are stored outside of their row.",
        ));
    }
    moved.sort_unstable_by_key(|(column, _)| *column);
    let mut stub = assembled(view.columns(), |at| {
        match moved.binary_search_by_key(&at, |(column, _)| *column) {
            Ok(_) => Ok(None),
            Err(_) => view.column_bytes(at),
        }
    })?;
    stub[0] = VERSION;
    stub.extend([0; PLACE_BYTES]);
    for (column, value) in &moved {
        stub.extend((*column as u16).to_le_bytes());
        stub.extend((value.len() as u32).to_le_bytes());
        stub.push(value[0]);
    }
    Ok((stub, moved.into_iter().map(|(_, value)| value).collect()))
}

/// Returns a copy of `stub` that records `place` as the storage location of its large values. A stub is a row whose
/// largest values have been moved out to separate storage. Fails with XX001 if the row is not a stub.
pub fn with_place(stub: &[u8], place: u32) -> Result<Vec<u8>> {
    let view = RowView::new(stub)?;
    if !view.is_stub() {
        return Err(malformed("no value is out of line"));
    }
    let mut placed = stub.to_vec();
    placed[stub.len() - view.trailer.len()..][..PLACE_BYTES].copy_from_slice(&place.to_le_bytes());
    Ok(placed)
}

/// A row in which some columns were set to NULL by [`without`].
pub struct Reduced {
    /// The encoded row. It is a stub with the place 0 unless `kept` is empty.
    pub row: Vec<u8>,
    /// The ranges of the original row's out-of-line bytes that make up the out-of-line bytes of `row`.
    pub kept: Vec<Range<usize>>,
}

/// Sets `columns` of an encoded row or stub to NULL. Returns `None` if they are all NULL already.
pub fn without(row: &[u8], columns: &[usize]) -> Result<Option<Reduced>> {
    let view = RowView::new(row)?;
    if columns
        .iter()
        .all(|at| matches!(view.cell(*at), Ok(Cell::Null)))
    {
        return Ok(None);
    }
    let inline = view.inline();
    let mut row = assembled(view.columns(), |at| {
        if columns.contains(&at) {
            Ok(None)
        } else {
            inline.column_bytes(at)
        }
    })?;
    let mut kept = Vec::new();
    for value in view
        .out_of_line()
        .filter(|value| !columns.contains(&value.column))
    {
        if kept.is_empty() {
            row[0] = VERSION;
            row.extend([0; PLACE_BYTES]);
        }
        row.extend((value.column as u16).to_le_bytes());
        row.extend((value.bytes.len() as u32).to_le_bytes());
        row.push(value.first_byte);
        kept.push(value.bytes);
    }
    Ok(Some(Reduced { row, kept }))
}

/// Builds the header for reassembling a large row, some of whose values are stored out of line. The caller
/// completes the row by appending the bytes of each of `cells` in order. Returns the header and the complete row's
/// length.
///
/// Fails with 54000 if the row would be 4 GiB or more.
pub fn header_of(cells: &[Cell<'_>]) -> Result<(Vec<u8>, usize)> {
    let data: usize = cells.iter().map(Cell::bytes).sum();
    if u32::try_from(data).is_err() {
        return Err(too_big(data, u32::MAX as usize));
    }
    let width = width_for(data);
    let mut header = vec![super::VERSION, width as u8];
    header.extend((cells.len() as u16).to_le_bytes());
    header.resize(HEADER + cells.len().div_ceil(8), 0);
    let mut end = 0;
    for (at, cell) in cells.iter().enumerate() {
        header[HEADER + at / 8] |= u8::from(*cell == Cell::Null) << (at % 8);
        end += cell.bytes();
        match width {
            NARROW => header.extend((end as u16).to_le_bytes()),
            _ => header.extend((end as u32).to_le_bytes()),
        }
    }
    Ok((header, header_bytes(cells.len(), data) + data))
}

impl<'a> RowView<'a> {
    /// Separates and validates the trailer that lists a row's out-of-line values. The trailer follows the column data,
    /// which ends at `end`.
    #[cold]
    pub(super) fn split_trailer(mut self, end: usize) -> Result<RowView<'a>> {
        let parts = self.data.split_at_checked(end).filter(|(_, trailer)| {
            trailer.len() > PLACE_BYTES && (trailer.len() - PLACE_BYTES).is_multiple_of(ENTRY_BYTES)
        });
        (self.data, self.trailer) = parts.ok_or_else(|| malformed("a stub without its trailer"))?;
        let mut next = 0;
        for value in self.out_of_line() {
            let is_right = (next..self.columns).contains(&value.column)
                && self.is_absent(value.column)
                && !value.bytes.is_empty()
                && value.bytes.end <= LARGE_ROW_BYTES_MAX;
            if !is_right {
                return Err(malformed("an invalid out-of-line value"));
            }
            next = value.column + 1;
        }
        Ok(self)
    }

    /// Appends this row's trailer (its list of out-of-line values) to `row`, so that both rows refer to the same values.
    /// Returns `row` unchanged if this row has no out-of-line values.
    pub(super) fn with_trailer(&self, mut row: Vec<u8>) -> Vec<u8> {
        if self.is_stub() {
            row[0] = VERSION;
            row.extend_from_slice(self.trailer);
        }
        row
    }

    #[cold]
    pub(super) fn check_not_out_of_line(&self, column: usize) -> Result<()> {
        let Some(value) = self.out_of_line_at(column) else {
            return Ok(());
        };
        let message = format!(
            "a value of {} bytes is too big for this operation",
            value.bytes.len()
        );
        Err(Failure::new(SqlState::ProgramLimitExceeded, message))
    }

    #[inline(always)]
    pub fn is_stub(&self) -> bool {
        !self.trailer.is_empty()
    }

    /// Returns where this node has stored the values that were too large to stay in the row. `None` if all values are
    /// in the row itself.
    pub fn place(&self) -> Option<u32> {
        self.trailer.first_chunk().copied().map(u32::from_le_bytes)
    }

    /// Iterates over the row's out-of-line values, in column order.
    pub fn out_of_line(&self) -> impl Iterator<Item = OutOfLine> + use<'a> {
        let entries = self.trailer.get(PLACE_BYTES..).unwrap_or_default();
        let (entries, mut end) = (entries.as_chunks::<ENTRY_BYTES>().0, 0);
        entries
            .iter()
            .map(move |[low, high, length @ .., first_byte]| {
                let start = end;
                end += u32::from_le_bytes(*length) as usize;
                OutOfLine {
                    column: u16::from_le_bytes([*low, *high]).into(),
                    bytes: start..end,
                    first_byte: *first_byte,
                }
            })
    }

    pub fn out_of_line_at(&self, column: usize) -> Option<OutOfLine> {
        self.out_of_line().find(|value| value.column == column)
    }

    /// The total size in bytes of this row's large values that are stored outside the row.
    pub fn out_of_line_bytes(&self) -> usize {
        self.out_of_line().last().map_or(0, |value| value.bytes.end)
    }

    /// Whether any of `columns` has a large value that is stored outside the row.
    #[inline(always)]
    pub fn has_out_of_line(&self, columns: impl IntoIterator<Item = usize>) -> bool {
        self.is_stub() && (columns.into_iter()).any(|at| self.out_of_line_at(at).is_some())
    }

    /// Returns a view of only the values that are stored in the row itself. A large value that is stored outside the
    /// row reads as NULL in this view. In a normal view, reading it fails.
    pub fn inline(&self) -> RowView<'a> {
        RowView {
            trailer: &[],
            ..*self
        }
    }

    /// Returns the content of one column: NULL, the value's bytes, or the location of a large value that is stored
    /// outside the row. Fails with XX001 if the row's column offsets are corrupt.
    pub fn cell(&self, column: usize) -> Result<Cell<'a>> {
        Ok(match self.inline().column_bytes(column)? {
            Some(bytes) => Cell::Inline(bytes),
            None => (self.out_of_line_at(column))
                .map_or(Cell::Null, |value| Cell::OutOfLine(value.bytes)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{encode_cells, extended};

    #[test]
    fn a_stub_and_its_values_give_the_row_back() {
        let (long, longer) = (vec![1; ROW_BYTES_MAX], vec![2; ROW_BYTES_MAX + 1]);
        let cells = [Some(&long[..]), None, Some(b"small value"), Some(&longer)];
        let row = encode_cells(&cells).unwrap();
        assert!(split(&row, &[3, 2], 0).is_err());
        let (stub, values) = split(&row, &[3, 1, 0, 2], 0).unwrap();
        let (stub, values) = (with_place(&stub, 77).unwrap(), values.concat());
        let view = RowView::new(&stub).unwrap();
        assert_eq!(
            (view.place(), view.out_of_line_bytes()),
            (Some(77), values.len())
        );
        assert_eq!(view.column_bytes(1), Ok(None));
        assert_eq!(view.column_bytes(2), Ok(cells[2]));
        assert_eq!(
            view.column_bytes(3).unwrap_err().code(),
            SqlState::ProgramLimitExceeded
        );

        let cells: Vec<_> = (0..4).map(|at| view.cell(at).unwrap()).collect();
        let (mut whole, length) = header_of(&cells).unwrap();
        for cell in cells {
            match cell {
                Cell::Null => {}
                Cell::Inline(bytes) => whole.extend(bytes),
                Cell::OutOfLine(bytes) => whole.extend(&values[bytes]),
            }
        }
        assert!(whole == row && length == row.len());

        let added = encode_cells(&[None, None, None, None, Some(b"new")]).unwrap();
        let wider = extended(&stub, &added);
        let wider = RowView::new(&wider).unwrap();
        assert!(wider.out_of_line().eq(view.out_of_line()));
        assert_eq!(wider.cell(4), Ok(Cell::Inline(b"new")));
        // A cut between two entries leaves a valid stub.
        let cuts = (0..stub.len()).filter(|end| RowView::new(&stub[..*end]).is_ok());
        assert_eq!(cuts.count(), 1);
    }
}
