//! The points of a chunk of 1,024 surrogates, as a page.
//!
//! On disk: a bit for each surrogate that has a point (128 bytes, lowest first), then x and y (f64) of these.

use nodedb_types::Result;
use nodedb_types::limits::CHUNK_IDS;
use nodedb_types::simd::bands::{Points, ROW};

use crate::index::codec::Reader;
use crate::index::pages::Content;

const SLOTS: usize = CHUNK_IDS as usize;

#[derive(Clone, Default)]
pub(super) struct PointPage {
    present: [u64; SLOTS / ROW],
    /// Up to the last row of 64 that has had a point.
    rows: Vec<Points>,
}

/// The first row id of the chunk that contains `row`.
pub(super) fn chunk_of(row: u32) -> u32 {
    row - row % CHUNK_IDS
}

fn split(row: u32) -> (usize, usize) {
    (row as usize % SLOTS / ROW, row as usize % ROW)
}

impl PointPage {
    pub(super) fn is_empty(&self) -> bool {
        self.present.iter().all(|word| *word == 0)
    }

    fn has(&self, row: u32) -> bool {
        let (word, at) = split(row);
        self.present[word] >> at & 1 == 1
    }

    pub(super) fn get(&self, row: u32) -> Option<[f64; 2]> {
        let (word, at) = split(row);
        self.has(row).then(|| self.rows[word][at])
    }

    /// Returns the points of 64 consecutive rows, starting at the row id `first`. A bitmask tells which of these rows have
    /// a point.
    #[inline]
    pub(super) fn row(&self, first: u32) -> Option<(u64, &Points)> {
        let (word, _) = split(first);
        Some((self.present[word], self.rows.get(word)?))
    }

    pub(super) fn set(&mut self, row: u32, point: Option<[f64; 2]>) {
        let (word, at) = split(row);
        self.present[word] &= !(1 << at);
        if let Some(point) = point {
            if self.rows.len() <= word {
                self.rows.resize(word + 1, [[0.0; 2]; ROW]);
            }
            self.rows[word][at] = point;
            self.present[word] |= 1 << at;
        }
    }
}

impl Content for PointPage {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.present.iter().flat_map(|word| word.to_le_bytes()));
        for point in (0..CHUNK_IDS).filter_map(|row| self.get(row)) {
            out.extend_from_slice(point.map(f64::to_le_bytes).as_flattened());
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<PointPage> {
        let mut page = PointPage::default();
        for word in &mut page.present {
            *word = reader.u64()?;
        }
        for row in 0..CHUNK_IDS {
            if page.has(row) {
                page.set(
                    row,
                    Some([reader.u64()?, reader.u64()?].map(f64::from_bits)),
                );
            }
        }
        Ok(page)
    }

    fn memory(&self) -> usize {
        size_of::<PointPage>() + self.rows.capacity() * size_of::<Points>()
    }
}
