//! Predicates of the composite index. Conditions on the leading columns are ranges of entries with
//! one prefix. They are collected into one set, in steps.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Bound;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::Op;
use nodedb_bridge::plan::{Direction, SortedKeys};
use nodedb_types::{Failure, Result, Value};

use super::{ABOVE, Column, Composite, NULL_BEHIND, VALUE, begins_with_null};
use crate::index::ordered::gather::{Gathered, LOOKUP};
use crate::index::ordered::source::SAMPLE;
use crate::index::ordered::values::ListWalk;
use crate::index::step::Step;
use crate::index::{Estimate, OrderPosition, Truth};
use crate::pace::{BLOCK_OPERATION, Budget, INDEX_STEP};
use crate::row_set::{BlockSet, RowSet};

type Bytes = Box<[u8]>;

/// The state for evaluating one predicate with an ordered index over several columns.
pub struct CompositeSource {
    predicate: Predicate,
    /// Whether it is unknown for rows with NULL in the first column.
    has_unknown: bool,
    /// Rows for which it is true, as of when the estimate was made.
    rows: OnceCell<u64>,
    gathered: Gathered,
    /// Where an index-only read stands.
    walk: Option<ListWalk>,
}

enum Predicate {
    /// NULL in the first column, as the set of these rows says.
    IsNull,
    /// Entries in these places of the order.
    InRanges(Ranges),
}

/// Places of the order.
enum Ranges {
    /// From the first, which is included, to the second, which is not.
    One(Bytes, Bytes),
    /// What begins with one of these.
    Beginnings(SortedKeys),
}

impl Ranges {
    fn len(&self) -> usize {
        match self {
            Ranges::One(..) => 1,
            Ranges::Beginnings(list) => list.len(),
        }
    }

    /// Where each of them begins, and the place behind it.
    fn places(&self) -> impl Iterator<Item = (Cow<'_, [u8]>, Bytes)> {
        let (one, list) = match self {
            Ranges::One(low, high) => (Some((Cow::Borrowed(&**low), high.clone())), None),
            Ranges::Beginnings(list) => (None, Some(list)),
        };
        let listed = list.into_iter().flat_map(SortedKeys::iter).map(|low| {
            let high = above(&low);
            (low, high)
        });
        one.into_iter().chain(listed)
    }

    /// Where the first one begins.
    fn low(&self) -> Option<&[u8]> {
        match self {
            Ranges::One(low, _) => Some(low),
            Ranges::Beginnings(list) => list.first(),
        }
    }

    /// The place behind the last one.
    fn high(&self) -> Option<Bytes> {
        match self {
            Ranges::One(_, high) => Some(high.clone()),
            Ranges::Beginnings(list) => list.last().map(above),
        }
    }

    fn holds(&self, entry: &[u8]) -> bool {
        match self {
            Ranges::One(low, high) => *entry >= **low && *entry < **high,
            Ranges::Beginnings(list) => list.begins(entry),
        }
    }
}

/// The place behind all entries that begin with some pieces.
fn above(pieces: &[u8]) -> Bytes {
    [pieces, &[ABOVE]].concat().into()
}

