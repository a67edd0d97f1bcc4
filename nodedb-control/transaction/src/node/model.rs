//! Calls of models: the requests and the answers of endpoints, and the interface of the local provider.
//!
//! An error never quotes the key or the endpoint's answer. It can name the endpoint's host, so it goes through [`redacted`]
//! before a role sees it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::budget::throttle::Throttle;
use nodedb_bridge::outbound::{Client, Request, undelivered};
use nodedb_bridge::runtime;
use nodedb_types::access::Authority;
use nodedb_types::limits::{EMBEDDING_TEXT_BYTES_MAX, WEBHOOK_RETRY_AFTER_SECONDS_MAX};
use nodedb_types::{Failure, Result, SqlState, budget, vector};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::Worker;
use crate::catalog::model::{Model, Options, Provider};

/// Room in an answer for one element of a vector, which may be indented, and for all that is no element.
const ELEMENT_BYTES: usize = 48;
const ENVELOPE_BYTES: usize = 256 << 10;
/// Some reranking endpoints repeat the texts. JSON can make one byte of a text so long.
const ESCAPED_BYTES: usize = 6;
/// A larger answer is parsed on another thread.
const INLINE_ANSWER_BYTES: usize = 64 << 10;

/// Who is charged for the memory and the CPU time of a call (B2).
pub struct Requester {
    pub claimant: Claimant,
    pub throttle: Option<Arc<Throttle>>,
}

/// Runs models inside the server process. `nodedb-server` implements it.
pub trait LocalModels: Send + Sync {
    /// Returns one embedding vector for each text. `model` is a name on the model hub, or the absolute path of a folder.
    /// The first call loads the model, and dropping the future stops the work.
    fn embed<'a>(
        &'a self,
        requester: &'a Requester,
        model: &'a str,
        texts: Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<f32>>>>;

    /// Like [`LocalModels::embed`], for a cross-encoder. Returns the relevance of each text to `query`, from 0 to 1.
    fn rerank<'a>(
        &'a self,
        requester: &'a Requester,
        model: &'a str,
        query: &'a str,
        texts: Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Vec<f64>>>;
}

#[derive(Deserialize)]
struct Embeddings {
    data: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    index: Option<usize>,
    embedding: Vec<f32>,
}

/// The answer of a reranking endpoint, in the format of Cohere.
#[derive(Deserialize)]
struct Reranked {
    #[serde(alias = "data")]
    results: Vec<Score>,
}

#[derive(Deserialize)]
struct Score {
    index: usize,
    #[serde(alias = "relevance_score")]
    score: f64,
}

/// A client for models. It reuses its connection between calls.
#[derive(Default)]
pub struct ModelClient {
    client: Option<Box<dyn Client>>,
    /// How long to wait before a retry, as requested by the last response of the model's endpoint.
    pub retry_after: Duration,
    /// Whether the last request to the model failed in a way that is worth a retry, such as HTTP 429 or 5xx.
    pub is_unavailable: bool,
    /// Whether the model has refused the last request because of its load or a rate limit.
    pub is_busy: bool,
}

/// Whether a failure means that the embedding model rejected one of the input texts. The other texts may still succeed.
pub fn is_refusal(failure: &Failure) -> bool {
    [
        SqlState::InvalidParameterValue,
        SqlState::ProgramLimitExceeded,
    ]
    .contains(&failure.code())
}

/// Removes the cause from the failure of a call and logs it, unless all `readers` may see the model's URL.
pub fn redacted(model: &Model, readers: &[&Authority], failure: Failure) -> Failure {
    let is_of_endpoint = matches!(
        failure.code(),
        SqlState::ExternalRoutineInvocationException | SqlState::InsufficientPrivilege
    );
    let sees_url = |who: &&Authority| !who.is_restricted && model.access.is_owned_by(who);
    if !is_of_endpoint || readers.iter().all(sees_url) {
        return failure;
    }
    tracing::warn!(
        code = failure.sqlstate(),
        error = failure.message(),
        "a call of a model has failed"
    );
    let message = format!("model {} is not available", &*model.name);
    Failure::new(failure.code(), message).with_hint("The server's log has the cause.")
}

