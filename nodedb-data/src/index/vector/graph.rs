//! The HNSW graph of one shard: its links, and which rows it covers.
//!
//! It follows Malkov and Yashunin, "Efficient and robust approximate nearest neighbor search using Hierarchical
//! Navigable Small World graphs" (2018). A node is a surrogate, and its level comes from a hash of that. Each level has
//! a record of links for each of its nodes: their surrogates (4 bytes each), filled up with zeros.
//!
//! A commit must name its pages beforehand, which a search cannot. So a commit changes only the [`Sets`], and
//! background work brings the links up to date:
//!
//! 1. A new vector is *unlinked*. Queries scan such rows.
//! 2. An [insertion](super::insertion) makes it a *node*.
//! 3. When its vector is deleted or replaced, the node is *stale*. Walks pass through it but do not return it. With a
//!    new vector it is also *moved*, and queries scan it.
//! 4. A [sweep](super::sweep) replaces the links to stale nodes and removes these. Moved rows are then unlinked.
//!
//! The graph is valid after every step of that work, so a checkpoint may come at any time.

use nodedb_bridge::op::vector::Options;
use nodedb_types::Result;
use xxhash_rust::xxh3::xxh3_64;

use super::records::Records;
use crate::index::codec::{self, read_set_entry, sets_part};
use crate::index::pages::Pages;
use crate::index::snapshot::{LoadedPart, SnapshotPart};
use crate::index::step::Step;
use crate::pace::{BLOCK_OPERATION, Budget};
use crate::row_set::RowSet;

/// The number of levels in an HNSW graph. If `m` is 16, one node in a million reaches the highest level.
pub(super) const LEVELS: usize = 6;
/// The number of parts in a graph's snapshot: one for the row sets, and a page directory for each level.
pub(super) const PARTS: usize = 1 + LEVELS;
/// Bytes of a page of the lowest level. An insertion changes many, so they are small.
const PAGE_BYTES: usize = 8 << 10;
/// A level has at most one of so many nodes of the level below.
const LEVEL_RATIO_MIN: usize = 8;

/// The sets of row ids that track each row's state in the HNSW graph, such as being a node, waiting for insertion, or
/// having an outdated node.
#[derive(Default)]
pub(super) struct Sets {
    pub nodes: RowSet,
    /// The rows that still need to be linked to their neighbours in the HNSW graph. Such a row is not inserted yet, is
    /// being inserted, or is in the graph but poorly linked.
    pub unlinked: RowSet,
    /// The rows whose vector was deleted or replaced, but whose old node has not been removed from the HNSW graph yet. No
    /// row is both here and in the field `nodes`.
    pub stale: RowSet,
    /// The rows that have a new vector while their old, stale node is still in the HNSW graph.
    pub moved: RowSet,
}

impl Sets {
    fn all(&self) -> [&RowSet; 4] {
        [&self.nodes, &self.unlinked, &self.stale, &self.moved]
    }

    /// Whether a vector search can find the row, because it is a graph node or waits to become one.
    pub(super) fn covers(&self, row: u32) -> bool {
        self.nodes.contains(row) || self.unlinked.contains(row) || self.moved.contains(row)
    }

    /// The cost in work units of one set operation over all of these row sets.
    pub(super) fn units(&self) -> u32 {
        let blocks: usize = self.all().map(|set| set.blocks().count()).iter().sum();
        BLOCK_OPERATION * blocks as u32
    }

    pub(super) fn bytes(&self) -> usize {
        self.all().map(RowSet::heap_bytes).iter().sum()
    }
}

pub(super) struct Graph {
    pub options: Options,
    /// The node at which searches of the HNSW graph start. It is a node of the highest level, but it may have become stale
    /// (its vector deleted or replaced).
    pub entry: u32,
    /// The number of nodes that were added to or removed from this HNSW graph since the server started.
    pub changes: u64,
    levels: [Records<1>; LEVELS],
    sets: Sets,
    /// The id of the sets in snapshots; none once they have changed.
    sets_id: Option<u64>,
}

impl Graph {
    pub(super) fn new(options: Options, pages: &Pages) -> Graph {
        let level = |level| match level {
            0 => Records::new([8 * options.m], PAGE_BYTES, pages),
            // Few rows have a record there, so a page covers as many as it can.
            _ => Records::new([4 * options.m], usize::MAX, pages),
        };
        Graph {
            options,
            entry: 0,
            changes: 0,
            levels: std::array::from_fn(level),
            sets: Sets::default(),
            sets_id: None,
        }
    }

    #[inline]
    pub(super) fn sets(&self) -> &Sets {
        &self.sets
    }

    pub(super) fn sets_mut(&mut self) -> &mut Sets {
        self.sets_id = None;
        &mut self.sets
    }

