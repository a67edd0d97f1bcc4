//! How a command of `ndb` ends.

/// The exit status of an `ndb` command.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Good = 0,
    CommandFailed = 1,
    ConnectionLost = 2,
    StatementFailed = 3,
    /// A signal has ended an import, or the work on a fork.
    Interrupted = crate::load::watch::INTERRUPTED,
}

impl Exit {
    /// The status after a statement of `client` has failed.
    pub fn after_failure(client: &tokio_postgres::Client) -> Exit {
        if client.is_closed() {
            Exit::ConnectionLost
        } else {
            Exit::StatementFailed
        }
    }
}
