//! Runs the statements of a request in a session, and sends the reply.

use nodedb_transaction::node::Counters;
use nodedb_transaction::node::cancel::after_shield;
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_types::{Failure, Result};
use serde_json::json;

use super::body::{Body, Refusal, Shape};
use super::request::Query;
use nodedb_control::session::{Session, access_token};
use nodedb_sql::statement::transaction::Modes;

/// Runs the statements of a request and sends the reply. A list of statements runs as one transaction, unless the session
/// is already in one. If the client disconnects, the running statement stops.
pub(super) async fn answer(session: &mut Session, query: &Query, mut body: Body) {
    if query.is_read_only {
        session.confine();
    }
    let node = session.worker().node.clone();
    let is_whole = query.is_list && !session.is_in_transaction();
    let mut statement = None;
    let closed = after_shield(body.closed());
    let cancel = session.cancel().clone();
    let ended = tokio::select! {
        ended = query.named.watch(&cancel, run(session, query, is_whole, &mut body, &mut statement)) => Some(ended),
        () = closed => None,
        // A client that does not read must not keep its locks.
        () = cancel.terminated() => Some(Err(cancel.termination())),
        () = node.shutdown.reached(Stage::Over) => Some(Err(stopping())),
    };
    if !matches!(ended, Some(Ok(()))) {
        session.fail();
        if is_whole || cancel.is_terminated() {
            session.roll_back_block().await;
        }
    }
    Counters::add(&node.counters.rows_sent, body.rows);
    query.named.release();
    if let Some(ended) = ended {
        let refusal = |failure| {
            Refusal::from(failure)
                .in_statement(statement)
                .after(session.notices())
        };
        let mut sent = std::pin::pin!(body.end(ended.map_err(refusal)));
        tokio::select! {
            () = &mut sent => {}
            () = cancel.terminated() => {
                session.roll_back_block().await;
                sent.await;
            }
        }
    }
    // Unsent notices must not reach the session's next request.
    session.notices().take();
}

/// `at`: the statement of a list that runs, from 1.
async fn run(
    session: &mut Session,
    query: &Query,
    is_whole: bool,
    body: &mut Body,
    at: &mut Option<usize>,
) -> Result<()> {
    if is_whole {
        session.begin_block(Modes::default())?;
    }
    write(session, query, body, at).await?;
    if is_whole {
        session.commit_block().await?;
        if body.shape == Shape::Lines {
            body.line(&json!({"end": {"command": "COMMIT"}}));
        }
    }
    Ok(())
}

/// Runs the statements of a request and writes their results to `body`. For a list of statements, `at` is set to the number
/// of the current one, starting at 1.
pub(super) async fn write(
    session: &mut Session,
    query: &Query,
    body: &mut Body,
    at: &mut Option<usize>,
) -> Result<()> {
    if let Some(schema) = &query.schema {
        schema.check(session)?;
    }
    let runtime = session.worker().runtime.clone();
    let timeout_ns = query.timeout_ms.map(|ms| ms.saturating_mul(1_000_000));
    let deadline_ns = timeout_ns.map(|ns| runtime.now_ns().saturating_add(ns));
    session.trace_under(query.trace);
    body.int8_as_string = query.int8_as_string;
    let is_document = body.shape == Shape::Json;
    if is_document && query.is_list {
        body.text.push_str("{\"results\":[");
    }
    for (number, statement) in query.statements.iter().enumerate() {
        if query.is_list {
            *at = Some(number + 1);
        }
        if is_document && number > 0 {
            body.text.push(',');
        }
        // A statement need not wait for anything, and a list can be long.
        tokio::task::coop::consume_budget().await;
        query.named.check()?;
        // A time that is over ends the statement at once.
        session.set_timeout_ns(deadline_ns.map(|ns| ns.saturating_sub(runtime.now_ns())));
        let mut execution = statement.run(session).await?;
        if body.is_kept && execution.tag == access_token::CREATED {
            // The transaction is rolled back, so the token never counts.
            return Err(Failure::unsupported("CREATE TOKEN with an Idempotency-Key")
                .with_detail("The reply would be stored with the token in it."));
        }
        let sent = if body.shape.is_table() {
            body.table(&mut execution, session.style()).await
        } else {
            body.result(&mut execution, session.notices()).await
        };
        sent.map_err(|cause| execution.undelivered(cause))?;
    }
    *at = None;
    if is_document {
        let end = if query.is_list { "]}\n" } else { "\n" };
        body.text.push_str(end);
    }
    Ok(())
}
