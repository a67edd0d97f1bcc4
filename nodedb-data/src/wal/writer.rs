//! Writes a chain: appends, group commit, and failed writes.
//!
//! A [`Wal`] belongs to one core and is shared by its tasks:
//!
//! * Writers call [`Wal::append`], which never waits.
//! * One task loops over [`Wal::ready`] and [`Wal::flush`].
//! * One task runs [`Wal::prepare_segments`], so that no commit waits for a new segment (see
//!   [`super::space`]).
//!
//! One flush is in flight at a time. It takes all appended frames that fit the segment. So its
//! start position is durable, and each of its frames names that position.
//!
//! **Full disk.** A write that failed for lack of space may have left valid frames. A crash must
//! not bring them back, so the group's first block is overwritten with zeros before the failure is
//! reported. Overwriting needs no space on the supported file systems; if it fails, the log has
//! failed for good. Later appends are abandoned too: they may build on the abandoned rows, and
//! their LSNs follow.
//!
//! A start that finds no space for its first segment and no spare one continues without a chain.
//! The chain *begins* with the first flush that finds space, which first logs where the older
//! chains end. Until then every flush fails as on a full disk.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_bridge::latency::SharedLatencies;

use super::chain::Chain;
use super::codec::{
    ChainEnd, FRAME_ALIGNMENT, FRAME_HEADER_BYTES, FrameHeader, Position, Record, RecordHeader,
    RecordKind,
};
use super::durable::Durable;
use super::error::WalError;
use super::group::{Group, OpenFrame};
use super::reserve::Allowance;
use super::segment::WalConfig;
use super::signal::Signal;
use super::space::{NextSegment, Segment, Spare};
use super::synced::SyncedFile;
use crate::inventory;
use crate::io::{FileId, IoError, IoHandle, IoOp};

/// The write-ahead log of one core. Each append carries a token of type `T`, which is not logged. `flush` returns the
/// token once the append's records are durable.
pub struct Wal<T> {
    pub(super) io: Rc<IoHandle>,
    pub(super) config: WalConfig,
    pub(super) state: RefCell<State<T>>,
    /// Notified when there is something to flush.
    pub(super) appended: Signal,
    /// Notified when the commit group has room again, when a segment is requested or ready, and when the WAL ends.
    pub(super) changed: Signal,
    flushing: Cell<bool>,
    /// The durations of the flushes. The task that flushes records them, because the WAL has no clock.
    pub syncs: SharedLatencies,
    /// The file that names the durable end. The task that flushes writes it, because the WAL does not know the LSNs.
    pub synced: OnceCell<SyncedFile>,
}

pub(super) struct State<T> {
    group: Group<T>,
    /// Whether the records that wait for the next flush include any besides transaction outcomes (commit or abort
    /// decisions).
    pub(super) has_statements: bool,
    /// The highest allowance for the disk reserve among the records that wait for the next flush.
    pub(super) allowance: Allowance,
    /// Whether the next flush begins a new segment, even if the current one has room.
    pub(super) wants_switch: bool,
    /// Somebody waits for what the group holds.
    is_urgent: bool,
    /// The position at which the last durable WAL frame ends. The next frame is written there.
    pub(super) durable: Position,
    next_sequence: u64,
    /// The segment being written. `None` until there is disk space for the first segment.
    pub(super) current: Option<Segment>,
    /// The ends of older chains, until they are logged.
    ends: Vec<ChainEnd>,
    pub(super) begun: bool,
    pub(super) next: NextSegment,
    pub(super) spare: Spare,
    /// Whether the disk counts as full. It is set when a segment cannot be prepared for lack of space, and cleared when all
    /// wanted segments are prepared.
    pub(super) is_full: bool,
    /// The free disk space in bytes, as measured when the last WAL segment was prepared.
    pub(super) free_bytes: u64,
    /// The length of each WAL segment that holds frames and has not been released, by segment number.
    pub(super) segments: BTreeMap<u32, u32>,
    /// The first segment names ends of older chains that still exist.
    holds_ends: bool,
    /// The last frame is a seal, or there is none.
    sealed: bool,
    pub(super) failure: Option<IoError>,
    pub(super) closed: bool,
    stats: WalStats,
}

impl<T> State<T> {
    /// Returns the WAL segment being written. Panics if the chain has not begun yet.
    pub(super) fn current(&self) -> Segment {
        self.current.expect("the chain has a segment")
    }
}

