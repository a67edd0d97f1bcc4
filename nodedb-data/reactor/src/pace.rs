//! Work units: they cut long work into steps that fit a turn (law P2).
//!
//! A core refills its [`Budget`] once per turn. Tasks spend units from it, about 100 ns of CPU time
//! each, and yield when nothing is left. A turn ends early when a request has arrived. An
//! indivisible step may overdraw the budget by at most [`OVERDRAFT_MAX`]. Units are counted and not
//! measured, so a turn that is too long also fails in the simulation.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

/// The work budget of one turn of a core. A unit is about 100 ns of CPU time, so a turn lasts about 50 microseconds.
/// That is about 30 times the fixed overhead of a turn.
pub const UNITS_PER_TURN: u32 = 500;
/// How often a core checks for new requests during a turn, in work units (about 100 ns of CPU time each). If a request
/// has arrived, the turn ends early.
pub const LOOK_UNITS: u32 = 100;
/// The maximum number of work units by which a turn may exceed its budget. A turn exceeds it when its last step cannot be
/// split. This limit keeps every turn below a millisecond.
pub const OVERDRAFT_MAX: u32 = 8_500;

/// The cost of finding one row and accessing its values, in work units (about 100 ns of CPU time each).
pub const ROW_READ: u32 = 3;
/// The cost of reading the columns of one row during a sequential scan, in work units (about 100 ns of CPU time each).
pub const ROW_SCANNED: u32 = 1;
/// The number of column values that can be decoded from columnar storage in one work unit (about 100 ns of CPU time).
pub const CELLS_PER_UNIT: usize = 32;
/// The cost of one union, intersection or difference on a block of 65,536 row ids, in work units (about 100 ns of CPU
/// time each).
pub const BLOCK_OPERATION: u32 = 4;
/// The cost of advancing an ordered scan of an in-memory index by one step, in work units (about 100 ns of CPU time
/// each).
pub const INDEX_STEP: u32 = 1;
/// The fixed cost of evaluating an expression over a batch, in work units. Each row adds [`EXPRESSION_ROW`].
pub const EXPRESSION_CALL: u32 = 20;
/// The cost per row of evaluating a SQL expression, in work units (about 100 ns of CPU time each). For a row that is
/// read on its own, it includes copying the row into the input batch.
pub const EXPRESSION_ROW: u32 = 6;
/// The number of rows in a batch that can be grouped, or run through a typical expression, in one work unit (about 100
/// ns of CPU time).
pub const ROWS_PER_UNIT: u32 = 2;

/// Tells whether something has arrived that should not wait for the end of the turn.
type Arrivals = Box<dyn Fn() -> bool>;

/// A computation that is too long for a turn. It stores its result where the step that needs it will find it.
pub type SlowWork = Box<dyn FnOnce() + Send>;

/// The amount of work that a core may still do in its current turn, in units of about 100 ns of CPU time. All tasks of
/// the core share this budget.
pub struct Budget {
    left: Cell<u32>,
    overdrawn: Cell<u32>,
    /// Left when the turn ended early.
    given_up: Cell<u32>,
    /// With no more than so many units left it is time to look for arrivals again.
    look_at: Cell<u32>,
    arrivals: Option<Arrivals>,
    examined: Cell<u64>,
    slow_work: Cell<Option<SlowWork>>,
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget")
            .field("left", &self.left)
            .field("overdrawn", &self.overdrawn)
            .finish_non_exhaustive()
    }
}

impl Budget {
    pub fn new(units: u32) -> Budget {
        Budget {
            left: Cell::new(units),
            overdrawn: Cell::new(0),
            given_up: Cell::new(0),
            look_at: Cell::new(0),
            arrivals: None,
            examined: Cell::new(0),
            slow_work: Cell::new(None),
        }
    }

    /// Creates a work budget that can end a turn early when a new request arrives. The callback `arrivals` returns true if
    /// a request has arrived. See [`Budget::look_for_arrivals`].
    pub fn cut_short_by(units: u32, arrivals: impl Fn() -> bool + 'static) -> Budget {
        Budget {
            arrivals: Some(Box::new(arrivals)),
            ..Budget::new(units)
        }
    }

    /// Resets the budget to `units` of work at the start of a turn. It also turns off the check that ends a turn early when
    /// a request arrives. [`Budget::look_for_arrivals`] turns that check on again.
    #[inline]
    pub fn refill(&self, units: u32) {
        self.left.set(units);
        self.overdrawn.set(0);
        self.given_up.set(0);
        self.look_at.set(0);
    }

    /// Adds `units` to the current turn's budget. If the turn has already exceeded its budget, that excess is deducted
    /// first.
    #[inline]
    pub fn extend(&self, units: u32) {
        let covered = units.min(self.overdrawn.get());
        self.overdrawn.set(self.overdrawn.get() - covered);
        self.left.set(self.left.get() + units - covered);
    }

    /// Allows newly arrived requests to end the current turn early. This takes effect only after [`LOOK_UNITS`] more units
    /// are spent, so that tasks make progress in every turn.
    pub fn look_for_arrivals(&self) {
        self.look_at.set(self.left.get().saturating_sub(LOOK_UNITS));
    }

    /// Deducts `units` of estimated CPU work from the current turn's budget. Returns true if the caller may keep working,
    /// and false if it must yield.
    #[inline]
    pub fn spend(&self, units: u32) -> bool {
        let left = self.left.get();
        if units >= left {
            self.left.set(0);
            self.overdraw(units - left);
            return false;
        }
        self.left.set(left - units);
        left - units > self.look_at.get() || !self.is_cut_short()
    }

    #[inline]
    fn overdraw(&self, units: u32) {
        let covered = units.min(self.given_up.get());
        self.given_up.set(self.given_up.get() - covered);
        self.overdrawn.set(self.overdrawn.get() + units - covered);
    }

