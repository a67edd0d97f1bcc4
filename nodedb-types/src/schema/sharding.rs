//! Sharding: which shard stores a row. [`Collection::shard_of`] decides it from the row's key alone.
//!
//! | table | hashed bytes |
//! |---|---|
//! | by default | the primary key, or the hidden key of a table without one |
//! | `engine = 'kv'` | the first column of the primary key |
//! | `shard_by` | the keys of these columns, with every integer as a `bigint` |
//! | `shards = 1` | the table's original id |
//!
//! A table with `shard_by` and no primary key has the top byte of that hash in its hidden keys:
//!
//! | bits | meaning |
//! |---|---|
//! | 63 to 8 | a timestamp of the commit clock, divided by 8. The key fits an `i64` until the year 2109. |
//! | 7 to 0 | the top byte of the hash |
//!
//! All this is part of the disk format: stored rows are found only where these rules have put them.

use crate::history::VERSION_KEY_BYTES;
use crate::limits::SHARDS_MAX;
use crate::properties::TableProperties;
use crate::quote::quoted;
use crate::{Collection, DataType, Engine, Failure, Index, Result, ShardId, Value, key};

/// The name of the table option that lists the columns whose values choose a row's shard.
pub const SHARD_BY: &str = "shard_by";
/// The name of the table option that puts all rows on one shard.
pub const SHARDS: &str = "shards";

/// The timestamps that a hidden key with a hash byte takes. More would make a bulk load outrun the clock.
const TIMESTAMPS_PER_KEY: u64 = 8;

const _: () = assert!(SHARDS_MAX == 1 << u8::BITS, "one byte selects a shard");

/// How the rows of a table are distributed over the shards.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Sharding {
    /// The hash of a row's key chooses its shard.
    #[default]
    Key,
    /// The option `shard_by`: the hash of the columns at these positions chooses a row's shard.
    Columns(Vec<usize>),
    /// The option `shards = 1`: all rows are on one shard.
    Single,
}

impl Collection {
    /// Returns the shard that stores the row with the encoded primary or hidden key `key`. `seed` is the hash seed of the
    /// data directory, and `shards` is its number of shards. All versions of a row in a table's history get the same shard.
    pub fn shard_of(&self, key: &[u8], seed: u64, shards: u16) -> ShardId {
        let hashed = match (&self.properties.sharding, self.engine, &self.key[..]) {
            (Sharding::Single, ..) => &self.first_id().0.to_le_bytes()[..],
            (Sharding::Columns(_), _, []) => {
                let byte = key.last().copied().unwrap_or_default();
                return ShardId(u16::from(byte) / (SHARDS_MAX / shards));
            }
            (Sharding::Columns(_), ..) => return self.shard_of_prefix(key, seed, shards),
            (Sharding::Key, Engine::Kv, [first, _, ..]) => {
                let first = key::decode(key, &self.columns[*first].data_type);
                first.map_or(key, |(_, used)| &key[..used])
            }
            _ if self.history_columns().is_some() => {
                &key[..key.len().saturating_sub(VERSION_KEY_BYTES)]
            }
            _ => key,
        };
        key::shard_of(hashed, seed, shards)
    }

    /// Returns the shard of all rows that have certain values in the `shard_by` columns. `prefix` begins with the encoded
    /// keys of these values, which must have the columns' types.
    pub fn shard_of_prefix(&self, mut prefix: &[u8], seed: u64, shards: u16) -> ShardId {
        let mut hashed = Vec::new();
        for column in self.shard_columns() {
            let data_type = &self.columns[*column].data_type;
            // The key of a composite value cannot be decoded. It is in no stored key, so `prefix` ends with these columns.
            if let DataType::Record(_) = data_type {
                hashed.extend_from_slice(prefix);
                break;
            }
            let Ok((value, used)) = key::decode(prefix, data_type) else {
                break;
            };
            match value {
                Value::Int2(number) => key::encode_int8(number.into(), &mut hashed),
                Value::Int4(number) => key::encode_int8(number.into(), &mut hashed),
                _ => hashed.extend_from_slice(&prefix[..used]),
            }
            prefix = &prefix[used..];
        }
        key::shard_of(&hashed, seed, shards)
    }

    /// Returns the shard of a table with `shards = 1`, and `None` for other tables.
    pub fn only_shard(&self, seed: u64, shards: u16) -> Option<ShardId> {
        (self.properties.sharding == Sharding::Single).then(|| self.shard_of(&[], seed, shards))
    }

