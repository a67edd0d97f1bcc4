//! Live queries over a WebSocket (RFC 6455). One connection is one session, with any number of queries.
//!
//! The client sends `{"subscribe": name, "sql": …, "params": […]}` and `{"unsubscribe": name}`. Each message of the
//! server has the name of its query. An error without a name ends the connection.

use std::collections::HashMap;
use std::rc::Rc;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::channel::oneshot;
use futures::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use nodedb_bridge::live::QueryId;
use nodedb_control::session::Session;
use nodedb_control::session::budget;
use nodedb_control::worker::pool::Purpose;
use nodedb_services::live::{LiveQueries, Update};
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::shutdown::{FAREWELL, Stage, stopping, terminated};
use nodedb_types::{Failure, Result, SqlState, untrusted_json};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::message::Framing;
use super::{heartbeat, subscribe};
use crate::buffers::{Buffers, UNCOUNTED_BYTES_MAX};
use crate::http::paced::paced;
use crate::http::request::Text;
use crate::http::{Server, failed};
use crate::login::Admitted;
use crate::shared::Listening;

/// Fixed by the standard: the handshake hashes it with the client's key.
const HANDSHAKE_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const VERSION: &str = "13";
/// The longest name of a query, as JSON, bytes.
const NAME_BYTES_MAX: usize = 256;
/// Small, because most connections are idle.
const BUFFER_BYTES: usize = 8 << 10;
/// The library copies a frame into a buffer that is not charged and never shrinks. So a longer message is fragmented (B2).
const FRAME_BYTES_MAX: usize = 64 << 10;

struct Socket {
    stream: WebSocketStream<TokioIo<Upgraded>>,
    /// Whether only a part of a message was sent. No other message may follow then.
    is_in_message: bool,
}

/// The value of `Sec-WebSocket-Accept`.
fn accept_key(headers: &HeaderMap) -> Result<String> {
    let version = headers.get(header::SEC_WEBSOCKET_VERSION);
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key = key.filter(|_| version.is_some_and(|version| version == VERSION));
    let key = key.ok_or_else(|| violation("invalid WebSocket handshake"))?;
    let both = [key.as_bytes(), HANDSHAKE_SUFFIX].concat();
    Ok(STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &both)))
}

fn violation(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ProtocolViolation, message)
}

/// Opens a session for live queries, and then upgrades the HTTP request to a WebSocket.
pub(super) async fn upgrade(server: &Server, login: Admitted, mut request: Request) -> Response {
    let key = match accept_key(request.headers()) {
        Ok(key) => key,
        Err(failure) => return failed(&failure),
    };
    let upgraded = hyper::upgrade::on(&mut request);
    let (opened_tx, opened) = oneshot::channel::<Result<()>>();
    let purpose = Purpose::of(login.principal.claimant());
    let submitted = server.pool.submit_as(
        purpose,
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let session =
                    Session::open(&worker, login.origin, &login.principal, [], Vec::new());
                let opened = session.as_ref().map(drop).map_err(Failure::clone);
                if let (Ok(()), Ok(session)) = (opened_tx.send(opened), session)
                    && let Ok(upgraded) = upgraded.await
                {
                    serve(session, &login, upgraded).await;
                }
            })
        }),
    );
    let opened = async { submitted.map(|()| opened)?.await.map_err(|_| stopping())? };
    if let Err(failure) = opened.await {
        return failed(&failure);
    }
    let headers = [
        (header::CONNECTION, "upgrade".to_owned()),
        (header::UPGRADE, "websocket".to_owned()),
        (header::SEC_WEBSOCKET_ACCEPT, key),
    ];
    (StatusCode::SWITCHING_PROTOCOLS, headers, Body::empty()).into_response()
}

async fn serve(mut session: Session, login: &Admitted, upgraded: Upgraded) {
    // A function that claims to be stable could have effects.
    session.confine();
    let config = WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        .max_frame_size(Some(UNCOUNTED_BYTES_MAX))
        .max_message_size(Some(UNCOUNTED_BYTES_MAX));
    let io = TokioIo::new(upgraded);
    let mut socket = Socket {
        stream: WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await,
        is_in_message: false,
    };
    let (node, cancel) = (session.worker().node.clone(), session.cancel().clone());
    let served = async {
        let mut connection = Connection {
            socket: &mut socket,
            node: &node,
            buffers: node.shared().buffers.of(login.principal.claimant()),
            live: LiveQueries::new(&mut session)?,
            ids: HashMap::new(),
            names: HashMap::new(),
        };
        connection.run(login).await
    };
    let served = tokio::select! {
        served = served => served,
        () = cancel.terminated() => Err(cancel.termination()),
        () = node.shutdown.reached(Stage::Stopping) => Err(terminated()),
    };
    drop(session);
    let farewell = async {
        let Err(failure) = served else {
            // The reply to the client's close frame waits in the buffer.
            return socket.stream.flush().await;
        };
        let _ = feed(&mut socket, Framing::Socket("null").error(&failure)).await;
        let frame = CloseFrame {
            code: CloseCode::Error,
            reason: failure.sqlstate().to_owned().into(),
        };
        socket.stream.close(Some(frame)).await
    };
    // reason: a client that does not read is not waited for. It may be gone already.
    let _ = tokio::time::timeout(FAREWELL, farewell).await;
}

fn broken(error: impl std::fmt::Display) -> Failure {
    violation(format!("the WebSocket failed: {error}"))
}

