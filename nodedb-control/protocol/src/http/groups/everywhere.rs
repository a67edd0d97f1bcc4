//! The requests that name no database, and that each Raft group answers for its own databases.

use std::io;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use futures::stream::{FuturesUnordered, StreamExt};
use nodedb_types::limits::MESSAGE_BYTES_MAX;
use serde_json::{Value as Json, json};

use super::Proxy;
use crate::listener::groups::others;
use crate::relay::Destination;

/// Sends a request without its body to all groups at once, and makes one response of theirs.
pub(super) async fn answer(proxy: &Proxy, request: Request) -> io::Result<Response> {
    let (mut head, _) = request.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.remove(header::TRANSFER_ENCODING);
    let mut asked = FuturesUnordered::new();
    for group in others(&proxy.node).into_iter().chain([proxy.node.group()]) {
        let request = Request::from_parts(head.clone(), Body::empty());
        asked.push(async move { (group, proxy.ask(Destination::Group(group), request).await) });
    }
    let is_cancel = head.method == Method::DELETE;
    let mut responses = Vec::new();
    while let Some((group, response)) = asked.next().await {
        let response = response?;
        // One group that has the query is enough. A list needs all groups.
        let is_final = if is_cancel {
            response.status().is_success()
        } else {
            response.status() != StatusCode::OK
        };
        if is_final {
            return Ok(response);
        }
        responses.push((group, response));
    }
    // A group that has not answered may have the query. Otherwise the default database's group says what is wrong.
    responses.sort_by_key(|(group, response)| (!response.status().is_server_error(), *group));
    let mut responses = responses.into_iter().map(|(_, response)| response);
    if is_cancel {
        Ok(responses.next().expect("the own group was asked"))
    } else {
        joined_namespaces(responses.collect()).await
    }
}

/// Joins the lists of Iceberg namespaces.
async fn joined_namespaces(responses: Vec<Response>) -> io::Result<Response> {
    let (mut first, mut all) = (None, Vec::new());
    for response in responses {
        let (head, body) = response.into_parts();
        let body = to_bytes(body, MESSAGE_BYTES_MAX).await;
        let mut list: Json = serde_json::from_slice(&body.map_err(io::Error::other)?)?;
        let names = list.get_mut("namespaces").and_then(Json::as_array_mut);
        all.append(names.ok_or(io::ErrorKind::InvalidData)?);
        first.get_or_insert(head);
    }
    // Both groups list a database for a moment while it moves.
    all.sort_by_cached_key(Json::to_string);
    all.dedup();
    let mut head = first.expect("the own group was asked");
    head.headers.remove(header::CONTENT_LENGTH);
    let body = json!({ "namespaces": all }).to_string();
    Ok(Response::from_parts(head, body.into()))
}
