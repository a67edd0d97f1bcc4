//! A blocking client for S3 and compatible object stores.
//!
//! Requests run on threads of this module, and the calling thread waits. So a core or a worker must never call it (O1). The
//! endpoint and the credentials come only from the `AWS_*` variables of the process, and no message repeats them (O6).

mod connector;
mod credentials;
pub(crate) mod for_files;
mod retry;

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use nodedb_files::bucket::{CheckWanted, Entry, Reply};
use nodedb_files::location::Url;
use nodedb_types::{Failure, Result, SqlState};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path as Key;
use object_store::{
    Error, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig, UpdateVersion,
};
use tokio::runtime::Runtime;

use self::connector::{Connector, Signer};
use self::credentials::Credentials;
use self::retry::{Cause, Tries, is_invalid_request};

/// How often a waiting thread asks whether the result is still wanted.
const WANTED_POLL: Duration = Duration::from_millis(20);
/// Clients that are kept with their connections.
const CLIENTS_MAX: usize = 64;
/// S3 deletes at most so many objects in one request.
const DELETED_MAX: usize = 1000;
/// The size of the parts of an upload. Cloudflare R2 demands that all but the last are equal.
const PART_BYTES: usize = 8 << 20;
/// No store takes more parts.
const PARTS_MAX: usize = 10_000;
/// Equal parts could hold little more than these do. So later ones grow, for the stores that allow it.
const EQUAL_PARTS: usize = 9_000;
/// The most bytes that one request reads into memory (B1). The files of a backup are far smaller.
pub(crate) const READ_BYTES_MAX: u64 = 128 << 20;
const INVALID_REQUEST: &str = "the request is not valid";

static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).thread_name("ndb-objects");
    runtime.on_thread_start(nodedb_bridge::schedule::low_priority);
    runtime.enable_all().build()
});
/// The process that has the threads of [`RUNTIME`]. The host of an embedded node may fork, and its child lacks them.
static OWNER: LazyLock<u32> = LazyLock::new(std::process::id);

/// The result of a task that runs on another thread. Dropping this cancels the task.
pub(crate) struct Pending<T> {
    result: mpsc::Receiver<T>,
    task: AbortHandle,
}

impl<T> Pending<T> {
    pub fn new(result: mpsc::Receiver<T>, task: AbortHandle) -> Pending<T> {
        Pending { result, task }
    }

    pub fn wait(self, check: &dyn Fn() -> Result<()>) -> Result<T> {
        receive(&self.result, check)
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Blocks until a message arrives, or `check` fails. Fails with 57P01 if the sender is gone.
pub(crate) fn receive<T>(result: &mpsc::Receiver<T>, check: &dyn Fn() -> Result<()>) -> Result<T> {
    loop {
        check()?;
        match result.recv_timeout(WANTED_POLL) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                return Err(nodedb_transaction::shutdown::stopping());
            }
        }
    }
}

fn entry_of(object: ObjectMeta) -> Entry {
    Entry {
        key: object.location.into(),
        bytes: object.size,
        version: object.e_tag,
    }
}

/// A bucket. Its methods repeat a request that fails, and then fail with 58030.
#[derive(Clone)]
pub struct Bucket {
    name: String,
    client: Client,
    check: CheckWanted,
    retry_time_max: Duration,
}

#[derive(Clone)]
struct Client(AmazonS3, Arc<Credentials>);

impl Client {
    fn new(bucket: &str) -> Answer<Client> {
        // The library repeats neither a conditional PUT nor a request that was refused as damaged.
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let builder = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_allow_http(true)
            .with_retry(retry);
        let credentials = Arc::new(Credentials::new(builder.clone())?);
        let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
        let signer = Signer {
            credentials: credentials.clone(),
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
        };
        let client = builder
            .with_region(&signer.region)
            .with_credentials(credentials.clone())
            .with_http_connector(Connector::OfStore(signer));
        Ok(Client(client.build()?, credentials))
    }
}

