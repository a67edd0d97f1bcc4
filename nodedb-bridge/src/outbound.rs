//! Requests to other servers, as webhooks, models and subscriptions need them. `nodedb-protocol` implements these traits.

use std::time::Duration;

use bytes::BytesMut;
use futures::future::LocalBoxFuture;
use nodedb_types::replication::connection::{Address, ConnectionString};
use nodedb_types::{Failure, Result, SqlState};

pub trait Outbound: Send + Sync {
    /// Checks the URL of an outbound request. Fails with 22023 if it is malformed, and with 42501 if its address is not
    /// allowed. A host name is checked later, each time it is resolved.
    fn check(&self, url: &str) -> Result<()>;

    fn client(&self) -> Box<dyn Client>;

    /// Creates an HTTP client that may connect to this URL's host even if the host has a private address. Fails with 22023
    /// for a malformed URL.
    fn trusting_client(&self, url: &str) -> Result<Box<dyn Client>>;

    /// Opens a byte stream to a server that speaks PostgreSQL's protocol, with the TLS that `options` asks for. The caller
    /// logs in. Fails with 42501 if the address is not allowed, and else with 08006. There is no timeout.
    fn connect<'a>(
        &'a self,
        address: &'a Address,
        options: &'a ConnectionString,
    ) -> LocalBoxFuture<'a, Result<ByteStream>>;
}

/// The two directions of a connection, which can be used at the same time. Dropping both closes it.
pub struct ByteStream {
    pub incoming: Box<dyn Incoming>,
    pub outgoing: Box<dyn Outgoing>,
    /// The hash of the server's TLS certificate, for channel binding.
    pub certificate_hash: Option<Vec<u8>>,
}

pub trait Incoming {
    /// Appends at least one byte to `buffer`. Fails with 08006 if the connection has ended. Dropping the future loses nothing.
    fn read<'a>(&'a mut self, buffer: &'a mut BytesMut) -> LocalBoxFuture<'a, Result<()>>;
}

pub trait Outgoing {
    /// Sends all of `bytes`. Fails with 08006 if the connection has ended.
    fn write<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, Result<()>>;
}

/// Creates the 08006 error for a connection to a publisher that cannot be made, or has ended.
pub fn disconnected(cause: impl std::fmt::Display) -> Failure {
    let message = format!("the connection to the publisher has failed: {cause}");
    Failure::new(SqlState::ConnectionFailure, message)
}

/// An HTTP client that sends one request at a time and reuses its connection.
pub trait Client {
    /// Sends a request and returns the response. There is no timeout, and dropping the future closes the connection.
    fn send<'a>(&'a mut self, request: &'a Request<'a>) -> LocalBoxFuture<'a, Result<Answer>>;
}

pub struct Request<'a> {
    pub url: &'a str,
    pub headers: &'a [(&'a str, String)],
    /// The JSON body of a `POST` request. `None` makes it a `GET` request.
    pub body: Option<&'a str>,
    /// The maximum size in bytes of the body of a 2xx response. A longer body fails the request. With `None`, the body is
    /// discarded.
    pub answer_bytes_max: Option<usize>,
}

pub struct Answer {
    pub status: u16,
    pub retry_after: Option<Duration>,
    /// The URL that an HTTP redirect points to. The HTTP client does not follow redirects.
    pub location: Option<String>,
    /// The response body. It is empty unless the request set `answer_bytes_max`. For a status other than 2xx, only a short
    /// body is kept.
    pub body: Vec<u8>,
}

/// Creates the 39000 error for an outbound request that the receiving server did not accept.
pub fn undelivered(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ExternalRoutineInvocationException, message)
}

const BROKEN: &str = "the request has failed";

/// Creates the 39000 error for a connection that has ended before the answer.
pub fn broken<E: std::fmt::Display>(cause: E) -> Failure {
    undelivered(format!("{BROKEN}: {cause}"))
}

/// Whether a failure comes from [`broken`].
pub fn is_broken(failure: &Failure) -> bool {
    failure.message().starts_with(BROKEN)
}
