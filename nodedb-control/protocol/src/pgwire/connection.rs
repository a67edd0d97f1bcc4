//! One connection: start-up, then the message loop.
//!
//! The statements of a simple query run in order, as one transaction if several of them write. An error in a statement
//! or a message leaves the connection usable; only a framing error ends it. If the client disconnects, its running
//! statement is cancelled. At shutdown the client gets 57P01, as soon as it is idle or the grace period has ended.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::budget::log::Author;
use nodedb_control::session::Session;
use nodedb_control::session::budget::{is_message_paid, pace};
use nodedb_control::session::transaction::idle_in_transaction;
use nodedb_control::worker::pool::{self, Pool, Purpose};
use nodedb_query::settings::FollowerReads;
use nodedb_transaction::node::activity::{Origin, Protocol};
use nodedb_transaction::node::groups::Location;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::node::{Counters, Node, Worker, cluster};
use nodedb_transaction::persist::follower;
use nodedb_transaction::shutdown::{self, FAREWELL};
use nodedb_types::scram::{BOUND_MECHANISM, MECHANISM};
use nodedb_types::{Failure, Result, SqlState, access_token};

use super::copy::{copy, copy_to};
use super::extended::{Extended, NextStep, execute};
use super::frame::{self, Message, Opening};
use super::replication::{self, Replication};
use super::reply::{self, Authentication, Severity};
use super::results::{Stop, show, watched};
use super::socket::{End, Socket};
use super::{encryption, notifications, value};
use crate::listener::groups;
use crate::listener::handover::hand_over;
use crate::login::{self, Demand};
use crate::relay::{self, Destination, Upstream};
use crate::shared::Listening;
use crate::stream::Stream;

/// The newest protocol version that is spoken: 3.2.
const VERSION: u32 = 3 << 16 | 2;

/// How a start-up has ended.
enum Started {
    /// With the state of a replication connection, if it is one.
    Session(Box<Session>, Option<Box<Replication>>),
    /// Another node serves the client.
    Relayed(Box<Upstream>),
    /// The client has logged in on the listener, so another worker must open its session.
    Moves(Pool, Box<LoggedIn>),
    /// The connection only carried a cancel request.
    Done,
}

/// A client that has logged in, and has no session yet.
struct LoggedIn {
    origin: Origin,
    principal: Principal,
    parameters: Vec<(String, String)>,
    /// The minor version of the protocol that the client has asked for.
    minor: u16,
    is_on_follower: bool,
}

/// Serves one pgwire client until it disconnects, the stream breaks, or the node stops.
pub async fn serve(stream: Stream, worker: Rc<Worker>) {
    converse(stream, worker, None).await;
}

/// Moves a client that has logged in on the listener to another worker.
fn move_on(pool: Pool, stream: Stream, client: Box<LoggedIn>) -> LocalBoxFuture<'static, ()> {
    let purpose = Purpose::of(client.principal.claimant());
    Box::pin(hand_over(pool, purpose, stream, move |stream, worker| {
        Box::pin(converse(stream, worker, Some(client)))
    }))
}

