//! The Redis engine: its protocol RESP, the commands on keys, and Lua scripts.
//!
//! A connection has one session. Requests are answered in their order. Pipelined requests are grouped:
//! consecutive reads use one snapshot, and consecutive writes are one commit on each core.
//! They share the snapshot or the commit with other clients ([`nodedb_transaction::write::batch`]).
//!
//! | file | holds |
//! |---|---|
//! | [`request`], [`reply`] | what is on the wire |
//! | [`command`] | the table of commands on keys |
//! | [`definition`] | the definitions of all commands, and `COMMAND` |
//! | [`keys`] | the tables behind them, as commands see them |
//! | `data_types`, `generic` | what these commands do, each as a key operation on a core |
//! | `items` | commands on all items of a value |
//! | `large` | the same where there are many, and long lists |
//! | `pages` | scans and random items of a large value |
//! | `ranks` | the same for sorted sets, by an index |
//! | `large_streams` | the same for streams, by that index too |
//! | [`groups`] | consumer groups of streams |
//! | [`script`] | Lua scripts |
//! | `blocking`, [`waiters`] | commands that wait for a key |
//! | [`pubsub`] | publish and subscribe |
//! | `notify` | keyspace notifications |
//! | `payload`, `subsequence` | `DUMP` and `RESTORE`; `LCS` |
//! | `parts` | commands with many words |
//! | `multi_key`, `together`, `copy`, `algebra`, `sort` | commands on several keys that depend on one another |
//! | [`database`] | running them: tables, groups, `MULTI` |
//! | `opening` | choosing the worker of a connection that has begun on the listener |
//! | `memory` | counting what a client holds |
//! | `query` | the SQL statements behind large commands |
//! | [`collect`] | background deletion of expired keys and orphaned items |
//! | [`connection`], `clients`, `server` | commands about the connection and the server |

mod algebra;
mod blocking;
mod clients;
pub mod collect;
mod command;
mod connection;
mod copy;
mod data_types;
mod database;
mod definition;
mod generic;
mod groups;
mod items;
mod keys;
mod large;
mod large_streams;
mod memory;
pub mod multi_key;
mod notify;
mod opening;
mod pages;
mod parts;
mod payload;
pub mod pubsub;
mod query;
mod ranks;
mod reply;
mod request;
pub mod scan;
mod script;
mod server;
mod shared;
mod sort;
mod subsequence;
mod together;
pub mod waiters;
pub mod watch;
mod words;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::BytesMut;
use futures::future::LocalBoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::connection::Client;
use self::reply::Reply;
use self::request::{KNOWN, Parser, REQUEST_BYTES_MAX, UNKNOWN};
use nodedb_control::worker::pool;
use nodedb_protocol::buffers::{Buffers, Counted, UNCOUNTED_BYTES_MAX};
use nodedb_protocol::handover::hand_over;
use nodedb_protocol::login;
use nodedb_protocol::relay;
use nodedb_protocol::shared::Listening;
use nodedb_protocol::stream::Stream;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::{Counters, Worker};
use nodedb_transaction::shutdown::FAREWELL;

/// Requests that are taken together.
const TOGETHER_MAX: usize = 256;
/// Bytes of replies that wait for those of later requests.
const REPLIES_BYTES: usize = 64 << 10;
/// Bytes that are read at a time.
const READ_BYTES: usize = 16 << 10;

/// Serves one Redis client until it disconnects or violates the protocol.
pub fn serve(stream: Stream, worker: Rc<Worker>) -> LocalBoxFuture<'static, ()> {
    Box::pin(serve_client(stream, worker))
}

