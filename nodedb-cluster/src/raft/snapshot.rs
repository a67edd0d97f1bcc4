//! Brings a node up to date whose next entry is no longer in the leader's log.
//!
//! The leader sends its files as a crash would leave them. The receiver stores them in `raft/incoming`
//! ([`crate::staging`]). A file with the snapshot's position makes them count: from then on a start completes the
//! exchange.
//!
//! Both sides verify the files (W4). A leader that finds damage sends nothing, and has a problem that makes it hand over
//! (R6). A receiver that finds damage keeps its own files.
//!
//! After a broken connection the leader resumes the same transfer, for as long as that makes progress. Meanwhile it holds
//! its files, and the log after the snapshot ([`crate::catch_up`]).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nodedb_types::{Failure, SqlState};
use openraft::raft::SnapshotResponse;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::catch_up::{Holds, PATIENCE};
use crate::identity::{random, read_sealed, write_sealed};
use crate::keyring::Credential;
use crate::machine::snapshot_at;
use crate::raft_log::RaftLog;
use crate::shared::{Event, Shared};
use crate::staging::{self, Staging, incoming, remove};
use crate::tenures::Tenures;
use crate::types::{NodeId, Position, Types, Vote, lock};
use crate::version::ANCESTRY;
use crate::wire::{
    self, FilePiece, MESSAGE_BYTES_MAX, Piece, Purpose, Request, Response, Stream, Transfer, within,
};

/// The longest silence while a piece is sent or received, and the time for installing all.
const PIECE_MAX: Duration = Duration::from_secs(30);
const INSTALL_MAX: Duration = Duration::from_secs(600);
/// The time for installing grows by a second for so many bytes, which the receiver verifies.
const VERIFIED_BYTES_PER_SECOND: u64 = 4 << 20;
/// Damaged files are verified again after this time, and after so many times as long as their verification took.
const DAMAGE_PAUSE: Duration = Duration::from_secs(10);
const DAMAGE_PAUSE_FACTOR: u32 = 20;
/// Between two attempts on a disk that is too small: the receiver's, or the leader's.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(5);
const ABANDONED_PAUSE: Duration = Duration::from_secs(60);
/// Between two attempts to resume a transfer.
const RESUME_PAUSE: Duration = Duration::from_millis(200);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

const DAMAGED: &str = "its files are damaged";
const ABANDONED: &str = "the leader's disk has no room for the log that it needs to catch up";

/// The data files of a running node, to be sent as a Raft snapshot. They stay consistent until this object is dropped.
/// Calls may block.
pub trait SnapshotFiles: Send {
    /// Decides which data the Raft snapshot will contain, verifies it, and returns its total size in bytes. Fails with
    /// [`io::ErrorKind::InvalidData`] if the files are damaged.
    fn begin(&mut self) -> io::Result<u64>;
    /// Reads the snapshot piece with this number, counted from 0. Returns `None` after the last piece. A piece has at most
    /// a few MiB.
    fn read(&mut self, piece: u64) -> io::Result<Option<FilePiece>>;
}

/// The state of the Raft snapshots that this node is sending or receiving.
pub struct Transfers {
    pub holds: Holds,
    /// Held while a snapshot is received. It has the end of the last attempt, whose files may be left.
    receiving: tokio::sync::Mutex<Option<Instant>>,
    /// Why the last attempt has failed, and until when that is shown.
    refused: Mutex<Option<(&'static str, Instant)>>,
    /// While this node's own files are known to be damaged: when they may be verified again.
    damaged: Mutex<Option<Instant>>,
}

impl Transfers {
    pub fn new(data_dir: &Path) -> Transfers {
        Transfers {
            holds: Holds::default(),
            receiving: staging::is_resumable(data_dir).then(Instant::now).into(),
            refused: Mutex::default(),
            damaged: Mutex::default(),
        }
    }

