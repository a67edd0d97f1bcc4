//! Hints to the processor's caches.

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Hints to the processor to load `items` into its cache. It returns without waiting for the load.
#[inline]
pub fn prefetch<T>(items: &[T]) {
    let mut at = 0;
    while let Some(item) = items.get(at) {
        prefetch_line(item);
        at += LINE_BYTES.div_ceil(size_of::<T>().max(1));
    }
    // Items that do not begin at a line may end in one more.
    if let [_, .., last] = items {
        prefetch_line(last);
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line<T>(item: &T) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and the address is that of a reference.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(item).cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn prefetch_line<T>(_: &T) {}
