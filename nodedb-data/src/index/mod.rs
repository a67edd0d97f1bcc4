//! Index methods. Each instance keeps one index of one collection on one shard.
//!
//! A method implements [`IndexMethod`] and gets one line in [`open`]. [`DynIndexMethod`] is the
//! same trait without associated types; authors of a method need not read it.
//!
//! **Indexes are not versioned.** An index holds exactly the latest applied version of every row,
//! and [`IndexMethod::apply`] changes it during the commit. The query handles MVCC: it removes rows
//! that changed since its snapshot from every answer, and tests their visible versions one by one.
//! So an answer that takes several turns need only be right for rows that did not change meanwhile.
//!
//! **A failure of an index never stops a core** (N1). [`IndexMethod::check_row`] refuses a row before it is
//! logged. If the method fails or panics later all the same, the index becomes invalid: see `erased.rs`.
//!
//! **Nothing may run long** (P2). A step spends units from its [`Turn`] and returns `Pending` when
//! they are gone. State that outlives a turn, such as a cursor or a running ranking, is a value
//! that the query keeps and passes back. It must not rely on positions that `apply` or `work` can
//! move.
//!
//! **Data that grows with the rows lies in [`pages`]**, which may be evicted. After a page miss a
//! step is `Pending` until the page is read ([`step`]).

mod blobs;
mod candidate;
mod codec;
mod directory;
mod entries;
pub(crate) mod erased;
pub mod fault;
pub mod ordered;
pub mod pages;
pub mod snapshot;
mod sparse;
pub mod spatial;
pub mod step;
#[cfg(test)]
pub mod testing;
pub mod text;
pub(crate) mod top;
pub mod vector;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Poll;

use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::op::vector::{Effort, metric_of, sparse_column};
use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_bridge::plan::{Direction, TextStatistics};
use nodedb_types::limits::CHUNK_IDS;
use nodedb_types::row::RowView;
use nodedb_types::row::stub::OutOfLine;
use nodedb_types::{Collection, Failure, Index, Result, SqlState, Surrogate};

use self::pages::Pages;
use self::step::Step;
use crate::pace::{Budget, Turn};
use crate::row_set::{BlockSet, RowSet};
use crate::store::buffer_pool::BufferPool;
use crate::store::prefix_filter::PrefixFilters;

pub use entries::EntrySink;
pub use erased::{DynIndexMethod, HashScan, Ranking, Source};
pub use snapshot::{IndexSnapshot, LoadedPart, SnapshotPart};

/// A handle to an index, shared by its shard and the running queries.
pub type SharedIndex = Rc<RefCell<dyn DynIndexMethod>>;

/// Creates an empty index for one shard. If the index method rejects the definition, the returned index is marked invalid.
pub fn open(index: &Index, collection: &Collection, pages: Pages) -> SharedIndex {
    let made = erased::caught(|| make(index, collection, pages.clone()));
    let method = made.unwrap_or_else(|cause| erased::invalid(pages, cause));
    let name = format!("{} ({})", index.name, index.method);
    method.borrow_mut().call(name);
    method
}

/// Measures the memory that an index takes on one shard before it has any rows (B2). Any thread may call it. The result is 0
/// in a program whose allocator does not count.
pub fn empty_bytes(index: &Index, collection: &Collection) -> usize {
    let budget = Rc::new(Budget::new(u32::MAX));
    let pool = BufferPool::new(usize::MAX, false, budget, Box::new(|_| ()));
    nodedb_types::budget::measure(|| make(index, collection, Pages::new(&pool))).1
}

