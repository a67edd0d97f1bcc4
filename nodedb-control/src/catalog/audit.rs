//! The audit log: a record of changes and of the roles that made them.
//!
//! 1. A statement that changes the schema, a role, or rows of a table that asks for it adds its row in its own
//!    transaction (`write::audit`). So the row is there exactly if the change is. It has a negative number.
//! 2. Rows are *sealed* in the order of their commits (`persist::audit`): each gets the number after the last one, and a
//!    hash over its content and the hash before ([`nodedb_types::audit`]). This happens soon after the commit,
//!    before the log is read, and when the node stops.
//! 3. A sealed row never changes. No statement can write the collection. Superusers read the sealed rows as
//!    `pg_catalog.ndb_audit`, and `CHECK AUDIT` computes the hashes again.
//!
//! A crash before a row is sealed leaves it to the next start.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nodedb_types::audit::{BEGINNING, Hash, hash};
use nodedb_types::{Collection, DataType, RelationName, Value};

use super::system::{self, AUDIT};

const TEXT: DataType = DataType::Text(None);

/// Each with whether it is never NULL.
pub(crate) const COLUMNS: [(&str, DataType, bool); 11] = [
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
pub(crate) const HASH: usize = COLUMNS.len() - 1;

/// The condition of the rows that statements see.
pub const SEALED: &str = "number > 0";

/// The log as statements read it. All rows are on the catalog's shard, so none is found by its key.
pub fn table() -> Arc<Collection> {
    let own = system::collection(AUDIT);
    Arc::new(Collection {
        name: RelationName::new("pg_catalog", "ndb_audit"),
        key: Vec::new(),
        ..Collection::clone(&own)
    })
}

/// The last row that is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Last {
    pub number: i64,
    pub hash: Hash,
}

impl Last {
    pub(crate) const NONE: Last = Last {
        number: 0,
        hash: BEGINNING,
    };

    /// Makes an unsealed row the next one.
    pub(crate) fn seal(&mut self, row: &mut [Value]) {
        self.number += 1;
        row[NUMBER] = Value::Int8(self.number);
        self.hash = hash(&self.hash, &row[..HASH]);
        row[HASH] = Value::Bytea(self.hash.to_vec());
    }

    /// Goes on to the next row; gives what is wrong with it.
    pub(crate) fn follow(&mut self, row: &[Value]) -> Option<String> {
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

/// What the node knows of the log.
#[derive(Default)]
pub struct Log {
    /// Held while rows are sealed. `None`: the last row has to be read.
    pub(crate) last: futures::lock::Mutex<Option<Last>>,
    /// A task is going to seal.
    pub(crate) is_due: AtomicBool,
}

pub(crate) fn missing(number: i64) -> String {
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
