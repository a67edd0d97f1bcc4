//! The thread that writes and syncs the Raft log, so that a slow disk does not delay heartbeats.
//!
//! It does its jobs in order, with one sync for all that are waiting. A full disk stalls it until there is space.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nodedb_bridge::latency::SharedLatencies;

use super::{segment, synced};
use crate::types::lock;

/// Pause between two attempts on a full disk.
const RETRY: Duration = Duration::from_millis(100);

/// A callback that runs when a write to the Raft log has become durable or has failed.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A pending write to a segment file of the Raft log. A write at offset 0 creates the file.
pub struct Write {
    pub segment: u32,
    pub offset: u32,
    pub bytes: Vec<u8>,
}

pub struct Job {
    pub writes: Vec<Write>,
    /// The numbers of the Raft log segment files to delete after this job's writes, oldest first.
    pub remove: Vec<u32>,
    pub done: Done,
}

/// The state that the Raft log's writer thread shares with other threads, such as how far the log is durable.
#[derive(Default)]
pub struct Progress {
    /// The durable end: the segment in the high 32 bits, the offset in the low ones.
    pub synced: AtomicU64,
    pub busy_since: Mutex<Option<Instant>>,
    /// The time to write and sync each batch of entries.
    pub syncs: SharedLatencies,
    pub is_disk_full: AtomicBool,
    /// Whether the Raft log has been closed. If so, the writer thread stops waiting for free space when the disk is full.
    pub is_closed: AtomicBool,
}

impl Progress {
    /// Returns how far the Raft log is durable, as a segment number and a byte offset within that segment.
    pub fn synced(&self) -> (u32, u32) {
        let synced = self.synced.load(Ordering::Acquire);
        ((synced >> 32) as u32, synced as u32)
    }
}

pub struct Writer {
    pub dir: PathBuf,
    pub progress: Arc<Progress>,
    pub file: Option<File>,
    /// The files that record up to which position the Raft log has been synced to disk. See [`synced`].
    pub synced: Vec<File>,
}

impl Writer {
    /// Runs the write jobs of the Raft log until the log is dropped. After one failure, all later jobs fail too, because a
    /// failed sync may have dropped pages.
    pub fn run(mut self, jobs: &Receiver<Job>) {
        nodedb_bridge::schedule::prompt();
        let mut failure: Option<String> = None;
        while let Ok(first) = jobs.recv() {
            let batch: Vec<Job> = std::iter::once(first).chain(jobs.try_iter()).collect();
            *lock(&self.progress.busy_since) = Some(Instant::now());
            if failure.is_none() {
                failure = self.write(&batch).err().map(|error| error.to_string());
            }
            *lock(&self.progress.busy_since) = None;
            for job in batch {
                (job.done)(failure.clone().map_or(Ok(()), |f| Err(io::Error::other(f))));
            }
        }
    }

    fn write(&mut self, batch: &[Job]) -> io::Result<()> {
        let (begun, mut end) = (Instant::now(), None);
        for write in batch.iter().flat_map(|job| &job.writes) {
            let (segment, bytes) = self.progress.synced();
            let previous = end.unwrap_or(u64::from(segment) << 32 | u64::from(bytes));
            let start = u64::from(write.segment) << 32 | u64::from(write.offset);
            assert!(start >= previous, "records are never overwritten");
            assert!(
                start == previous || write.offset == 0,
                "a segment has no gaps"
            );
            if write.offset == 0 {
                // The new segment says where this one ends.
                self.sync()?;
                self.file = Some(self.with_space(|| segment::create(&self.dir, write.segment))?);
            }
            let file = self.file.as_ref().expect("a segment begins at offset 0");
            self.with_space(|| file.write_all_at(&write.bytes, u64::from(write.offset)))?;
            let offset = u64::from(write.offset) + write.bytes.len() as u64;
            end = Some(u64::from(write.segment) << 32 | offset);
        }
        if let Some(end) = end {
            self.sync()?;
            self.progress
                .syncs
                .record(begun.elapsed().as_micros() as u64);
            for file in &self.synced {
                // On a full disk it keeps an earlier end.
                let _ = synced::write(file, end);
            }
            self.progress.synced.store(end, Ordering::Release);
        }
        for &segment in batch.iter().flat_map(|job| &job.remove) {
            assert!(
                segment < self.progress.synced().0,
                "the current segment is never removed"
            );
            match fs::remove_file(segment::path(&self.dir, segment)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            self.with_space(|| File::open(&self.dir))?.sync_all()?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), File::sync_data)
    }

    fn with_space<T>(&self, attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            let result = attempt();
            let is_full = result.as_ref().is_err_and(|error| {
                error.kind() == io::ErrorKind::StorageFull
                    || nodedb_bridge::budget::descriptors::are_exhausted(error)
            });
            self.progress.is_disk_full.store(is_full, Ordering::Relaxed);
            if !is_full || self.progress.is_closed.load(Ordering::Relaxed) {
                return result;
            }
            // reason: nothing tells when there is space again.
            std::thread::sleep(RETRY);
        }
    }
}
