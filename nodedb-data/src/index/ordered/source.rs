//! Predicates of the ordered index.
//!
//! A few values are read in place. A range or a long list is first collected into one set, in
//! steps. If the list is longer than the index, the index's values are looked up in the list.

use std::ops::Bound;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::Op;
use nodedb_bridge::plan::SortedKeys;
use nodedb_types::{Failure, Result, Value, key, threshold};

use super::gather::{Gathered, LOOKUP};
use super::node::{BEHIND, FIRST, Key, LAST};
use super::postings::Postings;
use super::{Order, Ordered};
use crate::index::step::Step;
use crate::index::{Estimate, Truth};
use crate::pace::{BLOCK_OPERATION, Budget, INDEX_STEP};
use crate::row_set::{BlockSet, RowSet};

/// Up to this many values are looked up anew in each block.
const LOOKUPS_MAX: usize = 16;
/// The number of entries that are sampled for an estimate.
pub(super) const SAMPLE: usize = 32;

type Bytes = Box<[u8]>;

/// The state for evaluating one predicate, such as `x < 5`, with a single-column `btree` index.
pub struct OrderedSource {
    predicate: Predicate,
    /// Rows for which it is true, as of when the estimate was made.
    rows: u64,
    /// Values that are looked up to gather them all.
    lookups: u64,
    /// The values are few, and none of their leaves has caused a page miss.
    is_direct: bool,
    gathered: Gathered,
}

enum Predicate {
    In(SortedKeys),
    /// Not empty: the lower bound lies below the upper one.
    Range(Bound<Bytes>, Bound<Bytes>),
    IsNull,
}

fn bytes(value: &Value) -> Result<Bytes> {
    Ok(key::of(value)?.into_boxed_slice())
}

fn bound(value: &Bound<Value>) -> Result<Bound<Bytes>> {
    Ok(match value {
        Bound::Included(value) => Bound::Included(bytes(value)?),
        Bound::Excluded(value) => Bound::Excluded(bytes(value)?),
        Bound::Unbounded => Bound::Unbounded,
    })
}

fn is_empty(low: &Bound<Bytes>, high: &Bound<Bytes>) -> bool {
    match (low, high) {
        (Bound::Included(low), Bound::Included(high)) => low > high,
        (
            Bound::Included(low) | Bound::Excluded(low),
            Bound::Included(high) | Bound::Excluded(high),
        ) => low >= high,
        _ => false,
    }
}

impl Predicate {
    fn new(op: &Op) -> Result<Predicate> {
        Ok(match op {
            Op::In(values) => {
                let values = values.iter().filter(|value| !value.is_null());
                Predicate::In(SortedKeys::of_bytes(
                    values.map(bytes).collect::<Result<_>>()?,
                ))
            }
            Op::Listed(list) => Predicate::In(list.bytes().clone()),
            Op::Range { low, high } => match (bound(low)?, bound(high)?) {
                (low, high) if is_empty(&low, &high) => Predicate::In(SortedKeys::default()),
                (low, high) => Predicate::Range(low, high),
            },
            Op::IsNull => Predicate::IsNull,
            Op::Leading(_) => {
                return Err(Failure::internal(
                    "an index of one column was asked about several",
                ));
            }
        })
    }
}

impl OrderedSource {
    pub(super) fn new(index: &Ordered, op: &IndexOp) -> Result<OrderedSource> {
        let IndexOp::Ordered(op) = op else {
            return Err(Failure::internal(
                "an ordered index was asked for another op",
            ));
        };
        let predicate = Predicate::new(op)?;
        let rows = match &predicate {
            Predicate::In(list) => {
                let sample = list.iter().take(SAMPLE);
                let found: u64 = sample
                    .map(|value| index.content.values.estimate((&value, 0), (&value, BEHIND)))
                    .sum();
                found * list.len().max(1) as u64 / list.len().clamp(1, SAMPLE) as u64
            }
            Predicate::Range(low, high) => {
                let (low, high) = keys(low, high);
                index.content.values.estimate(low, high)
            }
            Predicate::IsNull => index.content.nulls.len(),
        };
        let lookups = match &predicate {
            Predicate::In(list) => (list.len() as u64).min(index.content.values.rows()),
            Predicate::Range(..) | Predicate::IsNull => 0,
        };
        Ok(OrderedSource {
            is_direct: matches!(&predicate, Predicate::In(list) if list.len() <= threshold(LOOKUPS_MAX, 1)),
            predicate,
            rows,
            lookups,
            gathered: Gathered::default(),
        })
    }

    /// Counts the index's rows that match the predicate. Returns `None` if counting would be expensive: the predicate lists
    /// many values, or it lists more than one and a leaf page would have to be read from disk.
    pub(super) fn count(&self, index: &Ordered) -> Step<Option<u64>> {
        let values = &index.content.values;
        let of_value = |value: &[u8]| values.count((value, 0), (value, BEHIND));
        Ok(match &self.predicate {
            Predicate::In(list) if list.len() > threshold(LOOKUPS_MAX, 1) => None,
            Predicate::In(list) if list.len() == 1 => list.first().map(of_value).transpose()?,
            Predicate::In(list) => list.iter().map(|value| of_value(&value).ok()).sum(),
            Predicate::Range(low, high) => {
                let (low, high) = keys(low, high);
                Some(values.count(low, high)?)
            }
            Predicate::IsNull => Some(index.content.nulls.len()),
        })
    }

