//! Sequences: their definition, and the arithmetic of their values.
//!
//! A [`Position`] is the current state of a sequence. As in PostgreSQL, the next value follows from it
//! and the definition: the position's own value if no call has returned it yet, else that value plus the
//! increment. A sequence with CYCLE wraps around.

use crate::access::Access;
use crate::comment::Comments;
use crate::{CollectionId, DataType, Failure, RelationName, Result, SequenceId, SqlState};

/// A sequence as the catalog keeps it.
#[derive(Clone, PartialEq, Debug)]
pub struct Sequence {
    pub id: SequenceId,
    pub name: RelationName,
    /// The sequence's integer type. `min` and `max` must lie within its range.
    pub data_type: DataType,
    pub start: i64,
    pub increment: i64,
    pub min: i64,
    pub max: i64,
    /// The `CACHE` option of `CREATE SEQUENCE`. It is shown to clients but has no effect, because sessions do not cache
    /// sequence values individually.
    pub cache: i64,
    pub is_cycle: bool,
    pub owner: Option<Owner>,
    /// The id of the stored row that holds the sequence's current value. `ALTER SEQUENCE … RESTART` assigns a new id.
    pub values: u32,
    /// The first value that the sequence returns. It is ignored once the sequence has a stored current value.
    pub first: i64,
    pub comments: Comments,
    pub access: Access,
}

/// The column that owns a sequence. The sequence is dropped when that column's table is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub collection: CollectionId,
    pub column: usize,
    /// Whether the owning column is an identity column, which cannot work without the sequence.
    pub is_identity: bool,
}

/// The current state of a sequence: its last value, and whether `nextval` has already returned that value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    pub last_value: i64,
    /// Whether `nextval` has already returned `last_value`. If not, the next `nextval` returns `last_value` itself.
    pub is_called: bool,
}

impl Sequence {
    /// Returns the initial state of the sequence, before the first call of `nextval`.
    pub fn beginning(&self) -> Position {
        Position {
            last_value: self.first,
            is_called: false,
        }
    }

    /// Returns the next value after `position`. Fails with 2200H if the sequence is exhausted.
    pub fn next(&self, position: Position) -> Result<i64> {
        if !position.is_called {
            return Ok(position.last_value);
        }
        let next = position.last_value.checked_add(self.increment);
        let next = next.filter(|next| (self.min..=self.max).contains(next));
        let (end, bound, first) = if self.increment > 0 {
            ("maximum", self.max, self.min)
        } else {
            ("minimum", self.min, self.max)
        };
        match next {
            Some(next) => Ok(next),
            None if self.is_cycle => Ok(first),
            None => Err(Failure::new(
                SqlState::SequenceLimitExceeded,
                format!(
                    "nextval: reached {end} value of sequence \"{}\" ({bound})",
                    self.name
                ),
            )),
        }
    }

    /// Computes the state that the sequence reaches from `position` after `calls` calls of `nextval`. It stops early at
    /// the sequence's minimum or maximum. Returns the new state and the number of values taken, which is at least one.
    /// `None` if the sequence is already exhausted.
    pub fn ahead(&self, position: Position, calls: u64) -> Option<(Position, u64)> {
        let first = self.next(position).ok()?;
        let bound = if self.increment > 0 {
            self.max
        } else {
            self.min
        };
        let distance = i128::from(bound) - i128::from(first);
        let left = u64::try_from(distance / i128::from(self.increment)).unwrap_or(0);
        let more = left.min(calls.saturating_sub(1));
        let last = i128::from(first) + i128::from(self.increment) * i128::from(more);
        let position = Position {
            last_value: i64::try_from(last).ok()?,
            is_called: true,
        };
        Some((position, more + 1))
    }

    /// Checks a value for `setval`. Fails with 22003 if it is outside the sequence's bounds.
    pub fn check(&self, value: i64) -> Result<()> {
        if (self.min..=self.max).contains(&value) {
            return Ok(());
        }
        Err(Failure::new(
            SqlState::NumericOutOfRange,
            format!(
                "setval: value {value} is out of bounds for sequence \"{}\" ({}..{})",
                self.name, self.min, self.max
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequence(increment: i64, min: i64, max: i64, is_cycle: bool) -> Sequence {
        let first = if increment > 0 { min } else { max };
        Sequence {
            id: SequenceId(1),
            name: "s".into(),
            data_type: DataType::Int8,
            start: first,
            increment,
            min,
            max,
            cache: 1,
            is_cycle,
            owner: None,
            values: 1,
            first,
            comments: Comments::new(),
            access: Access::default(),
        }
    }

    fn values(sequence: &Sequence, count: usize) -> Vec<i64> {
        let mut position = sequence.beginning();
        let mut next = || {
            let last_value = sequence.next(position).ok()?;
            position = Position {
                last_value,
                is_called: true,
            };
            Some(last_value)
        };
        (0..count).map_while(|_| next()).collect()
    }

    #[test]
    fn values_end_or_begin_again() {
        assert_eq!(values(&sequence(2, 1, 6, false), 9), [1, 3, 5]);
        assert_eq!(values(&sequence(2, 1, 6, true), 5), [1, 3, 5, 1, 3]);
        assert_eq!(values(&sequence(-2, -4, -1, false), 9), [-1, -3]);
        let last = sequence(1, i64::MAX - 1, i64::MAX, false);
        assert_eq!(values(&last, 9), [i64::MAX - 1, i64::MAX]);
        let down = sequence(i64::MIN, i64::MIN, i64::MAX, true);
        assert_eq!(values(&down, 3), [i64::MAX, -1, i64::MAX]);
    }

    #[test]
    fn a_position_ahead_is_where_the_calls_lead() {
        for (increment, min, max) in [(1, 1, 100), (7, -20, 51), (-3, -50, 4), (50, 1, 100)] {
            for is_cycle in [false, true] {
                let sequence = sequence(increment, min, max, is_cycle);
                for calls in 1..120 {
                    let found = sequence.ahead(sequence.beginning(), calls);
                    let (position, good_for) = found.expect("there is a first value");
                    assert!((1..=calls).contains(&good_for));
                    let given = values(&sequence, good_for as usize);
                    assert_eq!(given.len() as u64, good_for);
                    assert_eq!(given.last(), Some(&position.last_value));
                }
            }
        }
        let ended = Position {
            last_value: 5,
            is_called: true,
        };
        assert_eq!(sequence(1, 1, 5, false).ahead(ended, 3), None);
    }
}
