//! The ids of one block of 65,536 surrogates: a sorted array while they are few, else a bitmap.
//!
//! These are the two containers of the roaring format (Lemire et al., "Roaring Bitmaps:
//! Implementation of an Optimized Software Library", 2018, section 2). They are implemented here
//! because queries work container by container, and the `roaring` crate does not expose one. The
//! form depends only on the cardinality, so equal sets have equal forms.
//!
//! Roaring switches to a bitmap above 4096 ids, where it is smaller. Here the switch is at a
//! quarter of that: two bitmaps intersect in less than a microsecond, two arrays of 2000 ids in
//! several. Array operations are branch-free, because their branches would be unpredictable.

use nodedb_types::limits::BLOCK_IDS;
use nodedb_types::simd::words::count_ones;

/// Above this many ids a set is a bitmap.
const SPARSE_MAX: usize = 1024;
const WORDS: usize = BLOCK_IDS as usize / 64;

type Words = [u64; WORDS];

/// A set of row ids within one block of 65,536 ids. It stores only the low 16 bits of each id.
#[derive(Clone, PartialEq, Eq)]
pub struct BlockSet(Form);

#[derive(Clone, PartialEq, Eq)]
enum Form {
    /// Ascending, at most [`SPARSE_MAX`].
    Sparse(Vec<u16>),
    /// More than [`SPARSE_MAX`] bits are set; `len` counts them.
    Dense { words: Box<Words>, len: u32 },
}

impl Default for BlockSet {
    fn default() -> BlockSet {
        BlockSet::new()
    }
}

fn zeroed() -> Box<Words> {
    vec![0u64; WORDS]
        .into_boxed_slice()
        .try_into()
        .expect("as long as it was made")
}

/// Words without most of the zeros at their end. The last block of a table is seldom full.
fn used(words: &Words) -> &[u64] {
    let (lines, _) = words.as_chunks::<32>();
    let is_used = |line: &[u64; 32]| line.iter().fold(0, |any, word| any | word) != 0;
    let lines = lines.iter().rposition(is_used).map_or(0, |last| last + 1);
    &words[..lines * 32]
}

fn bit(low: u16) -> (usize, u64) {
    (usize::from(low) / 64, 1 << (low % 64))
}

impl BlockSet {
    pub const fn new() -> BlockSet {
        BlockSet(Form::Sparse(Vec::new()))
    }

    /// Creates the set of all ids from `low` to `high`, inclusive.
    pub fn range(low: u16, high: u16) -> BlockSet {
        if low > high {
            return BlockSet::new();
        }
        if usize::from(high - low) < SPARSE_MAX {
            return BlockSet(Form::Sparse((low..=high).collect()));
        }
        let mut words = zeroed();
        let ((first, lowest), (last, highest)) = (bit(low), bit(high));
        words[first..=last].fill(u64::MAX);
        words[first] &= !(lowest - 1);
        words[last] &= highest | (highest - 1);
        BlockSet::from_words(words)
    }

    /// Creates a set from ids in ascending order. Duplicates are allowed.
    pub fn from_sorted(ids: impl IntoIterator<Item = u16>) -> BlockSet {
        let mut list: Vec<u16> = ids.into_iter().collect();
        debug_assert!(list.is_sorted());
        list.dedup();
        BlockSet::from_ascending(list)
    }

    /// Creates a set from ids in strictly ascending order.
    pub fn from_ascending(list: Vec<u16>) -> BlockSet {
        if list.len() <= SPARSE_MAX {
            return BlockSet(Form::Sparse(list));
        }
        let (mut words, len) = (zeroed(), list.len() as u32);
        // The word under way stays in a register, so that no id waits for the store of the one before.
        let (mut at, mut word) = (0, 0);
        for low in list {
            let (next, mask) = bit(low);
            word = mask | if next == at { word } else { 0 };
            at = next;
            words[at] = word;
        }
        BlockSet(Form::Dense { words, len })
    }

