//! The row log: the append-only store of all row versions of a shard.
//!
//! Each table fills segments of 64 KiB of its own, so a damaged block affects one table. A longer version has a segment
//! of its own. A version's
//! bytes are live until [`RowLog::release`]. A full segment without live bytes is freed, and one
//! with few is compacted ([`super::fill`]). Each version points to the row's previous one, so a
//! reader at an old snapshot walks this MVCC version chain from the newest. [`super::location`]
//! knows the newest.
//!
//! A checkpoint writes each dirty segment, with a note of its *current* bytes: those of the newest
//! versions of live rows. Only these are live after a restart, because no older snapshot exists.
//!
//! A [`Location`] includes the length of its version, so versions are superseded and released
//! without being read. Reading one may cause a [`PageMiss`].
//!
//! The out-of-line values of a large row take segments of their own ([`pieces`]).
//!
//! A version in its segment, little-endian, padded to 8 bytes:
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 8 | commit timestamp |
//! | 8 | 8 | birth: commit timestamp of the row's insert |
//! | 16 | 8 | location of the older version, 0 for none |
//! | 24 | 4 | surrogate |
//! | 28 | 4 | collection |
//! | 32 | 4 | schema version |
//! | 36 | 4 | actor |
//! | 40 | 4 | bytes of the row |
//! | 44 | 2 | bytes of the key |
//! | 46 | 2 | shard |
//! | 48 | 1 | flags: 1 the row is deleted |
//! | 49 | 7 | zero |
//! | 56 | | key, then row |

pub mod pieces;
mod usage;

use std::cell::Ref;
use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_types::row::stub::is_stub;
use nodedb_types::simd::cache::prefetch;
use nodedb_types::{ActorId, CollectionId, CommitTs, SchemaVersion, ShardId, Surrogate};

use super::buffer_pool::{BufferPool, PageKind, PageMiss};
use super::extent::{BLOCK_BYTES, EXTENT_BYTES_MAX};
use super::fill::{Fill, Fills};
use super::page_table::{PageTable, Pageable};

/// Bytes after which a segment is full. A longer version makes it longer.
const SEGMENT_BYTES: usize = 64 << 10;
/// The size of a row version's header, in bytes. It is a multiple of 8; see [`super::delta`].
pub(super) const HEADER_BYTES: usize = 56;
const DELETED: u8 = 1;
/// Bytes that a [`Reader`] has the processor load ahead for each version, at the most.
const AHEAD_BYTES: usize = 512;

/// Longest version, bytes.
const VERSION_BYTES_MAX: usize =
    HEADER_BYTES + nodedb_types::limits::KEY_BYTES_MAX + nodedb_types::limits::ROW_BYTES_MAX + 8;

const _: () = assert!(VERSION_BYTES_MAX <= EXTENT_BYTES_MAX);

/// The location of a row version in the row log, packed into 64 bits. Zero means no location.
///
/// The fields, from the highest bit: the segment number plus 1 (34 bits), a flag for a deleted row (1 bit), the offset in
/// the segment (13 bits) and the length (16 bits). Offset and length are in units of 8 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Location(pub u64);

const LENGTH_BITS: u32 = 16;
const OFFSET_BITS: u32 = 13;
const DELETED_BIT: u32 = LENGTH_BITS + OFFSET_BITS;
const SEGMENT_SHIFT: u32 = DELETED_BIT + 1;

// A version begins below SEGMENT_BYTES, for one that does not fit behind others begins a segment.
const _: () = assert!(SEGMENT_BYTES <= 8 << OFFSET_BITS);
const _: () = assert!(VERSION_BYTES_MAX < 8 << LENGTH_BITS);
// Every u32 is a segment's number.
const _: () = assert!(64 - SEGMENT_SHIFT > 32);

