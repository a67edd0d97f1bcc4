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

/// An index as shards and queries share it.
pub type SharedIndex = Rc<RefCell<dyn DynIndexMethod>>;

/// Makes the empty index of one shard. It is invalid if its method refuses the definition.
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

/// A predicate's value for the rows of one block: where it is true and where it is unknown.
/// The two share no row; in all other rows that are alive it is false.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Truth {
    pub yes: BlockSet,
    pub unknown: BlockSet,
}

/// What the order of evaluation is chosen by. It need not be right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// Rows for which the predicate is true.
    pub rows: u64,
    /// Units to be spent before the next block can be answered; 0 once all is prepared.
    pub setup: u64,
    /// Units that answering for all rows takes besides, where fewer rows wanted make it less.
    pub whole: u64,
    /// Units of the row-wise form for one row, beyond reading the row.
    pub row: u32,
}

/// The best rows of an allowed set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ranked {
    /// Best first: all rows that belong to the best `k`, and all others whose score equals the
    /// k-th. Equal scores stand in any order. Rows without a score are left out. A score is
    /// never NaN unless the measure itself is, and then it is worst.
    pub rows: Vec<(f64, u32)>,
    /// How it was done, for people, such as `scan`.
    pub how: &'static str,
    /// Rows that it chose from.
    pub seen: u64,
    /// Those of them that were scored; of the others a bound was enough.
    pub scored: u64,
    /// Set if a graph was searched.
    pub walked: Option<Walked>,
}

/// What the search of a graph did.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Walked {
    /// The [class](nodedb_bridge::op::vector::filter_class) of its filter.
    pub class: usize,
    pub effort: Effort,
    /// Nodes whose distance it estimated.
    pub visits: u64,
    /// Allowed rows that are not in the graph yet, and were scanned.
    pub unlinked: u64,
    /// It became too long or found too few rows, so all rows were scanned.
    pub is_abandoned: bool,
}

/// Where a row stands in an order: order bytes, surrogate.
pub type OrderPosition = (Box<[u8]>, u32);

/// XORs of the hashes of what an index holds, by chunk (surrogate / 1024). Zeros are left out.
pub type Hashes = BTreeMap<u32, u64>;

