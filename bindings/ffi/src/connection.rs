//! A session. Each request is a task that fills an [`Answer`].
//!
//! A connection has one request at a time. One that was abandoned is cancelled, and the next waits until it has ended. A
//! live query has a session of its own. A connection that has broken is never replaced: the new session would silently
//! lack the transaction.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use nodedb_client::Client;
use nodedb_types::wire::{Done, Request};
use nodedb_types::{Failure, Result, SqlState};
use tokio::task::JoinSet;

use crate::answer::{Answer, Notifier, Unfinished};
use crate::process::{Lease, on_own_thread};
use crate::{cannot, closed, invalid, lock, panicked};

/// The longest time for connecting and logging in.
const CONNECT_MAX: Duration = Duration::from_secs(30);

pub struct Connection {
    client: Client,
    /// Held by the task whose request is on the wire.
    turn: Arc<tokio::sync::Mutex<()>>,
    notifier: Arc<Notifier>,
    /// `None` once it is closed.
    open: Mutex<Option<Running>>,
}

struct Running {
    lease: Lease,
    tasks: JoinSet<()>,
    current: Weak<Answer>,
}

/// The session of a live query, which ends with its task.
struct Session(Client);

impl Drop for Session {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn in_time(connecting: impl Future<Output = Result<Client>>) -> Result<Client> {
    let admitted = async {
        let client = connecting.await?;
        // The server refuses an unknown database only after the login.
        client.ping().await.map(|()| client)
    };
    // reason: a machine that is gone does not refuse the connection.
    let connected = tokio::time::timeout(CONNECT_MAX, admitted).await;
    connected.unwrap_or_else(|_| {
        Err(Failure::new(
            SqlState::IoError,
            "the server does not answer",
        ))
    })
}

impl Connection {
    /// Opens a connection. `location` is a URL or the path of a data directory. Each option has the form `name=value`.
    pub fn open(location: &str, options: &[&str]) -> Result<Connection> {
        // A debug build has this fault on purpose, for the test that no panic reaches the caller.
        debug_assert!(
            std::env::var_os("NODEDB_TEST_FAULT").is_none_or(|fault| fault != "panic_in_connect")
        );
        let mut settings = BTreeMap::new();
        for option in options {
            let pair = option.split_once('=');
            let (name, value) = pair.ok_or_else(|| invalid("an option must be name=value"))?;
            settings.insert(name.to_owned(), value.to_owned());
        }
        if location.is_empty() || location == ":memory:" {
            return Err(Failure::unsupported("a database without a data directory")
                .with_hint("Specify the path of a temporary directory."));
        }
        on_own_thread(|| {
            let mut lease = Lease::new()?;
            let client = if location.contains("://") {
                if let Some(name) = settings.keys().next() {
                    return Err(invalid(format!(
                        "the option \"{name}\" does not apply to a URL"
                    )));
                }
                let connecting = Client::connect_exclusive(location);
                lease.runtime.block_on(in_time(connecting))?
            } else {
                let database = settings.remove("database").unwrap_or_default();
                let database: String = database.bytes().map(|b| format!("%{b:02x}")).collect();
                let (pass, dialer) = lease.embed(Path::new(location), &settings)?;
                let url = format!("ndb://embedded/{database}?pass={pass}");
                let connecting = Client::connect_in_process(&url, &dialer);
                lease.runtime.block_on(in_time(connecting))?
            };
            Ok(Connection::new(client, lease))
        })
    }

    /// Opens another session with the same user and database as this one, and the same declared schema expectations.
    pub fn open_again(&self) -> Result<Connection> {
        on_own_thread(|| {
            let lease = lock(&self.open).as_ref().map(|open| open.lease.duplicate());
            let lease = lease.ok_or_else(closed)??;
            let connecting = self.client.connect_again(None);
            let client = lease.runtime.block_on(in_time(connecting))?;
            Ok(Connection::new(client, lease))
        })
    }

    fn new(client: Client, lease: Lease) -> Connection {
        Connection {
            client,
            turn: Arc::default(),
            notifier: Arc::default(),
            open: Mutex::new(Some(Running {
                lease,
                tasks: JoinSet::new(),
                current: Weak::new(),
            })),
        }
    }

    /// Starts a request. Fails with 55006 while the previous answer is still being read.
    pub fn send(&self, request: Request) -> Result<Arc<Answer>> {
        let mut open = lock(&self.open);
        let open = open.as_mut().ok_or_else(closed)?;
        if open.current.upgrade().is_some_and(|last| last.is_in_use()) {
            let message = "the connection is busy with another request";
            return Err(Failure::new(SqlState::ObjectInUse, message)
                .with_hint("Read its result to the end, free it, or use another connection."));
        }
        let (client, turn) = (self.client.clone(), self.turn.clone());
        let answer = self.spawn(open, async move |answer| {
            let _turn = turn.lock().await;
            answer.check_wanted()?;
            if client.is_closed() {
                // PostgreSQL's `connection_failure`.
                return Err(Failure::raised("08006", "the connection is lost"));
            }
            match request {
                Request::ExpectSchema { schema } => {
                    client.expect_schema(&schema).await?;
                    Ok(Done::default())
                }
                request => answer.fill(client.request(&request).await?).await,
            }
        });
        open.current = Arc::downgrade(&answer);
        Ok(answer)
    }

    /// Starts a request in a session of its own.
    pub fn send_aside(&self, request: Request) -> Result<Arc<Answer>> {
        let client = self.client.clone();
        let mut open = lock(&self.open);
        Ok(
            self.spawn(open.as_mut().ok_or_else(closed)?, async move |answer| {
                let session = Session(in_time(client.connect_again(None)).await?);
                answer.fill(session.0.request(&request).await?).await
            }),
        )
    }

    fn spawn<F>(&self, open: &mut Running, work: impl FnOnce(Arc<Answer>) -> F) -> Arc<Answer>
    where
        F: Future<Output = Result<Done>> + Send + 'static,
    {
        let answer = Arc::new(Answer::new(self.notifier.clone()));
        let unfinished = Unfinished(answer.clone());
        let work = AssertUnwindSafe(work(answer.clone())).catch_unwind();
        while open.tasks.try_join_next().is_some() {}
        let task = async move {
            let outcome = work.await;
            unfinished.finish(outcome.unwrap_or_else(|payload| Err(panicked(&*payload))));
        };
        open.tasks.spawn_on(task, &open.lease.runtime);
        answer
    }

    /// Asks the server to stop the current request, if there is one.
    pub fn cancel(&self) {
        let open = lock(&self.open);
        if let Some(answer) = open.as_ref().and_then(|open| open.current.upgrade()) {
            answer.cancel();
        }
    }

    /// Creates the socket of the [`Notifier`] and returns its reading end. Each connection can do this only once.
    pub fn notifications(&self) -> Result<OwnedFd> {
        let pair = UnixStream::pair().and_then(|(read, write)| {
            read.set_nonblocking(true)?;
            write.set_nonblocking(true)?;
            Ok((read, write))
        });
        let (read, write) = pair.map_err(|e| cannot("make a socket", &e))?;
        let taken = |_| invalid("the connection has a descriptor already");
        self.notifier.0.set(write).map_err(taken)?;
        Ok(read.into())
    }

    /// Ends the connection's requests and its session. Closing the last connection to a data directory stops the node.
    pub fn close(&self) -> Result<()> {
        let Some(mut open) = lock(&self.open).take() else {
            return Ok(());
        };
        on_own_thread(move || {
            open.lease.runtime.block_on(open.tasks.shutdown());
            self.client.close();
            open.lease.release_node()
        })
    }
}