    /// Brings words into the form that their cardinality asks for.
    fn from_words(words: Box<Words>) -> BlockSet {
        let len = count_ones(used(&words));
        if len as usize > SPARSE_MAX {
            return BlockSet(Form::Dense { words, len });
        }
        let mut list = Vec::with_capacity(len as usize);
        list.extend(Bits::new(&words).take(len as usize));
        BlockSet(Form::Sparse(list))
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Sparse(list) => list.len(),
            Form::Dense { len, .. } => *len as usize,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn contains(&self, low: u16) -> bool {
        match &self.0 {
            Form::Sparse(list) => list.binary_search(&low).is_ok(),
            Form::Dense { words, .. } => {
                let (word, mask) = bit(low);
                words[word] & mask != 0
            }
        }
    }

    /// Adds an id. Returns true if it was not in the set.
    pub fn insert(&mut self, low: u16) -> bool {
        match &mut self.0 {
            Form::Sparse(list) => {
                // Ids mostly come in ascending order.
                let at = match list.last() {
                    Some(&last) if last < low => list.len(),
                    None => 0,
                    Some(_) => match list.binary_search(&low) {
                        Ok(_) => return false,
                        Err(at) => at,
                    },
                };
                list.insert(at, low);
                if list.len() > SPARSE_MAX {
                    let mut words = zeroed();
                    for &low in list.iter() {
                        let (word, mask) = bit(low);
                        words[word] |= mask;
                    }
                    let len = list.len() as u32;
                    self.0 = Form::Dense { words, len };
                }
                true
            }
            Form::Dense { words, len } => {
                let (word, mask) = bit(low);
                let new = words[word] & mask == 0;
                words[word] |= mask;
                *len += u32::from(new);
                new
            }
        }
    }

    /// Removes an id. Returns true if it was in the set.
    pub fn remove(&mut self, low: u16) -> bool {
        match &mut self.0 {
            Form::Sparse(list) => match list.binary_search(&low) {
                Ok(at) => {
                    list.remove(at);
                    true
                }
                Err(_) => false,
            },
            Form::Dense { words, len } => {
                let (word, mask) = bit(low);
                if words[word] & mask == 0 {
                    return false;
                }
                words[word] &= !mask;
                *len -= 1;
                if *len as usize <= SPARSE_MAX {
                    let list = Bits::new(words).collect();
                    self.0 = Form::Sparse(list);
                }
                true
            }
        }
    }

    /// Iterates over the ids in ascending order.
    pub fn iter(&self) -> Ids<'_> {
        match &self.0 {
            Form::Sparse(list) => Ids::Sparse(list.iter()),
            Form::Dense { words, .. } => Ids::Dense(Bits::new(words)),
        }
    }

