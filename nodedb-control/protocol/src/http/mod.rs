//! HTTP: queries, transactions, events, uploads, the console and more. [`routes`] has the table.
//!
//! All connections are served by the listener thread, which runs no statement and decodes no large body (B2).
//!
//! A request runs one or more statements in a new session, unless it names a transaction ([`transactions`]). So the
//! request is passed to a worker. The worker sends the reply back in chunks over a
//! bounded channel. If the client disconnects, the channel closes and the statement stops.
//!
//! The `Host` and `Origin` headers must name this server. That prevents DNS rebinding and cross-site requests. Other
//! sites can be allowed ([`origins`]), but never get the credentials that a browser sends by itself ([`ambient`]).
//!
//! A request for a database of another Raft group passes none of this here ([`groups`]).

mod ambient;
mod answer;
mod authenticate;
mod body;
mod cancel;
mod console;
mod decoded;
mod events;
mod forwarded;
mod groups;
mod gzip;
mod header_list;
mod iceberg;
mod influx;
mod job;
mod listener;
mod live;
pub(crate) mod mcp;
mod metrics;
mod origins;
mod paced;
mod prometheus;
mod received;
mod replies;
mod request;
pub mod rest;
mod routes;
mod sessions;
mod sync;
mod table;
mod topics;
mod trace;
mod transactions;
mod upload;
mod url;
mod value;
mod visible;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, RawQuery, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::cluster::Cluster;
use nodedb_transaction::node::principal::{Principal, PrincipalId};
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_types::limits::MESSAGE_BYTES_MAX;
use nodedb_types::role::Role;
use nodedb_types::{Failure, SqlState};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::proxies::Proxies;
use crate::shared::Listening;
use answer::answer;
pub use body::failure_json;
use body::{Begun, Body as Reply, Refusal, Shape};
use listener::{Listener, NODE_PATHS, Scope};
use nodedb_control::session::Session;
use nodedb_control::worker::pool::{Pool, Purpose};
pub use nodedb_services::json_value::write as value_json;
pub use origins::Origins;
use received::Received;
use replies::Key;
pub use replies::ReplyCleanup;
use request::Query;
pub use table::{standard_array, standard_field};
use transactions::Transactions;

/// Pieces of a body that wait for a slow client.
const PIECES: usize = 4;

/// Names the database of a request.
const DATABASE_HEADER: &str = "database";
/// Largest body: a statement and its parameters.
const BODY_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

#[derive(Clone)]
struct Server {
    pool: Pool,
    node: Arc<Node>,
    address: SocketAddr,
    transactions: Arc<Transactions>,
    sessions: Arc<sessions::Sessions>,
    queries: Arc<cancel::Queries>,
    uploads: Arc<upload::Uploads>,
    links: Arc<value::link::Links>,
    /// How long replies to requests with an `Idempotency-Key` are kept.
    replies_kept: Duration,
    origins: Origins,
    rest: rest::Settings,
}

/// Serves HTTP until the node stops and all running requests are answered. `replies_kept` is how long the reply to a
/// request with an `Idempotency-Key` is stored.
pub fn serve(
    listener: TcpListener,
    pool: Pool,
    node: Arc<Node>,
    replies_kept: Duration,
    origins: Origins,
    rest: rest::Settings,
) -> LocalBoxFuture<'static, std::io::Result<()>> {
    Box::pin(async move {
        let has_rest = !rest.schemas.is_empty();
        let server = Server {
            pool,
            node: node.clone(),
            address: listener.local_addr()?,
            transactions: Arc::default(),
            sessions: Arc::default(),
            queries: Arc::default(),
            uploads: Arc::default(),
            links: Arc::new(value::link::Links::new().map_err(std::io::Error::other)?),
            replies_kept,
            origins: origins.clone(),
            rest,
        };
        let (router, uploads) = (routes::router(&server), server.uploads.clone());
        let router = router
            .layer(axum::middleware::from_fn_with_state(
                server.clone(),
                authenticate::authenticate,
            ))
            .layer(axum::middleware::from_fn(live::token_from_address))
            .layer(axum::middleware::from_fn_with_state(
                server.clone(),
                value::link::open,
            ))
            .layer(axum::middleware::from_fn_with_state(
                server.clone(),
                check_host,
            ))
            .layer(axum::middleware::from_fn(influx::as_influx))
            .layer(axum::middleware::from_fn(iceberg::as_iceberg))
            .layer(axum::middleware::from_fn_with_state(
                server.clone(),
                rest::as_postgrest,
            ))
            .layer(axum::middleware::from_fn_with_state(
                origins.clone(),
                origins::share,
            ))
            .layer(axum::middleware::map_response(protect))
            .with_state(server);
        let listener = Listener::new(listener, node.clone());
        let site = listener::Site::new(router, has_rest, origins);
        let stopped = async move { node.shutdown.reached(Stage::Stopping).await };
        tokio::select! {
            () = listener::serve(listener, site, stopped) => {}
            () = uploads.expire() => {}
        }
        Ok(())
    })
}

