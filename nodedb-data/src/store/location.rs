//! The location table: maps a surrogate to its row's newest version, in 4 to 8 bytes per row.
//!
//! It is never evicted. A start reads all of it anyway to find the live rows, and superseding or
//! releasing a version then never waits for a page.
//!
//! Locations are stored by ordinal (see [`super::ids`]) in chunks of 1,024. A chunk has memory up
//! to its last used id, and none when it is empty. On disk it is its locations in order, 8 bytes
//! each, with zeros for unused ids.

mod slots;

use std::cell::Ref;
use std::ops::Range;
use std::rc::Rc;

use nodedb_types::Surrogate;
use nodedb_types::limits::CHUNK_IDS;

use self::slots::Slots;
use super::buffer_pool::{BufferPool, PageKind};
use super::ids::ShardIds;
use super::page_table::{PageTable, Pageable};
use super::row_log::Location;

const CHUNK: usize = CHUNK_IDS as usize;
/// Locations that a chunk has memory for at first.
const CHUNK_MIN: usize = 8;

/// One page of the map from row ids to the storage locations of their rows. It has slots for [`CHUNK_IDS`] successive
/// row ids of the shard, but allocates memory only up to the last occupied slot.
#[derive(Clone, Default)]
pub struct Chunk {
    locations: Slots,
    /// The number of the chunk's locations that are not [`Location::NONE`].
    used: usize,
}

impl Pageable for Chunk {
    fn encode(&self, out: &mut Vec<u8>) {
        let last = self.locations.iter().rposition(|l| !l.is_none());
        debug_assert_eq!(
            self.locations.iter().filter(|l| !l.is_none()).count(),
            self.used,
            "a chunk counts its locations"
        );
        self.locations
            .iter()
            .take(last.map_or(1, |l| l + 1))
            .for_each(|l| out.extend_from_slice(&l.0.to_le_bytes()));
    }

    fn of_bytes(bytes: &[u8]) -> Option<Chunk> {
        let (words, []) = bytes.as_chunks() else {
            return None;
        };
        if words.len() > CHUNK {
            return None;
        }
        let locations = words.iter().map(|w| Location(u64::from_le_bytes(*w)));
        let locations = Slots::packed(locations, words.len());
        let used = locations.iter().filter(|l| !l.is_none()).count();
        Some(Chunk { locations, used })
    }

    fn memory(&self) -> usize {
        self.locations.memory()
    }
}

impl Chunk {
    #[inline(always)]
    fn get(&self, slot: usize) -> Location {
        self.locations.get(slot)
    }

    /// Gives the location that was there.
    fn set(&mut self, slot: usize, location: Location) -> Location {
        debug_assert!(
            location != Location::COLUMNS,
            "a columnar row has no location"
        );
        if slot >= self.locations.len() {
            let len = (slot + 1).next_power_of_two().max(CHUNK_MIN);
            self.locations = Slots::packed(self.locations.iter(), len);
        }
        let old = self.get(slot);
        self.locations.set(slot, location);
        self.used += usize::from(!location.is_none());
        self.used -= usize::from(!old.is_none());
        old
    }
}

pub struct LocationTable {
    chunks: PageTable<Chunk>,
    share: ShardIds,
    used: u64,
}

/// Looks up where rows are stored, by row id. It remembers the page of the location table that it used last, so a
/// series of lookups of nearby ids is fast.
pub struct Finder<'a> {
    table: &'a LocationTable,
    /// The ids whose locations stand in the chunk, in order and from its first slot on.
    ids: Range<u32>,
    chunk: Option<Ref<'a, Chunk>>,
}

impl Finder<'_> {
    /// Returns the location of a row's newest version, like [`LocationTable::get`].
    #[inline(always)]
    pub fn get(&mut self, surrogate: Surrogate) -> Location {
        let id = surrogate.get();
        if !self.ids.contains(&id) {
            let Some((number, slot)) = self.table.split(surrogate) else {
                return Location::NONE;
            };
            // The ids of an id range that is smaller than a chunk end before the chunk does.
            if !self.table.share.has_whole_chunks() {
                return self.table.get(surrogate);
            }
            let first = id - slot as u32;
            self.ids = first..first.saturating_add(CHUNK_IDS);
            self.chunk = self.table.chunks.peek(number);
        }
        let slot = (id - self.ids.start) as usize;
        let chunk = self.chunk.as_ref();
        chunk.map_or(Location::NONE, |chunk| chunk.get(slot))
    }
}

