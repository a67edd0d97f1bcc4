//! Session settings: one table, one line each.
//!
//! A value that would change nothing although it should is refused with 0A000, an unknown name with 42704. PostgreSQL's
//! settings that cannot change an answer are in [`ineffective`] (Q1).

pub mod accuracy;
pub mod description;
mod executor;
mod fixed;
mod follower_reads;
mod ineffective;
pub mod lock_timeouts;
pub mod log;
pub mod plpgsql;
mod restrictions;
pub mod server;
mod style;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;

use nodedb_expr::catalog::{Setting, similar};
use nodedb_expr::name::names_in;
use nodedb_expr::text_search::TextSettings;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_types::datatype::table::regconfig::{Dictionary, REGCONFIG};
use nodedb_types::limits::{NAME_BYTES_MAX, SEARCH_PATH_BYTES_MAX, SETTINGS_BYTES_MAX};
use nodedb_types::name::SearchPath;
use nodedb_types::notice::Level;
use nodedb_types::text::Style;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{Failure, Result, SqlState};

use accuracy::Accuracy;
pub use fixed::is_unsupported;
use follower_reads::FOLLOWER_READS;
pub use follower_reads::FollowerReads;
use lock_timeouts::LockTimeouts;
pub use restrictions::check_may_set;
use restrictions::{
    BACKFILL_MODE, DEFAULTS_AS_OWNER, RESTRICTED_KINDS, TRUSTED_OWNERS, relation_kinds, role_names,
};
use server::{SLOW_STATEMENTS, ServerSettings};

/// The server version that clients see: the PostgreSQL release that NodeDB is compatible with, followed by NodeDB's own
/// version.
pub const SERVER_VERSION: &str = concat!("15.0 (NodeDB ", env!("CARGO_PKG_VERSION"), ")");

pub const SESSION_USER: &str = "session_authorization";
/// The setting that switches off triggers and foreign keys. Only a superuser may set it.
pub const REPLICATION_ROLE: &str = "session_replication_role";
const ALLOW_INCOMPLETE_DUMP: &str = "allow_incomplete_dump";
const TRANSACTION_TIMEOUT: &str = "transaction_timeout";
const EF_SEARCH: &str = "hnsw.ef_search";
const SYSTEM_TIME: &str = "system_time";
const VECTOR_RECALL: &str = "vector_recall";
/// Settings that applications make up in one session.
const OWN_MAX: usize = 1000;

/// Checks a value and gives it in canonical form.
type Check = fn(&str) -> std::result::Result<String, Refusal>;

enum Refusal {
    /// 22023.
    Invalid,
    /// 0A000: PostgreSQL has it, we do not.
    Unsupported,
}

struct Definition {
    name: &'static str,
    default: &'static str,
    /// Sent to the client when it changes (`ParameterStatus`).
    reported: bool,
    /// `None`: cannot be set.
    check: Option<Check>,
    description: &'static str,
}

const fn setting(
    name: &'static str,
    default: &'static str,
    reported: bool,
    check: Option<Check>,
    description: &'static str,
) -> Definition {
    Definition {
        name,
        default,
        reported,
        check,
        description,
    }
}

