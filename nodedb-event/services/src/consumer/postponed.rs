//! Events that a handler has left for later, such as those of locked rows.
//!
//! They are only in memory. While there are any, the consumer's position stays before the oldest one. So a new source
//! finds them again after a restart, and `WAIT FOR CONSUMER` and the lag include them. The events in between are then
//! read again too, so only a handler whose work can be repeated may postpone.

use nodedb_transaction::catalog::consumer::Position;
use nodedb_types::CommitTs;

use super::Batch;

/// With so many bytes of postponed events, a consumer reads no new events.
pub const BYTES_MAX: usize = 32 << 20;
/// The pause between two passes over the postponed events is this multiple of the last pass, within the bounds below.
pub const PAUSE_FACTOR: u64 = 4;
pub const PAUSE_NS_MIN: u64 = 250_000_000;
const PAUSE_NS_MAX: u64 = 10_000_000_000;

/// The postponed events of one consumer, and the time of the next pass over them.
pub struct Postponed<E> {
    /// In commit order, each with the position before its commit.
    events: Vec<(E, Position)>,
    bytes: usize,
    due_ns: Option<u64>,
    /// The start of the pass that is running.
    began_ns: Option<u64>,
}

impl<E> Default for Postponed<E> {
    fn default() -> Postponed<E> {
        Postponed {
            events: Vec::new(),
            bytes: 0,
            due_ns: None,
            began_ns: None,
        }
    }
}

impl<E> Postponed<E> {
    pub fn push(&mut self, event: E, commit_ts: CommitTs, bytes: usize) {
        self.events.push((event, Position::at(commit_ts)));
        self.bytes += bytes;
    }

    /// The position before the oldest postponed event, which the consumer must not pass.
    pub fn oldest(&self) -> Option<Position> {
        self.events.first().map(|(_, position)| position.clone())
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// The time of the next pass, as [`Postponed::refill`] has set it. `None` without postponed events.
    pub fn due_ns(&self) -> Option<u64> {
        self.due_ns
    }

    /// Moves all postponed events into `batch`, if the batch is empty and a pass is due. The batch keeps its end.
    pub fn refill(&mut self, batch: &mut Batch<E>, now_ns: u64) {
        if !batch.events.is_empty() {
            return;
        }
        let spent_ns = now_ns.saturating_sub(self.began_ns.take().unwrap_or(now_ns));
        let pause_ns = (spent_ns * PAUSE_FACTOR).clamp(PAUSE_NS_MIN, PAUSE_NS_MAX);
        if self.events.is_empty() || now_ns < *self.due_ns.get_or_insert(now_ns + pause_ns) {
            return;
        }
        for (event, position) in std::mem::take(self).events {
            batch.events.push(event);
            batch.positions.push(position);
        }
        self.began_ns = Some(now_ns);
    }
}
