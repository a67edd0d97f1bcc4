//! RESP: the protocol of Redis, for commands on keys.
//!
//! A connection has one session. Requests are answered in their order. Pipelined requests are grouped:
//! consecutive reads use one snapshot, and consecutive writes are one commit on each core.
//! They share the snapshot or the commit with other clients ([`nodedb_control::write::batch`]).
//!
//! | file | holds |
//! |---|---|
//! | [`request`], [`reply`] | what is on the wire |
//! | [`command`] | the table of commands on keys |
//! | [`keys`] | the tables behind them, as commands see them |
//! | `strings`, `hashes`, `lists`, `sets`, `sorted`, `generic` | what these commands do, each as a key operation on a core |
//! | `items` | commands on all items of a value |
//! | `large` | the same where there are many, and long lists |
//! | `ranks` | the same for sorted sets, by an index |
//! | `parts` | commands with many words |
//! | `multi_key`, `together` | commands on several keys that depend on one another |
//! | [`database`] | running them: tables, groups, `MULTI` |
//! | `query` | the SQL statements behind large commands |
//! | [`collect`] | background deletion of expired keys and orphaned items |
//! | [`connection`] | commands about the connection and the server |

pub mod collect;
mod command;
mod connection;
mod database;
mod generic;
mod hashes;
mod items;
mod keys;
mod large;
mod lists;
pub mod multi_key;
mod parts;
mod query;
mod ranks;
mod reply;
mod request;
pub mod scan;
mod sets;
mod sorted;
mod strings;
mod together;
pub mod watch;
mod words;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use self::connection::Client;
use self::reply::Reply;
use self::request::{KNOWN, Parser, UNKNOWN};
use crate::buffers::{Buffers, Counted};
use crate::login::{self, Opening};
use crate::shared::Listening;
use crate::stream::Stream;
use nodedb_control::node::activity::{Origin, Protocol};
use nodedb_control::node::{Counters, Worker};
use nodedb_control::shutdown::FAREWELL;

/// Requests that are taken together.
const TOGETHER_MAX: usize = 256;
/// Bytes of replies that wait for those of later requests.
const REPLIES_BYTES: usize = 64 << 10;
/// Bytes that are read at a time.
const READ_BYTES: usize = 16 << 10;

/// Serves one client until it goes or breaks the protocol.
pub async fn serve(stream: TcpStream, worker: Rc<Worker>) {
    // Small answers must not wait for one another.
    let _ = stream.set_nodelay(true);
    let client = stream.peer_addr().ok();
    let mut stream = Stream::from(stream);
    let Ok(opening) = worker.node.shared().logins.opening(client) else {
        return;
    };
    let opened = stream.open(worker.node.shared().tls.get(), Protocol::Resp);
    // reason: a client that says nothing holds a connection.
    let opened = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, opened);
    let opened = worker.node.shutdown.unless_begun(opened, || true).await;
    if !matches!(opened, Some(Ok(Ok(())))) {
        return;
    }
    let origin = Origin {
        protocol: Protocol::Resp,
        client,
        encryption: stream.encryption(),
    };
    Counters::add(&worker.node.counters.connections, 1);
    let client = Client::new(worker.clone(), origin, stream.certified());
    let idle = Cell::new(true);
    let run = run(
        &mut stream,
        client,
        opening,
        &idle,
        &worker.node.shared().buffers,
    );
    // A client of a node that stops sees the end of the connection, and connects again.
    worker.node.shutdown.unless_begun(run, || idle.get()).await;
    // reason: a client that does not read is not waited for any longer. It may be gone already.
    let _ = tokio::time::timeout(FAREWELL, stream.shutdown()).await;
}

async fn run(
    stream: &mut Stream,
    mut client: Client,
    opening: Opening,
    idle: &Cell<bool>,
    buffers: &Arc<Buffers>,
) {
    let mut opening = Some(opening);
    let (mut parser, mut buffer) = (Parser::default(), BytesMut::new());
    let mut out = Vec::new();
    let mut counted = Counted::new(buffers);
    let begun = tokio::time::Instant::now();
    loop {
        if client.is_known() {
            opening = None;
        }
        let limits = if client.is_known() { KNOWN } else { UNKNOWN };
        let (requests, mut broken) = parsed(&mut parser, &mut buffer, limits, client.is_known());
        if let Err(failure) = counted.resize(buffer.len()) {
            broken = Some(failure.message().to_owned());
        }
        if !requests.is_empty() {
            idle.set(false);
            client.answer_all(requests, &mut out).await;
        } else if broken.is_none() {
            if !out.is_empty() && stream.write_all(&out).await.is_err() {
                return;
            }
            out.clear();
            out.shrink_to(READ_BYTES);
            if stream.flush().await.is_err() {
                return;
            }
            idle.set(true);
            let is_opening = opening.is_some();
            if buffer.capacity() - buffer.len() < READ_BYTES / 4 {
                buffer.reserve(READ_BYTES);
            }
            let read = tokio::select! {
                read = stream.read_buf(&mut buffer) => read,
                () = client.terminated() => return,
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
            && !send_all(stream, std::mem::take(&mut out), buffers).await
        {
            return;
        }
        if client.is_closing() {
            return;
        }
    }
}

/// Sends replies that may be large. Returns false if the connection ends: the client is gone, or they cannot be held.
async fn send_all(stream: &mut Stream, replies: Vec<u8>, buffers: &Arc<Buffers>) -> bool {
    let Ok(_counted) = buffers.reserve(replies.len()) else {
        drop(replies);
        // The client may be gone.
        let _ = stream.write_all(b"-OOM out of memory\r\n").await;
        return false;
    };
    stream.write_all(&replies).await.is_ok()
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
