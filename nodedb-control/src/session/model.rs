//! `embed()`, `SHOW MODELS`, and the rows of `ndb_models` and `ndb_embeddings`.
//!
//! Every role sees which models there are. Only the owner sees a URL, and only a superuser can ask for a key.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_bridge::account::Charge;
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::access::{Authority, Grant};
use nodedb_types::acl::AclItem;
use nodedb_types::limits::{CONSUMER_BACKOFF_MS_MIN, EMBED_ATTEMPTS};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::Session;
use super::utility::{self, TEXT};
use crate::catalog::Snapshot;
use crate::catalog::model::Model;
use crate::node::model::Embedder;

/// `embed()` fails instead of waiting longer than this for an endpoint that has sent `Retry-After`.
const PAUSE_MS_MAX: u64 = 5_000;

/// A session forgets the vectors that it has kept when they take more.
const KEPT_BYTES_MAX: usize = 1 << 20;

const COLUMNS: [(&str, DataType); 11] = [
    ("name", TEXT),
    ("owner", TEXT),
    ("provider", TEXT),
    ("url", TEXT),
    ("model", TEXT),
    ("dimensions", DataType::Int4),
    ("send_dimensions", DataType::Bool),
    ("batch_size", DataType::Int4),
    ("timeout_ms", DataType::Int4),
    ("acl", TEXT),
    ("api_key", TEXT),
];

/// The state that a session keeps between calls of `embed()`, including a cache of vectors.
#[derive(Default)]
pub(super) struct Calls {
    embedder: Embedder,
    /// The statement's start and the model of the last call.
    of: Option<(i64, Arc<Model>)>,
    /// The vectors of that statement and model by their texts, since a join repeats its calls.
    vectors: HashMap<String, Value>,
    memory: Option<Charge>,
}

impl Session {
    /// Computes the embedding vector of a text, or NULL for an empty text. Requires the `USAGE` privilege on the model.
    pub(super) async fn embed(&self, model: &str, text: &str) -> Result<Value> {
        let model = self.catalog().model(model)?.clone();
        model.check_usage(&self.who())?;
        if text.is_empty() {
            return Ok(Value::Null);
        }
        let mut calls = self.inner.model_calls.take();
        let of = Some((self.inner.statement_start_us(), model.clone()));
        if calls.of != of
            || calls
                .memory
                .as_ref()
                .is_some_and(|own| own.bytes() > KEPT_BYTES_MAX)
        {
            (calls.of, calls.vectors, calls.memory) = (of, HashMap::new(), None);
        }
        if !calls.vectors.contains_key(text) {
            let vector = self
                .embed_with_retries(&mut calls.embedder, &model, text)
                .await?;
            let memory = calls
                .memory
                .get_or_insert_with(|| Charge::new(self.account()));
            memory.add(
                text.len()
                    + model.options.dimensions as usize * size_of::<f32>()
                    + size_of::<(String, Value)>(),
            )?;
            calls.vectors.insert(text.to_owned(), vector);
        }
        let vector = calls.vectors[text].clone();
        self.inner.model_calls.set(calls);
        Ok(vector)
    }

    async fn embed_with_retries(
        &self,
        embedder: &mut Embedder,
        model: &Model,
        text: &str,
    ) -> Result<Value> {
        let (runtime, mut attempts) = (&self.worker.runtime, 0);
        loop {
            let failure = match embedder
                .embed(&self.worker, self.claimant(), model, &[text])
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
}

pub(super) fn columns(with_secrets: bool) -> Arc<[ResultColumn]> {
    utility::columns(&COLUMNS[..COLUMNS.len() - usize::from(!with_secrets)])
}

/// Returns one row for each model, with the columns of [`columns`].
pub(super) fn models(
    catalog: &Snapshot,
    who: &Authority,
    with_secrets: bool,
) -> Result<Vec<Vec<Value>>> {
    if with_secrets && !who.is_superuser {
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to show secrets",
        ));
    }
    let role = |id| {
        catalog
            .role_by_id(id)
            .map(|role| role.name.to_string())
            .unwrap_or_default()
    };
    let item = |grant: &Grant| AclItem {
        to: role(grant.to),
        by: role(grant.by),
        what: grant.what,
        passable: grant.passable,
    };
    let row = |model: &Arc<Model>| {
        let (options, access) = (&model.options, &model.access);
        let acl = access
            .whole
            .as_ref()
            .map(|all| Vec::from_iter(all.iter().map(|grant| item(grant).to_string())).join("\n"));
        let mut row: Vec<Value> = vec![
            model.name.to_string().into(),
            role(access.owner).into(),
            options.provider.name().into(),
            options
                .url
                .as_deref()
                .filter(|_| access.is_owned_by(who))
                .into(),
            options.model.as_deref().into(),
            Value::Int4(options.dimensions as i32),
            Value::Bool(options.send_dimensions),
            Value::Int4(options.batch_size as i32),
            Value::Int4(options.timeout_ms as i32),
            acl.into(),
        ];
        row.extend(with_secrets.then(|| Value::from(options.api_key.as_ref().map(|key| &*key.0))));
        row
    };
    Ok(catalog.all_models().map(row).collect())
}

/// The rows of `ndb_embeddings`.
pub(super) fn embeddings(catalog: &Snapshot) -> Result<Vec<Vec<Value>>> {
    let mut rows = Vec::new();
    for (table, own) in catalog.all_embeddings() {
        let (column, source) = (&table.columns[own.column], &table.columns[own.source]);
        let names: [&str; 5] = [
            table.name.schema(),
            &table.name,
            &column.name,
            &source.name,
            &catalog.model_of(own)?.name,
        ];
        rows.push(
            names
                .into_iter()
                .map(Value::from)
                .chain([Value::Int8(own.id.0.into())])
                .collect(),
        );
    }
    Ok(rows)
}
