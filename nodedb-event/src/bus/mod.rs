//! Merges the cores' event rings into one total order.
//!
//! Each core publishes a low watermark. It holds the watermark down from before it takes a commit timestamp until that
//! commit is in its ring. [`Bus::drain`] loads the clock, then all watermarks, then empties the rings. A core that did
//! not hold its watermark yet can only take timestamps above the loaded clock. So every commit below the clock and all
//! watermarks has been emitted and is *final*. Only final events are shown, ordered by (commit timestamp, shard, LSN).
//!
//! The bus never waits and holds bounded memory. If a ring has overflowed, or too many events wait for a slower core,
//! the window restarts after the gap, and readers get the missing events from the WAL.

mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nodedb_bridge::clock::Clock;
use nodedb_bridge::event::{Emitted, EventBatch};
use nodedb_bridge::port::EventPosition;
use nodedb_bridge::wiring::EventEnds;
use nodedb_types::limits::{STREAM_PENDING_BYTES_MAX, STREAM_WINDOW_BYTES};
use nodedb_types::{CollectionId, CommitTs, threshold};

pub use window::Window;

/// Bytes of a change beside its key and images, in memory.
const EVENT_OVERHEAD: usize = 128;

/// The memory limits of the event bus. They are in bytes, and count events at their stored size.
#[derive(Clone, Copy, Debug)]
pub struct BusLimits {
    pub window_bytes: usize,
    pub pending_bytes_max: usize,
}

impl Default for BusLimits {
    fn default() -> BusLimits {
        BusLimits {
            window_bytes: threshold(STREAM_WINDOW_BYTES, 512),
            pending_bytes_max: threshold(STREAM_PENDING_BYTES_MAX, 1024),
        }
    }
}

/// Tells a reader of write events how to get its next events: take them from memory, read them from the WAL, or wait.
/// [`Bus::next`] returns it.
#[derive(Debug)]
pub enum Next {
    /// The events are still in the bus's in-memory window of recent events. The variant holds their batches and the
    /// position at which the reader continues.
    Window(Vec<Arc<EventBatch>>, EventPosition),
    /// The reader's next events are not in memory. It must read them from the WAL, up to but excluding the commit `before`.
    Log { before: CommitTs },
    /// No further events are ready, so the reader must wait. An event is ready once all earlier events have arrived.
    Wait,
}

/// The event bus, which merges the cores' event rings into one total order and keeps the newest events in memory.
pub struct Bus {
    ends: EventEnds,
    clock: Arc<Clock>,
    limits: BusLimits,
    /// Emitted and not final.
    pending: BTreeMap<EventPosition, EventBatch>,
    pending_bytes: usize,
    window: Window,
    /// Every commit below it is final.
    final_before: CommitTs,
}

impl Bus {
    /// Creates the event bus after the cores have recovered. Earlier commits are available only from the WAL.
    pub fn new(ends: EventEnds, clock: Arc<Clock>, limits: BusLimits) -> Bus {
        let start = CommitTs(clock.now().0 + 1);
        Bus {
            ends,
            clock,
            limits,
            pending: BTreeMap::new(),
            pending_bytes: 0,
            window: Window::new(start, limits.window_bytes),
            final_before: CommitTs(0),
        }
    }

    /// The commit timestamp below which the event order is final. All events of earlier commits have arrived.
    pub fn final_before(&self) -> CommitTs {
        self.final_before
    }

    /// Returns the in-memory buffer of recent events. It holds an event only once all earlier events have arrived from the
    /// cores.
    pub fn window(&self) -> &Window {
        &self.window
    }

    /// The latest timestamp that the commit clock has issued.
    pub fn now(&self) -> CommitTs {
        self.clock.now()
    }

