//! `CHECK CLUSTER`: the leader logs a check, and compares each node's digests at that entry with its own.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use nodedb_bridge::replica::Difference;
use nodedb_types::{CollectionId, ShardId};

use crate::shared::Shared;
use crate::types::NodeId;
use crate::wire::{self, Purpose, Request, Response, TableDigest, within};

/// A node answers after this time that it is not done, and is asked again.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns this node's table digests for the `CHECK CLUSTER` entry at `index`, or [`Response::Retry`] if they are not ready
/// yet.
pub async fn digests(shared: &Shared, index: u64) -> Response {
    let mut checked = shared.progress.checked.subscribe();
    // reason: the asking node must notice when this one is gone.
    let done = tokio::time::timeout(WAIT_MAX, checked.wait_for(|done| done.index >= index)).await;
    match done {
        Ok(Ok(done)) if done.index == index => {
            let tables = done.tables.iter();
            let tables = tables.map(|t| (t.shard.0, t.collection.0, t.lsn.0, t.rows, t.hash));
            Response::Digests(tables.collect())
        }
        Ok(_) => Response::Refused("another check has begun".to_owned()),
        Err(_) if *shared.progress.applied.borrow() > index && !shared.has_fed_check(index) => {
            Response::Refused("it was restarted or has copied a snapshot".to_owned())
        }
        Err(_) => match shared.problem() {
            Some(problem) => Response::Refused(problem.to_owned()),
            None => Response::Retry(None),
        },
    }
}

impl Shared {
    fn has_fed_check(&self, index: u64) -> bool {
        *self.progress.check_index.borrow() >= index
    }
}

async fn fetch(shared: &Shared, node: NodeId, index: u64) -> io::Result<Vec<TableDigest>> {
    let mut stream = shared.connect(node, Purpose::Requests).await?;
    let request = Request::Digests(index);
    while shared.leading().is_some() {
        match within(5 * WAIT_MAX, wire::ask(&mut stream, &request)).await? {
            Response::Digests(tables) => return Ok(tables),
            Response::Retry(_) => {}
            other => return Err(other.unexpected()),
        }
    }
    Err(io::Error::other("the leader has changed"))
}

/// Runs the comparison of `CHECK CLUSTER`, and returns where other nodes' table digests (row counts and hashes) differ
/// from this node's. `index` identifies the Raft entry at which all nodes computed their digests.
pub async fn compare(shared: &Shared, index: u64) -> io::Result<Vec<Difference>> {
    let own = fetch(shared, shared.id(), index).await?;
    let mut differences = Vec::new();
    for member in shared.members().iter().filter(|m| m.id != shared.id()) {
        let node = member.id;
        match fetch(shared, node, index).await {
            Ok(other) => differences.extend(differing(node, &own, &other)),
            Err(error) => differences.push(Difference {
                node,
                place: None,
                problem: format!("the node was not compared: {error}"),
            }),
        }
    }
    Ok(differences)
}

/// The last LSN, the number of rows, and their hash.
type Summary = (u64, u64, u64);

fn differing(node: NodeId, leader: &[TableDigest], other: &[TableDigest]) -> Vec<Difference> {
    let mut both: BTreeMap<_, [_; 2]> = BTreeMap::new();
    for (side, tables) in [leader, other].into_iter().enumerate() {
        for &(shard, collection, lsn, rows, hash) in tables {
            let place = (CollectionId(collection), ShardId(shard));
            both.entry(place).or_default()[side] = Some((lsn, rows, hash));
        }
    }
    let difference = |(place, sides): (_, [Option<Summary>; 2])| {
        let problem = match sides {
            [leader, other] if leader == other => return None,
            [Some((own, ..)), Some((lsn, ..))] if own != lsn => {
                format!("the node is at record {lsn}, the leader at {own}; check again")
            }
            [Some((_, own, _)), Some((_, rows, _))] if own != rows => {
                format!("the node has {rows} rows, the leader {own}")
            }
            [Some(_), Some(_)] => "the rows differ".to_owned(),
            [Some(_), None] => "the node does not have the table".to_owned(),
            [None, _] => "the leader does not have the table".to_owned(),
        };
        Some(Difference {
            node,
            place: Some(place),
            problem,
        })
    };
    both.into_iter().filter_map(difference).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_difference_is_named() {
        let leader = [1, 2, 3, 4].map(|table| (0, table, 9, 5, 77));
        let other = [(0, 1, 9, 5, 77), (0, 2, 9, 4, 70), (0, 3, 9, 5, 78)];
        let found = differing(2, &leader, &other);
        let problems: Vec<_> = found.iter().map(|d| d.problem.as_str()).collect();
        let expected = [
            "the node has 4 rows, the leader 5",
            "the rows differ",
            "the node does not have the table",
        ];
        assert_eq!(problems, expected);
        assert_eq!(differing(2, &leader, &leader), []);
    }
}
