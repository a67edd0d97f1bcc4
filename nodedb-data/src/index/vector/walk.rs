//! A best-first search of the graph, level by level, which can stop after any step.
//!
//! It keeps the `ef` nearest accepted nodes, and ends when no node that is left to expand is nearer than all of these.
//! Nodes that a filter does not accept are expanded like the others. A stale node has no distance, so the links of a
//! stale neighbour count as neighbours.
//!
//! A walk holds only surrogates between steps, so the graph may change meanwhile.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::graph::Graph;
use super::points::{COARSE, Code, Near, Points, Ruler, SCALE};
use super::records::PREFETCHED;
use crate::index::step::Step;

/// Nodes whose codes are prefetched together and measured in one step.
const BATCH: usize = 32;

/// The parameters for searching one level of the HNSW graph: how many nearest nodes to keep, and which nodes to accept.
#[derive(Clone, Copy)]
pub(super) struct Goal<F> {
    pub ef: usize,
    pub accepts: F,
}

pub(super) struct Walk {
    pub level: usize,
    /// The number of HNSW graph nodes whose distance this search has computed so far.
    pub visits: u64,
    /// Nodes to be expanded, the nearest on top.
    open: BinaryHeap<Reverse<Near>>,
    /// The result so far, the farthest on top.
    best: BinaryHeap<Near>,
    visited: Visited,
    /// Nodes to be measured, and stale ones whose links are to be read.
    unmeasured: Vec<u32>,
    stale: Vec<u32>,
    /// What was measured on the levels above the lowest. Each level begins with all of these.
    above: Vec<Near>,
    /// How many of them this level has not been offered.
    seeds: usize,
    /// Empty between steps.
    codes: Vec<Option<Code>>,
}

impl Walk {
    /// Starts a search at the graph's entry point. The graph must have one.
    pub(super) fn new(graph: &Graph) -> Walk {
        let mut visited = Visited::new();
        visited.insert(graph.entry);
        let mut unmeasured = Vec::with_capacity(graph.links_max(0));
        unmeasured.push(graph.entry);
        Walk {
            level: graph.level_of(graph.entry),
            visits: 0,
            open: BinaryHeap::with_capacity(4 * BATCH),
            best: BinaryHeap::with_capacity(BATCH),
            visited,
            unmeasured,
            stale: Vec::new(),
            above: Vec::with_capacity(4 * BATCH),
            seeds: 0,
            codes: Vec::with_capacity(BATCH),
        }
    }

    /// Returns the nearest nodes that the search has found on the current level and that pass its filter, in any order.
    pub(super) fn found(&self) -> &[Near] {
        self.best.as_slice()
    }

    /// Moves the search down one level. Call it when the current level is done.
    pub(super) fn descend(&mut self) {
        self.level -= 1;
        self.open.clear();
        self.best.clear();
        self.seeds = self.above.len();
    }

    /// Takes one step of the search and returns its cost in work units. Returns `None` when the level is done.
    pub(super) fn step(
        &mut self,
        (points, graph): (&Points, &Graph),
        ruler: &Ruler,
        goal: &Goal<impl Fn(u32) -> bool>,
    ) -> Step<Option<u32>> {
        if self.seeds > 0 {
            // The last ones are the nearest, and keep most others out of the heaps.
            for _ in 0..self.seeds.min(BATCH) {
                self.seeds -= 1;
                self.offer(self.above[self.seeds], goal);
            }
            return Ok(Some(2));
        }
        if self.unmeasured.is_empty() && !self.expand(graph, goal.ef)? {
            return Ok(None);
        }
        let measured = self.measure(points, ruler, goal);
        self.codes.clear();
        measured.map(|units| Some(units + 2))
    }

    /// Reads the links of the next node. False if there is none worth it.
    fn expand(&mut self, graph: &Graph, ef: usize) -> Step<bool> {
        let (row, is_stale) = match (self.stale.last(), self.open.peek()) {
            (Some(row), _) => (*row, true),
            (None, Some(Reverse(near))) if !self.is_beyond(*near, ef) => (near.row(), false),
            (None, _) => return Ok(false),
        };
        let stale = &graph.sets().stale;
        graph.each_link(self.level, row, |link| {
            if stale.is_empty() || !stale.contains(link) {
                if self.visited.insert(link) {
                    self.unmeasured.push(link);
                }
            } else if !is_stale && self.visited.insert(link) {
                self.stale.push(link);
            }
        })?;
        if is_stale {
            self.stale.pop();
        } else {
            self.open.pop();
        }
        Ok(true)
    }

    /// Measures some of the nodes that wait for it. The batch ends early at a page miss.
    fn measure(
        &mut self,
        points: &Points,
        ruler: &Ruler,
        goal: &Goal<impl Fn(u32) -> bool>,
    ) -> Step<u32> {
        for rows in self
            .unmeasured
            .rchunks(PREFETCHED)
            .take(BATCH.div_ceil(PREFETCHED))
        {
            match ruler.codes {
                Some(_) => points
                    .codes
                    .prefetch(rows.iter().copied(), &[SCALE, COARSE]),
                None => points.vectors.prefetch(rows.iter().copied(), &[0]),
            }
        }
        for &row in self.unmeasured.iter().rev().take(BATCH) {
            let code = match ruler.code(points, row) {
                Ok(code) => code,
                Err(_) if !self.codes.is_empty() => break,
                Err(stop) => return Err(stop),
            };
            self.codes.push(code);
        }
        let mut units = 0;
        for at in 0..self.codes.len() {
            let row = self.unmeasured[self.unmeasured.len() - 1];
            if let Some(near) = ruler.measure(points, row, self.codes[at].as_ref(), &mut units)? {
                self.offer(near, goal);
                if self.level > 0 {
                    self.above.push(near);
                }
            }
            self.unmeasured.pop();
            self.visits += 1;
        }
        Ok(units)
    }

    #[inline]
    fn is_beyond(&self, near: Near, ef: usize) -> bool {
        self.best.len() >= ef && self.best.peek().is_some_and(|worst| near > *worst)
    }

    #[inline]
    fn offer(&mut self, near: Near, goal: &Goal<impl Fn(u32) -> bool>) {
        if self.is_beyond(near, goal.ef) {
            return;
        }
        self.open.push(Reverse(near));
        if !(goal.accepts)(near.row()) {
            return;
        }
        if self.best.len() < goal.ef {
            self.best.push(near);
        } else if let Some(mut worst) = self.best.peek_mut() {
            *worst = near;
        }
    }
}

/// A hash set of surrogates with linear probing. No surrogate is 0, so that marks a free slot.
struct Visited {
    slots: Vec<u32>,
    len: usize,
}

impl Visited {
    fn new() -> Visited {
        Visited {
            slots: vec![0; 2048],
            len: 0,
        }
    }

    /// True if it was not there.
    #[inline]
    fn insert(&mut self, row: u32) -> bool {
        let mask = self.slots.len() - 1;
        let mut at = (u64::from(row).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize & mask;
        while self.slots[at] != 0 {
            if self.slots[at] == row {
                return false;
            }
            at = (at + 1) & mask;
        }
        self.slots[at] = row;
        self.len += 1;
        if 2 * self.len > self.slots.len() {
            self.grow();
        }
        true
    }

    #[cold]
    fn grow(&mut self) {
        let slots = vec![0; 4 * self.slots.len()];
        let old = std::mem::replace(self, Visited { slots, len: 0 });
        for row in old.slots.into_iter().filter(|row| *row != 0) {
            self.insert(row);
        }
    }
}
