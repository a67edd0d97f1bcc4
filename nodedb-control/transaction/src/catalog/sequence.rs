//! Sequences: the rows of `sys.sequences`, and the current position of each sequence in memory ([`Values`]).
//!
//! `nextval` takes the next value from memory and never waits. The sequence's row in `sys.sequence_values` is a
//! *reservation*: after a restart the sequence continues from there, so it must cover every value that a client has seen.
//!
//! 1. A statement computes its values.
//! 2. Before it writes a row or sends one to its client, it waits until a reservation covers them.
//! 3. A reservation also covers later calls. It is renewed in the background when half of them are used.
//! 4. A clean shutdown writes the exact position, so no values are skipped.
//!
//! `persist::sequence` writes the reservations.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_types::DatabaseId;
use nodedb_types::limits::{SEQUENCE_RESERVED_MAX, SEQUENCE_RESERVED_MIN};
use nodedb_types::sequence::{Owner, Position, Sequence};
use nodedb_types::{CollectionId, DataType, RelationName, Result, SequenceId, Value};
use serde_json::{Value as Json, json};

use super::{access, comment, system};

/// Reservations that are used up sooner than this grow.
const SOON_NS: u64 = 1_000_000_000;

/// What the values of a sequence follow from, besides its position.
type Course = (i64, i64, i64, bool);

fn course(of: &Sequence) -> Course {
    (of.increment, of.min, of.max, of.is_cycle)
}

#[derive(Clone, Copy, Debug)]
struct State {
    position: Position,
    /// Calls so far, which [`State::covered`] counts in.
    calls: u64,
    /// The row on disk is not behind the position after so many calls.
    covered: u64,
    /// What `covered` was computed with.
    course: Option<Course>,
    /// Changes when `covered` was reset, so that a reservation under way does not count.
    epoch: u64,
    /// Calls that the last reservation was planned for, and when.
    planned: (u64, u64),
    /// A new reservation is due when fewer calls are left.
    renewed_below: u64,
    is_renewing: bool,
}

impl State {
    /// The row on disk says nothing of what comes now.
    fn uncover(&mut self) {
        self.covered = self.covered.min(self.calls);
        self.epoch += 1;
    }

    fn follow(&mut self, definition: &Sequence) {
        let course = Some(course(definition));
        if self.course != course {
            self.course = course;
            self.uncover();
        }
    }
}

/// The result of one call of `nextval`.
pub struct Taken {
    pub value: i64,
    /// The sequence's call count after this `nextval`. If a statement sees a gap between two counts, someone else has used
    /// the sequence in between.
    pub call: u64,
    /// The sequence's position before this `nextval` call. It is kept so that the call can be undone.
    pub before: Position,
}

/// A range of sequence values to reserve. The reservation takes effect when it is written to disk.
pub(crate) struct Reservation {
    pub position: Position,
    covered: u64,
    epoch: u64,
}

/// The in-memory state of a SQL sequence, which all sessions share. It tracks the current value, and how far `nextval`
/// can advance before another disk write is needed.
#[derive(Debug)]
pub struct Values {
    /// The key of the sequence's row in `sys.sequence_values`.
    pub id: u32,
    state: Mutex<State>,
    /// The state of the sequence's row on disk. The lock is held while the row is written.
    pub row: futures::lock::Mutex<Row>,
}

/// The state of a sequence's row in `sys.sequence_values`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Row {
    /// The sequence has no row yet. Its start value comes from its definition.
    None,
    Written,
    /// The row is permanently deleted.
    Gone,
}

impl Values {
    /// Creates the state of a sequence. `position` comes from its stored row, and is `None` if it has no row yet.
    pub fn new(definition: &Sequence, position: Option<Position>) -> Arc<Values> {
        let row = match position {
            Some(_) => Row::Written,
            None => Row::None,
        };
        let position = position.unwrap_or_else(|| definition.beginning());
        let state = State {
            position,
            calls: 0,
            covered: 0,
            course: None,
            epoch: 0,
            planned: (0, 0),
            renewed_below: 0,
            is_renewing: false,
        };
        Values::of(definition.values, state, row)
    }

    fn of(id: u32, state: State, row: Row) -> Arc<Values> {
        Arc::new(Values {
            id,
            state: Mutex::new(state),
            row: futures::lock::Mutex::new(row),
        })
    }

