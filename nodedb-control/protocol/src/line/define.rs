//! Creates the tables and columns that points need.

use std::collections::{HashMap, HashSet};

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::name::RelationName;
use nodedb_types::schema::POINT_ID;
use nodedb_types::{DataType, Failure, Result, SqlState};

use super::decode::{Field, Lines, Point};
use super::{Target, Unmade};
use nodedb_control::session::Session;

/// Lines after which other sessions have their turn.
const LINES_AT_A_TIME: u64 = 128;
/// The columns that one text may add to all tables together.
const NEW_COLUMNS_MAX: usize = 20_000;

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

/// The tables and columns that the points of a text need and that do not exist. Fails with 54000 if they are too many.
async fn find_missing(session: &Session, target: &Target, text: &str) -> Result<Vec<Needed>> {
    let catalog = session.catalog();
    let mut all: Vec<Needed> = Vec::new();
    let mut positions: HashMap<String, usize> = HashMap::new();
    let mut noted = HashSet::new();
    let (mut lines, mut point) = (Lines::new(text), Point::default());
    let mut read = 0;
    while let Some(decoded) = lines.next(&mut point) {
        read += point.cost();
        if read >= LINES_AT_A_TIME {
            read = 0;
            tokio::task::yield_now().await;
        }
        if decoded.is_err() {
            continue;
        }
        let at = *positions
            .entry(point.measurement.to_string())
            .or_insert_with_key(|name| {
                all.push(Needed {
                    measurement: name.clone(),
                    columns: Vec::new(),
                });
                all.len() - 1
            });
        let table = catalog.collection(&RelationName::new(&target.schema, &*point.measurement));
        let tags = point
            .tags
            .iter()
            .map(|(name, _)| (name, DataType::Text(None)));
        let fields = point
            .fields
            .iter()
            .map(|(name, field)| (name, type_of(field)));
        for (name, data_type) in tags.chain(fields) {
            if table.is_none_or(|table| table.target_column(name).is_none())
                && noted.insert((at, name.clone()))
            {
                all[at].columns.push((name.to_string(), data_type));
            }
        }
        if noted.len() > NEW_COLUMNS_MAX {
            let message = format!("the points need more than {NEW_COLUMNS_MAX} new columns");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Send fewer lines at a time."));
        }
    }
    Ok(all)
}

/// Creates the missing tables and columns that the points in `text` need. Those that cannot be created are recorded in
/// `unmade`, with the reason.
pub(super) async fn missing(
    session: &mut Session,
    target: &Target,
    text: &str,
    unmade: &mut Unmade,
) -> Result<()> {
    for needed in find_missing(session, target, text).await? {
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
    // A statement that is refused may never wait.
    tokio::task::yield_now().await;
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
