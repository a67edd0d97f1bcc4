//! The collections from which the events of one table come.
//!
//! The cores know nothing of partitioning. So a reader of a partitioned table reads the events of all its leaf partitions,
//! and gives their rows the table's columns. Any other table is its own only leaf.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_types::row::{self, RowView};
use nodedb_types::{Collection, CollectionId, Result};

use crate::event::WriteEvent;

/// A collection that holds rows of a table.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Leaf {
    pub id: CollectionId,
    /// For each column of the table, its position in this collection, or `None` for a hidden column. It is `None` as a
    /// whole if each visible column has the same position in both.
    pub positions: Option<Arc<[Option<usize>]>>,
}

/// The leaves of one version of a table, in the order of their ids.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeafSet(Vec<Leaf>);

/// How a transaction has changed the leaves of a partitioned table. A leaf with new positions is in both lists.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeafChanges {
    pub added: Vec<Leaf>,
    pub removed: Vec<Leaf>,
}

impl Leaf {
    /// Describes `leaf`, which is `table` itself or a partition below it.
    pub fn new(table: &Collection, leaf: &Collection) -> Leaf {
        let is_in_place = table.shown().all(|(at, column)| {
            let own = leaf.columns.get(at);
            own.is_some_and(|own| !own.is_hidden && own.name == column.name)
        });
        let columns = table.columns.iter();
        let positions = columns.map(|own| leaf.column(&own.name).filter(|_| !own.is_hidden));
        Leaf {
            id: leaf.id,
            positions: (!is_in_place).then(|| positions.collect()),
        }
    }

    /// Where this collection has the column `at` of `table`. `None` for a hidden column of a partitioned table.
    pub fn position(&self, table: &Collection, at: usize) -> Option<usize> {
        match &self.positions {
            Some(positions) => positions.get(at).copied().flatten(),
            None => (self.id == table.id || !table.columns[at].is_hidden).then_some(at),
        }
    }

    /// Whether a row of this collection can be read as a row of `table`.
    pub fn has_layout_of(&self, table: &Collection) -> bool {
        (0..table.columns.len()).all(|at| self.position(table, at) == Some(at))
    }

    /// Returns an event of this collection with rows in the layout of `table`. Fails with XX001 if a row is malformed.
    pub fn converted(&self, table: &Collection, event: &WriteEvent) -> Result<WriteEvent> {
        if self.has_layout_of(table) {
            return Ok(event.clone());
        }
        let convert = |stored: &[u8]| {
            let view = RowView::new(stored)?;
            let cell = |at| (self.position(table, at)).map_or(Ok(None), |at| view.column_bytes(at));
            let cells = (0..table.columns.len()).map(cell);
            row::of_cells(&cells.collect::<Result<Vec<_>>>()?).map(Arc::from)
        };
        Ok(WriteEvent {
            before: event.before.as_deref().map(convert).transpose()?,
            after: event.after.as_deref().map(convert).transpose()?,
            ..event.clone()
        })
    }
}

impl FromIterator<Leaf> for LeafSet {
    fn from_iter<T: IntoIterator<Item = Leaf>>(leaves: T) -> LeafSet {
        let mut leaves = Vec::from_iter(leaves);
        leaves.sort();
        LeafSet(leaves)
    }
}

impl LeafSet {
    /// The leaves of a table that is not partitioned.
    pub fn only(id: CollectionId) -> LeafSet {
        let positions = None;
        LeafSet(vec![Leaf { id, positions }])
    }

    /// The ids, in ascending order.
    pub fn ids(&self) -> Arc<[CollectionId]> {
        self.0.iter().map(|leaf| leaf.id).collect()
    }

    pub fn get(&self, id: CollectionId) -> Option<&Leaf> {
        let at = self.0.binary_search_by_key(&id, |leaf| leaf.id).ok()?;
        Some(&self.0[at])
    }

    pub fn changes_to(&self, next: &LeafSet) -> LeafChanges {
        let lacking = |all: &LeafSet, other: &LeafSet| {
            let is_lacking = |leaf: &&Leaf| other.get(leaf.id) != Some(leaf);
            all.0.iter().filter(is_lacking).cloned().collect()
        };
        LeafChanges {
            added: lacking(next, self),
            removed: lacking(self, next),
        }
    }

    /// The leaves of `table`, which `changes` have made of the version that has these leaves.
    #[must_use]
    pub fn after(self, changes: &LeafChanges, table: &Collection) -> LeafSet {
        self.replacing(table, &changes.removed, &changes.added)
    }

    /// The leaves of `table`, of which `changes` have made the version that has these leaves.
    #[must_use]
    pub fn before(self, changes: &LeafChanges, table: &Collection) -> LeafSet {
        self.replacing(table, &changes.added, &changes.removed)
    }

    fn replacing(self, table: &Collection, old: &[Leaf], new: &[Leaf]) -> LeafSet {
        if !table.is_partitioned() {
            return LeafSet::only(table.id);
        }
        let old = BTreeSet::from_iter(old.iter().map(|leaf| leaf.id));
        let kept = self.0.into_iter().filter(|leaf| !old.contains(&leaf.id));
        kept.chain(new.iter().cloned()).collect()
    }
}
