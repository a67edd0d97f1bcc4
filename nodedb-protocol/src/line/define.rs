//! Creates the tables and columns that points need.

use std::sync::Arc;

use nodedb_query::catalog::{qualified, quoted};
use nodedb_types::name::RelationName;
use nodedb_types::schema::POINT_ID;
use nodedb_types::{Result, SqlState};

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
    columns: Vec<(String, &'static str)>,
}

fn type_of(field: &Field<'_>) -> &'static str {
    match field {
        Field::Float(_) => "double precision",
        Field::Integer(_) => "bigint",
        Field::Unsigned(_) => "numeric(20)",
        Field::Bool(_) => "boolean",
        Field::Text(_) => "text",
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
        let tags = point.tags.iter().map(|(name, _)| (name, "text"));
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
            let columns =
                columns.map(|(name, data_type)| format!(", {} {data_type}", quoted(name)));
            let create = format!(
                "CREATE TABLE IF NOT EXISTS {} ({TIME} timestamptz NOT NULL{}) \
                 WITH (engine = 'timeseries', time_column = '{TIME}', merge_points = true)",
                qualified(&name),
                columns.collect::<String>()
            );
            run(session, &create, unmade, (needed.measurement, None)).await?;
            continue;
        };
        for (column, data_type) in needed.columns {
            if table.target_column(&column).is_none() {
                let (table, quoted) = (qualified(&name), quoted(&column));
                let add =
                    format!("ALTER TABLE {table} ADD COLUMN IF NOT EXISTS {quoted} {data_type}");
                let what = (needed.measurement.clone(), Some(column));
                run(session, &add, unmade, what).await?;
            }
        }
    }
    Ok(())
}

/// Runs a statement; notes a failure that will come again.
async fn run(
    session: &mut Session,
    sql: &str,
    unmade: &mut Unmade,
    what: (String, Option<String>),
) -> Result<()> {
    let made = match session.prepare_text(sql, &[]) {
        Ok(Some(prepared)) => session.run(&prepared, &Arc::default()).await.map(|_| ()),
        Ok(None) => Ok(()),
        Err(failure) => Err(failure),
    };
    match made {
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
        Ok(()) => Ok(()),
    }
}
