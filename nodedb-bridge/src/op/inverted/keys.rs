//! The keys of the inverted index, and formulas over them.

use nodedb_types::budget;
use xxhash_rust::xxh3::xxh3_64;

/// Longest payload. A longer lexeme is cut, and a longer value is hashed.
const PAYLOAD_BYTES_MAX: usize = 200;

pub type Key = Vec<u8>;

/// The kind of payload in an index key.
#[derive(Clone, Copy)]
pub(super) enum Tag {
    /// The key has no payload, because the value was too large to be split into keys.
    TooLarge,
    /// A lexeme, a trigram, or a key at the top of a JSON object.
    Word,
    /// The key encoding of a whole value or of an element.
    Whole,
    /// The hash of a value or element whose key encoding is too long.
    Hashed,
    /// The hash of a scalar in a JSON document, together with the object keys on its path.
    Leaf,
}

/// Builds the inverted index keys for one indexed column.
#[derive(Clone, Copy)]
pub(super) struct Maker(u8);

impl Maker {
    pub(super) fn new(column: usize) -> Maker {
        Maker(column as u8)
    }

    pub(super) fn key(self, tag: Tag, payload: &[u8]) -> Key {
        budget::tick();
        [&[self.0, tag as u8], payload].concat()
    }

    pub(super) fn word(self, word: &str) -> Key {
        self.key(
            Tag::Word,
            &word.as_bytes()[..word.len().min(PAYLOAD_BYTES_MAX)],
        )
    }

    pub(super) fn whole(self, bytes: &[u8]) -> Key {
        if bytes.len() <= PAYLOAD_BYTES_MAX {
            self.key(Tag::Whole, bytes)
        } else {
            self.key(Tag::Hashed, &xxh3_64(bytes).to_le_bytes())
        }
    }

    /// Whether the index key identifies exactly one value, so that no other value can share it.
    pub(super) fn is_exact(key: &Key) -> bool {
        key[1] == Tag::Whole as u8
    }
}

/// A condition on the keys that an inverted index has extracted from a row, such as its trigrams. Where an
/// `Option<Keys>` is used, `None` matches every row.
#[derive(Debug, Clone, PartialEq)]
pub enum Keys {
    One(Key),
    /// The row has an index key that consists of this prefix followed by any UTF-8 text.
    Prefix(Key),
    /// At least this many of the subconditions hold. The number is at least 1.
    AtLeast(usize, Vec<Keys>),
}

impl Keys {
    pub(super) fn all(parts: impl IntoIterator<Item = Option<Keys>>) -> Option<Keys> {
        let mut all = Vec::new();
        for part in budget::ticking(parts).flatten() {
            match part {
                Keys::AtLeast(least, parts) if least == parts.len() => all.extend(parts),
                part => all.push(part),
            }
        }
        Keys::at_least(all.len(), all)
    }

    pub(super) fn any(parts: impl IntoIterator<Item = Option<Keys>>) -> Option<Keys> {
        let mut all = Vec::new();
        for part in budget::ticking(parts) {
            match part? {
                Keys::AtLeast(1, parts) => all.extend(parts),
                part => all.push(part),
            }
        }
        Keys::at_least(1, all)
    }

    pub(super) fn at_least(least: usize, mut parts: Vec<Keys>) -> Option<Keys> {
        match (least, parts.len()) {
            (0, _) => None,
            (1, 1) => parts.pop(),
            _ => Some(Keys::AtLeast(least, parts)),
        }
    }

    fn lookups(&self) -> usize {
        budget::tick();
        match self {
            Keys::AtLeast(_, parts) => parts.iter().map(Keys::lookups).sum::<usize>().max(1),
            _ => 1,
        }
    }

    /// Weakens the condition until it needs at most `most` index keys. The subconditions that do not fit are treated as
    /// true.
    pub(super) fn within(self, mut most: usize) -> Option<Keys> {
        let Keys::AtLeast(least, parts) = self else {
            return (most > 0).then_some(self);
        };
        let (count, mut kept) = (parts.len(), Vec::new());
        for part in parts {
            if let Some(part) = (most > 0).then(|| part.within(most)).flatten() {
                most = most.saturating_sub(part.lookups());
                kept.push(part);
            }
        }
        Keys::at_least(least.saturating_sub(count - kept.len()), kept)
    }

    /// Whether a row satisfies the condition. `keys` are the row's keys in ascending order.
    pub fn holds(&self, keys: &[Key]) -> bool {
        match self {
            Keys::One(key) => keys.binary_search(key).is_ok(),
            Keys::Prefix(prefix) => {
                let first = keys.get(keys.partition_point(|key| key < prefix));
                first.is_some_and(|key| key.starts_with(prefix))
            }
            Keys::AtLeast(least, parts) => {
                parts.iter().filter(|part| part.holds(keys)).count() >= *least
            }
        }
    }
}