async fn serve_client(mut stream: Stream, worker: Rc<Worker>) {
    let opened = stream.open(worker.node.shared().tls.get(), Protocol::Resp);
    // reason: a client that says nothing holds a connection.
    let opened = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, opened);
    let opened = worker.node.shutdown.unless_begun(opened, || true).await;
    if !matches!(opened, Some(Ok(Ok(())))) {
        return;
    }
    if !relay::is_served_here(&worker.node, &mut stream, Protocol::Resp).await {
        return;
    }
    let Some(pool) = pool::of_listener() else {
        return serve_opened(stream, worker).await;
    };
    let purpose = opening::purpose(&worker.node, &mut stream);
    if let Some(Some(purpose)) = worker.node.shutdown.unless_begun(purpose, || true).await {
        hand_over(pool, purpose, stream, |stream, worker| {
            Box::pin(serve_opened(stream, worker))
        })
        .await;
    }
}

async fn serve_opened(mut stream: Stream, worker: Rc<Worker>) {
    let origin = stream.origin(&worker.node, Protocol::Resp);
    Counters::add(&worker.node.counters.connections, 1);
    let client = Client::new(
        worker.clone(),
        origin,
        stream.certified(),
        stream.admission.clone(),
    );
    let idle = Cell::new(true);
    let run = run(&mut stream, client, &idle, &worker.node.shared().buffers);
    // A client of a node that stops sees the end of the connection, and connects again.
    worker.node.shutdown.unless_begun(run, || idle.get()).await;
    // reason: a client that does not read is not waited for any longer. It may be gone already.
    let _ = tokio::time::timeout(FAREWELL, stream.shutdown()).await;
}

async fn run(stream: &mut Stream, mut client: Client, idle: &Cell<bool>, buffers: &Arc<Buffers>) {
    let (mut parser, mut buffer) = (Parser::default(), BytesMut::new());
    let mut out = Vec::new();
    let (mut counted, mut buffers) = (Counted::new(buffers), buffers.clone());
    let mut begun = tokio::time::Instant::now();
    let mut is_opening = true;
    let mut peak_bytes = 0;
    loop {
        if let Some(session) = client.session.as_ref().filter(|_| is_opening) {
            buffers = buffers.of(session.claimant());
            (counted, is_opening) = (Counted::new(&buffers), false);
        } else if client.session.is_none() && !is_opening {
            // After `RESET` it has no session that could be ended, so it must log in again in time.
            (begun, is_opening) = (tokio::time::Instant::now(), true);
        }
        let limits = if client.is_known() { KNOWN } else { UNKNOWN };
        peak_bytes = peak_bytes.max(buffer.len());
        let (requests, mut broken) = parsed(&mut parser, &mut buffer, limits, client.is_known());
        if peak_bytes > UNCOUNTED_BYTES_MAX && buffer.len() < peak_bytes / 2 {
            // The rest would keep the allocation of a large request alive.
            buffer = BytesMut::from(&buffer[..]);
            peak_bytes = 0;
        }
        if let Err(failure) = counted.resize(buffer.len()) {
            broken = Some(failure.message().to_owned());
        }
        if !requests.is_empty() {
            idle.set(false);
            client.answer_all(requests, &mut out).await;
            if client.blocked.is_some() {
                let wire = Wire {
                    stream,
                    buffer: &mut buffer,
                    counted: &mut counted,
                    out: &mut out,
                    buffers: &buffers,
                };
                if !Box::pin(wire.serve_blocked(&mut client, idle)).await {
                    return;
                }
            }
        } else if broken.is_none() {
            pubsub::receive(&mut client, &mut out, REPLIES_BYTES);
            if !out.is_empty() && !send_all(stream, &out, &buffers).await {
                return;
            }
            out.clear();
            out.shrink_to(READ_BYTES);
            if stream.flush().await.is_err() || client.is_closing() {
                return;
            }
            idle.set(true);
            if buffer.capacity() - buffer.len() < READ_BYTES / 4 {
                buffer.reserve(READ_BYTES);
            }
            let read = tokio::select! {
                read = stream.read_buf(&mut buffer) => read,
                () = client.terminated() => return,
                () = client.message_arrived() => continue,
                // reason: a client that does not say who it is holds a connection.
                () = async { tokio::time::sleep_until(begun + login::AUTHENTICATION_TIMEOUT).await }, if is_opening => return,
            };
            if !matches!(read, Ok(1..)) {
                return;
            }
            continue;
        }
        if let Some(text) = broken {
            Reply::error(format!("ERR {text}")).encode(client.version(), &mut out);
            client.close();
        }
        if (client.is_closing() || out.len() >= REPLIES_BYTES)
            && !send_all(stream, &std::mem::take(&mut out), &buffers).await
        {
            return;
        }
        if client.is_closing() {
            return;
        }
    }
}

