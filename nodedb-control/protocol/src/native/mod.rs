//! The native protocol: what `nodedb-client` speaks.
//!
//! One session per connection. Requests are read ahead (a few, B1) and answered one after the
//! other; a cancel frame stops the request it names whether it runs or waits. Frames are in
//! `nodedb_types::wire`. All requests between `Begin` and `Commit` are in one transaction, so the SDK
//! uses a connection of its own for each transaction.

mod answer;
mod copy;
mod decode;
mod live;
mod mcp;
mod role;
mod route;
mod schema;
mod statement;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::offload::Delegate;
use nodedb_control::session::Session;
use nodedb_control::session::budget;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_control::session::transaction::{Status, idle_in_transaction};
use nodedb_control::worker::pool::{self, Pool, Purpose};
use nodedb_expr::size::encoded;
use nodedb_query::plans::Prepared;
use nodedb_sql::parse::Statement;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::activity::{Origin, Protocol, Via};
use nodedb_transaction::node::cancel::after_shield;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::node::{Counters, Worker};
use nodedb_transaction::shutdown::{self, FAREWELL};
use nodedb_types::database::DEFAULT_DATABASE;
use nodedb_types::role_budget::Limit;
use nodedb_types::wire::{
    self, Challenge, Done, HEADER_BYTES, Header, Hello, Kind, Login, Request, Writer,
};
use nodedb_types::{Collection, Failure, Result, SqlState, Value, access_token};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf};
use tokio::sync::mpsc;

use crate::admission::Admission;
use crate::buffers::{Buffers, Counted};
use crate::listener::handover::hand_over;
use crate::listener::jwt::run_as;
use crate::login::{self, Demand};
use crate::shared::Listening;
use crate::stream::{Stream, UNIX_CLIENT};
use answer::{PIECE_BYTES, RowWriter};

/// Requests read ahead of the one that runs.
const AHEAD_MAX: usize = 64;
/// The memory of one item of a decoded request, without its text.
const ITEM_BYTES: usize = 96;

/// Bytes of a request that are read at a stretch.
const READ_BYTES: usize = 64 << 10;
/// Bytes of memory that a request has before anything of it has arrived.
const AT_ONCE_BYTES: usize = 512 << 10;

/// Serves one client of the native protocol until it disconnects or violates the protocol.
pub async fn serve(stream: Stream, worker: Rc<Worker>) {
    serve_as(stream, worker, None).await;
}

/// Like [`serve`]. With `claims` the client must log in as a superuser, and then gets the restricted session that the HTTP header
/// `Run-As` gives for these claims.
pub async fn serve_as(mut stream: Stream, worker: Rc<Worker>, claims: Option<Arc<str>>) {
    let opened = stream.open(worker.node.shared().tls.get(), Protocol::Native);
    // reason: a client that says nothing holds a connection.
    let opened = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, opened);
    // Where the node stops meanwhile, the client is told below.
    let opened = worker.node.shutdown.unless_begun(opened, || true).await;
    if !matches!(opened, None | Some(Ok(Ok(())))) {
        return;
    }
    // A client of a node that stops is told below.
    if opened.is_some() && !route::is_served_here(&worker.node, &mut stream).await {
        return;
    }
    converse(stream, worker, None, claims).await;
}

/// A client that has logged in on the listener.
struct LoggedIn {
    principal: Principal,
    database: Option<String>,
    is_exclusive: bool,
    wants_roles: bool,
}

/// Moves a client that has logged in on the listener to another worker.
fn move_on(pool: Pool, stream: Stream, client: LoggedIn) -> LocalBoxFuture<'static, ()> {
    let purpose = Purpose::of(client.principal.claimant());
    Box::pin(hand_over(pool, purpose, stream, move |stream, worker| {
        Box::pin(converse(stream, worker, Some(client), None))
    }))
}

