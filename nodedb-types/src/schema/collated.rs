//! Keys on text with a nondeterministic collation, and on composite values. Their indexes have a hidden column of equality
//! keys in place of the value.

use std::sync::Arc;

use super::Reference;
use crate::quote::quoted;
use crate::{Collection, Index};

/// The function with which the hidden column of an index computes equality keys. For an argument that needs no such key,
/// it returns the argument.
pub const KEY_FUNCTION: &str = "ndb_collation_key";

/// Returns the name of the hidden column that has the equality keys of a column.
pub fn key_column_name(of: &str) -> String {
    ["(", &quoted(of), ")"].concat()
}

/// If the column at `at` is a hidden one with the equality keys of another column, returns the position of that column.
pub fn keyed_column(table: &Collection, at: usize) -> Option<usize> {
    let own = &table.columns[at];
    own.default
        .as_ref()
        .filter(|text| own.is_hidden && text.contains(KEY_FUNCTION))?;
    let found = table
        .shown()
        .find(|(_, other)| key_column_name(&other.name) == own.name);
    found.map(|(at, _)| at)
}

/// Returns the positions of an index's columns as they were declared, without the hidden columns of equality keys.
pub fn declared_columns(table: &Collection, columns: &[usize]) -> Vec<usize> {
    columns
        .iter()
        .map(|at| keyed_column(table, *at).unwrap_or(*at))
        .collect()
}

impl Index {
    /// Whether the index backs a `PRIMARY KEY` that is not the key of the table's rows: a deferrable one, or one with a
    /// nondeterministic collation or a composite type.
    pub fn is_primary(&self) -> bool {
        let exclusion = self.properties.exclusion.as_ref();
        self.properties.is_collated_key || exclusion.is_some_and(|own| own.is_primary)
    }
}

impl Reference {
    /// Whether the foreign key references exactly the declared columns of `index`, which is an index of the table `to`.
    pub fn is_to_index(&self, to: &Collection, index: &Index) -> bool {
        let declared = || (index.columns.iter()).map(|at| keyed_column(to, *at).unwrap_or(*at));
        index.columns.len() == self.to_columns.len()
            && declared().all(|at| self.to_columns.contains(&at))
            && (self.to_columns.iter()).all(|at| declared().any(|own| own == *at))
    }

    /// Returns the unique index that this foreign key references. `to` is the referenced table, and `indexes` are its
    /// indexes. `None` if the foreign key references the primary key.
    pub fn index<'a>(&self, to: &Collection, indexes: &'a [Arc<Index>]) -> Option<&'a Arc<Index>> {
        let mut indexes = indexes.iter().filter(|_| !self.is_to(&to.key));
        indexes.find(|index| index.is_key() && self.is_to_index(to, index))
    }
}
