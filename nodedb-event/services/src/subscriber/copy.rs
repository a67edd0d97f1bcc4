//! The first copy of tables, and the `COPY` through which it and long runs of inserts are written.
//!
//! Each table is copied in one transaction, which also stores the position of the snapshot. The stream leaves out the table's
//! changes before that position. This rule serves a new subscription, a restart during its copy, and `REFRESH PUBLICATION`.

use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_control::session::copy::CopyIn;
use nodedb_ddl::publisher::Publisher;
use nodedb_ddl::publisher::tables::Published;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::subscription::Member;
use nodedb_transaction::node::subscriptions::Phase;
use nodedb_transaction::persist::subscription as stored;
use nodedb_transaction::random::random;
use nodedb_types::replication::PgLsn;
use nodedb_types::{Collection, Failure, Result, SqlState, threshold};

use super::attempt::{Attempt, unless_terminated};

/// A `COPY` that holds its rows, as one into a table with a history does, ends after so many bytes. Another one follows.
const HELD_BYTES_MAX: usize = 8 << 20;

/// Copies the tables that have no copy yet, all at one snapshot. Those that are altered just then get a later one.
pub(super) async fn run(attempt: &mut Attempt, publisher: &mut Publisher) -> Result<()> {
    let (own, cancel) = (attempt.definition.clone(), attempt.session.cancel().clone());
    loop {
        let is_due = |member: &&Member| attempt.state.start_of(member).is_none();
        let due = Vec::from_iter(own.tables.iter().filter(is_due));
        let Some(first) = due.first() else {
            return Ok(());
        };
        attempt.status.progress().phase = Phase::Copying(first.number);
        let slot = format!("ndb_copy_{:016x}", u64::from_le_bytes(random()?));
        let begun = async {
            let start = publisher.begin_snapshot(&slot).await?;
            let (mut all, mut held) = (publisher.tables(&own.publications).await?, Vec::new());
            for member in &due {
                let at = all.iter().position(|table| table.name == member.remote);
                let table = all.swap_remove(at.ok_or_else(|| not_published(member))?);
                if publisher.hold(&table).await? {
                    held.push((*member, table));
                }
            }
            Ok((start, held))
        };
        let (start, held) = unless_terminated(&cancel, begun).await?;
        if held.is_empty() {
            return Err(altered(first));
        }
        for (member, remote) in &held {
            attempt.status.progress().phase = Phase::Copying(member.number);
            copy_table(attempt, publisher, (member, remote), start).await?;
        }
        unless_terminated(&cancel, publisher.end_snapshot(&slot)).await?;
    }
}

fn altered(member: &Member) -> Failure {
    let message = format!(
        "table \"{}\" was altered on the publisher during its copy",
        member.remote
    );
    Failure::new(SqlState::SerializationFailure, message)
}

fn not_published(member: &Member) -> Failure {
    let message = format!("table \"{}\" is no longer published", member.remote);
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("Run ALTER SUBSCRIPTION ... REFRESH PUBLICATION.")
}

async fn copy_table(
    attempt: &mut Attempt,
    publisher: &mut Publisher,
    (member, remote): (&Member, &Published),
    start: PgLsn,
) -> Result<()> {
    let (status, cancel) = (attempt.status.clone(), attempt.session.cancel().clone());
    let table = attempt.lock(member).await?;
    let columns = remote.positions_in(&table)?;
    unless_terminated(&cancel, publisher.begin_copy(remote)).await?;
    // The progress shows rows as they arrive, and forgets them if the copy fails.
    let before = status.progress().rows_copied;
    let next = async |piece: &mut Vec<u8>| {
        let has_more = unless_terminated(&cancel, publisher.copy_piece(piece)).await?;
        if !has_more && !unless_terminated(&cancel, publisher.has_its_name(remote)).await? {
            return Err(altered(member));
        }
        let rows = piece.iter().filter(|byte| **byte == b'\n').count();
        status.progress().rows_copied += rows as u64;
        Ok(has_more)
    };
    let work = async |session: &mut Session| load(session, &table, &columns, next).await;
    let copied = async {
        attempt.session.as_owner(&table, work).await?;
        let row = stored::insert(attempt.definition.id, member.number, start.0)?;
        attempt.commit(attempt.state.position, Some(row)).await
    };
    (copied.await).inspect_err(|_| status.progress().rows_copied = before)?;
    attempt.state.copied.insert(member.number, start);
    let mut progress = status.progress();
    progress.state.copied.insert(member.number, start);
    (progress.failure, progress.failed_lsn) = (None, None);
    Ok(())
}

fn begin(session: &Session, table: &Arc<Collection>, columns: &[usize]) -> Result<CopyIn> {
    if columns.is_empty() {
        return session.copy_defaults(table.clone());
    }
    let names = Sql::list(columns.iter().map(|at| Sql::name(&table.columns[*at].name)));
    let statement = sql!("COPY {} ({}) FROM STDIN", Sql::relation(&table.name), names);
    let no_binary = |_: &[u8], _: &_, _| Err(Failure::internal("the rows are text"));
    let begun = session.copy_in(&statement.statement()?, no_binary)?;
    begun.ok_or_else(|| Failure::internal("a template is no COPY"))
}

/// Writes rows in the text format of `COPY` to these columns of a locked table. `next` appends more of the input to an empty
/// buffer, and returns false with the last piece.
pub(super) async fn load(
    session: &mut Session,
    table: &Arc<Collection>,
    columns: &[usize],
    mut next: impl AsyncFnMut(&mut Vec<u8>) -> Result<bool>,
) -> Result<()> {
    let (mut piece, mut has_more) = (Vec::new(), true);
    while has_more {
        let (mut copy, mut bytes) = (begin(session, table, columns)?, 0);
        let fed = async {
            loop {
                piece.clear();
                has_more = next(&mut piece).await?;
                copy.feed(&piece).await?;
                bytes += piece.len();
                let is_full = copy.holds_all_rows() && bytes >= threshold(HELD_BYTES_MAX, 1);
                if !has_more || is_full && piece.ends_with(b"\n") {
                    return Ok(());
                }
            }
        };
        let fed: Result<()> = fed.await;
        if let Err(failure) = fed {
            return Err(copy.give_up(failure).await);
        }
        copy.finish_in(session).await?;
    }
    Ok(())
}
