//! Allocates the surrogates (row ids) of one collection on one shard.
//!
//! Every collection has 2^32 ids, in *id ranges* of 65,536. Range r belongs to shard
//! `r mod shards`, so the owner follows from the id and shards need no coordination. A shard
//! numbers its own ids from 0; these numbers are *ordinals*. Arrays are indexed by ordinal, so they
//! have no gaps for the ranges of other shards.
//!
//! **Reuse.** An id may be given to another row when these conditions hold, in this order:
//!
//! 1. The deletion of its row is durable and applied, so no index holds the old row.
//! 2. No reader has a snapshot from before the deletion (or that reader fails with 72000). The
//!    row's versions are then released, and the location table has no entry for the id.
//! 3. No write intent reserves the id for a new row.
//!
//! The location table knows 1 and 2, the write intents know 3, and a row gets its id in the turn in
//! which both were asked. The new row commits above every existing snapshot, so running readers
//! treat it as any other changed row. Change streams hold no ids back: they name a row by its id
//! and the timestamp of its insert.
//!
//! **The cursor** goes through the ordinals in ascending order and skips those in use. At the end
//! of the ordinals used so far, it wraps around if most of them are free, and otherwise takes the
//! next 1,024. So ids stay dense, and sets and arrays take memory only for the rows that exist.
//! Only speed and the order of unordered reads depend on the cursor. A checkpoint stores it, and replay advances it.

use std::ops::{Range, RangeInclusive};

use nodedb_types::limits::{CHUNK_IDS, IDS_PER_RANGE};
use nodedb_types::{ShardId, Surrogate};

use crate::row_set::BlockSet;

/// The layout that divides each collection's row ids among the shards. It is fixed for the life of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdSpace {
    /// The number of consecutive row ids in one range. Each range belongs to one shard. The number is a power of two.
    pub ids_per_range: u32,
    /// The number of ranges into which a table's row ids are divided. It is a power of two. Each shard owns at least one
    /// range.
    pub id_ranges: u32,
}

impl Default for IdSpace {
    fn default() -> IdSpace {
        IdSpace {
            ids_per_range: IDS_PER_RANGE,
            id_ranges: 1 << (32 - IDS_PER_RANGE.ilog2()),
        }
    }
}

impl IdSpace {
    /// Whether this division of row ids into ranges works for `shards` shards. The size and the number of the ranges must
    /// be powers of two, all ids must fit in 32 bits, and every shard must get the same number of ranges.
    pub fn is_valid(&self, shards: u16) -> bool {
        self.ids_per_range.is_power_of_two()
            && self.id_ranges.is_power_of_two()
            && u64::from(self.ids_per_range) * u64::from(self.id_ranges) <= 1 << 32
            && self.id_ranges.is_multiple_of(u32::from(shards))
    }
}

/// The part of a collection's row ids that one shard owns.
#[derive(Clone, Copy, Debug)]
pub struct ShardIds {
    space: IdSpace,
    pub shard: ShardId,
    shards: u16,
}

impl ShardIds {
    pub fn new(space: IdSpace, shard: ShardId, shards: u16) -> ShardIds {
        assert!(
            space.is_valid(shards) && shard.0 < shards,
            "the shards divide the id space"
        );
        ShardIds {
            space,
            shard,
            shards,
        }
    }

    /// The number of row ids in one id range. Row ids are assigned to shards in whole ranges.
    pub fn ids_per_range(&self) -> u64 {
        u64::from(self.space.ids_per_range)
    }

    /// Both numbers are powers of two, and a shift is many times faster than a division.
    fn bits(&self) -> (u32, u32) {
        (
            self.space.ids_per_range.trailing_zeros(),
            self.shards.trailing_zeros(),
        )
    }

    /// The number of row ids that the shard owns. The shard numbers them from 0, and these numbers are called ordinals.
    pub fn ordinals(&self) -> u64 {
        let (id_range_bits, shard_bits) = self.bits();
        u64::from(self.space.id_ranges >> shard_bits) << id_range_bits
    }

