//! The settings with which a tool keeps its session from running the code of other roles (S3).

use super::{Checked, Refusal, Settings, schemas};

pub(super) const RESTRICTED_KINDS: &str = "restrict_nonsystem_relation_kind";
pub(super) const TRUSTED_OWNERS: &str = "trusted_owners";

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
    /// Whether the setting `restrict_nonsystem_relation_kind` includes `view`.
    pub fn restricts_views(&self) -> bool {
        let kinds = self.values.get(RESTRICTED_KINDS);
        kinds.is_some_and(|kinds| kinds.contains("view"))
    }

    /// The roles that `trusted_owners` lists. `None` if all roles are trusted.
    pub fn trusted_owners(&self) -> Option<Vec<String>> {
        let list = self
            .values
            .get(TRUSTED_OWNERS)
            .filter(|list| *list != "*")?;
        Some(schemas(list).unwrap_or_default())
    }
}
