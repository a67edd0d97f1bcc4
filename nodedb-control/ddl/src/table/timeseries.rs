//! Options of tables with the engine `timeseries`: which column has the time, how long rows are kept, and whether
//! points are merged.

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::datetime::Interval;
use nodedb_types::schema::POINT_ID;
use nodedb_types::{Collection, Column, DataType, Engine, Failure, Result, SqlState, Value, text};

use super::columns::dropped;

/// The name of the option that says which column holds a row's time.
pub const TIME_COLUMN: &str = "time_column";
/// The name of a time series option. Retention divides time into spans of the length that this option gives, and
/// deletes the rows of a span together.
pub const PERIOD: &str = "period";
/// The name of the option that sets how long rows are kept.
pub const RETENTION: &str = "retention";
/// The name of the option that merges duplicate line protocol points. Duplicates have the same tags and time.
pub const MERGE_POINTS: &str = "merge_points";

/// The column that a table gets whose rows have an age and no column for it.
const TIME: &str = "time";

fn option<'c>(collection: &'c Collection, name: &str) -> Option<&'c str> {
    let mut options = collection.options.iter();
    options
        .find(|(known, _)| known == name)
        .map(|(_, value)| &**value)
}

/// Returns the position of a time series' time column, if it has one.
pub fn time_column(collection: &Collection) -> Option<usize> {
    option(collection, TIME_COLUMN).and_then(|name| collection.column(name))
}

/// Returns how long the rows of a time series are kept, or `None` if there is no limit.
pub fn retention(collection: &Collection) -> Result<Option<Interval>> {
    interval(collection, RETENTION)
}

/// Returns the `period` option of a time series, or `None` if it is not set. Retention divides time into spans of this
/// length, and deletes the rows of a span together.
pub fn period(collection: &Collection) -> Result<Option<Interval>> {
    match interval(collection, PERIOD)? {
        Some(period) if period.months != 0 && (period.days != 0 || period.micros != 0) => {
            let message = "a period of months cannot have days or a time";
            Err(Failure::new(SqlState::InvalidParameterValue, message))
        }
        period => Ok(period),
    }
}

/// Returns an expression for the oldest time that a time series keeps at `now`, in the type of its time column. It does not
/// depend on the session's time zone. `None` if the table has no retention.
pub fn oldest_kept(collection: &Collection, now: &Sql) -> Result<Option<Sql>> {
    let (Some(time), Some(retention)) = (time_column(collection), retention(collection)?) else {
        return Ok(None);
    };
    let literal = |interval| {
        let mut shown = String::new();
        text::format(&Value::Interval(interval), &mut shown);
        sql!("{}::interval", Sql::string(&shown))
    };
    let mut oldest = sql!("({} AT TIME ZONE 'UTC') - {}", now, literal(retention));
    if let Some(period) = period(collection)? {
        oldest = sql!("time_bucket({}, {})", literal(period), oldest);
    }
    Ok(Some(match collection.columns[time].data_type.unrounded() {
        DataType::TimestampTz => sql!("(({}) AT TIME ZONE 'UTC')", oldest),
        DataType::Date => sql!("({})::date", oldest),
        _ => oldest,
    }))
}

/// Returns the option `name`, which must be a positive interval.
pub(super) fn interval(collection: &Collection, name: &str) -> Result<Option<Interval>> {
    let Some(written) = option(collection, name) else {
        return Ok(None);
    };
    match text::parse(written, &DataType::Interval)? {
        // Months differ in length, so parts with different signs could add up to a time in the future.
        Value::Interval(Interval {
            months,
            days,
            micros,
        }) if months != 0 && (months < 0 || days < 0 || micros < 0) => {
            let message = format!("the {name} cannot have both months and a negative part");
            Err(Failure::new(SqlState::InvalidParameterValue, message))
        }
        Value::Interval(interval) if interval.span() > 0 => Ok(Some(interval)),
        _ => {
            let message = format!("the {name} must be longer than 0, not \"{written}\"");
            Err(Failure::new(SqlState::InvalidParameterValue, message))
        }
    }
}

/// Completes and validates the definition of a new time series. The options `retention` and `period` need a time
/// column. If one of them is set without `time_column`, this adds a timestamp column that defaults to `now()`.
pub fn complete(collection: &mut Collection) -> Result<()> {
    let is_aged = option(collection, RETENTION)
        .or(option(collection, PERIOD))
        .is_some();
    if collection.engine == Engine::Timeseries
        && is_aged
        && option(collection, TIME_COLUMN).is_none()
    {
        if collection.column(TIME).is_some() {
            let message = format!(
                "{TIME_COLUMN} must be specified, because the table has a column named \"{TIME}\""
            );
            return Err(Failure::new(SqlState::InvalidTableDefinition, message)
                .with_hint(format!("Add {TIME_COLUMN} = '{TIME}' to the options.")));
        }
        collection.columns.push(Column {
            not_null: true,
            default: Some("now()".to_owned()),
            ..Column::new(TIME, DataType::TimestampTz)
        });
        let time = (TIME_COLUMN.to_owned(), TIME.to_owned());
        collection.options.push(time);
        collection.options.sort();
    }
    apply(collection)
}

