//! Reads the body of a request within its size limit and the node's limit for large buffers, and decodes it without
//! occupying the listener ([`decode`]).

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, StatusCode, header};
use futures::StreamExt;
use nodedb_bridge::schedule::thread_cpu_ns;
use nodedb_transaction::node::principal::Principal;
use nodedb_types::{Failure, Result, SqlState, threshold, untrusted_json};
use serde::de::DeserializeOwned;

use super::decoded::BodyMemory;
use super::paced::paced;
use super::{BODY_BYTES_MAX, Server};
use crate::buffers::{Buffers, Counted};
use crate::login::Admitted;
use crate::shared::Listening;

/// How often the credentials of a request are checked again while its body arrives.
const LOGIN_CHECK: Duration = Duration::from_secs(1);

/// So many chunks of a body are read without a pause, so that a cancel or a commit is never delayed.
const UNPACED_CHUNKS: u64 = 16;

/// A body of this size is decoded on another thread. A smaller one takes at most a few milliseconds.
const LARGE_BYTES: usize = 128 << 10;

/// A refusal with its status.
pub(super) type Refused = (StatusCode, Failure);

pub(super) fn refused(failure: Failure) -> Refused {
    (super::status_of(failure.code()), failure)
}

/// Runs `work`, whose time grows with a body of `bytes`. For a large body it runs on an offload thread, at the cost of
/// `principal`. A client that has not logged in must not be able to send a large body.
pub(super) async fn decode<T: Send + 'static>(
    server: &Server,
    principal: Option<&Principal>,
    bytes: usize,
    work: impl FnOnce() -> Result<T, Refused> + Send + 'static,
) -> Result<T, Refused> {
    let node = &server.node;
    let threads = node.offload.get();
    let threads = threads.filter(|_| bytes >= threshold(LARGE_BYTES, 256));
    let Some((threads, principal)) = threads.zip(principal) else {
        return work();
    };
    let allowance = principal.allowance(node);
    let throttle = allowance.and_then(|own| own.throttle(node.clock.time()));
    let job = threads.start(node.account(principal.claimant()), move || {
        let from_ns = thread_cpu_ns();
        let decoded = work();
        if let Some(throttle) = throttle {
            throttle.charge(thread_cpu_ns() - from_ns);
        }
        Ok(decoded)
    });
    job.map_err(refused)?.await.map_err(refused)?
}

/// The complete body of an HTTP request, or the error from reading it. The error is 54000 if the body is too long, and
/// 53200 if memory is short. It is 08P01 if the client stops sending, and 28000 if its credentials were revoked during the
/// read.
pub(super) struct Received(pub Result<Bytes>);

impl FromRequest<Server> for Received {
    type Rejection = !;

    async fn from_request(request: Request, server: &Server) -> Result<Received, !> {
        Ok(Received(bytes(request, server, BODY_BYTES_MAX).await))
    }
}

/// Reads a body of at most `bytes_max` bytes. The errors are those of [`Received`].
pub(super) async fn bytes(request: Request, server: &Server, bytes_max: usize) -> Result<Bytes> {
    let buffers = buffers_of(&request, server);
    read(request, server, &buffers, bytes_max).await
}

/// The `Content-Type` in lower case, without its parameters.
pub(super) fn media_type(headers: &HeaderMap) -> String {
    let declared = headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok());
    let kind = declared.and_then(|declared| declared.split(';').next());
    kind.unwrap_or_default().trim().to_ascii_lowercase()
}

/// Reads and decodes a JSON body of at most `bytes_max` bytes. Its `Content-Type` must be `application/json`, which a
/// cross-site HTML form cannot send. The caller must keep the [`BodyMemory`] for as long as it holds the decoded values.
pub(super) async fn json<T: DeserializeOwned + Send + 'static>(
    request: Request,
    server: &Server,
    bytes_max: usize,
) -> Result<(T, BodyMemory), Refused> {
    if media_type(request.headers()) != "application/json" {
        let failure = Failure::new(
            SqlState::ProtocolViolation,
            "the body must be declared as JSON",
        );
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, failure));
    }
    let buffers = buffers_of(&request, server);
    let principal = request.extensions().get::<Principal>().cloned();
    let is_restricted = principal.as_ref().is_some_and(Principal::is_restricted);
    let body = read(request, server, &buffers, bytes_max)
        .await
        .map_err(refused)?;
    let bytes = body.len();
    let work = move || parse(&body, &buffers, is_restricted);
    decode(server, principal.as_ref(), bytes, work).await
}

fn parse<T: DeserializeOwned>(
    body: &Bytes,
    buffers: &Arc<Buffers>,
    is_restricted: bool,
) -> Result<(T, BodyMemory), Refused> {
    let mut memory = BodyMemory::new(body, buffers);
    memory.count(body).map_err(refused)?;
    if is_restricted {
        memory.check_restricted().map_err(refused)?;
    }
    let invalid = |why: &dyn std::fmt::Display| {
        let failure = Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid request body: {why}"),
        );
        (StatusCode::BAD_REQUEST, failure)
    };
    // serde would take an array for the fields of a struct.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(invalid(&"a JSON object was expected"));
    }
    untrusted_json::check_names(body).map_err(|error| invalid(&error))?;
    let decoded = serde_json::from_slice(body).map_err(|error| invalid(&error))?;
    Ok((decoded, memory))
}

pub(super) fn incomplete() -> Failure {
    Failure::new(SqlState::ProtocolViolation, "incomplete request body")
}

fn buffers_of(request: &Request, server: &Server) -> Arc<Buffers> {
    let shared = server.node.shared();
    match request.extensions().get::<Principal>() {
        Some(principal) => shared.buffers.of(principal.claimant()),
        None => shared.buffers.clone(),
    }
}

async fn read(
    request: Request,
    server: &Server,
    buffers: &Arc<Buffers>,
    bytes_max: usize,
) -> Result<Bytes> {
    let login = request.extensions().get::<Admitted>().cloned();
    let principal = request.extensions().get::<Principal>();
    let allowance = principal.and_then(|own| own.allowance(&server.node));
    let throttle = allowance.and_then(|own| own.throttle(server.node.clock.time()));
    let mut chunks = request.into_body().into_data_stream();
    let (mut body, mut counted) = (Vec::new(), Counted::new(buffers));
    // The client decides how long its body takes, and it has no session yet that could be ended.
    let check_login = || (login.as_ref()).map_or(Ok(()), |login| login.check(&server.node));
    // reason: nothing announces that credentials are revoked.
    let mut checks =
        tokio::time::interval_at(tokio::time::Instant::now() + LOGIN_CHECK, LOGIN_CHECK);
    for count in 0.. {
        let next = tokio::select! {
            biased;
            next = paced(throttle.as_ref().filter(|_| count > UNPACED_CHUNKS), chunks.next()) => next,
            _ = checks.tick() => {
                check_login()?;
                continue;
            }
        };
        let Some(chunk) = next else { break };
        let chunk = chunk.map_err(|_| incomplete())?;
        if body.len() + chunk.len() > bytes_max {
            return Err(too_long(bytes_max));
        }
        counted.resize(body.len() + chunk.len())?;
        body.extend_from_slice(&chunk);
    }
    check_login()?;
    Ok(counted.attach(body))
}

pub(super) fn too_long(bytes_max: usize) -> Failure {
    let message = format!("the body is longer than {bytes_max} bytes");
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Send the rows in several requests, or use COPY over PostgreSQL's protocol.")
}