/// Every setting, sorted by lower-case name.
#[rustfmt::skip]
const TABLE: &[Definition] = &[
    setting(ALLOW_INCOMPLETE_DUMP, "off", false, Some(on_or_off), "Whether pg_dump gets a warning instead of an error for what it leaves out."),
    setting("application_name", "", true, Some(cut_as_name), "Name of the client program."),
    setting(BACKFILL_MODE, "off", false, Some(on_or_off), "Whether UPDATE runs as the owner of its table, and without the table's triggers; only for those who may alter the table."),
    setting("bytea_output", "hex", false, Some(|v| only(v, &["hex", "escape"], &[])), "Output format of bytea."),
    setting("check_function_bodies", "on", false, Some(on_or_off), "Whether CREATE FUNCTION checks the body."),
    setting("client_encoding", "UTF8", true, Some(style::encoding), "Encoding of text on the wire."),
    setting("client_min_messages", "notice", false, Some(message_level), "Least severe message that is sent."),
    setting("DateStyle", "ISO, MDY", true, Some(style::dates), "Format of dates, and the order of their fields."),
    setting("deadlock_timeout", "100ms", false, Some(duration), "Time to wait for a lock before checking for a deadlock."),
    setting("default_shards", "all", false, Some(|v| only(v, &["1", "all"], &[])), "The option shards of new tables that name no engine: 1 or all. A table with one shard returns its rows in the order of insertion."),
    setting("default_table_access_method", "heap", false, Some(|v| only(v, &["heap"], &[])), "Default table access method, for compatibility with PostgreSQL."),
    setting("default_tablespace", "", false, Some(|v| only(v, &["", "pg_default"], &["pg_global"])), "New tables are always local. `SET TABLESPACE` moves one."),
    setting(TextSettings::CONFIGURATION, "pg_catalog.english", false, Some(text_configuration), "Default text search configuration."),
    setting("default_transaction_isolation", "read committed", false, Some(isolation), "Isolation of new transactions."),
    setting("default_transaction_read_only", "off", true, Some(on_or_off), "Whether new transactions are read-only."),
    setting(DEFAULTS_AS_OWNER, "off", false, Some(on_or_off), "Whether ALTER TABLE evaluates the default of a new column as the owner of the table, instead of as the current role."),
    
    setting("extra_float_digits", "1", false, Some(|v| number_in(v, -15..=3)), "Digits of floats; above 0 means the shortest exact form."),
    setting(FOLLOWER_READS, "off", false, None, "Given when connecting to a cluster: on or stale for a read-only session that a follower serves itself."),
    setting(executor::FORCE_PARALLEL, "off", false, Some(|v| on_or_off(v).or_else(|_| only(v, &["regress"], &[]))), "Whether joins and groups use further threads even for a few rows; for tests."),
    setting(EF_SEARCH, "auto", false, Some(ef_search), "Candidates of a search in a vector graph, 1 to 1000; a number overrides vector_recall."),
    setting("hnsw.iterative_scan", "off", false, Some(|v| only(v, &["off", "relaxed_order", "strict_order"], &[])), "Has no effect: a filter never reduces the number of results."),
    setting("hnsw.max_scan_tuples", "20000", false, Some(|v| number_in(v, 1..=i32::MAX)), "Has no effect: a long search ends in an exact scan."),
    setting("hnsw.scan_mem_multiplier", "1", false, Some(|v| number_in(v, 1.0..=1000.0)), "Has no effect."),
    setting("idle_in_transaction_session_timeout", "0", false, Some(duration), "Longest idle time within a transaction."),
    setting("in_hot_standby", "off", true, None, "Whether this is a standby."),
    setting("integer_datetimes", "on", true, None, "Timestamps are 64-bit integers."),
    setting("IntervalStyle", "postgres", true, Some(style::intervals), "Format of intervals."),
    setting("is_superuser", "on", true, None, "Whether the session's user is a superuser."),
    
    setting("lock_timeout", "0", false, Some(duration), "Longest wait for a lock."),
    setting("lc_collate", "C", false, None, "The default collation."),
    setting("lc_ctype", "C", false, None, "The classes of characters."),
    setting(log::CONNECTIONS, "off", false, Some(on_or_off), "Whether connections of the PostgreSQL and native protocols are logged; for a role or a database."),
    setting(log::DISCONNECTIONS, "off", false, Some(on_or_off), "Whether the end of such a connection is logged."),
    setting(log::DURATION, "off", false, Some(on_or_off), "Whether the duration of each statement is logged."),
    setting(log::VERBOSITY, "default", false, Some(|v| only(v, &["terse", "default", "verbose"], &[])), "With terse, errors are logged without their details."),
    setting(SLOW_STATEMENTS, "-1", false, Some(server::threshold), "Statements that take at least this long are logged; -1 logs none. Only a superuser can override the server's value."),
    setting(log::ERROR_STATEMENTS, "error", false, Some(log::severity), "Above error, a failed statement is logged without its text."),
    setting(log::MESSAGES, "warning", false, Some(log::severity), "Least severe level of RAISE and of a client's errors that is logged; log ranks above error."),
    setting(log::PARAMETER_BYTES, "-1", false, Some(ineffective::quantity), "Length to which the log cuts a parameter; 0 logs none, and -1 is the server's limit."),
    setting(log::STATEMENTS, "none", false, Some(|v| only(v, &["none", "ddl", "mod", "all"], &[])), "Statements that are logged when they start: none, ddl, mod (also writes) or all."),
    setting("max_connections", "10000", false, None, "Maximum number of sessions on the node."),
    setting("max_function_args", "100", false, None, "PostgreSQL's limit, for clients that size buffers by it."),
    setting("max_identifier_length", "63", false, None, "Maximum length of a name, in bytes."),
    setting("max_index_keys", "32", false, None, "PostgreSQL's limit, for clients that enumerate the columns of keys."),
    setting(executor::WORKERS, executor::WORKERS_DEFAULT, false, Some(|v| number_in(v, 0..=1024)), "Maximum number of further threads for the joins and groups of a query; only idle processors are used."),
    setting("max_prepared_transactions", "0", false, None, "There are no prepared transactions."),
    setting("password_encryption", "scram-sha-256", false, Some(|v| only(v, &["scram-sha-256"], &["md5"])), "Algorithm for hashing passwords."),
    setting(TextSettings::THRESHOLDS[0], "0.3", false, Some(|v| number_in(v, 0.0..=1.0)), "Least similarity for the operator % of pg_trgm."),
    setting(TextSettings::THRESHOLDS[2], "0.5", false, Some(|v| number_in(v, 0.0..=1.0)), "Least strict_word_similarity for the operator <<% of pg_trgm."),
    setting(TextSettings::THRESHOLDS[1], "0.6", false, Some(|v| number_in(v, 0.0..=1.0)), "Least word_similarity for the operator <% of pg_trgm."),
    setting(RESTRICTED_KINDS, "", false, Some(relation_kinds), "With view in this list, a statement that uses a view fails."),
    setting("role", "none", false, Some(any), "The role that SET ROLE has named."),
    setting("row_security", "on", false, Some(on_or_off), "Whether row policies filter rows; if off, a statement that they would affect fails."),
    setting("search_path", "\"$user\", public", false, Some(search_path), "Schemas in which names are looked up."),
    setting(executor::SEEK, "auto", false, Some(|v| only(v, &["auto", "on", "off"], &[])), "When the small executor tries a plan of index seeks: auto (from the second execution of a query on), on (always) or off."),
    setting("server_encoding", "UTF8", true, None, "Encoding of stored text."),
    setting("server_version", SERVER_VERSION, true, None, "PostgreSQL version that the server is compatible with."),
    setting("server_version_num", "150000", false, None, "Compatible PostgreSQL version, as a number."),
    setting(SESSION_USER, "", true, Some(any), "The session's user."),
    setting(REPLICATION_ROLE, "origin", false, Some(|v| only(v, &["origin", "replica", "local"], &[])), "With replica, foreign keys and ordinary triggers are off; only for superusers."),
    setting(executor::SMALL, "auto", false, Some(|v| only(v, &["auto", "on", "off"], &[])), "When the executor for queries that need few rows is tried: auto, on (whenever it can run the query) or off."),
    setting("standard_conforming_strings", "on", true, Some(on), "Backslashes in ordinary strings are not escape characters."),
    setting("statement_timeout", "0", false, Some(duration), "Maximum duration of a statement; 0 is no limit."),
    setting(style::STORED_DEFINITIONS, "off", false, Some(on_or_off), "Whether the catalog shows definitions as they are stored, without the casts and the layout of PostgreSQL."),
    setting("synchronize_seqscans", "off", false, Some(on_or_off), "Scans do not depend on one another."),
    setting(SYSTEM_TIME, "", false, Some(moment), "A time or a commit at which system-versioned tables are read; the session is read-only then."),
    setting("TimeZone", "UTC", true, Some(style::time_zone), "Time zone of the session."),
    setting("transaction_isolation", "read committed", false, None, "Isolation of the present transaction."),
    setting("transaction_read_only", "off", false, None, "Whether the present transaction is read-only."),
    setting(TRANSACTION_TIMEOUT, "0", false, Some(duration), "Maximum duration of a transaction, after which its session is terminated; 0 is no limit."),
    setting(TRUSTED_OWNERS, "*", false, Some(role_names), "Roles whose tables, views and routines a statement may read, write or call, beside superusers and its own role; * is all."),
    setting(VECTOR_RECALL, "0.98", false, Some(recall), "Mean recall that nearest-neighbour searches aim at; 1 is exact."),
    setting("xmloption", "content", false, Some(|v| only(v, &["content", "document"], &[])), "For XML, which is kept as text."),
];

