//! What a node stores beside a row that it shares with peers. With the row's values it gives a [`Row`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cell, Counter, Plain, Row, Stamp, Tally, Vector, Writer, sum_max, tallies};
use crate::{Error, Op};

/// The position of a column, which stays when the column is renamed.
type Field = usize;

/// What a write adds to a counter, in the counter's smallest unit.
#[derive(Clone, Copy, Debug)]
pub struct Addition {
    pub field: Field,
    pub amount: i128,
    /// The largest value of the counter's column.
    pub value_max: i128,
    /// The [`Counter::since`] of a counter that has no stamps yet.
    pub since: u64,
    /// The present commit timestamp, which replaces `since` if the counter has a default that was filled in.
    pub now: u64,
    /// How many of the node's runs keep their own sums.
    pub runs_kept: usize,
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
    #[serde(rename = "t")]
    time_us: u64,
    /// Whether the row was inserted or pulled while the table was shared. A column without a write then has its default.
    #[serde(rename = "i", default, skip_serializing_if = "std::ops::Not::not")]
    is_inserted: bool,
    #[serde(rename = "d", default, skip_serializing_if = "Vector::is_empty")]
    deleted: Vector,
    /// See [`Row::inserts`].
    #[serde(rename = "b", default, skip_serializing_if = "Vector::is_empty")]
    inserts: Vector,
    /// The last write of each column, with the writes that it has replaced. No column is in two of them.
    #[serde(rename = "w", default, skip_serializing_if = "Vec::is_empty")]
    writes: Vec<(Stamp, Vector, Vec<Field>)>,
    /// For each counter its [`Counter::since`] and its sums. They stay while the column is no counter.
    #[serde(rename = "s", default, skip_serializing_if = "BTreeMap::is_empty")]
    tallies: BTreeMap<Field, (u64, BTreeMap<Writer, Tally>)>,
    /// For each counter its [`Counter::written_us`], unless that is 0.
    #[serde(rename = "a", default, skip_serializing_if = "BTreeMap::is_empty")]
    bases: BTreeMap<Field, u64>,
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
            time_us: self.time_us,
            deleted: self.deleted.clone(),
            inserts: Vector::default(),
            cells: Vec::new(),
        }
    }

    /// Returns the state of a row that has these values. `since` is when the table began to be shared. The columns `filled`
    /// have the default with which they were added.
    pub fn present(
        &self,
        key: Vec<String>,
        values: Vec<(Field, Plain)>,
        since: u64,
        filled: &[Field],
    ) -> Row {
        let cell = |(field, value): (Field, Plain)| match value {
            Plain::Text(text) => {
                let is_filled = self.is_filled(field, filled);
                let unwritten = if is_filled {
                    Stamp::FILLED
                } else {
                    Stamp::ORIGINAL
                };
                let (stamp, replaced) = self
                    .write_of(field)
                    .unwrap_or((unwritten, Vector::default()));
                Cell::Value(stamp, text, replaced)
            }
            Plain::Count(value) => {
                let written_us = value.map_or(0, |_| self.written_us(field));
                let tallies = self.tallies.get(&field).filter(|_| value.is_some());
                let (since, tallies) = match tallies {
                    Some((since, tallies)) => (Some(*since), tallies.clone()),
                    None => (
                        value
                            .filter(|own| {
                                written_us > 0 || *own != 0 && !self.is_filled(field, filled)
                            })
                            .map(|_| since),
                        BTreeMap::new(),
                    ),
                };
                let sums = tallies.values().map(|tally| tally.1);
                let base = value.map(|value| sums.fold(value, i128::saturating_sub));
                Cell::Counter(Counter {
                    base,
                    written_us,
                    since,
                    tallies,
                })
            }
        };
        Row {
            key,
            life: self.life | 1,
            time_us: self.time_us,
            deleted: self.deleted.clone(),
            inserts: self.inserts.clone(),
            cells: values.into_iter().map(cell).collect(),
        }
    }

    /// Stores the result of a merge. `fields` has the column of each cell. Other columns keep their stamps, unless the row
    /// has begun another life (`is_new`).
    pub fn store(&mut self, row: &Row, fields: &[Field], is_new: bool) {
        if is_new {
            self.begin_life(row.life);
        }
        self.life = row.life;
        self.time_us = row.time_us;
        self.deleted.clone_from(&row.deleted);
        self.inserts.clone_from(&row.inserts);
        if !row.exists() {
            self.key.clone_from(&row.key);
        }
        self.forget_writes(fields);
        for (field, cell) in fields.iter().zip(&row.cells) {
            match cell {
                Cell::Value(stamp, _, replaced) => self.add_write(*field, *stamp, replaced),
                Cell::Counter(counter) => {
                    let stored = |since| (*field, (since, counter.tallies.clone()));
                    self.tallies.extend(counter.since.map(stored));
                    self.note_base(*field, counter.written_us);
                }
            }
        }
    }

    fn write_of(&self, field: Field) -> Option<(Stamp, Vector)> {
        let write = self.writes.iter().find(|(.., all)| all.contains(&field));
        write.map(|(stamp, replaced, _)| (*stamp, replaced.clone()))
    }

    /// The time of the last write of a column that was no addition, or 0.
    fn written_us(&self, field: Field) -> u64 {
        let written_us = self.write_of(field).map_or(0, |(stamp, _)| stamp.0);
        written_us.max(self.bases.get(&field).copied().unwrap_or(0))
    }

    fn note_base(&mut self, field: Field, written_us: u64) {
        self.bases
            .extend((written_us > 0).then_some((field, written_us)));
    }

    /// Whether a column has a default that nobody has written. `filled` is as in [`Stamps::present`].
    fn is_filled(&self, field: Field, filled: &[Field]) -> bool {
        match self.write_of(field) {
            Some((stamp, _)) => stamp == Stamp::FILLED,
            None => self.is_inserted || filled.contains(&field),
        }
    }

    fn add_write(&mut self, field: Field, stamp: Stamp, replaced: &Vector) {
        match (self.writes.iter_mut()).find(|own| (own.0, &own.1) == (stamp, replaced)) {
            Some((.., all)) => all.push(field),
            None => self.writes.push((stamp, replaced.clone(), vec![field])),
        }
    }

    fn begin_life(&mut self, life: u64) {
        *self = Stamps {
            life,
            is_inserted: life % 2 == 1,
            time_us: self.time_us,
            deleted: std::mem::take(&mut self.deleted),
            ..Stamps::default()
        };
    }

    /// Notes that a deletion has seen all writes of the present life.
    fn note_deleted(&mut self) {
        self.deleted.extend(self.inserts.stamps());
        for (stamp, replaced, _) in &self.writes {
            self.deleted.extend(replaced.stamps().chain([*stamp]));
        }
        let tallies = self.tallies.values().flat_map(|(_, all)| all);
        (self.deleted).extend(tallies.map(|(writer, tally)| Stamp(tally.0, *writer)));
    }

    fn forget_writes(&mut self, fields: &[Field]) {
        self.writes.retain_mut(|(.., own)| {
            own.retain(|field| !fields.contains(field));
            !own.is_empty()
        });
    }

    /// Records a local write. Its time is later than that of every write of the row that this node has seen, whatever
    /// the clock says.
    ///
    /// Fails with 54000 if a counter has too many writers, and with 22003 if the writer's sum in one is too large. The
    /// stamps must then be discarded.
    pub fn write(&mut self, write: &Write, now_us: u64) -> Result<(), Error> {
        let time_us = now_us.max(self.time_us + 1);
        self.time_us = time_us;
        match write.op {
            Op::Insert => {
                self.begin_life(self.life.next_multiple_of(2) + 1);
                self.inserts.extend([Stamp(time_us, write.writer)]);
            }
            Op::Update => self.life |= 1,
            Op::Delete => {
                self.note_deleted();
                // A deletion without any stamp would remove the inserts that it has not seen.
                self.deleted.extend([Stamp(time_us, write.writer)]);
                self.begin_life((self.life | 1) + 1);
                self.key.clone_from(&write.key);
            }
        }
        let replaced = Vec::from_iter(write.fields.iter().map(|field| {
            let ((old, earlier), mut all) =
                (self.write_of(*field).unwrap_or_default(), Vector::default());
            all.extend((earlier.stamps().chain([old])).filter(|own| own.1 != write.writer));
            all
        }));
        self.forget_writes(&write.fields);
        for (field, replaced) in write.fields.iter().zip(&replaced) {
            self.add_write(*field, Stamp(time_us, write.writer), replaced);
        }
        for addition in &write.additions {
            let is_filled = self.is_filled(addition.field, &[]);
            let since = if is_filled {
                addition.now
            } else {
                addition.since
            };
            self.note_base(addition.field, self.written_us(addition.field));
            self.forget_writes(&[addition.field]);
            let first = || (since, BTreeMap::new());
            let (_, sums) = self.tallies.entry(addition.field).or_insert_with(first);
            let (added, max) = (Tally(time_us, addition.amount), sum_max(addition.value_max));
            tallies::add(sums, write.writer, added, max, addition.runs_kept)?;
        }
        Ok(())
    }
}