    /// Moves all events out of the cores' rings into the bus. Returns true if more commits are now ready to read, which
    /// means that [`Bus::final_before`] has advanced.
    pub fn drain(&mut self) -> bool {
        let final_before = self.mark();
        for core in 0..self.ends.events.len() {
            self.take(core);
        }
        if self.pending_bytes > self.limits.pending_bytes_max {
            self.leave_to_log();
        }
        let advanced = final_before > self.final_before;
        self.final_before = self.final_before.max(final_before);
        while let Some(entry) = self.pending.first_entry() {
            if entry.key().commit_ts >= self.final_before {
                break;
            }
            let batch = entry.remove();
            self.pending_bytes -= batch_bytes(&batch);
            self.window.push(batch);
        }
        advanced
    }

    /// Whether [`Bus::drain`] has any work to do. The event plane checks this before it sleeps.
    pub fn has_news(&self) -> bool {
        self.mark() > self.final_before || self.ends.events.iter().any(|ring| !ring.is_empty())
    }

    /// Looks for the next events of the sorted `collections`, from the position `from` to just before the commit `before`.
    /// Returns the events if they are in memory. Otherwise it tells the reader to read them from the WAL, or to wait.
    pub fn next(
        &self,
        collections: &[CollectionId],
        from: EventPosition,
        before: CommitTs,
        bytes_max: usize,
    ) -> Next {
        let before = before.min(self.final_before);
        if from.commit_ts >= before {
            return Next::Wait;
        }
        if from.commit_ts < self.window.start() {
            let before = before.min(self.window.start());
            return Next::Log { before };
        }
        let (batches, next) = self.window.read(collections, from, before, bytes_max);
        Next::Window(batches, next.unwrap_or(EventPosition::at(before)))
    }

    /// The clock first, then the marks: see the module's header.
    fn mark(&self) -> CommitTs {
        let now = self.clock.now().0;
        let lows = self.ends.low.iter().map(|m| m.low.load(Ordering::SeqCst));
        CommitTs(lows.fold(now.saturating_add(1), u64::min))
    }

    fn take(&mut self, core: usize) {
        // As many as there are now: whatever the marks cover was pushed before they were loaded.
        let count = self.ends.events[core].slots();
        for _ in 0..count {
            match self.ends.events[core].pop() {
                Ok(Emitted::Batch(batch)) => self.keep(batch),
                Ok(Emitted::Overflow { .. }) => self.leave_to_log(),
                Err(_) => break,
            }
        }
        // A core that found its ring full may sleep until there is room to say so. All that the
        // ring held then is taken in this drain and the next, so one of them took half of it.
        if count * 2 >= self.ends.events[core].buffer().capacity() {
            self.ends.core_wakes[core].notify();
        }
    }

    fn keep(&mut self, mut batch: EventBatch) {
        if batch.commit_ts < self.window.start() || batch.events.is_empty() {
            return;
        }
        self.pending_bytes += batch_bytes(&batch);
        // A core may emit a commit's changes in one shard as several batches, one per collection.
        while self.pending.contains_key(&position(&batch)) {
            batch.part += 1;
        }
        self.pending.insert(position(&batch), batch);
    }

    /// Everything committed so far is in the log only. What a core left out was committed before
    /// it said so, hence before the clock's present value.
    fn leave_to_log(&mut self) {
        let start = CommitTs(self.clock.now().0 + 1);
        self.window.restart(start);
        self.pending.retain(|place, _| place.commit_ts >= start);
        self.pending_bytes = self.pending.values().map(batch_bytes).sum();
    }
}

/// Returns the position of a batch in the total order of events.
pub fn position(batch: &EventBatch) -> EventPosition {
    EventPosition {
        commit_ts: batch.commit_ts,
        shard: batch.shard,
        lsn: batch.lsn,
        part: batch.part,
    }
}

/// Returns the memory that a batch of events uses, in bytes.
pub fn batch_bytes(batch: &EventBatch) -> usize {
    let image = |image: &Option<Arc<[u8]>>| image.as_ref().map_or(0, |i| i.len());
    let event = |e: &nodedb_bridge::event::WriteEvent| {
        EVENT_OVERHEAD + e.key.len() + image(&e.before) + image(&e.after)
    };
    batch.events.iter().map(event).sum()
}
