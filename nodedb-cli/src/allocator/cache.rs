//! A cache of free blocks for each thread, in front of the system's allocator.
//!
//! glibc caches only seven blocks of each size, none above 1 KiB and none with Arrow's alignment. A small query needs
//! hundreds. Every block here is an ordinary block of the system's allocator, so any thread may cache or free it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::{copy_nonoverlapping, null_mut};

/// Larger blocks are not cached.
const BLOCK_BYTES_MAX: usize = 16 << 10;
/// A thread's cache is emptied when it would exceed this size.
const CACHE_BYTES_MAX: usize = 512 << 10;
/// A bin takes no more blocks once it has this size.
const BIN_BYTES_MAX: usize = 16 << 10;
/// A bin may have this many blocks of any size.
const BIN_BLOCKS_MIN: usize = 8;
/// The alignment of `malloc`, and the distance between size classes.
const STEP: usize = 16;
/// The smallest classes have a bin each. The others share the remaining bins, whose number is prime.
const OWN_BINS: usize = 64;
const SHARED_BINS: usize = 127;

/// The system's allocator with a cache for each thread.
pub struct Cached;

/// A list of free blocks of one layout. The first word of a block points to the next block.
struct Bin {
    first: Cell<*mut u8>,
    blocks: Cell<usize>,
    class: Cell<Layout>,
}

struct Cache {
    bytes: Cell<usize>,
    bins: [Bin; OWN_BINS + SHARED_BINS],
}

thread_local! {
    static CACHE: Cache = const { Cache::new() };
}

/// Returns the layout with which a cacheable block is allocated. glibc rounds sizes in the same way, so no memory is lost.
#[inline(always)]
fn class_of(layout: Layout) -> Option<Layout> {
    if layout.size() > BLOCK_BYTES_MAX || layout.align() > BLOCK_BYTES_MAX {
        return None;
    }
    let size = ((layout.size() + 7) & !(STEP - 1)).max(STEP) + 8;
    // SAFETY: the alignment is a power of two, and both numbers are small.
    Some(unsafe { Layout::from_size_align_unchecked(size, layout.align().max(STEP)) })
}

impl Cache {
    const fn new() -> Cache {
        let bins = [const {
            Bin {
                first: Cell::new(null_mut()),
                blocks: Cell::new(0),
                class: Cell::new(Layout::new::<()>()),
            }
        }; _];
        Cache {
            bytes: Cell::new(0),
            bins,
        }
    }

    #[inline(always)]
    fn bin(&self, class: Layout) -> &Bin {
        match class.size() / STEP {
            steps if steps < OWN_BINS && class.align() == STEP => &self.bins[steps],
            steps => &self.bins[OWN_BINS + steps % SHARED_BINS],
        }
    }

    #[inline(always)]
    fn pop(&self, bin: &Bin) -> Option<*mut u8> {
        bin.blocks.set(bin.blocks.get().checked_sub(1)?);
        self.bytes.set(self.bytes.get() - bin.class.get().size());
        // SAFETY: the bin owns its first block, into which `push` has written a pointer.
        let next = unsafe { bin.first.get().cast::<*mut u8>().read() };
        Some(bin.first.replace(next))
    }

    /// Takes over a block, or returns false if its bin is full.
    ///
    /// # Safety
    /// The block must be unused, and allocated by `System` with the layout `class`, which `class_of` has returned.
    #[inline(always)]
    unsafe fn push(&self, block: *mut u8, class: Layout) -> bool {
        let bin = self.bin(class);
        if bin.class.get() != class {
            self.release(std::slice::from_ref(bin));
            bin.class.set(class);
        }
        if bin.blocks.get() >= BIN_BLOCKS_MIN && bin.blocks.get() * class.size() >= BIN_BYTES_MAX {
            return false;
        }
        if self.bytes.get() + class.size() > CACHE_BYTES_MAX {
            self.release(&self.bins);
        }
        // SAFETY: a block of any class has the size and the alignment for a pointer.
        unsafe { block.cast::<*mut u8>().write(bin.first.replace(block)) };
        bin.blocks.set(bin.blocks.get() + 1);
        self.bytes.set(self.bytes.get() + class.size());
        true
    }

