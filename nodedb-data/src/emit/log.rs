//! Reads committed changes back from the logs of all cores and starts.
//!
//! A change stream that fell behind, or begins after a restart, asks for pages of events in the
//! order (commit timestamp, shard, LSN, part). An index ([`super::index`]) says which blocks hold
//! which commits, and gives each chain a bound below which it has no more commits. The merge reads
//! the next block of the chain with the lowest bound. Events below all bounds are final.
//!
//! **Limits.** A page reads about [`READ_BYTES_MAX`] bytes at most, and the index grows by as many
//! at a time. An incomplete page says so ([`LogPage::again`]). A [`Cursor`] keeps a reader's
//! position and read-ahead, so each block is read once. Cursors and the frames of Prepare records
//! are cached up to a limit; a reader whose cursor was evicted reads blocks again.
//!
//! A transaction's events are found by its outcome record, which names the frames of its Prepare.
//! Those are read only when the events are returned. The values of a large row are in the records before its effect.
//! Its images are charged to the statements' memory, and a reader waits for that as a query does.
//!
//! This runs on a thread of its own and may block. It shares only the durable end of the log with
//! each core. If a segment is removed during a read, the page is built again from the rest, or
//! refused. Damage is a gap (W5): a read that would cross it is refused, and one that begins behind it works.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_bridge::budget::account::{Charge, MemoryAccount, MemoryPool, SharedCharge};
use nodedb_bridge::event::{EventBatch, EventOp, WriteEvent};
use nodedb_bridge::port::{EventLog, EventPosition, LogPage, LogQuery};
use nodedb_types::limits::{
    LARGE_READ_SPARE_WAIT_MS, LARGE_READ_WAIT_MS_MAX, STREAM_LOG_BYTES_PER_SECOND,
};
use nodedb_types::{CollectionId, CommitTs, Failure, Result, SqlState};

use super::assembly::{Assembly, large_bytes};
use super::index::{Block, LogIndex, is_event};
use crate::fields::{Fields, malformed};
use crate::io::{Io, IoHandle, drive};
use crate::shard::effect::{self, Piece, RowEffect};
use crate::shard::payload::{PreparedAt, participants};
use crate::wal::retained::{LogGap, RetainedLog};
use crate::wal::{ChainId, Frame, Position, Record, RecordHeader, RecordKind};

/// Bytes of log that one page reads at the most, but for one block.
const READ_BYTES_MAX: u64 = 8 << 20;
/// Bytes of rows that cursors hold together between pages.
const CURSOR_BYTES_MAX: usize = 2 << 20;
/// Bytes of frames with Prepare records that are held.
const FRAME_BYTES_MAX: usize = 2 << 20;
/// What stands for the rows of a Prepare that have not been read.
const PREPARED_BYTES: usize = 64;
/// Copies of a large image that are charged: itself, its JSON, and what is sent.
const EVENT_COPIES: usize = 3;
/// The pause of a reader that waits for memory, milliseconds.
const PAUSE_MS: u64 = 10;

/// The frames of a transaction's Prepare records in one shard.
type Frames = Rc<[(ChainId, Position)]>;

/// Row changes, each with its collection.
type Effects = Vec<(CollectionId, RowEffect)>;

/// The settings for reading change events back from the WAL files.
#[derive(Clone, Debug)]
pub struct EventLogConfig {
    pub data_dir: PathBuf,
    pub database: u64,
    /// The number of the current server run, which increases at every start. The WALs of this run are still being written,
    /// so each is read only up to its durable end in `log_ends`.
    pub epoch: u32,
    pub log_ends: Vec<Arc<AtomicU64>>,
    /// Gets the gaps that a read finds.
    pub retained: Arc<RetainedLog>,
    /// The memory pool that is charged when large rows are reassembled from the WAL.
    pub memory: Arc<MemoryPool>,
}

/// Reads committed changes back from the WAL for change streams. It merges the logs of all cores into commit order,
/// including logs from before a restart.
pub struct LogReader {
    io: Rc<IoHandle>,
    log_ends: Vec<Arc<AtomicU64>>,
    memory: Arc<MemoryPool>,
    index: LogIndex,
    /// The one used last is at the back.
    cursors: VecDeque<Cursor>,
    frames: VecDeque<(ChainId, Rc<Frame>)>,
}

/// Where one reader has come to.
struct Cursor {
    collections: Arc<[CollectionId]>,
    since: CommitTs,
    /// The next event to be given.
    next: EventPosition,
    /// How far each chain has been read.
    read_to: BTreeMap<ChainId, Position>,
    /// Read and not given.
    found: BTreeMap<EventPosition, LoggedCommit>,
    /// Bytes of their rows.
    bytes: usize,
    /// How long the next event has waited for memory.
    waited_ms: u64,
}

