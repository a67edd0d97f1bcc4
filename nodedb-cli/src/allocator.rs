//! The global allocator. It counts each thread's memory, so that statements are charged for what parsing,
//! planning and functions allocate ([`nodedb_types::budget`]).

#[cfg(any(test, not(any(feature = "jemalloc", debug_assertions))))]
mod cache;

use std::alloc::{GlobalAlloc, Layout};
use std::sync::OnceLock;
use std::thread::Thread;

use nodedb_types::budget::note_allocation;

/// What one thread allocates another frees here, request by request: glibc's allocator pays for that
/// with locks, and for a large block it merges all its small free ones at once, within one turn of a
/// core. What is free for long goes back to the system from threads of the allocator's own (its
/// feature `background_threads`): done by the freeing thread, it took a core up to three milliseconds in
/// one turn. Figures are in `docs/benchmarks.md`.
#[cfg(feature = "jemalloc")]
static INNER: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
#[cfg(not(any(feature = "jemalloc", debug_assertions)))]
static INNER: cache::Cached = cache::Cached;
/// Without optimization, the cache is slower than the system's allocator.
#[cfg(all(not(feature = "jemalloc"), debug_assertions))]
static INNER: std::alloc::System = std::alloc::System;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: every call is passed on to `INNER` unchanged. Counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note_allocation(footprint(layout.size()));
        note_size(layout.size());
        // SAFETY: the caller keeps the contract of this method.
        unsafe { INNER.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note_allocation(footprint(layout.size()));
        note_size(layout.size());
        // SAFETY: the caller keeps the contract of this method.
        unsafe { INNER.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        note_allocation(-footprint(layout.size()));
        // SAFETY: the block is one of `INNER`, with this layout.
        unsafe { INNER.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note_allocation(footprint(size) - footprint(layout.size()));
        note_size(size);
        // SAFETY: the block is one of `INNER`, with this layout.
        unsafe { INNER.realloc(block, layout, size) }
    }
}

/// What a block takes with glibc's header, alignment and minimum size. For short strings that is many times their length.
#[inline]
fn footprint(bytes: usize) -> isize {
    (bytes.wrapping_add(8 + 15) & !15).max(32) as isize
}

/// A block of this size cannot reuse small free blocks, so it adds to the resident memory.
const LARGE_BYTES: usize = 4 << 20;

static TRIMMER: OnceLock<Thread> = OnceLock::new();

#[inline]
fn note_size(bytes: usize) {
    if bytes >= LARGE_BYTES
        && let Some(trimmer) = TRIMMER.get()
    {
        trimmer.unpark();
    }
}

/// Limits how much freed memory glibc's allocator keeps, by fixing its trim and mmap thresholds.
///
/// By default, glibc raises these thresholds after large blocks are freed. Each thread could then keep up to 64 MiB
/// that the server's memory accounting does not see.
pub fn limit_free_memory() {
    #[cfg(all(target_env = "gnu", not(feature = "jemalloc")))]
    {
        use std::ffi::c_int;
        unsafe extern "C" {
            fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        const M_TRIM_THRESHOLD: c_int = -1;
        const M_MMAP_THRESHOLD: c_int = -3;
        for (parameter, bytes) in [(M_TRIM_THRESHOLD, 8 << 20), (M_MMAP_THRESHOLD, 4 << 20)] {
            // SAFETY: mallopt takes two numbers and may be called at any time.
            unsafe { mallopt(parameter, bytes) };
        }
    }
}

/// Starts a thread that returns freed memory from glibc's allocator to the operating system, so that it does not pile
/// up in per-thread arenas.
///
/// `limit` is the node's memory limit in bytes. The thread wakes after a large allocation or a memory peak, and acts
/// only if resident memory exceeds half of the limit.
pub fn start_trimmer(limit: u64) {
    #[cfg(all(target_env = "gnu", not(feature = "jemalloc")))]
    {
        use std::thread;
        /// Trimming locks the arenas, so it is followed by a pause that is this many times as long.
        const PAUSE_FACTOR: u32 = 10;
        unsafe extern "C" {
            fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        fn resident_bytes() -> Option<u64> {
            let status = std::fs::read_to_string("/proc/self/status").ok()?;
            let line = status
                .lines()
                .find_map(|line| line.strip_prefix("VmRSS:"))?;
            Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
        }
        let trim = move || {
            loop {
                thread::park();
                let start = std::time::Instant::now();
                if resident_bytes().is_some_and(|bytes| bytes > limit / 2) {
                    // SAFETY: malloc_trim takes a number and may be called at any time.
                    unsafe { malloc_trim(0) };
                }
                // reason: the pause limits the share of time in which other threads may wait for an arena.
                thread::sleep(start.elapsed() * PAUSE_FACTOR);
            }
        };
        // The server also works without it.
        if let Ok(handle) = thread::Builder::new().name("trim".to_owned()).spawn(trim) {
            nodedb_server::unpark_after_peaks(
                TRIMMER.get_or_init(|| handle.thread().clone()).clone(),
            );
        }
    }
    #[cfg(not(all(target_env = "gnu", not(feature = "jemalloc"))))]
    let _ = limit;
}