impl ModelClient {
    /// Returns one embedding vector for each text, with the model's dimensions. Fails with 22023 or 54000 if the model
    /// rejects a text, and with 39000 if the model is unavailable or its response is invalid.
    pub fn embed<'a>(
        &'a mut self,
        worker: &'a Worker,
        requester: &'a Requester,
        model: &'a Model,
        texts: &'a [&'a str],
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<f32>>>> {
        Box::pin(async move {
            let options = &model.options;
            (self.retry_after, self.is_unavailable, self.is_busy) = (Duration::ZERO, false, false);
            let vectors = async {
                check_lengths(texts)?;
                let vectors = if options.provider == Provider::Local {
                    let models = worker.node.sessions.consumers.local_models()?;
                    let name = options.model.as_deref().unwrap_or_default();
                    models.embed(requester, name, owned(texts)).await?
                } else {
                    let mut body = json!({ "input": texts });
                    if options.send_dimensions {
                        body["dimensions"] = json!(options.dimensions);
                    }
                    let bytes = texts.len() * options.dimensions as usize * ELEMENT_BYTES;
                    self.request(worker, requester.claimant, options, (body, bytes), parse)
                        .await?
                };
                check(&vectors, texts.len(), options.dimensions as usize).map(|()| vectors)
            };
            vectors.await.map_err(|failure| of_model(model, &failure))
        })
    }

    /// Returns the relevance of each text to `query`. Fails like [`ModelClient::embed`].
    pub fn rerank<'a>(
        &'a mut self,
        worker: &'a Worker,
        requester: &'a Requester,
        model: &'a Model,
        query: &'a str,
        texts: &'a [&'a str],
    ) -> LocalBoxFuture<'a, Result<Vec<f64>>> {
        Box::pin(async move {
            let options = &model.options;
            (self.retry_after, self.is_unavailable, self.is_busy) = (Duration::ZERO, false, false);
            let scores = async {
                check_lengths(texts).and(check_lengths(&[query]))?;
                let scores = if options.provider == Provider::Local {
                    let models = worker.node.sessions.consumers.local_models()?;
                    let name = options.model.as_deref().unwrap_or_default();
                    models.rerank(requester, name, query, owned(texts)).await?
                } else {
                    let body = match options.provider {
                        Provider::Tei => {
                            json!({ "query": query, "texts": texts, "truncate": true })
                        }
                        _ => json!({ "query": query, "documents": texts }),
                    };
                    let bytes = texts.iter().map(|text| text.len() * ESCAPED_BYTES).sum();
                    self.request(
                        worker,
                        requester.claimant,
                        options,
                        (body, bytes),
                        parse_scores,
                    )
                    .await?
                };
                if scores.len() != texts.len() || !scores.iter().all(|score| score.is_finite()) {
                    return Err(undelivered(
                        "the answer does not have one score for each text",
                    ));
                }
                Ok(scores)
            };
            scores.await.map_err(|failure| of_model(model, &failure))
        })
    }

    /// Sends `body` to the model's endpoint. `result_bytes` is the room for the results in the answer.
    async fn request<T: Send + 'static>(
        &mut self,
        worker: &Worker,
        claimant: Claimant,
        options: &Options,
        (mut body, result_bytes): (Json, usize),
        parse: fn(&[u8]) -> Result<T>,
    ) -> Result<T> {
        if let Some(model) = &options.model {
            body["model"] = json!(model);
        }
        let answer_bytes_max = result_bytes + ENVELOPE_BYTES;
        let body = std::mem::take(&mut body).to_string();
        // The client has a copy of the body. An endpoint that hangs keeps both for long.
        let mut memory = Charge::new(worker.node.account(claimant));
        memory.add(2 * body.capacity() + answer_bytes_max)?;
        let key = options
            .api_key
            .iter()
            .map(|key| ("authorization", format!("Bearer {}", key.0)));
        let request = Request {
            url: options.url.as_deref().unwrap_or_default(),
            headers: &Vec::from_iter(key),
            body: Some(&body),
            answer_bytes_max: Some(answer_bytes_max),
        };
        let outbound = worker.node.sessions.consumers.outbound()?;
        let client = self.client.get_or_insert_with(|| outbound.client());
        let timeout_ms = options.timeout_ms;
        let deadline_ns = worker.runtime.now_ns() + u64::from(timeout_ms) * 1_000_000;
        let answer =
            runtime::until(&*worker.runtime, Some(deadline_ns), client.send(&request)).await;
        let answer = answer.ok_or_else(|| {
            undelivered(format!(
                "the endpoint has not answered within {timeout_ms} ms"
            ))
        })?;
        self.is_unavailable = match &answer {
            Ok(answer) => matches!(answer.status, 408 | 429 | 500..),
            Err(failure) => failure.code() != SqlState::InsufficientPrivilege,
        };
        let answer = answer?;
        self.is_busy = matches!(answer.status, 429 | 503) || answer.retry_after.is_some();
        let longest = Duration::from_secs(WEBHOOK_RETRY_AFTER_SECONDS_MAX);
        self.retry_after = answer.retry_after.unwrap_or_default().min(longest);
        let status = format!("the endpoint has answered with status {}", answer.status);
        match answer.status {
            200..300 => {}
            400 | 413 | 422 => {
                return Err(Failure::new(
                    SqlState::InvalidParameterValue,
                    format!("{status}, and refuses the input"),
                ));
            }
            401 | 403 => return Err(undelivered(format!("{status}; check api_key"))),
            404 => return Err(undelivered(format!("{status}; check url and model"))),
            _ => return Err(undelivered(status)),
        }
        match worker.node.offload.get() {
            Some(offload) if answer.body.len() > INLINE_ANSWER_BYTES => {
                offload
                    .start(worker.node.account(claimant), move || parse(&answer.body))?
                    .await
            }
            _ => budget::scope(|| parse(&answer.body)),
        }
    }
}