/// Serves a client from its greeting on, or from the end of its login.
async fn converse(
    stream: Stream,
    worker: Rc<Worker>,
    logged_in: Option<LoggedIn>,
    claims: Option<Arc<str>>,
) {
    let origin = stream.origin(&worker.node, Protocol::Native);
    let (certified, admission) = (stream.certified(), stream.admission.clone());
    let (read, write) = tokio::io::split(stream);
    let mut connection = Connection {
        database: logged_in.as_ref().and_then(|own| own.database.clone()),
        write: BufWriter::new(write),
        origin,
        certified,
        admission,
        is_exclusive: logged_in.as_ref().is_some_and(|own| own.is_exclusive),
        wants_roles: logged_in.as_ref().is_some_and(|own| own.wants_roles),
        expected: schema::Expected::default(),
        buffers: worker.node.shared().buffers.clone(),
    };
    let mut read = BufReader::new(read);
    let idle = Cell::new(true);
    let run = async {
        let principal = match logged_in {
            Some(client) => client.principal,
            None => connection.known(&mut read, &worker).await?,
        };
        let principal = match &claims {
            Some(claims) => {
                run_as(&worker.node, &principal, claims.as_bytes()).map_err(End::Broken)?
            }
            None => principal,
        };
        // A pipe has no address, so its session would count as the node's own work, which most limits do not cover.
        if principal.is_restricted() && connection.origin.client.is_none() {
            connection.origin.client = Some(UNIX_CLIENT);
            connection.origin.via = Via::UnixSocket;
        }
        let admitted = connection
            .admission
            .count_for(&worker.node, principal.claimant());
        admitted.map_err(End::Broken)?;
        if let Some(pool) = pool::of_listener() {
            return Ok(Some((pool, principal)));
        }
        connection
            .run(&mut read, &worker, &principal, &idle)
            .await?;
        Ok(None)
    };
    let ended = worker.node.shutdown.unless_begun(run, || idle.get()).await;
    let end = match ended {
        Some(Ok(Some((pool, principal)))) => {
            let client = LoggedIn {
                principal,
                database: connection.database,
                is_exclusive: connection.is_exclusive,
                wants_roles: connection.wants_roles,
            };
            let unread = Bytes::copy_from_slice(read.buffer());
            let mut stream = read.into_inner().unsplit(connection.write.into_inner());
            stream.unread(unread);
            return move_on(pool, stream, client).await;
        }
        Some(Ok(None)) => Ok(()),
        Some(Err(end)) => Err(end),
        None if idle.get() => Err(End::Broken(shutdown::terminated())),
        // In the midst of an answer nothing else can be said.
        None => Err(End::Gone),
    };
    // What ends the connection was told to the client as far as that is possible.
    if let Err(End::Broken(failure)) = end {
        let told = async {
            connection.fail(0, &failure).await?;
            Ok::<_, End>(connection.write.shutdown().await?)
        };
        // reason: a client that does not read is not waited for any longer. It may be gone already.
        let _ = tokio::time::timeout(FAREWELL, told).await;
    }
}

enum End {
    Gone,
    Broken(Failure),
}

impl From<std::io::Error> for End {
    fn from(_: std::io::Error) -> End {
        End::Gone
    }
}

/// What the reading half knows and the running half acts upon.
#[derive(Default)]
struct Cancelled {
    running: Cell<u32>,
    /// The client has stopped the request that runs.
    was_stopped: Cell<bool>,
    /// The requests in the queue, and whether the client has cancelled each.
    waiting: RefCell<HashMap<u32, bool>>,
}

/// A request that waits for its turn.
struct Queued {
    number: u32,
    /// The failure of a request that has an invalid value, or is too large to be kept.
    decoded: Result<Decoded>,
}

struct Decoded {
    request: Request,
    /// Its values, names, rows and terms.
    items: usize,
    /// What the client sends for a COPY.
    data: Option<mpsc::Receiver<copy::Piece>>,
    _counted: Counted,
}