    /// The ids at or above `low`, ascending.
    pub fn iter_from(&self, low: u16) -> Ids<'_> {
        match &self.0 {
            Form::Sparse(list) => {
                let at = list.partition_point(|&id| id < low);
                Ids::Sparse(list[at..].iter())
            }
            Form::Dense { words, .. } => {
                let mut bits = Bits::new(words);
                let (word, mask) = bit(low);
                bits.at = word;
                bits.word = words[word] & !(mask - 1);
                Ids::Dense(bits)
            }
        }
    }

    /// All ids, ascending.
    pub fn to_vec(&self) -> Vec<u16> {
        let mut ids = Vec::with_capacity(self.len());
        self.ids_from(0, self.len(), &mut ids);
        ids
    }

    /// Appends the set's ids that are `>= low` to the vector `to`, in ascending order. `most` limits how many are appended.
    pub fn ids_from(&self, low: u16, most: usize, to: &mut Vec<u16>) {
        match &self.0 {
            Form::Sparse(list) => {
                let at = list.partition_point(|&id| id < low);
                to.extend(list[at..].iter().take(most));
            }
            Form::Dense { words, .. } => {
                let (first, mask) = bit(low);
                let mut before = mask - 1;
                let mut room = most;
                for (at, word) in words.iter().enumerate().skip(first) {
                    let mut left = *word & !before;
                    before = 0;
                    let count = room.min(left.count_ones() as usize);
                    // Told beforehand how many there are, it need not look for room for each.
                    to.extend((0..count).map(|_| {
                        let low = at as u32 * 64 + left.trailing_zeros();
                        left &= left.wrapping_sub(1);
                        low as u16
                    }));
                    room -= count;
                    if room == 0 {
                        break;
                    }
                }
            }
        }
    }

    /// Finds the first 64-bit word of the set's bitmap that contains an id at or above `low`. Returns the word's index and
    /// its bits. Bit 0 stands for the id `64 * index`.
    pub fn next_word(&self, low: u16) -> Option<(usize, u64)> {
        let (first, mask) = bit(low);
        match &self.0 {
            Form::Sparse(list) => {
                let rest = &list[list.partition_point(|&id| id < low)..];
                let at = usize::from(*rest.first()?) / 64;
                let same = rest.iter().take_while(|id| usize::from(**id) / 64 == at);
                Some((at, same.fold(0, |word, id| word | bit(*id).1)))
            }
            Form::Dense { words, .. } => {
                let here = words[first] & !(mask - 1);
                if here != 0 {
                    return Some((first, here));
                }
                let mut rest = words.iter().enumerate().skip(first + 1);
                rest.find(|(_, word)| **word != 0)
                    .map(|(at, word)| (at, *word))
            }
        }
    }

    /// Copies the set's bitmap into `to`, starting at word `first`. Bit 0 of `to[0]` stands for the id `64 * first`.
    pub fn copy_words(&self, first: usize, to: &mut [u64]) {
        match &self.0 {
            Form::Sparse(list) => {
                to.fill(0);
                let from = list.partition_point(|id| bit(*id).0 < first);
                for (word, mask) in list[from..].iter().map(|id| bit(*id)) {
                    let Some(word) = to.get_mut(word - first) else {
                        break;
                    };
                    *word |= mask;
                }
            }
            Form::Dense { words, .. } => to.copy_from_slice(&words[first..first + to.len()]),
        }
    }

    /// Appends the set's ids that are `>= low` to the vector `to`, as full 32-bit row ids. `block` supplies their high 16
    /// bits, and `most` limits how many are appended.
    pub fn surrogates_from(&self, block: u16, low: u16, most: usize, to: &mut Vec<u32>) {
        let whole = |low: u16| u32::from(block) << 16 | u32::from(low);
        // Told apart here, not for each id.
        match self.iter_from(low) {
            Ids::Sparse(ids) => to.extend(ids.take(most).map(|low| whole(*low))),
            Ids::Dense(ids) => to.extend(ids.take(most).map(whole)),
        }
    }

    /// Iterates over the set's row ids in ascending order, as full 32-bit ids. The set stores only the low 16 bits, and
    /// `block` supplies the high 16 bits.
    pub fn surrogates(&self, block: u16) -> impl Iterator<Item = u32> + '_ {
        let base = u32::from(block) << 16;
        self.iter().map(move |low| base | u32::from(low))
    }

    /// Returns the set's row ids as full 32-bit ids, in ascending order. The set stores only the low 16 bits, and `block`
    /// supplies the high 16 bits.
    pub fn to_surrogates(&self, block: u16) -> Vec<u32> {
        let Form::Dense { words, .. } = &self.0 else {
            return self.surrogates(block).collect();
        };
        let mut ids = Vec::with_capacity(self.len());
        for (at, mut word) in words.iter().copied().enumerate() {
            let first = u32::from(block) << 16 | (at as u32 * 64);
            match word {
                u64::MAX => ids.extend((0..64).map(|bit| first + bit)),
                _ => ids.extend((0..word.count_ones()).map(|_| {
                    let bit = word.trailing_zeros();
                    word &= word - 1;
                    first + bit
                })),
            }
        }
        ids
    }

    /// Keeps only the ids that are also in `other`.
    pub fn intersect(&mut self, other: &BlockSet) {
        match (&mut self.0, &other.0) {
            (Form::Sparse(mine), Form::Sparse(theirs)) if is_comparable(mine, theirs) => {
                keep(mine, theirs, true);
            }
            (Form::Sparse(list), Form::Sparse(_)) => list.retain(|&low| other.contains(low)),
            (Form::Sparse(list), Form::Dense { words, .. }) => keep_set(list, words),
            (Form::Dense { words, .. }, Form::Sparse(list)) => {
                let mut kept = list.clone();
                keep_set(&mut kept, words);
                self.0 = Form::Sparse(kept);
            }
            (Form::Dense { words, .. }, Form::Dense { words: theirs, .. }) => {
                for (mine, theirs) in words.iter_mut().zip(theirs.iter()) {
                    *mine &= theirs;
                }
                self.normalise();
            }
        }
    }

    /// Adds all ids that are in `other`.
    pub fn union(&mut self, other: &BlockSet) {
        if other.is_empty() {
            return;
        }
        if self.is_empty() {
            self.clone_from(other);
            return;
        }
        match (&mut self.0, &other.0) {
            (Form::Dense { words, .. }, Form::Dense { words: theirs, .. }) => {
                for (mine, theirs) in words.iter_mut().zip(theirs.iter()) {
                    *mine |= theirs;
                }
                self.normalise();
            }
            (Form::Dense { words, len }, Form::Sparse(list)) => {
                for &low in list {
                    let (word, mask) = bit(low);
                    *len += u32::from(words[word] & mask == 0);
                    words[word] |= mask;
                }
            }
            (Form::Sparse(_), Form::Dense { .. }) => {
                let mut merged = other.clone();
                merged.union(self);
                *self = merged;
            }
            (Form::Sparse(mine), Form::Sparse(theirs)) => {
                // Sets that are added one after the other mostly ascend, so little has to be merged.
                let before = mine.partition_point(|low| *low < theirs[0]);
                let merged = merge(&mine[before..], theirs);
                mine.truncate(before);
                mine.extend_from_slice(&merged);
                *self = BlockSet::from_ascending(std::mem::take(mine));
            }
        }
    }

    /// Removes all ids that are in `other`.
    pub fn subtract(&mut self, other: &BlockSet) {
        if other.is_empty() {
            return;
        }
        match (&mut self.0, &other.0) {
            (Form::Sparse(mine), Form::Sparse(theirs)) if is_comparable(mine, theirs) => {
                keep(mine, theirs, false);
            }
            (Form::Sparse(list), _) => list.retain(|&low| !other.contains(low)),
            (Form::Dense { words, len }, Form::Sparse(list)) => {
                for &low in list {
                    let (word, mask) = bit(low);
                    *len -= u32::from(words[word] & mask != 0);
                    words[word] &= !mask;
                }
                if *len as usize <= SPARSE_MAX {
                    self.normalise();
                }
            }
            (Form::Dense { words, .. }, Form::Dense { words: theirs, .. }) => {
                for (mine, theirs) in words.iter_mut().zip(theirs.iter()) {
                    *mine &= !theirs;
                }
                self.normalise();
            }
        }
    }

    /// Recounts a dense form after its words have changed.
    fn normalise(&mut self) {
        if let Form::Dense { words, .. } = std::mem::take(self).0 {
            *self = BlockSet::from_words(words);
        }
    }

    /// Bytes held on the heap.
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Sparse(list) => list.capacity() * 2,
            Form::Dense { .. } => WORDS * 8,
        }
    }
}

