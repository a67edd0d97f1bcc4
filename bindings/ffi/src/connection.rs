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

/// The location of a new database in memory.
const MEMORY: &str = ":memory:";

pub struct Connection {
    client: Client,
    login: Login,
    /// Held by the task whose request is on the wire.
    turn: Arc<tokio::sync::Mutex<()>>,
    notifier: Arc<Notifier>,
    /// `None` once it is closed.
    open: Mutex<Option<Running>>,
}

/// What all sessions that descend from one connection have in common.
#[derive(Clone, Default)]
struct Login {
    /// The database of an embedded node. It is empty for the default one.
    database: String,
    /// Whether the session is that of an end user, from [`Connection::open_as`].
    is_restricted: bool,
}

impl Login {
    fn connect(&self, lease: &Lease, claims: Option<&str>) -> Result<Client> {
        let (pass, dialer) = lease.entrance(claims)?;
        let database: String = self.database.bytes().map(|b| format!("%{b:02x}")).collect();
        let url = format!("ndb://embedded/{database}?pass={pass}");
        let connecting = Client::connect_in_process(&url, &dialer);
        lease.runtime.block_on(in_time(connecting))
    }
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
    /// Opens a connection. `location` is a URL, the path of a data directory, or `:memory:`. Each option has the form
    /// `name=value`.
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
        if location.is_empty() {
            return Err(Failure::unsupported("an empty location")
                .with_hint("Specify a data directory, a URL, or :memory:."));
        }
        on_own_thread(|| {
            let (mut lease, mut login) = (Lease::new()?, Login::default());
            let client = if location.contains("://") {
                if let Some(name) = settings.keys().next() {
                    return Err(invalid(format!(
                        "the option \"{name}\" does not apply to a URL"
                    )));
                }
                let connecting = Client::connect_exclusive(location);
                lease.runtime.block_on(in_time(connecting))?
            } else {
                login.database = settings.remove("database").unwrap_or_default();
                match location {
                    MEMORY => lease.embed_in_memory(&settings)?,
                    path => lease.embed(Path::new(path), &settings)?,
                }
                login.connect(&lease, None)?
            };
            Ok(Connection::new(client, login, lease))
        })
    }

    /// Opens another session with the same user and database as this one, and the same declared schema expectations.
    pub fn open_again(&self) -> Result<Connection> {
        on_own_thread(|| {
            let lease = self.lease()?;
            let connecting = self.client.connect_again(None);
            let client = lease.runtime.block_on(in_time(connecting))?;
            Ok(Connection::new(client, self.login.clone(), lease))
        })
    }

    /// Opens the restricted session of an end user on this connection's embedded node. `claims` is a JSON object with `role`.
    pub fn open_as(&self, claims: &str) -> Result<Connection> {
        if self.login.is_restricted {
            let message = "a restricted session cannot run as another end user";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        let login = Login {
            is_restricted: true,
            ..self.login.clone()
        };
        on_own_thread(|| {
            let lease = self.lease()?;
            let client = login.connect(&lease, Some(claims))?;
            Ok(Connection::new(client, login, lease))
        })
    }

    fn lease(&self) -> Result<Lease> {
        let open = lock(&self.open);
        open.as_ref().ok_or_else(closed)?.lease.duplicate()
    }

    fn new(client: Client, login: Login, lease: Lease) -> Connection {
        Connection {
            client,
            login,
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

    /// Starts a request in a session of its own, which has the current role of this one.
    pub fn send_aside(&self, request: Request) -> Result<Arc<Answer>> {
        let connecting = self.client.connect_in_role();
        let mut open = lock(&self.open);
        Ok(
            self.spawn(open.as_mut().ok_or_else(closed)?, async move |answer| {
                let session = Session(in_time(connecting).await?);
                answer.fill(session.0.request(&request).await?).await
            }),
        )
    }

    fn spawn<F>(&self, open: &mut Running, work: impl FnOnce(Arc<Answer>) -> F) -> Arc<Answer>
    where
        F: Future<Output = Result<Done>> + Send + 'static,
    {
        let answer = Arc::new(Answer::new(self.notifier.clone(), self.login.is_restricted));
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
