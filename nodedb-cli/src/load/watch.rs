//! Tracks the progress of an import and handles SIGINT.
//!
//! SIGINT stops the import between two rows. The running statement finishes, and the error reports what was committed.
//! If the import hangs on a pipe or on the server, it ends after a short wait, or at once on a second SIGINT.

use std::fmt;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The exit code that shells report for a program that SIGINT has ended.
pub const INTERRUPTED: u8 = 130;
/// How long the statement under way is waited for.
const GRACE: Duration = Duration::from_secs(5);

/// The progress of an import, which it shares with its signal handler.
#[derive(Default)]
pub struct Progress {
    committed: AtomicU64,
    stopped: AtomicBool,
}

/// The error of an interrupted import, with the number of rows that were committed.
#[derive(Debug)]
pub struct Interrupted {
    committed: u64,
}

impl fmt::Display for Interrupted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "interrupted; {} committed", rows_were(self.committed))
    }
}

impl std::error::Error for Interrupted {}

/// Formats a row count with its verb, as in `1 row was` or `2 rows were`.
pub fn rows_were(rows: u64) -> String {
    match rows {
        1 => "1 row was".to_owned(),
        n => format!("{n} rows were"),
    }
}

impl Progress {
    pub(super) fn add(&self, rows: u64) {
        self.committed.fetch_add(rows, Ordering::Relaxed);
    }

    /// Fails if the import was told to stop.
    pub(super) fn check(&self) -> Result<(), Interrupted> {
        if self.stopped.load(Ordering::Relaxed) {
            Err(self.interrupted())
        } else {
            Ok(())
        }
    }

    /// Returns the error for an interrupted import, with the number of rows committed so far.
    pub fn interrupted(&self) -> Interrupted {
        Interrupted {
            committed: self.committed.load(Ordering::Relaxed),
        }
    }

    /// Waits for SIGINT and then tells the import to stop.
    pub async fn watch(self: Arc<Progress>) {
        if tokio::signal::ctrl_c().await.is_err() {
            return;
        }
        self.stopped.store(true, Ordering::Relaxed);
        tokio::select! {
            // reason: the import may hang in a read that nothing else ends.
            () = tokio::time::sleep(GRACE) => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        // Without a standard error there is nobody to tell.
        let _ = writeln!(std::io::stderr(), "ndb: {}", self.interrupted());
        std::process::exit(INTERRUPTED.into());
    }
}
