//! File sets: the rows of one table or partition at one moment, as immutable Parquet files in a tablespace.
//!
//! A *cold* table has only a file set, and its collection on the cores is empty. An Iceberg snapshot lists one file set
//! for each partition. `docs/internals/lake.md` has the laws H1 to H7.

use serde_json::{Value as Json, json};

use crate::access::Access;
use crate::secret::Secret;
use crate::{Collection, CollectionId, DataType, Failure, RelationName, Result, SqlState};

/// The `keep` of files that stay forever, in seconds.
pub const KEEP_FOREVER: u64 = i64::MAX as u64;
/// The name of the tablespace that stands for the data directory.
pub const DEFAULT_TABLESPACE: &str = "pg_default";

/// A prefix in a bucket, or a folder, that holds file sets. A database has at most one.
#[derive(Clone, PartialEq, Debug)]
pub struct Tablespace {
    pub id: CollectionId,
    pub name: RelationName,
    /// An `s3://` or `file://` URL without a slash at its end.
    pub location: String,
    /// How long the files of cold rows stay after no table names them, in seconds. `None` means the default.
    pub keep_seconds: Option<u64>,
    pub access: Access,
    pub sharing: Sharing,
}

/// The options of a tablespace that let others read its files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sharing {
    /// Whether the operating system's group of the files can read them.
    pub group_reads: bool,
    /// Whether an encrypted node may write the plain files of Iceberg tables.
    pub has_plain_iceberg: bool,
}

impl Sharing {
    pub const GROUP_READ: &str = "group_read";
    pub const PLAIN_ICEBERG: &str = "plain_iceberg";

    /// Iterates over the names of the options that are on.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (Self::GROUP_READ, self.group_reads),
            (Self::PLAIN_ICEBERG, self.has_plain_iceberg),
        ];
        all.into_iter()
            .filter_map(|(name, is_on)| is_on.then_some(name))
    }
}

/// What the catalog knows of a file set. The list of its files is stored beside them, so this stays small.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FileSet {
    /// The URL of the folder that holds its files and nothing else, without a slash at its end.
    pub location: String,
    /// The field ids of its columns, in the order of the files.
    pub fields: Vec<u32>,
    pub rows: u64,
    pub files: u32,
    /// The size of all its Parquet files.
    pub bytes: u64,
    /// The checksum of the list of files. That list has the checksums of everything else (H5).
    pub checksum: u64,
    /// The key of an encrypted set, in hexadecimal digits. It is in the catalog, so backups and replicas have it.
    pub key: Option<Secret>,
}

impl FileSet {
    /// Returns the form in which rows of the catalog store a file set.
    pub fn to_json(&self) -> Json {
        let checksum = format!("{:016x}", self.checksum);
        let mut parts = vec![
            json!(self.location),
            json!(self.fields),
            json!(self.rows),
            json!(self.files),
            json!(self.bytes),
            json!(checksum),
        ];
        parts.extend(self.key.as_ref().map(|key| json!(key.0)));
        parts.into()
    }

    /// The inverse of [`FileSet::to_json`]. Returns `None` if the value is malformed.
    pub fn from_json(stored: &Json) -> Option<FileSet> {
        let (parts, key) = match stored.as_array()?.split_at_checked(6)? {
            (parts, []) => (parts, None),
            (parts, [key]) => (parts, Some(Secret(key.as_str()?.to_owned()))),
            _ => return None,
        };
        let (location, fields, rows, files, bytes, checksum): (_, _, _, _, _, String) =
            serde_json::from_value(parts.into()).ok()?;
        let checksum = u64::from_str_radix(&checksum, 16).ok()?;
        Some(FileSet {
            location,
            fields,
            rows,
            files,
            bytes,
            checksum,
            key,
        })
    }
}

/// A column of a file set or of an Iceberg table.
#[derive(Clone, PartialEq, Debug)]
pub struct Field {
    /// The field id, by which readers find the column: one more than its position in the root of the table's partitions.
    pub id: u32,
    pub name: String,
    /// The declared type, with its modifiers.
    pub data_type: DataType,
}

/// Where the rows of a cold table are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cold {
    pub set: FileSet,
    /// For each of the set's fields, the position of its column in the table. Columns that were added later have none.
    pub positions: Vec<usize>,
}

impl Collection {
    /// Whether the table's rows are in a tablespace instead of the data directory.
    pub fn is_cold(&self) -> bool {
        self.properties.cold.is_some()
    }

    /// Fails with 0A000 if the table is cold. `what` names the unsupported feature, such as "a topic".
    pub fn refuse_cold(&self, what: &str) -> Result<()> {
        if self.is_cold() {
            let what = format!("{what} on the cold table \"{}\"", self.name);
            return Err(Failure::unsupported(what).with_hint(self.hint_to_move_back()));
        }
        Ok(())
    }

    /// The failure of a request to the cores for the rows of this cold table, such as a write or a row lock.
    pub fn read_only(&self) -> Failure {
        let message = format!(
            "table \"{}\" is cold, so its rows can only be read by queries",
            self.name
        );
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint(self.hint_to_move_back())
    }

    fn hint_to_move_back(&self) -> String {
        let [schema, name] = [self.name.schema(), &*self.name].map(crate::quote::quoted);
        format!(
            "Move it back first, with ALTER TABLE {schema}.{name} SET TABLESPACE {DEFAULT_TABLESPACE}."
        )
    }
}
