//! The executor of a core: local futures, a ready set, and a budget of work per turn.
//!
//! A task is polled when its bit in the ready set is on. [`Executor::run`] polls those tasks, and
//! then a few times the tasks that they woke. So a durable commit is applied and answered in one
//! turn. A task that wakes itself (`next_turn`) has its bit in a second set and runs in the next
//! turn, after the rings and the disk were polled. Wakers must be `Send + Sync`, so the sets are
//! atomics, but only this thread uses them.
//!
//! Work is charged to the turn's [`Budget`]. A task calls [`Budget::turn`] between steps and yields
//! when the budget is spent (P2).
//!
//! A panic in a task that serves one request fails that request. A *background* task, such as the
//! apply task, is essential. After its panic the core must stop ([`Executor::take_failure`]): other
//! tasks would wait for it for ever, and shared state may be half changed. Code that must never be
//! seen half done runs under [`Critical`], which ends the process at once.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use crate::pace::Budget;

pub type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

/// The maximum number of tasks on one core. Once a core has half this many, new requests wait in their rings (B1).
pub const TASKS_MAX: usize = 1 << 16;
const WORDS: usize = TASKS_MAX / 64;
/// How often a turn looks for tasks that became ready in it: from a flush over applying to the
/// answers takes three rounds.
const ROUNDS_PER_TURN: usize = 4;

/// Bits of tasks to poll, with a summary bit per word.
struct ReadySet {
    words: Vec<AtomicU64>,
    summary: Vec<AtomicU64>,
}

impl ReadySet {
    fn new() -> ReadySet {
        let words = |n| (0..n).map(|_| AtomicU64::new(0)).collect();
        ReadySet {
            words: words(WORDS),
            summary: words(WORDS / 64),
        }
    }

    fn set(&self, slot: usize) {
        self.words[slot / 64].fetch_or(1 << (slot % 64), Ordering::Relaxed);
        self.summary[slot / 4096].fetch_or(1 << (slot / 64 % 64), Ordering::Relaxed);
    }

    fn has(&self, slot: usize) -> bool {
        self.words[slot / 64].load(Ordering::Relaxed) & 1 << (slot % 64) != 0
    }

    fn any(&self) -> bool {
        self.summary.iter().any(|s| s.load(Ordering::Relaxed) != 0)
    }

    fn take(&self, out: &mut VecDeque<usize>) {
        for (s, summary) in self.summary.iter().enumerate() {
            if summary.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut words = summary.swap(0, Ordering::Relaxed);
            while words != 0 {
                let word = s * 64 + words.trailing_zeros() as usize;
                words &= words - 1;
                let mut bits = self.words[word].swap(0, Ordering::Relaxed);
                while bits != 0 {
                    out.push_back(word * 64 + bits.trailing_zeros() as usize);
                    bits &= bits - 1;
                }
            }
        }
    }
}

/// Which tasks are to be polled.
struct Woken {
    /// In this turn, if there is a round left.
    now: ReadySet,
    /// In the next turn: they woke themselves.
    later: ReadySet,
    /// The task that is being polled.
    polled: AtomicUsize,
}

struct TaskWaker {
    slot: usize,
    woken: Arc<Woken>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }
    fn wake_by_ref(self: &Arc<Self>) {
        let Woken { now, later, polled } = &*self.woken;
        if polled.load(Ordering::Relaxed) == self.slot {
            later.set(self.slot);
        } else if !later.has(self.slot) {
            now.set(self.slot);
        }
    }
}

/// No task's slot.
const NOBODY: usize = usize::MAX;

struct Slot {
    task: Option<LocalFuture>,
    kind: TaskKind,
    waker: Waker,
}

/// The kind of a task, which decides what happens if the task panics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskKind {
    /// A task that serves a request. Its panic fails only that request.
    Request,
    /// A background task. Its panic stops the core.
    Background,
}

/// Runs the tasks of one core.
pub struct Executor {
    slots: Vec<Slot>,
    free: Vec<usize>,
    woken: Arc<Woken>,
    queue: VecDeque<usize>,
    spawned: Rc<RefCell<Vec<LocalFuture>>>,
    panics: u64,
    /// The message of a background task's panic.
    failure: Option<String>,
}