impl Location {
    pub const NONE: Location = Location(0);
    /// The special location of a row that is in columnar storage instead of the row log. Such a row is looked up by its row
    /// id; see [`super::columns`].
    pub const COLUMNS: Location = Location(1 << 63);

    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    pub(super) fn new(segment: u32, offset: usize, len: usize, deleted: bool) -> Location {
        debug_assert!(offset.is_multiple_of(8) && len.is_multiple_of(8));
        debug_assert!(offset < SEGMENT_BYTES && len <= VERSION_BYTES_MAX);
        assert!(
            len < 8 << LENGTH_BITS,
            "the length of a version fits its bits"
        );
        let segment = (u64::from(segment) + 1) << SEGMENT_SHIFT;
        let deleted = u64::from(deleted) << DELETED_BIT;
        let (offset, len) = (offset as u64 / 8, len as u64 / 8);
        Location(segment | deleted | (offset << LENGTH_BITS) | len)
    }

    /// Decodes a location from the 8 little-endian bytes that a checkpoint stores.
    pub fn from_bytes(bytes: [u8; 8]) -> Location {
        Location(u64::from_le_bytes(bytes))
    }

    /// Returns the number of the version's segment. `None` for [`Location::NONE`] and for other values that name no
    /// segment.
    pub fn segment(self) -> Option<u32> {
        u32::try_from((self.0 >> SEGMENT_SHIFT).checked_sub(1)?).ok()
    }

    fn offset(self) -> usize {
        (self.0 >> LENGTH_BITS) as usize % (1 << OFFSET_BITS) * 8
    }

    /// The size of the version in the row log, in bytes. It is 0 for [`Location::NONE`].
    pub fn bytes(self) -> usize {
        self.0 as usize % (1 << LENGTH_BITS) * 8
    }

    /// Whether both locations are in the same segment. `other` must not be [`Location::NONE`].
    pub fn is_beside(self, other: Location) -> bool {
        self.0 >> SEGMENT_SHIFT == other.0 >> SEGMENT_SHIFT
    }

    /// Whether the version at this location is a tombstone, which deletes its row.
    pub fn is_deletion(self) -> bool {
        self.0 & (1 << DELETED_BIT) != 0
    }
}

/// One version of a row, read from the row log or about to be appended to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version<'a> {
    pub commit_ts: CommitTs,
    pub birth: CommitTs,
    pub older: Location,
    pub surrogate: Surrogate,
    pub collection: CollectionId,
    pub schema: SchemaVersion,
    pub actor: ActorId,
    pub shard: ShardId,
    /// Whether this version marks the deletion of the row, at `commit_ts`. If so, `row` is empty.
    pub deleted: bool,
    /// The row's key, in its canonical byte encoding.
    pub key: &'a [u8],
    /// The row's values, encoded by `nodedb_types::row`.
    pub row: &'a [u8],
}

impl<'a> Version<'a> {
    #[inline(always)]
    fn decode(bytes: &'a [u8]) -> Version<'a> {
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let u16_at = |at: usize| u16::from_le_bytes(bytes[at..at + 2].try_into().expect("2 bytes"));
        let (row_len, key_len) = (u32_at(40) as usize, u16_at(44) as usize);
        let row_at = HEADER_BYTES + key_len;
        Version {
            commit_ts: CommitTs(u64_at(0)),
            birth: CommitTs(u64_at(8)),
            older: Location(u64_at(16)),
            surrogate: Surrogate::new(u32_at(24)).expect("a stored surrogate is not 0"),
            collection: CollectionId(u32_at(28)),
            schema: SchemaVersion(u32_at(32)),
            actor: ActorId(u32_at(36)),
            shard: ShardId(u16_at(46)),
            deleted: bytes[48] & DELETED != 0,
            key: &bytes[HEADER_BYTES..row_at],
            row: &bytes[row_at..row_at + row_len],
        }
    }

    /// Appends it with its padding.
    #[inline(always)]
    fn encode(&self, out: &mut Vec<u8>) {
        debug_assert!(
            !self.deleted || self.row.is_empty(),
            "a tombstone has no row"
        );
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&self.commit_ts.0.to_le_bytes());
        header[8..16].copy_from_slice(&self.birth.0.to_le_bytes());
        header[16..24].copy_from_slice(&self.older.0.to_le_bytes());
        header[24..28].copy_from_slice(&self.surrogate.get().to_le_bytes());
        header[28..32].copy_from_slice(&self.collection.0.to_le_bytes());
        header[32..36].copy_from_slice(&self.schema.0.to_le_bytes());
        header[36..40].copy_from_slice(&self.actor.0.to_le_bytes());
        header[40..44].copy_from_slice(&(self.row.len() as u32).to_le_bytes());
        header[44..46].copy_from_slice(&(self.key.len() as u16).to_le_bytes());
        header[46..48].copy_from_slice(&self.shard.0.to_le_bytes());
        header[48] = if self.deleted { DELETED } else { 0 };
        let end = out.len() + self.stored_bytes();
        out.extend_from_slice(&header);
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.row);
        while out.len() < end {
            out.push(0);
        }
    }

    /// Bytes that the version takes in the log.
    fn stored_bytes(&self) -> usize {
        (HEADER_BYTES + self.key.len() + self.row.len()).next_multiple_of(8)
    }
}