/// No reply is taken for another type, run as a page, or cached, unless it says otherwise.
async fn protect(mut response: Response) -> Response {
    let defaults = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; frame-ancestors 'none'",
        ),
    ];
    for (name, value) in defaults {
        response
            .headers_mut()
            .entry(name)
            .or_insert(header::HeaderValue::from_static(value));
    }
    let headers = response.headers_mut();
    if headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == "text/event-stream")
    {
        // Otherwise nginx holds events back until its buffer is full.
        headers.insert("x-accel-buffering", header::HeaderValue::from_static("no"));
    }
    response
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Lets a request pass that names this server by address, as localhost or by one of its host names, that no page of a site
/// that is not allowed has sent, and that comes before the node stops.
async fn check_host(
    State(server): State<Server>,
    ConnectInfo(client): ConnectInfo<Origin>,
    Extension(scope): Extension<Scope>,
    Extension(proxies): Extension<Arc<Proxies>>,
    mut request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let refusal = match (scope, NODE_PATHS.contains(&path)) {
        _ if server.node.shutdown.has_begun() => Some(failed(&stopping())),
        _ if let Some(groups::Unroutable(failure)) = request.extensions().get() => {
            Some(failed(failure))
        }
        (Scope::Node, false) => Some(failed(&crate::relay::no_leader())),
        // The follower answers it on a new connection.
        (Scope::Relayed(_), true) => {
            Some(axum::response::Redirect::temporary(path).into_response())
        }
        _ => None,
    };
    if let Some(mut response) = refusal {
        let close = header::HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        return response;
    }
    let address = scope.address(server.address);
    let host = request.headers().get(header::HOST);
    let host = host
        .and_then(|h| h.to_str().ok())
        .or(request.uri().authority().map(|a| a.as_str()));
    // On a network it has names that it does not know of, and asks everybody for a password.
    let is_local = address.ip().is_loopback()
        && !server
            .node
            .is_on_network
            .load(std::sync::atomic::Ordering::Relaxed);
    let site = ambient::OwnSite {
        host,
        local: is_local.then_some(address),
        proxies: &proxies,
        is_https: forwarded::is_https(client, request.headers()),
    };
    let is_foreign = site.is_foreign(request.headers());
    let scheme = match client.encryption {
        Some(_) => "https",
        None => "http",
    };
    let is_direct = host.is_some_and(|host| !is_local || is_ours(scheme, host, address));
    let is_public = !is_direct && host.is_some_and(|host| proxies.has_host(host));
    if is_foreign && !ambient::screen(&mut request, client, &server.origins) {
        return cross_origin();
    }
    if is_public {
        request.extensions_mut().insert(authenticate::PublicHost);
    } else if !is_direct {
        let failure = Failure::new(
            SqlState::InvalidAuthorization,
            "the Host header does not name this server",
        )
        .with_hint(format!(
            "Use {scheme}://{address}, or add the name to --host-names."
        ));
        return problem(StatusCode::MISDIRECTED_REQUEST, &failure);
    }
    next.run(request).await
}

fn cross_origin() -> Response {
    let message = "cross-origin requests are not allowed";
    let failure = Failure::new(SqlState::InvalidAuthorization, message)
        .with_hint("Start the server with --http-allow-origin to allow a site.");
    problem(StatusCode::FORBIDDEN, &failure)
}

fn is_ours(scheme: &str, host: &str, address: SocketAddr) -> bool {
    let default_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return false,
    };
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, port.parse().ok()),
        _ => (host, Some(default_port)),
    };
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    let known = bare.eq_ignore_ascii_case("localhost")
        || bare.parse() == Ok(address.ip())
        || (address.ip().is_loopback() && matches!(bare, "127.0.0.1" | "::1"));
    known && port == Some(address.port())
}

