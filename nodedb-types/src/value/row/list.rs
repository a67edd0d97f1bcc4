//! Several encoded rows in one buffer.

use super::{HEADER, VERSION, header_bytes, put_end, width_for};

/// A list of encoded rows. Each follows its length (4 bytes).
#[derive(Debug, Default)]
pub struct EncodedRows {
    bytes: Vec<u8>,
    rows: usize,
}

impl EncodedRows {
    /// Creates an empty list with room for so many bytes.
    pub fn with_capacity(bytes: usize) -> EncodedRows {
        EncodedRows {
            bytes: Vec::with_capacity(bytes),
            rows: 0,
        }
    }

    /// The number of bytes that a row adds to a list, if its values have `data` bytes in all.
    pub fn row_bytes(columns: usize, data: usize) -> usize {
        size_of::<u32>() + header_bytes(columns, data) + data
    }

    /// Appends a row, given the encoded bytes of its columns. `None` stands for NULL. The caller must keep the limits of a row.
    pub fn push<'a>(&mut self, cells: impl ExactSizeIterator<Item = Option<&'a [u8]>> + Clone) {
        let data: usize = cells.clone().flatten().map(<[u8]>::len).sum();
        let (columns, width, bytes) = (cells.len(), width_for(data), &mut self.bytes);
        let length = (header_bytes(columns, data) + data) as u32;
        bytes.extend_from_slice(&length.to_le_bytes());
        let nulls_at = bytes.len() + HEADER;
        let ends_at = nulls_at + columns.div_ceil(8);
        let data_at = ends_at + columns * width;
        let [low, high] = (columns as u16).to_le_bytes();
        bytes.extend_from_slice(&[VERSION, width as u8, low, high]);
        bytes.resize(data_at, 0);
        for (at, cell) in cells.enumerate() {
            match cell {
                Some(cell) => bytes.extend_from_slice(cell),
                None => bytes[nulls_at + at / 8] |= 1 << (at % 8),
            }
            put_end(bytes, ends_at + at * width, width, data_at);
        }
        self.rows += 1;
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.rows
    }

    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Returns the rows in the order in which they were appended.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (length, more) = rest.split_first_chunk::<4>()?;
            let (row, more) = more.split_at(u32::from_le_bytes(*length) as usize);
            rest = more;
            Some(row)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::of_cells;

    #[test]
    fn rows_are_encoded_as_single_ones_are() {
        let long = vec![7_u8; 70_000];
        let rows: [Vec<Option<&[u8]>>; 4] = [
            vec![Some(&b"ab"[..]), None, Some(&b""[..])],
            Vec::new(),
            vec![None; 9],
            vec![None, Some(&long[..])],
        ];
        let (mut list, mut bytes) = (EncodedRows::default(), 0);
        for cells in &rows {
            list.push(cells.iter().copied());
            let data = cells.iter().flatten().map(|cell| cell.len()).sum();
            bytes += EncodedRows::row_bytes(cells.len(), data);
        }
        assert_eq!((list.len(), list.bytes.len()), (rows.len(), bytes));
        for (row, cells) in list.iter().zip(&rows) {
            assert_eq!(row, &of_cells(cells).unwrap()[..]);
        }
    }
}
