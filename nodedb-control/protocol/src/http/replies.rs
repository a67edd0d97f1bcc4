//! `Idempotency-Key`: a repeated request gets the stored reply of the first.
//!
//! 1. The request's transaction first inserts a row for the key into `sys.replies`. A concurrent request with the same
//!    key waits for that row's lock.
//! 2. The statements run, and the reply is buffered.
//! 3. The reply is written into the row, and the transaction commits.
//!
//! So the reply is stored if and only if the writes are committed, even after a crash. A failed request stores nothing,
//! and runs again when it is repeated. [`ReplyCleanup`] deletes old replies.
//!
//! The trusted call of a restricted session commits by itself, before step 3. It commits a second row, the key's *mark*. A
//! request that finds a mark without a reply is refused, because it would repeat the call.
//!
//! A reply that does not fit the budget of its client or the quota of its database fails the request.
//! No reply is deleted early to make room.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::datatypes::Int64Type;
use axum::http::StatusCode;
use futures::future::LocalBoxFuture;
use nodedb_bridge::expression::{BatchExpression, Input, Rewrite, RowRewrite};
use nodedb_bridge::plan::Source;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::system;
use nodedb_transaction::node::cancel::after_shield;
use nodedb_transaction::node::principal::PrincipalId;
use nodedb_transaction::node::space::charge_reserve;
use nodedb_transaction::node::{Counters, Worker};
use nodedb_transaction::persist::store;
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_transaction::transaction::payments::pay_for_new_row;
use nodedb_types::limits::{REPLY_BYTES_MAX, REPLY_KEY_BYTES_MAX};
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::{DataType, Failure, Result, RoleId, SqlState, Value};
use xxhash_rust::xxh3::xxh3_128;

use super::answer::write;
use super::body::{Body, Refusal, too_long};
use super::request::Query;
use nodedb_control::session::Session;
use nodedb_sql::statement::transaction::Modes;

/// The name of the HTTP header that carries a request's idempotency key.
pub(super) const HEADER: &str = "idempotency-key";

/// Rows that are deleted at a time.
const CLEANED_AT_A_TIME: u64 = 512;

/// Where `created_ms` stands.
const CREATED: usize = 1;

/// The `Idempotency-Key` of a request, which identifies its stored reply.
pub(super) struct Key {
    name: Value,
    /// A hash of the request's body.
    request: Value,
    /// How long replies are kept.
    kept: Duration,
}