    /// Returns the reason why this node cannot lead, if it needs a Raft snapshot first or cannot send one.
    pub fn problem(&self) -> Option<&'static str> {
        match *lock(&self.refused) {
            Some((why, until)) if Instant::now() < until => Some(why),
            _ => self
                .receiving
                .try_lock()
                .err()
                .map(|_| "it is copying a snapshot")
                .or_else(|| lock(&self.damaged).map(|_| DAMAGED)),
        }
    }
}

fn marker(data_dir: &Path) -> PathBuf {
    data_dir.join(crate::FOLDER).join("incoming-position")
}

/// Runs a call that blocks on a value, and gives the value back.
async fn blocking<S: Send + 'static, T: Send + 'static>(
    mut state: S,
    call: impl FnOnce(&mut S) -> io::Result<T> + Send + 'static,
) -> io::Result<(S, T)> {
    spawn_blocking(move || call(&mut state).map(|result| (state, result))).await?
}

/// The leader's side of one transfer.
struct Sender<'a> {
    shared: &'a Shared,
    target: NodeId,
    transfer: Transfer,
    /// `None` after they could not be read.
    files: Option<Box<dyn SnapshotFiles>>,
    /// The most pieces that any attempt has reached, and when.
    progress: (u64, Instant),
}

impl Sender<'_> {
    /// Sends the pieces that the receiver lacks, and waits for the installation.
    async fn attempt(&mut self, mut stream: Stream) -> io::Result<SnapshotResponse<Types>> {
        let request = if self.shared.logged_version() >= ANCESTRY {
            Request::SnapshotWithTenures(self.transfer.clone(), self.shared.ancestry.tenures())
        } else {
            Request::Snapshot(self.transfer.clone())
        };
        let mut next = match within(PIECE_MAX, wire::ask(&mut stream, &request)).await? {
            Response::Staged(pieces) => pieces,
            other => return Err(other.unexpected()),
        };
        while let Some(piece) = self.read(next).await? {
            wire::send_steadily(&mut stream, &Piece::File(piece), PIECE_MAX).await?;
            next += 1;
            if next > self.progress.0 {
                self.progress = (next, Instant::now());
                lock(&self.shared.progress.stall).note_progress(self.target, self.progress.1);
            }
        }
        within(PIECE_MAX, wire::send(&mut stream, &Piece::End)).await?;
        let most =
            INSTALL_MAX + Duration::from_secs(self.transfer.bytes / VERIFIED_BYTES_PER_SECOND);
        match within(most, wire::receive(&mut stream, MESSAGE_BYTES_MAX)).await? {
            Response::Snapshot(response) => Ok(response),
            other => {
                // The files may have been damaged since they were verified. A new transfer finds that out.
                self.files = None;
                Err(other.unexpected())
            }
        }
    }

    async fn read(&mut self, piece: u64) -> io::Result<Option<FilePiece>> {
        let files = self.files.take().ok_or(io::ErrorKind::NotFound)?;
        if self.shared.snapshots.holds.is_abandoned(self.target) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let (files, piece) = blocking(files, move |files| files.read(piece)).await?;
        self.files = Some(files);
        Ok(piece)
    }

    /// Makes attempts until one succeeds, or until there is no point in another.
    async fn run(mut self, stream: Stream) -> io::Result<SnapshotResponse<Types>> {
        let (shared, node) = (self.shared, self.target);
        let mut connected = Ok(stream);
        loop {
            let error = match connected {
                Ok(stream) => match self.attempt(stream).await {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                },
                Err(error) => error,
            };
            if self.files.is_none()
                || self.progress.1.elapsed() > PATIENCE
                || shared.snapshots.holds.is_abandoned(node)
            {
                tracing::warn!(node, "a snapshot was not sent: {error}");
                return Err(error);
            }
            // reason: nothing tells when the node can be reached again.
            tokio::time::sleep(RESUME_PAUSE).await;
            connected = shared.connect(node, Purpose::Requests).await;
        }
    }
}

