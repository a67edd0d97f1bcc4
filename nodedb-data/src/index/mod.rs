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

mod candidate;
mod codec;
mod directory;
mod entries;
pub(crate) mod erased;
pub mod fault;
pub mod ordered;
pub mod pages;
pub mod snapshot;
pub mod spatial;
pub mod step;
#[cfg(test)]
pub mod testing;
pub mod text;
mod top;
pub mod vector;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Poll;

use nodedb_bridge::op::vector::Effort;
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

/// Each index method has one line here.
fn make(index: &Index, collection: &Collection, pages: Pages) -> Result<SharedIndex> {
    match index.method.as_str() {
        "btree" if index.is_natural() => {
            erased::share(ordered::Ordered::open(index, collection, pages)?)
        }
        "btree" => erased::share(ordered::Composite::open(index, collection, pages)),
        "gin" | "gist" => erased::share(ordered::Inverted::open(index, collection, pages)?),
        "fulltext" => erased::share(text::FullText::open(index, collection, pages)?),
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
    /// The work units needed before the next block can be evaluated. It is 0 once the predicate is fully prepared.
    pub setup: u64,
    /// The work units for evaluating the predicate for all rows, not counting `setup`. Evaluating it for only some rows
    /// costs less.
    pub whole: u64,
    /// The work units for evaluating the predicate on a single row, not counting the read of the row.
    pub row: u32,
}

/// The result of a ranking by an index, such as a vector or full-text search: the best rows that pass the query's filter,
/// with statistics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ranked {
    /// The best `k` rows as (score, row id), best first, plus all rows that tie with the k-th. Ties are in any order. Rows
    /// without a score are left out.
    ///
    /// A score is NaN only if the row's distance or relevance really is NaN. Such rows rank last.
    pub rows: Vec<(f64, u32)>,
    /// The name of the ranking strategy, for display, such as `scan`.
    pub how: &'static str,
    /// The number of candidate rows that the ranking chose from.
    pub seen: u64,
    /// The number of candidate rows whose score was computed. The others were skipped because a bound on their score ruled
    /// them out.
    pub scored: u64,
    /// The statistics of the HNSW graph search, if the ranking used the graph of a vector index.
    pub walked: Option<Walked>,
}

/// The statistics of one search of an HNSW graph.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Walked {
    /// The [selectivity class](nodedb_bridge::op::vector::filter_class) of the vector search's filter.
    pub class: usize,
    pub effort: Effort,
    /// The number of HNSW graph nodes whose distance the vector search estimated.
    pub visits: u64,
    /// The number of rows that pass the vector search's filter but are not in the HNSW graph yet, and so had to be scanned.
    pub unlinked: u64,
    /// Whether the vector search gave up on the HNSW graph and scanned all rows instead. That happens if the graph search
    /// takes too long or finds too few rows.
    pub is_abandoned: bool,
}

/// The position of a row in an index's order: its order-preserving key bytes and its row id.
pub type OrderPosition = (Box<[u8]>, u32);

/// Checksums of an index's entries, one for each chunk of 1,024 row ids. A checksum is the XOR of the entries' hashes.
/// Chunks whose checksum is zero are left out.
pub type Hashes = BTreeMap<u32, u64>;

/// XORs the hash of an index entry into the checksum of the chunk that contains the row id `surrogate`. Mixing in the same
/// hash again removes it.
pub fn mix(hashes: &mut Hashes, surrogate: u32, hash: u64) {
    let chunk = surrogate / CHUNK_IDS;
    let sum = hashes.entry(chunk).or_default();
    *sum ^= hash;
    if *sum == 0 {
        hashes.remove(&chunk);
    }
}

