//! `POST /v1/sync/push`, `POST /v1/sync/pull` and `POST /v1/sync/peer`. Each runs in a session of its own, which ends if
//! the client goes away.

use std::rc::Rc;

use axum::Extension;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use nodedb_control::session::Session;
use nodedb_control::worker::pool::Purpose;
use nodedb_services::json_value::check_exact;
use nodedb_services::sync;
use nodedb_sync::{CHANGE_BYTES_MAX, PullRequest, PushRequest, to_json};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_types::{Failure, Result, SqlState};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{Server, failed, problem, received, transactions};
use crate::buffers::Counted;
use crate::shared::Listening;

/// A replica fills a push up to a much smaller size, and then adds one change.
const BODY_BYTES_MAX: usize = 2 * CHANGE_BYTES_MAX;
const _: () = assert!(BODY_BYTES_MAX >= sync::peer::REQUEST_BYTES_MAX);

type Handler<T> = for<'a> fn(&'a mut Session, &'a T) -> LocalBoxFuture<'a, Result<String>>;

pub(super) async fn push(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    request: Request,
) -> Response {
    let push: Handler<PushRequest> =
        |session, body| Box::pin(async move { Ok(to_json(&sync::push(session, body).await?)) });
    answer(server, (origin, principal), request, push).await
}

pub(super) async fn pull(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    request: Request,
) -> Response {
    let pull: Handler<PullRequest> = |session, body| Box::pin(sync::pull(session, body));
    answer(server, (origin, principal), request, pull).await
}

/// Answers the pull of a peer with lines of JSON.
pub(super) async fn peer(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    request: Request,
) -> Response {
    let pull: Handler<nodedb_sync::peer::Request> = sync::peer::answer;
    let mut response = answer(server, (origin, principal), request, pull).await;
    if response.status().is_success() {
        let lines = header::HeaderValue::from_static("application/x-ndjson");
        response.headers_mut().insert(header::CONTENT_TYPE, lines);
    }
    response
}

/// Fails instead of changing a value, which as a key would name another row.
fn message<T: DeserializeOwned>(body: &RawValue) -> Result<T> {
    check_exact(body.get()).map_err(|failure| {
        failure.with_hint(
            "Send the value's JSON as a string in {\"$json\": …}, or use the text format.",
        )
    })?;
    serde_json::from_str(body.get()).map_err(|error| {
        Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid request body: {error}"),
        )
    })
}

async fn answer<T: DeserializeOwned + Send + 'static>(
    server: Server,
    (origin, principal): (Origin, Principal),
    request: Request,
    handler: Handler<T>,
) -> Response {
    if request.headers().contains_key(transactions::HEADER) {
        return failed(&Failure::unsupported(
            "a push or a pull within a transaction",
        ));
    }
    let (body, _memory): (Box<RawValue>, _) =
        match received::json(request, &server, BODY_BYTES_MAX).await {
            Ok(body) => body,
            Err((status, failure)) => return problem(status, &failure),
        };
    let bytes = body.get().len();
    let work = move || message(&body).map_err(received::refused);
    let body: T = match received::decode(&server, Some(&principal), bytes, work).await {
        Ok(body) => body,
        Err((status, failure)) => return problem(status, &failure),
    };
    let buffers = server.node.shared().buffers.of(principal.claimant());
    let (mut sender, reply) = oneshot::channel();
    let purpose = Purpose::of(principal.claimant());
    let submitted = server.pool.submit_as(
        purpose,
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let work = async {
                    handler(
                        &mut Session::open(&worker, origin, &principal, [], Vec::new())?,
                        &body,
                    )
                    .await
                };
                let done = tokio::select! {
                    done = work => done,
                    () = sender.cancellation() => return,
                    () = worker.node.shutdown.reached(Stage::Over) => Err(stopping()),
                };
                // The client may be gone.
                let _ = sender.send(done);
            })
        }),
    );
    let done = async {
        submitted?;
        let mut text = reply.await.map_err(|_| stopping())??;
        if !text.ends_with('\n') {
            text.push('\n');
        }
        let mut counted = Counted::new(&buffers);
        counted.resize(text.len())?;
        Result::Ok(counted.attach(text.into_bytes()))
    };
    match done.await {
        Ok(bytes) => ([(header::CONTENT_TYPE, "application/json")], bytes).into_response(),
        Err(failure) => failed(&failure),
    }
}
