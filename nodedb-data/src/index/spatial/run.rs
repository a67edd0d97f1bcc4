//! A packed R-tree: entries in the order of a Hilbert curve, with the bounds of every 16 of them,
//! of every 16 of those, and so on (Kamel and Faloutsos, "On Packing R-trees", 1993).
//!
//! Since the entries are in order, merging runs is merging lists, and since every node but the
//! last of a level is full, a node's entries follow from its position. So a search needs no
//! stack: at an entry where nodes begin it looks at the largest of them first and jumps over the
//! first that is not met.
//!
//! The entries lie in pages. The bounds of the nodes stay in memory, a byte for each entry. A run's
//! part of a snapshot has for each page its id (4 bytes), its number of entries (2) and the bounds
//! of its leaves (16 each).

use std::cell::RefCell;
use std::ops::{Deref, Range};
use std::rc::Rc;

use nodedb_types::Result;

use super::bounds::Bounds;
use crate::index::codec::Reader;
use crate::index::pages::{Content, PageList, Pages};
use crate::index::snapshot::{SnapshotPart, malformed};
use crate::index::step::Step;
use crate::row_set::RowSet;

const FANOUT_BITS: usize = 4;
const FANOUT: usize = 1 << FANOUT_BITS;
/// Entries of a page: the leaves that fit a slot. Tests have more pages.
const PAGE_ENTRIES: usize = FANOUT * if cfg!(test) { 2 } else { 25 };
/// Nodes of one level that an estimate looks at.
const ESTIMATE_NODES: usize = 256;

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) bounds: Bounds,
    pub(super) surrogate: u32,
}

/// On disk an entry is its bounds (16 bytes) and its surrogate (4).
impl Content for Vec<Entry> {
    fn encode(&self, out: &mut Vec<u8>) {
        for entry in self {
            out.extend(entry.bounds.to_bytes());
            out.extend(entry.surrogate.to_le_bytes());
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Vec<Entry>> {
        let mut entries = Vec::with_capacity(reader.left() / size_of::<Entry>());
        while !reader.is_at_end() {
            entries.push(Entry {
                bounds: Bounds::from_bytes(&reader.array()?),
                surrogate: reader.u32()?,
            });
        }
        Ok(entries)
    }

    fn memory(&self) -> usize {
        self.capacity() * size_of::<Entry>()
    }
}

/// A handle to the entries of one leaf node of a packed R-tree. The handle keeps the page with those entries in memory.
pub(super) struct Leaf(Rc<Vec<Entry>>, Range<usize>);

impl Deref for Leaf {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        &self.0[self.1.clone()]
    }
}

/// The children of a node in a packed R-tree: entries, or nodes of the level below.
pub(super) enum Children<'a> {
    Entries(Leaf),
    /// The position of the first child node in the level below, and the bounds of the child nodes.
    Nodes(u32, &'a [Bounds]),
}

/// A packed R-tree. Its entries never change after it is built.
pub(super) struct Run {
    /// Its name in snapshots.
    id: u64,
    pages: PageList,
    len: usize,
    /// The rows whose entries in this packed R-tree are current: the row has not been deleted or given another geometry
    /// since.
    pub(super) live: RefCell<RowSet>,
    /// The lowest first; the highest has one node.
    levels: Vec<Vec<Bounds>>,
}

impl Run {
    /// Returns the number of entries in the packed R-tree, including stale entries of changed or deleted rows.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the leaf that begins at entry `at`.
    pub(super) fn leaf(&self, at: usize) -> Step<Leaf> {
        let first = at % PAGE_ENTRIES;
        Ok(Leaf(
            self.pages.get(at / PAGE_ENTRIES)?,
            first..first + FANOUT.min(self.len - at),
        ))
    }

    /// The level of the root node. Level 0 is the lowest.
    pub(super) fn top_level(&self) -> u32 {
        self.levels.len() as u32 - 1
    }

    /// Returns the children of the node at position `at` of a level.
    pub(super) fn children(&self, level: u32, at: u32) -> Step<Children<'_>> {
        let (first, level) = (at as usize * FANOUT, level as usize);
        let range = |len: usize| first..(first + FANOUT).min(len);
        Ok(match level.checked_sub(1) {
            None => Children::Entries(self.leaf(first)?),
            Some(below) => {
                let nodes = &self.levels[below];
                Children::Nodes(first as u32, &nodes[range(nodes.len())])
            }
        })
    }

    /// Advances an R-tree search that has reached the leaf beginning at entry `at`. Returns that leaf, and the entry at
    /// which the search continues.
    ///
    /// The leaf is `None` if it is skipped. That happens if `meets` rejects the leaf's bounds, or those of an ancestor node
    /// whose first leaf it is.
    pub(super) fn step(
        &self,
        at: usize,
        meets: impl Fn(&Bounds) -> bool,
    ) -> Step<(Option<Leaf>, usize)> {
        let len = self.len;
        for (level, nodes) in self.levels.iter().enumerate().rev() {
            let bits = (level + 1) * FANOUT_BITS;
            if at & ((1 << bits) - 1) == 0 && !meets(&nodes[at >> bits]) {
                return Ok((None, (at + (1 << bits)).min(len)));
            }
        }
        let end = (at + FANOUT).min(len);
        Ok((Some(self.leaf(at)?), end))
    }

