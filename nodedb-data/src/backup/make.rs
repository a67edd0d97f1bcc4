//! Makes an online backup; [`super`] lists the steps.
//!
//! This runs on a thread of its own while the cores write the same files. It reads only extents
//! that a checkpoint names, which are held meanwhile, and only the durable part of the log.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use nodedb_types::lineage::Lineage;
use nodedb_types::{CommitTs, Failure, Result, ShardId, SqlState, threshold};

use super::base::NewBase;
use super::contents::{
    Base, CONTENTS, CONTENTS_COPY, Contents, Listed, LogFile, LogList, Run, Sum,
};
use super::log::{LogCopy, LogFiles};
use super::name::Name;
use super::objects::{Objects, Upload, find_unlisted, read_contents, read_sublist};
use super::{check_wanted, damaged, file, mark};
use crate::io::IoHandle;
use crate::io::encrypted::Key;
use crate::shard::manifest::Root;
use crate::store::extent::BLOCK_BYTES;
use crate::store::file::path as shard_path;
use crate::verify::{Directory, Usage, Verifier};
use crate::wal::watermarks::LogWatermarks;

/// With so many parts of the log in the main list, they move to a sublist.
const LISTED_PARTS_MAX: usize = 512;
/// A log file counts as at least so many bytes towards the next base, because a restore needs a request for each.
const LOG_FILE_BYTES_MIN: u64 = 64 << 10;

/// What a backup needs to know about the running node that it copies, such as its data directory and how far each
/// core's WAL is durable.
#[derive(Clone)]
pub struct Source {
    pub data_dir: PathBuf,
    /// The manifest of the data directory, as it was when the node opened it.
    pub manifest: String,
    /// The data key, if the directory is encrypted.
    pub key: Option<Key>,
    pub database: u64,
    /// The server's startup counter, which increases with every restart.
    pub epoch: u32,
    pub shards: u16,
    /// The minimum amount of WAL between two base backups, in bytes. A new base backup is taken once the WAL since the last
    /// one exceeds both this value and the size of the shard files. This bounds the WAL that a restore must replay.
    pub log_bytes_min: u64,
    /// For each core, the position up to which its WAL is durable.
    pub log_ends: Vec<Arc<AtomicU64>>,
    pub watermarks: LogWatermarks,
    /// Whether the node is part of a cluster. If so, the backup may hold another node's WAL. This node then continues
    /// the backup's WAL only if the list names one of its own starts.
    pub is_replica: bool,
}

impl Source {
    pub(super) fn shard_path(&self, shard: ShardId) -> PathBuf {
        shard_path(&self.data_dir.join("store"), shard)
    }

    fn directory(&self) -> Directory {
        Directory {
            path: self.data_dir.clone(),
            database: self.database,
            shards: self.shards,
            is_replica: self.is_replica,
            has_synced: true,
        }
    }

    /// Makes a verifier of the node's files. The caller must hold the log and the extents that it verifies.
    pub fn verifier(&self, io: &Rc<IoHandle>) -> Verifier {
        let usage = Usage::Running(self.epoch, self.watermarks.synced().clone());
        Verifier::new(io, self.directory(), usage)
    }

    /// Reads the root of each shard's newest checkpoint, for a caller that copies only the log.
    pub(super) async fn read_roots(&self, io: &Rc<IoHandle>) -> Result<Vec<Root>> {
        self.open_store(&mut Verifier::new(io, self.directory(), Usage::New))
            .await
    }

    /// Returns the root of each shard's newest checkpoint. Fails with XX001 if one is missing or outdated.
    pub(super) async fn open_store(&self, verifier: &mut Verifier) -> Result<Vec<Root>> {
        verifier.open_store().await?;
        verifier.findings.require_none()?;
        assert!(!verifier.roots.is_empty(), "a node has shards");
        let required = |(root, shard): (&Option<Root>, u16)| {
            let what = "the file is missing, or has no checkpoint";
            let lacking = || damaged(&self.shard_path(ShardId(shard)), what);
            root.clone().ok_or_else(lacking)
        };
        verifier.roots.iter().zip(0..).map(required).collect()
    }

    /// Fails with XX001 unless the file `manifest` is as the node has read it.
    pub async fn check_manifest(&self, io: &Rc<IoHandle>) -> Result<()> {
        let path = self.data_dir.join("manifest");
        match file::read(io, &path).await? {
            Some(bytes) if bytes == self.manifest.as_bytes() => Ok(()),
            Some(_) => Err(damaged(
                &path,
                "the file has changed since the server read it",
            )),
            None => Err(damaged(&path, "the file is missing")),
        }
    }
}