impl FromIterator<u16> for BlockSet {
    /// In any order.
    fn from_iter<I: IntoIterator<Item = u16>>(ids: I) -> BlockSet {
        let mut list: Vec<u16> = ids.into_iter().collect();
        list.sort_unstable();
        BlockSet::from_sorted(list)
    }
}

impl std::fmt::Debug for BlockSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// Whether walking along both lists is cheaper than searching one for each id of the other.
fn is_comparable(mine: &[u16], theirs: &[u16]) -> bool {
    theirs.len() / 8 < mine.len()
}

/// Keeps of an ascending list what is in another (`shared`), or what is not.
fn keep(mine: &mut Vec<u16>, theirs: &[u16], shared: bool) {
    let (mut from, mut to, mut at) = (0, 0, 0);
    while from < mine.len() && at < theirs.len() {
        let (a, b) = (mine[from], theirs[at]);
        mine[to] = a;
        // One of mine is decided when theirs has reached it.
        let decided = a <= b;
        to += usize::from(decided && (a == b) == shared);
        from += usize::from(decided);
        at += usize::from(b <= a);
    }
    if !shared {
        mine.copy_within(from.., to);
        to += mine.len() - from;
    }
    mine.truncate(to);
}

/// Keeps the ids of a list whose bits are set.
fn keep_set(list: &mut Vec<u16>, words: &Words) {
    let (ids, mut kept) = (&mut list[..], 0);
    for at in 0..ids.len() {
        let (word, mask) = bit(ids[at]);
        ids[kept] = ids[at];
        kept += usize::from(words[word] & mask != 0);
    }
    list.truncate(kept);
}

