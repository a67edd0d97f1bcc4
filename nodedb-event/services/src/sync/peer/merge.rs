//! Merges the rows of a reply in one transaction (M3).
//!
//! For each page of rows:
//!
//! 1. It reads the stored rows without locks. Most of an echo or of a resent bucket ends here.
//! 2. It locks the rows that change, and merges them again.
//! 3. Ordinary statements write them as the table's owner, so indexes, streams and live queries follow. They fire no
//!    synchronous triggers and pass no foreign keys.
//! 4. It replaces their stamps. That fails if a key without a row was written meanwhile.
//!
//! The merge never makes a client lose a deadlock. After a short wait it rolls back and begins again. If that keeps happening,
//! it locks the tables instead.
//!
//! If a table cannot store one of its rows, the merge begins again without that table.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::RowWrite;
use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::sync::{PAGE_ROWS, now_us};
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::transaction::{StatementContext, changed_meanwhile};
use nodedb_transaction::write::{self, WholeStatement};
use nodedb_types::limits::PEER_LOCK_WAIT_MS;
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState, Value, key};

use super::outcome::{Incoming, Outcome};
use super::table::{Compared, Stored};
use super::{NS_PER_MS, ROW_BYTES, compute, malformed, node_session};
use crate::json_size::decoded_bytes;
use crate::sync::{column, has_key, next_command};

/// The tries of one merge, before its failure is shown.
const ATTEMPTS_MAX: u32 = 6;
/// Every so many attempts lock whole tables.
const TABLE_LOCK_EVERY: u32 = 3;
/// Ends a statement whose checks or generated columns do not. Other merges wait for this one.
const STATEMENT_TIMEOUT: &str = "30s";
/// After a lack of memory, the pages get this many times smaller.
const PAGE_DIVISOR: usize = 16;
/// A page ends with the line that exceeds this size.
const PAGE_BYTES: usize = 1 << 20;
/// The parser may need many times the size of a line. From this size on, that memory is charged first.
const LONG_LINE_BYTES: usize = 64 << 10;
/// The numbers of rows that one statement writes. They are few, so that the plans are cached.
const STATEMENT_ROWS: [usize; 3] = [64, 8, 1];
/// The most parameters of a statement with several rows.
const STATEMENT_VALUES_MAX: usize = 1024;

/// The rows of a reply.
pub(super) struct Received<'a> {
    /// Each table with the number of its lines.
    pub tables: Vec<(Arc<Compared>, usize)>,
    pub lines: &'a [u8],
}

/// The tables whose rows are not merged, each with the reason.
pub(super) type Skipped = BTreeMap<CollectionId, Failure>;

/// Merges the rows, and returns how many have changed anything. `is_current` says whether the peer and its tables still
/// have the definitions with which the rows were pulled. If not, it fails with 40001.
///
/// It leaves out the tables in `skipped`, and adds those that cannot store a row.
pub(super) async fn merge(
    worker: &Rc<Worker>,
    received: &Received<'_>,
    skipped: &mut Skipped,
    is_current: &dyn Fn() -> bool,
) -> Result<u64> {
    let (turn, mut attempt) = (worker.node.sync.merge_turn(worker.database()), 1);
    let mut page_rows = PAGE_ROWS;
    loop {
        let guard = turn.lock().await;
        let mut session = node_session(worker)?;
        session.set("statement_timeout", Some(STATEMENT_TIMEOUT), false)?;
        let locks_tables = attempt % TABLE_LOCK_EVERY == 0;
        let mut failed_table = None;
        let failure = match Box::pin(run(
            &mut session,
            received,
            skipped,
            &mut failed_table,
            locks_tables,
            page_rows,
            is_current,
        ))
        .await
        {
            Ok(changed) => return session.commit_block().await.map(|()| changed),
            Err(failure) => failure,
        };
        session.roll_back_block().await;
        drop((session, guard));
        // The stored rows of a page can be far larger than its lines, which may be tombstones.
        if failure.code() == SqlState::OutOfMemory && page_rows > 1 {
            page_rows = page_rows.div_ceil(PAGE_DIVISOR);
            continue;
        }
        use SqlState::{DeadlockDetected, LockNotAvailable, SerializationFailure};
        let is_transient = matches!(
            failure.code(),
            DeadlockDetected | LockNotAvailable | SerializationFailure
        );
        if let Some(table) = failed_table.filter(|_| !is_transient && is_current()) {
            skipped.insert(table, failure);
            continue;
        }
        if !is_transient || attempt == ATTEMPTS_MAX || !is_current() {
            return Err(failure);
        }
        let pause_ns = u64::from(attempt) * PEER_LOCK_WAIT_MS * NS_PER_MS / 10;
        worker
            .runtime
            .sleep_until(worker.runtime.now_ns() + pause_ns)
            .await;
        attempt += 1;
    }
}