/// Changes of one commit in one shard, or where they are.
enum LoggedCommit {
    Rows(RecordHeader, Effects),
    /// One of the frames of a Prepare, whose rows are still to be read.
    Prepared(RecordHeader, Frames, usize),
}

impl LogReader {
    /// Creates a reader of the WALs. `io` is the I/O backend of the calling thread.
    pub fn open(config: EventLogConfig, io: Box<dyn Io>) -> Result<LogReader> {
        let io = IoHandle::new(io);
        let (dir, database) = (&config.data_dir, config.database);
        Ok(LogReader {
            index: LogIndex::new(
                io.clone(),
                dir,
                database,
                config.epoch,
                config.retained.clone(),
            ),
            io,
            log_ends: config.log_ends,
            memory: config.memory,
            cursors: VecDeque::new(),
            frames: VecDeque::new(),
        })
    }

    async fn refresh(&mut self) -> Result<(u64, bool)> {
        let ends = &self.log_ends;
        let log_end = |core: u16| {
            let end = ends.get(usize::from(core))?;
            Some(Position::from_bits(end.load(Ordering::SeqCst)))
        };
        self.index.refresh(log_end, READ_BYTES_MAX).await
    }

    async fn read_page(&mut self, query: &LogQuery) -> Result<LogPage> {
        let (bytes_read, complete) = self.refresh().await?;
        if !complete {
            return Ok(LogPage {
                again: true,
                bytes_read,
                ..LogPage::default()
            });
        }
        let mut page = self.page_of(query).await?;
        page.bytes_read += bytes_read;
        Ok(page)
    }

    async fn page_of(&mut self, query: &LogQuery) -> Result<LogPage> {
        let kept = self.index.kept_from(query.retention_bytes);
        let kept = kept.max(self.index.complete_from()).min(query.before);
        // Without this check, a read from the oldest event would begin behind the gap.
        let wanted = query
            .from
            .map_or(kept, |from| from.commit_ts)
            .max(query.since);
        if let Some((gap, whole_from)) = self.index.last_gap(query.before)
            && wanted < whole_from
            && kept < whole_from
        {
            return Err(lost(&gap, whole_from));
        }
        let start = match query.from {
            Some(from) if from.commit_ts < kept && kept > query.since => return Err(gone(kept)),
            Some(from) => from.max(EventPosition::at(query.since)),
            None => EventPosition::at(kept.max(query.since)),
        };
        let query = &LogQuery {
            before: query.before.min(query.until),
            ..query.clone()
        };
        let mut cursor = self.cursor(query, start);
        let (final_below, bytes_read) = self.read_ahead(&mut cursor, query).await?;
        let mut page = self.give(&mut cursor, query, final_below).await?;
        page.bytes_read += bytes_read;
        page.oldest = kept;
        self.keep(cursor);
        Ok(page)
    }

    /// The reader's cursor, or one that begins there.
    fn cursor(&mut self, query: &LogQuery, start: EventPosition) -> Cursor {
        let is_of = |c: &Cursor| {
            c.next == start && c.collections == query.collections && c.since == query.since
        };
        let known = self.cursors.iter().position(is_of);
        known
            .and_then(|at| self.cursors.remove(at))
            .unwrap_or_else(|| Cursor {
                collections: query.collections.clone(),
                since: query.since,
                next: start,
                read_to: BTreeMap::new(),
                found: BTreeMap::new(),
                bytes: 0,
                waited_ms: 0,
            })
    }

    /// Puts a cursor back, and forgets those used longest ago while they hold too much.
    fn keep(&mut self, cursor: Cursor) {
        self.cursors.push_back(cursor);
        let cost = |c: &Cursor| {
            c.bytes + size_of::<Cursor>() + c.read_to.len() * 64 + size_of_val(&*c.collections)
        };
        let mut total: usize = self.cursors.iter().map(cost).sum();
        while total > CURSOR_BYTES_MAX {
            let Some(gone) = self.cursors.pop_front() else {
                return;
            };
            total -= cost(&gone);
        }
    }

