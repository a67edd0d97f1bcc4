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
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};

use futures::channel::{mpsc, oneshot};
use nodedb_types::{
    ActorId, Collection, CollectionId, CommitTs, DataType, Failure, Lsn, Result, ShardId, SqlState,
};

use crate::budget::account::SharedCharge;
use crate::event::EventBatch;
use crate::expression::RowTest;
use crate::leaf_set::{LeafChanges, LeafSet};
use crate::offload::Delegate;

/// A position in the total order of events: (commit timestamp, shard, LSN, part). A large commit is read from the log
/// in several batches, and `part` numbers them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct EventPosition {
    pub commit_ts: CommitTs,
    pub shard: ShardId,
    pub lsn: Lsn,
    pub part: u32,
}

impl EventPosition {
    /// Returns the position at which to start reading, to get all events with a commit timestamp of `commit_ts` or later.
    pub fn at(commit_ts: CommitTs) -> EventPosition {
        EventPosition {
            commit_ts,
            ..EventPosition::default()
        }
    }
}

/// A request to read committed changes back from the logs.
#[derive(Clone, PartialEq, Debug)]
pub struct LogQuery {
    /// In ascending order.
    pub collections: Arc<[CollectionId]>,
    /// The position of the first event to read. `None` starts at the oldest event that the WAL retains.
    pub from: Option<EventPosition>,
    /// The commit timestamp at which the change stream begins. Earlier commits are not returned, even if the WAL still has
    /// them.
    pub since: CommitTs,
    /// The exclusive upper bound on the commit timestamps to read. All commits below it are known to be in the logs.
    pub before: CommitTs,
    /// The timestamp of the table's next schema change, if the read must stop there. The read stops at `until` or `before`,
    /// whichever is earlier, and excludes that timestamp.
    pub until: CommitTs,
    /// The change stream's retention, in bytes. Only this much of the newest WAL may be read, even if older records still
    /// exist.
    pub retention_bytes: u64,
    /// The approximate maximum size of the rows in one page, in bytes. A page holds the rows of at least one log record.
    pub bytes_max: usize,
}

/// One page of the result of a [`LogQuery`], in the order of [`EventPosition`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LogPage {
    pub batches: Vec<EventBatch>,
    /// The position at which the next page starts. `None` if everything that the query asks for has been read.
    pub next: Option<EventPosition>,
    /// The timestamp of the oldest commit that the log retains, capped at [`LogQuery::before`].
    pub oldest: CommitTs,
    /// Whether the caller must repeat the same query, because the log is still being searched and nothing was read yet.
    pub again: bool,
    /// The number of log bytes that were read to produce this page. It is used to limit the read rate.
    pub bytes_read: u64,
}

/// Reads committed changes from all WALs, including those left by an earlier run with more cores. Calls block, so they
/// run on a dedicated thread. An empty page does not mean the end: continue if it has a next position.
pub trait EventLog {
    /// Reads one page of some collections' committed changes from the WAL. Fails with 55000 if the WAL no longer goes back to
    /// `query.from`. That error names the oldest available position. Fails with XX001 or 58030 if the WAL is unreadable.
    fn page(&mut self, query: &LogQuery) -> Result<LogPage>;
}

/// A function that opens the event log on the thread that will use it. It is called before the first read, and again after
/// a failure.
pub type OpenEventLog = Box<dyn Fn() -> Result<Box<dyn EventLog>> + Send>;

/// One event of a change stream, in the form that clients receive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamEvent {
    pub commit_ts: CommitTs,
    /// The event's number among its table's events in this commit, starting at 1. Events that are hidden from the reader
    /// are counted too, so the number does not depend on row policies. It is 0 for a row that comes from a snapshot of the
    /// table.
    pub ordinal: u32,
    /// The kind of change: `insert`, `update` or `delete` for a row, and `truncate` or `reset` for a [`TableEvent`].
    pub op: &'static str,
    /// The row's key columns as a JSON object. For a table without a primary key, it is the hidden row id as a number.
    /// `None` for a [`TableEvent`], and where that id does not identify a row: in a partitioned or a cold table.
    pub key: Option<String>,
    /// The whole row before the change, as canonical JSON. `None` for an insert.
    pub before: Option<String>,
    /// The whole row after the change. `None` for a delete.
    pub after: Option<String>,
    pub actor: ActorId,
    /// Keeps large rows in `before` and `after` charged to a memory account for as long as the event exists.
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

/// A change stream event that affects the whole table, such as a truncation. Within a commit, it comes before the
/// events of single rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableEvent {
    /// The table was truncated, and is now empty.
    Truncate,
    /// The table has changed without an event for each row, for example in a table rewrite. The change stream's reader must
    /// read the whole table again.
    Reset,
}

