//! Lists all paths from a vertex, depth first.
//!
//! A selector comes here if the best walk may break the path mode. Then the best of all paths are kept, which can take
//! exponential time: the problem is NP-hard for a general lower bound. If only the ends are shown, the first path to each
//! target is enough.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;

use datafusion_common::Result;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::rel::walk::{PathMode, Selector};

use super::output::{Shown, Step};
use super::{NONE, Reader, Targets, Walker, bytes_of, hold, in_order};

/// Hops that read only the next few vertices, which is enough for a small `LIMIT`. Then all within reach are read.
const SMALL_HOPS_MAX: usize = 8;
/// The memory of a path in [`Best`], without its edges.
const BYTES_PER_PATH: usize = 128;

/// A vertex on the present path.
struct Frame {
    vertex: u32,
    /// The edge that led to it.
    edge: u32,
    cost: f64,
    /// Its edges that were not followed yet.
    rest: Range<u32>,
}

/// The best paths so far, by their last vertex: their length or cost, and their edges.
#[derive(Default)]
struct Best {
    paths: BTreeMap<u32, (f64, Vec<Vec<u32>>)>,
    bytes: usize,
}

impl Best {
    /// Notes a vertex without a path. Returns whether it is new.
    fn reach(&mut self, vertex: u32) -> bool {
        let Entry::Vacant(entry) = self.paths.entry(vertex) else {
            return false;
        };
        entry.insert(Default::default());
        self.bytes += BYTES_PER_PATH;
        true
    }

    fn offer(&mut self, selector: Selector, path: &[Frame], last: &Frame) {
        let score = match selector {
            Selector::AnyCheapest => last.cost,
            _ => path.len() as f64,
        };
        let (best, paths) = self.paths.entry(last.vertex).or_insert((score, Vec::new()));
        if score < *best {
            let sizes = paths.drain(..).map(|path| BYTES_PER_PATH + 4 * path.len());
            self.bytes -= sizes.sum::<usize>();
            *best = score;
        }
        if score == *best && (paths.is_empty() || selector == Selector::AllShortest) {
            self.bytes += BYTES_PER_PATH + 4 * path.len();
            paths.push(edges_of(path, last).collect());
        }
    }
}

fn edges_of<'p>(path: &'p [Frame], last: &'p Frame) -> impl DoubleEndedIterator<Item = u32> {
    let edges = path.iter().chain([last]).map(|frame| frame.edge);
    edges.filter(|edge| *edge != NONE)
}

impl<R: Reader> Walker<'_, R> {
    pub(super) async fn list(
        &mut self,
        side: usize,
        source: u32,
        targets: Targets<'_>,
    ) -> Result<()> {
        let plan = self.plan;
        let (mut path, mut best, mut hops) = (Vec::<Frame>::new(), Best::default(), 0);
        let mut charge = Charge::new(plan.account.clone());
        let is_key = |shown: &Shown| matches!(shown, Shown::Key { .. });
        let is_first_enough =
            plan.selector != Some(Selector::AllShortest) && plan.shown.iter().all(is_key);
        let mut next = Some(Frame {
            vertex: source,
            edge: NONE,
            cost: 0.0,
            rest: 0..0,
        });
        while let Some(mut frame) = next {
            let length = path.len() as u32;
            if length >= plan.min && self.is_target(side, frame.vertex, targets) {
                match plan.selector {
                    Some(selector) if !is_first_enough => best.offer(selector, &path, &frame),
                    Some(_) if !best.reach(frame.vertex) => {}
                    _ => {
                        let ends = in_order(side, source, frame.vertex);
                        self.push_listed(side, ends, length, 0.0, edges_of(&path, &frame));
                    }
                }
                if is_first_enough && targets.is_some_and(|all| all.len() == best.paths.len()) {
                    path.iter().for_each(|frame| self.set_used(frame, false));
                    break;
                }
            }
            if length < plan.max {
                if !self.graph.is_loaded(side, frame.vertex) {
                    hops += 1;
                    let siblings = path.last().map_or(0..0, |parent| parent.rest.clone());
                    let near = siblings.map(|edge| self.graph.target(edge));
                    let near = near.chain([frame.vertex]).collect();
                    match hops {
                        ..=SMALL_HOPS_MAX => self.load(side, near).await?,
                        _ => self.load_within_reach(side, vec![source]).await?,
                    }
                }
                frame.rest = self.graph.edges(side, frame.vertex);
                self.set_used(&frame, true);
                path.push(frame);
            }
            next = self.advance(&mut path);
            if self.is_due(1) {
                hold(&mut charge, bytes_of(&path) + best.bytes)?;
                self.pause().await?;
            }
        }
        for (target, (cost, paths)) in best.paths {
            for path in paths {
                let ends = in_order(side, source, target);
                self.push_listed(side, ends, path.len() as u32, cost, path.into_iter());
                if self.is_due(1) {
                    self.pause().await?;
                }
            }
        }
        Ok(())
    }

    /// Follows the next edge that the path mode allows, and leaves the vertices that have none.
    fn advance(&mut self, path: &mut Vec<Frame>) -> Option<Frame> {
        loop {
            let last = path.last_mut()?;
            for edge in last.rest.by_ref() {
                let (vertex, cost) = (self.graph.target(edge), last.cost + self.graph.cost(edge));
                let frame = Frame {
                    vertex,
                    edge,
                    cost,
                    rest: 0..0,
                };
                self.steps += 1;
                if self
                    .mark_of(&frame)
                    .is_none_or(|at| self.is_used.get(at) != Some(&true))
                {
                    return Some(frame);
                }
            }
            self.set_used(&path.pop()?, false);
        }
    }

    /// The vertex or edge that a path must not have twice.
    fn mark_of(&self, frame: &Frame) -> Option<usize> {
        match self.plan.mode {
            PathMode::Acyclic => Some(frame.vertex as usize),
            PathMode::Trail if frame.edge != NONE => Some(self.graph.identity(frame.edge) as usize),
            PathMode::Trail | PathMode::Walk => None,
        }
    }

    fn set_used(&mut self, frame: &Frame, is_used: bool) {
        if let Some(at) = self.mark_of(frame) {
            if at >= self.is_used.len() {
                self.is_used.resize(at + 1, false);
            }
            self.is_used[at] = is_used;
        }
    }

    /// Adds a path whose edges come in the order of the search.
    fn push_listed(
        &mut self,
        side: usize,
        ends: [u32; 2],
        length: u32,
        cost: f64,
        edges: impl DoubleEndedIterator<Item = u32>,
    ) {
        let steps = edges.map(|edge| Step {
            side: side as u8,
            edge,
        });
        match side {
            0 => self.found.push(ends, length, cost, steps),
            _ => self.found.push(ends, length, cost, steps.rev()),
        }
    }
}
