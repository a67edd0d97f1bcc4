//! System-versioned tables (SQL:2011): the layout of their history.
//!
//! The history is a hidden collection with every version of every row, the current ones included (decision 0047). Its
//! definition is derived from the table's and is not stored. Both have the same column positions: the table reserves
//! those of [`COLUMNS`] as dropped columns.
//!
//! The key of a version is the key of its row, followed by [`VERSION`]. That is 0 for the current version, and its
//! `row_start_commit` for an ended one. A version is on the shard of its row, so both commit together.
//!
//! A transaction does not know its commit timestamp while it writes. It writes [`PENDING_US`] and [`PENDING_COMMIT`],
//! and the core replaces them when it applies the row ([`stamped`]). The WAL has the placeholders.

use crate::failure::Result;
use crate::id::{CollectionId, CommitTs};
use crate::limits::VERSION_END_BYTES;
use crate::properties::TableProperties;
use crate::row::RowView;
use crate::schema::{Collection, Column, Index};
use crate::value::DataType;
use crate::wall_time::{Downtime, WallTimes};

/// The names and types of the columns that `WITH SYSTEM VERSIONING` adds to a table. The last column tells the
/// versions of one row apart in the history's key. Its name is empty, so users cannot refer to it.
pub const COLUMNS: [(&str, DataType); 7] = [
    ("row_start", DataType::TimestampTz),
    ("row_end", DataType::TimestampTz),
    ("row_start_commit", DataType::Int8),
    ("row_end_commit", DataType::Int8),
    ("row_start_role", DataType::Text(None)),
    ("row_end_role", DataType::Text(None)),
    ("", DataType::Int8),
];

/// The position of `row_start` among the columns that system versioning adds to a table ([`COLUMNS`]). In that list,
/// each start column is directly followed by its end column.
pub const START: usize = 0;
pub const END: usize = 1;
pub const START_COMMIT: usize = 2;
pub const END_COMMIT: usize = 3;
pub const START_ROLE: usize = 4;
pub const VERSION: usize = 6;

/// The end value of a row version that is still current in a system-versioned table. It is stored in `row_end`,
/// where it reads as `infinity`, and in `row_end_commit`.
pub const OPEN: i64 = i64::MAX;
/// The placeholder that a transaction writes to `row_start` or `row_end` of a system-versioned table, because its
/// commit time is not yet known. It is 9999-12-31 23:59:59.999999 UTC, in microseconds since 1970.
pub const PENDING_US: i64 = 253_402_300_799_999_999;
pub const PENDING_COMMIT: i64 = i64::MAX - 1;

/// The number of bytes that the [`VERSION`] column takes in an encoded key.
pub(crate) const VERSION_KEY_BYTES: usize = 9;

/// The part of a table's definition that `WITH SYSTEM VERSIONING` adds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versioning {
    pub history: CollectionId,
    /// The position of the `row_start` column in the table. The other columns that system versioning adds ([`COLUMNS`])
    /// follow it.
    pub first: usize,
    /// The time from which the history is complete, in microseconds since 1970. `i64::MIN` if it has always been complete.
    pub since_us: i64,
    /// The option `history_retention`, as the text that the user wrote and as a duration in microseconds.
    pub retention: Option<(String, i64)>,
}

impl Versioning {
    /// Returns the time of the commit clock from which a system-versioned table's history is complete, in microseconds
    /// since 1970. This is `since_us`, or the end of what retention may have erased until the wall time `now_us`.
    pub fn horizon_us(&self, times: &WallTimes, now_us: i64) -> i64 {
        let kept = self.retention.as_ref();
        // The result is stored, so a jump of the clock that may still be corrected must not count.
        let aged = kept.map(|(_, span)| times.aged(*span, now_us, Downtime::ConfirmedSoFar));
        self.since_us.max(aged.map_or(i64::MIN, CommitTs::unix_us))
    }
}

/// Returns the time of the commit clock before which a retention of `span_us` may have erased versions until the wall time
/// `now_us`. That includes what it has erased while the wall clock was ahead.
pub fn kept_since_us(times: &WallTimes, span_us: i64, now_us: i64) -> i64 {
    let aged = times.aged(span_us, now_us, Downtime::EverConfirmed);
    aged.unix_us()
}

/// Looks up a column that system versioning adds, such as `row_start`, and returns its position in [`COLUMNS`].
/// `None` for any other name, including the empty one.
pub fn column_named(name: &str) -> Option<usize> {
    COLUMNS[..VERSION].iter().position(|(own, _)| *own == name)
}

impl Collection {
    /// Derives the definition of the hidden collection that stores all row versions of this system-versioned table. It
    /// has the table's name, privileges and policies, but no constraints. `None` if the table is not system-versioned.
    pub fn history(&self) -> Option<Collection> {
        let versioning = self.properties.versioning.as_ref()?;
        let mut history = Collection {
            id: versioning.history,
            checks: Vec::new(),
            references: Vec::new(),
            triggers: Vec::new(),
            properties: TableProperties {
                first_id: Some(self.first_id()),
                history_of: Some(self.id),
                ..self.placement()
            },
            ..self.clone()
        };
        for (at, column) in history.columns.iter_mut().enumerate() {
            // A version may be older than the constraint.
            column.not_null = self.is_key(at);
        }
        for (column, (name, data_type)) in
            history.columns[versioning.first..].iter_mut().zip(COLUMNS)
        {
            *column = Column {
                is_hidden: true,
                ..Column::new(name, data_type)
            };
        }
        history.key.push(versioning.first + VERSION);
        Some(history)
    }

