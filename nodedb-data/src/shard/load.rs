//! Compact write intents for the rows of a bulk load.
//!
//! Ordinary intents would take too much memory, and every loaded row is new. So an intent is only a
//! key in one set and an id in another. The key is locked until the load has ended and all its rows
//! are applied. No writer builds on these rows earlier.

use std::cmp::Ordering;
use std::rc::Rc;

use nodedb_bridge::plan::CommandNumber;
use nodedb_types::{CommitTs, Surrogate};

use super::intent::IntentOwner;
use crate::chunks::{Chunks, SplitMap};
use crate::row_set::RowSet;
use crate::store::ids::IdRun;
use crate::store::node::compare;

/// Keys of a [`KeyList`] at the most.
const LIST_KEYS: usize = 256;

/// Ascending keys, one behind the other.
#[derive(Default)]
struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl KeyList {
    fn get(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start as usize..self.ends[at] as usize]
    }

    fn is_below(&self, key: &[u8]) -> bool {
        let last = self.ends.len().checked_sub(1);
        last.is_none_or(|last| compare(self.get(last), key).is_lt())
    }

    fn contains(&self, key: &[u8]) -> bool {
        let (mut low, mut high) = (0, self.ends.len());
        while low < high {
            let middle = (low + high) / 2;
            match compare(self.get(middle), key) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return true,
            }
        }
        false
    }
}

/// A set of keys. Those of a load often ascend, and then need no hash table.
#[derive(Default)]
struct Keys {
    /// The keys that were above all others when they came. The last list is empty only if there are none.
    full: Chunks<KeyList>,
    last: KeyList,
    others: SplitMap<Box<[u8]>, ()>,
}

impl Keys {
    fn contains(&self, key: &[u8]) -> bool {
        if self.last.is_below(key) {
            return false;
        }
        let at = self.full.partition_point(|list| list.is_below(key));
        let list = self.full.iter_from(at).next().unwrap_or(&self.last);
        list.contains(key) || self.others.get(key).is_some()
    }

    /// Returns whether the key is above all others.
    fn insert(&mut self, key: &[u8]) -> bool {
        if !self.last.is_below(key) {
            let before = self.others.insert(key.into(), ());
            assert!(before.is_none(), "a load locks a key once");
            return false;
        }
        if self.last.ends.len() == LIST_KEYS {
            self.last.bytes.shrink_to_fit();
            let next = KeyList {
                bytes: Vec::with_capacity(self.last.bytes.len()),
                ends: Vec::with_capacity(LIST_KEYS),
            };
            self.full.push(std::mem::replace(&mut self.last, next));
        }
        self.last.bytes.extend_from_slice(key);
        self.last.ends.push(self.last.bytes.len() as u32);
        debug_assert!(
            self.last.ends.len() <= LIST_KEYS,
            "a full list is set aside"
        );
        true
    }

    /// Drops some of the keys; false when there are only a few.
    fn drop_some(&mut self) -> bool {
        self.others.drop_some() || self.full.drop_some()
    }
}

/// What one statement loads into a table.
struct Load {
    owner: Rc<IntentOwner>,
    command: CommandNumber,
    keys: Keys,
    /// Of the rows that are not applied yet.
    ids: RowSet,
}

/// The key locks and reserved row ids of all running bulk loads into one table. They take the place of ordinary write
/// intents, which would need more memory.
#[derive(Default)]
pub struct Loads(Vec<Load>);

impl Loads {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the statement or transaction whose running bulk load has locked the key, if any.
    pub fn holder(&self, key: &[u8]) -> Option<&Rc<IntentOwner>> {
        let mut open = self.0.iter().filter(|load| !load.owner.is_over());
        open.find(|load| load.keys.contains(key))
            .map(|load| &load.owner)
    }

    /// Whether a bulk load of `owner` has locked the key.
    pub fn is_of(&self, key: &[u8], owner: &Rc<IntentOwner>) -> bool {
        let holder = if self.0.is_empty() {
            None
        } else {
            self.holder(key)
        };
        holder.is_some_and(|holder| Rc::ptr_eq(holder, owner))
    }

    /// Locks the key of a row that a bulk load inserts. `owner` is the loading transaction, and `command` is the number of
    /// the statement within it. The key must not be locked yet. Returns whether it is above all earlier keys of the load,
    /// so that it takes little memory.
    pub fn put_intent(
        &mut self,
        key: &[u8],
        owner: &Rc<IntentOwner>,
        command: CommandNumber,
    ) -> bool {
        let is_it = |load: &Load| load.command == command && Rc::ptr_eq(&load.owner, owner);
        let at = self.0.iter().position(is_it).unwrap_or_else(|| {
            self.0.push(Load {
                owner: owner.clone(),
                command,
                keys: Keys::default(),
                ids: RowSet::new(),
            });
            self.0.len() - 1
        });
        self.0[at].keys.insert(key)
    }

