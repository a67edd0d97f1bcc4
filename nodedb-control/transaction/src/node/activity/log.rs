//! The lines that a session writes to the server's log. No text of a client gets there with a secret.

use nodedb_bridge::budget::log::Author;
use nodedb_query::settings::log::SessionLog;
use nodedb_sql::normalize::without_constants_or_comments;
use nodedb_sql::parse::without_secrets;
use nodedb_types::notice::Level;
use nodedb_types::{Failure, SqlState, Value, text};

use super::{Origin, SHOWN_BYTES_MAX, cut};

/// The target of the lines that a setting or a routine has asked for. They are written at every level of the log.
pub const ASKED: &str = "nodedb::asked";

/// Most bytes of a statement that are searched for secrets.
const SEARCHED_BYTES_MAX: usize = 16 * SHOWN_BYTES_MAX;
/// A statement that contains one of these may pass a secret of the application, as in `crypt('…', hash)`.
const SIGNS_OF_SECRETS: [&str; 10] = [
    "passw",
    "secret",
    "token",
    "crypt",
    "hmac",
    "api_key",
    "apikey",
    "credential",
    "jwks",
    "://",
];

/// A session's access to the log.
pub(super) struct Log<'a> {
    pub session: u64,
    pub user: &'a str,
    pub database: &'a str,
    pub author: Author,
    pub wanted: SessionLog,
}

impl Log<'_> {
    /// Logs the start of a statement, for `log_statement`.
    pub fn statement(&self, statement: &str, parameters: Option<&[Value]>) {
        let (statement, parameters) = self.redacted(statement, parameters);
        self.author.logs(|| {
            tracing::info!(
                target: ASKED,
                session = self.session,
                user = self.user,
                database = self.database,
                statement = cut(&statement),
                parameters,
                "statement"
            );
        });
    }

    pub fn slow_statement(&self, statement: &str, parameters: Option<&[Value]>, took_us: u64) {
        let (statement, parameters) = self.redacted(statement, parameters);
        self.author.logs(|| {
            tracing::warn!(
                session = self.session,
                user = self.user,
                duration_ms = took_us as f64 / 1e3,
                statement = cut(&statement),
                parameters,
                "slow statement"
            );
        });
    }

    pub fn duration(&self, took_us: u64) {
        let (session, user, duration_ms) = (self.session, self.user, took_us as f64 / 1e3);
        self.author.logs(|| {
            tracing::info!(target: ASKED, session, user, duration_ms, "statement ended");
        });
    }

    /// Returns the texts of a statement and of its parameters. If it may pass a secret, both lack all values.
    fn redacted(&self, statement: &str, parameters: Option<&[Value]>) -> (String, Option<String>) {
        let searched = searched(statement);
        let shown = without_secrets(searched);
        if may_pass_secret(searched) {
            return (without_constants_or_comments(&shown), None);
        }
        let bytes_max = self.wanted.parameter_bytes_max.unwrap_or(SHOWN_BYTES_MAX);
        let parameters = parameters.filter(|_| bytes_max > 0 && shown == searched);
        let parameters = parameters.map(|all| listed(all, bytes_max));
        (shown.into_owned(), parameters)
    }

    pub fn notice(&self, level: Level, report: &Failure) {
        if !self.wanted.has_notices(level) {
            return;
        }
        let text = without_secrets(cut(report.message()));
        let detail = report.detail().filter(|_| !self.wanted.is_terse);
        let detail = detail.map(|own| without_secrets(cut(own)));
        let (session, user, severity) = (self.session, self.user, level.name());
        let (text, detail) = (&*text, detail.as_deref());
        self.author.logs(|| match level {
            Level::Warning => tracing::info!(session, user, severity, text, detail, "raised"),
            _ => tracing::info!(target: ASKED, session, user, severity, text, detail, "raised"),
        });
    }

    pub fn policy_failure(&self, failure: &Failure) {
        self.author.logs(|| {
            tracing::info!(
                session = self.session,
                user = self.user,
                code = failure.sqlstate(),
                error = cut(failure.message()),
                "a row policy has failed, so its row is hidden"
            );
        });
    }

    pub fn failure(&self, statement: &str, failure: &Failure) {
        let (session, user, code) = (self.session, self.user, failure.sqlstate());
        let (shown, _) = self.redacted(statement, None);
        let has_secret = may_pass_secret(searched(statement));
        let message = cut(failure.message());
        let message = match failure.code() {
            // It quotes what stands there. A long text is not searched to its end, so its message counts as secret too.
            SqlState::SyntaxError if has_secret || shown != statement => "syntax error",
            // A data exception quotes the value.
            _ if has_secret && code.starts_with("22") => {
                let before = message.split('"').next().unwrap_or_default();
                before.trim_end_matches([':', ' '])
            }
            _ => message,
        };
        // A detail can have a whole row. That of the server's own failure has the cause.
        let has_detail = !self.wanted.is_terse && (!has_secret || is_of_server(failure.code()));
        let detail = failure.detail().filter(|_| has_detail).map(cut);
        let statement = (!self.wanted.omits_failed_statements).then(|| cut(&shown));
        self.author.logs(|| {
            if is_of_server(failure.code()) {
                tracing::error!(session, user, code, detail, statement, "{message}");
            } else if self.wanted.has_errors() {
                tracing::info!(session, user, code, detail, statement, "{message}");
            }
        });
    }

    /// Logs the start or the end of a connection. Unless a setting has asked for it, the level is debug.
    pub fn connection(&self, message: &str, is_asked: bool, origin: Origin, application: &str) {
        let (session, user, protocol) = (self.session, self.user, origin.protocol.name());
        let client = origin.client.map(|address| address.to_string());
        let tls = origin.encryption.map(|encryption| encryption.version);
        self.author.logs(|| {
            if is_asked {
                tracing::info!(target: ASKED, session, user, application, protocol, client, tls, "{message}");
            } else {
                tracing::debug!(session, user, application, protocol, client, tls, "{message}");
            }
        });
    }
}

/// The part of a statement that is searched for secrets.
fn searched(statement: &str) -> &str {
    &statement[..statement.floor_char_boundary(SEARCHED_BYTES_MAX)]
}

fn may_pass_secret(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    SIGNS_OF_SECRETS.iter().any(|sign| lower.contains(sign))
}

/// Failures that an operator should look at.
fn is_of_server(code: SqlState) -> bool {
    // Insufficient resources, system errors, internal errors.
    ["53", "58", "XX"].contains(&&code.code()[..2]) && code != SqlState::BudgetExceeded
}

/// `$1 = '…', $2 = NULL`, as PostgreSQL shows them. Each value is cut to `bytes_max`.
fn listed(parameters: &[Value], bytes_max: usize) -> String {
    let mut out = String::new();
    for (at, value) in parameters.iter().enumerate() {
        if out.len() > SHOWN_BYTES_MAX {
            out.push_str(", …");
            break;
        }
        let separator = if at == 0 { "" } else { ", " };
        let mut plain = String::new();
        text::format(value, &mut plain);
        plain.truncate(plain.floor_char_boundary(bytes_max));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_shown_in_quotes() {
        let values = [Value::Null, Value::Int4(-1), Value::Text("it's".into())];
        assert_eq!(listed(&values, 9), "$1 = NULL, $2 = '-1', $3 = 'it''s'");
        assert_eq!(listed(&values, 2), "$1 = NULL, $2 = '-1', $3 = 'it'");
        let long = vec![Value::Text("é".repeat(SHOWN_BYTES_MAX)); 5];
        assert!(listed(&long, usize::MAX).len() < 2 * SHOWN_BYTES_MAX);
    }
}
