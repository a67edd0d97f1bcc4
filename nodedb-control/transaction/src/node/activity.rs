//! The current activity of a session, for the server log, the metrics and `pg_stat_activity`.
//!
//! The session's worker writes it, and any thread may read it. [`Running`] lasts until a statement's last row.

mod log;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::budget::log::Author;
use nodedb_bridge::budget::meter::Allowance;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::clock::Clock;
use nodedb_bridge::latency::Latencies;
use nodedb_query::settings::log::{SessionLog, Statements};
use nodedb_query::settings::server::ServerSettings;
use nodedb_types::DatabaseId;
use nodedb_types::database::Database;
use nodedb_types::notice::Level;
use nodedb_types::role::Role;
use nodedb_types::{CollectionId, Failure, RoleId, SessionId, TxnId, Value};

use nodedb_sql::parse::without_secrets;

use super::Worker;
use super::listed::Listed;
use super::monitor::Monitor;
use super::principal::{Credential, PrincipalId};
use super::statistics::DatabaseCounters;
pub use log::ASKED;
use log::Log;

/// Where a session reports its statements: the node's statistics, and the log as the server's settings configure it.
#[derive(Default)]
pub struct Recipients {
    settings: Arc<ServerSettings>,
    monitor: Arc<Monitor>,
    /// `None` for a session without a client. Only the errors of such a session are counted.
    database: Option<Arc<DatabaseCounters>>,
}

impl Recipients {
    pub fn of(worker: &Worker, origin: Origin) -> Recipients {
        Recipients {
            settings: worker.node.config.settings.clone(),
            monitor: worker.node.monitor.clone(),
            database: origin.client.map(|_| worker.database_counters()),
        }
    }
}

/// Most bytes of a statement or of its parameters in a line of the log.
const SHOWN_BYTES_MAX: usize = 4 << 10;

/// A session that has been idle for so many microseconds no longer counts as loading a dump.
const LOADING_IDLE_US_MAX: i64 = 60_000_000;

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
    /// Whether the client is not known to be root, or the user of the operating system that runs the server. Such a client
    /// always needs credentials.
    pub is_other_user: bool,
}

/// The way by which a client reaches the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Via {
    #[default]
    Direct,
    /// A Unix socket. The client has the loopback address, but does not share that address's limits before a login.
    UnixSocket,
    /// A proxy. `is_secure` is false if the client's connection to the proxy is known to be neither encrypted nor local.
    Proxy { is_secure: bool },
    /// A browser, for a page of another origin. `is_secure` is false if its connection is neither encrypted nor local.
    /// `is_local` is true if it is on this machine, and no password or certificate of its request was dropped.
    ForeignPage { is_secure: bool, is_local: bool },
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
    /// All protocols, in the order of their declaration.
    pub const ALL: [Protocol; 5] = [
        Protocol::Postgres,
        Protocol::Native,
        Protocol::Http,
        Protocol::Resp,
        Protocol::Points,
    ];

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
    /// Whether a client's session ends when its role loses `LOGIN`. That of an end user does not.
    pub needs_login: bool,
    pub credential: Credential,
    /// Whether the session outlasts its login for a moment, in which it can run no statement. A restricted session can then
    /// tell its client why it ends, and one that has changed its own credential can send the answer.
    pub has_grace: AtomicBool,
    /// The budget of the session's login. `None` for a superuser and for the node's own work.
    pub allowance: Option<Allowance>,
    /// Who pays for the session's lines of the log.
    pub author: Author,
    /// The login of a restricted session. `None` for any other session.
    pub restricted: Option<PrincipalId>,
    /// The time when the session began. Like all times in this type, it is in microseconds since 1970.
    pub begun_us: i64,
    pub listed: Listed,
    clock: Arc<Clock>,
    recipients: Recipients,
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
    /// Whether the statement waits for events. See [`Activity::note_subscribed`].
    is_subscribed: bool,
    /// When the open transaction block began.
    transaction_us: Option<i64>,
    /// Whether the transaction block has failed.
    has_failed: bool,
    log: SessionLog,
    unflushed: Unflushed,
    /// The moment up to which the session's time has been counted.
    counted_us: i64,
    /// The transactions whose row locks it waits for.
    row_lock_holders: Vec<TxnId>,
    /// Kept where they may have to be logged.
    parameters: Option<Arc<[Value]>>,
    /// Set while the session loads a dump: the tables whose partitions it may still create or fill.
    loaded: Option<Vec<CollectionId>>,
}

