//! Ports: traits for services that one plane needs and another provides.
//!
//! * [`EventLog`]: the event plane reads committed changes back from the logs, which the data plane
//!   writes. The logs are the store of all change streams; nothing else keeps events for long.
//! * [`StreamReader`]: control reads change streams and the feeds of consumers, which the event plane serves.
//! * [`Submit`]: the event plane has background work run by control.
//! * [`Backups`]: control makes backups of the files that the data plane writes.
//!
//! The server plugs them together (P1).

use std::future::poll_fn;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};

use futures::channel::{mpsc, oneshot};
use nodedb_types::{
    ActorId, Collection, CollectionId, CommitTs, DataType, Failure, Lsn, Result, ShardId, SqlState,
};

use crate::account::SharedCharge;
use crate::event::EventBatch;
use crate::expression::RowTest;
use crate::offload::Delegate;

/// A place in the order of all events: (commit timestamp, shard, LSN), and within that the part,
/// for a commit whose rows in one shard are read back in pieces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct EventPosition {
    pub commit_ts: CommitTs,
    pub shard: ShardId,
    pub lsn: Lsn,
    pub part: u32,
}

impl EventPosition {
    /// Before every event of commits at or after `commit_ts`.
    pub fn at(commit_ts: CommitTs) -> EventPosition {
        EventPosition {
            commit_ts,
            ..EventPosition::default()
        }
    }
}

/// What is to be read back.
#[derive(Clone, PartialEq, Debug)]
pub struct LogQuery {
    pub collection: CollectionId,
    /// The first event wanted. `None`: the oldest that is kept.
    pub from: Option<EventPosition>,
    /// Nothing before this belongs to the stream, whatever is kept.
    pub since: CommitTs,
    /// Only commits below this, all of which are final: their cores have published that their
    /// logs hold them.
    pub before: CommitTs,
    /// The read ends before this commit, if that is earlier: the table was changed there.
    pub until: CommitTs,
    /// The newest bytes of log that are kept; what lies before them is gone for this reader.
    pub retention_bytes: u64,
    /// About how many bytes of rows one page may hold; it holds at least one record's.
    pub bytes_max: usize,
}

/// A piece of what was asked for, in the order of [`EventPosition`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LogPage {
    pub batches: Vec<EventBatch>,
    /// Where to go on. `None`: everything that the query asks for has been read.
    pub next: Option<EventPosition>,
    /// The oldest commit that is kept, at most [`LogQuery::before`].
    pub oldest: CommitTs,
    /// The log is still being looked through and nothing was read yet: ask the same again.
    pub again: bool,
    /// Bytes of log that were read for this page, for limiting the rate.
    pub bytes_read: u64,
}

/// Reads committed changes back from the logs of all cores, old and present.
///
/// Calls block for the time of the reading, so a thread of its own makes them. A page without
/// batches that names where to go on is progress too.
pub trait EventLog {
    /// Errors: 55000 when `query.from` lies before what is kept, with the oldest position;
    /// XX001, 58030 from the log.
    fn page(&mut self, query: &LogQuery) -> Result<LogPage>;
}

/// Opens the log where it will be used. It is called when something is read for the first time,
/// and again after a failure.
pub type OpenEventLog = Box<dyn Fn() -> Result<Box<dyn EventLog>> + Send>;

/// One change as a stream shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamEvent {
    pub commit_ts: CommitTs,
    /// Its number among the events of its table in this commit, from 1. Events that the reader does not see are counted, so
    /// it does not depend on policies. 0 for a row of a snapshot.
    pub ordinal: u32,
    /// `insert`, `update`, `delete`, or the name of a [`TableEvent`].
    pub op: &'static str,
    /// The key columns as a JSON object; for a row without a key, the hidden id as a number.
    /// `None` for a [`TableEvent`].
    pub key: Option<String>,
    /// The whole row before, as canonical JSON; `None` for an insert.
    pub before: Option<String>,
    /// The whole row after; `None` for a delete.
    pub after: Option<String>,
    pub actor: ActorId,
    /// The memory of large rows.
    pub memory: SharedCharge,
}

/// The columns of `SELECT * FROM STREAM`, in order.
pub const STREAM_COLUMNS: [(&str, DataType); 7] = [
    ("commit_ts", DataType::Int8),
    ("op", DataType::Text(None)),
    ("key", DataType::Jsonb),
    ("before", DataType::Jsonb),
    ("after", DataType::Jsonb),
    ("table_name", DataType::Text(None)),
    ("role_name", DataType::Text(None)),
];

