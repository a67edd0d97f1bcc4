//! One connection. A task reads response frames and routes each to its request.
//!
//! Requests are numbered and pipelined. Responses arrive in request order, so an unread response blocks those behind it
//! once its small buffer is full.

pub(crate) mod role;
pub(crate) mod rows;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use nodedb_types::scram::{NONCE_BYTES, Proof};
use nodedb_types::wire::{
    self, Challenge, HEADER_BYTES, Header, Hello, Kind, Login, Request, Writer,
};
use nodedb_types::{Failure, Result, SqlState, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::AbortHandle;

use self::role::Role;
use self::rows::Rows;
use crate::target::{Input, Output, Target};

/// Pieces of one answer that wait for its reader.
const PIECES_MAX: usize = 16;
/// Frames that wait to be written.
const OUTBOX_MAX: usize = 64;

/// Bytes of a frame that are written at a time: kernels give the processor to nobody else meanwhile.
const WRITE_BYTES: usize = 64 << 10;

/// A frame of an answer.
pub(crate) struct Piece {
    pub(crate) kind: Kind,
    pub(crate) payload: Vec<u8>,
}

type Waiting = Mutex<HashMap<u32, mpsc::Sender<Result<Piece>>>>;

struct Shared {
    waiting: Waiting,
    next: AtomicU32,
    /// Why the connection ended, once it has.
    ended: Mutex<Option<Failure>>,
    /// A request has failed with that.
    has_told: AtomicBool,
    /// A request has failed because the login is no longer valid.
    is_expired: AtomicBool,
    /// The tasks that write to and read from the connection.
    tasks: Mutex<Vec<AbortHandle>>,
    /// The token with which it has logged in.
    token: String,
    /// `None` while the session has the role with which it began.
    role: Mutex<Option<Role>>,
}

impl Shared {
    fn end(&self, failure: Failure) {
        *lock(&self.ended) = Some(failure.clone());
        let left: Vec<_> = lock(&self.waiting).drain().collect();
        for (_, reader) in left {
            self.has_told.store(true, Ordering::Relaxed);
            let _ = reader.try_send(Err(failure.clone()));
        }
    }
}

#[derive(Clone)]
pub(crate) struct Connection {
    shared: Arc<Shared>,
    outbox: mpsc::Sender<Vec<u8>>,
}

fn broken(what: impl std::fmt::Display) -> Failure {
    Failure::new(SqlState::IoError, format!("the connection failed: {what}"))
}

/// A poisoned lock means that a thread panicked while it held plain data; that data is still good.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Says who the client is, and checks that the server knows the password as well.
async fn log_in(
    target: &Target,
    read: &mut BufReader<Input>,
    write: &mut Output,
    proof: &Proof,
) -> Result<()> {
    let mut expected = None;
    loop {
        let (header, payload) = read_frame(read).await.map_err(broken)?;
        let challenge = match header.kind {
            Kind::Login => Challenge::decode(&payload)?,
            Kind::Failed => return Err(wire::Reader::new(&payload).failure()?),
            _ => return Err(target.not_native()),
        };
        if challenge.is_done {
            return if expected.is_none_or(|expected| expected == challenge.data) {
                Ok(())
            } else {
                Err(Failure::new(
                    SqlState::InvalidAuthorization,
                    "the server could not prove that it knows the user's password",
                ))
            };
        }
        if expected.is_some() {
            return Err(target.not_native());
        }
        let (proof, answer) = proof.answer(&challenge.data)?;
        expected = Some(answer);
        let login = Login {
            user: String::new(),
            pass: String::new(),
            proof,
        };
        let frame = wire::frame(0, Kind::Login, &login.encode())?;
        write.write_all(&frame).await.map_err(broken)?;
        write.flush().await.map_err(broken)?;
    }
}

impl Connection {
    pub(crate) async fn open(target: &Target) -> Result<Connection> {
        let (read, mut write) = target.connect().await?;
        let mut read = BufReader::new(read);
        let mark = if target.is_exclusive {
            " exclusive"
        } else {
            ""
        };
        let agent =
            concat!("nodedb-client/", env!("CARGO_PKG_VERSION"), " roles").to_owned() + mark;
        let hello = Hello {
            version: wire::VERSION,
            agent,
            database: target.address.database.clone(),
        };
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).map_err(broken)?;
        let proof = Proof::new(&target.address.password, nonce);
        let login = Login {
            user: target.address.user.clone(),
            pass: target.address.pass.clone(),
            proof: proof.first(),
        };
        let mut frames = wire::frame(0, Kind::Hello, &hello.encode())?;
        frames.extend(wire::frame(0, Kind::Login, &login.encode())?);
        write.write_all(&frames).await.map_err(broken)?;
        write.flush().await.map_err(broken)?;
        let greeting = read_frame(&mut read).await;
        let (header, payload) = greeting.map_err(|why| target.not_greeted(why))?;
        match header.kind {
            Kind::Hello => wire::check_versions(wire::VERSION, Hello::decode_version(&payload)?)?,
            Kind::Failed => return Err(wire::Reader::new(&payload).failure()?),
            _ => return Err(target.not_native()),
        }
        log_in(target, &mut read, &mut write, &proof).await?;
        let shared = Arc::new(Shared {
            waiting: Mutex::new(HashMap::new()),
            next: AtomicU32::new(1),
            ended: Mutex::new(None),
            has_told: AtomicBool::new(false),
            is_expired: AtomicBool::new(false),
            tasks: Mutex::default(),
            token: login.pass,
            role: Mutex::default(),
        });
        let (outbox, frames) = mpsc::channel(OUTBOX_MAX);
        let writing = tokio::spawn(write_frames(write, frames));
        let reading = tokio::spawn(read_answers(read, shared.clone()));
        *lock(&shared.tasks) = vec![writing.abort_handle(), reading.abort_handle()];
        Ok(Connection { shared, outbox })
    }

    /// Whether the connection has ended, and a request has already failed because of that.
    pub(crate) fn has_failed(&self) -> bool {
        self.shared.has_told.load(Ordering::Relaxed)
    }

    /// Whether the connection has logged in with this token, and can still be used.
    pub(crate) fn is_logged_in_with(&self, token: &str) -> bool {
        self.shared.token == token
            && !self.shared.is_expired.load(Ordering::Relaxed)
            && !self.has_ended()
    }

    pub(crate) fn has_ended(&self) -> bool {
        lock(&self.shared.ended).is_some()
    }

    /// The role that the session has taken by the requests that have been answered.
    pub(crate) fn role(&self) -> Option<Role> {
        lock(&self.shared.role).clone()
    }

    /// Gives this session the role of another one.
    pub(crate) async fn take_role(&self, role: Option<&Role>) -> Result<()> {
        let Some(role) = role else {
            return Ok(());
        };
        for setting in role.settings() {
            let set = "SELECT pg_catalog.set_config($1, $2, false)";
            self.send_sql(set, &setting).await?.finish().await?;
        }
        Ok(())
    }

    /// Closes the connection at once, whatever is under way on it.
    pub(crate) fn close(&self) {
        for task in &*lock(&self.shared.tasks) {
            task.abort();
        }
        self.shared.end(broken("it was closed"));
    }

    pub(crate) async fn send(&self, request: &Request) -> Result<Rows> {
        self.send_written(|w| request.write(w)).await
    }

    pub(crate) async fn send_sql(&self, text: &str, params: &[Value]) -> Result<Rows> {
        self.send_written(|w| Request::write_sql(w, text, params))
            .await
    }

    async fn send_written(&self, write: impl FnOnce(&mut Writer)) -> Result<Rows> {
        let number = self.shared.next.fetch_add(1, Ordering::Relaxed);
        let frame = wire::frame_of(number, Kind::Request, write)?;
        let (tx, pieces) = mpsc::channel(PIECES_MAX);
        lock(&self.shared.waiting).insert(number, tx);
        // The first to see the end of the connection empties the table; either order is fine.
        if let Some(failure) = lock(&self.shared.ended).clone() {
            lock(&self.shared.waiting).remove(&number);
            self.shared.has_told.store(true, Ordering::Relaxed);
            return Err(failure);
        }
        let answer = Answer {
            number,
            pieces,
            connection: self.clone(),
            over: false,
        };
        self.outbox
            .send(frame)
            .await
            .map_err(|_| broken("it was closed"))?;
        Ok(Rows::new(answer))
    }
}

