//! Reply streams, with credit-based backpressure.
//!
//! Opening a stream allocates a small SPSC ring, whose capacity is the credits. The consumer end is
//! `Send` and moves with its task. Atomics in the header say that the reader has gone, or that the
//! producer waits for room. A producer without credit parks its task, never its core.
//!
//! A core never calls a waker, because that may take a lock. It queues the stream, at most once, in
//! the [`Doorbell`] of the worker that opened it. That worker's [`Pump`] wakes the reader.
//!
//! A stream ends with [`Frame::End`] or [`Frame::Failed`]. If the writer is dropped earlier, which
//! only a panic can cause, the reader sees the end without either.
//!
//! A reader that needs the ends of several streams opens them as one [`Gathering`]. It is then
//! woken once, when the last stream ends. It is woken earlier when a stream fails or has used half
//! of its credits. A failure and a dropped writer count as ends, so the reader can wait for the
//! other streams and choose among several failures.

pub mod memory;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use arrow::array::RecordBatch;
use futures::task::AtomicWaker;
use nodedb_types::{CommitTs, Failure, TxnId};

use self::memory::Meter;
use crate::budget::account::Loan;
use crate::flag::{Countdown, Queued, Waiting};
use crate::op::seek::SeekRows;
use crate::plan::{LockWait, Locked, ScanReport, TextStatistics};
use crate::report::CoreReport;
use crate::space::{Retainer, SpaceReport};
use crate::wake::Wake;

/// One message in the stream with which a core replies to a request, such as a batch of rows or an error.
#[derive(Debug)]
pub enum Frame {
    /// A batch of rows. It has at most `FRAME_BYTES_MAX` bytes, unless it is a single row.
    Batch(RecordBatch),
    /// The reply to a `GetRow` request: the requested columns of one row, encoded by `nodedb_types::row`.
    Row(Box<[u8]>),
    /// The rows of a seek.
    Found(SeekRows),
    /// The number of rows that a counting query has matched.
    Count(u64),
    /// The number of rows that a write has changed.
    Written(u64),
    /// The encoded answer to each command of an `Op::Run` or `Op::Look` request, in request order.
    Answers(Vec<Box<[u8]>>),
    /// The statistics that BM25 scores need, for the shards of one core.
    Statistics(TextStatistics),
    /// A participant's final "yes" vote in two-phase commit. If the participant has logged bulk-load chunks under separate
    /// transaction ids, `chunks` lists those ids.
    Vote {
        prepare_ts: CommitTs,
        chunks: Box<[TxnId]>,
        /// How many of the participant's rows have events. See [`crate::clock::Clock::next_commit`].
        event_rows: u64,
    },
    /// The transaction has committed at this timestamp. A core sends this instead of a vote, when a `Prepare` request let
    /// it commit at once.
    Committed(CommitTs),
    /// The result for each row of a lock request.
    Locked(Vec<Locked>),
    /// The reply to `Op::Waits`: which transactions are waiting for row locks on this core, and which ones hold those
    /// locks.
    Waits(Vec<LockWait>),
    /// A report on the core, such as its state after recovery.
    Report(Box<CoreReport>),
    /// The reply to `Op::NewestCommits`, in the order of its collections. 0 stands for no commit.
    NewestCommits(Vec<CommitTs>),
    /// The sizes of what the core stores.
    Space(Box<SpaceReport>),
    /// What has kept a step of `VACUUM` from removing all erased values.
    Retained(Vec<Retainer>),
    /// The progress of an index build on this core: `done` out of `total` rows.
    Progress { done: u64, total: u64 },
    /// The last frame of a successful reply. It carries a set query's execution statistics, if they were requested.
    End(Option<Box<ScanReport>>),
    /// The last frame of a stream that failed.
    Failed(Failure),
}

/// The shared state of a reply stream. The writer, the reader and the doorbell (the reader's notification ring) all use it.
pub struct Header {
    cancelled: AtomicBool,
    writer_gone: AtomicBool,
    /// See [`ReplyWriter::probe`].
    is_probed: AtomicBool,
    writer_waits: Waiting,
    queued: Queued,
    waker: AtomicWaker,
    gathering: Option<Arc<Gathering>>,
    core: Arc<Wake>,
}

impl Header {
    /// Whom news of the stream wakes.
    fn waker(&self) -> &AtomicWaker {
        match &self.gathering {
            Some(gathering) => &gathering.waker,
            None => &self.waker,
        }
    }
}

/// Groups the reply streams of a request that went to several cores. One task reads them and needs all replies. It is
/// woken when all are complete, or when a stream fails or is half full, instead of for every frame.
pub struct Gathering {
    /// Streams that have not ended.
    left: Countdown,
    waker: AtomicWaker,
}

