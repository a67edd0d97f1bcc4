//! The current activity of a session, for the server log and `pg_stat_activity`.
//!
//! The session's worker writes it, and any thread may read it. [`Running`] lasts until a statement's last row.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::clock::Clock;
use nodedb_types::DatabaseId;
use nodedb_types::database::Database;
use nodedb_types::role::Role;
use nodedb_types::{Failure, RoleId, SessionId, SqlState, TxnId, Value, text};

use nodedb_sql::parse::without_secrets;

use super::listed::Listed;

/// The settings that control which statements are logged, and in how much detail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Logging {
    /// Statements that take at least this many nanoseconds are logged. `None` turns off the logging of slow statements.
    pub slow_ns: Option<u64>,
    /// Whether the log includes the parameter values of statements.
    pub parameters: bool,
}

/// Most bytes of a statement or of its parameters in a line of the log.
const SHOWN_BYTES_MAX: usize = 4 << 10;
/// Most bytes of a failed statement that are searched for passwords.
const SEARCHED_BYTES_MAX: usize = 16 * SHOWN_BYTES_MAX;

/// The connection details of a session, such as its protocol and client address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    pub protocol: Protocol,
    pub client: Option<SocketAddr>,
    /// The address to which the client has connected.
    pub server: Option<SocketAddr>,
    /// The TLS parameters of the connection. `None` if it is not encrypted.
    pub encryption: Option<Encryption>,
    /// The database that the client asked to connect to. `None` means the database of the `Worker` that opens the session.
    pub database: Option<DatabaseId>,
    pub via: Via,
}

/// The way by which a client reaches the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Via {
    #[default]
    Direct,
    /// A Unix socket. For limits and logins, the client has the loopback address.
    UnixSocket,
    /// A proxy. `is_secure` is false if the client's connection to the proxy is known to be neither encrypted nor local.
    Proxy { is_secure: bool },
}

/// How a connection is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encryption {
    /// The TLS version as PostgreSQL shows it, such as `TLSv1.3`.
    pub version: &'static str,
    /// The name of the cipher suite, such as `TLS13_AES_256_GCM_SHA384`.
    pub cipher: &'static str,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Postgres,
    Native,
    Http,
    Resp,
    /// The time-series line protocol, over TCP.
    Points,
}

impl Protocol {
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Postgres => "postgres",
            Protocol::Native => "native",
            Protocol::Http => "http",
            Protocol::Resp => "resp",
            Protocol::Points => "points",
        }
    }
}

pub struct Activity {
    pub session: SessionId,
    pub user: Arc<str>,
    pub role: RoleId,
    pub database: DatabaseId,
    pub database_name: Arc<str>,
    pub origin: Origin,
    /// The time when the session began. Like all times in this type, it is in microseconds since 1970.
    pub begun_us: i64,
    pub listed: Listed,
    clock: Arc<Clock>,
    logging: Logging,
    present: Mutex<Present>,
}

/// What a session is doing right now: the text of its statement, whether it is running, and whose row locks it waits
/// for.
#[derive(Clone, Default)]
pub struct Present {
    pub application: Arc<str>,
    /// The text of the running statement, or of the last one if none is running.
    pub statement: Arc<str>,
    pub is_active: bool,
    pub statement_us: i64,
    pub changed_us: i64,
    begun_ns: u64,
    /// The transactions whose row locks it waits for.
    row_lock_holders: Vec<TxnId>,
    /// Kept where they may have to be logged.
    parameters: Option<Arc<[Value]>>,
}