/// The stream of frames that the server sends in response to one request.
pub(crate) struct Answer {
    number: u32,
    pieces: mpsc::Receiver<Result<Piece>>,
    connection: Connection,
    over: bool,
}

impl Answer {
    pub(crate) async fn next(&mut self) -> Result<Piece> {
        let piece = match self.pieces.recv().await {
            Some(piece) => piece,
            None => {
                let ended = lock(&self.connection.shared.ended).clone();
                Err(ended.unwrap_or_else(|| broken("it was closed")))
            }
        };
        self.over = !matches!(&piece, Ok(p) if is_followed(p.kind));
        piece
    }

    /// Whether `next` would return at once.
    pub(crate) fn has_arrived(&self) -> bool {
        !self.pieces.is_empty() || self.pieces.is_closed()
    }

    pub(crate) async fn send_data(&self, data: &[u8]) -> Result<()> {
        let frame = wire::frame(self.number, Kind::Data, data)?;
        let sent = self.connection.outbox.send(frame).await;
        sent.map_err(|_| broken("it was closed"))
    }

    pub(crate) fn canceller(&self) -> Canceller {
        Canceller {
            number: self.number,
            outbox: self.connection.outbox.clone(),
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        lock(&self.connection.shared.waiting).remove(&self.number);
        if !self.over {
            self.canceller().cancel();
        }
    }
}

/// A handle that cancels a request while its response is still being read.
pub struct Canceller {
    number: u32,
    outbox: mpsc::Sender<Vec<u8>>,
}

impl Canceller {
    /// Asks the server to cancel the request. The response then fails with 57014, unless the request has already ended.
    pub fn cancel(&self) {
        if let Ok(frame) = wire::frame(self.number, Kind::Cancel, &[])
            && let Err(TrySendError::Full(frame)) = self.outbox.try_send(frame)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let outbox = self.outbox.clone();
            runtime.spawn(async move { outbox.send(frame).await });
        }
    }
}

