//! The prepared statements and cursors of a session, for `pg_prepared_statements` and `pg_cursors`.
//!
//! Listeners and the session keep these objects in several places. Each object holds a [`Listing`], and is listed for
//! as long as it lives.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_expr::catalog::{Fields, StateView};
use nodedb_types::Value;

/// The details that are listed for a prepared statement or a cursor, besides its name and text.
pub enum Details {
    Statement {
        /// The type OIDs of the statement's parameters.
        parameters: Vec<u32>,
        /// The `PREPARE … AS ` prefix of the statement's text, if it was prepared with SQL. The rest of the text is stored
        /// separately.
        head: Option<String>,
    },
    Cursor {
        is_held: bool,
        is_binary: bool,
        scrolls: bool,
    },
}

struct Entry {
    name: String,
    text: Arc<str>,
    created_us: i64,
    details: Details,
    runs: Arc<AtomicU64>,
}

/// The list of one session's prepared statements and cursors, oldest first.
#[derive(Clone, Default)]
pub struct Listed(Arc<Mutex<BTreeMap<u64, Entry>>>);

/// A handle that keeps a prepared statement or a cursor in its session's list. Dropping the handle removes the entry.
pub struct Listing {
    list: Listed,
    number: u64,
    runs: Arc<AtomicU64>,
}

impl Listed {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, name: &str, text: Arc<str>, details: Details, created_us: i64) -> Listing {
        let (mut all, runs) = (self.lock(), Arc::<AtomicU64>::default());
        let number = all.last_key_value().map_or(0, |(last, _)| last + 1);
        let entry = Entry {
            name: name.to_owned(),
            text,
            created_us,
            details,
            runs: runs.clone(),
        };
        all.insert(number, entry);
        let list = self.clone();
        Listing { list, number, runs }
    }

    pub(super) fn rows(&self, view: StateView) -> Vec<Fields> {
        let is_wanted = |entry: &&Entry| {
            matches!(entry.details, Details::Cursor { .. }) == (view == StateView::Cursors)
        };
        self.lock()
            .values()
            .filter(is_wanted)
            .map(Entry::row)
            .collect()
    }
}

impl Entry {
    fn row(&self) -> Fields {
        let mut row: Fields = vec![("name", self.name.as_str().into())];
        let created = Value::TimestampTz(self.created_us);
        match &self.details {
            Details::Statement { parameters, head } => {
                let types: Vec<i64> = parameters.iter().map(|oid| i64::from(*oid)).collect();
                // A statement is planned for the values of each run.
                let runs = self.runs.load(Ordering::Relaxed) as i64;
                let custom = if types.is_empty() { 0 } else { runs };
                row.extend([
                    ("prepare_time", created),
                    ("parameter_types", types.into()),
                    ("from_sql", head.is_some().into()),
                    (
                        "statement",
                        [head.as_deref().unwrap_or_default(), &*self.text]
                            .concat()
                            .into(),
                    ),
                    ("generic_plans", (runs - custom).into()),
                    ("custom_plans", custom.into()),
                ]);
            }
            &Details::Cursor {
                is_held,
                is_binary,
                scrolls,
            } => row.extend([
                ("statement", Value::from(&*self.text)),
                ("is_holdable", is_held.into()),
                ("is_binary", is_binary.into()),
                ("is_scrollable", scrolls.into()),
                ("creation_time", created),
            ]),
        }
        row
    }
}

impl Listing {
    /// Increments the execution count of the prepared statement that this handle refers to.
    pub fn count_run(&self) {
        self.runs.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.list.lock().remove(&self.number);
    }
}