impl Gathering {
    /// Creates a group for exactly `streams` streams.
    pub fn new(streams: usize) -> Arc<Gathering> {
        Arc::new(Gathering {
            left: Countdown::new(streams),
            waker: AtomicWaker::new(),
        })
    }
}

/// Opens a reply stream with room for `credits` frames. `worker` is the control worker that runs the reader, and `core` is
/// the wake-up handle of the writing core. `gathering` optionally puts the stream into a group of streams that one task
/// reads.
pub fn open(
    credits: usize,
    worker: u16,
    core: Arc<Wake>,
    gathering: Option<Arc<Gathering>>,
) -> (ReplyWriter, ReplyReader) {
    let (tx, rx) = rtrb::RingBuffer::new(credits);
    let header = Arc::new(Header {
        cancelled: AtomicBool::new(false),
        writer_gone: AtomicBool::new(false),
        is_probed: AtomicBool::new(false),
        writer_waits: Waiting::default(),
        queued: Queued::default(),
        waker: AtomicWaker::new(),
        gathering,
        core,
    });
    (
        ReplyWriter {
            ring: tx,
            header: header.clone(),
            worker,
            ended: false,
            left: false,
            meter: None,
            offered: None,
        },
        ReplyReader {
            ring: rx,
            header,
            _meter: None,
        },
    )
}

/// The core's end of a reply stream.
pub struct ReplyWriter {
    ring: rtrb::Producer<(Frame, Option<Loan>)>,
    header: Arc<Header>,
    worker: u16,
    /// The last frame has been sent.
    ended: bool,
    /// See [`ReplyWriter::leave`].
    left: bool,
    meter: Option<Arc<Meter>>,
    /// The memory of the batch that waits for credit.
    offered: Option<Loan>,
}

/// Whether the reader must be notified of a frame that was just sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sent {
    /// The core must wake the reader for the frame that it has just sent. It uses the [`Doorbell`] of the reader's control
    /// worker ([`ReplyWriter::worker`]).
    News,
    /// The frame is in the reply stream, but the core need not wake the reader for it. A later frame will wake the reader.
    Quietly,
}

impl ReplyWriter {
    /// Counts the memory of a new reply stream and its unread batches in `meter`, until both ends are dropped.
    ///
    /// Panics if the stream is part of a [`Gathering`]. Such a stream's reader is not woken for each batch, so a writer
    /// that waits for memory could wait forever.
    pub fn meter(&mut self, reader: &mut ReplyReader, meter: Meter) {
        assert!(self.header.gathering.is_none(), "it could wait for ever");
        self.meter = Some(Arc::new(meter));
        reader._meter = self.meter.clone();
    }

    /// Sends a frame, or returns it to the caller if the stream has no credit. In that case the reader wakes the core when
    /// it takes a frame, and the caller then retries.
    // The frame is handed back, and boxing it would cost every send an allocation.
    #[allow(clippy::result_large_err)]
    pub fn try_send(&mut self, frame: Frame) -> Result<Sent, Frame> {
        let is_over = matches!(frame, Frame::End(_) | Frame::Failed(_));
        let is_failure = matches!(frame, Frame::Failed(_));
        if self.offered.is_none() {
            self.offered = self.meter.as_ref().and_then(|meter| meter.count(&frame));
        }
        if !self.has_credit() {
            return Err(frame);
        }
        let pushed = self.ring.push((frame, self.offered.take()));
        assert!(pushed.is_ok(), "the ring had a slot and has one producer");
        let was_ended = self.ended;
        self.ended |= is_over;
        let Some(gathering) = &self.header.gathering else {
            return Ok(Sent::News);
        };
        // Each adds its frames before it takes itself off, so the last has seen all of them.
        let is_last = is_over && !was_ended && gathering.left.one_done();
        let is_short = self.ring.slots() <= self.ring.buffer().capacity() / 2;
        if is_last || is_failure || is_short {
            Ok(Sent::News)
        } else {
            Ok(Sent::Quietly)
        }
    }

    /// Whether the reply's final frame, `End` or `Failed`, has been sent. If so, the reader need not be woken when this
    /// writer is dropped.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Closes the core's end of the reply stream. If neither `End` nor `Failed` was sent, the caller must then wake the
    /// reader, so that it stops waiting.
    pub fn leave(&mut self) {
        if std::mem::replace(&mut self.left, true) {
            return;
        }
        if !self.ended
            && let Some(gathering) = &self.header.gathering
        {
            gathering.left.one_done();
        }
        self.header.writer_gone.store(true, Ordering::Release);
    }

    /// Whether the stream has room for another frame. If it has none, the reader will wake the core when it takes the next
    /// frame.
    pub fn has_credit(&self) -> bool {
        self.has_room() || {
            self.header.writer_waits.announce();
            // The reader may have made room before it could see that somebody waits.
            self.has_room()
        }
    }