/// Two ascending lists as one, without repeats.
fn merge(mine: &[u16], theirs: &[u16]) -> Vec<u16> {
    let mut merged = vec![0; mine.len() + theirs.len()];
    let (mut from, mut at, mut to) = (0, 0, 0);
    while from < mine.len() && at < theirs.len() {
        let (a, b) = (mine[from], theirs[at]);
        merged[to] = a.min(b);
        to += 1;
        from += usize::from(a <= b);
        at += usize::from(b <= a);
    }
    merged.truncate(to);
    merged.extend_from_slice(&mine[from..]);
    merged.extend_from_slice(&theirs[at..]);
    merged
}

/// Sorting up to this many ids is cheaper than clearing and reading a bitmap.
const LISTED_MAX: usize = 128;

/// Builds a [`BlockSet`] from ids in any order. Adding an id takes constant time.
#[derive(Default)]
pub struct BlockBuilder {
    /// The first ids, which are not in the bitmap.
    listed: Vec<u16>,
    words: Option<Box<Words>>,
}

impl BlockBuilder {
    pub fn insert(&mut self, low: u16) {
        if self.words.is_none() && self.listed.len() < LISTED_MAX {
            if self.listed.is_empty() {
                self.listed.reserve(LISTED_MAX / 4);
            }
            return self.listed.push(low);
        }
        let (word, mask) = bit(low);
        self.insert_word(word, mask);
    }

    /// Adds up to 64 ids that are given as a bitmask. Bit n of `bits` stands for the id `64 * at + n`.
    pub fn insert_word(&mut self, at: usize, bits: u64) {
        self.words.get_or_insert_with(zeroed)[at] |= bits;
    }

    pub fn union(&mut self, ids: &BlockSet) {
        match &ids.0 {
            Form::Sparse(list) => list.iter().for_each(|low| self.insert(*low)),
            Form::Dense { words, .. } => {
                let own = self.words.get_or_insert_with(zeroed);
                for (mine, theirs) in own.iter_mut().zip(words.iter()) {
                    *mine |= theirs;
                }
            }
        }
    }

    pub fn finish(self) -> BlockSet {
        let Some(mut words) = self.words else {
            return BlockSet::from_iter(self.listed);
        };
        for (word, mask) in self.listed.into_iter().map(bit) {
            words[word] |= mask;
        }
        BlockSet::from_words(words)
    }
}

/// An iterator over the positions of the set bits in a bitmap, in ascending order.
#[derive(Clone)]
pub struct Bits<'a> {
    words: &'a Words,
    at: usize,
    word: u64,
}

impl<'a> Bits<'a> {
    fn new(words: &'a Words) -> Bits<'a> {
        Bits {
            words,
            at: 0,
            word: words[0],
        }
    }
}

impl Iterator for Bits<'_> {
    type Item = u16;