    /// Reads blocks until there is enough for a page; gives the timestamp below which all has been
    /// found, and the bytes read.
    async fn read_ahead(&self, cursor: &mut Cursor, query: &LogQuery) -> Result<(CommitTs, u64)> {
        let mut bytes_read = 0;
        while let Some((id, block)) = self.next_block(cursor) {
            if block.bound >= query.before {
                break;
            }
            let enough = cursor.bytes >= query.bytes_max || bytes_read >= READ_BYTES_MAX;
            // The lowest bound must pass the beginning, or nothing of it is final.
            if enough && block.bound > cursor.next.commit_ts {
                return Ok((block.bound, bytes_read));
            }
            if block.max_ts >= cursor.next.commit_ts {
                bytes_read += self.read_block(id, &block, cursor).await?;
            }
            cursor.read_to.insert(id, block.to);
        }
        Ok((query.before, bytes_read))
    }

    /// The unread block of the chain with the lowest bound.
    fn next_block(&self, cursor: &Cursor) -> Option<(ChainId, Block)> {
        let next = |(id, known): (&ChainId, &super::index::ChainIndex)| {
            let read_to = cursor.read_to.get(id).copied().unwrap_or(Position::START);
            Some((*id, *known.block_after(read_to)?))
        };
        let unread = self.index.chains.iter().filter_map(next);
        unread.min_by_key(|(id, block)| (block.bound, *id))
    }

    /// Gives out what is final, as much as fits the page.
    async fn give(
        &mut self,
        cursor: &mut Cursor,
        query: &LogQuery,
        final_below: CommitTs,
    ) -> Result<LogPage> {
        let mut page = LogPage::default();
        let mut given = 0;
        while let Some(entry) = cursor.found.first_entry()
            && entry.key().commit_ts < final_below
            && given < query.bytes_max
        {
            let (position, found) = entry.remove_entry();
            cursor.bytes -= found.bytes();
            let (header, effects, memory) = match found {
                LoggedCommit::Rows(header, effects) => (header, effects, SharedCharge::default()),
                LoggedCommit::Prepared(header, frames, at) => {
                    let mut prepared = Prepared {
                        outcome: &header,
                        query,
                        frames: &frames[..=at],
                        bytes_read: 0,
                    };
                    let rows = self.prepared_rows(&mut prepared, cursor.waited_ms).await?;
                    page.bytes_read += prepared.bytes_read;
                    let Some((effects, memory)) = rows else {
                        // The rate limit makes the pause.
                        page.bytes_read += STREAM_LOG_BYTES_PER_SECOND * PAUSE_MS / 1000;
                        cursor.waited_ms += PAUSE_MS;
                        cursor.bytes += PREPARED_BYTES;
                        cursor
                            .found
                            .insert(position, LoggedCommit::Prepared(header, frames, at));
                        break;
                    };
                    cursor.waited_ms = 0;
                    (header, effects, memory)
                }
            };
            if !effects.is_empty() {
                given += encoded_bytes(&effects);
                page.batches
                    .push(batch(&header, position.part, effects, memory));
            }
        }
        // What lies above the mark may have others before it that were not read.
        let mark = EventPosition::at(final_below);
        let first = cursor.found.keys().next().copied();
        cursor.next = first.map_or(mark, |first| first.min(mark));
        page.next = (cursor.next < EventPosition::at(query.before)).then_some(cursor.next);
        Ok(page)
    }

