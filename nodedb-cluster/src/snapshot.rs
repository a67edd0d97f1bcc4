//! Brings a node up to date whose next entry is no longer in the leader's log.
//!
//! The leader sends its files as a crash would leave them. The receiver stores them in `raft/incoming`. A file with the
//! snapshot's position makes them count: from then on a start completes the exchange.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use openraft::raft::SnapshotResponse;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::identity::{read_file, write_file};
use crate::log::RaftLog;
use crate::machine::snapshot_at;
use crate::shared::{Event, Shared};
use crate::types::{Blob, NodeId, Position, Types, Vote, invalid, lock};
use crate::wire::{self, MESSAGE_BYTES_MAX, Piece, Purpose, Request, Response, Stream, within};

/// The time for sending or receiving one piece, and for installing all.
const PIECE_MAX: Duration = Duration::from_secs(30);
const INSTALL_MAX: Duration = Duration::from_secs(600);
/// Between two attempts on a disk that is too small.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(5);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// A receiver syncs after so many bytes, so that its log's syncs do not wait for gigabytes.
const SYNC_BYTES: u64 = 16 << 20;

/// The files of a running node. They stay consistent while this lives. Calls may block.
pub trait SnapshotFiles: Send {
    /// Fixes what is to be copied, and gives its bytes.
    fn begin(&mut self) -> io::Result<u64>;
    /// The next bytes of a file, at most a few MiB, with its name relative to the data directory.
    fn read(&mut self) -> io::Result<Option<(String, Vec<u8>)>>;
}

/// The snapshots on their way.
#[derive(Default)]
pub struct Transfers {
    sending: AtomicUsize,
    receiving: tokio::sync::Mutex<()>,
    /// When the disk last had no room for one.
    refused: Mutex<Option<Instant>>,
}

impl Transfers {
    pub fn is_sending(&self) -> bool {
        self.sending.load(Ordering::Relaxed) > 0
    }

    /// Says so while this node needs a snapshot.
    pub fn problem(&self) -> Option<&'static str> {
        match *lock(&self.refused) {
            Some(at) if at.elapsed() < 2 * FULL_DISK_PAUSE => {
                Some("its disk has no room for a snapshot")
            }
            _ => self
                .receiving
                .try_lock()
                .err()
                .map(|_| "it is copying a snapshot"),
        }
    }
}

struct Sending<'a>(&'a Transfers);

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.0.sending.fetch_sub(1, Ordering::Relaxed);
    }
}

fn incoming(data_dir: &Path) -> PathBuf {
    data_dir.join(crate::FOLDER).join("incoming")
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

pub async fn send(
    shared: &Shared,
    target: NodeId,
    vote: Vote,
    position: Position,
) -> io::Result<SnapshotResponse<Types>> {
    let mut stream = shared.connect(target, Purpose::Requests).await?;
    shared.snapshots.sending.fetch_add(1, Ordering::Relaxed);
    let _sending = Sending(&shared.snapshots);
    let files = shared.host.files().ok_or(io::ErrorKind::WouldBlock)?;
    let (mut files, bytes) = blocking(files, |files| files.begin()).await?;
    tracing::info!(node = target, bytes, "sending a snapshot");
    let request = Request::Snapshot {
        vote,
        position,
        bytes,
    };
    within(PIECE_MAX, wire::send(&mut stream, &request)).await?;
    while let (same, Some((name, bytes))) = blocking(files, |files| files.read()).await? {
        files = same;
        let bytes = Blob(bytes.into());
        let piece = Piece::File { name, bytes };
        within(PIECE_MAX, wire::send(&mut stream, &piece)).await?;
    }
    within(PIECE_MAX, wire::send(&mut stream, &Piece::End)).await?;
    match within(INSTALL_MAX, wire::receive(&mut stream, MESSAGE_BYTES_MAX)).await? {
        Response::Snapshot(response) => Ok(response),
        other => Err(other.unexpected()),
    }
}

/// The files that are being received.
struct Staging {
    dir: PathBuf,
    open: Option<(String, File)>,
    unsynced: u64,
}

impl Staging {
    fn clear(&mut self) -> io::Result<()> {
        remove(&self.dir)?;
        // A snapshot without checkpoints must replace this node's too.
        fs::create_dir_all(self.dir.join("store"))
    }

    fn write(&mut self, name: String, bytes: &[u8]) -> io::Result<()> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != name) {
            self.sync()?;
            let mut parts = Path::new(&name).components();
            if !parts.all(|part| matches!(part, Component::Normal(_))) {
                return Err(invalid(format!("a snapshot has the file {name}")));
            }
            let path = self.dir.join(&name);
            fs::create_dir_all(path.parent().expect("it is in the folder"))?;
            self.open = Some((name, File::create_new(path)?));
        }
        let (_, file) = self.open.as_mut().expect("it was just opened");
        file.write_all(bytes)?;
        self.unsynced += bytes.len() as u64;
        match self.unsynced >= SYNC_BYTES {
            true => self.sync(),
            false => Ok(()),
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        self.unsynced = 0;
        self.open.iter().try_for_each(|(_, file)| file.sync_all())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.sync()?;
        for entry in fs::read_dir(&self.dir)? {
            File::open(entry?.path())?.sync_all()?;
        }
        File::open(&self.dir)?.sync_all()
    }
}