impl LocationTable {
    pub fn new(buffer_pool: &Rc<BufferPool>, share: ShardIds) -> LocationTable {
        LocationTable::from_snapshot(PageTable::new(buffer_pool, PageKind::Locations), share)
    }

    /// Restores the map from row ids to row locations from its saved pages, `chunks`. `share` says which row ids belong to
    /// this shard.
    pub fn from_snapshot(chunks: PageTable<Chunk>, share: ShardIds) -> LocationTable {
        let used = chunks.iter_from(0).map(|(_, chunk)| chunk.used as u64);
        LocationTable {
            used: used.sum(),
            chunks,
            share,
        }
    }

    /// Takes a copy-on-write snapshot of this map from row ids to storage locations. Later changes do not affect it.
    pub fn snapshot(&self) -> PageTable<Chunk> {
        self.chunks.clone()
    }

    /// The number of row ids in use, which are the ids that have a location.
    pub fn used(&self) -> u64 {
        self.used
    }

    /// The chunk and the slot of an id; `None` for an id of another shard.
    fn split(&self, surrogate: Surrogate) -> Option<(u32, usize)> {
        Some(split(self.share.ordinal(surrogate)?))
    }

    /// Returns the location of the row's newest version, or [`Location::NONE`] if no row has this id.
    pub fn get(&self, surrogate: Surrogate) -> Location {
        let ordinal = self.split(surrogate);
        let found = ordinal.and_then(|(chunk, slot)| Some(self.chunks.peek(chunk)?.get(slot)));
        found.unwrap_or(Location::NONE)
    }

