//! Runs the work of a request in a new session on a worker, and returns its result as a whole.

use std::rc::Rc;

use axum::http::HeaderMap;
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use nodedb_control::session::Session;
use nodedb_control::worker::pool::Purpose;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::cancel::after_shield;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_types::Result;

use super::{Server, trace};

/// The work of one request in its session.
pub(super) type Job<T> =
    Box<dyn for<'a> FnOnce(&'a mut Session) -> LocalBoxFuture<'a, Result<T>> + Send>;

/// Runs `job` in the session that `open` returns. It stops if the client disconnects.
pub(super) async fn run<T: Send + 'static>(
    server: &Server,
    principal: Principal,
    headers: &HeaderMap,
    open: impl FnOnce(&Rc<Worker>, &Principal) -> Result<Session> + Send + 'static,
    job: Job<T>,
) -> Result<T> {
    let parent = trace::parent(headers);
    let (mut sender, reply) = oneshot::channel();
    server.pool.submit_as(
        Purpose::of(principal.claimant()),
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let work = async {
                    let mut session = open(&worker, &principal)?;
                    session.trace_under(parent);
                    job(&mut session).await
                };
                let done = tokio::select! {
                    done = work => done,
                    () = after_shield(sender.cancellation()) => return,
                    () = worker.node.shutdown.reached(Stage::Over) => Err(stopping()),
                };
                // The client may be gone.
                let _ = sender.send(done);
            })
        }),
    )?;
    reply.await.unwrap_or_else(|_| Err(stopping()))
}
