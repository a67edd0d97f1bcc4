//! The Rust SDK of NodeDB: SQL, rows by key, and set queries, over the native protocol.
//!
//! A [`Client`] is one connection; clones share it. Requests are pipelined: several may be under
//! way, and each answer is a stream of rows that arrives as it is read. Dropping an answer
//! cancels its work on the server.
//!
//! ```no_run
//! # async fn example() -> nodedb_client::Result<()> {
//! use nodedb_client::{Client, Value};
//!
//! let client = Client::connect("ndb://127.0.0.1:6433").await?;
//! client.execute("CREATE TABLE notes (id BIGINT PRIMARY KEY, body TEXT)", &[]).await?;
//! client.put("notes", vec![vec![("id", 1i64.into()), ("body", "hello".into())]]).await?;
//!
//! let rows = client.sql("SELECT body FROM notes WHERE id = $1", &[1i64.into()]).await?;
//! for row in rows.collect().await? {
//!     println!("{:?}", row.get("body"));
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Several requests are one transaction, which is retried after a conflict:
//!
//! ```no_run
//! # async fn example(client: nodedb_client::Client) -> nodedb_client::Result<()> {
//! client
//!     .transaction(|tx| async move {
//!         tx.execute("UPDATE accounts SET balance = balance - 5 WHERE id = 1", &[]).await?;
//!         tx.execute("UPDATE accounts SET balance = balance + 5 WHERE id = 2", &[]).await
//!     })
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! A set query is the native form of SQL over one collection, and gets the same plan:
//!
//! ```no_run
//! # async fn example(client: nodedb_client::Client, like: Vec<f32>) -> nodedb_client::Result<()> {
//! use nodedb_client::{Query, eq, text_match};
//!
//! let nearest = Query::over("packages")
//!     .filter(eq("tenant_id", 42i32).and(text_match("memory OR performance")))
//!     .nearest("embedding", "<=>", like, "distance")
//!     .columns(["name", "summary"])
//!     .limit(10);
//! let rows = client.query(nearest).await?.collect().await?;
//! # Ok(())
//! # }
//! ```

mod address;
mod cell;
mod channel;
mod connection;
mod copy;
mod fetch;
mod live;
mod query;
mod search;
mod servers;
mod target;
mod topic;
mod transaction;
pub mod typed;
mod url;
mod verifier;

use std::ops::Deref;
use std::sync::Arc;

pub use cell::Cell;
pub use channel::Channel;
pub use connection::Canceller;
pub use connection::rows::{Row, Rows};
pub use fetch::{Fetch, FromTree, FromValue, Tree};
pub use live::{Change, Live};
pub use nodedb_types::notice::{Level, Notice};
pub use nodedb_types::wire::Argument;
pub use nodedb_types::{DataType, Failure, Result, SqlState, Value};
pub use query::{
    Filter, IntoValue, Query, between, call, eq, ge, gt, is_in, is_null, le, lt, ne, not,
    st_dwithin, text_match, text_match_in, text_search, text_search_in,
};
pub use search::{FacetValue, Ranking, Step};
pub use target::Dialer;
pub use topic::Message;
pub use transaction::Transaction;
pub use url::{Transport, Url};

use nodedb_types::wire::{self, Request};
use servers::Servers;
use transaction::Spares;

/// A connection to a server. Cheap to clone; all clones use the same connection. Statements and
/// requests are methods of [`Channel`].
#[derive(Clone)]
pub struct Client {
    channel: Arc<Channel>,
    spares: Arc<Spares>,
}

/// Whether a session is in a transaction that `BEGIN` has started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionState {
    Idle,
    Open,
    /// A statement has failed, and only `ROLLBACK` is accepted.
    Failed,
}

impl Deref for Client {
    type Target = Channel;

    fn deref(&self) -> &Channel {
        &self.channel
    }
}

impl Client {
    /// Connects to `ndb://host:port`, or with TLS to `ndbs://host:port`. The default port is 6433. The server's
    /// certificate is verified against the system's trusted roots, or against a PEM file given as `?ca=FILE`.
    ///
    /// A `postgres://` URL works too, with libpq's `sslmode`. `ndb://?host=DIRECTORY` names a Unix socket.
    ///
    /// To log in, put `user:password@` before the host, or use `token:` with an access token. A token is sent to other
    /// machines only over TLS. A client certificate that names the user also works: `?cert=FILE&key=FILE`.
    ///
    /// For a cluster, list its nodes: `ndb://host1:port,host2:port`. The first node that answers is used. If the
    /// connection is lost, the running requests fail. If none are running, the next request fails. Later requests
    /// reconnect, in a new session. Failed requests are not retried, because a write may have taken effect.
    ///
    /// Fails with 58030 if there is no server or its certificate cannot be verified. Fails with 08P01 if the server speaks
    /// another protocol.
    pub async fn connect(url: &str) -> Result<Client> {
        Client::open(Arc::new(Servers::new(url)?)).await
    }

    /// Connects like [`Client::connect`], and logs in with the tokens that `token` returns, such as the JSON Web Tokens of an
    /// end user.
    ///
    /// `token` is called before each request, and should return a cached token until shortly before that expires. For another
    /// token the client opens a new session. If the server refuses a login, `token` is called once more, with `true`.
    ///
    /// A live query outlasts its token: one update removes all its rows, and adds those that the new token sees. A request or
    /// a transaction that meets an expired token fails with 28000 and has no effect.
    pub async fn connect_with_tokens<F>(
        url: &str,
        token: impl Fn(bool) -> F + Send + Sync + 'static,
    ) -> Result<Client>
    where
        F: Future<Output = Result<String>> + Send + 'static,
    {
        let mut servers = Servers::new(url)?;
        servers.tokens = Some(Arc::new(move |renew| Box::pin(token(renew))));
        Client::open(Arc::new(servers)).await
    }

