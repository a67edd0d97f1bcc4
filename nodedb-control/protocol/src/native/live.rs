//! `LIVE SELECT` over the native protocol: an answer whose rows are events. It ends only with a failure or a cancel.
//!
//! The columns [`LEADING`] stand before those of the query. The first rows have the event `row`, and `ready` follows them.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_expr::catalog::ResultColumn;
use nodedb_query::plans::Prepared;
use nodedb_services::live::{Event, LiveQueries, Update};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::wire::Kind;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use tokio::io::AsyncWriteExt;

use super::answer::{PIECE_BYTES, RowWriter};
use super::{Cancelled, Connection, End};

/// `more`: further events of the same update follow.
const LEADING: [(&str, DataType); 4] = [
    ("event", DataType::Text(None)),
    ("row_id", DataType::Int8),
    ("after_id", DataType::Int8),
    ("more", DataType::Bool),
];

/// Events in one batch.
const BATCH_ROWS: usize = 1024;

/// Why the answer ends.
enum Stop {
    Failed(Failure),
    Connection(End),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// Encodes the events of one query.
struct Encoder {
    builder: BatchBuilder,
    rows: RowWriter,
}

impl Encoder {
    fn new(columns: &[ResultColumn]) -> Result<Encoder> {
        let leading =
            LEADING.map(|(name, data_type)| ResultColumn::plain(name.to_owned(), data_type));
        let all: Arc<[_]> = leading.into_iter().chain(columns.iter().cloned()).collect();
        Ok(Encoder {
            builder: builder_of(columns),
            rows: RowWriter::new(all)?,
        })
    }

    fn push(&mut self, name: &str, event: Option<&Event>, more: bool, of: &Update) -> Result<()> {
        let number = |n: Option<u64>| Value::from(n.map(|n| n as i64));
        let leading = [
            Value::Text(name.to_owned()),
            number(event.map(|event| event.id)),
            number(event.and_then(|event| event.after)),
            Value::Bool(more),
        ];
        for (at, value) in leading.iter().enumerate() {
            self.builder.push_value(at, value)?;
        }
        for (at, column) in of.columns.iter().enumerate() {
            let value = match event.and_then(|event| event.values) {
                Some((batch, row)) => {
                    value_at(of.batches[batch].column(at), row, &column.data_type)?
                }
                None => Value::Null,
            };
            self.builder.push_value(LEADING.len() + at, &value)?;
        }
        self.builder.end_row();
        Ok(())
    }

    fn take(&mut self) -> Result<Vec<u8>> {
        let batch = self.builder.finish()?;
        self.rows.write(&batch)?;
        Ok(self.rows.take())
    }
}

fn builder_of(columns: &[ResultColumn]) -> BatchBuilder {
    let own = columns.iter().map(|c| (c.name.as_str(), c.data_type));
    let all = LEADING.into_iter().chain(own);
    let all: Vec<_> = all
        .map(|(name, data_type)| (name.to_owned(), data_type))
        .collect();
    BatchBuilder::new(&all)
}

impl Connection {
    /// Runs a live query, and returns the failure that ended it. An `Err` ends the connection.
    pub(super) async fn live(
        &mut self,
        (number, cancelled): (u32, &Cancelled),
        session: &mut Session,
        statement: (Rc<Prepared>, Arc<[Value]>),
    ) -> std::result::Result<Failure, End> {
        let Err(stop) = self.follow(number, cancelled, session, statement).await;
        match stop {
            Stop::Failed(failure) => Ok(failure),
            Stop::Connection(end) => Err(end),
        }
    }

    async fn follow(
        &mut self,
        number: u32,
        cancelled: &Cancelled,
        session: &mut Session,
        (prepared, values): (Rc<Prepared>, Arc<[Value]>),
    ) -> std::result::Result<!, Stop> {
        let mut running = session.activity().run(&prepared.parsed.text, &values);
        running.note_subscribed();
        let mut live = LiveQueries::new(session)?;
        let (_, first) = live.add(prepared, values).await?;
        let mut encoder = Encoder::new(&first.columns)?;
        self.send_update(number, &mut encoder, first, true).await?;
        // A run of the query clears the session's cancel flag.
        while !cancelled.was_stopped.get() {
            live.wait().await?;
            while let Some((_, update)) = live.next().await {
                self.send_update(number, &mut encoder, update?, false)
                    .await?;
            }
        }
        let message = "canceling statement due to user request";
        Err(Failure::new(SqlState::QueryCanceled, message).into())
    }

    async fn send_update(
        &mut self,
        number: u32,
        encoder: &mut Encoder,
        update: Update,
        is_first: bool,
    ) -> std::result::Result<(), Stop> {
        let count = update.events.len() + usize::from(is_first);
        for at in 0..count {
            let (event, more) = (update.events.get(at), at + 1 < count);
            let name = match event {
                None => "ready",
                Some(_) if is_first => "row",
                Some(event) => event.kind.name(),
            };
            encoder.push(name, event, more, &update)?;
            let builder = &encoder.builder;
            if !more || builder.rows() >= BATCH_ROWS || builder.bytes() >= PIECE_BYTES {
                for piece in encoder.take()?.chunks(PIECE_BYTES) {
                    let sent = self.send(number, Kind::Rows, piece).await;
                    sent.map_err(Stop::Connection)?;
                }
                if more {
                    nodedb_control::worker::pace().await;
                }
            }
        }
        let flushed = self.write.flush().await;
        flushed.map_err(|_| Stop::Connection(End::Gone))
    }
}
