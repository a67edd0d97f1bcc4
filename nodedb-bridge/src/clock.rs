//! The commit clock, and the MVCC snapshots that are in use.
//!
//! The clock is one monotonic u64 for the process (`max(previous + 1, time)`, in 1/65,536 ms). A statement
//! reads at the value that the clock had when it began. A core must not free a version that a
//! snapshot still reads, so each worker publishes its oldest snapshot in a slot. It stores a lower
//! bound first, then loads the clock, and keeps that value until the statement ends.
//!
//! A commit gets its timestamp before it is durable, so a snapshot at the clock's value may have to wait for a flush.
//! [`Clock::visible`] leaves out the newest commits while nobody can have seen them. A search reads there.
//!
//! From [`Clock::begin`] on, the clock also records how its timestamps relate to the wall time (T1). It notices a step
//! back when it takes a timestamp, and other steps by a comparison with the monotonic clock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_types::CommitTs;
use nodedb_types::limits::CLOCK_PERIODS_MAX;
use nodedb_types::replication::lsn;
use nodedb_types::wall_time::{Beginning, Pace, Period, SHORT_LEAD_US_MAX, WallTimes};

/// If the commit clock is so many timestamps (5 ms) ahead of its pace, the wall clock has stepped back.
const STEP_BACK_MIN: u64 = 5 << 16;
/// If the wall clock gains or loses so many microseconds on the monotonic clock between two looks, it has made a step.
const STEP_US_MIN: i64 = 1_000_000;

/// A source of time. The server passes in the machine's clock, and the simulation a simulated one.
pub trait TimeSource: Send + Sync {
    /// Milliseconds since the Unix epoch.
    fn unix_ms(&self) -> u64;
    /// Microseconds since the Unix epoch.
    fn unix_us(&self) -> i64 {
        self.unix_ms() as i64 * 1000
    }
    /// Nanoseconds of a clock that never goes back, from an arbitrary start.
    fn monotonic_ns(&self) -> u64;
}

/// The commit clock: an increasing counter, based on wall time, that provides commit timestamps and MVCC snapshots. The
/// whole process shares one.
pub struct Clock {
    last: AtomicU64,
    /// See [`Clock::visible`]. It never exceeds `last`.
    visible: AtomicU64,
    /// The wall time counts only up to this timestamp. See [`Clock::set_ceiling`].
    ceiling: AtomicU64,
    /// On a follower `last` moves only by [`Clock::observe`], and new numbers come from `local`.
    is_following: AtomicBool,
    local: AtomicU64,
    /// The [`Pace`] of the present period.
    pace: AtomicU64,
    /// The wall time at which a short lead of the present period ends. It is 0 after a longer one.
    short_lead_end_us: AtomicI64,
    periods: Mutex<Periods>,
    time: Arc<dyn TimeSource>,
}

#[derive(Default)]
struct Periods {
    /// The periods of earlier starts and tenures.
    inherited: WallTimes,
    /// The periods since [`Clock::begin`].
    own: WallTimes,
    all: Arc<WallTimes>,
    /// The wall clock in microseconds and the monotonic clock in nanoseconds, at the last look.
    seen: (i64, u64),
}

impl Periods {
    fn join(&mut self) {
        self.all = Arc::new(WallTimes::joined(
            &[&self.inherited.0[..], &self.own.0].concat(),
        ));
    }
}

impl Clock {
    pub fn new(time: Arc<dyn TimeSource>) -> Clock {
        Clock {
            last: AtomicU64::new(0),
            visible: AtomicU64::new(0),
            ceiling: AtomicU64::new(u64::MAX),
            is_following: AtomicBool::new(false),
            local: AtomicU64::new(0),
            pace: AtomicU64::new(0),
            short_lead_end_us: AtomicI64::new(0),
            periods: Mutex::default(),
            time,
        }
    }

    /// Tells the clock whether this node is a follower in a cluster. On a follower, `next` and `reserve` use a separate
    /// local counter. Their values are then unique only on this node, and are not commit timestamps.
    pub fn set_following(&self, is_following: bool) {
        self.is_following.store(is_following, Ordering::SeqCst);
    }

