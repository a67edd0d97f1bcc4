//! Measures the heap memory of a query or a session, whichever thread frees it (P5).
//!
//! The global allocator reports each block here. A block belongs to the [`Counter`] that its thread had when it allocated
//! the block. As in a sampling heap profiler, only some blocks are recorded: all large ones, and a small one with a
//! probability in proportion to its size. That choice depends only on the block's address and size, so most calls touch
//! no shared memory.
//!
//! The standard error of a count is at most 6 % at 32 MiB, and 2 % at 256 MiB. Errors do not accumulate, because freeing a
//! block subtracts exactly what it has added.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::budget;

/// A block of this size is always recorded. A smaller one that is recorded counts as this much.
const SAMPLE_BYTES: usize = 128 << 10;
/// A block whose bucket is full is not counted. That is rare below 4 GiB of small blocks that have a counter.
const BUCKETS: usize = 8192;
const SLOTS_PER_BUCKET: usize = 8;

/// The address of the block in each slot, or 0.
static ADDRESSES: [AtomicUsize; BUCKETS * SLOTS_PER_BUCKET] = [const { AtomicUsize::new(0) }; _];
/// Only the owner of a block locks its slot, so no thread waits.
static SAMPLES: [Mutex<Sample>; BUCKETS * SLOTS_PER_BUCKET] =
    [const { Mutex::new(Sample::NONE) }; _];

thread_local! {
    /// It has no destructor, so the allocator can use it at any time.
    static CURRENT: ManuallyDrop<Cell<Option<Arc<Counter>>>> = const { ManuallyDrop::new(Cell::new(None)) };
}

struct Sample {
    counter: Option<Arc<Counter>>,
    bytes: usize,
}

impl Sample {
    const NONE: Sample = Sample {
        counter: None,
        bytes: 0,
    };

