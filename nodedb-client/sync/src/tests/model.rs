//! What a table must hold after some writes. It shares no code with the merge, and ignores the versions in the messages.
//!
//! The simulation knows from its own record which *life* of a row a writer saw: a key begins one with each insert into
//! the empty place. Within a life, the order of the writes does not matter.

use std::collections::BTreeMap;

use super::*;
use crate::Change;

pub struct Write<'a> {
    pub replica: &'a str,
    pub change: &'a Change,
    pub time_us: u64,
    /// The generation of the row that the writer saw. Reinserting a deleted key starts a new generation. `None` if the
    /// writer saw only its own insert.
    pub life: Option<usize>,
}

/// A change with its time and its replica.
type Stamped = (u64, String, Change);

#[derive(Default)]
pub struct Model {
    /// For each key, the number of its life, and the writes of that life unless it has ended.
    keys: BTreeMap<i64, (usize, Vec<Stamped>)>,
}

impl Model {
    pub fn life(&self, id: i64) -> Option<usize> {
        self.keys.get(&id).map(|(life, _)| *life)
    }

    pub fn add(&mut self, write: Write<'_>) {
        let (life, writes) = self
            .keys
            .entry(write.change.key["id"].as_i64().unwrap())
            .or_default();
        match write.change.op {
            Op::Insert if writes.is_empty() => *life += 1,
            Op::Insert => {}
            _ if writes.is_empty() || write.life.is_some_and(|seen| seen != *life) => return,
            Op::Update => {}
            Op::Delete => return writes.clear(),
        }
        writes.push((
            write.time_us,
            write.replica.to_owned(),
            write.change.clone(),
        ));
    }

    /// Returns the rows that the table should hold, by key. The latest write of each field wins, and the replica id
    /// breaks ties. The counter column is the sum of all its writes.
    pub fn rows(&self) -> BTreeMap<i64, Values> {
        let row = |writes: &[Stamped]| {
            let values = |name| {
                writes
                    .iter()
                    .filter_map(move |(t, r, c)| Some((t, r, c.set.get(name)?.as_i64()?)))
            };
            let [a, b] = ["a", "b"].map(|name| values(name).max().map_or(0, |(.., value)| value));
            let added = writes
                .iter()
                .flat_map(|(.., change)| change.add.values().copied());
            [
                a,
                b,
                values("n").map(|(.., value)| value).chain(added).sum(),
            ]
        };
        let alive = self
            .keys
            .iter()
            .filter(|(_, (_, writes))| !writes.is_empty());
        alive.map(|(id, (_, writes))| (*id, row(writes))).collect()
    }
}
