//! The rows of `sys.file_sets`, the ledger of every folder that was begun in a tablespace (H6).
//!
//! The rows are in no catalog snapshot, and they outlive their table, tablespace and database. `ddl::lake::ledger` writes
//! them, and `ddl::lake::sweep` deletes them together with their files.

use nodedb_types::{CollectionId, CommitTs, DataType, DatabaseId, Result, Value};
use serde_json::{Value as Json, json};

use super::system::{corrupt, json_of, jsonb, text};

pub(super) const COLUMNS: [(&str, DataType, bool); 2] = [
    ("location", DataType::Text(None), true),
    ("entry", DataType::Jsonb, true),
];

/// The prefix of the rows of `sys.counters` that have the `keep` of an altered tablespace, in seconds. -1 means forever.
pub const KEEP_PREFIX: &str = "keep.";

/// What a folder was written for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// The only copy of a table's rows.
    Cold,
    /// A copy of local rows, for Iceberg.
    Copy,
    /// The manifests and the metadata file of an Iceberg snapshot.
    Metadata,
}

impl Purpose {
    pub const ALL: [Purpose; 3] = [Purpose::Cold, Purpose::Copy, Purpose::Metadata];

    pub fn name(self) -> &'static str {
        match self {
            Purpose::Cold => "cold",
            Purpose::Copy => "copy",
            Purpose::Metadata => "metadata",
        }
    }
}

/// One folder in a tablespace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The URL of the folder.
    pub location: String,
    pub purpose: Purpose,
    /// The id under which it was written. Only a node with this id deletes it.
    pub writer: u64,
    pub database: DatabaseId,
    /// The first id of its table.
    pub table: CollectionId,
    /// The names of the database and of the table when it was written. They are shown once these objects are gone.
    pub names: (String, String),
    pub tablespace: CollectionId,
    /// The tablespace's `keep`, in seconds. `None` means forever.
    pub keep_seconds: Option<u64>,
    pub begun: CommitTs,
    /// Whether the transaction that wrote it has committed.
    pub is_committed: bool,
    /// Its numbers of rows, files and bytes, if it is a complete file set.
    pub size: Option<(u64, u32, u64)>,
    /// When a sweep found that nothing names it. From then on nothing can come to name it.
    pub released: Option<CommitTs>,
    /// Whether its files were deleted. The row of a write that never committed stays for a while, to catch late uploads.
    pub is_emptied: bool,
}

impl Entry {
    pub fn key(&self) -> Value {
        Value::Text(self.location.clone())
    }

    pub fn to_row(&self) -> Result<Vec<Value>> {
        // Timestamps and random ids are texts, because they exceed the integers that all readers of JSON keep exactly.
        let entry = json!({
            "purpose": self.purpose.name(),
            "writer": self.writer.to_string(),
            "ids": [self.database.0, self.table.0, self.tablespace.0],
            "names": self.names,
            "keep": self.keep_seconds,
            "begun": self.begun.0.to_string(),
            "committed": self.is_committed,
            "size": self.size,
            "released": self.released.map(|at| at.0.to_string()),
            "emptied": self.is_emptied,
        });
        Ok(vec![self.key(), jsonb(entry)?])
    }

    pub fn from_row(row: &[Value]) -> Result<Entry> {
        let entry = match row {
            [location, entry] => Entry::from_json(text(location)?, &json_of(entry)?),
            _ => None,
        };
        entry.ok_or_else(|| corrupt("sys.file_sets"))
    }

    fn from_json(location: &str, stored: &Json) -> Option<Entry> {
        let number = |name: &str| stored[name].as_str()?.parse::<u64>().ok();
        let (database, table, tablespace) = serde_json::from_value(stored["ids"].clone()).ok()?;
        Some(Entry {
            location: location.to_owned(),
            purpose: (Purpose::ALL.into_iter()).find(|own| stored["purpose"] == own.name())?,
            writer: number("writer")?,
            database: DatabaseId(database),
            table: CollectionId(table),
            names: serde_json::from_value(stored["names"].clone()).ok()?,
            tablespace: CollectionId(tablespace),
            keep_seconds: serde_json::from_value(stored["keep"].clone()).ok()?,
            begun: CommitTs(number("begun")?),
            is_committed: stored["committed"].as_bool()?,
            size: serde_json::from_value(stored["size"].clone()).ok()?,
            released: number("released").map(CommitTs),
            is_emptied: stored["emptied"].as_bool()?,
        })
    }

    /// The size of its Parquet files. It is 0 if that is unknown.
    pub fn bytes(&self) -> u64 {
        self.size.map_or(0, |(_, _, bytes)| bytes)
    }

    /// Whether a table has ever had its rows only here.
    pub fn has_cold_rows(&self) -> bool {
        self.purpose == Purpose::Cold && self.is_committed
    }

    /// How many microseconds its files must stay after the release. `None` means forever.
    pub fn kept_us(&self) -> Option<i64> {
        if self.has_cold_rows() {
            i64::try_from(self.keep_seconds?.checked_mul(1_000_000)?).ok()
        } else {
            Some(0)
        }
    }
}

/// The name of the row of `sys.counters` that has the `keep` of an altered tablespace.
pub fn keep_name(database: DatabaseId, tablespace: CollectionId) -> String {
    format!("{KEEP_PREFIX}{}.{}", database.0, tablespace.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_committed_cold_rows_are_kept() -> Result<()> {
        let begun = Entry {
            location: "s3://acme/lake/1/2".into(),
            purpose: Purpose::Cold,
            writer: u64::MAX,
            database: DatabaseId(1),
            table: CollectionId(1024),
            names: ("shop".into(), "\"a b\".events".into()),
            tablespace: CollectionId(1025),
            keep_seconds: None,
            begun: CommitTs(u64::MAX - 1),
            is_committed: false,
            size: None,
            released: None,
            is_emptied: false,
        };
        let cold = Entry {
            is_committed: true,
            keep_seconds: Some(60),
            size: Some((5, 1, 900)),
            released: Some(CommitTs(u64::MAX)),
            ..begun.clone()
        };
        let copy = Entry {
            purpose: Purpose::Copy,
            ..cold.clone()
        };
        for (entry, us) in [(begun, 0), (cold, 60_000_000), (copy, 0)] {
            assert_eq!(Entry::from_row(&entry.to_row()?)?, entry);
            assert_eq!(entry.kept_us(), Some(us));
        }
        Ok(())
    }
}
