//! The rows of `sys.consumers`, and the keys of `sys.dead_letters`.
//!
//! A consumer's row moves in the transaction that has its effects, and only if it still has the position from which
//! these were computed ([`Edit::Advance`]). So effects happen once, also if two tasks run the same consumer.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{RowWrite, Source};
use nodedb_types::row::{self, RowView};
use nodedb_types::{CollectionId, CommitTs, Failure, Result, SqlState, Value};

use super::parts::ROWS_AT_A_TIME;
use super::store;
use crate::catalog::consumer::{COLUMNS, Position};
use crate::catalog::system::{self, CONSUMERS, DEAD_LETTERS};
use crate::node::Worker;

/// The stored state of an event consumer, such as its read position and whether it is paused. It is a row of the system
/// table `sys.consumers`.
#[derive(Clone, Debug, Default)]
pub struct Row {
    pub position: Position,
    pub is_paused: bool,
    /// The last number that a dead letter of the consumer, or a part of one, has taken.
    pub last_letter: u32,
    /// The dead letters that the consumer has now.
    pub letters: Tally,
}

/// The unit of a [`Tally`]'s size. One unit is added to each letter for its small columns.
const UNIT_BYTES: usize = 256;

/// The number and the size of some dead letters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub count: u32,
    units: u32,
}

impl Tally {
    /// The tally of one letter with this payload and this JSON for display.
    pub fn of_letter(payload_bytes: usize, shown: &Value) -> Tally {
        let bytes = match shown {
            Value::Jsonb(text) => payload_bytes + text.len(),
            _ => payload_bytes,
        };
        let units = (bytes / UNIT_BYTES + 1) as u32;
        Tally { count: 1, units }
    }

    pub fn bytes(self) -> u64 {
        u64::from(self.units) * UNIT_BYTES as u64
    }

    #[must_use]
    pub fn plus(self, other: Tally) -> Tally {
        Tally {
            count: self.count.saturating_add(other.count),
            units: self.units.saturating_add(other.units),
        }
    }

    #[must_use]
    pub fn minus(self, other: Tally) -> Tally {
        Tally {
            count: self.count.saturating_sub(other.count),
            units: self.units.saturating_sub(other.units),
        }
    }

    /// The stored form has the count in its low 32 bits, and the size in its high 32 bits.
    fn encode(self) -> i64 {
        (i64::from(self.units) << 32) | i64::from(self.count)
    }

    fn decode(stored: i64) -> Tally {
        Tally {
            count: stored as u32,
            units: (stored >> 32) as u32,
        }
    }
}

pub fn key(id: CollectionId) -> Value {
    Value::Int8(i64::from(id.0))
}

impl Row {
    pub fn values(&self, key: Value) -> Vec<Value> {
        let offsets = self.position.offsets.iter();
        vec![
            key,
            Value::Int8(self.position.commit_ts.0 as i64),
            Value::Int8(self.position.number as i64),
            Value::Bytea(offsets.flat_map(|offset| offset.to_le_bytes()).collect()),
            Value::Bool(self.is_paused),
            Value::Int8(i64::from(self.last_letter)),
            Value::Int8(self.letters.encode()),
        ]
    }

    pub fn read(values: &[Value]) -> Result<Row> {
        let [
            _,
            commit_ts,
            number,
            Value::Bytea(offsets),
            Value::Bool(is_paused),
            last,
            letters,
        ] = values
        else {
            return Err(system::corrupt("sys.consumers"));
        };
        let offsets = offsets.as_chunks().0.iter().copied();
        Ok(Row {
            position: Position {
                commit_ts: CommitTs(system::integer(commit_ts)? as u64),
                number: system::integer(number)? as u64,
                offsets: offsets.map(i64::from_le_bytes).collect(),
            },
            is_paused: *is_paused,
            last_letter: system::integer(last)? as u32,
            letters: Tally::decode(system::integer(letters)?),
        })
    }
}

/// An update to the stored state of an event consumer, such as advancing its read position or pausing it.
#[derive(Debug)]
pub enum Edit {
    /// Records that a consumer has processed the events between the positions `from` and `to`. `letters` are those that
    /// became dead letters, and these have taken `numbers` numbers. It changes nothing if the consumer is paused or its
    /// position is not `from`.
    Advance {
        from: Position,
        to: Position,
        letters: Tally,
        numbers: u32,
    },
    MoveTo(Position),
    /// See [`Position::raise_slot`].
    RaiseSlot(Position),
    /// Sets element number `offset` of the consumer's `position.offsets` to `to`, unless it is already higher. An
    /// incremental view keeps its retention cutoff in that list, and advances it this way. It also locks the consumer's
    /// stored row.
    Raise {
        offset: usize,
        to: i64,
    },
    /// Records that all dead letters were deleted.
    ForgetAll,
    /// Sets element number `offset` of the consumer's `position.offsets` to `to`, unless its value is `unless`.
    Replace {
        offset: usize,
        to: i64,
        unless: i64,
    },
    /// Counts the dead letters that an incremental view has added and deleted. It changes nothing unless `last` is the
    /// number of the newest letter.
    Recount {
        last: u32,
        added: Tally,
        deleted: Tally,
    },
    Pause(bool),
    /// Records that these dead letters were deleted.
    Forget(Tally),
}

impl Edit {
    pub fn of(self, id: CollectionId) -> Result<RowWrite> {
        store::row_rewrite(&key(id), Arc::new(self))
    }
}

