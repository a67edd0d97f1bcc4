//! Scheduling priorities and processor affinity of a node's threads.
//!
//! | thread | function | time slice | nice | yields |
//! |---|---|---|---|---|
//! | control worker | [`prompt`] | 0.1 ms | 0 | no |
//! | core | [`steady`] | 0.2 ms | 0 | between turns |
//! | query, event worker | [`low_priority`] | 100 ms | 10 | no |
//! | bulk load | [`bulk_priority`] | 0.1 ms | 15 | at each [`yield_point`] |
//!
//! A woken thread preempts one with a longer slice. So workers preempt cores, and both preempt
//! queries. The slices do not change the threads' shares of the processors.
//!
//! **A thread that yields needs short slices.** Linux (EEVDF, as measured on 6.18) takes the rest
//! of its slice from a thread that yields: its virtual time jumps to its deadline. With a long
//! slice the thread falls behind all others for that long. It also moves the average by which the
//! next woken thread is placed, so that one waits too.
//!
//! Bulk threads yield because they would otherwise keep a processor until the next timer tick,
//! which is four milliseconds away at 250 Hz.
//!
//! Cores that answer one query together are pinned to different processors ([`keep`]) if there are
//! exactly enough. Otherwise the system sometimes wakes two of them on the same idle processor, and
//! they answer one after the other.
//!
//! Debug builds leave the nice values as they are. They run the tests, and on a machine with other busy
//! processes a thread at nice 10 gets so little time that a test run takes hours.
//!
//! All of this is a hint. If the system refuses it, threads run as before and nothing is reported.

use nodedb_types::yield_point;
pub use nodedb_types::yield_point::yield_point;

/// Time slice of a prompt thread, nanoseconds: the least that Linux takes (EEVDF, from 6.12 on).
const PROMPT_SLICE_NS: u64 = 100_000;
/// Time slice of a steady thread, nanoseconds: twice that of a prompt one, which interrupts it.
const STEADY_SLICE_NS: u64 = 200_000;
/// Time slice of a low-priority thread, nanoseconds: the most that Linux accepts. All other threads
/// have shorter ones and preempt it.
const LOW_SLICE_NS: u64 = 100_000_000;
/// Time slice of a bulk thread, nanoseconds: the least, because it yields.
const BULK_SLICE_NS: u64 = 100_000;
/// Nice increment of a low-priority thread: a ninth of the weight.
const LOW_NICE: i32 = 10;
/// Nice increment of a bulk thread: a twenty-eighth of the weight. At the lowest priority an import
/// hardly advances when all processors are busy.
const BULK_NICE: i32 = 15;
/// The highest of Linux' nice values.
const NICE_MAX: i32 = 19;

/// Gives the calling thread a short time slice, so that it runs soon after it is woken.
pub fn prompt() {
    change(|attributes| attributes.sched_runtime = PROMPT_SLICE_NS);
}

/// Asks Linux for a time slice of 0.2 ms for the calling thread. The data plane's threads use it. Control workers have
/// a shorter slice ([`prompt`]), so they can preempt these threads.
pub fn steady() {
    change(|attributes| attributes.sched_runtime = STEADY_SLICE_NS);
}

/// Lowers the scheduling priority of the calling thread and of the threads that it starts. The thread must not yield
/// the CPU afterwards: it gets a time slice of 100 ms, and Linux would delay it by the unused part.
pub fn low_priority() {
    lower(LOW_NICE, LOW_SLICE_NS);
}

/// Lowers the calling thread's scheduling priority for a bulk load, to below [`low_priority`]. From then on, the thread
/// gives up the CPU when it calls `yield_point`. Threads that it starts inherit only the priority.
pub fn bulk_priority() {
    lower(BULK_NICE, BULK_SLICE_NS);
    yield_point::begin();
}

fn lower(nice: i32, slice_ns: u64) {
    let nice = if cfg!(debug_assertions) { 0 } else { nice };
    change(|attributes| {
        attributes.sched_policy = libc::SCHED_BATCH as u32;
        attributes.sched_nice = (attributes.sched_nice + nice).min(NICE_MAX);
        attributes.sched_runtime = slice_ns;
    });
}