    fn has_room(&self) -> bool {
        match &self.meter {
            Some(meter) if self.offered.is_some() && meter.is_throttled() => !self.has_backlog(),
            _ => !self.ring.is_full(),
        }
    }

    /// Whether the stream holds frames that the reader has not taken yet. Always false for a stream in a `Gathering`, whose
    /// reader is not notified of each frame.
    pub fn has_backlog(&self) -> bool {
        self.header.gathering.is_none() && self.ring.slots() < self.ring.buffer().capacity()
    }

    /// Checks whether the stream's reader is idle: it has waited for a frame since the previous call. After a true result,
    /// wake the reader, so that it can register as waiting again before the next call. Always true for a stream in a
    /// [`Gathering`].
    pub fn probe(&self) -> bool {
        self.header.gathering.is_some() || !self.header.is_probed.swap(true, Ordering::Relaxed)
    }

    /// Whether the reader of this reply stream was dropped. The core may then stop working on the request.
    pub fn is_cancelled(&self) -> bool {
        self.header.cancelled.load(Ordering::Relaxed)
    }

    /// The control worker that is notified when this stream has new frames.
    pub fn worker(&self) -> u16 {
        self.worker
    }

    pub fn header(&self) -> &Arc<Header> {
        &self.header
    }
}

impl Drop for ReplyWriter {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The reader's end of a reply stream. It is `Send`, so it can move with its task.
pub struct ReplyReader {
    ring: rtrb::Consumer<(Frame, Option<Loan>)>,
    header: Arc<Header>,
    _meter: Option<Arc<Meter>>,
}

impl ReplyReader {
    /// Waits for the next frame of the core's reply. Returns `None` once the core has closed the stream and no frames
    /// remain.
    pub async fn next(&mut self) -> Option<Frame> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        if let Some(frame) = self.take() {
            return Poll::Ready(Some(frame));
        }
        self.header.waker().register(cx.waker());
        // Looked at in this order: what a gone writer left behind must still be read.
        let gone = self.header.writer_gone.load(Ordering::Acquire);
        match self.take() {
            Some(frame) => Poll::Ready(Some(frame)),
            None if gone => Poll::Ready(None),
            None => {
                self.header.is_probed.store(false, Ordering::Relaxed);
                Poll::Pending
            }
        }
    }

    /// Returns the next frame if one has arrived, without waiting.
    pub fn take(&mut self) -> Option<Frame> {
        let (frame, _) = self.ring.pop().ok()?;
        if self.header.writer_waits.take() {
            self.header.core.notify();
        }
        Some(frame)
    }
}

impl Drop for ReplyReader {
    fn drop(&mut self) {
        // After the last frame the writer has gone as a rule, and a sleeping core is not woken to
        // hear that its answer was read.
        if !self.header.writer_gone.load(Ordering::Acquire) {
            self.header.cancelled.store(true, Ordering::SeqCst);
            self.header.core.notify();
        }
    }
}

/// Notifies one control worker that reply streams have new frames. It is the core's end of a notification ring.
pub struct Doorbell {
    ring: rtrb::Producer<Arc<Header>>,
    wake: Arc<Wake>,
    rung: bool,
}

impl Doorbell {
    /// Notes that a reply stream has new frames, so that the next `ring` wakes its reader. Does nothing if a notification
    /// for this stream is already pending.
    pub fn queue(&mut self, stream: &Arc<Header>) {
        if stream.queued.add() {
            let pushed = self.ring.push(stream.clone());
            // Each open stream stands here at most once and their number is limited (B1).
            assert!(pushed.is_ok(), "the doorbell ring holds every open stream");
            self.rung = true;
        }
    }

    /// Wakes the control worker if `queue` has announced new reply frames since the last call. Returns whether it woke the
    /// worker. This lets many replies share one wake-up.
    pub fn ring(&mut self) -> bool {
        let has_news = std::mem::take(&mut self.rung);
        if has_news {
            self.wake.notify();
        }
        has_news
    }
}

/// Wakes a worker's tasks when their reply streams have new frames. It reads the cores' notification rings.
pub struct Pump {
    rings: Vec<rtrb::Consumer<Arc<Header>>>,
    wake: Arc<Wake>,
}

impl Pump {
    /// Wakes every reader whose stream has new frames, and returns how many it woke.
    pub fn run(&mut self) -> usize {
        let mut woken = 0;
        for ring in &mut self.rings {
            while let Ok(stream) = ring.pop() {
                stream.queued.remove();
                stream.waker().wake();
                woken += 1;
            }
        }
        woken
    }

    /// The handle that wakes this pump's control worker. Cores signal it when reply streams have new frames.
    pub fn wake(&self) -> &Arc<Wake> {
        &self.wake
    }
}

