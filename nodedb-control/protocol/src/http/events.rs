//! CDC over HTTP. `GET /v1/streams` lists the change streams, and `GET /v1/streams/{name}/events` sends one of them as
//! server-sent events.
//!
//! The id of an event is its commit timestamp. A client that reconnects with `Last-Event-ID` gets that whole commit
//! again, and what follows. A new client begins at `?since=`, or at the oldest retained event. A comment every 15 seconds
//! keeps the connection alive.
//!
//! The login and the privileges are checked again before anything is sent, and whenever the catalog changes. If the check
//! fails, the response ends with an `error` event.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::channel::oneshot;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_control::session::Session;
use nodedb_control::worker::pool::Purpose;
use nodedb_services::stream::changes::Change;
use nodedb_services::stream::subscription::Subscription;
use nodedb_transaction::catalog::stream;
use nodedb_transaction::node::Worker;
use nodedb_transaction::shutdown::{FAREWELL, Stage, stopping, terminated};
use nodedb_types::{CommitTs, Failure, Result, SqlState};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::routes::Segment;
use super::{Server, body, failed, problem};
use crate::login::Admitted;

/// Silence before a comment is sent.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// Pieces that wait for a slow client: one, since many readers may be slow at a time.
const WAITING: usize = 1;

/// Handles `GET /v1/streams`: lists the change streams by name, each with the location of its events.
pub(super) async fn list(
    State(server): State<Server>,
    Extension(login): Extension<Admitted>,
) -> Response {
    if let Err(failure) = super::authenticate::check_connect(&server.node, &login) {
        return failed(&failure);
    }
    let catalog = server.node.catalogs.get(
        login
            .origin
            .database
            .unwrap_or(nodedb_types::DatabaseId::DEFAULT),
    );
    let streams: Vec<_> = catalog
        .map_or_else(Vec::new, |catalog| stream::list(&catalog.load()))
        .into_iter()
        .map(|(stream, collection)| {
            serde_json::json!({
                "name": stream.shown_name(),
                "collection": &*collection.name,
                "retention_bytes": stream.retention_bytes,
                "created_ts": stream.created.0,
                "events": format!("/v1/streams/{}/events", in_path(stream.shown_name())),
            })
        })
        .collect();
    axum::Json(serde_json::json!({ "streams": streams })).into_response()
}

/// A name as a segment of a path: what is no unreserved character (RFC 3986) is written as its
/// bytes.
fn in_path(name: &str) -> String {
    let mut written = String::with_capacity(name.len());
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                written.push(char::from(byte));
            }
            _ => written.push_str(&format!("%{byte:02X}")),
        }
    }
    written
}

pub(super) async fn events(
    State(server): State<Server>,
    Extension(login): Extension<Admitted>,
    Segment(name): Segment,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let since = match since(query.as_deref().unwrap_or_default(), &headers) {
        Ok(since) => since,
        Err(failure) => return failed(&failure),
    };
    let (begun_tx, begun) = oneshot::channel::<Result<()>>();
    let (pieces_tx, pieces) = mpsc::channel::<Bytes>(WAITING);
    let purpose = Purpose::of(login.principal.claimant());
    let submitted = server.pool.submit_as(
        purpose,
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let session =
                    Session::open(&worker, login.origin, &login.principal, [], Vec::new());
                let opened = async {
                    let session = session?;
                    let account = login.principal.is_restricted().then(|| session.account());
                    Ok((Subscription::open(session, &name, since).await?, account))
                };
                match opened.await {
                    Err(failure) => {
                        // The client may be gone.
                        let _ = begun_tx.send(Err(failure));
                    }
                    Ok((follower, account)) => {
                        if begun_tx.send(Ok(())).is_ok() {
                            send(follower, account, &login, &pieces_tx, &worker).await;
                        }
                    }
                }
            })
        }),
    );
    if let Err(failure) = submitted {
        return failed(&failure);
    }
    match begun.await {
        Ok(Ok(())) => {
            let kind = [
                (header::CONTENT_TYPE, "text/event-stream"),
                (header::CACHE_CONTROL, "no-store"),
            ];
            (kind, Body::from_stream(super::pieces(pieces))).into_response()
        }
        // The address names what does not exist.
        Ok(Err(failure)) if failure.code() == SqlState::UndefinedObject => {
            problem(StatusCode::NOT_FOUND, &failure)
        }
        Ok(Err(failure)) => failed(&failure),
        Err(_) => failed(&stopping()),
    }
}