/// Makes one attempt, up to the commit. Sets `failed_table` if it fails in the rows of a table.
async fn run(
    session: &mut Session,
    received: &Received<'_>,
    skipped: &Skipped,
    failed_table: &mut Option<CollectionId>,
    locks_tables: bool,
    page_rows: usize,
    is_current: &dyn Fn() -> bool,
) -> Result<u64> {
    session.begin_block(Modes {
        isolation: Some(Isolation::ReadCommitted),
        is_read_only: Some(false),
        ..Modes::default()
    })?;
    let mut memory = Charge::new(session.account());
    memory.add(received.lines.len())?;
    let context = next_command(session);
    let command = context.require_command()?;
    command.transaction.deferred.replay.is_pull.set(true);
    let node = context.worker.node.clone();
    let _yielding = node.victims.mark_yielding(command.transaction_ref.txn);
    for (compared, rows) in &received.tables {
        if *rows == 0 || skipped.contains_key(&compared.table.id) {
            continue;
        }
        if locks_tables {
            table::take(&context, command, compared.table.id).await?;
        } else {
            table::share(&context, compared.table.id).await?;
        }
    }
    drop(context);
    let check_current = || is_current().then_some(()).ok_or_else(changed_meanwhile);
    check_current()?;
    let (mut lines, mut changed) = (received.lines.split(|byte| *byte == b'\n'), 0);
    for (compared, rows) in &received.tables {
        if skipped.contains_key(&compared.table.id) {
            lines.by_ref().take(*rows).for_each(drop);
            continue;
        }
        let mut left = *rows;
        while left > 0 {
            let (mut page, mut bytes) = (Vec::new(), 0);
            while page.len() < left.min(page_rows) && bytes < PAGE_BYTES {
                let line = lines.next().ok_or_else(malformed)?;
                bytes += line.len();
                page.push(line.to_vec());
            }
            left -= page.len();
            let merged = Box::pin(merge_page(session, compared, page)).await;
            changed += merged.map_err(|failure| {
                *failed_table = Some(compared.table.id);
                in_table(&compared.table, failure)
            })?;
        }
    }
    check_current().map(|()| changed)
}

fn in_table(table: &Collection, failure: Failure) -> Failure {
    let detail = failure
        .detail()
        .map(|text| format!(". {}", text.trim_end_matches('.')));
    let (name, detail) = (table.name.wanted(), detail.unwrap_or_default());
    let message = format!(
        "cannot merge into table \"{name}\": {}{detail}",
        failure.message()
    );
    Failure::received(failure.sqlstate(), message)
}

async fn merge_page(
    session: &mut Session,
    compared: &Arc<Compared>,
    lines: Vec<Vec<u8>>,
) -> Result<u64> {
    let mut memory = Charge::new(session.account());
    for line in lines.iter().filter(|line| line.len() > LONG_LINE_BYTES) {
        memory.add(2 * line.len() + decoded_bytes(line, usize::MAX))?;
    }
    let bytes = lines.iter().map(|line| ROW_BYTES + line.len()).sum();
    let (own, now_us) = (compared.clone(), now_us(session.worker()));
    let page = compute(session, bytes, move || {
        let (mut keys, mut page) = (BTreeSet::new(), Vec::new());
        for line in lines {
            let row = Incoming::parse(&own, &line, now_us)?;
            if !keys.insert(key::of_all(&row.key)?) {
                return Err(malformed());
            }
            page.push(row);
        }
        Ok(Arc::<[Incoming]>::from(page))
    });
    let page = page.await?;
    let all = (0..page.len()).collect();
    let (mut outcomes, mut conflicts) = decide(session, compared, (&page, bytes), all).await?;
    let stored = Vec::from_iter(
        outcomes
            .extract_if(.., |own| own.has_row)
            .map(|own| own.index),
    );
    if !stored.is_empty() {
        let keys = stored.iter().map(|at| key::of_all(&page[*at].key));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
        write::sync::lock(&next_command(session), &compared.table, &keys).await?;
        conflicts.retain(|(index, _)| stored.binary_search(index).is_err());
        let again = decide(session, compared, (&page, bytes), stored).await?;
        outcomes.extend(again.0);
        conflicts.extend(again.1);
    }
    let (context, conflicts) = (
        next_command(session),
        conflicts.into_iter().map(|(_, row)| row),
    );
    write::sync::put(&context, context.require_command()?, conflicts.collect()).await?;
    drop(context);
    let changed = outcomes.len() as u64;
    if changed > 0 {
        store(session, compared, outcomes).await?;
    }
    Ok(changed)
}

