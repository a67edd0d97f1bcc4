//! `POST /mcp`: the Model Context Protocol over streamable HTTP, through which an agent uses the [`tools`].
//!
//! Each request has one JSON-RPC message and gets one JSON reply. The server keeps no state and opens no event stream. A
//! client logs in like any other, as a rule with a token. Its statements can only read, unless the address has
//! `?writes=allow`. An agent cannot change its address. `ndb mcp` sends the same messages over the native protocol.
//! The tools are here because their parameters, rows and errors have the JSON form of the HTTP API.

mod describe;
mod graphs;
mod message;
mod rows;
mod search;
mod tools;

use std::rc::Rc;

use axum::Extension;
use axum::extract::{ConnectInfo, RawQuery, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_types::{Failure, Result, SqlState};
use serde_json::Value as Json;
use serde_json::value::RawValue;

use super::job::{self, Job};
use super::url::parameters;
use super::{Server, failed, problem, received};
pub(crate) use message::Message;
use message::VERSIONS;
use tools::Tool;

const VERSION_HEADER: &str = "mcp-protocol-version";
/// The largest message over any protocol, bytes. It bounds the number of values in the arguments of a tool.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;

fn allows_writes(address: &str) -> Result<bool> {
    let mut allows = false;
    for (name, value) in parameters(address)? {
        match (&*name, &*value) {
            ("writes", "allow" | "refuse") => allows = value == "allow",
            _ => {
                let message = format!("unrecognized URL parameter \"{name}={value}\"");
                return Err(Failure::new(SqlState::InvalidParameterValue, message)
                    .with_hint("The only parameter is writes, with the value allow or refuse."));
            }
        }
    }
    Ok(allows)
}

pub(super) async fn post(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    RawQuery(address): RawQuery,
    headers: HeaderMap,
    request: Request,
) -> Response {
    let writes = match allows_writes(address.as_deref().unwrap_or_default()) {
        Ok(writes) => writes,
        Err(failure) => return failed(&failure),
    };
    let (body, _memory): (Box<RawValue>, _) =
        match received::json(request, &server, MESSAGE_BYTES_MAX).await {
            Ok(body) => body,
            Err((status, failure)) => return problem(status, &failure),
        };
    let bytes = body.get().len();
    let work = move || Ok(Message::read(&body));
    let message = match received::decode(&server, Some(&principal), bytes, work).await {
        Ok(message) => message,
        Err((status, failure)) => return problem(status, &failure),
    };
    let version = headers.get(VERSION_HEADER).filter(|_| {
        message
            .method()
            .is_some_and(|method| method != "initialize")
    });
    if version.is_some_and(|version| VERSIONS.iter().all(|known| version != known)) {
        let why = format!(
            "the supported protocol versions are {}",
            VERSIONS.join(", ")
        );
        return (StatusCode::BAD_REQUEST, axum::Json(message.refusal(&why))).into_response();
    }
    let status = match message.method() {
        Some(_) => StatusCode::OK,
        None => StatusCode::BAD_REQUEST,
    };
    let run = |tool, arguments| call(&server, (principal, origin), &headers, tool, arguments);
    match message.reply(writes, run).await {
        Some(reply) => (status, axum::Json(reply)).into_response(),
        None => StatusCode::ACCEPTED.into_response(),
    }
}

/// Runs a tool in a new session. It stops when the client goes away.
async fn call(
    server: &Server,
    (principal, origin): (Principal, Origin),
    headers: &HeaderMap,
    tool: Tool,
    arguments: String,
) -> Result<Json> {
    let open =
        move |worker: &Rc<Worker>, principal: &Principal| tool.session(worker, origin, principal);
    let job: Job<Json> =
        Box::new(move |session| Box::pin(async move { tool.run(session, &arguments).await }));
    job::run(server, principal, headers, open, job).await
}
