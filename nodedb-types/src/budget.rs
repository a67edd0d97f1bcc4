//! Time, memory and cancellation limits for synchronous code (law P5).
//!
//! Parsing, binding, planning and function kernels run inside a [`scope`]. Their loops call [`tick`] or
//! [`spend`], and they call [`reserve`] before a large allocation. The global allocator reports every
//! allocation to [`crate::heap`], so a scope knows how much memory it holds. At intervals the thread's
//! [`Governor`] reviews the scope. If the review fails, the stack unwinds to the outermost scope, which
//! returns the failure.
//!
//! Unwinding lets infallible code (`Clone`, visitors, callbacks of the SQL parser) be interrupted, and no
//! caller can mistake the interruption for an ordinary error. It does not run the panic hook. Code inside a
//! scope must not hold a lock, initialize a `LazyLock` or leave shared state half changed while it calls into this
//! module.
//!
//! The operators of a query run under [`supervise`], so these calls also interrupt the code between their scopes. Elsewhere
//! they do nothing outside of a scope. All state belongs to the calling thread.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use crate::failure::{Failure, Result};

/// Work between two reviews. A unit is one iteration of a simple loop, some ten nanoseconds.
const UNITS_PER_REVIEW: isize = 4096;
/// Bytes that are scanned or copied for one unit.
const BYTES_PER_UNIT: usize = 16;
/// Allocated bytes that count as one unit, so that each megabyte of new memory is reviewed.
const ALLOCATED_BYTES_PER_UNIT: isize = 256;
/// Memory that a scope may hold without a review.
const UNREVIEWED_BYTES: usize = 1 << 20;

/// A running computation's request to continue: how much work it will do next, and how much memory it needs. The
/// thread's [`Governor`] checks it against the time and memory limits.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Whether the computation runs as an [`attempt`], which may be abandoned and repeated on another thread.
    pub is_attempt: bool,
    /// The size of the computation's next step, in units of work. One unit is about one loop iteration.
    pub units: usize,
    /// The total memory that the computation needs, in bytes: what it holds now plus what it is about to allocate.
    pub bytes: usize,
}

/// Enforces the time, memory and cancellation limits of one thread. It decides at intervals whether the running computation
/// (a [`scope`]) may continue.
pub trait Governor {
    /// Checks the running computation for cancellation and against its time and memory limits. An error aborts the
    /// computation. Otherwise returns how many bytes of memory it may hold, which is at least `demand.bytes`.
    fn review(&self, demand: Demand) -> Result<usize>;

    /// Tells the governor that the running computation has ended, so that it can release the memory that it granted. It is
    /// called only if `review` was called for that computation.
    fn release(&self);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Outside,
    /// Inside [`supervise`], but in no scope.
    Supervised,
    Scope,
    Attempt,
    Unwinding,
}

struct State {
    mode: Cell<Mode>,
    /// Units until the next review.
    fuel: Cell<isize>,
    /// The bytes that the thread has allocated minus those that it has freed. The number wraps around.
    allocated: Cell<isize>,
    /// The value of `allocated` when the scope began.
    base: Cell<isize>,
    /// What reviews the thread in [`Mode::Supervised`].
    check: Cell<fn(usize) -> Result<()>>,
    /// Bytes that the last review has granted; `None` before the first one.
    granted: Cell<Option<usize>>,
    /// The units of all scopes that have ended. The number wraps around.
    spent: Cell<usize>,
}

thread_local! {
    /// It has no destructor, so the allocator can use it at any time.
    static STATE: State = const {
        State {
            mode: Cell::new(Mode::Outside),
            fuel: Cell::new(0),
            allocated: Cell::new(0),
            base: Cell::new(0),
            check: Cell::new(|_| Ok(())),
            granted: Cell::new(None),
            spent: Cell::new(0),
        }
    };
    static GOVERNOR: RefCell<Option<Rc<dyn Governor>>> = const { RefCell::new(None) };
}

/// The payload of the unwinding. `None`: an attempt was given up.
struct Interrupt(Option<Failure>);

/// The guard that `govern` returns. Dropping it restores the thread's previous [`Governor`] (the object that enforces
/// time and memory limits).
pub struct Governed(Option<Rc<dyn Governor>>);

