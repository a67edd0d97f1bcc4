//! What a new value of a table's option would delete. `EXPLAIN ALTER TABLE` prints it, and `ndb schema` asks for it.
//!
//! The answer follows from the two definitions. It depends neither on the rows nor on today's date. An option counts as
//! harmless only if [`by_option`] says so. A new option is reported as deleting data until it is listed there.

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::key_value::{self, DURABILITY, TTL};
use nodedb_transaction::catalog::topic::{RETENTION_BYTES, Topic};
use nodedb_types::datetime::{DAY_US, Interval};
use nodedb_types::{Collection, Result};

use super::timeseries::{self, MERGE_POINTS, PERIOD, RETENTION, TIME_COLUMN};
use super::{history, property, sharding};

/// Data that the old definition of a table keeps, and the new one does not.
pub(super) struct Deletion {
    /// As in "the expired rows".
    pub what: &'static str,
    /// The condition of the rows, if the data is rows of the table.
    pub condition: Option<Sql>,
}

/// Returns what a table loses by the option `name` when its definition changes from `old` to `new`.
pub(super) fn by_option(
    name: &str,
    old: &Collection,
    new: &Collection,
) -> Result<Option<Deletion>> {
    let both = [old, new];
    let [old_topic, new_topic] = both.map(Topic::of);
    let [old_sync, new_sync] = both.map(|own| own.properties.synced.as_ref());
    let (is_harmless, what) = match name {
        RETENTION if old.is_topic() => {
            let kept = [old_topic, new_topic].map(|own| Some(own?.retention?.span_max()));
            (is_no_lower(kept), "the expired messages")
        }
        RETENTION_BYTES => {
            let kept = [old_topic, new_topic].map(|own| own?.retention_bytes);
            (is_no_lower(kept), "the oldest messages")
        }
        RETENTION | PERIOD | TIME_COLUMN if !keeps_rows(old, new)? => {
            let time = timeseries::time_column(new).map(|at| Sql::name(&new.columns[at].name));
            let parts = time.zip(timeseries::oldest_kept(new, &sql!("now()"))?);
            return Ok(Some(Deletion {
                what: "the expired rows",
                condition: parts.map(|(time, oldest)| sql!("{} < {}", time, oldest)),
            }));
        }
        RETENTION | PERIOD => return Ok(None),
        // The time is part of the key by which points are merged.
        TIME_COLUMN | MERGE_POINTS => (old.key == new.key, "the points that are sent twice"),
        history::RETENTION => {
            let kept =
                |own: &Collection| Some(own.properties.versioning.as_ref()?.retention.as_ref()?.1);
            (is_no_lower(both.map(kept)), "the expired versions")
        }
        "sync" => (
            old_sync.is_none_or(|old| new_sync.is_some_and(|new| new.has_peers == old.has_peers)),
            "the state of sync",
        ),
        "sync_retention" => (
            is_no_lower([old_sync, new_sync].map(|own| Some(own?.retention_seconds)))
                || old_sync.is_none(),
            "the older conflicts and tombstones",
        ),
        "sync_counters" => {
            let mut pairs = old_sync.zip(new_sync).into_iter();
            (
                pairs.all(|(old, new)| old.counters.iter().all(|at| new.counters.contains(at))),
                "the offline increments",
            )
        }
        DURABILITY => (
            key_value::is_lazy(old) || !key_value::is_lazy(new),
            "the last writes before a crash",
        ),
        // A time to live is only the default of new rows.
        TTL | "audit" | "engine" | "oids" => return Ok(None),
        _ => (
            sharding::OPTIONS.contains(&name) || property::is_of_tables(name),
            "the data that depends on the option",
        ),
    };
    Ok((!is_harmless).then_some(Deletion {
        what,
        condition: None,
    }))
}

/// Whether the second limit is at least the first. `None` is no limit.
fn is_no_lower<T: Ord>([old, new]: [Option<T>; 2]) -> bool {
    new.is_none_or(|new| old.is_some_and(|old| old <= new))
}

/// Whether the new definition of a time series keeps every row that the old one keeps, on any day.
fn keeps_rows(old: &Collection, new: &Collection) -> Result<bool> {
    let Some(new_retention) = timeseries::retention(new)? else {
        return Ok(true);
    };
    let Some(old_retention) = timeseries::retention(old)? else {
        return Ok(false);
    };
    let periods = [timeseries::period(old)?, timeseries::period(new)?];
    Ok(timeseries::time_column(old) == timeseries::time_column(new)
        && ends_no_later([old_retention, new_retention], periods))
}

/// Whether the oldest time that the second retention and period keep is never later than that of the first.
fn ends_no_later([old, new]: [Interval; 2], periods: [Option<Interval>; 2]) -> bool {
    let months = Interval {
        months: new.months.saturating_sub(old.months),
        ..Interval::default()
    };
    let rest = |own| Interval { months: 0, ..own }.span();
    let gain = months.span_min() + rest(new) - rest(old);
    // The old period has kept rows for up to its own length longer.
    gain >= match periods {
        [Some(old), Some(new)] if consists_of(new, old) => 0,
        [old, _] => old.map_or(0, Interval::span_max),
    }
}

/// Whether each bucket of the width `long` begins where one of the width `short` does. Buckets of months begin in one
/// January, and the others at one midnight.
fn consists_of(long: Interval, short: Interval) -> bool {
    match (long.months, short.months) {
        (0, 0) => long.span() % short.span() == 0,
        (_, 0) => i128::from(DAY_US) % short.span() == 0,
        (0, _) => false,
        (long, short) => long % short == 0,
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::datetime::parse_interval;

    use super::*;

    #[test]
    fn a_retention_is_harmless_only_if_it_is_on_every_day() {
        for (old, new, is_harmless) in [
            ("10 years", "3600 days", false),
            ("10 years", "3652 days", false),
            ("10 years", "3653 days", true),
            ("30 days", "1 month", false),
            ("28 days", "1 month", true),
            ("1 year", "13 months", true),
            ("1 day", "24 hours", true),
            ("30 days/1000 years", "30 days", false),
            ("30 days/1 day", "31 days", true),
            ("30 days", "30 days/1 week", true),
            ("30 days/1 hour", "30 days/1 month", true),
            ("30 days/1 week", "30 days/1 month", false),
            ("30 days/2 days", "30 days/3 days", false),
            ("30 days/1 month", "30 days/1 year", true),
            ("30 days/1 month", "30 days/60 days", false),
        ] {
            let part = |text: &str, at| parse_interval(text.split('/').nth(at)?).ok();
            let retentions = [old, new].map(|text| part(text, 0).expect("an interval"));
            let periods = [old, new].map(|text| part(text, 1));
            assert_eq!(
                ends_no_later(retentions, periods),
                is_harmless,
                "{old} to {new}"
            );
        }
    }
}