impl TableEvent {
    pub const ALL: [TableEvent; 2] = [TableEvent::Truncate, TableEvent::Reset];

    /// The event's name in the `op` column of a change stream: `truncate` or `reset`.
    pub fn name(self) -> &'static str {
        match self {
            TableEvent::Truncate => "truncate",
            TableEvent::Reset => "reset",
        }
    }
}

/// Describes a change stream's table for the period between two schema changes. It also defines which columns and rows
/// the stream's reader may see.
#[derive(Clone, Debug)]
pub struct TableVersion {
    /// The first commit of this table version. The version ends where the next one begins.
    pub since: CommitTs,
    /// The table-wide event, such as a truncation, that began this version of the table. `None` at the beginning of the
    /// stream, and after a change that has left the rows as they were.
    pub event: Option<TableEvent>,
    /// The definition of the table during this version.
    pub collection: Arc<Collection>,
    /// How the leaves of a partitioned table differ from those of the previous version.
    pub leaf_changes: Arc<LeafChanges>,
    /// The columns that the change stream's reader sees in its events, as positions among the columns of `collection`.
    pub columns: Arc<[usize]>,
    /// The names of the document fields that the change stream's reader may not see. They are removed from the rows in its
    /// events.
    pub hidden_fields: Arc<[String]>,
    /// The predicate for the rows that the reader may see. `None` allows all rows. A row that becomes visible is shown as
    /// an insert, and one that becomes invisible as a delete.
    pub seen: Option<Arc<dyn RowTest>>,
}

/// A request to read a change stream.
#[derive(Clone, Debug)]
pub struct StreamRequest {
    /// The history of the stream's table across schema changes, oldest version first. It is never empty. Events from before
    /// the first version are not read.
    pub versions: Vec<TableVersion>,
    /// The collections that held the rows of the first version.
    pub leaves: LeafSet,
    /// The change stream's retention: how many bytes of WAL are kept for its readers.
    pub retention_bytes: u64,
    /// The first commit to read, inclusive. `None` starts at the oldest commit that is retained.
    pub since: Option<CommitTs>,
    /// Whether to keep waiting for new commits, like `tail -f`. If false, only the commits from before the request are
    /// read.
    pub follow: bool,
    /// Evaluates the filters that decide which rows the stream's reader may see, on a separate thread pool. It also holds
    /// the reader's memory account, so that the read counts against the reader's fair share.
    pub delegate: Delegate,
}

/// The interface through which the control plane reads change streams from the event plane.
pub trait StreamReader: Send + Sync {
    /// Starts reading a stream. Errors during the read arrive with the rows. Fails with 53300 if too many streams are being
    /// read, and with 57P01 if the event plane has stopped.
    fn open(&self, request: StreamRequest) -> Result<StreamRows>;

    /// Asks the event plane for change events on behalf of a consumer, such as a webhook. The reply arrives on the returned
    /// channel, and dropping the channel cancels the request. Fails with 53300 if there are too many readers, and with
    /// 57P01 if the event plane has stopped.
    fn feed(&self, request: FeedRequest) -> Result<oneshot::Receiver<Result<FeedPage>>>;
}

/// A request from a consumer, such as a webhook, to the event plane. It either reads a page of change events or waits
/// for new ones.
#[derive(Clone, Debug)]
pub enum FeedRequest {
    /// Reads a page of some collections' events, from `from` up to but excluding `until`.
    ///
    /// `until` must be greater than `from`, and must not exceed the commit clock's next timestamp. Fails with 55000 if the
    /// events are no longer in the log.
    Page {
        /// In ascending order.
        collections: Arc<[CollectionId]>,
        from: EventPosition,
        until: CommitTs,
    },
    /// Waits until one of the collections may have events at or after `from`. The reply is an empty page. Its `next` field
    /// gives the earliest position that can hold such an event.
    Wait {
        collections: Vec<CollectionId>,
        from: CommitTs,
    },
}

/// A page of change events for a consumer, such as a webhook. The rows are still in their storage encoding. The page
/// may include events of collections that the consumer did not ask for.
#[derive(Debug)]
pub struct FeedPage {
    pub batches: Vec<Arc<EventBatch>>,
    /// The position at which the next page starts.
    pub next: EventPosition,
}

/// The channel on which the event plane answers a [`FeedRequest`].
pub type FeedAnswer = oneshot::Sender<Result<FeedPage>>;

/// The receiving end of a change stream. It yields events in commit order, in batches of bounded size. The event plane
/// prepares only one batch ahead. Dropping this ends the read.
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

