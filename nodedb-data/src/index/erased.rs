//! [`IndexMethod`] without its associated types, so that a shard can hold indexes of all methods.
//!
//! The states of queries become boxes that only the method which made them can open.
//!
//! This is also where an index becomes **invalid** (N1). The calls that change an index return no failure. If the
//! method fails or panics in one of them, it is dropped with all its pages, because it may be half changed. From then
//! on changes have no effect, and every read fails, also that of a running query. Checkpoints keep the cause.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::task::Poll;

use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_bridge::plan::{Direction, TextStatistics};
use nodedb_types::row::RowView;
use nodedb_types::row::stub::OutOfLine;
use nodedb_types::{Failure, Result, SqlState, Surrogate};

use super::pages::Pages;
use super::step::{Step, Stop};
use super::{
    EntrySink, Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, OrderPosition, Ranked,
    SharedIndex, SlowHash, Truth,
};
use crate::executor::message_of;
use crate::pace::{Budget, Turn};
use crate::row_set::{BlockSet, RowSet};
use crate::store::prefix_filter::PrefixFilters;

/// The state for evaluating one predicate with an index. Its concrete type depends on the index method, and is erased
/// here.
pub struct Source(Box<dyn Any>);

/// The state of one search that ranks rows by distance or text relevance. Its concrete type depends on the index
/// method, and is erased here.
pub struct Ranking(Box<dyn Any>);

/// The type-erased state of a scan that hashes all entries of an index, for `CHECK COLLECTION`.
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

/// Wraps an index in the type-erased, shared handle that a shard holds.
pub(crate) fn share<E: IndexMethod>(method: E) -> Result<SharedIndex> {
    Ok(Erased::shared(method.pages().clone(), Ok(method)))
}

/// Creates an index that is already marked invalid. `cause` is the error that made it so.
pub(super) fn invalid(pages: Pages, cause: Failure) -> SharedIndex {
    // The type of a method that is absent does not matter.
    Erased::<super::ordered::Ordered>::shared(pages, Err(cause))
}

/// Runs code of an index method, and turns its panic into XX000.
pub(super) fn caught<T, E: From<Failure>>(call: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let message = format!("an index method panicked: {}", message_of(&*panic));
        Err(Failure::internal(message).into())
    })
}

/// An index and its name.
struct Erased<E> {
    /// The index, or why it is invalid.
    method: Result<E>,
    /// Empty once it is invalid.
    pages: Pages,
    name: String,
    /// See [`DynIndexMethod::take_new_cause`].
    is_cause_taken: bool,
    /// Test: the next change of a row fails, with a panic if this is true.
    planted: Option<bool>,
}

impl<E: IndexMethod> Erased<E> {
    fn shared(pages: Pages, method: Result<E>) -> SharedIndex {
        Rc::new(RefCell::new(Erased {
            method,
            pages,
            name: String::new(),
            is_cause_taken: false,
            planted: None,
        }))
    }

    /// The method for a reader. If the index is invalid, control plans the statement again without it.
    fn valid(&self) -> Result<&E> {
        self.method.as_ref().map_err(|_| {
            let message = format!("index {} became invalid while the statement ran", self.name);
            Failure::new(SqlState::SerializationFailure, message).for_new_plan()
        })
    }

    /// Runs a step that changes the index, and makes the index invalid if it fails. The result for an invalid index is
    /// the default value. Never returns [`Stop::Failed`].
    fn step<T: Default>(&mut self, step: impl FnOnce(&mut E) -> Step<T>) -> Step<T> {
        let Ok(method) = &mut self.method else {
            return Ok(T::default());
        };
        match caught(|| step(method)) {
            Err(Stop::Failed(cause)) => {
                self.invalidate(cause);
                Ok(T::default())
            }
            stepped => stepped,
        }
    }

    /// Runs a change that cannot stop early. A failure makes the index invalid.
    fn change<T: Default>(&mut self, change: impl FnOnce(&mut E) -> Result<T>) -> T {
        self.step(|method| Ok(change(method)?)).unwrap_or_default()
    }