/// Returns the CPU time that the calling thread has used, in nanoseconds.
pub fn thread_cpu_ns() -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is to a timespec of this frame.
    let done = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    debug_assert_eq!(done, 0);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The operating system's id of a thread of this process. It is never 0.
pub type ThreadId = i32;

pub fn this_thread() -> ThreadId {
    // SAFETY: gettid takes nothing.
    unsafe { libc::gettid() }
}

/// The processor that the calling thread is on.
pub fn here() -> Option<usize> {
    // SAFETY: sched_getcpu takes nothing.
    usize::try_from(unsafe { libc::sched_getcpu() }).ok()
}

/// Returns the processors that the calling thread may run on, in ascending order. The list is empty if the system does not
/// report them.
pub fn processors() -> Vec<usize> {
    let mut set = no_processors();
    let size = size_of::<libc::cpu_set_t>();
    // SAFETY: the system writes at most `size` bytes to a set of this frame.
    let told = unsafe { libc::sched_getaffinity(0, size, &raw mut set) };
    // SAFETY: CPU_ISSET checks the index against the set's size.
    let has = |cpu: &usize| unsafe { libc::CPU_ISSET(*cpu, &set) };
    match told {
        0 => (0..libc::CPU_SETSIZE as usize).filter(has).collect(),
        _ => Vec::new(),
    }
}

/// Pins a thread to a set of CPUs, given by their numbers. A refusal by the operating system is ignored.
pub fn keep(thread: ThreadId, processors: &[usize]) {
    let mut set = no_processors();
    for cpu in processors {
        // SAFETY: CPU_SET checks the index against the set's size.
        unsafe { libc::CPU_SET(*cpu, &mut set) };
    }
    // SAFETY: the set is initialised and its size is given.
    unsafe { libc::sched_setaffinity(thread, size_of::<libc::cpu_set_t>(), &raw const set) };
}

fn no_processors() -> libc::cpu_set_t {
    // SAFETY: a cpu_set_t is plain bits, for which zeros are the empty set.
    unsafe { std::mem::zeroed() }
}

/// Changes the attributes of a thread of an ordinary policy; leaves others as they were set up.
fn change(apply: impl FnOnce(&mut libc::sched_attr)) {
    let Some(mut attributes) = attributes() else {
        return;
    };
    let ordinary = [libc::SCHED_OTHER, libc::SCHED_BATCH];
    if ordinary.contains(&(attributes.sched_policy as i32)) {
        apply(&mut attributes);
        // SAFETY: the attributes are of this frame and name their size; 0 is the calling thread.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    }
}

/// The calling thread's attributes; `None` where the system does not tell.
fn attributes() -> Option<libc::sched_attr> {
    let size = size_of::<libc::sched_attr>() as u32;
    let mut attributes = libc::sched_attr {
        size,
        sched_policy: 0,
        sched_flags: 0,
        sched_nice: 0,
        sched_priority: 0,
        sched_runtime: 0,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the system writes at most `size` bytes to attributes of this frame.
    let told = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    (told == 0).then_some(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_kept_alone() {
        let all = processors();
        let wanted = all.clone();
        let other = std::thread::spawn(move || {
            let kept = wanted.last().map(|last| {
                keep(this_thread(), &[*last]);
                (processors(), here(), *last)
            });
            keep(this_thread(), &wanted);
            (kept, processors())
        });
        let (kept, after) = other.join().expect("no panic");
        assert_eq!((processors(), after), (all.clone(), all.clone()));
        // A host may refuse it, or not tell.
        if let Some((kept, here, last)) = kept
            && kept != all
        {
            assert_eq!((kept, here), (vec![last], Some(last)));
        }
    }

    #[test]
    fn a_thread_gives_way_alone() {
        let nice = || attributes().map(|a| (a.sched_nice, a.sched_policy));
        let before = nice();
        let other = std::thread::spawn(move || {
            prompt();
            steady();
            assert_eq!(nice(), before, "a share stays what it is");
            bulk_priority();
            nice()
        });
        let lowered = other.join().expect("no panic");
        assert_eq!(nice(), before);
        // A host may refuse it.
        if let (Some((before, 0)), Some((after, policy))) = (before, lowered) {
            assert!(after >= before);
            assert!([libc::SCHED_OTHER, libc::SCHED_BATCH].contains(&(policy as i32)));
        }
    }
}
