//! Runs the queries that check written rows against row policies with subqueries and check options of views.

use arrow::array::RecordBatch;
use nodedb_bridge::plan::{Expected, RowAction, RowWrite, StagedRow};
use nodedb_planner::plan::trigger::batch_of;
use nodedb_planner::plan::{CheckQueries, Checked, CheckedRows, Command};
use nodedb_types::trigger::Event;
use nodedb_types::{Result, Value, budget, threshold};

use crate::execute::read;
use crate::transaction::StatementContext;
use crate::transaction::routine_calls::RoutineCalls;

/// Bytes of rows that one query checks, about. They are copied for it.
const CHUNK_BYTES: usize = 4 << 20;
const HIDDEN_ROWS_HINT: &str = "If this row depends on an earlier row of the statement, write it in a later statement. \
    In a restricted session, a row grants nothing until it has passed its AFTER triggers and exclusion constraints.";

/// Checks the rows that an `INSERT` proposes against row policies and the check options of views.
pub(super) async fn proposed(
    context: &StatementContext,
    checks: &CheckQueries,
    writes: &[RowWrite],
) -> Result<()> {
    let rows = writes.iter().filter_map(|write| match &write.action {
        RowAction::Insert { row, .. } | RowAction::Put { row } => Some(&**row),
        RowAction::Rewrite(_) => None,
    });
    encoded(context, checks, Checked::Proposed, rows).await
}

/// Checks row policies and view check options on the existing rows that an upsert conflicts with. This happens before any
/// expression of the upsert sees those rows.
pub(super) async fn conflicting(
    context: &StatementContext,
    checks: &CheckQueries,
    existing: &[RecordBatch],
) -> Result<()> {
    let kind = Checked::Conflicting;
    for batch in existing.iter().filter(|_| checks.covers(kind)) {
        run(context, checks, kind, CheckedRows::Batch(batch.clone())).await?;
    }
    Ok(())
}

/// Checks row policies and view check options on a command's rows, before the rows are sent to their cores.
pub(super) async fn staged(
    context: &StatementContext,
    checks: &CheckQueries,
    command: Command,
    rows: &[StagedRow],
) -> Result<()> {
    // A change of a key stages a row that does not exist yet. In an upsert, it follows the deletion of the old key.
    let kind_of = |at: usize| match (command, rows[at].expected) {
        (Command::Update, _) | (_, Expected::Version { .. }) => Checked::Updated,
        (Command::Insert, _) if at > 0 && rows[at - 1].row.is_none() => Checked::Updated,
        (_, Expected::Absent) => Checked::Inserted,
    };
    for kind in [Checked::Inserted, Checked::Updated] {
        let own = (0..rows.len())
            .filter(|at| kind_of(*at) == kind)
            .map(|at| &rows[at]);
        encoded(context, checks, kind, own.filter_map(|r| r.row.as_deref())).await?;
    }
    Ok(())
}

/// Checks the new `values` of a row that will not be written. `event` tells whether it was to be inserted or updated.
pub(super) async fn unwritten(
    context: &StatementContext,
    checks: &CheckQueries,
    event: Event,
    values: &[Value],
) -> Result<()> {
    let kinds = match event {
        Event::Insert => &[Checked::Proposed, Checked::Inserted][..],
        _ => &[Checked::Updated],
    };
    for kind in kinds.iter().filter(|kind| checks.covers(**kind)) {
        let row = budget::scope(|| batch_of(checks.collection.types(), [values]))?;
        run(context, checks, *kind, CheckedRows::Batch(row)).await?;
    }
    Ok(())
}

async fn encoded(
    context: &StatementContext,
    checks: &CheckQueries,
    kind: Checked,
    rows: impl Iterator<Item = &[u8]>,
) -> Result<()> {
    let mut rows = rows.peekable();
    while checks.covers(kind) && rows.peek().is_some() {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while let Some(row) = rows.next_if(|_| bytes < threshold(CHUNK_BYTES, 64)) {
            bytes += row.len();
            chunk.push(row.into());
        }
        run(context, checks, kind, CheckedRows::Encoded(chunk)).await?;
    }
    Ok(())
}

async fn run(
    context: &StatementContext,
    checks: &CheckQueries,
    kind: Checked,
    rows: CheckedRows,
) -> Result<()> {
    let mut context = context.clone();
    if let Some(unchecked) = (context.routines.as_ref()).and_then(RoutineCalls::unchecked_rows) {
        // Rows that can still be refused must not satisfy a policy (S1).
        let plan = checks.plan(kind, rows.clone())?;
        context.command = Some(unchecked.command.clone());
        let start = unchecked.command.again();
        let undo_point = start.cursor();
        unchecked.were_hidden.set(false);
        unchecked.is_checking.set(true);
        let found = Box::pin(read::collect(context.clone(), plan)).await;
        unchecked.is_checking.set(false);
        let verdict = checks.verify(kind, &found?);
        if !unchecked.were_hidden.get() {
            return verdict;
        }
        verdict.map_err(|failure| failure.with_hint(HIDDEN_ROWS_HINT))?;
        // They can violate a policy, such as one that limits a sum. So it must also hold with them. What its
        // functions have written must not count twice.
        if start
            .transaction
            .has_rows_from(start.transaction_ref.command)
        {
            Box::pin(start.transaction.undo(&undo_point, true)).await?;
        }
    }
    let found = Box::pin(read::collect(context, checks.plan(kind, rows)?)).await?;
    checks.verify(kind, &found)
}
