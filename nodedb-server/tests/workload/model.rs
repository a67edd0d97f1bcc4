//! What one writer has done: its rows, its tables and its indexes, before and after a statement.
//!
//! A writer touches only what is its own, so its model is exact although eight of them write at
//! once. Values are written in pairs `x` and `-x`, in keys that hash to different shards, so the
//! sum over the whole collection is 0 between any two statements, and a reader that sees another
//! sum has seen half of one. Two writers do everything in transactions of several statements, over tables
//! with unique and foreign keys. Two more write all data models at once ([`super::mixed`]).

use std::collections::{BTreeMap, BTreeSet};

use super::mixed::Entries;
use super::random::Random;

/// Distance between the keys of a pair, and between the keys of two writers.
const PAIR: i64 = 1_000;
const WRITER: i64 = 1_000_000;

/// Pairs of one writer, at most; small, so that keys are deleted and used again.
const PAIRS_MAX: u64 = 24;

/// Heads of one writer, and lines of a head, at most.
const HEADS_MAX: u64 = 8;
const LINES_MAX: i64 = 4;

/// What the writers write, beside what they make themselves.
pub const TABLES: [&str; 3] = [
    "CREATE TABLE ledger (id BIGINT PRIMARY KEY, writer BIGINT, value BIGINT, note TEXT)",
    "CREATE TABLE heads (id BIGINT PRIMARY KEY, writer BIGINT, code TEXT UNIQUE)",
    "CREATE TABLE lines (id BIGINT PRIMARY KEY, \
     head BIGINT NOT NULL REFERENCES heads ON DELETE CASCADE ON UPDATE CASCADE)",
];

const WORDS: [&str; 8] = [
    "memory", "profile", "debug", "kernel", "parser", "window", "signal", "vector",
];

/// The state that a writer owns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Model {
    /// Rows of `ledger` under this writer: key to value and note.
    pub rows: BTreeMap<i64, (i64, String)>,
    /// Tables of its own: name to number of rows.
    pub tables: BTreeMap<String, i64>,
    /// Names of indexes of its own on `ledger`.
    pub indexes: BTreeSet<String>,
    /// Codes in `heads`, and the heads of `lines`.
    pub heads: BTreeMap<i64, String>,
    pub lines: BTreeMap<i64, i64>,
    pub entries: Entries,
}

/// A statement and what is there when it has been done. A transaction has several, each but the last with `;`
/// at the end of its line.
pub struct Step {
    pub sql: String,
    pub after: Model,
}

/// What a writer does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    Rows,
    /// Transactions over all three tables.
    Transactions,
    /// Transactions over a collection of each data model.
    Mixed,
    Tables,
    Indexes,
}

impl Work {
    /// Of eight writers, six write rows, four of them in transactions.
    pub fn of(writer: i64) -> Work {
        match writer {
            6 => Work::Tables,
            7 => Work::Indexes,
            4 | 5 => Work::Transactions,
            2 | 3 => Work::Mixed,
            _ => Work::Rows,
        }
    }
}

impl Model {
    /// The next statement of `writer`, and the state that it leads to.
    pub fn next(&self, writer: i64, random: &mut Random) -> Step {
        match Work::of(writer) {
            Work::Rows => self.next_rows(writer, random),
            Work::Transactions => self.next_transaction(writer, random),
            Work::Mixed => {
                let mut after = self.clone();
                let sql = after.entries.next(writer, random);
                Step { sql, after }
            }
            Work::Tables => self.next_table(random),
            Work::Indexes => self.next_index(random),
        }
    }

