//! Routing: which core gets a request. No other module maps a shard to a core.
//!
//! [`Dispatcher::send_to`] reaches the owner of one shard. [`Dispatcher::scatter`] groups rows, keys or operations by their
//! owners, and [`Scattered::run`] sends the groups.

use std::cmp::Ordering;
use std::sync::Arc;

use nodedb_bridge::key_operation::PlacedOperation;
use nodedb_bridge::op::seek::{Seek, SeekRows};
use nodedb_bridge::plan::{LockRow, RowWrite, StagedRow};
use nodedb_bridge::reply::{Frame, Gathering, ReplyReader};
use nodedb_bridge::request::{Op, Statement};
use nodedb_types::limits::STAGE_CHUNK_BYTES_MAX;
use nodedb_types::{CoreId, Result, ShardId, threshold};
use smallvec::SmallVec;

use super::Dispatcher;
use super::collect::{drain, unexpected};

/// An item, such as a row or a key, that belongs to one shard and so can be routed to a core.
pub trait Routed {
    fn shard(&self) -> ShardId;
}

macro_rules! routed_by_field {
    ($($name:ty),*) => {$(
        impl Routed for $name {
            fn shard(&self) -> ShardId {
                self.shard
            }
        }
    )*};
}

routed_by_field!(RowWrite, StagedRow, LockRow, PlacedOperation);

impl Routed for ShardId {
    fn shard(&self) -> ShardId {
        *self
    }
}

impl<T> Routed for (ShardId, T) {
    fn shard(&self) -> ShardId {
        self.0
    }
}

/// Whether the per-core parts of a statement run in parallel or one after another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// All cores run their parts of the statement at once. Two statements that lock rows in this way can deadlock, because
    /// each may get its locks first on a different core.
    Parallel,
    /// The statement runs on one core at a time, in ascending order of core id. Two such statements take their row locks in
    /// the same order of cores, so they cannot deadlock across cores.
    CoreByCore,
}

impl Pace {
    /// A statement that changes or locks at most this many existing rows visits the cores one after another, which avoids
    /// deadlocks across cores. A larger statement runs on all cores in parallel.
    pub const CORE_BY_CORE_ROWS_MAX: usize = 1000;

    /// Chooses whether a statement that locks `rows` rows visits the cores one after another or in parallel. A small
    /// statement visits them one after another, which avoids deadlocks across cores.
    pub fn for_locking(rows: usize) -> Pace {
        if rows <= threshold(Pace::CORE_BY_CORE_ROWS_MAX, 1) {
            Pace::CoreByCore
        } else {
            Pace::Parallel
        }
    }
}

/// Items grouped by the core that owns them. The groups are in core order, and none is empty. Within a group, the items
/// keep their original order.
pub struct Scattered<T>(Vec<(CoreId, Vec<T>)>);

/// The original positions of items that were grouped by core, with one list for each core's group.
pub struct Positions(Vec<Vec<usize>>);

impl Dispatcher {
    /// The core that owns `shard` in this run.
    fn core_of(&self, shard: ShardId) -> CoreId {
        shard.core(self.cores())
    }

    /// Sends a request to the owner of a shard. Waits while its ring is full.
    pub fn send_to<'a>(
        &'a self,
        shard: ShardId,
        statement: &'a Arc<Statement>,
        op: Op,
    ) -> impl Future<Output = ReplyReader> + 'a {
        self.send(self.core_of(shard), statement, op)
    }

    /// Sends a request to the core that owns `shard`, without waiting. Returns `Err(op)` if the core's ring is full or too
    /// many reply streams are open. [`Dispatcher::send_to`] waits in these cases.
    // The operation is returned on a rare path, so its size does not matter.
    #[allow(clippy::result_large_err)]
    pub fn try_send_to(
        &self,
        shard: ShardId,
        statement: &Arc<Statement>,
        op: Op,
    ) -> Result<ReplyReader, Op> {
        self.try_send(self.core_of(shard), statement, op)
    }

    /// The core that owns all items; `None` if there are no items or several owners. It does not allocate.
    pub fn single_core(&self, items: &[impl Routed]) -> Option<CoreId> {
        let mut cores = items.iter().map(|item| self.core_of(item.shard()));
        let first = cores.next()?;
        cores.all(|core| core == first).then_some(first)
    }

    /// Returns the cores that own the given shards, in ascending order and without duplicates.
    pub fn owners(&self, shards: impl IntoIterator<Item = ShardId>) -> Vec<CoreId> {
        let mut cores: Vec<CoreId> = shards.into_iter().map(|s| self.core_of(s)).collect();
        cores.sort_unstable();
        cores.dedup();
        cores
    }

    /// Sends a request to each core that owns one of `shards`, or to all cores for `None`. Returns the replies in core order.
    pub async fn send_to_owners(
        &self,
        shards: Option<Vec<ShardId>>,
        statement: &Arc<Statement>,
        op: impl Fn() -> Op,
    ) -> Vec<ReplyReader> {
        let Some(shards) = shards else {
            return self.broadcast(statement, |_| op()).await;
        };
        let mut readers = Vec::new();
        for core in self.owners(shards) {
            readers.push(self.send(core, statement, op()).await);
        }
        readers
    }

    /// Sends a seek to each core that can have its rows, and passes their answers to `take`. Returns false if a core has
    /// declined.
    pub async fn seek(
        &self,
        statement: &Arc<Statement>,
        seek: Arc<Seek>,
        take: &mut dyn FnMut(&SeekRows),
    ) -> Result<bool> {
        /// The most answers whose buffers a worker keeps, and the most bytes of each (B1).
        const SPARE_ANSWERS_MAX: usize = 32;
        const SPARE_BYTES_MAX: usize = 16 << 10;
        let spare = &self.0.spare_answers;
        let is_asked = |core: &CoreId| {
            let mut shards = seek.ranges.iter().map(|range| range.shard);
            shards.any(|shard| shard.is_none_or(|shard| self.core_of(shard) == *core))
        };
        let mut missing = self.all_cores().filter(is_asked).count();
        let gathering = (missing > 1).then(|| Gathering::new(missing));
        if missing == usize::from(self.cores()) {
            self.keep_apart();
        }
        let mut readers: SmallVec<Option<ReplyReader>, 4> = SmallVec::with_capacity(missing);
        for core in self.all_cores().filter(is_asked) {
            let buffers = spare.borrow_mut().pop().unwrap_or_default();
            let op = Op::Seek(seek.clone(), buffers);
            let sent = self.send_within(core, statement, op, gathering.as_ref());
            readers.push(Some(sent.await));
        }
        let answers = drain(&mut readers, |_, frame| match frame {
            Frame::Found(mut rows) => {
                missing -= 1;
                take(&rows);
                if rows.clear() <= SPARE_BYTES_MAX && spare.borrow().len() < SPARE_ANSWERS_MAX {
                    spare.borrow_mut().push(rows);
                }
                Ok(())
            }
            other => Err(unexpected(&other)),
        });
        answers.await?;
        Ok(missing == 0)
    }

    /// Groups items by the cores that own them.
    pub fn scatter<T: Routed>(&self, items: impl IntoIterator<Item = T>) -> Scattered<T> {
        Scattered::new(self.cores(), items, |item| self.core_of(item.shard()))
    }

    /// Groups items by core like [`Dispatcher::scatter`]. It also returns their original positions, so that results can be
    /// put back in that order.
    pub fn scatter_with_positions<T: Routed>(&self, items: Vec<T>) -> (Scattered<T>, Positions) {
        let positions = self.scatter(items.iter().map(Routed::shard).zip(0..));
        (self.scatter(items), Positions::of(positions))
    }
}