    /// Returns a [`Finder`], which speeds up many lookups of nearby row ids.
    pub fn finder(&self) -> Finder<'_> {
        Finder {
            table: self,
            ids: 0..0,
            chunk: None,
        }
    }

    pub fn set(&mut self, surrogate: Surrogate, location: Location) {
        self.set_all([(surrogate, location)]);
    }

    /// Records where the newest version of each of `rows` is stored. Returns how many of the rows already had a location.
    /// It is fastest if rows with nearby ids follow each other.
    pub fn set_all(&mut self, rows: impl IntoIterator<Item = (Surrogate, Location)>) -> usize {
        let share = self.share;
        let placed = |(surrogate, location)| {
            let ordinal = share.ordinal(surrogate);
            (
                split(ordinal.expect("rows have ids of their shard")),
                location,
            )
        };
        let mut rows = rows.into_iter().map(placed).peekable();
        let mut replaced = 0;
        while let Some(&((number, _), location)) = rows.peek() {
            if !self.chunks.contains(number) {
                if location.is_none() {
                    rows.next();
                    continue;
                }
                self.chunks.put(number, Chunk::default(), 0);
            }
            let mut chunk = self.chunks.change(number);
            let (memory, used) = (chunk.memory(), chunk.used);
            while let Some(((_, slot), location)) = rows.next_if(|((own, _), _)| *own == number) {
                replaced += usize::from(!chunk.set(slot, location).is_none());
            }
            self.used = self.used + chunk.used as u64 - used as u64;
            let (is_empty, has_grown) = (chunk.used == 0, chunk.memory() != memory);
            drop(chunk);
            if is_empty {
                self.chunks.remove(number);
            } else if has_grown {
                self.chunks.recharge(number);
            }
        }
        replaced
    }

    /// Begins to load the location of a row into the processor's cache.
    pub fn prefetch(&self, surrogate: Surrogate) {
        if let Some((number, slot)) = self.split(surrogate)
            && let Some(chunk) = self.chunks.peek(number)
        {
            chunk.locations.prefetch(slot);
        }
    }

    /// Counts the consecutive ids without a location at the start of `ordinals`, a range of indexes into the shard's row
    /// ids. The range must lie within one chunk (page) of this location table.
    pub fn free_from(&self, ordinals: Range<u64>) -> u64 {
        debug_assert!(are_in_one_chunk(&ordinals), "only one chunk is searched");
        let Some(chunk) = self.chunks.peek(split(ordinals.start).0) else {
            return ordinals.end - ordinals.start;
        };
        let free = ordinals.take_while(|&ordinal| chunk.get(split(ordinal).1).is_none());
        free.count() as u64
    }

    /// Finds the first id in `ordinals` that has no location. That id may still be reserved, or belong to a columnar row.
    ///
    /// The argument and the result are indexes into the shard's row ids. The range must lie within one chunk (page) of
    /// this location table.
    pub fn first_free(&self, ordinals: Range<u64>) -> Option<u64> {
        debug_assert!(are_in_one_chunk(&ordinals), "only one chunk is searched");
        let mut ordinals = ordinals;
        let (number, _) = split(ordinals.start);
        let Some(chunk) = self.chunks.peek(number) else {
            return ordinals.next();
        };
        if chunk.used == CHUNK {
            return None;
        }
        ordinals.find(|&ordinal| chunk.get(split(ordinal).1).is_none())
    }

    /// Counts the row ids in use within a range of ordinals (the shard's own row numbers).
    pub fn used_in(&self, ordinals: Range<u64>) -> u64 {
        let (mut used, mut from) = (0, ordinals.start);
        while from < ordinals.end {
            let (number, slot) = split(from);
            let end = ordinals.end.min(from + CHUNK as u64 - slot as u64);
            if let Some(chunk) = self.chunks.peek(number) {
                used += if end - from == CHUNK as u64 {
                    chunk.used
                } else {
                    (from..end)
                        .filter(|p| !chunk.get(split(*p).1).is_none())
                        .count()
                } as u64;
            }
            from = end;
        }
        used
    }

    /// Returns one past the highest row id that has a location here, or 0 if there is none. The result is an index into
    /// the ids that belong to this shard, not a row id itself.
    pub fn end(&self) -> u64 {
        let Some(number) = self.chunks.numbers().last() else {
            return 0;
        };
        let chunk = self.chunks.peek(number);
        let last = chunk.and_then(|c| c.locations.iter().rposition(|l| !l.is_none()));
        u64::from(number) * u64::from(CHUNK_IDS) + last.map_or(0, |slot| slot as u64 + 1)
    }

    /// Removes and returns the locations of up to `max` rows, lowest row ids first. Call it repeatedly to free a dropped
    /// table in small steps. Returns `None` when nothing is left.
    pub fn take_some(&mut self, max: usize) -> Option<Vec<Location>> {
        let number = self.chunks.numbers().next()?;
        let mut chunk = self.chunks.change(number);
        let held = Vec::from_iter(
            (0..CHUNK)
                .filter(|slot| !chunk.get(*slot).is_none())
                .take(max),
        );
        let taken = Vec::from_iter(held.into_iter().map(|slot| chunk.set(slot, Location::NONE)));
        let is_empty = chunk.used == 0;
        drop(chunk);
        self.used -= taken.len() as u64;
        if is_empty {
            self.chunks.remove(number);
        }
        Some(taken)
    }

    /// Calls `visit` with each row id in use and its location, until `visit` returns false. It starts at `from`, which is
    /// an ordinal (the shard's own row number). Returns the ordinal to resume at, or `None` at the end of the table.
    pub fn walk(
        &self,
        from: u64,
        mut visit: impl FnMut(Surrogate, Location) -> bool,
    ) -> Option<u64> {
        let (first, skipped) = split(from);
        for (number, chunk) in self.chunks.iter_from(first) {
            let skipped = if number == first { skipped } else { 0 };
            for (slot, location) in chunk.locations.iter().enumerate().skip(skipped) {
                let ordinal = u64::from(number) * u64::from(CHUNK_IDS) + slot as u64;
                if !location.is_none()
                    && let Some(surrogate) = self.share.id(ordinal)
                    && !visit(surrogate, location)
                {
                    return Some(ordinal + 1);
                }
            }
        }
        None
    }
}

fn are_in_one_chunk(ordinals: &Range<u64>) -> bool {
    ordinals.is_empty() || split(ordinals.start).0 == split(ordinals.end - 1).0
}

/// The chunk and the slot of an ordinal.
fn split(ordinal: u64) -> (u32, usize) {
    let chunk = u64::from(CHUNK_IDS);
    let number = u32::try_from(ordinal / chunk).expect("an ordinal of the shard");
    (number, (ordinal % chunk) as usize)
}

#[cfg(test)]
mod tests {
    use nodedb_types::ShardId;

