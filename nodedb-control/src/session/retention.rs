//! Deletes rows of time series that are older than their table keeps them.
//!
//! A task of the first worker looks at every table from time to time. Rows go by ordinary `DELETE` statements, so
//! indexes, change streams and foreign keys see what they always see. Each statement takes a span of time with a bounded
//! number of rows, so that none holds locks or memory for long. Packed rows outside of the span are skipped by
//! the bounds of their times. With a `period`, rows stay until their whole period is too old.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nodedb_query::catalog::{qualified, quoted};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Collection, CollectionId, DataType, Engine, Result, Value, text};

use super::Session;
use super::activity::Origin;
use crate::node::Worker;
use crate::shutdown::Stage;
use crate::sql::timeseries;

/// How often it is asked which tables are due.
const PAUSE: Duration = Duration::from_secs(1);
/// A table is looked at when a hundredth of its retention has passed, but not more often than this and not less often
/// than the next.
const LEAST_US: i64 = 1_000_000;
const MOST_US: i64 = 60_000_000;
/// Rows that one statement deletes, if their times differ.
const ROWS_AT_A_TIME: i64 = 20_000;

/// Works until the node stops.
pub async fn keep(worker: Rc<Worker>) {
    let mut due: HashMap<CollectionId, i64> = HashMap::new();
    loop {
        let now = worker.node.clock.time().unix_ms() as i64 * 1000;
        let catalog = worker.node.catalog.load();
        let tables = catalog.all_collections();
        let tables = tables.filter(|table| table.engine == Engine::Timeseries);
        let tables: Vec<Arc<Collection>> = tables.cloned().collect();
        due.retain(|id, _| tables.iter().any(|table| table.id == *id));
        for table in tables {
            let Ok(Some(kept)) = timeseries::retention(&table) else {
                continue;
            };
            if due.get(&table.id).is_some_and(|due| now < *due) {
                continue;
            }
            let pause = (kept.span() / 100).clamp(i128::from(LEAST_US), i128::from(MOST_US));
            due.insert(table.id, now + pause as i64);
            if let Err(failure) = clean(&worker, &table).await {
                // A full disk or a table that is changed, for example: it is tried again.
                tracing::warn!(table = %table.name, "old rows are not deleted: {failure}");
            }
        }
        tokio::select! {
            // reason: nothing happens when a row gets too old.
            () = tokio::time::sleep(PAUSE) => {}
            () = worker.node.shutdown.reached(Stage::Stopping) => return,
        }
    }
}

/// Deletes the rows of a table that are too old now.
async fn clean(worker: &Rc<Worker>, table: &Collection) -> Result<()> {
    let (Some(time), Some(kept)) = (
        timeseries::time_column(table),
        timeseries::retention(table)?,
    ) else {
        return Ok(());
    };
    let (name, column) = (qualified(&table.name), quoted(&table.columns[time].name));
    let data_type = table.columns[time].data_type;
    let mut session = Session::of_node(worker, Origin::default())?;
    // One moment for all statements, and for rows that come meanwhile.
    let mut oldest = format!("now() - {}", literal(&Value::Interval(kept)));
    if let Some(period) = timeseries::period(table)? {
        oldest = format!(
            "time_bucket({}, {oldest})",
            literal(&Value::Interval(period))
        );
    }
    let oldest = format!("SELECT ({oldest})::{}", data_type.name());
    let oldest = ask(&mut session, &oldest, &[data_type]).await?.concat();
    // Upper bounds of the spans that are left, the earliest last. Each one halves the span before it.
    let mut ends: Vec<String> = oldest
        .iter()
        .map(|end| format!("< {}", literal(end)))
        .collect();
    while let Some(end) = ends.pop()
        && !worker.node.shutdown.has_begun()
    {
        let rows = format!("FROM {name} WHERE {column} {end}");
        let span = format!("SELECT count(*), min({column}), max({column}) {rows}");
        let span = ask(&mut session, &span, &[DataType::Int8, data_type, data_type]).await?;
        let [Value::Int8(count @ 1..), first, last] = &span.concat()[..] else {
            continue;
        };
        if *count > ROWS_AT_A_TIME && first != last {
            ends.extend([end, format!("<= {}", literal(&middle(first, last)))]);
        } else {
            ask(&mut session, &format!("DELETE {rows}"), &[]).await?;
        }
    }
    Ok(())
}

/// The time halfway between two different ones; it is before `last`.
fn middle(first: &Value, last: &Value) -> Value {
    match (first, last) {
        (Value::Date(a), Value::Date(b)) => Value::Date(a.midpoint(b - 1)),
        (Value::Timestamp(a), Value::Timestamp(b)) => Value::Timestamp(a.midpoint(b - 1)),
        (Value::TimestampTz(a), Value::TimestampTz(b)) => Value::TimestampTz(a.midpoint(b - 1)),
        _ => first.clone(),
    }
}

fn literal(value: &Value) -> String {
    let mut written = String::new();
    text::format(value, &mut written);
    let data_type = match value {
        Value::Date(_) => "date",
        Value::Interval(_) => "interval",
        Value::Timestamp(_) => "timestamp",
        _ => "timestamptz",
    };
    format!("{data_type} '{written}'")
}

/// Runs a statement; gives its rows.
async fn ask(session: &mut Session, sql: &str, types: &[DataType]) -> Result<Vec<Vec<Value>>> {
    let Some(prepared) = session.prepare_text(sql, &[])? else {
        return Ok(Vec::new());
    };
    let mut execution = session.run(&prepared, &Arc::default()).await?;
    let mut rows = Vec::new();
    while let Some(batch) = execution.next().await? {
        for row in 0..batch.num_rows() {
            let cells = types.iter().enumerate();
            let cells = cells.map(|(at, data_type)| value_at(batch.column(at), row, data_type));
            rows.push(cells.collect::<Result<Vec<Value>>>()?);
        }
    }
    Ok(rows)
}
