//! The portion stage: inserts what the rows that `FOR PORTION OF` has changed had before and after the portion.

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::{Failure, Result, Value};

use super::tracked::Written;
use crate::execute::nested::{RunAs, Writer};
use crate::transaction::{Command, StatementContext};

/// Values that one `INSERT` has, unless a single row has more.
const VALUES_AT_A_TIME: usize = 2048;

/// Inserts the leftover rows of an update or delete with `FOR PORTION OF`. They cover the parts of each changed row's
/// period before and after the portion.
///
/// The inserts fire triggers and are checked by constraints. They add no new data, so they need no privilege.
pub(super) async fn insert_remainders(
    context: &StatementContext,
    command: &Command,
    written: &Written,
    [from, to]: &[Value; 2],
    writer: &mut impl Writer,
) -> Result<()> {
    let table = &written.collection;
    let period = table
        .properties
        .period
        .as_ref()
        .ok_or_else(|| Failure::internal("a portion of no period"))?;
    let [start, end] = period.columns;
    let columns: Vec<usize> = table
        .kept()
        .filter(|at| !table.columns[*at].is_generated)
        .collect();
    let mut values = Vec::new();
    for old in written
        .changes
        .iter()
        .filter_map(|change| change.before.as_ref())
    {
        let parts = [
            (is_before(&old.values[start], from), end, from),
            (is_before(to, &old.values[end]), start, to),
        ];
        for (_, cut, limit) in parts.into_iter().filter(|(exists, ..)| *exists) {
            values.extend(
                columns
                    .iter()
                    .map(|at| if *at == cut { limit } else { &old.values[*at] }),
            );
        }
    }
    let names = Sql::list(columns.iter().map(|at| Sql::name(&table.columns[*at].name)));
    for values in values.chunks((VALUES_AT_A_TIME / columns.len()).max(1) * columns.len()) {
        let row = |first: usize| {
            sql!(
                "({})",
                Sql::list((first + 1..=first + columns.len()).map(Sql::parameter))
            )
        };
        let rows = Sql::list((0..values.len()).step_by(columns.len()).map(row));
        let insert = sql!(
            "INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE VALUES {}",
            Sql::relation(&table.name),
            names,
            rows
        );
        let context = StatementContext {
            command: Some(command.again()),
            ..context.clone()
        };
        let run_as = RunAs::role_of(&context).with_table(&table.name);
        run_as
            .write(
                &context,
                &insert,
                values.iter().copied().cloned().collect(),
                writer,
            )
            .await?;
    }
    Ok(())
}

/// Compares two values of a period's type.
fn is_before(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Date(one), Value::Date(other)) => one < other,
        (Value::Timestamp(one), Value::Timestamp(other))
        | (Value::TimestampTz(one), Value::TimestampTz(other)) => one < other,
        _ => false,
    }
}