/// A handle with which a running task starts background tasks.
#[derive(Clone)]
pub struct Spawner(Rc<RefCell<Vec<LocalFuture>>>);

impl Spawner {
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.0.borrow_mut().push(Box::pin(task));
    }
}

impl Default for Executor {
    fn default() -> Executor {
        Executor {
            slots: Vec::new(),
            free: Vec::new(),
            woken: Arc::new(Woken {
                now: ReadySet::new(),
                later: ReadySet::new(),
                polled: AtomicUsize::new(NOBODY),
            }),
            queue: VecDeque::new(),
            spawned: Rc::default(),
            panics: 0,
            failure: None,
        }
    }
}

impl Executor {
    pub fn spawner(&self) -> Spawner {
        Spawner(self.spawned.clone())
    }

    /// The number of tasks that have not ended.
    pub fn tasks(&self) -> usize {
        self.slots.len() - self.free.len() + self.spawned.borrow().len()
    }

    /// Whether the core may accept another request. Half of the task slots are kept free, because each request may start a
    /// second task for a read.
    pub fn has_room(&self) -> bool {
        self.tasks() < TASKS_MAX / 2
    }

    /// The number of tasks on this core that have panicked so far.
    pub fn panics(&self) -> u64 {
        self.panics
    }

    /// Returns the panic message of the first background task that has panicked since the last call, if any.
    pub fn take_failure(&mut self) -> Option<String> {
        self.failure.take()
    }

    /// Whether any task is ready to run.
    pub fn has_ready(&self) -> bool {
        !self.queue.is_empty()
            || !self.spawned.borrow().is_empty()
            || self.woken.now.any()
            || self.woken.later.any()
    }

    /// Starts a task and polls it once.
    pub fn start(&mut self, kind: TaskKind, task: LocalFuture) {
        let slot = self.free.pop().unwrap_or_else(|| {
            let slot = self.slots.len();
            assert!(
                slot < TASKS_MAX,
                "tasks are started only where there is room"
            );
            self.slots.push(Slot {
                task: None,
                kind,
                waker: Waker::from(Arc::new(TaskWaker {
                    slot,
                    woken: self.woken.clone(),
                })),
            });
            slot
        });
        self.slots[slot].task = Some(task);
        self.slots[slot].kind = kind;
        self.poll(slot);
    }

    /// Polls the runnable tasks in rounds, so that a task woken by another can run in the same turn. Stops after a few
    /// rounds or when `budget` is used up. Calls `between` after each round. Returns true if it did any work.
    pub fn run(&mut self, budget: &Budget, mut between: impl FnMut()) -> bool {
        self.start_spawned();
        let is_behind = !self.queue.is_empty();
        // Behind what the last turn left, but before what others woke since: it has waited longest.
        self.woken.later.take(&mut self.queue);
        if !is_behind {
            self.woken.now.take(&mut self.queue);
        }
        let mut ran = false;
        for _ in 0..ROUNDS_PER_TURN {
            if self.queue.is_empty() || budget.is_spent() {
                break;
            }
            ran = true;
            while !budget.is_spent()
                && let Some(slot) = self.queue.pop_front()
            {
                self.poll(slot);
            }
            self.start_spawned();
            between();
            if self.queue.is_empty() {
                self.woken.now.take(&mut self.queue);
            }
        }
        ran
    }

    fn start_spawned(&mut self) {
        while let Some(task) = { self.spawned.borrow_mut().pop() } {
            self.start(TaskKind::Background, task);
        }
    }

    fn poll(&mut self, slot: usize) {
        let Slot { task, kind, waker } = &mut self.slots[slot];
        let Some(future) = task else {
            return;
        };
        let mut context = Context::from_waker(waker);
        self.woken.polled.store(slot, Ordering::Relaxed);
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut context)));
        self.woken.polled.store(NOBODY, Ordering::Relaxed);
        match polled {
            Ok(Poll::Pending) => {}
            Ok(Poll::Ready(())) => self.finish(slot),
            Err(panic) => {
                self.panics += 1;
                let is_over = ENDS.get() == PanicScope::Ended;
                if is_over {
                    simulate();
                }
                if is_over || *kind == TaskKind::Background {
                    self.failure.get_or_insert_with(|| message_of(&*panic));
                }
                self.finish(slot);
            }
        }
    }

    fn finish(&mut self, slot: usize) {
        // Dropping a task that panicked may panic again; its parts are lost then, the core is not.
        let task = self.slots[slot].task.take();
        let _ = catch_unwind(AssertUnwindSafe(|| drop(task)));
        self.free.push(slot);
    }
}

