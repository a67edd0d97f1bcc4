//! Removes stale nodes from the graph, many at a time.
//!
//! Links have a direction, so only a pass over all nodes finds those that link to a stale one.
//!
//! 1. Each such node keeps its other links, and selects new ones among the links of its stale neighbours (as in Singh
//!    et al., "FreshDiskANN", 2021). A node that has lost most of its links is also inserted again.
//! 2. Nodes to which no link leads any more are inserted again.
//! 3. The nodes that were stale at the beginning are removed. No link leads to them now, so their surrogates can be
//!    linked for other vectors.
//!
//! No insertion runs meanwhile. A sweep that a crash interrupts begins again.

use super::graph::Graph;
use super::insertion::CHANGE_UNITS;
use super::points::{Points, Ruler};
use super::selection::Selection;
use crate::index::step::{Step, pay};
use crate::pace::Budget;
use crate::row_set::{RowSet, RowSetBuilder};

/// Units of looking at a list of links.
const LIST_UNITS: u32 = 3;
/// Most nodes without a link to them that one sweep finds.
const UNREACHED_MAX: u64 = 1024;

pub(super) struct Sweep {
    /// The nodes to be removed.
    stale: RowSet,
    is_removing: bool,
    /// The last row that is done.
    after: Option<u32>,
    /// The list to go on with: a row and a level.
    at: Option<(u32, usize)>,
    repair: Option<Repair>,
    /// Where links of the lowest level lead.
    reached: RowSetBuilder,
    /// The level and the row of the highest node so far.
    highest: (usize, u32),
}

/// The replacement of one list.
struct Repair {
    ruler: Ruler,
    kept: Vec<u32>,
    /// Stale neighbours whose links are not yet among the candidates.
    lost: Vec<u32>,
    candidates: Vec<u32>,
    selection: Option<Selection>,
}

impl Sweep {
    pub(super) fn new(graph: &Graph) -> Sweep {
        Sweep {
            stale: graph.sets().stale.clone(),
            is_removing: false,
            after: None,
            at: None,
            repair: None,
            reached: RowSetBuilder::default(),
            highest: (0, 0),
        }
    }

    /// The number of stale nodes (deleted or replaced vectors) that this pass removes from the HNSW graph.
    pub(super) fn rows(&self) -> u64 {
        self.stale.len()
    }

    pub(super) fn run(&mut self, points: &Points, graph: &mut Graph, budget: &Budget) -> Step<()> {
        loop {
            let rows = if self.is_removing {
                &self.stale
            } else {
                &graph.sets().nodes
            };
            let next = || rows.next_after(self.after).map(|row| (row, 0));
            let Some((row, level)) = self.at.or_else(next) else {
                if self.is_removing {
                    return Ok(());
                }
                self.end_repairs(graph);
                pay(budget, 4 * graph.sets().units())?;
                continue;
            };
            self.at = Some((row, level));
            if self.is_removing {
                graph.remove_links(level, row)?;
            } else {
                self.repair(points, graph, (row, level), budget)?;
            }
            self.at = (level < graph.level_of(row)).then_some((row, level + 1));
            if self.at.is_none() {
                self.end_row(graph, row, level);
            }
            pay(budget, LIST_UNITS)?;
        }
    }

    fn end_row(&mut self, graph: &mut Graph, row: u32, level: usize) {
        self.after = Some(row);
        if !self.is_removing {
            self.highest = self.highest.max((level, row));
            return;
        }
        let sets = graph.sets_mut();
        sets.stale.remove(row);
        if sets.moved.remove(row) {
            sets.unlinked.insert(row);
        }
    }

    fn end_repairs(&mut self, graph: &mut Graph) {
        if !graph.has_entry() {
            graph.entry = self.highest.1;
        }
        let mut unreached = graph.sets().nodes.clone();
        unreached.subtract(&self.reached.finish());
        // Some nodes get no link however often they are inserted. So this work is bounded by the deletions.
        let most = self.stale.len().min(UNREACHED_MAX);
        for row in unreached.iter().take(most as usize) {
            graph.sets_mut().unlinked.insert(row);
        }
        (self.is_removing, self.after) = (true, None);
    }

    /// Replaces the stale links of one list, if it has any.
    fn repair(
        &mut self,
        points: &Points,
        graph: &mut Graph,
        (row, level): (u32, usize),
        budget: &Budget,
    ) -> Step<()> {
        if self.repair.is_none() {
            let mut is_intact = true;
            graph.each_link(level, row, |link| {
                is_intact &= graph.sets().nodes.contains(link);
                if level == 0 {
                    self.reached.insert(link);
                }
            })?;
            if is_intact || !graph.sets().nodes.contains(row) {
                return Ok(());
            }
            self.repair = Repair::new(points, graph, row, level)?;
            budget.spend(points.ruler_units() + CHANGE_UNITS);
        }
        let Some(repair) = &mut self.repair else {
            return Ok(());
        };
        let links = repair.run(points, graph, (row, level), budget)?;
        graph.set_links(level, row, links)?;
        if level == 0 {
            links.iter().for_each(|link| self.reached.insert(*link));
        }
        self.repair = None;
        Ok(())
    }
}

impl Repair {
    /// `row` is a node.
    fn new(points: &Points, graph: &mut Graph, row: u32, level: usize) -> Step<Option<Repair>> {
        let links = graph.links(level, row)?.into_iter();
        let (kept, lost): (Vec<_>, Vec<_>) =
            links.partition(|link| graph.sets().nodes.contains(*link));
        let ruler = Ruler::of_row(points, row)?;
        if level == 0 && lost.len() > kept.len() {
            graph.sets_mut().unlinked.insert(row);
        }
        Ok(ruler.map(|ruler| Repair {
            ruler,
            kept,
            lost,
            candidates: Vec::new(),
            selection: None,
        }))
    }

    fn run(
        &mut self,
        points: &Points,
        graph: &Graph,
        (row, level): (u32, usize),
        budget: &Budget,
    ) -> Step<&[u32]> {
        // The sorting of the candidates is one step, so their number is bounded.
        while self.candidates.len() < 2 * graph.options.ef_construction
            && let Some(&lost) = self.lost.last()
        {
            graph.each_link(level, lost, |link| {
                if link != row && !self.kept.contains(&link) {
                    self.candidates.push(link);
                }
            })?;
            self.lost.pop();
            pay(budget, LIST_UNITS)?;
        }
        self.lost.clear();
        let selection = self.selection.get_or_insert_with(|| {
            Selection::new(graph.links_max(level), std::mem::take(&mut self.candidates))
                .with_fixed(std::mem::take(&mut self.kept))
        });
        selection.run((points, graph), &self.ruler, budget)
    }
}