    /// Limits how far the wall time can advance the commit clock.
    ///
    /// This keeps timestamps increasing after a failover, even if the nodes' wall clocks differ. Each leader logs its
    /// ceiling, and the next leader starts above that value.
    pub fn set_ceiling(&self, ceiling: CommitTs) {
        self.ceiling.store(ceiling.0, Ordering::SeqCst);
    }

    /// Returns a new timestamp that is greater than all earlier ones.
    pub fn next(&self) -> CommitTs {
        CommitTs(self.reserve(1).start)
    }

    /// Works like [`Clock::next`], but leaves [`Clock::visible`] behind. If the timestamp is that of a commit, call
    /// [`Clock::reveal`] before the commit is applied or acknowledged.
    pub fn next_hidden(&self) -> CommitTs {
        CommitTs(self.take(1, false).start)
    }

    /// Returns the timestamp of a commit in which `event_rows` rows have events. It also takes the timestamps before it that
    /// the LSNs of these rows need (L2). Without `is_visible`, it works like [`Clock::next_hidden`].
    pub fn next_commit(&self, event_rows: u64, is_visible: bool) -> CommitTs {
        let count = lsn::timestamps_for(event_rows);
        CommitTs(self.take(count, is_visible).end - 1)
    }

    /// Advances [`Clock::visible`] to at least `commit_ts`, which the clock has issued.
    pub fn reveal(&self, commit_ts: CommitTs) {
        self.visible.fetch_max(commit_ts.0, Ordering::SeqCst);
    }

    /// Returns a timestamp at or above that of every commit that is applied or acknowledged.
    pub fn visible(&self) -> CommitTs {
        CommitTs(self.visible.load(Ordering::SeqCst))
    }

    /// Reserves `count` consecutive timestamps that are greater than all earlier ones. `count` must be at least 1. The
    /// clock runs ahead of the wall time while more than 65,536 are taken per millisecond.
    pub fn reserve(&self, count: u64) -> Range<u64> {
        self.take(count, true)
    }