/// Receives the pieces of a snapshot, and has Raft install it.
pub async fn receive(
    shared: &Shared,
    stream: &mut Stream,
    announced: (Vote, Position, u64),
) -> io::Result<Response> {
    let _alone = shared.snapshots.receiving.lock().await;
    let received = copy_and_install(shared, stream, announced).await;
    let is_full = matches!(&received, Err(error) if error.kind() == io::ErrorKind::StorageFull);
    *lock(&shared.snapshots.refused) = is_full.then(Instant::now);
    // An installation that has begun needs its files.
    if is_full && !marker(&shared.data_dir).exists() {
        blocking(incoming(&shared.data_dir), |dir| remove(dir)).await?;
        // reason: the leader tries again at once, and nothing tells when there is room.
        tokio::time::sleep(FULL_DISK_PAUSE).await;
    }
    received
}

async fn copy_and_install(
    shared: &Shared,
    stream: &mut Stream,
    (vote, position, total): (Vote, Position, u64),
) -> io::Result<Response> {
    let staging = Staging {
        dir: incoming(&shared.data_dir),
        open: None,
        unsynced: 0,
    };
    let (mut staging, ()) = blocking(staging, Staging::clear).await?;
    let (mut received, mut shown) = (0, Instant::now());
    tracing::info!(bytes = total, "copying a snapshot from the leader");
    while let Piece::File { name, bytes } =
        within(PIECE_MAX, wire::receive(stream, MESSAGE_BYTES_MAX)).await?
    {
        received += bytes.0.len() as u64;
        (staging, ()) = blocking(staging, move |staging| staging.write(name, &bytes.0)).await?;
        if shown.elapsed() >= PROGRESS_EVERY {
            shown = Instant::now();
            let (done, all) = (received >> 20, total >> 20);
            tracing::info!("copied {done} of {all} MiB of the snapshot");
        }
    }
    (staging, ()) = blocking(staging, Staging::finish).await?;
    let raft = shared.raft();
    let installed = raft.install_full_snapshot(vote, snapshot_at(position));
    let response = installed.await.map_err(io::Error::other)?;
    // The files are still there if Raft had no use for them.
    blocking(staging, |staging| remove(&staging.dir)).await?;
    Ok(Response::Snapshot(response))
}

/// A snapshot that waits for the cores to be closed.
pub struct Install {
    shared: Arc<Shared>,
    position: Position,
    done: oneshot::Sender<io::Result<()>>,
}

impl Install {
    /// Replaces the node's files. A failure stops Raft.
    pub fn run(self) -> io::Result<()> {
        let shared = &self.shared;
        write_file(&marker(&shared.data_dir), &self.position)?;
        complete(&shared.data_dir, &shared.log)?;
        *lock(&shared.resumable) = self.position.clone();
        shared.committed.send_replace(self.position);
        tracing::info!("the snapshot is installed");
        // Raft may have stopped meanwhile.
        let _ = self.done.send(Ok(()));
        Ok(())
    }
}

/// Asks the server to install what was received, and waits for that.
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

/// Moves a complete snapshot into place, and removes an incomplete one. It can be repeated after a crash.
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
        log.save(read_file(&marker)?).block()?;
        fs::remove_file(marker)?;
        File::open(data_dir.join(crate::FOLDER))?.sync_all()?;
    }
    remove(&incoming)
}

/// Removes a file or a folder, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
