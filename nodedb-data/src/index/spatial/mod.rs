//! The spatial index (`rtree`): distance on the ellipsoid and relations on the plane.
//!
//! It answers predicates ([`source`]) and nearest-neighbour queries ([`ranking`]) by filter and
//! refine. [`tree`] finds the candidate rows for a box. [`store`] holds each row's geometry, and
//! every candidate is tested exactly with the functions that SQL uses. So the index agrees with
//! row-wise evaluation by construction, and stale entries in the tree do no harm.
//!
//! Rows with NULL are unknown to every predicate. If the test fails for a wanted row (another
//! reference system, a shape that cannot be measured), the predicate fails as it would without an
//! index.
//!
//! Of a shape that is stored out of line the index knows only that it exists. Its row is a candidate of every search. Exact
//! answers and rankings leave it out, and the query calls [`holds`] or [`distance`] for it.

mod bounds;
mod hash_scan;
mod points;
mod predicate;
mod ranking;
#[cfg(test)]
mod ranking_tests;
mod run;
#[cfg(test)]
mod snapshot_tests;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod tree;

use std::task::Poll;

use nodedb_bridge::op::spatial::{Op, Rank};
use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_types::row::RowView;
use nodedb_types::row::stub::OutOfLine;
use nodedb_types::{Collection, DataType, Failure, Index, Result, Surrogate, threshold};

use self::bounds::World;
use self::predicate::Predicate;
use self::store::{SpatialValue, Store};
use self::tree::Tree;
use super::codec::Sets;
use super::pages::Pages;
use super::snapshot::{malformed, read_header};
use super::step::{self, Step};
use super::{Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, Ranked, Truth};
use crate::pace::{Budget, Turn};
use crate::row_set::{BlockSet, RowSet};

pub use self::hash_scan::SpatialHashScan;
pub use self::ranking::SpatialRanking;
pub use self::source::SpatialSource;

const VERSION: u16 = 2;
/// With more runs, writers help to merge them.
const RUNS_MAX: usize = 32;

/// Tests one shape against a predicate, without an index. The time grows with the shape, so a core must offload it.
pub fn holds(op: &Op, is_geodetic: bool, ewkb: &[u8]) -> Result<bool> {
    let predicate = Predicate::new(op, is_geodetic)?;
    Ok(predicate.holds(&SpatialValue::read(ewkb)?)?.0)
}

/// Computes the distance by which `rank` orders one shape. The time grows with the shape, so a core must offload it.
pub fn distance(rank: &Rank, is_geodetic: bool, ewkb: &[u8]) -> Result<Option<f64>> {
    SpatialRanking::new(rank, is_geodetic)?.score(&SpatialValue::read(ewkb)?)
}

/// The spatial index (`rtree`) of one column of one table on one shard.
pub struct SpatialIndex {
    column: usize,
    is_geodetic: bool,
    store: Store,
    tree: Tree,
    pages: Pages,
    /// Sets of a snapshot that is being read.
    loader: Sets,
}

impl SpatialIndex {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Result<SpatialIndex> {
        let [column] = index.columns[..] else {
            return Err(Failure::internal("a spatial index has one column"));
        };
        let is_geodetic = match collection.columns[column].data_type {
            DataType::Geography(_) => true,
            DataType::Geometry(_) => false,
            _ => return Err(Failure::internal("a spatial index needs a spatial column")),
        };
        Ok(SpatialIndex::new(
            column,
            is_geodetic,
            threshold(tree::TAIL_MAX, 2),
            pages,
        ))
    }

    fn new(column: usize, is_geodetic: bool, tail_max: usize, pages: Pages) -> SpatialIndex {
        let world = if is_geodetic {
            World::Globe
        } else {
            World::Plane
        };
        SpatialIndex {
            column,
            is_geodetic,
            store: Store::new(is_geodetic, pages.clone()),
            tree: Tree::new(world, tail_max, pages.clone()),
            pages,
            loader: Sets::new(),
        }
    }

