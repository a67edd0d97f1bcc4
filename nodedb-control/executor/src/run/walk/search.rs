//! Searches for the best paths, one level at a time.
//!
//! Level `n` of a [`Tree`] has the vertices that paths of exactly `n` edges reach. A vertex is left out if an earlier
//! level has it at no higher cost, and that level is not below the pattern's lower bound. Without costs this is a
//! breadth-first search. With costs it is the algorithm of Bellman and Ford, whose rounds respect the upper bound.

use std::ops::Range;

use datafusion_common::Result;
use nodedb_expr::rel::walk::{PathMode, Selector};

use super::adjacency::Adjacency;
use super::output::Step;
use super::{NONE, Reader, Targets, Walker, bytes_of, in_order};

/// The last edge of a path to a node.
#[derive(Clone, Copy)]
struct Link {
    parent: u32,
    edge: u32,
    /// Another such edge of an equally short path, in [`Tree::links`].
    next: u32,
}

#[derive(Clone, Copy)]
struct Node {
    vertex: u32,
    depth: u32,
    cost: f64,
    link: Link,
}

/// A search tree with the shortest or cheapest paths from one vertex.
#[derive(Default)]
pub(super) struct Tree {
    nodes: Vec<Node>,
    links: Vec<Link>,
    /// By vertex, its deepest node.
    latest: Vec<u32>,
    /// The first node of the last level, and the number of that level.
    level: usize,
    depth: u32,
}

impl Tree {
    fn restart(&mut self, root: u32, vertices: usize) {
        for node in self.nodes.drain(..) {
            self.latest[node.vertex as usize] = NONE;
        }
        self.latest.resize(vertices, NONE);
        self.links.clear();
        (self.level, self.depth) = (0, 0);
        self.latest[root as usize] = 0;
        self.nodes.push(Node {
            vertex: root,
            depth: 0,
            cost: 0.0,
            link: Link {
                parent: NONE,
                edge: NONE,
                next: NONE,
            },
        });
    }

    pub(super) fn bytes(&self) -> usize {
        bytes_of(&self.nodes) + bytes_of(&self.links) + bytes_of(&self.latest)
    }

    fn frontier(&self) -> Range<usize> {
        self.level..self.nodes.len()
    }

    fn node_of(&self, vertex: u32) -> Option<u32> {
        let node = self.latest.get(vertex as usize).copied();
        node.filter(|node| *node != NONE)
    }

    /// Adds the paths that extend a node of the level before by one edge. Returns the number of edges.
    fn extend(&mut self, parent: usize, graph: &Adjacency<'_, impl Reader>, rule: &Rule) -> usize {
        let (from, depth) = (self.nodes[parent], self.depth);
        let edges = graph.edges(rule.side, from.vertex);
        for edge in edges.clone() {
            let (vertex, cost) = (graph.target(edge), from.cost + graph.cost(edge));
            let link = Link {
                parent: parent as u32,
                edge,
                next: NONE,
            };
            let latest = &mut self.latest[vertex as usize];
            match self.nodes.get_mut(*latest as usize) {
                Some(known) if known.depth == depth && cost < known.cost => {
                    (known.cost, known.link) = (cost, link);
                }
                Some(known) if known.depth == depth && rule.keeps_ties => {
                    let next = std::mem::replace(&mut known.link.next, self.links.len() as u32);
                    self.links.push(Link { next, ..link });
                }
                Some(known) if known.depth >= rule.min.min(depth) && known.cost <= cost => {}
                _ => {
                    *latest = self.nodes.len() as u32;
                    self.nodes.push(Node {
                        vertex,
                        depth,
                        cost,
                        link,
                    });
                }
            }
        }
        edges.len()
    }

    /// Appends the first path from a node back to the root.
    fn first_path(&self, mut node: u32, path: &mut Vec<Link>) {
        while let Some(found) = self.nodes.get(node as usize).filter(|n| n.depth > 0) {
            path.push(found.link);
            node = found.link.parent;
        }
    }

    /// Replaces a path by the next one to the same node. Returns false after the last.
    fn next_path(&self, path: &mut Vec<Link>) -> bool {
        while let Some(link) = path.pop() {
            if let Some(other) = self.links.get(link.next as usize) {
                path.push(*other);
                self.first_path(other.parent, path);
                return true;
            }
        }
        false
    }
}

/// How a tree grows.
struct Rule {
    side: usize,
    min: u32,
    keeps_ties: bool,
    /// Nodes that cost this much are not extended.
    cost_max: Option<f64>,
}