    pub(super) fn estimate(&self) -> Estimate {
        let is_null = matches!(self.predicate, Predicate::IsNull);
        let left = self.rows.saturating_sub(self.gathered.met).max(1);
        Estimate {
            rows: self.rows,
            setup: match self.is_direct || is_null || self.gathered.is_done() {
                true => 0,
                false => left * u64::from(INDEX_STEP) + self.lookups * u64::from(LOOKUP),
            },
            whole: 0,
            row: 1,
        }
    }

    /// Shows the first entry of each of a few values within some blocks. False when the rows must be gathered.
    fn look_up(
        &mut self,
        index: &Ordered,
        (from, to): (u32, u32),
        mut see: impl FnMut(u16, &Postings),
    ) -> bool {
        if let Predicate::In(list) = &self.predicate
            && self.is_direct
        {
            let mut first = |(_, block): Key<'_>, rows: &Postings| {
                see(block as u16, rows);
                Ok(false)
            };
            let values = &index.content.values;
            self.is_direct = list.iter().all(|value| {
                values
                    .scan((&value, from), (&value, to), &mut first)
                    .is_ok()
            });
        }
        self.is_direct
    }

    pub(super) fn next_block(
        &mut self,
        index: &Ordered,
        from: u16,
        budget: &Budget,
    ) -> Step<Option<u16>> {
        let mut next: Option<u16> = None;
        let least = |block, _: &Postings| next = Some(next.unwrap_or(block).min(block));
        match self.look_up(index, (u32::from(from), BEHIND), least) {
            true => Ok(next),
            false => Ok(self.gather(index, budget)?.next_block(from)),
        }
    }

    pub(super) fn block(&mut self, index: &Ordered, block: u16, budget: &Budget) -> Step<Truth> {
        let of_block = |rows: &RowSet| rows.block(block).cloned().unwrap_or_default();
        let mut yes = BlockSet::new();
        let blocks = (u32::from(block), u32::from(block) + 1);
        let add = |_, rows: &Postings| {
            budget.examine(1);
            rows.add_to(&mut yes);
        };
        if !self.look_up(index, blocks, add) {
            yes = of_block(self.gather(index, budget)?);
        }
        // The block is answered; a spent budget stops the next call.
        budget.spend(BLOCK_OPERATION);
        // A row that got or lost its NULL while the set was gathered stands on one side only.
        let mut unknown = of_block(&index.content.nulls);
        unknown.subtract(&yes);
        Ok(Truth { yes, unknown })
    }

    /// All rows for which it is true.
    fn gather<'a>(&'a mut self, index: &'a Ordered, budget: &Budget) -> Step<&'a RowSet> {
        let (gathered, values) = (&mut self.gathered, &index.content.values);
        match &self.predicate {
            Predicate::IsNull => return Ok(&index.content.nulls),
            Predicate::In(list) if list.len() as u64 == self.lookups => {
                gathered.add_listed(values, list, budget)?;
            }
            _ if gathered.ranges > 0 => {}
            Predicate::In(list) => {
                gathered.add(values, (FIRST, LAST), |value| list.begins(value), budget)?;
            }
            Predicate::Range(low, high) => {
                gathered.add(values, keys(low, high), |_| true, budget)?
            }
        }
        Ok(gathered.finish())
    }

    /// Evaluates the predicate for the sort key of a row. `None` means unknown.
    pub(super) fn matches(&self, order: &Order) -> Option<bool> {
        match (&self.predicate, order) {
            (Predicate::IsNull, order) => Some(matches!(order, Order::Null)),
            (_, Order::Null) => None,
            (Predicate::In(list), Order::Value(bytes)) => Some(list.begins(bytes)),
            (Predicate::Range(low, high), Order::Value(bytes)) => {
                let above = match low {
                    Bound::Included(low) => **bytes >= **low,
                    Bound::Excluded(low) => **bytes > **low,
                    Bound::Unbounded => true,
                };
                let below = match high {
                    Bound::Included(high) => **bytes <= **high,
                    Bound::Excluded(high) => **bytes < **high,
                    Bound::Unbounded => true,
                };
                Some(above && below)
            }
        }
    }
}

/// The first key of a range, and the first behind it.
fn keys<'a>(low: &'a Bound<Bytes>, high: &'a Bound<Bytes>) -> (Key<'a>, Key<'a>) {
    let key = |bound: &'a Bound<Bytes>, included, excluded| match bound {
        Bound::Included(value) => Some((&**value, included)),
        Bound::Excluded(value) => Some((&**value, excluded)),
        Bound::Unbounded => None,
    };
    (
        key(low, 0, BEHIND).unwrap_or(FIRST),
        key(high, BEHIND, 0).unwrap_or(LAST),
    )
}
