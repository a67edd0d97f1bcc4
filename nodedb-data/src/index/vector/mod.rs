//! The vector index (`hnsw`): the nearest rows inside an allowed set.
//!
//! It keeps the vector of each row and a code of a byte for each element ([`points`]), in pages of neighbouring rows
//! ([`records`]). An exact [`scan`] needs only these. For approximate searches, background work maintains [`lists`] of
//! one-bit codes, or a [`graph`] where such codes do not work. A [`ranking`] chooses the way for each query. Either way
//! distances have the same bits as `nodedb_types::vector::distance`.
//!
//! A row whose vector is NULL has no entry and no score: the query task puts it last. A vector
//! of zeros has no direction, so its cosine distance is NaN and it comes after all others.
//!
//! The elements of a `halfvec` are widened to `f32`. An index of a `bit` column has no entries.

mod graph;
#[cfg(test)]
mod graph_tests;
mod insertion;
mod linker;
mod lists;
mod points;
mod ranking;
mod records;
mod scan;
mod selection;
mod sweep;
#[cfg(test)]
mod tests;
mod walk;

use std::borrow::Cow;
use std::task::Poll;

use nodedb_bridge::op::vector::{Options, metric_of};
use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_types::datatype::table::halfvec;
use nodedb_types::row::RowView;
use nodedb_types::simd::distance::squared_norm;
use nodedb_types::vector::code::{Halves, Scale, encode, half_bytes};
use nodedb_types::vector::{Metric, Probe};
use nodedb_types::{Collection, DataType, Failure, Index, Result, SqlState, Surrogate};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::graph::Graph;
use self::linker::Linker;
use self::lists::{Coverage, Lists};
use self::points::{Points, SCALE};
use self::records::Records;
use super::pages::Pages;
use super::snapshot::{malformed, read_header};
use super::step::{self, Step, pay};
use super::{Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, Ranked, Truth, mix};
use crate::pace::{Budget, Turn};
use crate::row_set::{BlockSet, RowSet};

pub use self::ranking::VectorRanking;

const VERSION: u16 = 4;
/// Pages of codes are so much larger. They are scanned, and finding a page costs as much as several codes.
const CODE_PAGE_FACTOR: usize = 2;
/// Bytes of a page of vectors, which are read one by one.
const PAGE_BYTES: usize = 32 << 10;
/// Parts of a snapshot before those of the graph or the lists: the directories of the vectors and of the codes.
const POINT_PARTS: usize = 2;

/// The vector index (`hnsw`) of one column of one table on one shard.
pub struct Vectors {
    column: usize,
    elements: Elements,
    pages: Pages,
    points: Points,
    structure: Structure,
}

/// What finds the candidates of an approximate search. It follows from the metric and the dimensions.
enum Structure {
    Lists(Box<Lists>),
    Graph(Box<Graph>, Linker),
}

impl Structure {
    fn new(metric: Metric, dimensions: usize, options: Options, pages: &Pages) -> Structure {
        if Lists::suit(metric, dimensions) {
            Structure::Lists(Box::new(Lists::new(metric, dimensions, pages)))
        } else {
            Structure::Graph(
                Box::new(Graph::new(options, pages)),
                Linker::new(pages.buffer_pool()),
            )
        }
    }

    /// Records that a commit has changed the vector of a row. `scale` describes the new one, if searches should find it.
    fn note_change(&mut self, row: u32, scale: Option<&Scale>) {
        match self {
            Structure::Lists(lists) => lists.note_change(row, scale),
            Structure::Graph(graph, linker) => {
                linker.note_change(graph, row);
                graph.note_change(row, scale.is_some());
            }
        }
    }
}

/// What the column has.
#[derive(Clone, Copy)]
enum Elements {
    Floats,
    Halves,
    /// Nothing that the index can rank.
    Other,
}

/// The progress of `CHECK COLLECTION` while it hashes the entries of a vector index. It holds the next row id to hash.
pub struct VectorHashScan {
    next: Option<u32>,
    coverage: Coverage,
    /// The rows that a search of the lists can find, once the lists have been read.
    covered: Option<RowSet>,
}