/// Why a request has no answer.
struct Failed {
    failure: Failure,
    /// It happened while rows of a query were read.
    was_read: bool,
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Failed {
        Failed {
            failure,
            was_read: false,
        }
    }
}

struct Connection {
    write: BufWriter<WriteHalf<Stream>>,
    origin: Origin,
    /// The user that the client's certificate names.
    certified: Option<String>,
    admission: Admission,
    /// The client does not share its session.
    is_exclusive: bool,
    /// The client wants to know when the role of its session changes.
    wants_roles: bool,
    expected: schema::Expected,
    /// The one that the client has asked for.
    database: Option<String>,
    buffers: Arc<Buffers>,
}

impl Connection {
    async fn run(
        &mut self,
        read: &mut BufReader<ReadHalf<Stream>>,
        worker: &Rc<Worker>,
        principal: &Principal,
        idle: &Cell<bool>,
    ) -> Result<(), End> {
        let worker = &worker
            .in_database(self.database.as_deref().unwrap_or(DEFAULT_DATABASE))
            .map_err(End::Broken)?;
        let session = Session::open(worker, self.origin, principal, [], Vec::new());
        let mut session = session.map_err(End::Broken)?;
        session.set_exclusive(self.is_exclusive);
        Counters::add(&worker.node.counters.connections, 1);
        let _connected = session.activity().connected();
        let cancelled = Rc::new(Cancelled::default());
        let sign = session.cancel().clone();
        let ended = sign.clone();
        let (requests, mut ahead) = mpsc::channel(AHEAD_MAX);
        let seen = cancelled.clone();
        self.buffers = self.buffers.of(session.claimant());
        let (buffers, delegate) = (self.buffers.clone(), session.delegate());
        let reading = async move {
            let end =
                read_requests(read, &requests, &seen, &sign, &buffers, &delegate, worker).await;
            // The client is gone or cannot be followed: nobody waits for what runs.
            sign.raise();
            after_shield(std::future::ready(end)).await
        };
        let serving = async {
            let mut role = role::Reported::new(&session);
            loop {
                let next = match session.idle_limit() {
                    None => ahead.recv().await,
                    // reason: a client that is idle in a transaction holds locks.
                    Some(most) => match tokio::time::timeout(most, ahead.recv()).await {
                        Ok(next) => next,
                        Err(_) => return Err(End::Broken(idle_in_transaction())),
                    },
                };
                let Some(Queued { number, decoded }) = next else {
                    break;
                };
                idle.set(false);
                cancelled.running.set(number);
                cancelled.was_stopped.set(false);
                let was_cancelled = cancelled.waiting.borrow_mut().remove(&number) == Some(true);
                let decoded = decoded.and_then(|decoded| {
                    (!was_cancelled)
                        .then_some(decoded)
                        .ok_or_else(cancelled_by_client)
                });
                let outcome = match decoded {
                    Ok(decoded) => {
                        self.answer((number, &cancelled), decoded, &mut session)
                            .await?
                    }
                    Err(failure) => Err(failure.into()),
                };
                if !session.notices().is_empty() {
                    Box::pin(self.send_notices(number, &session)).await?;
                }
                // A client that has read enough rows goes on with its transaction.
                if let Err(Failed { was_read, .. }) = &outcome
                    && !(*was_read && cancelled.was_stopped.get())
                {
                    session.fail();
                }
                self.report_role(&mut role, &session).await?;
                match outcome {
                    Ok(done) => self.send(number, Kind::Done, &done.encode()).await?,
                    Err(Failed { failure, .. }) => self.fail(number, &failure).await?,
                }
                cancelled.running.set(0);
                if ahead.is_empty() {
                    self.write.flush().await?;
                    idle.set(ahead.is_empty());
                }
            }
            Ok::<(), End>(())
        };
        let (reading, serving) = (std::pin::pin!(reading), std::pin::pin!(serving));
        let both = select(reading, serving);
        match select(both, std::pin::pin!(ended.terminated())).await {
            Either::Left((Either::Left((end, _)) | Either::Right((end, _)), _)) => end,
            // In the midst of an answer nothing else can be said.
            Either::Right(_) if idle.get() => Err(End::Broken(ended.termination())),
            Either::Right(_) => Err(End::Gone),
        }
    }