/// Chooses and verifies this node's files for a snapshot, and returns them with their size. Notes whether they are damaged.
async fn verified_files(shared: &Shared) -> io::Result<(Box<dyn SnapshotFiles>, u64)> {
    let (damaged, begun) = (&shared.snapshots.damaged, Instant::now());
    if let Some(due) = lock(damaged).as_mut() {
        if begun < *due {
            return Err(io::Error::other(DAMAGED));
        }
        // One verification at a time.
        *due = begun + INSTALL_MAX;
    }
    let verified = match shared.host.files() {
        Some(files) => blocking(files, |files| files.begin()).await,
        None => Err(io::ErrorKind::WouldBlock.into()),
    };
    let due = Instant::now() + DAMAGE_PAUSE.max(DAMAGE_PAUSE_FACTOR * begun.elapsed());
    let mut known = lock(damaged);
    match &verified {
        Ok(_) => *known = None,
        Err(error) if error.kind() == io::ErrorKind::InvalidData && known.is_none() => {
            let hint = "Remove this node, wipe its data directory and join it again. REINDEX repairs an index.";
            tracing::error!(
                hint,
                "this node's files are damaged, so it sends no snapshot: {error}"
            );
            *known = Some(due);
        }
        Err(_) => *known = known.map(|_| due),
    }
    verified
}

/// Verifies damaged files again from time to time, because `REINDEX` or `DROP TABLE` may have removed the damage.
pub async fn verify_if_damaged(shared: Arc<Shared>) {
    if lock(&shared.snapshots.damaged).is_some() && verified_files(&shared).await.is_ok() {
        tracing::info!("this node's files are no longer damaged");
    }
}

/// Fails for a node that leaves in a split. The files of a snapshot may have records from after the split.
fn check_stays(shared: &Shared, target: NodeId) -> io::Result<()> {
    if shared.leaving().contains(&target) {
        Err(io::Error::other("the node leaves in a split"))
    } else {
        Ok(())
    }
}

pub async fn send(
    shared: &Shared,
    target: NodeId,
    vote: Vote,
    position: Position,
) -> io::Result<SnapshotResponse<Types>> {
    let holds = &shared.snapshots.holds;
    check_stays(shared, target)?;
    // Before the first wait, so that the log still has the entries after the position.
    let mut sending = holds.begin(target, position.index());
    let mut sent = Err(io::ErrorKind::StorageFull.into());
    if !holds.is_abandoned(target) {
        let stream = shared.connect(target, Purpose::Requests).await?;
        let (files, bytes) = verified_files(shared).await?;
        // A split may have begun before the files were chosen.
        check_stays(shared, target)?;
        tracing::info!(node = target, bytes, "sending a snapshot");
        let transfer = Transfer {
            id: u64::from_le_bytes(random()?),
            vote,
            position,
            bytes,
        };
        let sender = Sender {
            shared,
            target,
            transfer,
            files: Some(files),
            progress: (0, Instant::now()),
        };
        sent = sender.run(stream).await;
    }
    sending.has_arrived = sent.is_ok();
    if sent.is_err() && holds.is_abandoned(target) {
        let mut stream = shared.connect(target, Purpose::Requests).await?;
        within(INSTALL_MAX, wire::ask(&mut stream, &Request::Abandon)).await?;
    }
    sent
}

/// Removes what has arrived of a snapshot. The caller holds the lock of the receiver.
async fn discard(shared: &Shared) -> io::Result<()> {
    let data_dir = shared.data_dir.clone();
    // An installation that has begun needs its files.
    let discard = move || {
        if marker(&data_dir).try_exists()? {
            Ok(())
        } else {
            staging::discard(&data_dir)
        }
    };
    spawn_blocking(discard).await?
}