    fn take(&self, count: u64, is_visible: bool) -> Range<u64> {
        debug_assert!(count > 0);
        let due = self.due_at(self.time.unix_us()).0;
        let wall = due.min(self.ceiling.load(Ordering::Relaxed));
        let is_following = self.is_following.load(Ordering::Acquire);
        let counter = if is_following {
            &self.local
        } else {
            &self.last
        };
        let previous = counter
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |last| {
                Some(wall.max(last + 1) + count - 1)
            })
            .unwrap_or_else(|unchanged| unchanged);
        if previous > due + STEP_BACK_MIN {
            self.notice_step();
        }
        let first = wall.max(previous + 1);
        if is_visible && !is_following {
            self.reveal(CommitTs(first + count - 1));
        }
        first..first + count
    }

    /// The timestamp that is due at a wall time, in microseconds since 1970.
    #[inline]
    pub fn due_at(&self, unix_us: i64) -> CommitTs {
        Pace(self.pace.load(Ordering::Relaxed)).timestamp(unix_us)
    }

    /// How many nanoseconds it takes until timestamps are wall times again, after a failover or a small step back. `None`
    /// if they are, or if that takes too long to wait for.
    pub fn short_lead_ns(&self) -> Option<u64> {
        let end_us = Some(self.short_lead_end_us.load(Ordering::Relaxed)).filter(|us| *us > 0)?;
        let left_us = end_us - self.time.unix_us();
        (left_us > 0).then(|| left_us.min(SHORT_LEAD_US_MAX) as u64 * 1000)
    }

    /// A core may call this, so it does not wait (P2). If another thread has the lock, the next timestamp tries again.
    #[cold]
    fn notice_step(&self) {
        if let Ok(mut periods) = self.periods.try_lock() {
            self.look(&mut periods);
        }
    }

    /// Begins a period if the wall clock has made a step since the last look.
    fn look(&self, periods: &mut Periods) {
        let Some(pace) = periods.own.0.last().map(Period::pace) else {
            return;
        };
        // In this order, a thread that is interrupted in between sees no step back.
        let last = self.now();
        let (now_us, now_ns) = (self.time.unix_us(), self.time.monotonic_ns());
        let (seen_us, seen_ns) = std::mem::replace(&mut periods.seen, (now_us, now_ns));
        let elapsed_us = (now_ns.saturating_sub(seen_ns) / 1000) as i64;
        let is_back = last.0 > pace.timestamp(now_us).0 + STEP_BACK_MIN;
        // The clock may have stepped forward and back again.
        let peak_us = if is_back { pace.unix_us(last) } else { now_us };
        let expected_us = seen_us + elapsed_us;
        if peak_us > expected_us + STEP_US_MIN {
            let previous = pace.timestamp(expected_us);
            let start_us = (peak_us - elapsed_us).max(expected_us + 1);
            self.begin_period(periods, previous, previous, start_us);
        }
        // On an idle node, a step back need not pass the last timestamp.
        if is_back || now_us + STEP_US_MIN < expected_us {
            let previous = last.max(pace.timestamp(seen_us));
            self.begin_period(periods, previous, previous, now_us);
        }
        if periods.own.0.last_mut().is_some_and(|own| own.check(last)) {
            periods.join();
        }
    }

    /// Begins a period at the wall time `start_us`, with timestamps above `passed`. The one before has ended at `previous`.
    fn begin_period(
        &self,
        periods: &mut Periods,
        previous: CommitTs,
        passed: CommitTs,
        start_us: i64,
    ) {
        if let Some(ended) = periods.own.0.last_mut() {
            ended.checked = ended.checked.max(previous);
        }
        let first = self.due_at(start_us).max(CommitTs(passed.0 + 1));
        let period = Period {
            first,
            checked: first,
            start_us,
            previous,
            beginning: if periods.own.0.is_empty() {
                Beginning::Start
            } else {
                Beginning::Step
            },
        };
        self.pace.store(period.pace().0, Ordering::Relaxed);
        let is_short = period.first > CommitTs::at_unix_us(start_us) && !period.is_far_ahead();
        // A millisecond more covers the rounding.
        let end_us = if is_short {
            period.caught_up_us() + 1000
        } else {
            0
        };
        self.short_lead_end_us.store(end_us, Ordering::Relaxed);
        periods.own.0.push(period);
        periods.own.limit(CLOCK_PERIODS_MAX);
        periods.join();
    }

    /// Locks the periods, and adds those that have begun since the last look.
    fn periods(&self) -> MutexGuard<'_, Periods> {
        let mut periods = self.periods.lock().unwrap_or_else(PoisonError::into_inner);
        self.look(&mut periods);
        periods
    }

    /// Begins the first period of this start or tenure. `previous` is the newest timestamp of the earlier ones.
    pub fn begin(&self, previous: CommitTs) {
        let mut periods = self.periods();
        assert!(periods.own.0.is_empty(), "a clock begins once");
        self.observe(previous);
        let now_us = self.time.unix_us();
        periods.seen = (now_us, self.time.monotonic_ns());
        self.begin_period(&mut periods, previous, self.now(), now_us);
    }

    /// Sets the periods of the earlier starts and tenures.
    pub fn inherit(&self, earlier: WallTimes) {
        let mut periods = self.periods();
        periods.inherited = earlier;
        periods.join();
    }

    /// Advances a clock that has begun to at least `passed`. Unlike [`Clock::observe`], it keeps the wall times right. On a
    /// leader the clock gets there only when the next Raft entry has raised its ceiling.
    pub fn skip_to(&self, passed: CommitTs) {
        let mut periods = self.periods();
        let last = self.next();
        if passed > last {
            self.begin_period(&mut periods, last, passed, self.time.unix_us());
            self.observe(passed.min(CommitTs(self.ceiling.load(Ordering::SeqCst))));
        }
    }

    /// Returns what converts between timestamps and wall times, up to now. Cores must not call it.
    pub fn wall_times(&self) -> Arc<WallTimes> {
        self.periods().all.clone()
    }

    /// The present for deleting or freezing things that are `age_us` old, in microseconds since 1970. Unlike the wall
    /// clock, it follows a large jump ahead only when there was time to correct it (decision 0082). Cores must not call it.
    pub fn settled_us(&self, age_us: i128) -> i64 {
        self.settled_after_us(age_us, 0)
    }

    /// What [`Clock::settled_us`] will return in `wait_us` microseconds, unless the wall clock makes a step.
    pub fn settled_after_us(&self, age_us: i128, wait_us: i64) -> i64 {
        let periods = self.periods();
        // Another reading of the wall clock could be after a step that the periods lack.
        let now_us = if periods.own.0.is_empty() {
            self.time.unix_us()
        } else {
            periods.seen.0
        };
        (periods.all).settled_us(age_us, CommitTs(u64::MAX), now_us + wait_us)
    }

    /// Returns the periods since [`Clock::begin`].
    pub fn own_times(&self) -> WallTimes {
        self.periods().own.clone()
    }

    /// Returns the most recently issued timestamp. All commits so far are at or below it.
    pub fn now(&self) -> CommitTs {
        CommitTs(self.last.load(Ordering::SeqCst))
    }

    /// Returns [`Clock::now`], and advances the clock and [`Clock::visible`] beyond it. Except on a follower, all later
    /// snapshots are above the result.
    pub fn pass_now(&self) -> CommitTs {
        let now = self.now();
        self.next();
        now
    }

    /// Advances the clock to at least `seen`, a timestamp found in a log. Called at startup.
    pub fn observe(&self, seen: CommitTs) {
        self.last.fetch_max(seen.0, Ordering::SeqCst);
        self.reveal(seen);
    }

    pub fn time(&self) -> &Arc<dyn TimeSource> {
        &self.time
    }
}

