//! Calls of the C library's allocator.

/// Gives free pages of all threads back to the system. Other allocators than glibc's do that by themselves.
pub(crate) fn return_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim takes no pointer and may be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}
