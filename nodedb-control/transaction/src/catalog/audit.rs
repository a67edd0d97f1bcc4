//! The audit log: a record of changes and of the roles that made them.
//!
//! 1. A statement that changes the schema, a role, or rows of a table that asks for it adds its row in its own
//!    transaction (`write::audit`). So the row is there exactly if the change is. It has a negative number.
//! 2. Rows are *sealed* in the order of their commits (`persist::audit`): each gets the number after the last one, and a
//!    hash over its content and the hash before ([`nodedb_types::audit`]). This happens soon after the commit,
//!    before the log is read, and when the node stops.
//! 3. A sealed row never changes. No statement can write the collection. Superusers read the sealed rows as
//!    `pg_catalog.ndb_audit`, and `CHECK AUDIT` computes the hashes again.
//! 4. `REMOVE AUDIT ROWS` deletes the oldest rows. Its own row has the last removed hash, which the oldest kept row must
//!    follow.
//!
//! A crash before a row is sealed leaves it to the next start. [`Layout`] spreads the sealed rows over the shards, and
//! leaves row ids for new rows, so the size of the log never fails a statement.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use nodedb_types::audit::{BEGINNING, Hash, hash};
use nodedb_types::role::OWNER;
use nodedb_types::{Collection, DataType, RelationName, ShardId, Value};

use super::system::{self, AUDIT};

const TEXT: DataType = DataType::Text(None);

/// The columns of the audit log: the name, the type, and whether the column is `NOT NULL`.
pub const COLUMNS: [(&str, DataType, bool); 11] = [
    ("number", DataType::Int8, true),
    ("executed_at", DataType::TimestampTz, true),
    ("role_name", TEXT, true),
    ("login_name", TEXT, true),
    ("client_address", TEXT, false),
    ("protocol", TEXT, true),
    ("command", TEXT, true),
    ("objects", TEXT, true),
    ("row_count", DataType::Int8, false),
    ("statement", TEXT, true),
    ("hash", DataType::Bytea, false),
];
pub(crate) const NUMBER: usize = 0;
const LOGIN: usize = 3;
const COMMAND: usize = 6;
const OBJECTS: usize = 7;
pub const HASH: usize = COLUMNS.len() - 1;
/// The command of a row which records that older rows were removed.
pub const REMOVAL: &str = "REMOVE AUDIT ROWS";
const BEFORE_HASH: &str = ", ending with hash ";

/// The SQL predicate that selects the sealed audit rows, which have been numbered and added to the hash chain. Statements
/// see only these rows.
pub const SEALED: &str = "number > 0";

/// Precedes the name of the database in `objects`, unless that is the default database.
pub const IN_DATABASE: &str = "in database ";

/// Returns the login of a row, and the name of its database unless that is the default one.
pub fn origin(row: &[Value]) -> Option<(&str, Option<&str>)> {
    let text = |at: usize| system::text(row.get(at)?).ok();
    let named = text(OBJECTS)?.strip_prefix(IN_DATABASE);
    let database = named.and_then(|rest| Some(rest.split_once(": ")?.0));
    Some((text(LOGIN)?, database))
}

/// Returns the definition of the audit log table, as queries see it. It has no primary key: audit rows are not sharded
/// by key, so a lookup by key would not work.
pub fn table() -> Arc<Collection> {
    let own = system::collection(AUDIT);
    Arc::new(Collection {
        name: RelationName::new("pg_catalog", "ndb_audit"),
        key: Vec::new(),
        ..Collection::clone(&own)
    })
}

/// Most rows that a full log removes at a time.
const REMOVED_ROWS_MAX: i64 = 4096;

/// Defines the capacity of the audit log, and the shard that stores each sealed row. A row is sealed once it is numbered
/// and added to the hash chain.
///
/// Sealed rows fill the shards in order. They use a quarter of the row ids of shard 0, which also holds all unsealed rows.
/// They use three quarters of the ids of every other shard. The spare ids are for deleted rows that a snapshot still reads.
/// A full log wraps around to shard 0 and removes its oldest rows.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    shards: i64,
    /// A quarter of one shard's row ids.
    quarter: i64,
}