/// The values of a session's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// By lower-case name; what is missing has its default.
    values: Arc<BTreeMap<String, String>>,
    /// What `RESET` goes back to: the values given when the session began.
    initial: Arc<BTreeMap<String, String>>,
    /// The custom settings that applications define, by lower-case name. Their names contain a dot.
    own: Arc<BTreeMap<String, String>>,
    reported: Vec<(&'static str, String)>,
    /// Of `statement_timeout`, which every statement asks for.
    timeout_ns: Option<u64>,
    /// Of `idle_in_transaction_session_timeout`.
    idle_ns: Option<u64>,
    is_of_pg_dump: bool,
    style: Style,
    encoding: Encoding,
    text: TextSettings,
    /// The names in `search_path`, as they were written.
    path: Arc<[Arc<str>]>,
    lock_timeouts: LockTimeouts,
    accuracy: Accuracy,
    /// Overrides `vector_recall` and `hnsw.ef_search` for one request of the native protocol.
    pub requested_accuracy: Option<Accuracy>,
    isolation: Isolation,
    is_read_only: bool,
    /// See [`Settings::show_transaction`].
    transaction: Option<Modes>,
    /// The settings of the server, which apply unless the session has a value of its own.
    pub server: Option<Arc<ServerSettings>>,
}

impl Settings {
    /// Creates the settings of a new session. `user` is the user name that the client gave, and `parameters` are the
    /// settings in its start-up message.
    pub fn new<'a>(
        user: &str,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Settings> {
        let mut settings = Settings {
            values: Arc::default(),
            initial: Arc::default(),
            own: Arc::default(),
            reported: Vec::new(),
            timeout_ns: None,
            idle_ns: None,
            is_of_pg_dump: false,
            style: Style::default(),
            encoding: Encoding::default(),
            text: TextSettings::default(),
            path: Arc::default(),
            lock_timeouts: LockTimeouts::default(),
            accuracy: Accuracy::Recall(1.0),
            requested_accuracy: None,
            isolation: Isolation::default(),
            is_read_only: false,
            transaction: None,
            server: None,
        };
        Arc::make_mut(&mut settings.values)
            .insert("session_authorization".to_owned(), user.to_owned());
        settings.reset("search_path")?;
        settings.accuracy = settings.read_accuracy();
        for (name, value) in parameters {
            if name.eq_ignore_ascii_case(FOLLOWER_READS) {
                settings.set_follower_reads(value)?
            } else {
                settings.set(name, value)?
            }
        }
        settings.initial = settings.values.clone();
        settings.reported.clear();
        Ok(settings)
    }