/// What a session has measured since the last [`Activity::flush`].
#[derive(Clone, Default)]
struct Unflushed {
    statements: Latencies,
    rows: u64,
    session_us: u64,
    active_us: u64,
    idle_in_transaction_us: u64,
}

impl Present {
    /// The column `state` of `pg_stat_activity`.
    pub fn state(&self) -> &'static str {
        match self.transaction_us {
            _ if self.is_active => "active",
            _ if self.has_failed => "idle in transaction (aborted)",
            Some(_) => "idle in transaction",
            None => "idle",
        }
    }

    /// When the session's transaction began, if it has one. A statement outside of a block is a transaction too.
    pub fn transaction_begun_us(&self) -> Option<i64> {
        let statement_us = (self.is_active && !self.is_subscribed).then_some(self.statement_us);
        self.transaction_us.or(statement_us)
    }

    /// Counts the time up to `now_us` for the current state. Call it before the state changes.
    fn count_time(&mut self, now_us: i64) {
        let passed_us = u64::try_from(now_us - self.counted_us).unwrap_or(0);
        self.counted_us = now_us;
        self.unflushed.session_us += passed_us;
        if self.is_active {
            self.unflushed.active_us += passed_us;
        } else if self.transaction_us.is_some() || self.has_failed {
            self.unflushed.idle_in_transaction_us += passed_us;
        }
    }
}

impl Activity {
    pub fn new(
        session: SessionId,
        (role, database): (&Role, &Database),
        origin: Origin,
        clock: Arc<Clock>,
        recipients: Recipients,
    ) -> Activity {
        let begun_us = now_us(&clock);
        Activity {
            session,
            user: role.name.clone(),
            role: role.id,
            database: database.id,
            database_name: database.name.clone(),
            origin,
            needs_login: true,
            credential: Credential::Internal,
            has_grace: AtomicBool::new(false),
            allowance: None,
            author: Author::of_login(role, Claimant::of_role(role), false),
            restricted: None,
            begun_us,
            listed: Listed::default(),
            clock,
            recipients,
            present: Mutex::new(Present {
                changed_us: begun_us,
                counted_us: begun_us,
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

    /// Sets what the session writes to the server's log.
    pub fn set_log(&self, log: SessionLog) {
        self.lock().log = log;
    }

    /// Records whether the session's schema changes are those of a dump.
    pub fn set_loading(&self, is_loading: bool) {
        let loaded = &mut self.lock().loaded;
        *loaded = is_loading.then(|| loaded.take().unwrap_or_default());
    }

    /// If the session loads a dump, keeps background jobs from the partitions and old rows of a table, and returns true.
    pub(super) fn hold_if_loading(&self, table: CollectionId) -> bool {
        let loaded = &mut self.lock().loaded;
        loaded.as_mut().map(|all| all.push(table)).is_some()
    }

    /// Whether the session still holds a table with [`Activity::hold_if_loading`].
    pub(super) fn is_loading(&self, table: CollectionId) -> bool {
        let present = self.lock();
        present.loaded.iter().flatten().any(|own| *own == table)
            && (present.is_active || now_us(&self.clock) - present.changed_us < LOADING_IDLE_US_MAX)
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
        let (now, logging) = (now_us(&self.clock), self.recipients.settings.logging());
        let mut present = self.lock();
        present.count_time(now);
        present.statement = statement.clone();
        present.parameters = logging.parameters.then(|| parameters.clone());
        (present.is_active, present.is_subscribed) = (true, false);
        (present.statement_us, present.changed_us) = (now, now);
        let log = self.log_with(present.log);
        drop(present);
        if log.wanted.statements == Statements::All {
            log.statement(statement, logging.parameters.then_some(&**parameters));
        }
        Running {
            logged: log.wanted.statements,
            activity: self.clone(),
            begun_us: now,
            rows: 0,
            is_subscribed: false,
        }
    }

    /// Marks the running statement as one that waits for events, such as a live query. Its duration is up to the client,
    /// so it counts neither as latency nor as a transaction.
    pub fn note_subscribed(&self) {
        self.lock().is_subscribed = true;
    }

    /// Records the state of the session's transaction block: since when it is open, and whether it has failed.
    pub fn note_transaction(&self, begun_us: Option<i64>, has_failed: bool) {
        let mut present = self.lock();
        if !present.is_active {
            present.count_time(now_us(&self.clock));
        }
        (present.transaction_us, present.has_failed) = (begun_us, has_failed);
    }

    /// Adds what the session has measured so far to the statistics of the node and of its database.
    pub(super) fn flush(&self) {
        let Some(database) = &self.recipients.database else {
            return;
        };
        let mut present = self.lock();
        present.count_time(now_us(&self.clock));
        let own = std::mem::take(&mut present.unflushed);
        self.recipients.monitor.statements[self.origin.protocol as usize].merge(&own.statements);
        database.returned.add(own.rows);
        database.session_us.add(own.session_us);
        database.active_us.add(own.active_us);
        database
            .idle_in_transaction_us
            .add(own.idle_in_transaction_us);
    }

    /// Counts and logs a failed statement. The level is error if the server caused the failure, and info otherwise.
    pub fn failed(&self, statement: &str, failure: &Failure) {
        self.recipients.monitor.errors.count(failure.code());
        self.log().failure(statement, failure);
    }

    /// Logs the error of a routine in a row policy, which the client does not get.
    pub fn policy_failed(&self, failure: &Failure) {
        self.log().policy_failure(failure);
    }

    /// Logs the message of a `RAISE`, if the session's settings ask for its level.
    pub fn raised(&self, level: Level, report: &Failure) {
        self.log().notice(level, report);
    }

    /// Takes the lock of the session's state, so the caller must not hold it.
    fn log(&self) -> Log<'_> {
        self.log_with(self.lock().log)
    }

    fn log_with(&self, wanted: SessionLog) -> Log<'_> {
        Log {
            session: self.session.0,
            user: &self.user,
            database: &self.database_name,
            author: self.author,
            wanted,
        }
    }

    /// Logs that a client has connected. Dropping the returned guard logs the disconnect.
    pub fn connected(self: &Arc<Self>) -> Connected {
        let (log, application) = (self.log(), self.present().application);
        let is_asked = log.wanted.has_connections;
        log.connection("connection opened", is_asked, self.origin, &application);
        Connected(self.clone())
    }

    fn ended(&self, running: &Running) {
        let now = now_us(&self.clock);
        let mut present = self.lock();
        present.count_time(now);
        (present.is_active, present.changed_us) = (false, now);
        let parameters = present.parameters.take();
        let statement = present.statement.clone();
        // An idle session keeps no long text.
        if statement.len() > SHOWN_BYTES_MAX {
            present.statement = cut(&statement).into();
        }
        present.unflushed.rows += running.rows;
        let took_us = u64::try_from(now - running.begun_us).unwrap_or(0);
        if !present.is_subscribed && !running.is_subscribed {
            present.unflushed.statements.record(took_us);
        }
        let log = self.log_with(present.log);
        drop(present);
        let slow_ns = (log.wanted.slow_ns).or(self.recipients.settings.logging().slow_ns);
        if slow_ns.is_some_and(|ns| took_us >= ns / 1000) {
            log.slow_statement(&statement, parameters.as_deref(), took_us);
        } else if log.wanted.has_durations {
            log.duration(took_us);
        }
    }
}

/// Returns the current time in microseconds since 1970.
pub fn now_us(clock: &Clock) -> i64 {
    clock.time().unix_us()
}

/// Truncates text, such as a statement's SQL, to at most `SHOWN_BYTES_MAX` bytes for display or logging.
pub fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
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
        let (log, application) = (self.0.log(), self.0.present().application);
        let is_asked = log.wanted.has_disconnections;
        log.connection("connection closed", is_asked, self.0.origin, &application);
    }
}

