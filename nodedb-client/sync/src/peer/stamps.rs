//! What a node stores beside a row that it shares with peers. With the row's values it gives a [`Row`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::row::too_many_writers;
use super::{Cell, Counter, Plain, Row, Stamp, Tally, WRITERS_MAX, Writer, sum_max};
use crate::merge::Field;
use crate::{Error, Op};

/// What a write adds to a counter, in the counter's smallest unit.
#[derive(Clone, Copy, Debug)]
pub struct Addition {
    pub field: Field,
    pub amount: i128,
    /// The largest value of the counter's column.
    pub value_max: i128,
}

/// A local write of one row.
#[derive(Clone, Debug)]
pub struct Write {
    pub op: Op,
    pub writer: Writer,
    /// The columns that get a new value, without the counters.
    pub fields: Vec<Field>,
    pub additions: Vec<Addition>,
    /// For a deletion: the primary key in the text format.
    pub key: Vec<String>,
}

/// The stamps of one row. The default describes a row from before sync, or a key that was never used.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Stamps {
    #[serde(rename = "n")]
    life: u64,
    #[serde(rename = "s")]
    seen: BTreeMap<Writer, u64>,
    /// The last write of each column. No column is in two of them.
    #[serde(rename = "w", default, skip_serializing_if = "Vec::is_empty")]
    writes: Vec<(Stamp, Vec<Field>)>,
    #[serde(rename = "t", default, skip_serializing_if = "BTreeMap::is_empty")]
    tallies: BTreeMap<Field, BTreeMap<Writer, Tally>>,
    /// The key of a tombstone, which has no row to take it from.
    #[serde(rename = "k", default, skip_serializing_if = "Vec::is_empty")]
    key: Vec<String>,
}

impl Stamps {
    pub fn is_empty(&self) -> bool {
        self.life == 0
    }

    /// Returns the tombstone, if the row is deleted.
    pub fn tombstone(&self) -> Option<Row> {
        (!self.key.is_empty()).then(|| self.absent(self.key.clone()))
    }

    /// Returns the state of a key that has no row.
    pub fn absent(&self, key: Vec<String>) -> Row {
        Row {
            key,
            life: self.life.next_multiple_of(2),
            seen: self.seen.clone(),
            cells: Vec::new(),
        }
    }

    /// Returns the state of a row that has these values.
    pub fn present(&self, key: Vec<String>, values: Vec<(Field, Plain)>) -> Row {
        let cell = |(field, value): (Field, Plain)| match value {
            Plain::Text(text) => {
                let write = self.writes.iter().find(|(_, all)| all.contains(&field));
                Cell::Value(write.map(|(stamp, _)| *stamp).unwrap_or_default(), text)
            }
            Plain::Count(value) => {
                let tallies = self.tallies.get(&field).filter(|_| value.is_some());
                let tallies = tallies.cloned().unwrap_or_default();
                let sums = tallies.values().map(|tally| tally.1);
                let base = value.map(|value| sums.fold(value, i128::saturating_sub));
                Cell::Counter(Counter { base, tallies })
            }
        };
        Row {
            key,
            life: self.life | 1,
            seen: self.seen.clone(),
            cells: values.into_iter().map(cell).collect(),
        }
    }

    /// Stores the result of a merge. `fields` has the column of each cell. Other columns keep their stamps, unless the row
    /// has begun another life.
    pub fn store(&mut self, row: &Row, fields: &[Field]) {
        if row.life != self.life {
            self.begin_life(row.life);
        }
        self.seen.clone_from(&row.seen);
        if !row.exists() {
            self.key.clone_from(&row.key);
        }
        self.forget(fields);
        for (field, cell) in fields.iter().zip(&row.cells) {
            match cell {
                Cell::Value(Stamp(0, _), _) => {}
                Cell::Value(stamp, _) => {
                    match self.writes.iter_mut().find(|(own, _)| own == stamp) {
                        Some((_, all)) => all.push(*field),
                        None => self.writes.push((*stamp, vec![*field])),
                    }
                }
                Cell::Counter(counter) if counter.tallies.is_empty() => {}
                Cell::Counter(counter) => {
                    self.tallies.insert(*field, counter.tallies.clone());
                }
            }
        }
    }

    fn begin_life(&mut self, life: u64) {
        *self = Stamps {
            life,
            seen: std::mem::take(&mut self.seen),
            ..Stamps::default()
        };
    }

    fn forget(&mut self, fields: &[Field]) {
        self.tallies.retain(|field, _| !fields.contains(field));
        self.forget_writes(fields);
    }

    fn forget_writes(&mut self, fields: &[Field]) {
        self.writes.retain_mut(|(_, own)| {
            own.retain(|field| !fields.contains(field));
            !own.is_empty()
        });
    }

    /// Records a local write. Its time is later than that of every write of the row that this node has seen, whatever
    /// the clock says.
    ///
    /// Fails with 54000 if the row has too many writers, and with 22003 if the writer's sum in a counter is too large. The
    /// stamps must then be discarded.
    pub fn write(&mut self, write: &Write, now_us: u64) -> Result<(), Error> {
        let latest_us = self.seen.values().copied().max().unwrap_or(0);
        let time_us = now_us.max(latest_us + 1);
        self.seen.insert(write.writer, time_us);
        if self.seen.len() > WRITERS_MAX {
            return Err(too_many_writers());
        }
        match write.op {
            Op::Insert => self.begin_life(self.life.next_multiple_of(2) + 1),
            Op::Update => self.life |= 1,
            Op::Delete => {
                self.begin_life((self.life | 1) + 1);
                self.key.clone_from(&write.key);
            }
        }
        if !write.fields.is_empty() {
            self.forget(&write.fields);
            let stamp = Stamp(time_us, write.writer);
            self.writes.push((stamp, write.fields.clone()));
        }
        for addition in &write.additions {
            self.forget_writes(&[addition.field]);
            let tallies = self.tallies.entry(addition.field).or_default();
            let own = tallies.entry(write.writer).or_default();
            *own = Tally(time_us, own.1.saturating_add(addition.amount));
            let max = sum_max(addition.value_max);
            if !(-max..=max).contains(&own.1) {
                let message = "the additions of this node to a counter are out of range";
                return Err(Error::new("22003", message));
            }
        }
        Ok(())
    }
}
