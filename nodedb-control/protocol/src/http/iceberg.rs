//! A read-only Iceberg REST catalog. Each database is a namespace, and has the tables that `REFRESH ICEBERG` has published.
//!
//! A role sees the tables that it may read whole, and the namespaces that have one. Everything else is "not found". The
//! replies come from the catalog and from `sys.iceberg`, so no request reads a user's table or waits for the store. They
//! contain no credentials: a reader needs its own access to the bucket.

use std::rc::Rc;
use std::sync::Arc;

use axum::Extension;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::channel::oneshot;
use nodedb_bridge::budget::share::Claimant;
use nodedb_control::session::may_connect;
use nodedb_control::worker::pool::Purpose;
use nodedb_ddl::lake::iceberg::option::readable;
use nodedb_ddl::lake::iceberg::state::{self, Metadata};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::groups::Location;
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::shutdown::stopping;
use nodedb_types::role::Role;
use nodedb_types::{Failure, Result, SqlState};
use serde_json::{Value as Json, json};

use super::routes::Segment;
use super::url::parameters;
use super::{Server, failed};
use crate::buffers::Counted;
use crate::shared::Listening;

const PREFIX: &str = "/iceberg/";
pub(super) const NAMESPACE: &str = "/iceberg/v1/namespaces/{namespace}";
pub(super) const TABLES: &str = "/iceberg/v1/namespaces/{namespace}/tables";
pub(super) const TABLE: &str = "/iceberg/v1/namespaces/{namespace}/tables/{table}";
pub(super) const VIEWS: &str = "/iceberg/v1/namespaces/{namespace}/views";
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The catalogs of the databases in which the role can see a table.
fn visible(node: &Node, role: &Role) -> Vec<Arc<Snapshot>> {
    let mut all = node.catalogs.snapshots();
    all.retain(|catalog| {
        catalog.tablespace().is_some()
            && node.locate(catalog.database_id()) == Location::Here
            && catalog.database().allows_connections
            && may_connect(catalog, role).is_ok()
            && !readable(catalog, &catalog.authority(role.id)).is_empty()
    });
    all
}

/// Finds a namespace. Trino sends every name in lower case, so that matches too, unless it is ambiguous.
fn find(node: &Node, role: &Role, name: &str) -> Result<Arc<Snapshot>> {
    // A database that is closed for a split has not gone.
    if let Ok(known) = node.catalogs.shared().database_named(name)
        && node.locate(known.id) == Location::Unavailable
    {
        node.check_served(known.id)?;
    }
    let mut all = visible(node, role);
    if let Some(exact) = all.iter().find(|own| *own.database().name == *name) {
        return Ok(exact.clone());
    }
    all.retain(|own| own.database().name.to_lowercase() == name);
    all.pop().filter(|_| all.is_empty()).ok_or_else(|| {
        let message = format!("namespace \"{name}\" does not exist");
        Failure::new(SqlState::InvalidCatalogName, message)
    })
}

/// Runs `read` on a worker, in the database of `catalog`.
async fn on_worker<T: Send + 'static, F: Future<Output = Result<T>> + 'static>(
    server: &Server,
    role: &Role,
    catalog: &Snapshot,
    read: impl FnOnce(Rc<Worker>) -> F + Send + 'static,
) -> Result<T> {
    let ((sender, receiver), database) = (oneshot::channel(), catalog.database_id());
    server.pool.submit_as(
        Purpose::of(Claimant::of_role(role)),
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let result = async { read(worker.with_database(database)?).await };
                // The client may be gone.
                let _ = sender.send(result.await);
            })
        }),
    )?;
    receiver.await.unwrap_or_else(|_| Err(stopping()))
}

fn reply(result: Result<Json>) -> Response {
    match result {
        Ok(json) => axum::Json(json).into_response(),
        Err(failure) => failed(&failure),
    }
}

pub(super) async fn config() -> Response {
    // Java clients would report each scan with a POST, and log its refusal.
    let overrides = json!({"rest-metrics-reporting-enabled": "false"});
    reply(Ok(json!({"defaults": {}, "overrides": overrides})))
}

pub(super) async fn namespaces(
    State(server): State<Server>,
    Extension(role): Extension<Arc<Role>>,
    RawQuery(query): RawQuery,
) -> Response {
    let list = |given: Vec<(String, String)>| {
        let mut parents = given.iter().filter(|(name, _)| name == "parent");
        let all = match parents.find(|(_, parent)| !parent.is_empty()) {
            // Namespaces do not nest.
            Some((_, parent)) => find(&server.node, &role, parent).map(|_| Vec::new())?,
            None => visible(&server.node, &role),
        };
        let names = all.iter().map(|own| json!([&*own.database().name]));
        Ok(json!({"namespaces": Json::from_iter(names)}))
    };
    reply(parameters(query.as_deref().unwrap_or_default()).and_then(list))
}

