//! Moves a connection from the listener to a worker that may run its statements (B2).
//!
//! A client logs in on the listener while no control worker is responsive. Its role then decides where its session runs.

use std::rc::Rc;

use futures::channel::oneshot;
use futures::future::{LocalBoxFuture, select};
use nodedb_control::worker::pool::{Pool, Purpose};
use nodedb_transaction::node::Worker;

use super::stream::Stream;

/// Runs `serve` on another worker, and returns when it has ended. Dropping the future ends it too, so whatever would have
/// closed the connection on the listener still does.
pub async fn hand_over(
    pool: Pool,
    purpose: Purpose,
    mut stream: Stream,
    serve: impl FnOnce(Stream, Rc<Worker>) -> LocalBoxFuture<'static, ()> + Send + 'static,
) {
    let (mut running, ended) = oneshot::channel::<()>();
    // A refusal drops the job, and so closes the connection.
    let _ = pool.submit_as(
        purpose,
        Box::new(move |worker| {
            Box::pin(async move {
                stream.adopt();
                select(serve(stream, worker), running.cancellation()).await;
            })
        }),
    );
    // Nothing is sent: the job drops the sender.
    let _ = ended.await;
}
