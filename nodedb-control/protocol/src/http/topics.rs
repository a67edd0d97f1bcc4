//! `POST /v1/topics/{name}/messages` publishes, and `POST /v1/topics/{name}/consume` and `/v1/streams/{name}/consume` take a
//! batch for a consumer group.
//!
//! Each is a query with parameters. So transactions, `Idempotency-Key` and the forms of the reply are those of `/v1/query`.

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, RawQuery, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::Response;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_types::{Failure, Result, SqlState, untrusted_json};
use serde_json::{Value as Json, json};

use super::decoded::BodyMemory;
use super::received::{self, Received};
use super::routes::Segment;
use super::{Server, problem};
use crate::buffers::Counted;
use crate::shared::Listening;

const PUBLISH: &str = "SELECT pg_catalog.count(pg_catalog.ndb_publish($1, m ->> 'key', m -> 'value') IS NULL) AS published \
                       FROM pg_catalog.jsonb_array_elements($2::text::jsonb) AS m";
const CONSUME_TOPIC: &str =
    "SELECT * FROM pg_catalog.ndb_consume_topic($1, $2, $3, $4::int8 * interval '1 millisecond')";
const CONSUME_STREAM: &str =
    "SELECT * FROM pg_catalog.ndb_consume_stream($1, $2, $3, $4::int8 * interval '1 millisecond')";

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message.into())
}

/// Fails unless a value is an object with only these members.
fn check_members(object: &Json, known: &[&str]) -> Result<()> {
    let members = object
        .as_object()
        .ok_or_else(|| invalid("a JSON object was expected"))?;
    match members.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(invalid(format!("unrecognized member \"{name}\""))
            .with_hint(format!("The members are {}.", known.join(", ")))),
        None => Ok(()),
    }
}

/// The body of the `/v1/query` that a request stands for.
fn as_query(path: &str, name: &str, body: &[u8]) -> Result<Json> {
    let text = std::str::from_utf8(body).map_err(|_| invalid("the body is not UTF-8"))?;
    let given: Json =
        untrusted_json::parse(text).map_err(|error| invalid(format!("invalid JSON: {error}")))?;
    if path.ends_with("/messages") {
        let messages = given
            .as_array()
            .ok_or_else(|| invalid("the body must be an array of messages"))?;
        messages
            .iter()
            .try_for_each(|message| check_members(message, &["key", "value"]))?;
        // As text, so that numbers keep all their digits.
        return Ok(json!({ "sql": PUBLISH, "params": [name, text] }));
    }
    check_members(&given, &["group", "limit", "wait_ms"])?;
    let group = given["group"]
        .as_str()
        .ok_or_else(|| invalid("the member \"group\" is missing"))?;
    let sql = if path.starts_with("/v1/topics/") {
        CONSUME_TOPIC
    } else {
        CONSUME_STREAM
    };
    Ok(json!({ "sql": sql, "params": [name, group, given["limit"], given["wait_ms"]] }))
}

pub(super) async fn request(
    server: State<Server>,
    origin: ConnectInfo<Origin>,
    principal: Extension<Principal>,
    Segment(name): Segment,
    uri: Uri,
    headers: HeaderMap,
    Received(body): Received,
) -> Response {
    let kind = headers.get(header::CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/json")) {
        let failure = Failure::new(
            SqlState::ProtocolViolation,
            "the body must be declared as JSON",
        );
        return problem(StatusCode::UNSUPPORTED_MEDIA_TYPE, &failure);
    }
    let buffers = server.node.shared().buffers.of(principal.claimant());
    let (path, is_restricted) = (uri.path().to_owned(), principal.is_restricted());
    let bytes = body.as_ref().map_or(0, |body| body.len());
    let translate = move || -> Result<Bytes> {
        let body = body?;
        let mut memory = BodyMemory::new(&body, &buffers);
        memory.count(&body)?;
        if is_restricted {
            memory.check_restricted()?;
        }
        let query = as_query(&path, &name, &body)?.to_string();
        let mut counted = Counted::new(&buffers);
        counted.resize(query.len())?;
        Ok(counted.attach(query.into_bytes()))
    };
    let work = move || translate().map_err(received::refused);
    let body = received::decode(&server, Some(&principal.0), bytes, work).await;
    let body = body.map_err(|(_, failure)| failure);
    let address = RawQuery(uri.query().map(str::to_owned));
    super::query(server, origin, principal, address, headers, Received(body)).await
}
