//! Takes a base: copies a checkpoint of every shard, and the log that these checkpoints and the change streams need.
//!
//! A base needs nothing that the backup had before it. So it can be taken while another thread continues the run, and
//! retention can remove everything that is older.

use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;

use nodedb_types::{CommitTs, CoreId, Failure, Result, ShardId, SqlState};

use super::contents::{Base, Contents, Listed, LogEnd, LogFile};
use super::file::Reader;
use super::log::{LogCopy, LogFiles};
use super::make::{Cores, Cut, Source, Task, put_root};
use super::name::Name;
use super::objects::{Upload, piece_bytes, remove_where};
use super::restore::stream_retention;
use super::{Wanted, damaged};
use crate::io::IoHandle;
use crate::shard::manifest::Root;
use crate::verify::{CopyCheck, Verifier};
use crate::wal::watermarks::Hold;

/// How often a follower asks for its closed timestamp while that is older than its checkpoints.
const CUTS_MAX: usize = 30;

/// A base whose files are stored, and which the main list does not name yet.
#[derive(Clone)]
pub struct NewBase {
    pub(super) base: Base,
    /// The moment that its own copy of the log reaches.
    pub(super) cut: Cut,
    pub(super) end: LogEnd,
    /// The size of its files without compression.
    pub(super) plain_bytes: u64,
}

/// Takes the next base of the backup whose main list is `contents`. On failure, removes the files that it has written.
pub async fn take(
    io: &Rc<IoHandle>,
    task: &Task,
    contents: &Contents,
    wanted: Wanted<'_>,
) -> Result<NewBase> {
    let attempt = async |avoids_damage| try_take(io, task, contents, wanted, avoids_damage).await;
    despite_damage(&task.source, attempt).await
}

/// Runs `attempt`, which makes checkpoints and returns `None` if their log is damaged. It then runs once more, with the
/// argument true.
pub(super) async fn despite_damage<T>(
    source: &Source,
    attempt: impl AsyncFn(bool) -> Result<Option<T>>,
) -> Result<T> {
    if let Some(done) = attempt(false).await? {
        return Ok(done);
    }
    // The cores have applied all that the log has lost. In new segments, their checkpoints need none of it (W5).
    source.watermarks.retained().request_switch();
    attempt(true).await?.ok_or_else(|| {
        let what = "the log is damaged, or lacks records, since the checkpoints of the backup";
        damaged(&source.data_dir.join("wal"), what)
            .with_hint("An open transaction may need that log. Try again when it has ended.")
    })
}

/// A checkpoint of every shard and the log since, which the cores keep while the guards last.
pub(super) struct HeldBase {
    verifier: Verifier,
    pub roots: Vec<Root>,
    /// For each root, the size of its file and the guard of its extents.
    pub extents: Vec<(u64, Hold)>,
    pub log_hold: Hold,
    /// No checkpoint has a later commit.
    since: CommitTs,
    pub cut: Cut,
}

/// Makes and holds a checkpoint of every shard, and takes a timestamp that the log reaches.
pub(super) async fn hold(
    io: &Rc<IoHandle>,
    source: &Source,
    cores: &dyn Cores,
    cancelled: &AtomicBool,
) -> Result<HeldBase> {
    let (log_hold, extent_hold) = (
        source.watermarks.hold_log(),
        source.watermarks.hold_extents(),
    );
    cores.checkpoint(cancelled)?;
    let mut verifier = source.verifier(io);
    let roots = source.open_store(&mut verifier).await?;
    let extents = hold_roots(io, source, &roots).await?;
    drop(extent_hold);
    let clocks = roots.iter().map(|root| root.clock);
    let since = clocks.max().unwrap_or_default();
    Ok(HeldBase {
        cut: cut_from(cores, cancelled, since)?,
        verifier,
        roots,
        extents,
        log_hold,
        since,
    })
}

