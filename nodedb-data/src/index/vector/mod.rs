//! The vector index (`hnsw`): the nearest rows inside an allowed set, exactly, by a scan.
//!
//! It keeps two things of each row, both in pages of neighbouring rows ([`records`]): the vector, and a code of
//! a byte for each element. A ranking ([`ranking`]) sees from the codes that most rows are not among the
//! nearest, so it reads few pages of vectors. Distances have the same bits as
//! `nodedb_types::vector::distance`.
//!
//! A row whose vector is NULL has no entry and no score: the query task puts it last. A vector
//! of zeros has no direction, so its cosine distance is NaN and it comes after all others.

mod ranking;
mod records;
#[cfg(test)]
mod tests;

use std::task::Poll;

use nodedb_bridge::op::vector::metric_of;
use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_types::row::RowView;
use nodedb_types::simd::distance::squared_norm;
use nodedb_types::vector::code::{Halves, Scale, encode, half_bytes};
use nodedb_types::vector::{Metric, Probe};
use nodedb_types::{Collection, DataType, Failure, Index, Result, SqlState, Surrogate};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::ranking::VectorRanking;
use self::records::Records;
use super::pages::Pages;
use super::snapshot::{malformed, read_header};
use super::step::{self, Step, pay};
use super::{Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, Ranked, Truth, mix};
use crate::pace::{Budget, Turn};
use crate::set::{BlockSet, RowSet};

const VERSION: u16 = 2;
/// Pages of codes are so much larger. They are scanned, and finding a page costs as much as several codes.
const CODE_PAGE_FACTOR: usize = 2;
/// Bytes of a page of vectors, which are read one by one.
const PAGE_BYTES: usize = 32 << 10;
/// Bytes of vectors that a unit of work reads.
const UNIT_BYTES: usize = 1024;

// The fields of a code.
const SCALE: usize = 0;
const COARSE: usize = 1;
const FINE: usize = 2;

/// One column of one collection on one shard.
pub struct Vectors {
    column: usize,
    metric: Metric,
    dimensions: usize,
    pages: Pages,
    vectors: Records<1>,
    codes: Records<3>,
}

/// Where a survey stands: the surrogate to go on with.
pub struct VectorHashScan {
    next: Option<u32>,
}

impl Default for VectorHashScan {
    fn default() -> VectorHashScan {
        VectorHashScan { next: Some(0) }
    }
}

fn entry_hash(surrogate: u32, vector: &[u8]) -> u64 {
    xxh3_64_with_seed(vector, u64::from(surrogate))
}

impl Vectors {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Result<Vectors> {
        let [column] = index.columns[..] else {
            return Err(Failure::internal("a vector index has one column"));
        };
        let DataType::Vector(Some(dimensions)) = collection.columns[column].data_type else {
            return Err(Failure::internal(
                "a vector index needs a column of known dimensions",
            ));
        };
        Ok(Vectors::new(
            column,
            metric_of(index),
            usize::from(dimensions),
            PAGE_BYTES,
            pages,
        ))
    }

    fn new(
        column: usize,
        metric: Metric,
        dimensions: usize,
        page_bytes: usize,
        pages: Pages,
    ) -> Vectors {
        let half = half_bytes(dimensions);
        Vectors {
            column,
            metric,
            dimensions,
            vectors: Records::new([dimensions * 4], page_bytes, &pages),
            codes: Records::new(
                [Scale::BYTES, half, half],
                CODE_PAGE_FACTOR * page_bytes,
                &pages,
            ),
            pages,
        }
    }

    /// The indexed vector of a row, little-endian.
    fn vector<'a>(&self, row: &RowView<'a>) -> Result<Option<&'a [u8]>> {
        let bytes = row.column_bytes(self.column)?;
        match bytes {
            Some(bytes) if bytes.len() != self.dimensions * 4 => Err(Failure::new(
                SqlState::DataCorrupted,
                "a stored vector has other dimensions than its column",
            )),
            bytes => Ok(bytes),
        }
    }

    /// Units of work of one distance or hash.
    fn units(&self) -> u32 {
        1 + (self.dimensions * 4 / UNIT_BYTES) as u32
    }

    /// What the header of a snapshot says: dimensions, and rows of a page of vectors and of codes.
    fn shape(&self) -> [[u8; 4]; 3] {
        [
            self.dimensions as u32,
            self.vectors.page_rows(),
            self.codes.page_rows(),
        ]
        .map(u32::to_le_bytes)
    }

    fn add_hashes(
        &self,
        hash_scan: &mut VectorHashScan,
        hashes: &mut Hashes,
        budget: &Budget,
    ) -> Step<()> {
        while let Some(row) = hash_scan
            .next
            .and_then(|from| self.vectors.next_covered(from))
        {
            if let Some((vectors, slot)) = self.vectors.get(row)?
                && self.codes.get(row)?.is_some()
            {
                mix(hashes, row, entry_hash(row, vectors.field(0, slot)));
            }
            hash_scan.next = row.checked_add(1);
            pay(budget, self.units())?;
        }
        Ok(())
    }
}