/// Serves a client from its first message on, or from the end of its login.
async fn converse(stream: Stream, worker: Rc<Worker>, logged_in: Option<Box<LoggedIn>>) {
    let origin = stream.origin(&worker.node, Protocol::Postgres);
    let mut socket = Socket::new(stream, worker.node.shared().buffers.clone());
    let shutdown = &worker.node.shutdown;
    let started = async {
        match logged_in {
            Some(client) => begin(&mut socket, &worker, &client),
            None => in_time(start(&mut socket, &worker, origin)).await,
        }
    };
    let started = shutdown.unless_begun(started, || true);
    let mut author = Author::of_client(origin.client);
    let end = match started.await {
        Some(Ok(Started::Session(session, replication))) => {
            Counters::add(&worker.node.counters.connections, 1);
            let _connected = session.activity().connected();
            author = session.activity().author;
            let idle = Cell::new(false);
            socket.buffers = socket.buffers.of(session.claimant());
            socket.notices = session.notices().clone();
            let mut connection = Connection {
                extended: Extended::default(),
                follower: session.settings.is_on_follower().then(|| worker.clone()),
                socket,
                session: *session,
                replication,
                idle: &idle,
            };
            let sign = connection.session.cancel().clone();
            let listener = connection.session.listener().clone();
            let run = shutdown.unless_begun(connection.run(), || idle.get());
            // In this order, since the statement that is stopped would report the same error.
            let end = match select(pin!(sign.terminated()), pin!(run)).await {
                Either::Right((Some(end), _)) => end,
                _ => Err(End::Broken(
                    listener.overflow().unwrap_or_else(|| sign.termination()),
                )),
            };
            socket = connection.socket;
            match end {
                // Either nobody reads this, or the follower stops. No write of the session is under way.
                Err(End::Gone) if socket.stream.is_relayed() && idle.get() => {
                    Err(End::Broken(shutdown::terminated()))
                }
                end => end,
            }
        }
        Some(Ok(Started::Relayed(upstream))) => {
            return upstream.carry(&worker.node, &mut socket.stream).await;
        }
        Some(Ok(Started::Moves(pool, client))) => {
            return move_on(pool, socket.into_stream(), client).await;
        }
        Some(Ok(Started::Done)) => {
            // reason: libpq takes a TLS connection that ends without its closing alert for a failed cancel. It may be gone.
            let _ = tokio::time::timeout(FAREWELL, socket.close()).await;
            Ok(())
        }
        Some(Err(end)) => Err(end),
        None => Err(End::Broken(Failure::new(
            SqlState::CannotConnectNow,
            "the database system is shutting down",
        ))),
    };
    if let Err(End::Broken(failure)) = end {
        let client = origin.client.map(|address| address.to_string());
        author.logs(|| {
            tracing::info!(
                client,
                code = failure.code().code(),
                why = failure.message(),
                "connection ended"
            );
        });
        reply::failure(
            &mut socket.out,
            Severity::Fatal,
            &failure,
            0,
            socket.encoding,
        );
        // reason: a client that does not read is not waited for any longer. It may be gone already.
        let _ = tokio::time::timeout(FAREWELL, socket.close()).await;
    }
}

/// Ends a start-up that takes too long.
async fn in_time<T>(start: impl Future<Output = Result<T, End>>) -> Result<T, End> {
    // reason: a client that says nothing holds a connection.
    let started = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, start).await;
    started.unwrap_or_else(|_| {
        Err(End::Broken(Failure::new(
            SqlState::QueryCanceled,
            "canceling authentication due to timeout",
        )))
    })
}

/// The start-up.
async fn start(socket: &mut Socket, worker: &Rc<Worker>, origin: Origin) -> Result<Started, End> {
    let tls = worker.node.shared().tls.get();
    encryption::direct(socket, tls).await?;
    let (major, minor, parameters, is_on_follower) = loop {
        let (opening, bytes) = socket.opening().await?;
        match opening {
            Opening::Tls => encryption::answer(socket, tls).await?,
            Opening::Gssapi => encryption::answer(socket, None).await?,
            Opening::Cancel { process, secret } => {
                return Box::pin(cancel(socket, worker, process, &secret, bytes)).await;
            }
            Opening::Startup {
                major,
                minor,
                parameters,
            } => {
                let is_on_follower = Box::pin(reads_here(worker, &parameters)).await;
                let is_on_follower = is_on_follower.map_err(End::Broken)?;
                let to = destination(&worker.node, &parameters);
                if !is_on_follower
                    && let Some(relayed) = Box::pin(route(socket, worker, to, bytes)).await?
                {
                    return Ok(relayed);
                }
                break (major, minor, parameters, is_on_follower);
            }
        }
    };
    let origin = Origin {
        database: None,
        encryption: socket.stream.encryption(),
        ..origin
    };
    if major != 3 {
        return Err(End::Broken(Failure::unsupported(format!(
            "frontend protocol {major}.{minor}: server supports 3.0 to 3.2; it"
        ))));
    }
    let principal = authenticate(socket, worker, origin, &parameters).await?;
    let admitted = socket
        .stream
        .admission
        .count_for(&worker.node, principal.claimant());
    admitted.map_err(End::Broken)?;
    let client = LoggedIn {
        origin,
        principal,
        parameters,
        minor,
        is_on_follower,
    };
    match pool::of_listener() {
        Some(pool) => {
            socket.flush().await?;
            Ok(Started::Moves(pool, Box::new(client)))
        }
        None => begin(socket, worker, &client),
    }
}

