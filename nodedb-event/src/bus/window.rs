//! The newest final events, in order.

use std::collections::VecDeque;
use std::sync::Arc;

use nodedb_bridge::event::EventBatch;
use nodedb_bridge::port::EventPosition;
use nodedb_types::{CollectionId, CommitTs};

use super::{batch_bytes, position};

/// An in-memory buffer of recent events, in commit order.
///
/// It has no gaps from [`Window::start`] on. An event is added only after all earlier events have arrived.
pub struct Window {
    start: CommitTs,
    batches: VecDeque<Arc<EventBatch>>,
    bytes: usize,
    bytes_max: usize,
}

impl Window {
    pub fn new(start: CommitTs, bytes_max: usize) -> Window {
        Window {
            start,
            batches: VecDeque::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// The commit timestamp at which the window starts. Earlier commits are only in the WAL.
    pub fn start(&self) -> CommitTs {
        self.start
    }

    /// Appends the next batch in order. While the window exceeds its size limit, it evicts whole commits, oldest first.
    pub fn push(&mut self, batch: EventBatch) {
        debug_assert!(
            self.batches
                .back()
                .is_none_or(|last| position(last) < position(&batch))
        );
        self.bytes += batch_bytes(&batch);
        self.batches.push_back(Arc::new(batch));
        while self.bytes > self.bytes_max {
            let Some(oldest) = self.batches.front().map(|b| b.commit_ts) else {
                return;
            };
            while self.batches.front().is_some_and(|b| b.commit_ts == oldest) {
                let gone = self.batches.pop_front().expect("it was looked at");
                self.bytes -= batch_bytes(&gone);
            }
            self.start = CommitTs(oldest.0 + 1);
        }
    }

    /// Discards all events that are buffered in memory, and continues buffering at the commit `start`. Readers must then
    /// get earlier commits from the WAL.
    pub fn restart(&mut self, start: CommitTs) {
        self.batches.clear();
        self.bytes = 0;
        self.start = self.start.max(start);
    }

    /// Iterates over the event batches with commit timestamps at or above `first`.
    pub fn since(&self, first: CommitTs) -> impl Iterator<Item = &EventBatch> {
        let at = self.batches.partition_point(|b| b.commit_ts < first);
        self.batches.range(at..).map(|batch| &**batch)
    }

    /// Reads the event batches that change one of the sorted `collections`, starting at the position `from` and stopping
    /// before the commit `before`. It reads at most about `bytes_max` bytes. Also returns the position at which to
    /// continue, or `None` if there are no more batches.
    ///
    /// If a batch is split into parts, the read never stops between them. The reader might continue from the WAL, where the
    /// parts are numbered differently.
    pub fn read(
        &self,
        collections: &[CollectionId],
        from: EventPosition,
        before: CommitTs,
        bytes_max: usize,
    ) -> (Vec<Arc<EventBatch>>, Option<EventPosition>) {
        let first = self.batches.partition_point(|b| position(b) < from);
        let mut found = Vec::new();
        let mut bytes = 0;
        for batch in self.batches.range(first..) {
            if batch.commit_ts >= before {
                break;
            }
            if bytes >= bytes_max && batch.part == 0 {
                return (found, Some(position(batch)));
            }
            let is_wanted = |id| collections.binary_search(id).is_ok();
            if batch.events.iter().any(|e| is_wanted(&e.collection)) {
                bytes += batch_bytes(batch);
                found.push(batch.clone());
            }
        }
        (found, None)
    }
}

#[cfg(test)]
mod tests {
    use nodedb_bridge::event::WriteEvent;
    use nodedb_types::{Lsn, ShardId};

    use super::*;
    use crate::tests::node::{COLLECTION, insert};

    /// A commit that changed two collections in one shard is two parts of one place.
    #[test]
    fn a_read_goes_on_behind_all_parts_of_a_place() {
        let other = CollectionId(COLLECTION.0 + 1);
        let batch = |ts: u64, part: u32, collection| EventBatch {
            memory: Default::default(),
            shard: ShardId(0),
            lsn: Lsn(ts),
            part,
            commit_ts: CommitTs(ts),
            events: vec![WriteEvent {
                collection,
                ..insert(CommitTs(ts), ts as i64)
            }],
        };
        let mut window = Window::new(CommitTs(1), 1 << 20);
        for ts in 1..=3 {
            window.push(batch(ts, 0, COLLECTION));
            window.push(batch(ts, 1, other));
        }
        for of in [COLLECTION, other] {
            let mut at = EventPosition::at(CommitTs(1));
            let mut seen = Vec::new();
            loop {
                let (found, next) = window.read(&[of], at, CommitTs(9), 1);
                seen.extend(found.iter().map(|b| b.commit_ts.0));
                match next {
                    Some(next) => at = next,
                    None => break,
                }
                assert!(seen.len() < 9, "it reads the same again");
            }
            assert_eq!(seen, [1, 2, 3]);
        }
    }
}