    /// Reserves the row ids `ids` for the new rows of a bulk load, so that no other insert takes them. `owner` is the
    /// loading transaction, and `command` is the number of the statement within it.
    pub fn name(&mut self, ids: IdRun, owner: &Rc<IntentOwner>, command: CommandNumber) {
        debug_assert!(!self.names(ids.first()), "an id is reserved once");
        let is_it = |load: &&mut Load| load.command == command && Rc::ptr_eq(&load.owner, owner);
        if let Some(load) = self.0.iter_mut().find(is_it) {
            load.ids.add_block(ids.block(), ids.to_set());
        }
    }

    pub fn names(&self, id: Surrogate) -> bool {
        self.0.iter().any(|load| load.ids.contains(id.get()))
    }

    /// Returns the first id above `after` that a bulk load has reserved. If `after` is `None`, returns the smallest such
    /// id.
    pub fn next_named(&self, after: Option<u32>) -> Option<u32> {
        let next = |load: &Load| load.ids.next_after(after);
        self.0.iter().filter_map(next).min()
    }

    pub fn new_ids(&self) -> u64 {
        self.0.iter().map(|load| load.ids.len()).sum()
    }

    /// Ends the bulk load's reservation of these row ids. Call it when their rows have been applied or have received
    /// ordinary write intents.
    pub fn applied(&mut self, ids: IdRun) {
        for load in &mut self.0 {
            match ids.len() {
                1 => _ = load.ids.remove(ids.first().get()),
                _ => load.ids.subtract_block(ids.block(), &ids.to_set()),
            }
        }
    }

    /// Whether a reader of the key has to wait for a bulk load that its `snapshot` may include.
    pub fn delay_key(&self, key: &[u8], snapshot: CommitTs) -> bool {
        let mut delaying = self.0.iter().filter(|load| load.owner.delays(snapshot));
        delaying.any(|load| load.keys.contains(key))
    }

    /// Releases a few of the key locks that the bulk loads of `owner` hold. Only locks from the statement `from` and later
    /// statements are released. Returns false if no such locks were left.
    pub fn release_some(&mut self, owner: &Rc<IntentOwner>, from: CommandNumber) -> bool {
        let is_it = |load: &Load| load.command >= from && Rc::ptr_eq(&load.owner, owner);
        let Some(at) = self.0.iter().position(is_it) else {
            return false;
        };
        if !self.0[at].keys.drop_some() {
            self.0.remove(at);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::TxnId;

    use super::*;
    use crate::shard::intent::{KeyState, Phase, WriteIntents};

    #[test]
    fn loaded_keys_are_locked_until_all_is_applied() {
        let mut intents = WriteIntents::default();
        let (owner, other) = (IntentOwner::new(Some(TxnId(7))), IntentOwner::new(None));
        let key = *b"k";
        let id = Surrogate::new(3).unwrap();
        intents.loads.put_intent(&key, &owner, 1);
        intents.loads.name(IdRun::one(id), &owner, 1);
        assert!(intents.names(id) && intents.new_ids() == 1);
        for phase in [
            Phase::Planning,
            Phase::Prepared(Some(CommitTs(5))),
            Phase::Decided(CommitTs(6)),
        ] {
            owner.set_phase(phase);
            assert!(matches!(intents.find(&key, &other), KeyState::Locked));
            assert_eq!(intents.holder(&key), Some(TxnId(7)));
        }
        assert!(intents.delay_key(&key, CommitTs(6)) && !intents.delay_key(&key, CommitTs(5)));
        intents.loads.applied(IdRun::one(id));
        assert!(!intents.names(id));
        assert!(matches!(intents.find(&key, &other), KeyState::Locked));
        owner.set_phase(Phase::Applied);
        assert!(matches!(intents.find(&key, &other), KeyState::Applied));
        while intents.loads.release_some(&owner, 0) {}
        assert!(intents.is_empty());
    }

    #[test]
    fn keys_are_found_in_whatever_order_they_came() {
        let mut keys = Keys::default();
        let all = (0..2000_u32).step_by(2).chain((1..3000).step_by(4).rev());
        let ascending = all.clone().filter(|n| keys.insert(&n.to_be_bytes()));
        assert_eq!(ascending.count(), 1001);
        let mut wanted: Vec<u32> = all.collect();
        wanted.sort_unstable();
        let found = (0..4000_u32).filter(|n| keys.contains(&n.to_be_bytes()));
        assert_eq!(found.collect::<Vec<_>>(), wanted);
    }
}
