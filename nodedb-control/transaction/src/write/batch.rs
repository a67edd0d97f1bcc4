//! Batches the key operations of a worker's clients into one request per core.
//!
//! A request and a commit cost several times as much as a short operation, so clients share them:
//!
//! 1. The first client opens a batch and starts its task, which runs after the tasks that are ready.
//! 2. These add their operations, if they use the same tables in the same way. While another such batch is on the
//!    cores, the task waits for up to [`GATHER_NS`]. So batches grow with the load, and a single client never waits.
//! 3. The task closes the batch and sends it. Reads share one snapshot. Writes are one commit on each core.
//! 4. If a request fails without an effect, each client sends its operations again separately. So one client's error
//!    fails no other, and its lock wait delays others by at most [`WAIT_NS`] (P5).

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use futures::channel::oneshot;
use nodedb_bridge::key_operation::{PlacedOperation, Run};
use nodedb_bridge::request::Op;
use nodedb_bridge::runtime::until;
use nodedb_types::{ActorId, Failure, Result, SqlState};
use tokio::sync::Notify;

use crate::node::batches::{Batch, Batches, OperationTables};
use crate::transaction::StatementContext;
use crate::transaction::locks::table;

pub use crate::node::batches::Outcome;

/// How long a batch waits for another one, nanoseconds. That one may have operations that take long (P5).
const GATHER_NS: u64 = 1_000_000;
/// How long a batch waits for locks, nanoseconds.
const WAIT_NS: u64 = 20_000_000;

/// Decides which key operations, such as Redis commands, can be sent to a core in one batch: all of these fields must
/// be equal.
#[derive(Clone, Copy)]
pub struct Kind<'a> {
    pub on: &'a OperationTables,
    pub catalog_version: u64,
    pub actor: ActorId,
    pub writes: bool,
}

/// Keeps a batch among those that are sent.
struct Sent<'a>(&'a Batches, Rc<Batch>);

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        let Batches { open, sent } = self.0;
        sent.borrow_mut().retain(|sent| !Rc::ptr_eq(sent, &self.1));
        for batch in open.borrow().iter() {
            batch.may_go.notify_one();
        }
    }
}

impl Batches {
    /// Adds a client's key operations, such as Redis commands, to a batch shared with other clients, and returns a future
    /// of their results. They are not atomic as a group. `bytes` is the size of their requests. `context` is called only if
    /// a new batch is needed. The caller must have checked that the client has the privileges and is not in a transaction.
    pub fn add(
        &self,
        kind: Kind<'_>,
        operations: impl Iterator<Item = PlacedOperation>,
        bytes: usize,
        context: impl FnOnce() -> StatementContext,
    ) -> impl Future<Output = Vec<Outcome>> {
        let mut open = self.open.borrow_mut();
        let found = open.iter().rposition(|batch| batch.takes(kind));
        let at = found.unwrap_or_else(|| {
            open.push(Batch::open(kind, context()));
            open.len() - 1
        });
        let content = &mut *open[at].content.borrow_mut();
        let before = content.operations.len();
        content.operations.extend(operations);
        content.bytes += bytes;
        let (sender, outcomes) = oneshot::channel();
        let count = content.operations.len() - before;
        content.clients.push((count, sender));
        if content.is_full() {
            open[at].may_go.notify_one();
        }
        let lost = move |_| vec![Some(Err(Failure::internal("the task of a batch failed"))); count];
        async move { outcomes.await.unwrap_or_else(lost) }
    }
}

impl Batch {
    fn open(kind: Kind<'_>, mut context: StatementContext) -> Rc<Batch> {
        let runtime = context.worker.runtime.clone();
        context.catalog_version = kind.catalog_version;
        context.deadline.cancel = Arc::default();
        let batch = Rc::new(Batch {
            catalog_version: kind.catalog_version,
            on: kind.on.clone(),
            actor: kind.actor,
            writes: kind.writes,
            content: RefCell::default(),
            may_go: Notify::new(),
        });
        runtime.spawn(Box::pin(batch.clone().run(context)));
        batch
    }

    fn is_like(&self, on: &OperationTables, writes: bool) -> bool {
        self.writes == writes && self.on.collections == on.collections
    }

    fn takes(&self, kind: Kind<'_>) -> bool {
        self.is_like(kind.on, kind.writes)
            && self.catalog_version == kind.catalog_version
            // A commit has one actor.
            && (!self.writes || self.actor == kind.actor)
            && !self.content.borrow().is_full()
    }

    /// `context`: the context of the first client, with a cancel flag of its own.
    async fn run(self: Rc<Batch>, context: StatementContext) {
        let Batches { open, sent } = &context.worker.batches;
        let is_behind_another = || {
            let sent = sent.borrow();
            sent.iter().any(|sent| sent.is_like(&self.on, self.writes))
        };
        let runtime = &*context.worker.runtime;
        let gathered = async {
            while is_behind_another() && !self.content.borrow().is_full() {
                self.may_go.notified().await;
            }
        };
        if is_behind_another() {
            until(runtime, Some(runtime.now_ns() + GATHER_NS), gathered).await;
        }
        open.borrow_mut().retain(|batch| !Rc::ptr_eq(batch, &self));
        sent.borrow_mut().push(self.clone());
        let on_cores = Sent(&context.worker.batches, self.clone());
        let content = self.content.take();
        let count = content.operations.len();
        let outcomes = self.send(context.clone(), content.operations).await;
        // The next batch goes before the clients of this one write their replies.
        drop(on_cores);
        let mut outcomes = outcomes.unwrap_or_else(|_| vec![None; count]).into_iter();
        for (count, client) in content.clients {
            // The client may have gone.
            let _ = client.send(outcomes.by_ref().take(count).collect());
        }
    }

    /// Fails only before anything is sent.
    async fn send(
        &self,
        mut context: StatementContext,
        operations: Vec<PlacedOperation>,
    ) -> Result<Vec<Outcome>> {
        context.deadline.deadline_ns = Some(context.worker.runtime.now_ns() + WAIT_NS);
        let (context, dispatcher) = (&context, &context.worker.dispatcher);
        let mut shared = Vec::new();
        let (statement, _guard) = if self.writes {
            for collection in &*self.on.collections {
                shared.extend(table::enter_planned(context, *collection).await?);
            }
            (context.write_statement(), None)
        } else {
            let (statement, guard) = context.snapshot();
            (statement, Some(guard))
        };
        let (parts, positions) = dispatcher.scatter_with_positions(operations);
        let mut readers = Vec::new();
        for (core, part) in parts {
            let count = part.len();
            readers.push((
                count,
                dispatcher.send(core, &statement, self.op(part)).await,
            ));
        }
        let mut outcomes = Vec::new();
        for (count, reader) in readers {
            outcomes.push(match dispatcher.answers(reader).await {
                Ok(answers) => answers.into_iter().map(|answer| Some(Ok(answer))).collect(),
                Err(failure) if self.writes && may_have_written(&failure) => {
                    vec![Some(Err(failure)); count]
                }
                Err(_) => vec![None; count],
            });
        }
        Ok(positions.gather(outcomes))
    }

    fn op(&self, operations: Vec<PlacedOperation>) -> Op {
        let run = Run {
            collections: self.on.collections.clone(),
            operations,
            is_lazy: self.on.is_lazy,
            is_batch: true,
        };
        if self.writes {
            Op::Run(run)
        } else {
            Op::Look(run)
        }
    }
}

/// Whether a request that has failed like this may be in the log.
fn may_have_written(failure: &Failure) -> bool {
    matches!(failure.code(), SqlState::IoError | SqlState::Internal)
}
