//! InfluxDB's write endpoints for line protocol: `POST /write` (version 1), `POST /api/v2/write` (version 2) and `/ping`.
//!
//! `db` and `bucket` name a schema; the default is `public`. `org`, `rp` and `consistency` are accepted and ignored.
//! Replies follow InfluxDB: 204 if all points are written, otherwise a JSON error in the form of that version. Bad lines
//! are reported with 400, and the other lines are written.

use std::rc::Rc;
use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, RawQuery, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::channel::oneshot;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::shutdown::stopping;
use nodedb_types::role::Role;
use nodedb_types::{Failure, Result, SqlState};
use serde_json::json;

use super::gzip::gunzip;
use super::received::{Received, too_long};
use super::url::parameters;
use super::{Server, failed};
use crate::buffers::Counted;
use crate::line::{self, Precision, Target, Written};
use crate::shared::Listening;
use nodedb_bridge::budget::share::Claimant;
use nodedb_control::session::Session;
use nodedb_control::worker::pool::Purpose;

/// Most bytes that a compressed body is inflated to.
const POINTS_BYTES_MAX: usize = 32 << 20;

const VERSION_1: &str = "/write";
const VERSION_2: &str = "/api/v2/write";

pub(super) async fn ping() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// Where the points of a request go.
fn target(query: &str) -> Result<Target> {
    let (mut database, mut precision) = (String::new(), Precision::NANOSECONDS);
    for (name, value) in parameters(query)? {
        match name.as_str() {
            // A bucket of version 2 may name a retention policy behind the database.
            "db" | "bucket" => {
                value
                    .split('/')
                    .next()
                    .unwrap_or_default()
                    .clone_into(&mut database);
            }
            "precision" => {
                precision = Precision::named(&value).ok_or_else(|| {
                    let message = format!("invalid precision \"{value}\"");
                    Failure::new(SqlState::InvalidParameterValue, message)
                        .with_hint("The precisions are ns, us, ms, s, m and h.")
                })?;
            }
            "org" | "orgID" | "rp" | "consistency" => {}
            "u" | "p" => {
                let message = "credentials in the URL are not supported";
                return Err(Failure::new(SqlState::FeatureNotSupported, message)
                    .with_hint("Send them in the Authorization header."));
            }
            _ => {
                let message = format!("unrecognized parameter \"{name}\"");
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            }
        }
    }
    Ok(Target::new(&database, precision))
}

fn is_compressed(headers: &HeaderMap) -> Result<bool> {
    match headers.get(header::CONTENT_ENCODING).map(|e| e.as_bytes()) {
        None | Some(b"" | b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(_) => Err(Failure::unsupported("this Content-Encoding")
            .with_hint("Send the body uncompressed or with gzip.")),
    }
}

/// Decompresses a body on another thread, at the cost of the session. A few kilobytes can mean much work, so the role must
/// be able to write some point.
async fn inflate(session: &Session, target: &Target, body: Bytes) -> Result<Bytes> {
    line::check_writable(session, target)?;
    let buffers = &session.worker().node.shared().buffers;
    let mut counted = Counted::new(&buffers.of(session.claimant()));
    let work = move || {
        let text = gunzip(&body, |length| {
            if length > POINTS_BYTES_MAX {
                Err(too_long(POINTS_BYTES_MAX))
            } else {
                counted.resize(length)
            }
        })?;
        Ok(counted.attach(text))
    };
    session.delegate().run(work).await
}

pub(super) async fn write(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(role): Extension<Arc<Role>>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    Received(body): Received,
) -> Response {
    let read = body.and_then(|body| {
        let target = target(query.as_deref().unwrap_or_default())?;
        Ok((target, is_compressed(&headers)?, body))
    });
    let (target, is_compressed, mut text) = match read {
        Ok(read) => read,
        Err(failure) => return failed(&failure),
    };
    let trace = super::trace::parent(&headers);
    let (told, telling) = oneshot::channel();
    let purpose = Purpose::of(Claimant::of_role(&role));
    let submitted = server.pool.submit_as(
        purpose,
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let written = async {
                    let mut session = Session::new(&worker, origin, &role, [], Vec::new())?;
                    session.trace_under(trace);
                    if is_compressed {
                        text = inflate(&session, &target, text).await?;
                    }
                    line::write(&mut session, &target, &text).await
                };
                // The client may be gone.
                let _ = told.send(written.await);
            })
        }),
    );
    if let Err(failure) = submitted {
        return failed(&failure);
    }
    match telling.await {
        Ok(Ok(written)) if written.refused_count == 0 => StatusCode::NO_CONTENT.into_response(),
        Ok(Ok(written)) => failed(&partial(&written)),
        Ok(Err(failure)) => failed(&failure),
        Err(_) => failed(&stopping()),
    }
}

fn partial(written: &Written) -> Failure {
    let message = format!(
        "partial write: {} dropped={}",
        written.complaint(),
        written.refused_count
    );
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// Middleware that converts all errors of the InfluxDB write endpoints into InfluxDB's error formats, whichever layer
/// raised them.
pub(super) async fn as_influx(request: Request, next: Next) -> Response {
    let is_first = request.uri().path() == VERSION_1;
    let is_second = request.uri().path() == VERSION_2;
    let response = next.run(request).await;
    let Some(failure) = response.extensions().get::<Failure>().cloned() else {
        return response;
    };
    if !is_first && !is_second {
        return response;
    }
    let status = match (response.status(), failure.code()) {
        (StatusCode::BAD_REQUEST, SqlState::InvalidSchemaName) => StatusCode::NOT_FOUND,
        (status, _) => status,
    };
    let message = match failure.hint() {
        Some(hint) => format!("{} ({hint})", failure.message()),
        None => failure.message().to_owned(),
    };
    let body = if is_first {
        json!({"error": message})
    } else {
        json!({"code": code(status), "message": message})
    };
    let mut shaped = (status, axum::Json(body)).into_response();
    let challenges = response.headers().get_all(header::WWW_AUTHENTICATE);
    for challenge in challenges {
        let headers = shaped.headers_mut();
        headers.append(header::WWW_AUTHENTICATE, challenge.clone());
    }
    shaped
}

/// What version 2 calls a status.
fn code(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "unauthorized",
        StatusCode::FORBIDDEN => "forbidden",
        StatusCode::NOT_FOUND => "not found",
        StatusCode::CONFLICT => "conflict",
        StatusCode::PAYLOAD_TOO_LARGE => "request too large",
        StatusCode::SERVICE_UNAVAILABLE => "unavailable",
        status if status.is_server_error() => "internal error",
        _ => "invalid",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets() {
        let schema = |query: &str| target(query).map(|target| target.schema);
        assert_eq!(schema("").as_deref(), Ok("public"));
        assert_eq!(
            schema("org=o&bucket=metrics/autogen&precision=s").as_deref(),
            Ok("metrics")
        );
        assert!(schema("precision=d").is_err());
        assert!(schema("dp=x").is_err());
    }
}