/// Returns `None` if the log is damaged. With `avoids_damage`, retained log up to the last damage is left out.
async fn try_take(
    io: &Rc<IoHandle>,
    task: &Task,
    contents: &Contents,
    wanted: Wanted<'_>,
    avoids_damage: bool,
) -> Result<Option<NewBase>> {
    let source = &task.source;
    assert_eq!(
        contents.database, source.database,
        "the backup is of this database"
    );
    let number = contents.bases.last().map_or(1, |base| base.number + 1);
    if task.objects.token()?.is_none() {
        // Without other writers, such files are left from a base that was cut off.
        remove_where(&*task.objects, |name, _| name.base() >= Some(number))?;
    }
    let mut upload = Upload::begin(&task.objects)?;
    let HeldBase {
        mut verifier,
        roots,
        extents,
        log_hold,
        since,
        cut,
    } = hold(io, source, &*task.cores, &task.cancelled).await?;

    let mut files = Contents::new(source.database);
    let name = |piece| Name::BaseLog {
        base: number,
        piece,
    };
    let mut log = LogFiles::new(&mut upload, &name, wanted);
    let mut copy = LogCopy::from_base(io, source, &roots);
    let has_streams =
        stream_retention(io, &source.shard_path(ShardId::CATALOG), &roots[0]).await? > 0;
    if has_streams {
        let Some(gaps) = copy.copy_retained(&mut log, avoids_damage).await? else {
            return Ok(None);
        };
        files.gaps = gaps;
    }
    if !copy.extend(&mut log, &roots).await? {
        return Ok(None);
    }
    files.log = log.finish(0, CommitTs(0))?;
    // The next backup needs the log from here on, unless an earlier one has marked an earlier position.
    let retained = source.watermarks.retained();
    if task.retains_log && retained.backed_up(CoreId(0)).is_none() {
        retained.note_backed_up(&copy.end.chains);
    }
    drop(log_hold);

    for (root, (size, hold)) in roots.iter().zip(extents) {
        let path = source.shard_path(root.shard);
        let pages = verifier.check_pages(root.shard, wanted).await?;
        verifier.findings.require_none()?;
        let shard = root.shard;
        let put = |piece, bytes| {
            wanted()?;
            upload.put(
                Name::Shard {
                    base: number,
                    shard,
                    piece,
                },
                bytes,
            )
        };
        files
            .files
            .extend(copy_shard(io, &path, root, size, pages, put).await?);
        drop(hold);
    }
    let list = upload.put(Name::BaseList { base: number }, files.encode().into_bytes())?;
    upload.keep();
    let shard_bytes = files.files.iter().map(|file| file.sum.bytes);
    Ok(Some(NewBase {
        base: Base {
            number,
            run: contents.runs.last().map_or(0, |run| run.number),
            since,
            sequence: contents.sequence + 1,
            bytes: files.bytes(),
            list: Some(list),
        },
        cut,
        end: copy.end,
        plain_bytes: shard_bytes
            .chain(files.log.iter().map(LogFile::frame_bytes))
            .sum(),
    }))
}

/// Holds the extents of each root. Returns each guard with the present size of the shard's file: what is written behind
/// that end belongs to later checkpoints.
async fn hold_roots(
    io: &Rc<IoHandle>,
    source: &Source,
    roots: &[Root],
) -> Result<Vec<(u64, Hold)>> {
    let mut held = Vec::new();
    for root in roots {
        if root.chain.epoch != source.epoch {
            return Err(Failure::internal(
                "a shard without a checkpoint of this start",
            ));
        }
        let reader = open_shard(io, &source.shard_path(root.shard)).await?;
        let hold = source.watermarks.hold_root(root.shard, root.sequence);
        held.push((reader.size().await?, hold));
        reader.close().await?;
    }
    Ok(held)
}

/// Returns a cut at `since` or later. A follower's checkpoints may hold commits that are not closed yet.
fn cut_from(cores: &dyn Cores, cancelled: &AtomicBool, since: CommitTs) -> Result<Cut> {
    for _ in 0..CUTS_MAX {
        let cut = cores.cut(cancelled, true)?;
        if cut.until >= since {
            return Ok(cut);
        }
    }
    let message = "this follower cannot reach a leader, or is too far behind it";
    Err(Failure::new(SqlState::CannotConnectNow, message))
}

async fn open_shard(io: &Rc<IoHandle>, path: &Path) -> Result<Reader> {
    let reader = Reader::open(io, path).await?;
    reader.ok_or_else(|| damaged(path, "the file is missing"))
}

/// Copies the first `size` bytes of a shard's file with this root alone. `put` stores the piece with the given number.
async fn copy_shard(
    io: &Rc<IoHandle>,
    path: &Path,
    root: &Root,
    size: u64,
    mut pages: CopyCheck,
    mut put: impl FnMut(u32, Vec<u8>) -> Result<Listed>,
) -> Result<Vec<Listed>> {
    let (mut reader, mut left) = (open_shard(io, path).await?, size);
    let (mut files, mut piece) = (Vec::new(), Vec::new());
    while left > 0 {
        let bytes = reader.next().await?;
        if bytes.is_empty() {
            return Err(damaged(path, "the file has become shorter"));
        }
        let len = left.min(bytes.len() as u64);
        pages.add(&bytes[..len as usize])?;
        piece.extend_from_slice(&bytes[..len as usize]);
        left -= len;
        if left == 0 || piece.len() >= piece_bytes() {
            if files.is_empty() {
                put_root(&mut piece, root)?;
            }
            files.push(put(files.len() as u32, std::mem::take(&mut piece))?);
        }
    }
    assert!(piece.is_empty(), "all bytes are stored");
    reader.close().await?;
    pages.finish().map(|()| files)
}