    fn set_follower_reads(&mut self, value: &str) -> Result<()> {
        let value = match FollowerReads::among([(FOLLOWER_READS, value)].into_iter())? {
            FollowerReads::Off => return Ok(()),
            FollowerReads::On => "on",
            FollowerReads::Stale => "stale",
        };
        self.store(known(FOLLOWER_READS), value.to_owned());
        // Also on the leader, so that a write fails wherever the session runs.
        self.set("default_transaction_read_only", "on")
    }

    pub fn follower_reads(&self) -> FollowerReads {
        FollowerReads::named(&self.value(known(FOLLOWER_READS))).unwrap_or(FollowerReads::Off)
    }

    /// Turns `in_hot_standby` on, to show that the session runs on a follower.
    pub fn set_on_follower(&mut self) {
        Arc::make_mut(&mut self.values).insert("in_hot_standby".to_owned(), "on".to_owned());
    }

    /// Sets `port` and `ssl`, which describe the client's connection.
    pub fn show_connection(&mut self, port: u16, is_encrypted: bool) {
        let values = Arc::make_mut(&mut self.values);
        values.insert("port".to_owned(), port.to_string());
        values.extend(is_encrypted.then(|| ("ssl".to_owned(), "on".to_owned())));
    }

    pub fn is_on_follower(&self) -> bool {
        self.values.contains_key("in_hot_standby")
    }

    pub fn get(&self, name: &str) -> Result<String> {
        if let Some(value) = own_name(name).and_then(|name| self.own.get(&name)) {
            return Ok(value.clone());
        }
        Ok(self.value(definition(name)?))
    }

    /// Returns the official spelling of a setting's name, such as `TimeZone` for `timezone`. Fails for an unknown setting.
    pub fn canonical_name(name: &str) -> Result<String> {
        match own_name(name) {
            Some(name) => Ok(name),
            None => Ok(definition(name)?.name.to_owned()),
        }
    }

    fn value(&self, definition: &Definition) -> String {
        let switch = |is: Option<bool>| if is == Some(true) { "on" } else { "off" }.to_owned();
        match (self.transaction, definition.name) {
            (Some(modes), "transaction_isolation") => {
                return modes.isolation.unwrap_or_default().name().to_owned();
            }
            (Some(modes), "transaction_read_only") => return switch(modes.is_read_only),
            (Some(modes), "transaction_deferrable") => return switch(modes.is_deferrable),
            (_, "archive_mode") => return switch(Some(self.has_archive())),
            (_, SLOW_STATEMENTS) if let Some(value) = self.inherited_threshold() => return value,
            _ => {}
        }
        let definition = match definition.name {
            "transaction_isolation" => known("default_transaction_isolation"),
            "transaction_read_only" => known("default_transaction_read_only"),
            "transaction_deferrable" => known("default_transaction_deferrable"),
            _ => definition,
        };
        self.values
            .get(&definition.name.to_ascii_lowercase())
            .map_or(definition.default, String::as_str)
            .to_owned()
    }

    /// Whether `self` and `other` still share their storage: one is a clone of the other, and neither has changed since.
    pub fn is_shared_with(&self, other: &Settings) -> bool {
        Arc::ptr_eq(&self.own, &other.own) && Arc::ptr_eq(&self.values, &other.values)
    }

