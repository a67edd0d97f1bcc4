//! [`IndexMethod`] without its associated types, so that a shard can hold indexes of all methods.
//!
//! The states of queries become boxes that only the method which made them can open.

use std::any::Any;
use std::cell::RefCell;
use std::rc::Rc;
use std::task::Poll;

use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_bridge::plan::{Direction, TextStatistics};
use nodedb_types::row::RowView;
use nodedb_types::row::stub::OutOfLine;
use nodedb_types::{Result, Surrogate};

use super::pages::Pages;
use super::step::Step;
use super::{
    EntrySink, Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, OrderPosition, Ranked,
    SharedIndex, Truth,
};
use crate::pace::{Budget, Turn};
use crate::set::{BlockSet, RowSet};

/// A prepared predicate of some index method.
pub struct Source(Box<dyn Any>);

/// A prepared ranking of some index method.
pub struct Ranking(Box<dyn Any>);

/// A walk over the entries of some index method.
pub struct HashScan(Box<dyn Any>);

fn own<T: 'static>(state: &dyn Any) -> &T {
    state
        .downcast_ref()
        .expect("a state returns to the index method that made it")
}

fn own_mut<T: 'static>(state: &mut dyn Any) -> &mut T {
    state
        .downcast_mut()
        .expect("a state returns to the index method that made it")
}

/// Wraps an index for a shard.
pub(crate) fn share<E: IndexMethod>(method: E) -> Result<SharedIndex> {
    Ok(Rc::new(RefCell::new(Erased(method, String::new()))))
}

/// An index and its name.
struct Erased<E>(E, String);

/// See the methods of [`IndexMethod`].
pub trait DynIndexMethod {
    /// Names the index for people: its name and method, such as `packages_text (fulltext)`.
    fn call(&mut self, name: String);

