//! The Raft log on disk: entries, the vote, and the position that the WALs hold.
//!
//! It is append-only. A truncation and a vote are records too, so they are durable in the order of the calls. Each
//! start begins a new segment. Memory holds where each entry is, and the newest entries themselves.

mod segment;
mod synced;
mod tail;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use nodedb_encryption::Key;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use tokio::sync::oneshot;

use crate::types::{Entry, LogId, Position, Types, Vote, invalid, lock};
pub use segment::Marks;
use segment::{Record, SEGMENT_BYTES};
pub use synced::NAME as SYNCED_FILE;
pub use tail::LogTail;
use writer::{Done, Job, Progress, Write, Writer};

/// Bytes of durable entries that stay in memory. Each counts with its struct.
const CACHE_BYTES_MAX: usize = 8 << 20;
/// A limited read ends with the entry that reaches so many bytes.
const READ_BYTES: u64 = 1 << 20;

/// Where an entry's record is.
#[derive(Clone, Copy)]
struct Place {
    segment: u32,
    offset: u32,
    bytes: u32,
}

#[derive(Default)]
struct State {
    marks: Marks,
    /// The highest cluster version that a record needs.
    version: u16,
    /// The index of the first of `places`.
    first: u64,
    places: VecDeque<Place>,
    last: Option<LogId>,
    /// The first entry of each leader that has entries in `places`. The first one may be purged.
    firsts: Vec<LogId>,
    /// The entries of the last places.
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    oldest_segment: u32,
    /// The newest segment, and the bytes of it that count.
    segment: u32,
    bytes: u32,
    /// This start has created that segment.
    is_open: bool,
}

struct Inner {
    dir: PathBuf,
    key: Option<Key>,
    state: Mutex<State>,
    progress: Arc<Progress>,
    /// Bounded by openraft, which has few writes in flight. `None` after [`RaftLog::close`].
    writer: Mutex<Option<(mpsc::Sender<Job>, JoinHandle<()>)>>,
}

/// The Raft log on disk. Clones share the log.
#[derive(Clone)]
pub struct RaftLog(Arc<Inner>);

impl State {
    fn end(&self) -> u64 {
        self.first + self.places.len() as u64
    }

    fn cached_from(&self) -> u64 {
        self.end() - self.cache.len() as u64
    }

    fn place(&self, index: u64) -> Place {
        self.places[(index - self.first) as usize]
    }

    fn cost(&self, index: u64) -> usize {
        self.place(index).bytes as usize + size_of::<Entry>()
    }

    fn push(&mut self, log_id: LogId, place: Place) {
        if log_id.index != self.end() {
            // A snapshot has replaced the entries before it.
            self.drop_from(0);
            self.first = log_id.index;
        }
        if (self.firsts.last()).is_none_or(|first| first.leader_id != log_id.leader_id) {
            self.firsts.push(log_id);
        }
        self.places.push_back(place);
        self.last = Some(log_id);
    }

    fn drop_from(&mut self, index: u64) {
        while self.end() > index.max(self.first) {
            if self.cache.pop_back().is_some() {
                self.cache_bytes -= self.cost(self.end() - 1);
            }
            self.places.pop_back();
        }
        let end = if self.places.is_empty() { 0 } else { index };
        self.firsts.retain(|first| first.index < end);
    }

    fn truncate_after(&mut self, last: Option<LogId>) {
        let end = last.map_or(0, |id| id.index + 1);
        if end < self.end() {
            self.drop_from(end);
            self.last = last;
        }
    }

    fn evict_oldest(&mut self) {
        self.cache_bytes -= self.cost(self.cached_from());
        self.cache.pop_front();
    }

    fn set_marks(&mut self, marks: Marks) {
        let purged = marks.purged.map(|id| id.index);
        self.marks = marks;
        while !self.places.is_empty() && Some(self.first) <= purged {
            if self.cached_from() == self.first {
                self.evict_oldest();
            }
            self.places.pop_front();
            self.first += 1;
        }
        let begun = self.firsts.partition_point(|id| id.index <= self.first);
        self.firsts.drain(..begun.saturating_sub(1));
    }