    /// The memory used by the names and values of the settings, in bytes.
    pub fn bytes(&self) -> usize {
        let all = self.own.iter().chain(self.values.iter());
        all.map(|(name, value)| name.len() + value.len() + ENTRY_BYTES)
            .sum()
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let replaced = self.get(name).map_or(0, |old| old.len() + name.len());
        check_settings_bytes((self.bytes() + name.len() + value.len()).saturating_sub(replaced))?;
        if let Some(name) = own_name(name) {
            plpgsql::check(&name, value)?;
            if self.own.len() >= OWN_MAX && !self.own.contains_key(&name) {
                let message = format!("a session has at most {OWN_MAX} custom settings");
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
            Arc::make_mut(&mut self.own).insert(name, value.to_owned());
            return Ok(());
        }
        let definition = definition(name).map_err(|unknown| self.unchangeable(name, unknown))?;
        let Some(check) = definition.check else {
            return Err(Failure::new(
                SqlState::CantChangeRuntimeParam,
                format!("parameter \"{}\" cannot be changed", definition.name),
            ));
        };
        let checked = check(&self.completed(definition.name, value));
        let value = checked
            .and_then(|value| description::with_unit(definition.name, value))
            .map_err(|refusal| match refusal {
                Refusal::Invalid => Failure::new(
                    SqlState::InvalidParameterValue,
                    format!(
                        "invalid value for parameter \"{}\": \"{value}\"",
                        definition.name
                    ),
                ),
                Refusal::Unsupported => {
                    Failure::unsupported(format!("{} = \"{value}\"", definition.name))
                }
            })?;
        self.store(definition, value);
        Ok(())
    }

    /// Resets a setting, for `SET name TO DEFAULT` and `RESET name`.
    pub fn reset(&mut self, name: &str) -> Result<()> {
        if let Some(name) = own_name(name) {
            // A custom setting that was set once stays defined and empty, as in PostgreSQL.
            if let Some(value) = Arc::make_mut(&mut self.own).get_mut(&name) {
                value.clear();
            }
            return Ok(());
        }
        let definition = definition(name).map_err(|unknown| self.unchangeable(name, unknown))?;
        if definition.check.is_none() {
            return Err(Failure::new(
                SqlState::CantChangeRuntimeParam,
                format!("parameter \"{}\" cannot be changed", definition.name),
            ));
        }
        let initial = self
            .initial
            .get(&definition.name.to_ascii_lowercase())
            .map_or(definition.default, String::as_str)
            .to_owned();
        self.store(definition, initial);
        self.inherit_if(definition.name, |own| {
            !own.initial.contains_key(SLOW_STATEMENTS)
        });
        Ok(())
    }

    /// The settings that can be changed, and that these or the others have a value for.
    fn changeable(&self, others: &Settings) -> Vec<&'static Definition> {
        let names: std::collections::BTreeSet<&String> =
            self.values.keys().chain(others.values.keys()).collect();
        names
            .into_iter()
            .filter_map(|name| find(name))
            .filter(|d| d.check.is_some())
            .collect()
    }

    pub fn reset_all(&mut self) {
        self.own = Arc::default();
        for definition in self.changeable(self) {
            // Every name of the table is known.
            let _ = self.reset(definition.name);
        }
    }

    fn store(&mut self, definition: &'static Definition, value: String) {
        if definition.reported && self.value(definition) != value {
            self.reported.push((definition.name, value.clone()));
        }
        self.text.note(definition.name, &value);
        self.note_style(definition.name, &value);
        Arc::make_mut(&mut self.values).insert(definition.name.to_ascii_lowercase(), value);
        if definition.name == "search_path" {
            let names = schemas(&self.value(definition)).unwrap_or_default();
            self.path = names.into_iter().map(Arc::from).collect();
        }
        // A job may give `pg_dump` another name. It still sets these two, which applications do not combine.
        let is = |name: &str, wanted: &str| self.values.get(name).is_some_and(|own| own == wanted);
        self.is_of_pg_dump = is("application_name", "pg_dump")
            || is("search_path", "") && is("synchronize_seqscans", "off");
        if definition.name == "statement_timeout" {
            self.timeout_ns = self.duration_ns("statement_timeout");
        }
        if definition.name == "idle_in_transaction_session_timeout" {
            self.idle_ns = self.duration_ns("idle_in_transaction_session_timeout");
        }
        if definition.name == "default_transaction_isolation" {
            let value = self.value(definition);
            self.isolation = Isolation::named(&value).unwrap_or_default();
        }
        if definition.name == "default_transaction_read_only" {
            self.is_read_only = self.value(definition) == "on";
        }
        if [EF_SEARCH, VECTOR_RECALL].contains(&definition.name) {
            self.accuracy = self.read_accuracy();
        }
        if ["lock_timeout", "deadlock_timeout"].contains(&definition.name) {
            self.lock_timeouts = LockTimeouts {
                lock_timeout_ns: self.duration_ns("lock_timeout"),
                deadlock_after_ns: self.duration_ns("deadlock_timeout"),
                preempts: false,
            };
        }
    }

    /// Returns the name and new value of each changed setting that the client must be told about (`ParameterStatus` in the
    /// PostgreSQL protocol). Each change is returned only once.
    pub fn take_reported(&mut self) -> Vec<(&'static str, String)> {
        std::mem::take(&mut self.reported)
    }