    #[cold]
    fn release(&self, bins: &[Bin]) {
        for bin in bins {
            while let Some(block) = self.pop(bin) {
                // SAFETY: all blocks of a bin were allocated by `System` with the bin's layout.
                unsafe { System.dealloc(block, bin.class.get()) };
            }
        }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.release(&self.bins);
    }
}

// SAFETY: every block comes from `System` with the layout of its class, which is at least as large and as aligned as the
// requested layout. A free block is in at most one bin. Nothing here unwinds or calls the global allocator.
unsafe impl GlobalAlloc for Cached {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let class = class_of(layout);
        let take = |cache: &Cache| {
            let bin = cache.bin(class?);
            if bin.class.get() == class? {
                cache.pop(bin)
            } else {
                None
            }
        };
        match CACHE.try_with(take) {
            Ok(Some(block)) => block,
            // SAFETY: neither layout has the size zero.
            _ => unsafe { System.alloc(class.unwrap_or(layout)) },
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if class_of(layout).is_none() {
            // SAFETY: the caller keeps the contract of this method.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: both methods have the same contract.
        let block = unsafe { self.alloc(layout) };
        if !block.is_null() {
            // SAFETY: the new block has at least this size.
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = class_of(layout);
        let keep = |cache: &Cache| {
            // SAFETY: the caller gives up the block, which was allocated with this class.
            class.is_some_and(|class| unsafe { cache.push(block, class) })
        };
        if CACHE.try_with(keep) != Ok(true) {
            // SAFETY: `System` has allocated the block with this layout.
            unsafe { System.dealloc(block, class.unwrap_or(layout)) };
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size is valid for this alignment.
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match (class_of(layout), class_of(wanted)) {
            // SAFETY: `System` has allocated the block with this layout.
            (None, None) => return unsafe { System.realloc(block, layout, size) },
            (old, new) if old == new => return block,
            _ => {}
        }
        // SAFETY: the caller guarantees that the new size is not zero.
        let moved = unsafe { self.alloc(wanted) };
        if !moved.is_null() {
            // SAFETY: the blocks are distinct, and both have at least this size.
            unsafe { copy_nonoverlapping(block, moved, size.min(layout.size())) };
            // SAFETY: the caller gives up the old block.
            unsafe { self.dealloc(block, layout) };
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_blocks_keep_their_bytes_and_their_alignment() {
        let mut live = [None::<(*mut u8, Layout)>; 251];
        for round in 0..20_000_usize {
            let (at, size) = (round * round % 251, 1 + round * 7919 % (8 << (round % 13)));
            let align = live[at].map_or(1 << (round % 8), |(_, old)| old.align());
            let layout = Layout::from_size_align(size, align).expect("a valid layout");
            let (block, expected) = match live[at].take() {
                Some((block, old)) if round.is_multiple_of(3) => {
                    // SAFETY: the block is live and has this layout.
                    unsafe { Cached.dealloc(block, old) };
                    continue;
                }
                Some((block, old)) => {
                    // SAFETY: the block is live and has this layout.
                    let block = unsafe { Cached.realloc(block, old, size) };
                    (block, vec![at as u8; size.min(old.size())])
                }
                // SAFETY: the size is not zero.
                None => (unsafe { Cached.alloc_zeroed(layout) }, vec![0; size]),
            };
            assert!(block.addr().is_multiple_of(align));
            // SAFETY: so many bytes of the block are initialized.
            let found = unsafe { std::slice::from_raw_parts(block, expected.len()) };
            assert_eq!(found, expected);
            // SAFETY: the block has this size.
            unsafe { block.write_bytes(at as u8, size) };
            live[at] = Some((block, layout));
            assert!(CACHE.with(|cache| cache.bytes.get()) <= CACHE_BYTES_MAX);
        }
    }
}
