//! The result of a live query as its client has it, and the events that bring it up to date.
//!
//! The server keeps no values: of each row it has a hash of the key, a hash of the values, and the id by which the client
//! knows the row.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::{Result, arrow_map, budget, text};
use xxhash_rust::xxh3::{Xxh3, xxh3_128_with_seed};

/// The memory in bytes that the server uses for each row of a live query's result, including the spare capacity of the hash
/// table.
pub(super) const ROW_BYTES: usize = 2 * size_of::<(u128, Held)>();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Enter,
    /// The row stays in the live query's result, but its values or its place in the sort order have changed.
    Change,
    Leave,
}

impl EventKind {
    pub fn name(self) -> &'static str {
        match self {
            EventKind::Enter => "enter",
            EventKind::Change => "change",
            EventKind::Leave => "leave",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    /// Identifies the row for as long as it stays in the live query's result. Ids begin at 1 and are not reused.
    pub id: u64,
    /// Where the client places this row in the result of a live query with `ORDER BY`: after the row with this id, or first
    /// if it is 0.
    pub after: Option<u64>,
    /// Where the row's values are in `Update::batches`, as `(batch index, row index)`. `None` if the event removes the row
    /// from the live query's result.
    pub values: Option<(usize, usize)>,
}

/// A result row of a live query, represented by the hashes of its key and values, and by its location in the result
/// batches.
#[derive(Clone, Copy, Debug)]
pub struct Seen {
    pub key: u128,
    pub digest: u128,
    pub values: (usize, usize),
}

/// How a live query matches the rows of one execution with those of the next.
#[derive(Clone)]
pub(super) enum Identity {
    /// Rows are identified by their key bytes, which are in an extra column after the result columns.
    Key,
    Columns(Arc<[usize]>),
    Values,
}

/// Hashes the result rows of one live query, to detect which rows have changed.
#[derive(Clone)]
pub(super) struct Hasher {
    pub columns: Arc<[ResultColumn]>,
    /// The seed for hashing the rows of a live query's result. It is secret, so that clients cannot craft rows whose hashes
    /// collide.
    pub seed: u64,
}

impl Hasher {
    pub(super) fn key(&self, bytes: &[u8]) -> u128 {
        xxh3_128_with_seed(bytes, self.seed)
    }

    /// The hash of all values of a row.
    pub(super) fn digest(&self, batch: &RecordBatch, row: usize) -> Result<u128> {
        self.hash(batch, row, 0..self.columns.len())
    }

    fn hash(
        &self,
        batch: &RecordBatch,
        row: usize,
        columns: impl Iterator<Item = usize>,
    ) -> Result<u128> {
        let (mut hash, mut written) = (Xxh3::with_seed(self.seed), String::new());
        for at in columns {
            let value = arrow_map::value_at(batch.column(at), row, &self.columns[at].data_type)?;
            written.clear();
            if !value.is_null() {
                written.push('=');
                text::format(&value, &mut written);
            }
            budget::spend(written.len() + 1);
            hash.update(&written.len().to_le_bytes());
            hash.update(written.as_bytes());
        }
        Ok(hash.digest128())
    }

    /// Hashes all rows of a result and returns them in result order. Each row gets a distinct key.
    pub(super) fn rows(&self, batches: &[RecordBatch], identity: &Identity) -> Result<Vec<Seen>> {
        let mut rows = Vec::new();
        let mut counts: HashMap<u128, u64> = HashMap::new();
        for (at, batch) in batches.iter().enumerate() {
            for row in 0..batch.num_rows() {
                let digest = self.digest(batch, row)?;
                let key = match identity {
                    Identity::Key => {
                        let keys: &dyn Array = batch.column(self.columns.len());
                        self.key(arrow_map::bytes(keys, row)?)
                    }
                    Identity::Columns(columns) => self.hash(batch, row, columns.iter().copied())?,
                    Identity::Values => digest,
                };
                *counts.entry(key).or_default() += 1;
                let values = (at, row);
                rows.push(Seen {
                    key,
                    digest,
                    values,
                });
            }
        }
        // Rows that share a key are recognized by their values, and equal rows by their number.
        let mut copies: HashMap<u128, u128> = HashMap::new();
        for row in rows.iter_mut().filter(|row| counts[&row.key] > 1) {
            let number = copies.entry(row.digest).or_default();
            row.key = row.digest.wrapping_add(*number);
            *number += 1;
        }
        Ok(rows)
    }
}

#[derive(Clone, Copy)]
struct Held {
    digest: u128,
    id: u64,
    /// In the last whole result.
    position: usize,
}

#[derive(Default)]
pub struct ResultSet {
    rows: HashMap<u128, Held>,
    last_id: u64,
}

fn leave(held: Held) -> Event {
    Event {
        kind: EventKind::Leave,
        id: held.id,
        after: None,
        values: None,
    }
}

impl ResultSet {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Removes a row that no longer belongs to the result. Returns the event for the client, or `None` if the client did
    /// not have the row.
    pub(super) fn remove(&mut self, key: u128) -> Option<Event> {
        self.rows.remove(&key).map(leave)
    }