/// The moment at which a backup ends.
#[derive(Clone, Copy, Debug)]
pub struct Cut {
    /// The WAL holds every commit up to this timestamp.
    pub until: CommitTs,
    /// Every commit that was acknowledged before this time is at or below `until`.
    pub unix_ms: u64,
    /// False on a follower that could not catch up with a leader. Its WAL may already have held commits above `until`.
    pub is_current: bool,
}

/// The requests of a backup to the running node. Calls block, and fail with 57014 once `cancelled` is set.
pub trait Cores: Send + Sync {
    /// Makes every core write checkpoints of its shards.
    fn checkpoint(&self, cancelled: &AtomicBool) -> Result<()>;

    /// Takes a timestamp, and waits until every core has logged the commits up to it. With `needs_all_tables`, fails with
    /// XX001 if a table is set aside.
    fn cut(&self, cancelled: &AtomicBool, needs_all_tables: bool) -> Result<Cut>;

    /// The lineage of all records that the cores have logged so far. It sends no request.
    fn lineage(&self) -> Lineage;

    /// The contents of the file that names the cold tables, which is empty if there are none. `None` if the node has not read
    /// its catalog. It sends no request.
    fn cold_tables(&self) -> Option<Vec<u8>> {
        None
    }
}

/// The source and the destination of a backup.
#[derive(Clone)]
pub struct Task {
    pub source: Source,
    pub cores: Arc<dyn Cores>,
    pub objects: Arc<dyn Objects>,
    pub cancelled: Arc<AtomicBool>,
    /// The random ids of the server starts that wrote this WAL, oldest first. The last one is the present start.
    pub starts: Vec<u64>,
    /// Whether the node retains the log that this destination lacks. It does that for only one destination.
    pub retains_log: bool,
}

/// Adds to a backup. After a failure its list may be outdated, so the backup must be opened again.
pub struct BackupWriter {
    pub task: Task,
    /// The main list, as it is stored.
    pub contents: Contents,
    /// Moments before this timestamp need not be kept.
    pub horizon: CommitTs,
    /// The size of the data files that this writer has added to the list.
    pub copied_bytes: u64,
    /// Why one of the two main lists was not used. The next list replaces both.
    pub problem: Option<Failure>,
    version: Option<String>,
    /// Whether both main lists are `contents`.
    is_doubled: bool,
    /// Whether the list's timestamp covers all commits in the stored log. Then an idle node need not write another list.
    is_settled: bool,
}

impl BackupWriter {
    /// Reads the list of the earlier backups, if there are any. Fails with 55000 if they are of another database, and with
    /// XX001 if both lists are damaged or outdated. The caller must check that they are of an ancestor (H1).
    pub fn open(task: Task) -> Result<BackupWriter> {
        let mut names = task.objects.list()?;
        let (contents, version, problem, is_doubled) = match read_contents(&*task.objects)? {
            Some(list) => (list.contents, list.version, list.problem, list.is_doubled),
            None => (Contents::new(task.source.database), None, None, false),
        };
        let parsed = |text: &String| Name::parse(text).map(|(name, _)| name);
        if contents.bases.is_empty()
            && !names
                .iter()
                .filter_map(parsed)
                .any(|name| name.base().is_some())
        {
            // The location was emptied while log was written to it. Nothing can be restored from that log.
            names.retain(|text| parsed(text).is_some_and(|name| name.sequence() > 0));
            task.objects.delete(&std::mem::take(&mut names))?;
        }
        if let Some(failure) = find_unlisted(&*task.objects, &names, contents.sequence + 1)? {
            return Err(
                failure.with_hint("Put the file back, or specify a new directory or prefix.")
            );
        }
        if contents.database != task.source.database {
            return Err(unusable(
                &*task.objects,
                "contains a backup of another node",
            ));
        }
        Ok(BackupWriter {
            task,
            contents,
            horizon: CommitTs(0),
            copied_bytes: 0,
            problem,
            version,
            is_doubled,
            is_settled: false,
        })
    }

    /// Whether the last run was copied from this node's WAL. Other nodes of a cluster, and copies of the data directory,
    /// have other records at the same positions.
    pub fn is_own_run(&self) -> bool {
        match self.contents.writer {
            0 => !self.contents.runs.is_empty() && !self.task.source.is_replica,
            writer => self.task.starts.contains(&writer),
        }
    }

