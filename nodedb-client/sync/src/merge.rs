//! The merge rules, and the stamps of a row that they need.
//!
//! Replicas learn of each other only through the server. So the version vector of a change has two entries, however many
//! replicas there are: the server's version of the row ([`Change::seen`]), and the replica's own changes, which it has all
//! seen. A stored write that this vector does not cover is *concurrent* with the change.
//!
//! 1. A change replaces the fields that it has seen.
//! 2. Of two concurrent writes of a field, the one with the greater time wins, then the one with the greater replica id.
//! 3. Additions to a counter all count. Concurrent inserts of one key merge like updates, and their counters add.
//! 4. A deletion wins over concurrent updates, also when the key has been inserted again since.

use serde::{Deserialize, Serialize};

use crate::{Change, Op};

/// Identifies a column by a number that stays the same when the column is renamed.
pub type Field = usize;

/// Records who last wrote some columns of a synced row, and when. The server uses it to detect and resolve conflicts
/// between replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stamp {
    #[serde(rename = "t")]
    pub time_us: u64,
    /// The row's version after this write.
    #[serde(rename = "v")]
    pub version: u64,
    /// The id of the replica that made the write. Empty for the server's own writes.
    #[serde(rename = "r", default, skip_serializing_if = "String::is_empty")]
    pub replica: String,
    #[serde(rename = "u")]
    pub role: u32,
    /// A hash of the value that the replica pushed for each column in this write. It shows whether a trigger or a schema
    /// change has altered the stored value.
    #[serde(rename = "h", default, skip_serializing_if = "Vec::is_empty")]
    pub pushed: Vec<(Field, u64)>,
}

/// What the server stores about one synced row to resolve conflicts: the row's version, and who last wrote each column
/// and when. `Stamps::default()` describes a row that has not been written since sync was enabled.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Stamps {
    #[serde(rename = "v")]
    version: u64,
    /// The version that the last insert gave to the row.
    #[serde(rename = "c")]
    created: u64,
    /// It is a tombstone.
    #[serde(rename = "d", default, skip_serializing_if = "std::ops::Not::not")]
    is_deleted: bool,
    /// The last write of each field. No field is in two of them.
    #[serde(rename = "w")]
    writes: Vec<(Vec<Field>, Stamp)>,
    /// What peers compare. It is empty unless the table has `sync = 'peers'`.
    #[serde(
        rename = "p",
        default,
        skip_serializing_if = "crate::peer::Stamps::is_empty"
    )]
    pub peers: crate::peer::Stamps,
}

/// Whether a column value that a sync replica has pushed conflicts with the stored value, and if so, which one wins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// There is no conflict: the writer had seen the stored value, so the new value replaces it.
    Replaces,
    /// The change wins a conflict. Holds the author and time of the concurrent write that it overwrites.
    Wins(Stamp),
    Loses,
}

/// What the server does with a row change that a sync replica has pushed, once conflicts are resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Insert,
    /// Updates the row. For each column that the replica's change sets, the list says whether the new value replaces the
    /// stored one or loses a conflict.
    Update(Vec<Outcome>),
    /// Deletes the row. Lists the columns with a write that the deleting replica had not seen, each with that write's
    /// author and time. These writes are lost.
    Delete(Vec<(Field, Stamp)>),
    /// Discards the update, because a concurrent deletion of the row wins over it.
    Lose,
    /// Refuses a replica's update, because the server has neither the row nor a record of its deletion.
    Refuse,
    /// Does nothing, because the row to delete was already deleted.
    Nothing,
}

impl Stamps {
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    pub fn of(&self, field: Field) -> Option<&Stamp> {
        let mut all = self.writes.iter();
        all.find(|(fields, _)| fields.contains(&field))
            .map(|(_, stamp)| stamp)
    }

    /// Decides what a change that `replica` has pushed does to this row, and who wins any conflicts. It modifies nothing.
    /// `exists` says whether the table has the row. `fields` are the columns that the change sets.
    pub fn merge(&self, exists: bool, replica: &str, change: &Change, fields: &[Field]) -> Action {
        let is_concurrent =
            |stamp: &&Stamp| stamp.replica != replica && stamp.version > change.seen.unwrap_or(0);
        let was_deleted = change.seen.is_some_and(|seen| seen < self.created);
        match change.op {
            Op::Insert if !exists => Action::Insert,
            Op::Update if was_deleted || !exists && self.is_deleted => Action::Lose,
            Op::Update if !exists => Action::Refuse,
            Op::Delete if was_deleted || !exists => Action::Nothing,
            Op::Delete => {
                let lost = self
                    .writes
                    .iter()
                    .filter(|(_, stamp)| is_concurrent(&stamp));
                Action::Delete(
                    lost.flat_map(|(fields, stamp)| fields.iter().map(|at| (*at, stamp.clone())))
                        .collect(),
                )
            }
            Op::Insert | Op::Update => {
                let outcome = |field: &Field| match self.of(*field).filter(is_concurrent) {
                    None => Outcome::Replaces,
                    Some(old) if (change.time_us, replica) > (old.time_us, &*old.replica) => {
                        Outcome::Wins(old.clone())
                    }
                    Some(_) => Outcome::Loses,
                };
                Action::Update(fields.iter().map(outcome).collect())
            }
        }
    }

    fn advance(&mut self, at_least_us: u64) {
        self.version = at_least_us.max(self.version + 1);
    }

    /// Records that the synced row was inserted: advances its version, and forgets who wrote its columns before.
    pub fn insert(&mut self, now_us: u64) {
        self.advance(now_us);
        (self.created, self.is_deleted, self.writes) = (self.version, false, Vec::new());
    }

    /// Attaches to the row's last write a hash of each column value that the replica pushed. The hashes later tell whether
    /// a stored value is still the pushed one, or was altered, for example by a trigger.
    pub fn set_pushed(&mut self, hashes: Vec<(Field, u64)>) {
        if let Some((_, stamp)) = self
            .writes
            .last_mut()
            .filter(|(_, stamp)| stamp.version == self.version)
        {
            stamp.pushed = hashes;
        }
    }

    /// Records that the synced row was deleted. These stamps remain as a tombstone, so that concurrent updates from other
    /// replicas lose to the deletion.
    pub fn delete(&mut self, now_us: u64) {
        self.advance(now_us);
        (self.is_deleted, self.writes) = (true, Vec::new());
    }

    /// Records who wrote the columns `fields` of a synced row, and when. If a replica made the write, `pushed` holds its id
    /// and the time of its change. Pass `None` for the server's own write, which never conflicts with earlier writes.
    pub fn write(&mut self, fields: &[Field], pushed: Option<(&str, u64)>, role: u32, now_us: u64) {
        let (replica, time_us) = pushed.unwrap_or_default();
        self.advance(now_us.max(time_us));
        self.is_deleted = false;
        self.writes.retain_mut(|(own, _)| {
            own.retain(|field| !fields.contains(field));
            !own.is_empty()
        });
        if !fields.is_empty() {
            let time_us = if pushed.is_some() {
                time_us
            } else {
                self.version
            };
            let stamp = Stamp {
                time_us,
                version: self.version,
                replica: replica.to_owned(),
                role,
                pushed: Vec::new(),
            };
            self.writes.push((fields.to_vec(), stamp));
        }
    }
}