    /// The maximum number of rows that one table can have on this shard. It is the number of row ids that the shard owns,
    /// not counting id 0, which is never used.
    pub fn capacity(&self) -> u64 {
        self.ordinals() - u64::from(self.shard.0 == 0)
    }

    /// Converts an ordinal (the shard's own row number) to its row id. Returns `None` if the ordinal is out of range, or if
    /// it maps to id 0, which is never used.
    pub fn id(&self, ordinal: u64) -> Option<Surrogate> {
        let (id_range_bits, shard_bits) = self.bits();
        let id_range = ordinal >> id_range_bits << shard_bits | u64::from(self.shard.0);
        let id = u32::try_from(id_range << id_range_bits | ordinal & (self.ids_per_range() - 1));
        let id = id.ok().filter(|_| ordinal < self.ordinals());
        id.and_then(Surrogate::new)
    }

    /// Converts a row id to its *ordinal*: its index, from 0, among the ids that belong to this shard. Returns `None` if
    /// the id does not belong to this shard.
    pub fn ordinal(&self, surrogate: Surrogate) -> Option<u64> {
        let (id, (id_range_bits, shard_bits)) = (surrogate.get(), self.bits());
        let id_range = id >> id_range_bits;
        let shard = id_range & u32::from(self.shards - 1);
        let is_own = id_range < self.space.id_ranges && shard == u32::from(self.shard.0);
        let before = u64::from(id_range >> shard_bits) << id_range_bits;
        is_own.then(|| before + u64::from(id & (self.space.ids_per_range - 1)))
    }

    /// Whether every chunk (page) of the map from row ids to row locations covers consecutive ids. A shard owns its ids in
    /// separate ranges, so this holds if the size of a range is a multiple of the chunk size, [`CHUNK_IDS`].
    pub fn has_whole_chunks(&self) -> bool {
        self.space.ids_per_range.is_multiple_of(CHUNK_IDS)
    }

    /// Whether this row id belongs to the shard.
    pub fn owns(&self, surrogate: Surrogate) -> bool {
        self.ordinal(surrogate).is_some()
    }
}

/// A non-empty run of consecutive row ids within one id range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdRun {
    first: Surrogate,
    /// Ids behind the first.
    more: u16,
}

impl IdRun {
    pub fn one(first: Surrogate) -> IdRun {
        IdRun { first, more: 0 }
    }

    /// Creates a run of consecutive row ids that starts at `first` and has `more` further ids. All of them must be in one
    /// id range.
    pub fn new(first: Surrogate, more: u16) -> IdRun {
        assert!(
            (first.get() as u16).checked_add(more).is_some(),
            "a run lies in one block of ids"
        );
        IdRun { first, more }
    }

    pub fn first(self) -> Surrogate {
        self.first
    }

    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub fn len(self) -> usize {
        usize::from(self.more) + 1
    }

    pub fn iter(self) -> impl Iterator<Item = Surrogate> {
        let id = move |at| Surrogate::new(self.first.get() + at).expect("above the first");
        (0..u32::from(self.more) + 1).map(id)
    }

    pub fn block(self) -> u16 {
        self.first.block()
    }

    /// The low 16 bits of this run's row ids, from the first id to the last. All its ids have the same high 16 bits.
    pub fn lows(self) -> RangeInclusive<u16> {
        let low = self.first.get() as u16;
        low..=low + self.more
    }

    pub fn to_set(self) -> BlockSet {
        BlockSet::range(*self.lows().start(), *self.lows().end())
    }

    /// Returns a slice of this run of consecutive row ids, or `None` if the slice is empty. `ids` holds indexes into the
    /// run: `0..2` selects its first two ids.
    pub fn part(self, ids: Range<usize>) -> Option<IdRun> {
        let more = ids.end.min(self.len()).checked_sub(ids.start + 1)?;
        let first = Surrogate::new(self.first.get() + ids.start as u32)?;
        Some(IdRun::new(first, more as u16))
    }

