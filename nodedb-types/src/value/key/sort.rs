//! Sorts many keys by their bytes.
//!
//! The first bytes of each key become an integer, which is sorted without a look at the key. Only keys that agree in these
//! bytes are compared in full.

/// The low bits of a sorted integer, which hold the position of its key.
const POSITION: u128 = u32::MAX as u128;

/// Returns the first 16 bytes of a key as an integer. If the integers of two keys differ, they have the order of the keys.
#[inline]
pub fn head(key: &[u8]) -> u128 {
    let mut bytes = [0; 16];
    let len = key.len().min(bytes.len());
    bytes[..len].copy_from_slice(&key[..len]);
    u128::from_be_bytes(bytes)
}

/// Returns the positions `0..count` in the ascending order of their keys. Equal keys keep the order of their positions.
pub fn positions<'a>(count: u32, key: impl Fn(u32) -> &'a [u8]) -> Vec<u32> {
    let mut shared: &[u8] = if count == 0 { &[] } else { key(0) };
    for at in 1..count {
        let same = shared.iter().zip(key(at)).take_while(|(a, b)| a == b);
        shared = &shared[..same.count()];
    }
    let rest = |at: u32| &key(at)[shared.len()..];
    let item = |at: u32| (head(rest(at)) & !POSITION) | u128::from(at);
    let mut items: Vec<u128> = (0..count).map(item).collect();
    items.sort_unstable();
    for ties in items.chunk_by_mut(|a, b| (a ^ b) <= POSITION) {
        if ties.len() > 1 {
            ties.sort_by_key(|item| rest(*item as u32));
        }
    }
    items.iter().map(|item| *item as u32).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_order_is_that_of_a_stable_sort(
            shared in 0usize..20,
            parts in prop::collection::vec((0u8..2, 0usize..20, prop::collection::vec(0u8..2, 0..3)), 0..60),
        ) {
            let key = |(first, zeros, end): &(u8, usize, Vec<u8>)| {
                [vec![7; shared], vec![*first], vec![0; *zeros], end.clone()].concat()
            };
            let keys: Vec<Vec<u8>> = parts.iter().map(key).collect();
            let count = keys.len() as u32;
            let mut expected: Vec<u32> = (0..count).collect();
            expected.sort_by_key(|at| &keys[*at as usize]);
            prop_assert_eq!(positions(count, |at| &keys[at as usize][..]), expected);
        }
    }
}
