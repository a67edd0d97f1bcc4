//! Requests to other servers, as webhooks and models need them. `nodedb-protocol` implements these traits.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_types::{Failure, Result, SqlState};

pub trait Outbound: Send + Sync {
    /// Fails with 22023 for a malformed URL, and with 42501 if it has an address that is not allowed. A host name is
    /// checked whenever it is resolved.
    fn check(&self, url: &str) -> Result<()>;

    fn client(&self) -> Box<dyn Client>;

    /// A client that may connect to the host of this URL, also a private one. Fails with 22023 for a malformed URL.
    fn trusting_client(&self, url: &str) -> Result<Box<dyn Client>>;
}

/// Sends one request at a time, and keeps its connection between them.
pub trait Client {
    /// It has no timeout. Dropping the future closes the connection.
    fn send<'a>(&'a mut self, request: &'a Request<'a>) -> LocalBoxFuture<'a, Result<Answer>>;
}

pub struct Request<'a> {
    pub url: &'a str,
    pub headers: &'a [(&'a str, String)],
    /// JSON for a `POST`; `None` for a `GET`.
    pub body: Option<&'a str>,
    /// With this, the body of an answer with a status of 2xx is read, and a longer one fails.
    pub answer_bytes_max: Option<usize>,
}

pub struct Answer {
    pub status: u16,
    pub retry_after: Option<Duration>,
    /// The target of a redirect, which the client does not follow.
    pub location: Option<String>,
    /// Empty unless the request has asked for it. With another status than 2xx, it is there only if it is short.
    pub body: Vec<u8>,
}

/// The failure of a request that the receiver has not accepted.
pub fn undelivered(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ExternalRoutineInvocationException, message)
}
