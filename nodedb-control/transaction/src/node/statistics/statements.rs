//! The entries of `pg_stat_statements`: calls, times and rows for each role, database and normalized statement.
//!
//! They are split into parts by their query id, each with a lock of its own, so workers seldom meet.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use nodedb_bridge::budget::process;
use nodedb_bridge::examined::Examined;
use nodedb_expr::catalog::Fields;
use nodedb_types::access::Authority;
use nodedb_types::limits::{CACHE_SHARE_OF_PROCESS, STATEMENT_STATISTICS_MAX};
use nodedb_types::{DatabaseId, RoleId, Value};

use super::{Counter, has_hidden_data, lock};
use crate::catalog::Snapshot;

const PARTS: usize = 8;
const PART_ENTRIES_MAX: usize = STATEMENT_STATISTICS_MAX / PARTS;
/// The bytes of a statement's text that are kept even by a server with little memory.
const TEXT_BYTES_MIN: usize = 1 << 10;

/// Cuts a text so that the texts of all entries fit their part of the memory.
fn shortened(text: &str) -> &str {
    let entries = CACHE_SHARE_OF_PROCESS * STATEMENT_STATISTICS_MAX;
    &text[..text.floor_char_boundary(process::part(entries, TEXT_BYTES_MIN..=usize::MAX))]
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key {
    pub role: RoleId,
    pub database: DatabaseId,
    pub query_id: u64,
}

/// Times are in milliseconds.
#[derive(Clone, Default)]
struct Entry {
    text: Arc<str>,
    calls: u64,
    rows: u64,
    examined: u64,
    /// Only a superuser may see `examined`.
    is_secret: bool,
    least: f64,
    most: f64,
    mean: f64,
    /// The sum of the squared deviations from the mean, by Welford's method (1962).
    squares: f64,
    /// Its calls, halved at each eviction, so that a statement that is no longer run makes room at last.
    weight: u64,
}

#[derive(Default)]
pub struct Statements {
    parts: [Mutex<HashMap<Key, Entry>>; PARTS],
    evictions: Counter,
    /// When all entries were last discarded, microseconds since 1970.
    reset_us: AtomicI64,
}

impl Statements {
    /// Adds one execution of a statement to its statistics: the duration `took_ns` and the row count `rows`. `text` is
    /// called for the SQL text only if `key` has no statistics yet.
    pub fn record(
        &self,
        key: Key,
        took_ns: u64,
        rows: u64,
        examined: &Examined,
        text: impl FnOnce() -> String,
    ) {
        let ms = took_ns as f64 / 1e6;
        let mut part = lock(&self.parts[key.query_id as usize % PARTS]);
        if part.len() >= PART_ENTRIES_MAX && !part.contains_key(&key) {
            evict(&mut part);
            self.evictions.add(1);
        }
        let entry = part.entry(key).or_insert_with(|| Entry {
            text: shortened(&text()).into(),
            least: ms,
            ..Entry::default()
        });
        entry.calls += 1;
        entry.weight += 1;
        entry.rows += rows;
        entry.examined += examined.rows();
        entry.is_secret |= examined.is_secret();
        (entry.least, entry.most) = (entry.least.min(ms), entry.most.max(ms));
        let deviation = ms - entry.mean;
        entry.mean += deviation / entry.calls as f64;
        entry.squares += deviation * (ms - entry.mean);
    }

    /// Discards the statistics of the statements that match the filter `only`, which is
    /// `[role OID, database OID, query id]`. A 0 matches anything. If all three are 0, `now_us` is recorded as the time of
    /// the last reset.
    pub fn reset(&self, only: [i64; 3], now_us: i64) {
        let differs = |key: &Key| {
            let own = [
                key.role.0.into(),
                key.database.oid().into(),
                key.query_id as i64,
            ];
            own.into_iter()
                .zip(only)
                .any(|(own, wanted)| wanted != 0 && own != wanted)
        };
        for part in &self.parts {
            lock(part).retain(|key, _| differs(key));
        }
        if only == [0; 3] {
            self.evictions.set(0);
            self.reset_us.store(now_us, Ordering::Relaxed);
        }
    }

    /// Returns the rows of `pg_stat_statements` that a role sees in a database. A superuser sees all. Other roles see no
    /// rows of other databases, and no query text or examined rows of other roles. A role that a row policy restricts sees
    /// no counts of rows at all. `pg_read_all_stats` shows everything but more examined rows.
    pub(in crate::node) fn rows(&self, reader: &Authority, catalog: &Snapshot) -> Vec<Fields> {
        let (database, is_restricted) = (catalog.database_id(), has_hidden_data(reader, catalog));
        let shows_rows = !super::hides_totals(reader, catalog);
        let mut all = Vec::new();
        for part in &self.parts {
            let part = lock(part);
            let seen = part
                .iter()
                .filter(|(key, _)| reader.reads_all_stats() || key.database == database);
            all.extend(seen.map(|(key, entry)| (*key, entry.clone())));
        }
        let row = |(key, entry): (Key, Entry)| {
            let is_own = reader.role == key.role;
            let is_shown = reader.reads_all_stats() || is_own;
            let text = if is_shown {
                &entry.text
            } else {
                "<insufficient privilege>"
            };
            let calls = entry.calls as f64;
            let is_counted = reader.is_superuser || is_own && !is_restricted && !entry.is_secret;
            vec![
                ("userid", i64::from(key.role.0).into()),
                ("dbid", i64::from(key.database.oid()).into()),
                ("toplevel", true.into()),
                ("queryid", is_shown.then_some(key.query_id as i64).into()),
                ("query", text.into()),
                ("calls", (entry.calls as i64).into()),
                ("total_exec_time", (entry.mean * calls).into()),
                ("min_exec_time", entry.least.into()),
                ("max_exec_time", entry.most.into()),
                ("mean_exec_time", entry.mean.into()),
                ("stddev_exec_time", (entry.squares / calls).sqrt().into()),
                ("rows", shows_rows.then_some(entry.rows as i64).into()),
                (
                    "rows_examined",
                    is_counted.then_some(entry.examined as i64).into(),
                ),
            ]
        };
        all.into_iter().map(row).collect()
    }

    /// The row of `pg_stat_statements_info`.
    pub(in crate::node) fn info(&self) -> Fields {
        let reset = Value::TimestampTz(self.reset_us.load(Ordering::Relaxed));
        vec![("dealloc", self.evictions.value()), ("stats_reset", reset)]
    }
}

/// Discards the twentieth of a part that has the least weight.
fn evict(part: &mut HashMap<Key, Entry>) {
    let mut weights: Vec<(u64, Key)> = part
        .iter()
        .map(|(key, entry)| (entry.weight, *key))
        .collect();
    weights.sort_unstable_by_key(|(weight, key)| (*weight, key.query_id));
    for (_, key) in &weights[..weights.len() / 20] {
        part.remove(key);
    }
    part.values_mut()
        .for_each(|entry| entry.weight = entry.weight.div_ceil(2));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_bounded_and_frequent_ones_stay() {
        let statements = Statements::default();
        let key = |query_id| Key {
            role: RoleId::OWNER,
            database: DatabaseId::DEFAULT,
            query_id,
        };
        let examined = Examined::new(RoleId::OWNER);
        for query_id in 1..3 * STATEMENT_STATISTICS_MAX as u64 {
            statements.record(key(0), 1, 1, &examined, || "frequent".into());
            statements.record(key(query_id), 1, 1, &examined, String::new);
        }
        let kept: usize = statements.parts.iter().map(|part| lock(part).len()).sum();
        assert!(kept <= STATEMENT_STATISTICS_MAX && statements.evictions.get() > 0);
        let calls = lock(&statements.parts[0])[&key(0)].calls;
        assert_eq!(calls, 3 * STATEMENT_STATISTICS_MAX as u64 - 1);
    }
}