    fn id_at(&self, index: u64) -> Option<LogId> {
        if !(self.first..self.end()).contains(&index) {
            return self.marks.purged.filter(|id| id.index == index);
        }
        let begun = self.firsts.partition_point(|id| id.index <= index);
        assert!(begun > 0, "each entry has a leader");
        Some(LogId::new(self.firsts[begun - 1].leader_id, index))
    }

    /// Fails if the file `synced` names a later end of the log in `dir`.
    fn check_end(&self, dir: &Path, synced: &Path) -> io::Result<()> {
        match synced::read(synced) {
            Some((segment, bytes)) if (self.segment, self.bytes) < (segment, bytes) => {
                let file = segment::path(dir, segment);
                let what = format!("records before byte {bytes} are damaged or missing");
                Err(invalid(format!("{}: {what}", file.display())))
            }
            _ => Ok(()),
        }
    }

    fn last_log_id(&self) -> Option<LogId> {
        if self.places.is_empty() {
            self.marks.purged
        } else {
            self.last
        }
    }

    /// Encodes a record at the end of the log, in a new segment if one is due.
    fn put(&mut self, record: &Record, log: &Inner, writes: &mut Vec<Write>) -> Place {
        if !self.is_open || self.bytes >= SEGMENT_BYTES {
            let start = Record::Start {
                previous_bytes: self.bytes,
                marks: self.marks.clone(),
            };
            (self.segment, self.bytes, self.is_open) = (self.segment + 1, 0, true);
            self.put(&start, log, writes);
        }
        self.version = self.version.max(record.version());
        let (segment, offset) = (self.segment, self.bytes);
        let is_start = matches!(record, Record::Start { .. });
        assert_eq!(offset == 0, is_start, "a segment has one start record");
        let same = writes.pop_if(|write| write.segment == segment);
        let (at, bytes) = same.map_or((offset, Vec::new()), |write| (write.offset, write.bytes));
        assert_eq!(
            at as usize + bytes.len(),
            offset as usize,
            "records are adjacent"
        );
        let synced = Some(log.progress.synced()).filter(|(of, _)| *of == segment);
        assert!(
            synced <= Some((segment, offset)),
            "a record names only earlier bytes as synced"
        );
        let synced = synced.map_or(0, |(_, bytes)| bytes);
        let bytes = segment::put(record, synced, log.key.as_ref(), bytes);
        self.bytes = at + bytes.len() as u32;
        writes.push(Write {
            segment,
            offset: at,
            bytes,
        });
        Place {
            segment,
            offset,
            bytes: self.bytes - offset,
        }
    }

    /// Reads all segments.
    fn load(dir: &Path, key: Option<&Key>) -> io::Result<State> {
        let mut state = State::default();
        let segments = segment::list(dir)?;
        state.oldest_segment = segments.first().map_or(1, |first| *first);
        for &segment in &segments {
            let file = segment::path(dir, segment);
            let is_first = segment == state.oldest_segment;
            let before = (state.segment + 1 == segment).then_some(state.bytes);
            let bytes = segment::read(&file, key, |record, offset, bytes| {
                let place = Place {
                    segment,
                    offset,
                    bytes,
                };
                state.version = state.version.max(record.version());
                match record {
                    Record::Start { previous_bytes, .. }
                        if !is_first && before != Some(previous_bytes) =>
                    {
                        let file = file.display();
                        return Err(invalid(format!("records are missing before {file}")));
                    }
                    Record::Start { marks, .. } | Record::Marks(marks) => state.set_marks(marks),
                    Record::Entry(entry) => state.push(entry.log_id, place),
                    Record::Truncate(last) => state.truncate_after(last),
                }
                Ok(())
            })?;
            if bytes == 0 && Some(&segment) == segments.last() {
                // A crash came before its first record. It is created again.
                break;
            }
            (state.segment, state.bytes) = (segment, bytes);
            // After a crash of the process alone, what was read may not be on the disk yet.
            File::open(file)?.sync_data()?;
        }
        state.check_end(dir, &dir.join(synced::NAME))?;
        let expected = state.marks.purged.map_or(0, |id| id.index + 1);
        if state.marks.purged.is_some() && !state.places.is_empty() && state.first != expected {
            let oldest = segment::path(dir, state.oldest_segment);
            return Err(invalid(format!(
                "entry {expected} of the Raft log is missing; the oldest file is {}",
                oldest.display()
            )));
        }
        Ok(state)
    }
}