/// The sending end of the channel that carries a change stream's events from the event plane to one reader. The
/// receiving end is [`StreamRows`].
pub struct StreamSender {
    pieces: mpsc::Sender<StreamItem>,
    end: Option<oneshot::Receiver<CommitTs>>,
}

/// Tells the event plane that a client has stopped reading a change stream. This future completes when the client's
/// [`StreamRows`] is dropped.
pub struct ReaderGone(oneshot::Receiver<()>);

/// Creates the channel for one read of a change stream. Returns the event plane's sending end, a future that completes
/// when the reader is dropped, and the reader's receiving end.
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
    /// Makes this read of a change stream stop before the commit timestamp `end`. Only the first call has an effect.
    pub fn end_before(&mut self, end: CommitTs) {
        if let Some(sender) = self.end_sender.take() {
            self.end = end;
            // The plane may have finished the read already.
            let _ = sender.send(end);
        }
    }

    /// Waits for the next batch of the change stream's events. Returns `None` when the read is complete. A read that
    /// follows new commits keeps waiting instead. Nothing comes after an error. The error is 57P01 if the event plane
    /// stopped during the read.
    pub async fn next(&mut self) -> Option<Result<Vec<StreamEvent>>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The polling form of [`StreamRows::next`].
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
    /// Waits until the change stream's reader sets an end with [`StreamRows::end_before`]. Returns the commit timestamp
    /// before which sending must stop. After that, further calls never complete.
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

    /// Sends a batch of events or an error, and waits if the channel is full. Returns false if the reader was dropped.
    pub async fn send(&mut self, piece: Result<Vec<StreamEvent>>) -> bool {
        self.put(StreamItem::Events(piece)).await
    }

    /// Tells the change stream's reader that all events have been sent. If the sender is dropped without this call, the
    /// reader gets error 57P01 (shutdown).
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

/// Work that the event plane asks the control plane to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// One run of the built-in background job with this name.
    Job(&'static str),
}

/// A receiver for the outcome of work that was submitted to the control plane. The channel is cancelled if the work panics
/// or its worker ends.
pub type Completion = oneshot::Receiver<Result<()>>;

/// The interface through which the event plane runs work on the control plane. It is the only way for the event plane to
/// cause writes.
pub trait Submit: Send + Sync {
    /// Queues the work and returns at once. After `stop` is set, the work ends at its next transaction boundary.
    ///
    /// Errors: 53300 when the queue is full, 57P01 when control has stopped.
    fn submit(&self, work: Work, stop: Arc<AtomicBool>) -> Result<Completion>;
}

/// Makes backups of this node.
pub trait Backups: Send + Sync {
    /// Makes a backup to `target`, a directory or a URL. The call blocks, so it runs on a dedicated thread. It ends early
    /// with 57014 once `cancelled` is set. A failure leaves the earlier backups at the target intact.
    ///
    /// Fails with 22023 if the path is relative or lies in the data directory. Fails with 55000 if the target holds
    /// anything but an earlier backup of this node's history. Fails with 55006 while another backup to it is running.
    fn make(&self, target: &str, cancelled: Arc<AtomicBool>) -> Result<BackupReport>;

    /// Returns the figures for the metrics. It does not block.
    fn status(&self) -> BackupStatus;

    /// Returns the gaps that this start has found in the retained log. Each is the names of its files, and the Unix time in
    /// milliseconds at which it was found.
    fn log_gaps(&self) -> Vec<(String, u64)>;
}

/// How far the backups and the archive of this node have come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BackupStatus {
    /// A backup or the archive has every commit from before this Unix time, in milliseconds. It is 0 without any backup.
    pub stored_ms: u64,
    /// Whether a backup is being written, which `stored_ms` may not count yet.
    pub is_writing: bool,
    /// The archive has every commit that is older than this. It is 0 without an archive.
    pub archive_lag_ms: u64,
    pub archive: ArchiveCounts,
    /// How often a backup or the archive could not continue its log, and left a period that cannot be restored.
    pub gaps: u64,
}

/// What the archive has done since the start. The times are Unix times in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ArchiveCounts {
    /// The rounds that have stored something.
    pub stored: u64,
    pub last_stored_ms: Option<u64>,
    /// The steps that have failed.
    pub failed: u64,
    pub last_failed_ms: Option<u64>,
}

/// The summary of a finished backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupReport {
    /// The last commit in the backup.
    pub until: CommitTs,
    /// The wall time of that commit, in milliseconds since 1970.
    pub until_ms: u64,
    /// The wall time of the earliest point that the backup can be restored to.
    pub since_ms: u64,
    /// The bytes that this backup has copied.
    pub copied_bytes: u64,
    /// The total size of the backup directory in bytes, including what it keeps from earlier backups.
    pub bytes: u64,
}
