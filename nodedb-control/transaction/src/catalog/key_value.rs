//! The options of a table with `engine = 'kv'`.
//!
//! Rows expire by the column `expires_at`. The option `ttl` sets that column's default to the time of insertion plus an
//! interval.

use nodedb_types::datetime::Interval;
use nodedb_types::schema::EXPIRES_AT;
use nodedb_types::{
    Collection, Column, DataType, Engine, Failure, Index, Result, SqlState, Value, text,
};

/// The name of the table option for the default lifetime of rows. An `INSERT` can override it with an explicit expiry.
pub const TTL: &str = "ttl";

/// The name of the table option that sets when a write is acknowledged. The value `commit` waits until the write is
/// durable, and `interval` acknowledges it earlier.
pub const DURABILITY: &str = "durability";

/// Whether writes to the key-value table are acknowledged before they are durable (`durability = 'interval'`).
pub fn is_lazy(collection: &Collection) -> bool {
    let mut options = collection.options.iter();
    options.any(|(name, value)| name == DURABILITY && value == "interval")
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The default of the column, as SQL. Fails with 22023 for a time that is none.
fn default_of(ttl: &str) -> Result<String> {
    let wrong = || {
        invalid(format!("invalid value for parameter \"{TTL}\": \"{ttl}\""))
            .with_hint("It is an interval, such as '90 seconds' or '1 hour'.")
    };
    let Ok(Value::Interval(interval)) = text::parse(ttl, &DataType::Interval) else {
        return Err(wrong());
    };
    let Interval {
        months,
        days,
        micros,
    } = interval;
    let is_positive = months >= 0 && days >= 0 && micros >= 0;
    if !is_positive || (months, days, micros) == (0, 0, 0) {
        return Err(wrong());
    }
    let mut shown = String::new();
    text::format(&Value::Interval(interval), &mut shown);
    Ok(format!("now() + '{shown}'::interval"))
}

/// Validates the `durability` and `ttl` options of a key-value table, and turns `ttl` into the default of the column
/// `expires_at`. If the table is being created (`is_new`) with a `ttl` and lacks that column, the column is added.
pub fn apply(collection: &mut Collection, is_new: bool) -> Result<()> {
    if collection.engine != Engine::Kv {
        return Ok(());
    }
    let mut durabilities = collection
        .options
        .iter()
        .filter(|(name, _)| name == DURABILITY);
    if let Some((_, value)) = durabilities.find(|(_, v)| !["commit", "interval"].contains(&&**v)) {
        let message = format!("invalid value for parameter \"{DURABILITY}\": \"{value}\"");
        return Err(invalid(message).with_hint("Available values: commit, interval."));
    }
    let ttl = collection.options.iter().find(|(name, _)| name == TTL);
    let Some(default) = ttl.map(|(_, value)| default_of(value)).transpose()? else {
        return Ok(());
    };
    match collection.column(EXPIRES_AT) {
        None if is_new => collection.columns.push(Column {
            default: Some(default),
            ..Column::new(EXPIRES_AT, DataType::TimestampTz)
        }),
        Some(at) if collection.columns[at].is_generated => {
            let message =
                format!("{TTL} cannot be set, because {EXPIRES_AT} is a generated column");
            return Err(Failure::new(SqlState::InvalidTableDefinition, message));
        }
        Some(at) if collection.columns[at].data_type.unrounded() == DataType::TimestampTz => {
            collection.columns[at].default = Some(default);
        }
        _ => {
            let message = format!("{TTL} needs a column {EXPIRES_AT} of type timestamptz");
            return Err(Failure::new(SqlState::InvalidTableDefinition, message));
        }
    }
    Ok(())
}

/// Updates a key-value table after its options were altered, so that the default of the column `expires_at` follows the
/// `ttl` option. `old` is the table's previous definition. If it had a `ttl`, the old default is removed first.
pub fn change(collection: &mut Collection, old: &Collection) -> Result<()> {
    if old.options.iter().any(|(name, _)| name == TTL)
        && let Some(column) = collection.expiry()
    {
        collection.columns[column].default = None;
    }
    apply(collection, false)
}

/// Removes the table option `ttl` if it no longer matches the default of `expires_at`. This happens when that column
/// is dropped or renamed, or gets another type or default. A stale option would bring back the old default when the
/// table is recreated.
pub fn drop_void_ttl(collection: &mut Collection) {
    let default = collection.expiry();
    let default = default.and_then(|at| collection.columns[at].default.clone());
    let is_void = |ttl: &str| default_of(ttl).ok() != default;
    let options = &mut collection.options;
    options.retain(|(name, value)| name != TTL || !is_void(value));
}

/// Fails with 0A000 if a table whose rows expire has a unique index or a foreign key. An expired row could still violate
/// these constraints.
pub fn check_constraints<'a>(
    collection: &Collection,
    mut indexes: impl Iterator<Item = &'a Index>,
) -> Result<()> {
    let has_others = indexes.any(Index::is_enforcing);
    if collection.expiry().is_none() || !has_others && collection.references.is_empty() {
        return Ok(());
    }
    let what = "a unique index or a foreign key of a table whose rows expire";
    Err(Failure::unsupported(what))
}

/// Checks that a foreign key may refer to the table `to`. Fails with 0A000 if that table's rows expire.
pub fn check_referred(to: &Collection) -> Result<()> {
    match to.expiry() {
        None => Ok(()),
        Some(_) => Err(Failure::unsupported(
            "a foreign key to a table whose rows expire",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_is_a_positive_interval() {
        assert_eq!(
            default_of("1 hour").as_deref(),
            Ok("now() + '01:00:00'::interval")
        );
        for wrong in ["", "0", "soon", "-1 hour", "1 day -1 hour"] {
            let failure = default_of(wrong).expect_err(wrong);
            assert_eq!(failure.code().code(), "22023", "{wrong}");
        }
    }
}