async fn healthz(State(server): State<Server>) -> Response {
    let read_only = &server.node.counters.read_only;
    match read_only.load(std::sync::atomic::Ordering::Relaxed) {
        0 => (StatusCode::OK, "ok\n").into_response(),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "read-only until restart\n").into_response(),
    }
}

/// 200 when writes are accepted, otherwise 503 with the reason. A node of a cluster also names its role.
async fn readyz(State(server): State<Server>) -> Response {
    let readiness = match (server.node.cluster(), server.node.counters.refuses_writes()) {
        (Some(cluster), None) => readiness(cluster).and_then(|text| {
            let checked = server.node.check_directory();
            checked
                .map(|()| text)
                .map_err(|why| why.message().to_owned())
        }),
        (None, None) => Ok("ready".to_owned()),
        (_, Some(why)) => Err(why.to_owned()),
    };
    match readiness {
        Ok(text) => (StatusCode::OK, text + "\n").into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n").into_response(),
    }
}

fn readiness(cluster: &Cluster) -> Result<String, String> {
    let nodes = cluster.raft.nodes();
    let own = nodes.iter().find(|node| node.id == cluster.raft.id());
    let role = own.map_or("learner", |own| own.role);
    let has_leader = nodes.iter().any(|node| match node.role {
        "leader" if Some(node) == own => cluster.is_leading(),
        "leader" => node.lag_entries.is_some(),
        _ => false,
    });
    let is_stalled = |node: &nodedb_bridge::replica::NodeInfo| {
        node.role == "leader"
            && node.problem.as_deref() == Some(nodedb_bridge::replica::NOT_COMMITTING)
    };
    let problem = own.and_then(|own| own.problem.as_deref());
    match problem.filter(|problem| *problem != nodedb_bridge::replica::NO_MAJORITY) {
        Some(problem) => Err(format!("{role}: {problem}")),
        None if !has_leader => Err("the cluster has no leader".to_owned()),
        None if nodes.iter().any(is_stalled) => Err("the leader's writes do not commit".to_owned()),
        None if role == "learner" => Err("learner: it is catching up".to_owned()),
        None => Ok(format!("ready: {role}")),
    }
}

async fn metrics(State(server): State<Server>, Extension(role): Extension<Arc<Role>>) -> Response {
    if !server
        .node
        .catalogs
        .shared()
        .authority(role.id)
        .reads_all_stats()
    {
        // They tell how many rows there are.
        let message = "permission denied to read the metrics";
        let failure = Failure::new(SqlState::InsufficientPrivilege, message)
            .with_hint("Grant pg_monitor to this role.");
        return problem(StatusCode::FORBIDDEN, &failure);
    }
    let (tx, rx) = oneshot::channel();
    let submitted = server.pool.submit_as(
        Purpose::Login,
        Box::new(|worker: Rc<Worker>| {
            Box::pin(async move {
                // The client may be gone.
                let _ = tx.send(metrics::text(&worker).await);
            })
        }),
    );
    if let Err(failure) = submitted {
        return failed(&failure);
    }
    match rx.await {
        Ok(Ok(text)) => {
            let kind = "text/plain; version=0.0.4; charset=utf-8";
            ([(header::CONTENT_TYPE, kind)], text).into_response()
        }
        Ok(Err(failure)) => failed(&failure),
        Err(_) => failed(&stopping()),
    }
}

