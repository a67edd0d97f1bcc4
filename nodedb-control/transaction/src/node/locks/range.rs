//! Exclusive locks on ranges of keys, which exclusion constraints take for their new rows.
//!
//! The locked ranges never overlap, so one ordered map holds them all. A transaction locks only the part of a range that it
//! does not hold yet. Waiters are not queued: they try again when their holder releases something.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::LockWait;
use nodedb_types::{Result, TxnId};

/// The keys from `start` up to, but without, `end`.
pub type Keys = Range<Vec<u8>>;

/// The memory of one locked range, beside three copies of its keys.
const LOCK_BYTES: usize = 160;
/// The most ranges that are examined or released before other threads get the lock table.
const RANGES_AT_A_TIME: usize = 256;

struct Waiter {
    wait: LockWait,
    wake: oneshot::Sender<()>,
}

#[derive(Default)]
struct Table {
    /// The end and the holder of each range, by its start.
    held: BTreeMap<Vec<u8>, (Vec<u8>, TxnId)>,
    waiters: Vec<Waiter>,
    last_wait: u64,
}

impl Table {
    /// Returns the parts of `keys` that `txn` does not hold yet, or else another transaction that holds some of them. It
    /// looks at [`RANGES_AT_A_TIME`] held ranges at most, so it also returns the key up to which the answer holds.
    fn missing(&self, txn: TxnId, keys: &Keys) -> Result<(Vec<Keys>, Vec<u8>), TxnId> {
        let (start, end) = (&keys.start[..], &keys.end[..]);
        let earlier = (Bound::Unbounded, Bound::Excluded(start));
        let before = self.held.range::<[u8], _>(earlier).next_back();
        let before = before.filter(|(_, (own_end, _))| own_end[..] > *start);
        let inside = (Bound::Included(start), Bound::Excluded(end));
        let overlapping = before.into_iter().chain(self.held.range::<[u8], _>(inside));
        let (mut parts, mut from) = (Vec::new(), start);
        for (count, (own_start, (own_end, holder))) in overlapping.enumerate() {
            if count == RANGES_AT_A_TIME {
                return Ok((parts, from.to_vec()));
            }
            if *holder != txn {
                return Err(*holder);
            }
            parts.extend((*from < own_start[..]).then(|| from.to_vec()..own_start.clone()));
            from = own_end;
        }
        parts.extend((from < end).then(|| from.to_vec()..end.to_vec()));
        Ok((parts, end.to_vec()))
    }
}

/// The locks on ranges of keys of a node. Clones share them.
#[derive(Clone, Default)]
pub struct RangeLocks(Arc<Mutex<Table>>);

impl RangeLocks {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the edges that these locks add to the wait-for graph.
    pub fn waits(&self) -> Vec<LockWait> {
        let table = self.table();
        let waiting = table.waiters.iter().filter(|own| !own.wake.is_canceled());
        waiting.map(|own| own.wait).collect()
    }
}

/// Ranges that a transaction has locked. Dropping it releases them.
pub struct Held {
    locks: RangeLocks,
    txn: TxnId,
    starts: Vec<Vec<u8>>,
    memory: Charge,
}

impl Held {
    /// Creates an empty set of locks, whose memory is charged to `memory`.
    pub fn new(locks: &RangeLocks, txn: TxnId, memory: Charge) -> Held {
        Held {
            locks: locks.clone(),
            txn,
            starts: Vec::new(),
            memory,
        }
    }

    /// Locks a first part of `keys`, which must not be empty, and removes that part from `keys`. If another transaction holds
    /// some of it, locks nothing and returns a future that ends when the caller should try again. Fails with 53200 if the
    /// memory is not available.
    pub(crate) fn try_add(&mut self, keys: &mut Keys) -> Result<Option<oneshot::Receiver<()>>> {
        let mut table = self.locks.table();
        let holder = match table.missing(self.txn, keys) {
            Ok((parts, reached)) => {
                keys.start = reached;
                for Range { start, end } in parts {
                    self.memory.add(LOCK_BYTES + 2 * start.len() + end.len())?;
                    self.starts.push(start.clone());
                    table.held.insert(start, (end, self.txn));
                }
                return Ok(None);
            }
            Err(holder) => holder,
        };
        let (wake, woken) = oneshot::channel();
        table.last_wait += 1;
        let wait = LockWait {
            id: table.last_wait,
            waiter: self.txn,
            holder,
        };
        table.waiters.retain(|own| !own.wake.is_canceled());
        table.waiters.push(Waiter { wait, wake });
        Ok(Some(woken))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        for starts in self.starts.chunks(RANGES_AT_A_TIME) {
            let mut table = self.locks.table();
            for start in starts {
                table.held.remove(start);
            }
        }
        if !self.starts.is_empty() {
            // Dropping a sender wakes its receiver.
            let mut table = self.locks.table();
            table.waiters.retain(|own| own.wait.holder != self.txn);
        }
    }
}

#[cfg(test)]
mod tests {
    use nodedb_bridge::budget::account::MemoryAccount;

    use super::*;

    #[test]
    fn ranges_conflict_exactly_if_they_share_a_key() {
        let locks = RangeLocks::default();
        let account = Arc::new(MemoryAccount::new(1 << 20));
        let held = |txn| Held::new(&locks, TxnId(txn), Charge::new(account.clone()));
        let is_free = |own: &mut Held, keys: Range<u8>| {
            let mut keys = vec![keys.start]..vec![keys.end];
            own.try_add(&mut keys).unwrap().is_none()
        };
        let (mut first, mut second) = (held(1), held(1));
        assert!(is_free(&mut first, 3..5) && is_free(&mut second, 2..7));
        let check = |locked: Range<u8>| {
            for (start, end) in (0..9).flat_map(|start| (start + 1..9).map(move |end| (start, end)))
            {
                let is_apart = end <= locked.start || locked.end <= start;
                assert_eq!(
                    is_free(&mut held(2), start..end),
                    is_apart,
                    "{start}..{end}"
                );
            }
        };
        check(2..7);
        drop(second);
        check(3..5);

        let mut woken = held(2).try_add(&mut (vec![4]..vec![5])).unwrap().unwrap();
        assert_eq!((locks.waits().len(), woken.try_recv()), (1, Ok(None)));
        drop(first);
        assert!(woken.try_recv().is_err() && locks.table().held.is_empty());
    }
}