/// Each index method has one line here.
fn make(index: &Index, collection: &Collection, pages: Pages) -> Result<SharedIndex> {
    match index.method.as_str() {
        "btree" | "hash" if index.is_natural() => {
            erased::share(ordered::Ordered::open(index, collection, pages)?)
        }
        "btree" => erased::share(ordered::Composite::open(index, collection, pages)),
        "gin" | "gist" => erased::share(ordered::Inverted::open(index, collection, pages)?),
        "fulltext" => erased::share(text::FullText::open(index, collection, pages)?),
        "hnsw" if let Some(column) = sparse_column(collection, index) => {
            erased::share(sparse::SparseVectors::new(column, metric_of(index), pages))
        }
        "hnsw" => erased::share(vector::Vectors::open(index, collection, pages)?),
        "rtree" => erased::share(spatial::SpatialIndex::open(index, collection, pages)?),
        other => Err(Failure::new(
            SqlState::UndefinedObject,
            format!("access method \"{other}\" does not exist"),
        )),
    }
}

/// The three-valued result of a predicate for one block of row ids: the rows where it is true and the rows where it is
/// unknown. The two sets are disjoint. For all other live rows the predicate is false.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Truth {
    pub yes: BlockSet,
    pub unknown: BlockSet,
}

/// The estimated result size and cost of a predicate, used to choose the order of evaluation. It need not be accurate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// The estimated number of rows for which the predicate is true.
    pub rows: u64,
    /// The one-time cost that remains before the index can return matches for the predicate, in work units (about 100 ns of
    /// CPU time each). It is 0 once that preparation is done.
    pub setup: u64,
    /// The cost of evaluating the predicate for all rows through the index, in work units (about 100 ns of CPU time each).
    /// It excludes `setup`. Fewer rows cost less.
    pub whole: u64,
    /// The cost of testing the predicate on one row that has already been read, in work units (about 100 ns of CPU time
    /// each).
    pub row: u32,
}

/// The result of a ranking by an index, such as a vector or full-text search: the best rows that pass the query's filter,
/// with statistics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ranked {
    /// The top-k rows of the search as (score, row id), best first. All rows that tie with the k-th are included, in any
    /// order. Rows without a score are left out, and rows whose distance or relevance is NaN come last.
    pub rows: Vec<(f64, u32)>,
    /// After [`IndexMethod::defer_scores`]: rows that may be among the best and were not scored, each with a lower bound of
    /// its distance, by ascending row id. If such a row is also in `rows`, it has an upper bound there.
    pub deferred: Vec<(f64, u32)>,
    /// The name of the algorithm with which the index found the best rows, such as `scan`. It is used only for display.
    pub how: &'static str,
    /// The number of candidate rows among which the search picked the best ones. `scored` says how many of them had their
    /// score computed.
    pub seen: u64,
    /// The number of candidate rows whose score was computed. The others were skipped because a bound on their score ruled
    /// them out.
    pub scored: u64,
    /// The statistics of the approximate search, if the ranking used the graph or the lists of a vector index.
    pub walked: Option<Walked>,
}

/// The statistics of one approximate vector search, in an HNSW graph or in lists of one-bit codes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Walked {
    /// The share of rows that pass the vector search's filter, as a bucket from 0 (at least 70%) to 3 (under 5%). It is
    /// recorded because recall depends on that share.
    pub class: usize,
    pub effort: Effort,
    /// The number of rows whose distance the vector search estimated one by one.
    pub visits: u64,
    /// The number of lists that the vector search scanned.
    pub lists: u64,
    /// The number of one-bit codes that the vector search scanned.
    pub codes: u64,
    /// The number of rows that pass the vector search's filter but are not in the graph or the lists yet, and so were scanned.
    pub unlinked: u64,
    /// Whether the vector search gave up on the HNSW graph and scanned all rows instead. That happens if the graph search
    /// takes too long or finds too few rows.
    pub is_abandoned: bool,
}

impl Walked {
    /// The statistics of a search that has not begun.
    fn new(class: usize, effort: Effort, unlinked: u64) -> Walked {
        Walked {
            class,
            effort,
            visits: 0,
            lists: 0,
            codes: 0,
            unlinked,
            is_abandoned: false,
        }
    }
}

/// The position of a row in an index's order: its order-preserving key bytes and its row id.
pub type OrderPosition = (Box<[u8]>, u32);

