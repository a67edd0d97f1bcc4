//! The budget of a role: ceilings on its use of the server, which the role cannot lift.
//!
//! This module has the limits as data. `nodedb_bridge::budget::meter` counts the use.

use std::collections::BTreeMap;

use crate::{Failure, Result, RoleId, SqlState};

/// One of the limits of a budget. Times are in milliseconds, and sizes in bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Limit {
    StatementTimeout,
    TransactionTimeout,
    RowsReturned,
    TemporaryBytes,
    TransactionBytes,
    ColdBytes,
    Replicas,
    Memory,
    CpuPerSecond,
    CommitTimePerSecond,
    ConcurrentStatements,
    Sessions,
    LiveQueries,
    RequestsPerSecond,
    ModelCallsPerMinute,
    WrittenBytesPerDay,
    SystemBytesPerDay,
    LogLinesPerMinute,
    StoredBytes,
    DefinitionBytes,
}

/// The suffixes that a value can have, each with its factor, in ascending order.
type Units = &'static [(&'static str, u64)];

const COUNT: Units = &[("", 1)];
const TIME: Units = &[
    ("", 1),
    ("ms", 1),
    ("s", 1000),
    ("min", 60_000),
    ("h", 3_600_000),
];
const SIZE: Units = &[("", 1), ("kB", 1 << 10), ("MB", 1 << 20), ("GB", 1 << 30)];

/// Each limit with its name, its units and its default in a restricted session, in the order of [`Limit`]. The last two
/// hold for a whole role, and their default is its fair share.
#[rustfmt::skip]
const LIMITS: [(Limit, &str, Units, u64); 20] = [
    (Limit::StatementTimeout, "statement_timeout", TIME, 10_000),
    (Limit::TransactionTimeout, "transaction_timeout", TIME, 60_000),
    (Limit::RowsReturned, "rows_returned", COUNT, 100_000),
    (Limit::TemporaryBytes, "temporary_bytes", SIZE, 1 << 30),
    (Limit::TransactionBytes, "transaction_bytes", SIZE, 16 << 20),
    (Limit::ColdBytes, "cold_bytes", SIZE, 256 << 20),
    (Limit::Replicas, "replicas", COUNT, 1000),
    (Limit::Memory, "memory", SIZE, 256 << 20),
    (Limit::CpuPerSecond, "cpu_per_second", TIME, 1000),
    (Limit::CommitTimePerSecond, "commit_time_per_second", TIME, 100),
    (Limit::ConcurrentStatements, "concurrent_statements", COUNT, 16),
    (Limit::Sessions, "sessions", COUNT, 64),
    (Limit::LiveQueries, "live_queries", COUNT, 100),
    (Limit::RequestsPerSecond, "requests_per_second", COUNT, 200),
    (Limit::ModelCallsPerMinute, "model_calls_per_minute", COUNT, 120),
    (Limit::WrittenBytesPerDay, "written_bytes_per_day", SIZE, 1 << 30),
    (Limit::SystemBytesPerDay, "system_bytes_per_day", SIZE, 16 << 20),
    (Limit::LogLinesPerMinute, "log_lines_per_minute", COUNT, 60),
    (Limit::StoredBytes, "stored_bytes", SIZE, UNLIMITED),
    (Limit::DefinitionBytes, "definition_bytes", SIZE, UNLIMITED),
];

/// The stored value of a limit that is lifted.
const UNLIMITED: u64 = 0;
/// The largest value of a limit. So many milliseconds still fit the clock as nanoseconds.
const VALUE_MAX: u64 = 1 << 42;

impl Limit {
    /// Looks up a limit by its name in SQL. Fails with 22023 if there is none.
    pub fn named(name: &str) -> Result<Limit> {
        let found = LIMITS.iter().find(|row| row.1 == name);
        found.map(|row| row.0).ok_or_else(|| {
            let names = LIMITS.map(|row| row.1).join(", ");
            let message = format!("unrecognized limit \"{name}\"");
            Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint(format!("A budget has {names}."))
        })
    }