    /// Returns the settings that are reported to the client when the session begins.
    pub fn all_reported(&self) -> Vec<(&'static str, String)> {
        TABLE
            .iter()
            .filter(|d| d.reported)
            .map(|d| (d.name, self.value(d)))
            .collect()
    }

    /// Returns all settings, including the custom ones that applications have defined.
    pub fn all_and_own(&self) -> Vec<Setting> {
        let own = self.own.iter().map(|(name, value)| Setting {
            name: name.clone().into(),
            value: value.clone().into(),
            description: "",
        });
        self.all().into_iter().chain(own).collect()
    }

    pub fn all(&self) -> Vec<Setting> {
        let effective = TABLE.iter().map(|d| Setting {
            name: d.name.into(),
            value: self.value(d).into(),
            description: d.description,
        });
        // Every statement that is bound asks for them, so defaults are not copied.
        let others = ineffective::TABLE
            .iter()
            .chain(fixed::TABLE)
            .map(|d| Setting {
                name: d.name.into(),
                value: match self.values.get(d.name) {
                    None if !matches!(d.name, "transaction_deferrable" | "archive_mode") => {
                        d.default.into()
                    }
                    _ => self.value(d).into(),
                },
                description: d.description,
            });
        effective.chain(others).collect()
    }

    /// The value of `statement_timeout`, in nanoseconds.
    pub fn statement_timeout_ns(&self) -> Option<u64> {
        self.timeout_ns
    }

    /// The value of `idle_in_transaction_session_timeout`, in nanoseconds.
    pub fn idle_ns(&self) -> Option<u64> {
        self.idle_ns
    }

    /// The value of `transaction_timeout`, in nanoseconds.
    pub fn transaction_timeout_ns(&self) -> Option<u64> {
        let ms = parse_duration(self.values.get(TRANSACTION_TIMEOUT)?)?;
        (ms > 0).then_some(ms * 1_000_000)
    }

    /// Whether these are the settings of a session of `pg_dump`.
    pub fn is_of_pg_dump(&self) -> bool {
        self.is_of_pg_dump
    }

    pub fn allows_incomplete_dump(&self) -> bool {
        let value = self.values.get(ALLOW_INCOMPLETE_DUMP);
        value.is_some_and(|value| value == "on")
    }

    pub fn text(&self) -> &TextSettings {
        &self.text
    }

    pub fn style(&self) -> &Style {
        &self.style
    }

    /// The search path of statements that run as `current_role`, without the session's temporary schema.
    pub fn path(&self, current_role: &Arc<str>) -> SearchPath {
        SearchPath::of_role(&self.path, current_role)
    }

    /// Sets the isolation level and access mode that `SHOW` reports for the current transaction, as in
    /// `SHOW transaction_isolation`. The transaction itself is not changed. Pass `None` outside a transaction.
    pub fn show_transaction(&mut self, modes: Option<Modes>) {
        self.transaction = modes;
    }

    /// Returns the session user: the role that the client logged in as, or the one set by `SET SESSION AUTHORIZATION`.
    pub fn session_user(&self) -> &str {
        self.values.get(SESSION_USER).map_or("", String::as_str)
    }

    /// Returns the role chosen with `SET ROLE`, or `None` if no role is set.
    pub fn role(&self) -> Option<&str> {
        let role = self.values.get("role").map(String::as_str);
        role.filter(|role| *role != "none")
    }

    /// Whether `row_security` is on, which is the default.
    pub fn has_row_security(&self) -> bool {
        self.values
            .get("row_security")
            .is_none_or(|value| value == "on")
    }

    /// Returns the setting `system_time`: the past time or commit at which the session reads system-versioned tables.
    /// `None` if it is not set.
    pub fn system_time(&self) -> Option<&str> {
        self.values
            .get(SYSTEM_TIME)
            .map(String::as_str)
            .filter(|moment| !moment.is_empty())
    }

    /// The value of `client_encoding`.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Sets `is_superuser`, which tells the client whether the session's role is a superuser.
    pub fn show_superuser(&mut self, is_superuser: bool) {
        let value = if is_superuser { "on" } else { "off" };
        self.store(known("is_superuser"), value.to_owned());
    }

    /// Returns the default isolation level for new transactions.
    pub fn isolation(&self) -> Isolation {
        self.isolation
    }

    /// Whether `default_transaction_read_only` is on.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Whether `default_transaction_deferrable` is on.
    pub fn is_deferrable(&self) -> bool {
        self.values
            .get("default_transaction_deferrable")
            .is_some_and(|value| value == "on")
    }

    /// How long statements wait for locks.
    pub fn lock_timeouts(&self) -> LockTimeouts {
        self.lock_timeouts
    }

