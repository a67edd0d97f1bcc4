//! The `EXPLAIN` lines of a walk.

use nodedb_expr::rel::walk::{Selector, Walk};
use nodedb_planner::relational::Wanted;

use super::Lines;
use super::names::Names;

impl Lines<'_> {
    /// `is_known` says which ends of the pattern the walk starts from.
    pub(super) fn walk(
        &mut self,
        walk: &Walk,
        is_known: [bool; 2],
        names: &Names,
        wanted: &Wanted,
        depth: usize,
    ) {
        let [left, right] = walk.ends.each_ref().map(|end| &end.name);
        let [before, after] = walk.direction.arrows();
        let (min, max) = (names.show(&walk.min), names.show_all(&walk.max));
        let pattern = format!("({left}){before}[]{after}{{{min},{max}}}({right})");
        self.named(depth, "Graph Walk", pattern);
        let search = match (walk.selector_for(|id| wanted.contains(id)), walk.selector) {
            (None, _) => "all paths, depth first",
            (Some(_), None) => "distinct ends, breadth first",
            (Some(Selector::AnyShortest), _) => "one shortest path, breadth first",
            (Some(Selector::AllShortest), _) => "all shortest paths, breadth first",
            (Some(Selector::AnyCheapest), _) => "one cheapest path",
        };
        self.detail(depth, format!("Search: {search} ({})", walk.mode.words()));
        let start = match is_known {
            [true, true] => "both ends are known".to_owned(),
            [true, false] => format!("({left})"),
            [false, _] => format!("({right})"),
        };
        self.detail(depth, format!("Start: {start}"));
        let hop = "Hop: the sets of edges are narrowed to the keys of the frontier";
        self.detail(depth, hop.to_owned());
    }
}