    /// Runs a change that may take several turns. A failure makes the index invalid.
    fn poll(&mut self, poll: impl FnOnce(&mut E) -> Poll<Result<()>>) -> Poll<()> {
        if self.change(|method| Ok(poll(method)?.is_pending())) {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }
}

/// The object-safe form of [`IndexMethod`], without associated types. Most methods are documented there.
pub trait DynIndexMethod {
    /// Gives the index the label that `describe` returns, such as `packages_text (fulltext)`. ("Call" here means "to
    /// name".)
    fn call(&mut self, name: String);

    /// Returns the index's name and method for display, such as `packages_text (fulltext)`.
    fn describe(&self) -> &str;

    /// Marks the index as invalid. An index that is already invalid keeps its first cause.
    fn invalidate(&mut self, cause: Failure);

    /// Why the index is invalid, if it is.
    fn cause(&self) -> Option<&Failure>;

    /// If the index is invalid, fails with the error that made it so.
    fn check_valid(&self) -> Result<()> {
        self.cause().cloned().map_or(Ok(()), Err)
    }

    /// Returns the error that made the index invalid, but only once, so that it is not reported twice.
    fn take_new_cause(&mut self) -> Option<Failure>;

    /// Injects a fault for a test. The next [`DynIndexMethod::apply`] panics if `panics` is true, and fails with an error
    /// otherwise.
    fn plant(&mut self, panics: bool);
    fn pages(&self) -> &Pages;
    fn pin(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    );
    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    );
    fn check_row(&self, row: &RowView<'_>) -> Result<()>;
    fn is_built_by_sorting(&self) -> bool;
    fn collect(&mut self, surrogate: Surrogate, row: &RowView<'_>, budget: &Budget) -> Result<()>;
    fn has_collected(&self) -> bool;
    fn store_collected(&mut self, budget: &Budget) -> Step<()>;
    fn takes_unread(&self, value: &OutOfLine) -> bool;
    fn unread(&self) -> Option<(usize, Option<&RowSet>)>;
    fn unindexed(&self, source: Option<&Source>) -> Option<&RowSet>;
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
    fn defer_scores(&self, ranking: &mut Ranking);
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
    fn walk_from(
        &self,
        direction: Direction,
        after: (&[u8], u32),
        see: &mut dyn FnMut(&[u8], u32) -> bool,
    ) -> Step<()>;
    fn prefix_filters(&self) -> Option<&PrefixFilters>;
    fn holds(&self, source: &Source, order: &[u8]) -> Option<bool>;
    fn ranges(&self, source: &Source) -> Option<KeyRanges>;
    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>>;
    fn order_columns(&self) -> usize;
    fn decodable_columns(&self) -> Vec<usize>;
    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64>;
    fn slow_row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Option<SlowHash>;
    fn hash_scan(&self) -> HashScan;
    fn poll_hashes(
        &self,
        hash_scan: &mut HashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>>;
    fn work(&mut self, budget: &Budget) -> Step<()>;
    fn is_behind(&self) -> bool;
    fn catches_up_last(&self) -> bool;
    fn catch_up(&mut self, budget: &Budget) -> Step<bool>;
    fn begin_sample(&self) -> (u64, u64);
    fn dismantle(&mut self, budget: &Budget) -> Step<()>;
    fn poll_drained(&mut self, turn: &Turn<'_>) -> Poll<()>;
    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<()>;
    fn save(&mut self) -> Option<IndexSnapshot>;
    fn snapshot_version(&self) -> u16;
    fn load(&mut self, header: &[u8], parts: usize);
    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()>;
    fn bytes(&self) -> usize;
}

impl<E: IndexMethod> DynIndexMethod for Erased<E> {
    fn call(&mut self, name: String) {
        self.name = name;
    }

    fn describe(&self) -> &str {
        &self.name
    }

    fn invalidate(&mut self, cause: Failure) {
        if self.method.is_err() {
            return;
        }
        let empty = Pages::new(self.pages.buffer_pool());
        let pages = std::mem::replace(&mut self.pages, empty);
        let method = std::mem::replace(&mut self.method, Err(cause));
        // Dropping what is half changed may panic again.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            pages.unpin();
            drop((method, pages));
        }));
    }

    fn cause(&self) -> Option<&Failure> {
        self.method.as_ref().err()
    }

    fn take_new_cause(&mut self) -> Option<Failure> {
        let cause = self.cause().filter(|_| !self.is_cause_taken)?.clone();
        self.is_cause_taken = true;
        Some(cause)
    }

    fn plant(&mut self, panics: bool) {
        self.planted = Some(panics);
    }

    fn pages(&self) -> &Pages {
        &self.pages
    }

    fn pin(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) {
        self.change(|method| method.pin(surrogate, before, after));
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) {
        let planted = self.planted.take();
        self.change(|method| match planted {
            None => method.apply(surrogate, before, after),
            Some(false) => Err(Failure::internal("a fault that a test asked for")),
            Some(true) => panic!("a fault that a test asked for"),
        });
        self.pages.unpin();
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        match &self.method {
            Ok(method) => caught(|| method.check_row(row)),
            Err(_) => Ok(()),
        }
    }

    fn is_built_by_sorting(&self) -> bool {
        self.method.as_ref().is_ok_and(E::is_built_by_sorting)
    }

    fn collect(&mut self, surrogate: Surrogate, row: &RowView<'_>, budget: &Budget) -> Result<()> {
        // A refused row fails the build. Only a panic makes the index invalid.
        let refusal = self.change(|method| Ok(method.collect(surrogate, row, budget).err()));
        refusal.map_or(Ok(()), Err)
    }

    fn has_collected(&self) -> bool {
        self.method.as_ref().is_ok_and(E::has_collected)
    }

    fn store_collected(&mut self, budget: &Budget) -> Step<()> {
        self.step(|method| method.store_collected(budget))
    }

    fn takes_unread(&self, value: &OutOfLine) -> bool {
        let method = self.method.as_ref().ok();
        method.is_none_or(|method| method.takes_unread(value))
    }

    fn unread(&self) -> Option<(usize, Option<&RowSet>)> {
        self.method.as_ref().ok()?.unread()
    }

    fn unindexed(&self, source: Option<&Source>) -> Option<&RowSet> {
        let source = source.map(|source| own::<E::Source>(&*source.0));
        self.method.as_ref().ok()?.unindexed(source)
    }

    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()> {
        self.poll(|method| {
            super::step::leave(method.pages().collect(turn.budget));
            method.poll_ready(turn).map(Ok)
        })
    }

    fn source(&self, op: &IndexOp) -> Result<Source> {
        Ok(Source(Box::new(self.valid()?.source(op)?)))
    }

    fn estimate(&self, source: &Source) -> Estimate {
        let estimate = |method: &E| method.estimate(own(&*source.0));
        self.method.as_ref().map(estimate).unwrap_or_default()
    }

    fn count(&self, source: &Source) -> Step<Option<u64>> {
        self.valid()?.count(own(&*source.0))
    }

    fn poll_next_block(
        &self,
        source: &mut Source,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        self.valid()?
            .poll_next_block(own_mut(&mut *source.0), from, turn)
    }

    fn poll_block(
        &self,
        source: &mut Source,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        self.valid()?
            .poll_block(own_mut(&mut *source.0), block, wanted, turn)
    }

    fn matches(&self, source: &Source, row: &RowView<'_>) -> Result<Option<bool>> {
        self.valid()?.matches(own(&*source.0), row)
    }

    fn covers(&self, op: &IndexOp, columns: &[usize]) -> bool {
        self.method
            .as_ref()
            .is_ok_and(|method| method.covers(op, columns))
    }

    fn read_entries(
        &self,
        source: &mut Source,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        self.valid()?
            .read_entries(own_mut(&mut *source.0), sink, budget)
    }

    fn ranking(&self, rank: &IndexRank) -> Result<Ranking> {
        Ok(Ranking(Box::new(self.valid()?.ranking(rank)?)))
    }

    fn defer_scores(&self, ranking: &mut Ranking) {
        if let Ok(method) = &self.method {
            method.defer_scores(own_mut(&mut *ranking.0));
        }
    }

    fn confine(&self, ranking: &mut Ranking, score: f64) {
        if let Ok(method) = &self.method {
            method.confine(own_mut(&mut *ranking.0), score);
        }
    }

    fn restrict(&self, ranking: &mut Ranking, source: &Source) -> bool {
        let restrict = |method: &E| method.restrict(own_mut(&mut *ranking.0), own(&*source.0));
        self.method.as_ref().is_ok_and(restrict)
    }

    fn poll_rank(
        &self,
        ranking: &mut Ranking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        self.valid()?
            .poll_rank(own_mut(&mut *ranking.0), allowed, k, turn)
    }

    fn score(&self, ranking: &Ranking, row: &RowView<'_>) -> Result<Option<f64>> {
        self.valid()?.score(own(&*ranking.0), row)
    }

    fn poll_statistics(
        &self,
        ranking: &mut Ranking,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<TextStatistics>> {
        self.valid()?
            .poll_statistics(own_mut(&mut *ranking.0), of, turn)
    }

    fn row_statistics(&self, ranking: &Ranking, row: &RowView<'_>) -> Result<TextStatistics> {
        self.valid()?.row_statistics(own(&*ranking.0), row)
    }

    fn poll_walk(
        &self,
        direction: Direction,
        after: Option<&OrderPosition>,
        max: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<OrderPosition>>> {
        self.valid()?.poll_walk(direction, after, max, turn)
    }

    fn walk_from(
        &self,
        direction: Direction,
        after: (&[u8], u32),
        see: &mut dyn FnMut(&[u8], u32) -> bool,
    ) -> Step<()> {
        self.valid()?.walk_from(direction, after, see)
    }

    fn prefix_filters(&self) -> Option<&PrefixFilters> {
        self.method.as_ref().ok()?.prefix_filters()
    }

    fn holds(&self, source: &Source, order: &[u8]) -> Option<bool> {
        self.method.as_ref().ok()?.holds(own(&*source.0), order)
    }

    fn ranges(&self, source: &Source) -> Option<KeyRanges> {
        self.method.as_ref().ok()?.ranges(own(&*source.0))
    }

    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>> {
        self.valid()?.order_bytes(row, columns)
    }

    fn order_columns(&self) -> usize {
        self.method.as_ref().map_or(1, E::order_columns)
    }

    fn decodable_columns(&self) -> Vec<usize> {
        let method = self.method.as_ref();
        method.map_or(Vec::new(), E::decodable_columns)
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        self.valid()?.row_hash(surrogate, row)
    }

    fn slow_row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Option<SlowHash> {
        self.method.as_ref().ok()?.slow_row_hash(surrogate, row)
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
        self.valid()?
            .poll_hashes(own_mut(&mut *hash_scan.0), hashes, turn)
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        self.step(|method| {
            method.pages().collect(budget)?;
            method.work(budget)?;
            method.pages().collect(budget)
        })
    }

    fn catches_up_last(&self) -> bool {
        self.method.as_ref().is_ok_and(E::catches_up_last)
    }

    fn is_behind(&self) -> bool {
        self.method.as_ref().is_ok_and(E::is_behind)
    }

    fn catch_up(&mut self, budget: &Budget) -> Step<bool> {
        self.step(|method| method.catch_up(budget))
    }

    fn begin_sample(&self) -> (u64, u64) {
        self.method.as_ref().map_or((0, 0), E::begin_sample)
    }

    fn dismantle(&mut self, budget: &Budget) -> Step<()> {
        self.step(|method| {
            method.dismantle(budget)?;
            method.pages().dismantle(budget)
        })
    }

    fn poll_drained(&mut self, turn: &Turn<'_>) -> Poll<()> {
        self.poll(|method| method.poll_drained(turn).map(Ok))
    }

    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<()> {
        self.poll(|method| {
            if method.pages().collect(turn.budget).is_err() {
                return Poll::Pending;
            }
            method.poll_prepare_save(turn)
        })
    }

    fn save(&mut self) -> Option<IndexSnapshot> {
        let saved = self.change(E::save);
        self.cause().map(IndexSnapshot::of_invalid).or(saved)
    }

    fn snapshot_version(&self) -> u16 {
        self.method.as_ref().map_or(0, E::snapshot_version)
    }

    fn load(&mut self, header: &[u8], parts: usize) {
        self.change(|method| method.load(header, parts));
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.step(|method| method.load_part(part, budget))
    }

    fn bytes(&self) -> usize {
        self.method.as_ref().map_or(0, E::bytes) + self.pages.bytes()
    }
}
