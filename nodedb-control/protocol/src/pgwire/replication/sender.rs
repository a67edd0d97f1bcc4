//! The loop of `START_REPLICATION`: it sends a slot's messages and keepalives, and takes the client's reports.
//!
//! The decoder runs beside the loop, and is at most one chunk ahead of the socket. So a slow client holds little memory.

use futures::StreamExt;
use futures::channel::mpsc;
use nodedb_control::session::Session;
use nodedb_query::settings::parse_duration;
use nodedb_services::publisher::Options;
use nodedb_services::publisher::decoder::{Chunk, Decoder, Limit};
use nodedb_services::publisher::slot::OpenSlot;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::slots::Sender;
use nodedb_types::replication::stream::{FromPublisher, StatusUpdate};
use nodedb_types::replication::{EPOCH_US, PgLsn};
use nodedb_types::{Failure, SqlState};

use crate::pgwire::frame::{Frame, Message};
use crate::pgwire::results::Stop;
use crate::pgwire::socket::{End, Socket};
use crate::pgwire::{reply, value};

/// The time between two looks at the timeout, and the least between two keepalives, in nanoseconds.
const TICK_NS: u64 = 100_000_000;

struct Sending<'a> {
    session: &'a Session,
    slot: &'a OpenSlot,
    progress: Sender,
    /// The newest position that the client was told.
    announced: PgLsn,
    /// `wal_sender_timeout`.
    timeout_ns: Option<u64>,
    /// When the client's last message came.
    heard_ns: u64,
    has_asked_for_reply: bool,
}

/// Serves a slot until the client ends the stream, or something fails.
pub(super) async fn run(
    socket: &mut Socket,
    session: &Session,
    name: &str,
    start: (PgLsn, &Options),
    deadline: &Deadline,
) -> Result<(), Stop> {
    let (slot, runtime) = (
        OpenSlot::new(session, name, deadline).await?,
        &deadline.runtime,
    );
    let (sender, mut chunks) = mpsc::channel(0);
    let decoder = Decoder::new(session, &slot, start, Some(value::binary), deadline, sender)?;
    let timeout_ms = parse_duration(&session.settings.get("wal_sender_timeout")?);
    let mut sending = Sending {
        session,
        slot: &slot,
        progress: Sender {
            sent: decoder.position(),
            ..Sender::default()
        },
        announced: PgLsn(0),
        timeout_ns: timeout_ms
            .filter(|ms| *ms > 0)
            .map(|ms| ms.saturating_mul(1_000_000)),
        heard_ns: runtime.now_ns(),
        has_asked_for_reply: false,
    };
    reply::copy_both(&mut socket.out);
    let (mut decoding, mut failure) = (Some(decoder.run(Limit::NONE)), None);
    let mut tick = runtime.sleep_until(runtime.now_ns());
    loop {
        slot.claim.show(sending.progress);
        let is_flushed = socket.out.is_empty();
        // The client may report while it does not read, so its messages are taken also when the output is stuck.
        let frame = match socket.ready_frame()? {
            Some(frame) => Some(frame),
            None => tokio::select! {
                biased;
                () = &mut tick => {
                    tick = runtime.sleep_until(runtime.now_ns() + TICK_NS);
                    sending.tick(socket)?;
                    None
                }
                frame = flush_or_read(socket) => frame?,
                ended = async { decoding.as_mut().expect("it runs").await }, if decoding.is_some() => {
                    (decoding, failure) = (None, ended.err());
                    None
                }
                chunk = chunks.next(), if is_flushed => match chunk {
                    Some(chunk) => {
                        sending.put(socket, chunk);
                        None
                    }
                    None => return Err(failure.unwrap_or_else(|| Failure::internal("a slot has ended")).into()),
                },
            },
        };
        if let Some(frame) = frame
            && !sending.take(socket, frame)?
        {
            break;
        }
        tokio::task::coop::consume_budget().await;
    }
    drop(decoding);
    slot.save().await?;
    reply::copy_done(&mut socket.out);
    reply::command_complete(&mut socket.out, "COPY 0");
    Ok(())
}

/// Sends the output if there is any. Otherwise it waits for a message.
async fn flush_or_read(socket: &mut Socket) -> Result<Option<Frame>, End> {
    if socket.out.is_empty() {
        socket.frame().await.map(Some)
    } else {
        socket.flush().await.map(|()| None)
    }
}

impl Sending<'_> {
    fn now_us(&self) -> i64 {
        self.session.worker().node.clock.time().unix_us()
    }

    fn now_ns(&self) -> u64 {
        self.session.worker().runtime.now_ns()
    }

    fn put(&mut self, socket: &mut Socket, chunk: Chunk) {
        let sent_us = self.now_us() - EPOCH_US;
        for message in chunk.messages {
            let start = if message.is_description {
                PgLsn(0)
            } else {
                message.lsn
            };
            let data = FromPublisher::Data {
                start,
                end: start,
                sent_us,
                payload: message.data,
            };
            reply::message(&mut socket.out, b'd', |out| data.encode(out));
        }
        self.progress.sent = chunk.position;
        self.progress.has_caught_up |= chunk.has_caught_up;
    }

    fn keepalive(&mut self, socket: &mut Socket, wants_reply: bool) {
        self.announced = self.progress.sent;
        let keepalive = FromPublisher::Keepalive {
            end: self.announced,
            sent_us: self.now_us() - EPOCH_US,
            wants_reply,
        };
        reply::message(&mut socket.out, b'd', |out| keepalive.encode(out));
    }

    /// Announces a new position, and asks a silent client for a reply. Ends the connection if none comes in time.
    fn tick(&mut self, socket: &mut Socket) -> Result<(), End> {
        let silent_ns = self.now_ns() - self.heard_ns;
        if self.timeout_ns.is_some_and(|ns| silent_ns >= ns) {
            let message = "terminating connection due to replication timeout";
            return Err(End::Broken(Failure::new(SqlState::AdminShutdown, message)));
        }
        if self.timeout_ns.is_some_and(|ns| silent_ns >= ns / 2) && !self.has_asked_for_reply {
            self.has_asked_for_reply = true;
            self.keepalive(socket, true);
        } else if self.announced < self.progress.sent && socket.out.is_empty() {
            self.keepalive(socket, false);
        }
        Ok(())
    }

    /// Handles a message of the client. Returns false if it ends the stream.
    fn take(&mut self, socket: &mut Socket, frame: Frame) -> Result<bool, End> {
        (self.heard_ns, self.has_asked_for_reply) = (self.now_ns(), false);
        let data = match frame.decode(socket.encoding).map_err(End::Broken)? {
            Message::CopyData(data) => data,
            Message::CopyDone => return Ok(false),
            Message::Terminate => return Err(End::Gone),
            _ => {
                let message = "unexpected message type during replication";
                return Err(End::Broken(Failure::new(
                    SqlState::ProtocolViolation,
                    message,
                )));
            }
        };
        if let Some(update) = StatusUpdate::decode(data).map_err(End::Broken)? {
            // The slot never passes what was not sent (L1).
            self.slot.confirm(update.flushed.min(self.progress.sent));
            self.progress.reply = Some((update, self.now_us()));
            // Output that is stuck must not grow.
            if update.wants_reply && socket.out.is_empty() {
                self.keepalive(socket, false);
            }
        }
        Ok(true)
    }
}
