//! Index-only reads: decodes the entries of a list of keys into columns.

use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::datatype::Physical;
use nodedb_types::{DataType, Failure, Result, SqlState, key};

use super::{Composite, VALUE};
use crate::index::EntrySink;
use crate::index::ordered::values::{ListWalk, Visit};
use crate::index::step::Step;
use crate::pace::{Budget, INDEX_STEP};

/// Bytes of an entry that are decoded for a unit.
const BYTES_PER_UNIT: usize = 128;

/// A column of the entries, and its position in the batch if it is wanted.
struct Field {
    data_type: DataType,
    physical: Physical,
    place: Option<usize>,
}

impl Field {
    /// Appends the value at the start of `bytes` to the batch, and returns the bytes behind it.
    #[inline(always)]
    fn read<'a>(&self, bytes: &'a [u8], batch: &mut BatchBuilder) -> Result<&'a [u8]> {
        let mut push = |stored: Option<&[u8]>| match self.place {
            Some(place) => batch.push_stored(place, stored, &self.data_type),
            None => Ok(()),
        };
        let value = match bytes {
            [VALUE, value @ ..] => value,
            [_, rest @ ..] => return push(None).map(|()| rest),
            [] => return Err(Failure::new(SqlState::DataCorrupted, "short index entry")),
        };
        // The common types need no value in between.
        match self.physical {
            Physical::Int4 | Physical::Date
                if let Some((digits, rest)) = value.split_first_chunk() =>
            {
                let number = i32::from_be_bytes(*digits) ^ i32::MIN;
                return push(Some(&number.to_le_bytes())).map(|()| rest);
            }
            Physical::Int8 | Physical::Timestamp | Physical::TimestampTz
                if let Some((digits, rest)) = value.split_first_chunk() =>
            {
                let number = i64::from_be_bytes(*digits) ^ i64::MIN;
                return push(Some(&number.to_le_bytes())).map(|()| rest);
            }
            Physical::Text => {
                let end = value.iter().position(|byte| *byte == 0);
                if let Some((text, [0, 1, rest @ ..])) = end.map(|end| value.split_at(end)) {
                    return push(Some(text)).map(|()| rest);
                }
            }
            _ => {}
        }
        let (value, used) = key::decode(bytes, &self.data_type)?;
        if let Some(place) = self.place {
            batch.push_value(place, &value)?;
        }
        Ok(&bytes[used..])
    }
}

impl Composite {
    /// Whether the exact values of all these table columns can be read from the index entries.
    pub(super) fn has_values_of(&self, columns: &[usize]) -> bool {
        let readable = &self.columns[..self.readable];
        let has = |wanted: &usize| readable.iter().any(|column| column.position == *wanted);
        columns.iter().all(has)
    }

    /// Decodes into `sink` the index entries that match the keys listed in `walk`. Returns true when all keys are done, and
    /// false when the sink is full or the budget is spent.
    pub(super) fn decode_entries(
        &self,
        walk: &mut ListWalk,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        let mut fields: Vec<Field> = Vec::with_capacity(self.readable);
        for (at, column) in self.columns[..self.readable].iter().enumerate() {
            let is_repeated = self.columns[..at]
                .iter()
                .any(|earlier| earlier.position == column.position);
            let place = sink.columns.iter().position(|c| *c == column.position);
            fields.push(Field {
                data_type: column.data_type,
                physical: column.data_type.physical(),
                place: place.filter(|_| !is_repeated),
            });
        }
        while fields.pop_if(|field| field.place.is_none()).is_some() {}
        let values = &self.content.values;
        values.scan_listed(walk, budget, |(entry, block), rows, from| {
            let mut next = rows.next(from);
            while let Some(low) = next {
                let row = block << 16 | u32::from(low);
                if !sink.skipped.contains(row) {
                    let mut rest = entry;
                    for field in &fields {
                        rest = field.read(rest, &mut sink.batch)?;
                    }
                    sink.batch.end_row();
                    sink.taken.insert(row);
                }
                budget.examine(1);
                let units = INDEX_STEP + (entry.len() / BYTES_PER_UNIT) as u32;
                if !budget.spend(units) || sink.is_full() {
                    return Ok(Visit::StopAt(u32::from(low) + 1));
                }
                next = low.checked_add(1).and_then(|low| rows.next(low));
            }
            Ok(Visit::Next)
        })
    }
}