impl Default for VectorHashScan {
    fn default() -> VectorHashScan {
        VectorHashScan {
            next: Some(0),
            coverage: Coverage::default(),
            covered: None,
        }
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
        let data_type = collection.columns[column].data_type;
        let Some(length) = data_type.length() else {
            return Err(Failure::internal(
                "a vector index needs a column of known dimensions",
            ));
        };
        let (elements, dimensions) = match data_type.without_length() {
            DataType::Vector(_) => (Elements::Floats, length as usize),
            halfvec::HALFVEC => (Elements::Halves, length as usize),
            _ => (Elements::Other, 1),
        };
        let structure = Structure::new(metric_of(index), dimensions, Options::of(index)?, &pages);
        let empty = Vectors::new(column, metric_of(index), dimensions, PAGE_BYTES, pages);
        Ok(Vectors {
            elements,
            structure,
            ..empty
        })
    }

    /// With the default options.
    fn new(
        column: usize,
        metric: Metric,
        dimensions: usize,
        page_bytes: usize,
        pages: Pages,
    ) -> Vectors {
        let half = half_bytes(dimensions);
        let code = [Scale::BYTES, half, half];
        Vectors {
            column,
            elements: Elements::Floats,
            points: Points {
                metric,
                dimensions,
                vectors: Records::new([dimensions * 4], page_bytes, &pages),
                codes: Records::new(code, CODE_PAGE_FACTOR * page_bytes, &pages),
            },
            structure: Structure::new(metric, dimensions, Options::default(), &pages),
            pages,
        }
    }

    /// The indexed vector of a row, as little-endian `f32`.
    fn vector<'a>(&self, row: &RowView<'a>) -> Result<Option<Cow<'a, [u8]>>> {
        let stored = row.column_bytes(self.column)?;
        let widened = |stored| halfvec::widen(stored).flat_map(f32::to_le_bytes).collect();
        let bytes: Option<Cow<'a, [u8]>> = match self.elements {
            Elements::Floats => stored.map(Cow::Borrowed),
            Elements::Halves => stored.map(widened),
            Elements::Other => None,
        };
        match bytes {
            Some(bytes) if bytes.len() != self.points.dimensions * 4 => Err(Failure::new(
                SqlState::DataCorrupted,
                "a stored vector has other dimensions than its column",
            )),
            bytes => Ok(bytes),
        }
    }

    /// What the header of a snapshot says: dimensions, rows of a page of vectors and of codes, and `m`.
    fn shape(&self) -> [[u8; 4]; 4] {
        [
            self.points.dimensions as u32,
            self.points.vectors.page_rows(),
            self.points.codes.page_rows(),
            match &self.structure {
                Structure::Lists(_) => 0,
                Structure::Graph(graph, _) => graph.options.m as u32,
            },
        ]
        .map(u32::to_le_bytes)
    }

    /// Whether approximate searches should find a vector. Lists also take those whose squared length overflows or
    /// underflows, because only a vector of zeros has no cosine distance.
    fn is_findable(&self, vector: &[u8], scale: &Scale) -> bool {
        let mut elements = vector.as_chunks().0.iter().map(|x| f32::from_le_bytes(*x));
        self.points.is_linkable(scale)
            || matches!(self.structure, Structure::Lists(_)) && elements.any(|x| x != 0.0)
    }

    fn add_hashes(
        &self,
        hash_scan: &mut VectorHashScan,
        hashes: &mut Hashes,
        budget: &Budget,
    ) -> Step<()> {
        if let (Structure::Lists(lists), None) = (&self.structure, &hash_scan.covered) {
            hash_scan.covered = Some(lists.covered(&mut hash_scan.coverage, budget)?);
        }
        let covers = |row| match &self.structure {
            Structure::Lists(_) => hash_scan
                .covered
                .as_ref()
                .is_some_and(|rows| rows.contains(row)),
            Structure::Graph(graph, _) => graph.sets().covers(row),
        };
        while let Some(row) = hash_scan
            .next
            .and_then(|from| self.points.vectors.next_covered(from))
        {
            if let Some((vectors, slot)) = self.points.vectors.get(row)?
                && let Some((codes, at)) = self.points.codes.get(row)?
                && covers(row)
                    == self.is_findable(
                        vectors.field(0, slot),
                        &Scale::from_bytes(codes.field(SCALE, at)),
                    )
            {
                mix(hashes, row, entry_hash(row, vectors.field(0, slot)));
            }
            hash_scan.next = row.checked_add(1);
            pay(budget, self.points.units())?;
        }
        Ok(())
    }
}