/// Removes the files of a partly received snapshot if the leader has not resumed the transfer for too long.
pub async fn discard_if_stale(shared: Arc<Shared>) {
    let Ok(mut ended) = shared.snapshots.receiving.try_lock() else {
        return;
    };
    if ended.take_if(|at| at.elapsed() > 2 * PATIENCE).is_some()
        && let Err(error) = discard(&shared).await
    {
        tracing::warn!("an incomplete snapshot was not removed: {error}");
    }
}

/// Gives a transfer up, and shows why until the next attempt has begun.
async fn refuse(shared: &Shared, why: &'static str, pause: Duration) -> io::Result<()> {
    *lock(&shared.snapshots.refused) = Some((why, Instant::now() + 2 * pause));
    discard(shared).await?;
    // reason: the leader tries again when it has an answer, and nothing tells when there is room.
    tokio::time::sleep(pause).await;
    Ok(())
}

/// Handles the leader's notice that this node cannot catch up. The leader sends it when it lacks disk space for the
/// needed log entries. A joining node then stops, and an existing member tries again later.
pub async fn abandoned(shared: &Shared) -> io::Result<Response> {
    let _alone = shared.snapshots.receiving.lock().await;
    let message = format!("node {} cannot catch up: {ABANDONED}", shared.id());
    let hint = "Free disk space on the leader, reduce the write load, or use a faster network.";
    if lock(&shared.resumable).log_id.is_some() {
        tracing::error!(hint, "{message}");
        refuse(shared, ABANDONED, ABANDONED_PAUSE).await?;
    } else {
        discard(shared).await?;
        let failure = Failure::new(SqlState::DiskFull, message).with_hint(hint);
        shared.host.tell(Event::Failed(failure));
    }
    Ok(Response::Done)
}

/// Receives the pieces of a snapshot, and has Raft install it. The transfer ends when the sender's certificate `from` is
/// revoked (R11).
pub async fn receive(
    shared: &Arc<Shared>,
    from: &Credential,
    stream: &mut Stream,
    transfer: Transfer,
    tenures: Tenures,
) -> io::Result<Response> {
    let mut ended = shared.snapshots.receiving.lock().await;
    let received = copy_and_install(shared, from, stream, transfer, tenures).await;
    *ended = received.is_err().then(Instant::now);
    *lock(&shared.snapshots.refused) = None;
    if matches!(&received, Err(error) if error.kind() == io::ErrorKind::StorageFull) {
        let why = "its disk has no room for a snapshot";
        refuse(shared, why, FULL_DISK_PAUSE).await?;
    }
    if matches!(&received, Ok(Response::Refused(_))) {
        refuse(
            shared,
            "it has received a damaged snapshot",
            FULL_DISK_PAUSE,
        )
        .await?;
    }
    received.inspect_err(|error| tracing::warn!("a snapshot was not copied: {error}"))
}

