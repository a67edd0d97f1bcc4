//! Requests to other servers, as webhooks need them. `nodedb-protocol` implements these traits.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_types::{Failure, Result, SqlState};

pub trait Outbound: Send + Sync {
    /// Fails with 22023 for a malformed URL, and with 42501 if it has an address that is not allowed. A host name is
    /// checked whenever it is resolved.
    fn check(&self, url: &str) -> Result<()>;

    fn client(&self) -> Box<dyn Client>;
}

/// Sends one request at a time, and keeps its connection between them.
pub trait Client {
    /// It has no timeout. Dropping the future closes the connection.
    fn post<'a>(&'a mut self, post: &'a Post<'a>) -> LocalBoxFuture<'a, Result<Answer>>;
}

pub struct Post<'a> {
    pub url: &'a str,
    pub headers: &'a [(&'a str, String)],
    /// JSON.
    pub body: &'a str,
}

pub struct Answer {
    pub status: u16,
    pub retry_after: Option<Duration>,
}

/// The failure of a request that the receiver has not accepted.
pub fn undelivered(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ExternalRoutineInvocationException, message)
}
