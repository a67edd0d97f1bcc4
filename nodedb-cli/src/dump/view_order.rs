//! The order in which a dump creates its views.

use std::collections::{BTreeMap, BTreeSet};

use super::Row;

/// Removes the edges by which a view needs itself through a function. Returns the OIDs of these views.
pub(super) fn break_cycles(columns: &[Row], edges: &mut Vec<Row>) -> BTreeSet<String> {
    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for edge in edges.iter() {
        let of_required = users.entry(edge.text(1).to_owned()).or_default();
        of_required.insert(edge.text(0).to_owned());
    }
    let plain = columns.iter().filter(|column| column.text(5) == "v");
    let mut postponed = BTreeSet::new();
    for view in BTreeSet::from_iter(plain.map(|column| column.text(4))) {
        let (mut needing, mut next) = (BTreeSet::new(), vec![view]);
        while let Some(required) = next.pop() {
            let direct = users.get(required).into_iter().flatten();
            next.extend(
                direct
                    .map(String::as_str)
                    .filter(|user| needing.insert(*user)),
            );
        }
        if needing.contains(view) {
            edges.retain(|edge| edge.text(0) != view || !needing.contains(edge.text(1)));
            postponed.insert(view.to_owned());
        }
    }
    postponed
}

/// Puts each view after those that it reads. `CREATE OR REPLACE VIEW` can make a view read a younger one.
pub(super) fn sort_views(columns: &mut [Row], dependencies: &[Row]) {
    // The length of the longest chain of views below each. The graph has no cycle.
    let mut depths: BTreeMap<&str, usize> = BTreeMap::new();
    for _ in dependencies {
        let mut is_changed = false;
        for edge in dependencies {
            let below = depths.get(edge.text(1)).map_or(0, |depth| *depth);
            let depth = depths.entry(edge.text(0)).or_default();
            is_changed |= *depth <= below;
            *depth = (*depth).max(below + 1);
        }
        if !is_changed {
            break;
        }
    }
    columns.sort_by_key(|column| depths.get(column.text(4)).copied());
}
