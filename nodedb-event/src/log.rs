//! Reads old events from the WAL: one thread for all readers, at a limited rate.
//!
//! The thread opens the WAL on first use and serves one page at a time, so readers share the disk fairly. After each page
//! it sleeps to keep the rate. After a failure it reopens the WAL for the next page.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::channel::oneshot;
use nodedb_bridge::budget::throttle::Throttle;
use nodedb_bridge::port::{EventLog, LogPage, LogQuery, OpenEventLog};
use nodedb_bridge::schedule::thread_cpu_ns;
use nodedb_types::limits::{STREAM_LOG_BYTES_PER_SECOND, STREAM_LOG_READERS_MAX};
use nodedb_types::{Failure, Result, SqlState};
use tokio::sync::OwnedSemaphorePermit;

type Answer = oneshot::Sender<Result<(LogPage, LogPermit)>>;
type Job = (LogQuery, LogPermit, Option<Arc<Throttle>>, Answer);
/// Every permit has at most one page asked for: it goes with the question and returns with the page,
/// so a reader that goes away meanwhile leaves none before its place in the queue is free.
const QUEUE: usize = STREAM_LOG_READERS_MAX;

/// The handle through which change streams and consumers request past events from the thread that reads the WAL.
pub struct LogClient {
    jobs: SyncSender<Job>,
}

/// Reads pages of events from the WAL for a `LogClient`, one request at a time.
pub struct LogServer {
    queue: Receiver<Job>,
    open: OpenLog,
    log: Option<Box<dyn EventLog>>,
}

/// A function that opens the WAL for reading past write events. Unlike [`OpenEventLog`], it cannot be sent to another
/// thread.
pub type OpenLog = Box<dyn Fn() -> Result<Box<dyn EventLog>>>;

impl LogClient {
    /// Starts the thread that reads the WAL. The thread ends when the client is dropped. Fails if the process is out of
    /// threads.
    pub fn start(open: OpenEventLog) -> std::io::Result<(LogClient, JoinHandle<()>)> {
        let (jobs, queue) = sync_channel(QUEUE);
        let thread = std::thread::Builder::new()
            .name("ndb-event-log".into())
            .spawn(move || LogServer::new(queue, open).run())?;
        Ok((LogClient { jobs }, thread))
    }

    /// Creates a connected [`LogClient`] and [`LogServer`] without starting a thread for reading the WAL. The caller must
    /// serve each request by calling [`LogServer::step`].
    pub fn beside(open: OpenLog) -> (LogClient, LogServer) {
        let (jobs, queue) = sync_channel(QUEUE);
        (LogClient { jobs }, LogServer::new(queue, open))
    }

    /// Reads one page of write events from the WAL. `permit` limits how many such pages are in memory at once. It is handed
    /// back with the page, and the caller must keep it as long as it holds the page. The CPU time is charged to `payer`.
    pub async fn page(
        &self,
        query: LogQuery,
        permit: LogPermit,
        payer: Option<Arc<Throttle>>,
    ) -> Result<(LogPage, LogPermit)> {
        let (answer, answered) = oneshot::channel();
        self.jobs
            .try_send((query, permit, payer, answer))
            .map_err(|_| Failure::internal("the thread that reads the logs back takes no more"))?;
        answered
            .await
            .unwrap_or_else(|_| Err(Failure::internal("the thread that reads logs back ended")))
    }
}

impl LogServer {
    fn new(queue: Receiver<Job>, open: OpenLog) -> LogServer {
        LogServer {
            queue,
            open,
            log: None,
        }
    }

    fn run(mut self) {
        while let Ok(job) = self.queue.recv() {
            let read = self.answer(job);
            // reason: this is how reading is held to its rate.
            std::thread::sleep(rest(read));
        }
    }

    /// Serves one queued request to read a page of events from the WAL. Does nothing if the queue is empty.
    pub fn step(&mut self) {
        if let Ok(job) = self.queue.try_recv() {
            self.answer(job);
        }
    }

    /// Gives the bytes that were read.
    fn answer(&mut self, (query, permit, payer, answer): Job) -> u64 {
        if answer.is_canceled() {
            return 0;
        }
        let payer = payer.map(|own| (own, thread_cpu_ns()));
        let page = self.read(&query);
        if let Some((payer, from_ns)) = payer {
            payer.charge(thread_cpu_ns() - from_ns);
        }
        let read = page.as_ref().map_or(0, |page| page.bytes_read);
        // The reader may be gone.
        let _ = answer.send(page.map(|page| (page, permit)));
        read
    }

    fn read(&mut self, query: &LogQuery) -> Result<LogPage> {
        if self.log.is_none() {
            self.log = Some((self.open)()?);
        }
        let page = self.log.as_mut().expect("it is open").page(query);
        // What a reader asked wrongly leaves the log as it is.
        let asked_wrongly = |f: &Failure| f.code() == SqlState::ObjectNotInPrerequisiteState;
        if page.as_ref().is_err_and(|f| !asked_wrongly(f)) {
            self.log = None;
        }
        page
    }
}

/// How long reading `bytes` takes at the rate.
fn rest(bytes: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / STREAM_LOG_BYTES_PER_SECOND)
}

/// A reader's permit to hold a page of the WAL in memory. At most [`STREAM_LOG_READERS_MAX`] permits exist at a time.
pub type LogPermit = OwnedSemaphorePermit;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_is_held_to_its_rate() {
        assert_eq!(rest(0), Duration::ZERO);
        assert_eq!(rest(STREAM_LOG_BYTES_PER_SECOND), Duration::from_secs(1));
        assert_eq!(rest(STREAM_LOG_BYTES_PER_SECOND / 1024).as_micros(), 976);
    }
}
