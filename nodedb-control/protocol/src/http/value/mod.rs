//! `GET` and `PUT /v1/values/…`: one `bytea` or `text` value of one row, as the body itself.
//!
//! Each request is one ordinary statement in a session of its own ([`address`]). So privileges, row policies, masks and budgets
//! apply as they do to `/v1/query` (S1, S4). A missing row, a hidden row and NULL get the same reply. [`media`] builds the reply,
//! and a [`link`] lets a browser ask for it without a header.

mod address;
pub(super) mod link;
mod media;

use std::rc::Rc;
use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_sql::build::Sql;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::node::{Counters, Worker};
use nodedb_types::limits::{ROW_BYTES_MAX, VALUE_BYTES_MAX};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, arrow_map, budget, text};
use xxhash_rust::xxh3::xxh3_128;

use super::job::{self, Job};
use super::received::{self, Refused, refused};
use super::{Server, cancel, problem, replies, request, transactions};
use crate::buffers::Counted;
use crate::shared::Listening;
use address::Address;
use link::Linked;

pub(super) const PATH: &str = "/v1/values/{schema}/{table}/{column}";

/// Headers that a client must not believe to be in force.
const UNSUPPORTED: [&str; 4] = [
    transactions::HEADER,
    replies::HEADER,
    cancel::HEADER,
    "if-match",
];
const UNSUPPORTED_BY_PUT: [&str; 3] = ["if-none-match", "if-unmodified-since", "content-range"];

/// Handles the `GET` of a value, by its address or by a link.
pub(super) async fn get(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    linked: Option<Extension<Linked>>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    // Only a link may be embedded in a foreign page, because it uses no credential of the browser (S5).
    let (address, embedders) = match &linked {
        Some(Extension(Linked(address))) => (address.as_str(), "cross-origin"),
        None => (path_and_query(&uri), "same-origin"),
    };
    let response = match download(&server, (origin, principal), address, &headers).await {
        Ok(response) => response,
        Err((status, failure)) => problem(status, &failure),
    };
    ([("cross-origin-resource-policy", embedders)], response).into_response()
}

pub(super) async fn put(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    request: Request,
) -> Response {
    match upload(&server, (origin, principal), request).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err((status, failure)) => problem(status, &failure),
    }
}

fn path_and_query(uri: &Uri) -> &str {
    uri.path_and_query().map_or("", |both| both.as_str())
}

fn refuse_headers(headers: &HeaderMap, names: &[&str]) -> Result<(), Refused> {
    match names.iter().find(|name| headers.contains_key(**name)) {
        Some(name) => Err(refused(Failure::unsupported(format!(
            "the header \"{name}\" in this request"
        )))),
        None => Ok(()),
    }
}

fn not_found() -> Refused {
    let failure = Failure::new(SqlState::NoDataFound, "there is no such value");
    (StatusCode::NOT_FOUND, failure)
}

/// A write is forbidden in a session that is always read-only. In another session, trying again later can help.
fn refused_in_session(failure: Failure, is_read_only: bool) -> Refused {
    match failure.code() {
        SqlState::ReadOnly if is_read_only => (StatusCode::FORBIDDEN, failure),
        _ => refused(failure),
    }
}

fn ambiguous() -> Failure {
    let message = "the address names more than one row";
    Failure::new(SqlState::CardinalityViolation, message)
        .with_hint("Give all columns of a key as URL parameters.")
}

fn unsupported_type(data_type: &DataType) -> Failure {
    Failure::unsupported(format!("a raw value of type {}", data_type.name()))
        .with_hint("The column must have the type bytea or text. Use POST /v1/query for others.")
}

async fn download(
    server: &Server,
    (origin, principal): (Origin, Principal),
    address: &str,
    headers: &HeaderMap,
) -> Result<Response, Refused> {
    refuse_headers(headers, &UNSUPPORTED)?;
    let address = Address::parse(address).map_err(refused)?;
    let job: Job<Value> = Box::new(move |session| Box::pin(read(session, address)));
    let found = in_session(server, (origin, principal.clone()), headers, job).await;
    let found = found.map_err(|failure| refused_in_session(failure, true))?;
    let (media_type, bytes) = match found {
        Value::Bytea(bytes) => (media::type_of(&bytes), bytes),
        Value::Text(text) => (media::TEXT, text.into_bytes()),
        _ => return Err(not_found()),
    };
    let mut counted = Counted::new(&server.node.shared().buffers.of(principal.claimant()));
    counted.resize(bytes.len()).map_err(refused)?;
    let bytes = counted.attach(bytes);
    let hashed = bytes.clone();
    let hash = move || Ok(xxh3_128(&hashed));
    let hash = received::decode(server, Some(&principal), bytes.len(), hash).await?;
    Ok(media::response(headers, media_type, bytes, hash))
}