    /// Appends `id` if it directly follows the run in the same id range. Returns whether it was appended.
    pub fn extend(&mut self, id: Surrogate, share: ShardIds) -> bool {
        let is_next = u64::from(id.get()) == u64::from(self.first.get()) + self.len() as u64;
        let begins_id_range = id
            .get()
            .is_multiple_of(share.space.ids_per_range.min(IDS_PER_RANGE));
        self.more += u16::from(is_next && !begins_id_range);
        is_next && !begins_id_range
    }
}

/// Allocates the row ids of one table on one shard. To find free ids, it moves a cursor through the ids that belong to
/// the shard. The cursor is an *ordinal*: 0 stands for the shard's first id, 1 for its second, and so on.
#[derive(Clone, Copy, Debug)]
pub struct IdAllocator {
    pub share: ShardIds,
    /// The ordinal to go on with.
    next: u64,
    /// Ordinals below this one have been used so far.
    end: u64,
}

impl IdAllocator {
    pub fn new(share: ShardIds) -> IdAllocator {
        IdAllocator {
            share,
            next: 0,
            end: 0,
        }
    }

    /// Restores the row id allocator from a checkpoint. The search for free ids resumes at `next`, and no id from `end` on
    /// is in use. Both are indexes into the ids that belong to this shard. Returns false if either is out of range.
    pub fn restore(&mut self, next: u64, end: u64) -> bool {
        self.next = next;
        self.grow_to(next.max(end));
        next.max(end) <= self.share.ordinals()
    }

    /// Where the search for a free row id continues, as an index into the ids that belong to this shard. A checkpoint saves
    /// it for [`IdAllocator::restore`].
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Tells the allocator that a WAL record has given the id `surrogate` to a new row. The search for free row ids then
    /// continues after that id.
    pub fn observe(&mut self, surrogate: Surrogate) {
        if let Some(ordinal) = self.share.ordinal(surrogate) {
            debug_assert_eq!(
                self.share.id(ordinal),
                Some(surrogate),
                "ordinals and ids map one to one"
            );
            self.next = ordinal + 1;
            self.grow_to(self.next);
        }
    }

    fn grow_to(&mut self, ordinals: u64) {
        let whole = ordinals.next_multiple_of(u64::from(CHUNK_IDS));
        self.end = self.end.max(whole.min(self.share.ordinals()));
    }

    /// Returns the next candidates to search for a free row id, as indexes into the ids that belong to this shard. They all
    /// lie in one page of the map from row ids to row locations.
    ///
    /// `used` is the number of ids in use, and must be below the shard's capacity. When the search reaches the end of the
    /// ids used so far, it goes on to new ids if at least half are in use. Otherwise it starts again from 0.
    pub fn candidates(&mut self, used: u64) -> Range<u64> {
        assert!(used < self.share.capacity(), "the caller refuses the row");
        if self.next >= self.end {
            if used * 2 >= self.end && self.end < self.share.ordinals() {
                self.grow_to(self.end + 1);
            } else {
                self.next = 0;
            }
        }
        assert!(self.next < self.end, "there is an ordinal to look at");
        let chunk = u64::from(CHUNK_IDS);
        self.next..self.end.min((self.next / chunk + 1) * chunk)
    }

    /// Returns the candidates for extending the last allocated row id into a run of consecutive ids. They are given as
    /// indexes into the ids that belong to this shard. The caller must still check that they are free.
    ///
    /// The result stays within one id range, and within one page of the map from row ids to row locations.
    pub fn following(&self) -> Range<u64> {
        let together = u64::from(CHUNK_IDS).min(self.share.ids_per_range());
        self.next..self.end.min(self.next.next_multiple_of(together))
    }