impl RowRewrite for Edit {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        let types = COLUMNS.map(|(_, data_type, _)| data_type);
        let mut values = RowView::new(current)?.to_values(&types)?;
        let mut row = Row::read(&values)?;
        match self {
            Edit::Advance { from, .. } if row.is_paused || row.position != *from => {
                return Ok(Rewrite::Keep);
            }
            Edit::Advance {
                to,
                letters,
                numbers,
                ..
            } => {
                row.position = to.clone();
                row.last_letter = row.last_letter.wrapping_add(*numbers);
                row.letters = row.letters.plus(*letters);
            }
            Edit::MoveTo(to) => row.position = to.clone(),
            Edit::RaiseSlot(to) => row.position.raise_slot(to),
            Edit::Raise { offset, to } => {
                if let Some(value) = row.position.offsets.get_mut(*offset) {
                    *value = (*value).max(*to);
                }
            }
            Edit::Replace { offset, to, unless } => {
                if let Some(value) = row.position.offsets.get_mut(*offset)
                    && value != unless
                {
                    *value = *to;
                }
            }
            Edit::Recount { last, .. } if row.last_letter != *last => return Ok(Rewrite::Keep),
            Edit::Recount { added, deleted, .. } => {
                row.last_letter = row.last_letter.wrapping_add(added.count);
                row.letters = row.letters.plus(*added).minus(*deleted);
            }
            Edit::ForgetAll => row.letters = Tally::default(),
            Edit::Pause(is_paused) => row.is_paused = *is_paused,
            Edit::Forget(letters) => row.letters = row.letters.minus(*letters),
        }
        let values = row.values(values.swap_remove(0));
        let row = row::encode(&values, &types)?;
        row::check_inline(&row).map(|()| Rewrite::Replace(row))
    }
}

/// Reads a consumer's stored row, and updates its in-memory status from it. `None` if the consumer was dropped.
pub async fn load(worker: &Worker, id: CollectionId) -> Result<Option<Row>> {
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    let values = store::get_in(worker, &statement, CONSUMERS, &key(id)).await?;
    let row = values.as_deref().map(Row::read).transpose()?;
    Ok(row.inspect(|row| show(worker, id, row, snapshot.snapshot())))
}

/// Reads the stored rows of all consumers at startup, and updates their in-memory status.
pub(super) async fn load_all(worker: &Worker) -> Result<()> {
    for (id, row) in read_all(worker).await? {
        show(worker, id, &row, CommitTs(0));
    }
    Ok(())
}

pub(super) async fn read_all(worker: &Worker) -> Result<BTreeMap<CollectionId, Row>> {
    let rows = store::scan(worker, CONSUMERS).await?;
    let read = |values: &Vec<Value>| {
        Ok((
            CollectionId(system::integer(&values[0])? as u32),
            Row::read(values)?,
        ))
    };
    rows.iter().map(read).collect()
}

fn show(worker: &Worker, id: CollectionId, row: &Row, read_at: CommitTs) {
    worker.node.sessions.consumers.of(id).update(|progress| {
        // Reads on different workers end in any order. An older one must not undo a `PAUSE` or a `RESUME`.
        if read_at < progress.read_at {
            return;
        }
        progress.read_at = read_at;
        progress.is_paused = row.is_paused;
        (progress.dead_letters, progress.letter_bytes) = (row.letters.count, row.letters.bytes());
        progress.saved = row.position.commit_ts;
        if progress.position.commit_ts < row.position.commit_ts {
            progress.position = row.position.clone();
        }
    });
}

/// Returns the key of a part of a large dead letter. It is the bitwise complement of the key of the letter with that number,
/// so no part lies among the letters.
pub fn letter_part_key(consumer: CollectionId, number: u32) -> Value {
    Value::Int8(!((i64::from(consumer.0) << 32) | i64::from(number)))
}

/// The most dead letters that are deleted together with their consumer.
const DROPPED_LETTERS_MAX: u64 = 100_000;

/// Reads the keys of a consumer's rows in `sys.dead_letters`: at most `limit` letters, and as many parts.
async fn some_letter_keys(
    worker: &Worker,
    consumer: CollectionId,
    limit: u64,
) -> Result<Vec<Value>> {
    let mut keys = Vec::new();
    for (low, high) in [
        (
            system::part_key(consumer, 0),
            system::part_key(consumer, u32::MAX),
        ),
        (
            letter_part_key(consumer, u32::MAX),
            letter_part_key(consumer, 0),
        ),
    ] {
        let (low, high) = (Bound::Included(low), Bound::Included(high));
        let range = Source::Keys(ordered::Op::Range { low, high });
        let rows = store::read(worker, DEAD_LETTERS, Some(range), 1, Some(limit)).await?;
        keys.extend(rows.concat());
    }
    Ok(keys)
}

/// Deletes all dead letters of a consumer that will never run again, outside of a transaction.
pub async fn delete_letters(worker: &Worker, consumer: CollectionId) -> Result<()> {
    loop {
        let keys = some_letter_keys(worker, consumer, ROWS_AT_A_TIME as u64 / 2).await?;
        if keys.is_empty() {
            return Ok(());
        }
        let writes = keys.iter().map(store::row_delete).collect::<Result<_>>()?;
        store::write(worker, DEAD_LETTERS, writes).await?;
    }
}

/// Reads the keys of all rows that a consumer has in `sys.dead_letters`. Fails with 55000 if they are too many to delete in
/// one transaction.
pub async fn letter_keys(worker: &Worker, consumer: CollectionId) -> Result<Vec<Value>> {
    let keys = some_letter_keys(worker, consumer, DROPPED_LETTERS_MAX + 1).await?;
    if keys.len() as u64 > DROPPED_LETTERS_MAX {
        let message =
            format!("consumer {consumer} has more than {DROPPED_LETTERS_MAX} dead letters");
        return Err(
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Run ALTER CONSUMER with DISCARD DEAD LETTERS first."),
        );
    }
    Ok(keys)
}
