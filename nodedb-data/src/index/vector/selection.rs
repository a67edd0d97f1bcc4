//! Chooses the links of a node among candidates, one candidate in each step.
//!
//! Candidates are taken nearest first. One is left out if it is nearer to a chosen link than to the node, because a
//! walk reaches it through that link (algorithm 4 of the HNSW paper). So the links point in different directions.
//!
//! Two rules are added. Few links may have the same distance, or copies of one vector would link only to each other.
//! And a short list is filled up with the nearest of those left out.

use nodedb_types::simd::distance::bytes_of;
use nodedb_types::vector::{Probe, squared_norm};

use super::graph::Graph;
use super::points::{Near, Points, Ruler};
use crate::index::step::{Step, pay};
use crate::pace::Budget;

/// Units of comparing one candidate, at the most. Only very wide vectors with a large `m` reach it.
const COMPARING_UNITS_MAX: usize = 4096;

pub(super) struct Selection {
    links_max: usize,
    /// Links that stay in any case.
    fixed: Vec<u32>,
    unmeasured: Vec<u32>,
    /// The nearest last, once all are measured.
    candidates: Vec<Near>,
    is_sorted: bool,
    links: Vec<u32>,
    /// The vectors of the links.
    probes: Vec<Probe>,
    /// The last candidate that was chosen, and how many had its distance.
    ties: Option<(Near, usize)>,
    /// The nearest first.
    left_out: Vec<u32>,
    vector: Vec<f32>,
}

impl Selection {
    /// Starts to choose at most `links_max` links for an HNSW node. `unmeasured` lists the candidate rows, whose distances
    /// are not known yet. Rows that are not nodes of the graph are ignored.
    pub(super) fn new(links_max: usize, unmeasured: Vec<u32>) -> Selection {
        Selection {
            links_max,
            fixed: Vec::new(),
            unmeasured,
            candidates: Vec::new(),
            is_sorted: false,
            links: Vec::with_capacity(links_max),
            probes: Vec::new(),
            ties: None,
            left_out: Vec::new(),
            vector: Vec::new(),
        }
    }

    /// Adds link candidates whose distances are already known. The distances must come from the same [`Ruler`] that the
    /// selection uses.
    pub(super) fn with_measured(mut self, measured: &[Near]) -> Selection {
        self.candidates.extend(measured);
        self
    }

    /// Sets the HNSW links that the node keeps regardless of the selection. These links must not also be candidates.
    pub(super) fn with_fixed(mut self, fixed: Vec<u32>) -> Selection {
        self.fixed = fixed;
        self
    }

    /// Chooses the links of an HNSW node from the candidates, and returns them. `ruler` measures distances from that node.
    /// Once the selection has finished, further calls return the same links.
    pub(super) fn run(
        &mut self,
        (points, graph): (&Points, &Graph),
        ruler: &Ruler,
        budget: &Budget,
    ) -> Step<&[u32]> {
        self.vector.resize(points.dimensions, 0.0);
        let nodes = &graph.sets().nodes;
        while let Some(&row) = self.fixed.last() {
            if ruler.read(points, row, &mut self.vector)? {
                self.choose(points, row);
            }
            self.fixed.pop();
            pay(budget, 2 * points.units())?;
        }
        while let Some(&row) = self.unmeasured.last() {
            let mut units = 1;
            if nodes.contains(row) {
                let code = ruler.code(points, row)?;
                let near = ruler.measure(points, row, code.as_ref(), &mut units)?;
                self.candidates.extend(near);
            }
            self.unmeasured.pop();
            pay(budget, units)?;
        }
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.candidates.sort_unstable_by(|a, b| b.cmp(a));
            self.candidates.dedup();
            pay(budget, self.candidates.len() as u32 / 4)?;
        }
        while self.links.len() < self.links_max
            && let Some(&near) = self.candidates.last()
        {
            let mut units = 1;
            if nodes.contains(near.row()) && ruler.read(points, near.row(), &mut self.vector)? {
                units += self.judge(points, ruler, near);
            }
            self.candidates.pop();
            pay(budget, units)?;
        }
        let missing = (self.links_max / 4).saturating_sub(self.links.len());
        self.links.extend(self.left_out.drain(..).take(missing));
        Ok(&self.links)
    }

    /// Chooses the candidate whose vector was just read, or leaves it out. Gives the units.
    fn judge(&mut self, points: &Points, ruler: &Ruler, near: Near) -> u32 {
        let (vector, norm) = (bytes_of(&self.vector), squared_norm(&self.vector));
        let distance = ruler.probe.distance_with_norm(vector, norm);
        let most = COMPARING_UNITS_MAX / points.units() as usize;
        let probes = &self.probes[..self.probes.len().min(most)];
        let is_nearer = |probe: &Probe| probe.distance_with_norm(vector, norm) < distance;
        let nearer = probes.iter().position(is_nearer);
        let compared = nearer.map_or(probes.len(), |at| at + 1) as u32;
        let ties = match self.ties {
            Some((last, ties)) if last.is_as_far_as(near) => ties,
            _ => 0,
        };
        if nearer.is_some() || ties > self.links_max / 4 {
            self.left_out.push(near.row());
        } else {
            self.ties = Some((near, ties + 1));
            self.choose(points, near.row());
        }
        // These vectors are in the processor's cache.
        (compared + 8) * points.units() / 4
    }

    fn choose(&mut self, points: &Points, row: u32) {
        self.links.push(row);
        self.probes.push(Probe::new(points.metric, &self.vector));
    }
}
