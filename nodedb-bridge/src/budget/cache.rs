//! Values that a definition or a catalog keeps so that it need not compute them again, such as a parsed body (B1).
//!
//! Such a value can be a thousand times as large as its source, and its owner can live for ever. So the allocator measures
//! each value, and all values of the process share one limit. The CLOCK algorithm evicts those that were not used lately.
//!
//! A value that a statement still uses is not evicted, because that would free nothing. A value that finds no room is not
//! kept. It then belongs to the session that has computed it, and counts as that session's memory.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use nodedb_types::limits::{CACHED_BYTES_MIN, CACHED_SHARE_OF_PROCESS};
use nodedb_types::{Failure, Result, budget};

use super::process;
use super::share::lock;

/// The memory of a slot and of its place in the queue.
const SLOT_BYTES: usize = 128;
/// The most slots that one new value visits in search of room.
const VISITS_MAX: usize = 4096;

static SHARED: Cache = Cache::new();

fn bytes_max() -> usize {
    process::part(CACHED_SHARE_OF_PROCESS, CACHED_BYTES_MIN..=usize::MAX)
}

type Value = Arc<dyn Any + Send + Sync>;

struct Cache {
    bytes: AtomicUsize,
    /// The slots that may have a value, in the order of the clock's hand. Its lock is taken before that of a slot.
    queue: Mutex<VecDeque<Weak<Slot>>>,
}

#[derive(Default)]
struct Slot {
    kept: Mutex<Option<Kept>>,
    /// Whether the queue has this slot. Only the holder of the queue's lock changes it.
    is_queued: AtomicBool,
    /// The size of the last value that was computed, even if it was not kept.
    bytes: AtomicUsize,
}

struct Kept {
    value: Value,
    bytes: usize,
    was_used: bool,
    cache: &'static Cache,
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.cache.bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl Cache {
    const fn new() -> Cache {
        Cache {
            bytes: AtomicUsize::new(0),
            queue: Mutex::new(VecDeque::new()),
        }
    }

    /// Puts a value into an empty slot, if there is room for it within `bytes_max`.
    fn keep(&'static self, slot: &Arc<Slot>, value: Value, bytes: usize, bytes_max: usize) {
        // They are freed after the lock is released.
        let (mut evicted, mut evicted_bytes) = (Vec::new(), 0);
        let fits =
            |evicted_bytes: usize| self.bytes.load(Relaxed) + bytes <= bytes_max + evicted_bytes;
        let mut queue = lock(&self.queue);
        for _ in 0..VISITS_MAX.min(2 * queue.len()) {
            if fits(evicted_bytes) || bytes > bytes_max {
                break;
            }
            let Some(other) = queue.pop_front().and_then(|own| own.upgrade()) else {
                continue;
            };
            let is_idle = |own: &mut Kept| {
                !std::mem::take(&mut own.was_used) && Arc::strong_count(&own.value) == 1
            };
            let taken = lock(&other.kept).take_if(is_idle);
            match taken {
                Some(old) => {
                    other.is_queued.store(false, Relaxed);
                    evicted_bytes += old.bytes;
                    evicted.push(old);
                }
                None => queue.push_back(Arc::downgrade(&other)),
            }
        }
        let mut kept = lock(&slot.kept);
        if kept.is_none() && fits(evicted_bytes) {
            self.bytes.fetch_add(bytes, Relaxed);
            *kept = Some(Kept {
                value,
                bytes,
                was_used: true,
                cache: self,
            });
            if queue.len() == queue.capacity() {
                queue.retain(|own| own.strong_count() > 0);
                let live = queue.len();
                queue.reserve(live);
            }
            if !slot.is_queued.swap(true, Relaxed) {
                queue.push_back(Arc::downgrade(slot));
            }
        }
    }
}

/// A place for one value that can be computed again. A copy is empty, because the copy of its owner may be changed. It has no
/// effect on `==`.
#[derive(Default)]
pub struct Cached(OnceLock<Arc<Slot>>);

impl Cached {
    /// Returns the value, which `make` computes unless it is kept. All calls must ask for the same type.
    pub fn get_or_try<T: Any + Send + Sync>(
        &self,
        make: impl FnOnce() -> Result<T>,
    ) -> Result<Arc<T>> {
        let value = match self.find() {
            Some(value) => value,
            None => {
                let (made, bytes) = budget::measure(make);
                let value: Value = Arc::new(made?);
                self.offer(&SHARED, value.clone(), SLOT_BYTES + bytes, bytes_max());
                value
            }
        };
        let value = value.downcast();
        value.map_err(|_| Failure::internal("a cached value has two types"))
    }

    /// Counts `bytes` that were added to the value after it was computed. It is no longer kept if they find no room.
    pub fn grow(&self, bytes: usize) {
        let Some(slot) = self.0.get().filter(|_| bytes > 0) else {
            return;
        };
        let old = lock(&slot.kept).take();
        if let Some((value, known)) = old.map(|own| (own.value.clone(), own.bytes)) {
            self.offer(&SHARED, value, known + bytes, bytes_max());
        }
    }

    /// The memory of the last value that was computed, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.get().map_or(0, |slot| slot.bytes.load(Relaxed))
    }

    fn find(&self) -> Option<Value> {
        let mut kept = lock(&self.0.get()?.kept);
        let kept = kept.as_mut()?;
        kept.was_used = true;
        Some(kept.value.clone())
    }

    fn offer(&self, cache: &'static Cache, value: Value, bytes: usize, bytes_max: usize) {
        let slot = self.0.get_or_init(Arc::default);
        slot.bytes.store(bytes, Relaxed);
        cache.keep(slot, value, bytes, bytes_max);
    }
}

impl Clone for Cached {
    fn clone(&self) -> Cached {
        Cached::default()
    }
}

impl PartialEq for Cached {
    fn eq(&self, _: &Cached) -> bool {
        true
    }
}

impl std::fmt::Debug for Cached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Cached")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_values_make_room_and_those_in_use_still_count() {
        static CACHE: Cache = Cache::new();
        let filled = |bytes| {
            let own = Cached::default();
            own.offer(&CACHE, Arc::new(()), bytes, 100);
            own
        };
        let is_kept = |own: &Cached| own.find().is_some();
        let (used, idle) = (filled(40), filled(40));
        let value = used.find();
        let third = filled(60);
        assert_eq!([&used, &idle, &third].map(is_kept), [true, false, true]);
        assert!(!is_kept(&filled(101)) && is_kept(&third));
        assert!(!is_kept(&filled(70)));
        drop((value, used, third));
        assert_eq!(CACHE.bytes.load(Relaxed), 0);
    }
}
