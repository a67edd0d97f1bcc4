//! The trees of partitioned tables in a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::leaf_set::{Leaf, LeafSet};
use nodedb_types::partition::Bound;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, CollectionId};

use super::Snapshot;

/// A lookup structure for partitioned tables and their partitions. It maps each table's original id to its current id,
/// which changes when the table is rewritten.
#[derive(Clone, Default, Debug)]
pub(super) struct Trees {
    partitioned: BTreeMap<CollectionId, CollectionId>,
    /// By the parent and the partition.
    partitions: BTreeMap<(CollectionId, CollectionId), CollectionId>,
}

impl Trees {
    pub fn add(&mut self, table: &Collection) {
        if table.is_partitioned() {
            self.partitioned.insert(table.first_id(), table.id);
        }
        if let Some(own) = &table.properties.partition {
            self.partitions
                .insert((own.parent, table.first_id()), table.id);
        }
    }

    /// Removes a table from the map of partitioned tables and their partitions. A table rewrite puts a new collection into
    /// the old one's entry. If that has already happened to `table`, the entry is kept.
    pub fn remove(&mut self, table: &Collection) {
        if self.partitioned.get(&table.first_id()) == Some(&table.id) {
            self.partitioned.remove(&table.first_id());
        }
        let key = table
            .properties
            .partition
            .as_ref()
            .map(|own| (own.parent, table.first_id()));
        if let Some(key) = key.filter(|key| self.partitions.get(key) == Some(&table.id)) {
            self.partitions.remove(&key);
        }
    }
}

impl Snapshot {
    /// Returns the partitioned table that `table` is a partition of, if any.
    pub fn parent(&self, table: &Collection) -> Option<&Arc<Collection>> {
        let parent = table.properties.partition.as_ref()?.parent;
        self.collection_by_id(*self.trees.partitioned.get(&parent)?)
    }

    /// Iterates over the partitioned tables above `table`, from its parent to the root.
    pub fn ancestors(
        &self,
        table: &Collection,
    ) -> impl Iterator<Item = &Arc<Collection>> + use<'_> {
        std::iter::successors(self.parent(table), move |own| self.parent(own))
    }

    /// Iterates over the foreign keys that can refer to rows of `table`, each with its referencing table. These are the
    /// keys to the table itself, and to the partitioned tables above it.
    pub fn references_reaching(
        &self,
        table: &Collection,
    ) -> impl Iterator<Item = (&Arc<Collection>, &Reference)> + use<'_> {
        let above = self.ancestors(table);
        let ids = std::iter::once(table.id).chain(above.map(|own| own.id));
        ids.flat_map(move |id| self.references_to(id))
    }

    /// Returns a foreign key as if it referred to `table`, which is its target or a partition below that.
    pub fn narrowed(&self, key: &Reference, table: &Collection) -> Reference {
        let mut narrowed = key.clone();
        if let Some(to) = self.collection_by_id(key.to).filter(|to| to.id != table.id) {
            let own = |at: &usize| table.column(&to.columns[*at].name);
            (narrowed.to, narrowed.to_columns) =
                (table.id, key.to_columns.iter().filter_map(own).collect());
        }
        narrowed
    }

    /// The partitions of a table, oldest first.
    pub fn partitions(
        &self,
        table: &Collection,
    ) -> impl Iterator<Item = &Arc<Collection>> + use<'_> {
        let parent = table.first_id();
        let all = self
            .trees
            .partitions
            .range((parent, CollectionId(0))..=(parent, CollectionId(u32::MAX)));
        all.filter_map(|(_, id)| self.collection_by_id(*id))
    }

    /// Returns the partitions of a table at all levels, each after its parent.
    pub fn descendants(&self, table: &Collection) -> Vec<&Arc<Collection>> {
        let (mut all, mut at): (Vec<_>, _) = (self.partitions(table).collect(), 0);
        while let Some(next) = all.get(at).copied() {
            all.extend(self.partitions(next));
            at += 1;
        }
        all
    }

    /// Returns the id of a table, and those of the partitions below it.
    pub fn tree_of(&self, table: CollectionId) -> Vec<CollectionId> {
        let below = self.collection_by_id(table).into_iter();
        let below = below.flat_map(|own| self.descendants(own));
        let all = std::iter::once(table).chain(below.map(|own| own.id));
        all.collect()
    }

    /// Returns the tables that hold the rows of `table`: its partitions at the lowest level, or the table itself.
    pub fn leaves<'c>(&'c self, table: &'c Collection) -> impl Iterator<Item = &'c Collection> {
        let below = self.descendants(table).into_iter().map(|own| &**own);
        below.chain([table]).filter(|own| !own.is_partitioned())
    }

    /// Returns the leaves of a table, with the positions of its columns in each.
    pub fn leaves_of(&self, table: &Collection) -> LeafSet {
        let leaves = self.leaves(table);
        leaves.map(|leaf| Leaf::new(table, leaf)).collect()
    }

    /// Returns all partition bounds that decide which rows a table accepts: its own and those of its ancestors. If the
    /// table or an ancestor is a default partition, the bounds of that partition's siblings are included too.
    pub fn deciding_bounds(&self, table: &Collection) -> Vec<Bound<Vec<u8>>> {
        let (mut all, mut table) = (Vec::new(), table);
        while let (Some(parent), Some(bound)) = (self.parent(table), table.bound()) {
            all.push(bound.clone());
            if *bound == Bound::Default {
                all.extend(
                    self.partitions(parent)
                        .filter_map(|other| other.bound().cloned()),
                );
            }
            table = parent;
        }
        all
    }
}
