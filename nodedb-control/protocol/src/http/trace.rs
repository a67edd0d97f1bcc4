//! The span of a request. It ends when the reply begins; the spans of streamed statements last longer.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::MethodRouter;
use nodedb_bridge::trace::{SpanContext, SpanKind, Tracer};
use nodedb_types::Failure;

use super::Server;

const HEADER: &str = "traceparent";

/// Reads the parent span for a request's statements from its headers. A malformed header is ignored, as W3C Trace Context
/// requires.
pub(super) fn parent(headers: &HeaderMap) -> Option<SpanContext> {
    SpanContext::read(headers.get(HEADER)?.to_str().ok()?)
}

/// Wraps a `POST` handler in a tracing span. The span's context is passed to the handler in a request header.
pub(super) fn traced(
    handler: MethodRouter<Server>,
    tracer: Arc<Tracer>,
    route: &'static str,
) -> MethodRouter<Server> {
    handler.route_layer(from_fn(move |request, next| {
        around(tracer.clone(), route, request, next)
    }))
}

async fn around(tracer: Arc<Tracer>, route: &str, mut request: Request, next: Next) -> Response {
    let client = parent(request.headers());
    let context = tracer.context(client);
    let own = HeaderValue::try_from(context.to_string()).expect("digits and dashes");
    request.headers_mut().insert(HEADER, own.clone());
    if !context.is_sampled {
        return next.run(request).await;
    }
    let mut span = tracer.span(context, client, format!("POST {route}"), SpanKind::Server);
    span.text("nodedb.plane", "control");
    span.text("http.request.method", "POST");
    span.text("http.route", route);
    let mut response = next.run(request).await;
    span.integer(
        "http.response.status_code",
        response.status().as_u16().into(),
    );
    if let Some(failure) = response.extensions().get::<Failure>() {
        span.fail(failure);
    }
    response.headers_mut().insert("traceresponse", own);
    response
}