impl RaftLog {
    /// Opens the log in a folder, which may be empty. Fails with `InvalidData` if it is damaged, and with `Unsupported` if
    /// it has another format version. `outside` is a second file that names the log's durable end. `key` is the data key of
    /// an encrypted directory.
    pub fn open(dir: &Path, outside: &Path, key: Option<&Key>) -> io::Result<RaftLog> {
        let state = State::load(dir, key)?;
        state.check_end(dir, outside)?;
        let progress = Arc::new(Progress::default());
        let end = u64::from(state.segment) << 32 | u64::from(state.bytes);
        progress.synced.store(end, Ordering::Release);
        let writer = Writer {
            dir: dir.to_owned(),
            progress: progress.clone(),
            file: None,
            synced: vec![
                synced::open(&dir.join(synced::NAME))?,
                synced::open(outside)?,
            ],
        };
        let (sender, jobs) = mpsc::channel();
        let thread = std::thread::Builder::new().name("ndb-raft-log".to_owned());
        let thread = thread.spawn(move || writer.run(&jobs))?;
        Ok(RaftLog(Arc::new(Inner {
            dir: dir.to_owned(),
            key: key.cloned(),
            state: Mutex::new(state),
            progress,
            writer: Mutex::new(Some((sender, thread))),
        })))
    }

    /// Closes the log and waits for the writes in flight. Later writes fail.
    pub fn close(&self) {
        self.0.progress.is_closed.store(true, Ordering::Relaxed);
        let writer = lock(&self.0.writer).take();
        if let Some((sender, thread)) = writer {
            drop(sender);
            // A panic was reported where it happened.
            let _ = thread.join();
        }
    }

    /// The data key of the node's directory, if that is encrypted.
    pub fn key(&self) -> Option<&Key> {
        self.0.key.as_ref()
    }

    pub fn marks(&self) -> Marks {
        lock(&self.0.state).marks.clone()
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        lock(&self.0.state).last_log_id()
    }

    /// The id of the entry with this index, if the log has that entry or has purged it last.
    pub fn id_at(&self, index: u64) -> Option<LogId> {
        lock(&self.0.state).id_at(index)
    }

    /// The place up to which the log is durable. It rises with every vote and entry, and never falls.
    pub fn durable_end(&self) -> u64 {
        self.0.progress.synced.load(Ordering::Acquire)
    }

    /// The highest cluster version that a record of the log needs, whether or not that record is committed.
    pub fn version(&self) -> u16 {
        lock(&self.0.state).version
    }

    pub fn is_disk_full(&self) -> bool {
        self.0.progress.is_disk_full.load(Ordering::Relaxed)
    }

    /// Returns how long the writes to the Raft log have taken, each with its sync.
    pub fn syncs(&self) -> nodedb_bridge::latency::Latencies {
        self.0.progress.syncs.load()
    }