async fn upload(
    server: &Server,
    client: (Origin, Principal),
    request: Request,
) -> Result<(), Refused> {
    let headers = request.headers().clone();
    refuse_headers(&headers, &UNSUPPORTED)?;
    refuse_headers(&headers, &UNSUPPORTED_BY_PUT)?;
    request::check_headers(&headers)?;
    let address = Address::parse(path_and_query(request.uri())).map_err(refused)?;
    let body = received::bytes(request, server, VALUE_BYTES_MAX).await;
    let body = body.map_err(|failure| match failure.code() {
        SqlState::ProgramLimitExceeded => {
            refused(failure.with_hint("Store a larger file in several rows."))
        }
        _ => refused(failure),
    })?;
    let job: Job<bool> = Box::new(move |session| Box::pin(write(session, address, body)));
    let is_read_only = client.1.is_read_only();
    let is_written = in_session(server, client, &headers, job).await;
    is_written
        .map_err(|failure| refused_in_session(failure, is_read_only))?
        .then_some(())
        .ok_or_else(not_found)
}

/// Runs `job` in a new session with the default settings.
async fn in_session<T: Send + 'static>(
    server: &Server,
    (origin, principal): (Origin, Principal),
    headers: &HeaderMap,
    job: Job<T>,
) -> Result<T> {
    let open = move |worker: &Rc<Worker>, principal: &Principal| {
        Session::open(worker, origin, principal, [], Vec::new())
    };
    let done = job::run(server, principal, headers, open, job).await;
    // The client has not written the statement.
    done.map_err(Failure::without_position)
}

/// Returns the value at `address`, or NULL if the session sees no such row.
async fn read(session: &mut Session, address: Address) -> Result<Value> {
    // Browsers and proxies repeat a GET, so a view or a policy must not give it an effect.
    session.confine();
    let mut execution = run(session, &address.select(), address, None).await?;
    let data_type = match execution.columns.as_deref() {
        Some([column]) => column.data_type,
        _ => return Err(Failure::internal("the query for a value has one column")),
    };
    if !matches!(data_type, DataType::Bytea | DataType::Text(_)) {
        return Err(unsupported_type(&data_type));
    }
    let (mut value, mut rows) = (Value::Null, 0);
    while let Some(batch) = execution.next().await? {
        rows += batch.num_rows();
        if rows > 1 {
            return Err(ambiguous());
        }
        if batch.num_rows() == 1 {
            let copy = move || arrow_map::value_at(batch.column(0).as_ref(), 0, &data_type);
            value = if execution.is_slow() {
                execution.encode_aside(copy).await?
            } else {
                execution.encode(copy)?
            };
        }
    }
    Counters::add(&session.worker().node.counters.rows_sent, rows as u64);
    Ok(value)
}

/// Replaces the value at `address`. Returns false if the session can update no such row.
async fn write(session: &mut Session, address: Address, body: Bytes) -> Result<bool> {
    // The update commits only if it has changed exactly one row.
    session.begin_block(Modes::default())?;
    let updated = run(session, &address.update(), address, Some(body)).await;
    let is_written = match updated.map(|execution| execution.tag.clone()) {
        Ok(Tag::Changed(_, 1)) => return session.commit_block().await.map(|()| true),
        Ok(Tag::Changed(_, 2..)) => Err(ambiguous()),
        Ok(_) => Ok(false),
        Err(failure) => Err(failure),
    };
    session.roll_back_block().await;
    is_written
}

/// Runs a statement of `address`. Its parameters take the types of their columns.
async fn run(
    session: &mut Session,
    statement: &Sql,
    address: Address,
    body: Option<Bytes>,
) -> Result<Execution> {
    let hints = vec![None; address.conditions.len() + usize::from(body.is_some())];
    let parsed = Arc::new(statement.statement()?);
    let prepared = session.prepare(&parsed, &hints).await?;
    let types = prepared.parameters.to_vec();
    let is_small = body.as_ref().is_none_or(|own| own.len() <= ROW_BYTES_MAX);
    let convert = move || -> Result<Arc<[Value]>> {
        let texts = address.conditions.iter().map(|(_, text)| text);
        let keys = texts.zip(&types).map(|(own, of)| text::parse(own, of));
        let new = body.iter().zip(types.last());
        keys.chain(new.map(|(own, of)| new_value(own, of)))
            .collect()
    };
    let (values, _memory) = match is_small.then(|| budget::attempt(&convert)).flatten() {
        Some(values) => (values?, None),
        None => session.prepare_aside(convert).await?,
    };
    session.run(&prepared, &values).await
}

fn new_value(body: &[u8], data_type: &DataType) -> Result<Value> {
    match (data_type, std::str::from_utf8(body)) {
        (DataType::Bytea, _) => Ok(Value::Bytea(body.to_vec())),
        (DataType::Text(_), Ok(own)) => text::parse(own, data_type),
        (DataType::Text(_), Err(_)) => Err(Failure::new(
            SqlState::CharacterNotInRepertoire,
            "invalid byte sequence for encoding \"UTF8\"",
        )),
        _ => Err(unsupported_type(data_type)),
    }
}
