//! Creates the tables and columns that points need.

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::name::RelationName;
use nodedb_types::schema::POINT_ID;
use nodedb_types::{DataType, Result, SqlState};

use super::decode::{Field, Lines, Point};
use super::{Target, Unmade};
use nodedb_control::session::Session;

/// Lines after which other sessions have their turn.
const LINES_AT_A_TIME: u64 = 128;

/// The column with the time in a table that is created here.
const TIME: &str = "time";

/// What a measurement needs.
struct Needed {
    measurement: String,
    /// Columns with their types, in the order in which they are met.
    columns: Vec<(String, DataType)>,
}

fn type_of(field: &Field<'_>) -> DataType {
    match field {
        Field::Float(_) => DataType::Float8,
        Field::Integer(_) => DataType::Int8,
        Field::Unsigned(_) => DataType::Numeric(Some((20, 0))),
        Field::Bool(_) => DataType::Bool,
        Field::Text(_) => DataType::Text(None),
    }
}

/// Creates what the points of a text need and what does not exist. What cannot be created is noted with the reason.
pub(super) async fn missing(
    session: &mut Session,
    target: &Target,
    text: &str,
    unmade: &mut Unmade,
) -> Result<()> {
    let mut all: Vec<Needed> = Vec::new();
    let (mut lines, mut point) = (Lines::new(text), Point::default());
    let mut read = 0u64;
    while let Some(decoded) = lines.next(&mut point) {
        read += 1;
        if read.is_multiple_of(LINES_AT_A_TIME) {
            tokio::task::yield_now().await;
        }
        if decoded.is_err() {
            continue;
        }
        let known = all
            .iter()
            .position(|needed| needed.measurement == point.measurement);
        let at = known.unwrap_or_else(|| {
            all.push(Needed {
                measurement: point.measurement.to_string(),
                columns: Vec::new(),
            });
            all.len() - 1
        });
        let columns = &mut all[at].columns;
        let tags = point
            .tags
            .iter()
            .map(|(name, _)| (name, DataType::Text(None)));
        let fields = point
            .fields
            .iter()
            .map(|(name, field)| (name, type_of(field)));
        for (name, data_type) in tags.chain(fields) {
            if !columns.iter().any(|(known, _)| known == name) {
                columns.push((name.to_string(), data_type));
            }
        }
    }
    for needed in all {
        let name = RelationName::new(&target.schema, &*needed.measurement);
        let table = session.catalog().collection(&name).cloned();
        let Some(table) = table else {
            let columns = needed.columns.iter();
            let columns = columns.filter(|(name, _)| name != TIME && name != POINT_ID);
            let columns = columns.map(|(name, data_type)| definition(name, data_type));
            let time = sql!("{} timestamptz NOT NULL", Sql::name(TIME));
            let create = sql!(
                "CREATE TABLE IF NOT EXISTS {} ({}) \
                 WITH (engine = 'timeseries', time_column = {}, merge_points = true)",
                Sql::relation(&name),
                Sql::list(std::iter::once(time).chain(columns)),
                Sql::string(TIME),
            );
            run(session, &create, unmade, (needed.measurement, None)).await?;
            continue;
        };
        for (column, data_type) in needed.columns {
            if table.target_column(&column).is_none() {
                let add = sql!(
                    "ALTER TABLE {} ADD COLUMN IF NOT EXISTS {}",
                    Sql::relation(&name),
                    definition(&column, &data_type),
                );
                let what = (needed.measurement.clone(), Some(column));
                run(session, &add, unmade, what).await?;
            }
        }
    }
    Ok(())
}

fn definition(column: &str, data_type: &DataType) -> Sql {
    sql!("{} {}", Sql::name(column), Sql::data_type(data_type))
}

/// Runs a statement; notes a failure that will come again.
async fn run(
    session: &mut Session,
    statement: &Sql,
    unmade: &mut Unmade,
    what: (String, Option<String>),
) -> Result<()> {
    match session.run_built(statement, &[]).await {
        Err(failure) if failure.retry() => Ok(()),
        Err(failure) => match failure.code() {
            SqlState::DiskFull
            | SqlState::OutOfMemory
            | SqlState::ReadOnly
            | SqlState::QueryCanceled
            | SqlState::AdminShutdown => Err(failure),
            _ => {
                unmade.insert(what, failure);
                Ok(())
            }
        },
        Ok(_) => Ok(()),
    }
}