/// A segment of the row log: the bytes of consecutive row versions.
#[derive(Clone)]
pub struct Segment(Vec<u8>);

impl Segment {
    /// Makes room for so many bytes more.
    #[inline]
    fn make_room(&mut self, bytes: usize) {
        let (used, needed) = (self.0.len(), self.0.len() + bytes);
        if self.0.capacity() < needed {
            let wanted = needed.next_power_of_two().min(SEGMENT_BYTES);
            self.0.reserve_exact(wanted.max(needed) - used);
        }
    }

    /// Iterates over all versions, dead ones too, with their locations. `number` is the number of this segment.
    pub fn versions(&self, number: u32) -> impl Iterator<Item = (Location, Version<'_>)> {
        let mut offset = 0;
        std::iter::from_fn(move || {
            let version = Version::decode(self.0.get(offset..).filter(|rest| !rest.is_empty())?);
            let location = Location::new(number, offset, version.stored_bytes(), version.deleted);
            offset += location.bytes();
            Some((location, version))
        })
    }

    /// Returns the row version that is stored at `location`, which must lie in this segment of the shard's row store.
    #[inline(always)]
    pub fn version(&self, location: Location) -> Version<'_> {
        let (at, len) = (location.offset(), location.bytes());
        // Short versions ahead are prefetched whole. Behind a long one, only the start of the next is.
        let ahead = if len < AHEAD_BYTES {
            at + 4 * AHEAD_BYTES..at + 4 * AHEAD_BYTES + len
        } else {
            at + len..at + len + AHEAD_BYTES
        };
        prefetch(self.0.get(ahead).unwrap_or_default());
        Version::decode(&self.0[at..at + len])
    }
}

impl Pageable for Segment {
    const IS_SEGMENT: bool = true;

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn of_bytes(bytes: &[u8]) -> Option<Segment> {
        Some(Segment(bytes.to_vec()))
    }

    fn memory(&self) -> usize {
        self.0.capacity()
    }
}

/// A borrowed row version whose segment is in memory.
pub struct VersionRef<'a>(Ref<'a, [u8]>);

impl VersionRef<'_> {
    pub fn version(&self) -> Version<'_> {
        Version::decode(&self.0)
    }
}

/// Reads row versions and caches the last segment, which speeds up reads of nearby versions.
pub struct Reader<'a> {
    log: &'a RowLog,
    segment: Option<(u32, Ref<'a, Segment>)>,
}

impl Reader<'_> {
    /// Reads the row version at a location, like [`RowLog::read`].
    #[inline(always)]
    pub fn read(&mut self, location: Location) -> Result<Version<'_>, PageMiss> {
        let number = segment_of(location);
        if self
            .segment
            .as_ref()
            .is_none_or(|(known, _)| *known != number)
        {
            self.segment = Some((number, self.log.segments.read(number)?));
        }
        let (_, segment) = self.segment.as_ref().expect("it was just read");
        Ok(segment.version(location))
    }
}

pub struct RowLog {
    segments: PageTable<Segment>,
    fills: Fills,
    /// The number of the next segment.
    next: u32,
    /// The segment that each table appends to, and the table of each such segment.
    open: BTreeMap<CollectionId, u32>,
    open_numbers: BTreeMap<u32, CollectionId>,
    unused: Rc<pieces::Unused>,
}

