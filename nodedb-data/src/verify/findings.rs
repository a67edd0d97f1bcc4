//! The problems that a verification has found.

use std::fmt::Display;
use std::path::Path;

use nodedb_types::{Failure, Result, SqlState};

/// Problems that an error message names. It counts the others.
const NAMED_MAX: usize = 16;

/// The result of verifying a backup or a data directory.
#[derive(Default)]
pub struct Findings {
    /// The problems found. Each message names the file concerned.
    pub problems: Vec<String>,
    pub files: u64,
    pub bytes: u64,
}

impl Findings {
    /// Takes damage as a problem. Other failures are returned.
    pub fn note<T>(&mut self, checked: Result<T>) -> Result<Option<T>> {
        match checked {
            Ok(value) => Ok(Some(value)),
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                let detail = failure.detail().map(|detail| format!(" ({detail})"));
                let detail = detail.unwrap_or_default();
                self.problems.push(format!("{}{detail}", failure.message()));
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    pub fn add(&mut self, path: &Path, problem: impl Display) {
        self.problems.push(format!("{}: {problem}", path.display()));
    }

    /// Fails with XX001 if there is a problem. The message names the problems.
    pub fn require_none(&self) -> Result<()> {
        let (named, others) = self.problems.split_at(self.problems.len().min(NAMED_MAX));
        let message = match (named, others.len()) {
            ([], _) => return Ok(()),
            (_, 0) => named.join("; "),
            (_, more) => format!("{}; and {more} more", named.join("; ")),
        };
        Err(Failure::new(SqlState::DataCorrupted, message))
    }
}