fn owned(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn check_lengths(texts: &[&str]) -> Result<()> {
    if texts
        .iter()
        .all(|text| text.len() <= EMBEDDING_TEXT_BYTES_MAX)
    {
        return Ok(());
    }
    let message = format!("a text can have at most {EMBEDDING_TEXT_BYTES_MAX} bytes");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

/// Adds the model's name to the message of a failure.
fn of_model(model: &Model, failure: &Failure) -> Failure {
    let message = format!("model {}: {}", &*model.name, failure.message());
    let named = Failure::new(failure.code(), message);
    match failure.hint() {
        Some(hint) => named.with_hint(hint),
        None => named,
    }
}

/// The scores of an answer in the format of Cohere or of Text Embeddings Inference, in the order of the texts.
fn parse_scores(body: &[u8]) -> Result<Vec<f64>> {
    let all = if body.trim_ascii_start().starts_with(b"[") {
        serde_json::from_slice::<Vec<Score>>(body)
    } else {
        serde_json::from_slice(body).map(|all: Reranked| all.results)
    };
    let wrong = || undelivered("the answer is not a list of scores with their indexes");
    let mut all = all.map_err(|_| wrong())?;
    all.sort_by_key(|item| item.index);
    let score =
        |(at, item): (usize, &Score)| (item.index == at).then_some(item.score).ok_or_else(wrong);
    all.iter().enumerate().map(score).collect()
}

/// The vectors of an answer, in the order of the texts.
fn parse(body: &[u8]) -> Result<Vec<Vec<f32>>> {
    let wrong = || undelivered("the answer is not a list of embeddings in OpenAI's format");
    let Embeddings { mut data } = serde_json::from_slice(body).map_err(|_| wrong())?;
    data.sort_by_key(|item| item.index);
    let is_numbered = data
        .iter()
        .enumerate()
        .all(|(at, item)| item.index == Some(at));
    if is_numbered || data.iter().all(|item| item.index.is_none()) {
        Ok(data.into_iter().map(|item| item.embedding).collect())
    } else {
        Err(wrong())
    }
}

fn check(vectors: &[Vec<f32>], texts: usize, dimensions: usize) -> Result<()> {
    if vectors.len() != texts {
        return Err(undelivered(format!(
            "the answer has {} vectors for {texts} texts",
            vectors.len()
        )));
    }
    for one in vectors {
        if one.len() != dimensions {
            return Err(undelivered(format!(
                "the answer has {} dimensions, not {dimensions}",
                one.len()
            )));
        }
        vector::check_elements(one).map_err(|failure| undelivered(failure.message()))?;
    }
    Ok(())
}
