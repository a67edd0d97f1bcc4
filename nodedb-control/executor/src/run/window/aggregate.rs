//! Aggregates over frames.

use datafusion_common::Result;

use super::accumulator::Accumulator;
use super::frame::{Frame, Frames};
use super::function::{Function, Needs, Work};
use super::output::Outcome;
use super::program::FrameSpec;
use super::sliding::Sliding;
use super::store::{Block, Partition};
use crate::run::error::wrap;
use crate::run::stop;

/// Rows that are added between two checks for cancellation.
const ROWS_UNASKED: usize = 4096;

pub(super) struct Aggregated<A: Accumulator> {
    accumulator: A,
    frames: Frames,
    /// The states of the frame's rows before and after the excluded ones.
    runs: [Sliding<A::State>; 2],
    /// The frame of the previous row.
    last: Option<Frame>,
    near: usize,
}

impl<A: Accumulator> Aggregated<A> {
    pub(super) fn new(accumulator: A, frame: &FrameSpec) -> Aggregated<A> {
        let runs = [accumulator.empty(), accumulator.empty()].map(Sliding::new);
        Aggregated {
            accumulator,
            frames: Frames::new(frame),
            runs,
            last: None,
            near: 0,
        }
    }
}

impl<A: Accumulator> Function for Aggregated<A> {
    fn needs(&self) -> Needs {
        self.frames.needs()
    }

    fn picks(&self) -> bool {
        A::PICKS_ROWS
    }

    fn reads(&self, block: &Block) -> bool {
        if self.frames.reads(block) {
            return true;
        }
        let run = &self.runs[0];
        match (&self.last, self.frames.have_one_start()) {
            // Rows are only added.
            (_, true) => block.end() > run.end() || run.refers(&self.accumulator, block),
            (Some(frame), false) => block.end() > frame.pieces[0].start,
            (None, false) => true,
        }
    }

    fn begin(&mut self, partition: &Partition) -> Result<()> {
        for run in &mut self.runs {
            run.begin(&self.accumulator, partition);
        }
        self.last = None;
        self.frames.begin(partition).map_err(wrap)
    }

    fn row(
        &mut self,
        partition: &Partition,
        row: usize,
        work: &mut Work,
    ) -> Result<Option<Outcome>> {
        let frame = self.frames.of(partition, row).map_err(wrap)?;
        if self.last.as_ref() == Some(&frame) {
            return Ok(Some(Outcome::Same));
        }
        let [before, own, behind] = &frame.pieces;
        let accumulator = &self.accumulator;
        // The rows after the excluded ones are added to the state of those before one by one.
        let in_order = behind.len() <= A::ROWS_IN_ORDER;
        for (run, rows) in self.runs.iter_mut().zip([before, behind]) {
            let is_added = rows.is_empty() || std::ptr::eq(rows, behind) && in_order;
            if !is_added && !run.advance(accumulator, partition, rows, work)? {
                return Ok(None);
            }
        }
        let result = if own.is_empty() && behind.is_empty() && !before.is_empty() {
            let state = self.runs[0].state(accumulator, partition, before.start)?;
            work.done += accumulator.result_work(&state);
            accumulator.result(&state)?
        } else {
            let mut state = if before.is_empty() {
                accumulator.empty()
            } else {
                self.runs[0]
                    .state(accumulator, partition, before.start)?
                    .into_owned()
            };
            let more = if in_order { behind.clone() } else { 0..0 };
            for (count, row) in own.clone().chain(more).enumerate() {
                if count % ROWS_UNASKED == ROWS_UNASKED - 1 {
                    stop::check().map_err(wrap)?;
                }
                work.done += A::WORK;
                let location = partition.rows.location(row, &mut self.near);
                accumulator.add(&mut state, partition, location)?;
            }
            if !in_order {
                let later = self.runs[1].state(accumulator, partition, behind.start)?;
                accumulator.merge(&mut state, &later, partition)?;
            }
            work.done += accumulator.result_work(&state);
            accumulator.result(&state)?
        };
        self.last = Some(frame);
        Ok(Some(result))
    }

    fn held(&self) -> usize {
        self.runs
            .iter()
            .map(|run| run.held(&self.accumulator))
            .sum()
    }
}
