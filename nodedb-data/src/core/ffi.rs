//! System calls of a core's thread that the standard library does not offer.

pub use nodedb_bridge::schedule::thread_cpu_ns;

/// Pins the calling thread to one processor. If the host forbids that, only performance suffers.
pub(super) fn pin_to(cpu: usize) {
    // SAFETY: a cpu_set_t is plain bits, for which zeros are the empty set.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    // SAFETY: CPU_SET checks the index against the set's size.
    unsafe { libc::CPU_SET(cpu, &mut set) };
    // SAFETY: the set is initialised and its size is given; 0 is the calling thread.
    unsafe { libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set) };
}