    pub(super) fn has_entry(&self) -> bool {
        self.sets.nodes.contains(self.entry)
    }

    /// Returns the highest level of the HNSW graph on which the row's node appears.
    pub(super) fn level_of(&self, row: u32) -> usize {
        let ratio = self.options.m.max(LEVEL_RATIO_MIN) as u64;
        let hash = xxh3_64(&row.to_le_bytes()).max(1);
        ((u64::MAX / hash).ilog(ratio) as usize).min(LEVELS - 1)
    }

    /// The maximum number of links of a node on this level.
    pub(super) fn links_max(&self, level: usize) -> usize {
        match level {
            0 => 2 * self.options.m,
            _ => self.options.m,
        }
    }

    /// Calls `see` with each link of a node on a level.
    #[inline]
    pub(super) fn each_link(&self, level: usize, row: u32, see: impl FnMut(u32)) -> Step<()> {
        if let Some((page, slot)) = self.levels[level].get(row)? {
            let (links, _) = page.field(0, slot).as_chunks();
            let links = links.iter().map(|link| u32::from_le_bytes(*link));
            links.take_while(|link| *link != 0).for_each(see);
        }
        Ok(())
    }

    pub(super) fn links(&self, level: usize, row: u32) -> Step<Vec<u32>> {
        let mut links = Vec::with_capacity(self.links_max(level) + 1);
        self.each_link(level, row, |link| links.push(link))?;
        Ok(links)
    }

    pub(super) fn set_links(&mut self, level: usize, row: u32, links: &[u32]) -> Step<()> {
        assert!(links.len() <= self.links_max(level));
        self.levels[level].page(row)?;
        let mut record = vec![[0; 4]; self.links_max(level)];
        for (bytes, link) in record.iter_mut().zip(links) {
            *bytes = link.to_le_bytes();
        }
        Ok(self.levels[level].set(row, [record.as_flattened()])?)
    }

    pub(super) fn remove_links(&mut self, level: usize, row: u32) -> Step<()> {
        if self.levels[level].get(row)?.is_some() {
            self.levels[level].remove(row)?;
        }
        Ok(())
    }

    /// Records that a commit has changed a row's vector. `is_linkable` says whether the row now has a vector that belongs
    /// in the graph.
    pub(super) fn note_change(&mut self, row: u32, is_linkable: bool) {
        let sets = &mut self.sets;
        let was_node = sets.nodes.remove(row);
        if was_node {
            sets.unlinked.remove(row);
            sets.stale.insert(row);
            self.changes += 1;
        }
        let waiting = if sets.stale.contains(row) {
            &mut sets.moved
        } else {
            &mut sets.unlinked
        };
        let is_changed = if is_linkable {
            waiting.insert(row)
        } else {
            waiting.remove(row)
        };
        if was_node || is_changed {
            self.sets_id = None;
        }
    }

    /// Forces a rebuild of the HNSW graph. Every node is treated as if its vector had been replaced, so it is removed and
    /// inserted again.
    pub(super) fn discard(&mut self) {
        self.changes += self.sets.nodes.len();
        let sets = self.sets_mut();
        let nodes = std::mem::take(&mut sets.nodes);
        sets.unlinked.subtract(&nodes);
        sets.stale.union(&nodes);
        sets.moved.union(&nodes);
    }

    /// Returns the [`PARTS`] parts of the graph's snapshot.
    pub(super) fn save(&mut self, pages: &Pages) -> impl Iterator<Item = SnapshotPart> {
        let id = *self.sets_id.get_or_insert_with(|| pages.part_id());
        let sets = sets_part(id, (0..).zip(self.sets.all()));
        std::iter::once(sets).chain(self.levels.iter_mut().map(Records::save))
    }

    /// Loads one part of the graph's snapshot. `at` is its position among the graph's parts.
    pub(super) fn load(
        &mut self,
        at: usize,
        part: &mut LoadedPart<'_>,
        budget: &Budget,
    ) -> Step<()> {
        if let Some(level) = at.checked_sub(1) {
            return self.levels[level].load(part, budget);
        }
        self.sets_id = Some(part.id);
        part.entries(budget, |reader| self.read_entry(reader))
    }

    fn read_entry(&mut self, reader: &mut codec::Reader<'_>) -> Result<()> {
        let mut read = codec::Sets::new();
        read_set_entry(reader, &mut read)?;
        let sets = &mut self.sets;
        let all = [
            &mut sets.nodes,
            &mut sets.unlinked,
            &mut sets.stale,
            &mut sets.moved,
        ];
        for (number, set) in (0..).zip(all) {
            set.union(&read.remove(&number).unwrap_or_default());
        }
        Ok(())
    }
}
