//! The postings of one token. Most tokens occur in few rows, which cost one small list or no
//! allocation at all.

use crate::index::codec::{write_block, write_list};
use crate::set::RowSet;

/// Up to this many rows are kept as a plain list.
const FEW_MAX: usize = 32;
/// Rows that a new list has room for.
const FEW_MIN: usize = 8;

#[derive(Clone, Debug)]
pub(super) enum Rows {
    One(u32),
    /// Ascending.
    Few(Vec<u32>),
    /// More than half of [`FEW_MAX`].
    Many(Box<RowSet>),
}

impl Default for Rows {
    fn default() -> Rows {
        Rows::Few(Vec::new())
    }
}

impl Rows {
    pub(super) fn len(&self) -> u64 {
        match self {
            Rows::One(_) => 1,
            Rows::Few(rows) => rows.len() as u64,
            Rows::Many(rows) => rows.len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn as_few(&self) -> Option<&[u32]> {
        match self {
            Rows::One(only) => Some(std::slice::from_ref(only)),
            Rows::Few(rows) => Some(rows),
            Rows::Many(_) => None,
        }
    }

    /// True when it was not there.
    pub(super) fn insert(&mut self, surrogate: u32) -> bool {
        match self {
            Rows::One(only) => {
                let only = *only;
                if only == surrogate {
                    return false;
                }
                let mut rows = Vec::with_capacity(FEW_MIN);
                rows.extend([only.min(surrogate), only.max(surrogate)]);
                *self = Rows::Few(rows);
                true
            }
            Rows::Few(rows) if rows.is_empty() => {
                *self = Rows::One(surrogate);
                true
            }
            Rows::Few(rows) => {
                // Rows mostly come in ascending order.
                if rows.last().is_some_and(|last| *last < surrogate) {
                    rows.push(surrogate);
                } else if let Err(at) = rows.binary_search(&surrogate) {
                    rows.insert(at, surrogate);
                } else {
                    return false;
                }
                if rows.len() > FEW_MAX {
                    *self = Rows::Many(Box::new(rows.iter().copied().collect()));
                }
                true
            }
            Rows::Many(rows) => rows.insert(surrogate),
        }
    }

    /// True when it was there.
    pub(super) fn remove(&mut self, surrogate: u32) -> bool {
        match self {
            Rows::One(only) if *only == surrogate => {
                *self = Rows::default();
                true
            }
            Rows::One(_) => false,
            Rows::Few(rows) => match rows.binary_search(&surrogate) {
                Ok(at) => {
                    rows.remove(at);
                    true
                }
                Err(_) => false,
            },
            Rows::Many(rows) => {
                let was = rows.remove(surrogate);
                if rows.len() <= FEW_MAX as u64 / 2 {
                    *self = Rows::Few(rows.iter().collect());
                }
                was
            }
        }
    }

    /// Adds those that are among `live`. Returns the units that it took.
    pub(super) fn add_live(&self, live: &RowSet, to: &mut RowSet) -> u32 {
        if let Rows::Many(rows) = self {
            let mut rows = RowSet::clone(rows);
            rows.intersect(live);
            to.union(&rows);
        }
        for row in self.as_few().unwrap_or_default() {
            if live.contains(*row) {
                to.insert(*row);
            }
        }
        1 + (self.len() / 32) as u32
    }

    /// Appends them as a run has them.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        if let Rows::Many(rows) = self {
            rows.blocks()
                .for_each(|(block, ids)| write_block(block, ids, out));
        }
        for block in self
            .as_few()
            .unwrap_or_default()
            .chunk_by(|a, b| a >> 16 == b >> 16)
        {
            write_list(
                (block[0] >> 16) as u16,
                block.iter().map(|row| *row as u16),
                out,
            );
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
                match add {
                    true => prop_assert_eq!(rows.insert(id), model.insert(id)),
                    false => prop_assert_eq!(rows.remove(id), model.remove(&id)),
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