    /// Greets a client and finds out as which role it connects, within some seconds.
    async fn known(
        &mut self,
        read: &mut BufReader<ReadHalf<Stream>>,
        worker: &Worker,
    ) -> Result<Principal, End> {
        let known = async {
            self.greet(read).await?;
            self.authenticate(read, worker).await
        };
        // reason: a client that says nothing holds a connection.
        let known = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, known).await;
        known.unwrap_or(Err(End::Gone))
    }

    async fn authenticate(
        &mut self,
        read: &mut BufReader<ReadHalf<Stream>>,
        worker: &Worker,
    ) -> Result<Principal, End> {
        let (node, origin) = (&worker.node, self.origin);
        let demand = |user| login::demand(node, user, origin, self.certified.as_deref());
        let begun = login_frame(read).await?;
        let done = |data: String| Challenge {
            data,
            is_done: true,
        };
        if !begun.pass.is_empty() {
            let origin = login::in_database(node, origin, self.database.as_deref());
            let is_token =
                begun.pass.starts_with(access_token::PREFIX) || access_token::is_jwt(&begun.pass);
            let principal = if is_token {
                login::with_token(node, &begun.pass, origin).await
            } else {
                login::with_pass(node, &begun.pass).map(Principal::unrestricted)
            };
            let principal = principal.map_err(End::Broken)?;
            self.challenge(&done(String::new())).await?;
            return Ok(principal);
        }
        let asked = match demand(&begun.user).map_err(End::Broken)? {
            Demand::Nothing(principal) => {
                self.challenge(&done(String::new())).await?;
                return Ok(principal);
            }
            Demand::Password(asked) => asked,
        };
        let exchange = asked.exchange(&begun.proof, None).map_err(End::Broken)?;
        let challenge = Challenge {
            data: exchange.challenge().to_owned(),
            is_done: false,
        };
        self.challenge(&challenge).await?;
        let answer = exchange.finish(&login_frame(read).await?.proof);
        let answer = answer.map_err(End::Broken)?;
        let principal = asked.shown(node, &self.admission, answer.is_some()).await;
        let principal = principal.map_err(End::Broken)?;
        self.challenge(&done(answer.unwrap_or_default())).await?;
        Ok(principal)
    }

    async fn challenge(&mut self, challenge: &Challenge) -> Result<(), End> {
        self.send(0, Kind::Login, &challenge.encode()).await?;
        Ok(self.write.flush().await?)
    }

    /// Answers the client's `Hello`. Refuses a client of another protocol version.
    async fn greet(&mut self, read: &mut BufReader<ReadHalf<Stream>>) -> Result<(), End> {
        let (header, payload) = read_frame(read, login::MESSAGE_BYTES_MAX, None).await?;
        header.check(&payload).map_err(End::Broken)?;
        if header.kind != Kind::Hello {
            return Err(End::Broken(Failure::new(
                SqlState::ProtocolViolation,
                "the first frame must be a greeting",
            )));
        }
        let version = Hello::decode_version(&payload).map_err(End::Broken)?;
        wire::check_versions(version, wire::VERSION).map_err(End::Broken)?;
        let hello = Hello::decode(&payload).map_err(End::Broken)?;
        let agent = concat!("nodedb/", env!("CARGO_PKG_VERSION")).to_owned();
        let reply = Hello {
            version: wire::VERSION,
            agent,
            database: None,
        };
        self.is_exclusive = hello.agent.ends_with(" exclusive");
        self.wants_roles = hello.agent.split(' ').any(|word| word == "roles");
        self.database = hello.database;
        self.send(0, Kind::Hello, &reply.encode()).await?;
        Ok(self.write.flush().await?)
    }

    async fn send(&mut self, number: u32, kind: Kind, payload: &[u8]) -> Result<(), End> {
        // Both the payload and its frame are held while the client reads.
        let _counted = self
            .buffers
            .reserve(2 * payload.len())
            .map_err(End::Broken)?;
        let frame = wire::frame(number, kind, payload).map_err(End::Broken)?;
        Ok(self.write.write_all(&frame).await?)
    }

    async fn send_notices(&mut self, number: u32, session: &Session) -> Result<(), End> {
        let notices = session.notices().take();
        for notice in notices {
            let mut writer = Writer::new();
            writer.notice(&notice);
            self.send(number, Kind::Notice, &writer.finish()).await?;
        }
        Ok(())
    }

    async fn fail(&mut self, number: u32, failure: &Failure) -> Result<(), End> {
        let mut writer = Writer::new();
        writer.failure(failure);
        self.send(number, Kind::Failed, &writer.finish()).await
    }

    /// Runs a request and sends its rows. The outer result ends the connection.
    async fn answer(
        &mut self,
        (number, cancelled): (u32, &Cancelled),
        decoded: Decoded,
        session: &mut Session,
    ) -> Result<Result<Done, Failed>, End> {
        let Decoded {
            request,
            items,
            data,
            _counted,
        } = decoded;
        if let Err(failure) = admit(session, &request) {
            return Ok(Err(budget::refusal(session, failure).await.into()));
        }
        session.settings.requested_accuracy = match statement::accuracy(&request) {
            Ok(accuracy) => accuracy,
            Err(failure) => return Ok(Err(failure.into())),
        };
        let fits = self.expected.check(session);
        if let (Request::Copy { text }, Some(data)) = (&request, data) {
            if let Err(failure) = fits {
                return Ok(Err(failure.into()));
            }
            let copied = Box::pin(self.copy(number, text, data, session)).await?;
            return Ok(copied.map_err(Failed::from));
        }
        let controlled = match request {
            Request::Ping => return Ok(Ok(transaction_state(session))),
            Request::DescribeSchema => {
                return Ok(match schema::describe(session) {
                    Ok(tables) => Box::pin(self.rows(number, tables)).await?,
                    Err(failure) => Err(failure),
                }
                .map_err(Failed::from));
            }
            Request::Mcp {
                ref message,
                allows_writes,
            } => {
                let reply = mcp::answer(session, self.origin, message, allows_writes);
                return Ok(match Box::pin(reply).await {
                    Ok(reply) => Box::pin(self.rows(number, reply)).await?,
                    Err(failure) => Err(failure),
                }
                .map_err(Failed::from));
            }
            Request::ExpectSchema { ref schema } => Some(self.expected.set(schema, session)),
            Request::Begin => Some(session.begin_block(Modes::default())),
            Request::Commit => Some(session.commit_block().await),
            Request::Rollback => {
                session.roll_back_block().await;
                Some(Ok(()))
            }
            _ => None,
        };
        if let Some(done) = controlled {
            return Ok(done.map(|()| Done::default()).map_err(Failed::from));
        }
        let mut tree = Counted::bounded(&self.buffers);
        let statement = prepare(request, items, &mut tree, session).await;
        let (prepared, values) = match (statement, fits) {
            (Ok(statement), Ok(())) => statement,
            // A client whose schema no longer fits can still end its transaction.
            (Ok(control), _) if matches!(control.0.parsed.statement, Statement::Transaction(_)) => {
                control
            }
            (_, Err(failure)) | (Err(failure), _) => return Ok(Err(failure.into())),
        };
        if let Statement::Live(_) = prepared.parsed.statement {
            let live = self.live((number, cancelled), session, (prepared, values));
            return Ok(Err(Box::pin(live).await?.into()));
        }
        match session.run(&prepared, &values).await {
            Ok(execution) => {
                let is_query = matches!(execution.tag, Tag::Rows(_));
                let rows = self.rows(number, execution).await?;
                Ok(rows.map_err(|failure| Failed {
                    failure,
                    was_read: is_query,
                }))
            }
            Err(failure) => Ok(Err(failure.into())),
        }
    }

    /// Sends the bytes that `rows` has encoded since the last call.
    async fn send_written(
        &mut self,
        number: u32,
        rows: &mut RowWriter,
        of: &Execution,
    ) -> Result<(), End> {
        let bytes = Bytes::from(rows.take());
        // The rows are held in their batch too, for as long as the client does not read.
        let _counted = self
            .buffers
            .reserve(2 * bytes.len())
            .map_err(|cause| End::Broken(of.undelivered(cause)))?;
        for piece in bytes.chunks(PIECE_BYTES) {
            let frame = wire::frame(number, Kind::Rows, piece).map_err(End::Broken)?;
            self.write.write_all(&frame).await?;
        }
        Ok(())
    }

    async fn rows(&mut self, number: u32, mut execution: Execution) -> Result<Result<Done>, End> {
        let mut sent = 0;
        if let Some(columns) = execution.columns.clone() {
            let mut rows = match RowWriter::new(columns) {
                Ok(rows) => rows,
                Err(failure) => return Ok(Err(failure)),
            };
            loop {
                let batch = match execution.next().await {
                    Ok(Some(batch)) => batch,
                    Ok(None) => break,
                    Err(failure) => return Ok(Err(failure)),
                };
                sent += batch.num_rows() as u64;
                for part in encoded::parts(&batch, usize::MAX) {
                    let write = move || rows.write(&part).map(|()| rows);
                    let written = if execution.is_slow() {
                        execution.encode_aside(write).await
                    } else {
                        execution.encode(write)
                    };
                    rows = match written {
                        Ok(rows) => rows,
                        Err(failure) => return Ok(Err(failure)),
                    };
                    self.send_written(number, &mut rows, &execution).await?;
                }
                self.write.flush().await?;
            }
            if let Err(failure) = rows.finish() {
                return Ok(Err(execution.undelivered(failure)));
            }
            self.send_written(number, &mut rows, &execution).await?;
        }
        let command = execution.tag.text(sent);
        let rows = match &execution.tag {
            Tag::Changed(_, rows) => *rows,
            _ => sent,
        };
        Ok(Ok(Done { command, rows }))
    }
}

