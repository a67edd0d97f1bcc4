//! Calls of the C library that return memory to the system, or read its limits.

/// How many file descriptors the process may have open.
pub(crate) fn descriptor_limit() -> usize {
    let mut limit = libc::rlimit {
        rlim_cur: libc::RLIM_INFINITY,
        rlim_max: libc::RLIM_INFINITY,
    };
    // SAFETY: `limit` is valid for writes. After a failure it is unchanged.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    usize::try_from(limit.rlim_cur).unwrap_or(usize::MAX)
}

/// Gives free pages of all threads back to the system. Other allocators than glibc's do that by themselves.
pub(crate) fn return_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim takes no pointer and may be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Returns the calling thread's unused stack pages to the system, for example after a deep recursion. It is meant for
/// spawned threads, and costs a few microseconds.
pub fn return_free_stack() {
    /// Stays resident below the caller's frame, for the next ordinary statement.
    const KEPT_BYTES: usize = 128 << 10;
    /// A multiple of every page size.
    const ALIGNMENT: usize = 64 << 10;
    thread_local! {
        static STACK: Option<(usize, usize)> = stack_range();
    }
    let marker = 0u8;
    let here = std::ptr::from_ref(std::hint::black_box(&marker));
    let Some((low, _)) =
        STACK.with(|stack| stack.filter(|(low, high)| (*low..*high).contains(&here.addr())))
    else {
        return;
    };
    let low = low.next_multiple_of(ALIGNMENT);
    let high = here.addr().saturating_sub(KEPT_BYTES) / ALIGNMENT * ALIGNMENT;
    if low < high {
        // SAFETY: the range is part of this thread's stack and lies below all of its frames, so nothing refers to it.
        unsafe {
            libc::madvise(
                here.with_addr(low).cast_mut().cast(),
                high - low,
                libc::MADV_DONTNEED,
            )
        };
    }
}

/// The lowest address of the calling thread's stack, and the first one above it.
fn stack_range() -> Option<(usize, usize)> {
    let mut attributes = std::mem::MaybeUninit::<libc::pthread_attr_t>::uninit();
    let (mut low, mut bytes) = (std::ptr::null_mut(), 0);
    // SAFETY: pthread_self takes no arguments and cannot fail.
    let thread = unsafe { libc::pthread_self() };
    // SAFETY: the thread is alive, and `attributes` has room for the result.
    if unsafe { libc::pthread_getattr_np(thread, attributes.as_mut_ptr()) } != 0 {
        return None;
    }
    // SAFETY: `attributes` was initialized above, and both outputs are valid.
    let status =
        unsafe { libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut low, &raw mut bytes) };
    // SAFETY: `attributes` was initialized above, and is not used again.
    unsafe { libc::pthread_attr_destroy(attributes.as_mut_ptr()) };
    (status == 0).then(|| (low.addr(), low.addr() + bytes))
}
