//! `COPY … FROM STDIN` and `COPY … TO STDOUT` over the native protocol.
//!
//! The client sends its data right behind the request. The connection's reader passes it on through a short queue, and
//! discards it once the COPY has ended.

use nodedb_control::session::Session;
use nodedb_control::session::copy::{CopyIn, CopyOut};
use nodedb_control::session::execution::Tag;
use nodedb_transaction::execute::bulk;
use nodedb_transaction::node::Counters;
use nodedb_types::wire::{Done, Kind};
use nodedb_types::{Failure, Result, SqlState};
use tokio::sync::mpsc;

use super::{Connection, End, cancelled_by_client};
use crate::buffers::Counted;
use crate::pgwire::copy::Encoder;
use crate::pgwire::value;

/// The maximum number of `COPY` data frames that are read ahead.
pub(super) const PIECES_MAX: usize = 4;
/// Bytes of rows that are sent at a time.
const SEND_BYTES: usize = 64 << 10;

/// The payload of a `COPY` data frame, with its memory reservation.
pub(super) type Piece = (Vec<u8>, Counted);

impl Connection {
    /// Runs a `COPY` over the native protocol. `data` delivers the client's data, and ends early if the client cancels. The
    /// outer `Err` ends the connection; the inner `Err` fails only the statement.
    pub(super) async fn copy(
        &mut self,
        number: u32,
        text: &str,
        data: mpsc::Receiver<Piece>,
        session: &mut Session,
    ) -> Result<Result<Done>, End> {
        let copied = match begin(text, session).await {
            Ok(Direction::In(copy)) => receive(*copy, data, session).await,
            Ok(Direction::Out(copy)) => {
                drop(data);
                self.copy_out(number, *copy, session).await?
            }
            Err(failure) => Err(failure),
        };
        Ok(copied.map(|rows| Done {
            command: Tag::Changed("COPY", rows).text(rows),
            rows,
        }))
    }

    async fn copy_out(
        &mut self,
        number: u32,
        mut copy: CopyOut,
        session: &Session,
    ) -> Result<Result<u64>, End> {
        let columns = copy.execution.columns.clone().unwrap_or_default();
        let mut encoder = Encoder::new(&copy.options, &columns);
        let mut out = match encoder.header() {
            Ok(header) => header.unwrap_or_default().into_owned(),
            Err(failure) => return Ok(Err(failure)),
        };
        let mut sent = 0;
        loop {
            let batch = match copy.execution.next().await {
                Ok(Some(batch)) => batch,
                Ok(None) => break,
                Err(failure) => return Ok(Err(failure)),
            };
            for row in 0..batch.num_rows() {
                match encoder.row(&copy.execution, &batch, row, session).await {
                    Ok(bytes) => out.extend_from_slice(&bytes),
                    Err(failure) => return Ok(Err(failure)),
                }
                if out.len() >= SEND_BYTES {
                    self.send_data(number, &std::mem::take(&mut out)).await?;
                }
            }
            sent += batch.num_rows() as u64;
        }
        out.extend_from_slice(encoder.trailer().unwrap_or_default());
        self.send_data(number, &out).await?;
        Counters::add(&session.worker().node.counters.rows_sent, sent);
        Ok(Ok(sent))
    }

    async fn send_data(&mut self, number: u32, data: &[u8]) -> Result<(), End> {
        for piece in data.chunks(2 * SEND_BYTES) {
            self.send(number, Kind::Data, piece).await?;
        }
        Ok(())
    }
}

enum Direction {
    In(Box<CopyIn>),
    Out(Box<CopyOut>),
}

async fn begin(text: &str, session: &mut Session) -> Result<Direction> {
    if let [parsed] = &session.parse(text).await?[..] {
        if let Some(copy) = session.copy_in(parsed, value::decode_encoded)? {
            return Ok(Direction::In(Box::new(copy)));
        }
        if let Some(copy) = session.copy_out(parsed).await? {
            return Ok(Direction::Out(Box::new(copy)));
        }
    }
    let message = "expected one COPY … FROM STDIN or COPY … TO STDOUT";
    Err(Failure::new(SqlState::SyntaxError, message))
}

async fn receive(
    mut copy: CopyIn,
    mut data: mpsc::Receiver<Piece>,
    session: &mut Session,
) -> Result<u64> {
    let fed = async {
        while let Some((piece, _counted)) = data.recv().await {
            if piece.is_empty() {
                return Ok(());
            }
            for part in piece.chunks(bulk::BYTES) {
                copy.feed(part).await?;
                // A client that sends without a pause does not keep other sessions waiting.
                tokio::task::yield_now().await;
            }
        }
        Err(cancelled_by_client())
    };
    let fed = fed.await;
    drop(data);
    if let Err(failure) = fed {
        return Err(copy.give_up(failure).await);
    }
    match copy.finish_in(session).await?.tag {
        Tag::Changed(_, rows) => Ok(rows),
        _ => Err(Failure::internal("a COPY ended without a count")),
    }
}