/// Counters of what one core has written to its WAL since the server started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WalStats {
    /// The number of commit groups that were written and synced.
    pub flushes: u64,
    pub frames: u64,
    pub records: u64,
    /// The total size in bytes of the frames written, including padding.
    pub bytes: u64,
}

/// An append that the WAL refused. None of its records are logged.
#[derive(Debug)]
pub struct Refused<T> {
    pub error: WalError,
    pub value: T,
}

/// The error of a failed WAL flush, together with the appends that it could not confirm as durable.
#[derive(Debug)]
pub struct FlushFailed<T> {
    /// Why the flush failed, which determines the fate of the records that it could not make durable.
    ///
    /// After [`WalError::NoSpace`], recovery will never find these records. The WAL continues from its durable end, and
    /// their LSNs and timestamps may be reused.
    ///
    /// After [`WalError::Failed`], they may or may not be on disk, and the WAL refuses all further appends.
    pub error: WalError,
    /// The `value` argument of each `Wal::append` call that is not known to be durable, in log order. This covers the
    /// appends in the failed flush and all later ones.
    pub abandoned: Vec<T>,
}

impl<T> Wal<T> {
    /// Creates a core's WAL for this run of the server. `ends` says where the WAL of earlier runs ends, and is stored
    /// durably in the new first segment file. If the disk is full, the first flush that finds space creates that file;
    /// see [`Wal::begun`].
    pub async fn create(
        io: Rc<IoHandle>,
        config: WalConfig,
        ends: &[ChainEnd],
    ) -> Result<Rc<Wal<T>>, WalError> {
        assert!(
            (config.first_segment_bytes as usize).is_multiple_of(FRAME_ALIGNMENT),
            "segments hold whole frames"
        );
        assert!(
            config.first_segment_bytes <= config.segment_bytes_max,
            "later segments hold the longest frame"
        );
        assert!(
            ends.iter().all(|end| end.chain.epoch < config.chain.epoch),
            "only chains of earlier starts have an end"
        );
        let state = State {
            group: Group::new(config.frame_bytes_max()),
            has_statements: false,
            allowance: Allowance::Nothing,
            wants_switch: false,
            is_urgent: false,
            durable: Position::START,
            next_sequence: 1,
            current: None,
            ends: ends.to_vec(),
            begun: false,
            next: NextSegment::NotNeeded,
            spare: Spare::Wanted,
            is_full: false,
            free_bytes: u64::MAX,
            segments: BTreeMap::new(),
            holds_ends: !ends.is_empty(),
            sealed: true,
            failure: None,
            closed: false,
            stats: WalStats::default(),
        };
        let wal = Wal {
            io,
            config,
            state: RefCell::new(state),
            appended: Signal::default(),
            changed: Signal::default(),
            flushing: Cell::new(false),
            syncs: SharedLatencies::default(),
            synced: OnceCell::new(),
        };
        match wal.begin().await {
            Ok(()) | Err(WalError::NoSpace) => Ok(Rc::new(wal)),
            Err(error) => Err(error),
        }
    }

    /// Waits until this core's WAL has its first segment file since the server started. A full disk can delay that. By
    /// then, the file durably records where the WAL of earlier server runs ends.
    pub async fn begun(&self) {
        let is_begun = || self.has_begun().then_some(());
        self.changed.until(is_begun).await;
    }

    /// Whether this core's WAL has created its first segment file since the server started. A full disk can delay that.
    pub fn has_begun(&self) -> bool {
        self.state.borrow().begun
    }