/// The oldest MVCC snapshot of each reading thread, in one slot per thread. A slot holds `u64::MAX` while its thread has no
/// snapshot.
pub struct Snapshots {
    slots: Box<[AtomicU64]>,
    clock: Arc<Clock>,
}

impl Snapshots {
    pub fn new(threads: usize, clock: Arc<Clock>) -> Arc<Snapshots> {
        let slots = (0..threads).map(|_| AtomicU64::new(u64::MAX)).collect();
        Arc::new(Snapshots { slots, clock })
    }

    /// Returns the oldest snapshot in use, or [`Clock::visible`] if that is older. MVCC history up to
    /// this timestamp may be removed.
    pub fn oldest(&self) -> CommitTs {
        let visible = self.clock.visible().0;
        let held = self.slots.iter().map(|s| s.load(Ordering::SeqCst)).min();
        CommitTs(held.unwrap_or(u64::MAX).min(visible))
    }

    /// Whether a snapshot at or before `ts` is in use.
    pub fn any_until(&self, ts: CommitTs) -> bool {
        self.slots
            .iter()
            .any(|slot| slot.load(Ordering::SeqCst) <= ts.0)
    }

    /// Returns the slot in which thread `index` publishes its oldest snapshot. Only that thread may use the slot.
    pub fn slot(self: &Arc<Self>, index: usize) -> SnapshotSlot {
        assert!(index < self.slots.len());
        SnapshotSlot(Rc::new(SlotState {
            shared: self.clone(),
            index,
            held: RefCell::new(BTreeMap::new()),
        }))
    }
}

struct SlotState {
    shared: Arc<Snapshots>,
    index: usize,
    held: RefCell<BTreeMap<u64, u32>>,
}

impl SlotState {
    fn publish(&self, held: &BTreeMap<u64, u32>) {
        let oldest = held.keys().next().copied().unwrap_or(u64::MAX);
        self.shared.slots[self.index].store(oldest, Ordering::SeqCst);
    }
}

/// The handle through which one thread takes MVCC snapshots. It publishes the thread's oldest snapshot in
/// [`Snapshots`], so that cores keep the row versions that it needs. Clones share the same entry there.
#[derive(Clone)]
pub struct SnapshotSlot(Rc<SlotState>);

impl SnapshotSlot {
    /// Takes a snapshot for a statement at the clock's current value.
    pub fn acquire(&self) -> SnapshotGuard {
        let state = &self.0;
        let mut held = state.held.borrow_mut();
        if held.is_empty() {
            // The lower bound comes first: a core that looks between the two loads sees it.
            let bound = state.shared.clock.now().0;
            state.shared.slots[state.index].store(bound, Ordering::SeqCst);
        }
        let snapshot = state.shared.clock.now();
        *held.entry(snapshot.0).or_insert(0) += 1;
        state.publish(&held);
        SnapshotGuard {
            slot: self.clone(),
            snapshot,
        }
    }

