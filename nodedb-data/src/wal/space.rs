//! Switches to the next segment, and handles a full disk.
//!
//! The next segment is prepared when a quarter of the current one is used, so a lack of space is
//! found early. The log is **full** from the first preparation that finds no space until all wanted
//! segments are prepared. Meanwhile:
//!
//! 1. A new write calls [`Wal::space`] first, which tries again and fails.
//! 2. Outcomes of transactions are still logged ([`Wal::append_outcome`]): in the rest of the
//!    current segment, then in the spare one.
//! 3. Records that free space are logged too ([`Wal::allow_reserve`]), if necessary in the space of the [`Reserve`].
//!
//! So a decided transaction takes effect on a full disk too.

use std::rc::Rc;

use super::codec::Position;
use super::error::WalError;
use super::reserve::{Allowance, Reserve};
use super::segment::Prepared;
use super::writer::{State, Wal};
use crate::io::{FileId, IoError};

#[derive(Clone, Copy)]
pub(super) struct Segment {
    pub(super) number: u32,
    pub(super) file: FileId,
    pub(super) bytes: u32,
}

/// The preparation state of the WAL segment that follows the current one.
pub(super) enum NextSegment {
    NotNeeded,
    Wanted,
    Preparing,
    Ready(Segment),
    NoSpace,
}

/// The state of the spare WAL segment, which a core keeps for a full disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Spare {
    Wanted,
    /// The spare segment is being created, or is being turned into the next segment.
    Preparing,
    Ready,
    NoSpace,
}

/// What the task that prepares segments is to do.
enum Task {
    Next(u32),
    Spare,
}

impl<T> State<T> {
    /// Takes note of how a preparation ended.
    fn note_space(&mut self, is_there: bool) {
        let next = matches!(
            self.next,
            NextSegment::Wanted | NextSegment::Preparing | NextSegment::NoSpace
        );
        self.is_full = !is_there || self.is_full && (next || self.spare != Spare::Ready);
    }

    fn is_preparing(&self) -> bool {
        let next = matches!(self.next, NextSegment::Wanted | NextSegment::Preparing);
        next || matches!(self.spare, Spare::Wanted | Spare::Preparing)
    }
}

impl<T> Wal<T> {
    /// Creates WAL segments ahead of need, until [`Wal::close`] is called. The core must run this as a task, because a
    /// flush that needs a new segment waits for it.
    pub async fn prepare_segments(self: Rc<Self>) {
        while let Some(task) = self.changed.until(|| self.next_task()).await {
            match task {
                Task::Next(number) => {
                    self.state.borrow_mut().next = NextSegment::Preparing;
                    let prepared = self.config.prepare(&self.io, number).await;
                    if self.state.borrow().closed {
                        if let Ok(Prepared { file, .. }) = prepared {
                            // Closing fails only for a file that is not open.
                            let _ = self.io.close(file).await;
                        }
                        return;
                    }
                    self.segment_prepared(number, prepared);
                }
                Task::Spare => {
                    self.state.borrow_mut().spare = Spare::Preparing;
                    let prepared = self.config.prepare_spare(&self.io).await;
                    self.spare_prepared(prepared);
                }
            }
            self.appended.notify();
            self.changed.notify();
        }
    }

    /// The next thing to prepare; `Some(None)` when there is nothing to prepare ever again.
    fn next_task(&self) -> Option<Option<Task>> {
        let state = self.state.borrow();
        if state.closed || state.failure.is_some() {
            return Some(None);
        }
        match (&state.next, state.spare) {
            (NextSegment::Wanted, _) => Some(Some(Task::Next(state.current().number + 1))),
            (_, Spare::Wanted) => Some(Some(Task::Spare)),
            _ => None,
        }
    }

    fn segment_prepared(&self, number: u32, prepared: Result<Prepared, IoError>) {
        let state = &mut *self.state.borrow_mut();
        assert!(
            matches!(state.next, NextSegment::Preparing),
            "one task prepares the next segment"
        );
        match prepared {
            Ok(Prepared { file, bytes, free }) => {
                state.free_bytes = free - u64::from(bytes);
                state.next = NextSegment::Ready(Segment {
                    number,
                    file,
                    bytes,
                });
                state.note_space(true);
            }
            Err(error) if error.is_no_space() => {
                state.free_bytes = 0;
                state.next = NextSegment::NoSpace;
                state.note_space(false);
            }
            Err(error) => {
                state.failure.get_or_insert(error);
            }
        }
    }

