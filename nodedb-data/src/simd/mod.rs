//! Kernels with explicit vector instructions that only the data plane uses. Each has a portable version beside it.

pub mod regions;
pub mod signs;

/// Asks the processor to load a value inside an `Rc` into its cache, with the reference counts that lie before it.
#[inline]
pub fn prefetch_shared<T>(value: &T) {
    const LINE_BYTES: usize = 64;
    const COUNTS_BYTES: usize = 2 * size_of::<usize>();
    #[cfg(target_arch = "x86_64")]
    for offset in (0..COUNTS_BYTES + size_of::<T>() + LINE_BYTES - 1).step_by(LINE_BYTES) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        let start = std::ptr::from_ref(value)
            .cast::<i8>()
            .wrapping_sub(COUNTS_BYTES);
        // SAFETY: every x86-64 processor has SSE, and a prefetch of any address is harmless.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(start.wrapping_add(offset)) };
    }
    let _ = (value, LINE_BYTES, COUNTS_BYTES);
}