/// Opens the session of a client that has logged in, and ends the start-up.
fn begin(socket: &mut Socket, worker: &Rc<Worker>, client: &LoggedIn) -> Result<Started, End> {
    let LoggedIn {
        origin,
        ref principal,
        ref parameters,
        minor,
        is_on_follower,
    } = *client;
    let mut secret = nodedb_transaction::random::random::<32>().map_err(End::Broken)?;
    groups::mark_cancel_key(&worker.node, &mut secret);
    // The longer cancel key came with 3.2; older clients take four bytes.
    let secret = if minor >= 2 {
        &secret[..]
    } else {
        &secret[..4]
    };
    let session = open(worker, origin, principal, parameters, secret.to_vec());
    let (session, replication) = session.map_err(End::Broken)?;
    // A follower that was promoted during the login has ended only the sessions that were open by then.
    let is_promoted = |known: &Arc<cluster::Cluster>| known.role() != cluster::Role::Following;
    if is_on_follower && worker.node.cluster().is_some_and(is_promoted) {
        return Err(End::Broken(shutdown::terminated()));
    }
    let out = &mut socket.out;
    let unknown: Vec<&str> = parameters
        .iter()
        .map(|(name, _)| name.as_str())
        .filter(|name| name.starts_with("_pq_."))
        .collect();
    if minor > 2 || minor == 1 || !unknown.is_empty() {
        let spoken = if minor == 1 {
            3 << 16
        } else {
            VERSION.min(3 << 16 | u32::from(minor))
        };
        reply::negotiate(out, spoken, &unknown);
    }
    reply::authentication(out, &Authentication::Ok);
    for (name, value) in session.settings.all_reported() {
        reply::parameter_status(out, name, &value, session.settings.encoding());
    }
    reply::backend_key(out, session.process(), secret);
    reply::ready(out, session.status());
    Ok(Started::Session(Box::new(session), replication))
}

/// Gives the connection to the node that serves it, unless that is this one. `read`: the start-up message and what
/// followed it.
async fn route(
    socket: &mut Socket,
    worker: &Worker,
    to: Destination<'_>,
    read: Bytes,
) -> Result<Option<Started>, End> {
    let routed = relay::route(&worker.node, &mut socket.stream, Protocol::Postgres, to).await;
    Ok(routed.map_err(End::Broken)?.map(|upstream| {
        socket.stream.unread(read);
        Started::Relayed(Box::new(upstream))
    }))
}

/// Handles a cancel request. Its session may be on this node, in the group that the secret names, or on this node's leader.
async fn cancel(
    socket: &mut Socket,
    worker: &Worker,
    process: u32,
    secret: &[u8],
    request: Bytes,
) -> Result<Started, End> {
    let node = &worker.node;
    let is_here = node.sessions.cancel(process, secret);
    if socket.stream.is_from_other_group() {
        if is_here {
            socket.out.extend_from_slice(&[groups::CANCELLED]);
        }
        return Ok(Started::Done);
    }
    if node.has_groups() {
        let client = socket.stream.introduce(node, Protocol::Postgres);
        // A key from before the second group has random bits there. Its session is in this node's group.
        if is_here || groups::cancel(node, client, secret, &request).await {
            return Ok(Started::Done);
        }
    }
    let relayed = route(socket, worker, Destination::Group(node.group()), request).await?;
    Ok(relayed.unwrap_or(Started::Done))
}

/// The database that a start-up message names. The default is the user's name.
fn database(parameters: &[(String, String)]) -> &str {
    let named = parameter(parameters, "database").filter(|name| !name.is_empty());
    named.or(parameter(parameters, "user")).unwrap_or_default()
}

/// The follower reads that a start-up message asks for. A replication connection always needs the leader.
fn follower_reads(parameters: &[(String, String)]) -> Result<FollowerReads> {
    if replication::is_requested(parameter(parameters, "replication"))? {
        return Ok(FollowerReads::Off);
    }
    let settings = settings(parameters)?;
    FollowerReads::among(settings.iter().map(|(n, v)| (n.as_str(), v.as_str())))
}

fn destination<'a>(node: &Node, parameters: &'a [(String, String)]) -> Destination<'a> {
    // The node that serves the client reports a wrong setting.
    let follows = || follower_reads(parameters).is_ok_and(|mode| mode != FollowerReads::Off);
    if node.has_groups() && follows() {
        Destination::Follower(database(parameters))
    } else {
        Destination::Database(database(parameters))
    }
}

