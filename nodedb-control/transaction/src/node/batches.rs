//! The batches of key operations that a worker is collecting or has sent. `write::batch` fills and runs them.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use futures::channel::oneshot;
use nodedb_bridge::key_operation::PlacedOperation;
use nodedb_types::{ActorId, CollectionId, Result};
use tokio::sync::Notify;

/// The tables used by a batch of key operations, such as Redis commands.
#[derive(Clone, Debug)]
pub struct OperationTables {
    pub collections: Arc<[CollectionId]>,
    /// Whether the batch of key operations (such as Redis commands) is acknowledged before its writes are durable. It has
    /// no effect on a batch that involves several cores.
    pub is_lazy: bool,
}

/// The encoded reply or the error for one key operation (such as a Redis command) in a batch. `None` means that the
/// operation was not applied, and the caller must run it again outside the batch.
pub type Outcome = Option<Result<Box<[u8]>>>;

/// A batch takes no more clients from so many operations on, or from so many bytes of their requests.
const OPERATIONS_MAX: usize = 512;

const BYTES_MAX: usize = 128 << 10;

/// The key operations, such as Redis commands, that one worker groups into batches for the cores. It holds the batches
/// that are still being filled and those already sent.
#[derive(Default)]
pub struct Batches {
    pub(crate) open: RefCell<Vec<Rc<Batch>>>,
    /// The batches that have been sent to the cores and have not finished.
    pub sent: RefCell<Vec<Rc<Batch>>>,
}

pub struct Batch {
    pub catalog_version: u64,
    pub on: OperationTables,
    pub actor: ActorId,
    pub writes: bool,
    pub content: RefCell<Content>,
    /// Wakes the batch's task, which then checks whether the batch can be sent. This happens when the batch is full, or
    /// when another batch has finished.
    pub(crate) may_go: Notify,
}

#[derive(Default)]
pub struct Content {
    pub operations: Vec<PlacedOperation>,
    pub bytes: usize,
    /// For each client, the number of its operations and the channel for their outcomes. The order matches `operations`.
    pub(crate) clients: Vec<(usize, oneshot::Sender<Vec<Outcome>>)>,
}

impl Content {
    pub(crate) fn is_full(&self) -> bool {
        self.operations.len() >= OPERATIONS_MAX || self.bytes >= BYTES_MAX
    }
}