/// An index of one collection on one shard.
pub trait IndexMethod: 'static {
    /// A predicate that has been prepared for evaluation with this index, by encoding its constants and analysing any
    /// search text. It also holds the position of the block-by-block evaluation.
    type Source: 'static;
    /// A prepared ranking, with the state of its execution.
    type Ranking: 'static;
    /// The state of a walk over all entries for [`IndexMethod::poll_hashes`].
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

    /// Updates the index for a row that was inserted (only `after`), updated (both) or deleted (only `before`). Both views
    /// are rows of the indexed table. The call is idempotent: during an index build, `before` may be missing from the index
    /// and `after` may be in it already.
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

    /// Whether the index can accept a row that has this out-of-line value. Indexes cannot read such values, so this is true
    /// only if the index does not need the value's contents.
    fn takes_unread(&self, value: &OutOfLine) -> bool {
        let _ = value;
        false
    }

    /// Waits until the index can accept another row (backpressure). An index with a backlog does some of its background
    /// work in this call, because a busy core has no time for [`IndexMethod::work`].
    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()> {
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

    /// Evaluates the predicate on a single row, without reading the index. The result equals that of
    /// [`IndexMethod::poll_block`]. `None` means unknown.
    fn matches(&self, source: &Self::Source, row: &RowView<'_>) -> Result<Option<bool>>;

    /// Whether [`IndexMethod::read_entries`] can return these table columns for the predicate (an index-only read).
    fn covers(&self, op: &IndexOp, columns: &[usize]) -> bool {
        let _ = (op, columns);
        false
    }

    /// Appends the columns of the next matching rows to `sink`, reading only the index entries as of the latest applied
    /// commit. Returns true at the end, and false if it must be called again.
    fn read_entries(
        &self,
        source: &mut Self::Source,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        let _ = (source, sink, budget);
        Err(Failure::internal("the index has no values of columns").into())
    }

    /// Prepares a ranking of rows by distance or text score. Fails if `rank` belongs to another index method.
    fn ranking(&self, rank: &IndexRank) -> Result<Self::Ranking> {
        let _ = rank;
        Err(Failure::internal("the index does not rank"))
    }

    /// Tells the ranking that it may omit rows that score worse than `score`. The caller already has enough rows that are
    /// at least as good. This optional call must come before the ranking begins.
    fn confine(&self, ranking: &mut Self::Ranking, score: f64) {
        let _ = (ranking, score);
    }

    /// Tries to make the ranking apply a predicate of the same index itself, so that the predicate's row set need not be
    /// built. Returns true on success. The ranking then skips rows that do not match, and every matching row has a score.
    ///
    /// This optional call must come before the ranking begins.
    fn restrict(&self, ranking: &mut Self::Ranking, source: &Self::Source) -> bool {
        let _ = (ranking, source);
        false
    }

    /// Ranks the live rows in `allowed` and returns the best `k`. `allowed` and `k` must be the same in all calls for one
    /// ranking.
    ///
    /// Some rows may have changed since the ranking was prepared. The caller corrects the result for those.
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

    /// Computes the score of a single row, without reading the index. Returns `None` if the row has no score.
    fn score(&self, ranking: &Self::Ranking, row: &RowView<'_>) -> Result<Option<f64>> {
        let _ = (ranking, row);
        Err(Failure::internal("the index does not rank"))
    }

    /// Returns this shard's full-text statistics, as of the latest applied commit. Scoring needs the statistics of all
    /// shards.
    ///
    /// If the row set `of` is given, only its rows are counted. The caller prepares `ranking` just for this call.
    fn poll_statistics(
        &self,
        ranking: &mut Self::Ranking,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<TextStatistics>> {
        let _ = (ranking, of, turn);
        Poll::Ready(Err(Failure::internal("the index keeps no statistics")))
    }

    /// Computes one row's contribution to the text statistics, without reading the index.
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

    /// Returns the position at which an ordered scan can start without missing an entry that matches the predicate. `None`
    /// means the start of the index.
    fn walk_from(&self, source: &Self::Source, direction: Direction) -> Option<OrderPosition> {
        let _ = (source, direction);
        None
    }

    /// Whether an ordered scan can stop at the key `order`, because neither that key nor any later one matches the
    /// predicate.
    fn is_over(&self, source: &Self::Source, order: &[u8], direction: Direction) -> bool {
        let _ = (source, order, direction);
        false
    }

    /// Whether an index entry with the key `order` matches the predicate. Returns `None` if the row must be read to decide
    /// that.
    fn holds(&self, source: &Self::Source, order: &[u8]) -> Option<bool> {
        let _ = (source, order);
        None
    }

    /// Returns a row's order-preserving key for the first `columns` columns of the index. It is a prefix of the key that
    /// [`IndexMethod::poll_walk`] returns for the row.
    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>> {
        let _ = (row, columns);
        Err(Failure::internal("the index does not order"))
    }

    /// Computes the checksum of the index entries that this row should have, or 0 if it should have none. The checksum is
    /// the XOR of the 64-bit hashes of each (row id, entry) pair. `CHECK COLLECTION` compares it with
    /// [`IndexMethod::poll_hashes`].
    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64>;

    /// Computes checksums of the entries that the index actually holds, using the same hash as [`IndexMethod::row_hash`].
    /// Each call continues the scan and XORs the new entries into `hashes`, which has one checksum for each chunk of row
    /// ids.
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

    /// Whether the index has a backlog of rows that [`IndexMethod::work`] must still process. Queries are slower until
    /// then. Even a busy core gives time to such a backlog, and an index build waits for it.
    fn is_behind(&self) -> bool {
        false
    }

    /// Processes about one row of the [index's backlog](IndexMethod::is_behind). Returns false if the backlog is empty.
    fn catch_up(&mut self, budget: &Budget) -> Step<bool> {
        let _ = budget;
        Ok(false)
    }

    /// Returns the number of nodes in a vector index's HNSW graph, and the number of nodes added or removed since startup.
    fn graph_size(&self) -> (u64, u64) {
        (0, 0)
    }

    /// Prepares the index so that the next [`IndexMethod::save`] has little data to copy, by finishing pending data or
    /// making it immutable. More commits may be applied between this call and `save`.
    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<Result<()>> {
        let _ = turn;
        Poll::Ready(Ok(()))
    }

    /// Takes a [`snapshot`] of the index for a checkpoint. It is called between two commits, must return at once, and may
    /// copy at most about 1 MiB.
    ///
    /// Returns `None` if the index has no snapshot. It is then rebuilt from the rows at startup.
    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        Ok(None)
    }

    /// Returns the format version of this index method's snapshots, which is the first field of their header. An index
    /// whose snapshot has another version is rebuilt from the rows.
    fn snapshot_version(&self) -> u16 {
        0
    }

    /// Begins to load a snapshot into an empty index; `parts` calls of `load_part` follow. Fails
    /// with XX001 for invalid bytes.
    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        let _ = (header, parts);
        Err(snapshot::malformed("its index method has no snapshots"))
    }

    /// Loads the next part of a snapshot. After the last part the index is complete.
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
        IndexRank::Vector(_) | IndexRank::Spatial(_) => true,
        IndexRank::Text(_) => false,
    }
}