    /// Makes the search for free row ids continue at `ordinal`, an index into the ids that belong to this shard. Call it
    /// after taking or skipping the ids before that index.
    pub fn advance(&mut self, ordinal: u64) {
        debug_assert!(
            ordinal <= self.end,
            "the cursor stays within the ordinals in use"
        );
        self.next = ordinal;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const SMALL: IdSpace = IdSpace {
        ids_per_range: 16,
        id_ranges: 8,
    };

    /// The ids in use of a shard, as the location table and the intents know them.
    struct Shard {
        ids: IdAllocator,
        used: BTreeSet<u32>,
    }

    impl Shard {
        fn new(space: IdSpace, shard: u16, shards: u16) -> Shard {
            let share = ShardIds::new(space, ShardId(shard), shards);
            Shard {
                ids: IdAllocator::new(share),
                used: BTreeSet::new(),
            }
        }

        fn take(&mut self) -> Option<u32> {
            if self.used.len() as u64 >= self.ids.share.capacity() {
                return None;
            }
            for _ in 0..1 << 20 {
                let ordinals = self.ids.candidates(self.used.len() as u64);
                for ordinal in ordinals.clone() {
                    let id = self.ids.share.id(ordinal).map(Surrogate::get);
                    if let Some(id) = id.filter(|id| self.used.insert(*id)) {
                        self.ids.advance(ordinal + 1);
                        return Some(id);
                    }
                }
                self.ids.advance(ordinals.end);
            }
            panic!("a free id is found");
        }
    }

    #[test]
    fn every_id_belongs_to_one_shard() {
        let mut all = BTreeSet::new();
        for shard in 0..4 {
            let mut shard = Shard::new(SMALL, shard, 4);
            while let Some(id) = shard.take() {
                assert_eq!(id / 16 % 4, u32::from(shard.ids.share.shard.0));
                assert!(all.insert(id));
            }
            assert_eq!(shard.used.len() as u64, shard.ids.share.capacity());
        }
        assert!(all.into_iter().eq(1..128));
        let space = IdSpace::default();
        assert!(space.is_valid(256) && !space.is_valid(3));
        let last = ShardIds::new(space, ShardId(255), 256);
        assert!(last.owns(Surrogate::new(u32::MAX).unwrap()));
        assert_eq!(last.id(last.ordinals() - 1), Surrogate::new(u32::MAX));
        assert_eq!(last.id(last.ordinals()), None);
        let only = ShardIds::new(space, ShardId(0), 1);
        assert_eq!((only.id(0), only.capacity()), (None, u64::from(u32::MAX)));
    }

    #[test]
    fn ids_stay_dense_and_return_after_a_round() {
        let mut shard = Shard::new(IdSpace::default(), 1, 4);
        let first = shard.take().unwrap();
        assert_eq!(first, 65_536);
        // A queue: the oldest row goes when a new one comes.
        for n in 0..5_000 {
            let id = shard.take().unwrap();
            assert!(id < first + 1024, "{id}");
            if n >= 300 {
                let oldest = shard.used.range(id + 1..).next().copied();
                let oldest = oldest.unwrap_or(*shard.used.first().unwrap());
                shard.used.remove(&oldest);
            }
        }
        while shard.used.len() < 100_000 {
            shard.take().unwrap();
        }
        let last = *shard.used.last().unwrap();
        assert_eq!(last / 65_536, 5, "the shard's second extent");
    }

    proptest! {
        #[test]
        fn no_id_is_given_twice(
            shard in 0u16..4,
            steps in prop::collection::vec((any::<bool>(), any::<prop::sample::Index>()), 1..600),
        ) {
            let mut shard = Shard::new(SMALL, shard, 4);
            for (add, at) in steps {
                if add || shard.used.is_empty() {
                    let before = shard.used.len();
                    let id = shard.take();
                    prop_assert_eq!(id.is_some(), before < shard.ids.share.capacity() as usize);
                    prop_assert_eq!(shard.used.len(), before + usize::from(id.is_some()));
                } else {
                    let id = *shard.used.iter().nth(at.index(shard.used.len())).unwrap();
                    shard.used.remove(&id);
                }
                let mut again = IdAllocator::new(shard.ids.share);
                let last = shard.used.last().and_then(|&id| Surrogate::new(id));
                let last = last.and_then(|last| shard.ids.share.ordinal(last));
                prop_assert!(again.restore(shard.ids.next(), last.map_or(0, |last| last + 1)));
                prop_assert_eq!(again.next(), shard.ids.next());
            }
        }
    }
}
