//! The global allocator. It counts each thread's memory, so that statements are charged for what parsing,
//! planning and functions allocate ([`nodedb_types::budget`]).

#[cfg(any(test, not(any(feature = "jemalloc", debug_assertions))))]
mod cache;
mod free_pages;

use std::alloc::{GlobalAlloc, Layout};
use std::sync::OnceLock;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use nodedb_server::{heap_limit, process_memory};
use nodedb_types::heap;

use free_pages::{EagerRelease, trim};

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
        note_size(layout.size());
        // SAFETY: the caller keeps the contract of this method.
        heap::allocated(unsafe { INNER.alloc(layout) }, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note_size(layout.size());
        // SAFETY: the caller keeps the contract of this method.
        heap::allocated(unsafe { INNER.alloc_zeroed(layout) }, layout.size())
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        heap::freeing(block, layout.size());
        // SAFETY: the block is one of `INNER`, with this layout.
        unsafe { INNER.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note_size(size);
        // SAFETY: the block is one of `INNER`, with this layout.
        let resize = || unsafe { INNER.realloc(block, layout, size) };
        heap::resized(block, layout.size(), size, &resize)
    }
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

/// Starts a thread that keeps the process within `limit`, the node's memory limit in bytes.
///
/// The thread returns freed memory to the operating system, so that it does not pile up in the allocator's arenas. After a
/// large allocation or a statement's memory peak, it does that if resident memory exceeds half of the limit. Without such a
/// cause, it acts above seven eighths. Above three quarters, while sessions hold much, all threads return what they free
/// at once. If more than fifteen sixteenths remain, it terminates the largest sessions. Beyond the limit, only superusers may
/// add definitions.
pub fn watch_memory(limit: u64) {
    /// Trimming locks the arenas, so it is followed by a pause that is this many times as long.
    const PAUSE_FACTOR: u32 = 10;
    /// The interval between two measurements: while sessions hold much, and above and below half of the limit.
    const INTERVALS: [Duration; 3] = [
        Duration::from_millis(20),
        Duration::from_millis(100),
        Duration::from_secs(2),
    ];
    /// Eager release stays on for so long, because its own effect ends the condition that has started it.
    const EAGER_FOR: Duration = Duration::from_secs(10);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    process_memory::set_limit(limit);
    let watch = move || {
        let (mut interval, mut trim_due, mut has_cause) = (INTERVALS[1], Instant::now(), false);
        let (mut eager_release, mut eager_until) = (EagerRelease::default(), Instant::now());
        let last_resort = limit / 16 * 15;
        loop {
            let parked = Instant::now();
            thread::park_timeout(interval);
            let start = Instant::now();
            has_cause |= start - parked < interval;
            let [resident, anonymous] = resident_bytes();
            let is_tight = anonymous > limit / 4 * 3 && heap_limit::holds_much();
            if is_tight {
                eager_until = start + EAGER_FOR;
            }
            eager_release.set(start < eager_until);
            let is_urgent = is_tight && anonymous > last_resort;
            let trimmed_from = if has_cause { limit / 2 } else { limit / 8 * 7 };
            if is_urgent || resident > trimmed_from && start >= trim_due {
                trim();
                (trim_due, has_cause) = (start + start.elapsed() * (1 + PAUSE_FACTOR), false);
            }
            has_cause &= resident > limit / 2;
            if is_urgent {
                heap_limit::end_largest(resident_bytes()[1].saturating_sub(last_resort));
                // reason: other threads must get at the arenas between two trims, however often this one is woken.
                thread::sleep(start.elapsed());
            }
            process_memory::set_exceeded(anonymous > limit && resident_bytes()[1] > limit);
            interval = INTERVALS[usize::from(!is_tight) + usize::from(resident <= limit / 2)];
        }
    };
    // The server also works without it.
    if let Ok(handle) = thread::Builder::new().name("trim".to_owned()).spawn(watch) {
        nodedb_server::unpark_after_peaks(TRIMMER.get_or_init(|| handle.thread().clone()).clone());
    }
}

/// Returns all resident memory, and its part without the pages of the program's file. Both are 0 if they are unknown.
fn resident_bytes() -> [usize; 2] {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    ["VmRSS:", "RssAnon:"].map(|name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<usize>().ok());
        kilobytes.unwrap_or(0) << 10
    })
}
