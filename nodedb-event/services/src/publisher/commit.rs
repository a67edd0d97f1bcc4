//! Orders and counts the changes of one commit.
//!
//! Events are the net effects of a commit, in the order of the shards. But a subscriber checks its unique indexes after
//! each row. So deletes are sent first, then updates, then inserts. If a row takes the value that another one has
//! had in a unique column, the table's updates of unique columns are sent as deletes and inserts.
//!
//! The changes of a small commit are kept and sorted. Those of a large one are only counted. The decoder then reads them
//! from the log again, once for each [`Round`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_types::limits::STREAM_WINDOW_BYTES;
use nodedb_types::row::RowView;
use nodedb_types::{CommitTs, Result, threshold};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::route::{Change, Route};
use crate::subscriber::has_exact_equality;

/// The bytes of rows beyond which a commit is large. The event plane has no such commit in memory, so its events always come
/// from the log, in the same order (L2).
const KEPT_BYTES_MAX: usize = 2 * STREAM_WINDOW_BYTES;
/// What a change counts beside its rows. The event plane counts more.
const CHANGE_BYTES: usize = 64;
/// The memory of a hash in a set.
const HASH_BYTES: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Deletes,
    Updates,
    Inserts,
}

/// A part of a commit. Rounds are sent in ascending order, so the writes to a replaced collection come first.
pub type Round = (Reverse<usize>, Phase);

pub struct Commit {
    pub commit_ts: CommitTs,
    /// The changes, each with the index of its route. `None` if the commit is large.
    kept: Option<Vec<(usize, Change)>>,
    bytes: usize,
    /// By the index of the route.
    tallies: BTreeMap<usize, Tally>,
    memory: Charge,
}

#[derive(Default)]
struct Tally {
    /// The number of changes in each [`Phase`], without `moves`.
    counts: [u64; 3],
    /// The number of updates of unique columns.
    moves: u64,
    /// Hashes of the unique columns of these updates: of all old values, and of the new ones that differ.
    released: BTreeSet<u64>,
    taken: BTreeSet<u64>,
    /// Whether one of them may need a value that another has released. No more hashes are added then.
    may_collide: bool,
}

impl Change {
    fn phase(&self) -> Phase {
        match self {
            Change::Delete(_) => Phase::Deletes,
            Change::Update { .. } => Phase::Updates,
            Change::Insert(_) => Phase::Inserts,
        }
    }

    pub fn round(&self, route: &Route) -> Round {
        (Reverse(route.source.age), self.phase())
    }

    fn bytes(&self) -> usize {
        match self {
            Change::Insert(row) | Change::Delete(row) => row.len(),
            Change::Update { old, new } => old.len() + new.len(),
        }
    }
}

impl Tally {
    /// Counts an update of unique columns.
    fn add_move(
        &mut self,
        route: &Route,
        old: &[u8],
        new: &[u8],
        memory: &mut Charge,
    ) -> Result<()> {
        self.moves += 1;
        let (old, new) = (RowView::new(old)?, RowView::new(new)?);
        for at in &route.source.version.unique {
            if self.may_collide {
                break;
            }
            memory.add(2 * HASH_BYTES)?;
            let hash =
                |bytes: Option<&[u8]>| xxh3_64_with_seed(bytes.unwrap_or_default(), *at as u64);
            let (old, new) = (old.column_bytes(*at)?, new.column_bytes(*at)?);
            self.may_collide |= self.taken.contains(&hash(old));
            if old != new {
                // Values with different bytes can be equal, or overlap.
                self.may_collide |= !has_exact_equality(&route.table().columns[*at])
                    || self.released.contains(&hash(new));
                self.taken.insert(hash(new));
            }
            self.released.insert(hash(old));
        }
        Ok(())
    }

    fn splits(&self, route: &Route) -> bool {
        self.moves > 1
            && self.may_collide
            && route.sends(|own| own.delete)
            && route.sends(|own| own.insert)
    }

    /// Returns each phase with the number of its changes.
    fn sent(&self, route: &Route) -> [(Phase, u64); 3] {
        let [deletes, updates, inserts] = self.counts;
        let split = if self.splits(route) { self.moves } else { 0 };
        [
            (Phase::Deletes, deletes + split),
            (Phase::Updates, updates + self.moves - split),
            (Phase::Inserts, inserts + split),
        ]
    }
}

impl Commit {
    pub fn new(commit_ts: CommitTs, account: Arc<MemoryAccount>) -> Commit {
        Commit {
            commit_ts,
            kept: Some(Vec::new()),
            bytes: 0,
            tallies: BTreeMap::new(),
            memory: Charge::new(account),
        }
    }

    /// Adds a change of `routes[at]`.
    pub fn add(&mut self, routes: &[Route], at: usize, change: Change) -> Result<()> {
        let tally = self.tallies.entry(at).or_default();
        match &change {
            Change::Update { old, new } if routes[at].moves_unique(&change)? => {
                tally.add_move(&routes[at], old, new, &mut self.memory)?;
            }
            _ => tally.counts[change.phase() as usize] += 1,
        }
        self.bytes += CHANGE_BYTES + change.bytes();
        self.kept
            .take_if(|_| self.bytes > threshold(KEPT_BYTES_MAX, 1024));
        if let Some(kept) = &mut self.kept {
            kept.push((at, change));
        }
        Ok(())
    }

    /// The number of changes that are sent.
    pub fn count(&self, routes: &[Route]) -> u64 {
        let sent = self
            .tallies
            .iter()
            .flat_map(|(at, own)| own.sent(&routes[*at]));
        sent.map(|(_, count)| count).sum()
    }

    /// The rounds that have changes.
    pub fn rounds(&self, routes: &[Route]) -> BTreeSet<Round> {
        let mut rounds = BTreeSet::new();
        for (at, tally) in &self.tallies {
            let route = &routes[*at];
            let phases = tally
                .sent(route)
                .into_iter()
                .filter(|(_, count)| *count > 0);
            rounds.extend(phases.map(|(phase, _)| (Reverse(route.source.age), phase)));
        }
        rounds
    }

    /// Returns what is sent for a change of `routes[at]`, once all changes were added.
    pub fn parts(
        &self,
        routes: &[Route],
        at: usize,
        change: Change,
    ) -> Result<[Option<Change>; 2]> {
        let route = &routes[at];
        let splits = self.tallies.get(&at).is_some_and(|own| own.splits(route))
            && route.moves_unique(&change)?;
        Ok(match change {
            Change::Update { old, new } if splits => {
                [Some(Change::Delete(old)), Some(Change::Insert(new))]
            }
            whole => [Some(whole), None],
        })
    }

    /// Returns all that is sent for a small commit, in order. `routes` are in the order in which their tables were created.
    /// Deletes go backwards through them, so a referenced row usually comes first and goes last.
    pub fn take_sorted(&mut self, routes: &[Route]) -> Result<Option<Vec<(usize, Change)>>> {
        let Some(kept) = self.kept.take() else {
            return Ok(None);
        };
        let mut all = Vec::with_capacity(kept.len());
        for (at, change) in kept {
            let parts = self.parts(routes, at, change)?.into_iter().flatten();
            all.extend(parts.map(|part| (at, part)));
        }
        all.sort_by_key(|(at, change)| {
            let table = match change.phase() {
                Phase::Deletes => routes.len() - at,
                Phase::Updates | Phase::Inserts => *at,
            };
            (change.round(&routes[*at]), table)
        });
        Ok(Some(all))
    }
}