/// Where to begin: `Last-Event-ID` goes before `?since=`.
fn since(query: &str, headers: &HeaderMap) -> Result<Option<CommitTs>> {
    let last = headers
        .get("last-event-id")
        .map(|v| v.to_str().unwrap_or_default());
    let mut asked = None;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        asked = Some(pair.strip_prefix("since=").ok_or_else(|| {
            let name = pair.split('=').next().unwrap_or_default();
            Failure::new(
                SqlState::InvalidParameterValue,
                format!("unrecognized parameter \"{name}\""),
            )
            .with_hint("Use ?since= to choose the starting position.")
        })?);
    }
    let Some(text) = last.or(asked) else {
        return Ok(None);
    };
    match text.parse() {
        Ok(ts) => Ok(Some(CommitTs(ts))),
        Err(_) => Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid commit timestamp \"{text}\""),
        )),
    }
}

/// The text of some events, which counts as memory of its reader until the socket has taken it.
struct Piece {
    text: String,
    _memory: Option<Charge>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// Renders events. Fails with 53200 if `account` has no room for their text.
fn piece(events: Vec<Change>, account: Option<&Arc<MemoryAccount>>) -> Result<Bytes> {
    let text = String::from_iter(events.into_iter().map(|own| event(&own)));
    let mut memory = account.cloned().map(Charge::new);
    if let Some(charge) = &mut memory {
        charge.add(text.len())?;
    }
    Ok(Bytes::from_owner(Piece {
        text,
        _memory: memory,
    }))
}

/// Sends events until the client disconnects or something fails. Those that wait for the client are charged to `account`.
async fn send(
    mut follower: Subscription,
    account: Option<Arc<MemoryAccount>>,
    login: &Admitted,
    pieces: &mpsc::Sender<Bytes>,
    worker: &Worker,
) {
    let (node, shutdown) = (&worker.node, &worker.node.shutdown);
    let mut last_sent = Instant::now();
    loop {
        let left_ns = login
            .principal
            .expires_ns(node)
            .map(|ns| ns.saturating_sub(worker.runtime.now_ns()));
        let silence_max = left_ns.map_or(HEARTBEAT, |ns| {
            HEARTBEAT.min(last_sent.elapsed() + Duration::from_nanos(ns))
        });
        // reason: a silent connection gets a heartbeat, and ends with its token.
        let heartbeat = tokio::time::sleep_until(last_sent + silence_max);
        let next = tokio::select! {
            () = shutdown.reached(Stage::Stopping) => Err(terminated()),
            next = follower.next(heartbeat) => next,
            () = pieces.closed() => return,
        };
        let text = match login.check(node).and(next) {
            Ok(events) if !events.is_empty() => piece(events, account.as_ref()),
            Ok(_) if last_sent.elapsed() < HEARTBEAT => continue,
            Ok(_) => Ok(Bytes::from_static(b":\n\n")),
            Err(failure) => Err(failure),
        };
        let text = match text {
            Ok(text) => text,
            Err(failure) => {
                let json = body::failure_json(&failure);
                let last = pieces.send(format!("event: error\ndata: {json}\n\n").into());
                // reason: a client that does not read is not waited for. It may be gone already;
                // there is nothing more to say either way.
                let _ = tokio::time::timeout(FAREWELL, last).await;
                return;
            }
        };
        // A client that has stalled does not keep the node from stopping.
        let sent = tokio::select! {
            sent = pieces.send(text) => sent.is_ok(),
            () = shutdown.reached(Stage::Stopping) => false,
        };
        if !sent {
            return;
        }
        last_sent = Instant::now();
    }
}

/// The rows of a snapshot have no id, so a client that reconnects among them gets a new snapshot.
fn event(change: &Change) -> String {
    if change.is_of_snapshot() {
        format!("data: {}\n\n", change.json())
    } else {
        format!("id: {}\ndata: {}\n\n", change.commit_ts, change.json())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_and_names_are_read() {
        let mut headers = HeaderMap::new();
        assert_eq!(since("since=5", &headers).expect("fine"), Some(CommitTs(5)));
        headers.insert("last-event-id", "9".parse().expect("a header"));
        assert_eq!(since("since=5", &headers).expect("fine"), Some(CommitTs(9)));
        assert_eq!(since("", &HeaderMap::new()).expect("fine"), None);
        since("since=x", &HeaderMap::new()).expect_err("no timestamp");
        since("sinc=5", &HeaderMap::new()).expect_err("no parameter");
        assert_eq!(in_path("a b/ü"), "a%20b%2F%C3%BC");
    }
}
