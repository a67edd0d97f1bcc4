//! What a read replica stores when it leaves its group in a split. [`crate::split`] has the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::Membership;
use serde::{Deserialize, Serialize};

use crate::FOLDER;
use crate::identity::{Incarnation, read_file, write_file};
use crate::link::{Sequence, SplitEntry};
use crate::types::{LeaderId, LogId, Members, NodeId, Position};
use crate::version::NodeRecord;

/// While this file exists, a start replaces the Raft folder.
pub const FOUNDING_FILE: &str = "founding";
/// This file stays in the Raft folder of a node that has founded its group.
const ORIGIN_FILE: &str = "origin";
/// The generation with which a group begins.
const FIRST_GENERATION: u32 = 1;

/// The split in which a node has founded its group.
#[derive(Clone, Serialize, Deserialize)]
pub struct Origin {
    pub split: SplitEntry,
    pub source: Incarnation,
    /// The addresses of the source's nodes at the time of the split.
    pub addresses: Vec<String>,
    /// Whether this node knows that the split is done. Until then it may be cancelled.
    pub is_confirmed: bool,
}

impl Origin {
    /// Returns `None` unless the node of this data directory has founded its group in a split.
    pub fn read(data_dir: &Path) -> io::Result<Option<Origin>> {
        optional(read_file(&data_dir.join(FOLDER).join(ORIGIN_FILE)))
    }

    pub(crate) fn write(&self, data_dir: &Path) -> io::Result<()> {
        write_file(&data_dir.join(FOLDER).join(ORIGIN_FILE), self)
    }

    /// Stores that the split is done.
    pub fn confirm(mut self, data_dir: &Path) -> io::Result<()> {
        self.is_confirmed = true;
        self.write(data_dir)
    }

    /// The group that the split has founded.
    pub fn group(&self) -> Incarnation {
        Incarnation {
            group: self.split.group,
            generation: FIRST_GENERATION,
        }
    }
}

pub fn optional<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// All that a replica needs to found its group. The founders compute the same position, each from the same entry.
#[derive(Serialize, Deserialize)]
pub struct Departure {
    pub(crate) origin: Origin,
    pub(crate) position: Position,
}

impl Departure {
    /// Returns `None` unless this node leaves in the split. `before` is the position before its entry.
    pub(crate) fn at(
        (source, own): (Incarnation, NodeId),
        address_of: impl Fn(NodeId) -> Option<String>,
        before: &Position,
        (split, sequence): (SplitEntry, Sequence),
    ) -> Option<Departure> {
        let leaves = |record: &NodeRecord| record.leaves_for == Some(split.group);
        before
            .members
            .get_node(&own)
            .filter(|record| leaves(record))?;
        let (mut voters, mut addresses) = (BTreeMap::new(), Vec::new());
        for (&node, record) in before.members.nodes() {
            if leaves(record) {
                // The new leader logs the fingerprints of the new certificates.
                let voter = NodeRecord {
                    address: record.address.clone(),
                    version: before.version(),
                    ..NodeRecord::default()
                };
                voters.insert(node, voter);
            } else {
                addresses.extend(address_of(node));
            }
        }
        assert!(voters.contains_key(&own), "a founder votes in its group");
        let ids: BTreeSet<NodeId> = voters.keys().copied().collect();
        let (&first, &last_node) = (ids.first()?, ids.last()?);
        let leader = LeaderId {
            term: 1,
            node_id: first,
        };
        let log_id = Some(LogId::new(leader, 1));
        let members = Membership::new(vec![ids], voters).expect("the voters are nodes");
        Some(Departure {
            origin: Origin {
                split,
                source,
                addresses,
                is_confirmed: false,
            },
            position: Position {
                log_id,
                members: Arc::new(Members::new(log_id, members)),
                last_node,
                sequence,
            },
        })
    }

    /// Makes the founding final: from now on every start calls [`crate::split::complete`]. The cores and Raft must have stopped.
    pub fn begin(&self, data_dir: &Path) -> io::Result<()> {
        write_file(&data_dir.join(FOLDER).join(FOUNDING_FILE), self)
    }
}