/// Whether this node follows in the database's group and the client has asked for that. Then its catalog is ready for the
/// login.
async fn reads_here(worker: &Worker, parameters: &[(String, String)]) -> Result<bool> {
    let node = &worker.node;
    let follows = |known: &&Arc<cluster::Cluster>| known.role() == cluster::Role::Following;
    let Some(cluster) = node.cluster().filter(follows) else {
        return Ok(false);
    };
    let (mode, name) = (follower_reads(parameters)?, database(parameters));
    // The database of another group does not need this group's leader.
    let is_elsewhere = || matches!(node.locate_named(name), Some(Location::Group(_)));
    if mode == FollowerReads::Off || node.has_groups() && is_elsewhere() {
        return Ok(false);
    }
    follower::prepare_read(worker, cluster, mode).await?;
    Ok(Destination::Follower(name).locate(node) == Location::Here)
}

fn parameter<'a>(parameters: &'a [(String, String)], wanted: &str) -> Option<&'a str> {
    let found = parameters.iter().find(|(name, _)| name == wanted);
    found.map(|(_, value)| value.as_str())
}

fn user(parameters: &[(String, String)]) -> Result<&str> {
    let user = parameter(parameters, "user").filter(|user| !user.is_empty());
    user.ok_or_else(|| {
        Failure::new(
            SqlState::InvalidAuthorization,
            "no PostgreSQL user name specified in startup packet",
        )
    })
}

/// Finds out as which role the client connects.
async fn authenticate(
    socket: &mut Socket,
    worker: &Worker,
    origin: Origin,
    parameters: &[(String, String)],
) -> Result<Principal, End> {
    let user = user(parameters).map_err(End::Broken)?;
    // A role may have this name, and an ordinary password.
    if user == access_token::USER && worker.node.catalogs.shared().role(user).is_none() {
        login::check_encrypted(origin).map_err(End::Broken)?;
        reply::authentication(&mut socket.out, &Authentication::Cleartext);
        let token = frame::said(&socket.proof().await?).map_err(End::Broken)?;
        let origin = login::in_database(&worker.node, origin, parameter(parameters, "database"));
        let token = token.trim_end_matches('\0');
        if let Ok(role) = login::with_pass(&worker.node, token) {
            return Ok(Principal::unrestricted(role));
        }
        let principal = login::with_token(&worker.node, token, origin);
        return principal.await.map_err(End::Broken);
    }
    let certified = socket.stream.certified();
    let demand = login::demand(&worker.node, user, origin, certified.as_deref());
    let asked = match demand.map_err(End::Broken)? {
        Demand::Nothing(principal) => return Ok(principal),
        Demand::Password(asked) => asked,
    };
    let certificate = socket.stream.certificate_hash().map(<[u8]>::to_vec);
    let offered = match certificate {
        Some(_) => &[BOUND_MECHANISM, MECHANISM][..],
        None => &[MECHANISM],
    };
    reply::authentication(&mut socket.out, &Authentication::Mechanisms(offered));
    let first = frame::first_proof(socket.proof().await?);
    let (mechanism, first) = first.map_err(End::Broken)?;
    let is_bound = mechanism == BOUND_MECHANISM;
    if !offered.contains(&&*mechanism) || is_bound != first.starts_with("p=") {
        let message = "client selected an invalid SASL authentication mechanism";
        let failure = Failure::new(SqlState::ProtocolViolation, message);
        return Err(End::Broken(failure));
    }
    let exchange = asked
        .exchange(&first, certificate.as_deref())
        .map_err(End::Broken)?;
    let challenge = Authentication::Challenge(exchange.challenge());
    reply::authentication(&mut socket.out, &challenge);
    let last = socket.proof().await?;
    let answer = frame::said(&last).and_then(|last| exchange.finish(&last));
    let answer = answer.map_err(End::Broken)?;
    let admission = &socket.stream.admission;
    let principal = asked.shown(&worker.node, admission, answer.is_some()).await;
    let principal = principal.map_err(End::Broken)?;
    let answer = answer.unwrap_or_default();
    reply::authentication(&mut socket.out, &Authentication::Final(&answer));
    Ok(principal)
}

/// Checks what the client connects to, and opens the session.
fn open(
    worker: &Rc<Worker>,
    origin: Origin,
    principal: &Principal,
    parameters: &[(String, String)],
    secret: Vec<u8>,
) -> Result<(Session, Option<Box<Replication>>)> {
    let of = |wanted: &str| parameter(parameters, wanted);
    let user = user(parameters)?;
    let database = database(parameters);
    let worker = &match worker.in_database(database) {
        // Clients name the database after their user by default. That name is no role's on a node without passwords.
        Err(_) if database == user && *principal.role.name != *user => worker.clone(),
        found => found?,
    };
    let replicates = replication::is_requested(of("replication"))?;
    let settings = settings(parameters)?;
    let settings = settings.iter().map(|(n, v)| (n.as_str(), v.as_str()));
    let session = Session::open(worker, origin, principal, settings, secret)?;
    if replicates {
        nodedb_services::publisher::slot::check_allowed(&session)?;
    }
    Ok((session, replicates.then(Box::default)))
}