    fn spare_prepared(&self, prepared: Result<(), IoError>) {
        let state = &mut *self.state.borrow_mut();
        assert!(
            state.spare == Spare::Preparing,
            "one task prepares the spare segment"
        );
        match prepared {
            Ok(()) => {
                state.spare = Spare::Ready;
                state.note_space(true);
            }
            Err(error) if error.is_no_space() => {
                state.spare = Spare::NoSpace;
                state.note_space(false);
            }
            Err(error) => {
                state.failure.get_or_insert(error);
            }
        }
    }

    /// Whether the log refuses new writes because the disk is full.
    pub fn is_full(&self) -> bool {
        let state = self.state.borrow();
        state.failure.is_none() && (state.is_full || !state.begun)
    }

    /// Waits until the WAL has run out of disk space (if `is_full` is true) or has space (if it is false). Also returns if
    /// the WAL has failed.
    pub async fn until_full(&self, is_full: bool) {
        let is_so = || (self.is_full() == is_full || self.failure().is_some()).then_some(());
        self.changed.until(is_so).await;
    }

    /// Checks that the WAL has disk space for new writes. If the disk was full, it tries again to create segment files, and
    /// fails with [`WalError::NoSpace`] if there is still no space.
    ///
    /// It does not create the first segment after a server start. The next flush does that, and reports any failure.
    pub async fn space(&self) -> Result<(), WalError> {
        {
            let state = &mut *self.state.borrow_mut();
            if !state.is_full || state.failure.is_some() {
                return Ok(());
            }
            if matches!(state.next, NextSegment::NoSpace) {
                state.next = NextSegment::Wanted;
            }
            if state.spare == Spare::NoSpace {
                state.spare = Spare::Wanted;
            }
        }
        self.changed.notify();
        let is_known = || {
            let state = self.state.borrow();
            let is_over = !state.is_preparing() || state.failure.is_some() || state.closed;
            is_over.then_some(state.is_full)
        };
        if self.changed.until(is_known).await {
            Err(WalError::NoSpace)
        } else {
            Ok(())
        }
    }

    /// The free disk space in bytes, as measured when the last WAL segment was prepared.
    pub fn free_bytes(&self) -> u64 {
        self.state.borrow().free_bytes
    }

    pub fn reserve(&self) -> Option<&Reserve> {
        self.config.reserve.as_deref()
    }

    /// Lets the records that are appended in this turn use the disk reserve.
    pub fn allow_reserve(&self, allowance: Allowance) {
        let state = &mut *self.state.borrow_mut();
        state.allowance = state.allowance.max(allowance);
    }

    /// Frees a part of the disk reserve after `error`, if the waiting records may use it. Returns whether to try again.
    pub(super) async fn take_reserve(&self, error: &WalError) -> bool {
        let Some(reserve) = self.reserve().filter(|_| *error == WalError::NoSpace) else {
            return false;
        };
        let allowance = match &*self.state.borrow() {
            state if state.has_statements => state.allowance,
            _ => Allowance::Everything,
        };
        allowance != Allowance::Nothing && reserve.take(&self.io, allowance).await
    }

    /// Makes the next flush begin a new segment. Returns the number of the first segment that has no frame yet.
    pub fn switch_segment(&self) -> u32 {
        let state = &mut *self.state.borrow_mut();
        state.wants_switch = true;
        state.durable.segment() + u32::from(state.durable != Position::START)
    }

    /// Whether this flush must begin a new segment. A segment without frames is never skipped.
    pub(super) fn take_switch(&self) -> bool {
        let state = &mut *self.state.borrow_mut();
        std::mem::take(&mut state.wants_switch) && self.write_position(state).offset() > 0
    }

    /// The total size in bytes of this chain's existing segments with numbers below `segment`.
    pub fn bytes_before(&self, segment: u32) -> u64 {
        let state = self.state.borrow();
        state
            .segments
            .range(..segment)
            .map(|(_, bytes)| u64::from(*bytes))
            .sum()
    }

