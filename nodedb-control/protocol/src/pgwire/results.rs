//! Sends the results of a statement. The simple and the extended protocol share this code.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use arrow::array::RecordBatch;
use bytes::BytesMut;
use futures::future::{Either, select};
use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_transaction::node::Counters;
use nodedb_transaction::node::cancel::{after_shield, is_task_shielded};
use nodedb_types::{Failure, Result};

use super::frame::Format;
use super::reply;
use super::socket::{End, OUT_BYTES, Socket};
use super::value::{self, Form};

/// The reason why the handling of a client's message stopped early.
pub(super) enum Stop {
    /// An error that is reported to the client. The connection stays open.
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

/// Awaits `work`, or fails if the client disconnects first. Each time `work` is suspended, pending notices are sent to the
/// client.
pub(super) async fn watched<T>(
    socket: &mut Socket,
    mut work: Pin<&mut impl Future<Output = T>>,
) -> Result<T, End> {
    let notices = socket.notices.clone();
    loop {
        let next = poll_fn(|cx| match work.as_mut().poll(cx) {
            // A client that does not read them would stall a shielded call.
            Poll::Pending if notices.is_empty() || is_task_shielded() => Poll::Pending,
            Poll::Pending => Poll::Ready(None),
            Poll::Ready(output) => Poll::Ready(Some(output)),
        });
        let output = match select(next, pin!(after_shield(socket.gone()))).await {
            Either::Left((output, _)) => output,
            Either::Right(((), _)) => return Err(End::Gone),
        };
        socket.put_notices();
        if let Some(output) = output {
            return Ok(output);
        }
        Box::pin(socket.flush()).await?;
        // Work that has yielded would otherwise go on at once.
        tokio::task::yield_now().await;
    }
}

/// Runs `write`, which adds messages with rows of `execution` to `out`. If it is cancelled, none of them stays.
pub(super) fn put_rows<T>(
    execution: &Execution,
    out: &mut BytesMut,
    write: impl FnOnce(&mut BytesMut) -> Result<T>,
) -> Result<T> {
    let (start, mut has_returned) = (out.len(), false);
    let written = execution.encode(|| {
        let written = write(out);
        has_returned = true;
        written
    });
    if !has_returned {
        out.truncate(start);
    }
    written
}

/// Writes the whole result if it is a list of at most `limit` encoded rows, and returns their number.
pub(super) fn put_list(
    execution: &mut Execution,
    out: &mut BytesMut,
    form: Form<'_>,
    limit: u64,
) -> Result<Option<u64>> {
    let Some(rows) = execution.take_rows(limit) else {
        return Ok(None);
    };
    let columns = execution.columns.as_deref().unwrap_or_default();
    let mut scratch = String::new();
    put_rows(execution, out, |out| {
        let mut all = rows.iter();
        all.try_for_each(|row| value::data_row(out, row, columns, form, &mut scratch))
    })?;
    Ok(Some(rows.len() as u64))
}

/// Sends the first `count` rows of `batch`, which is the last result of [`Execution::next`] or the rest of that.
pub(super) async fn send_rows(
    socket: &mut Socket,
    execution: &Execution,
    batch: &RecordBatch,
    count: usize,
    form: Form<'_>,
    scratch: &mut String,
) -> Result<(), Stop> {
    if execution.is_slow() {
        return Box::pin(send_slow_row(socket, execution, batch.clone(), form)).await;
    }
    let columns = execution.columns.as_deref().unwrap_or_default();
    let mut from = 0;
    while from < count {
        let rows = from..count;
        from += put_rows(execution, &mut socket.out, |out| {
            value::data_rows(out, batch, columns, form, rows, OUT_BYTES, scratch)
        })?;
        socket.flush_if_full().await?;
    }
    Ok(())
}

/// Encodes the only row of `batch` on an offload thread, and sends it.
async fn send_slow_row(
    socket: &mut Socket,
    execution: &Execution,
    batch: RecordBatch,
    form: Form<'_>,
) -> Result<(), Stop> {
    let columns = execution.columns.clone().unwrap_or_default();
    let (formats, style, encoding) = (form.formats.to_vec(), form.style.clone(), form.encoding);
    let mut encoded = execution.encode_aside(move || {
        let form = Form {
            formats: &formats,
            style: &style,
            encoding,
        };
        let (mut out, mut scratch) = (BytesMut::new(), String::new());
        value::data_rows(
            &mut out,
            &batch,
            &columns,
            form,
            0..1,
            OUT_BYTES,
            &mut scratch,
        )?;
        Ok(out)
    });
    let row = watched(socket, Pin::new(&mut encoded)).await??;
    socket.out.unsplit(row);
    socket.flush_if_full().await?;
    Ok(())
}

/// Sends the rows of a statement, followed by its command tag. They are text, unless they come from a `BINARY` cursor.
pub(super) async fn show(
    socket: &mut Socket,
    session: &Session,
    execution: &mut Execution,
) -> Result<(), Stop> {
    let columns = execution.columns.clone();
    let mut sent = 0;
    if let Some(columns) = &columns {
        let formats = &[Format::Binary][..usize::from(execution.is_binary)];
        let form = Form::of(session, formats);
        reply::row_description(&mut socket.out, columns, formats, form.encoding);
        let mut scratch = String::new();
        if let Some(row) = execution.take_row() {
            put_rows(execution, &mut socket.out, |out| {
                value::data_row(out, &row, columns, form, &mut scratch)
            })?;
            socket.flush_if_full().await?;
            sent = 1;
        } else if let Some(rows) = put_list(execution, &mut socket.out, form, u64::MAX)? {
            socket.flush_if_full().await?;
            sent = rows;
        }
        loop {
            let Some(batch) = watched(socket, pin!(execution.next())).await?? else {
                break;
            };
            send_rows(
                socket,
                execution,
                &batch,
                batch.num_rows(),
                form,
                &mut scratch,
            )
            .await?;
            sent += batch.num_rows() as u64;
        }
    }
    check_alive(session, &execution.tag)?;
    count_rows(session, sent);
    complete(socket, &execution.tag, sent);
    Ok(())
}

/// Fails, ending the connection, if a query has terminated its own session. This keeps the query from being reported as
/// complete.
pub(super) fn check_alive(session: &Session, tag: &Tag) -> Result<(), End> {
    if matches!(tag, Tag::Rows(_)) && session.cancel().is_terminated() {
        Err(End::Broken(
            session
                .listener()
                .overflow()
                .unwrap_or_else(|| session.cancel().termination()),
        ))
    } else {
        Ok(())
    }
}

pub(super) fn count_rows(session: &Session, sent: u64) {
    Counters::add(&session.worker().node.counters.rows_sent, sent);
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

/// The result columns of a statement, as sent in its RowDescription.
pub(super) type Columns = Arc<[nodedb_expr::catalog::ResultColumn]>;