    /// Takes a snapshot at [`Clock::visible`].
    pub fn acquire_visible(&self) -> SnapshotGuard {
        let clock = &self.0.shared.clock;
        // The lower bound comes first: a core that has not seen it has read an earlier value than the snapshot.
        let _bound = self.share(clock.visible());
        self.share(clock.visible())
    }

    /// Takes a snapshot that another thread has taken before. That thread must keep its guard while this one is in use.
    pub fn share(&self, snapshot: CommitTs) -> SnapshotGuard {
        let mut held = self.0.held.borrow_mut();
        *held.entry(snapshot.0).or_insert(0) += 1;
        self.0.publish(&held);
        SnapshotGuard {
            slot: self.clone(),
            snapshot,
        }
    }
}

/// Registers an MVCC snapshot as in use. Until the guard is dropped, the cores keep the row versions that the snapshot
/// can see.
pub struct SnapshotGuard {
    slot: SnapshotSlot,
    snapshot: CommitTs,
}

impl SnapshotGuard {
    pub fn snapshot(&self) -> CommitTs {
        self.snapshot
    }
}

impl Clone for SnapshotGuard {
    fn clone(&self) -> SnapshotGuard {
        let mut held = self.slot.0.held.borrow_mut();
        *held.entry(self.snapshot.0).or_insert(0) += 1;
        drop(held);
        SnapshotGuard {
            slot: self.slot.clone(),
            snapshot: self.snapshot,
        }
    }
}

