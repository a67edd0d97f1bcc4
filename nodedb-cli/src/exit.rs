//! How a command of `ndb` ends.

/// What the process ends with.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Good = 0,
    CommandFailed = 1,
    ConnectionLost = 2,
    StatementFailed = 3,
    /// Of an import, by SIGINT.
    Interrupted = crate::load::watch::INTERRUPTED,
}
