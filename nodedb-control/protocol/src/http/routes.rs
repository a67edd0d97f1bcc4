//! The table of routes. `openapi.json` describes the same ones, and a test compares the two.
//!
//! The Raft group of the header `Database` answers a route, unless [`super::groups::rule`] has another rule for it.

use axum::Router;
use axum::extract::{FromRequestParts, Path, Request};
use axum::handler::Handler;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use nodedb_transaction::node::principal::Principal;
use nodedb_types::{Failure, SqlState};

use super::{
    Server, cancel, console, events, failed, iceberg, influx, live, mcp, problem, rest, sessions,
    sync, topics, trace, transactions, upload, value,
};

const DOCUMENT: &str = include_str!("openapi.json");
pub(super) const DOCUMENT_PATH: &str = "/openapi.json";

struct Route {
    method: Method,
    path: &'static str,
    handler: MethodRouter<Server>,
}

fn route<H: Handler<T, Server>, T: 'static>(
    method: Method,
    path: &'static str,
    handler: H,
) -> Route {
    let filter = MethodFilter::try_from(method.clone()).expect("a standard method");
    let handler = on(filter, handler);
    Route {
        method,
        path,
        handler,
    }
}

fn all() -> Vec<Route> {
    const GET: Method = Method::GET;
    const POST: Method = Method::POST;
    const DELETE: Method = Method::DELETE;
    vec![
        route(POST, "/v1/query", super::query),
        route(DELETE, "/v1/queries/{id}", cancel::delete),
        route(POST, "/v1/transactions", transactions::begin),
        route(POST, "/v1/transactions/commit", transactions::commit),
        route(POST, "/v1/transactions/rollback", transactions::rollback),
        route(GET, sessions::PATH, sessions::show),
        route(POST, sessions::PATH, sessions::log_in),
        route(DELETE, sessions::PATH, sessions::log_out),
        route(GET, value::PATH, value::get),
        route(Method::PUT, value::PATH, value::put),
        route(POST, "/v1/links", value::link::create),
        route(GET, "/v1/links/{link}", value::get),
        route(POST, "/v1/uploads", upload::create),
        route(GET, "/v1/uploads/{id}", upload::show),
        route(DELETE, "/v1/uploads/{id}", upload::delete),
        route(POST, "/v1/uploads/{id}/import", upload::import),
        route(GET, "/v1/streams", events::list),
        route(GET, "/v1/streams/{name}/events", events::events),
        route(POST, "/v1/streams/{name}/consume", topics::request),
        route(POST, "/v1/topics/{name}/messages", topics::request),
        route(POST, "/v1/topics/{name}/consume", topics::request),
        route(POST, "/v1/sync/push", sync::push),
        route(POST, "/v1/sync/pull", sync::pull),
        route(POST, "/v1/sync/peer", sync::peer),
        route(GET, live::PATH, live::get),
        route(POST, live::PATH, live::post),
        route(POST, "/mcp", mcp::post),
        route(GET, rest::ROOT, rest::root),
        route(Method::OPTIONS, rest::ROOT, rest::root),
        route(GET, rest::TABLE, rest::resource),
        route(POST, rest::TABLE, rest::resource),
        route(Method::PUT, rest::TABLE, rest::resource),
        route(Method::PATCH, rest::TABLE, rest::resource),
        route(DELETE, rest::TABLE, rest::resource),
        route(Method::OPTIONS, rest::TABLE, rest::resource),
        route(GET, rest::FUNCTION, rest::resource),
        route(POST, rest::FUNCTION, rest::resource),
        route(Method::OPTIONS, rest::FUNCTION, rest::resource),
        route(POST, "/write", influx::write),
        route(POST, "/api/v2/write", influx::write),
        route(GET, "/ping", influx::ping),
        route(POST, "/prometheus/write", super::prometheus::write),
        route(POST, "/prometheus/read", super::prometheus::read),
        route(GET, "/iceberg/v1/config", iceberg::config),
        route(GET, "/iceberg/v1/namespaces", iceberg::namespaces),
        route(GET, iceberg::NAMESPACE, iceberg::namespace),
        route(GET, iceberg::TABLES, iceberg::tables),
        route(GET, iceberg::TABLE, iceberg::table),
        route(GET, iceberg::VIEWS, iceberg::views),
        route(GET, "/healthz", super::healthz),
        route(GET, "/readyz", super::readyz),
        route(GET, "/metrics", super::metrics),
        // A follower relays this one, so it reaches the node that has the login sessions.
        route(GET, "/v1/metrics", super::metrics),
        route(GET, DOCUMENT_PATH, document),
    ]
}

