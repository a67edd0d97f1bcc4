//! The postings of one token in the tail. Most tokens occur in one row, which costs no allocation.

use super::postings::{self, Posting};
use crate::index::codec::write_block;
use crate::row_set::{BlockSet, RowSet};

/// Postings that a new list has room for.
const MANY_MIN: usize = 4;

#[derive(Clone, Debug)]
pub(super) enum Rows {
    One(Posting),
    /// The token has several postings, sorted by row. Inserting in the middle is cheap, because the in-memory tail of the
    /// index has few documents.
    Many(Vec<Posting>),
}

impl Default for Rows {
    fn default() -> Rows {
        Rows::Many(Vec::new())
    }
}

impl Rows {
    pub(super) fn len(&self) -> u64 {
        self.all().len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn all(&self) -> &[Posting] {
        match self {
            Rows::One(only) => std::slice::from_ref(only),
            Rows::Many(all) => all,
        }
    }

    /// Returns the postings of the rows at or above `row`.
    pub(super) fn starting_at(&self, row: u32) -> &[Posting] {
        let all = self.all();
        &all[all.partition_point(|posting| posting.row < row)..]
    }

    /// Adds a posting. If its row already has a posting, the new one replaces it.
    pub(super) fn insert(&mut self, new: Posting) {
        match self {
            Rows::One(only) => {
                let mut all = Vec::with_capacity(MANY_MIN);
                all.push(*only);
                *self = Rows::Many(all);
                self.insert(new);
            }
            Rows::Many(all) => match all.last() {
                None => *self = Rows::One(new),
                // Rows mostly come in ascending order.
                Some(last) if last.row < new.row => all.push(new),
                Some(_) => match all.binary_search_by_key(&new.row, |posting| posting.row) {
                    Ok(at) => all[at] = new,
                    Err(at) => all.insert(at, new),
                },
            },
        }
    }

    pub(super) fn remove(&mut self, row: u32) {
        match self {
            Rows::One(only) if only.row == row => *self = Rows::default(),
            Rows::One(_) => {}
            Rows::Many(all) => {
                if let Ok(at) = all.binary_search_by_key(&row, |posting| posting.row) {
                    all.remove(at);
                }
            }
        }
    }

    fn blocks(&self) -> impl Iterator<Item = (u16, BlockSet)> {
        let blocks = self.all().chunk_by(|a, b| a.row >> 16 == b.row >> 16);
        blocks.map(|block| {
            let ids = block.iter().map(|posting| posting.row as u16).collect();
            ((block[0].row >> 16) as u16, BlockSet::from_ascending(ids))
        })
    }

    /// Adds the token's rows that are in `live` to `to`. Returns the cost in work units.
    pub(super) fn add_live(&self, live: &RowSet, to: &mut RowSet) -> u32 {
        if self.all().len() <= 2 * MANY_MIN {
            for posting in self.all().iter().filter(|one| live.contains(one.row)) {
                to.insert(posting.row);
            }
            return 1;
        }
        for (block, mut ids) in self.blocks() {
            if let Some(live) = live.block(block) {
                ids.intersect(live);
                to.add_block(block, ids);
            }
        }
        postings::units(self.all().len() / 4)
    }

    /// Encodes the rows that contain this token and appends them to `out`, in the format that a sorted run's token table
    /// uses.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for (block, ids) in self.blocks() {
            write_block(block, &ids, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_equal_the_model(
            steps in prop::collection::vec((any::<bool>(), 0u32..3, 0u32..40), 0..300),
            dead in prop::collection::btree_set((0u32..3, 0u32..40), 0..20),
        ) {
            let (mut rows, mut model) = (Rows::default(), BTreeSet::new());
            for (add, block, low) in steps {
                let id = block << 16 | low;
                if add {
                    rows.insert(Posting { row: id, ..Posting::default() });
                    model.insert(id);
                } else {
                    rows.remove(id);
                    model.remove(&id);
                }
                prop_assert_eq!(rows.len(), model.len() as u64);
            }
            model.retain(|id| !dead.contains(&(id >> 16, id & 0xffff)));
            let live: RowSet = model.into_iter().collect();
            let (mut added, mut read, mut bytes) = (RowSet::new(), RowSet::new(), Vec::new());
            rows.add_live(&live, &mut added);
            rows.encode(&mut bytes);
            crate::index::text::run::add_rows(&bytes, &live, &mut read).unwrap();
            prop_assert_eq!((&added, &read), (&live, &live));
        }
    }
}