type Answer<T> = object_store::Result<T>;

impl Bucket {
    /// Prepares requests to the bucket of `url`, without sending one. A wait for a request ends when `check` fails.
    pub fn open(url: &Url, check: CheckWanted) -> Result<Bucket> {
        static CLIENTS: Mutex<BTreeMap<String, Client>> = Mutex::new(BTreeMap::new());
        let mut clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
        let name = url.bucket.clone();
        if !clients.contains_key(&name) {
            check_environment(url)?;
            let client = Client::new(&name);
            if clients.len() >= CLIENTS_MAX {
                clients.clear();
            }
            clients.insert(
                name.clone(),
                client.map_err(|e| failure(&url.to_string(), &e))?,
            );
        }
        let client = clients[&name].clone();
        Ok(Bucket {
            name,
            client,
            check,
            retry_time_max: retry::TIME_MAX,
        })
    }

    /// Returns the bucket with another time limit for the repetitions of a request.
    pub fn trying_for(mut self, time: Duration) -> Bucket {
        self.retry_time_max = time;
        self
    }

    pub fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.name)
    }

    /// Returns a task that sends a request until it gets a definite answer, or [`retry`] gives up.
    fn repeated<T, F, R>(&self, key: &str, request: R) -> BoxFuture<'static, Answer<T>>
    where
        T: Send + 'static,
        F: Future<Output = Answer<T>> + Send + 'static,
        R: Fn(AmazonS3, Key) -> F + Send + 'static,
    {
        let (Client(client, credentials), key) = (self.client.clone(), Key::parse(key));
        let mut tries = Tries::new(self.retry_time_max);
        Box::pin(async move {
            let key = key?;
            loop {
                let sent = request(client.clone(), key.clone());
                let error = match sent.await {
                    Err(error) => error,
                    answer => return answer,
                };
                let cause = match Cause::of(&error) {
                    Cause::Expired if credentials::are_fixed() => Cause::Definite,
                    cause => cause,
                };
                // The answer to `HEAD` has no body, so it cannot say that the credentials have expired.
                if matches!(cause, Cause::Expired | Cause::Refused) {
                    credentials.renew();
                }
                // reason: backoff for a store that is overloaded.
                tokio::time::sleep(tries.pause_after(cause).ok_or(error)?).await;
            }
        })
    }

    fn wait<T: Send + 'static>(&self, task: BoxFuture<'static, T>) -> Result<T> {
        self.answer(self.start(task)?)
    }

    fn start<T: Send + 'static>(
        &self,
        task: BoxFuture<'static, T>,
    ) -> Result<Pending<std::thread::Result<T>>> {
        // Some expressions are bound only on a worker, such as the condition of `COPY`. They can name a view over a bucket.
        if nodedb_control::worker::pool::is_worker_thread() {
            return Err(Failure::unsupported(
                "reading a bucket in this part of a statement",
            ));
        }
        (self.check)()?;
        if *OWNER != std::process::id() {
            let message = "a bucket cannot be used after a fork of a process that has used one";
            return Err(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                    .with_hint("Start a new program instead of forking."),
            );
        }
        let runtime = RUNTIME.as_ref().map_err(|error| {
            let message = format!("could not start the threads for object storage: {error}");
            Failure::new(SqlState::InsufficientResources, message)
        })?;
        let (sender, result) = mpsc::channel();
        let task = AssertUnwindSafe(task).catch_unwind();
        // The receiver may have stopped waiting.
        let (task, handle) = abortable(task.map(move |answer| drop(sender.send(answer))));
        runtime.spawn(task);
        Ok(Pending::new(result, handle))
    }

    fn answer<T>(&self, pending: Pending<std::thread::Result<T>>) -> Result<T> {
        // A query that waits for a slow store leaves its place to other queries (O1).
        let (has_waited, paused) = (Cell::new(false), OnceCell::new());
        let answer = pending.wait(&|| {
            if has_waited.replace(true) {
                paused.get_or_init(nodedb_executor::pause);
            }
            (self.check)()
        })?;
        // The library may panic on an endpoint or a credential that does not fit into a request.
        answer.map_err(|_| inaccessible(&self.url(""), INVALID_REQUEST))
    }

    fn run<T, F, R>(&self, key: &str, request: R) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Answer<T>> + Send + 'static,
        R: Fn(AmazonS3, Key) -> F + Send + 'static,
    {
        let answer = self.wait(self.repeated(key, request))?;
        answer.map_err(|error| failure(&self.url(key), &error))
    }

    /// Returns the size and the version of an object, or `None` if it does not exist.
    pub fn entry(&self, key: &str) -> Result<Option<Entry>> {
        let found = self.run(key, |client, key| async move {
            existing(client.head(&key).await)
        })?;
        Ok(found.map(entry_of))
    }

    /// Reads an object or a range of it, and returns the bytes and the version. Returns `None` if it does not exist.
    pub fn get(
        &self,
        key: &str,
        range: Option<Range<u64>>,
    ) -> Result<Option<(Bytes, Option<String>)>> {
        let found = self.run(key, move |client, key| {
            get(client, key, range.clone(), None).map(existing)
        })?;
        found
            .map(|read| read.ok_or_else(|| too_large(&self.url(key))))
            .transpose()
    }

    /// Reads ranges of objects, all at once. Fails if an object no longer has the version of its entry.
    pub fn ranges(&self, ranges: &[(&Entry, Range<u64>)]) -> Result<Vec<Bytes>> {
        let mut requests = Vec::new();
        for (entry, range) in ranges {
            let (range, version) = (range.clone(), entry.version.clone());
            let request = move |client, key| get(client, key, Some(range.clone()), version.clone());
            requests.push(self.repeated(&entry.key, request));
        }
        let answers = self.wait(futures::future::join_all(requests).boxed())?;
        let both = answers.into_iter().zip(ranges);
        both.map(|(answer, (entry, _))| match answer {
            Ok(Some((bytes, _))) => Ok(bytes),
            Ok(None) => Err(too_large(&self.url(&entry.key))),
            Err(error) => Err(failure(&self.url(&entry.key), &error)),
        })
        .collect()
    }

    /// Begins to read an object or a range of it, without waiting. A range gives only the bytes that the object has.
    pub fn send(&self, key: &str, range: Option<Range<u64>>) -> Result<Reply> {
        let request = move |client, key| {
            get(client, key, range.clone(), None).map(|answer| match answer {
                // The library has no error of its own for the status 416.
                Err(error) if error.to_string().contains("416 Range Not Satisfiable") => {
                    Ok(Some((Bytes::new(), None)))
                }
                answer => answer,
            })
        };
        let pending = self.start(self.repeated(key, request))?;
        let (bucket, url) = (self.clone(), self.url(key));
        Ok(Box::new(move || match existing(bucket.answer(pending)?) {
            Ok(Some(None)) => Err(too_large(&url)),
            Ok(found) => Ok(found.flatten().map(|(bytes, _)| bytes)),
            Err(error) => Err(failure(&url, &error)),
        }))
    }

    pub fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        self.run(key, move |client, key| {
            let bytes = bytes.clone();
            async move { client.put(&key, bytes.into()).await.map(drop) }
        })
    }

    /// Writes an object only if it has this version, or with `None` only if it does not exist. Returns the new version, or
    /// `None` if the condition does not hold. That is also the answer to the repetition of a write whose reply was lost.
    pub fn put_if(&self, key: &str, bytes: Bytes, version: Option<&str>) -> Result<Option<String>> {
        let mode = version.map_or(PutMode::Create, |version| {
            PutMode::Update(UpdateVersion {
                e_tag: Some(version.to_owned()),
                version: None,
            })
        });
        self.run(key, move |client, key| {
            let (bytes, mode) = (bytes.clone(), mode.clone());
            async move {
                match client.put_opts(&key, bytes.into(), mode.into()).await {
                    Err(error @ (Error::AlreadyExists { .. } | Error::Precondition { .. }))
                        if Cause::of(&error) == Cause::Definite =>
                    {
                        Ok(None)
                    }
                    answer => answer.map(|done| Some(done.e_tag.unwrap_or_default())),
                }
            }
        })
    }

    /// Returns the objects directly under a prefix, and the keys of the prefixes under it.
    pub fn list(&self, prefix: &str) -> Result<(Vec<Entry>, Vec<String>)> {
        let found = self.run(prefix, |client, key| async move {
            client.list_with_delimiter(Some(&key)).await
        })?;
        let folders = found.common_prefixes.into_iter().map(String::from);
        let objects = found.objects.into_iter().map(entry_of);
        Ok((objects.collect(), folders.collect()))
    }

    /// Removes the objects with these names under a prefix.
    pub fn delete(&self, prefix: &str, names: &[String]) -> Result<()> {
        for names in names.chunks(DELETED_MAX).map(<[String]>::to_vec) {
            self.run(prefix, move |client, prefix| {
                let keys = names
                    .iter()
                    .map(|name| Key::parse(format!("{prefix}/{name}")));
                let keys: Vec<Answer<Key>> = keys.map(|key| key.map_err(Error::from)).collect();
                let deleted = client.delete_stream(stream::iter(keys).boxed());
                deleted.map(existing).try_collect::<Vec<_>>()
            })?;
        }
        Ok(())
    }

    /// Begins to write an object whose size is not known yet.
    pub fn upload(&self, key: &str) -> Upload {
        Upload {
            bucket: self.clone(),
            key: key.to_owned(),
            id: None,
            parts: Vec::new(),
            buffer: Vec::new(),
        }
    }
}