impl<T> Scattered<T> {
    fn new(cores: u16, items: impl IntoIterator<Item = T>, core_of: impl Fn(&T) -> CoreId) -> Self {
        let mut parts: Vec<_> = (0..cores).map(|core| (CoreId(core), Vec::new())).collect();
        for item in items {
            let core = core_of(&item);
            parts[usize::from(core.0)].1.push(item);
        }
        parts.retain(|(_, items)| !items.is_empty());
        Scattered(parts)
    }

    /// The number of cores that have items.
    pub fn cores(&self) -> usize {
        self.0.len()
    }

    /// Sorts the items within each core's group. The sort is stable.
    pub fn sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        for (_, items) in &mut self.0 {
            items.sort_by(&compare);
        }
    }

    /// Runs `work` on each core's items, and returns the results in core order. The first failure abandons the remaining
    /// work.
    pub async fn run<R>(
        self,
        pace: Pace,
        work: impl AsyncFn(CoreId, Vec<T>) -> Result<R>,
    ) -> Result<Vec<R>> {
        let parts = self.into_iter().map(|(core, items)| work(core, items));
        if pace == Pace::Parallel && parts.len() > 1 {
            return Box::pin(futures::future::try_join_all(parts)).await;
        }
        let mut results = Vec::new();
        for part in parts {
            results.push(part.await?);
        }
        Ok(results)
    }
}

impl<T> IntoIterator for Scattered<T> {
    type Item = (CoreId, Vec<T>);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl Positions {
    fn of(parts: Scattered<(ShardId, usize)>) -> Positions {
        let positions = |(_, part): (_, Vec<(_, usize)>)| part.iter().map(|(_, at)| *at).collect();
        Positions(parts.into_iter().map(positions).collect())
    }

    /// Merges the per-core results back into the original order of the items. There must be one result for each item.
    pub fn gather<R>(self, parts: Vec<Vec<R>>) -> Vec<R> {
        let mut all = Vec::new();
        for (positions, results) in self.0.into_iter().zip(parts) {
            assert_eq!(positions.len(), results.len(), "one result for each item");
            all.extend(positions.into_iter().zip(results));
        }
        all.sort_unstable_by_key(|(at, _)| *at);
        all.into_iter().map(|(_, result)| result).collect()
    }
}

/// Splits the items for one core into chunks that each fit one request.
pub fn into_requests<T>(rows: Vec<T>, bytes_of: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    into_chunks(rows, threshold(STAGE_CHUNK_BYTES_MAX, 128), bytes_of)
}

/// Splits items into chunks of at most `bytes_max` bytes. An item that is larger gets a chunk of its own. Empty input gives
/// one empty chunk.
pub fn into_chunks<T>(
    rows: Vec<T>,
    bytes_max: usize,
    bytes_of: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let mut chunks = Vec::new();
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for row in rows {
        let size = bytes_of(&row);
        if bytes + size > bytes_max && !chunk.is_empty() {
            chunks.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
        bytes += size;
        chunk.push(row);
    }
    chunks.push(chunk);
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_come_back_in_the_order_of_the_items() {
        let shards = [5, 0, 2, 3, 8].map(ShardId);
        let scatter = || Scattered::new(3, shards.into_iter().zip(0..), |item| item.0.core(3));
        let cores: Vec<u16> = scatter().into_iter().map(|(core, _)| core.0).collect();
        assert_eq!(cores, [0, 2]);
        let parts = scatter().into_iter();
        let results = parts.map(|(_, part)| part.iter().map(Routed::shard).collect());
        assert_eq!(Positions::of(scatter()).gather(results.collect()), shards);
    }
}
