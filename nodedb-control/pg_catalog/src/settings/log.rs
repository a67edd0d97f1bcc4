//! The settings that decide what a session writes to the server's log. Only a superuser may set them.

use nodedb_types::notice::Level;

use super::description::Description;
use super::{Checked, Settings, message_level, only};

pub(super) const CONNECTIONS: &str = "log_connections";
pub(super) const DISCONNECTIONS: &str = "log_disconnections";
pub(super) const DURATION: &str = "log_duration";
pub(super) const ERROR_STATEMENTS: &str = "log_min_error_statement";
pub(super) const MESSAGES: &str = "log_min_messages";
pub(super) const PARAMETER_BYTES: &str = "log_parameter_max_length";
pub(super) const STATEMENTS: &str = "log_statement";
pub(super) const VERBOSITY: &str = "log_error_verbosity";

/// The values of `log_statement`. Each includes those before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Statements {
    #[default]
    None,
    Ddl,
    Mod,
    All,
}

/// The levels of messages in the order that they have for the log. It differs from that for clients.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Severity {
    Debug,
    Info,
    Notice,
    #[default]
    Warning,
    Error,
    Log,
    Fatal,
}

impl Severity {
    fn named(name: &str) -> Severity {
        match name {
            "info" => Severity::Info,
            "notice" => Severity::Notice,
            "warning" => Severity::Warning,
            "error" => Severity::Error,
            "log" => Severity::Log,
            "fatal" | "panic" => Severity::Fatal,
            _ => Severity::Debug,
        }
    }
}

pub(super) fn severity(value: &str) -> Checked {
    message_level(value).or_else(|_| only(value, &["fatal", "panic"], &[]))
}

/// What a session writes to the server's log.
#[derive(Clone, Copy, Default, Debug)]
pub struct SessionLog {
    pub statements: Statements,
    /// The session's own `log_min_duration_statement`, which overrides that of the server.
    pub slow_ns: Option<u64>,
    pub has_connections: bool,
    pub has_disconnections: bool,
    pub has_durations: bool,
    /// Whether an error is logged without its detail.
    pub is_terse: bool,
    /// Whether an error is logged without its statement.
    pub omits_failed_statements: bool,
    /// The length to which each parameter is cut.
    pub parameter_bytes_max: Option<usize>,
    least: Severity,
}

impl SessionLog {
    /// Whether a `RAISE` of this level is logged.
    pub fn has_notices(self, level: Level) -> bool {
        let severity = match level {
            Level::Debug => Severity::Debug,
            Level::Info => Severity::Info,
            Level::Notice => Severity::Notice,
            Level::Warning => Severity::Warning,
            Level::Log => Severity::Log,
        };
        severity >= self.least
    }

    /// Whether the errors that the client has caused are logged.
    pub fn has_errors(self) -> bool {
        Severity::Error >= self.least
    }
}

impl Settings {
    pub fn log(&self) -> SessionLog {
        let value = |name: &str| self.values.get(name).map(String::as_str);
        let is_on = |name: &str| value(name) == Some("on");
        let bytes = |value: &str| {
            let count = Description::of(PARAMETER_BYTES)?.without_unit(value);
            count.parse().ok()
        };
        SessionLog {
            statements: match value(STATEMENTS) {
                Some("ddl") => Statements::Ddl,
                Some("mod") => Statements::Mod,
                Some("all") => Statements::All,
                _ => Statements::None,
            },
            slow_ns: self.slow_ns(),
            has_connections: is_on(CONNECTIONS),
            has_disconnections: is_on(DISCONNECTIONS),
            has_durations: is_on(DURATION),
            is_terse: value(VERBOSITY) == Some("terse"),
            omits_failed_statements: value(ERROR_STATEMENTS).map(Severity::named)
                > Some(Severity::Error),
            parameter_bytes_max: value(PARAMETER_BYTES).and_then(bytes),
            least: value(MESSAGES).map(Severity::named).unwrap_or_default(),
        }
    }
}
