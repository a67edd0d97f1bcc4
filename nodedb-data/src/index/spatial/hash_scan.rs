//! The hashes that `CHECK COLLECTION` compares. A row has an entry in the store and, if its
//! geometry has bounds, one in the tree. Each structure is read in its own order.

use std::rc::Rc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SpatialIndex;
use super::bounds::Bounds;
use super::run::Run;
use super::store::{SpatialValue, null_hash};
use crate::index::step::{Step, pay};
use crate::index::{Hashes, mix};
use crate::pace::{Budget, INDEX_STEP};

fn bounds_hash(row: u32, bounds: Bounds) -> u64 {
    xxh3_64_with_seed(&bounds.to_bytes(), u64::from(row))
}

/// Returns the combined hash of a row's spatial index entries, for `CHECK COLLECTION`.
pub(super) fn row_hash(row: u32, spatial_value: Option<SpatialValue<'_>>) -> u64 {
    let Some(spatial_value) = spatial_value else {
        return null_hash(row);
    };
    spatial_value.hash(row)
        ^ spatial_value
            .bounds()
            .map_or(0, |bounds| bounds_hash(row, bounds))
}

/// The position of the hash scan that `CHECK COLLECTION` runs over all entries of a spatial index.
#[derive(Default)]
pub struct SpatialHashScan {
    /// The last row of the store that was hashed.
    after: Option<u32>,
    /// The runs that are left, once the tail is hashed, and the next entry of the last of them.
    runs: Option<Vec<Rc<Run>>>,
    at: usize,
}

impl SpatialHashScan {
    pub(super) fn add_hashes(
        &mut self,
        index: &SpatialIndex,
        hashes: &mut Hashes,
        budget: &Budget,
    ) -> Step<()> {
        let runs = self.runs.get_or_insert_with(|| {
            for entry in index.tree.live_tail() {
                mix(
                    hashes,
                    entry.surrogate,
                    bounds_hash(entry.surrogate, entry.bounds),
                );
                budget.spend(INDEX_STEP);
            }
            index.tree.runs().to_vec()
        });
        while let Some(run) = runs.last() {
            let leaf = run.leaf(self.at)?;
            for entry in leaf
                .iter()
                .filter(|entry| run.live.borrow().contains(entry.surrogate))
            {
                mix(
                    hashes,
                    entry.surrogate,
                    bounds_hash(entry.surrogate, entry.bounds),
                );
            }
            self.at += leaf.len();
            if self.at == run.len() {
                self.at = 0;
                runs.pop();
            }
            pay(budget, leaf.len() as u32 * INDEX_STEP)?;
        }
        while let Some(row) = index.store.next_after(self.after) {
            let found = index.store.get(row)?;
            mix(
                hashes,
                row,
                found.map_or(null_hash(row), |found| found.spatial_value().hash(row)),
            );
            self.after = Some(row);
            pay(budget, 2 * INDEX_STEP)?;
        }
        Ok(())
    }
}