    fn next(&mut self) -> Option<u16> {
        while self.word == 0 {
            self.at += 1;
            self.word = *self.words.get(self.at)?;
        }
        let low = self.at as u32 * 64 + self.word.trailing_zeros();
        self.word &= self.word - 1;
        Some(low as u16)
    }
}

/// Iterator over a [`BlockSet`].
#[derive(Clone)]
pub enum Ids<'a> {
    Sparse(std::slice::Iter<'a, u16>),
    Dense(Bits<'a>),
}

impl Iterator for Ids<'_> {
    type Item = u16;

    fn next(&mut self) -> Option<u16> {
        match self {
            Ids::Sparse(list) => list.next().copied(),
            Ids::Dense(bits) => bits.next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Ids in runs, so that both forms and their borders are met.
    fn ids() -> impl Strategy<Value = BTreeSet<u16>> {
        prop::collection::vec((any::<u16>(), 0u16..3000), 0..5).prop_map(|runs| {
            runs.into_iter()
                .flat_map(|(low, len)| low..=low.saturating_add(len))
                .collect()
        })
    }

    fn block(ids: &BTreeSet<u16>) -> BlockSet {
        BlockSet::from_sorted(ids.iter().copied())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(128)))]

        #[test]
        fn algebra_equals_the_model(a in ids(), b in ids(), at in any::<u16>()) {
            let (mine, theirs) = (block(&a), block(&b));
            prop_assert!(mine.iter().eq(a.iter().copied()));
            prop_assert!(mine.to_vec().iter().eq(a.iter()));
            let mut some = Vec::new();
            mine.ids_from(at, b.len(), &mut some);
            prop_assert!(some.iter().eq(a.range(at..).take(b.len())));
            prop_assert!(mine.iter_from(at).eq(a.range(at..).copied()));
            let (mut words, mut next) = (BlockBuilder::default(), Some(at));
            while let Some((word, bits)) = next.and_then(|low| mine.next_word(low)) {
                prop_assert!(bits != 0);
                words.insert_word(word, bits);
                next = ((word + 1) * 64).try_into().ok();
            }
            prop_assert!(words.finish().iter().eq(a.range(at..).copied()));
            prop_assert_eq!(mine.len(), a.len());
            let mut set = mine.clone();
            set.intersect(&theirs);
            prop_assert_eq!(&set, &block(&a.intersection(&b).copied().collect()));
            let mut set = mine.clone();
            set.union(&theirs);
            prop_assert_eq!(&set, &block(&a.union(&b).copied().collect()));
            let mut set = mine.clone();
            set.subtract(&theirs);
            prop_assert_eq!(&set, &block(&a.difference(&b).copied().collect()));
        }

        #[test]
        fn single_ids_equal_the_model(a in ids(), steps in prop::collection::vec((any::<bool>(), any::<u16>()), 0..200)) {
            let (mut set, mut model) = (block(&a), a);
            for (add, low) in steps {
                if add {
                    prop_assert_eq!(set.insert(low), model.insert(low));
                } else {
                    prop_assert_eq!(set.remove(low), model.remove(&low));
                }
                prop_assert_eq!(set.contains(low), add);
            }
            prop_assert_eq!(set, block(&model));
        }
    }

    #[test]
    fn the_form_follows_the_cardinality() {
        let mut set = BlockSet::range(0, (SPARSE_MAX - 1) as u16);
        assert!(matches!(set.0, Form::Sparse(_)));
        assert!(set.insert(u16::MAX));
        assert!(matches!(set.0, Form::Dense { .. }));
        assert!(set.remove(0));
        assert_eq!(set.len(), SPARSE_MAX);
        assert!(matches!(set.0, Form::Sparse(_)));
        assert_eq!(BlockSet::range(0, u16::MAX).len(), 65_536);
        assert_eq!(BlockSet::range(0, u16::MAX).iter().last(), Some(u16::MAX));
    }
}