/// Validates the options of a time series, and adds or removes the hidden key that the option `merge_points` needs.
/// Line protocol points with the same tags and time get the same key. The caller must rewrite the table if the key has
/// changed.
pub fn apply(collection: &mut Collection) -> Result<()> {
    let mut options = collection.options.iter_mut();
    if let Some((_, value)) = options.find(|(name, _)| name == MERGE_POINTS) {
        let Ok(Value::Bool(is_on)) = text::parse(value, &DataType::Bool) else {
            let message = format!("invalid value for boolean option \"{MERGE_POINTS}\": {value}");
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        };
        *value = is_on.to_string();
    }
    let Some(time) = time_column(collection).filter(|_| merges_points(collection)) else {
        if let Some(at) = collection.point_id() {
            collection.columns[at] = dropped(at, DataType::Uuid);
            collection.key.clear();
        }
        return check(collection);
    };
    if collection.has_primary_key() {
        return Err(key_beside_points());
    }
    let point_id = collection.point_id().unwrap_or(collection.columns.len());
    if point_id == collection.columns.len() {
        collection.columns.push(Column {
            not_null: true,
            // A row that SQL inserts equals no point.
            default: Some("gen_random_uuid()".to_owned()),
            is_hidden: true,
            ..Column::new(POINT_ID, DataType::Uuid)
        });
    }
    collection.columns[time].not_null = true;
    collection.key = vec![time, point_id];
    check(collection)
}

fn merges_points(collection: &Collection) -> bool {
    option(collection, MERGE_POINTS) == Some("true")
}

/// Returns the 0A000 error for a time series that would have both a primary key and the option `merge_points`. That
/// option merges line protocol points that have the same tags and time.
pub fn key_beside_points() -> Failure {
    Failure::unsupported("a primary key in a table that merges points").with_hint(format!(
        "Use a unique constraint, or set {MERGE_POINTS} to false."
    ))
}

fn check_merging(collection: &Collection) -> Result<()> {
    if collection.column(POINT_ID).is_some() {
        let message = format!("column name \"{POINT_ID}\" conflicts with a system column name");
        return Err(Failure::new(SqlState::DuplicateColumn, message));
    }
    let time = time_column(collection).map(|at| collection.columns[at].data_type);
    if time == Some(DataType::Date) || option(collection, TIME_COLUMN).is_none() {
        let message = "merging points needs a time column of type timestamptz or timestamp";
        return Err(Failure::new(SqlState::InvalidTableDefinition, message));
    }
    Ok(())
}

/// Validates the options of a time series against its columns. For example, `retention` requires a `time_column`, which
/// must be a timestamp or a date. Other kinds of table always pass.
pub fn check(collection: &Collection) -> Result<()> {
    if collection.engine != Engine::Timeseries {
        return Ok(());
    }
    period(collection)?;
    retention(collection)?;
    if merges_points(collection) {
        check_merging(collection)?;
    }
    let Some(name) = option(collection, TIME_COLUMN) else {
        return match option(collection, RETENTION).or(option(collection, PERIOD)) {
            None => Ok(()),
            Some(_) => {
                let message = "retention and period require a time column";
                Err(Failure::new(SqlState::InvalidTableDefinition, message)
                    .with_hint(format!("Set {TIME_COLUMN} to the column with the time.")))
            }
        };
    };
    let table = &collection.name;
    let Some(at) = collection.column(name) else {
        let message = format!("the time column \"{name}\" of relation \"{table}\" does not exist");
        return Err(Failure::new(SqlState::UndefinedColumn, message));
    };
    match collection.columns[at].data_type.unrounded() {
        DataType::TimestampTz | DataType::Timestamp | DataType::Date => Ok(()),
        other => {
            let message = format!(
                "the time column \"{name}\" cannot be of type {}",
                other.name()
            );
            Err(Failure::new(SqlState::InvalidTableDefinition, message)
                .with_hint("The time column must be of type timestamptz, timestamp or date."))
        }
    }
}

/// Updates the option `time_column` of a time series when the column `old` is renamed to `new`.
pub fn rename(collection: &mut Collection, old: &str, new: &str) {
    for (name, value) in &mut collection.options {
        if collection.engine == Engine::Timeseries && name == TIME_COLUMN && value == old {
            new.clone_into(value);
        }
    }
}
