//! Sends the results of a statement. The simple and the extended protocol share this code.

use std::pin::{Pin, pin};
use std::sync::Arc;

use futures::future::{Either, select};
use nodedb_control::node::Counters;
use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_types::{Failure, Result, SqlState};

use super::reply::{self, Severity};
use super::socket::{End, OUT_BYTES, Socket};
use super::value::{self, Form};

/// Why a message's work stops.
pub(super) enum Stop {
    /// The client is told, and the connection goes on.
    Failed(Failure),
    End(End),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<End> for Stop {
    fn from(end: End) -> Stop {
        Stop::End(end)
    }
}

/// Awaits work unless the client goes away first.
pub(super) async fn watched<T>(
    socket: &mut Socket,
    work: Pin<&mut impl Future<Output = T>>,
) -> Result<T, End> {
    let gone = std::pin::pin!(socket.gone());
    match select(work, gone).await {
        Either::Left((output, _)) => Ok(output),
        Either::Right(((), _)) => Err(End::Gone),
    }
}

/// Sends notices, rows as text, and the tag.
pub(super) async fn show(
    socket: &mut Socket,
    session: &Session,
    execution: &mut Execution,
) -> Result<(), Stop> {
    notices(socket, session, execution);
    let columns = execution.columns.clone();
    let mut sent = 0;
    if let Some(columns) = &columns {
        reply::row_description(&mut socket.out, columns, &[]);
        let mut scratch = String::new();
        let form = Form {
            formats: &[],
            zone: session.time_zone(),
        };
        if let Some(row) = execution.take_row() {
            value::data_row(&mut socket.out, &row, columns, form, &mut scratch)?;
            socket.flush_if_full().await?;
            sent = 1;
        }
        while let Some(batch) = watched(socket, pin!(execution.next())).await?? {
            let mut from = 0;
            while from < batch.num_rows() {
                let rows = from..batch.num_rows();
                from += value::data_rows(
                    &mut socket.out,
                    &batch,
                    columns,
                    form,
                    rows,
                    OUT_BYTES,
                    &mut scratch,
                )?;
                socket.flush_if_full().await?;
            }
            sent += batch.num_rows() as u64;
        }
    }
    count_rows(session, sent);
    complete(socket, &execution.tag, sent);
    Ok(())
}

pub(super) fn notices(socket: &mut Socket, session: &Session, execution: &mut Execution) {
    for notice in execution.notices.drain(..) {
        let severity = match notice.code() {
            SqlState::ActiveTransaction | SqlState::NoActiveTransaction => Severity::Warning,
            _ => Severity::Notice,
        };
        if severity == Severity::Warning || session.settings.wants_notices() {
            reply::failure(&mut socket.out, severity, &notice, 0);
        }
    }
}

pub(super) fn count_rows(session: &Session, sent: u64) {
    Counters::add(&session.worker.node.counters.rows_sent, sent);
}

pub(super) fn complete(socket: &mut Socket, tag: &Tag, sent: u64) {
    match tag {
        Tag::Empty => reply::empty(&mut socket.out, reply::EMPTY_QUERY),
        Tag::Rows(word) => reply::rows_complete(&mut socket.out, word, sent),
        Tag::Changed("INSERT", rows) => reply::rows_complete(&mut socket.out, "INSERT 0", *rows),
        Tag::Changed(word, rows) => reply::rows_complete(&mut socket.out, word, *rows),
        Tag::Plain(word) => reply::command_complete(&mut socket.out, word),
    }
}

/// Columns of a statement as its description sends them.
pub(super) type Columns = Arc<[nodedb_query::catalog::ResultColumn]>;
