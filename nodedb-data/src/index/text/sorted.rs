//! Texts as keys of a sorted map, with an inline prefix.
//!
//! A map of plain texts follows a pointer for every comparison, mostly to uncached memory. A
//! [`Sorted`] carries the first bytes of its text, which decide nearly all comparisons. Look-ups
//! use a borrowed text with its first bytes ([`Head`]).

use std::borrow::Borrow;
use std::cmp::Ordering;

/// A text key of a sorted map. It keeps its first bytes inline, for fast comparisons.
#[derive(Clone, Debug)]
pub(super) struct Sorted<T> {
    head: u64,
    text: T,
}

/// A borrowed text with a copy of its first bytes, used for look-ups in a sorted map.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    head: u64,
    text: &'a str,
}

/// The trait through which [`Sorted`] and [`Head`] keys are compared with each other. Both are ordered by their texts.
pub(super) trait SortKey {
    fn place(&self) -> Head<'_>;
}

/// Returns the first eight bytes of a text as a big-endian number, padded with zeros. If two such numbers differ, they
/// compare as their texts do.
pub(super) fn head(text: impl AsRef<[u8]>) -> u64 {
    let text = text.as_ref();
    if let Some(bytes) = text.first_chunk() {
        return u64::from_be_bytes(*bytes);
    }
    let placed = text.iter().zip((0..8).rev());
    placed.fold(0, |head, (byte, place)| {
        head | u64::from(*byte) << (8 * place)
    })
}

impl<T: AsRef<str>> Sorted<T> {
    pub(super) fn new(text: T) -> Sorted<T> {
        Sorted {
            head: head(text.as_ref()),
            text,
        }
    }

    pub(super) fn text(&self) -> &str {
        self.text.as_ref()
    }
}

impl<'a> Head<'a> {
    pub(super) fn new(text: &'a str) -> Head<'a> {
        Head {
            head: head(text),
            text,
        }
    }
}

impl<T: AsRef<str>> SortKey for Sorted<T> {
    fn place(&self) -> Head<'_> {
        Head {
            head: self.head,
            text: self.text(),
        }
    }
}

impl SortKey for Head<'_> {
    fn place(&self) -> Head<'_> {
        *self
    }
}

impl<'a, T: AsRef<str> + 'a> Borrow<dyn SortKey + 'a> for Sorted<T> {
    fn borrow(&self) -> &(dyn SortKey + 'a) {
        self
    }
}

impl Ord for dyn SortKey + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        let (a, b) = (self.place(), other.place());
        a.head.cmp(&b.head).then_with(|| a.text.cmp(b.text))
    }
}

impl PartialOrd for dyn SortKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn SortKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for dyn SortKey + '_ {}

impl<T: AsRef<str>> Ord for Sorted<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        let heads = self.head.cmp(&other.head);
        heads.then_with(|| self.text().cmp(other.text()))
    }
}

impl<T: AsRef<str>> PartialOrd for Sorted<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: AsRef<str>> PartialEq for Sorted<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl<T: AsRef<str>> Eq for Sorted<T> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_order_is_that_of_the_texts(a in "[a\\x00é]{0,11}", b in "[a\\x00é]{0,11}") {
            let (x, y) = (Sorted::new(a.clone()), Sorted::new(b.clone()));
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            prop_assert_eq!(x == y, a == b);
            let (x, y): (&dyn SortKey, &dyn SortKey) = (&Head::new(&a), &y);
            prop_assert_eq!(x.cmp(y), a.cmp(&b));
        }
    }

    #[test]
    fn a_map_finds_by_borrowed_texts() {
        let texts = ["debug", "debugger", "debugging", "performance"];
        let map: BTreeMap<_, _> = texts.iter().map(|t| (Sorted::new(*t), *t)).collect();
        for text in texts {
            let found = map.get(&Head::new(text) as &dyn SortKey);
            assert_eq!(found, Some(&text));
        }
        assert_eq!(map.get(&Head::new("debugs") as &dyn SortKey), None);
        assert_eq!(map.keys().map(Sorted::text).collect::<Vec<_>>(), texts);
    }
}
