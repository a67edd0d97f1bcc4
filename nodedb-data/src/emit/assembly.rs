//! Assembles the image of a large row from its stub and the pieces in the log.

use std::ops::Range;
use std::sync::Arc;

use nodedb_types::Result;
use nodedb_types::row::RowView;
use nodedb_types::row::stub::{Cell, header_of, is_stub};

use crate::fields::malformed;
use crate::shard::effect::Piece;

/// Returns the full length in bytes of a large row, including its out-of-line values. `image` is the row's stub (the row
/// without those values). Returns 0 if the image is not a stub.
pub fn large_bytes(image: &[u8]) -> Result<usize> {
    if is_stub(image) {
        Ok(image.len() + RowView::new(image)?.out_of_line_bytes())
    } else {
        Ok(0)
    }
}

/// Reassembles a large row from its stub (the row without its out-of-line values) and the pieces of those values. The
/// pieces are added in reverse order.
pub struct Assembly {
    row: Arc<[u8]>,
    /// Each value's position among the out-of-line bytes, and its start in the row.
    values: Vec<(Range<usize>, usize)>,
    /// Out-of-line bytes that are still missing.
    missing: usize,
}

impl Assembly {
    /// Begins to rebuild a whole row from the WAL, where its large (out-of-line) values are logged separately. `image` is
    /// the row without those values. If it has none, the row is complete at once.
    pub fn new(image: Arc<[u8]>) -> Result<Assembly> {
        let mut values = Vec::new();
        if !is_stub(&image) {
            return Ok(Assembly {
                row: image,
                values,
                missing: 0,
            });
        }
        let stub = RowView::new(&image)?;
        let cells = (0..stub.columns()).map(|column| stub.cell(column));
        let cells = cells.collect::<Result<Vec<_>>>()?;
        let (header, length) = header_of(&cells)?;
        let mut row: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
        let bytes = Arc::get_mut(&mut row).expect("it was just made");
        bytes[..header.len()].copy_from_slice(&header);
        let mut start = header.len();
        for cell in &cells {
            match cell {
                Cell::Null => {}
                Cell::Inline(value) => bytes[start..][..value.len()].copy_from_slice(value),
                Cell::OutOfLine(value) => values.push((value.clone(), start)),
            }
            start += cell.bytes();
        }
        let missing = stub.out_of_line_bytes();
        Ok(Assembly {
            row,
            values,
            missing,
        })
    }

    pub fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Copies one piece of a large row's out-of-line values from the WAL into the row that is being reassembled. Pieces
    /// must be added in reverse order, last piece first.
    pub fn add(&mut self, piece: &Piece<'_>) -> Result<()> {
        if piece.offset + piece.bytes.len() != self.missing {
            return Err(malformed("a piece of a large row is missing"));
        }
        let row = Arc::get_mut(&mut self.row).expect("an incomplete image is not shared");
        for (value, start) in &self.values {
            let (from, to) = (value.start.max(piece.offset), value.end.min(self.missing));
            if from < to {
                let part = &piece.bytes[from - piece.offset..to - piece.offset];
                row[start + from - value.start..][..part.len()].copy_from_slice(part);
            }
        }
        self.missing = piece.offset;
        Ok(())
    }

    pub fn into_row(self) -> Arc<[u8]> {
        self.row
    }
}