    /// Connects like [`Client::connect`], for a program that sends one statement at a time, such as a shell. The session
    /// accepts `BEGIN`, `COMMIT` and `ROLLBACK` as statements. Requests from clones of the client are part of such a
    /// transaction.
    pub async fn connect_exclusive(url: &str) -> Result<Client> {
        Client::connect_exclusive_to(&Url::parse(url)?).await
    }

    /// Connects like [`Client::connect_exclusive`], with a URL that is already parsed.
    pub async fn connect_exclusive_to(url: &Url) -> Result<Client> {
        let servers = Servers::of(&url.0, target::Protocol::Native)?;
        Client::open(Arc::new(servers.exclusive())).await
    }

    /// Connects like [`Client::connect_exclusive`] to a node that runs in this process. The host and the port of the URL
    /// are not used.
    pub async fn connect_in_process(url: &str, dialer: &Dialer) -> Result<Client> {
        Client::open(Arc::new(Servers::new(url)?.exclusive().through(dialer))).await
    }

    /// Checks that the database matches the schema that `ndb generate` has written. Fails with 55N02 and names the column
    /// if it does not.
    ///
    /// The check stays in force: later requests fail in the same way whenever the schema does not match. This includes
    /// transactions and live queries that begin later.
    pub async fn expect_schema(&self, schema: &str) -> Result<()> {
        let request = Request::ExpectSchema {
            schema: schema.to_owned(),
        };
        self.request(&request).await?.finish().await?;
        *self.spares.servers.schema() = Some(schema.to_owned());
        self.spares.clear();
        Ok(())
    }

    async fn open(servers: Arc<Servers>) -> Result<Client> {
        let reconnect_to =
            (servers.is_cluster() || servers.tokens.is_some()).then(|| servers.clone());
        Ok(Client {
            channel: Arc::new(Channel::new(servers.open().await?, reconnect_to)),
            spares: Arc::new(Spares::new(servers)),
        })
    }

    /// Runs `work` in a transaction and commits it, or rolls it back if `work` fails. After a serialization failure (40001)
    /// or a deadlock (40P01), the whole transaction runs again, up to ten times. So `work` should change nothing outside of
    /// the transaction.
    ///
    /// The transaction has its own connection, with this client's current role. Other requests of this client are not part of it.
    pub async fn transaction<T, W: Future<Output = Result<T>>>(
        &self,
        work: impl Fn(Arc<Transaction>) -> W,
    ) -> Result<T> {
        transaction::run(&self.spares, self.role().as_ref(), work).await
    }

    /// Begins a transaction that ends with [`Transaction::commit`] or [`Transaction::rollback`], or is rolled back when it
    /// is dropped. It is not retried after a failure.
    pub async fn begin(&self) -> Result<Transaction> {
        Transaction::begin(&self.spares, self.role().as_ref()).await
    }

    /// Starts a `LIVE SELECT`, which returns the rows of a query and then their changes. The live query has its own
    /// connection. That takes this client's current role, but none of its other session settings.
    pub async fn live(&self, text: &str, params: &[Value]) -> Result<Live> {
        Live::start(&self.spares.servers, self.role(), text, params).await
    }

    /// Opens another session as the same user. It uses `database`, or the database of this client's URL if that is `None`.
    /// This works even after this client's connection has ended. Fails as [`Client::connect`] does, and with 3D000 for an
    /// unknown database.
    pub async fn connect_again(&self, database: Option<&str>) -> Result<Client> {
        Client::open(Arc::new(self.spares.servers.in_database(database))).await
    }

    /// Opens another session like [`Client::connect_again`], with the role that this client's session has at the time of the
    /// call, for example after `SET ROLE`.
    pub fn connect_in_role(&self) -> impl Future<Output = Result<Client>> + use<> {
        let (client, role) = (self.clone(), self.role());
        async move {
            let other = client.connect_again(None).await?;
            other.connection.take_role(role.as_ref()).await?;
            Ok(other)
        }
    }

    /// Returns the `host:port` of the server that this client most recently connected to.
    pub fn server(&self) -> String {
        self.spares.servers.last()
    }

    /// Whether the connection that this client was created with is known to be closed. This does not contact the server.
    pub fn is_closed(&self) -> bool {
        self.channel.connection.has_ended()
    }

    /// Closes the connection that this client was created with, without waiting. Requests on that connection fail, and the
    /// server rolls back any transaction that is open on it.
    pub fn close(&self) {
        self.channel.connection.close();
    }

    /// Sends a ping and waits for the server's answer.
    pub async fn ping(&self) -> Result<()> {
        self.transaction_state().await.map(|_| ())
    }

    /// Asks the server whether this session is idle, in a transaction, or in a failed transaction.
    pub async fn transaction_state(&self) -> Result<TransactionState> {
        let answer = self.channel.current().await?.send(&Request::Ping).await?;
        Ok(match answer.finish().await?.command.as_str() {
            wire::IN_TRANSACTION => TransactionState::Open,
            wire::IN_FAILED_TRANSACTION => TransactionState::Failed,
            _ => TransactionState::Idle,
        })
    }
}
