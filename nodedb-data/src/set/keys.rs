//! Conditions on the primary key as a source. The key index is walked along the ranges, in one pass
//! of many steps, into one set.
//!
//! The values of a list are looked up one by one. If the key has more columns, each is the range of
//! one prefix. A list may be long, so it is used without a copy.
//!
//! The set reflects the applied state at the time of each step. A row that was inserted or deleted
//! meanwhile is in U and is tested by its own key.

use std::ops::Bound;
use std::task::{Poll, ready};

use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::op::ordered::{Op, readable_key};
use nodedb_bridge::plan::SortedKeys;
use nodedb_types::{Result, Value};

use crate::index::{EntrySink, Estimate, Truth};
use crate::pace::{BLOCK_OPERATION, INDEX_STEP, Turn};
use crate::row_set::{BlockSet, RowSet, RowSetBuilder};
use crate::rows::Rows;
use crate::store::buffer_pool::PendingRead;
use crate::store::key_index::{RangeCursor, RangeStep};

/// Entries and ranges of one step, at the most.
const PIECE: usize = 64;
/// Entries asked for first where a prefix may have few.
const PREFIX_PIECE: usize = 4;
/// Finding one whole key.
const LOOKUP: u32 = 3 * INDEX_STEP;
/// Finding where a walk goes on: from the root down to a leaf.
pub(super) const DESCENT: u32 = 8 * INDEX_STEP;

pub(super) struct Keys {
    pub(super) ranges: KeyRanges,
    /// Whether the ranges are whole keys.
    are_points: bool,
    /// Rows in them at the most, as far as their values tell.
    rows_max: u64,
    /// Entries asked for at a time: one more than a range can have, to meet what lies behind it.
    piece: usize,
    cursor: RangeCursor,
    reading: PendingRead,
    builder: RowSetBuilder,
    met: u64,
    /// When done.
    rows: RowSet,
    done: bool,
}

/// Returns bytes just below the given ones. An ascending key cursor that starts there misses no key from `bytes` on.
pub(super) fn before(bytes: &[u8]) -> Box<[u8]> {
    let (last, rest) = bytes.split_last().expect("a key has bytes");
    let mut before = rest.to_vec();
    if let Some(less) = last.checked_sub(1) {
        before.push(less);
        before.extend([u8::MAX; 16]);
    }
    before.into_boxed_slice()
}

/// Counts the entries of a step that was allowed `piece` of them as examined. Returns the step's work units.
fn account(piece: usize, step: &RangeStep<'_>, turn: &Turn<'_>) -> u32 {
    let entries = (piece - step.left) as u32;
    turn.budget.examine(entries.into());
    INDEX_STEP * entries + LOOKUP * step.pages + step.filter_units()
}

fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Int2(n) => Some(i64::from(*n)),
        Value::Int4(n) | Value::Date(n) => Some(i64::from(*n)),
        Value::Int8(n) => Some(*n),
        _ => None,
    }
}

/// Values between two bounds, where they can be counted.
fn width(low: &Bound<Value>, high: &Bound<Value>) -> Option<u64> {
    let of = |bound: &Bound<Value>| match bound {
        Bound::Included(value) | Bound::Excluded(value) => integer(value),
        Bound::Unbounded => None,
    };
    let between = i128::from(of(high)?) - i128::from(of(low)?) + 1;
    Some(u64::try_from(between.max(0)).unwrap_or(u64::MAX))
}

impl Keys {
    /// Prepares a condition on the primary key. `is_whole` is true if the key has only one column.
    pub(super) fn new(op: &Op, is_whole: bool) -> Result<Keys> {
        let width = match op {
            Op::Range { low, high } if is_whole => width(low, high),
            _ => None,
        };
        Ok(match (op.ranges()?, width) {
            (KeyRanges::Prefixes(keys), _) if is_whole => Keys::of_list(keys),
            (ranges, Some(width)) => {
                Keys::along(ranges, width, width.min(PIECE as u64 - 1) as usize + 1)
            }
            (ranges, None) => Keys::along(ranges, u64::MAX, PREFIX_PIECE),
        })
    }

    pub(super) fn of_list(keys: SortedKeys) -> Keys {
        let rows_max = keys.len() as u64;
        Keys {
            are_points: true,
            ..Keys::along(KeyRanges::Prefixes(keys), rows_max, 1)
        }
    }

    fn along(ranges: KeyRanges, rows_max: u64, piece: usize) -> Keys {
        Keys {
            cursor: RangeCursor::new(&ranges),
            done: ranges.is_empty(),
            ranges,
            are_points: false,
            rows_max,
            piece,
            reading: PendingRead::default(),
            builder: RowSetBuilder::default(),
            met: 0,
            rows: RowSet::new(),
        }
    }

    fn finish(&mut self) {
        self.rows = self.builder.finish();
        self.done = true;
    }

    /// Whether a row with this key meets the condition.
    pub(super) fn holds(&self, key: &[u8]) -> bool {
        self.ranges.contains(key)
    }

    /// Whether the number of matching rows was unknown, and all of them are collected now.
    pub(super) fn was_measured(&self) -> bool {
        self.done && self.rows_max == u64::MAX
    }

    /// Whether the number of matching rows is unknown until they are collected.
    pub(super) fn is_size_unknown(&self) -> bool {
        !self.done && self.rows_max == u64::MAX
    }

