//! The SQL functions that call a model: `embed()` and `rerank()`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_transaction::catalog::model::{Model, Task};
use nodedb_transaction::node::model::{ModelClient, Requester, redacted};
use nodedb_transaction::transaction::routine_calls::Returned;
use nodedb_types::limits::{CONSUMER_BACKOFF_MS_MIN, EMBED_ATTEMPTS};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, Result, Value};

use crate::session::Session;
use crate::session::budget;

/// A call fails instead of waiting longer than this for an endpoint that has sent `Retry-After`.
const PAUSE_MS_MAX: u64 = 5_000;

/// A session forgets the vectors that it has kept when they take more.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The state that a session keeps between calls of models, including a cache of vectors.
#[derive(Default)]
pub(crate) struct Calls {
    client: ModelClient,
    /// The statement's start and the model of the last call of `embed()`.
    of: Option<(i64, Arc<Model>)>,
    /// The vectors of that statement and model by their texts, since a join repeats its calls.
    vectors: HashMap<String, Value>,
    memory: Option<Charge>,
}

impl Session {
    /// Returns who is charged for the resources of the session's calls of models.
    pub fn model_requester(&self) -> Requester {
        Requester {
            claimant: self.claimant(),
            throttle: self.account().throttle().cloned(),
        }
    }
}

/// Computes the embedding vector of a text, or NULL for an empty text. Requires the `USAGE` privilege on the model.
pub(super) async fn embed(session: &Session, model: &str, text: &str) -> Result<Value> {
    let model = session.catalog().model(model)?.clone();
    model.check_usage(&session.who())?;
    model.check_task(Task::Embed)?;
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
        budget::spend_model_call(session)?;
        let call = async |client: &mut ModelClient| {
            client
                .embed(&session.worker, &session.model_requester(), &model, &[text])
                .await
        };
        let vector = Value::Vector(
            with_retries(session, &model, &mut calls.client, call)
                .await?
                .concat(),
        );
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

/// Scores texts for queries. `arguments` has the model, the query and the text of one call, or those of several in
/// sequence. Requires the `USAGE` privilege on each model. An empty text or query has the score 0.
pub(super) async fn rerank(session: &Session, arguments: &[Value]) -> Result<Returned> {
    let mut groups = BTreeMap::<(&str, &str), Vec<(usize, &str)>>::new();
    for (at, call) in arguments.chunks(3).enumerate() {
        let [Value::Text(model), Value::Text(query), Value::Text(text)] = call else {
            return Err(Failure::internal("a function met arguments of other types"));
        };
        groups
            .entry((model.as_str(), query.as_str()))
            .or_default()
            .push((at, text.as_str()));
    }
    let mut scores = vec![Value::Float8(0.0); arguments.len() / 3];
    let mut calls = session.inner.model_calls.take();
    for ((model, query), mut rows) in groups {
        let model = session.catalog().model(model)?.clone();
        model.check_usage(&session.who())?;
        model.check_task(Task::Rerank)?;
        rows.retain(|(_, text)| !text.is_empty() && !query.is_empty());
        for rows in rows.chunks(model.options.texts_max()) {
            for _ in rows {
                budget::spend_model_call(session)?;
            }
            let texts = Vec::from_iter(rows.iter().map(|(_, text)| *text));
            let call = async |client: &mut ModelClient| {
                client
                    .rerank(
                        &session.worker,
                        &session.model_requester(),
                        &model,
                        query,
                        &texts,
                    )
                    .await
            };
            let found = with_retries(session, &model, &mut calls.client, call).await?;
            for ((at, _), score) in rows.iter().zip(found) {
                scores[*at] = Value::Float8(score);
            }
        }
    }
    session.inner.model_calls.set(calls);
    Ok(match <[Value; 1]>::try_from(scores) {
        Ok([score]) => Returned::Value(score),
        Err(scores) => Returned::Set(scores),
    })
}

/// Repeats a call of a model while that is unavailable, for a limited time.
async fn with_retries<T>(
    session: &Session,
    model: &Model,
    client: &mut ModelClient,
    call: impl AsyncFn(&mut ModelClient) -> Result<T>,
) -> Result<T> {
    let (runtime, mut attempts) = (&session.worker.runtime, 0);
    loop {
        let failure = match call(client).await {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };
        let pause_ms =
            (CONSUMER_BACKOFF_MS_MIN << attempts).max(client.retry_after.as_millis() as u64);
        attempts += 1;
        if !client.is_unavailable || attempts == EMBED_ATTEMPTS || pause_ms > PAUSE_MS_MAX {
            // The error leaves a `SECURITY DEFINER` function, so the role that has logged in reads it too.
            let login = session.catalog().authority(session.login.id);
            return Err(redacted(model, &[&session.who(), &login], failure));
        }
        runtime
            .sleep_until(runtime.now_ns() + pause_ms * 1_000_000)
            .await;
    }
}