    /// Waits until the next WAL segment is ready, and switches to it. If the disk is full, it uses the spare segment
    /// instead, but only if all waiting records are transaction outcomes (commit or abort decisions).
    pub(super) async fn enter_next_segment(&self) -> Result<(), WalError> {
        {
            let state = &mut *self.state.borrow_mut();
            // A lack of space that was met ahead of need may be over.
            if matches!(state.next, NextSegment::NotNeeded | NextSegment::NoSpace) {
                state.next = NextSegment::Wanted;
            }
        }
        self.changed.notify();
        let mut left = self.changed.until(|| self.next_segment()).await;
        if left == Err(WalError::NoSpace) && self.reserve_spare() {
            self.enter_spare().await?;
            left = self.changed.until(|| self.next_segment()).await;
        }
        self.io.close(left?).await?;
        Ok(())
    }

    /// Switches to the next segment when it is ready; the file of the one that was left.
    fn next_segment(&self) -> Option<Result<FileId, WalError>> {
        let state = &mut *self.state.borrow_mut();
        if let Some(cause) = state.failure {
            return Some(Err(WalError::Failed(cause)));
        }
        match state.next {
            NextSegment::Ready(segment) => {
                assert_eq!(
                    segment.number,
                    state.current().number + 1,
                    "a chain has no gaps"
                );
                let left = state.current.replace(segment);
                state.next = NextSegment::NotNeeded;
                state.segments.insert(segment.number, segment.bytes);
                left.map(|segment| Ok(segment.file))
            }
            NextSegment::NoSpace => Some(Err(WalError::NoSpace)),
            NextSegment::NotNeeded | NextSegment::Wanted | NextSegment::Preparing => None,
        }
    }

    /// Keeps others from the spare segment, if it may be used now.
    fn reserve_spare(&self) -> bool {
        let state = &mut *self.state.borrow_mut();
        let may = state.spare == Spare::Ready
            && !state.has_statements
            && matches!(state.next, NextSegment::NoSpace);
        if may {
            state.spare = Spare::Preparing;
            state.next = NextSegment::Preparing;
        }
        may
    }

    /// Makes the reserved spare segment the next one.
    async fn enter_spare(&self) -> Result<(), WalError> {
        let number = self.state.borrow().current().number + 1;
        let taken = self.config.take_spare(&self.io, number).await;
        let state = &mut *self.state.borrow_mut();
        assert!(
            state.spare == Spare::Preparing,
            "the spare segment was reserved"
        );
        state.spare = Spare::Wanted;
        state.next = match taken {
            Ok(Some(file)) => NextSegment::Ready(Segment {
                number,
                file,
                bytes: self.config.first_segment_bytes,
            }),
            Ok(None) => NextSegment::NoSpace,
            Err(error) => {
                state.failure.get_or_insert(error);
                return Err(WalError::Failed(error));
            }
        };
        Ok(())
    }

    /// Creates the chain's first segment, or uses the spare segment if the disk is full.
    pub(super) async fn first_segment(&self) -> Result<FileId, WalError> {
        let mut made = self.config.prepare_first(&self.io).await.map(Some);
        let may_take = |state: &State<T>| state.spare != Spare::Preparing;
        if made.is_err_and(|error| error.is_no_space()) && may_take(&self.state.borrow()) {
            self.state.borrow_mut().spare = Spare::Preparing;
            made = self.config.take_spare(&self.io, 0).await;
            self.state.borrow_mut().spare = Spare::Wanted;
            self.changed.notify();
        }
        match made {
            Ok(Some(file)) => Ok(file),
            Ok(None) => Err(WalError::NoSpace),
            Err(error) if error.is_no_space() => Err(WalError::NoSpace),
            Err(error) => {
                self.state.borrow_mut().failure.get_or_insert(error);
                Err(WalError::Failed(error))
            }
        }
    }

    /// Returns the position at which the next WAL frame will be written. This is the end of the durable log, or the start
    /// of the current segment if the WAL has just switched to it.
    pub(super) fn write_position(&self, state: &State<T>) -> Position {
        let current = state.current().number;
        if state.durable.segment() == current {
            state.durable
        } else {
            Position::new(current, 0)
        }
    }
}