    /// The accuracy that nearest-neighbour searches must have.
    pub fn accuracy(&self) -> Accuracy {
        self.requested_accuracy.unwrap_or(self.accuracy)
    }

    fn read_accuracy(&self) -> Accuracy {
        match self.value(known(EF_SEARCH)).parse() {
            Ok(ef) => Accuracy::Ef(ef),
            Err(_) => Accuracy::Recall(self.value(known(VECTOR_RECALL)).parse().unwrap_or(1.0)),
        }
    }

    /// A duration; `None` for 0, which is no limit.
    fn duration_ns(&self, name: &str) -> Option<u64> {
        let ms = parse_duration(&self.value(known(name))).filter(|ms| *ms > 0);
        ms.map(|ms| ms.saturating_mul(1_000_000))
    }

    /// Reverts the settings to the earlier copy `before`.
    pub fn go_back_to(&mut self, before: Settings) {
        self.own = before.own.clone();
        for definition in self.changeable(&before) {
            let value = before.value(definition);
            if self.value(definition) != value {
                self.store(definition, value);
            }
        }
        self.inherit_if(SLOW_STATEMENTS, |_| {
            !before.values.contains_key(SLOW_STATEMENTS)
        });
    }

    /// Whether these are a clone of `other` in which nothing has been set since.
    pub fn is_copy_of(&self, other: &Settings) -> bool {
        Arc::ptr_eq(&self.values, &other.values) && Arc::ptr_eq(&self.own, &other.own)
    }

    /// Sets the setting `name` back to `value`, which it had earlier. The value is not validated again.
    pub fn restore(&mut self, name: &str, value: &str) {
        if let Some(name) = own_name(name) {
            Arc::make_mut(&mut self.own).insert(name, value.to_owned());
            return;
        }
        self.store(known(name), value.to_owned());
        self.inherit_if(name, Settings::has_threshold_of_server);
    }

    /// Whether `client_min_messages` lets a notice of this level through. `INFO` always passes.
    pub fn sends(&self, level: Level) -> bool {
        let least = match self.values.get("client_min_messages").map(String::as_str) {
            None => Some(Level::Notice),
            Some(name) if name.starts_with("debug") => Some(Level::Debug),
            Some(name) => Level::named(name),
        };
        level == Level::Info || least.is_some_and(|least| level >= least)
    }
}

/// Fails with 54000 if `bytes` exceeds the memory limit for the settings of one session.
pub fn check_settings_bytes(bytes: usize) -> Result<()> {
    if bytes <= SETTINGS_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the settings of a session take at most {SETTINGS_BYTES_MAX} bytes");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

/// A definition of the table.
fn known(name: &str) -> &'static Definition {
    let found = TABLE
        .iter()
        .chain(ineffective::TABLE)
        .chain(fixed::TABLE)
        .find(|d| d.name == name);
    found.expect("the table has it")
}

/// The name of a setting that applications make up: several words with dots between them. An extension's own
/// that would do something is none.
fn own_name(name: &str) -> Option<String> {
    let is_word = |part: &str| {
        let mut characters = part.chars();
        let first = characters
            .next()
            .is_some_and(|c| c.is_alphabetic() || c == '_');
        first && characters.all(|c| c.is_alphanumeric() || "_$".contains(c))
    };
    let is_own = name.contains('.') && name.split('.').all(is_word);
    let name = name.to_ascii_lowercase();
    (is_own && TABLE.iter().all(|known| known.name != name)).then_some(name)
}

/// Returns the setting of sessions with this name, in any case.
fn find(name: &str) -> Option<&'static Definition> {
    let mut all = TABLE.iter().chain(ineffective::TABLE).chain(fixed::TABLE);
    all.find(|d| d.name.eq_ignore_ascii_case(name))
}

/// Like [`find`], but fails with 42704 and a hint, whose search is slow.
fn definition(name: &str) -> Result<&'static Definition> {
    if let Some(definition) = find(name) {
        return Ok(definition);
    }
    let failure = Failure::new(
        SqlState::UndefinedObject,
        format!("unrecognized configuration parameter \"{name}\""),
    );
    // A custom setting is often read before it is set, so it is compared only with the names that have its prefix.
    let prefix = name.split_once('.').map_or("", |parts| parts.0);
    let names = TABLE
        .iter()
        .map(|d| d.name)
        .filter(|own| own.starts_with(prefix));
    Err(match similar(name, names) {
        Some(similar) => failure.with_hint(format!("did you mean \"{similar}\"?")),
        None => failure,
    })
}

/// What a setting takes beside its name and its value, bytes.
const ENTRY_BYTES: usize = 64;

type Checked = std::result::Result<String, Refusal>;

fn any(value: &str) -> Checked {
    Ok(value.to_owned())
}

fn cut_as_name(value: &str) -> Checked {
    any(&value[..value.floor_char_boundary(NAME_BYTES_MAX)])
}

