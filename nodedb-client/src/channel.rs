//! Request methods shared by `Client` and `Transaction`.

use std::borrow::Cow;
use std::sync::Arc;

use nodedb_types::wire::Request;
use nodedb_types::{Failure, Result, SqlState, Value};
use tokio::sync::Mutex;

use crate::connection::role::Role;
use crate::connection::{Connection, lock};
use crate::servers::Servers;
use crate::{Query, Rows};

/// The handle through which SQL statements and other requests are sent to the server. A function that takes `&Channel`
/// can be called with either a [`Client`](crate::Client) or a [`Transaction`](crate::Transaction).
pub struct Channel {
    /// The connection that was opened first. A transaction never uses another one.
    pub(crate) connection: Connection,
    /// For a client of a cluster or with a token function: its servers, and the connection that has replaced the first one.
    reconnect: Option<(Arc<Servers>, Mutex<Option<Connection>>)>,
    /// A copy of that replacement, which can be read without waiting for a reconnect.
    replacement: std::sync::Mutex<Option<Connection>>,
}

impl Channel {
    /// Creates a channel on a connection. If `servers` is given, the channel reconnects after the connection fails.
    pub(crate) fn new(connection: Connection, servers: Option<Arc<Servers>>) -> Channel {
        Channel {
            connection,
            reconnect: servers.map(|servers| (servers, Mutex::default())),
            replacement: std::sync::Mutex::default(),
        }
    }

    /// The role that the latest session has taken.
    pub(crate) fn role(&self) -> Option<Role> {
        let replacement = lock(&self.replacement);
        replacement.as_ref().unwrap_or(&self.connection).role()
    }

    /// Returns the connection for the next request, and reconnects if needed. It does not reconnect until a request has
    /// reported the lost connection, because a new connection starts a new session.
    pub(crate) async fn current(&self) -> Result<Cow<'_, Connection>> {
        let reconnect = self
            .reconnect
            .as_ref()
            .filter(|(servers, _)| servers.tokens.is_some() || self.connection.has_failed());
        let Some((servers, newest)) = reconnect else {
            return Ok(Cow::Borrowed(&self.connection));
        };
        let mut newest = newest.lock().await;
        let last = newest.as_ref().unwrap_or(&self.connection).clone();
        let is_usable = !last.has_failed() && !servers.needs_new_login(&last).await?;
        Ok(Cow::Owned(if is_usable {
            last
        } else {
            let new = Box::pin(servers.open()).await?;
            *lock(&self.replacement) = Some(new.clone());
            newest.insert(new).clone()
        }))
    }

    /// Runs one statement and streams its rows.
    pub async fn sql(&self, text: &str, params: &[Value]) -> Result<Rows> {
        self.current().await?.send_sql(text, params).await
    }

    /// Sends a raw protocol request and streams its rows. The request must not be a `COPY`.
    pub async fn request(&self, request: &Request) -> Result<Rows> {
        self.current().await?.send(request).await
    }

    /// Runs one statement to its end; gives the number of rows it returned or changed.
    pub async fn execute(&self, text: &str, params: &[Value]) -> Result<u64> {
        self.sql(text, params)
            .await?
            .finish()
            .await
            .map(|done| done.rows)
    }

    /// Reads rows by primary key, in the order of the keys. Keys without a row are skipped. An empty `columns` selects all
    /// columns.
    pub async fn get(&self, collection: &str, keys: Vec<Value>, columns: &[&str]) -> Result<Rows> {
        let columns = columns.iter().map(|c| (*c).to_owned()).collect();
        self.current()
            .await?
            .send(&Request::Get {
                collection: collection.to_owned(),
                keys,
                columns,
            })
            .await
    }

    /// Inserts or replaces rows, all of them or none; columns not named become NULL.
    /// Gives the number of rows written.
    pub async fn put(&self, collection: &str, rows: Vec<Vec<(&str, Value)>>) -> Result<u64> {
        let named = |row: Vec<(&str, Value)>| {
            row.into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect()
        };
        let rows = rows.into_iter().map(named).collect();
        let request = Request::Put {
            collection: collection.to_owned(),
            rows,
        };
        self.current()
            .await?
            .send(&request)
            .await?
            .finish()
            .await
            .map(|done| done.rows)
    }

    /// Deletes rows by primary key, all or none. Returns the number of rows deleted.
    pub async fn delete(&self, collection: &str, keys: Vec<Value>) -> Result<u64> {
        let request = Request::Delete {
            collection: collection.to_owned(),
            keys,
        };
        self.current()
            .await?
            .send(&request)
            .await?
            .finish()
            .await
            .map(|done| done.rows)
    }

    /// Runs a set query and streams its rows.
    pub async fn query(&self, query: Query) -> Result<Rows> {
        self.current()
            .await?
            .send(&Request::Query(query.into_wire()))
            .await
    }

    /// Counts the rows that match a set query's filter, without fetching them.
    pub async fn count(&self, query: Query) -> Result<u64> {
        let mut wire = query.into_wire();
        wire.count = true;
        let rows = self
            .current()
            .await?
            .send(&Request::Query(wire))
            .await?
            .collect()
            .await?;
        match rows.first().and_then(|row| row.values().first()) {
            Some(Value::Int8(n)) => Ok(*n as u64),
            _ => Err(Failure::new(
                SqlState::ProtocolViolation,
                "a count came back without a number",
            )),
        }
    }
}
