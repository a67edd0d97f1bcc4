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

/// The prefix of the rows of `sys.counters` that have the `keep` of an altered tablespace, in seconds. -1 means the default.
pub const KEEP_PREFIX: &str = "keep.";
pub use nodedb_types::file_set::KEEP_FOREVER;
/// The member of a stored entry that says that it has the default `keep` if it has none. Without it, none means forever.
const HAS_DEFAULT: &str = "has_default";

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
    /// The tablespace's `keep`, in seconds. `None` means the default.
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
            HAS_DEFAULT: true,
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

    /// Like [`Entry::from_row`], with the `keep` that `altered` returns for the [`keep_name`] of the tablespace, if any.
    pub fn with_keep(
        row: &[Value],
        altered: impl Fn(&str) -> Option<Option<u64>>,
    ) -> Result<Entry> {
        let mut entry = Entry::from_row(row)?;
        if let Some(keep) = altered(&keep_name(entry.database, entry.tablespace)) {
            // The backups of a release without the default are not known, so its files get no date.
            let is_old = json_of(&row[1])?[HAS_DEFAULT] != true;
            let stays = is_old || entry.keep_seconds == Some(KEEP_FOREVER);
            entry.keep_seconds = keep.or(stays.then_some(KEEP_FOREVER));
        }
        Ok(entry)
    }

    fn from_json(location: &str, stored: &Json) -> Option<Entry> {
        let keep: Option<u64> = serde_json::from_value(stored["keep"].clone()).ok()?;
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
            keep_seconds: keep.or((stored[HAS_DEFAULT] != true).then_some(KEEP_FOREVER)),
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
    pub fn kept_us(&self, default_seconds: u64) -> Option<i64> {
        if self.has_cold_rows() {
            let seconds = self.keep_seconds.unwrap_or(default_seconds);
            i64::try_from(seconds.checked_mul(1_000_000)?).ok()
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
        let by_default = Entry {
            keep_seconds: None,
            ..cold.clone()
        };
        let mut old = json_of(&by_default.to_row()?[1])?;
        old[HAS_DEFAULT] = Json::Null;
        let old = [by_default.key(), jsonb(old)?];
        for (altered, us) in [(None, None), (Some(None), None), (Some(Some(0)), Some(0))] {
            assert_eq!(Entry::with_keep(&old, |_| altered)?.kept_us(1), us);
        }
        for (entry, us) in [
            (begun, 0),
            (cold, 60_000_000),
            (copy, 0),
            (by_default, 1_000_000),
        ] {
            assert_eq!(Entry::from_row(&entry.to_row()?)?, entry);
            assert_eq!(entry.kept_us(1), Some(us));
        }
        Ok(())
    }
}