/// Adds a message to the socket's buffer. Waits if that is full.
async fn feed(socket: &mut Socket, text: Bytes) -> Result<()> {
    if std::mem::replace(&mut socket.is_in_message, true) {
        return Err(broken("a message was cut off"));
    }
    for from in (0..text.len()).step_by(FRAME_BYTES_MAX) {
        let end = text.len().min(from + FRAME_BYTES_MAX);
        let kind = if from == 0 {
            Data::Text
        } else {
            Data::Continue
        };
        let frame = Frame::message(text.slice(from..end), OpCode::Data(kind), end == text.len());
        socket
            .stream
            .feed(Message::Frame(frame))
            .await
            .map_err(broken)?;
    }
    socket.is_in_message = false;
    Ok(())
}

/// What a client asks for. Names are JSON texts.
enum Command {
    Subscribe(String, Result<Text>),
    Unsubscribe(String),
}

impl Command {
    fn read(text: &str) -> Result<Command> {
        let wrong = || {
            violation("invalid message").with_hint(
                "Send {\"subscribe\": name, \"sql\": \"…\", \"params\": […]} or {\"unsubscribe\": name}.",
            )
        };
        let members = nodedb_services::json_text::members(text).map_err(|_| wrong())?;
        let mut members: HashMap<String, &str> = members.into_iter().collect();
        let name_of = |name: &str| {
            let name = untrusted_json::parse(name).map_err(|_| wrong())?;
            let name = (name.is_string() || name.is_number()).then(|| name.to_string());
            name.filter(|name| name.len() <= NAME_BYTES_MAX)
                .ok_or_else(wrong)
        };
        match (members.remove("subscribe"), members.remove("unsubscribe")) {
            (Some(name), None) => {
                let sql = serde_json::from_str(members.remove("sql").unwrap_or("null"));
                let params = crate::http::request::params(members.remove("params").unwrap_or("[]"));
                let statement = match (sql, params) {
                    (Ok(sql), Ok(params)) if members.is_empty() => Ok(Text { sql, params }),
                    _ => Err(wrong()),
                };
                Ok(Command::Subscribe(name_of(name)?, statement))
            }
            (None, Some(name)) if members.is_empty() => Ok(Command::Unsubscribe(name_of(name)?)),
            _ => Err(wrong()),
        }
    }
}

struct Connection<'a> {
    socket: &'a mut Socket,
    node: &'a Node,
    buffers: std::sync::Arc<Buffers>,
    live: LiveQueries<'a>,
    ids: HashMap<String, QueryId>,
    names: HashMap<QueryId, String>,
}

impl Connection<'_> {
    /// Returns when the client closes the connection.
    async fn run(&mut self, login: &Admitted) -> Result<()> {
        let mut heartbeat = heartbeat();
        let throttle = self.live.session().account().throttle().cloned();
        loop {
            let message = tokio::select! {
                waited = self.live.wait() => waited.map(|()| None)?,
                message = paced(throttle.as_deref(), self.socket.stream.next()) => match message {
                    None | Some(Ok(Message::Close(_))) => return Ok(()),
                    Some(message) => Some(message.map_err(broken)?),
                },
                _ = heartbeat.tick() => {
                    self.socket.stream.feed(Message::Ping(Bytes::new())).await.map_err(broken)?;
                    None
                }
            };
            budget::pace(self.live.session(), usize::from(message.is_some())).await;
            login.check(self.node)?;
            match message {
                Some(Message::Text(text)) => self.obey(Command::read(&text)?).await?,
                Some(Message::Binary(_)) => return Err(violation("messages must be text")),
                _ => {}
            }
            while let Some((id, update)) = self.live.next().await {
                self.send(id, update).await?;
            }
            self.socket.stream.flush().await.map_err(broken)?;
        }
    }

    async fn obey(&mut self, command: Command) -> Result<()> {
        let answer = match command {
            Command::Unsubscribe(name) => {
                self.remove(&name);
                Framing::Socket(&name).ended()
            }
            Command::Subscribe(name, statement) => {
                self.remove(&name);
                let added = self.add(&name, statement).await;
                added.unwrap_or_else(|failure| Framing::Socket(&name).error(&failure))
            }
        };
        feed(self.socket, answer).await
    }

    /// Returns the first message of the query.
    async fn add(&mut self, name: &str, statement: Result<Text>) -> Result<Bytes> {
        let (id, first) = subscribe(&mut self.live, &statement?).await?;
        let rows = Framing::Socket(name).rows(&first, &self.buffers).await;
        let rows = rows.inspect_err(|_| self.live.remove(id))?;
        self.ids.insert(name.to_owned(), id);
        self.names.insert(id, name.to_owned());
        Ok(rows)
    }

    fn remove(&mut self, name: &str) {
        if let Some(id) = self.ids.remove(name) {
            self.names.remove(&id);
            self.live.remove(id);
        }
    }

    async fn send(&mut self, id: QueryId, update: Result<Update>) -> Result<()> {
        let name = self.names[&id].clone();
        let framing = Framing::Socket(&name);
        let failure = match update {
            Ok(update) => {
                for at in 0..update.events.len() {
                    feed(
                        self.socket,
                        framing.event(&update, at, &self.buffers).await?,
                    )
                    .await?;
                    // Reading and writing use up the task's budget, and filling the buffer does not.
                    tokio::task::coop::consume_budget().await;
                }
                return Ok(());
            }
            Err(failure) => failure,
        };
        self.remove(&name);
        feed(self.socket, framing.error(&failure)).await
    }
}