/// Fails if the session's login has ended, or if the request exceeds its budget. The end of a transaction is not counted.
fn admit(session: &Session, request: &Request) -> Result<()> {
    session.principal().check(&session.worker().node)?;
    match request {
        Request::Commit | Request::Rollback if session.is_in_transaction() => Ok(()),
        _ => budget::spend(session, Limit::RequestsPerSecond),
    }
}

fn cancelled_by_client() -> Failure {
    let message = "canceling statement due to user request";
    Failure::new(SqlState::QueryCanceled, message)
}

/// The answer to a ping.
fn transaction_state(session: &Session) -> Done {
    let command = match session.status() {
        Status::Idle => "",
        Status::InTransaction => wire::IN_TRANSACTION,
        Status::Failed => wire::IN_FAILED_TRANSACTION,
    };
    Done {
        command: command.to_owned(),
        rows: 0,
    }
}

/// A larger syntax tree is built on an offload thread, within the limits of a statement.
const INLINE_TREE_BYTES_MAX: usize = 512 << 10;

/// The statement of a request, and the values of its parameters. `tree` counts the syntax tree that is built for it.
async fn prepare(
    request: Request,
    items: usize,
    tree: &mut Counted,
    session: &Session,
) -> Result<(Rc<Prepared>, Arc<[Value]>)> {
    let collection = match &request {
        Request::Get { collection, .. }
        | Request::Put { collection, .. }
        | Request::Delete { collection, .. } => Some(lookup(&session.catalog(), collection)?),
        Request::Query(query) => Some(lookup(&session.catalog(), &query.collection)?),
        _ => None,
    };
    let hint = match request {
        Request::TypedSql { .. } => statement::typed_hint,
        _ => statement::hint,
    };
    let (prepared, values) = match (request, collection) {
        (Request::Sql { text, params } | Request::TypedSql { text, params }, _) => {
            let hints: Vec<_> = params.iter().map(hint).collect();
            let prepared = session.prepare_client_text(&text, &hints).await?;
            (
                prepared
                    .ok_or_else(|| Failure::new(SqlState::SyntaxError, "the query is empty"))?,
                params,
            )
        }
        (request, collection) => {
            let bytes = statement::tree_bytes(&request, items, collection.as_deref())?;
            tree.resize(bytes)?;
            let (catalog, most) = (
                session.catalog(),
                budget::limit(session, Limit::RowsReturned),
            );
            let build = move || match (request, collection) {
                (Request::Fetch(fetch), _) => {
                    statement::fetch(*fetch, most, &|name| lookup(&catalog, name)).map(Some)
                }
                (request, Some(collection)) => statement::native(request, &collection),
                (_, None) => Ok(None),
            };
            let (native, _memory) = if bytes > INLINE_TREE_BYTES_MAX {
                Box::pin(session.prepare_aside(build)).await?
            } else {
                (build()?, None)
            };
            let native =
                native.ok_or_else(|| Failure::internal("a native request without a statement"))?;
            let hints = native.hints();
            (
                session
                    .prepare_tree(native.shape, native.statement, &hints)
                    .await?,
                native.values,
            )
        }
    };
    if values.len() != prepared.parameters.len() {
        return Err(Failure::new(
            SqlState::ProtocolViolation,
            format!(
                "the request has {} parameters, but the statement requires {}",
                values.len(),
                prepared.parameters.len()
            ),
        ));
    }
    let values = decode::parameters(session, values, &prepared.parameters).await?;
    Ok((prepared, values))
}