/// Finds the usual mistakes in the variables: an endpoint without a scheme, and a line break in a credential.
fn check_environment(url: &Url) -> Result<()> {
    for name in [
        "ENDPOINT",
        "ENDPOINT_URL",
        "ENDPOINT_URL_S3",
        "REGION",
        "ACCESS_KEY_ID",
        "SECRET_ACCESS_KEY",
        "SESSION_TOKEN",
    ] {
        let Ok(value) = std::env::var(format!("AWS_{name}")) else {
            continue;
        };
        let has_scheme = value.starts_with("https://") || value.starts_with("http://");
        let what = if value.contains(char::is_control) {
            "contains a line break or another control character"
        } else if name.starts_with("ENDPOINT") && !has_scheme {
            "must begin with https:// or http://"
        } else {
            continue;
        };
        return Err(inaccessible(
            &url.to_string(),
            &format!("AWS_{name} {what}"),
        ));
    }
    Ok(())
}

/// Returns the bytes and the version, or `None` if there are more than [`READ_BYTES_MAX`] bytes.
async fn get(
    client: AmazonS3,
    key: Key,
    range: Option<Range<u64>>,
    if_match: Option<String>,
) -> Answer<Option<(Bytes, Option<String>)>> {
    let options = GetOptions {
        range: range.map(Into::into),
        if_match,
        ..GetOptions::default()
    };
    let found = client.get_opts(&key, options).await?;
    if found.range.end.saturating_sub(found.range.start) > READ_BYTES_MAX {
        return Ok(None);
    }
    let version = found.meta.e_tag.clone();
    Ok(Some((found.bytes().await?, version)))
}

