//! What the kernel knows about its clock, by a call that only libc offers.

/// Whether a time service has synchronized the clock; `None` if the kernel does not say.
pub(super) fn is_clock_synchronized() -> Option<bool> {
    // SAFETY: timex has only integers, for which zero is valid.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid during the call. With no mode set, the call changes nothing.
    match unsafe { libc::adjtimex(&raw mut state) } {
        -1 => None,
        state => Some(state != libc::TIME_ERROR),
    }
}
