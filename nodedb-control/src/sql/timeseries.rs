//! Options of tables with the engine `timeseries`: which column has the time, and how long rows are kept.

use nodedb_types::datetime::Interval;
use nodedb_types::{Collection, Column, DataType, Engine, Failure, Result, SqlState, Value, text};

/// The column with the time of a row.
pub const TIME_COLUMN: &str = "time_column";
/// The span of time whose rows expire together.
pub const PERIOD: &str = "period";
/// How old rows get.
pub const RETENTION: &str = "retention";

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
    check(collection)
}

/// Fails when the options of a time series do not fit its definition.
pub fn check(collection: &Collection) -> Result<()> {
    if collection.engine != Engine::Timeseries {
        return Ok(());
    }
    period(collection)?;
    retention(collection)?;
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
    match collection.columns[at].data_type {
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
