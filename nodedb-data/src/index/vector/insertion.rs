//! Links one row into the graph, in steps that each change at most one list of links.
//!
//! On each level of the row, from its highest down:
//!
//! 1. A walk finds the `ef_construction` nearest nodes.
//! 2. A selection among them gives the row's links. The row is a node from then on.
//! 3. Each of these neighbours gets a link back. If its list is full, a selection shortens it.
//!
//! The row stays unlinked until the end, so an insertion that a crash or a commit interrupts is done again.

use super::graph::Graph;
use super::points::{Points, Ruler};
use super::selection::Selection;
use super::walk::{Goal, Walk};
use crate::index::step::{Step, pay};
use crate::pace::Budget;

/// The cost of changing one node's list of links, in work units.
pub(super) const CHANGE_UNITS: u32 = 4;

pub(super) struct Insertion {
    pub row: u32,
    ruler: Ruler,
    /// None for the first node.
    walk: Option<Walk>,
    stage: Stage,
    /// Neighbours on this level that have no link back yet.
    neighbours: Vec<u32>,
}

enum Stage {
    Search,
    Select(Selection),
    LinkBack,
    /// The list of the last of the neighbours is full.
    Shorten(Box<Ruler>, Selection),
}

impl Insertion {
    /// Starts the insertion of a row into the graph. The graph must have an entry point or no nodes at all.
    pub(super) fn new(graph: &Graph, row: u32, ruler: Ruler) -> Insertion {
        Insertion {
            row,
            ruler,
            walk: graph.has_entry().then(|| Walk::new(graph)),
            stage: Stage::Search,
            neighbours: Vec::new(),
        }
    }

    pub(super) fn run(&mut self, points: &Points, graph: &mut Graph, budget: &Budget) -> Step<()> {
        while let Some(units) = self.step(points, graph, budget)? {
            pay(budget, units)?;
        }
        if !graph.has_entry() || graph.level_of(self.row) > graph.level_of(graph.entry) {
            graph.entry = self.row;
        }
        graph.changes += 1;
        let sets = graph.sets_mut();
        sets.nodes.insert(self.row);
        sets.unlinked.remove(self.row);
        Ok(())
    }

    /// Gives the units of the step; `None` when all levels are done.
    fn step(&mut self, points: &Points, graph: &mut Graph, budget: &Budget) -> Step<Option<u32>> {
        let Some(walk) = &mut self.walk else {
            return Ok(None);
        };
        let (row, level) = (self.row, walk.level);
        match &mut self.stage {
            Stage::Search => {
                let is_own = level <= graph.level_of(row);
                let goal = Goal {
                    ef: if is_own {
                        graph.options.ef_construction
                    } else {
                        1
                    },
                    accepts: |node| node != row,
                };
                while let Some(units) = walk.step((points, graph), &self.ruler, &goal)? {
                    pay(budget, units)?;
                }
                if is_own {
                    // A node that is inserted again has links, on which other nodes may depend.
                    let selection =
                        Selection::new(graph.links_max(level), graph.links(level, row)?);
                    self.stage = Stage::Select(selection.with_measured(walk.found()));
                } else {
                    walk.descend();
                }
            }
            Stage::Select(selection) => {
                let links = selection.run((points, graph), &self.ruler, budget)?;
                graph.set_links(level, row, links)?;
                graph.sets_mut().nodes.insert(row);
                self.neighbours = links.to_vec();
                self.stage = Stage::LinkBack;
            }
            Stage::LinkBack => match self.neighbours.last() {
                Some(&neighbour) => {
                    return self.link_back(points, graph, level, neighbour).map(Some);
                }
                None if level == 0 => return Ok(None),
                None => {
                    walk.descend();
                    self.stage = Stage::Search;
                }
            },
            Stage::Shorten(ruler, selection) => {
                let links = selection.run((points, graph), ruler, budget)?;
                if let Some(&neighbour) = self.neighbours.last() {
                    graph.set_links(level, neighbour, links)?;
                }
                self.neighbours.pop();
                self.stage = Stage::LinkBack;
            }
        }
        Ok(Some(CHANGE_UNITS))
    }

    fn link_back(
        &mut self,
        points: &Points,
        graph: &mut Graph,
        level: usize,
        neighbour: u32,
    ) -> Step<u32> {
        let mut links = graph.links(level, neighbour)?;
        if graph.sets().nodes.contains(neighbour) && !links.contains(&self.row) {
            links.push(self.row);
            if links.len() <= graph.links_max(level) {
                graph.set_links(level, neighbour, &links)?;
            } else if let Some(ruler) = Ruler::of_row(points, neighbour)? {
                let selection = Selection::new(graph.links_max(level), links);
                self.stage = Stage::Shorten(Box::new(ruler), selection);
                return Ok(points.ruler_units());
            }
        }
        self.neighbours.pop();
        Ok(CHANGE_UNITS)
    }
}