    /// Whether the log since the last base has become longer than that base.
    pub fn is_base_due(&self) -> bool {
        self.contents.allowance == 0
    }

    /// Whether `new` is the next base of this backup. It is not if a write that seemed to fail has already added it.
    pub fn lacks(&self, new: &NewBase) -> bool {
        let last = self.contents.bases.last();
        last.map_or(1, |base| base.number + 1) == new.base.number
    }

    /// Whether `new` was taken for the present list and is still stored. Another writer may have removed its files.
    pub fn is_unchanged_since(&self, new: &NewBase) -> Result<bool> {
        let list = new.base.list.expect("a new base has a sublist");
        match read_sublist(&*self.task.objects, list) {
            Err(failure) if failure.code() == SqlState::DataCorrupted => Ok(false),
            read => read.map(|_| new.base.sequence == self.contents.sequence + 1),
        }
    }

    /// Continues the last run up to now, and adds the base `new` to it. Returns `None` and changes nothing if the node lacks
    /// log that the run needs.
    ///
    /// With `is_periodic`, an idle node writes nothing, and a table that is set aside is no error: the earlier base and the
    /// log still have its rows.
    pub async fn continue_run(
        &mut self,
        io: &Rc<IoHandle>,
        new: Option<&NewBase>,
        is_periodic: bool,
    ) -> Result<Option<Cut>> {
        let (task, mut next) = (&self.task, self.contents.clone());
        let Some(run) = next.runs.last_mut().filter(|_| self.is_own_run()) else {
            return Ok(None);
        };
        let mut upload = Upload::begin(&task.objects)?;
        // Periodic backups would hold the log nearly always. It is retained for them up to a limit instead.
        let hold = (!is_periodic).then(|| task.source.watermarks.hold_log());
        // The roots come first: the log must reach them.
        let roots = task.source.read_roots(io).await?;
        let cut = task.cores.cut(&task.cancelled, !is_periodic)?;
        let sequence = next.sequence + 1;
        let name = |piece| Name::Log { sequence, piece };
        let wanted = || check_wanted(&task.cancelled);
        let mut files = LogFiles::new(&mut upload, &name, &wanted);
        let mut copy = LogCopy::after(io, &task.source, next.end.clone());
        if !copy.extend(&mut files, &roots).await? {
            return Ok(None);
        }
        let files = files.finish(run.number, run.until)?;
        let is_idle = files.is_empty();
        if !(is_periodic && is_idle && self.is_settled && new.is_none()) {
            run.until = run.until.max(cut.until);
        }
        if let Some(new) = new {
            assert_eq!(
                new.base.run, run.number,
                "the base was taken during this run"
            );
            run.until = run.until.max(new.cut.until);
            self.add_base(&mut next, new.base, new.plain_bytes);
        }
        let cost = |log: &LogFile| log.frame_bytes().max(LOG_FILE_BYTES_MIN);
        next.allowance = next.allowance.saturating_sub(files.iter().map(cost).sum());
        next.log.extend(files);
        next.end = copy.end;
        self.commit(io, next, upload).await?;
        drop(hold);
        self.is_settled = is_idle && (self.is_settled || cut.is_current);
        Ok(Some(cut))
    }

    /// Begins a new run with the base `new`. Returns the moment that the run reaches.
    pub async fn begin_run(&mut self, io: &Rc<IoHandle>, new: &NewBase) -> Result<Cut> {
        assert!(self.lacks(new), "a base is added once");
        assert!(new.base.since <= new.cut.until, "the log reaches the base");
        let mut next = self.contents.clone();
        let number = next.runs.last().map_or(1, |run| run.number + 1);
        let until = new.cut.until;
        next.runs.push(Run { number, until });
        next.end = new.end.clone();
        let base = Base {
            run: number,
            sequence: next.sequence + 1,
            ..new.base
        };
        self.add_base(&mut next, base, new.plain_bytes);
        let upload = Upload::begin(&self.task.objects)?;
        self.commit(io, next, upload).await?;
        self.is_settled = false;
        Ok(new.cut)
    }

    fn add_base(&self, next: &mut Contents, base: Base, plain_bytes: u64) {
        assert!(
            next.bases
                .iter()
                .all(|old| old.number < base.number && old.sequence <= base.sequence),
            "bases are listed in their order"
        );
        next.bases.push(base);
        next.allowance = plain_bytes.max(self.task.source.log_bytes_min);
    }

