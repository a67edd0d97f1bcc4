//! The receiver of an index-only read: columns of rows, taken from the entries of an index.

use nodedb_bridge::op::key_ranges::VALUE;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::datatype::Physical;
use nodedb_types::{DataType, Failure, Result, SqlState, key};

use crate::row_set::{RowSet, RowSetBuilder};

/// Cells of one batch, bytes.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Bytes of an entry that are decoded for a unit.
const BYTES_PER_UNIT: usize = 128;

pub struct EntrySink {
    /// The table columns that this index-only scan returns, as positions in the table, in output order. No column occurs
    /// twice.
    pub columns: Vec<usize>,
    pub batch: BatchBuilder,
    /// The maximum number of rows in one output batch of this index-only scan.
    pub rows_max: usize,
    /// The rows that this index-only scan must skip, because they changed after the query's snapshot. The query checks
    /// their visible versions afterwards.
    pub skipped: RowSet,
    /// The rows that this index-only scan has returned so far. They are remembered so that a row that changes during the
    /// scan is not returned twice.
    pub taken: RowSetBuilder,
}

impl EntrySink {
    #[inline]
    pub fn is_full(&self) -> bool {
        self.batch.rows() >= self.rows_max || self.batch.bytes() >= BATCH_BYTES_MAX
    }

    /// Prepares the decoding of entries that begin with `columns`, each a position in the table and its type.
    pub fn fields(&self, columns: impl Iterator<Item = (usize, DataType)>) -> Vec<Field> {
        let mut fields: Vec<Field> = Vec::new();
        for (position, data_type) in columns {
            let place = self.columns.iter().position(|own| *own == position);
            let is_repeated = fields.iter().any(|earlier| earlier.place == place);
            fields.push(Field {
                data_type,
                physical: data_type.physical(),
                place: place.filter(|_| !is_repeated),
            });
        }
        while fields.pop_if(|field| field.place.is_none()).is_some() {}
        fields
    }

    /// Adds the values in the entry of a row, unless the row is skipped. Returns the work beyond finding the entry.
    #[inline]
    pub fn push(&mut self, fields: &[Field], entry: &[u8], row: u32) -> Result<u32> {
        if self.skipped.contains(row) {
            return Ok((entry.len() / BYTES_PER_UNIT) as u32);
        }
        self.taken.insert(row);
        self.decode(fields, entry)
    }

    /// Like [`EntrySink::push`], but neither skips nor remembers the row.
    #[inline]
    pub fn decode(&mut self, fields: &[Field], entry: &[u8]) -> Result<u32> {
        let mut rest = entry;
        for field in fields {
            rest = field.read(rest, &mut self.batch)?;
        }
        self.batch.end_row();
        Ok((entry.len() / BYTES_PER_UNIT) as u32)
    }
}

/// A column of the entries, and its position in the batch if it is wanted.
pub struct Field {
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