    /// Returns a private copy of the sequence's state, for a trial run of a statement. Calling `nextval` on the copy does
    /// not advance the real sequence.
    pub fn copy(&self) -> Arc<Values> {
        Values::of(self.id, *self.lock(), Row::Gone)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn position(&self) -> Position {
        self.lock().position
    }

    /// Returns how many more `nextval` calls the sequence can serve without a disk write. Values are reserved on disk in
    /// advance.
    pub fn reserved(&self) -> u64 {
        let state = self.lock();
        state.covered.saturating_sub(state.calls)
    }

    /// Advances the sequence and returns its next value, as `nextval` does.
    pub fn next(&self, definition: &Sequence) -> Result<Taken> {
        let mut state = self.lock();
        state.follow(definition);
        let before = state.position;
        let last_value = definition.next(before)?;
        state.position = Position {
            last_value,
            is_called: true,
        };
        state.calls += 1;
        Ok(Taken {
            value: last_value,
            call: state.calls,
            before,
        })
    }

    /// Moves the sequence to `position`, as `setval` does. Increments the sequence's counter of calls, and returns the new
    /// count.
    pub fn set(&self, position: Position) -> u64 {
        let mut state = self.lock();
        state.uncover();
        state.position = position;
        state.calls += 1;
        state.calls
    }

    /// Undoes the most recent calls on the sequence by resetting it to `before`. `calls` is their count, and `last` is the
    /// serial number of the last one. Does nothing if there has been another call since.
    pub fn give_back(&self, last: u64, calls: u64, before: Position) {
        let mut state = self.lock();
        if state.calls == last {
            state.position = before;
            state.calls -= calls;
            state.uncover();
        }
    }

    /// Checks the sequence's reserved range of values. The first flag is true if the range covers all calls up to number
    /// `call`. The second is true if the caller must now renew the reservation in the background, and then call
    /// [`Values::end_renewal`].
    pub(crate) fn coverage(&self, call: u64) -> (bool, bool) {
        let mut state = self.lock();
        let left = state.covered.saturating_sub(state.calls);
        let is_covered = state.covered >= call;
        let must_renew = is_covered && left < state.renewed_below && !state.is_renewing;
        state.is_renewing |= must_renew;
        (is_covered, must_renew)
    }

    pub(crate) fn end_renewal(&self) {
        self.lock().is_renewing = false;
    }

    /// Computes the next range of sequence values to reserve. Returns `None` if the current reservation already covers call
    /// number `call`.
    pub(crate) fn plan(
        &self,
        definition: &Sequence,
        call: Option<u64>,
        now_ns: u64,
    ) -> Option<Reservation> {
        let mut state = self.lock();
        state.follow(definition);
        if call.is_some_and(|call| state.covered >= call) {
            return None;
        }
        let (calls, at_ns) = state.planned;
        let calls = if now_ns.saturating_sub(at_ns) < SOON_NS {
            (calls * 2).clamp(SEQUENCE_RESERVED_MIN, SEQUENCE_RESERVED_MAX)
        } else {
            SEQUENCE_RESERVED_MIN
        };
        state.planned = (calls, now_ns);
        // The row must not go back behind what it covers.
        let left = state.covered.saturating_sub(state.calls);
        // Behind its last value there is nothing to reserve.
        let ahead = definition.ahead(state.position, calls.max(left));
        let (position, calls) = ahead.unwrap_or((state.position, 0));
        state.renewed_below = calls / 2;
        Some(Reservation {
            position,
            covered: state.calls + calls,
            epoch: state.epoch,
        })
    }

    /// Records that a reservation has been written to disk.
    pub(crate) fn written(&self, reservation: &Reservation) {
        let mut state = self.lock();
        if state.epoch == reservation.epoch {
            state.covered = reservation.covered;
        }
    }

    pub fn row_at(&self, position: Position) -> Vec<Value> {
        vec![
            Value::Int8(i64::from(self.id)),
            Value::Int8(position.last_value),
            Value::Bool(position.is_called),
        ]
    }

    /// Gives up the unused part of the reservation and returns the sequence's current position. Returns `None` if no unused
    /// values were reserved.
    pub fn release(&self) -> Option<Position> {
        let mut state = self.lock();
        (state.covered > state.calls).then(|| {
            state.uncover();
            state.position
        })
    }
}

/// Encodes a sequence as its row in `sys.sequences`.
pub fn sequence_row(s: &Sequence, database: DatabaseId) -> Result<Vec<Value>> {
    let mut definition = json!({
        "type": s.data_type.spelling(),
        "start": s.start,
        "increment": s.increment,
        "min": s.min,
        "max": s.max,
        "cache": s.cache,
        "cycle": s.is_cycle,
        "values": s.values,
        "first": s.first,
        "owner": s.owner.map(|o| json!([o.collection.0, o.column, o.is_identity])),
        "comments": comment::json(&s.comments),
    });
    if let Json::Object(definition) = &mut definition {
        access::put(definition, &s.access);
        super::database::put(definition, database);
    }
    Ok(vec![
        Value::Int8(i64::from(s.id.0)),
        Value::Text(s.name.spelling()),
        system::jsonb(definition)?,
    ])
}

pub fn read_sequence(row: &[Value]) -> Result<Sequence> {
    let bad = || system::corrupt("sys.sequences");
    let [id, name, definition] = row else {
        return Err(bad());
    };
    let definition = system::json_of(definition)?;
    let number = |name: &str| definition[name].as_i64().ok_or_else(bad);
    let data_type = definition["type"].as_str();
    let owner = match &definition["owner"] {
        Json::Null => None,
        Json::Array(owner) => match &owner[..] {
            [collection, column, is_identity] => Some(Owner {
                collection: CollectionId(collection.as_u64().ok_or_else(bad)? as u32),
                column: column.as_u64().ok_or_else(bad)? as usize,
                is_identity: is_identity.as_bool().ok_or_else(bad)?,
            }),
            _ => return Err(bad()),
        },
        _ => return Err(bad()),
    };
    Ok(Sequence {
        id: SequenceId(system::integer(id)? as u32),
        name: RelationName::from_spelling(system::text(name)?),
        data_type: data_type
            .and_then(DataType::from_spelling)
            .ok_or_else(bad)?,
        start: number("start")?,
        increment: number("increment")?,
        min: number("min")?,
        max: number("max")?,
        cache: number("cache")?,
        is_cycle: definition["cycle"].as_bool().ok_or_else(bad)?,
        owner,
        values: number("values")? as u32,
        first: number("first")?,
        comments: comment::member(&definition).ok_or_else(bad)?,
        access: access::member(&definition).ok_or_else(bad)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::serial;

    /// A generator of the linear kind, so that a seed gives one test.
    fn random(state: &mut u64, end: u64) -> u64 {
        *state = state.wrapping_mul(6_364_136_223_846_793_005);
        *state = state.wrapping_add(1_442_695_040_888_963_407);
        (*state >> 33) % end
    }

    /// Calls, reservations and times at random: at each moment a start goes on behind all values that
    /// are covered.
    #[test]
    fn a_start_is_never_behind_a_value_that_was_seen() {
        for seed in 0..200 {
            let mut state = seed;
            let mut definition = serial::new("s".into());
            definition.max = 1_000_000;
            let values = Values::new(&definition, None);
            let mut disk = definition.beginning();
            let (mut now_ns, mut given, mut under_way) = (0, Vec::new(), None);
            for _ in 0..500 {
                now_ns += SOON_NS / 8 * random(&mut state, 40);
                match random(&mut state, 4) {
                    0 if random(&mut state, 4) == 0 => {
                        let taken = values.next(&definition).expect("a value");
                        values.give_back(taken.call, 1, taken.before);
                    }
                    0 | 1 => {
                        for _ in 0..=random(&mut state, 40) {
                            let taken = values.next(&definition).expect("a value");
                            given.push((taken.call, taken.value));
                        }
                    }
                    2 if under_way.is_none() => {
                        let last = given.last().map_or(0, |(call, _)| *call);
                        let call = (random(&mut state, 2) == 0).then_some(last);
                        under_way = values.plan(&definition, call, now_ns);
                    }
                    _ => {
                        if let Some(reservation) = under_way.take() {
                            disk = reservation.position;
                            values.written(&reservation);
                        }
                    }
                }
                let covered = values.lock().covered;
                // What is under way may be on disk by now.
                let written = under_way.as_ref().map(|r: &Reservation| r.position);
                for disk in [disk].into_iter().chain(written) {
                    let next = definition.next(disk).expect("a value");
                    let mut seen = given.iter().filter(|(call, _)| *call <= covered);
                    assert!(seen.all(|(_, value)| *value < next), "seed {seed}: {next}");
                }
            }
        }
    }

    #[test]
    fn values_are_given_back_unless_others_have_taken_more() {
        let definition = serial::new("s".into());
        let values = Values::new(&definition, None);
        let next = || values.next(&definition).expect("a value");
        let (first, second) = (next(), next());
        values.give_back(first.call, 1, first.before);
        let third = next();
        assert_eq!((first.value, second.value, third.value), (1, 2, 3));
        values.give_back(third.call, 1, third.before);
        values.give_back(second.call, 1, second.before);
        assert_eq!(next().value, 2);
    }
}
