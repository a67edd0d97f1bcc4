//! Prometheus's remote storage: `POST /prometheus/write` (remote write 1.0 and 2.0) and `POST /prometheus/read`.
//!
//! Samples are rows of two ordinary [`tables`], and Prometheus evaluates PromQL over what it reads from them. Each request
//! runs in a session of its own. This file has the HTTP side: parameters, media types and statuses.

mod batch;
mod limits;
mod matcher;
mod messages;
mod re2;
mod read;
mod tables;
mod write;

use std::sync::atomic::Ordering;

use axum::Extension;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use nodedb_control::session::Session;
use nodedb_control::session::transient::is_transient;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::{Failure, Result, SqlState};

use super::job::{self, Job};
use super::url::parameters;
use super::{Server, problem, received, transactions};
use crate::shared::Listening;
use batch::Version;
use matcher::Dot;
use tables::Tables;

const DEFAULT_SCHEMA: &str = "prometheus";
const PROTOBUF: &str = "application/x-protobuf";
const SNAPPY: &str = "snappy";

/// Version 2.0 reports in these headers what was written. Only the first can be above 0.
const WRITTEN_HEADERS: [&str; 3] = [
    "x-prometheus-remote-write-samples-written",
    "x-prometheus-remote-write-histograms-written",
    "x-prometheus-remote-write-exemplars-written",
];

/// The extractors with which a handler opens its session.
type Extractors = (State<Server>, ConnectInfo<Origin>, Extension<Principal>);

pub(super) async fn write(extractors: Extractors, request: Request) -> Response {
    let (State(server), ..) = &extractors;
    let (headers, address) = (request.headers().clone(), request.uri().clone());
    let body = received::bytes(request, server, limits::WRITE_BYTES_MAX).await;
    let version = match check_encoding(&headers).and_then(|()| version_of(&headers)) {
        Ok(version) => version,
        Err(failure) => return problem(StatusCode::UNSUPPORTED_MEDIA_TYPE, &failure),
    };
    let done = async {
        let (tables, body) = (Parameters::read(address.query(), false)?.tables, body?);
        let work: Job<(usize, Result<()>)> = Box::new(move |session| {
            Box::pin(async move {
                let mut stored = 0;
                let outcome = write::write(session, &tables, body, version, &mut stored).await;
                Ok((stored, outcome))
            })
        });
        run(extractors.clone(), &headers, work).await
    };
    let (stored, outcome) = done.await.unwrap_or_else(|failure| (0, Err(failure)));
    let mut response = match outcome {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(failure) => failed(&failure),
    };
    if response.status().is_client_error() {
        let counter = &server.node.shared().samples.refused_writes;
        counter.fetch_add(1, Ordering::Relaxed);
    }
    if version == Version::V2 {
        for (name, count) in WRITTEN_HEADERS.into_iter().zip([stored, 0, 0]) {
            let count = HeaderValue::from(count);
            response.headers_mut().insert(name, count);
        }
    }
    response
}

pub(super) async fn read(extractors: Extractors, request: Request) -> Response {
    let (State(server), ..) = &extractors;
    let (headers, address) = (request.headers().clone(), request.uri().clone());
    let body = received::bytes(request, server, limits::READ_BYTES_MAX).await;
    if let Err(failure) = check_encoding(&headers) {
        return problem(StatusCode::UNSUPPORTED_MEDIA_TYPE, &failure);
    }
    let done = async {
        let (chosen, body) = (Parameters::read(address.query(), true)?, body?);
        let options = read::Options {
            dot: dot_of(&headers),
            samples_max: chosen.samples_max,
        };
        let work: Job<_> = Box::new(move |session| {
            Box::pin(async move { read::read(session, &chosen.tables, body, options).await })
        });
        run(extractors.clone(), &headers, work).await
    };
    let kind = [
        (header::CONTENT_TYPE, PROTOBUF),
        (header::CONTENT_ENCODING, SNAPPY),
    ];
    match done.await {
        Ok(reply) => (kind, reply).into_response(),
        Err(failure) => failed(&failure),
    }
}