/// Describes a row version that compaction has found in a segment: its location, its collection and its row id.
pub struct VersionInfo {
    pub location: Location,
    pub collection: CollectionId,
    pub surrogate: Surrogate,
}

impl RowLog {
    pub fn new(buffer_pool: &Rc<BufferPool>) -> RowLog {
        RowLog::from_snapshot(PageTable::new(buffer_pool, PageKind::Rows), 0)
    }

    /// Restores a row log (a shard's row store) from the `segments` of a checkpoint. Only the current versions of rows are
    /// still needed, so all others count as dead space. `next` is the number that the next new segment will get.
    pub fn from_snapshot(mut segments: PageTable<Segment>, next: u32) -> RowLog {
        let numbers = segments.numbers();
        let dead = numbers.filter(|&n| segments.note(n) == Some(0) || n >= next);
        for number in dead.collect::<Vec<_>>() {
            segments.remove(number);
        }
        pieces::remove_orphans(&mut segments);
        let mut fills = Fills::default();
        for number in segments
            .numbers()
            .filter(|n| !pieces::is_piece(&segments, *n))
        {
            let used = segments.extent(number).map_or(0, |extent| extent.bytes);
            let live = segments.note(number).unwrap_or(0);
            fills.add(number, Fill { used, live });
            fills.close(number);
        }
        RowLog {
            segments,
            fills,
            next,
            unused: Rc::default(),
            open: BTreeMap::new(),
            open_numbers: BTreeMap::new(),
        }
    }

    /// Takes a copy-on-write snapshot of this row log (the shard's row store), for a checkpoint. Returns its segments, and
    /// the number that the next new segment will get.
    pub fn snapshot(&self) -> (PageTable<Segment>, u32) {
        (self.segments.clone(), self.next)
    }

    /// Lets a loaded table go on appending to the segment of `location`, so that a restart leaves no short segments behind.
    pub fn reopen(&mut self, table: CollectionId, location: Location) {
        let number = segment_of(location);
        if !pieces::is_piece(&self.segments, number + 1) && !self.open_numbers.contains_key(&number)
        {
            self.open_numbers.insert(number, table);
            self.open.insert(table, number);
        }
    }

    /// The segment that a table's versions are appended to, with room for `len` bytes.
    fn open_segment(&mut self, table: CollectionId, len: usize) -> u32 {
        let mut capacity = 0;
        if let Some(&last) = self.open.get(&table) {
            // One that is not in memory counts as full.
            let used = self.segments.peek(last).map(|s| s.0.len());
            if used.is_some_and(|used| used + len <= SEGMENT_BYTES) {
                return last;
            }
            // A log that has filled a segment will fill the next one.
            if used.is_some_and(|used| used > SEGMENT_BYTES / 2) && len < SEGMENT_BYTES / 8 {
                capacity = SEGMENT_BYTES;
            }
            self.close(table);
            // A table that is rarely written would otherwise take a block for each row.
            if used.is_none()
                && (1..BLOCK_BYTES / 2).contains(&(self.fills.get(last).live as usize))
            {
                self.fills.mark_sparse(last);
            }
        }
        let number = self.next;
        assert!(
            !self.segments.contains(number),
            "segment numbers are never reused"
        );
        self.next = number.checked_add(1).expect("segments have 32-bit numbers");
        let segment = Segment(Vec::with_capacity(capacity));
        self.segments.put(number, segment, 0);
        self.open.insert(table, number);
        self.open_numbers.insert(number, table);
        number
    }

    /// Ends appending to a table's current segment, so that it can be compacted or freed.
    pub fn close(&mut self, table: CollectionId) {
        let Some(number) = self.open.remove(&table) else {
            return;
        };
        self.open_numbers.remove(&number);
        match self.fills.get(number).live {
            0 => self.remove(number),
            _ => self.fills.close(number),
        }
    }

    fn remove(&mut self, number: u32) {
        if self.segments.contains(number) {
            assert_eq!(
                self.segments.note(number),
                Some(0),
                "a freed segment has no current version"
            );
            self.segments.remove(number);
            self.fills.remove(number);
            self.release_pieces(number);
        }
    }