impl IndexMethod for Vectors {
    /// It answers no predicate.
    type Source = !;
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
        self.points.vectors.pin(surrogate.get());
        self.points.codes.pin(surrogate.get());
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
            self.structure.note_change(row, None);
            self.points.vectors.remove(row)?;
            return self.points.codes.remove(row);
        };
        let mut code = Halves::default();
        let scale = encode(&vector, squared_norm(&vector), &mut code);
        self.structure
            .note_change(row, self.is_findable(&vector, &scale).then_some(&scale));
        self.points.vectors.set(row, [&*vector])?;
        self.points.codes.set(
            row,
            [scale.to_bytes().as_flattened(), &code.coarse, &code.fine],
        )
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.vector(row).map(drop)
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
        if rank.column != self.column || rank.metric != self.points.metric {
            return Err(Failure::internal(
                "a vector index was asked for another column or metric",
            ));
        }
        if rank.query.len() != self.points.dimensions {
            return Err(Failure::new(
                SqlState::DataException,
                format!(
                    "different vector dimensions {} and {}",
                    self.points.dimensions,
                    rank.query.len()
                ),
            ));
        }
        let probe = Probe::new(rank.metric, &rank.query);
        Ok(VectorRanking::new(probe, rank.search.clone()))
    }

    fn confine(&self, ranking: &mut VectorRanking, score: f64) {
        ranking.confine(score);
    }

    fn defer_scores(&self, ranking: &mut VectorRanking) {
        ranking.defers_scores = true;
    }

    fn poll_rank(
        &self,
        ranking: &mut VectorRanking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        step::poll(turn, || {
            ranking.run(&self.points, &self.structure, allowed, k, turn)
        })
    }

    fn score(&self, ranking: &VectorRanking, row: &RowView<'_>) -> Result<Option<f64>> {
        let vector = self.vector(row)?;
        Ok(vector.map(|vector| ranking.probe().distance(&vector)))
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        let vector = self.vector(row)?;
        Ok(vector.map_or(0, |vector| entry_hash(surrogate.get(), &vector)))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut VectorHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        step::poll(turn, || self.add_hashes(hash_scan, hashes, turn.budget))
    }

    fn begin_sample(&self) -> (u64, u64) {
        match &self.structure {
            Structure::Lists(lists) => lists.begin_sample(),
            Structure::Graph(graph, _) => (graph.sets().nodes.len(), graph.changes),
        }
    }

    fn is_behind(&self) -> bool {
        match &self.structure {
            Structure::Lists(lists) => lists.has_work(),
            Structure::Graph(graph, linker) => linker.has_work(graph),
        }
    }

    fn catches_up_last(&self) -> bool {
        matches!(self.structure, Structure::Lists(_))
    }

    fn catch_up(&mut self, budget: &Budget) -> Step<bool> {
        match &mut self.structure {
            Structure::Lists(lists) => lists.catch_up(&self.points, budget),
            Structure::Graph(graph, linker) => linker.run_job(&self.points, graph, budget),
        }
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        while self.catch_up(budget)? {}
        Ok(())
    }

    fn snapshot_version(&self) -> u16 {
        VERSION
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        let mut parts = vec![self.points.vectors.save(), self.points.codes.save()];
        let entry = match &mut self.structure {
            Structure::Lists(lists) => {
                parts.extend(lists.save());
                0
            }
            Structure::Graph(graph, _) => {
                parts.extend(graph.save(&self.pages));
                graph.entry
            }
        };
        let header = [self.shape().as_flattened(), &entry.to_le_bytes()].concat();
        Ok(Some(IndexSnapshot::new(VERSION, &header, parts)))
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        let [shape @ .., a, b, c, d] = read_header::<20>(header, VERSION, parts)?;
        let own_parts = match &mut self.structure {
            Structure::Lists(_) => lists::PARTS,
            Structure::Graph(graph, _) => {
                graph.entry = u32::from_le_bytes([a, b, c, d]);
                graph::PARTS
            }
        };
        if shape != self.shape().as_flattened() || parts != POINT_PARTS + own_parts {
            return Err(malformed("its vectors have another shape"));
        }
        Ok(())
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        match part.number {
            0 => self.points.vectors.load(part, budget),
            1 => self.points.codes.load(part, budget),
            number => match &mut self.structure {
                Structure::Lists(lists) => lists.load(number - POINT_PARTS, part, budget),
                Structure::Graph(graph, linker) => {
                    graph.load(number - POINT_PARTS, part, budget)?;
                    linker.measure(&self.points, graph);
                    Ok(())
                }
            },
        }
    }

    fn bytes(&self) -> usize {
        match &self.structure {
            Structure::Lists(lists) => lists.bytes(),
            Structure::Graph(graph, _) => graph.sets().bytes(),
        }
    }
}
