//! Messages to a client that do not end its statement.

use crate::failure::Failure;

/// The severity of a notice. The variants are in ascending order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    Debug,
    Log,
    Info,
    Notice,
    Warning,
}

impl Level {
    /// The name of the severity level as clients see it, such as `WARNING`.
    pub fn name(self) -> &'static str {
        match self {
            Level::Debug => "DEBUG",
            Level::Log => "LOG",
            Level::Info => "INFO",
            Level::Notice => "NOTICE",
            Level::Warning => "WARNING",
        }
    }

    /// Looks up a severity level by its name, ignoring case.
    pub fn named(name: &str) -> Option<Level> {
        use Level::{Debug, Info, Log, Notice, Warning};
        let mut all = [Debug, Log, Info, Notice, Warning].into_iter();
        all.find(|level| level.name().eq_ignore_ascii_case(name))
    }
}

/// A message to the client that does not end its statement, such as a warning. It has the same fields as an error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    pub level: Level,
    pub report: Failure,
}