/// Returns the message of a panic.
pub fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("a panic without a message").to_owned()
}

/// What ends with a panic of what is critical.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PanicScope {
    Process,
    /// The core: this thread simulates one, and somebody looks at what comes of it.
    Core,
    /// That has happened.
    Ended,
}

thread_local! {
    static ENDS: Cell<PanicScope> = const { Cell::new(PanicScope::Process) };
}

/// Marks this thread as one that simulates cores. From now on, a panic under a [`Critical`] guard ends only the simulated
/// core, not the process.
pub fn simulate() {
    ENDS.set(PanicScope::Core);
}

/// A guard that aborts the process if a panic occurs while it is held. It protects changes to rows or to the log, which
/// must never be left half done.
pub struct Critical;

impl Drop for Critical {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        match ENDS.get() {
            PanicScope::Process => std::process::abort(),
            PanicScope::Core | PanicScope::Ended => ENDS.set(PanicScope::Ended),
        }
    }
}

/// Yields, so that the task continues in the core's next turn.
pub fn next_turn() -> impl Future<Output = ()> {
    let mut waited = false;
    std::future::poll_fn(move |context| {
        if waited {
            return Poll::Ready(());
        }
        waited = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// A notification that several tasks can wait for. Each [`Signal::notify`] wakes all of them.
#[derive(Default, Debug)]
pub struct Signal {
    generation: Cell<u64>,
    waiting: RefCell<Vec<Waker>>,
}

impl Signal {
    pub fn notify(&self) {
        self.generation.set(self.generation.get() + 1);
        for waker in self.waiting.borrow_mut().drain(..) {
            waker.wake();
        }
    }

    /// Whether a task has begun to wait since the last `notify`.
    pub fn is_awaited(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Returns a future that completes at the next `notify`. A notification counts even if it comes before the future is
    /// first polled.
    pub fn wait(&self) -> impl Future<Output = ()> + '_ {
        let since = self.generation.get();
        let mut registered = false;
        std::future::poll_fn(move |context| {
            if self.generation.get() != since {
                return Poll::Ready(());
            }
            // A task has one waker all its life.
            if !std::mem::replace(&mut registered, true) {
                self.waiting.borrow_mut().push(context.waker().clone());
            }
            Poll::Pending
        })
    }
}

/// The deadlines of a core's sleeping tasks. A task is woken when the core's clock passes its deadline.
#[derive(Default)]
pub struct Timers {
    now_ns: Cell<u64>,
    next_id: Cell<u64>,
    waiting: RefCell<BTreeMap<(u64, u64), Waker>>,
}

impl Timers {
    pub fn now_ns(&self) -> u64 {
        self.now_ns.get()
    }

    /// Sets the clock and wakes the tasks whose deadlines have passed.
    pub fn advance(&self, now_ns: u64) {
        self.now_ns.set(now_ns);
        let mut waiting = self.waiting.borrow_mut();
        while let Some(first) = waiting.first_entry()
            && first.key().0 <= now_ns
        {
            first.remove().wake();
        }
    }

    /// The earliest time at which a sleeping task must be woken, in nanoseconds. `None` if no task has a deadline.
    pub fn next_ns(&self) -> Option<u64> {
        self.waiting
            .borrow()
            .first_key_value()
            .map(|(key, _)| key.0)
    }

    /// Returns a future that completes at `at_ns`, or never if that is `None`.
    pub fn until(&self, at_ns: Option<u64>) -> Sleep<'_> {
        Sleep {
            timers: self,
            at_ns,
            entry: None,
        }
    }
}

/// A future that makes a task sleep until a deadline. [`Timers::until`] creates it.
pub struct Sleep<'a> {
    timers: &'a Timers,
    at_ns: Option<u64>,
    entry: Option<(u64, u64)>,
}

impl Future for Sleep<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(at_ns) = self.at_ns else {
            return Poll::Pending;
        };
        if at_ns <= self.timers.now_ns.get() {
            return Poll::Ready(());
        }
        let key = self.entry.unwrap_or_else(|| {
            let id = self.timers.next_id.get();
            self.timers.next_id.set(id + 1);
            (at_ns, id)
        });
        self.entry = Some(key);
        self.timers
            .waiting
            .borrow_mut()
            .insert(key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.entry {
            self.timers.waiting.borrow_mut().remove(&key);
        }
    }
}