fn too_large(url: &str) -> Failure {
    let message = format!("{url}: cannot read more than {READ_BYTES_MAX} bytes at once");
    Failure::new(SqlState::DataCorrupted, message)
}

fn existing<T>(answer: Answer<T>) -> Answer<Option<T>> {
    match answer {
        Err(Error::NotFound { .. }) => Ok(None),
        answer => answer.map(Some),
    }
}

fn failure(url: &str, error: &Error) -> Failure {
    if is_invalid_request(error) {
        return inaccessible(url, INVALID_REQUEST);
    }
    if matches!(error, Error::Precondition { .. }) {
        let message = format!("\"{url}\" was replaced while it was read");
        return Failure::new(SqlState::IoError, message);
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    // The XML of a refusal may repeat the access key and the session token, so only its code is shown.
    let text = cause.to_string();
    let reason = text.split_once("<Code>").map_or(&*text, |(_, code)| code);
    let reason = reason.split('<').next().unwrap_or_default();
    let mut reason = reason.trim_end_matches([' ', ':', '\n']).to_owned();
    // The error may then be that of the cloud's metadata service.
    if !credentials::are_fixed() {
        reason.push_str(" (AWS_ACCESS_KEY_ID is not set)");
    } else if Cause::of(error) == Cause::Expired {
        return inaccessible(url, &reason).with_hint(
            "AWS_SESSION_TOKEN has expired. Restart the process with a new one, or give it a role, whose credentials it renews.",
        );
    }
    inaccessible(url, &reason)
}

fn inaccessible(url: &str, reason: &str) -> Failure {
    let message = format!("could not access \"{url}\": {reason}");
    Failure::new(SqlState::IoError, message).with_hint(
        "Check the bucket, and AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment of the process.",
    )
}

/// An object that is being written. It appears only when it is finished. Dropping this aborts the upload.
pub struct Upload {
    bucket: Bucket,
    key: String,
    /// The id of the multipart upload, once there is more than one part.
    id: Option<String>,
    parts: Vec<PartId>,
    buffer: Vec<u8>,
}

/// The size of the part that follows so many others. The largest has 4 GiB, which is within S3's limit.
fn part_bytes(earlier: usize) -> usize {
    PART_BYTES << (earlier.min(PARTS_MAX - 1).saturating_sub(EQUAL_PARTS) / 100)
}

impl Upload {
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let room = part_bytes(self.parts.len()) - self.buffer.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.buffer.extend_from_slice(now);
            if !later.is_empty() {
                self.send_part()?;
            }
            bytes = later;
        }
        Ok(())
    }

    fn send_part(&mut self) -> Result<()> {
        if self.parts.len() == PARTS_MAX {
            let message = format!(
                "\"{}\" is too large for a bucket",
                self.bucket.url(&self.key)
            );
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Write several files."));
        }
        let id = match &self.id {
            Some(id) => id.clone(),
            None => self.bucket.run(&self.key, |client, key| async move {
                client.create_multipart(&key).await
            })?,
        };
        self.id = Some(id.clone());
        let (number, bytes) = (
            self.parts.len(),
            Bytes::from(std::mem::take(&mut self.buffer)),
        );
        self.parts
            .push(self.bucket.run(&self.key, move |client, key| {
                let (id, bytes) = (id.clone(), bytes.clone());
                async move { client.put_part(&key, &id, number, bytes.into()).await }
            })?);
        Ok(())
    }

    pub fn finish(mut self) -> Result<()> {
        let Some(id) = self.id.clone() else {
            return self
                .bucket
                .put(&self.key, std::mem::take(&mut self.buffer).into());
        };
        self.send_part()?;
        let parts = std::mem::take(&mut self.parts);
        self.bucket.run(&self.key, move |client, key| {
            let (id, parts) = (id.clone(), parts.clone());
            async move { client.complete_multipart(&key, &id, parts).await }
        })?;
        self.id = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let (Some(id), Ok(runtime)) = (self.id.take(), &*RUNTIME) {
            runtime.spawn(self.bucket.repeated(&self.key, move |client, key| {
                let id = id.clone();
                async move { client.abort_multipart(&key, &id).await }
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_70_gib_are_equal() {
        let sizes = Vec::from_iter((0..PARTS_MAX).map(part_bytes));
        let equal = sizes.iter().take_while(|size| **size == sizes[0]);
        assert!(equal.sum::<usize>() >= 70 << 30);
        assert!(sizes.iter().all(|size| (5 << 20..=5 << 30).contains(size)));
    }
}
