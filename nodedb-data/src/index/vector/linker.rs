//! The background work of a graph: decides whether an insertion or a sweep comes next, and runs one at a time.

use std::rc::Rc;

use nodedb_types::threshold;
use nodedb_types::vector::Metric;

use super::graph::Graph;
use super::insertion::Insertion;
use super::points::{Points, Ruler};
use super::sweep::Sweep;
use crate::index::step::{Step, pay};
use crate::pace::Budget;
use crate::store::buffer_pool::BufferPool;

/// A shard with fewer vectors gets no graph, because a scan of them is cheaper than any walk.
const ROWS_MIN: u64 = 2048;
/// A sweep reads all links. It begins when there is one stale node for so many others.
const NODES_PER_STALE: u64 = 128;
/// With one for so many, a sweep comes before all insertions.
const NODES_PER_STALE_URGENT: u64 = 8;
/// A graph grows while what its walks read fits one of so many shares of the core's buffer pool, or while all graphs
/// together leave one share free. Beyond memory, each insertion would read hundreds of pages. Further rows are scanned.
const POOL_SHARES: usize = 4;

enum Job {
    Insertion(Insertion),
    Sweep(Sweep),
}

pub(super) struct Linker {
    pub rows_min: u64,
    job: Option<Box<Job>>,
    /// Insertions that come before the next sweep, so that steady deletions do not starve them.
    insertions_owed: u64,
    buffer_pool: Rc<BufferPool>,
    /// This graph's part of [`BufferPool::graph_bytes`].
    bytes: usize,
}

impl Drop for Linker {
    fn drop(&mut self) {
        self.buffer_pool.graph_bytes.update(|all| all - self.bytes);
    }
}

impl Linker {
    pub(super) fn new(buffer_pool: &Rc<BufferPool>) -> Linker {
        Linker {
            rows_min: threshold(ROWS_MIN, 2),
            job: None,
            insertions_owed: 0,
            buffer_pool: buffer_pool.clone(),
            bytes: 0,
        }
    }

    /// Updates the count of the bytes that walks of the graph read.
    pub(super) fn measure(&mut self, points: &Points, graph: &Graph) {
        let element_bytes = if points.metric == Metric::L1 { 4 } else { 1 };
        let node_bytes = points.dimensions * element_bytes + 8 * graph.options.m + 32;
        let before = std::mem::replace(
            &mut self.bytes,
            node_bytes * graph.sets().nodes.len() as usize,
        );
        self.buffer_pool
            .graph_bytes
            .update(|all| all - before + self.bytes);
    }

    /// Notifies the HNSW graph's background work that a commit has changed the vector of `row`. A running insertion is
    /// cancelled if `row` is the row being inserted or the graph's entry point.
    pub(super) fn note_change(&mut self, graph: &Graph, row: u32) {
        if let Some(Job::Insertion(insertion)) = self.job.as_deref()
            && (row == insertion.row || row == graph.entry)
        {
            self.job = None;
        }
    }

    fn can_insert(&self, graph: &Graph) -> bool {
        let (sets, share) = (graph.sets(), self.buffer_pool.limit() / POOL_SHARES);
        !sets.unlinked.is_empty()
            && sets.nodes.len() + sets.unlinked.len() + sets.moved.len() >= self.rows_min
            && (self.bytes < share
                || self.buffer_pool.graph_bytes.get() < (POOL_SHARES - 1) * share)
    }

    fn should_sweep(&self, graph: &Graph, can_insert: bool) -> bool {
        let (nodes, stale) = (graph.sets().nodes.len(), graph.sets().stale.len());
        let is_due = stale * NODES_PER_STALE > nodes && (self.insertions_owed == 0 || !can_insert);
        is_due || stale * NODES_PER_STALE_URGENT > nodes || nodes > 0 && !graph.has_entry()
    }

    pub(super) fn has_work(&self, graph: &Graph) -> bool {
        self.job.is_some() || self.can_insert(graph) || self.should_sweep(graph, false)
    }

    /// Runs one background job of the HNSW graph to completion: an insertion, or a removal of stale nodes. It resumes the
    /// current job if there is one. Returns false if there is no job.
    pub(super) fn run_job(
        &mut self,
        points: &Points,
        graph: &mut Graph,
        budget: &Budget,
    ) -> Step<bool> {
        self.measure(points, graph);
        let sets = graph.sets();
        // Repairs would not keep such a graph connected, and would cost more than a new one.
        if sets.stale.len() > sets.nodes.len() && !sets.nodes.is_empty() {
            self.job = None;
            graph.discard();
            pay(budget, graph.sets().units())?;
        }
        if self.job.is_none() {
            self.begin_job(points, graph, budget)?;
        }
        match self.job.as_deref_mut() {
            None => return Ok(false),
            Some(Job::Insertion(insertion)) => {
                insertion.run(points, graph, budget)?;
                self.insertions_owed = self.insertions_owed.saturating_sub(1);
            }
            Some(Job::Sweep(sweep)) => {
                sweep.run(points, graph, budget)?;
                self.insertions_owed = 2 * sweep.rows();
            }
        }
        self.job = None;
        Ok(true)
    }

    fn begin_job(&mut self, points: &Points, graph: &mut Graph, budget: &Budget) -> Step<()> {
        while self.job.is_none() {
            let can_insert = self.can_insert(graph);
            if self.should_sweep(graph, can_insert) {
                self.job = Some(Box::new(Job::Sweep(Sweep::new(graph))));
                return pay(budget, graph.sets().units());
            }
            let Some(row) = graph
                .sets()
                .unlinked
                .next_after(None)
                .filter(|_| can_insert)
            else {
                return Ok(());
            };
            match Ruler::of_row(points, row)? {
                Some(ruler) => {
                    self.job = Some(Box::new(Job::Insertion(Insertion::new(graph, row, ruler))));
                }
                None => graph.note_change(row, false),
            }
            pay(budget, points.ruler_units())?;
        }
        Ok(())
    }
}