impl Drop for Governed {
    fn drop(&mut self) {
        GOVERNOR.set(self.0.take());
    }
}

/// Installs `governor` to enforce time, memory and cancellation limits on the calling thread, until the returned guard
/// is dropped. A thread without a governor has no limits.
#[must_use]
pub fn govern(governor: Rc<dyn Governor>) -> Governed {
    Governed(GOVERNOR.replace(Some(governor)))
}

/// Runs `work` under the thread's time and memory limits. If `work` exceeds a limit or is cancelled, it is interrupted
/// and the error is returned. If calls of `scope` are nested, they share the limits, and the outermost call returns
/// that error.
pub fn scope<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    run(Mode::Scope, work).unwrap_or_else(|| Err(Failure::internal("a scope was given up")))
}

/// Runs `work`, but abandons it and returns `None` if it takes too much time or memory. The caller then reruns it on a
/// separate thread, where it does not block other sessions. So `work` must be safe to repeat.
pub fn attempt<T>(work: impl FnOnce() -> Result<T>) -> Option<Result<T>> {
    run(Mode::Attempt, work)
}

/// Runs work that can be skipped, such as constant folding. If the work takes too much time or memory, it is abandoned
/// and the result is `None`, but the statement goes on. Inside an [`attempt`] (a trial run), the whole attempt is
/// abandoned instead.
pub fn optional<T>(work: impl FnOnce() -> T) -> Option<T> {
    if STATE.with(|state| state.mode.get()) != Mode::Scope {
        return Some(work());
    }
    // Short work ends before its first review, whatever the scope has done before.
    let fuel = STATE.with(|state| {
        state.mode.set(Mode::Attempt);
        state.fuel.replace(UNITS_PER_REVIEW)
    });
    let outcome = catch_unwind(AssertUnwindSafe(work));
    let is_given_up = |payload: &(dyn std::any::Any + Send)| {
        matches!(payload.downcast_ref(), Some(Interrupt(None)))
    };
    let (result, fuel) = match outcome {
        Ok(result) => (Some(result), fuel),
        Err(payload) if is_given_up(&*payload) => (None, 0),
        Err(payload) => resume_unwind(payload),
    };
    STATE.with(|state| {
        state.mode.set(Mode::Scope);
        let spent = UNITS_PER_REVIEW.saturating_sub(state.fuel.get());
        state.fuel.set(fuel.saturating_sub(spent));
    });
    result
}

/// Runs `work` so that [`tick`] and [`reserve`] can interrupt it even outside of a [`scope`]. `check` is called at intervals,
/// with the bytes that are about to be allocated. Its error ends the work and is returned.
///
/// A scope inside `work` still has its own limits and returns its own error. The caller must not be in a scope.
pub fn supervise<T>(check: fn(usize) -> Result<()>, work: impl FnOnce() -> T) -> Result<T> {
    let outer = STATE.with(|state| state.check.replace(check));
    let outcome = run(Mode::Supervised, || Ok(work()));
    STATE.with(|state| state.check.set(outer));
    outcome.unwrap_or_else(|| Err(Failure::internal("supervised work was given up")))
}

fn run<T>(mode: Mode, work: impl FnOnce() -> Result<T>) -> Option<Result<T>> {
    let Some(outer) = enter(mode) else {
        return Some(work());
    };
    let outcome = catch_unwind(AssertUnwindSafe(work));
    leave(outer);
    match outcome.map_err(|payload| payload.downcast::<Interrupt>()) {
        Ok(result) => Some(result),
        Err(Ok(interrupt)) => interrupt.0.map(Err),
        Err(Err(panic)) => resume_unwind(panic),
    }
}

/// The state of the code around a scope.
#[derive(Clone, Copy)]
struct Outer {
    mode: Mode,
    fuel: isize,
}

/// Returns `None` inside another scope.
fn enter(mode: Mode) -> Option<Outer> {
    STATE.with(|state| {
        match state.mode.get() {
            Mode::Outside => {}
            // Otherwise a loop of short scopes would never be reviewed.
            Mode::Supervised => tick(),
            Mode::Scope | Mode::Attempt | Mode::Unwinding => return None,
        }
        state.base.set(state.allocated.get());
        Some(Outer {
            mode: state.mode.replace(mode),
            fuel: state.fuel.replace(UNITS_PER_REVIEW),
        })
    })
}