fn only(value: &str, supported: &[&str], known: &[&str]) -> Checked {
    let lower = value.to_ascii_lowercase();
    if supported.contains(&&*lower) {
        Ok(lower)
    } else if known.contains(&&*lower) {
        Err(Refusal::Unsupported)
    } else {
        Err(Refusal::Invalid)
    }
}

fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" | "t" | "y" => Some(true),
        "off" | "false" | "no" | "0" | "f" | "n" => Some(false),
        _ => None,
    }
}

fn on(value: &str) -> Checked {
    match boolean(value) {
        Some(true) => Ok("on".to_owned()),
        Some(false) => Err(Refusal::Unsupported),
        None => Err(Refusal::Invalid),
    }
}

fn on_or_off(value: &str) -> Checked {
    match boolean(value) {
        Some(true) => Ok("on".to_owned()),
        Some(false) => Ok("off".to_owned()),
        None => Err(Refusal::Invalid),
    }
}

fn message_level(value: &str) -> Checked {
    if value.eq_ignore_ascii_case("debug") {
        return any("debug2");
    }
    only(
        value,
        &[
            "debug5", "debug4", "debug3", "debug2", "debug1", "log", "info", "notice", "warning",
            "error",
        ],
        &[],
    )
}

fn isolation(value: &str) -> Checked {
    only(
        value,
        &[
            "read committed",
            "repeatable read",
            "read uncommitted",
            "serializable",
        ],
        &[],
    )
}

fn number_in<T: FromStr + PartialOrd + ToString>(value: &str, range: RangeInclusive<T>) -> Checked {
    let number = value.trim().parse().ok().filter(|n| range.contains(n));
    number.map(|n: T| n.to_string()).ok_or(Refusal::Invalid)
}

fn text_configuration(value: &str) -> Checked {
    let found = nodedb_types::text::parse(value, &REGCONFIG).and_then(|own| Dictionary::of(&own));
    match found {
        Ok(Dictionary::Stem(language)) => Ok(format!("pg_catalog.{language}")),
        Ok(_) => Ok("pg_catalog.simple".to_owned()),
        // `SET` looks the name up in the catalog. A stored setting may name what is created later.
        Err(_) if nodedb_expr::name::relation_name(value).is_ok() => Ok(value.to_owned()),
        Err(_) => Err(Refusal::Invalid),
    }
}

fn ef_search(value: &str) -> Checked {
    match value.trim().parse::<u32>() {
        Ok(ef) if Accuracy::of_ef(ef).is_some() => Ok(ef.to_string()),
        _ => only(value, &["auto"], &[]),
    }
}

fn recall(value: &str) -> Checked {
    match value.trim().parse::<f32>() {
        Ok(recall) if Accuracy::of_recall(recall).is_some() => Ok(recall.to_string()),
        _ => Err(Refusal::Invalid),
    }
}

fn search_path(value: &str) -> Checked {
    let is_valid = value.len() <= SEARCH_PATH_BYTES_MAX && schemas(value).is_some();
    is_valid.then(|| value.to_owned()).ok_or(Refusal::Invalid)
}

/// The names in a list such as `"$user", public`. An empty one stands for no schema.
fn schemas(value: &str) -> Option<Vec<String>> {
    match value.trim() {
        "" | "\"\"" => Some(Vec::new()),
        names => names_in(names, ','),
    }
}

/// Parses a duration in PostgreSQL's syntax and returns it in milliseconds. A number without a unit means milliseconds.
pub fn parse_duration(value: &str) -> Option<u64> {
    let value = value.trim();
    let digits = value.len() - value.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let number: u64 = value[..digits].parse().ok()?;
    let unit: u64 = match value[digits..].trim() {
        "" | "ms" => 1,
        "s" => 1_000,
        "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    number.checked_mul(unit).filter(|ms| *ms <= i32::MAX as u64)
}

fn duration(value: &str) -> Checked {
    let ms = parse_duration(value).ok_or(Refusal::Invalid)?;
    Ok(match ms {
        0 => "0".to_owned(),
        ms if ms % 3_600_000 == 0 => format!("{}h", ms / 3_600_000),
        ms if ms % 60_000 == 0 => format!("{}min", ms / 60_000),
        ms if ms % 1_000 == 0 => format!("{}s", ms / 1_000),
        ms => format!("{ms}ms"),
    })
}

/// A timestamp, the number of a commit, or nothing.
fn moment(value: &str) -> std::result::Result<String, Refusal> {
    let is_time = || nodedb_types::text::parse(value, &nodedb_types::DataType::TimestampTz).is_ok();
    if value.is_empty() || value.parse::<i64>().is_ok() || is_time() {
        Ok(value.to_owned())
    } else {
        Err(Refusal::Invalid)
    }
}

#[cfg(test)]
mod tests;