    /// The rows that the last of the frames has prepared. `None`: there is no memory for its large rows yet.
    async fn prepared_rows(
        &mut self,
        prepared: &mut Prepared<'_>,
        waited_ms: u64,
    ) -> Result<Option<(Effects, SharedCharge)>> {
        let frame = self
            .prepared_frame(prepared, prepared.frames.len() - 1)
            .await?;
        let (mut effects, mut large, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (number, (id, mut fields)) in prepared.records(&frame)?.into_iter().enumerate() {
            if Piece::read(fields)?.is_some() {
                continue;
            }
            effects.extend(effects_of(id, &mut fields)?);
            if let Some((_, effect)) = effects.last().filter(|(_, effect)| effect.is_large()) {
                bytes += large_bytes(&effect.after)?
                    + effect.before.as_deref().map_or(Ok(0), large_bytes)?;
                large.push((effects.len() - 1, number));
            }
        }
        if large.is_empty() {
            return Ok(Some((effects, SharedCharge::default())));
        }
        let limit = self.memory.limit();
        let account = Arc::new(MemoryAccount::of(self.memory.clone(), limit));
        // The reader makes further copies. Half of the memory is left to the statements that use them.
        let bytes = (EVENT_COPIES * bytes).min(limit / 2).max(bytes);
        if account.free() < bytes + limit / 4 && waited_ms < LARGE_READ_SPARE_WAIT_MS {
            return Ok(None);
        }
        let mut charge = Charge::new(account);
        match charge.add(bytes) {
            Err(_) if bytes <= limit && waited_ms < LARGE_READ_WAIT_MS_MAX => return Ok(None),
            charged => charged?,
        }
        for (at, number) in large {
            self.complete(prepared, number, &mut effects[at].1).await?;
        }
        Ok(Some((effects, charge.into())))
    }

    /// Replaces the stubs of an effect by whole rows. `number`: its record's position among those of the last frame.
    async fn complete(
        &mut self,
        prepared: &mut Prepared<'_>,
        number: usize,
        effect: &mut RowEffect,
    ) -> Result<()> {
        let mut after = Assembly::new(effect.after.clone())?;
        let mut before = effect.before.clone().map(Assembly::new).transpose()?;
        let mut end = Some(number);
        for at in (0..prepared.frames.len()).rev() {
            let frame = self.prepared_frame(prepared, at).await?;
            let mut records = prepared.records(&frame)?;
            records.truncate(end.take().unwrap_or(usize::MAX));
            for (_, fields) in records.into_iter().rev() {
                let piece = Piece::read(fields)?
                    .ok_or_else(|| malformed("a large row without its values"))?;
                match before.as_mut().filter(|_| piece.is_before) {
                    Some(before) => before.add(&piece)?,
                    None => after.add(&piece)?,
                }
                if after.is_complete() && before.as_ref().is_none_or(Assembly::is_complete) {
                    (effect.after, effect.before) =
                        (after.into_row(), before.map(Assembly::into_row));
                    return Ok(());
                }
            }
        }
        Err(malformed("a large row without its values"))
    }

    async fn prepared_frame(
        &mut self,
        prepared: &mut Prepared<'_>,
        at: usize,
    ) -> Result<Rc<Frame>> {
        let (chain, position) = prepared.frames[at];
        let (frame, bytes) = self
            .frame(chain, position, prepared.outcome.commit_ts)
            .await?;
        prepared.bytes_read += bytes;
        Ok(frame)
    }

    /// Collects the changes of one block, as far as it was not read before; gives the bytes read.
    async fn read_block(&self, id: ChainId, block: &Block, cursor: &mut Cursor) -> Result<u64> {
        let read_to = cursor.read_to.get(&id).copied();
        let from = read_to.map_or(block.from, |at| at.max(block.from));
        let bytes = u64::from(block.to.offset() - from.offset());
        let mut reader = self.index.reader(id, from).reading(bytes);
        while reader.end() < block.to
            && let Some(frame) = reader.next().await?
        {
            for record in frame.records().filter(|r| is_event(&r.header)) {
                let ts = record.header.commit_ts;
                if ts < cursor.since.max(cursor.next.commit_ts) {
                    continue;
                }
                for (part, one) in changes(&record, &cursor.collections)?
                    .into_iter()
                    .enumerate()
                {
                    let position = EventPosition {
                        commit_ts: ts,
                        shard: record.header.shard,
                        lsn: record.header.lsn,
                        part: part as u32,
                    };
                    if position >= cursor.next {
                        cursor.bytes += one.bytes();
                        cursor.found.insert(position, one);
                    }
                }
            }
        }
        reader.close().await?;
        Ok(bytes)
    }

    /// The frame at a position that the outcome of `commit_ts` names, and the bytes read for it.
    async fn frame(
        &mut self,
        chain: ChainId,
        at: Position,
        commit_ts: CommitTs,
    ) -> Result<(Rc<Frame>, u64)> {
        let is_it = |(id, frame): &(ChainId, Rc<Frame>)| *id == chain && frame.position() == at;
        if let Some((_, frame)) = self.frames.iter().find(|f| is_it(f)) {
            return Ok((frame.clone(), 0));
        }
        if !self.index.holds(chain, at) {
            return Err(gone(CommitTs(commit_ts.0 + 1)));
        }
        let mut reader = self.index.reader(chain, at);
        let frame = reader.next().await?;
        reader.close().await?;
        let frame = frame.filter(|f| f.position() == at);
        let frame = Rc::new(frame.ok_or_else(|| malformed("it names no frame"))?);
        self.frames.push_back((chain, frame.clone()));
        let bytes = |(_, f): &(ChainId, Rc<Frame>)| frame_bytes(f) as usize;
        while self.frames.iter().map(bytes).sum::<usize>() > FRAME_BYTES_MAX {
            self.frames.pop_front();
        }
        Ok((frame.clone(), frame_bytes(&frame)))
    }
}

impl EventLog for LogReader {
    fn page(&mut self, query: &LogQuery) -> Result<LogPage> {
        let io = self.io.clone();
        let gone = || Failure::new(SqlState::IoError, "the disk is gone");
        let segments = |log: &LogReader| -> Vec<(ChainId, Vec<u32>)> {
            let chains = log.index.chains.iter();
            chains
                .map(|(id, c)| (*id, c.chain.segments.clone()))
                .collect()
        };
        let mut is_indexed_anew = false;
        loop {
            let page = drive::run(&io, self.read_page(query)).ok_or_else(gone)?;
            let Err(failure) = page else { return page };
            // A segment that was being read may have been released: what is left decides.
            let before = segments(self);
            drive::run(&io, self.index.list()).ok_or_else(gone)??;
            if before != segments(self) {
                continue;
            }
            // The damage may be newer than the index, which then finds its extent.
            if failure.code() != SqlState::DataCorrupted
                || std::mem::replace(&mut is_indexed_anew, true)
            {
                return Err(failure);
            }
            self.index.clear();
            self.cursors.clear();
        }
    }
}

impl LoggedCommit {
    /// Bytes of its rows.
    fn bytes(&self) -> usize {
        match self {
            LoggedCommit::Rows(_, effects) => encoded_bytes(effects),
            LoggedCommit::Prepared(..) => PREPARED_BYTES,
        }
    }
}

fn encoded_bytes(effects: &Effects) -> usize {
    effects.iter().map(|(_, own)| own.encoded_bytes()).sum()
}

fn effects_of(collection: CollectionId, fields: &mut Fields<'_>) -> Result<Effects> {
    let effects = effect::decode(fields)?.into_iter();
    Ok(effects.map(|effect| (collection, effect)).collect())
}

fn frame_bytes(frame: &Frame) -> u64 {
    u64::from(frame.end().offset() - frame.position().offset())
}

/// What a record says of the collections; parts are counted from 0.
fn changes(record: &Record<'_>, collections: &[CollectionId]) -> Result<Vec<LoggedCommit>> {
    let header = record.header;
    if header.kind == RecordKind::Decided {
        let prepared = PreparedAt::decode(header.shard, record.payload)?;
        let frames: Frames = prepared.frames.into();
        let found = |at| LoggedCommit::Prepared(header, frames.clone(), at);
        return Ok((0..frames.len()).map(found).collect());
    }
    if collections.binary_search(&header.collection).is_err() {
        return Ok(Vec::new());
    }
    let effects = effects_of(header.collection, &mut Fields::new(record.payload))?;
    Ok(vec![LoggedCommit::Rows(header, effects)])
}

/// The Prepare records of an outcome that are read.
struct Prepared<'a> {
    outcome: &'a RecordHeader,
    query: &'a LogQuery,
    /// Up to the one whose rows are wanted.
    frames: &'a [(ChainId, Position)],
    bytes_read: u64,
}

