//! Tracks the live bytes of each row log segment, to choose segments for compaction.
//!
//! A segment becomes *sparse*, once, when less than half of its bytes are live. Compaction
//! (`crate::core::compaction`) then moves its live rows, so that it can be freed. So a row log
//! takes at most about twice the bytes of its live versions.

use std::collections::BTreeSet;

use super::page_table::GROUP;

/// How full one segment of the row store is. `used` counts the bytes of all row versions written to it, and `live` the
/// bytes of those that are still needed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Fill {
    pub used: u32,
    /// The bytes in this segment that hold row versions that are still needed, as current versions or for old snapshots.
    pub live: u32,
}

impl Fill {
    fn is_sparse(self) -> bool {
        self.live > 0 && self.live < self.used / 2
    }
}

/// The segments of a group, and how many of them have bytes.
struct Group {
    fills: Box<[Fill; GROUP]>,
    used: usize,
}

/// Tracks how full each segment of a shard's row store is: how many of its bytes belong to row versions that are still
/// needed. This shows which segments are worth compacting.
#[derive(Default)]
pub struct Fills {
    groups: Vec<Option<Group>>,
    live_bytes: usize,
    sparse: BTreeSet<u32>,
}

fn split(segment: u32) -> (usize, usize) {
    (segment as usize / GROUP, segment as usize % GROUP)
}

impl Fills {
    pub fn get(&self, segment: u32) -> Fill {
        let (group, at) = split(segment);
        let group = self.groups.get(group).and_then(Option::as_ref);
        group.map_or(Fill::default(), |group| group.fills[at])
    }

    /// Accounts for row versions that were added to a segment of the row store. `more` has their total size (`used`), and
    /// the size of those that are still needed (`live`).
    pub fn add(&mut self, segment: u32, more: Fill) {
        let (group, at) = split(segment);
        if self.groups.len() <= group {
            self.groups.resize_with(group + 1, || None);
        }
        let group = self.groups[group].get_or_insert_with(|| Group {
            fills: Box::new([Fill::default(); GROUP]),
            used: 0,
        });
        let fill = &mut group.fills[at];
        group.used += usize::from(fill.used == 0 && more.used > 0);
        fill.used += more.used;
        fill.live += more.live;
        self.live_bytes += more.live as usize;
    }

    /// Records that `bytes` bytes of row versions in a segment of the row store are no longer needed. Returns the number of
    /// bytes that are still needed in that segment.
    pub fn release(&mut self, segment: u32, bytes: u32) -> u32 {
        let (group, at) = split(segment);
        let group = self.groups[group].as_mut().expect("it holds live bytes");
        let fill = &mut group.fills[at];
        let was_sparse = fill.is_sparse();
        fill.live = fill.live.checked_sub(bytes).expect("released once");
        self.live_bytes -= bytes as usize;
        if fill.is_sparse() && !was_sparse {
            self.sparse.insert(segment);
        }
        fill.live
    }

    /// Marks a row log segment as full. From now on it can be chosen for compaction once less than half of its bytes are
    /// live.
    pub fn close(&mut self, segment: u32) {
        if self.get(segment).is_sparse() {
            self.sparse.insert(segment);
        }
    }

    /// Stops tracking how full a segment of the row log (the shard's row store) is. Panics if it still has live bytes.
    pub fn remove(&mut self, segment: u32) {
        self.sparse.remove(&segment);
        let (group, at) = split(segment);
        let place = &mut self.groups[group];
        let Some(group) = place else { return };
        let fill = std::mem::take(&mut group.fills[at]);
        assert_eq!(fill.live, 0, "a removed segment has no live bytes");
        group.used -= usize::from(fill.used > 0);
        if group.used == 0 {
            *place = None;
        }
    }

    /// Takes the first row log segment that needs compaction because less than half of its bytes are live.
    pub fn take_sparse(&mut self) -> Option<u32> {
        self.sparse.pop_first()
    }

    /// Asks for the compaction of a segment, however full it is.
    pub fn mark_sparse(&mut self, segment: u32) {
        self.sparse.insert(segment);
    }

    /// The total size in bytes of the row versions that are still needed, over all segments of the shard's row store.
    pub fn live_bytes(&self) -> usize {
        self.live_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_sparse_once() {
        let mut fills = Fills::default();
        let full = Fill {
            used: 100,
            live: 100,
        };
        for segment in [3, 4, 900] {
            fills.add(segment, full);
        }
        assert_eq!(fills.live_bytes(), 300);
        assert_eq!(fills.release(3, 50), 50);
        assert_eq!(fills.take_sparse(), None);
        assert_eq!((fills.release(3, 1), fills.release(900, 60)), (49, 40));
        assert_eq!(fills.take_sparse(), Some(3));
        assert_eq!(fills.take_sparse(), Some(900));
        assert_eq!(fills.release(3, 9), 40);
        assert_eq!(fills.take_sparse(), None);
        // An open one is looked at again when it is closed.
        fills.release(4, 80);
        assert_eq!(fills.take_sparse(), Some(4));
        fills.close(4);
        assert_eq!(fills.take_sparse(), Some(4));
        fills.release(4, 20);
        fills.remove(4);
        assert_eq!((fills.get(4), fills.live_bytes()), (Fill::default(), 80));
        for (segment, live) in [(3, 40), (900, 40)] {
            fills.release(segment, live);
            fills.remove(segment);
        }
        assert!(fills.groups.iter().all(Option::is_none));
    }
}