fn lookup(catalog: &Snapshot, name: &str) -> Result<Arc<Collection>> {
    let mut found = catalog.find(None, name);
    if !catalog.has_relation(&found)
        && let Some((schema, name)) = name.split_once('.')
    {
        found = catalog.find(Some(schema), name);
    }
    catalog.collection(&found).cloned().ok_or_else(|| {
        Failure::new(
            SqlState::UndefinedTable,
            format!("relation \"{name}\" does not exist"),
        )
    })
}

async fn read_requests(
    read: &mut BufReader<ReadHalf<Stream>>,
    requests: &mpsc::Sender<Queued>,
    cancelled: &Cancelled,
    sign: &nodedb_transaction::node::cancel::Cancel,
    buffers: &Arc<Buffers>,
    delegate: &Delegate,
    worker: &Worker,
) -> Result<(), End> {
    // The last COPY, and where its data goes.
    let mut copying: Option<(u32, mpsc::Sender<copy::Piece>)> = None;
    // Whether the last frame was a valid request. The budget of requests limits only these.
    let mut was_request = true;
    loop {
        let throttle = delegate.account.throttle().filter(|_| !was_request);
        if let Some(until_ns) = throttle.and_then(|own| own.paused_until_ns()) {
            worker.runtime.sleep_until(until_ns).await;
        }
        was_request = false;
        let mut counted = Counted::new(buffers);
        let (header, payload) =
            read_frame(read, wire::PAYLOAD_BYTES_MAX, Some(&mut counted)).await?;
        if header.kind != Kind::Request {
            header.check(&payload).map_err(End::Broken)?;
        }
        if header.kind == Kind::Cancel {
            copying.take_if(|(number, _)| *number == header.request);
        }
        match header.kind {
            Kind::Request => {
                let decode = move || {
                    header.check(&payload)?;
                    Request::decode_counting(&payload)
                };
                let request = decode::request(delegate, header.length, decode).await;
                let request = match request {
                    Err(failure) if failure.code() == SqlState::ProtocolViolation => {
                        return Err(End::Broken(failure));
                    }
                    request => request,
                };
                if requests.capacity() < AHEAD_MAX {
                    counted.divide_uncounted(AHEAD_MAX);
                }
                let decoded = request.and_then(|((request, items), allocated)| {
                    // Half of what a list has allocated may never be touched.
                    counted.resize((header.length + items * ITEM_BYTES).max(allocated / 2))?;
                    let data = matches!(request, Request::Copy { .. }).then(|| {
                        let (sender, data) = mpsc::channel(copy::PIECES_MAX);
                        copying = Some((header.request, sender));
                        data
                    });
                    Ok(Decoded {
                        request,
                        items,
                        data,
                        _counted: counted,
                    })
                });
                was_request = decoded.is_ok();
                let queued = Queued {
                    number: header.request,
                    decoded,
                };
                cancelled.waiting.borrow_mut().insert(header.request, false);
                requests.send(queued).await.map_err(|_| End::Gone)?;
            }
            Kind::Data => {
                if let Some((number, sender)) = &copying
                    && *number == header.request
                {
                    // The COPY may have failed already.
                    let _ = sender.send((payload, counted)).await;
                }
            }
            Kind::Cancel if cancelled.running.get() == header.request => {
                cancelled.was_stopped.set(true);
                sign.raise();
            }
            Kind::Cancel => {
                let mut waiting = cancelled.waiting.borrow_mut();
                // A cancel for what is over already has no effect.
                if let Some(is_cancelled) = waiting.get_mut(&header.request) {
                    *is_cancelled = true;
                }
            }
            _ => {
                return Err(End::Broken(Failure::new(
                    SqlState::ProtocolViolation,
                    "expected a request, data or a cancel frame",
                )));
            }
        }
    }
}

