//! New rows with their keys in one buffer. A load sends its rows like this, so that no row needs an
//! allocation of its own.

use nodedb_types::limits::STAGE_CHUNK_BYTES_MAX;

/// One row of a bulk load, with its key and its line number in the input. It borrows from a [`RowList`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadRow<'a> {
    pub key: &'a [u8],
    /// The row, encoded by `nodedb_types::row`.
    pub row: &'a [u8],
    /// The row's line number in the client's input.
    pub line: u64,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// Where the key and the row end in the list's bytes.
    key_end: usize,
    end: usize,
    line: u64,
}

/// A list of encoded rows and their keys for a bulk load, packed into one buffer in insertion order.
#[derive(Debug, Clone, Default)]
pub struct RowList {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    key_bytes: usize,
}

impl RowList {
    /// The overhead of one row in bytes, in addition to its key and content.
    pub const ENTRY_BYTES: usize = size_of::<Entry>();

    /// Creates an empty list with a capacity slightly above the size of `other`.
    pub fn with_room_of(other: &RowList) -> RowList {
        // A large row says nothing about the next ones.
        let bytes = other.bytes().min(STAGE_CHUNK_BYTES_MAX);
        RowList {
            bytes: Vec::with_capacity(bytes + bytes / 4),
            entries: Vec::with_capacity(other.len() + other.len() / 4),
            key_bytes: 0,
        }
    }

    #[inline]
    pub fn push(&mut self, row: LoadRow<'_>) {
        self.bytes.extend_from_slice(row.key);
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(row.row);
        self.key_bytes += row.key.len();
        self.entries.push(Entry {
            key_end,
            end: self.bytes.len(),
            line: row.line,
        });
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The total size of the encoded keys and rows in the list, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The total size of the encoded keys of all rows in the list, in bytes.
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Returns the row at index `at`. Panics if the index is out of bounds.
    #[inline]
    pub fn get(&self, at: usize) -> LoadRow<'_> {
        let start = at.checked_sub(1).map_or(0, |last| self.entries[last].end);
        let Entry { key_end, end, line } = self.entries[at];
        LoadRow {
            key: &self.bytes[start..key_end],
            row: &self.bytes[key_end..end],
            line,
        }
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = LoadRow<'_>> {
        (0..self.len()).map(|at| self.get(at))
    }
}

impl<'a> FromIterator<LoadRow<'a>> for RowList {
    fn from_iter<I: IntoIterator<Item = LoadRow<'a>>>(rows: I) -> RowList {
        let mut list = RowList::default();
        rows.into_iter().for_each(|row| list.push(row));
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_come_back() {
        let rows = [(&b"k"[..], &b"row"[..]), (b"", b"r"), (b"key", b"")];
        let rows = rows.map(|(key, row)| LoadRow { key, row, line: 7 });
        let list: RowList = rows.into_iter().collect();
        assert!(list.iter().eq(rows));
        assert_eq!((list.len(), list.bytes(), list.key_bytes()), (3, 8, 4));
        assert!(RowList::with_room_of(&list).is_empty());
    }
}