    /// Ends the turn when something has arrived.
    #[cold]
    fn is_cut_short(&self) -> bool {
        let left = self.left.get();
        self.look_at.set(left.saturating_sub(LOOK_UNITS));
        let cut = self.arrivals.as_ref().is_some_and(|arrived| arrived());
        if cut {
            self.given_up.set(left);
            self.left.set(0);
        }
        cut
    }

    /// Records that the running step has examined `entries` more index entries. This spends no units.
    #[inline]
    pub fn examine(&self, entries: u64) {
        self.examined.set(self.examined.get() + entries);
    }

    /// The number of index entries that all tasks of the core have examined. A query reads it before and after each of its
    /// steps to find its own share.
    #[inline]
    pub fn examined(&self) -> u64 {
        self.examined.get()
    }

    /// Leaves work for the query whose step is about to fail for it. The query offloads the work and repeats the step.
    pub fn leave_slow_work(&self, work: SlowWork) {
        self.slow_work.set(Some(work));
    }

    /// Takes the work that a failed step has left.
    #[inline]
    pub fn take_slow_work(&self) -> Option<SlowWork> {
        self.slow_work.take()
    }

    #[inline]
    pub fn left(&self) -> u32 {
        self.left.get()
    }

    /// The number of work units by which the current turn has exceeded its budget, because a step could not be split.
    #[inline]
    pub fn overdrawn(&self) -> u32 {
        self.overdrawn.get()
    }

    #[inline]
    pub fn is_spent(&self) -> bool {
        self.left.get() == 0
    }

    /// Returns at once if the current turn has work budget left. Otherwise yields until a later turn has some.
    pub async fn turn(&self) {
        poll_fn(|cx| self.poll_turn(cx)).await;
    }

    #[inline]
    pub fn poll_turn(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_spent() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Calls `step` repeatedly until it returns `Ready`, over as many turns as that takes. `step` is an incremental
    /// operation of an index or of the store.
    pub async fn drive<T>(&self, mut step: impl FnMut(&Turn<'_>) -> Poll<T>) -> T {
        poll_fn(|cx| {
            if self.poll_turn(cx).is_pending() {
                return Poll::Pending;
            }
            let turn = Turn {
                budget: self,
                waker: cx.waker(),
            };
            let polled = step(&turn);
            if polled.is_pending() && self.is_spent() {
                cx.waker().wake_by_ref();
            }
            polled
        })
        .await
    }
}

/// The context for polling an incremental operation: the current turn's work budget and the task's waker.
///
/// An operation is polled only while budget is left, and it does at least one piece of work. It returns `Pending` in
/// two cases:
///
/// * [`Turn::spend`] reported that the budget is used up. The operation is polled again in a later turn.
/// * A page is not in memory. [`Turn::waker`] is woken once the page has been read.
pub struct Turn<'a> {
    pub budget: &'a Budget,
    pub waker: &'a Waker,
}

impl Turn<'_> {
    /// Deducts `units` of estimated CPU work from this turn's budget. Returns true if the caller may keep working, and
    /// false if it must yield.
    #[must_use]
    #[inline]
    pub fn spend(&self, units: u32) -> bool {
        self.budget.spend(units)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spending_stops_at_nothing_and_counts_what_goes_beyond() {
        let budget = Budget::new(10);
        assert!(budget.spend(9));
        assert!(!budget.spend(1));
        assert!(budget.is_spent());
        assert!(!budget.spend(5));
        assert_eq!(budget.overdrawn(), 5);
        budget.refill(3);
        assert_eq!((budget.left(), budget.overdrawn()), (3, 0));
        budget.spend(8);
        budget.extend(4);
        assert_eq!((budget.left(), budget.overdrawn()), (0, 1));
        budget.extend(4);
        assert_eq!((budget.left(), budget.overdrawn()), (3, 0));
    }

    #[test]
    fn an_arrival_ends_the_turn() {
        let arrived = std::rc::Rc::new(Cell::new(false));
        let budget = Budget::cut_short_by(0, {
            let arrived = arrived.clone();
            move || arrived.get()
        });
        let units = 3 * LOOK_UNITS;
        budget.refill(units + 5);
        arrived.set(true);
        assert!(budget.spend(5), "nobody looks yet");
        budget.look_for_arrivals();
        assert!(budget.spend(LOOK_UNITS - 1), "a turn does some work");
        assert!(!budget.spend(1));
        assert!(budget.is_spent());
        // A last piece may take what the turn would have had, and no more.
        assert!(!budget.spend(2 * LOOK_UNITS));
        assert_eq!(budget.overdrawn(), 0);
        budget.spend(7);
        assert_eq!(budget.overdrawn(), 7);
        budget.refill(units);
        budget.look_for_arrivals();
        arrived.set(false);
        assert!(budget.spend(LOOK_UNITS));
        arrived.set(true);
        assert!(
            budget.spend(1),
            "it looks again when as much is spent again"
        );
        assert!(!budget.spend(LOOK_UNITS));
        assert_eq!(budget.overdrawn(), 0);
    }

    #[test]
    fn a_driven_step_goes_on_in_later_turns() {
        let budget = Budget::new(2);
        let mut done = 0;
        let mut task = Box::pin(budget.drive(|turn| {
            while done < 5 {
                done += 1;
                if !turn.spend(1) {
                    return Poll::Pending;
                }
            }
            Poll::Ready(())
        }));
        let mut cx = Context::from_waker(Waker::noop());
        let mut turns = 0;
        while task.as_mut().poll(&mut cx).is_pending() {
            turns += 1;
            budget.refill(2);
        }
        assert_eq!(turns, 2);
    }
}
