//! The place index (`rtree`): distance on the ellipsoid and relations on the plane.
//!
//! It answers predicates ([`source`]) and puts the nearest places first ([`ranking`]).
//!
//! Two structures: [`store`] holds the place of each row, and [`tree`] says, for a box, in which
//! rows to look. The tree proposes, the store decides: whatever it proposes is asked exactly
//! about the row's own place with the functions that row-wise evaluation uses, so the set form and
//! the row-wise form are equal by construction, and stale entries of the tree do no harm.
//!
//! Rows with NULL are unknown to every predicate. Rows about which a question fails (another
//! reference system, a shape that cannot be measured) make the source fail when they are among
//! the rows wanted, as they would fail row by row.

mod bounds;
#[cfg(test)]
mod snapshot_tests;
mod points;
mod predicate;
mod ranking;
#[cfg(test)]
mod ranking_tests;
mod run;
mod shapes;
mod source;
mod store;
mod hash_scan;
#[cfg(test)]
mod tests;
mod tree;

use std::task::Poll;

use nodedb_bridge::op::{EngineOp, EngineRank};
use nodedb_types::row::RowView;
use nodedb_types::{Collection, DataType, Failure, Index, Result, Surrogate};

use self::bounds::World;
use self::predicate::Predicate;
pub use self::ranking::PlaceRanking;
pub use self::source::PlaceSource;
use self::store::{Place, Store};
pub use self::hash_scan::PlaceSurvey;
use self::tree::Tree;
use super::snapshot::{malformed, read_header};
use super::codec::Sets;
use super::pages::Pages;
use super::step::{self, Step};
use super::{Engine, Estimate, Frozen, Hashes, Ranked, ThawPart, Truth};
use crate::pace::{Budget, Turn};
use crate::set::{BlockSet, RowSet};

const VERSION: u16 = 2;
/// With more runs, writers help to merge them.
const RUNS_MAX: usize = 32;

/// One column of one collection on one shard.
pub struct Places {
    column: usize,
    is_geodetic: bool,
    store: Store,
    tree: Tree,
    pages: Pages,
    /// Sets of an image that is being read.
    thawing: Sets,
}

impl Places {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Result<Places> {
        let [column] = index.columns[..] else {
            return Err(Failure::internal("a place index has one column"));
        };
        let is_geodetic = match collection.columns[column].data_type {
            DataType::Geography(_) => true,
            DataType::Geometry(_) => false,
            _ => return Err(Failure::internal("a place index needs a column of places")),
        };
        Ok(Places::new(column, is_geodetic, tree::TAIL_MAX, pages))
    }

    fn new(column: usize, is_geodetic: bool, tail_max: usize, pages: Pages) -> Places {
        let world = match is_geodetic {
            true => World::Globe,
            false => World::Plane,
        };
        Places {
            column,
            is_geodetic,
            store: Store::new(is_geodetic, pages.clone()),
            tree: Tree::new(world, tail_max, pages.clone()),
            pages,
            thawing: Sets::new(),
        }
    }

    fn place<'a>(&self, row: &RowView<'a>) -> Result<Option<Place<'a>>> {
        let ewkb = row.column_bytes(self.column)?;
        ewkb.map(Place::read).transpose()
    }
}

impl Engine for Places {
    type Source = PlaceSource;
    type Ranking = PlaceRanking;
    type Survey = PlaceSurvey;

    fn pages(&self) -> &Pages {
        &self.pages
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        _: Option<&RowView<'_>>,
        _: Option<&RowView<'_>>,
    ) -> Result<()> {
        self.store.pin(surrogate.get());
        Ok(())
    }

    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()> {
        if self.tree.runs().len() > RUNS_MAX {
            step::leave(self.tree.work(turn.budget));
        }
        Poll::Ready(())
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        _: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let surrogate = surrogate.get();
        let place = after.map(|row| self.place(row)).transpose()?;
        match place {
            Some(None) => self.store.set_null(surrogate)?,
            place => self.store.set(surrogate, place.flatten().as_ref())?,
        }
        self.tree
            .set(surrogate, place.flatten().and_then(|place| place.bounds()));
        Ok(())
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.place(row).map(|_| ())
    }

    fn source(&self, op: &EngineOp) -> Result<PlaceSource> {
        let EngineOp::Place(op) = op else {
            return Err(Failure::internal("a place index was asked for another op"));
        };
        let predicate = Predicate::new(op, self.is_geodetic)?;
        Ok(PlaceSource::new(self, predicate))
    }

    fn estimate(&self, source: &PlaceSource) -> Estimate {
        source.estimate()
    }

    fn poll_next_block(
        &self,
        source: &mut PlaceSource,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        step::poll(turn, || source.next_block(self, from, turn.budget))
    }

    fn poll_block(
        &self,
        source: &mut PlaceSource,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        step::poll(turn, || source.block(self, block, wanted, turn.budget))
    }

    fn matches(&self, source: &PlaceSource, row: &RowView<'_>) -> Result<Option<bool>> {
        let Some(place) = self.place(row)? else {
            return Ok(None);
        };
        Ok(Some(source.predicate.holds(&place)?.0))
    }

    fn ranking(&self, rank: &EngineRank) -> Result<PlaceRanking> {
        let EngineRank::Place(rank) = rank else {
            return Err(Failure::internal(
                "a place index was asked for another rank",
            ));
        };
        PlaceRanking::new(rank, self.is_geodetic)
    }

    fn confine(&self, ranking: &mut PlaceRanking, score: f64) {
        ranking.confine(score);
    }

    fn poll_rank(
        &self,
        ranking: &mut PlaceRanking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        step::poll(turn, || ranking.rank(self, allowed, k, turn))
    }

    fn score(&self, ranking: &PlaceRanking, row: &RowView<'_>) -> Result<Option<f64>> {
        let place = self.place(row)?;
        place.map_or(Ok(None), |place| ranking.score(&place))
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        Ok(hash_scan::row_hash(surrogate.get(), self.place(row)?))
    }

    fn poll_hashes(
        &self,
        survey: &mut PlaceSurvey,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        step::poll(turn, || survey.add_hashes(self, hashes, turn.budget))
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        self.tree.work(budget)
    }

    fn image_version(&self) -> u16 {
        VERSION
    }

    fn freeze(&mut self) -> Result<Option<Frozen>> {
        let parts = self.store.freeze().into_iter().chain(self.tree.freeze());
        Ok(Some(Frozen::new(
            VERSION,
            &[u8::from(self.is_geodetic)],
            parts.collect(),
        )))
    }

    fn thaw(&mut self, header: &[u8], parts: usize) -> Result<()> {
        match read_header(header, VERSION, parts)? == [u8::from(self.is_geodetic)] {
            true => Ok(()),
            false => Err(malformed("its places are of another kind")),
        }
    }

    fn thaw_part(&mut self, part: &mut ThawPart<'_>, budget: &Budget) -> Step<()> {
        match part.number.checked_sub(store::PARTS) {
            None => self.store.thaw(part, &mut self.thawing, budget),
            Some(number) => self.tree.thaw(number, part, &mut self.thawing, budget),
        }
    }

    fn bytes(&self) -> usize {
        self.store.heap_bytes() + self.tree.heap_bytes()
    }
}