impl IndexMethod for Vectors {
    /// It answers no predicate.
    type Source = std::convert::Infallible;
    type Ranking = VectorRanking;
    type HashScan = VectorHashScan;

    fn pages(&self) -> &Pages {
        &self.pages
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        _: Option<&RowView<'_>>,
        _: Option<&RowView<'_>>,
    ) -> Result<()> {
        self.vectors.pin(surrogate.get());
        self.codes.pin(surrogate.get());
        Ok(())
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        _: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let row = surrogate.get();
        let Some(vector) = after.map(|row| self.vector(row)).transpose()?.flatten() else {
            self.vectors.remove(row)?;
            return self.codes.remove(row);
        };
        let mut code = Halves::default();
        let scale = encode(vector, squared_norm(vector), &mut code);
        self.vectors.set(row, [vector])?;
        self.codes.set(
            row,
            [scale.to_bytes().as_flattened(), &code.coarse, &code.fine],
        )
    }

    fn source(&self, _: &IndexOp) -> Result<Self::Source> {
        Err(Failure::internal("a vector index answers no predicate"))
    }

    fn estimate(&self, source: &Self::Source) -> Estimate {
        match *source {}
    }

    fn poll_next_block(
        &self,
        source: &mut Self::Source,
        _: u16,
        _: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        match *source {}
    }

    fn poll_block(
        &self,
        source: &mut Self::Source,
        _: u16,
        _: Option<&BlockSet>,
        _: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        match *source {}
    }

    fn matches(&self, source: &Self::Source, _: &RowView<'_>) -> Result<Option<bool>> {
        match *source {}
    }

    fn ranking(&self, rank: &IndexRank) -> Result<VectorRanking> {
        let IndexRank::Vector(rank) = rank else {
            return Err(Failure::internal(
                "a vector index was asked for another rank",
            ));
        };
        if rank.column != self.column || rank.metric != self.metric {
            return Err(Failure::internal(
                "a vector index was asked for another column or metric",
            ));
        }
        if rank.query.len() != self.dimensions {
            return Err(Failure::new(
                SqlState::DataException,
                format!(
                    "different vector dimensions {} and {}",
                    self.dimensions,
                    rank.query.len()
                ),
            ));
        }
        let probe = Probe::new(rank.metric, &rank.query);
        Ok(VectorRanking::new(probe))
    }

    fn confine(&self, ranking: &mut VectorRanking, score: f64) {
        ranking.confine(score);
    }

    fn poll_rank(
        &self,
        ranking: &mut VectorRanking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        step::poll(turn, || ranking.scan(self, allowed, k, turn))
    }

    fn score(&self, ranking: &VectorRanking, row: &RowView<'_>) -> Result<Option<f64>> {
        let vector = self.vector(row)?;
        Ok(vector.map(|vector| ranking.probe().distance(vector)))
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        let vector = self.vector(row)?;
        Ok(vector.map_or(0, |vector| entry_hash(surrogate.get(), vector)))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut VectorHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        step::poll(turn, || self.add_hashes(hash_scan, hashes, turn.budget))
    }

    fn snapshot_version(&self) -> u16 {
        VERSION
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        let parts = vec![self.vectors.save(), self.codes.save()];
        Ok(Some(IndexSnapshot::new(
            VERSION,
            self.shape().as_flattened(),
            parts,
        )))
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        match read_header::<12>(header, VERSION, parts)? == self.shape().as_flattened()
            && parts == 2
        {
            true => Ok(()),
            false => Err(malformed("its vectors have another shape")),
        }
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        match part.number {
            0 => self.vectors.load(part, budget),
            _ => self.codes.load(part, budget),
        }
    }

    fn bytes(&self) -> usize {
        0
    }
}