    fn spatial_value<'a>(&self, row: &RowView<'a>) -> Result<Option<SpatialValue<'a>>> {
        if row.has_out_of_line([self.column]) {
            Ok(Some(SpatialValue::Unread))
        } else {
            self.inline_value(row)
        }
    }

    /// Fails with 54000 for a shape that is stored out of line.
    fn inline_value<'a>(&self, row: &RowView<'a>) -> Result<Option<SpatialValue<'a>>> {
        let ewkb = row.column_bytes(self.column)?;
        ewkb.map(SpatialValue::read).transpose()
    }
}

impl IndexMethod for SpatialIndex {
    type Source = SpatialSource;
    type Ranking = SpatialRanking;
    type HashScan = SpatialHashScan;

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
        let spatial_value = after.map(|row| self.spatial_value(row)).transpose()?;
        match spatial_value {
            Some(None) => self.store.set_null(surrogate)?,
            spatial_value => self
                .store
                .set(surrogate, spatial_value.flatten().as_ref())?,
        }
        self.tree.set(
            surrogate,
            spatial_value
                .flatten()
                .and_then(|spatial_value| spatial_value.bounds()),
        );
        Ok(())
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.spatial_value(row).map(|_| ())
    }

    fn takes_unread(&self, _: &OutOfLine) -> bool {
        true
    }

    fn unread(&self) -> Option<(usize, Option<&RowSet>)> {
        Some((self.column, self.store.unread()))
    }

    fn source(&self, op: &IndexOp) -> Result<SpatialSource> {
        let IndexOp::Spatial(op) = op else {
            return Err(Failure::internal(
                "a spatial index was asked for another op",
            ));
        };
        let predicate = Predicate::new(op, self.is_geodetic)?;
        Ok(SpatialSource::new(self, predicate))
    }

    fn estimate(&self, source: &SpatialSource) -> Estimate {
        source.estimate()
    }

    fn poll_next_block(
        &self,
        source: &mut SpatialSource,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        step::poll(turn, || source.next_block(self, from, turn.budget))
    }

    fn poll_block(
        &self,
        source: &mut SpatialSource,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        step::poll(turn, || source.block(self, block, wanted, turn.budget))
    }

    fn matches(&self, source: &SpatialSource, row: &RowView<'_>) -> Result<Option<bool>> {
        let found = if source.predicate.is_exact() {
            self.inline_value(row)?
        } else {
            self.spatial_value(row)?
        };
        let Some(spatial_value) = found else {
            return Ok(None);
        };
        Ok(Some(source.predicate.holds(&spatial_value)?.0))
    }

    fn ranking(&self, rank: &IndexRank) -> Result<SpatialRanking> {
        let IndexRank::Spatial(rank) = rank else {
            return Err(Failure::internal(
                "a spatial index was asked for another rank",
            ));
        };
        SpatialRanking::new(rank, self.is_geodetic)
    }

    fn confine(&self, ranking: &mut SpatialRanking, score: f64) {
        ranking.confine(score);
    }

    fn poll_rank(
        &self,
        ranking: &mut SpatialRanking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        step::poll(turn, || ranking.rank(self, allowed, k, turn))
    }

    fn score(&self, ranking: &SpatialRanking, row: &RowView<'_>) -> Result<Option<f64>> {
        let spatial_value = self.inline_value(row)?;
        spatial_value.map_or(Ok(None), |spatial_value| ranking.score(&spatial_value))
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        Ok(hash_scan::row_hash(
            surrogate.get(),
            self.spatial_value(row)?,
        ))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut SpatialHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        step::poll(turn, || hash_scan.add_hashes(self, hashes, turn.budget))
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        self.tree.work(budget)
    }

    fn snapshot_version(&self) -> u16 {
        VERSION
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        let parts = self.store.save().into_iter().chain(self.tree.save());
        Ok(Some(IndexSnapshot::new(
            VERSION,
            &[u8::from(self.is_geodetic)],
            parts.collect(),
        )))
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        if read_header(header, VERSION, parts)? == [u8::from(self.is_geodetic)] {
            Ok(())
        } else {
            Err(malformed("it is for another spatial type"))
        }
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        match part.number.checked_sub(store::PARTS) {
            None => self.store.load(part, &mut self.loader, budget),
            Some(number) => self.tree.load(number, part, &mut self.loader, budget),
        }
    }

    fn bytes(&self) -> usize {
        self.store.heap_bytes() + self.tree.heap_bytes()
    }
}