impl Layout {
    /// The maximum number of rows in the audit log.
    pub fn rows_max(self) -> i64 {
        self.quarter * (3 * self.shards - 2)
    }

    /// Returns the shard that stores the audit row with this number.
    pub fn shard_of(self, number: i64) -> ShardId {
        let quarters = (number - 1) % self.rows_max() / self.quarter;
        ShardId(((quarters + 2) / 3) as u16)
    }

    fn step(self) -> i64 {
        (self.quarter / 2).clamp(2, REMOVED_ROWS_MAX)
    }

    /// Returns the number of the oldest audit row that is kept when the newest row has the number `last`.
    pub fn first_kept(self, last: i64) -> i64 {
        let excess = (last - self.rows_max()).max(0);
        1 + (excess + self.step() - 1) / self.step() * self.step()
    }

    /// Whether the server should warn that the audit log is nearly full when it adds the row with this number.
    pub fn warns_at(self, number: i64) -> bool {
        let last_tenth = self.rows_max() - self.rows_max() / 10..self.rows_max();
        last_tenth.contains(&number) && number % self.step() == 0
    }

    /// Builds the `REMOVE AUDIT ROWS` row, which records that a full audit log has dropped its oldest rows to make room for
    /// row `number` (W4). Returns `None` if that row fits without dropping any.
    ///
    /// The `number` and hash columns of the returned row are still NULL.
    pub fn removal_at(self, number: i64, now_us: i64) -> Option<Vec<Value>> {
        let (first, end) = (self.first_kept(number - 1), self.first_kept(number));
        let text = |text: &str| Value::Text(text.to_owned());
        (first < end).then(|| {
            vec![
                Value::Null,
                Value::TimestampTz(now_us),
                text(OWNER),
                text(OWNER),
                Value::Null,
                text("server"),
                text(REMOVAL),
                Value::Text(format!("rows {first} to {}", end - 1)),
                Value::Int8(end - first),
                text("the audit log is full"),
                Value::Null,
            ]
        })
    }
}

/// The end of the audit log's hash chain: the number and the hash of its last row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Last {
    pub number: i64,
    pub hash: Hash,
}

impl Last {
    pub const NONE: Last = Last {
        number: 0,
        hash: BEGINNING,
    };

    /// Reads the number and the hash from an audit row. Returns `None` unless the row is sealed (numbered and added to the
    /// hash chain).
    pub fn of(row: &[Value]) -> Option<Last> {
        match (&row[NUMBER], &row[HASH]) {
            (Value::Int8(number @ 1..), Value::Bytea(hash)) => Some(Last {
                number: *number,
                hash: hash[..].try_into().ok()?,
            }),
            _ => None,
        }
    }

    /// Describes the removal of the rows from `first` up to this one, for the column `objects`.
    pub(crate) fn describe_removal(&self, first: i64) -> String {
        let mut text = format!("rows {first} to {}{BEFORE_HASH}", self.number);
        nodedb_types::text::format(&Value::Bytea(self.hash.to_vec()), &mut text);
        text
    }

    /// Returns the last removed row, if `row` records a removal by a statement.
    pub(crate) fn removed_by(row: &[Value]) -> Option<Last> {
        let (Value::Text(command), Value::Text(objects)) = (&row[COMMAND], &row[OBJECTS]) else {
            return None;
        };
        let (rows, hash) = objects
            .rsplit_once(BEFORE_HASH)
            .filter(|_| command == REMOVAL)?;
        let Value::Bytea(hash) = nodedb_types::text::parse(hash, &DataType::Bytea).ok()? else {
            return None;
        };
        Some(Last {
            number: rows.rsplit_once(' ')?.1.parse().ok()?,
            hash: hash[..].try_into().ok()?,
        })
    }

    /// Seals a row by giving it the next number and the next hash of the chain.
    pub fn seal(&mut self, row: &mut [Value]) {
        self.number += 1;
        row[NUMBER] = Value::Int8(self.number);
        self.hash = hash(&self.hash, &row[..HASH]);
        row[HASH] = Value::Bytea(self.hash.to_vec());
    }

