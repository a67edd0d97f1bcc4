//! InfluxDB's line protocol over plain TCP.
//!
//! The server sends no acknowledgements; a client that needs them must use HTTP. Lines are written in batches, when the
//! input pauses or a batch is full. Rejected lines are logged. If nothing can be written, the server closes the
//! connection, so that the client keeps its points.
//!
//! If the node requires a password, the first line must be an HTTP `Authorization` header, such as
//! `Authorization: Token ndbt_…`, unless a client certificate names a user. Such a line is never a valid point.
//!
//! Any web page can make a browser send an HTTP request to this port. Its body and its headers may be valid points, so a
//! connection that begins like such a request is refused.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::log::Author;
use nodedb_control::session::Session;
use nodedb_control::worker::pool::{self, Purpose};
use nodedb_transaction::node::activity::{Origin, Protocol};
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::node::{Node, Worker};
use nodedb_types::role::OWNER;
use nodedb_types::{Failure, Result, SqlState};
use tokio::io::AsyncReadExt;

use super::{Precision, Target, complete};
use crate::handover::hand_over;
use crate::login::{self, Credentials, Demand};
use crate::shared::Listening;
use crate::stream::Stream;
use crate::{line, relay};

/// What the first line begins with when the client logs in.
const LOGIN: &[u8] = b"authorization:";
/// The beginnings of the requests that a browser sends without the server's consent. The rest of the line can be very long.
const HTTP_REQUESTS: [&[u8]; 4] = [b"GET /", b"HEAD /", b"POST /", b"OPTIONS /"];
/// A batch is written when there are so many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes that are read at a time.
const READ_BYTES: usize = 64 << 10;
/// How long a batch waits for more lines.
const PAUSE: Duration = Duration::from_millis(50);

/// Serves one line protocol client until it disconnects or the node stops.
pub fn serve(stream: Stream, worker: Rc<Worker>) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let (client, node) = (stream.client(), &worker.node);
        let mut incoming = Incoming {
            stream,
            bytes: Vec::new(),
        };
        let logged_in = node
            .shutdown
            .unless_begun(log_in(node, &mut incoming), || true);
        let (origin, principal) = match logged_in.await {
            Some(Ok(Some(login))) => login,
            Some(Err(failure)) => return log_refusal(client, &failure),
            Some(Ok(None)) | None => return,
        };
        let Incoming { stream, bytes } = incoming;
        let purpose = Purpose::of(principal.claimant());
        let serve = move |stream: Stream, worker: Rc<Worker>| -> LocalBoxFuture<'static, ()> {
            Box::pin(async move {
                let idle = Cell::new(true);
                let served = run(
                    Incoming { stream, bytes },
                    &worker,
                    origin,
                    &principal,
                    &idle,
                );
                let served = worker.node.shutdown.unless_begun(served, || idle.get());
                if let Some(Err(failure)) = served.await {
                    log_refusal(client, &failure);
                }
            })
        };
        match pool::of_listener() {
            Some(pool) => hand_over(pool, purpose, stream, serve).await,
            None => serve(stream, worker).await,
        }
    })
}

fn log_refusal(client: Option<SocketAddr>, failure: &Failure) {
    let author = Author::of_client(client);
    let client = client.map(|client| client.to_string());
    author.logs(|| tracing::warn!(client, "points over TCP are refused: {failure}"));
}

/// What a client has sent and what of it is not written yet.
struct Incoming {
    stream: Stream,
    bytes: Vec<u8>,
}

impl Incoming {
    /// Waits for more; false at the end.
    async fn read(&mut self) -> bool {
        self.bytes.reserve(READ_BYTES);
        // A connection that is broken has ended, too.
        matches!(self.stream.read_buf(&mut self.bytes).await, Ok(1..))
    }

    /// The first line, if it is a login. Fails with 08P01 if it begins an HTTP request.
    async fn first_line(&mut self) -> Result<Option<Vec<u8>>> {
        if !self.read().await {
            return Ok(None);
        }
        loop {
            let bytes = &self.bytes[..];
            if HTTP_REQUESTS.iter().any(|start| bytes.starts_with(start)) {
                let message = "this port does not accept HTTP requests";
                return Err(Failure::new(SqlState::ProtocolViolation, message));
            }
            let may_be_http = HTTP_REQUESTS.iter().any(|start| start.starts_with(bytes));
            let end = self.bytes.iter().position(|byte| *byte == b'\n');
            let known = self.bytes.len().min(LOGIN.len());
            if !may_be_http && !self.bytes[..known].eq_ignore_ascii_case(&LOGIN[..known]) {
                return Ok(None);
            }
            if let Some(end) = end {
                return Ok(Some(self.bytes.drain(..=end).collect()));
            }
            if self.bytes.len() > login::MESSAGE_BYTES_MAX || !self.read().await {
                let message = "the first line is incomplete";
                return Err(Failure::new(SqlState::ProtocolViolation, message));
            }
        }
    }
}