    /// Returns how long the current write to the Raft log has been running.
    pub fn busy_for(&self) -> Duration {
        lock(&self.0.progress.busy_since).map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits until all earlier writes are durable.
    pub async fn flushed(&self) -> io::Result<()> {
        let (done, durable) = durable();
        self.submit(Vec::new(), Vec::new(), done);
        durable.wait().await
    }

    /// The caller holds the state's lock, so that jobs are in the order of their offsets. A job without writes needs none.
    fn submit(&self, writes: Vec<Write>, remove: Vec<u32>, done: Done) {
        let job = Job {
            writes,
            remove,
            done,
        };
        let unsent = match &*lock(&self.0.writer) {
            Some((sender, _)) => sender.send(job).err().map(|error| error.0),
            None => Some(job),
        };
        if let Some(job) = unsent {
            (job.done)(Err(io::Error::other("the Raft log is closed")));
        }
    }

    /// Changes the Raft log's metadata ([`Marks`]), and removes the segment files that no entry needs. The returned handle
    /// completes when the change is durable.
    pub fn change_marks(&self, change: impl FnOnce(&mut Marks)) -> Durable {
        let state = &mut *lock(&self.0.state);
        let mut marks = state.marks.clone();
        change(&mut marks);
        state.set_marks(marks.clone());
        let mut writes = Vec::new();
        state.put(&Record::Marks(marks), &self.0, &mut writes);
        let needed = state.places.front().map_or(state.segment, |p| p.segment);
        let remove = (state.oldest_segment..needed).collect();
        state.oldest_segment = state.oldest_segment.max(needed);
        let (done, durable) = durable();
        self.submit(writes, remove, done);
        durable
    }

    /// Makes the next record begin a new segment, and returns that segment's number.
    pub fn switch_segment(&self) -> u32 {
        let state = &mut *lock(&self.0.state);
        state.is_open = false;
        state.segment + 1
    }

    /// The number of the oldest segment that is neither removed nor about to be.
    pub fn oldest_segment(&self) -> u32 {
        lock(&self.0.state).oldest_segment
    }

    /// Records in the Raft log's metadata that the cores' WALs hold all entries up to `position`.
    pub fn save(&self, position: Position) -> Durable {
        self.change_marks(|marks| {
            if position.log_id >= marks.saved.log_id {
                marks.saved = position;
            }
        })
    }

    /// Appends entries to the Raft log. They can be read at once, and `done` is called when they are durable or the write
    /// has failed.
    pub fn add(&self, entries: impl IntoIterator<Item = Entry>, done: Done) {
        let state = &mut *lock(&self.0.state);
        let mut writes = Vec::new();
        for entry in entries {
            let place = state.put(&Record::Entry(entry.clone()), &self.0, &mut writes);
            let previous = state.places.back().map(|last| (last.segment, last.offset));
            assert!(
                previous < Some((place.segment, place.offset)),
                "entries are stored in order"
            );
            state.push(entry.log_id, place);
            state.cache_bytes += state.cost(entry.log_id.index);
            state.cache.push_back(entry);
        }
        assert!(
            state.cache.len() <= state.places.len(),
            "a cached entry is in the log"
        );
        assert_eq!(
            state.cache.is_empty(),
            state.cache_bytes == 0,
            "the cache counts its bytes"
        );
        let synced = self.0.progress.synced();
        while state.cache_bytes > CACHE_BYTES_MAX {
            let place = state.place(state.cached_from());
            if (place.segment, place.offset) >= synced {
                break;
            }
            state.evict_oldest();
        }
        self.submit(writes, Vec::new(), done);
    }

    /// Returns the index up to which entries must be removed to shrink the Raft log to `bytes` bytes. Returns 0 if the log
    /// is small enough.
    pub fn excess(&self, bytes: u64) -> u64 {
        let state = lock(&self.0.state);
        let segments = u32::try_from(bytes / u64::from(SEGMENT_BYTES)).unwrap_or(u32::MAX);
        let oldest = state.segment.saturating_sub(segments);
        match state.places.partition_point(|place| place.segment < oldest) {
            0 => 0,
            count => state.first + count as u64 - 1,
        }
    }

    /// Rounds `index` down to the last entry of a segment, so that purging up to it frees whole segment files. Returns
    /// `None` if no segment would be freed.
    pub fn segment_end(&self, index: u64) -> Option<u64> {
        let state = lock(&self.0.state);
        let next = (index + 1).checked_sub(state.first)?;
        let kept = state.places.get(next as usize);
        let kept = kept.map_or(state.segment, |place| place.segment);
        let count = state.places.partition_point(|place| place.segment < kept);
        assert!(count as u64 <= next, "the index is rounded down");
        (count > 0).then(|| state.first + count as u64 - 1)
    }

    /// Reads the existing entries in a range. It stops after the entry with which the total size reaches `bytes_max`.
    pub async fn read(&self, range: Range<u64>, bytes_max: u64) -> io::Result<Vec<Entry>> {
        let (mut on_disk, mut cached) = (Vec::new(), Vec::new());
        {
            let state = lock(&self.0.state);
            let mut bytes = 0;
            for index in range.start.max(state.first)..range.end.min(state.end()) {
                let place = state.place(index);
                match index.checked_sub(state.cached_from()) {
                    Some(at) => {
                        let entry = &state.cache[at as usize];
                        assert_eq!(entry.log_id.index, index, "the cache has no gaps");
                        cached.push(entry.clone());
                    }
                    None => on_disk.push((index, place)),
                }
                bytes += u64::from(place.bytes);
                if bytes >= bytes_max {
                    break;
                }
            }
        }
        if on_disk.is_empty() {
            return Ok(cached);
        }
        let (dir, key) = (self.0.dir.clone(), self.0.key.clone());
        let mut entries =
            tokio::task::spawn_blocking(move || read_places(&dir, key.as_ref(), &on_disk))
                .await??;
        entries.append(&mut cached);
        Ok(entries)
    }

    /// Reads about a megabyte of entries from the start of the range.
    pub async fn read_some(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        self.read(range, READ_BYTES).await
    }
}

/// Reads entries from their segments. Fails with `InvalidData` unless each place holds the entry with the given index.
fn read_places(dir: &Path, key: Option<&Key>, places: &[(u64, Place)]) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::with_capacity(places.len());
    for places in places.chunk_by(|(_, a), (_, b)| a.segment == b.segment) {
        let (first, last) = (places[0].1, places[places.len() - 1].1);
        let path = segment::path(dir, first.segment);
        let mut bytes = vec![0; (last.offset + last.bytes - first.offset) as usize];
        let read =
            File::open(&path).and_then(|f| f.read_exact_at(&mut bytes, u64::from(first.offset)));
        read.map_err(|error| segment::named(&path, &error))?;
        for (index, place) in places {
            match segment::get(&bytes[(place.offset - first.offset) as usize..], key)? {
                Some((Record::Entry(entry), _)) if entry.log_id.index == *index => {
                    entries.push(entry)
                }
                _ => return Err(invalid(format!("{} is damaged", path.display()))),
            }
        }
    }
    Ok(entries)
}

