//! The counters of the ids of catalog objects. `persist::ids` draws from them.
//!
//! A rollback or a temporary table uses ids up, so each counter wraps around and skips the ids that exist (B2). An id returns
//! only after 2^27 or more others, when no log or snapshot has its old object any more. OIDs have less room. They are
//! computed from the *slot* of an id, which is the id modulo a smaller number. So a counter also skips the slots in use.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_types::{ActorId, CollectionId, DatabaseId, IndexId, RoleId};

use crate::catalog::{Snapshot, consumer};

/// Ids stay below this. Those of locks on definitions begin here.
const END: u32 = 1 << 30;
/// The ids of roles and databases stay below this, because they share a word with other bits.
const SHARED_END: u32 = 1 << ActorId::ROLE_BITS;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Counter {
    /// Collections, objects, triggers and consumers.
    Collection,
    Index,
    Sequence,
    Stream,
    Role,
    Database,
    /// Only says where the search for a free schema id begins.
    Schema,
}

/// How a counter maps its position, which only grows, to ids.
#[derive(Clone, Copy)]
pub struct Ring {
    /// The key in `sys.counters`.
    pub name: &'static str,
    /// The lowest slot that is given out.
    pub first: u32,
    /// The number of slots. It divides `end`.
    pub slots: u32,
    /// The id after the highest one.
    pub end: u32,
}

impl Ring {
    /// Returns the first run of at least `count` positions from `from` on whose slots are not in `used`.
    pub fn free_run(self, from: u64, count: u32, used: &BTreeSet<u32>) -> Option<Range<u64>> {
        let mut start = from;
        while start <= from + u64::from(self.slots) {
            let slot = (start % u64::from(self.slots)) as u32;
            if slot < self.first {
                start += u64::from(self.first - slot);
                continue;
            }
            let free = used.range(slot..).next().unwrap_or(&self.slots) - slot;
            if free >= count {
                return Some(start..start + u64::from(free));
            }
            start += u64::from(free) + 1;
        }
        None
    }
}

impl Counter {
    pub fn ring(self) -> Ring {
        let (name, first, slots, end) = match self {
            Counter::Collection => (
                "collection",
                CollectionId::FIRST_USER.0,
                CollectionId::SLOTS,
                END,
            ),
            Counter::Index => ("index", 1, IndexId::SLOTS, END),
            Counter::Sequence => ("sequence", 1, END, END),
            Counter::Stream => ("stream", 1, END, END),
            Counter::Role => ("role", RoleId::MADE_MIN, SHARED_END, SHARED_END),
            Counter::Database => ("database", DatabaseId::CREATED_MIN, SHARED_END, SHARED_END),
            Counter::Schema => ("schema", 1, END, END),
        };
        Ring {
            name,
            first,
            slots,
            end,
        }
    }