/// The socket of a connection with its buffers.
struct Wire<'a> {
    stream: &'a mut Stream,
    buffer: &'a mut BytesMut,
    counted: &'a mut Counted,
    out: &'a mut Vec<u8>,
    buffers: &'a Arc<Buffers>,
}

impl Wire<'_> {
    /// Finishes a blocked command and the requests behind it. Returns false if the connection ends.
    async fn serve_blocked(mut self, client: &mut Client, idle: &Cell<bool>) -> bool {
        while let Some(mut blocked) = client.blocked.take() {
            let Some(reply) = self.wait(client, &mut blocked, idle).await else {
                return false;
            };
            idle.set(false);
            clients::show(client);
            reply.encode(client.version(), self.out);
            client.answer_all(blocked.rest, self.out).await;
        }
        true
    }

    /// Waits for the reply of a blocked command. The socket is read meanwhile, so that a client that has gone pops nothing.
    async fn wait(
        &mut self,
        client: &mut Client,
        blocked: &mut blocking::Blocked,
        idle: &Cell<bool>,
    ) -> Option<Reply> {
        let deadline = blocked.deadline;
        let mut timeout = std::pin::pin!(async {
            match deadline {
                // reason: the client has asked for this timeout.
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        });
        loop {
            // It is not registered while it writes: a client that does not read would hold up those behind it.
            pubsub::receive(client, self.out, REPLIES_BYTES);
            let is_sent = send_all(self.stream, &std::mem::take(self.out), self.buffers).await;
            if !is_sent || self.stream.flush().await.is_err() || client.is_closing() {
                return None;
            }
            let waiter = blocked.register(client);
            waiter.signal.notify_one();
            loop {
                idle.set(true);
                self.buffer.reserve(READ_BYTES / 4);
                tokio::select! {
                    biased;
                    () = client.terminated() => return None,
                    read = self.stream.read_buf(self.buffer) => {
                        let bytes = self.buffer.len();
                        let fits = bytes <= REQUEST_BYTES_MAX && self.counted.resize(bytes).is_ok();
                        if !fits || !matches!(read, Ok(1..)) {
                            return None;
                        }
                        continue;
                    }
                    () = &mut timeout => return Some(Reply::NullArray),
                    () = waiter.signal.notified() => {}
                    () = client.message_arrived() => break,
                }
                idle.set(false);
                match blocked.retry(client).await {
                    Ok(None) => {}
                    Ok(reply) => return reply,
                    Err(failure) => return Some(database::error_of(&failure)),
                }
            }
        }
    }
}

/// Sends replies that may be large. Returns false if the connection ends: the client is gone, or they cannot be held.
async fn send_all(stream: &mut Stream, replies: &[u8], buffers: &Arc<Buffers>) -> bool {
    let Ok(_counted) = buffers.reserve(replies.len()) else {
        // An error in their place would tell the client that a write has had no effect.
        return false;
    };
    stream.write_all(replies).await.is_ok()
}

/// The requests that have arrived, and what is wrong behind them. Of a client that is not known yet one at a time,
/// since it may log in.
fn parsed(
    parser: &mut Parser,
    buffer: &mut BytesMut,
    limits: request::Limits,
    is_known: bool,
) -> (Vec<request::Words>, Option<String>) {
    let mut requests = Vec::new();
    let most = if is_known { TOGETHER_MAX } else { 1 };
    while requests.len() < most {
        match parser.next(buffer, limits) {
            Ok(Some(words)) => requests.push(words),
            Ok(None) => break,
            Err(broken) => return (requests, Some(broken)),
        }
    }
    (requests, None)
}
