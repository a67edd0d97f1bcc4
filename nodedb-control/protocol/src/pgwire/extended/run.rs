//! Running a portal and sending its rows.

use std::pin::pin;
use std::rc::Rc;

use arrow::array::RecordBatch;
use nodedb_control::session::Session;
use nodedb_control::session::budget::refusal;
use nodedb_control::session::execution::Execution;
use nodedb_control::session::portal::read_cursor;
use nodedb_sql::parse::Statement;
use nodedb_types::{Failure, Result, SqlState};

use super::{Portal, Run};
use crate::pgwire::reply;
use crate::pgwire::results::{
    Stop, check_alive, complete, count_rows, put_list, put_rows, send_rows, watched,
};
use crate::pgwire::socket::Socket;
use crate::pgwire::value::{self, Form};

/// Runs or resumes a portal, and sends at most `rows_max` rows (0: all).
pub(in crate::pgwire) async fn execute(
    portal: &Rc<Portal>,
    rows_max: u32,
    socket: &mut Socket,
    session: &mut Session,
) -> Result<(), Stop> {
    let state = portal.run.replace(Run::Taken);
    if let Run::Cursor(name) = state {
        portal.run.replace(Run::Cursor(name.clone()));
        return Box::pin(execute_cursor(portal, &name, rows_max, socket, session)).await;
    }
    let Some(statement) = &portal.statement else {
        portal.run.replace(state);
        reply::empty(&mut socket.out, reply::EMPTY_QUERY);
        return Ok(());
    };
    let (mut execution, rest) = match state {
        Run::Waiting => {
            // A local change must last until the Sync, and an error before that must undo any change.
            // As in PostgreSQL, a pipeline is not enough for a cursor.
            let is_cursor = matches!(statement.parsed.statement, Statement::Cursor(_));
            if statement.parsed.changes_session() && !is_cursor {
                session.begin_implicit();
            }
            if rows_max > 0 && session.suspend_next(statement, true) {
                session.begin_implicit();
            }
            session.is_pausing = rows_max > 0 && session.is_in_transaction() && !statement.writes();
            let run = {
                let run = pin!(session.run(statement, &portal.parameters));
                watched(socket, run).await
            };
            session.is_pausing = false;
            session.end_suspending();
            let mut execution = run??;
            // Suspended portals would all compute at once, in one slot of the budget.
            if rows_max > 0 && session.principal().is_restricted() {
                let mut buffer = Box::pin(execution.buffer(session.account()));
                if let Err(failure) = watched(socket, buffer.as_mut()).await? {
                    return Err(Stop::Failed(refusal(session, failure).await));
                }
            }
            (execution, None)
        }
        Run::Open {
            execution, rest, ..
        } => (*execution, rest),
        Run::Ended { wrote: true, .. } | Run::Taken | Run::Cursor(_) => {
            return Err(Stop::Failed(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                "portal cannot be run anymore",
            )));
        }
        Run::Ended { tag, wrote } => {
            complete(socket, &tag, 0);
            portal.run.replace(Run::Ended { tag, wrote });
            return Ok(());
        }
    };
    let limit = match rows_max {
        0 => u64::MAX,
        n => u64::from(n),
    };
    if execution.is_suspended() {
        let deadline = session.deadline();
        let demand = pin!(session.demand(&mut execution, limit, &deadline));
        watched(socket, demand).await??;
    }
    let form = Form::of(session, &portal.formats);
    let (sent, rest) = if rest.is_none() && !execution.has_batches() {
        (row(form, &mut execution, socket)?, None)
    } else if let Some(sent) = put_list(&mut execution, &mut socket.out, form, limit)? {
        socket.flush_if_full().await?;
        (sent, None)
    } else {
        // On the heap, so that the read of a row is not moved about with room for it.
        Box::pin(rows(form, &mut execution, rest, limit, socket)).await?
    };
    check_alive(session, &execution.tag)?;
    count_rows(session, sent);
    portal.sent.set(portal.sent.get() + sent);
    if sent == limit {
        let _paused = session.pause()?;
        // The end is not known until another row is asked for, as in PostgreSQL.
        reply::empty(&mut socket.out, reply::PORTAL_SUSPENDED);
        let execution = Box::new(execution);
        portal.run.replace(Run::Open {
            execution,
            rest,
            _paused,
        });
        return Ok(());
    }
    complete(socket, &execution.tag, sent);
    portal.run.replace(Run::Ended {
        tag: execution.tag.clone(),
        wrote: statement.writes(),
    });
    Ok(())
}

/// Sends at most `rows_max` rows (0: all) of the SQL cursor `name`, in the formats of `portal`.
async fn execute_cursor(
    portal: &Portal,
    name: &str,
    rows_max: u32,
    socket: &mut Socket,
    session: &mut Session,
) -> Result<(), Stop> {
    let mut execution = watched(socket, pin!(read_cursor(session, name, rows_max))).await??;
    let form = Form::of(session, &portal.formats);
    let (sent, _) = rows(form, &mut execution, None, u64::MAX, socket).await?;
    count_rows(session, sent);
    if rows_max > 0 && sent == u64::from(rows_max) {
        reply::empty(&mut socket.out, reply::PORTAL_SUSPENDED);
    } else {
        complete(socket, &execution.tag, sent);
    }
    Ok(())
}

/// Sends the only row, if there is one; gives the number of rows.
fn row(form: Form<'_>, execution: &mut Execution, socket: &mut Socket) -> Result<u64> {
    let (Some(columns), Some(row)) = (execution.columns.clone(), execution.take_row()) else {
        return Ok(0);
    };
    let mut scratch = String::new();
    put_rows(execution, &mut socket.out, |out| {
        value::data_row(out, &row, &columns, form, &mut scratch)
    })?;
    Ok(1)
}

/// Sends up to `limit` rows; gives their number and what is left of the last batch.
async fn rows(
    form: Form<'_>,
    execution: &mut Execution,
    mut rest: Option<RecordBatch>,
    limit: u64,
    socket: &mut Socket,
) -> Result<(u64, Option<RecordBatch>), Stop> {
    if execution.columns.is_none() {
        return Ok((0, None));
    }
    let mut sent = 0;
    let mut scratch = String::new();
    while sent < limit {
        let batch = match rest.take() {
            Some(batch) => batch,
            None => match watched(socket, pin!(execution.next())).await?? {
                Some(batch) => batch,
                None => break,
            },
        };
        let wanted = (limit - sent).min(batch.num_rows() as u64) as usize;
        send_rows(socket, execution, &batch, wanted, form, &mut scratch).await?;
        sent += wanted as u64;
        if wanted < batch.num_rows() {
            rest = Some(batch.slice(wanted, batch.num_rows() - wanted));
        }
    }
    Ok((sent, rest))
}
