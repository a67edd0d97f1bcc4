//! The vector index (`hnsw`) of a `sparsevec` column: an inverted index, whose searches are exact.
//!
//! A commit stores the row's vector, and notes the row as *waiting*. Background work writes the postings of waiting rows
//! to a [`run`], and a [`ranking`] reads those of the query's positions. Each row with a vector either waits, or is live
//! in exactly one run.
//!
//! Runs are not merged. A run that is small or half obsolete is dissolved instead: its live rows wait again.

mod bound;
mod hash_scan;
mod ranking;
mod run;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::task::Poll;

use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_types::row::RowView;
use nodedb_types::vector::Metric;
use nodedb_types::{Failure, Result, Surrogate, threshold};

use self::hash_scan::SparseHashScan;
use self::ranking::SparseRanking;
use self::run::{Run, RunWriter};
use super::blobs::Blobs;
use super::codec::{Reader, Sets, read_set_entry, sets_part};
use super::pages::Pages;
use super::snapshot::{malformed, read_header};
use super::step::{self, Step, pay};
use super::{
    Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, Ranked, SnapshotPart, Truth,
};
use crate::pace::{BLOCK_OPERATION, Budget, Turn};
use crate::row_set::{BlockSet, RowSet};

const VERSION: u16 = 4;
/// The parts of a snapshot: the directory of the vectors, the runs, and the sets of rows.
const PARTS: usize = 3;
/// So many waiting rows get a run.
const WAITING_MAX: u64 = if cfg!(test) { 8 } else { 128 };

/// The index of one `sparsevec` column of one table on one shard.
pub struct SparseVectors {
    column: usize,
    metric: Metric,
    pages: Pages,
    vectors: Blobs,
    waiting: RowSet,
    runs: Vec<Rc<Run>>,
    /// Its rows still wait. A checkpoint does not save it.
    writer: Option<RunWriter>,
    /// The ids in snapshots of the runs and of the sets; none once they have changed.
    runs_id: Option<u64>,
    sets_id: Option<u64>,
}

impl SparseVectors {
    pub fn new(column: usize, metric: Metric, pages: Pages) -> SparseVectors {
        SparseVectors {
            column,
            metric,
            vectors: Blobs::new(&pages),
            pages,
            waiting: RowSet::new(),
            runs: Vec::new(),
            writer: None,
            runs_id: None,
            sets_id: None,
        }
    }

    fn is_run_due(&self) -> bool {
        self.waiting.len() >= threshold(WAITING_MAX, 2)
    }

    /// A run that should join the waiting rows: one that is about as small as the next, or else a half obsolete one.
    fn run_to_dissolve(&self) -> Option<usize> {
        self.runs.iter().position(|run| {
            let live = run.live.borrow().len();
            if self.is_run_due() {
                live == 0 || !run.is_full() && live <= 2 * self.waiting.len()
            } else {
                2 * live < u64::from(run.rows)
            }
        })
    }

    fn read_rows(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        let mut sets = Sets::new();
        read_set_entry(reader, &mut sets)?;
        for (number, rows) in sets {
            match (number as usize).checked_sub(1).map(|at| self.runs.get(at)) {
                None => self.waiting.union(&rows),
                Some(Some(run)) => run.live.borrow_mut().union(&rows),
                Some(None) => return Err(malformed("a set of rows has no run")),
            }
        }
        Ok(())
    }
}

impl IndexMethod for SparseVectors {
    /// It answers no predicate.
    type Source = !;
    type Ranking = SparseRanking;
    type HashScan = SparseHashScan;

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
        Ok(())
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        _: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let row = surrogate.get();
        let vector = after
            .map(|row| row.column_bytes(self.column))
            .transpose()?
            .flatten();
        let had_vector = self.vectors.set(row, vector)?;
        if let Some(writer) = &mut self.writer {
            writer.run.live.get_mut().remove(row);
        }
        if had_vector
            && !self.waiting.remove(row)
            && let Some(run) = self.runs.iter().find(|run| run.live.borrow().contains(row))
        {
            run.live.borrow_mut().remove(row);
        }
        if vector.is_some() {
            self.waiting.insert(row);
        }
        self.sets_id = None;
        Ok(())
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        row.column_bytes(self.column).map(drop)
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