    fn next_rows(&self, writer: i64, random: &mut Random) -> Step {
        let mut after = self.clone();
        let a = writer * WRITER + random.below(PAIRS_MAX) as i64;
        let b = a + PAIR;
        let x = random.below(1_000) as i64 + 1;
        let note = format!("{} {}", random.pick(&WORDS), random.pick(&WORDS));
        let there = self.rows.contains_key(&a);
        let sql = match (there, random.below(8)) {
            (false, 0..5) | (_, 0) => {
                after.rows.insert(a, (x, note.clone()));
                after.rows.insert(b, (-x, note.clone()));
                let conflict = if there {
                    " ON CONFLICT (id) DO UPDATE SET value = excluded.value, note = excluded.note"
                } else {
                    ""
                };
                format!(
                    "INSERT INTO ledger (id, writer, value, note) VALUES \
                     ({a}, {writer}, {x}, '{note}'), ({b}, {writer}, {}, '{note}'){conflict}",
                    -x
                )
            }
            (true, 1..3) => {
                move_by(&mut after, a, x);
                move_by(&mut after, b, -x);
                format!(
                    "UPDATE ledger SET value = value + CASE WHEN id = {a} THEN {x} ELSE {} END \
                     WHERE id IN ({a}, {b})",
                    -x
                )
            }
            (true, 3) => {
                after.rows.remove(&a);
                after.rows.remove(&b);
                format!("DELETE FROM ledger WHERE id IN ({a}, {b})")
            }
            (true, 4) => {
                if let Some(row) = after.rows.get_mut(&a) {
                    row.1.clone_from(&note);
                }
                format!("UPDATE ledger SET note = '{note}' WHERE id = {a}")
            }
            (_, 5) => {
                for row in after.rows.values_mut() {
                    row.0 = -row.0;
                }
                format!("UPDATE ledger SET value = -value WHERE writer = {writer}")
            }
            (_, 6) => {
                after.rows.retain(|_, row| row.0.abs() <= 700);
                format!(
                    "DELETE FROM ledger WHERE writer = {writer} AND (value > 700 OR value < -700)"
                )
            }
            _ => {
                let zero = writer * WRITER + 2 * PAIR + random.below(PAIRS_MAX) as i64;
                after.rows.entry(zero).or_insert((0, note.clone()));
                format!(
                    "INSERT INTO ledger (id, writer, value, note) \
                     VALUES ({zero}, {writer}, 0, '{note}') ON CONFLICT (id) DO NOTHING"
                )
            }
        };
        Step { sql, after }
    }

    fn next_transaction(&self, writer: i64, random: &mut Random) -> Step {
        let mut after = self.clone();
        let id = writer * WRITER + random.below(HEADS_MAX) as i64;
        let code = format!("{writer} {}", random.below(2 * HEADS_MAX));
        let holder = self.heads.iter().find(|(_, other)| **other == code);
        let holder = holder.map(|(holder, _)| *holder);
        let mut all = Vec::new();
        // The row that has this code must release it.
        if let Some(holder) = holder.filter(|holder| *holder != id) {
            after.heads.remove(&holder);
            after.lines.retain(|_, head| *head != holder);
            all.push(format!("DELETE FROM heads WHERE id = {holder}"));
        }
        match (self.heads.contains_key(&id), random.below(4)) {
            (false, _) => {
                after.heads.insert(id, code.clone());
                all.push(format!(
                    "INSERT INTO heads VALUES ({id}, {writer}, '{code}')"
                ));
                for line in 0..1 + random.below(LINES_MAX as u64) as i64 {
                    let line = id * LINES_MAX + line;
                    after.lines.insert(line, id);
                    // It may have gone to another head.
                    all.push(format!(
                        "INSERT INTO lines VALUES ({line}, {id}) \
                         ON CONFLICT (id) DO UPDATE SET head = excluded.head"
                    ));
                }
            }
            (true, 0) => {
                after.heads.remove(&id);
                after.lines.retain(|_, head| *head != id);
                all.push(format!("DELETE FROM heads WHERE id = {id}"));
            }
            (true, 1) => {
                // All lines of the others come to this one.
                for head in after.lines.values_mut() {
                    *head = id;
                }
                all.push(format!(
                    "UPDATE lines SET head = {id} WHERE head IN (SELECT id FROM heads WHERE writer = {writer})"
                ));
            }
            (true, _) => {
                after.heads.insert(id, code.clone());
                all.push("SAVEPOINT s".to_owned());
                all.push(format!("DELETE FROM heads WHERE writer = {writer}"));
                all.push("ROLLBACK TO s".to_owned());
                all.push(format!("UPDATE heads SET code = '{code}' WHERE id = {id}"));
            }
        }
        // Both halves of a pair, one after the other.
        let (x, key) = (random.below(1_000) as i64 + 1, writer * WRITER + id % 4);
        for (key, value) in [(key, x), (key + PAIR, -x)] {
            after.rows.insert(key, (value, code.clone()));
            all.push(format!(
                "INSERT INTO ledger (id, writer, value, note) VALUES ({key}, {writer}, {value}, '{code}') \
                 ON CONFLICT (id) DO UPDATE SET value = excluded.value, note = excluded.note"
            ));
        }
        if random.below(8) == 0 {
            all.push("ROLLBACK".to_owned());
            after = self.clone();
        } else {
            all.push("COMMIT".to_owned());
        }
        let sql = format!("BEGIN;\n{}", all.join(";\n"));
        Step { sql, after }
    }