fn leave(outer: Outer) {
    let granted = STATE.with(|state| {
        state.mode.set(outer.mode);
        let spent = match state.granted.get() {
            Some(_) => UNITS_PER_REVIEW,
            None => UNITS_PER_REVIEW.saturating_sub(state.fuel.get()),
        };
        state.fuel.set(outer.fuel.saturating_sub(spent));
        state.spent.update(|all| all.wrapping_add_signed(spent));
        state.granted.take()
    });
    if granted.is_some()
        && let Some(governor) = GOVERNOR.with_borrow(Clone::clone)
    {
        governor.release();
    }
}

/// Reports one unit of work, such as a loop iteration or a visited tree node. Call it in long loops so that they can be
/// interrupted. Every few thousand units, it aborts the computation if that is cancelled or over its time or memory
/// limit.
pub fn tick() {
    spend(1);
}

/// Wraps an iterator so that a timeout or a cancellation can interrupt a loop over it. It calls [`tick`] for each item.
pub fn ticking<I: IntoIterator>(items: I) -> impl Iterator<Item = I::Item> {
    items.into_iter().inspect(|_| tick())
}

/// Reports that the running computation is about to do `units` of work, where a unit is about one loop iteration. Every
/// few thousand units, this aborts the computation if it is cancelled or over its time or memory limit.
pub fn spend(units: usize) {
    let units = isize::try_from(units).unwrap_or(isize::MAX);
    let is_due = STATE.with(|state| {
        state.fuel.set(state.fuel.get().saturating_sub(units));
        state.fuel.get() < 0
    });
    if is_due {
        review(units.unsigned_abs(), 0);
    }
}

/// Reports that the running computation is about to scan `bytes` bytes, so that its time limit and cancellation are
/// checked often enough. Call it before the scan. A failed check aborts the computation.
pub fn scan(bytes: usize) {
    spend(1 + bytes / BYTES_PER_UNIT);
}

/// Checks that the running computation may allocate `bytes` more bytes, and aborts it if that would exceed its memory
/// limit. Call it before a large allocation.
pub fn reserve(bytes: usize) {
    let granted = STATE.with(|state| state.granted.get());
    if held().saturating_add(bytes) > granted.unwrap_or(UNREVIEWED_BYTES) {
        review(0, bytes);
    }
    tick();
}

/// Returns the bytes that the running computation (the enclosing `scope` call) has allocated and not freed. It is 0
/// outside a scope, and in a program whose global allocator does not report to [`crate::heap`].
pub fn held() -> usize {
    STATE.with(|state| match state.mode.get() {
        Mode::Scope | Mode::Attempt => {
            let held = state.allocated.get().wrapping_sub(state.base.get());
            held.max(0).unsigned_abs()
        }
        Mode::Outside | Mode::Supervised | Mode::Unwinding => 0,
    })
}

/// Runs `work`, and also returns the bytes that it has allocated and not freed. They are 0 in a program whose global
/// allocator does not report to [`crate::heap`].
pub fn measure<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let allocated = || STATE.with(|state| state.allocated.get());
    let before = allocated();
    let result = work();
    (
        result,
        allocated().wrapping_sub(before).max(0).unsigned_abs(),
    )
}

/// Runs `work`, and also returns the units of work of the scopes that it has run. A scope that was reviewed counts as the
/// work between two reviews, however long it was. The caller must not be in a scope.
pub fn count_units<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let spent = || STATE.with(|state| state.spent.get());
    let before = spent();
    let result = work();
    (result, spent().wrapping_sub(before))
}

/// Aborts the running computation by unwinding the stack, so that the outermost [`scope`] call returns `failure`. It is
/// for code that cannot return a `Result`. Outside of a scope and of [`supervise`] it does nothing.
pub fn fail(failure: Failure) {
    if !matches!(
        STATE.with(|s| s.mode.get()),
        Mode::Outside | Mode::Unwinding
    ) {
        interrupt(Some(failure));
    }
}

/// Call this before a side effect that can be neither repeated nor undone. Inside an [`attempt`] (a trial run) or
/// `optional` work, it abandons that work before the effect happens. Elsewhere it does nothing.
pub fn before_effect() {
    if STATE.with(|state| state.mode.get()) == Mode::Attempt {
        interrupt(None);
    }
}

