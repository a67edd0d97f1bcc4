//! Manages the consumers of all kinds: [`job`] keeps their tasks running, and `statement` has the statements about them.

pub mod job;
pub(crate) mod statement;

use futures::future::LocalBoxFuture;
use nodedb_control::session::Session;
use nodedb_transaction::background::JobContext;
use nodedb_transaction::catalog::consumer::{Definition, Kind};
use nodedb_types::{Failure, Result};

use crate::consumer::{Handler, runner};
use crate::{embedding, trigger, view, webhook};

/// The task of a consumer; `None` for a kind without [`Kind::has_task`].
fn start(context: JobContext, consumer: Definition) -> Option<LocalBoxFuture<'static, ()>> {
    let id = consumer.id;
    Some(match consumer.kind {
        Kind::Webhook => Box::pin(runner::run(context, consumer, webhook::Forwarder::new(id))),
        Kind::Embedding => Box::pin(runner::run(context, consumer, embedding::Filler::new(id))),
        Kind::Schedule | Kind::Group | Kind::Slot => return None,
        Kind::Trigger => Box::pin(runner::run(context, consumer, trigger::AsyncTrigger(id))),
        Kind::View => {
            let handler = view::IncrementalView::new(consumer.clone());
            Box::pin(runner::run(context, consumer, handler))
        }
    })
}

/// Retries one of a consumer's dead letters (an event that failed earlier) in the session's transaction.
async fn retry(session: &mut Session, consumer: &Definition, payload: &str) -> Result<()> {
    match consumer.kind {
        Kind::Webhook => {
            webhook::Forwarder::new(consumer.id)
                .retry(session, payload)
                .await
        }
        Kind::Schedule | Kind::Group | Kind::Slot => {
            Err(Failure::internal("this consumer has no dead letters"))
        }
        Kind::Trigger => {
            trigger::AsyncTrigger(consumer.id)
                .retry(session, payload)
                .await
        }
        Kind::Embedding => {
            embedding::Filler::new(consumer.id)
                .retry(session, payload)
                .await
        }
        Kind::View => Err(Failure::internal("a view retries all its keys at once")),
    }
}
