//! Transactions that write a collection of each model: rows, columns, time series, documents, key-value.
//!
//! An entry has one row in each collection, and their values add up to 0. So a reader that finds another
//! sum has seen a part of a transaction. Some transactions also change the schema.

use std::collections::{BTreeMap, BTreeSet};

use super::random::Random;

/// Entries of one writer, at most.
const ENTRIES_MAX: u64 = 24;

/// The collections, each with the factor of an entry's value in it.
const COLLECTIONS: [(&str, i64); 5] = [
    ("accounts", -10),
    ("sales", 1),
    ("readings", 2),
    ("profiles", 3),
    ("cached", 4),
];

pub const DEFINITIONS: [&str; 5] = [
    "CREATE TABLE accounts (id BIGINT PRIMARY KEY, writer BIGINT, value BIGINT CHECK (value < 0))",
    "CREATE TABLE sales (id BIGINT UNIQUE REFERENCES accounts ON DELETE CASCADE, writer BIGINT, value BIGINT) \
     WITH (engine = 'columnar')",
    "CREATE TABLE readings (id BIGINT REFERENCES accounts ON DELETE CASCADE, writer BIGINT, value BIGINT) \
     WITH (engine = 'timeseries', period = '1 day', retention = '1 year')",
    "CREATE TABLE profiles (id BIGINT PRIMARY KEY REFERENCES accounts) WITH (engine = 'document')",
    "CREATE TABLE cached (id BIGINT PRIMARY KEY, writer BIGINT, value BIGINT) WITH (engine = 'kv', ttl = '1 year')",
];

/// Gives 0 between any two transactions.
pub const SUM: &str = "SELECT coalesce(sum(value), 0)::bigint FROM (SELECT value FROM accounts \
    UNION ALL SELECT value FROM sales UNION ALL SELECT value FROM readings \
    UNION ALL SELECT value::bigint FROM profiles UNION ALL SELECT value FROM cached) parts";

/// What one writer has in these collections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entries {
    /// By collection and id.
    values: BTreeMap<(String, i64), i64>,
    indexes: BTreeSet<String>,
}

impl Entries {
    /// The query whose rows [`Entries::from_rows`] takes.
    pub fn query(writer: i64) -> String {
        let rows = COLLECTIONS.map(|(name, _)| {
            format!(
                "SELECT '{name}', id, value::bigint FROM {name} WHERE writer = {writer} UNION ALL "
            )
        });
        format!(
            "{}SELECT relname::text, NULL, NULL FROM pg_class WHERE relname LIKE 'mixed{writer}%'",
            rows.concat()
        )
    }

    pub fn from_rows(rows: Vec<Vec<Option<String>>>) -> Entries {
        let mut found = Entries::default();
        let number = |text: &str| text.parse::<i64>().expect("a number");
        for row in rows {
            let is_new = match &row[..] {
                [Some(name), Some(id), Some(value)] => {
                    let key = (name.clone(), number(id));
                    found.values.insert(key, number(value)).is_none()
                }
                [Some(index), None, None] => found.indexes.insert(index.clone()),
                _ => panic!("{row:?} is incomplete"),
            };
            assert!(is_new, "{row:?} is there twice");
        }
        found
    }

    /// Draws a transaction and applies it.
    pub fn next(&mut self, writer: i64, random: &mut Random) -> String {
        let before = self.clone();
        let mut all = self.change_schema(writer, random);
        all.extend(self.change_entry(writer, random));
        let mut end = "COMMIT";
        if random.below(8) == 0 {
            (*self, end) = (before, "ROLLBACK");
        }
        format!("BEGIN;\n{};\n{end}", all.join(";\n"))
    }

    fn change_entry(&mut self, writer: i64, random: &mut Random) -> Vec<String> {
        let id = writer * ENTRIES_MAX as i64 + random.below(ENTRIES_MAX) as i64;
        let exists = self.values.keys().any(|(_, known)| *known == id);
        if exists && random.below(2) == 0 {
            self.values.retain(|(_, known), _| *known != id);
            // Foreign keys delete the rest.
            let delete = |name| format!("DELETE FROM {name} WHERE id = {id}");
            return ["cached", "profiles", "accounts"].map(delete).into();
        }
        let amount = 1 + random.below(1_000) as i64;
        let write = |(name, factor): (&str, i64)| {
            let value = amount * factor;
            *self.values.entry((name.to_owned(), id)).or_default() += value;
            if exists {
                format!("UPDATE {name} SET value = value + {value} WHERE id = {id}")
            } else {
                format!("INSERT INTO {name} (id, writer, value) VALUES ({id}, {writer}, {value})")
            }
        };
        COLLECTIONS.map(write).into()
    }

    fn change_schema(&mut self, writer: i64, random: &mut Random) -> Vec<String> {
        let (name, _) = random.pick(&COLLECTIONS);
        let index = format!("mixed{writer}_{name}");
        match random.below(12) {
            0 | 1 if self.indexes.remove(&index) => vec![format!("DROP INDEX {index}")],
            0 | 1 => {
                self.indexes.insert(index.clone());
                vec![format!("CREATE INDEX {index} ON {name} (writer)")]
            }
            2 => vec![
                format!("ALTER TABLE {name} ADD more INT DEFAULT 5 CHECK (more > 0)"),
                format!("ALTER TABLE {name} DROP more"),
            ],
            _ => Vec::new(),
        }
    }
}
