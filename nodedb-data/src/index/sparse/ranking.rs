//! An exact nearest-neighbour search among sparse vectors.
//!
//! For each run it adds up the postings of the query's positions, which gives every row a tight [bound](super::bound).
//! Rows are then scored from their vectors, the least bound first, until the bound is above the k-th best score. Rows that
//! wait for a run are scored directly, and so are those of a run with few allowed rows.

use std::collections::BinaryHeap;
use std::rc::Rc;

use nodedb_bridge::op::vector::SparseRank;
use nodedb_types::Result;
use nodedb_types::datatype::table::sparsevec::Sparse;

use super::SparseVectors;
use super::bound::{lower_bound, overlap, size_of_vector};
use super::run::{PostingPage, RowPage, Run};
use crate::index::Ranked;
use crate::index::candidate::Candidate;
use crate::index::snapshot::malformed;
use crate::index::step::{Step, paced, pay};
use crate::index::top::Top;
use crate::pace::{BLOCK_OPERATION, Budget, Turn};
use crate::row_set::RowSet;

/// With fewer allowed rows in a run, scoring them costs less than reading its postings.
const ALLOWED_MIN: u64 = if cfg!(test) { 3 } else { 24 };

/// The state of a running search of an index of sparse vectors.
pub struct SparseRanking {
    pub(super) rank: SparseRank,
    /// Rows with larger scores are not wanted.
    pub(super) confined: Option<f64>,
    search: Option<Search>,
}

struct Search {
    /// The elements of the query, and its size.
    terms: Vec<(u32, f32)>,
    size: f64,
    /// The runs that are left. They keep their pages if the index replaces them meanwhile.
    runs: Vec<Rc<Run>>,
    open: Option<OpenRun>,
    /// The allowed rows that were waiting at the beginning, and the last of them that was scored.
    waiting: RowSet,
    after: Option<u32>,
    near: BinaryHeap<Candidate<u32>>,
    top: Top,
    seen: u64,
    scored: u64,
}

/// The run whose postings are being read.
struct OpenRun {
    run: Rc<Run>,
    allowed: RowSet,
    overlaps: Vec<f64>,
    /// The next element of the query, and the first page that may have further postings for it.
    term: usize,
    page: usize,
}

/// The distance from the query of `rank` to a stored vector.
pub(super) fn distance(rank: &SparseRank, stored: &[u8]) -> Result<f64> {
    Sparse(stored).distance(rank.metric, Sparse(&rank.query))
}

/// The cost of [`distance`], in work units.
pub(super) fn distance_units(rank: &SparseRank, stored: &[u8]) -> u32 {
    ((stored.len() + rank.query.len()) / 128) as u32
}

impl SparseRanking {
    pub(super) fn new(rank: SparseRank) -> SparseRanking {
        SparseRanking {
            rank,
            confined: None,
            search: None,
        }
    }

    pub(super) fn run(
        &mut self,
        index: &SparseVectors,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Step<Ranked> {
        let (rank, budget) = (&self.rank, turn.budget);
        let search = self.search.get_or_insert_with(|| {
            let mut waiting = index.waiting.clone();
            waiting.intersect(allowed);
            Search {
                terms: Sparse(&rank.query).entries().collect(),
                size: size_of_vector(rank.metric, Sparse(&rank.query)),
                runs: index.runs.clone(),
                open: None,
                seen: waiting.len(),
                waiting,
                after: None,
                near: BinaryHeap::new(),
                top: Top::new(k, self.confined),
                scored: 0,
            }
        });
        while let Some(row) = search.waiting.next_after(search.after) {
            let units = search.score(index, rank, row)?;
            search.after = Some(row);
            pay(budget, units)?;
        }
        loop {
            search.read_open_run(rank, budget)?;
            while let Some(near) = search
                .near
                .peek()
                .filter(|near| !search.top.is_beyond(near.bound))
            {
                let units = search.score(index, rank, near.item)?;
                search.near.pop();
                pay(budget, units)?;
            }
            search.near.clear();
            let Some(run) = search.runs.pop() else {
                break;
            };
            pay(budget, search.open(run, allowed))?;
        }
        Ok(Ranked {
            rows: paced(search.top.poll_sorted(turn))?,
            how: "postings",
            seen: search.seen,
            scored: search.scored,
            ..Ranked::default()
        })
    }
}

impl Search {
    /// Scores a row from its vector. Returns the units of work.
    fn score(&mut self, index: &SparseVectors, rank: &SparseRank, row: u32) -> Step<u32> {
        let Some(stored) = index.vectors.get(row)? else {
            return Ok(1);
        };
        self.top.offer(distance(rank, &stored)?, row);
        self.scored += 1;
        Ok(3 + distance_units(rank, &stored))
    }

    /// Begins a run. Returns the units of work.
    fn open(&mut self, run: Rc<Run>, allowed: &RowSet) -> u32 {
        let mut live = run.live.borrow().clone();
        live.intersect(allowed);
        self.seen += live.len();
        let units = BLOCK_OPERATION + run.rows / 64;
        if live.len() < ALLOWED_MIN {
            let bound = f64::NEG_INFINITY;
            self.near
                .extend(live.iter().map(|item| Candidate { bound, item }));
        } else {
            let overlaps = vec![0.0; run.rows as usize];
            self.open = Some(OpenRun {
                run,
                allowed: live,
                overlaps,
                term: 0,
                page: 0,
            });
        }
        units
    }

    /// Reads the postings of the open run, if there is one, and lines up its rows that may be among the best.
    fn read_open_run(&mut self, rank: &SparseRank, budget: &Budget) -> Step<()> {
        let Some(open) = &mut self.open else {
            return Ok(());
        };
        while let Some(&(position, x)) = self.terms.get(open.term) {
            open.page += open.run.lasts[open.page..].partition_point(|last| *last < position);
            let Some(&last) = open.run.lasts.get(open.page) else {
                break;
            };
            let page = open.run.pages.get::<PostingPage>(1 + open.page)?;
            let rest = &page.0[page
                .0
                .partition_point(|posting| posting.position < position)..];
            let mut read = 0;
            for posting in rest
                .iter()
                .take_while(|posting| posting.position == position)
            {
                let sum = open.overlaps.get_mut(usize::from(posting.slot));
                let y = f32::from_bits(posting.element);
                *sum.ok_or_else(|| malformed("a posting has no row"))? +=
                    overlap(rank.metric, x.into(), y.into());
                read += 1;
            }
            if last == position {
                open.page += 1;
            } else {
                open.term += 1;
            }
            pay(budget, 4 + read / 32)?;
        }
        let rows = open.run.pages.get::<RowPage>(0)?;
        let mut tested = 0;
        for (&(item, size), overlap) in rows.0.iter().zip(&open.overlaps) {
            let bound = lower_bound(rank.metric, self.size, size, *overlap);
            if !self.top.is_beyond(bound) {
                tested += 1;
                if open.allowed.contains(item) {
                    self.near.push(Candidate { bound, item });
                }
            }
        }
        self.open = None;
        pay(budget, rows.0.len() as u32 / 16 + tested / 2)
    }
}