/// A handle for waiting until a write to the Raft log is durable.
pub struct Durable(oneshot::Receiver<io::Result<()>>);

impl Durable {
    pub async fn wait(self) -> io::Result<()> {
        self.0.await.map_err(io::Error::other)?
    }

    /// Blocks the calling thread until the write is durable or has failed.
    pub fn block(self) -> io::Result<()> {
        futures::executor::block_on(self.wait())
    }
}

/// Creates a callback and a handle for one write to the Raft log. The writer thread calls the callback when the write
/// is durable or has failed, and the handle waits for that call.
pub fn durable() -> (Done, Durable) {
    let (sender, receiver) = oneshot::channel();
    // The caller may have stopped waiting.
    let done = move |result| drop(sender.send(result));
    (Box::new(done), Durable(receiver))
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        self.read(bounds(&range), u64::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(lock(&self.0.state).marks.vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read_some(start..end).await
    }

    /// Reads piece by piece. A node that was away applies hundreds of megabytes in one call.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl futures::Stream<Item = io::Result<Entry>> + Send
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        use futures::{TryStreamExt, stream};
        let (log, range) = (self.clone(), bounds(&range));
        let pieces = stream::try_unfold((log, range), |(log, range)| async move {
            let entries = log.read_some(range.clone()).await?;
            let rest = entries.last().map(|last| last.log_id.index + 1..range.end);
            let entries = stream::iter(entries.into_iter().map(Ok));
            io::Result::Ok(rest.map(|rest| (entries, (log, rest))))
        });
        Box::pin(pieces.try_flatten())
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = lock(&self.0.state);
        Ok(LogState {
            last_purged_log_id: state.marks.purged,
            last_log_id: state.last_log_id(),
        })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let durable = self.change_marks(|marks| marks.vote = Some(*vote));
        durable.wait().await
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.add(entries, Box::new(|result| flushed.io_completed(result)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let (done, durable) = durable();
        {
            let state = &mut *lock(&self.0.state);
            let mut writes = Vec::new();
            state.truncate_after(last);
            state.put(&Record::Truncate(last), &self.0, &mut writes);
            self.submit(writes, Vec::new(), done);
        }
        durable.wait().await
    }

    /// It does not wait for the disk. Until the record is durable, a start finds the entries again.
    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.change_marks(|marks| marks.purged = marks.purged.max(Some(last)));
        Ok(())
    }
}