/// Checksums of an index's entries, one for each chunk of 1,024 row ids. A checksum is the XOR of the entries' hashes.
/// Chunks whose checksum is zero are left out.
pub type Hashes = BTreeMap<u32, u64>;

/// Computes the checksum of one row's index entries, on any thread.
pub type SlowHash = Box<dyn FnOnce() -> u64 + Send>;

/// Adds one index entry to the checksums that `CHECK COLLECTION` compares. There is one checksum per 1,024 row ids, and
/// the entry's `hash` is XORed into the one for the row id `surrogate`. A second identical call undoes the first.
pub fn mix(hashes: &mut Hashes, surrogate: u32, hash: u64) {
    let chunk = surrogate / CHUNK_IDS;
    let sum = hashes.entry(chunk).or_default();
    *sum ^= hash;
    if *sum == 0 {
        hashes.remove(&chunk);
    }
}

/// The interface that each kind of index implements, such as `btree` or `hnsw`. An instance is one index of one
/// collection on one shard.
pub trait IndexMethod: 'static {
    /// The state for evaluating one predicate with this index. It holds the predicate's encoded constants or analysed
    /// search text, and how far the evaluation has got.
    type Source: 'static;
    /// The state of one search that ranks rows with this index, such as a nearest-neighbour or BM25 search. The query keeps
    /// it between turns.
    type Ranking: 'static;
    /// The progress of `CHECK COLLECTION` while it hashes all entries of the index with [`IndexMethod::poll_hashes`].
    type HashScan: Default + 'static;

    fn pages(&self) -> &Pages;

    /// [Pins](Pages::pin) the pages that [`IndexMethod::apply`] needs for this row change. If all of them are in memory,
    /// the core calls `apply` in the same turn. Otherwise it calls `pin` again later.
    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()>;

    /// Updates the index for a changed table row. An insert passes only `after`, an update passes both, and a delete passes
    /// only `before`.
    ///
    /// Each change is applied once. An index that is being built gets only the changes of rows that the build has passed.
    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()>;

    /// Fails, with 54000 for example, if the index cannot accept the row. It is called before the write is logged, and
    /// before an index build adds the row (N1).
    ///
    /// An implementation must detect every error that the row's values could cause in [`IndexMethod::pin`] or
    /// [`IndexMethod::apply`].
    fn check_row(&self, row: &RowView<'_>) -> Result<()>;

    /// Whether a build passes its rows to [`IndexMethod::collect`] instead of [`IndexMethod::apply`].
    fn is_built_by_sorting(&self) -> bool {
        false
    }

    /// Takes a row that a build has read. The rows come by ascending row id, and `apply` gets their later changes. It reads
    /// no page. Where [`IndexMethod::check_row`] fails, it fails too and takes nothing.
    fn collect(&mut self, surrogate: Surrogate, row: &RowView<'_>, budget: &Budget) -> Result<()> {
        let _ = (surrogate, row, budget);
        Err(Failure::internal("the index is not built by sorting"))
    }

    /// Whether [`IndexMethod::store_collected`] has work left. Until then the index can be neither read nor saved.
    fn has_collected(&self) -> bool {
        false
    }

    /// Sorts and stores the entries of the collected rows. It is called after the last row.
    fn store_collected(&mut self, budget: &Budget) -> Step<()> {
        let _ = budget;
        Ok(())
    }

    /// Whether the index can handle a row without reading `value`, a large value that is stored outside the row. Indexes
    /// cannot read such values, so false means that the index cannot accept the row.
    fn takes_unread(&self, value: &OutOfLine) -> bool {
        let _ = value;
        false
    }

    /// For an index whose exact answers and rankings leave out the rows with an out-of-line value: the indexed column,
    /// and those rows. A query evaluates them itself.
    fn unread(&self) -> Option<(usize, Option<&RowSet>)> {
        None
    }

    /// The rows that have no entry because it would be too long. A query tests them as it tests changed rows. Returns
    /// `None` if `source` is false for all of them.
    fn unindexed(&self, _source: Option<&Self::Source>) -> Option<&RowSet> {
        None
    }

    /// Waits until the index can accept another row (backpressure). An index with a backlog does some of its background
    /// work in this call, because a busy core has no time for [`IndexMethod::work`].
    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()> {
        let _ = turn;
        Poll::Ready(())
    }

    /// Does the work that [`IndexMethod::apply`] has left over, and that the next reader would have to do first.
    fn poll_drained(&mut self, turn: &Turn<'_>) -> Poll<()> {
        let _ = turn;
        Poll::Ready(())
    }

    /// Prepares a predicate for evaluation with this index. Fails if `op` belongs to another index method.
    fn source(&self, op: &IndexOp) -> Result<Self::Source>;

    fn estimate(&self, source: &Self::Source) -> Estimate;

    /// Returns the number of rows that match the predicate, as of the latest applied commit. Returns `None` if the index
    /// cannot count the rows without visiting them.
    fn count(&self, source: &Self::Source) -> Step<Option<u64>> {
        let _ = source;
        Ok(None)
    }

    /// Returns the first block of row ids at or after `from` that may contain a matching row, or `None` if there is none.
    fn poll_next_block(
        &self,
        source: &mut Self::Source,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>>;

    /// Evaluates the predicate for one block of row ids, as of the latest applied commit. The result must be exact for the
    /// rows in `wanted`, or for all rows if that is `None`. The caller ignores the result for other rows.
    ///
    /// Blocks are requested in ascending order, possibly with gaps and repeats. After `Pending`, the call is repeated with
    /// the same `wanted`.
    fn poll_block(
        &self,
        source: &mut Self::Source,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>>;

    /// Evaluates the predicate `source` on one row's values, without reading the index. Returns `None` for SQL's unknown
    /// (NULL). The result must agree with what [`IndexMethod::poll_block`] finds through the index.
    fn matches(&self, source: &Self::Source, row: &RowView<'_>) -> Result<Option<bool>>;

    /// Whether [`IndexMethod::read_entries`] can return these table columns for the predicate (an index-only read).
    fn covers(&self, op: &IndexOp, columns: &[usize]) -> bool {
        let _ = (op, columns);
        false
    }

    /// Continues an index-only scan: appends the column values of the next entries that match the predicate `source` to
    /// `sink`. The values are as of the latest applied commit. Returns true at the end, and false if it must be called
    /// again.
    fn read_entries(
        &self,
        source: &mut Self::Source,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        let _ = (source, sink, budget);
        Err(Failure::internal("the index has no values of columns").into())
    }

    /// Prepares a search that ranks rows by distance or text relevance. `poll_rank` then runs it. Fails if this kind of
    /// index does not support `rank`.
    fn ranking(&self, rank: &IndexRank) -> Result<Self::Ranking> {
        let _ = rank;
        Err(Failure::internal("the index does not rank"))
    }

    /// Gives a top-k search a cutoff: it may skip rows that score worse than `score`, because the caller already has enough
    /// rows that are at least as good. The call is optional, and must come before the first `poll_rank`.
    fn confine(&self, ranking: &mut Self::Ranking, score: f64) {
        let _ = (ranking, score);
    }

    /// Lets a search by distance leave the scores of its best rows to the caller ([`Ranked::deferred`]), which reads these
    /// rows anyway. The call is optional, and must come before the first `poll_rank`.
    fn defer_scores(&self, ranking: &mut Self::Ranking) {
        let _ = ranking;
    }

    /// Tries to make the search `ranking` apply the predicate `source` itself, so that the set of matching rows need not be
    /// built first. Both must use this index. The call is optional, and must come before the first `poll_rank`.
    ///
    /// If it returns true, the search skips rows that do not match, and gives every matching row a score.
    fn restrict(&self, ranking: &mut Self::Ranking, source: &Self::Source) -> bool {
        let _ = (ranking, source);
        false
    }

    /// Runs the search `ranking`, and returns the `k` rows in `allowed` with the best distance or text relevance. After
    /// `Pending`, call it again with the same `allowed` and `k`.
    ///
    /// The result need not be right for rows that change during the search, because the caller rechecks them.
    fn poll_rank(
        &self,
        ranking: &mut Self::Ranking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        let _ = (ranking, allowed, k, turn);
        Poll::Ready(Err(Failure::internal("the index does not rank")))
    }

    /// Computes one row's distance or text relevance for the search `ranking`, from the row's values and without reading
    /// the index. Returns `None` if the row has no score.
    fn score(&self, ranking: &Self::Ranking, row: &RowView<'_>) -> Result<Option<f64>> {
        let _ = (ranking, row);
        Err(Failure::internal("the index does not rank"))
    }

    /// Returns this shard's share of the corpus statistics that BM25 scoring needs, as of the latest applied commit. If the
    /// row set `of` is given, only its rows are counted. `ranking` describes the search, and must not be used for anything
    /// else.
    fn poll_statistics(
        &self,
        ranking: &mut Self::Ranking,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<TextStatistics>> {
        let _ = (ranking, of, turn);
        Poll::Ready(Err(Failure::internal("the index keeps no statistics")))
    }

    /// Computes one row's contribution to the corpus statistics for BM25 scoring. It uses the row's text, and does not read
    /// the index.
    fn row_statistics(&self, ranking: &Self::Ranking, row: &RowView<'_>) -> Result<TextStatistics> {
        let _ = (ranking, row);
        Err(Failure::internal("the index keeps no statistics"))
    }

    /// Returns up to `max` entries that follow `after` in index order, and an empty list at the end. Entries with equal
    /// keys come in ascending row id order in both directions. Only ordered index methods support it.
    fn poll_walk(
        &self,
        direction: Direction,
        after: Option<&OrderPosition>,
        max: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<OrderPosition>>> {
        let _ = (direction, after, max, turn);
        Poll::Ready(Err(Failure::internal("the index does not order")))
    }

    /// Calls `see` with the entries that follow `after`, in the order of [`IndexMethod::poll_walk`], until it returns
    /// false. The caller pays for the work.
    fn walk_from(
        &self,
        direction: Direction,
        after: (&[u8], u32),
        see: &mut dyn FnMut(&[u8], u32) -> bool,
    ) -> Step<()> {
        let _ = (direction, after, see);
        Err(Failure::internal("the index does not order").into())
    }

    /// The filters that tell with which prefixes no entry of [`IndexMethod::walk_from`] begins.
    fn prefix_filters(&self) -> Option<&PrefixFilters> {
        None
    }

    /// Whether an index entry with the key `order` matches the predicate. Returns `None` if the row must be read to decide
    /// that.
    fn holds(&self, source: &Self::Source, order: &[u8]) -> Option<bool> {
        let _ = (source, order);
        None
    }

    /// Returns ranges that contain the [key](IndexMethod::order_bytes) of every row for which the predicate is true.
    /// Returns `None` if there are no such ranges, as in an index without an order.
    fn ranges(&self, source: &Self::Source) -> Option<KeyRanges> {
        let _ = source;
        None
    }

    /// Returns a row's order-preserving key for the first `columns` columns of the index. It is a prefix of the key that
    /// [`IndexMethod::poll_walk`] returns for the row.
    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>> {
        let _ = (row, columns);
        Err(Failure::internal("the index does not order"))
    }

    /// The number of columns in the keys that [`IndexMethod::poll_walk`] returns.
    fn order_columns(&self) -> usize {
        1
    }

    /// The leading table columns whose exact values can be decoded from the keys that [`IndexMethod::poll_walk`] returns.
    fn decodable_columns(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Computes the checksum of the index entries that this row should have, or 0 if it should have none. The checksum is
    /// the XOR of the 64-bit hashes of each (row id, entry) pair. `CHECK COLLECTION` compares it with
    /// [`IndexMethod::poll_hashes`].
    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64>;

    /// Returns [`IndexMethod::row_hash`] as work for another thread, if it is too long for a turn.
    fn slow_row_hash(&self, _: Surrogate, _: &RowView<'_>) -> Option<SlowHash> {
        None
    }

    /// Scans the index and computes checksums of its entries, for `CHECK COLLECTION` to compare with those of the rows
    /// ([`IndexMethod::row_hash`]). Each call continues from `hash_scan` and updates `hashes`, which has one checksum per
    /// 1,024 row ids.
    fn poll_hashes(
        &self,
        hash_scan: &mut Self::HashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>>;

    /// Frees the memory that the index holds outside its pages. It works in small steps, until the rest is cheap to drop at
    /// once. It is called when the index has no readers left.
    fn dismantle(&mut self, budget: &Budget) -> Step<()> {
        let _ = budget;
        Ok(())
    }

    /// Does the index's background work, such as merging sorted runs, until nothing is left to do.
    fn work(&mut self, budget: &Budget) -> Step<()> {
        let _ = budget;
        Ok(())
    }

    /// Whether the index has a backlog of rows for its background work ([`IndexMethod::work`]). A backlog slows queries
    /// down, so even a busy core spends time on it. An index build does not finish until the backlog is empty.
    fn is_behind(&self) -> bool {
        false
    }

    /// Processes about one row of the [index's backlog](IndexMethod::is_behind). Returns false if the backlog is empty.
    fn catch_up(&mut self, budget: &Budget) -> Step<bool> {
        let _ = budget;
        Ok(false)
    }

    /// Whether an index build should add all rows of a shard before it works on the [backlog](IndexMethod::is_behind).
    fn catches_up_last(&self) -> bool {
        false
    }

    /// Tells a vector index that its recall is being sampled. Returns the number of rows in its graph or lists, and the
    /// number of rows added to or removed from them since startup.
    fn begin_sample(&self) -> (u64, u64) {
        (0, 0)
    }

    /// Gets the index ready for a checkpoint, so that [`IndexMethod::save`] has little to copy. For example, it makes
    /// recently added data immutable, so that the checkpoint can share it. More commits may be applied before `save` is
    /// called.
    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<Result<()>> {
        let _ = turn;
        Poll::Ready(Ok(()))
    }

    /// Takes a [`snapshot`] of the index for a checkpoint. Returns `None` if the index is not saved, and must be rebuilt
    /// from the rows at startup.
    ///
    /// It is called between two commits. To keep the turn short, it must not wait or copy more than about 1 MiB.
    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        Ok(None)
    }

    /// Returns the format version of this index method's snapshots, which is the first field of their header. An index
    /// whose snapshot has another version is rebuilt from the rows.
    fn snapshot_version(&self) -> u16 {
        0
    }

    /// Begins to restore an empty index from the snapshot in a checkpoint, given the snapshot's header. `load_part` is then
    /// called for each of its `parts` parts. Fails with XX001 if the header is invalid.
    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        let _ = (header, parts);
        Err(snapshot::malformed("its index method has no snapshots"))
    }

    /// Decodes the next part of the index's saved snapshot at startup. It is called after `load`, for each part in order.
    /// After the last part, the index is fully loaded.
    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        let _ = (part, budget);
        Err(snapshot::malformed("its index method has no snapshots").into())
    }

    /// The bytes of memory that the index uses outside its pages.
    fn bytes(&self) -> usize;
}

/// Whether a smaller score is better in this ranking. That is true for vector and spatial distances, and false for text
/// relevance.
pub fn smallest_first(rank: &IndexRank) -> bool {
    match rank {
        IndexRank::Vector(_) | IndexRank::Sparse(_) | IndexRank::Spatial(_) => true,
        IndexRank::Text(_) => false,
    }
}
