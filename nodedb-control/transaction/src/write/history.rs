//! The history stage: ends the versions of changed rows, and begins their new ones.
//!
//! 1. The current versions of the old rows are deleted, which returns when and by which role each began.
//! 2. They are inserted again as ended versions, together with the current versions of the new rows. A version that this
//!    transaction has begun was never visible, and is not inserted again.
//!
//! The locks of the table's rows cover their versions. See [`nodedb_types::history`] for the layout.

use std::collections::HashMap;

use arrow::array::AsArray;
use nodedb_bridge::plan::{OnConflict, OutputColumn, RowAction, RowWrite};
use nodedb_planner::plan::{Change, Watched};
use nodedb_types::arrow_map::value_at;
use nodedb_types::history::{
    COLUMNS, OPEN, PENDING_COMMIT, PENDING_US, START, START_COMMIT, START_ROLE,
};
use nodedb_types::{Collection, Failure, Result, SqlState, Value, key, row, threshold};

use super::unique::{put, put_returning};
use crate::persist::store;
use crate::transaction::{Command, StatementContext};

/// Changes that are encoded and sent before the worker's other tasks run.
const CHANGES_AT_A_TIME: usize = 1024;

/// The time, the commit and the role at which a version begins or ends.
type Edge = [Value; 3];

/// Records the changes of one write in the history of a system-versioned table. `changes` must hold the values of all
/// columns. Does nothing if the table is not system-versioned.
pub(super) async fn record(
    context: &StatementContext,
    command: &Command,
    table: &Collection,
    changes: &[Change],
) -> Result<()> {
    let Some(versioning) = &table.properties.versioning else {
        return Ok(());
    };
    wait_for_wall_clock(context).await?;
    let (history, first, types) = (versioning.history, versioning.first, table.types());
    let at_a_time = threshold(CHANGES_AT_A_TIME, 2);
    let role = context.info.acts_for.as_ref().unwrap_or(&context.info.user);
    let now: Edge = [
        Value::TimestampTz(PENDING_US),
        Value::Int8(PENDING_COMMIT),
        Value::Text(context.info.end_user.author(role)),
    ];
    let never: Edge = [Value::TimestampTz(OPEN), Value::Int8(OPEN), Value::Null];
    let insert = |row: &Watched, start: &Edge, end: &Edge, version: i64| {
        let mut values = row.values.to_vec();
        let own = start.iter().zip(end).flat_map(<[_; 2]>::from).cloned();
        values.splice(
            first..first + COLUMNS.len(),
            own.chain([Value::Int8(version)]),
        );
        let action = RowAction::Insert {
            row: row::encode(&values, &types)?.into(),
            on_conflict: OnConflict::Fail,
        };
        Ok::<_, Failure>(RowWrite {
            shard: context.shard_of(table, &row.key),
            key: version_key(&row.key, version)?,
            action,
        })
    };
    // All deletions come first, because a statement may give a key to another row than the one that had it.
    let (old, mut starts) = (
        changes.iter().filter_map(|change| change.before.as_ref()),
        HashMap::new(),
    );
    for rows in old.collect::<Vec<_>>().chunks(at_a_time) {
        let current = rows.iter().map(|row| {
            Ok(store::deletion(
                context.shard_of(table, &row.key),
                version_key(&row.key, 0)?,
            ))
        });
        let wanted = [START, START_COMMIT, START_ROLE];
        let output = wanted
            .map(|at| OutputColumn::Column(first + at))
            .into_iter()
            .chain([OutputColumn::Key])
            .collect();
        for batch in put_returning(
            context,
            command,
            history,
            current.collect::<Result<_>>()?,
            Some(output),
        )
        .await?
        {
            for (at, key) in batch
                .column(wanted.len())
                .as_binary::<i32>()
                .iter()
                .flatten()
                .enumerate()
            {
                let [time, commit, role] = [0, 1, 2]
                    .map(|column| value_at(batch.column(column), at, &COLUMNS[wanted[column]].1));
                starts.insert(Box::<[u8]>::from(key), [time?, commit?, role?]);
            }
        }
    }
    for changes in changes.chunks(at_a_time) {
        let mut versions = Vec::new();
        for Change { before, after } in changes {
            if let Some(row) = before {
                match starts.get(&version_key(&row.key, 0)?) {
                    Some([_, Value::Int8(PENDING_COMMIT), _]) => {}
                    Some(start @ [_, Value::Int8(commit), _]) => {
                        versions.push(insert(row, start, &now, *commit)?)
                    }
                    _ => return Err(no_current_version(table)),
                }
            }
            if let Some(row) = after {
                versions.push(insert(row, &now, &never, 0)?);
            }
        }
        put(context, command, history, versions).await?;
    }
    Ok(())
}

/// Waits for the end of a short lead of the commit clock, as after a failover. Versions get their times from it (T1).
async fn wait_for_wall_clock(context: &StatementContext) -> Result<()> {
    let Some(lead_ns) = context.worker.node.clock.short_lead_ns() else {
        return Ok(());
    };
    let runtime = &context.worker.runtime;
    let caught_up = runtime.sleep_until(runtime.now_ns() + lead_ns);
    context.deadline.guard(caught_up).await
}

fn no_current_version(table: &Collection) -> Failure {
    let name = &table.name;
    let message = format!("a row of table \"{name}\" has no current version in its history");
    Failure::new(SqlState::DataCorrupted, message)
}

/// The key of a version. Fails with 54000 if the key of its row leaves no room for it.
fn version_key(of_row: &[u8], version: i64) -> Result<Box<[u8]>> {
    let mut key = of_row.to_vec();
    key::encode(&Value::Int8(version), &mut key)?;
    key::check_length(&key)?;
    Ok(key.into())
}
