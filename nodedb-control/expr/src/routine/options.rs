//! The options of `CREATE` and `ALTER` for routines.

use std::mem::discriminant;

use nodedb_sql::statement::routine::{Flag, RoutineOption};
use nodedb_types::{Failure, Result, SqlState};

use super::{Routine, RoutineKind};
use crate::volatility::Volatility;

impl Routine {
    /// Sets the routine's attributes from the options of `CREATE FUNCTION` or `ALTER FUNCTION`, such as `IMMUTABLE` or
    /// `STRICT`. Fails for a repeated option, and for a function-only option on a procedure. The caller must already have
    /// normalized the setting names and values in `SET` options.
    pub fn set_options(&mut self, options: &[RoutineOption]) -> Result<()> {
        for (at, option) in options.iter().enumerate() {
            if options[..at]
                .iter()
                .any(|other| is_same_option(option, other))
            {
                let message = "conflicting or redundant options";
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
            let is_of_functions = match option {
                RoutineOption::Flag(flag) => !matches!(flag, Flag::SecurityDefiner(_)),
                other => matches!(other, RoutineOption::Cost(_) | RoutineOption::Rows(_)),
            };
            if is_of_functions && self.kind == RoutineKind::Procedure {
                let message = "invalid attribute in procedure definition";
                return Err(Failure::new(SqlState::InvalidFunctionDefinition, message));
            }
            let attributes = &mut self.attributes;
            match option {
                RoutineOption::Flag(Flag::Immutable) => {
                    attributes.volatility = Volatility::Immutable
                }
                RoutineOption::Flag(Flag::Stable) => attributes.volatility = Volatility::Stable,
                RoutineOption::Flag(Flag::Volatile) => attributes.volatility = Volatility::Volatile,
                RoutineOption::Flag(Flag::Strict(is)) => attributes.is_strict = *is,
                RoutineOption::Flag(Flag::Leakproof(is)) => attributes.is_leakproof = *is,
                RoutineOption::Flag(Flag::SecurityDefiner(is)) => {
                    attributes.is_security_definer = *is
                }
                RoutineOption::Flag(Flag::Parallel(parallel)) => attributes.parallel = *parallel,
                RoutineOption::Cost(number) => attributes.cost = Some(positive("COST", number)?),
                RoutineOption::Rows(_) if !self.returns_set => {
                    let message = "ROWS is not applicable when function does not return a set";
                    return Err(Failure::new(SqlState::InvalidParameterValue, message));
                }
                RoutineOption::Rows(number) => attributes.rows = Some(positive("ROWS", number)?),
                RoutineOption::Set(name, value) => {
                    attributes.settings.retain(|(known, _)| known != name);
                    attributes
                        .settings
                        .extend(value.clone().map(|value| (name.clone(), value)));
                }
                RoutineOption::ResetAll => attributes.settings.clear(),
                RoutineOption::SetFromCurrent(_) => {
                    return Err(Failure::internal("a setting without its value"));
                }
                RoutineOption::Language(_) | RoutineOption::As(_) => {}
            }
        }
        Ok(())
    }
}

/// Whether only one of two options may be given.
fn is_same_option(a: &RoutineOption, b: &RoutineOption) -> bool {
    let is_volatility =
        |flag: &Flag| matches!(flag, Flag::Immutable | Flag::Stable | Flag::Volatile);
    match (a, b) {
        (RoutineOption::Flag(a), RoutineOption::Flag(b)) => {
            discriminant(a) == discriminant(b) || is_volatility(a) && is_volatility(b)
        }
        (RoutineOption::Set(..) | RoutineOption::ResetAll, _) => false,
        _ => discriminant(a) == discriminant(b),
    }
}

fn positive(what: &str, number: &str) -> Result<f32> {
    let value = number
        .parse()
        .ok()
        .filter(|value: &f32| *value > 0.0 && value.is_finite());
    value.ok_or_else(|| {
        Failure::new(
            SqlState::InvalidParameterValue,
            format!("{what} must be positive"),
        )
    })
}