    /// Verifies the next row of the hash chain and advances to it. Returns a description of the problem, if there is one.
    pub fn follow(&mut self, row: &[Value]) -> Option<String> {
        let next = self.number + 1;
        if row[NUMBER] != Value::Int8(next) {
            return Some(missing(next));
        }
        let hash = hash(&self.hash, &row[..HASH]);
        if row[HASH] != Value::Bytea(hash.to_vec()) {
            return Some(format!("row {next} is not as it was written"));
        }
        *self = Last { number: next, hash };
        None
    }
}

/// The node's in-memory state of the audit log.
#[derive(Default)]
pub struct Log {
    /// The last row of the audit log's hash chain, or `None` if it must first be read from the table. The lock is held
    /// while rows are added to the chain (sealed).
    pub last: futures::lock::Mutex<Option<Last>>,
    /// Whether a task is already scheduled to seal new audit rows, that is, to number them and add them to the hash chain.
    pub(crate) is_due: AtomicBool,
    /// Keeps `REMOVE AUDIT ROWS` and `CHECK AUDIT` from running at the same time.
    pub removing: futures::lock::Mutex<()>,
    /// The number of row ids that a table can use in this data directory, or 2^32 if unset. It determines how many rows the
    /// audit log can hold.
    pub row_ids: OnceLock<u64>,
}

impl Log {
    pub fn layout(&self, shards: u16) -> Layout {
        let row_ids = self.row_ids.get().map_or(1 << 32, |ids| *ids as i64);
        let shards = i64::from(shards);
        Layout {
            shards,
            quarter: (row_ids / shards / 4).max(1),
        }
    }
}

pub fn missing(number: i64) -> String {
    format!("row {number} is missing")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(statement: &str) -> Vec<Value> {
        let mut row = vec![Value::Null; COLUMNS.len()];
        row[NUMBER] = Value::Int8(-5);
        row[HASH - 1] = Value::Text(statement.to_owned());
        row
    }

    #[test]
    fn each_change_of_a_sealed_row_is_found() {
        let mut rows = [row("a"), row("b"), row("c")];
        let mut last = Last::NONE;
        rows.iter_mut().for_each(|row| last.seal(row));
        let check = |rows: &[Vec<Value>]| {
            let mut found = Last::NONE;
            let problem = rows.iter().find_map(|row| found.follow(row));
            (found.number, problem)
        };
        assert_eq!(check(&rows), (3, None));
        assert_eq!(last.number, 3);
        let missing = [rows[0].clone(), rows[2].clone()];
        assert_eq!(check(&missing), (1, Some("row 2 is missing".to_owned())));
        let wrong = Some("row 2 is not as it was written".to_owned());
        let mut changed = rows.clone();
        changed[1][HASH - 1] = Value::Text("B".to_owned());
        assert_eq!(check(&changed), (1, wrong.clone()));
        // Another row with a hash of its own does not fit the one before.
        let mut forged = rows.clone();
        let mut other = Last {
            number: 1,
            hash: [1; 32],
        };
        forged[1] = row("B");
        other.seal(&mut forged[1]);
        assert_eq!(check(&forged), (1, wrong));
    }

    #[test]
    fn rows_are_those_of_the_collection() {
        let collection = system::collection(AUDIT);
        assert_eq!(collection.columns.len(), COLUMNS.len());
        assert_eq!(collection.key, [NUMBER]);
        let mut sealed = row("a");
        for (value, (_, data_type, _)) in sealed.iter_mut().zip(&COLUMNS) {
            match data_type {
                DataType::TimestampTz => *value = Value::TimestampTz(0),
                DataType::Text(_) => *value = Value::Text("x".to_owned()),
                _ => {}
            }
        }
        let mut last = Last::NONE;
        last.seal(&mut sealed);
        nodedb_types::row::encode(&sealed, &collection.types()).expect("a row");
        assert!(table().key.is_empty());
    }
}
