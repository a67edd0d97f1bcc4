//! Transactions. Each has its own connection.
//!
//! A server answers the requests of one connection in order. If two transactions shared one, the first could wait for a
//! lock of the second, whose commit is queued behind it. Idle connections are pooled for later transactions ([`Spares`]).

use std::hash::{BuildHasher, RandomState};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nodedb_types::wire::Request;
use nodedb_types::{Result, SqlState};

use crate::channel::Channel;
use crate::connection::Connection;
use crate::connection::role::Role;
use crate::servers::Servers;

/// Connections that are kept for later transactions.
const SPARES_MAX: usize = 8;

/// How often a transaction is run before its failure is given to the caller.
const RUNS_MAX: u32 = 10;

/// The longest pause before the second run. It doubles with each run.
const PAUSE: Duration = Duration::from_millis(2);

/// Makes a session as it was at its beginning: settings and session locks go.
const RESET: &str = "DISCARD ALL";

/// A pool of idle connections for transactions, with the means to open more.
pub(crate) struct Spares {
    pub(crate) servers: Arc<Servers>,
    idle: Mutex<Vec<Connection>>,
}

impl Spares {
    pub(crate) fn new(servers: Arc<Servers>) -> Spares {
        Spares {
            servers,
            idle: Mutex::default(),
        }
    }

    fn idle(&self) -> std::sync::MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the idle connections.
    pub(crate) fn clear(&self) {
        self.idle().clear();
    }

    fn put(&self, connection: Connection) {
        let mut idle = self.idle();
        if idle.len() < SPARES_MAX {
            idle.push(connection);
        }
    }
}

/// A transaction: several requests that take effect together or not at all. Each request sees the writes of the earlier
/// ones. Statements and requests are methods of [`Channel`].
///
/// Responses arrive in order, so read each one to its end, or drop it, before the next request.
pub struct Transaction {
    channel: Channel,
    spares: Arc<Spares>,
    /// Its connection may serve another.
    is_over: AtomicBool,
}

impl Deref for Transaction {
    type Target = Channel;

    fn deref(&self) -> &Channel {
        &self.channel
    }
}

impl Transaction {
    pub(crate) async fn begin(spares: &Arc<Spares>, role: Option<&Role>) -> Result<Transaction> {
        loop {
            let spare = spares.idle().pop();
            let is_new = spare.is_none();
            let connection = match spare {
                Some(connection) if spares.servers.needs_new_login(&connection).await? => continue,
                Some(connection) => connection,
                None => spares.servers.open().await?,
            };
            let transaction = Transaction {
                channel: Channel::new(connection, None),
                spares: spares.clone(),
                is_over: AtomicBool::new(false),
            };
            let begun = async {
                transaction.channel.connection.take_role(role).await?;
                transaction.ask(&Request::Begin).await
            };
            let begun = begun.await;
            match begun {
                Ok(()) => return Ok(transaction),
                Err(failure) if is_new => return Err(failure),
                // The server may have closed it meanwhile.
                Err(_) => {}
            }
        }
    }

    /// Commits the transaction, which makes its writes durable and visible. Fails with 25P02 if an earlier request has
    /// failed, and then nothing takes effect. If the connection is lost (58030), the commit may have taken effect.
    pub async fn commit(self) -> Result<()> {
        let (ended, is_reset) = self.end(&Request::Commit).await;
        self.release_if(is_reset);
        ended
    }

    /// Rolls the transaction back and waits until that is done. Dropping it also rolls back, but does not wait.
    pub async fn rollback(self) -> Result<()> {
        let (ended, is_reset) = self.end(&Request::Rollback).await;
        self.release_if(is_reset);
        ended
    }

    async fn ask(&self, request: &Request) -> Result<()> {
        let answer = self.channel.connection.send(request).await?;
        answer.finish().await.map(|_| ())
    }

    /// Gives how it has ended, and whether the connection is as it was at its beginning.
    async fn end(&self, request: &Request) -> (Result<()>, bool) {
        let connection = &self.channel.connection;
        // Both are on their way before the first answer comes.
        let (ended, reset) = match connection.send(request).await {
            Ok(ended) => (ended, connection.send_sql(RESET, &[]).await),
            Err(failure) => return (Err(failure), false),
        };
        let ended = ended.finish().await.map(|_| ());
        let is_reset = match reset {
            Ok(reset) => reset.finish().await.is_ok(),
            Err(_) => false,
        };
        (ended, is_reset)
    }

    /// Keeps the connection for another transaction, if nobody can use this one any more.
    fn release_if(&self, is_free: bool) {
        if is_free {
            self.is_over.store(true, Ordering::Relaxed);
            self.spares.put(self.channel.connection.clone());
        }
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if !self.is_over.load(Ordering::Relaxed) {
            // The server rolls back what a client leaves behind.
            self.channel.connection.close();
        }
    }
}

/// Runs `work` in a transaction with retries. See [`crate::Client::transaction`].
pub(crate) async fn run<T, W: Future<Output = Result<T>>>(
    spares: &Arc<Spares>,
    role: Option<&Role>,
    work: impl Fn(Arc<Transaction>) -> W,
) -> Result<T> {
    let mut runs = 0;
    loop {
        let transaction = Arc::new(Transaction::begin(spares, role).await?);
        let done = work(transaction.clone()).await;
        let end = match done {
            Ok(_) => Request::Commit,
            Err(_) => Request::Rollback,
        };
        let (ended, is_reset) = transaction.end(&end).await;
        // Where the work has left a handle somewhere, the connection closes with that.
        transaction.release_if(is_reset && Arc::strong_count(&transaction) == 1);
        let failure = match (done, ended) {
            (Ok(value), Ok(())) => return Ok(value),
            // The work's own failure says more than one of the connection.
            (Err(failure), _) | (_, Err(failure)) => failure,
        };
        runs += 1;
        let runs_again = matches!(
            failure.code(),
            SqlState::SerializationFailure | SqlState::DeadlockDetected
        );
        if !runs_again || runs == RUNS_MAX {
            return Err(failure);
        }
        // reason: nothing tells when those that it has met have ended.
        tokio::time::sleep(pause(runs)).await;
    }
}

/// At random, so that those who have met do not meet again.
fn pause(runs: u32) -> Duration {
    let most = PAUSE.as_micros() as u64 * (1 << runs);
    Duration::from_micros(RandomState::new().hash_one(runs) % most)
}