impl Drop for SnapshotGuard {
    fn drop(&mut self) {
        let state = &self.slot.0;
        let mut held = state.held.borrow_mut();
        if let Some(count) = held.get_mut(&self.snapshot.0) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.snapshot.0);
            }
        }
        state.publish(&held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixed(AtomicU64);
    impl TimeSource for Fixed {
        fn unix_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
        fn monotonic_ns(&self) -> u64 {
            self.0.load(Ordering::Relaxed) * 1_000_000
        }
    }

    #[test]
    fn the_clock_never_repeats_or_goes_back() {
        let time = Arc::new(Fixed(AtomicU64::new(5)));
        let clock = Clock::new(time.clone());
        let a = clock.next();
        assert_eq!(a.unix_ms(), 5);
        time.0.store(3, Ordering::Relaxed);
        assert_eq!(clock.next(), CommitTs(a.0 + 1));
        clock.observe(CommitTs(1 << 40));
        assert_eq!(clock.next(), CommitTs((1 << 40) + 1));
    }

    #[test]
    fn concurrent_commits_have_lsns_of_their_own() {
        use nodedb_types::replication::PgLsn;

        let clock = Clock::new(Arc::new(Fixed(AtomicU64::new(100_000))));
        let commit = |rows: u64| {
            let commit_ts = clock.next_commit(rows, rows.is_multiple_of(2));
            clock.next();
            (
                PgLsn::of_change(commit_ts, 2 * rows),
                PgLsn::after(commit_ts),
            )
        };
        let mut ranges: Vec<(PgLsn, PgLsn)> = std::thread::scope(|scope| {
            let commits = || Vec::from_iter((0..500).map(|at| commit(at * 37 % 200)));
            let threads = [(); 4].map(|()| scope.spawn(commits));
            threads
                .into_iter()
                .flat_map(|own| own.join().unwrap())
                .collect()
        });
        ranges.sort_unstable();
        assert!(ranges.is_sorted_by(|earlier, later| earlier.1 < later.0));
    }

    /// The wall clock and the monotonic clock, in milliseconds.
    struct Stepping(AtomicU64, AtomicU64);
    impl TimeSource for Stepping {
        fn unix_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
        fn monotonic_ns(&self) -> u64 {
            self.1.load(Ordering::Relaxed) * 1_000_000
        }
    }

    #[test]
    fn timestamps_keep_their_wall_times_across_steps() {
        for is_watched in [false, true] {
            let time = Arc::new(Stepping(AtomicU64::new(100_000), AtomicU64::new(0)));
            let clock = Clock::new(time.clone());
            clock.begin(CommitTs(0));
            // Two hours ahead for one commit, and then long enough for the wall clock to catch up.
            let walls = [100_010, 7_300_020, 100_030, 100_040, 100_050];
            let mut taken = Vec::new();
            for wall_ms in walls {
                time.0.store(wall_ms, Ordering::Relaxed);
                time.1.fetch_add(10, Ordering::Relaxed);
                taken.push(clock.next());
                if is_watched {
                    clock.wall_times();
                }
            }
            let times = clock.wall_times();
            for at in [0, 1, 3, 4] {
                assert_eq!(times.unix_ms(taken[at]), walls[at]);
            }
            let between = times.commit_at(100_045_000, 100_050_000).unwrap();
            assert!(taken[3] < between && between < taken[4]);
            time.0.store(20_000_000, Ordering::Relaxed);
            assert_eq!(clock.next().unix_ms(), 20_000_000);
        }
    }

    #[test]
    fn deletions_follow_a_jump_ahead_after_an_hour() {
        const HOUR_US: i64 = 3_600_000_000;
        let time = Arc::new(Stepping(AtomicU64::new(100_000), AtomicU64::new(0)));
        let (clock, day_us) = (Clock::new(time.clone()), i128::from(24 * HOUR_US));
        clock.begin(CommitTs(0));
        time.0.store(900_000_000, Ordering::Relaxed);
        assert_eq!(clock.settled_us(day_us), 100_000_000);
        let later_us = clock.settled_after_us(day_us, HOUR_US);
        assert_eq!(later_us, 900_000_000_000 + HOUR_US);
        time.0.store(200_000, Ordering::Relaxed);
        assert_eq!(clock.settled_us(day_us), 200_000_000);
    }

    #[test]
    fn a_period_is_checked_every_few_minutes() {
        let time = Arc::new(Fixed(AtomicU64::new(100_000)));
        let clock = Clock::new(time.clone());
        clock.begin(CommitTs(0));
        for (wall_ms, checked_ms) in [(200_000, 100_000), (500_000, 500_000), (600_000, 500_000)] {
            time.0.store(wall_ms, Ordering::Relaxed);
            clock.next();
            assert_eq!(clock.own_times().0[0].checked.unix_ms(), checked_ms);
        }
    }

    #[test]
    fn only_a_short_lead_is_waited_for() {
        for (lead_ms, wait_ms) in [(0, None), (2_100, Some(2_801)), (60_000, None)] {
            let time = Arc::new(Fixed(AtomicU64::new(100_000)));
            let clock = Clock::new(time.clone());
            clock.begin(CommitTs(((100_000 + lead_ms) << 16) - 1));
            assert_eq!(clock.short_lead_ns().map(|ns| ns / 1_000_000), wait_ms);
            if let Some(ms) = wait_ms {
                time.0.fetch_add(ms, Ordering::Relaxed);
                assert_eq!(clock.next().unix_ms(), 100_000 + ms);
                assert_eq!(clock.short_lead_ns(), None);
            }
        }
    }

    #[test]
    fn a_hidden_commit_is_in_no_visible_snapshot_until_it_is_revealed() {
        let clock = Arc::new(Clock::new(Arc::new(Fixed(AtomicU64::new(1)))));
        let all = Snapshots::new(1, clock.clone());
        let (slot, earlier, commit_ts) = (all.slot(0), clock.next(), clock.next_hidden());
        assert_eq!((all.oldest(), clock.now()), (earlier, commit_ts));
        let (newest, visible) = (slot.acquire(), slot.acquire_visible());
        assert_eq!(
            (newest.snapshot(), visible.snapshot()),
            (commit_ts, earlier)
        );
        clock.reveal(commit_ts);
        assert_eq!(all.oldest(), earlier);
        drop(visible);
        assert_eq!(all.oldest(), commit_ts);
        assert_eq!(slot.acquire_visible().snapshot(), commit_ts);
    }

    #[test]
    fn the_oldest_snapshot_is_held_until_dropped() {
        let clock = Arc::new(Clock::new(Arc::new(Fixed(AtomicU64::new(1)))));
        let all = Snapshots::new(2, clock.clone());
        let slot = all.slot(1);
        clock.next();
        let first = slot.acquire();
        clock.next();
        let second = slot.acquire();
        assert_eq!(all.oldest(), first.snapshot());
        drop(first);
        assert_eq!(all.oldest(), second.snapshot());
        clock.next();
        drop(second);
        assert_eq!(all.oldest(), clock.now());
    }
}
