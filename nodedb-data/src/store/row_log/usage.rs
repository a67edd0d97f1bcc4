//! How the segments of the row log are used: their live and dead bytes, for the size functions and `VACUUM FULL`.

use std::collections::BTreeMap;

use nodedb_bridge::space::Size;

use super::pieces::is_piece;
use super::{Location, RowLog};

impl RowLog {
    /// Returns the number of the next new segment.
    pub fn end(&self) -> u32 {
        self.next
    }

    /// Ends appending to a segment that has dead versions, so that it can be freed like any other.
    pub fn close_if_partly_dead(&mut self, number: u32) {
        if let Some(&table) = self
            .open_numbers
            .get(&number)
            .filter(|_| self.has_dead_versions(number))
        {
            assert!(!is_piece(&self.segments, number), "a piece has no versions");
            self.close(table);
        }
    }

    /// Counts the versions that no table refers to as dead. `referenced` has the bytes of all others, by segment. Call it
    /// only right after loading a checkpoint.
    pub fn discard_unreferenced(&mut self, referenced: &BTreeMap<u32, usize>) {
        let numbers = self.segments.numbers();
        for number in Vec::from_iter(numbers.filter(|n| !is_piece(&self.segments, *n))) {
            let current = self.segments.note(number).unwrap_or(0) as usize;
            let excess = current.saturating_sub(referenced.get(&number).copied().unwrap_or(0));
            if excess > 0 {
                self.add_current(number, -(excess as i64));
                self.release_bytes(number, excess);
            }
        }
    }

    /// Returns the lowest segment number that is `from` or higher.
    pub fn next_segment(&self, from: u32) -> Option<u32> {
        self.segments.next_number(from)
    }

    pub fn has_segment(&self, number: u32) -> bool {
        self.segments.contains(number)
    }

    /// Whether a segment holds a tombstone, or a version that is not the newest one of a live row.
    pub fn has_dead_versions(&self, number: u32) -> bool {
        let current = self.segments.note(number);
        current.is_some_and(|current| current < self.fills.get(number).used)
    }

    /// Returns the part of a segment's size that `bytes` bytes of its versions take. For a large row this includes its
    /// out-of-line values.
    fn share(&self, number: u32, bytes: u64) -> Size {
        let pieces = (number + 1..u32::MAX).take_while(|next| is_piece(&self.segments, *next));
        let all: Size = pieces
            .chain([number])
            .map(|own| self.segments.size(own))
            .sum();
        all.scaled(bytes, self.fills.get(number).used.into())
    }

    /// Returns the size of a segment's current versions, and that of its other versions.
    pub fn live_and_dead_size(&self, number: u32) -> (Size, Size) {
        let used = self.fills.get(number).used;
        match self.segments.note(number).filter(|_| used > 0) {
            Some(current) => (
                self.share(number, current.into()),
                self.share(number, used.saturating_sub(current).into()),
            ),
            None => Default::default(),
        }
    }

    /// Returns the space that the row versions at `locations` take.
    pub fn size_of(&self, locations: &[Location]) -> Size {
        let runs = locations.chunk_by(|a, b| a.is_beside(*b));
        runs.filter_map(|run| {
            let bytes = run.iter().map(|location| location.bytes() as u64).sum();
            Some(self.share(run[0].segment()?, bytes))
        })
        .sum()
    }
}