/// An event about the whole table. It comes before the row events of its commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableEvent {
    /// The table is empty.
    Truncate,
    /// Rows have changed without row events, so a reader must read the table again.
    Reset,
}

impl TableEvent {
    pub const ALL: [TableEvent; 2] = [TableEvent::Truncate, TableEvent::Reset];

    /// The value of the column `op`.
    pub fn name(self) -> &'static str {
        match self {
            TableEvent::Truncate => "truncate",
            TableEvent::Reset => "reset",
        }
    }
}

/// A stream's table between two schema changes, as one reader may see it.
#[derive(Clone, Debug)]
pub struct TableVersion {
    /// Its first commit. It ends where the next version begins.
    pub since: CommitTs,
    /// The event of that commit; `None` at the beginning of the stream.
    pub event: Option<TableEvent>,
    /// The collection that held the rows, with the columns that it had.
    pub collection: Arc<Collection>,
    /// Positions of the columns that events show.
    pub columns: Arc<[usize]>,
    /// Fields that are removed from documents.
    pub hidden_fields: Arc<[String]>,
    /// Rows that the reader sees; `None`: all. A row that becomes visible is shown as an insert,
    /// one that becomes invisible as a delete.
    pub seen: Option<Arc<dyn RowTest>>,
}

/// How a stream is read.
#[derive(Clone, Debug)]
pub struct StreamRequest {
    /// Oldest first; at least one. The read does not go back before the first.
    pub versions: Vec<TableVersion>,
    /// Bytes of log that the stream keeps.
    pub retention_bytes: u64,
    /// From this commit on, itself included. `None`: from the oldest that is kept.
    pub since: Option<CommitTs>,
    /// Go on with what is committed later; otherwise the rows end with what was committed when
    /// the read began.
    pub follow: bool,
    /// Evaluates the tests of the versions. The read counts for the claimant of its account.
    pub delegate: Delegate,
}

/// The event plane as control sees it.
pub trait StreamReader: Send + Sync {
    /// Begins a read; its errors come with the rows. 53300 when too many streams are being read,
    /// 57P01 when the plane has stopped.
    fn open(&self, request: StreamRequest) -> Result<StreamRows>;

    /// Queues a request of a consumer, with the same errors. Dropping the receiver cancels it.
    fn feed(&self, request: FeedRequest) -> Result<oneshot::Receiver<Result<FeedPage>>>;
}

/// What a consumer asks of the event plane.
#[derive(Clone, Debug)]
pub enum FeedRequest {
    /// The next events of a collection below `until`, which lies above `from` and is at most the next timestamp. Fails
    /// with 55000 if they are no longer in the log.
    Page {
        collection: CollectionId,
        from: EventPosition,
        until: CommitTs,
    },
    /// Waits until these collections may have events from this commit on. The answer has no batches, and there are no
    /// events before its `next`.
    Wait {
        collections: Vec<CollectionId>,
        from: CommitTs,
    },
}

/// Events as they are stored. A batch may also have events of other collections.
#[derive(Debug)]
pub struct FeedPage {
    pub batches: Vec<Arc<EventBatch>>,
    /// Where to go on.
    pub next: EventPosition,
}

/// The event plane's end of a [`FeedRequest`].
pub type FeedAnswer = oneshot::Sender<Result<FeedPage>>;

/// Rows of a stream in commit order, in pieces of bounded size. The plane waits for the reader
/// with one piece made ahead; dropping this ends the read.
pub struct StreamRows {
    pieces: mpsc::Receiver<StreamItem>,
    /// The end or a failure was seen.
    over: bool,
    /// Events of this commit and later ones are discarded.
    end: CommitTs,
    end_sender: Option<oneshot::Sender<CommitTs>>,
    /// Dropped with the rows, which tells the plane at once.
    _open: oneshot::Sender<()>,
}

enum StreamItem {
    Events(Result<Vec<StreamEvent>>),
    End,
}

/// The plane's end of [`StreamRows`].
pub struct StreamSender {
    pieces: mpsc::Sender<StreamItem>,
    end: Option<oneshot::Receiver<CommitTs>>,
}

/// Ready once the rows have been dropped.
pub struct ReaderGone(oneshot::Receiver<()>);

/// Connects the two ends of a read.
pub fn stream_rows() -> (StreamSender, ReaderGone, StreamRows) {
    let (tx, rx) = mpsc::channel(0);
    let (open, gone) = oneshot::channel();
    let (end_sender, end) = oneshot::channel();
    let sender = StreamSender {
        pieces: tx,
        end: Some(end),
    };
    let rows = StreamRows {
        pieces: rx,
        over: false,
        end: CommitTs(u64::MAX),
        end_sender: Some(end_sender),
        _open: open,
    };
    (sender, ReaderGone(gone), rows)
}