    /// What it was called.
    fn describe(&self) -> &str;
    fn pages(&self) -> &Pages;
    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()>;
    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()>;
    fn check_row(&self, row: &RowView<'_>) -> Result<()>;
    fn takes_unread(&self, value: &OutOfLine) -> bool;
    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()>;
    fn source(&self, op: &IndexOp) -> Result<Source>;
    fn estimate(&self, source: &Source) -> Estimate;
    fn count(&self, source: &Source) -> Step<Option<u64>>;
    fn poll_next_block(
        &self,
        source: &mut Source,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>>;
    fn poll_block(
        &self,
        source: &mut Source,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>>;
    fn matches(&self, source: &Source, row: &RowView<'_>) -> Result<Option<bool>>;
    fn covers(&self, op: &IndexOp, columns: &[usize]) -> bool;
    fn read_entries(
        &self,
        source: &mut Source,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool>;
    fn ranking(&self, rank: &IndexRank) -> Result<Ranking>;
    fn confine(&self, ranking: &mut Ranking, score: f64);
    fn restrict(&self, ranking: &mut Ranking, source: &Source) -> bool;
    fn poll_rank(
        &self,
        ranking: &mut Ranking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>>;
    fn score(&self, ranking: &Ranking, row: &RowView<'_>) -> Result<Option<f64>>;
    fn poll_statistics(
        &self,
        ranking: &mut Ranking,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<TextStatistics>>;
    fn row_statistics(&self, ranking: &Ranking, row: &RowView<'_>) -> Result<TextStatistics>;
    fn poll_walk(
        &self,
        direction: Direction,
        after: Option<&OrderPosition>,
        max: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<OrderPosition>>>;
    fn walk_from(&self, source: &Source, direction: Direction) -> Option<OrderPosition>;
    fn is_over(&self, source: &Source, order: &[u8], direction: Direction) -> bool;
    fn holds(&self, source: &Source, order: &[u8]) -> Option<bool>;
    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>>;
    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64>;
    fn hash_scan(&self) -> HashScan;
    fn poll_hashes(
        &self,
        hash_scan: &mut HashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>>;
    fn work(&mut self, budget: &Budget) -> Step<()>;
    fn is_behind(&self) -> bool;
    fn catch_up(&mut self, budget: &Budget) -> Step<bool>;
    fn graph_size(&self) -> (u64, u64);
    fn dismantle(&mut self, budget: &Budget) -> Step<()>;
    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<Result<()>>;
    fn save(&mut self) -> Result<Option<IndexSnapshot>>;
    fn snapshot_version(&self) -> u16;
    fn load(&mut self, header: &[u8], parts: usize) -> Result<()>;
    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()>;
    fn bytes(&self) -> usize;
}

impl<E: IndexMethod> DynIndexMethod for Erased<E> {
    fn call(&mut self, name: String) {
        self.1 = name;
    }

    fn describe(&self) -> &str {
        &self.1
    }

    fn pages(&self) -> &Pages {
        self.0.pages()
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        self.0.pin(surrogate, before, after)
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let applied = self.0.apply(surrogate, before, after);
        self.0.pages().unpin();
        applied
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.0.check_row(row)
    }

    fn takes_unread(&self, value: &OutOfLine) -> bool {
        self.0.takes_unread(value)
    }

    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()> {
        super::step::leave(self.0.pages().collect(turn.budget));
        self.0.poll_ready(turn)
    }

    fn source(&self, op: &IndexOp) -> Result<Source> {
        Ok(Source(Box::new(self.0.source(op)?)))
    }

    fn estimate(&self, source: &Source) -> Estimate {
        self.0.estimate(own(&*source.0))
    }

    fn count(&self, source: &Source) -> Step<Option<u64>> {
        self.0.count(own(&*source.0))
    }

    fn poll_next_block(
        &self,
        source: &mut Source,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        self.0.poll_next_block(own_mut(&mut *source.0), from, turn)
    }

    fn poll_block(
        &self,
        source: &mut Source,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        self.0
            .poll_block(own_mut(&mut *source.0), block, wanted, turn)
    }

    fn matches(&self, source: &Source, row: &RowView<'_>) -> Result<Option<bool>> {
        self.0.matches(own(&*source.0), row)
    }

    fn covers(&self, op: &IndexOp, columns: &[usize]) -> bool {
        self.0.covers(op, columns)
    }

    fn read_entries(
        &self,
        source: &mut Source,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        self.0.read_entries(own_mut(&mut *source.0), sink, budget)
    }

    fn ranking(&self, rank: &IndexRank) -> Result<Ranking> {
        Ok(Ranking(Box::new(self.0.ranking(rank)?)))
    }

    fn confine(&self, ranking: &mut Ranking, score: f64) {
        self.0.confine(own_mut(&mut *ranking.0), score);
    }

    fn restrict(&self, ranking: &mut Ranking, source: &Source) -> bool {
        self.0.restrict(own_mut(&mut *ranking.0), own(&*source.0))
    }

    fn poll_rank(
        &self,
        ranking: &mut Ranking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        self.0.poll_rank(own_mut(&mut *ranking.0), allowed, k, turn)
    }

    fn score(&self, ranking: &Ranking, row: &RowView<'_>) -> Result<Option<f64>> {
        self.0.score(own(&*ranking.0), row)
    }

    fn poll_statistics(
        &self,
        ranking: &mut Ranking,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<TextStatistics>> {
        self.0.poll_statistics(own_mut(&mut *ranking.0), of, turn)
    }

    fn row_statistics(&self, ranking: &Ranking, row: &RowView<'_>) -> Result<TextStatistics> {
        self.0.row_statistics(own(&*ranking.0), row)
    }

    fn poll_walk(
        &self,
        direction: Direction,
        after: Option<&OrderPosition>,
        max: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<OrderPosition>>> {
        self.0.poll_walk(direction, after, max, turn)
    }

    fn walk_from(&self, source: &Source, direction: Direction) -> Option<OrderPosition> {
        self.0.walk_from(own(&*source.0), direction)
    }

    fn is_over(&self, source: &Source, order: &[u8], direction: Direction) -> bool {
        self.0.is_over(own(&*source.0), order, direction)
    }

    fn holds(&self, source: &Source, order: &[u8]) -> Option<bool> {
        self.0.holds(own(&*source.0), order)
    }

    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>> {
        self.0.order_bytes(row, columns)
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        self.0.row_hash(surrogate, row)
    }

    fn hash_scan(&self) -> HashScan {
        HashScan(Box::new(E::HashScan::default()))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut HashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        self.0.poll_hashes(own_mut(&mut *hash_scan.0), hashes, turn)
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        self.0.pages().collect(budget)?;
        self.0.work(budget)?;
        self.0.pages().collect(budget)
    }

    fn is_behind(&self) -> bool {
        self.0.is_behind()
    }

    fn catch_up(&mut self, budget: &Budget) -> Step<bool> {
        self.0.catch_up(budget)
    }

    fn graph_size(&self) -> (u64, u64) {
        self.0.graph_size()
    }

    fn dismantle(&mut self, budget: &Budget) -> Step<()> {
        self.0.dismantle(budget)?;
        self.0.pages().dismantle(budget)
    }

    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<Result<()>> {
        if self.0.pages().collect(turn.budget).is_err() {
            return Poll::Pending;
        }
        self.0.poll_prepare_save(turn)
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        self.0.save()
    }

    fn snapshot_version(&self) -> u16 {
        self.0.snapshot_version()
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        self.0.load(header, parts)
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.0.load_part(part, budget)
    }

    fn bytes(&self) -> usize {
        self.0.bytes() + self.0.pages().bytes()
    }
}