async fn copy_and_install(
    shared: &Arc<Shared>,
    from: &Credential,
    stream: &mut Stream,
    transfer: Transfer,
    tenures: Tenures,
) -> io::Result<Response> {
    let (data_dir, id, total) = (shared.data_dir.clone(), transfer.id, transfer.bytes);
    let key = shared.log.key().cloned();
    let mut staging = spawn_blocking(move || Staging::open(data_dir, key, id)).await??;
    let (staged, mut shown) = (staging.staged, Instant::now());
    match staged.pieces {
        0 => tracing::info!(bytes = total, "copying a snapshot from the leader"),
        _ => tracing::info!(copied = staged.bytes, bytes = total, "resuming a snapshot"),
    }
    let answer = Response::Staged(staged.pieces);
    within(PIECE_MAX, wire::send(stream, &answer)).await?;
    loop {
        let received = tokio::select! {
            biased;
            error = shared.until_revoked(from) => Err(error),
            received = wire::receive_steadily::<Piece>(stream, PIECE_MAX, false) => received,
        };
        let piece = match received {
            Ok(Piece::File(piece)) => piece,
            Ok(Piece::End) => break,
            Err(error) => return blocking(staging, Staging::save).await.and(Err(error)),
        };
        (staging, ()) = blocking(staging, move |staging| staging.write(piece)).await?;
        if shown.elapsed() >= PROGRESS_EVERY {
            shown = Instant::now();
            let (done, all) = (staging.staged.bytes >> 20, total >> 20);
            tracing::info!("copied {done} of {all} MiB of the snapshot");
        }
    }
    blocking(staging, Staging::finish).await?;
    let own = shared.clone();
    let verify = move || own.host.verify_snapshot(&incoming(&own.data_dir));
    if let Err(failure) = spawn_blocking(verify).await? {
        let why = format!("the snapshot is damaged: {}", failure.message());
        tracing::error!("this node keeps its files, because {why}");
        return Ok(Response::Refused(why));
    }
    shared.check_credential(from)?;
    // Raft ignores a snapshot that is not ahead of this node.
    if transfer.position.index() > shared.committed.borrow().index() {
        shared.ancestry.adopt_tenures(tenures);
    }
    let snapshot = snapshot_at(transfer.position);
    let installed = shared.raft().install_full_snapshot(transfer.vote, snapshot);
    let response = installed.await.map_err(io::Error::other)?;
    // The files are still there if Raft had no use for them.
    discard(shared).await?;
    Ok(Response::Snapshot(response))
}

/// A Raft snapshot that this node has fully received. It can replace the node's data files once the cores have stopped.
pub struct Install {
    shared: Arc<Shared>,
    position: Position,
    done: oneshot::Sender<io::Result<()>>,
}

impl Install {
    /// Installs the received snapshot by replacing the node's files. A failure stops Raft.
    pub fn run(self) -> io::Result<()> {
        let shared = &self.shared;
        // These describe the files that are replaced.
        shared.ancestry.note_lsns(Vec::new());
        shared.ancestry.save()?;
        shared.progress.inherited.store(0, Ordering::SeqCst);
        // During a rotation of the cluster's keys, the membership has the new ones.
        write_sealed(&marker(&shared.data_dir), shared.log.key(), &self.position)?;
        complete(&shared.data_dir, &shared.log)?;
        *lock(&shared.snapshots.damaged) = None;
        *lock(&shared.resumable) = self.position.clone();
        shared.committed.send_replace(self.position);
        shared.progress.members_changed.notify_one();
        tracing::info!("the snapshot is installed");
        // Raft may have stopped meanwhile.
        let _ = self.done.send(Ok(()));
        Ok(())
    }
}

/// Asks the server to install the received Raft snapshot, and waits until it is installed.
pub async fn install(shared: &Arc<Shared>, position: Position) -> io::Result<()> {
    let (done, installed) = oneshot::channel();
    shared.host.tell(Event::Install(Install {
        shared: shared.clone(),
        position,
        done,
    }));
    let failed = |_| io::Error::other("the snapshot was not installed");
    installed.await.map_err(failed)?
}

/// Finishes installing a fully received snapshot by moving its files into the data directory. A partial snapshot is removed
/// unless its transfer can be resumed. The call is safe to repeat after a crash.
pub fn complete(data_dir: &Path, log: &RaftLog) -> io::Result<()> {
    let (marker, incoming) = (marker(data_dir), incoming(data_dir));
    if marker.try_exists()? {
        let entries = fs::read_dir(&incoming)?.collect::<io::Result<Vec<_>>>()?;
        for entry in entries {
            let target = data_dir.join(entry.file_name());
            remove(&target)?;
            fs::rename(entry.path(), target)?;
        }
        File::open(data_dir)?.sync_all()?;
        File::open(&incoming)?.sync_all()?;
        log.save(read_sealed(&marker, log.key())?).block()?;
        fs::remove_file(marker)?;
        File::open(data_dir.join(crate::FOLDER))?.sync_all()?;
    }
    if staging::is_resumable(data_dir) {
        Ok(())
    } else {
        remove(&incoming)
    }
}