impl Key {
    /// Parses an `Idempotency-Key` header. Fails with 22023 if it is empty, too long or not printable ASCII. The key
    /// includes `owner`, so that no role or end user gets a reply that was stored for another.
    pub(super) fn read(
        header: &[u8],
        owner: PrincipalId,
        body: &[u8],
        kept: Duration,
    ) -> Result<Key> {
        let name = std::str::from_utf8(header).ok();
        let name = name.filter(|n| !n.is_empty() && n.len() <= REPLY_KEY_BYTES_MAX);
        let name = name.filter(|n| n.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        let name = name.ok_or_else(|| {
            Failure::new(
                SqlState::InvalidParameterValue,
                format!(
                    "Idempotency-Key must be 1 to {REPLY_KEY_BYTES_MAX} printable ASCII characters"
                ),
            )
        })?;
        let name = match (owner.role, owner.within) {
            (role, Some(within)) => format!("\n{role}\n{within:x}\n{name}"),
            (RoleId::OWNER, None) => name.to_owned(),
            (role, None) => format!("\n{role}\n{name}"),
        };
        Ok(Key {
            name: Value::Text(name),
            request: Value::Uuid(xxh3_128(body).to_be_bytes()),
            kept,
        })
    }

    fn row(&self, session: &Session, reply: Value) -> Vec<Value> {
        vec![
            self.name.clone(),
            Value::Int8(now_ms(session.worker())),
            self.request.clone(),
            reply,
            Value::Int8(session.worker().database().0.into()),
            Value::Int8(session.principal().role.id.0.into()),
        ]
    }
}

/// What a request with a key finds.
enum Found {
    /// Nothing: its transaction has the key now.
    Nothing,
    Reply(String),
}

fn now_ms(worker: &Worker) -> i64 {
    worker.node.clock.time().unix_ms() as i64
}

/// The replies from before this moment are not kept any longer.
fn oldest_ms(worker: &Worker, kept: Duration) -> i64 {
    let settled_us = worker.node.clock.settled_us(kept.as_micros() as i128);
    (settled_us / 1000).saturating_sub(kept.as_millis() as i64)
}

/// Answers a request that has an `Idempotency-Key`. Sends the stored reply if there is one, and otherwise runs the query
/// and stores its reply.
pub(super) async fn answer(session: &mut Session, query: &Query, key: &Key, mut body: Body) {
    let node = session.worker().node.clone();
    let mut statement = None;
    body.most = REPLY_BYTES_MAX;
    body.is_kept = true;
    let closed = after_shield(body.closed());
    let cancel = session.cancel().clone();
    let ended = tokio::select! {
        ended = query.named.watch(&cancel, run(session, query, key, &mut body, &mut statement)) => Some(ended),
        () = closed => None,
        () = node.shutdown.reached(Stage::Over) => Some(Err(stopping().into())),
    };
    if !matches!(ended, Some(Ok(()))) {
        session.roll_back_block().await;
    }
    Counters::add(&node.counters.rows_sent, body.rows);
    query.named.release();
    if let Some(ended) = ended {
        let whole = |refusal: Refusal| refusal.in_statement(statement).after(session.notices());
        body.end(ended.map_err(whole)).await;
    }
    session.notices().take();
}

async fn run(
    session: &mut Session,
    query: &Query,
    key: &Key,
    body: &mut Body,
    at: &mut Option<usize>,
) -> Result<(), Refusal> {
    session.set_timeout_ns(query.timeout_ms.map(|ms| ms.saturating_mul(1_000_000)));
    if let Found::Reply(reply) = lock_key(session, key).await? {
        body.text = reply;
        return Ok(());
    }
    if session.principal().is_restricted() {
        guard_calls(session, key).await?;
    }
    write(session, query, body, at).await?;
    if body.text.len() > REPLY_BYTES_MAX {
        return Err(too_long(REPLY_BYTES_MAX).into());
    }
    charge_reserve(
        &session.worker().node,
        session.claimant(),
        Some(body.text.len()),
    )?;
    let context = session.statement_context([].into(), &session.deadline());
    let bytes = system::text(&key.name)?.len() + body.text.len();
    pay_for_new_row(&context, system::REPLIES, bytes).await?;
    drop(context);
    let row = key.row(session, Value::Text(body.text.clone()));
    let row = store::row_replace(system::REPLIES, &row)?;
    session.write_system(system::REPLIES, vec![row]).await?;
    Ok(session.commit_block().await?)
}

/// Fails with 55000 if the key has a mark. Otherwise has the session write one with the first call that commits by itself.
async fn guard_calls(session: &Session, key: &Key) -> Result<(), Refusal> {
    // No other name begins with this character.
    let name = format!("\r{}", system::text(&key.name)?);
    let (bytes, mut mark) = (name.len(), key.row(session, Value::Null));
    mark[0] = Value::Text(name);
    let worker = session.worker();
    if let Some(stored) = store::get(worker, system::REPLIES, &mark[0]).await?
        && system::integer(&stored[CREATED])? >= oldest_ms(worker, key.kept)
    {
        let message =
            "a request with this Idempotency-Key has failed after a routine had committed";
        let failure = Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Check what the routine has done. Use a new key to call it again.");
        let mut refusal = Refusal::from(failure);
        refusal.status = Some(StatusCode::CONFLICT);
        return Err(refusal);
    }
    session.mark_separate_commit(store::row_put(system::REPLIES, &mark)?, bytes);
    Ok(())
}

/// Begins the transaction with the key's row. Waits for another that has it.
async fn lock_key(session: &mut Session, key: &Key) -> Result<Found, Refusal> {
    loop {
        session.begin_block(Modes::default())?;
        let worker = session.worker().clone();
        let row = store::row_write(system::REPLIES, &key.row(session, Value::Null))?;
        match session.write_system(system::REPLIES, vec![row]).await {
            Ok(_) => return Ok(Found::Nothing),
            Err(failure) if failure.code() == SqlState::UniqueViolation => {}
            Err(failure) => return Err(failure.into()),
        }
        session.roll_back_block().await;
        let Some(row) = store::get(&worker, system::REPLIES, &key.name).await? else {
            // Its time was over.
            continue;
        };
        let [_, Value::Int8(created_ms), request, reply, ..] = &row[..] else {
            return Err(Failure::internal("a reply is not as it was written").into());
        };
        if *created_ms < oldest_ms(&worker, key.kept) {
            let expired = Arc::new(Expired(oldest_ms(&worker, key.kept)));
            let row = store::row_rewrite(&key.name, expired)?;
            store::write(&worker, system::REPLIES, vec![row]).await?;
            continue;
        }
        if *request != key.request {
            let message = "the Idempotency-Key was already used for a different request";
            let failure = Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint("Use a new key for each request.");
            let mut refusal = Refusal::from(failure);
            refusal.status = Some(StatusCode::UNPROCESSABLE_ENTITY);
            return Err(refusal);
        }
        return match reply {
            Value::Text(reply) => Ok(Found::Reply(reply.clone())),
            _ => Err(Failure::internal("a reply was not written").into()),
        };
    }
}

/// Deletes a row if it is from before this moment, milliseconds since 1970.
#[derive(Debug)]
struct Expired(i64);

impl RowRewrite for Expired {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        let created = RowView::new(current)?.column(CREATED, &DataType::Int8)?;
        match created {
            ValueRef::Int8(ms) if ms < self.0 => Ok(Rewrite::Delete),
            _ => Ok(Rewrite::Keep),
        }
    }
}

impl BatchExpression for Expired {
    fn inputs(&self) -> Vec<Input> {
        vec![Input::column(CREATED)]
    }

    fn output(&self) -> DataType {
        DataType::Bool
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let created = batch.column(0).as_primitive::<Int64Type>();
        let expired: BooleanArray = created.iter().map(|ms| ms.map(|ms| ms < self.0)).collect();
        Ok(Arc::new(expired))
    }
}

/// The background job that deletes old HTTP replies from `sys.replies`. They are stored there so that a request
/// repeated with the same `Idempotency-Key` gets the same reply.
pub struct ReplyCleanup {
    pub kept: Duration,
}

impl BackgroundJob for ReplyCleanup {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(clean(context, self.kept))
    }
}

async fn clean(context: &JobContext, kept: Duration) -> Result<()> {
    let worker = &*context.worker;
    let expired = Arc::new(Expired(oldest_ms(worker, kept)));
    while !context.must_stop() {
        let condition = Source::Expression(expired.clone());
        let most = Some(CLEANED_AT_A_TIME);
        let rows = store::read(worker, system::REPLIES, Some(condition), 1, most).await?;
        if rows.is_empty() {
            break;
        }
        let deletions = rows
            .iter()
            .map(|row| store::row_rewrite(&row[0], expired.clone()));
        let deletions = deletions.collect::<Result<_>>()?;
        store::write(worker, system::REPLIES, deletions).await?;
    }
    Ok(())
}
