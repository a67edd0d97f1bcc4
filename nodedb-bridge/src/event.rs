//! Committed writes that a core sends to the event plane, for change data capture (E1).
//!
//! A core emits one batch per commit and shard, after the commit is durable. The batches of each
//! table are in log order. When the ring is full it notes where it stopped, and the rest is read back from the log.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use nodedb_types::{ActorId, CollectionId, CommitTs, CoreId, Lsn, ShardId, Surrogate};

use crate::budget::account::SharedCharge;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventOp {
    Insert,
    Update,
    Delete,
}

/// An insert, update or delete of one row. Row ids can be reused before a subscriber reads the event. So the event
/// identifies the row by both its id (`surrogate`) and its insert timestamp (`birth`).
#[derive(Clone, PartialEq, Debug)]
pub struct WriteEvent {
    pub collection: CollectionId,
    pub surrogate: Surrogate,
    /// The commit timestamp at which the row was first inserted. Row ids are reused, so this tells apart rows that had the
    /// same id.
    pub birth: CommitTs,
    pub op: EventOp,
    /// The encoded primary key of the changed row.
    pub key: Arc<[u8]>,
    /// The row before the change, in its storage encoding. `None` for an insert. It may also be `None` for a write that
    /// was already running when a live query began to watch the collection.
    pub before: Option<Arc<[u8]>>,
    /// The stored row after the change.
    pub after: Option<Arc<[u8]>>,
    pub commit_ts: CommitTs,
    pub actor: ActorId,
}

/// The changes of one commit in one shard, or a part of them.
#[derive(Clone, PartialEq, Debug)]
pub struct EventBatch {
    pub shard: ShardId,
    pub lsn: Lsn,
    /// The batch's number, from 0, when a commit is split into several batches. A core always sends 0. The log reader
    /// splits a commit by WAL frame, and the event bus splits it by collection.
    pub part: u32,
    pub commit_ts: CommitTs,
    pub events: Vec<WriteEvent>,
    /// Keeps the large rows in `events` charged to a memory account for as long as the batch exists.
    pub memory: SharedCharge,
}

/// A message from a core to the event plane. It is either a batch of row changes, or a notice that some changes were
/// not sent because the ring was full.
#[derive(Debug)]
pub enum Emitted {
    Batch(EventBatch),
    /// The event ring was full, so the commits from this timestamp on were not sent. They must be read from the log.
    Overflow {
        from: CommitTs,
    },
}

/// A core's low-water mark. The core has sent all its commits below `low` to the event plane.
#[derive(Debug)]
pub struct LowMark {
    pub core: CoreId,
    pub low: AtomicU64,
}