/// Where the entries are that begin with `pieces` and whose next column meets a condition.
fn ranges_of(column: &Column, op: &Op, pieces: &[u8]) -> Result<Ranges> {
    let with = |value: &Value| {
        let mut bytes = pieces.to_vec();
        column.encode(value, &mut bytes)?;
        Ok::<_, Failure>(bytes)
    };
    let beginnings: Vec<Vec<u8>> = match op {
        Op::IsNull => vec![with(&Value::Null)?],
        Op::In(values) => {
            let known = values.iter().filter(|value| !value.is_null());
            known.map(with).collect::<Result<Vec<_>>>()?
        }
        // Of an ascending column the pieces of values are their key bytes.
        Op::Listed(list) if pieces.is_empty() && !column.order.descending => {
            return Ok(Ranges::Beginnings(list.bytes().clone()));
        }
        Op::Listed(list) => {
            let piece = |key: Cow<'_, [u8]>| {
                let mut bytes = [pieces, &key].concat();
                column.arrange(&mut bytes[pieces.len()..]);
                bytes
            };
            list.bytes().iter().map(piece).collect()
        }
        Op::Range { low, high } => {
            // In the order of the entries.
            let (first, last) = match column.order.descending {
                true => (high, low),
                false => (low, high),
            };
            let low: Bytes = match first {
                Bound::Included(value) => with(value)?.into(),
                Bound::Excluded(value) => above(&with(value)?),
                Bound::Unbounded => [pieces, &[VALUE]].concat().into(),
            };
            let high: Bytes = match last {
                Bound::Included(value) => above(&with(value)?),
                Bound::Excluded(value) => with(value)?.into(),
                Bound::Unbounded => [pieces, &[NULL_BEHIND]].concat().into(),
            };
            return Ok(match low < high {
                true => Ranges::One(low, high),
                false => Ranges::Beginnings(SortedKeys::default()),
            });
        }
        Op::Leading(_) => {
            return Err(Failure::internal(
                "a condition on one column asks for several",
            ));
        }
    };
    let beginnings = beginnings.into_iter().map(Vec::into_boxed_slice);
    Ok(Ranges::Beginnings(SortedKeys::of_bytes(
        beginnings.collect(),
    )))
}

/// Where the entries are whose first columns meet conditions.
fn leading(columns: &[Column], ops: &[Op]) -> Result<Ranges> {
    let Some((last, fixed)) = ops.split_last().filter(|_| ops.len() <= columns.len()) else {
        return Err(Failure::internal(
            "conditions on other columns than there are",
        ));
    };
    let mut pieces = Vec::new();
    for (column, op) in columns.iter().zip(fixed) {
        let value = match op {
            Op::IsNull => &Value::Null,
            Op::In(values) if values.len() == 1 => &values[0],
            _ => {
                return Err(Failure::internal(
                    "only the last condition may have a range",
                ));
            }
        };
        column.encode(value, &mut pieces)?;
    }
    ranges_of(&columns[fixed.len()], last, &pieces)
}

impl CompositeSource {
    pub(super) fn new(index: &Composite, op: &IndexOp) -> Result<CompositeSource> {
        let IndexOp::Ordered(op) = op else {
            return Err(Failure::internal(
                "an ordered index was asked for another op",
            ));
        };
        let predicate = match op {
            Op::IsNull => Predicate::IsNull,
            Op::Leading(ops) => Predicate::InRanges(leading(&index.columns, ops)?),
            op => Predicate::InRanges(ranges_of(&index.columns[0], op, &[])?),
        };
        Ok(CompositeSource {
            predicate,
            has_unknown: !matches!(op, Op::IsNull | Op::Leading(_)),
            rows: OnceCell::new(),
            gathered: Gathered::default(),
            walk: None,
        })
    }

    /// Returns the cursor of an index-only read. Fails unless the predicate is a list of keys.
    pub(super) fn walk(&mut self) -> Result<&mut ListWalk> {
        let Predicate::InRanges(Ranges::Beginnings(list)) = &self.predicate else {
            return Err(Failure::internal("entries are read for lists only"));
        };
        Ok(self.walk.get_or_insert_with(|| ListWalk::new(list)))
    }

    fn likely_rows(&self, index: &Composite) -> u64 {
        let Predicate::InRanges(ranges) = &self.predicate else {
            return index.content.nulls.len();
        };
        let values = &index.content.values;
        let sample = ranges.places().take(SAMPLE);
        let found = sample.map(|(low, high)| values.estimate((&low, 0), (&high, 0)));
        found.sum::<u64>() * ranges.len().max(1) as u64 / ranges.len().clamp(1, SAMPLE) as u64
    }

