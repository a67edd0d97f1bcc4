//! The messages of `COPY … FROM STDIN` and `COPY … TO STDOUT`.

use std::pin::pin;

use bytes::BytesMut;
use nodedb_control::execute::bulk;
use nodedb_control::session::Session;
use nodedb_control::session::copy::{CopyIn, CopyOut, OutOptions, binary};
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_query::catalog::ResultColumn;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{Failure, Result, SqlState};

use super::encoding::Conversion;
use super::frame::{Format, Message};
use super::results::{Stop, complete, count_rows, show, watched};
use super::socket::{End, Socket};
use super::{reply, value};

/// Receives a COPY's data and runs it. Its messages are part of the statement; a Sync among them,
/// which clients send behind their Execute, means nothing.
pub(super) async fn copy(
    socket: &mut Socket,
    session: &mut Session,
    mut copy: CopyIn,
) -> Result<(), Stop> {
    let format = match copy.is_binary() {
        true => Format::Binary,
        false => Format::Text,
    };
    reply::copy_in(&mut socket.out, copy.columns(), format);
    let mut failed = None;
    let mut taken = 0;
    loop {
        let frame = socket.frame().await?;
        match frame.decode(socket.encoding) {
            Ok(Message::CopyData(data)) if failed.is_none() => {
                for piece in data.chunks(bulk::BYTES) {
                    failed = watched(socket, pin!(copy.feed(piece))).await?.err();
                    if failed.is_some() {
                        break;
                    }
                    taken += piece.len();
                    // A client that sends without a pause does not keep other sessions waiting.
                    if taken >= bulk::BYTES {
                        taken = 0;
                        tokio::task::yield_now().await;
                    }
                }
            }
            Ok(Message::CopyData(_) | Message::Flush | Message::Sync) => {}
            Ok(Message::CopyDone) => break,
            Ok(Message::CopyFail(why)) => {
                let failure = Failure::new(
                    SqlState::QueryCanceled,
                    format!("COPY from stdin failed: {why}"),
                );
                return Err(Stop::Failed(copy.give_up(failure).await));
            }
            Ok(Message::Terminate) => return Err(Stop::End(End::Gone)),
            // The client waits for an answer to that message and may never send a Sync, so the connection ends.
            Ok(_) => {
                let message = "unexpected message type during COPY from stdin";
                let failure = Failure::new(SqlState::ProtocolViolation, message);
                return Err(Stop::End(End::Broken(copy.give_up(failure).await)));
            }
            Err(failure) => failed = failed.or(Some(failure)),
        }
    }
    if let Some(failure) = failed {
        return Err(Stop::Failed(copy.give_up(failure).await));
    }
    let mut execution = watched(socket, pin!(copy.finish_in(session))).await??;
    show(socket, session, &mut execution).await
}

/// Sends the rows of a COPY.
pub(super) async fn copy_to(
    socket: &mut Socket,
    session: &Session,
    mut copy: CopyOut,
) -> Result<(), Stop> {
    let columns = copy.execution.columns.clone().unwrap_or_default();
    let OutOptions {
        dialect,
        has_header,
        quoted,
        encoding,
    } = &copy.options;
    let Some(dialect) = dialect else {
        return copy_binary(socket, session, copy.execution, &columns).await;
    };
    reply::copy_out(&mut socket.out, columns.len(), Format::Text);
    let mut line = Vec::new();
    if *has_header {
        let names = columns.iter().map(|column| Some(column.name.as_str()));
        dialect.write(names, &[], &mut line);
        put_line(socket, &line, *encoding)?;
    }
    let mut sent = 0;
    let mut cells: Vec<Option<String>> = vec![None; columns.len()];
    while let Some(batch) = watched(socket, pin!(copy.execution.next())).await?? {
        for row in 0..batch.num_rows() {
            for (at, cell) in cells.iter_mut().enumerate() {
                let array = batch.column(at);
                *cell = value::shown(array, row, &columns[at].data_type, session.style())?;
            }
            line.clear();
            dialect.write(cells.iter().map(Option::as_deref), quoted, &mut line);
            put_line(socket, &line, *encoding)?;
            socket.flush_if_full().await?;
        }
        sent += batch.num_rows() as u64;
    }
    reply::copy_done(&mut socket.out);
    count_rows(session, sent);
    complete(socket, &Tag::Changed("COPY", sent), sent);
    Ok(())
}

fn put_line(socket: &mut Socket, line: &[u8], encoding: Encoding) -> Result<()> {
    match encoding.is_unconverted() {
        true => reply::copy_data(&mut socket.out, line),
        false => reply::copy_data(&mut socket.out, &Conversion::ToClient(encoding).text(line)?),
    }
    Ok(())
}

/// Sends the rows of a COPY in the binary format.
async fn copy_binary(
    socket: &mut Socket,
    session: &Session,
    mut execution: Execution,
    columns: &[ResultColumn],
) -> Result<(), Stop> {
    reply::copy_out(&mut socket.out, columns.len(), Format::Binary);
    let mut sent = 0;
    // The header is in the message of the first row, as PostgreSQL sends it. Some clients rely on that.
    let mut row_bytes = BytesMut::from(&binary::HEADER[..]);
    while let Some(batch) = watched(socket, pin!(execution.next())).await?? {
        for row in 0..batch.num_rows() {
            value::copy_row(
                &mut row_bytes,
                &batch,
                columns,
                row,
                session.settings.encoding(),
            )?;
            reply::copy_data(&mut socket.out, &row_bytes);
            row_bytes.clear();
            socket.flush_if_full().await?;
        }
        sent += batch.num_rows() as u64;
    }
    row_bytes.extend_from_slice(&binary::END);
    reply::copy_data(&mut socket.out, &row_bytes);
    reply::copy_done(&mut socket.out);
    count_rows(session, sent);
    complete(socket, &Tag::Changed("COPY", sent), sent);
    Ok(())
}
