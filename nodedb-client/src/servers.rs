//! The servers that a URL names: one, or the nodes of a cluster.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nodedb_types::wire::Request;
use nodedb_types::{Failure, Result, SqlState};

use crate::address::Address;
use crate::connection::Connection;
use crate::target::{Dialer, Protocol, Target};

/// The time for one node of several. It is longer than a node waits for a leader.
const ATTEMPT_MAX: Duration = Duration::from_secs(7);

/// The function of [`Client::connect_with_tokens`](crate::Client::connect_with_tokens).
pub(crate) type Tokens =
    Arc<dyn Fn(bool) -> Pin<Box<dyn Future<Output = Result<String>> + Send>> + Send + Sync>;

pub(crate) struct Servers {
    pub(crate) tokens: Option<Tokens>,
    targets: Vec<Target>,
    /// The one that has answered last. It is tried first.
    preferred: AtomicUsize,
    /// The schema that each new connection presents.
    schema: Mutex<Option<String>>,
}

impl Servers {
    /// Parses the servers of a URL. Fails with 22023 if an address is invalid or the certificates cannot be read.
    pub(crate) fn new(url: &str) -> Result<Servers> {
        Servers::of(&Address::parse_all(url)?, Protocol::Native)
    }

    pub(crate) fn of(addresses: &[Address], protocol: Protocol) -> Result<Servers> {
        let targets = addresses
            .iter()
            .map(|address| Target::new(address.clone(), protocol));
        Ok(Servers {
            targets: targets.collect::<Result<_>>()?,
            preferred: AtomicUsize::new(0),
            schema: Mutex::default(),
            tokens: None,
        })
    }

    pub(crate) fn exclusive(mut self) -> Servers {
        for target in &mut self.targets {
            target.is_exclusive = true;
        }
        self
    }

    pub(crate) fn through(mut self, dialer: &Dialer) -> Servers {
        for target in &mut self.targets {
            target.dialer = Some(dialer.clone());
        }
        self
    }

    pub(crate) fn schema(&self) -> MutexGuard<'_, Option<String>> {
        self.schema.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy of this server list, with the same user, that connects to the database `name`. If `name` is `None`,
    /// the copy keeps the current database and the schema that the client expects there.
    pub(crate) fn in_database(&self, name: Option<&str>) -> Servers {
        let mut targets = self.targets.clone();
        for target in targets.iter_mut().filter(|_| name.is_some()) {
            target.address.database = name.map(str::to_owned);
        }
        Servers {
            targets,
            tokens: self.tokens.clone(),
            schema: Mutex::new(self.schema().clone().filter(|_| name.is_none())),
            preferred: AtomicUsize::new(self.preferred.load(Ordering::Relaxed)),
        }
    }

    /// The `host:port` of the server that answered last.
    pub(crate) fn last(&self) -> String {
        let target = &self.targets[self.preferred.load(Ordering::Relaxed)];
        target.address.to_string()
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.targets.len() > 1
    }

    /// Connects to one of the servers, and sends it the expected schema if one is set.
    pub(crate) async fn open(&self) -> Result<Connection> {
        let connection = match &self.tokens {
            None => self.open_any(Connection::open).await?,
            Some(tokens) => match self.open_with(tokens(false).await?).await {
                Err(failure) if failure.sqlstate().starts_with("28") => {
                    self.open_with(tokens(true).await?).await?
                }
                opened => opened?,
            },
        };
        let schema = self.schema().clone();
        if let Some(schema) = schema {
            let request = Request::ExpectSchema { schema };
            connection.send(&request).await?.finish().await?;
        }
        Ok(connection)
    }

    async fn open_with(&self, token: String) -> Result<Connection> {
        let open = |target: &Target| {
            let mut target = target.clone();
            target.address.pass.clone_from(&token);
            async move {
                // Without a token, a server that has no password would let the client in as the superuser.
                if target.address.has_token() {
                    Connection::open(&target).await
                } else {
                    Err(Failure::new(
                        SqlState::InvalidAuthorization,
                        "the token function has not returned a token",
                    ))
                }
            }
        };
        Box::pin(self.open_any(open)).await
    }

    /// Whether a client with a token function must replace `connection`, because it has ended or has an old token.
    pub(crate) async fn needs_new_login(&self, connection: &Connection) -> Result<bool> {
        match &self.tokens {
            Some(tokens) => Ok(!connection.is_logged_in_with(&tokens(false).await?)),
            None => Ok(false),
        }
    }

    /// Connects to the first server that answers. A refused login is final. Otherwise the last failure is returned.
    pub(crate) async fn open_any<'a, T, F>(&'a self, open: impl Fn(&'a Target) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        if let [only] = &self.targets[..]
            && only.address.connect_timeout.is_none()
        {
            return open(only).await;
        }
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last = None;
        for at in (first..self.targets.len()).chain(0..first) {
            let target = &self.targets[at];
            let most = target.address.connect_timeout.unwrap_or(ATTEMPT_MAX);
            // reason: a machine that is gone does not refuse the connection.
            let opened = tokio::time::timeout(most, open(target)).await;
            let silent = |_| {
                let message = format!("{} does not answer", target.address);
                Err(Failure::new(SqlState::IoError, message))
            };
            match opened.unwrap_or_else(silent) {
                Ok(connection) => {
                    self.preferred.store(at, Ordering::Relaxed);
                    return Ok(connection);
                }
                Err(failure) if failure.sqlstate().starts_with("28") => return Err(failure),
                Err(failure) => last = Some(failure),
            }
        }
        Err(last.expect("a URL names a server"))
    }
}