pub(super) async fn namespace(
    State(server): State<Server>,
    Extension(role): Extension<Arc<Role>>,
    Segment(name): Segment,
) -> Response {
    let found = find(&server.node, &role, &name);
    reply(found.map(|_| json!({"namespace": [name], "properties": {}})))
}

pub(super) async fn tables(
    State(server): State<Server>,
    Extension(role): Extension<Arc<Role>>,
    Segment(namespace): Segment,
) -> Response {
    let list = async {
        let catalog = find(&server.node, &role, &namespace)?;
        let read = async |worker: Rc<Worker>| state::current(&worker).await;
        let current = on_worker(&server, &role, &catalog, read).await?;
        let mut all = readable(&catalog, &catalog.authority(role.id));
        all.retain(|_, table| current.contains_key(&table.first_id()));
        let identifier = |name| json!({"namespace": [&namespace], "name": name});
        Ok(json!({"identifiers": Json::from_iter(all.into_keys().map(identifier))}))
    };
    reply(list.await)
}

/// There are no views. Some engines ask for them whenever they list tables.
pub(super) async fn views(
    State(server): State<Server>,
    Extension(role): Extension<Arc<Role>>,
    Segment(namespace): Segment,
) -> Response {
    reply(find(&server.node, &role, &namespace).map(|_| json!({"identifiers": []})))
}

pub(super) async fn table(
    State(server): State<Server>,
    Extension(role): Extension<Arc<Role>>,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Response {
    let load = async {
        let Path((namespace, name)) = path.map_err(|_| {
            let message = "the path is not valid UTF-8";
            Failure::new(SqlState::CharacterNotInRepertoire, message)
        })?;
        let missing = || {
            let message = format!("table \"{namespace}.{name}\" does not exist");
            Failure::new(SqlState::UndefinedTable, message)
        };
        let catalog = find(&server.node, &role, &namespace).map_err(|_| missing())?;
        let table = readable(&catalog, &catalog.authority(role.id)).remove(&name.to_lowercase());
        let id = table.ok_or_else(missing)?.first_id();
        let read = move |worker: Rc<Worker>| async move {
            let metadata = Metadata::read(&worker, id).await?;
            metadata.map(load_result).transpose()
        };
        let body = on_worker(&server, &role, &catalog, read).await?;
        let body = body.ok_or_else(missing)?;
        let buffers = server.node.shared().buffers.of(Claimant::of_role(&role));
        let mut counted = Counted::new(&buffers);
        counted.resize(body.len())?;
        Ok(counted.attach(body.into_bytes()))
    };
    match load.await {
        Ok(body) => ([(header::CONTENT_TYPE, JSON)], body).into_response(),
        Err(failure) => failed(&failure),
    }
}

fn load_result(metadata: Metadata) -> Result<String> {
    let (location, text) = (json!(metadata.location), metadata.into_text()?);
    Ok(format!(
        r#"{{"metadata-location":{location},"metadata":{text},"config":{{}}}}"#
    ))
}

/// Middleware that gives the catalog's replies the statuses and the error bodies of Iceberg, whichever layer made them.
pub(super) async fn as_iceberg(request: Request, next: Next) -> Response {
    if !request.uri().path().starts_with(PREFIX) {
        return next.run(request).await;
    }
    let method = request.method().clone();
    let is_view = request.uri().path().split('/').nth(5) == Some("views");
    let mut response = next.run(request).await;
    let Some(failure) = response.extensions().get::<Failure>().cloned() else {
        if method == Method::HEAD && response.status() == StatusCode::OK {
            return StatusCode::NO_CONTENT.into_response();
        }
        return response;
    };
    let is_unrouted = matches!(response.status().as_u16(), 404 | 405);
    let (status, message) = if is_unrouted && !method.is_safe() {
        (StatusCode::FORBIDDEN, "this Iceberg catalog is read-only")
    } else {
        (response.status(), failure.message())
    };
    let kind = match (status.as_u16(), failure.code()) {
        (404, SqlState::InvalidCatalogName) => "NoSuchNamespaceException",
        (404, SqlState::UndefinedTable) => "NoSuchTableException",
        (404, _) if is_view => "NoSuchViewException",
        (404, _) => "NotFoundException",
        (401, _) => "NotAuthorizedException",
        (403, _) => "ForbiddenException",
        (429 | 503, _) => "ServiceUnavailableException",
        (500.., _) => "ServiceFailureException",
        _ => "BadRequestException",
    };
    let error = json!({"error": {"message": message, "type": kind, "code": status.as_u16()}});
    (*response.status_mut(), *response.body_mut()) = (status, error.to_string().into());
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}
