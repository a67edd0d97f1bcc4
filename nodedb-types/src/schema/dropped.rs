//! The hidden columns that keep the position of something that was dropped. Stored rows may still have values in them.

use super::Collection;

/// The beginning of a dropped column's name, as in PostgreSQL.
pub const DROPPED_PREFIX: &str = "........pg.dropped.";
/// The name of a hidden column whose expression index was dropped.
pub const VACANT: &str = "........vacant........";

impl Collection {
    /// Returns the positions of the columns that are named like dropped ones. It also works on the reduced definition
    /// that cores receive. A user can choose such a name, so check that a column is hidden before erasing it.
    pub fn dropped_columns(&self) -> Vec<usize> {
        let is_dropped = |at: &usize| {
            let name = &self.columns[*at].name;
            (name.starts_with(DROPPED_PREFIX) || name == VACANT) && !self.is_key(*at)
        };
        (0..self.columns.len()).filter(is_dropped).collect()
    }
}
