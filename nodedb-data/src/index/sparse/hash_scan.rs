//! The hashes by which `CHECK COLLECTION` compares an index of sparse vectors with the rows.
//!
//! A row has one hash for its vector and size, and one for each posting. For a waiting row, all come from its vector.

use std::rc::Rc;

use nodedb_types::datatype::table::sparsevec::Sparse;
use nodedb_types::vector::Metric;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SparseVectors;
use super::bound::size_of_vector;
use super::run::{PostingPage, RowPage, Run};
use crate::index::step::{Step, pay};
use crate::index::{Hashes, mix};
use crate::pace::Budget;
use crate::row_set::RowSet;

fn vector_hash(row: u32, stored: &[u8], size: f64) -> u64 {
    xxh3_64_with_seed(stored, u64::from(row) ^ size.to_bits())
}

fn posting_hash(row: u32, position: u32, element: u32) -> u64 {
    xxh3_64_with_seed(
        [position, element].map(u32::to_le_bytes).as_flattened(),
        row.into(),
    )
}

/// The hash of all entries of a row with this vector.
pub(super) fn row_hash(metric: Metric, row: u32, stored: &[u8]) -> u64 {
    let hash = vector_hash(row, stored, size_of_vector(metric, Sparse(stored)));
    let entries = Sparse(stored).entries();
    entries.fold(hash, |hash, (position, x)| {
        hash ^ posting_hash(row, position, x.to_bits())
    })
}

/// The progress of `CHECK COLLECTION` while it hashes the entries of an index of sparse vectors.
#[derive(Default)]
pub struct SparseHashScan {
    /// The waiting rows and the runs at the beginning, less those that are done.
    left: Option<(RowSet, Vec<Rc<Run>>)>,
    /// The next slot, and the next page of postings, of the last of these runs.
    slot: usize,
    page: usize,
}

impl SparseHashScan {
    pub(super) fn run(
        &mut self,
        index: &SparseVectors,
        hashes: &mut Hashes,
        budget: &Budget,
    ) -> Step<()> {
        let (waiting, runs) = self
            .left
            .get_or_insert_with(|| (index.waiting.clone(), index.runs.clone()));
        while let Some(row) = waiting.next_after(None) {
            let stored = index.vectors.get(row)?.unwrap_or_default();
            mix(hashes, row, row_hash(index.metric, row, &stored));
            waiting.remove(row);
            pay(budget, 3 + stored.len() as u32 / 64)?;
        }
        while let Some(run) = runs.last() {
            let rows = run.pages.get::<RowPage>(0)?;
            let live_at = |slot: usize| {
                rows.0
                    .get(slot)
                    .filter(|(row, _)| run.live.borrow().contains(*row))
            };
            while self.slot < rows.0.len() {
                let mut units = 3;
                if let Some(&(row, size)) = live_at(self.slot) {
                    let stored = index.vectors.get(row)?.unwrap_or_default();
                    mix(hashes, row, vector_hash(row, &stored, size));
                    units += stored.len() as u32 / 1024;
                }
                self.slot += 1;
                pay(budget, units)?;
            }
            while self.page < run.lasts.len() {
                let page = run.pages.get::<PostingPage>(1 + self.page)?;
                for posting in &page.0 {
                    if let Some(&(row, _)) = live_at(posting.slot.into()) {
                        mix(
                            hashes,
                            row,
                            posting_hash(row, posting.position, posting.element),
                        );
                    }
                }
                self.page += 1;
                pay(budget, page.0.len() as u32)?;
            }
            (self.slot, self.page) = (0, 0);
            runs.pop();
        }
        Ok(())
    }
}