async fn query(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    RawQuery(address): RawQuery,
    headers: HeaderMap,
    Received(body): Received,
) -> Response {
    let body = match body {
        Ok(body) => body,
        Err(failure) => return failed(&failure),
    };
    let buffers = server.node.shared().buffers.of(principal.claimant());
    let (bytes, counted, kept) = (body.len(), buffers.clone(), server.replies_kept);
    let owner = (principal.id(), origin);
    let decoded = received::decode(&server, Some(&principal), bytes, move || {
        let query = Query::read(&headers, address.as_deref(), &body, &counted)?;
        let key = key(&headers, owner, &body, kept);
        Ok((query, key, headers))
    });
    let (mut query, key, headers) = match decoded.await {
        Ok(decoded) => decoded,
        Err((status, failure)) => return problem(status, &failure),
    };
    let shape = match acceptable(&headers, &query) {
        Ok(shape) => shape,
        Err(failure) => return problem(StatusCode::NOT_ACCEPTABLE, &failure),
    };
    let is_read_only = query.is_read_only || principal.is_read_only();
    if query.is_read_only
        && [transactions::HEADER, replies::HEADER]
            .iter()
            .any(|name| headers.contains_key(*name))
    {
        return failed(&Failure::unsupported(
            "read_only with a Transaction or an Idempotency-Key",
        ));
    }
    query.trace = trace::parent(&headers);
    query.named = match server.queries.enter(principal.id(), &headers) {
        Ok(named) => named,
        Err(failure) => return failed(&failure),
    };
    let key = match key {
        Ok(key) => key,
        Err((status, failure)) => return problem(status, &failure),
    };
    let (begun_tx, begun) = oneshot::channel::<Begun>();
    let (pieces_tx, pieces) = mpsc::channel::<Bytes>(PIECES);
    let reply = Reply::new(shape, begun_tx, pieces_tx, &buffers);
    let submitted = match headers.get(transactions::HEADER) {
        Some(token) => server
            .transactions
            .query(token.as_bytes(), principal.id(), query, reply),
        None => server.pool.submit_as(
            Purpose::of(principal.claimant()),
            Box::new(move |worker: Rc<Worker>| {
                Box::pin(async move {
                    match Session::open(&worker, origin, &principal, [], Vec::new()) {
                        Ok(mut session) => match key {
                            Some(key) => replies::answer(&mut session, &query, &key, reply).await,
                            None => answer(&mut session, &query, reply).await,
                        },
                        Err(failure) => reply.end(Err(failure.into())).await,
                    }
                })
            }),
        ),
    };
    if let Err(failure) = submitted {
        return failed(&failure);
    }
    match begun.await {
        Ok(Ok(())) => {
            let kind = [(header::CONTENT_TYPE, shape.content_type())];
            if shape.is_table() {
                (kind, Body::from_stream(whole(pieces))).into_response()
            } else {
                (kind, Body::from_stream(self::pieces(pieces))).into_response()
            }
        }
        Ok(Err(refusal)) => {
            // Trying again later does not help here.
            let is_forbidden = is_read_only && refusal.failure.code() == SqlState::ReadOnly;
            let status = refusal
                .status
                .or(is_forbidden.then_some(StatusCode::FORBIDDEN));
            let status = status.unwrap_or_else(|| status_of(refusal.failure.code()));
            refused(status, &refusal)
        }
        Err(_) => failed(&transactions::ended(&server)),
    }
}

/// The form of the reply that a request asks for. Fails if the query cannot be answered in it.
fn acceptable(headers: &HeaderMap, query: &Query) -> Result<Shape, Failure> {
    let Some(shape) = Shape::of(headers) else {
        let message = "the Accept header lists no supported media type";
        return Err(Failure::new(SqlState::FeatureNotSupported, message)
            .with_hint("Accept application/json, application/x-ndjson, text/csv or application/vnd.apache.arrow.stream."));
    };
    if shape.is_table() && query.is_list {
        let failure = Failure::unsupported("a list of statements with a reply in CSV or Arrow")
            .with_hint("Send one statement, or accept application/x-ndjson.");
        return Err(failure);
    }
    Ok(shape)
}

/// The `Idempotency-Key` of a request, if it has one.
fn key(
    headers: &HeaderMap,
    (owner, origin): (PrincipalId, Origin),
    body: &[u8],
    kept: Duration,
) -> Result<Option<Key>, (StatusCode, Failure)> {
    let Some(header) = headers.get(replies::HEADER) else {
        return Ok(None);
    };
    if headers.contains_key(transactions::HEADER) {
        let failure = Failure::unsupported("Idempotency-Key within a transaction")
            .with_hint("Send the statements as a list, in one request.");
        return Err((StatusCode::NOT_IMPLEMENTED, failure));
    }
    if Shape::of(headers) != Some(Shape::Json) {
        let failure = Failure::unsupported("Idempotency-Key with a streamed reply")
            .with_hint("accept application/json");
        return Err((StatusCode::NOT_ACCEPTABLE, failure));
    }
    // The same body in another database is another request.
    let database = origin.database.map(|id| id.0.to_be_bytes());
    let body = &[database.as_ref().map_or(&[][..], |id| id), body].concat();
    let key = Key::read(header.as_bytes(), owner, body, kept);
    key.map(Some)
        .map_err(|failure| (StatusCode::BAD_REQUEST, failure))
}

