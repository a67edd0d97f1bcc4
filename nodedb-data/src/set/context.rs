//! The context of a query task: its statement, its core, and the sink for its rows.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use arrow::array::{ArrayRef, RecordBatch};
use nodedb_bridge::expression::BatchExpression;
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::{CommitTs, CoreId, Failure, Result, SqlState};

use crate::offload::{Host, Requester, SlowExpressions, Task};
use crate::pace::{Budget, Turn};

/// The stream through which a query on a core sends its result frames to the control plane.
pub trait Sink {
    /// Sends the reply frame in `frame`, leaving `None` there, if the reader has granted flow-control credit. Without
    /// credit it returns `Pending`, and the task is woken when credit may be available.
    fn poll_send(&mut self, frame: &mut Option<Frame>, cx: &mut TaskContext<'_>) -> Poll<()>;

    /// Whether the control plane has stopped reading the reply, which cancels the query.
    fn is_cancelled(&self) -> bool;

    /// Whether the query has sent result frames that the control plane has not read yet.
    fn has_backlog(&self) -> bool {
        false
    }

    /// Whether the receiver of the query's results is idle: it has waited for a reply frame since the last call.
    fn probe(&self) -> bool {
        true
    }
}

/// The context of one query on a core: its statement, the core's services, and the sink for its reply.
pub struct Context {
    statement: Arc<Statement>,
    host: Rc<dyn Host>,
    sink: RefCell<Box<dyn Sink>>,
    cpu_ns: Cell<u64>,
    /// The thread's CPU time when the present piece of metered work began.
    piece_began_ns: Cell<Option<u64>>,
    /// Examined rows that the statement's counter does not have yet. All cores share that counter, so it is updated rarely.
    examined: Cell<u64>,
    slow: SlowExpressions,
}

impl Drop for Context {
    fn drop(&mut self) {
        self.publish_examined();
    }
}

impl Requester for Context {
    fn is_cancelled(&self) -> bool {
        self.sink.borrow().is_cancelled()
    }

    fn has_backlog(&self) -> bool {
        self.sink.borrow().has_backlog()
    }

    fn probe(&self) -> bool {
        self.sink.borrow().probe()
    }
}

impl Context {
    pub fn new(statement: Arc<Statement>, host: Rc<dyn Host>, sink: Box<dyn Sink>) -> Context {
        Context {
            statement,
            host,
            sink: RefCell::new(sink),
            cpu_ns: Cell::new(0),
            piece_began_ns: Cell::new(None),
            examined: Cell::new(0),
            slow: SlowExpressions::default(),
        }
    }

    pub fn statement(&self) -> &Arc<Statement> {
        &self.statement
    }

    pub fn snapshot(&self) -> CommitTs {
        self.statement.snapshot
    }

    pub fn core(&self) -> CoreId {
        self.host.core()
    }

    pub fn budget(&self) -> &Budget {
        self.host.budget()
    }

    /// The CPU time that the query has used inside [`Context::metered`], in nanoseconds.
    pub fn cpu_ns(&self) -> u64 {
        self.cpu_ns.get()
    }

    /// The CPU time in nanoseconds measured by [`Context::metered`], including the poll that is running. Returns `None` if
    /// the work is not metered.
    pub(super) fn metered_ns(&self) -> Option<u64> {
        let began = self.piece_began_ns.get()?;
        Some(self.cpu_ns.get() + self.host.cpu_ns().saturating_sub(began))
    }

    /// Records that the query has examined `rows` more rows or index entries.
    pub fn examine(&self, rows: u64) {
        self.examined.set(self.examined.get() + rows);
    }

    fn publish_examined(&self) {
        self.statement.account.examine(self.examined.take());
    }

    /// Fails with 57014 if nobody reads the reply any more, or if the statement has timed out.
    pub fn check(&self) -> Result<()> {
        if self.sink.borrow().is_cancelled() {
            return Err(Failure::new(
                SqlState::QueryCanceled,
                "canceling statement due to user request",
            ));
        }
        match self.statement.deadline_ns {
            Some(deadline) if self.host.monotonic_ns() > deadline => Err(Failure::new(
                SqlState::QueryCanceled,
                "canceling statement due to statement timeout",
            )),
            _ => Ok(()),
        }
    }

    /// Deducts `units` of estimated CPU work from the current turn's budget. If that uses it up, waits for the next turn,
    /// and then fails if the query was cancelled or has timed out.
    pub async fn spend(&self, units: u32) -> Result<()> {
        if self.budget().spend(units) {
            return Ok(());
        }
        self.publish_examined();
        self.budget().turn().await;
        self.check()
    }

    /// Evaluates an expression for each row of the batch. If that takes too long for a turn, the evaluation moves to
    /// another thread.
    pub async fn evaluate(
        &self,
        expression: &Arc<dyn BatchExpression>,
        batch: &RecordBatch,
    ) -> Result<ArrayRef> {
        self.task()
            .evaluate_next(expression, batch, &self.slow)
            .await
    }

    pub(super) fn task(&self) -> Task<'_> {
        Task {
            host: &*self.host,
            statement: &self.statement,
            requester: self,
        }
    }

    /// Calls `step` repeatedly until it returns `Ready`, over as many turns as that takes. Fails if the query is cancelled
    /// or times out in between. A step that fails for [slow work](Budget::leave_slow_work) is repeated after that work.
    pub async fn drive<T>(&self, mut step: impl FnMut(&Turn<'_>) -> Poll<Result<T>>) -> Result<T> {
        let mut first = true;
        loop {
            let done = self
                .budget()
                .drive(|turn| {
                    if !std::mem::take(&mut first) {
                        self.check()?;
                    }
                    let before = turn.budget.examined();
                    let polled = step(turn);
                    self.examine(turn.budget.examined() - before);
                    if turn.budget.is_spent() {
                        self.publish_examined();
                    }
                    polled
                })
                .await;
            let Some(work) = done
                .is_err()
                .then(|| self.budget().take_slow_work())
                .flatten()
            else {
                return done;
            };
            Box::pin(self.task().offload(|| {
                work();
                Ok(())
            }))
            .await??;
        }
    }

    /// Sends a reply frame. It first waits until the reader has granted flow-control credit.
    pub async fn send(&self, frame: Frame) -> Result<()> {
        self.publish_examined();
        let mut frame = Some(frame);
        poll_fn(|cx| {
            self.check()?;
            self.sink.borrow_mut().poll_send(&mut frame, cx).map(Ok)
        })
        .await
    }

    /// Runs `work`. If `measure` is true, adds the CPU time that it uses to the query's total, which `cpu_ns` returns.
    pub async fn metered<T>(
        &self,
        measure: bool,
        mut work: Pin<Box<dyn Future<Output = T> + '_>>,
    ) -> T {
        poll_fn(|cx| {
            if !measure {
                return work.as_mut().poll(cx);
            }
            let began = self.host.cpu_ns();
            self.piece_began_ns.set(Some(began));
            let polled = work.as_mut().poll(cx);
            let spent = self.host.cpu_ns().saturating_sub(began);
            self.cpu_ns.set(self.cpu_ns.get() + spent);
            polled
        })
        .await
    }
}