    pub fn name(self) -> &'static str {
        LIMITS[self as usize].1
    }

    /// Whether the limit counts a sum over several sessions, so that it can be part of a total budget.
    pub fn is_sum(self) -> bool {
        self >= Limit::Memory
    }

    /// Parses a value such as `5s`, `64MB` or `unlimited` into its stored form. Fails with 22023 if it is invalid.
    pub fn parse(self, text: &str) -> Result<u64> {
        if text.eq_ignore_ascii_case("unlimited") {
            return Ok(UNLIMITED);
        }
        let in_unit = |(suffix, factor): &(&str, u64)| {
            let number: u64 = text.strip_suffix(suffix)?.trim().parse().ok()?;
            number.checked_mul(*factor)
        };
        let (_, name, units, default) = LIMITS[self as usize];
        let value = units.iter().find_map(in_unit);
        value
            .filter(|value| (1..=VALUE_MAX).contains(value))
            .ok_or_else(|| {
                let message = format!("invalid value for limit \"{name}\": \"{text}\"");
                let hint = format!(
                    "Use a positive value such as '{}', or 'unlimited'.",
                    self.show(if default == UNLIMITED {
                        1 << 30
                    } else {
                        default
                    })
                );
                Failure::new(SqlState::InvalidParameterValue, message).with_hint(hint)
            })
    }

    /// Formats a stored value as [`Limit::parse`] reads it.
    pub fn show(self, value: u64) -> String {
        let mut units = LIMITS[self as usize].2.iter();
        match units.rfind(|(_, factor)| value.is_multiple_of(*factor)) {
            Some((suffix, factor)) if value != UNLIMITED => format!("{}{suffix}", value / factor),
            _ => "unlimited".to_owned(),
        }
    }

    /// Returns the 53N01 error for exceeding this limit, whose value is `value`.
    pub fn exceeded(self, value: u64) -> Failure {
        let message = format!("budget exceeded: {} is {}", self.name(), self.show(value));
        Failure::new(SqlState::BudgetExceeded, message)
    }

    /// Whether `failure` is the error of [`Limit::exceeded`] for this limit.
    pub fn has_caused(self, failure: &Failure) -> bool {
        let start = format!("budget exceeded: {} is ", self.name());
        failure.code() == SqlState::BudgetExceeded && failure.message().starts_with(&start)
    }
}

/// The name of [`Budget::payer`] in `ALTER ROLE … BUDGET` and in `ndb_budgets`.
pub const PAYER: &str = "payer";

/// The limits that were set, with their values in the form of [`Limit::parse`].
pub type Limits = BTreeMap<Limit, u64>;

/// What `ALTER ROLE … BUDGET` has set for a role.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Budget {
    /// The limits for each subject. The logins without a subject count as one.
    pub each: Limits,
    /// The limits for all sessions of the role together.
    pub total: Limits,
    /// The role whose budget this role uses instead of its own. A role has one if no superuser has created it.
    pub payer: Option<RoleId>,
}

impl Budget {
    pub fn is_empty(&self) -> bool {
        self.each.is_empty() && self.total.is_empty()
    }

    /// Returns the value of a limit for one subject, or `None` if it is unlimited. A restricted session has defaults.
    pub fn of_each(&self, limit: Limit, is_restricted: bool) -> Option<u64> {
        let default = is_restricted.then_some(LIMITS[limit as usize].3);
        let value = self.each.get(&limit).copied().or(default);
        value.filter(|value| *value != UNLIMITED)
    }

    /// Returns the lower of the values that were set for a limit, or `None` if there is none. `unlimited` is the largest number.
    pub fn set_value(&self, limit: Limit) -> Option<u64> {
        let values = [&self.each, &self.total].map(|limits| limits.get(&limit).copied());
        let lifted = |value| if value == UNLIMITED { u64::MAX } else { value };
        values.into_iter().flatten().map(lifted).min()
    }

    /// Returns the value of a limit for the whole role, or `None` if it is unlimited.
    pub fn of_total(&self, limit: Limit) -> Option<u64> {
        let value = self.total.get(&limit).copied();
        value.filter(|value| *value != UNLIMITED)
    }
}