    fn next_table(&self, random: &mut Random) -> Step {
        let mut after = self.clone();
        let name = format!("scratch_{}", random.below(4));
        let other = format!("scratch_{}", random.below(4));
        let rows_of_other = self.tables.get(&other).filter(|_| other != name);
        let sql = match (self.tables.get(&name), random.below(8)) {
            (None, 5..) if rows_of_other.is_some() => {
                after
                    .tables
                    .extend(rows_of_other.map(|rows| (name.clone(), *rows)));
                format!("CREATE TABLE {name} AS SELECT * FROM {other}")
            }
            (Some(_), 4) => {
                after.tables.insert(name.clone(), 0);
                format!("TRUNCATE {name}")
            }
            (Some(_), 5) => format!("ALTER TABLE {name} ALTER word TYPE VARCHAR(20)"),
            (Some(_), 6) => {
                after.tables.insert(name.clone(), 1);
                format!(
                    "BEGIN;\nDROP TABLE {name};\nCREATE TABLE {name} (id BIGINT PRIMARY KEY, word TEXT UNIQUE);\n\
                     INSERT INTO {name} VALUES (0, 'new');\nALTER TABLE {name} DROP CONSTRAINT {name}_word_key;\n\
                     COMMIT"
                )
            }
            (Some(_), 7) => format!(
                "BEGIN;\nALTER TABLE {name} ADD more INT DEFAULT 5;\nCREATE INDEX ON {name} (word);\n\
                 ALTER TABLE {name} DROP more;\nCOMMIT"
            ),
            (None, _) => {
                after.tables.insert(name.clone(), 0);
                format!("CREATE TABLE {name} (id BIGINT PRIMARY KEY, word TEXT)")
            }
            (Some(_), 0) => {
                after.tables.remove(&name);
                format!("DROP TABLE {name}")
            }
            (Some(&rows), _) => {
                after.tables.insert(name.clone(), rows + 3);
                let values: Vec<String> = (rows..rows + 3)
                    .map(|id| format!("({id}, '{}')", random.pick(&WORDS)))
                    .collect();
                format!("INSERT INTO {name} (id, word) VALUES {}", values.join(", "))
            }
        };
        Step { sql, after }
    }

    fn next_index(&self, random: &mut Random) -> Step {
        let mut after = self.clone();
        let indexes = [
            ("ledger_value", "(value)"),
            ("ledger_writer", "(writer)"),
            (
                "ledger_note",
                "USING fulltext (note) WITH (analyzer = 'english')",
            ),
        ];
        let (name, rest) = random.pick(&indexes);
        let sql = if after.indexes.remove(*name) {
            format!("DROP INDEX {name}")
        } else {
            after.indexes.insert((*name).to_owned());
            format!("CREATE INDEX {name} ON ledger {rest}")
        };
        Step { sql, after }
    }
}

/// After a failure of one of its statements.
pub fn has_to_roll_back(sql: &str) -> bool {
    sql.starts_with("BEGIN")
}

fn move_by(model: &mut Model, key: i64, by: i64) {
    if let Some(row) = model.rows.get_mut(&key) {
        row.0 += by;
    }
}

/// What a writer knows of its state.
#[derive(Debug, Clone, Default)]
pub struct Known {
    /// What has been acknowledged.
    pub model: Model,
    /// The statement that was sent and not answered, and what is there if it was done.
    pub in_flight: Option<(String, Model)>,
}

impl Known {
    /// Takes over what a restarted server has. It must be one of the states it may be in: what was
    /// acknowledged, or that and the whole of the one statement that was not answered.
    pub fn settle(&mut self, found: Model) -> Result<(), String> {
        let flight = self.in_flight.take();
        if found == self.model {
            return Ok(());
        }
        match flight {
            Some((_, after)) if found == after => {
                self.model = after;
                Ok(())
            }
            Some((sql, after)) => Err(format!(
                "neither before nor after `{sql}`\nbefore: {}\nafter: {}",
                difference(&self.model, &found),
                difference(&after, &found),
            )),
            None => Err(format!(
                "what was acknowledged is lost: {}",
                difference(&self.model, &found)
            )),
        }
    }
}

/// What is missing and what is too much, so that a failure can be read.
fn difference(expected: &Model, found: &Model) -> String {
    let missing: Vec<_> = expected
        .rows
        .iter()
        .filter(|(k, v)| found.rows.get(k) != Some(v))
        .collect();
    let extra: Vec<_> = found
        .rows
        .iter()
        .filter(|(k, v)| expected.rows.get(k) != Some(v))
        .collect();
    format!(
        "expected {missing:?}, found {extra:?}; tables {:?} and {:?}; indexes {:?} and {:?}; \
         heads {:?} and {:?}; lines {:?} and {:?}; {:?} and {:?}",
        expected.tables,
        found.tables,
        expected.indexes,
        found.indexes,
        expected.heads,
        found.heads,
        expected.lines,
        found.lines,
        expected.entries,
        found.entries
    )
}