    /// If this collection stores the history of a system-versioned table, returns the position of `row_start`, the first
    /// of the versioning columns ([`COLUMNS`]). `None` for any other collection. It also works on the reduced definition
    /// that cores receive.
    #[inline]
    pub fn history_columns(&self) -> Option<usize> {
        let last = *self.key.last()?;
        let column = &self.columns[last];
        (column.name.is_empty() && column.data_type == DataType::Int8).then(|| last - VERSION)
    }

    /// Returns the id to use for locks and catalog lookups. This is normally the collection's own id. If the collection
    /// stores the history of a system-versioned table, it is the id of that table.
    pub fn table_id(&self) -> CollectionId {
        self.properties.history_of.unwrap_or(self.id)
    }
}

impl Index {
    /// For an index of a system-versioned table, returns the definition of its counterpart on `history`, the collection
    /// that stores the table's row versions. The counterpart enforces no unique or exclusion constraint. `None` if the
    /// index has no counterpart.
    pub fn of_history(&self, history: CollectionId) -> Option<Index> {
        let mut index = Index {
            id: self.properties.history?,
            collection: history,
            unique: None,
            ..self.clone()
        };
        index.properties.exclusion = None;
        Some(index)
    }
}

/// Returns how many bytes `row` must stay below the row size limit, so that it can grow later. The result is 0
/// unless `row` is a current version in the history of a system-versioned table. Such a version grows when an
/// update or a delete records its end. Fails with XX001 for a malformed row.
pub fn room_to_end(of: &Collection, row: &[u8]) -> Result<usize> {
    let Some(first) = of.history_columns() else {
        return Ok(0);
    };
    let end = RowView::new(row)?.column_bytes(first + END_COMMIT)?;
    let is_current = end.is_some_and(|bytes| *bytes == OPEN.to_le_bytes());
    Ok(if is_current { VERSION_END_BYTES } else { 0 })
}

/// Fills in the commit time of a row version in the history of a system-versioned table. Returns a copy of `row` in
/// which the placeholders in `row_start`, `row_end` and their commit columns are set from `commit_ts`. `first` is
/// the position of `row_start`.
///
/// Returns `None` if the row has no placeholders. Fails with XX001 for a malformed row.
pub fn stamped(row: &[u8], first: usize, commit_ts: CommitTs) -> Result<Option<Vec<u8>>> {
    let (view, mut stamped) = (RowView::new(row)?, None);
    let (time, commit) = (
        (PENDING_US, commit_ts.unix_us()),
        (PENDING_COMMIT, commit_ts.0 as i64),
    );
    for (column, (pending, value)) in [
        (START, time),
        (END, time),
        (START_COMMIT, commit),
        (END_COMMIT, commit),
    ] {
        if let Some(bytes) = view
            .column_bytes(first + column)?
            .filter(|bytes| **bytes == pending.to_le_bytes())
        {
            let offset = bytes.as_ptr().addr() - row.as_ptr().addr();
            stamped.get_or_insert_with(|| row.to_vec())[offset..][..bytes.len()]
                .copy_from_slice(&value.to_le_bytes());
        }
    }
    Ok(stamped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Value, key, row};

    #[test]
    fn only_placeholders_are_stamped() {
        let types: Vec<_> = [DataType::Int8]
            .into_iter()
            .chain(COLUMNS.map(|(_, of)| of))
            .collect();
        let version = |end_us, end_commit| {
            let times = [
                Value::TimestampTz(5),
                Value::TimestampTz(end_us),
                Value::Int8(6),
                Value::Int8(end_commit),
            ];
            let values = [
                &[Value::Int8(PENDING_COMMIT)][..],
                &times,
                &[Value::Null, Value::Null, Value::Int8(6)],
            ];
            row::encode(&values.concat(), &types).expect("a row")
        };
        let commit_ts = CommitTs::at_unix_us(1_000_123);
        let ended = version(1_000_123, commit_ts.0 as i64);
        assert_eq!(
            stamped(&version(PENDING_US, PENDING_COMMIT), 1, commit_ts),
            Ok(Some(ended.clone()))
        );
        assert_eq!(stamped(&ended, 1, commit_ts), Ok(None));
        assert_eq!(
            key::of_all(&[Value::Int8(6)]).map(|key| key.len()),
            Ok(VERSION_KEY_BYTES)
        );
    }

    #[test]
    fn a_commit_timestamp_keeps_its_microsecond() {
        for us in 1_798_000_000_000_000..1_798_000_000_002_000 {
            assert_eq!(CommitTs::at_unix_us(us).unix_us(), us);
        }
    }
}