/// Adds the hash of an entry of `surrogate` to its chunk. Adding it twice takes it out.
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
    /// An op made ready (constants encoded, words analysed) with the cursor of its set form.
    type Source: 'static;
    /// A rank made ready, with the state of its run.
    type Ranking: 'static;
    /// The state of a walk over all entries for [`IndexMethod::poll_hashes`].
    type HashScan: Default + 'static;

    fn pages(&self) -> &Pages;

    /// [Pins](Pages::pin) the pages that [`IndexMethod::apply`] needs for this change. That follows in the same turn
    /// if all of them are in memory; else this is called again.
    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()>;

    /// A row was inserted (`after`), updated (both) or deleted (`before`). Both views are of the
    /// index's collection. It is idempotent: while an index is being built, `before` may not be
    /// in it and `after` may be in it already.
    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()>;

    /// Fails with 54000 or the like for a row that the index cannot take. It must compute everything that can
    /// fail in [`IndexMethod::pin`] and [`IndexMethod::apply`] because of the row's values. It is called before the
    /// write is logged, and before a build adds the row (N1).
    fn check_row(&self, row: &RowView<'_>) -> Result<()>;

    /// Whether the index can take an out-of-line value of one of its columns. It cannot read such a value.
    fn takes_unread(&self, value: &OutOfLine) -> bool {
        let _ = value;
        false
    }

    /// Waits until the index can take another row. A busy core has no units left for
    /// [`IndexMethod::work`], so an index that is behind does some of that work here
    /// (backpressure).
    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()> {
        let _ = turn;
        Poll::Ready(())
    }

    /// Prepares a predicate; fails for an op of another index method.
    fn source(&self, op: &IndexOp) -> Result<Self::Source>;

    fn estimate(&self, source: &Self::Source) -> Estimate;

    /// Rows of the applied state for which the predicate is true, where the index knows their number without
    /// going through them.
    fn count(&self, source: &Self::Source) -> Step<Option<u64>> {
        let _ = source;
        Ok(None)
    }

    /// The first block at or above `from` in which the predicate may be true for a row.
    fn poll_next_block(
        &self,
        source: &mut Self::Source,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>>;

    /// The predicate's value in a block, exact for the applied state and for the rows of
    /// `wanted` (`None`: for all); what it says about other rows is ignored. Blocks are asked in
    /// ascending order, each maybe several times, with gaps; until an answer is ready, it is asked
    /// for with the same `wanted`.
    fn poll_block(
        &self,
        source: &mut Self::Source,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>>;

    /// The row-wise form: the same value from the row alone. `None` is unknown.
    fn matches(&self, source: &Self::Source, row: &RowView<'_>) -> Result<Option<bool>>;

    /// Whether [`IndexMethod::read_entries`] gives these columns of the collection for a predicate.
    fn covers(&self, op: &IndexOp, columns: &[usize]) -> bool {
        let _ = (op, columns);
        false
    }

    /// Appends the columns of the next rows for which the predicate is true, as the applied state has them. True at
    /// the end, false when it is to be called again.
    fn read_entries(
        &self,
        source: &mut Self::Source,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        let _ = (source, sink, budget);
        Err(Failure::internal("the index has no values of columns").into())
    }

    /// Prepares a ranking; fails for a rank of another index method.
    fn ranking(&self, rank: &IndexRank) -> Result<Self::Ranking> {
        let _ = rank;
        Err(Failure::internal("the index does not rank"))
    }

    /// Rows with a worse score than this need not be given, for as many as are wanted with this one
    /// or a better one are known. Told before the ranking begins, if at all.
    fn confine(&self, ranking: &mut Self::Ranking, score: f64) {
        let _ = (ranking, score);
    }

    /// Makes the ranking leave out the rows for which a predicate of this index is not true, if it can do
    /// that without the predicate's set. Returns whether it does. All other rows then have a score. Told
    /// before the ranking begins, if at all.
    fn restrict(&self, ranking: &mut Self::Ranking, source: &Self::Source) -> bool {
        let _ = (ranking, source);
        false
    }

    /// The best `k` rows inside `allowed`, which hold rows alive that have not changed since the
    /// ranking was prepared, and perhaps some that have: those are corrected by the caller.
    /// `allowed` and `k` are the same in all calls of one ranking.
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

    /// The score of a row from the row alone; `None` when it has none.
    fn score(&self, ranking: &Self::Ranking, row: &RowView<'_>) -> Result<Option<f64>> {
        let _ = (ranking, row);
        Err(Failure::internal("the index does not rank"))
    }

    /// This shard's part of the statistics that the ranking's scores need from all shards, as of
    /// the applied state. The ranking was prepared for this alone. `of`: the rows that count, if not all.
    fn poll_statistics(
        &self,
        ranking: &mut Self::Ranking,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<TextStatistics>> {
        let _ = (ranking, of, turn);
        Poll::Ready(Err(Failure::internal("the index keeps no statistics")))
    }

    /// One row's part of these statistics, from the row alone.
    fn row_statistics(&self, ranking: &Self::Ranking, row: &RowView<'_>) -> Result<TextStatistics> {
        let _ = (ranking, row);
        Err(Failure::internal("the index keeps no statistics"))
    }

    /// The next at most `max` entries in the index's order after `after`, for index methods that
    /// order. Equal order bytes come in ascending surrogates in both directions. None at the end.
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

    /// Where a walk may begin that is to meet all entries for which a predicate is true; `None`: at the
    /// start.
    fn walk_from(&self, source: &Self::Source, direction: Direction) -> Option<OrderPosition> {
        let _ = (source, direction);
        None
    }

    /// Whether a predicate is true for no entry from these order bytes on.
    fn is_over(&self, source: &Self::Source, order: &[u8], direction: Direction) -> bool {
        let _ = (source, order, direction);
        false
    }

    /// Whether a predicate is true for an entry with these order bytes. `None`: only the row tells.
    fn holds(&self, source: &Self::Source, order: &[u8]) -> Option<bool> {
        let _ = (source, order);
        None
    }

    /// What the order bytes of a row, as [`IndexMethod::poll_walk`] gives them, begin with for the first
    /// `columns` of the index.
    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>> {
        let _ = (row, columns);
        Err(Failure::internal("the index does not order"))
    }

    /// XOR of the 64-bit hashes of (surrogate, entry) over the entries that this row must have;
    /// 0 when it has none. `CHECK COLLECTION` holds it against [`IndexMethod::poll_hashes`].
    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64>;

    /// The same over the entries that the index holds, by chunk, from the entries themselves.
    /// Adds to `hashes` what it has walked since the last call.
    fn poll_hashes(
        &self,
        hash_scan: &mut Self::HashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>>;

    /// Drops what it holds beside its pages, once nobody reads it any more, until the rest may go at once.
    fn dismantle(&mut self, budget: &Budget) -> Step<()> {
        let _ = budget;
        Ok(())
    }

    /// Background work such as merging runs, until nothing is left to do.
    fn work(&mut self, budget: &Budget) -> Step<()> {
        let _ = budget;
        Ok(())
    }

    /// Whether queries are slower until [`IndexMethod::work`] has caught up with the applied rows. Such work gets a
    /// share of a busy core, and a build waits for it.
    fn is_behind(&self) -> bool {
        false
    }

    /// Does that work for about one row. False if there is none.
    fn catch_up(&mut self, budget: &Budget) -> Step<bool> {
        let _ = budget;
        Ok(false)
    }

    /// The nodes of its graph, and how many were added or removed since the start.
    fn graph_size(&self) -> (u64, u64) {
        (0, 0)
    }

    /// Gets ready for a cheap [`IndexMethod::save`]: finishes or seals what would otherwise have to be
    /// copied. Called before it in turns of its own; commits may come in between.
    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<Result<()>> {
        let _ = turn;
        Poll::Ready(Ok(()))
    }

    /// Takes a snapshot of the index for a checkpoint, between two commits; see [`snapshot`]. It
    /// must return at once and copy at most about 1 MiB. `None`: the index has no snapshot and is
    /// rebuilt from the rows at a start.
    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        Ok(None)
    }

    /// The version that the snapshot's header begins with. An index whose snapshot has another
    /// version is rebuilt from the rows.
    fn snapshot_version(&self) -> u16 {
        0
    }

    /// Begins to load a snapshot into an empty index; `parts` calls of `load_part` follow. Fails
    /// with XX001 for invalid bytes.
    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        let _ = (header, parts);
        Err(snapshot::malformed("its index method has no snapshots"))
    }

    /// Takes in the next part. After the last one the index is whole.
    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        let _ = (part, budget);
        Err(snapshot::malformed("its index method has no snapshots").into())
    }

    /// Memory held beside the pages, bytes.
    fn bytes(&self) -> usize;
}

/// True when the smallest score is the best.
pub fn smallest_first(rank: &IndexRank) -> bool {
    match rank {
        IndexRank::Vector(_) | IndexRank::Spatial(_) => true,
        IndexRank::Text(_) => false,
    }
}