/// The paths of all routes, as the router has them.
#[cfg(test)]
pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    all().into_iter().map(|route| route.path)
}

/// The routes that a restricted login can use (S4).
const RESTRICTED_ROUTES: [&str; 18] = [
    "/v1/query",
    "/v1/queries/{id}",
    "/v1/transactions",
    "/v1/transactions/commit",
    "/v1/transactions/rollback",
    sessions::PATH,
    value::PATH,
    "/v1/links",
    "/v1/links/{link}",
    "/v1/streams/{name}/events",
    "/v1/topics/{name}/messages",
    "/v1/sync/push",
    "/v1/sync/pull",
    live::PATH,
    "/mcp",
    rest::ROOT,
    rest::TABLE,
    rest::FUNCTION,
];

async fn refuse_restricted(request: Request, next: Next) -> Response {
    let is_restricted = request
        .extensions()
        .get()
        .is_some_and(Principal::is_restricted);
    if is_restricted {
        failed(&nodedb_query::restricted::refused("this resource"))
    } else {
        next.run(request).await
    }
}

/// Builds the HTTP router, with all API routes and the files of the web console.
pub(super) fn router(server: &Server) -> Router<Server> {
    let mut router = Router::new();
    for route in all() {
        let handler = match server
            .node
            .tracer
            .get()
            .filter(|_| route.method == Method::POST)
        {
            Some(tracer) => trace::traced(route.handler, tracer.clone(), route.path),
            None => route.handler,
        };
        let handler = if RESTRICTED_ROUTES.contains(&route.path) {
            handler
        } else {
            handler.route_layer(from_fn(refuse_restricted))
        };
        router = router.route(route.path, handler);
    }
    for file in console::FILES {
        let handler = get(async |headers: HeaderMap| file.response(&headers));
        if file.path == console::INDEX {
            router = router.route("/", handler.clone());
        }
        router = router.route(file.path, handler);
    }
    router
        .fallback(not_found)
        .method_not_allowed_fallback(other_method)
}

/// Whether the HTTP resource at `path` needs no login, because it is the same for every user.
pub(super) fn is_public(path: &str) -> bool {
    ["/", DOCUMENT_PATH].contains(&path) || console::FILES.iter().any(|file| file.path == path)
}

async fn document() -> Response {
    let text = DOCUMENT.replacen("{version}", env!("CARGO_PKG_VERSION"), 1);
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

/// Answers what a resource does not do; axum adds `Allow` with what it does.
async fn other_method(method: Method) -> Response {
    if method == Method::OPTIONS {
        return StatusCode::NO_CONTENT.into_response();
    }
    let message = format!("the method {method} is not allowed here");
    let failure = Failure::new(SqlState::ProtocolViolation, message);
    problem(StatusCode::METHOD_NOT_ALLOWED, &failure)
}

async fn not_found() -> Response {
    let failure = Failure::new(SqlState::UndefinedObject, "no such resource")
        .with_hint("POST /v1/query runs SQL, and GET /openapi.json lists all resources.");
    problem(StatusCode::NOT_FOUND, &failure)
}

/// The value of the single parameter in an HTTP route's path. Extracting it fails with 22021 if it is not valid UTF-8.
pub(super) struct Segment(pub String);

impl FromRequestParts<Server> for Segment {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, server: &Server) -> Result<Segment, Response> {
        match Path::from_request_parts(parts, server).await {
            Ok(Path(segment)) => Ok(Segment(segment)),
            Err(_) => {
                let message = "the path is not valid UTF-8";
                Err(failed(&Failure::new(
                    SqlState::CharacterNotInRepertoire,
                    message,
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value as Json;

    use super::*;

    #[test]
    fn the_openapi_document_has_exactly_the_routes() {
        let document: Json = serde_json::from_str(DOCUMENT).expect("JSON");
        let mut described = BTreeSet::new();
        for (path, item) in document["paths"].as_object().expect("paths") {
            for method in item.as_object().expect("operations").keys() {
                described.insert(format!("{} {path}", method.to_uppercase()));
            }
        }
        let served = all()
            .into_iter()
            .map(|route| format!("{} {}", route.method, route.path));
        assert_eq!(described, served.collect());
        for reference in DOCUMENT.split("\"$ref\": \"#").skip(1) {
            let pointer = reference.split('"').next().expect("a string");
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