/// Opens the connection and authenticates its client. Returns `None` if this node has nothing more to do for it.
async fn log_in(node: &Node, incoming: &mut Incoming) -> Result<Option<(Origin, Principal)>> {
    let tls = node.shared().tls.get();
    // Why a handshake has failed is logged there.
    if incoming.stream.open(tls, Protocol::Points).await.is_err() {
        return Ok(None);
    }
    if !relay::is_served_here(node, &mut incoming.stream, Protocol::Points).await {
        return Ok(None);
    }
    let origin = incoming.stream.origin(node, Protocol::Points);
    login::check_encrypted(origin)?;
    let principal = known(node, incoming, origin).await?;
    incoming.stream.admission.log_in(node, &principal.role)?;
    Ok(Some((origin, principal)))
}

async fn run(
    mut incoming: Incoming,
    worker: &Rc<Worker>,
    origin: Origin,
    principal: &Principal,
    idle: &Cell<bool>,
) -> Result<()> {
    let mut session = Session::open(worker, origin, principal, [], Vec::new())?;
    let target = Target::new("", Precision::NANOSECONDS);
    // Whether there are lines to write.
    let (mut is_open, mut is_due) = (true, !incoming.bytes.is_empty());
    while is_open {
        let more = if is_due {
            // reason: nothing tells whether more lines are to come.
            tokio::time::timeout(PAUSE, incoming.read()).await.ok()
        } else {
            Some(incoming.read().await)
        };
        is_open = more != Some(false);
        is_due = more == Some(true);
        if is_due && incoming.bytes.len() < BATCH_BYTES {
            continue;
        }
        let end = match complete(&incoming.bytes) {
            // The last line need not end. One that is longer than a batch is bad.
            _ if !is_open => incoming.bytes.len(),
            0 if incoming.bytes.len() >= BATCH_BYTES => incoming.bytes.len(),
            end => end,
        };
        if end == 0 {
            continue;
        }
        idle.set(false);
        let written = line::write(&mut session, &target, &incoming.bytes[..end]).await?;
        idle.set(true);
        incoming.bytes.drain(..end);
        if written.refused_count > 0 {
            let client = origin.client.map(|client| client.to_string());
            let count = written.refused_count;
            session.activity().author.logs(|| {
                tracing::warn!(
                    client,
                    count,
                    "points were skipped: {}",
                    written.complaint()
                );
            });
        }
    }
    Ok(())
}

/// Finds out as which role a client writes.
async fn known(node: &Node, incoming: &mut Incoming, origin: Origin) -> Result<Principal> {
    let certified = incoming.stream.certified();
    let certified = certified.as_deref();
    let demand = || login::demand(node, certified.unwrap_or(OWNER), origin, certified);
    let line = match &demand()? {
        // It may have nothing to write for a long time.
        Demand::Nothing(principal) => {
            incoming.stream.admission.log_in(node, &principal.role)?;
            incoming.first_line().await?
        }
        // reason: a client that does not say who it is holds a connection.
        Demand::Password(_) => {
            let line = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, incoming.first_line());
            line.await.unwrap_or(Ok(None))?
        }
    };
    let Some(line) = line else {
        // The role may have changed during the wait.
        return match demand()? {
            Demand::Nothing(principal) => Ok(principal),
            Demand::Password(_) => {
                let refusal =
                    Failure::new(SqlState::InvalidAuthorization, "authentication required")
                        .with_hint("The first line must be \"Authorization: Token …\".");
                Err(login::explained(node, origin, refusal))
            }
        };
    };
    match Credentials::read(line[LOGIN.len()..].trim_ascii()) {
        Some(Credentials::Password { user, password }) => {
            let admission = &incoming.stream.admission;
            login::with_password(node, admission, &user, &password, origin, certified).await
        }
        Some(Credentials::Token(token)) => match login::with_token(node, &token, origin).await? {
            own if own.is_restricted() => {
                Err(nodedb_query::restricted::refused("the line protocol"))
            }
            own => Ok(own),
        },
        None => Err(Failure::new(
            SqlState::InvalidAuthorization,
            "invalid Authorization line",
        )),
    }
}