    fn ranking(&self, rank: &IndexRank) -> Result<SparseRanking> {
        match rank {
            IndexRank::Sparse(rank) if (rank.column, rank.metric) == (self.column, self.metric) => {
                Ok(SparseRanking::new(rank.clone()))
            }
            _ => Err(Failure::internal(
                "a vector index was asked for another rank",
            )),
        }
    }

    fn confine(&self, ranking: &mut SparseRanking, score: f64) {
        ranking.confined = Some(score);
    }

    fn poll_rank(
        &self,
        ranking: &mut SparseRanking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        step::poll(turn, || ranking.run(self, allowed, k, turn))
    }

    fn score(&self, ranking: &SparseRanking, row: &RowView<'_>) -> Result<Option<f64>> {
        let stored = row.column_bytes(self.column)?;
        // The caller counts a fixed cost, but a vector may have thousands of elements.
        let units = ranking::distance_units(&ranking.rank, stored.unwrap_or_default());
        self.pages.buffer_pool().budget().spend(units);
        stored
            .map(|stored| ranking::distance(&ranking.rank, stored))
            .transpose()
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        let stored = row.column_bytes(self.column)?;
        Ok(stored.map_or(0, |stored| {
            hash_scan::row_hash(self.metric, surrogate.get(), stored)
        }))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut SparseHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        step::poll(turn, || hash_scan.run(self, hashes, turn.budget))
    }

    fn is_behind(&self) -> bool {
        self.writer.is_some() || self.is_run_due()
    }

    fn catches_up_last(&self) -> bool {
        true
    }

    fn catch_up(&mut self, budget: &Budget) -> Step<bool> {
        while self.writer.is_none()
            && let Some(at) = self.run_to_dissolve()
        {
            self.waiting.union(&self.runs.swap_remove(at).live.borrow());
            (self.runs_id, self.sets_id) = (None, None);
            pay(budget, 16 * BLOCK_OPERATION + self.runs.len() as u32 / 8)?;
        }
        if !self.is_behind() {
            return Ok(false);
        }
        let writer = self
            .writer
            .get_or_insert_with(|| RunWriter::new(&self.pages));
        writer.write(self.metric, &self.vectors, &self.waiting, budget)?;
        if let Some(writer) = self.writer.take().filter(|writer| writer.run.rows > 0) {
            self.waiting.subtract(&writer.run.live.borrow());
            self.runs.push(Rc::new(writer.run));
            (self.runs_id, self.sets_id) = (None, None);
        }
        Ok(true)
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        while self.catch_up(budget)? {}
        Ok(())
    }

    fn snapshot_version(&self) -> u16 {
        VERSION
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        let runs_id = *self.runs_id.get_or_insert_with(|| self.pages.part_id());
        let sets_id = *self.sets_id.get_or_insert_with(|| self.pages.part_id());
        let runs = self.runs.clone();
        let live: Vec<_> = self.runs.iter().map(|run| run.live.borrow()).collect();
        let sets = std::iter::once(&self.waiting).chain(live.iter().map(|rows| &**rows));
        let parts = vec![
            self.vectors.save(),
            SnapshotPart::list(runs_id, runs.len(), move |at, out| runs[at].write(out)),
            sets_part(sets_id, (0..).zip(sets)),
        ];
        Ok(Some(IndexSnapshot::new(VERSION, &[], parts)))
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        read_header::<0>(header, VERSION, parts)?;
        match parts {
            PARTS => Ok(()),
            _ => Err(malformed("another number of parts")),
        }
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        match part.number {
            0 => self.vectors.load(part, budget),
            1 => {
                self.runs_id = Some(part.id);
                part.entries(budget, |reader| {
                    self.runs.push(Rc::new(Run::read(reader, &self.pages)?));
                    Ok(())
                })
            }
            _ => {
                self.sets_id = Some(part.id);
                part.entries(budget, |reader| self.read_rows(reader))
            }
        }
    }

    fn bytes(&self) -> usize {
        let runs: usize = self
            .runs
            .iter()
            .map(|run| run.live.borrow().heap_bytes())
            .sum();
        runs + self.waiting.heap_bytes() + self.writer.as_ref().map_or(0, RunWriter::bytes)
    }
}
