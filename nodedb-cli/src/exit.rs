//! How a command of `ndb` ends.

/// The exit status of an `ndb` command.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Good = 0,
    CommandFailed = 1,
    ConnectionLost = 2,
    StatementFailed = 3,
    /// An import was interrupted by SIGINT.
    Interrupted = crate::load::watch::INTERRUPTED,
}