    /// Estimates the condition's result size and cost. `all` is the number of live rows. A range of unknown width is
    /// assumed to match a third of them.
    pub(super) fn estimate(&self, all: u64) -> Estimate {
        let rows = match (self.done, self.rows_max) {
            (true, _) => self.rows.len(),
            (false, u64::MAX) => self.met.max(all / 3),
            (false, most) => most.min(all),
        };
        let left = rows.saturating_sub(self.met).max(1) * u64::from(INDEX_STEP);
        let descent = if self.are_points { LOOKUP } else { DESCENT };
        Estimate {
            rows,
            setup: if self.done {
                0
            } else {
                left + (self.ranges.len() - self.cursor.passed()) as u64 * u64::from(descent)
            },
            whole: 0,
            row: 1,
        }
    }

    pub(super) fn poll_next_block(
        &mut self,
        rows: &dyn Rows,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        ready!(self.poll_gather(rows, u64::MAX, turn))?;
        Poll::Ready(Ok(self.rows.next_block(from)))
    }

    pub(super) fn poll_block(
        &mut self,
        rows: &dyn Rows,
        block: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        ready!(self.poll_gather(rows, u64::MAX, turn))?;
        // The block is answered; a spent budget stops the next call.
        let _ = turn.spend(BLOCK_OPERATION);
        Poll::Ready(Ok(Truth {
            yes: self.rows.block(block).cloned().unwrap_or_default(),
            unknown: BlockSet::new(),
        }))
    }

    /// Decodes the next keys in the ranges into `sink`, for an index-only read. Returns true after the last key, and false
    /// if the sink is full. It must not be mixed with the methods that collect rows.
    pub(super) fn poll_entries(
        &mut self,
        rows: &dyn Rows,
        sink: &mut EntrySink,
        turn: &Turn<'_>,
    ) -> Poll<Result<bool>> {
        let table = rows.collection();
        let columns = readable_key(&table).iter();
        let fields = sink.fields(columns.map(|at| (*at, table.columns[*at].data_type)));
        while self.cursor.low().is_some() && !sink.is_full() {
            let (piece, mut decoded) = (PIECE.min(sink.rows_max - sink.batch.rows()), Ok(0));
            let mut see = |key: &[u8], row| {
                if let Ok(units) = decoded {
                    decoded = sink.push(&fields, key, row).map(|more| units + more);
                }
            };
            let mut step = RangeStep::new(piece, &mut see);
            let polled = rows.poll_ranges(&mut self.cursor, &mut step, &mut self.reading, turn);
            let units = account(piece, &step, turn);
            let has_budget = turn.spend(units + decoded?);
            ready!(polled)?;
            if !has_budget {
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(self.cursor.low().is_none()))
    }

    /// Collects the matching rows. The walk of a range stops early when it has found more than `enough`.
    pub(super) fn poll_gather(
        &mut self,
        rows: &dyn Rows,
        enough: u64,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        if self.are_points && !self.done {
            while let Some(key) = self.cursor.low() {
                if let Some(row) = ready!(rows.poll_find(key, &mut self.reading, turn))? {
                    self.builder.insert(row.get());
                    self.met += 1;
                }
                self.cursor.advance();
                if !turn.spend(LOOKUP) {
                    return Poll::Pending;
                }
            }
            self.finish();
        }
        while !self.done && self.met <= enough {
            let piece = (enough - self.met).min(self.piece as u64 - 1) as usize + 1;
            let (builder, met) = (&mut self.builder, &mut self.met);
            let mut see = |_: &[u8], row| {
                builder.insert(row);
                *met += 1;
            };
            let mut step = RangeStep::new(piece, &mut see);
            let polled = rows.poll_ranges(&mut self.cursor, &mut step, &mut self.reading, turn);
            let has_budget = turn.spend(account(piece, &step, turn));
            ready!(polled)?;
            self.piece = PIECE.min(3 * self.piece);
            if self.cursor.low().is_none() {
                self.finish();
            } else if !has_budget {
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nodedb_types::key::of as bytes;
    use std::ops::RangeBounds;

    fn range(low: Bound<i32>, high: Bound<i32>) -> Keys {
        let op = Op::Range {
            low: low.map(Value::Int4),
            high: high.map(Value::Int4),
        };
        Keys::new(&op, true).expect("a range")
    }

    #[test]
    fn keys_between_bounds() {
        use Bound::{Excluded, Included, Unbounded};
        let numbers = [i32::MIN, -257, -1, 0, 1, 4, 5, 6, 255, 256, 257, i32::MAX];
        let bounds = |n: i32| [Included(n), Excluded(n), Unbounded];
        for low in numbers.iter().flat_map(|n| bounds(*n)) {
            for high in numbers.iter().flat_map(|n| bounds(*n)) {
                let keys = range(low, high);
                for n in numbers {
                    let key = bytes(&Value::Int4(n)).expect("a key");
                    let wanted = (low, high).contains(&n);
                    assert_eq!(keys.holds(&key), wanted, "{n} in {low:?} {high:?}");
                    assert!(before(&key)[..] < key[..]);
                }
            }
        }
    }

    #[test]
    fn a_list_is_its_values() {
        let list = [7, -3, 7, 100].map(Value::Int4);
        let keys = Keys::new(&Op::In(list.to_vec()), true).expect("a list");
        let held: Vec<i32> = (-10..120)
            .filter(|n| keys.holds(&bytes(&Value::Int4(*n)).expect("a key")))
            .collect();
        assert_eq!(held, [-3, 7, 100]);
        assert_eq!(keys.estimate(1_000).rows, 3);
        let texts = ["a", "b", "ab"].map(|t| Value::Text(t.to_owned()));
        let keys = Keys::new(&Op::In(texts.to_vec()), true).expect("a list");
        for (text, holds) in [
            ("a", true),
            ("ab", true),
            ("aa", false),
            ("", false),
            ("b", true),
        ] {
            let key = bytes(&Value::Text(text.to_owned())).expect("a key");
            assert_eq!(keys.holds(&key), holds, "{text}");
        }
    }
}