    /// The positions of the columns in the option `shard_by`. Empty if the table does not have the option.
    pub fn shard_columns(&self) -> &[usize] {
        match &self.properties.sharding {
            Sharding::Columns(columns) => columns,
            Sharding::Key | Sharding::Single => &[],
        }
    }

    /// Encodes the values that `row` has in the `shard_by` columns. `row` has a value for each column of the table.
    pub fn shard_prefix(&self, row: &[Value]) -> Result<Vec<u8>> {
        key::of_all(self.shard_columns().iter().map(|column| &row[*column]))
    }

    /// The number of consecutive timestamps that the caller must reserve for each call of [`Collection::hidden_key`].
    pub fn timestamps_per_hidden_key(&self) -> u64 {
        match self.shard_columns() {
            [] => 1,
            _ => TIMESTAMPS_PER_KEY,
        }
    }

    /// Builds the key of a new row in a table without a primary key. `timestamp` is the first one reserved for the row, and
    /// `prefix` is the row's [`Collection::shard_prefix`].
    pub fn hidden_key(&self, timestamp: u64, prefix: &[u8], seed: u64) -> [u8; 8] {
        if self.shard_columns().is_empty() {
            return timestamp.to_be_bytes();
        }
        let byte = self.shard_of_prefix(prefix, seed, SHARDS_MAX).0;
        (((timestamp / TIMESTAMPS_PER_KEY) << u8::BITS) | u64::from(byte)).to_be_bytes()
    }

    /// Returns table properties that place rows as this table does, and have their defaults otherwise.
    pub fn placement(&self) -> TableProperties {
        let sharding = self.properties.sharding.clone();
        TableProperties {
            first_id: (sharding == Sharding::Single).then(|| self.first_id()),
            sharding,
            ..TableProperties::default()
        }
    }

    /// Returns the name and the value of the table's option `shard_by` or `shards`, if it has one.
    pub fn sharding_option(&self) -> Option<(String, String)> {
        match &self.properties.sharding {
            Sharding::Key => None,
            Sharding::Single => Some((SHARDS.to_owned(), "1".to_owned())),
            Sharding::Columns(columns) => {
                let names = columns.iter().map(|at| quoted(&self.columns[*at].name));
                Some((SHARD_BY.to_owned(), Vec::from_iter(names).join(", ")))
            }
        }
    }

    /// Fails with 0A000 if the option `shard_by` or `shards` does not fit the rest of the table's definition.
    pub fn check_sharding(&self) -> Result<()> {
        if self.materialized.is_some() && self.properties.sharding != Sharding::Key {
            return Err(Failure::unsupported(
                "shard_by or shards for a materialized view",
            ));
        }
        let refuse = |what: &str| {
            Err(Failure::unsupported(what).with_hint("Change or reset the option shard_by."))
        };
        for column in self.shard_columns().iter().map(|at| &self.columns[*at]) {
            if column.is_hidden {
                return refuse("dropping a shard_by column");
            } else if column.is_generated {
                return refuse("a generated column in shard_by");
            } else if !key::is_key_type(&column.data_type)
                && !matches!(column.data_type, DataType::Record(_))
            {
                let name = column.data_type.name();
                return refuse(&format!("a shard_by column of type {name}"));
            }
        }
        let is_document = |at: &usize| self.document() == Some(*at);
        if self.shard_columns().iter().any(is_document) {
            refuse("a whole document in shard_by")
        } else if self.point_id().is_some() && !self.shard_columns().is_empty() {
            refuse("shard_by in a table that merges points")
        } else if self.has_key() && !self.key.starts_with(self.shard_columns()) {
            refuse("a primary key that does not begin with the shard_by columns")
        } else {
            Ok(())
        }
    }
}

impl Index {
    /// Returns the properties of the hidden collection of a unique index on `table`. An entry is on the shard of its row if
    /// the table has one shard, or if the index begins with the `shard_by` columns.
    pub(super) fn placement_of_entries(&self, table: &Collection) -> TableProperties {
        let mut properties = table.placement();
        if let Sharding::Columns(columns) = &properties.sharding {
            let has_columns = self.unique.is_some_and(|unique| !unique.nulls_are_equal);
            properties.sharding = if has_columns && self.columns.starts_with(columns) {
                Sharding::Columns((0..columns.len()).collect())
            } else {
                Sharding::Key
            };
        }
        properties
    }
}
