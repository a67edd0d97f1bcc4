//! The local provider: the loaded models, and the threads on which `nodedb-inference` runs them.

mod hub;
mod loaded;
mod turns;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_inference::{CrossEncoder, SentenceModel, WEIGHTS, unusable};
use nodedb_protocol::outbound::Http;
use nodedb_transaction::node::model::{LocalModels, Requester};
use nodedb_types::{Failure, Result};
use tokio::sync::Semaphore;

use loaded::Loaded;
use turns::Turns;

/// The loaded models of one kind take at most the server's memory divided by this, in addition to that memory.
const MEMORY_SHARE: usize = 8;
/// Texts in one pass through a model. Between passes, other calls get their turn and a cancelled one ends.
const PASS_TEXTS: usize = 8;

/// The models of one kind.
struct Kind<M> {
    files: &'static [&'static str],
    read: fn(&Path) -> Result<M>,
    loaded: Loaded<M>,
}

pub struct Models {
    /// `None` on a node that downloads nothing.
    http: Option<Http>,
    /// Where downloads are kept.
    folder: PathBuf,
    sentence_models: Kind<SentenceModel>,
    cross_encoders: Kind<CrossEncoder>,
    /// Models use at most half of the processors.
    threads: Arc<Semaphore>,
    turns: Turns,
}

impl Models {
    /// `memory` is the memory of the server, in bytes.
    pub fn new(http: Option<Http>, folder: PathBuf, memory: usize) -> Models {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = Arc::new(Semaphore::new(processors.div_ceil(2)));
        Models {
            http,
            folder,
            sentence_models: Kind {
                files: SentenceModel::FILES,
                read: SentenceModel::read,
                loaded: Loaded::new(memory / MEMORY_SHARE),
            },
            cross_encoders: Kind {
                files: CrossEncoder::FILES,
                read: CrossEncoder::read,
                loaded: Loaded::new(memory / MEMORY_SHARE),
            },
            threads,
            turns: Turns::new(processors.div_ceil(2)),
        }
    }

    /// Returns a model, and loads it if it is not in memory.
    async fn get<M: Send + Sync + 'static>(&self, kind: &Kind<M>, model: &str) -> Result<Arc<M>> {
        let load = async || {
            let folder = if Path::new(model).is_absolute() {
                PathBuf::from(model)
            } else {
                hub::fetch(self.http.as_ref(), model, kind.files, &self.folder).await?
            };
            let read = kind.read;
            let read_with_size = move || -> Result<(M, usize)> {
                let model = read(&folder)?;
                let weights = std::fs::metadata(folder.join(WEIGHTS)).map_err(unusable)?;
                Ok((model, weights.len() as usize))
            };
            self.compute(read_with_size).await?
        };
        kind.loaded.get(model, load).await
    }

    /// Runs one pass through a model, at the cost of `requester`.
    async fn pass<T: Send + 'static>(
        &self,
        requester: &Requester,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let turn = self.turns.take(requester).await?;
        self.compute(move || turn.run(work)).await
    }

    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let permit = self.threads.clone().acquire_owned().await;
        blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| Failure::internal("the thread of a local model has failed"))
}

impl LocalModels for Models {
    fn embed<'a>(
        &'a self,
        requester: &'a Requester,
        model: &'a str,
        texts: Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<f32>>>> {
        Box::pin(async move {
            let model = self.get(&self.sentence_models, model).await?;
            let mut vectors = Vec::with_capacity(texts.len());
            for texts in texts.chunks(PASS_TEXTS) {
                let (model, texts) = (model.clone(), texts.to_vec());
                vectors.extend(self.pass(requester, move || model.embed(&texts)).await?);
            }
            Ok(vectors)
        })
    }

    fn rerank<'a>(
        &'a self,
        requester: &'a Requester,
        model: &'a str,
        query: &'a str,
        texts: Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Vec<f64>>> {
        Box::pin(async move {
            let model = self.get(&self.cross_encoders, model).await?;
            let mut scores = Vec::with_capacity(texts.len());
            for texts in texts.chunks(PASS_TEXTS) {
                let (model, query, texts) = (model.clone(), query.to_owned(), texts.to_vec());
                scores.extend(
                    self.pass(requester, move || model.score(&query, &texts))
                        .await?,
                );
            }
            Ok(scores)
        })
    }
}