impl<R: Reader> Walker<'_, R> {
    fn rule(&self, side: usize, min: u32) -> Rule {
        Rule {
            side,
            min,
            keeps_ties: self.plan.selector == Some(Selector::AllShortest),
            cost_max: None,
        }
    }

    /// Adds a level to the tree of a side.
    async fn grow(&mut self, rule: &Rule) -> Result<()> {
        let tree = &self.trees[rule.side];
        let is_useful = |node: &usize| rule.cost_max.is_none_or(|max| tree.nodes[*node].cost < max);
        let parents: Vec<usize> = tree.frontier().filter(is_useful).collect();
        let vertices = parents
            .iter()
            .map(|node| tree.nodes[*node].vertex)
            .collect();
        self.load(rule.side, vertices).await?;
        let tree = &mut self.trees[rule.side];
        tree.latest.resize(self.graph.len(), NONE);
        (tree.level, tree.depth) = (tree.nodes.len(), tree.depth + 1);
        for parent in parents {
            let steps = self.trees[rule.side].extend(parent, &self.graph, rule);
            if self.is_due(steps + 1) {
                self.pause().await?;
            }
        }
        Ok(())
    }

    /// Finds the shortest or cheapest paths from `source`, without checking the path mode (such as `TRAIL` or `ACYCLIC`).
    /// Use it only where these paths satisfy the mode anyway, apart from a path that is a cycle as a whole.
    pub(super) async fn search_best(
        &mut self,
        side: usize,
        source: u32,
        targets: Targets<'_>,
        selector: Selector,
    ) -> Result<()> {
        let mut rule = self.rule(side, self.plan.min);
        let mut missing = targets.map_or(usize::MAX, <[u32]>::len);
        self.trees[side].restart(source, self.graph.len());
        loop {
            let tree = &self.trees[side];
            let (frontier, depth) = (tree.frontier(), tree.depth);
            if selector == Selector::AnyCheapest {
                rule.cost_max = targets.and_then(|targets| highest_cost(tree, targets, rule.min));
            } else {
                missing -= self.emit_nodes(side, frontier.clone(), targets).await?;
            }
            if missing == 0 || frontier.is_empty() || depth == self.plan.max {
                break;
            }
            self.grow(&rule).await?;
        }
        if selector == Selector::AnyCheapest {
            let all = 0..self.trees[side].nodes.len();
            self.emit_nodes(side, all, targets).await?;
        }
        Ok(())
    }

    /// Emits the paths to those nodes that are the best ones of a target. Returns the number of these nodes.
    async fn emit_nodes(
        &mut self,
        side: usize,
        nodes: Range<usize>,
        targets: Targets<'_>,
    ) -> Result<usize> {
        let (plan, source) = (self.plan, self.trees[side].nodes[0].vertex);
        let is_traced = self.found.has_steps || plan.selector == Some(Selector::AllShortest);
        let mut count = 0;
        for at in nodes {
            let node = self.trees[side].nodes[at];
            if node.depth < plan.min
                || self.trees[side].node_of(node.vertex) != Some(at as u32)
                || !self.is_target(side, node.vertex, targets)
            {
                continue;
            }
            count += 1;
            let ends = in_order(side, source, node.vertex);
            if plan.mode == PathMode::Acyclic && node.vertex == source && node.depth > 0 {
                continue;
            } else if is_traced {
                let nodes = in_order(side, at as u32, NONE);
                self.emit_paths(ends, nodes, node.cost).await?;
            } else {
                self.found.push(ends, node.depth, node.cost, []);
            }
            if self.is_due(1) {
                self.pause().await?;
            }
        }
        Ok(count)
    }

    /// Emits each path to a node of the left tree, followed by each path from a node of the right tree.
    async fn emit_paths(&mut self, ends: [u32; 2], nodes: [u32; 2], cost: f64) -> Result<()> {
        let (mut left, mut right) = (Vec::new(), Vec::new());
        self.trees[0].first_path(nodes[0], &mut left);
        self.trees[1].first_path(nodes[1], &mut right);
        loop {
            let length = left.len() + right.len();
            let first = left.iter().rev().map(|link| Step {
                side: 0,
                edge: link.edge,
            });
            let second = right.iter().map(|link| Step {
                side: 1,
                edge: link.edge,
            });
            self.found
                .push(ends, length as u32, cost, first.chain(second));
            if self.is_due(length + 1) {
                self.pause().await?;
            }
            if !self.trees[1].next_path(&mut right) {
                if !self.trees[0].next_path(&mut left) {
                    return Ok(());
                }
                self.trees[1].first_path(nodes[1], &mut right);
            }
        }
    }

    /// Finds the shortest paths between two different vertices by bidirectional search. It expands the smaller frontier
    /// each time, until the two frontiers meet.
    pub(super) async fn search_both_sides(&mut self, ends: [u32; 2]) -> Result<()> {
        for (tree, root) in self.trees.iter_mut().zip(ends) {
            tree.restart(root, self.graph.len());
        }
        for _ in 0..self.plan.max {
            let sizes = self.trees.each_ref().map(|tree| tree.frontier().len());
            if sizes.contains(&0) {
                break;
            }
            let rule = self.rule(usize::from(sizes[1] < sizes[0]), 0);
            self.grow(&rule).await?;
            let (tree, other) = (&self.trees[rule.side], &self.trees[1 - rule.side]);
            let reached = tree.nodes[tree.frontier()].iter().map(|node| node.vertex);
            let mut common: Vec<u32> = reached.filter(|v| other.node_of(*v).is_some()).collect();
            self.graph.retain_visible(&mut common).await?;
            if !rule.keeps_ties {
                common.truncate(1);
            }
            for vertex in &common {
                let nodes = self
                    .trees
                    .each_ref()
                    .map(|tree| tree.latest[*vertex as usize]);
                self.emit_paths(ends, nodes, 0.0).await?;
            }
            if !common.is_empty() {
                break;
            }
        }
        Ok(())
    }
}

/// The cost of the most expensive target, once all of them have a path.
fn highest_cost(tree: &Tree, targets: &[u32], min: u32) -> Option<f64> {
    targets.iter().try_fold(0.0, |highest: f64, target| {
        let node = &tree.nodes[tree.node_of(*target)? as usize];
        (node.depth >= min).then_some(highest.max(node.cost))
    })
}
