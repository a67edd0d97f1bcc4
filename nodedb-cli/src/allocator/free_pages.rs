//! Returns the allocator's free pages to the operating system. By itself, jemalloc keeps them for up to ten seconds.

/// Returns all pages that are free now.
pub fn trim() {
    #[cfg(feature = "jemalloc")]
    jemalloc::purge();
    #[cfg(all(target_env = "gnu", not(feature = "jemalloc")))]
    {
        unsafe extern "C" {
            fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        // SAFETY: malloc_trim takes a number and may be called at any time.
        unsafe { malloc_trim(0) };
    }
}

/// A switch that makes each thread return the pages that it frees at once.
///
/// That is slower, but it keeps pace with any number of threads, and one thread that calls [`trim`] does not. glibc's
/// allocator always treats large blocks this way ([`super::limit_free_memory`]).
#[derive(Default)]
pub struct EagerRelease {
    /// The earlier decay time of each arena that was changed, in milliseconds.
    #[cfg(feature = "jemalloc")]
    decay_times: std::collections::BTreeMap<u32, isize>,
}

impl EagerRelease {
    #[cfg(not(feature = "jemalloc"))]
    pub fn set(&mut self, _is_on: bool) {}

    /// Arenas are created on demand, so call it again from time to time while it is on.
    #[cfg(feature = "jemalloc")]
    pub fn set(&mut self, is_on: bool) {
        if !is_on {
            while let Some((arena, milliseconds)) = self.decay_times.pop_first() {
                jemalloc::replace_decay_time(arena, milliseconds);
            }
            return;
        }
        for arena in 0..jemalloc::arenas() {
            if !self.decay_times.contains_key(&arena)
                && let Some(milliseconds) = jemalloc::replace_decay_time(arena, 0)
            {
                self.decay_times.insert(arena, milliseconds);
            }
        }
    }
}

#[cfg(feature = "jemalloc")]
mod jemalloc {
    use std::ffi::{CString, c_char, c_int, c_void};
    use std::ptr::null_mut;

    unsafe extern "C" {
        #[link_name = "_rjem_mallctl"]
        fn mallctl(
            name: *const c_char,
            old: *mut c_void,
            old_len: *mut usize,
            new: *mut c_void,
            new_len: usize,
        ) -> c_int;
    }

    pub fn purge() {
        // 4096 is MALLCTL_ARENAS_ALL.
        let name = c"arena.4096.purge".as_ptr();
        // SAFETY: this control neither reads nor writes a value, and may be called at any time.
        unsafe { mallctl(name, null_mut(), null_mut(), null_mut(), 0) };
    }

    /// The number of arenas, including those that are not created yet.
    pub fn arenas() -> u32 {
        let (name, mut count, mut len) = (c"arenas.narenas".as_ptr(), 0u32, size_of::<u32>());
        // SAFETY: the value of this control is an `unsigned`.
        unsafe { mallctl(name, (&raw mut count).cast(), &mut len, null_mut(), 0) };
        count
    }

    /// Sets how long an arena keeps free pages, and returns the earlier time. `None` if the arena is not created yet.
    pub fn replace_decay_time(arena: u32, mut milliseconds: isize) -> Option<isize> {
        let name = CString::new(format!("arena.{arena}.dirty_decay_ms")).ok()?;
        let (mut earlier, mut len) = (0isize, size_of::<isize>());
        let (old, new) = ((&raw mut earlier).cast(), (&raw mut milliseconds).cast());
        // SAFETY: the value of this control is an `ssize_t`, and it may be set at any time.
        let error = unsafe { mallctl(name.as_ptr(), old, &mut len, new, size_of::<isize>()) };
        (error == 0).then_some(earlier)
    }
}