impl StreamRows {
    /// Ends the read before this commit. Only the first call has an effect.
    pub fn end_before(&mut self, end: CommitTs) {
        if let Some(sender) = self.end_sender.take() {
            self.end = end;
            // The plane may have finished the read already.
            let _ = sender.send(end);
        }
    }

    /// The next piece; `None` at the end of a read that does not follow. A failure is the last;
    /// 57P01 when the plane stopped before the end.
    pub async fn next(&mut self) -> Option<Result<Vec<StreamEvent>>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// As [`StreamRows::next`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Vec<StreamEvent>>>> {
        if self.over {
            return Poll::Ready(None);
        }
        let piece = std::task::ready!(futures::Stream::poll_next(Pin::new(&mut self.pieces), cx));
        Poll::Ready(match piece {
            Some(StreamItem::Events(Ok(mut events))) => {
                events.retain(|event| event.commit_ts < self.end);
                Some(Ok(events))
            }
            Some(StreamItem::Events(Err(failure))) => {
                self.over = true;
                Some(Err(failure))
            }
            Some(StreamItem::End) => {
                self.over = true;
                None
            }
            None => {
                self.over = true;
                let message = "the server is shutting down";
                Some(Err(Failure::new(SqlState::AdminShutdown, message)))
            }
        })
    }
}

impl StreamSender {
    /// Waits until the reader calls [`StreamRows::end_before`]. Completes at most once.
    pub async fn end_requested(&mut self) -> CommitTs {
        if let Some(end) = &mut self.end {
            let end = end.await;
            self.end = None;
            if let Ok(end) = end {
                return end;
            }
        }
        std::future::pending().await
    }

    /// Hands over a piece when there is room. False: the reader has gone.
    pub async fn send(&mut self, piece: Result<Vec<StreamEvent>>) -> bool {
        self.put(StreamItem::Events(piece)).await
    }

    /// Says that the read is over. Without it the reader sees a shutdown.
    pub async fn end(mut self) {
        self.put(StreamItem::End).await;
    }

    async fn put(&mut self, piece: StreamItem) -> bool {
        let ready = poll_fn(|cx| self.pieces.poll_ready(cx)).await;
        ready.is_ok() && self.pieces.start_send(piece).is_ok()
    }
}

impl Future for ReaderGone {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.0).poll(cx).map(|_| ())
    }
}

/// What the event plane asks control to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// One run of the built-in background job with this name.
    Job(&'static str),
}

/// The outcome of submitted work. It is cancelled if the work panics or its worker ends.
pub type Completion = oneshot::Receiver<Result<()>>;

/// The control plane as the event plane sees it: the only way in which that plane causes writes.
pub trait Submit: Send + Sync {
    /// Queues the work and returns at once. After `stop` is set, the work ends at its next transaction boundary.
    ///
    /// Errors: 53300 when the queue is full, 57P01 when control has stopped.
    fn submit(&self, work: Work, stop: Arc<AtomicBool>) -> Result<Completion>;
}

/// Makes backups of this node. Calls block for the time of the copying, so a thread of its own makes
/// them.
pub trait Backups: Send + Sync {
    /// Prepares a backup to a directory. From here on, until the backup is dropped, the files that it
    /// needs stay. It ends early, with 57014, once `cancelled` is set.
    ///
    /// Errors: 22023 for a path that is relative or lies in the data directory; 55000 for a directory
    /// that holds something else than an earlier backup of this node; 55006 when another backup is
    /// being made.
    fn begin(&self, target: &Path, cancelled: Arc<AtomicBool>) -> Result<Box<dyn Backup>>;
}

/// A backup that is being made. Dropped before its end, it leaves the directory with the backup
/// before it; the next one removes what this one has copied.
pub trait Backup: Send {
    /// Whether it begins with the checkpoints of all shards. Then every core makes new ones next.
    fn needs_checkpoint(&self) -> bool;

    /// Takes the checkpoints that there are now.
    fn take_checkpoint(&mut self) -> Result<()>;

    /// Copies everything up to a commit that every core has logged, and completes the backup.
    fn copy(&mut self, until: CommitTs) -> Result<BackupReport>;
}

/// What a backup has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupReport {
    /// The last commit in it.
    pub until: CommitTs,
    /// The first moment that it can be restored to.
    pub since: CommitTs,
    /// Bytes that were copied by this one.
    pub copied_bytes: u64,
    /// Bytes of the whole directory.
    pub bytes: u64,
}