impl Activity {
    pub fn new(
        session: SessionId,
        (role, database): (&Role, &Database),
        origin: Origin,
        clock: Arc<Clock>,
        logging: Logging,
    ) -> Activity {
        let begun_us = now_us(&clock);
        Activity {
            session,
            user: role.name.clone(),
            role: role.id,
            database: database.id,
            database_name: database.name.clone(),
            origin,
            begun_us,
            listed: Listed::default(),
            clock,
            logging,
            present: Mutex::new(Present {
                changed_us: begun_us,
                ..Present::default()
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Present> {
        self.present.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn present(&self) -> Present {
        self.lock().clone()
    }

    pub fn set_application(&self, name: &str) {
        let mut present = self.lock();
        if *present.application != *name {
            present.application = name.into();
        }
    }

    /// Marks the session as waiting for the row locks of these transactions, until the returned guard is dropped.
    pub fn wait_for_rows(self: Arc<Self>, holders: Vec<TxnId>) -> RowLockWait {
        self.lock().row_lock_holders = holders;
        RowLockWait(self)
    }

    pub(super) fn row_lock_holders(&self) -> Vec<TxnId> {
        self.lock().row_lock_holders.clone()
    }

    /// Records the start of a statement. Dropping the returned guard records its end.
    pub fn run(self: &Arc<Self>, statement: &Arc<str>, parameters: &Arc<[Value]>) -> Running {
        let now = now_us(&self.clock);
        let mut present = self.lock();
        present.statement = statement.clone();
        present.parameters = self.logging.parameters.then(|| parameters.clone());
        present.is_active = true;
        (present.statement_us, present.changed_us) = (now, now);
        if self.logging.slow_ns.is_some() {
            present.begun_ns = self.clock.time().monotonic_ns();
        }
        drop(present);
        Running(self.clone())
    }

    /// Logs a failed statement. The level is error if the server caused the failure, and info otherwise.
    pub fn failed(&self, statement: &str, failure: &Failure) {
        let (session, user) = (self.session.0, &*self.user);
        // A long text is not searched to its end, so its message counts as secret too.
        let shown = match statement.floor_char_boundary(SEARCHED_BYTES_MAX) {
            end if end < statement.len() => {
                Cow::Owned(without_secrets(&statement[..end]).into_owned())
            }
            _ => without_secrets(statement),
        };
        let (code, detail) = (failure.sqlstate(), failure.detail().map(cut));
        let message = match (&shown, failure.code()) {
            // It quotes what stands there.
            (Cow::Owned(_), SqlState::SyntaxError) => "syntax error",
            _ => cut(failure.message()),
        };
        if is_of_server(failure.code()) {
            tracing::error!(
                session,
                user,
                code,
                detail,
                statement = cut(&shown),
                "{message}"
            );
        } else {
            tracing::info!(
                session,
                user,
                code,
                detail,
                statement = cut(&shown),
                "{message}"
            );
        }
    }

    /// Logs that a client has connected. Dropping the returned guard logs the disconnect.
    pub fn connected(self: &Arc<Self>) -> Connected {
        self.log_connection("connection opened");
        Connected(self.clone())
    }

    fn log_connection(&self, message: &str) {
        let client = self.origin.client.map(|address| address.to_string());
        tracing::debug!(
            session = self.session.0,
            user = &*self.user,
            application = &*self.present().application,
            protocol = self.origin.protocol.name(),
            client,
            tls = self.origin.encryption.map(|encryption| encryption.version),
            "{message}"
        );
    }

    fn ended(&self) {
        let now = now_us(&self.clock);
        let mut present = self.lock();
        (present.is_active, present.changed_us) = (false, now);
        let parameters = present.parameters.take();
        let statement = present.statement.clone();
        // An idle session keeps no long text.
        if statement.len() > SHOWN_BYTES_MAX {
            present.statement = cut(&statement).into();
        }
        let Some(slow_ns) = self.logging.slow_ns else {
            return;
        };
        let took_ns = self
            .clock
            .time()
            .monotonic_ns()
            .saturating_sub(present.begun_ns);
        if took_ns >= slow_ns {
            drop(present);
            tracing::warn!(
                session = self.session.0,
                user = &*self.user,
                duration_ms = took_ns as f64 / 1e6,
                statement = cut(&statement),
                parameters = parameters.as_deref().map(shown),
                "slow statement"
            );
        }
    }
}

/// Returns the current time in microseconds since 1970.
pub fn now_us(clock: &Clock) -> i64 {
    clock.time().unix_us()
}

/// Failures that an operator should look at.
fn is_of_server(code: SqlState) -> bool {
    // Insufficient resources, system errors, internal errors.
    ["53", "58", "XX"].contains(&&code.code()[..2])
}

/// Truncates text, such as a statement's SQL, to at most `SHOWN_BYTES_MAX` bytes for display or logging.
pub fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// `$1 = '…', $2 = NULL`, as PostgreSQL shows them.
fn shown(parameters: &[Value]) -> String {
    let mut out = String::new();
    for (at, value) in parameters.iter().enumerate() {
        if out.len() > SHOWN_BYTES_MAX {
            out.push_str(", …");
            break;
        }
        let separator = if at == 0 { "" } else { ", " };
        let mut plain = String::new();
        text::format(value, &mut plain);
        out += &match value {
            Value::Null => format!("{separator}${} = NULL", at + 1),
            _ => format!(
                "{separator}${} = '{}'",
                at + 1,
                cut(&plain).replace('\'', "''")
            ),
        };
    }
    out
}

/// A guard that marks a session as waiting for row locks until it is dropped. See [`Activity::wait_for_rows`].
pub struct RowLockWait(Arc<Activity>);

impl Drop for RowLockWait {
    fn drop(&mut self) {
        self.0.lock().row_lock_holders.clear();
    }
}

/// A guard for a client's connection. Dropping it logs the disconnect.
pub struct Connected(Arc<Activity>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.log_connection("connection closed");
    }
}

/// A guard for a running statement. Dropping it records the end of the statement.
pub struct Running(Arc<Activity>);

impl Running {
    pub fn failed(&self, failure: &Failure) {
        let statement = self.0.present().statement;
        self.0.failed(&statement, failure);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.ended();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_shown_in_quotes() {
        let values = [Value::Null, Value::Int4(-1), Value::Text("it's".into())];
        assert_eq!(shown(&values), "$1 = NULL, $2 = '-1', $3 = 'it''s'");
        let long = vec![Value::Text("é".repeat(SHOWN_BYTES_MAX)); 5];
        assert!(shown(&long).len() < 2 * SHOWN_BYTES_MAX);
    }
}