/// A frame whose checksum is still to be checked.
async fn login_frame(read: &mut BufReader<ReadHalf<Stream>>) -> Result<Login, End> {
    let (header, payload) = read_frame(read, login::MESSAGE_BYTES_MAX, None).await?;
    header.check(&payload).map_err(End::Broken)?;
    match header.kind {
        Kind::Login => Login::decode(&payload).map_err(End::Broken),
        _ => Err(End::Broken(Failure::new(
            SqlState::ProtocolViolation,
            "expected an authentication frame",
        ))),
    }
}

/// `most`: bytes of its payload. `counted` grows with the payload; frames before the login are too small for that.
async fn read_frame(
    read: &mut BufReader<ReadHalf<Stream>>,
    most: usize,
    mut counted: Option<&mut Counted>,
) -> Result<(Header, Vec<u8>), End> {
    let mut head = [0u8; HEADER_BYTES];
    read.read_exact(&mut head).await?;
    let header = Header::decode(&head).map_err(End::Broken)?;
    if header.length > most {
        let message = "the frame is too long";
        return Err(End::Broken(Failure::new(
            SqlState::ProtocolViolation,
            message,
        )));
    }
    let mut payload = Vec::new();
    while payload.len() < header.length {
        let left = header.length - payload.len();
        // Grows with what arrives, not with what was announced.
        if payload.len() == payload.capacity() {
            payload.reserve_exact(left.min(payload.len().max(AT_ONCE_BYTES)));
        }
        let mut piece = (&mut *read).take(left.min(READ_BYTES) as u64);
        if piece.read_buf(&mut payload).await? == 0 {
            return Err(End::Gone);
        }
        if let Some(counted) = &mut counted {
            counted.resize(payload.len()).map_err(End::Broken)?;
        }
        if payload.len() < header.length {
            // A client that sends much leaves the worker to others between two pieces.
            tokio::task::yield_now().await;
        }
    }
    Ok((header, payload))
}