    use super::*;
    use crate::store::ids::IdSpace;

    fn share() -> ShardIds {
        ShardIds::new(IdSpace::default(), ShardId(1), 4)
    }

    fn surrogate(id: u32) -> Surrogate {
        Surrogate::new(id).unwrap()
    }

    #[test]
    fn set_get_and_walk() {
        let buffer_pool = BufferPool::alone(0, true);
        let mut table = LocationTable::new(&buffer_pool, share());
        // Id ranges 1, 5 and 9 are the shard's first three.
        let ids = [65_536u32, 65_537, 66_560, 131_071, 327_680, 600_000];
        for id in ids {
            table.set(surrogate(id), Location(u64::from(id) * 8));
        }
        for id in ids {
            assert_eq!(table.get(surrogate(id)).0, u64::from(id) * 8);
        }
        for id in [5, 65_540, 200_000, 9_000_000] {
            assert!(table.get(surrogate(id)).is_none(), "{id}");
        }
        let end = 600_000 - 7 * 65_536 + 1;
        assert_eq!((table.used(), table.end()), (6, end));
        let mut all = 0;
        for (_, chunk) in table.chunks.iter_from(0) {
            let mut bytes = Vec::new();
            chunk.encode(&mut bytes);
            let again = Chunk::of_bytes(&bytes).unwrap();
            assert_eq!(again.used, chunk.used);
            assert!((0..CHUNK).all(|slot| again.get(slot) == chunk.get(slot)));
            assert!(Chunk::of_bytes(&bytes[..bytes.len() - 1]).is_none());
            all += chunk.memory();
        }
        assert!(Chunk::of_bytes(&[0; (CHUNK + 1) * 8]).is_none());
        assert_eq!(all, buffer_pool.held(PageKind::Locations));
        assert_eq!(
            buffer_pool.bytes(),
            0,
            "they do not count against the limit"
        );
        for from in [0, 1, 2, 1024, 1025, 65_535, 65_536, 65_537, end] {
            let (mut seen, mut next) = (Vec::new(), Some(from));
            // Two at a time.
            while let Some(from) = next {
                let before = seen.len();
                next = table.walk(from, |s, _| {
                    seen.push(s.get());
                    seen.len() < before + 2
                });
            }
            let expected = ids.into_iter();
            let expected = expected.filter(|&id| share().ordinal(surrogate(id)) >= Some(from));
            assert!(seen.into_iter().eq(expected), "from {from}");
        }
        let mut taken = Vec::new();
        while let Some(some) = table.take_some(1) {
            taken.extend(some.iter().map(|l| (l.0 / 8) as u32));
        }
        assert_eq!(
            (
                &taken[..],
                buffer_pool.held(PageKind::Locations),
                table.used()
            ),
            (&ids[..], 0, 0)
        );
    }

    #[test]
    fn a_chunk_takes_memory_for_its_rows() {
        let buffer_pool = BufferPool::alone(0, false);
        let mut table = LocationTable::new(&buffer_pool, share());
        let id = |ordinal: u64| share().id(ordinal).unwrap();
        table.set(id(7), Location::NONE);
        assert_eq!(buffer_pool.held(PageKind::Locations), 0);
        for ordinal in 1024..1030 {
            table.set(id(ordinal), Location(8));
        }
        assert_eq!(buffer_pool.held(PageKind::Locations), CHUNK_MIN * 4 + 8);
        assert_eq!(table.first_free(1024..1030), None);
        assert_eq!(table.first_free(1025..2048), Some(1030));
        assert_eq!(table.first_free(5..9), Some(5));
        assert_eq!(table.first_free(9..9), None);
        assert_eq!(table.used_in(0..5000), 6);
        assert_eq!(table.used_in(1026..1029), 3);
        table.set(id(1027), Location::NONE);
        assert_eq!(table.first_free(1024..2048), Some(1027));
        for ordinal in 1024..1030 {
            table.set(id(ordinal), Location::NONE);
        }
        assert_eq!(
            (buffer_pool.held(PageKind::Locations), table.used()),
            (0, 0)
        );
        for ordinal in 1024..2048 {
            table.set(id(ordinal), Location(8));
        }
        assert_eq!(table.first_free(1024..2048), None);
        assert_eq!(buffer_pool.held(PageKind::Locations), CHUNK * 4 + 8);
    }
}
