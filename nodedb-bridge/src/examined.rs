//! Counts the rows that a statement examines, for `EXPLAIN ANALYZE` and `pg_stat_statements`.
//!
//! Only a measured statement has a counter. All of its accounts refer to that counter, including the accounts of its
//! nested statements, so cores and executor threads reach it without a message. They add to it as they work. A scan that
//! is abandoned has therefore been counted too.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use nodedb_types::RoleId;

/// The number of rows and index entries that one statement has examined, on all threads.
#[derive(Debug)]
pub struct Examined {
    rows: AtomicU64,
    /// The role that began the statement.
    role: RoleId,
    is_secret: AtomicBool,
}

impl Examined {
    /// Creates the counter of a statement that `role` runs.
    pub fn new(role: RoleId) -> Examined {
        Examined {
            rows: AtomicU64::new(0),
            role,
            is_secret: AtomicBool::new(false),
        }
    }

    pub fn add(&self, rows: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
    }

    pub fn rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }

    /// Records that the statement, or a statement inside it, runs as `role`. The count becomes secret if that is another
    /// role than the one that began the statement, or if a policy or a barrier view hides rows from it (`hides_rows`).
    pub fn note_reader(&self, role: RoleId, hides_rows: bool) {
        if hides_rows || role != self.role {
            self.is_secret.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the count may depend on rows that the statement's role cannot read. Only a superuser may see it then.
    pub fn is_secret(&self) -> bool {
        self.is_secret.load(Ordering::Relaxed)
    }
}