    /// Completes a backup by replacing the main list with `next`, unless nothing has changed. `upload` has the new files.
    async fn commit(
        &mut self,
        io: &Rc<IoHandle>,
        mut next: Contents,
        mut upload: Upload,
    ) -> Result<()> {
        let (task, source) = (&self.task, &self.task.source);
        source.check_manifest(io).await?;
        if next.manifest().is_none() {
            let manifest = source.manifest.clone().into_bytes();
            next.files.push(upload.put(Name::Manifest, manifest)?);
        }
        let copied_bytes = next.bytes() - self.contents.bytes();
        if let Some(tables) = task.cores.cold_tables() {
            name_cold_tables(&mut next, tables, &mut upload)?;
        }
        next.expire(self.horizon);
        assert!(!next.bases.is_empty(), "a complete backup has a base");
        next.writer = *task.starts.last().expect("the present start has an id");
        next.lineage = task.cores.lineage();
        if next == self.contents && self.is_doubled {
            return Ok(());
        }
        next.sequence += 1;
        let parts: usize = next.log.iter().map(|log| log.parts.len()).sum();
        if parts >= threshold(LISTED_PARTS_MAX, 8) {
            let mut list = Contents::new(next.database);
            list.log = std::mem::take(&mut next.log);
            let sequence = next.sequence;
            next.log_lists.push(LogList {
                file: upload.put(Name::LogList { sequence }, list.encode().into_bytes())?,
                after: list
                    .log
                    .iter()
                    .map(|log| log.after)
                    .min()
                    .unwrap_or_default(),
                bytes: list.bytes(),
            });
        }
        let text = next.encode().into_bytes();
        debug_assert!(
            Contents::decode(task.objects.location(), &text).is_ok_and(|read| read == next),
            "the list reads back"
        );
        check_wanted(&task.cancelled)?;
        upload.keep();
        self.version = Some(task.objects.replace(
            CONTENTS,
            text.clone(),
            self.version.as_deref(),
        )?);
        task.objects.overwrite(CONTENTS_COPY, text)?;
        self.is_doubled = true;
        self.contents = next;
        self.copied_bytes += copied_bytes;
        let ends = &self.contents.end.chains;
        if task.retains_log && ends.keys().all(|chain| chain.epoch == source.epoch) {
            // With an older mark on disk the next start only retains more. A full disk must still be able to release log.
            let _ = mark::write(io, &source.data_dir, ends).await;
            source.watermarks.retained().note_backed_up(ends);
        }
        Ok(())
    }
}

/// Replaces the list of cold tables if they have changed. It is also written with each base, which must depend on no older
/// file.
fn name_cold_tables(next: &mut Contents, tables: Vec<u8>, upload: &mut Upload) -> Result<()> {
    let (old, base) = (next.cold_tables(), next.bases.last());
    let is_current = |old: Listed| {
        old.sum == Sum::of(&tables) && base.is_none_or(|base| base.sequence <= old.name.sequence())
    };
    if !old.is_some_and(is_current) {
        next.files.retain(|file| Some(*file) != old);
        if !tables.is_empty() {
            let sequence = next.sequence + 1;
            let new = upload.put(Name::ColdTables { sequence }, tables)?;
            next.files.push(new);
        }
    }
    Ok(())
}

/// Creates the 55000 error for a destination that holds something else. `what` follows its name in the message.
pub fn unusable(objects: &dyn Objects, what: &str) -> Failure {
    let message = format!("{} {what}", objects.location().display());
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
        "Specify a new directory or prefix, or one that contains an earlier backup of this node. A restored copy needs a new one.",
    )
}

/// Writes a checkpoint's root record into `bytes`, the beginning of a shard's file. The file has two blocks for root
/// records: one receives `root`, and the other is zeroed.
pub fn put_root(bytes: &mut [u8], root: &Root) -> Result<()> {
    let blocks = bytes.get_mut(..2 * BLOCK_BYTES);
    let blocks = blocks.ok_or_else(|| Failure::internal("a shard's file without its roots"))?;
    blocks.fill(0);
    let at = (root.sequence % 2) as usize * BLOCK_BYTES;
    blocks[at..at + BLOCK_BYTES].copy_from_slice(&root.encode()?);
    Ok(())
}
