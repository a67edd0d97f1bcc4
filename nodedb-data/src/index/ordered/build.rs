//! Builds an ordered index by sorting, while its table is written.
//!
//! 1. The build reads the rows, and their entries go to a [`Sorter`].
//! 2. The sorted entries fill the leaves from left to right.
//!
//! Throughout, a write to a row that the build has read changes the tree as usual, and the row is noted. Step 2 skips the
//! entries of the noted rows. If it has stored such an entry already, the write has removed it. So the index is complete with
//! the last sorted entry, and no changes are left to apply.

use nodedb_types::{Result, threshold};

use super::sort::Sorter;
use super::values::Values;
use super::{Content, fits};
use crate::index::step::Step;
use crate::pace::Budget;
use crate::row_set::RowSet;

/// With low thresholds a run has 32 entries, and a merge has two runs.
const LOW_PAGE_BYTES: usize = 64;

/// The state of a build from its first entry until its last entry is in a leaf.
pub(super) struct SortedBuild {
    sorter: Sorter,
    /// The rows that were written since the build has read them.
    pub(super) changed: RowSet,
    /// A buffer for one entry.
    entry: Vec<u8>,
}

impl SortedBuild {
    fn new(values: &Values) -> Box<SortedBuild> {
        let page_bytes = threshold(values.leaf_bytes(), LOW_PAGE_BYTES);
        Box::new(SortedBuild {
            sorter: Sorter::new(page_bytes, values.pages.clone()),
            changed: RowSet::new(),
            entry: Vec::new(),
        })
    }
}

impl Content {
    /// Takes the entry of a row that the build has read. `write` puts the entry into an empty buffer. Fails with 54000 if
    /// the index refuses the entry for its length.
    pub(super) fn collect(
        &mut self,
        surrogate: u32,
        budget: &Budget,
        write: impl FnOnce(&mut Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        let values = &self.values;
        let build = self.build.get_or_insert_with(|| SortedBuild::new(values));
        build.entry.clear();
        write(&mut build.entry)?;
        if fits(&build.entry) {
            build.sorter.push((&build.entry[..], surrogate), budget);
            return Ok(());
        }
        let long = std::mem::take(&mut build.entry);
        self.check(&long)?;
        self.replace(surrogate, None, Some(&long[..]))
    }

    /// Moves the collected entries into the leaves.
    pub(super) fn store_collected(&mut self, budget: &Budget) -> Step<()> {
        if let Some(build) = &mut self.build {
            let merge = build.sorter.merged(budget)?;
            self.values.fill(merge, &build.changed, budget)?;
            self.build = None;
        }
        Ok(())
    }
}