    /// Counts the index's rows that match the predicate. Returns `None` if counting would be expensive: the predicate lists
    /// many keys, or it lists more than one and a leaf page would have to be read from disk.
    pub(super) fn count(&self, index: &Composite) -> Step<Option<u64>> {
        let Predicate::InRanges(ranges) = &self.predicate else {
            return Ok(Some(index.content.nulls.len()));
        };
        if ranges.len() > SAMPLE {
            return Ok(None);
        }
        let places = ranges.places();
        let counts = places.map(|(low, high)| index.content.values.count((&low, 0), (&high, 0)));
        match counts.sum::<Step<u64>>() {
            Err(_) if ranges.len() > 1 => Ok(None),
            count => count.map(Some),
        }
    }

    pub(super) fn estimate(&self, index: &Composite) -> Estimate {
        let rows = *self.rows.get_or_init(|| self.likely_rows(index));
        let setup = match &self.predicate {
            Predicate::InRanges(ranges) if !self.gathered.is_done() => {
                let left = rows.saturating_sub(self.gathered.met).max(1);
                let lookups = (ranges.len() - self.gathered.ranges) as u64;
                left * u64::from(INDEX_STEP) + lookups * u64::from(LOOKUP)
            }
            Predicate::InRanges(_) | Predicate::IsNull => 0,
        };
        Estimate {
            rows,
            setup,
            whole: 0,
            row: 1,
        }
    }

    pub(super) fn block(&mut self, index: &Composite, block: u16, budget: &Budget) -> Step<Truth> {
        let of_block = |rows: &RowSet| rows.block(block).cloned().unwrap_or_default();
        let yes = of_block(self.gather(index, budget)?);
        let mut unknown = match self.has_unknown {
            true => of_block(&index.content.nulls),
            false => BlockSet::new(),
        };
        // The block is answered; a spent budget stops the next call.
        budget.spend(BLOCK_OPERATION);
        // A row that got or lost its NULL while the set was gathered stands on one side only.
        unknown.subtract(&yes);
        Ok(Truth { yes, unknown })
    }

    /// Collects all rows that match the predicate into one set, in steps.
    pub(super) fn gather<'a>(
        &'a mut self,
        index: &'a Composite,
        budget: &Budget,
    ) -> Step<&'a RowSet> {
        let gathered = &mut self.gathered;
        let Predicate::InRanges(ranges) = &self.predicate else {
            return Ok(&index.content.nulls);
        };
        let values = &index.content.values;
        match ranges {
            Ranges::Beginnings(list) => gathered.add_listed(values, list, budget)?,
            Ranges::One(..) if gathered.ranges > 0 => {}
            Ranges::One(low, high) => {
                gathered.add(values, ((low, 0), (high, 0)), |_| true, budget)?;
            }
        }
        Ok(gathered.finish())
    }

    /// Evaluates the predicate for the index entry of a row. `None` means unknown.
    pub(super) fn matches(&self, entry: &[u8]) -> Option<bool> {
        let is_null = begins_with_null(entry);
        match &self.predicate {
            Predicate::IsNull => Some(is_null),
            Predicate::InRanges(_) if is_null && self.has_unknown => None,
            Predicate::InRanges(ranges) => Some(ranges.holds(entry)),
        }
    }

    pub(super) fn walk_from(&self, direction: Direction) -> Option<OrderPosition> {
        let Predicate::InRanges(ranges) = &self.predicate else {
            return None;
        };
        // A walk goes on behind the place that it is given.
        match direction {
            Direction::Ascending => ranges.low().map(|low| (low.into(), 0)),
            Direction::Descending => Some((ranges.high()?, u32::MAX)),
        }
    }

    pub(super) fn is_over(&self, entry: &[u8], direction: Direction) -> bool {
        let Predicate::InRanges(ranges) = &self.predicate else {
            return false;
        };
        match direction {
            Direction::Ascending => ranges.high().is_none_or(|high| *entry >= *high),
            Direction::Descending => ranges.low().is_none_or(|low| *entry < *low),
        }
    }
}