/// Creates the rings through which `cores` cores notify one worker of replies. Returns the worker's end, and one doorbell
/// for each core.
pub(crate) fn doorbells(
    cores: usize,
    streams_max: usize,
    wake: Arc<Wake>,
) -> (Pump, Vec<Doorbell>) {
    let (mut rings, mut bells) = (Vec::new(), Vec::new());
    for _ in 0..cores {
        let (tx, rx) = rtrb::RingBuffer::new(streams_max);
        rings.push(rx);
        bells.push(Doorbell {
            ring: tx,
            wake: wake.clone(),
            rung: false,
        });
    }
    (Pump { rings, wake }, bells)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::Waker;

    use futures::task::{ArcWake, waker};

    use super::*;

    const CREDITS: usize = 8;

    /// Counts how often the reading task is woken.
    #[derive(Default)]
    struct Task(AtomicUsize);

    impl ArcWake for Task {
        fn wake_by_ref(task: &Arc<Task>) {
            task.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Streams of one worker to as many cores, with what rings them.
    struct Streams {
        writers: Vec<ReplyWriter>,
        readers: Vec<ReplyReader>,
        bells: Vec<Doorbell>,
        pump: Pump,
        task: Arc<Task>,
        waker: Waker,
    }

    fn gathered(streams: usize) -> Streams {
        let gathering = Gathering::new(streams);
        let (writers, readers) = (0..streams)
            .map(|_| open(CREDITS, 0, Wake::new().unwrap(), Some(gathering.clone())))
            .unzip();
        let (pump, bells) = doorbells(streams, CREDITS, Wake::new().unwrap());
        let task = Arc::new(Task::default());
        Streams {
            writers,
            readers,
            bells,
            pump,
            waker: waker(task.clone()),
            task,
        }
    }

    impl Streams {
        fn send(&mut self, at: usize, frame: Frame) {
            let sent = self.writers[at].try_send(frame);
            if sent.unwrap_or_else(|_| panic!("there is credit")) == Sent::News {
                self.bells[at].queue(self.writers[at].header());
            }
        }

        /// Frames that are there; the task waits for more.
        fn read(&mut self) -> usize {
            let mut cx = Context::from_waker(&self.waker);
            let readers = self.readers.iter_mut();
            readers
                .map(|reader| {
                    std::iter::from_fn(|| match reader.poll_next(&mut cx) {
                        Poll::Ready(frame) => frame,
                        Poll::Pending => None,
                    })
                    .count()
                })
                .sum()
        }

        fn wakes(&mut self) -> usize {
            self.pump.run();
            self.task.0.swap(0, Ordering::SeqCst)
        }
    }

    #[test]
    fn the_last_of_a_gathering_wakes_its_reader() {
        let mut streams = gathered(3);
        assert_eq!(streams.read(), 0);
        for at in [1, 0] {
            streams.send(at, Frame::Count(1));
            streams.send(at, Frame::End(None));
            assert!(streams.writers[at].has_ended());
            assert_eq!(streams.wakes(), 0);
        }
        streams.send(2, Frame::Count(1));
        assert_eq!(streams.wakes(), 0);
        streams.send(2, Frame::End(None));
        assert_eq!(streams.wakes(), 1);
        assert_eq!(streams.read(), 6);
    }

    #[test]
    fn a_failure_and_many_frames_are_told_at_once() {
        let mut streams = gathered(2);
        streams.read();
        for _ in 1..CREDITS / 2 {
            streams.send(0, Frame::Count(1));
        }
        assert_eq!(streams.wakes(), 0);
        streams.send(0, Frame::Count(1));
        assert_eq!(streams.wakes(), 1);
        assert_eq!(streams.read(), CREDITS / 2);
        streams.send(1, Frame::Failed(Failure::internal("")));
        assert_eq!(streams.wakes(), 1);
        // A reader that also waits for the other stream is woken when that ends.
        streams.read();
        streams.send(0, Frame::End(None));
        assert_eq!(streams.wakes(), 1);
    }

    #[test]
    fn who_leaves_without_a_word_is_not_waited_for() {
        let mut streams = gathered(3);
        streams.read();
        streams.writers[2].leave();
        streams.writers[2].leave();
        streams.send(0, Frame::End(None));
        assert_eq!(streams.wakes(), 0);
        streams.send(1, Frame::End(None));
        assert_eq!(streams.wakes(), 1);
    }

    #[test]
    fn a_stream_by_itself_tells_of_each_frame() {
        let (mut writer, mut reader) = open(CREDITS, 0, Wake::new().unwrap(), None);
        let news = |sent: Result<Sent, Frame>| sent.is_ok_and(|sent| sent == Sent::News);
        assert!(news(writer.try_send(Frame::Count(1))));
        assert!(!writer.has_ended());
        assert!(news(writer.try_send(Frame::End(None))));
        assert!(writer.has_ended());
        assert!(matches!(reader.take(), Some(Frame::Count(1))));
    }
}