/// Reads the rows at these indexes of a page, and returns the changes to them, and the conflicts with their indexes.
async fn decide(
    session: &Session,
    compared: &Arc<Compared>,
    (page, bytes): (&Arc<[Incoming]>, usize),
    indexes: Vec<usize>,
) -> Result<(Vec<Outcome>, Vec<(usize, RowWrite)>)> {
    let keys = indexes.iter().map(|at| page[*at].key.clone()).collect();
    let stored = compared.look_up(session, keys).await?;
    let bytes = bytes + stored.iter().map(Stored::bytes).sum::<usize>();
    let (compared, page, now_us) = (compared.clone(), page.clone(), now_us(session.worker()));
    compute(session, bytes, move || {
        let (mut outcomes, mut conflicts) = (Vec::new(), Vec::new());
        for (at, stored) in indexes.into_iter().zip(stored) {
            outcomes.extend(Outcome::new(
                &compared,
                (at, &page[at]),
                stored,
                now_us,
                &mut conflicts,
            )?);
        }
        Ok((outcomes, conflicts))
    })
    .await
}

async fn store(session: &mut Session, compared: &Compared, outcomes: Vec<Outcome>) -> Result<()> {
    let table = &*compared.table;
    let (mut deleted, mut inserted, mut updated) =
        (Vec::new(), Vec::new(), BTreeMap::<_, Vec<_>>::new());
    let mut merged = Vec::new();
    for outcome in outcomes {
        deleted.extend(outcome.deletes.then(|| outcome.merged.key.clone()));
        inserted.extend(outcome.insert);
        if let Some((changed, values)) = outcome.update {
            updated.entry(changed).or_default().push(values);
        }
        merged.push(outcome.merged);
    }
    write_rows(session, table, deleted, &|rows| delete(table, rows)).await?;
    let columns = &compared.selected[..table.key.len() + compared.fields.len()];
    write_rows(session, table, inserted, &|rows| {
        upsert(table, columns, &[], rows)
    })
    .await?;
    for (changed, values) in updated {
        let statement = |rows| upsert(table, &compared.selected, &changed, rows);
        write_rows(session, table, values, &statement).await?;
    }
    write::peer::store_merged(&next_command(session), table, merged).await
}

fn delete(table: &Collection, rows: usize) -> Sql {
    let condition = match table.key[..] {
        [at] => sql!(
            "{} IN ({})",
            column(table, at),
            Sql::list((1..=rows).map(Sql::parameter))
        ),
        _ => Sql::join(
            " OR ",
            (0..rows).map(|row| has_key(table, 1 + row * table.key.len())),
        ),
    };
    sql!(
        "DELETE FROM {} WHERE {}",
        Sql::relation(&table.name),
        condition
    )
}

/// Builds the statement that inserts rows with these columns, or assigns the `changed` columns of rows that exist.
fn upsert(table: &Collection, columns: &[usize], changed: &[usize], rows: usize) -> Sql {
    let names = |columns: &[usize]| Sql::list(columns.iter().map(|at| column(table, *at)));
    let tuple = |row: usize| {
        let parameters = (1..=columns.len()).map(|at| Sql::parameter(row * columns.len() + at));
        sql!("({})", Sql::list(parameters))
    };
    let assignment = |at: &usize| sql!("{} = excluded.{}", column(table, *at), column(table, *at));
    let action = match changed {
        [] => sql!("NOTHING"),
        _ => sql!("UPDATE SET {}", Sql::list(changed.iter().map(assignment))),
    };
    sql!(
        "INSERT INTO {} AS target ({}) VALUES {} ON CONFLICT ({}) DO {}",
        Sql::relation(&table.name),
        names(columns),
        Sql::list((0..rows).map(tuple)),
        names(&table.key),
        action,
    )
}

/// Runs the statements that `statement` builds for a number of rows, until they have had all `rows` as their parameters.
async fn write_rows(
    session: &mut Session,
    table: &Collection,
    rows: Vec<Vec<Value>>,
    statement: &dyn Fn(usize) -> Sql,
) -> Result<()> {
    let (width, mut rows) = (rows.first().map_or(0, Vec::len), rows.into_iter());
    for count in STATEMENT_ROWS {
        if rows.len() < count || count > 1 && count * width > STATEMENT_VALUES_MAX {
            continue;
        }
        let (statement, run_as) = (statement(count), RunAs::owner_of(table));
        while rows.len() >= count {
            let (parameters, deadline) = (
                rows.by_ref().take(count).flatten().collect(),
                session.deadline(),
            );
            let write = async |context: StatementContext| {
                Box::pin(run_as.write(&context, &statement, parameters, &mut WholeStatement)).await
            };
            session
                .run_restricted(run_as.role(), &deadline, write)
                .await?;
        }
    }
    Ok(())
}