    /// Estimates how many entries intersect the boxes. It assumes that the entries are spread evenly within the nodes of a
    /// middle level.
    pub(super) fn estimate(&self, boxes: &[[f64; 4]]) -> f64 {
        let nodes_of = |(level, nodes): (usize, &Vec<Bounds>)| {
            let per_node = (self.len as f64 / nodes.len() as f64)
                .min((1u64 << ((level + 1) * FANOUT_BITS)) as f64);
            let share = |bounds: &Bounds| boxes.iter().map(|b| bounds.share(b)).sum::<f64>();
            let meets = |bounds: &&Bounds| boxes.iter().any(|b| bounds.meets(b));
            let parents = self.levels.get(level + 1).map_or(&[][..], Vec::as_slice);
            let children = nodes.chunks(FANOUT).enumerate();
            let near = children.filter(|(at, _)| parents.get(*at).is_none_or(|p| meets(&p)));
            let met = near.flat_map(|(_, nodes)| nodes).filter(meets);
            met.map(|bounds| share(bounds) * per_node).sum()
        };
        let levels = self.levels.iter().enumerate();
        let mut fine = levels.skip_while(|(_, nodes)| nodes.len() > ESTIMATE_NODES);
        fine.next().map_or(0.0, nodes_of)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let nodes: usize = self.levels.iter().map(Vec::capacity).sum();
        nodes * size_of::<Bounds>() + self.live.borrow().heap_bytes()
    }

    pub(super) fn save(self: &Rc<Run>) -> SnapshotPart {
        let run = self.clone();
        SnapshotPart::list(run.id, run.pages.ids().len(), move |at, out| {
            let first = at * PAGE_ENTRIES;
            let entries = PAGE_ENTRIES.min(run.len - first);
            out.extend(run.pages.ids()[at].0.to_le_bytes());
            out.extend((entries as u16).to_le_bytes());
            for bounds in &run.levels[0][first / FANOUT..][..entries.div_ceil(FANOUT)] {
                out.extend(bounds.to_bytes());
            }
        })
    }
}

/// Builds a packed R-tree (a run) from entries in Hilbert order, or from a snapshot.
pub(super) struct Builder {
    run: Run,
    page: Vec<Entry>,
}

impl Builder {
    pub(super) fn new(pages: &Pages) -> Builder {
        let run = Run {
            id: 0,
            pages: PageList::new(pages),
            len: 0,
            live: RefCell::default(),
            levels: vec![Vec::new()],
        };
        Builder {
            run,
            page: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.cover(entry.bounds, 1);
        self.page.push(entry);
        if self.page.len() == PAGE_ENTRIES {
            self.end_page();
        }
    }

    fn end_page(&mut self) {
        if !self.page.is_empty() {
            self.run.pages.push(self.page.clone());
            self.page.clear();
        }
    }

    /// Extends the nodes above the next entries, which are of one leaf.
    fn cover(&mut self, bounds: Bounds, entries: usize) {
        let Run { len, levels, .. } = &mut self.run;
        for (level, nodes) in levels.iter_mut().enumerate() {
            match nodes.get_mut(*len >> ((level + 1) * FANOUT_BITS)) {
                Some(node) => node.extend(&bounds),
                None => nodes.push(bounds),
            }
        }
        if let Some([first, second]) = levels.last().map(Vec::as_slice) {
            let mut root = *first;
            root.extend(second);
            levels.push(vec![root]);
        }
        *len += entries;
    }

    /// Reads the description of the packed R-tree's next page from an index snapshot.
    pub(super) fn read_page(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        self.run.pages.adopt(reader)?;
        let entries = usize::from(reader.u16()?);
        if !(1..=PAGE_ENTRIES).contains(&entries) || !self.run.len.is_multiple_of(PAGE_ENTRIES) {
            return Err(malformed("a page of a run has another length"));
        }
        for first in (0..entries).step_by(FANOUT) {
            self.cover(
                Bounds::from_bytes(&reader.array()?),
                FANOUT.min(entries - first),
            );
        }
        Ok(())
    }

    /// Returns the finished packed R-tree, or `None` if it has no entries.
    pub(super) fn finish(mut self, id: u64, live: RowSet) -> Option<Rc<Run>> {
        self.end_page();
        self.run.levels.iter_mut().for_each(Vec::shrink_to_fit);
        (self.run.id, self.run.live) = (id, RefCell::new(live));
        (self.run.len > 0).then(|| Rc::new(self.run))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.run.heap_bytes()
    }
}
