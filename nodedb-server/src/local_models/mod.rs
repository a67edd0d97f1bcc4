//! The local provider: the loaded models, and the threads on which `nodedb-inference` runs them.

mod hub;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::LocalBoxFuture;
use nodedb_inference::{CrossEncoder, SentenceModel};
use nodedb_protocol::outbound::Http;
use nodedb_transaction::node::model::LocalModels;
use nodedb_types::{Failure, Result};
use tokio::sync::{OnceCell, Semaphore};

/// Models of one kind that stay in memory. Another one replaces one of them.
const LOADED_MAX: usize = 8;
/// Texts in one pass through a model. Between passes, other calls get their turn and a cancelled one ends.
const PASS_TEXTS: usize = 8;

type Slot<M> = Arc<OnceCell<Arc<M>>>;

/// The models of one kind.
struct Kind<M> {
    files: &'static [&'static str],
    read: fn(&Path) -> Result<M>,
    loaded: Mutex<BTreeMap<String, Slot<M>>>,
}

impl<M> Kind<M> {
    fn new(files: &'static [&'static str], read: fn(&Path) -> Result<M>) -> Kind<M> {
        let loaded = Mutex::default();
        Kind {
            files,
            read,
            loaded,
        }
    }

    fn slot(&self, model: &str) -> Slot<M> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.len() >= LOADED_MAX && !loaded.contains_key(model) {
            loaded.pop_first();
        }
        loaded.entry(model.to_owned()).or_default().clone()
    }
}

pub struct Models {
    http: Http,
    /// Where downloads are kept.
    folder: PathBuf,
    sentence_models: Kind<SentenceModel>,
    cross_encoders: Kind<CrossEncoder>,
    /// Models use at most half of the processors.
    threads: Arc<Semaphore>,
}

impl Models {
    pub fn new(http: Http, folder: PathBuf) -> Models {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = Arc::new(Semaphore::new(processors.div_ceil(2)));
        Models {
            http,
            folder,
            sentence_models: Kind::new(SentenceModel::FILES, SentenceModel::read),
            cross_encoders: Kind::new(CrossEncoder::FILES, CrossEncoder::read),
            threads,
        }
    }

    /// Returns a model, and loads it if it is not in memory.
    async fn get<M: Send + Sync + 'static>(&self, kind: &Kind<M>, model: &str) -> Result<Arc<M>> {
        let load = async || {
            let folder = if Path::new(model).is_absolute() {
                PathBuf::from(model)
            } else {
                hub::fetch(&self.http, model, kind.files, &self.folder).await?
            };
            let read = kind.read;
            self.compute(move || read(&folder)).await?.map(Arc::new)
        };
        kind.slot(model).get_or_try_init(load).await.cloned()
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
        model: &'a str,
        texts: Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<f32>>>> {
        Box::pin(async move {
            let model = self.get(&self.sentence_models, model).await?;
            let mut vectors = Vec::with_capacity(texts.len());
            for texts in texts.chunks(PASS_TEXTS) {
                let (model, texts) = (model.clone(), texts.to_vec());
                vectors.extend(self.compute(move || model.embed(&texts)).await?);
            }
            Ok(vectors)
        })
    }

    fn rerank<'a>(
        &'a self,
        model: &'a str,
        query: &'a str,
        texts: Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Vec<f64>>> {
        Box::pin(async move {
            let model = self.get(&self.cross_encoders, model).await?;
            let mut scores = Vec::with_capacity(texts.len());
            for texts in texts.chunks(PASS_TEXTS) {
                let (model, query, texts) = (model.clone(), query.to_owned(), texts.to_vec());
                scores.extend(self.compute(move || model.score(&query, &texts)).await?);
            }
            Ok(scores)
        })
    }
}