/// The settings that a start-up message asks for.
fn settings(parameters: &[(String, String)]) -> Result<Vec<(String, String)>> {
    let mut settings: Vec<(String, String)> = parameters
        .iter()
        .filter(|(name, _)| {
            !matches!(
                name.as_str(),
                "user" | "database" | "options" | "replication"
            ) && !name.starts_with("_pq_.")
        })
        .cloned()
        .collect();
    settings.extend(options(
        parameter(parameters, "options").unwrap_or_default(),
    )?);
    Ok(settings)
}

/// Splits at white space. A backslash makes the next character a part of the word.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut characters) = (vec![String::new()], text.chars());
    while let Some(character) = characters.next() {
        let word = words.last_mut().expect("there is one");
        match character {
            '\\' => word.extend(characters.next()),
            _ if character.is_ascii_whitespace() => words.push(String::new()),
            _ => word.push(character),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// `-c name=value` and `--name=value` of the start-up's options.
fn options(text: &str) -> Result<Vec<(String, String)>> {
    let words = words(text);
    let mut words = words.iter().map(String::as_str);
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let pair = match word.strip_prefix("--").or(word.strip_prefix("-c")) {
            Some("") => words.next().unwrap_or_default(),
            Some(pair) => pair,
            None => word,
        };
        let Some((name, value)) = pair.split_once('=') else {
            return Err(Failure::new(
                SqlState::SyntaxError,
                format!("invalid command-line argument for server process: {word}"),
            ));
        };
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

struct Connection<'a> {
    socket: Socket,
    session: Session,
    extended: Extended,
    replication: Option<Box<Replication>>,
    /// Set on a follower, which prepares for statements after each read from the socket.
    follower: Option<Rc<Worker>>,
    /// Nothing is asked for that is not answered.
    idle: &'a Cell<bool>,
}

impl Connection<'_> {
    async fn run(&mut self) -> Result<(), End> {
        loop {
            if self.extended.is_full() {
                Box::pin(self.extended.make_room(&mut self.socket, &mut self.session)).await?;
            }
            self.idle.set(true);
            let session = &self.session;
            let socket = &mut self.socket;
            let frame = match session.idle_limit() {
                None if session.receives_notifications() => {
                    Box::pin(notifications::next_frame(socket, session)).await?
                }
                None => socket.frame().await?,
                // reason: a client that is idle in a transaction holds locks.
                Some(most) => match tokio::time::timeout(most, socket.frame()).await {
                    Ok(frame) => frame?,
                    Err(_) => return Err(End::Broken(idle_in_transaction())),
                },
            };
            self.idle.set(false);
            let kind = frame.kind;
            if !is_message_paid(&self.session, matches!(kind, b'Q' | b'P')) {
                Box::pin(pace(&self.session, 1)).await;
            }
            if let Some(worker) = &self.follower
                && let Some(cluster) = worker.node.cluster()
                && self.socket.stream.take_has_read()
            {
                let mode = self.session.settings.follower_reads();
                let prepared = follower::prepare_read(worker, cluster, mode).await;
                prepared.map_err(End::Broken)?;
            }
            self.socket.encoding = self.session.settings.encoding();
            match frame.decode(self.socket.encoding) {
                Ok(Message::Terminate) => {
                    // Answers to earlier messages may still be buffered. The client need not wait for them.
                    let _ = Box::pin(self.socket.flush()).await;
                    return Ok(());
                }
                Ok(Message::Query(text)) => {
                    self.extended.sync(&self.session);
                    // On the heap, as all that is long: the future of the read of a row, which is
                    // moved for every message, should have no room for it.
                    Box::pin(self.simple(&text)).await?;
                    self.ready();
                }
                // Left over from a COPY that has failed already.
                Ok(Message::CopyData(_) | Message::CopyDone | Message::CopyFail(_)) => {}
                Ok(message) => {
                    let Connection {
                        socket,
                        session,
                        extended,
                        ..
                    } = self;
                    match extended.at_once(message, socket, session) {
                        NextStep::Nothing => {}
                        NextStep::Run {
                            portal,
                            rows_max,
                            ends,
                        } => {
                            let run = execute(&portal, rows_max, socket, session).await;
                            if ends {
                                extended.ended(run, socket, session)?
                            } else {
                                extended.ran(run, socket, session)?
                            }
                        }
                        NextStep::Message(message) => {
                            Box::pin(extended.handle(message, socket, session)).await?;
                        }
                    }
                }
                Err(failure) if kind == b'Q' => {
                    self.socket.put_error(&failure, 0);
                    self.session.fail();
                    self.ready();
                }
                Err(failure) => {
                    let Connection {
                        socket,
                        session,
                        extended,
                        ..
                    } = self;
                    extended.fail(&mut socket.out, &failure, session);
                }
            }
        }
    }

    fn ready(&mut self) {
        for (name, value) in self.session.settings.take_reported() {
            reply::parameter_status(
                &mut self.socket.out,
                name,
                &value,
                self.session.settings.encoding(),
            );
        }
        // The portals of a transaction that the message has ended go with it.
        self.extended.sync(&self.session);
        notifications::write(&mut self.socket.out, &self.session);
        reply::ready(&mut self.socket.out, self.session.status());
    }

    /// A simple query: its statements in turn, until one fails.
    async fn simple(&mut self, text: &str) -> Result<(), End> {
        let mut at = 0;
        match self.statements(text, &mut at).await {
            Ok(()) => Ok(()),
            Err(Stop::Failed(failure)) => {
                self.socket.put_error(&failure, at);
                self.session.fail();
                Ok(())
            }
            Err(Stop::End(end)) => Err(end),
        }
    }

    /// `at`: characters in front of the statement that runs, for positions.
    async fn statements(&mut self, text: &str, at: &mut u32) -> Result<(), Stop> {
        if let Some(own) = &mut self.replication
            && Box::pin(own.run(text, &mut self.socket, &self.session, self.idle)).await?
        {
            return Ok(());
        }
        let mut shared = self.session.shared_statement(text);
        let all = match &shared {
            Some(prepared) => vec![prepared.parsed.clone()],
            None => watched(&mut self.socket, pin!(self.session.parse(text))).await??,
        };
        if all.is_empty() {
            reply::empty(&mut self.socket.out, reply::EMPTY_QUERY);
            return Ok(());
        }
        let (are_several, are_together) = (all.len() > 1, Session::are_together(&all));
        for parsed in all {
            *at = parsed.offset;
            self.socket.encoding = self.session.settings.encoding();
            // Statements that never wait must not keep the worker from other sessions.
            if parsed.offset > 0 {
                tokio::task::coop::consume_budget().await;
                self.socket.flush_if_full().await?;
            }
            if are_together {
                self.session.begin_implicit();
            }
            if self.session.copies_into_extension(&parsed)? {
                Box::pin(super::copy::copy_nothing(&mut self.socket)).await?;
                continue;
            }
            if let Some(data) = self.session.copy_in(&parsed, value::decode_encoded)? {
                Box::pin(copy(&mut self.socket, &mut self.session, data)).await?;
                continue;
            }
            if let Some(rows) = Box::pin(self.session.copy_out(&parsed)).await? {
                Box::pin(copy_to(&mut self.socket, &self.session, rows)).await?;
                continue;
            }
            if are_several {
                shared = self.session.shared_statement(&parsed.text);
            }
            let prepared = match shared.take() {
                Some(prepared) => prepared,
                None => {
                    let prepare = pin!(self.session.prepare(&parsed, &[]));
                    let prepared = watched(&mut self.socket, prepare).await??;
                    self.session.share_statement(&prepared);
                    prepared
                }
            };
            if !prepared.parameters.is_empty() {
                return Err(Stop::Failed(Failure::new(
                    SqlState::UndefinedParameter,
                    "there is no parameter $1",
                )));
            }
            // The statements before it have only read, or the transaction has begun already.
            if are_several && prepared.acts() {
                self.session.begin_implicit();
            }
            let none = Arc::default();
            let mut execution = {
                let run = pin!(self.session.run(&prepared, &none));
                watched(&mut self.socket, run).await??
            };
            show(&mut self.socket, &self.session, &mut execution).await?;
        }
        let ended = self.session.end_implicit().await;
        self.socket.put_notices();
        Ok(ended?)
    }
}