/// Waits until one of two futures completes. Returns true if it was `a`, which is polled first.
pub async fn first_of(a: impl Future<Output = ()>, b: impl Future<Output = ()>) -> bool {
    let (mut a, mut b) = (std::pin::pin!(a), std::pin::pin!(b));
    std::future::poll_fn(|context| {
        if a.as_mut().poll(context).is_ready() {
            return Poll::Ready(true);
        }
        b.as_mut().poll(context).map(|()| false)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(executor: &mut Executor, task: impl Future<Output = ()> + 'static) {
        executor.start(TaskKind::Request, Box::pin(task));
    }

    fn turns(executor: &mut Executor, budget: &Budget, n: usize) {
        for _ in 0..n {
            budget.refill(10);
            executor.run(budget, || {});
        }
    }

    #[test]
    fn a_spent_budget_ends_the_turn_for_every_task() {
        let (mut executor, budget) = (Executor::default(), Rc::new(Budget::new(10)));
        let done = Rc::new(Cell::new(0));
        budget.refill(10);
        for _ in 0..3 {
            let (budget, done) = (budget.clone(), done.clone());
            request(&mut executor, async move {
                for _ in 0..4 {
                    budget.spend(10);
                    budget.turn().await;
                }
                done.set(done.get() + 1);
            });
        }
        turns(&mut executor, &budget, 8);
        assert!(done.get() < 3, "one piece a turn");
        turns(&mut executor, &budget, 4);
        assert_eq!(done.get(), 3);
        assert_eq!(executor.tasks(), 0);
        assert!(!executor.has_ready());
    }

    #[test]
    fn a_task_that_yields_runs_in_the_next_turn_however_many_are_woken() {
        let (mut executor, budget) = (Executor::default(), Rc::new(Budget::new(10)));
        // Two that wake each other and spend a turn each time.
        let bells: [Rc<Signal>; 2] = Default::default();
        budget.refill(10);
        for at in 0..2 {
            let (budget, bells) = (budget.clone(), bells.clone());
            request(&mut executor, async move {
                loop {
                    let rung = bells[at].wait();
                    bells[1 - at].notify();
                    rung.await;
                    budget.spend(10);
                }
            });
        }
        let done = Rc::new(Cell::new(false));
        request(&mut executor, {
            let done = done.clone();
            async move {
                next_turn().await;
                next_turn().await;
                done.set(true);
            }
        });
        turns(&mut executor, &budget, 8);
        assert!(done.get());
    }

    #[test]
    fn signals_timers_and_panics() {
        let (mut executor, budget) = (Executor::default(), Budget::new(10));
        let (signal, timers) = (Rc::new(Signal::default()), Rc::new(Timers::default()));
        let log = Rc::new(RefCell::new(Vec::new()));
        for (name, at) in [("timer", Some(5)), ("signal", None)] {
            let (signal, timers, log) = (signal.clone(), timers.clone(), log.clone());
            request(&mut executor, async move {
                let fired = first_of(timers.until(at), signal.wait()).await;
                log.borrow_mut().push((name, fired));
            });
        }
        request(&mut executor, async { panic!("a query's own fault") });
        assert_eq!((executor.panics(), executor.take_failure()), (1, None));
        let number = 7;
        executor
            .spawner()
            .spawn(async move { panic!("fault {number}") });
        turns(&mut executor, &budget, 1);
        assert_eq!(executor.take_failure().as_deref(), Some("fault 7"));
        assert_eq!(timers.next_ns(), Some(5));
        timers.advance(5);
        turns(&mut executor, &budget, 1);
        signal.notify();
        turns(&mut executor, &budget, 1);
        assert_eq!(*log.borrow(), [("timer", true), ("signal", false)]);
        assert_eq!((executor.tasks(), timers.next_ns()), (0, None));
    }
}