    /// Appends a row version to the row log (the shard's row store) and returns its location. It is accounted as its row's
    /// current version, unless it marks a delete.
    pub fn append(&mut self, version: &Version<'_>) -> Location {
        if is_stub(version.row) {
            return self.put_stub(version);
        }
        self.put(
            version.collection,
            version.stored_bytes(),
            version.deleted,
            |out| {
                version.encode(out);
            },
        )
    }

    /// Appends versions of one table and pushes their locations onto `locations`. None of them may be a tombstone.
    pub fn append_all<'a>(
        &mut self,
        versions: impl Iterator<Item = Version<'a>>,
        locations: &mut Vec<Location>,
    ) {
        let mut versions = versions.peekable();
        while let Some(first) = versions.peek() {
            if is_stub(first.row) {
                locations.push(self.put_stub(first));
                versions.next();
                continue;
            }
            let number = self.open_segment(first.collection, first.stored_bytes());
            let mut segment = self.segments.change(number);
            let begun = segment.0.len();
            while let Some(version) = versions.next_if(|version| {
                let used = segment.0.len();
                used == begun
                    || used + version.stored_bytes() <= SEGMENT_BYTES && !is_stub(version.row)
            }) {
                debug_assert!(!version.deleted);
                let (offset, len) = (segment.0.len(), version.stored_bytes());
                segment.make_room(len);
                version.encode(&mut segment.0);
                locations.push(Location::new(number, offset, len, false));
            }
            let bytes = segment.0.len() - begun;
            drop(segment);
            self.count(number, bytes, false);
        }
    }

    /// Appends what `write` writes: a version of `len` bytes, padding included.
    fn put(
        &mut self,
        table: CollectionId,
        len: usize,
        deleted: bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Location {
        let number = self.open_segment(table, len);
        let mut segment = self.segments.change(number);
        let offset = segment.0.len();
        segment.make_room(len);
        write(&mut segment.0);
        debug_assert_eq!(
            segment.0.len(),
            offset + len,
            "a location has its version's length"
        );
        drop(segment);
        self.count(number, len, deleted);
        Location::new(number, offset, len, deleted)
    }

    /// Counts bytes that were appended to a segment.
    fn count(&mut self, number: u32, bytes: usize, deleted: bool) {
        self.segments.recharge(number);
        let (used, live) = (bytes as u32, bytes as u32);
        self.fills.add(number, Fill { used, live });
        if !deleted {
            self.add_current(number, bytes as i64);
        }
    }

    fn add_current(&mut self, number: u32, bytes: i64) {
        let note = self.segments.note(number).expect("a live version is held");
        let note = u32::try_from(i64::from(note) + bytes).expect("counted once");
        self.segments.set_note(number, note);
    }

    /// Records that the row version at `location` is no longer current, for example after an update or delete. It stays
    /// readable for older snapshots.
    pub fn supersede(&mut self, location: Location) {
        debug_assert!(!location.is_deletion(), "a tombstone is never current");
        self.add_current(segment_of(location), -(location.bytes() as i64));
    }

    /// Reads the row version at `location`, which must not have been released.
    pub fn read(&self, location: Location) -> Result<VersionRef<'_>, PageMiss> {
        let segment = self.segments.read(segment_of(location))?;
        let (at, len) = (location.offset(), location.bytes());
        Ok(VersionRef(Ref::map(segment, |s| &s.0[at..at + len])))
    }

    /// Borrows the segment that holds the version at `location`, which must not have been released.
    pub fn segment(&self, location: Location) -> Result<Ref<'_, Segment>, PageMiss> {
        self.segments.read(segment_of(location))
    }

    /// Returns the number of the segment that holds the version at `location`, if that segment is not in memory.
    pub fn segment_on_disk(&self, location: Location) -> Option<u32> {
        location
            .segment()
            .filter(|n| self.segments.contains(*n) && self.segments.peek(*n).is_none())
    }

    /// Prefetches the start of a row version into the processor's cache, if its segment is in memory.
    pub fn prefetch(&self, location: Location) {
        if let Some(segment) = location.segment().and_then(|n| self.segments.peek(n)) {
            prefetch(&segment.0[location.offset()..][..location.bytes().min(AHEAD_BYTES)]);
        }
    }

    /// Returns a [`Reader`], which speeds up reading many versions in row order.
    pub fn reader(&self) -> Reader<'_> {
        Reader {
            log: self,
            segment: None,
        }
    }

    /// Counts the row version at `location` as dead space. Call it when the version is outdated and no reader needs it. The
    /// space is reclaimed later, when the whole segment that contains the version is freed.
    pub fn release(&mut self, location: Location) {
        self.release_bytes(segment_of(location), location.bytes());
    }

    /// Counts several row versions as dead space at once, without keeping them for snapshots. They must be the current
    /// versions of their rows and lie in one segment.
    ///
    /// `one` is the location of any of them, and only identifies the segment. `bytes` is their total size.
    pub fn discard(&mut self, one: Location, bytes: usize) {
        self.add_current(segment_of(one), -(bytes as i64));
        self.release_bytes(segment_of(one), bytes);
    }

    fn release_bytes(&mut self, number: u32, len: usize) {
        if self.fills.release(number, len as u32) == 0 && !self.open_numbers.contains_key(&number) {
            self.remove(number);
        }
    }

    /// Returns the number of the next segment that is worth compacting. Each segment is returned only once.
    pub fn take_sparse(&mut self) -> Option<u32> {
        // An open segment is looked at again when it is closed.
        std::iter::from_fn(|| self.fills.take_sparse())
            .find(|number| !self.open_numbers.contains_key(number))
    }

    /// Identifies the row version that starts at byte `offset` of `segment`, even if that version is dead. Compaction uses
    /// it to walk through a segment. Returns `None` at the end of the segment, or if the segment has been freed.
    pub fn find(&self, segment: u32, offset: usize) -> Result<Option<VersionInfo>, PageMiss> {
        if !self.segments.contains(segment) {
            return Ok(None);
        }
        let bytes = self.segments.read(segment)?;
        let Some(bytes) = bytes.0.get(offset..).filter(|rest| !rest.is_empty()) else {
            return Ok(None);
        };
        let version = Version::decode(bytes);
        let len = version.stored_bytes();
        Ok(Some(VersionInfo {
            location: Location::new(segment, offset, len, version.deleted),
            collection: version.collection,
            surrogate: version.surrogate,
        }))
    }

    /// Moves the row version at `location` to the end of the row log, for compaction. Returns its new location.
    ///
    /// It must be the newest version of a live row. Nothing but the map from row ids to locations may refer to the old
    /// location, and the caller must update that map.
    pub fn relocate(&mut self, location: Location) -> Result<Location, PageMiss> {
        debug_assert!(!location.is_deletion(), "compaction moves only live rows");
        let bytes = self.read(location)?.0.to_vec();
        let moved = self.put(
            Version::decode(&bytes).collection,
            bytes.len(),
            false,
            |out| out.extend_from_slice(&bytes),
        );
        self.discard(location, location.bytes());
        Ok(moved)
    }

    /// Checks a row location from a checkpoint for corruption: returns whether it lies within an existing segment of this
    /// row log. Call it only right after loading the checkpoint, because it uses the segments' sizes on disk.
    pub fn could_hold(&self, location: Location) -> bool {
        let extent = location.segment().and_then(|n| self.segments.extent(n));
        let end = location.offset() + location.bytes();
        location.bytes() >= HEADER_BYTES && extent.is_some_and(|p| end <= p.bytes as usize)
    }

    /// Returns the run of file blocks that holds the segment with the row version at `location`. Returns `None` if that
    /// segment is not on disk.
    pub fn extent_of(&self, location: Location) -> Option<super::extent::Extent> {
        self.segments.extent(location.segment()?)
    }

    /// Returns the segment whose versions need the page at `extent`, either as their own bytes or as a large value.
    pub fn segment_at(&self, extent: super::extent::Extent) -> Option<u32> {
        let number = self.segments.number_at(extent)?;
        (0..=number).rfind(|n| !pieces::is_piece(&self.segments, *n))
    }

    /// The total size in bytes of the row versions that are still needed: the current ones, and old ones kept for
    /// snapshots.
    pub fn live_bytes(&self) -> usize {
        self.fills.live_bytes()
    }
}

