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

/// The author and the time of the last write to a field.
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
    /// The hash of the value that the replica pushed for each field. The stored value may differ, because of a trigger or a
    /// schema change.
    #[serde(rename = "h", default, skip_serializing_if = "Vec::is_empty")]
    pub pushed: Vec<(Field, u64)>,
}

/// The server's merge metadata for one row: its version and the last write of each field. The default value stands for a
/// row that was written before sync was enabled.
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
}

/// The result of the merge for one field that a change sets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// There is no conflict: the writer had seen the stored value, so the new value replaces it.
    Replaces,
    /// The change wins a conflict. Holds the author and time of the concurrent write that it overwrites.
    Wins(Stamp),
    Loses,
}

/// The action that the server takes for a pushed change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Insert,
    /// Updates the row. Holds the merge outcome for each field that the change sets.
    Update(Vec<Outcome>),
    /// Deletes the row. Holds the concurrent writes that are lost by the deletion.
    Delete(Vec<(Field, Stamp)>),
    /// Discards the update, because a concurrent deletion of the row wins over it.
    Lose,
    /// Refuses an update, because the row does not exist and has no tombstone.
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

    /// Decides how to merge a change that `replica` pushed. `exists` says whether the table has the row. `fields` are the
    /// fields that the change sets.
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

    /// Records that the row was inserted, and discards the stamps (last-write records) of all its fields.
    pub fn insert(&mut self, now_us: u64) {
        self.advance(now_us);
        (self.created, self.is_deleted, self.writes) = (self.version, false, Vec::new());
    }

    /// Records the hashes of the field values that a replica pushed. They go into [`Stamp::pushed`] of the row's last
    /// write.
    pub fn set_pushed(&mut self, hashes: Vec<(Field, u64)>) {
        if let Some((_, stamp)) = self
            .writes
            .last_mut()
            .filter(|(_, stamp)| stamp.version == self.version)
        {
            stamp.pushed = hashes;
        }
    }

    /// Records that the row was deleted. Its merge metadata then serves as a tombstone.
    pub fn delete(&mut self, now_us: u64) {
        self.advance(now_us);
        (self.is_deleted, self.writes) = (true, Vec::new());
    }

    /// Records a write of `fields`. For a change from a replica, `pushed` holds the replica's id and the change's time. It
    /// is `None` for the server's own write, which never conflicts with earlier writes.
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