/// A channel's pieces as a body.
fn pieces(pieces: mpsc::Receiver<Bytes>) -> impl futures::Stream<Item = Result<Bytes, !>> {
    futures::stream::unfold(pieces, |mut pieces| async move {
        let piece = pieces.recv().await?;
        Some((Ok(piece), pieces))
    })
}

/// Streams a channel's chunks as the body of a reply whose format cannot hold an error. An empty chunk marks the end. If
/// the channel closes without one, the connection is aborted, so that the client does not mistake a partial reply for a
/// complete one.
fn whole(pieces: mpsc::Receiver<Bytes>) -> impl futures::Stream<Item = std::io::Result<Bytes>> {
    futures::stream::try_unfold(pieces, |mut pieces| async move {
        let piece = pieces.recv().await.ok_or(std::io::ErrorKind::Interrupted)?;
        Ok((!piece.is_empty()).then_some((piece, pieces)))
    })
}

/// A failure as a reply, with the status that its class has.
fn failed(failure: &Failure) -> Response {
    problem(status_of(failure.code()), failure)
}

fn status_of(code: SqlState) -> StatusCode {
    match code {
        SqlState::InvalidAuthorization | SqlState::InsufficientPrivilege => StatusCode::FORBIDDEN,
        SqlState::UndefinedTable | SqlState::InvalidCatalogName | SqlState::NoActiveTransaction => {
            StatusCode::NOT_FOUND
        }
        SqlState::UniqueViolation
        | SqlState::NotNullViolation
        | SqlState::DuplicateTable
        | SqlState::DuplicateObject
        | SqlState::DeadlockDetected
        | SqlState::InFailedTransaction
        | SqlState::SerializationFailure => StatusCode::CONFLICT,
        SqlState::BudgetExceeded => StatusCode::TOO_MANY_REQUESTS,
        SqlState::SchemaMismatch => StatusCode::PRECONDITION_FAILED,
        SqlState::FeatureNotSupported => StatusCode::NOT_IMPLEMENTED,
        // Not 408: browsers and proxies send the request again after that, and the statement would run twice.
        SqlState::QueryCanceled => StatusCode::BAD_REQUEST,
        SqlState::ProgramLimitExceeded | SqlState::StatementTooComplex => {
            StatusCode::PAYLOAD_TOO_LARGE
        }
        SqlState::DiskFull | SqlState::OutOfMemory | SqlState::ConfigurationLimitExceeded => {
            StatusCode::INSUFFICIENT_STORAGE
        }
        SqlState::TooManyConnections
        | SqlState::AdminShutdown
        | SqlState::CannotConnectNow
        | SqlState::ReadOnly => StatusCode::SERVICE_UNAVAILABLE,
        SqlState::IoError | SqlState::Internal | SqlState::DataCorrupted => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
        _ => StatusCode::BAD_REQUEST,
    }
}

fn problem(status: StatusCode, failure: &Failure) -> Response {
    refused(status, &failure.clone().into())
}

fn refused(status: StatusCode, refusal: &Refusal) -> Response {
    let mut json = refusal.json();
    json["status"] = status.as_u16().into();
    json["title"] = status.canonical_reason().unwrap_or_default().into();
    let kind = [(header::CONTENT_TYPE, "application/problem+json")];
    let mut response = (status, kind, json.to_string()).into_response();
    if status == StatusCode::TOO_MANY_REQUESTS {
        response
            .headers_mut()
            .insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
    }
    response.extensions_mut().insert(refusal.failure.clone());
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_hosts_are_told_from_ours() {
        let v4: SocketAddr = "127.0.0.1:8080".parse().expect("an address");
        for ours in [
            "127.0.0.1:8080",
            "localhost:8080",
            "LOCALHOST:8080",
            "[::1]:8080",
        ] {
            assert!(is_ours("http", ours, v4), "{ours}");
        }
        for foreign in [
            "evil.example:8080",
            "127.0.0.1:81",
            "127.0.0.1",
            "localhost.evil.example:8080",
            "192.168.0.1:8080",
            "",
            ":8080",
        ] {
            assert!(!is_ours("http", foreign, v4), "{foreign}");
        }
        let v4: SocketAddr = "127.0.0.1:443".parse().expect("an address");
        assert!(is_ours("https", "localhost", v4));
        assert!(!is_ours("http", "localhost", v4));
        assert!(!is_ours("ftp", "localhost:443", v4));
    }
}
