//! Hints to the processor's caches.

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Begins to load bytes that will be read soon. It does not wait for them.
#[inline]
pub fn prefetch(bytes: &[u8]) {
    for byte in bytes.iter().step_by(LINE_BYTES) {
        prefetch_line(byte);
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line(byte: &u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and the address is that of a reference.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(byte).cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn prefetch_line(_: &u8) {}