impl Prepared<'_> {
    /// The records of a frame that are of the transaction, shard and collections, each from behind its participants.
    fn records<'f>(&self, frame: &'f Frame) -> Result<Vec<(CollectionId, Fields<'f>)>> {
        let mut records = Vec::new();
        for record in frame.records() {
            let header = &record.header;
            if header.kind == RecordKind::Prepare
                && header.txn == self.outcome.txn
                && header.shard == self.outcome.shard
                && (self.query.collections)
                    .binary_search(&header.collection)
                    .is_ok()
            {
                let mut fields = Fields::new(record.payload);
                participants(&mut fields)?;
                records.push((header.collection, fields));
            }
        }
        Ok(records)
    }
}

fn batch(header: &RecordHeader, part: u32, effects: Effects, memory: SharedCharge) -> EventBatch {
    let event = |(collection, effect): (CollectionId, RowEffect)| WriteEvent {
        collection,
        surrogate: effect.surrogate,
        birth: effect.birth.unwrap_or(header.commit_ts),
        op: effect.op,
        key: effect.key,
        before: effect.before,
        after: (effect.op != EventOp::Delete).then_some(effect.after),
        commit_ts: header.commit_ts,
        actor: header.actor,
    };
    EventBatch {
        shard: header.shard,
        lsn: header.lsn,
        part,
        commit_ts: header.commit_ts,
        events: effects.into_iter().map(event).collect(),
        memory,
    }
}

fn gone(kept: CommitTs) -> Failure {
    Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        "the stream no longer retains the requested events",
    )
    .with_detail(format!("The oldest position is {kept}."))
    .with_hint("Read from that position, or increase the retention of the stream.")
}

fn lost(gap: &LogGap, whole_from: CommitTs) -> Failure {
    Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        format!("the stream has lost events, because the log is damaged or missing in {gap}"),
    )
    .with_detail(format!("Events before position {whole_from} may be missing in {gap}. The oldest position is {whole_from}."))
    .with_hint("Read from that position. The tables are not affected.")
}