/// A guard for a running statement. Dropping it records the end of the statement.
pub struct Running {
    activity: Arc<Activity>,
    /// The value of `log_statement` when the statement began.
    logged: Statements,
    begun_us: i64,
    /// The number of rows that the statement has returned so far.
    pub rows: u64,
    is_subscribed: bool,
}

impl Running {
    /// Logs the statement if `log_statement` selects only some statements, and it is one of them. `class` returns the lowest
    /// value of that setting which includes it.
    pub fn log_as(&self, class: impl FnOnce() -> Statements) {
        if matches!(self.logged, Statements::Ddl | Statements::Mod) && class() <= self.logged {
            let present = self.activity.present();
            let log = self.activity.log_with(present.log);
            log.statement(&present.statement, present.parameters.as_deref());
        }
    }

    /// Like [`Activity::note_subscribed`], for a statement during which the session runs others.
    pub fn note_subscribed(&mut self) {
        self.is_subscribed = true;
        self.activity.note_subscribed();
    }

    pub fn failed(&self, failure: &Failure) {
        let statement = self.activity.present().statement;
        self.activity.failed(&statement, failure);
        // A statement can be refused for holding a secret. `pg_stat_activity` and the log of slow statements show it next.
        if let Cow::Owned(shown) = without_secrets(cut(&statement)) {
            self.activity.lock().statement = shown.into();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.activity.ended(self);
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.flush();
    }
}