    fn at(slot: usize) -> MutexGuard<'static, Sample> {
        SAMPLES[slot].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An estimate of the bytes that were allocated for one purpose and are not yet freed.
#[derive(Debug, Default)]
pub struct Counter {
    bytes: AtomicUsize,
    parent: Option<Arc<Counter>>,
}

impl Counter {
    /// Creates a counter whose blocks also count for the calling thread's present counter, if it has one.
    pub fn nested() -> Arc<Counter> {
        Arc::new(Counter {
            bytes: AtomicUsize::new(0),
            parent: current(),
        })
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Leaves the block at `address` to the parent counter alone. The caller must keep the block alive during the call. Does
    /// nothing if no block of this counter begins there.
    pub fn pass_on(self: &Arc<Self>, address: usize) {
        if let Some(mut sample) = find(address).map(Sample::at)
            && sample
                .counter
                .as_ref()
                .is_some_and(|own| Arc::ptr_eq(own, self))
        {
            self.bytes.fetch_sub(sample.bytes, Ordering::Relaxed);
            sample.counter.clone_from(&self.parent);
        }
    }

    fn with_ancestors(&self) -> impl Iterator<Item = &Counter> {
        std::iter::successors(Some(self), |own| own.parent.as_deref())
    }
}

/// Returns the counter of the blocks that the calling thread allocates now.
pub fn current() -> Option<Arc<Counter>> {
    CURRENT.with(|own| {
        let counter = own.take();
        own.set(counter.clone());
        counter
    })
}

/// The guard that [`count_for`] returns. Dropping it restores the thread's previous counter.
pub struct Counting(Option<Arc<Counter>>);

/// Adds the blocks that the calling thread allocates to `counter`, until the guard is dropped.
#[must_use]
pub fn count_for(counter: Option<Arc<Counter>>) -> Counting {
    Counting(CURRENT.with(|own| own.replace(counter)))
}

impl Drop for Counting {
    fn drop(&mut self) {
        CURRENT.with(|own| own.set(self.0.take()));
    }
}

// In a debug build only this crate is optimized, so inlining would make the allocator slower.

/// Records a new block of `size` bytes, and returns it. Neither allocates nor unwinds.
#[cfg_attr(not(debug_assertions), inline)]
pub fn allocated(block: *mut u8, size: usize) -> *mut u8 {
    budget::note_allocation(footprint(size) as isize);
    if is_sampled(block.addr(), size) {
        insert(block.addr(), size);
    }
    block
}

/// Records that a block of `size` bytes is about to be freed. Neither allocates nor unwinds, but may free a counter.
#[cfg_attr(not(debug_assertions), inline)]
pub fn freeing(block: *mut u8, size: usize) {
    budget::note_allocation((footprint(size) as isize).wrapping_neg());
    if is_sampled(block.addr(), size) {
        remove(block.addr());
    }
}

/// Changes a block from `old_size` to `new_size` bytes by calling `resize`, and returns the new block.
#[cfg_attr(not(debug_assertions), inline)]
pub fn resized(
    block: *mut u8,
    old_size: usize,
    new_size: usize,
    resize: &dyn Fn() -> *mut u8,
) -> *mut u8 {
    budget::note_allocation(footprint(new_size).wrapping_sub(footprint(old_size)) as isize);
    if is_sampled(block.addr(), old_size) {
        remove(block.addr());
    }
    let block = resize();
    if is_sampled(block.addr(), new_size) {
        insert(block.addr(), new_size);
    }
    block
}

/// What a block takes with glibc's header, alignment and minimum size. For short strings that is many times their length.
#[inline]
fn footprint(size: usize) -> usize {
    (size.wrapping_add(8 + 15) & !15).max(32)
}

/// Fibonacci hashing, with a second round so that no distance between blocks gives equal high bits.
#[inline]
fn hash(address: usize) -> u64 {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    let first = (address as u64).wrapping_mul(GOLDEN_RATIO);
    (first ^ first >> 32).wrapping_mul(GOLDEN_RATIO)
}

#[inline]
fn is_sampled(address: usize, size: usize) -> bool {
    const SHIFT: u32 = u64::BITS - SAMPLE_BYTES.ilog2();
    hash(address) >> SHIFT < footprint(size) as u64
}

fn bucket(address: usize) -> std::ops::Range<usize> {
    let first = (hash(address) >> 32) as usize % BUCKETS * SLOTS_PER_BUCKET;
    first..first + SLOTS_PER_BUCKET
}

fn find(address: usize) -> Option<usize> {
    bucket(address).find(|slot| ADDRESSES[*slot].load(Ordering::Relaxed) == address)
}

#[cold]
fn insert(address: usize, size: usize) {
    let claim = |slot: &usize| {
        let claimed =
            ADDRESSES[*slot].compare_exchange(0, address, Ordering::Acquire, Ordering::Relaxed);
        claimed.is_ok()
    };
    if address != 0
        && let Some(counter) = current()
        && let Some(slot) = bucket(address).find(claim)
    {
        let bytes = size.max(SAMPLE_BYTES);
        for own in counter.with_ancestors() {
            own.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        *Sample::at(slot) = Sample {
            counter: Some(counter),
            bytes,
        };
    }
}

#[cold]
fn remove(address: usize) {
    if let Some(slot) = find(address) {
        let sample = std::mem::replace(&mut *Sample::at(slot), Sample::NONE);
        ADDRESSES[slot].store(0, Ordering::Release);
        for own in sample.counter.iter().flat_map(|own| own.with_ancestors()) {
            own.bytes.fetch_sub(sample.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ptr::without_provenance_mut as block;

    use super::*;

    const MB: usize = 1 << 20;

    #[test]
    fn blocks_of_any_size_count_until_another_thread_frees_them() {
        let counter = Counter::nested();
        let _counting = count_for(Some(counter.clone()));
        for size in [1, 100, 4088, 65_528, MB] {
            let addresses = (1024 * MB..1152 * MB).step_by(footprint(size));
            for address in addresses.clone() {
                allocated(block(address), size);
            }
            assert!(
                counter.bytes().abs_diff(128 * MB) < 13 * MB,
                "{size}: {counter:?}"
            );
            let free = move || addresses.for_each(|address| freeing(block(address), size));
            std::thread::spawn(free).join().expect("no panic");
            assert_eq!(counter.bytes(), 0);
        }
    }

    #[test]
    fn a_session_keeps_what_its_query_passes_on() {
        let session = Counter::nested();
        let _session = count_for(Some(session.clone()));
        let query = Counter::nested();
        let _query = count_for(Some(query.clone()));
        let result = resized(allocated(block(MB), MB), MB, 3 * MB, &|| block(8 * MB));
        assert_eq!((session.bytes(), query.bytes()), (3 * MB, 3 * MB));
        query.pass_on(result.addr());
        query.pass_on(result.addr());
        assert_eq!((session.bytes(), query.bytes()), (3 * MB, 0));
        freeing(result, 3 * MB);
        assert_eq!((session.bytes(), query.bytes()), (0, 0));
    }
}
