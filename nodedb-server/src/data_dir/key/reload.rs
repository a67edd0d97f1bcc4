//! Reads the master keys of a running node again. That has a thread of its own, because a key command may take long and
//! `pg_reload_conf()` runs on a worker.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TryRecvError};

use super::{DirectoryKey, KeyFile, KeySource};

/// Rotates the master key of a node when its key source has a new one. Dropping it ends the thread.
pub(crate) struct KeyReloader {
    task: Arc<Task>,
    /// `None` until the first reload. One request can wait, and stands for all later ones.
    requests: Option<SyncSender<()>>,
}

struct Task {
    key: DirectoryKey,
    source: KeySource,
    dir: PathBuf,
    has_failed: AtomicBool,
}

impl KeyReloader {
    pub fn new(key: DirectoryKey, source: KeySource, dir: PathBuf) -> KeyReloader {
        let task = Task {
            key,
            source,
            dir,
            has_failed: AtomicBool::new(false),
        };
        KeyReloader {
            task: Arc::new(task),
            requests: None,
        }
    }

    /// Asks for a reload, and returns at once.
    pub fn request(&mut self) {
        if !self.task.source.is_reloadable() {
            return;
        }
        if self.requests.is_none() {
            let (task, (sender, requests)) = (self.task.clone(), mpsc::sync_channel(1));
            let thread = std::thread::Builder::new().name("ndb-keys".to_owned());
            match thread.spawn(move || task.run(&requests)) {
                Ok(_) => self.requests = Some(sender),
                Err(error) => self.task.fail(&error.to_string(), None),
            }
        }
        if let Some(requests) = &self.requests {
            // The request that is waiting will read the newest keys.
            let _ = requests.try_send(());
        }
    }

    /// Whether the last reload has left the old keys in use.
    pub fn has_failed(&self) -> bool {
        self.task.has_failed.load(Ordering::Relaxed)
    }

    pub fn file(&self) -> KeyFile {
        self.task.key.file()
    }
}

impl Task {
    fn run(&self, requests: &Receiver<()>) {
        while requests.recv().is_ok() {
            let loaded = loop {
                let loaded = self.source.load();
                match requests.try_recv() {
                    Ok(()) => {}
                    Err(TryRecvError::Empty) => break loaded,
                    // The node has stopped, and no longer has the directory's lock.
                    Err(TryRecvError::Disconnected) => return,
                }
            };
            match loaded.and_then(|secret| self.key.adopt(&self.dir, secret)) {
                Ok(()) => self.has_failed.store(false, Ordering::Relaxed),
                Err(failure) => self.fail(failure.message(), failure.hint()),
            }
        }
    }

    fn fail(&self, why: &str, hint: Option<&str>) {
        self.has_failed.store(true, Ordering::Relaxed);
        tracing::error!(hint, "the old master keys stay in use: {why}");
    }
}
