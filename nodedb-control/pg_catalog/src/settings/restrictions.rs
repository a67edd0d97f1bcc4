//! The settings with which a tool keeps its session from running the code of other roles (S3), and those that only a
//! superuser may set.

use nodedb_types::{Failure, Result, SqlState};

use super::server::SLOW_STATEMENTS;
use super::{Checked, REPLICATION_ROLE, Refusal, Settings, log, schemas};

pub(super) const BACKFILL_MODE: &str = "backfill_mode";
pub(super) const DEFAULTS_AS_OWNER: &str = "defaults_as_owner";
pub(super) const RESTRICTED_KINDS: &str = "restrict_nonsystem_relation_kind";
pub(super) const TRUSTED_OWNERS: &str = "trusted_owners";

/// The settings that only a superuser may set.
pub(super) const OF_SUPERUSERS: [&str; 10] = [
    REPLICATION_ROLE,
    SLOW_STATEMENTS,
    log::CONNECTIONS,
    log::DISCONNECTIONS,
    log::DURATION,
    log::ERROR_STATEMENTS,
    log::MESSAGES,
    log::PARAMETER_BYTES,
    log::STATEMENTS,
    log::VERBOSITY,
];

/// Fails with 42501 if only a superuser may set the setting `name`, and the role that sets it is none.
pub fn check_may_set(name: &str, is_superuser: impl FnOnce() -> bool) -> Result<()> {
    let is_restricted = OF_SUPERUSERS
        .iter()
        .any(|own| own.eq_ignore_ascii_case(name));
    if !is_restricted || is_superuser() {
        return Ok(());
    }
    let message = format!("permission denied to set parameter \"{name}\"");
    Err(Failure::new(SqlState::InsufficientPrivilege, message))
}

pub(super) fn relation_kinds(value: &str) -> Checked {
    let kinds = value.to_lowercase();
    let is_known = |kind: &str| ["", "view", "foreign-table"].contains(&kind.trim());
    let is_valid = kinds.split(',').all(is_known);
    is_valid.then_some(kinds).ok_or(Refusal::Invalid)
}

pub(super) fn role_names(value: &str) -> Checked {
    schemas(value).ok_or(Refusal::Invalid)?;
    Ok(value.to_owned())
}

impl Settings {
    /// The setting `request.jwt.claims`, or `None` if it was never set.
    pub fn claims(&self) -> Option<&str> {
        self.own.get(crate::restricted::CLAIMS).map(String::as_str)
    }

    /// Whether `session_replication_role` is `replica`.
    pub fn is_replica(&self) -> bool {
        self.values
            .get(REPLICATION_ROLE)
            .is_some_and(|role| role == "replica")
    }

    /// Whether statements are forbidden to use user-defined views, because `restrict_nonsystem_relation_kind` includes
    /// `view`. Imports and dumps use this setting.
    pub fn restricts_views(&self) -> bool {
        let kinds = self.values.get(RESTRICTED_KINDS);
        kinds.is_some_and(|kinds| kinds.contains("view"))
    }

    /// Whether `defaults_as_owner` is on. `ALTER TABLE` then evaluates the default of a new column as the table's owner.
    pub fn has_defaults_as_owner(&self) -> bool {
        let value = self.values.get(DEFAULTS_AS_OWNER);
        value.is_some_and(|value| value == "on")
    }

    /// Whether `backfill_mode` is on. An `UPDATE` then runs as the owner of its table, and without the table's triggers.
    pub fn is_in_backfill_mode(&self) -> bool {
        let value = self.values.get(BACKFILL_MODE);
        value.is_some_and(|value| value == "on")
    }

    /// Returns the roles in the setting `trusted_owners`, or `None` if it is `*` (no restriction). A statement may use a
    /// table, view or routine only if the owner is one of these roles, a superuser, or the statement's own role.
    pub fn trusted_owners(&self) -> Option<Vec<String>> {
        let list = self
            .values
            .get(TRUSTED_OWNERS)
            .filter(|list| *list != "*")?;
        Some(schemas(list).unwrap_or_default())
    }
}