    /// Adds or updates a changed row that belongs to the result. Returns the event for the client, or `None` if the client
    /// already has these values.
    pub(super) fn put(&mut self, row: Seen) -> Option<Event> {
        let known = self.rows.get(&row.key).copied();
        let (held, event) = self.placed(row, known, 0);
        self.rows.insert(row.key, held);
        known
            .is_none_or(|known| known.digest != row.digest)
            .then_some(event)
    }

    /// Gives each row the key of one of `rows` that has the same values, so that [`ResultSet::replace`] recognizes it.
    pub(super) fn adopt_keys(&mut self, rows: &[Seen]) {
        let mut old_keys: HashMap<u128, Vec<u128>> = HashMap::new();
        for (key, held) in &self.rows {
            old_keys.entry(held.digest).or_default().push(*key);
        }
        for row in rows {
            if !self.rows.contains_key(&row.key)
                && let Some(old) = old_keys.get_mut(&row.digest).and_then(Vec::pop)
                && let Some(held) = self.rows.remove(&old)
            {
                self.rows.insert(row.key, held);
            }
        }
    }

    fn placed(&mut self, row: Seen, known: Option<Held>, position: usize) -> (Held, Event) {
        let (kind, id) = match known {
            Some(known) => (EventKind::Change, known.id),
            None => {
                self.last_id += 1;
                (EventKind::Enter, self.last_id)
            }
        };
        let (digest, values) = (row.digest, Some(row.values));
        let held = Held {
            digest,
            id,
            position,
        };
        (
            held,
            Event {
                kind,
                id,
                after: None,
                values,
            },
        )
    }

    /// Replaces the whole result and returns the events for the client: first those of the rows that leave, then the others
    /// in result order.
    pub fn replace(&mut self, rows: &[Seen], is_ordered: bool) -> Vec<Event> {
        let mut old = std::mem::replace(&mut self.rows, HashMap::with_capacity(rows.len()));
        let known: Vec<_> = rows.iter().map(|row| old.remove(&row.key)).collect();
        let mut events: Vec<_> = old.into_values().map(leave).collect();
        events.sort_unstable_by_key(|event| event.id);
        let unchanged = rows.iter().zip(&known);
        let unchanged = unchanged.map(|(row, known)| known.filter(|k| k.digest == row.digest));
        let unchanged: Vec<_> = unchanged.map(|known| known.map(|k| k.position)).collect();
        let stays = if is_ordered {
            longest_ascending(&unchanged)
        } else {
            unchanged.iter().map(Option::is_some).collect()
        };
        let mut previous = 0;
        for (position, row) in rows.iter().enumerate() {
            let (held, event) = self.placed(*row, known[position], position);
            self.rows.insert(row.key, held);
            if !stays[position] {
                let after = is_ordered.then_some(previous);
                events.push(Event { after, ..event });
            }
            previous = held.id;
        }
        events
    }
}

/// Marks a longest ascending subsequence, by patience sorting. These rows keep their order, so only the others move.
fn longest_ascending(numbers: &[Option<usize>]) -> Vec<bool> {
    let mut ends: Vec<usize> = Vec::new();
    let mut previous = vec![None; numbers.len()];
    for (at, number) in numbers.iter().enumerate().filter(|(_, n)| n.is_some()) {
        let length = ends.partition_point(|end| numbers[*end] < *number);
        previous[at] = length.checked_sub(1).map(|shorter| ends[shorter]);
        match ends.get_mut(length) {
            Some(end) => *end = at,
            None => ends.push(at),
        }
    }
    let mut marked = vec![false; numbers.len()];
    for at in std::iter::successors(ends.last().copied(), |at| previous[*at]) {
        marked[at] = true;
    }
    marked
}
