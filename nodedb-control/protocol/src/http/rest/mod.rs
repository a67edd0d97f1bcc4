//! `/rest/v1/`: tables, views and functions in the protocol of PostgREST, which supabase-js and its relatives speak.
//!
//! A request becomes one statement, built as a tree with its values as parameters (Q2), and runs in a restricted session
//! (S4). So privileges, policies, masks, budgets and the plan cache apply as they do to SQL. The statuses, headers and
//! error texts are PostgREST's, because clients depend on them.
//!
//! | step | modules |
//! |---|---|
//! | authentication, headers and body | [`login`], [`request`], [`prefer`], [`media`], [`payload`] |
//! | the query string | [`escape`], [`query`], [`grammar`], [`scanner`], [`syntax`] |
//! | the catalog | [`schema`], [`relationship`] |
//! | the statement | [`plan`], [`builder`], [`read`], [`filter`], [`write`], [`call`] |
//! | the response | [`run`], [`reply`], [`custom`], [`error`] |

mod builder;
mod call;
mod custom;
mod error;
pub(super) mod escape;
mod filter;
mod grammar;
pub(super) mod login;
mod media;
mod nesting;
mod payload;
mod plan;
mod prefer;
mod query;
mod read;
mod relationship;
mod reply;
mod request;
mod run;
mod scanner;
mod schema;
mod syntax;
mod write;

use std::rc::Rc;
use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use nodedb_control::session::Session;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_types::{Failure, SqlState};

use super::job::{self, Job};
use super::routes::Segment;
use super::{Server, received};
use error::{Error, Result};
use prefer::Preferences;

pub(super) const ROOT: &str = "/rest/v1/";
pub(super) const TABLE: &str = "/rest/v1/{name}";
pub(super) const FUNCTION: &str = "/rest/v1/rpc/{name}";
const FUNCTIONS: &str = "/rest/v1/rpc/";

/// The largest body. It is twice what a restricted session may write in one transaction by default.
const BODY_BYTES_MAX: usize = 32 << 20;

/// A function can answer with HTML. Such a page must not get the origin of the console, or the password saved for it.
const SANDBOX: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; frame-ancestors 'none'; form-action 'none'; sandbox",
);

/// The settings of the REST API.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// The schemas that are served. The first one is the default. The API is off if there are none.
    pub schemas: Arc<[String]>,
    /// The role of requests without credentials. They are refused if there is none.
    pub anonymous_role: Option<Arc<str>>,
    /// Whether `Prefer: tx=rollback` is observed.
    pub allows_rollback: bool,
}

impl Settings {
    /// Sets the schemas from a list that is separated by commas. Fails for a schema of the system.
    pub fn set_schemas(&mut self, list: &str) -> std::result::Result<(), String> {
        let names = || list.split(',').map(str::trim).filter(|own| !own.is_empty());
        let is_system =
            |name: &&str| name.starts_with("pg_") || ["information_schema", "sys"].contains(name);
        if let Some(name) = names().find(is_system) {
            return Err(format!("the schema \"{name}\" belongs to the system"));
        }
        self.schemas = names().map(str::to_owned).collect();
        Ok(())
    }
}

/// Whether a path belongs to the REST API.
pub(super) fn has(path: &str) -> bool {
    path.starts_with(ROOT)
}

/// PostgREST can describe its schema here. That is not built, so the answer is that of a PostgREST which has it turned off.
pub(super) async fn root(method: Method) -> Response {
    match method {
        Method::OPTIONS => ([(header::ALLOW, "OPTIONS,GET,HEAD")], ()).into_response(),
        _ => Error::new(404, "PGRST126", "Root endpoint metadata is disabled").into_response(),
    }
}

/// Answers a request for a table, a view or a function.
pub(super) async fn resource(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    Segment(name): Segment,
    request: Request,
) -> Response {
    let is_anonymous = server.rest.anonymous_role.as_deref() == Some(&*principal.role.name);
    match answer(&server, (principal, origin), name, request).await {
        Ok(response) => response,
        Err(error) if is_anonymous => error.for_anonymous().into_response(),
        Err(error) => error.into_response(),
    }
}

async fn answer(
    server: &Server,
    (principal, origin): (Principal, Origin),
    name: String,
    incoming: Request,
) -> Result<Response> {
    assert!(principal.is_restricted(), "a REST login is restricted");
    let (exposed, method) = (server.rest.schemas.clone(), incoming.method().clone());
    let headers = incoming.headers().clone();
    let (schema, shows_schema) = request::schema(&exposed, &method, &headers)?;
    let mut request = request::Request {
        name,
        is_call: incoming.uri().path().starts_with(FUNCTIONS),
        schema,
        shows_schema,
        query: incoming.uri().query().unwrap_or_default().to_owned(),
        preferences: Preferences::read(&headers, server.rest.allows_rollback),
        headers: headers.clone(),
        body: Bytes::new(),
        method,
    };
    if !request.method.is_safe() {
        let body = received::bytes(incoming, server, BODY_BYTES_MAX).await;
        request.body = body.map_err(|failure| match failure.code() {
            SqlState::ProgramLimitExceeded => Error::from(failure).with_status(413),
            SqlState::ProtocolViolation => Error::from(failure).with_status(400),
            _ => failure.into(),
        })?;
    }
    let open = move |worker: &Rc<Worker>, principal: &Principal| {
        Session::open(worker, origin, principal, [], Vec::new())
    };
    let job: Job<Result<Response>> = Box::new(move |session| {
        Box::pin(async move { Ok(run::answer(session, exposed, request).await) })
    });
    job::run(server, principal, &headers, open, job).await?
}

/// Middleware that gives PostgREST's form to the errors of the layers below: of the host, the login and the router.
pub(super) async fn as_postgrest(
    State(server): State<Server>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    if !has(path) {
        return next.run(request).await;
    }
    let invalid_path = || Error::new(404, "PGRST125", "Invalid path specified in request URL");
    if server.rest.schemas.is_empty() {
        let hint = "The REST API is off. Start the server with --rest-schemas.";
        return invalid_path().with_hint(hint.to_owned()).into_response();
    }
    let (method, is_call) = (request.method().clone(), path.starts_with(FUNCTIONS));
    let authorization = request.headers().get(header::AUTHORIZATION).cloned();
    let mut response = next.run(request).await;
    let Some(failure) = response.extensions().get::<Failure>() else {
        (response.headers_mut()).insert(header::CONTENT_SECURITY_POLICY, SANDBOX);
        return response;
    };
    let error = match response.status() {
        StatusCode::UNAUTHORIZED => {
            login::refusal(failure, authorization.as_ref().map(AsRef::as_ref))
        }
        StatusCode::NOT_FOUND if failure.code() == SqlState::UndefinedObject => invalid_path(),
        StatusCode::METHOD_NOT_ALLOWED if is_call => Error::new(
            405,
            "PGRST101",
            format!("Cannot use the {method} method on RPC"),
        ),
        StatusCode::METHOD_NOT_ALLOWED => Error::new(
            405,
            "PGRST117",
            format!("Unsupported HTTP method: {method}"),
        ),
        status => Error::from(failure.clone()).with_status(status.as_u16()),
    };
    let mut converted = error.into_response();
    let close = response.headers().get(header::CONNECTION).cloned();
    (converted.headers_mut()).extend(close.map(|own| (header::CONNECTION, own)));
    converted
}
