//! The SQL function `embed()`.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_transaction::catalog::model::Model;
use nodedb_transaction::node::model::Embedder;
use nodedb_types::limits::{CONSUMER_BACKOFF_MS_MIN, EMBED_ATTEMPTS};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, Value};

use crate::session::Session;
use crate::session::budget;

/// `embed()` fails instead of waiting longer than this for an endpoint that has sent `Retry-After`.
const PAUSE_MS_MAX: u64 = 5_000;

/// A session forgets the vectors that it has kept when they take more.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The state that a session keeps between calls of `embed()`, including a cache of vectors.
#[derive(Default)]
pub(crate) struct Calls {
    embedder: Embedder,
    /// The statement's start and the model of the last call.
    of: Option<(i64, Arc<Model>)>,
    /// The vectors of that statement and model by their texts, since a join repeats its calls.
    vectors: HashMap<String, Value>,
    memory: Option<Charge>,
}

/// Computes the embedding vector of a text, or NULL for an empty text. Requires the `USAGE` privilege on the model.
pub(crate) async fn embed(session: &Session, model: &str, text: &str) -> Result<Value> {
    let model = session.catalog().model(model)?.clone();
    model.check_usage(&session.who())?;
    if text.is_empty() {
        return Ok(Value::Null);
    }
    let mut calls = session.inner.model_calls.take();
    // Where calls are limited, a live search must not pay for its text again in each run.
    let is_limited = budget::limit(session, Limit::ModelCallsPerMinute).is_some();
    let start_us = if is_limited {
        0
    } else {
        session.inner.statement_start_us()
    };
    let of = Some((start_us, model.clone()));
    if calls.of != of
        || calls
            .memory
            .as_ref()
            .is_some_and(|own| own.bytes() > KEPT_BYTES_MAX)
    {
        (calls.of, calls.vectors, calls.memory) = (of, HashMap::new(), None);
    }
    if !calls.vectors.contains_key(text) {
        budget::spend(session, Limit::ModelCallsPerMinute)?;
        let vector = embed_with_retries(session, &mut calls.embedder, &model, text).await?;
        let memory = calls
            .memory
            .get_or_insert_with(|| Charge::new(session.account()));
        memory.add(
            text.len()
                + model.options.dimensions as usize * size_of::<f32>()
                + size_of::<(String, Value)>(),
        )?;
        calls.vectors.insert(text.to_owned(), vector);
    }
    let vector = calls.vectors[text].clone();
    session.inner.model_calls.set(calls);
    Ok(vector)
}

async fn embed_with_retries(
    session: &Session,
    embedder: &mut Embedder,
    model: &Model,
    text: &str,
) -> Result<Value> {
    let (runtime, mut attempts) = (&session.worker.runtime, 0);
    loop {
        let failure = match embedder
            .embed(&session.worker, session.claimant(), model, &[text])
            .await
        {
            Ok(vectors) => return Ok(Value::Vector(vectors.concat())),
            Err(failure) => failure,
        };
        let pause_ms =
            (CONSUMER_BACKOFF_MS_MIN << attempts).max(embedder.retry_after.as_millis() as u64);
        attempts += 1;
        if !embedder.is_unavailable || attempts == EMBED_ATTEMPTS || pause_ms > PAUSE_MS_MAX {
            return Err(failure);
        }
        runtime
            .sleep_until(runtime.now_ns() + pause_ms * 1_000_000)
            .await;
    }
}
