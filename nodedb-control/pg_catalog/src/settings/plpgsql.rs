//! The settings `plpgsql.extra_warnings` and `plpgsql.extra_errors`, which turn on further checks of PL/pgSQL.

use nodedb_types::{Failure, Result, SqlState};

use super::Settings;

const ERRORS: &str = "plpgsql.extra_errors";
const WARNINGS: &str = "plpgsql.extra_warnings";

/// A check that PL/pgSQL makes only on request.
#[derive(Clone, Copy)]
pub enum ExtraCheck {
    /// A declaration hides another variable.
    ShadowedVariables,
    /// A row is assigned to more or fewer targets than it has columns.
    StrictMultiAssignment,
    /// A query with `INTO` returns several rows.
    TooManyRows,
}

const NAMES: [&str; 3] = [
    "shadowed_variables",
    "strict_multi_assignment",
    "too_many_rows",
];

impl ExtraCheck {
    pub fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

/// Fails if `name` is a setting of PL/pgSQL that cannot have this value.
pub(super) fn check(name: &str, value: &str) -> Result<()> {
    let is_among =
        |word: &str, all: &[&str]| all.iter().any(|own| word.trim().eq_ignore_ascii_case(own));
    match name {
        "plpgsql.variable_conflict" if !is_among(value, &["error"]) => {
            Err(Failure::unsupported(format!("{name} = \"{value}\"")))
        }
        ERRORS | WARNINGS
            if !is_among(value, &["all", "none", ""])
                && !value.split(',').all(|word| is_among(word, &NAMES)) =>
        {
            let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
            Err(Failure::new(SqlState::InvalidParameterValue, message))
        }
        _ => Ok(()),
    }
}

impl Settings {
    /// Returns `None` if a check is off, and otherwise whether it gives an error instead of a warning.
    pub fn extra_check(&self, check: ExtraCheck) -> Option<bool> {
        let names = |word: &str| {
            ["all", check.name()]
                .iter()
                .any(|own| word.trim().eq_ignore_ascii_case(own))
        };
        let is_on = |setting: &str| {
            self.own
                .get(setting)
                .is_some_and(|list| list.split(',').any(names))
        };
        let is_error = is_on(ERRORS);
        (is_error || is_on(WARNINGS)).then_some(is_error)
    }
}
