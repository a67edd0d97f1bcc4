//! `/v1/live`: live queries as server-sent events, or over a WebSocket ([`socket`]).
//!
//! `GET` takes the statement in the address, as a browser's `EventSource` needs it. `POST` takes the body of `/v1/query`.
//! Browsers cannot set headers on either transport, so this resource also accepts `?access_token=`.
//!
//! The login is checked again before anything is sent, and at each heartbeat.

mod message;
mod socket;

use std::rc::Rc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{RawQuery, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::channel::oneshot;
use nodedb_bridge::live::QueryId;
use nodedb_control::session::Session;
use nodedb_control::worker::pool::Purpose;
use nodedb_services::live::{LiveQueries, Update};
use nodedb_transaction::node::Worker;
use nodedb_transaction::shutdown::{FAREWELL, Stage, stopping, terminated};
use nodedb_types::{Failure, Result, SqlState};
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::received::{self, Received};
use super::request::{Query, Text};
use super::url::parameters;
use super::{Server, failed, problem};
use crate::login::Admitted;
use crate::shared::Listening;
use message::Framing;

pub(super) const PATH: &str = "/v1/live";
/// The time between two signs of life, which also find clients that are gone.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// Messages that wait for a slow client.
const WAITING: usize = 4;

/// Treats `?access_token=` and `?database=` like the headers `Authorization` and `Database`.
pub(super) async fn token_from_address(mut request: Request, next: Next) -> Response {
    let query = request
        .uri()
        .query()
        .filter(|_| request.uri().path() == PATH);
    let all = match parameters(query.unwrap_or_default()) {
        Ok(all) => all,
        Err(failure) => return failed(&failure),
    };
    for (name, value) in all {
        let (header, value) = match &*name {
            "access_token" => (header::AUTHORIZATION, format!("Bearer {value}")),
            super::DATABASE_HEADER => (
                header::HeaderName::from_static(super::DATABASE_HEADER),
                value,
            ),
            _ => continue,
        };
        let Ok(value) = HeaderValue::try_from(value) else {
            return failed(&invalid(format!("invalid {}", name.replace('_', " "))));
        };
        request.headers_mut().insert(header, value);
    }
    next.run(request).await
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The statement of `?sql=…&params=[…]`, if there is one.
fn statement_in(address: &str) -> Result<Option<Text>> {
    let (mut sql, mut params) = (None, Vec::new());
    for (name, value) in parameters(address)? {
        match name.as_str() {
            "sql" => sql = Some(value),
            "params" => {
                params = serde_json::from_str(&value)
                    .map_err(|_| invalid("\"params\" must be a JSON array".to_owned()))?;
            }
            "access_token" | super::DATABASE_HEADER => {}
            _ => return Err(invalid(format!("unrecognized URL parameter \"{name}\""))),
        }
    }
    Ok(sql.map(|sql| Text { sql, params }))
}

pub(super) async fn get(
    State(server): State<Server>,
    Extension(login): Extension<Admitted>,
    request: Request,
) -> Response {
    let headers = request.headers();
    let is_socket = headers.get(header::UPGRADE);
    let is_socket = is_socket.is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
    match statement_in(request.uri().query().unwrap_or_default()) {
        Ok(None) if is_socket => socket::upgrade(&server, login, request).await,
        Ok(Some(statement)) if !is_socket => {
            events(&server, login, statement, Query::default()).await
        }
        Ok(_) => failed(
            &invalid("the request must have either ?sql= or a WebSocket upgrade".to_owned())
                .with_hint("A WebSocket takes its statements as messages."),
        ),
        Err(failure) => failed(&failure),
    }
}

pub(super) async fn post(
    State(server): State<Server>,
    Extension(login): Extension<Admitted>,
    RawQuery(address): RawQuery,
    headers: HeaderMap,
    Received(body): Received,
) -> Response {
    let buffers = server.node.shared().buffers.of(login.principal.claimant());
    let body = match body {
        Ok(body) => body,
        Err(failure) => return failed(&failure),
    };
    let (bytes, is_in_transaction) = (
        body.len(),
        headers.contains_key(super::transactions::HEADER),
    );
    let work = move || Query::read(&headers, address.as_deref(), &body, &buffers);
    let mut query = match received::decode(&server, Some(&login.principal), bytes, work).await {
        Ok(query) => query,
        Err((status, failure)) => return problem(status, &failure),
    };
    if query.int8_as_string {
        return failed(&Failure::unsupported("int8_as_string in a live query"));
    }
    let is_alone = !query.is_list && !is_in_transaction;
    match query.statements.pop().filter(|_| is_alone) {
        Some(statement) => events(&server, login, statement, query).await,
        None => problem(
            StatusCode::NOT_IMPLEMENTED,
            &Failure::unsupported("a live query in a list of statements or in a transaction"),
        ),
    }
}

/// Starts a query from a client's text.
async fn subscribe(live: &mut LiveQueries<'_>, statement: &Text) -> Result<(QueryId, Update)> {
    let prepared = statement.prepare(live.session()).await?;
    let (prepared, values) =
        prepared.ok_or_else(|| Failure::new(SqlState::SyntaxError, "the query is empty"))?;
    live.add(prepared, values).await
}

fn heartbeat() -> Interval {
    // reason: a silent connection gets a sign of life.
    let mut interval = tokio::time::interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Answers with the events of one query. The `timeout_ms` of `options` limits each of its runs.
async fn events(server: &Server, login: Admitted, statement: Text, options: Query) -> Response {
    let (begun_tx, begun) = oneshot::channel::<Result<()>>();
    let (pieces_tx, pieces) = mpsc::channel::<Bytes>(WAITING);
    let purpose = Purpose::of(login.principal.claimant());
    let submitted = server.pool.submit_as(purpose, Box::new(move |worker: Rc<Worker>| {
        Box::pin(async move {
            let mut begun = Some(begun_tx);
            let sent = async {
                let mut session =
                    Session::open(&worker, login.origin, &login.principal, [], Vec::new())?;
                // A function that claims to be stable could have effects.
                session.confine();
                if let Some(schema) = &options.schema {
                    schema.check(&session)?;
                }
                session.set_timeout_ns(options.timeout_ms.map(|ms| ms.saturating_mul(1_000_000)));
                let cancel = session.cancel().clone();
                tokio::select! {
                    sent = send(&mut session, &login, &statement, &mut begun, &pieces_tx) => sent,
                    () = cancel.terminated() => Err(cancel.termination()),
                }
            };
            let sent = tokio::select! {
                sent = sent => sent,
                () = pieces_tx.closed() => Ok(()),
                () = worker.node.shutdown.reached(Stage::Stopping) => Err(terminated()),
            };
            // The client may be gone in both cases.
            match (sent, begun) {
                (Ok(()), _) => {}
                (Err(failure), Some(begun)) => drop(begun.send(Err(failure))),
                (Err(failure), None) => {
                    let last = pieces_tx.send(Framing::ServerSent.error(&failure));
                    // reason: a client that does not read is not waited for.
                    let _ = tokio::time::timeout(FAREWELL, last).await;
                }
            }
        })
    }));
    match submitted.map(|()| begun) {
        Ok(begun) => match begun.await.unwrap_or_else(|_| Err(stopping())) {
            Ok(()) => {
                let kind = [
                    (header::CONTENT_TYPE, "text/event-stream"),
                    (header::CACHE_CONTROL, "no-store"),
                ];
                (kind, Body::from_stream(super::pieces(pieces))).into_response()
            }
            Err(failure) => failed(&failure),
        },
        Err(failure) => failed(&failure),
    }
}

/// Sends events until something fails. The caller notices when the client is gone.
async fn send(
    session: &mut Session,
    login: &Admitted,
    statement: &Text,
    begun: &mut Option<oneshot::Sender<Result<()>>>,
    pieces: &mpsc::Sender<Bytes>,
) -> Result<()> {
    let node = session.worker().node.clone();
    let buffers = node.shared().buffers.of(session.claimant());
    let put = async |piece: Bytes| drop(pieces.send(piece).await);
    let mut live = LiveQueries::new(session)?;
    let (_, first) = subscribe(&mut live, statement).await?;
    let rows = Framing::ServerSent.rows(&first, &buffers).await?;
    drop(first);
    if let Some(begun) = begun.take() {
        let _ = begun.send(Ok(()));
    }
    put(rows).await;
    let mut heartbeat = heartbeat();
    loop {
        tokio::select! {
            waited = live.wait() => waited?,
            _ = heartbeat.tick() => put(Bytes::from_static(b":\n\n")).await,
        }
        login.check(&node)?;
        while let Some((_, update)) = live.next().await {
            let update = update?;
            for at in 0..update.events.len() {
                put(Framing::ServerSent.event(&update, at, &buffers).await?).await;
            }
        }
    }
}