    /// Buffers the records of one statement for the next group commit. The flush makes them durable atomically, and then
    /// hands `value` back to identify this append.
    ///
    /// Fails with [`WalError::TooLarge`] if the records are too large, with [`WalError::Full`] if the buffer has no room
    /// now (see [`Wal::room`]), and with [`WalError::Failed`] after an earlier I/O failure.
    pub fn append(&self, records: &[Record<'_>], value: T) -> Result<(), Refused<T>> {
        self.add(records, value)?;
        self.state.borrow_mut().has_statements = true;
        Ok(())
    }

    /// Appends the WAL records that say whether a transaction has committed or aborted. Unlike the records of
    /// [`Wal::append`], they are logged even on a full disk.
    pub fn append_outcome(&self, records: &[Record<'_>], value: T) -> Result<(), Refused<T>> {
        self.add(records, value)
    }

    fn add(&self, records: &[Record<'_>], value: T) -> Result<(), Refused<T>> {
        let bytes = Group::<T>::frame_bytes_of(records);
        let mut state = self.state.borrow_mut();
        let refusal = if let Some(cause) = state.failure {
            Some(WalError::Failed(cause))
        } else if bytes > self.config.frame_bytes_max() {
            Some(WalError::TooLarge { bytes })
        } else if !state.group.has_room(bytes) {
            Some(WalError::Full)
        } else {
            None
        };
        if let Some(error) = refusal {
            return Err(Refused { error, value });
        }
        state.group.add(&self.io, records, Some(value));
        drop(state);
        self.appended.notify();
        Ok(())
    }

    /// Waits until `record_bytes` more bytes of records fit into the buffer for the next group commit.
    /// [`Record::encoded_bytes`] gives the size of a record.
    ///
    /// The room is not reserved, so an append can still fail with [`WalError::Full`] if another task takes it first.
    pub async fn room(&self, record_bytes: usize) {
        self.changed
            .until(|| self.has_room(record_bytes).then_some(()))
            .await;
    }

    /// Whether `record_bytes` more bytes of records fit into the buffer for the next group commit. It is also true if the
    /// WAL has failed, because [`Wal::room`] does not wait in that case either.
    pub fn has_room(&self, record_bytes: usize) -> bool {
        let state = self.state.borrow();
        state.failure.is_some() || state.group.has_room(FRAME_HEADER_BYTES + record_bytes)
    }

    /// Waits until there are records to flush, or the log has failed. A flush then reports that failure.
    pub async fn ready(&self) {
        self.appended
            .until(|| {
                let state = self.state.borrow();
                (!state.group.is_empty() || state.failure.is_some()).then_some(())
            })
            .await;
    }

    /// Marks the next flush as urgent, because a caller waits for the appended records.
    pub fn hurry(&self) {
        let mut state = self.state.borrow_mut();
        if !state.is_urgent && !state.group.is_empty() {
            state.is_urgent = true;
            drop(state);
            self.appended.notify();
        }
    }

    /// Waits until the WAL should be flushed: [`Wal::hurry`] was called, the unflushed records have grown large, or the WAL
    /// has failed.
    pub async fn due(&self) {
        let is_due = || {
            let state = self.state.borrow();
            (state.is_urgent || state.group.is_large() || state.failure.is_some()).then_some(())
        };
        self.appended.until(is_due).await;
    }

    /// Writes and syncs as many of the appended records as fit into the current WAL segment. For each append that is now
    /// durable, returns the `value` that was passed to `append`, in log order. The list is empty if nothing was appended.
    ///
    /// Only one task may flush. Panics if another flush is in flight.
    pub async fn flush(&self) -> Result<Vec<Durable<T>>, FlushFailed<T>> {
        self.start_flush();
        let result = self.flush_alone().await;
        self.end_flush();
        result
    }

    fn start_flush(&self) {
        let was_flushing = self.flushing.replace(true);
        assert!(!was_flushing, "one flush is in flight at a time");
    }

    fn end_flush(&self) {
        self.flushing.set(false);
        self.changed.notify();
    }

    /// Tries again to create the WAL's first segment file, if the disk was too full for it when the server started. Only
    /// the task that flushes the WAL may call it.
    pub async fn try_begin(&self) {
        self.start_flush();
        if !self.has_begun() {
            // The next flush meets a full disk again. Any other error has marked the log as failed.
            let _ = self.begin().await;
        }
        self.end_flush();
    }

    /// Whether [`Wal::seal`] should be called to record how far the WAL is durable. This is needed once after the last
    /// write, when the WAL has become idle.
    pub fn needs_seal(&self) -> bool {
        let state = self.state.borrow();
        if state.sealed || state.failure.is_some() {
            return false;
        }
        let is_idle = state.group.is_empty() && !self.flushing.get();
        // A full disk has no segment to spare for it.
        let has_room = self.write_position(&state).offset() < state.current().bytes;
        is_idle && (has_room || !state.is_full)
    }

    /// Seals an idle WAL: writes a marker that records how far the WAL is durable. Does nothing unless [`Wal::needs_seal`]
    /// is true.
    ///
    /// It calls `flush` and returns its result, so only the task that flushes the WAL may call it.
    pub async fn seal(&self) -> Result<Vec<Durable<T>>, FlushFailed<T>> {
        if !self.needs_seal() {
            return Ok(Vec::new());
        }
        {
            let state = &mut *self.state.borrow_mut();
            let header = RecordHeader::of_log(RecordKind::Seal);
            state.group.add(
                &self.io,
                &[Record {
                    header,
                    payload: &[],
                }],
                None,
            );
        }
        let flushed = self.flush().await?;
        // Statements may have joined the seal's frame; then a later seal is due.
        self.state.borrow_mut().sealed = flushed.is_empty();
        Ok(flushed)
    }

    /// Closes the WAL's files, and stops the task that creates segments in advance ([`Wal::prepare_segments`]). The caller
    /// must have flushed all appended records.
    pub async fn close(&self) -> Result<(), WalError> {
        self.state.borrow_mut().closed = true;
        self.changed.notify();
        let current = self.state.borrow().current;
        let next = std::mem::replace(&mut self.state.borrow_mut().next, NextSegment::NotNeeded);
        if let Some(segment) = current {
            self.io.close(segment.file).await?;
        }
        if let NextSegment::Ready(segment) = next {
            self.io.close(segment.file).await?;
        }
        Ok(())
    }

    /// Returns the I/O error after which the log refuses appends, or `None` if the log has not failed.
    pub fn failure(&self) -> Option<IoError> {
        self.state.borrow().failure
    }

    /// The position up to which the WAL is durable. If a checkpoint covers everything before it, replay starts here.
    pub fn durable_end(&self) -> Position {
        self.state.borrow().durable
    }

    /// Describes the durable part of the WAL that this core has written since the server started. With the result, a
    /// [`super::ChainReader`] can read that part while writing continues.
    pub fn chain(&self) -> Chain {
        let state = self.state.borrow();
        Chain {
            id: self.config.chain,
            segments: state.segments.keys().copied().collect(),
            end: Some(state.durable),
        }
    }

    pub fn stats(&self) -> WalStats {
        self.state.borrow().stats
    }

    /// The total size in bytes of the existing WAL segments, including those prepared in advance.
    pub fn bytes_live(&self) -> u64 {
        let state = self.state.borrow();
        let ready = match state.next {
            NextSegment::Ready(segment) => segment.bytes,
            _ => 0,
        };
        let spare = match state.spare {
            Spare::Ready => self.config.first_segment_bytes,
            _ => 0,
        };
        let used = state.segments.values().map(|&bytes| u64::from(bytes));
        used.sum::<u64>() + u64::from(ready) + u64::from(spare)
    }

    /// Records that the WAL of earlier server runs has been removed. This allows the first segment of the current run to be
    /// removed too. It had to be kept because it records where the earlier WAL ends.
    pub fn older_chains_released(&self) {
        self.state.borrow_mut().holds_ends = false;
    }

    /// Removes the WAL segments that lie wholly before `position`, except the one that is being written. While WAL from
    /// earlier server runs exists, this run's first segment is kept too, because it records where that WAL ends.
    pub async fn release_before(&self, position: Position) -> Result<(), WalError> {
        let unneeded: Vec<u32> = {
            let state = self.state.borrow();
            let current = state.current.map_or(0, |segment| segment.number);
            let until = position.segment().min(current);
            let first = u32::from(state.holds_ends).min(until);
            state
                .segments
                .range(first..until)
                .map(|(n, _)| *n)
                .collect()
        };
        let paths: Vec<_> = unneeded
            .iter()
            .map(|&n| self.config.segment_path(n))
            .collect();
        inventory::forget(&self.io, &paths).await?;
        for &segment in &unneeded {
            assert!(
                segment < self.state.borrow().current().number,
                "the current segment is never removed"
            );
            self.io.remove(self.config.segment_path(segment)).await?;
            self.state.borrow_mut().segments.remove(&segment);
        }
        if !unneeded.is_empty() {
            self.io.sync_dir(&*self.config.dir).await?;
        }
        Ok(())
    }

    /// Logs the ends of the older chains in a frame of their own, the first of the chain; what was
    /// appended meanwhile comes after it.
    async fn log_ends(&self) -> Result<(), WalError> {
        let payloads: Vec<_> = {
            let state = self.state.borrow();
            state.ends.iter().map(ChainEnd::encode).collect()
        };
        if payloads.is_empty() {
            return Ok(());
        }
        let header = RecordHeader::of_log(RecordKind::ChainEnd);
        let record = |payload| Record { header, payload };
        let records: Vec<_> = payloads
            .iter()
            .map(|payload| record(&payload[..]))
            .collect();
        let bytes = Group::<T>::frame_bytes_of(&records);
        if bytes > self.config.frame_bytes_max() {
            return Err(WalError::TooLarge { bytes });
        }
        let mut group = Group::new(self.config.frame_bytes_max());
        group.add(&self.io, &records, None);
        let Segment { file, bytes, .. } = self.state.borrow().current();
        let mut frames = group.take_fitting(bytes as usize);
        let ends = self.finish_frames(&mut frames, Position::START);
        match self.write(file, Position::START, &mut frames).await {
            Ok(()) => {
                self.publish(frames, Position::START, &ends);
                Ok(())
            }
            Err(error) => {
                let error = self.after_failed_write(error, file, Position::START).await;
                frames.into_iter().for_each(|f| self.io.recycle(f.buf));
                Err(error)
            }
        }
    }

    async fn flush_alone(&self) -> Result<Vec<Durable<T>>, FlushFailed<T>> {
        if let Some(cause) = self.failure() {
            return Err(self.abandon(WalError::Failed(cause), Vec::new()));
        }
        if self.state.borrow().group.is_empty() {
            return Ok(Vec::new());
        }
        while !self.has_begun()
            && let Err(error) = self.begin().await
        {
            if !self.take_reserve(&error).await {
                return Err(self.abandon(error, Vec::new()));
            }
        }
        let mut frames = if self.take_switch() {
            Vec::new()
        } else {
            self.take_frames()
        };
        if frames.is_empty() {
            while let Err(error) = self.enter_next_segment().await {
                if !self.take_reserve(&error).await {
                    return Err(self.abandon(error, Vec::new()));
                }
            }
            frames = self.take_frames();
            assert!(!frames.is_empty(), "a frame fits an empty segment");
        }
        let (file, start) = {
            let state = self.state.borrow();
            (state.current().file, self.write_position(&state))
        };
        let ends = self.finish_frames(&mut frames, start);
        match self.write(file, start, &mut frames).await {
            Ok(()) => Ok(self.publish(frames, start, &ends)),
            Err(error) => {
                let error = self.after_failed_write(error, file, start).await;
                Err(self.abandon(error, frames))
            }
        }
    }

    /// Makes the first segment, unless an earlier try has, and logs the ends of the older chains.
    async fn begin(&self) -> Result<(), WalError> {
        if self.state.borrow().current.is_none() {
            let file = self.first_segment().await?;
            let bytes = self.config.first_segment_bytes;
            let state = &mut *self.state.borrow_mut();
            state.current = Some(Segment {
                number: 0,
                file,
                bytes,
            });
            state.segments.insert(0, bytes);
        }
        self.log_ends().await?;
        let state = &mut *self.state.borrow_mut();
        assert!(!state.begun, "a chain begins once");
        state.ends = Vec::new();
        state.begun = true;
        self.changed.notify();
        Ok(())
    }

    /// The frames that fit what is left of the segment.
    fn take_frames(&self) -> Vec<OpenFrame<T>> {
        let state = &mut *self.state.borrow_mut();
        let start = self.write_position(state).offset();
        let room = state.current().bytes - start;
        let taken = state.group.take_fitting(room as usize);
        state.is_urgent &= !state.group.is_empty();
        state.has_statements &= !state.group.is_empty();
        if state.group.is_empty() {
            state.allowance = Allowance::Nothing;
        }
        taken
    }

    /// Puts headers into the frames of a group that begins at `start`; where each frame ends.
    fn finish_frames(&self, frames: &mut [OpenFrame<T>], start: Position) -> Vec<Position> {
        let state = &mut *self.state.borrow_mut();
        assert!(
            start >= state.durable,
            "durable frames are never overwritten"
        );
        let mut position = start;
        let mut previous_end = state.durable;
        let mut ends = Vec::with_capacity(frames.len());
        for frame in frames {
            let header = FrameHeader {
                database: self.config.database,
                chain: self.config.chain,
                records: frame.records,
                sequence: state.next_sequence,
                position,
                previous_end,
                durable: state.durable,
                payload_bytes: frame.payload_bytes(),
            };
            state.next_sequence += 1;
            frame.finish(&header);
            position = header.end();
            previous_end = position;
            ends.push(position);
        }
        let segment = state.current();
        assert!(
            position <= Position::new(segment.number, segment.bytes),
            "frames end within the current segment"
        );
        ends
    }

    /// Writes a group and syncs it. The buffers come back into the frames.
    async fn write(
        &self,
        file: FileId,
        start: Position,
        frames: &mut [OpenFrame<T>],
    ) -> Result<(), IoError> {
        let sync = frames.len() == 1;
        let mut offset = u64::from(start.offset());
        let mut pending = Vec::with_capacity(frames.len());
        for frame in &mut *frames {
            let buf = std::mem::take(&mut frame.buf);
            assert!(
                buf.len().is_multiple_of(FRAME_ALIGNMENT),
                "direct I/O writes whole blocks"
            );
            let bytes = buf.len() as u64;
            pending.push(self.io.submit(IoOp::Write {
                file,
                offset,
                buf,
                sync,
            }));
            offset += bytes;
        }
        // Every write is awaited before a failure is looked at: none may land after it.
        let mut result = Ok(());
        for (write, frame) in pending.into_iter().zip(frames) {
            let completion = write.await;
            frame.buf = completion.buf.expect("a write gives its buffer back");
            if let Err(error) = completion.result {
                result = worse(result, error);
            }
        }
        result?;
        if sync {
            Ok(())
        } else {
            self.io.sync(file).await
        }
    }

    /// The group is durable.
    fn publish(
        &self,
        frames: Vec<OpenFrame<T>>,
        start: Position,
        ends: &[Position],
    ) -> Vec<Durable<T>> {
        assert_eq!(frames.len(), ends.len(), "each frame has its end");
        let state = &mut *self.state.borrow_mut();
        let mut durable = Vec::new();
        let mut position = start;
        for (frame, &end) in frames.into_iter().zip(ends) {
            state.stats.frames += 1;
            state.stats.records += u64::from(frame.records);
            state.stats.bytes += frame.buf.len() as u64;
            self.io.recycle(frame.buf);
            let values = frame.values.into_iter();
            durable.extend(values.map(|value| Durable::new(value, position, end)));
            position = end;
        }
        state.stats.flushes += 1;
        assert!(position > state.durable, "the durable end only advances");
        state.durable = position;
        state.sealed = false;
        // Early enough that the rest of the segment is written while the next one is prepared.
        let used_enough = position.offset() >= state.current().bytes / 4;
        if used_enough && matches!(state.next, NextSegment::NotNeeded) {
            state.next = NextSegment::Wanted;
        }
        durable
    }

    /// Decides what a failed write or sync means, and makes sure that abandoned frames are not
    /// found after a crash.
    async fn after_failed_write(&self, error: IoError, file: FileId, start: Position) -> WalError {
        let mut cause = error;
        if error.is_no_space() {
            let mut zeros = self.io.buffer(FRAME_ALIGNMENT);
            zeros.fill(0);
            let offset = u64::from(start.offset());
            let (result, zeros) = self.io.write_synced(file, offset, zeros).await;
            self.io.recycle(zeros);
            match result {
                Ok(()) => return WalError::NoSpace,
                Err(error) => cause = error,
            }
        }
        self.state.borrow_mut().failure.get_or_insert(cause);
        WalError::Failed(cause)
    }

    /// Gives up what is in flight and everything appended since.
    fn abandon(&self, error: WalError, frames: Vec<OpenFrame<T>>) -> FlushFailed<T> {
        let state = &mut *self.state.borrow_mut();
        let mut abandoned = Vec::new();
        for frame in frames {
            self.io.recycle(frame.buf);
            abandoned.extend(frame.values);
        }
        abandoned.extend(state.group.abandon(&self.io));
        state.has_statements = false;
        state.allowance = Allowance::Nothing;
        FlushFailed { error, abandoned }
    }
}

/// The error that counts: any other error before a full disk.
fn worse(so_far: Result<(), IoError>, error: IoError) -> Result<(), IoError> {
    match so_far {
        Err(first) if !first.is_no_space() => Err(first),
        _ => Err(error),
    }
}