fn segment_of(location: Location) -> u32 {
    location.segment().expect("a version stands somewhere")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version<'a>(n: u32, older: Location, row: &'a [u8]) -> Version<'a> {
        Version {
            commit_ts: CommitTs(u64::from(n) + 7),
            birth: CommitTs(3),
            older,
            surrogate: Surrogate::new(n).unwrap(),
            collection: CollectionId(2000),
            schema: SchemaVersion(4),
            actor: ActorId(5),
            shard: ShardId(9),
            deleted: row.is_empty(),
            key: b"key",
            row,
        }
    }

    fn holds(log: &RowLog, at: Location, expected: &Version<'_>) {
        assert_eq!(log.read(at).unwrap().version(), *expected);
        assert_eq!(at.is_deletion(), expected.deleted);
        assert_eq!(at.bytes(), expected.stored_bytes());
    }

    #[test]
    fn what_is_appended_is_read_back() {
        let mut log = RowLog::new(&BufferPool::alone(usize::MAX, false));
        let a = log.append(&version(1, Location::NONE, b"first row"));
        let b = log.append(&version(1, a, b""));
        holds(&log, a, &version(1, Location::NONE, b"first row"));
        holds(&log, b, &version(1, a, b""));
        assert!(!a.is_none() && Location::NONE.bytes() == 0);
        let longest = vec![1; nodedb_types::limits::ROW_BYTES_MAX];
        let c = log.append(&version(2, Location::NONE, &longest));
        holds(&log, c, &version(2, Location::NONE, &longest));
        let last = Location::new(u32::MAX, SEGMENT_BYTES - 64, 64, true);
        assert_eq!(last.segment(), Some(u32::MAX));
        assert_eq!((last.offset(), last.bytes()), (SEGMENT_BYTES - 64, 64));
        assert_eq!(Location::NONE.segment(), None);
        assert_eq!(Location(u64::MAX).segment(), None, "no number has 34 bits");
    }

    #[test]
    fn a_segment_goes_when_nothing_in_it_is_live() {
        let buffer_pool = BufferPool::alone(usize::MAX, false);
        let mut log = RowLog::new(&buffer_pool);
        let row = vec![1u8; 30_000];
        let places: Vec<_> = (1..8)
            .map(|n| log.append(&version(n, Location::NONE, &row)))
            .collect();
        let full = buffer_pool.held(PageKind::Rows);
        for &place in &places[..3] {
            log.supersede(place);
            log.release(place);
        }
        assert!(buffer_pool.held(PageKind::Rows) < full - 50_000);
        assert_eq!(log.read(places[3]).unwrap().version().row, row);
        for &place in &places[3..] {
            log.supersede(place);
            log.release(place);
        }
        assert_eq!(log.live_bytes(), 0);
    }

    #[test]
    fn what_lives_in_a_sparse_segment_is_moved() {
        let mut log = RowLog::new(&BufferPool::alone(usize::MAX, false));
        let row = vec![1u8; 10_000];
        let places: Vec<_> = (1..9)
            .map(|n| log.append(&version(n, Location::NONE, &row)))
            .collect();
        assert_eq!(log.take_sparse(), None);
        for &place in &places[..4] {
            log.supersede(place);
            log.release(place);
        }
        assert_eq!(log.take_sparse(), Some(0));
        assert_eq!(log.take_sparse(), None);
        let (mut offset, mut found) = (0, Vec::new());
        while let Some(next) = log.find(0, offset).unwrap() {
            offset += next.location.bytes();
            found.push(next.location);
        }
        assert_eq!(found, places[..6]);
        for (n, &place) in (5..7).zip(&places[4..6]) {
            let moved = log.relocate(place).unwrap();
            holds(&log, moved, &version(n, Location::NONE, &row));
        }
        assert!(log.find(0, 0).unwrap().is_none(), "it has been freed");
        assert_eq!(log.live_bytes(), 4 * places[0].bytes());
    }
}
