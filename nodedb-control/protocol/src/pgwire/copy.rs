//! The messages of `COPY … FROM STDIN` and `COPY … TO STDOUT`.

use std::borrow::Cow;
use std::pin::pin;

use arrow::array::RecordBatch;
use bytes::BytesMut;
use nodedb_control::session::Session;
use nodedb_control::session::copy::binary;
use nodedb_control::session::copy::{CopyIn, CopyOut, OutOptions};
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_expr::catalog::ResultColumn;
use nodedb_transaction::execute::bulk;
use nodedb_types::text::Style;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{Failure, Result, SqlState};

use super::encoding::Conversion;
use super::frame::{Format, Message};
use super::results::{Stop, complete, count_rows, show, watched};
use super::socket::{End, Socket};
use super::{reply, value};

/// Runs a `COPY … FROM STDIN` with the data that the client sends. A Sync among the data messages is ignored, because
/// clients send one right after their Execute.
pub(super) async fn copy(
    socket: &mut Socket,
    session: &mut Session,
    mut copy: CopyIn,
) -> Result<(), Stop> {
    let format = if copy.is_binary() {
        Format::Binary
    } else {
        Format::Text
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

/// Runs a `COPY … FROM STDIN` into a relation that cannot be changed. It fails with 0A000 if the client sends a row.
pub(super) async fn copy_nothing(socket: &mut Socket) -> Result<(), Stop> {
    reply::copy_in(&mut socket.out, 0, Format::Text);
    let mut is_empty = true;
    loop {
        let frame = socket.frame().await?;
        match frame.decode(socket.encoding) {
            Ok(Message::CopyData(data)) => is_empty &= matches!(data.trim_ascii(), b"" | b"\\."),
            Ok(Message::Flush | Message::Sync) => {}
            Ok(Message::CopyDone) if is_empty => break,
            Ok(Message::CopyDone | Message::CopyFail(_)) => {
                return Err(Stop::Failed(Failure::unsupported(
                    "adding rows to a relation of an extension",
                )));
            }
            _ => return Err(Stop::End(End::Gone)),
        }
    }
    complete(socket, &Tag::Changed("COPY", 0), 0);
    Ok(())
}

/// Runs a `COPY … TO STDOUT`, sending its rows to the client.
pub(super) async fn copy_to(
    socket: &mut Socket,
    session: &Session,
    mut copy: CopyOut,
) -> Result<(), Stop> {
    let columns = copy.execution.columns.clone().unwrap_or_default();
    let format = match copy.options.dialect {
        Some(_) => Format::Text,
        None => Format::Binary,
    };
    reply::copy_out(&mut socket.out, columns.len(), format);
    let mut encoder = Encoder::new(&copy.options, &columns);
    if let Some(header) = encoder.header()? {
        reply::copy_data(&mut socket.out, &header);
    }
    let mut sent = 0;
    loop {
        let Some(batch) = watched(socket, pin!(copy.execution.next())).await?? else {
            break;
        };
        for row in 0..batch.num_rows() {
            let line = encoder.row(&copy.execution, &batch, row, session).await?;
            reply::copy_data(&mut socket.out, &line);
            socket.flush_if_full().await?;
        }
        sent += batch.num_rows() as u64;
    }
    if let Some(trailer) = encoder.trailer() {
        reply::copy_data(&mut socket.out, trailer);
    }
    reply::copy_done(&mut socket.out);
    count_rows(session, sent);
    complete(socket, &Tag::Changed("COPY", sent), sent);
    Ok(())
}

/// Encodes the output of a `COPY … TO STDOUT`. Each of its encoding methods returns the payload of one pgwire message.
pub(crate) struct Encoder<'a> {
    options: &'a OutOptions,
    columns: &'a [ResultColumn],
    cells: Vec<Option<String>>,
    line: Vec<u8>,
    binary: BytesMut,
    has_begun: bool,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(options: &'a OutOptions, columns: &'a [ResultColumn]) -> Encoder<'a> {
        Encoder {
            options,
            columns,
            cells: vec![None; columns.len()],
            line: Vec::new(),
            binary: BytesMut::new(),
            has_begun: false,
        }
    }

    /// Encodes the header line with the column names, if the `COPY` options ask for it.
    pub(crate) fn header(&mut self) -> Result<Option<Cow<'_, [u8]>>> {
        let (Some(dialect), true) = (&self.options.dialect, self.options.has_header) else {
            return Ok(None);
        };
        let names = self.columns.iter().map(|column| Some(column.name.as_str()));
        dialect.write(names, &[], &mut self.line);
        self.converted_line().map(Some)
    }

    /// Encodes a row of `batch`, which is the last result of [`Execution::next`].
    pub(crate) async fn row(
        &mut self,
        execution: &Execution,
        batch: &RecordBatch,
        row: usize,
        session: &Session,
    ) -> Result<Cow<'_, [u8]>> {
        let (style, encoding) = (session.style(), session.settings.encoding());
        if !execution.is_slow() {
            return execution.encode(move || self.encode(batch, row, style, encoding));
        }
        let (options, columns) = (self.options.clone(), self.columns.to_vec());
        let (batch, style) = (batch.clone(), style.clone());
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        let line = execution.encode_aside(move || {
            let mut own = Encoder::new(&options, &columns);
            own.has_begun = has_begun;
            let line = own.encode(&batch, row, &style, encoding)?.into_owned();
            Ok(line)
        });
        line.await.map(Cow::Owned)
    }

    fn encode(
        &mut self,
        batch: &RecordBatch,
        row: usize,
        style: &Style,
        encoding: Encoding,
    ) -> Result<Cow<'_, [u8]>> {
        let Some(dialect) = &self.options.dialect else {
            self.begin_binary();
            value::copy_row(&mut self.binary, batch, self.columns, row, encoding)?;
            return Ok(Cow::Borrowed(&self.binary));
        };
        for (at, cell) in self.cells.iter_mut().enumerate() {
            let data_type = &self.columns[at].data_type;
            *cell = value::shown(batch.column(at), row, data_type, style)?;
        }
        self.line.clear();
        let cells = self.cells.iter().map(Option::as_deref);
        dialect.write(cells, &self.options.quoted, &mut self.line);
        self.converted_line()
    }

    /// Returns the trailer of the binary `COPY` format, or `None` for a text format.
    pub(crate) fn trailer(&mut self) -> Option<&[u8]> {
        if self.options.dialect.is_some() {
            return None;
        }
        self.begin_binary();
        self.binary.extend_from_slice(&binary::END);
        Some(&self.binary)
    }

    /// The header is in the message of the first row, as PostgreSQL sends it. Some clients rely on that.
    fn begin_binary(&mut self) {
        self.binary.clear();
        if !std::mem::replace(&mut self.has_begun, true) {
            self.binary.extend_from_slice(&binary::HEADER[..]);
        }
    }

    fn converted_line(&self) -> Result<Cow<'_, [u8]>> {
        let encoding = self.options.encoding;
        Ok(if encoding.is_unconverted() {
            Cow::Borrowed(&self.line)
        } else {
            Cow::Owned(Conversion::ToClient(encoding).text(&self.line)?)
        })
    }
}