    /// Adds the ids of this counter that a catalog has or refers to.
    pub fn add_used(self, catalog: &Snapshot, used: &mut Vec<u32>) {
        let streams = || catalog.all_streams().chain(catalog.all_feeds());
        match self {
            Counter::Collection => {
                let mut ids = Vec::from_iter(consumer::all(catalog).iter().map(|own| own.id));
                ids.extend(catalog.all_objects().map(|own| own.header().id));
                // A subscription remembers a table that was dropped.
                let members = catalog.all_subscriptions().flat_map(|own| &own.tables);
                ids.extend(members.map(|own| own.table));
                ids.extend(catalog.all_peers().flat_map(|own| &own.tables));
                ids.extend(
                    catalog
                        .all_indexes()
                        .filter_map(|own| Some(own.unique?.entries)),
                );
                for table in catalog.all_collections() {
                    let more = &table.properties;
                    ids.extend([table.id, table.first_id()]);
                    ids.extend(table.triggers.iter().map(|own| own.id));
                    ids.extend(more.versioning.iter().map(|own| own.history));
                    ids.extend(more.subscribed.iter().map(|own| own.id));
                    ids.extend(more.statistics.iter().map(|own| own.id));
                }
                for view in catalog.all_views() {
                    ids.extend(view.triggers.iter().map(|own| own.id));
                }
                // A stream reads the log of its table's earlier collections too.
                for history in streams().map(|own| catalog.history(own.id)) {
                    for entry in history.iter() {
                        ids.push(entry.before.id);
                        ids.extend(entry.leaf_changes.removed.iter().map(|own| own.id));
                        ids.extend(entry.types.iter().map(|own| own.id));
                    }
                }
                used.extend(ids.iter().map(|id| id.0));
            }
            Counter::Index => {
                let ids = catalog
                    .all_indexes()
                    .flat_map(|own| [Some(own.id), own.properties.history]);
                used.extend(ids.flatten().map(|id| id.0));
            }
            Counter::Sequence => {
                used.extend(
                    catalog
                        .all_sequences()
                        .flat_map(|own| [own.definition.id.0, own.definition.values]),
                );
            }
            Counter::Stream => used.extend(streams().map(|own| own.id.0)),
            Counter::Role if catalog.database_id() == DatabaseId::DEFAULT => {
                used.extend(
                    catalog
                        .all_roles()
                        .iter()
                        .flat_map(|own| [own.id.0, own.payer().0]),
                );
            }
            Counter::Database => used.push(catalog.database_id().0),
            Counter::Role | Counter::Schema => {}
        }
    }
}

/// The first id and the number of ids of each reservation.
type Reserved = Arc<Mutex<BTreeMap<(Counter, u32), u32>>>;

fn lock(reserved: &Reserved) -> MutexGuard<'_, BTreeMap<(Counter, u32), u32>> {
    reserved.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What a node knows of its counters beside their stored positions.
#[derive(Default)]
pub struct Ids {
    /// For each counter, the position up to which all slots are known to be free. The lock is held during a draw.
    pub free_until: futures::lock::Mutex<BTreeMap<Counter, u64>>,
    reserved: Reserved,
    is_hurried: AtomicBool,
}

/// Consecutive ids that no catalog has yet. Their slots are not given out again until this is dropped.
pub struct Drawn {
    pub first: u32,
    counter: Counter,
    reserved: Reserved,
}

impl Drop for Drawn {
    fn drop(&mut self) {
        lock(&self.reserved).remove(&(self.counter, self.first));
    }
}

impl Ids {
    pub fn reserve(&self, counter: Counter, first: u32, count: u32) -> Drawn {
        lock(&self.reserved).insert((counter, first), count);
        let reserved = self.reserved.clone();
        Drawn {
            first,
            counter,
            reserved,
        }
    }

    /// Never gives `id` out, because a stored row still refers to its dropped object.
    pub fn retire(&self, id: CollectionId) {
        lock(&self.reserved).insert((Counter::Collection, id.0), 1);
    }

    pub fn reserved(&self, counter: Counter) -> Vec<u32> {
        let all = lock(&self.reserved);
        let own = all.range((counter, 0)..=(counter, u32::MAX));
        own.flat_map(|((_, first), count)| *first..first + count)
            .collect()
    }

    /// Makes each counter skip to the end of its ring at its first draw. It is for tests.
    pub fn set_hurried(&self, is_hurried: bool) {
        self.is_hurried.store(is_hurried, Relaxed);
    }

    pub fn is_hurried(&self) -> bool {
        self.is_hurried.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_skips_its_first_slots_and_those_in_use() {
        let ring = Ring {
            name: "",
            first: 2,
            slots: 10,
            end: 20,
        };
        let used = BTreeSet::from([2, 3, 6]);
        let runs = [(0, 1), (5, 2), (9, 1), (9, 2), (0, 4)]
            .map(|(from, count)| ring.free_run(from, count, &used));
        assert_eq!(
            runs,
            [Some(4..6), Some(7..10), Some(9..10), Some(14..16), None]
        );
    }
}
