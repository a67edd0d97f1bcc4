//! An array of locations that takes 4 bytes for each while they lie in few segments, and 8 otherwise.
//!
//! Rows that were written together share their segments. So the packed form is a dictionary encoding: a code has 8 bits
//! that select an entry of the dictionary, 14 bits of offset and tombstone flag, and the low 10 bits of the length. The entry
//! has the other bits of the location.

use nodedb_types::simd::cache::prefetch;

use crate::store::row_log::Location;

/// The bits of a location that a code has, and how far the upper ones move.
const LOW: u64 = (1 << 10) - 1;
const HIGH: u64 = ((1 << 14) - 1) << 16;
const HIGH_SHIFT: u32 = 6;
const ENTRY_SHIFT: u32 = 24;
const ENTRIES_MAX: usize = 1 << (u32::BITS - ENTRY_SHIFT);
/// A full dictionary with more entries in use is given up, because it would soon be full again.
const KEPT_MAX: usize = ENTRIES_MAX * 3 / 4;

#[derive(Clone)]
pub(super) enum Slots {
    Plain(Vec<Location>),
    Packed {
        codes: Vec<u32>,
        dictionary: Vec<u64>,
    },
}

impl Default for Slots {
    fn default() -> Slots {
        Slots::Plain(Vec::new())
    }
}

impl Slots {
    /// Creates `len` slots, packed if possible. Those beyond `locations` are empty.
    pub fn packed(locations: impl Iterator<Item = Location>, len: usize) -> Slots {
        let mut slots = Slots::Packed {
            codes: vec![0; len],
            dictionary: vec![0],
        };
        locations
            .enumerate()
            .for_each(|(slot, location)| slots.set(slot, location));
        slots
    }

    pub fn len(&self) -> usize {
        match self {
            Slots::Plain(locations) => locations.len(),
            Slots::Packed { codes, .. } => codes.len(),
        }
    }

    /// A slot beyond the end is empty.
    #[inline(always)]
    pub fn get(&self, slot: usize) -> Location {
        match self {
            Slots::Plain(locations) => locations.get(slot).copied().unwrap_or_default(),
            Slots::Packed { codes, dictionary } => {
                codes.get(slot).map_or(Location::NONE, |&code| {
                    let own = (u64::from(code) & LOW) | ((u64::from(code) << HIGH_SHIFT) & HIGH);
                    Location(dictionary[(code >> ENTRY_SHIFT) as usize] | own)
                })
            }
        }
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Location> + ExactSizeIterator {
        (0..self.len()).map(|slot| self.get(slot))
    }

    /// The slot must exist.
    pub fn set(&mut self, slot: usize, location: Location) {
        let (codes, dictionary) = match self {
            Slots::Plain(locations) => return locations[slot] = location,
            Slots::Packed { codes, dictionary } => (codes, dictionary),
        };
        let shared = location.0 & !(LOW | HIGH);
        let known = dictionary.iter().rposition(|entry| *entry == shared);
        if known.is_none() && dictionary.len() == ENTRIES_MAX {
            drop_unused(codes, dictionary);
            if dictionary.len() > KEPT_MAX {
                *self = Slots::Plain(self.iter().collect());
                return self.set(slot, location);
            }
        }
        dictionary.extend(known.is_none().then_some(shared));
        let entry = known.unwrap_or(dictionary.len() - 1) as u32;
        codes[slot] = (entry << ENTRY_SHIFT)
            | ((location.0 & LOW) | ((location.0 & HIGH) >> HIGH_SHIFT)) as u32;
        debug_assert_eq!(self.get(slot), location, "a location reads back");
    }

    pub fn prefetch(&self, slot: usize) {
        match self {
            Slots::Plain(locations) => prefetch(locations.get(slot..=slot).unwrap_or_default()),
            Slots::Packed { codes, dictionary } => {
                prefetch(codes.get(slot..=slot).unwrap_or_default());
                prefetch(&dictionary[..1]);
            }
        }
    }

    pub fn memory(&self) -> usize {
        match self {
            Slots::Plain(locations) => locations.capacity() * size_of::<Location>(),
            Slots::Packed { codes, dictionary } => {
                size_of_val(&codes[..]) + dictionary.capacity() * size_of::<u64>()
            }
        }
    }
}

fn drop_unused(codes: &mut [u32], dictionary: &mut Vec<u64>) {
    let (old, mut moved) = (std::mem::take(dictionary), [None; ENTRIES_MAX]);
    for code in codes {
        let entry = (*code >> ENTRY_SHIFT) as usize;
        let new = moved[entry].get_or_insert_with(|| {
            dictionary.push(old[entry]);
            dictionary.len() as u32 - 1
        });
        *code = (*new << ENTRY_SHIFT) | (*code % (1 << ENTRY_SHIFT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::sim::Rng;

    #[test]
    fn slots_stay_packed_while_few_segments_are_in_use() {
        let (mut rng, mut model) = (Rng::new(1), vec![Location::NONE; 1024]);
        let mut slots = Slots::packed(std::iter::empty(), model.len());
        for changed in [100, 1024] {
            for _ in 0..3000 {
                let (slot, location) = (rng.below(changed) as usize, Location(rng.below(1 << 62)));
                slots.set(slot, location);
                model[slot] = location;
            }
            assert!(slots.iter().eq(model.iter().copied()));
            assert_eq!(matches!(slots, Slots::Packed { .. }), changed == 100);
        }
    }
}