async fn run<T: Send + 'static>(
    (State(server), ConnectInfo(origin), Extension(principal)): Extractors,
    headers: &HeaderMap,
    work: Job<T>,
) -> Result<T> {
    if headers.contains_key(transactions::HEADER) {
        let what = "a remote write or read within a transaction";
        return Err(Failure::unsupported(what));
    }
    job::run(
        &server,
        principal,
        headers,
        move |worker, principal| Session::open(worker, origin, principal, [], Vec::new()),
        work,
    )
    .await
}

/// The parameters in the URL of a request.
struct Parameters {
    tables: Tables,
    samples_max: usize,
}

impl Parameters {
    fn read(query: Option<&str>, is_read: bool) -> Result<Parameters> {
        let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
        let (mut schema, mut samples_max) = (DEFAULT_SCHEMA.to_owned(), limits::READ_SAMPLES_MAX);
        for (name, value) in parameters(query.unwrap_or_default())? {
            match name.as_str() {
                "schema" => schema = value,
                "sample_limit" if is_read => {
                    let most = limits::READ_SAMPLES_MAX;
                    let count = value.parse().ok().filter(|own| (1..=most).contains(own));
                    samples_max = count.ok_or_else(|| {
                        invalid(format!("sample_limit must be between 1 and {most}"))
                    })?;
                }
                _ => return Err(invalid(format!("unrecognized parameter \"{name}\""))),
            }
        }
        let has_valid_length = (1..=NAME_BYTES_MAX).contains(&schema.len());
        if !has_valid_length || schema.contains('\0') || schema.starts_with("pg_") {
            return Err(invalid(format!("invalid schema name {schema:?}")));
        }
        Ok(Parameters {
            tables: Tables::in_schema(&schema),
            samples_max,
        })
    }
}

/// Some senders omit the header, and Prometheus accepts that.
fn check_encoding(headers: &HeaderMap) -> Result<()> {
    match headers.get(header::CONTENT_ENCODING) {
        Some(own) if !own.as_bytes().eq_ignore_ascii_case(SNAPPY.as_bytes()) => {
            Err(Failure::unsupported("this Content-Encoding")
                .with_hint("Compress the body with Snappy's block format."))
        }
        _ => Ok(()),
    }
}

/// The version of a write, from the parameter `proto` of its `Content-Type`.
fn version_of(headers: &HeaderMap) -> Result<Version> {
    let Some(declared) = headers.get(header::CONTENT_TYPE) else {
        return Ok(Version::V1);
    };
    let parts = declared.to_str().unwrap_or_default().split(';');
    let mut pairs = parts.filter_map(|part| part.split_once('='));
    let message = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("proto"));
    let message = message.map(|(_, value)| value.trim().trim_matches('"'));
    match (received::media_type(headers).as_str(), message) {
        (PROTOBUF, None | Some("prometheus.WriteRequest")) => Ok(Version::V1),
        (PROTOBUF, Some("io.prometheus.write.v2.Request")) => Ok(Version::V2),
        _ => Err(Failure::unsupported("this Content-Type").with_hint(
            "Send application/x-protobuf, with proto=prometheus.WriteRequest or proto=io.prometheus.write.v2.Request.",
        )),
    }
}

/// Prometheus does not test the series of a reply again, so a matcher must mean what it means to the version that sent it.
fn dot_of(headers: &HeaderMap) -> Dot {
    match headers.get(header::USER_AGENT) {
        Some(agent) if agent.as_bytes().starts_with(b"Prometheus/2.") => Dot::NotNewline,
        _ => Dot::Any,
    }
}

fn failed(failure: &Failure) -> Response {
    problem(status_of(failure), failure)
}

/// A sender repeats a request after a 5xx, and sends nothing newer meanwhile. After a 4xx it discards the samples. So a
/// failure is a 5xx exactly if time or an operator can remove its cause.
fn status_of(failure: &Failure) -> StatusCode {
    use SqlState as S;
    let class = failure.code().code().get(..2).unwrap_or_default();
    let can_pass = matches!(class, "08" | "40" | "53" | "57" | "58" | "72");
    match failure.code() {
        S::BudgetExceeded => StatusCode::TOO_MANY_REQUESTS,
        // The next request creates what has been dropped.
        S::UndefinedTable | S::InvalidSchemaName | S::ReadOnly | S::ObjectInUse => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        _ if can_pass || failure.retry() || is_transient(failure) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        S::FeatureNotSupported => StatusCode::BAD_REQUEST,
        other => super::status_of(other),
    }
}
