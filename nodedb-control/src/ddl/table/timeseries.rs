//! Options of tables with the engine `timeseries`: which column has the time, how long rows are kept, and whether
//! points are merged.

use nodedb_types::datetime::Interval;
use nodedb_types::schema::POINT_ID;
use nodedb_types::{Collection, Column, DataType, Engine, Failure, Result, SqlState, Value, text};

use super::columns::dropped;

/// The column with the time of a row.
pub const TIME_COLUMN: &str = "time_column";
/// The span of time whose rows expire together.
pub const PERIOD: &str = "period";
/// How old rows get.
pub const RETENTION: &str = "retention";
/// Whether a point in line protocol is merged with an earlier one that has the same tags and the same time.
pub const MERGE_POINTS: &str = "merge_points";

/// The column that a table gets whose rows have an age and no column for it.
const TIME: &str = "time";

fn option<'c>(collection: &'c Collection, name: &str) -> Option<&'c str> {
    let mut options = collection.options.iter();
    options
        .find(|(known, _)| known == name)
        .map(|(_, value)| &**value)
}

/// The position of the column with the time of a row.
pub fn time_column(collection: &Collection) -> Option<usize> {
    option(collection, TIME_COLUMN).and_then(|name| collection.column(name))
}

/// How old rows get, if that has a limit.
pub fn retention(collection: &Collection) -> Result<Option<Interval>> {
    interval(collection, RETENTION)
}

/// The length of a period, if rows are deleted by periods.
pub fn period(collection: &Collection) -> Result<Option<Interval>> {
    match interval(collection, PERIOD)? {
        Some(period) if period.months != 0 && (period.days != 0 || period.micros != 0) => {
            let message = "a period of months cannot have days or a time";
            Err(Failure::new(SqlState::InvalidParameterValue, message))
        }
        period => Ok(period),
    }
}

fn interval(collection: &Collection, name: &str) -> Result<Option<Interval>> {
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

/// A new table whose rows have an age gets a column with the time of their insert, unless the definition says which
/// column has the time.
pub fn complete(collection: &mut Collection) -> Result<()> {
    let is_aged = option(collection, RETENTION)
        .or(option(collection, PERIOD))
        .is_some();
    if collection.engine == Engine::Timeseries
        && is_aged
        && option(collection, TIME_COLUMN).is_none()
    {
        if collection.column(TIME).is_some() {
            let message =
                format!("it must be said whether the column \"{TIME}\" has the time of rows");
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

/// Checks the options of a table, and gives it the key of points or takes that away as they say. The rows of a table
/// whose key has changed must be written again.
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

/// The 0A000 for a primary key of a table that merges points.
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

/// Fails when the options of a time series do not fit its definition.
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
                let message = "rows without a time have no age";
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
                .with_hint("A time is timestamptz, timestamp or date."))
        }
    }
}

/// Options that mean the same once a column is called otherwise.
pub fn rename(collection: &mut Collection, old: &str, new: &str) {
    for (name, value) in &mut collection.options {
        if collection.engine == Engine::Timeseries && name == TIME_COLUMN && value == old {
            new.clone_into(value);
        }
    }
}