/// Whether more frames of the same answer follow one of this kind.
fn is_followed(kind: Kind) -> bool {
    matches!(kind, Kind::Rows | Kind::Data | Kind::Notice)
}

async fn read_frame(read: &mut BufReader<Input>) -> Result<(Header, Vec<u8>)> {
    let mut head = [0u8; HEADER_BYTES];
    read.read_exact(&mut head).await.map_err(broken)?;
    let header = Header::decode(&head)?;
    let mut payload = Vec::new();
    // Grows with what arrives, not with what was announced.
    let got = read
        .take(header.length as u64)
        .read_to_end(&mut payload)
        .await
        .map_err(broken)?;
    if got < header.length {
        return Err(broken("it ended in the middle of a frame"));
    }
    header.check(&payload)?;
    Ok((header, payload))
}

async fn read_answers(mut read: BufReader<Input>, shared: Arc<Shared>) {
    let failure = loop {
        let (header, payload) = match read_frame(&mut read).await {
            Ok(frame) => frame,
            Err(failure) => break failure,
        };
        if header.request == 0 && header.kind == Kind::Failed {
            // Why the server ends the connection.
            break wire::Reader::new(&payload)
                .failure()
                .unwrap_or_else(|failure| failure);
        }
        if header.kind == Kind::Login {
            match Role::decode(&payload) {
                Ok(role) => *lock(&shared.role) = role,
                Err(failure) => break failure,
            }
            continue;
        }
        if header.kind == Kind::Failed
            && wire::Reader::new(&payload)
                .failure()
                .is_ok_and(|own| own.code() == SqlState::InvalidAuthorization)
        {
            shared.is_expired.store(true, Ordering::Relaxed);
        }
        let reader = lock(&shared.waiting).get(&header.request).cloned();
        if let Some(reader) = reader {
            // An answer that was dropped meanwhile is passed over.
            let _ = reader
                .send(Ok(Piece {
                    kind: header.kind,
                    payload,
                }))
                .await;
        }
        if !is_followed(header.kind) {
            lock(&shared.waiting).remove(&header.request);
        }
    };
    shared.end(failure);
}

async fn write_frames(mut write: Output, mut frames: mpsc::Receiver<Vec<u8>>) {
    while let Some(frame) = frames.recv().await {
        for piece in frame.chunks(WRITE_BYTES) {
            if write.write_all(piece).await.is_err() {
                // The reading task sees the same end and tells everybody.
                return;
            }
        }
        if write.flush().await.is_err() {
            return;
        }
    }
    let _ = write.shutdown().await;
}