/// Records that the calling thread has allocated `bytes`. A negative number records freed memory.
#[inline]
pub(crate) fn note_allocation(bytes: isize) {
    STATE.with(|state| {
        state
            .allocated
            .set(state.allocated.get().wrapping_add(bytes));
        let units = 1 + bytes.max(0) / ALLOCATED_BYTES_PER_UNIT;
        state.fuel.set(state.fuel.get().saturating_sub(units));
    });
}

#[cold]
fn review(units: usize, more_bytes: usize) {
    let mode = STATE.with(|state| {
        state.fuel.set(UNITS_PER_REVIEW);
        state.mode.get()
    });
    // Unwinding from a destructor during a panic would abort the process.
    if matches!(mode, Mode::Outside | Mode::Unwinding) || std::thread::panicking() {
        return;
    }
    if mode == Mode::Supervised {
        return STATE.with(|state| state.check.get())(more_bytes).unwrap_or_else(fail);
    }
    let Some(governor) = GOVERNOR.with_borrow(Clone::clone) else {
        return;
    };
    let demand = Demand {
        is_attempt: mode == Mode::Attempt,
        units,
        bytes: held().saturating_add(more_bytes),
    };
    let granted = governor.review(demand);
    STATE.with(|state| state.granted.set(Some(*granted.as_ref().unwrap_or(&0))));
    if let Err(failure) = granted {
        interrupt((!demand.is_attempt).then_some(failure));
    }
}

fn interrupt(failure: Option<Failure>) -> ! {
    // Destructors that run now must not unwind again.
    STATE.with(|state| state.mode.set(Mode::Unwinding));
    resume_unwind(Box::new(Interrupt(failure)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sqlstate::SqlState;

    /// Allows a megabyte and three reviews.
    #[derive(Default)]
    struct Strict(Cell<u32>);

    impl Governor for Strict {
        fn review(&self, demand: Demand) -> Result<usize> {
            self.0.set(self.0.get() + 1);
            match (demand.bytes > 1 << 20, self.0.get() > 3) {
                (true, _) => Err(Failure::new(SqlState::OutOfMemory, "too large")),
                (_, true) => Err(Failure::new(SqlState::QueryCanceled, "too long")),
                _ => Ok(1 << 20),
            }
        }

        fn release(&self) {
            self.0.set(0);
        }
    }

    fn endless() -> Result<()> {
        loop {
            tick();
        }
    }

    #[test]
    fn the_outermost_scope_returns_the_failure() {
        let _governed = govern(Rc::new(Strict::default()));
        let ignored = || scope(endless).or(Ok(()));
        assert_eq!(scope(ignored).unwrap_err().code(), SqlState::QueryCanceled);
        let large = || {
            reserve(2 << 20);
            Ok(())
        };
        assert_eq!(scope(large).unwrap_err().code(), SqlState::OutOfMemory);
        assert_eq!(scope(|| Ok(1)), Ok(1));
        assert_eq!(large(), Ok(()), "there is no limit outside of a scope");
    }

    #[test]
    fn supervised_work_is_interrupted_between_its_scopes() {
        let _governed = govern(Rc::new(Strict::default()));
        let refuse = |bytes| Err(Failure::new(SqlState::OutOfMemory, format!("{bytes}")));
        let short_scopes = || while scope(|| Ok(())).is_ok() {};
        assert_eq!(supervise(refuse, short_scopes), refuse(0));
        assert_eq!(supervise(refuse, || drop(endless())), refuse(0));
        assert_eq!(supervise(refuse, || reserve(2 << 20)), refuse(2 << 20));
        let inner = supervise(|_| Ok(()), || (scope(endless), attempt(endless)));
        assert!(matches!(inner, Ok((Err(_), None))));
        reserve(2 << 20);
    }

    #[test]
    fn an_attempt_is_given_up_and_a_panic_stays_one() {
        let _governed = govern(Rc::new(Strict::default()));
        assert_eq!(attempt(endless), None);
        assert_eq!(attempt(|| Ok(1)), Some(Ok(1)));
        let panics = || scope(|| -> Result<()> { panic!("on purpose") });
        assert!(catch_unwind(panics).is_err());
        assert_eq!(attempt(endless), None);
    }
}
