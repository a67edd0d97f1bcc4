//! The sums of a counter, one for each writer.
//!
//! A node cannot tell whether its disk was rolled back while it was stopped. So it never continues the sum of an earlier
//! run: each start makes it a new [`Writer`]. To bound the number of sums, a write compacts all but the node's latest
//! [`RUNS_KEPT`] into one, under the id of the node itself. The time of that sum is that of the last addition in it, and a
//! merge drops the node's other sums up to that time.
//!
//! Compaction is exact if the node has all of its own additions up to that time. A node that was rolled back lacks
//! some, so it keeps [`RUNS_KEPT_UNSYNCED`] runs until it has pulled from its peers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{WRITERS_MAX, Writer};
use crate::Error;

/// How many runs of one node keep their own sums in a counter.
pub const RUNS_KEPT: usize = 16;
/// How many do so while the node may lack sums of its own.
pub const RUNS_KEPT_UNSYNCED: usize = 1024;
/// The most sums in a counter. Each node has room for the runs that a rollback has made it forget.
const TALLIES_MAX: usize = 2 * RUNS_KEPT * WRITERS_MAX;
/// The low bits of a [`Writer`] identify the node, and the others its run.
const NODE_BITS: u32 = 40;

/// The time of a writer's last addition to a counter, and the sum of all its additions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Tally(pub u64, pub i128);

pub(super) type Tallies = BTreeMap<Writer, Tally>;

/// Returns the id under which a node writes until it stops. `node` is a hash that is the same after a restart, and `run`
/// is a random number that is not.
pub fn writer_id(node: u64, run: u64) -> Writer {
    node_of(node) | ((run >> NODE_BITS).max(1) << NODE_BITS)
}

/// Returns the id of the compacted sum of the writer's node.
pub(super) fn node_of(writer: Writer) -> Writer {
    writer % (1 << NODE_BITS)
}

/// Fails with 54000 if a counter has too many writers.
pub(super) fn check_writers(tallies: &Tallies) -> Result<(), Error> {
    let nodes = || BTreeSet::from_iter(tallies.keys().copied().map(node_of)).len();
    if tallies.len() > WRITERS_MAX && (tallies.len() > TALLIES_MAX || nodes() > WRITERS_MAX) {
        let message = format!("at most {WRITERS_MAX} peers can add to a counter of one row");
        return Err(Error::new("54000", message));
    }
    Ok(())
}

/// Adds an amount to the writer's sum. `time_us` must be later than that of every sum.
///
/// Fails with 22003 if the sum of the run or of the node exceeds `sum_max`, and with 54000 if there are too many writers.
pub(super) fn add(
    tallies: &mut Tallies,
    writer: Writer,
    Tally(time_us, amount): Tally,
    sum_max: i128,
    runs_kept: usize,
) -> Result<(), Error> {
    let (node, range) = (node_of(writer), -sum_max..=sum_max);
    let own = tallies.entry(writer).or_default();
    *own = Tally(time_us, own.1.saturating_add(amount));
    let of_run = own.1;
    let of_node = tallies.iter().filter(|(id, _)| node_of(**id) == node);
    let mut sums = Vec::from_iter(of_node.map(|(_, tally)| *tally));
    let total = |sums: &[Tally]| sums.iter().map(|own| own.1).fold(0, i128::saturating_add);
    if !range.contains(&of_run) || !range.contains(&total(&sums)) {
        let message = "the additions of this node to a counter are out of range";
        return Err(Error::new("22003", message));
    }
    sums.sort_unstable();
    if let Some(&Tally(until_us, _)) = sums.iter().nth_back(runs_kept) {
        sums.retain(|own| own.0 <= until_us);
        if range.contains(&total(&sums)) {
            tallies.insert(node, Tally(until_us, total(&sums)));
            drop_compacted(tallies);
        }
    }
    check_writers(tallies)
}

/// Merges the sums of another copy of the counter. Fails with 54000 if there are too many writers.
pub(super) fn merge(tallies: &mut Tallies, other: &Tallies) -> Result<(), Error> {
    for (writer, theirs) in other {
        let own = tallies.entry(*writer).or_insert(*theirs);
        *own = (*own).max(*theirs);
    }
    drop_compacted(tallies);
    check_writers(tallies)
}

/// Removes the sums that the compacted sum of their node includes.
fn drop_compacted(tallies: &mut Tallies) {
    let compacted = tallies.range(..1 << NODE_BITS);
    let until_us = BTreeMap::from_iter(compacted.map(|(node, tally)| (*node, tally.0)));
    tallies.retain(|writer, tally| {
        let node = node_of(*writer);
        node == *writer || until_us.get(&node).is_none_or(|until| tally.0 > *until)
    });
}
