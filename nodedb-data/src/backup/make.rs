//! Makes an online backup; [`super`] lists the steps.
//!
//! This runs on a thread of its own while the cores write the same files. It reads only extents
//! that a checkpoint names, which are held meanwhile, and only the durable part of the log.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use nodedb_bridge::port::BackupReport;
use nodedb_types::{CommitTs, CoreId, Failure, Result, ShardId, SqlState};

use super::check::check_shard;
use super::contents::{Base, CONTENTS, CONTENTS_NEW, Contents, Name, Run, Sum};
use super::file::{self, NewFile, Reader};
use super::log::{LogCopy, Target};
use super::restore::stream_retention;
use super::{check_wanted, damaged, mark};
use crate::io::IoHandle;
use crate::shard::manifest::Root;
use crate::store::extent::BLOCK_BYTES;
use crate::store::file::{OpenFile, path as shard_path};
use crate::wal::watermarks::{Hold, LogWatermarks};

/// Space that a backup leaves on its disk, bytes: the node may write to the same one.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// What a backup needs to know about the running node that it copies, such as its data directory and how far each
/// core's WAL is durable.
#[derive(Clone)]
pub struct Source {
    pub data_dir: PathBuf,
    /// The manifest of the data directory, as it was when the node opened it.
    pub manifest: String,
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
    /// the backup's WAL only after checking that the WAL is its own.
    pub is_replica: bool,
}

/// Writes a backup by copying a node's checkpoints and WAL into a target directory.
pub struct BackupWriter {
    source: Source,
    target: PathBuf,
    cancelled: Arc<AtomicBool>,
    contents: Contents,
    /// Of all shards: the checkpoints that it begins with, or those that there were.
    roots: Vec<Root>,
    /// The run that is continued, or the one that begins with a base.
    log: Option<LogCopy>,
    /// It begins with the checkpoints of all shards.
    has_base: bool,
    log_hold: Option<Hold>,
    _extent_hold: Hold,
}

impl BackupWriter {
    /// Prepares to write a backup into an existing directory. Nothing else may write to that directory. Removes the
    /// leftovers of an unfinished backup. Fails with 55000 if the directory contains files that do not belong to a backup.
    pub async fn begin(
        source: Source,
        io: &Rc<IoHandle>,
        target: &Path,
        cancelled: Arc<AtomicBool>,
    ) -> Result<BackupWriter> {
        let contents = open_target(io, target, source.database).await?;
        let mut making = BackupWriter {
            log_hold: Some(source.watermarks.hold_log()),
            _extent_hold: source.watermarks.hold_extents(),
            log: LogCopy::after(&contents),
            source,
            target: target.to_owned(),
            cancelled,
            contents,
            roots: Vec::new(),
            has_base: true,
        };
        making.go_on(io).await?;
        Ok(making)
    }

    /// Continues the log of the last backup as far as it goes now. Where that is not possible, or
    /// has become long, the backup begins with new checkpoints.
    async fn go_on(&mut self, io: &Rc<IoHandle>) -> Result<()> {
        if self.log.is_none() {
            return Ok(());
        }
        // A node that has only followed so far may have no checkpoints to read.
        if !self.is_own_run(io).await? {
            self.log = None;
            return Ok(());
        }
        self.read_roots(io).await?;
        if !self.extend_log(io).await? {
            self.drop_log(io).await;
            return Ok(());
        }
        let log = self.log.as_ref().expect("it was there before");
        let copied: u64 = log.files.iter().map(|(_, sum)| sum.bytes).sum();
        let log_bytes = self.contents.log_bytes(log.run) + copied;
        let last = self.contents.bases.last();
        self.has_base = last.is_none_or(|base| {
            let bytes = self.contents.base_bytes(base.number);
            log_bytes - base.log_bytes > bytes.max(self.source.log_bytes_min)
        });
        Ok(())
    }

    /// Whether the run that is to be continued has this node's log: it ends where this node's last backup did.
    async fn is_own_run(&self, io: &Rc<IoHandle>) -> Result<bool> {
        if !self.source.is_replica {
            return Ok(true);
        }
        let log = self.log.as_ref().expect("a run is continued");
        let own = mark::read(io, &self.source.data_dir).await?;
        let last = log.ends.keys().next_back().map(|chain| chain.epoch);
        let mut newest = log.ends.iter().filter(|(id, _)| Some(id.epoch) == last);
        Ok(newest.all(|(chain, end)| own.get(chain) == Some(end)))
    }

    async fn extend_log(&mut self, io: &Rc<IoHandle>) -> Result<bool> {
        let target = Target {
            io,
            dir: &self.target,
            cancelled: &self.cancelled,
        };
        let log = self.log.as_mut().expect("a run was begun");
        log.extend(&self.source, &target, &self.roots).await
    }

    /// Removes what was copied of the log.
    async fn drop_log(&mut self, io: &Rc<IoHandle>) {
        let Some(log) = self.log.take() else { return };
        let copied = log.files.iter().map(|(name, _)| *name);
        self.remove(io, copied.collect()).await;
    }

    async fn remove(&self, io: &Rc<IoHandle>, names: Vec<Name>) {
        for name in names {
            // The next backup removes what this one cannot.
            let _ = io.unlink(self.target.join(name.to_string())).await;
        }
    }

    /// Whether the cores must write checkpoints before the copying begins. This is so when the backup will copy the shard
    /// files (a base backup), and not only the WAL since the previous backup.
    pub fn needs_checkpoint(&self) -> bool {
        self.has_base
    }

    /// Returns the start and end of the period that cannot be restored because WAL is missing between the previous backup
    /// and this one. Returns `None` if there is no gap. Call after [`BackupWriter::copy`].
    pub fn gap(&self) -> Option<(CommitTs, CommitTs)> {
        let [.., before, base] = &self.contents.bases[..] else {
            return None;
        };
        let run = self.contents.runs.iter().find(|r| r.number == before.run)?;
        (self.has_base && base.run != before.run).then_some((run.until, base.since))
    }

    /// Selects each shard's latest checkpoint as the full copy (base backup) that this backup will contain. The cores must
    /// have written these checkpoints already. Panics unless `needs_checkpoint` is true.
    pub async fn take_checkpoint(&mut self, io: &Rc<IoHandle>) -> Result<()> {
        assert!(self.has_base, "checkpoints are taken only for a new base");
        self.read_roots(io).await?;
        if self
            .roots
            .iter()
            .any(|r| r.chain.epoch != self.source.epoch)
        {
            return Err(Failure::internal(
                "a shard without a checkpoint of this start",
            ));
        }
        if self.log.is_none() {
            let last = self.contents.runs.last();
            let run = last.map_or(1, |run| run.number + 1);
            let (shard, root) = (self.shard_path(ShardId::CATALOG), &self.roots[0]);
            let has_streams = stream_retention(io, &shard, root).await? > 0;
            let log = self.log.insert(LogCopy::from_base(run, &self.roots));
            if has_streams {
                let target = Target {
                    io,
                    dir: &self.target,
                    cancelled: &self.cancelled,
                };
                log.copy_retained(&self.source, &target).await?;
            }
        }
        Ok(())
    }

    async fn read_roots(&mut self, io: &Rc<IoHandle>) -> Result<()> {
        self.roots.clear();
        for shard in (0..self.source.shards).map(ShardId) {
            let path = self.shard_path(shard);
            let file = OpenFile::open(io, &path, shard).await?;
            let blocks = file.read_roots().await?;
            file.close().await?;
            let root = Root::newest(&blocks, self.source.database, shard);
            let root = root.ok_or_else(|| damaged(&path, "it has no checkpoint"))?;
            self.roots.push(root);
        }
        Ok(())
    }

    /// Copies the data up to the commit timestamp `until` and completes the backup. On failure, removes the files that it
    /// has written.
    pub async fn copy(&mut self, io: &Rc<IoHandle>, until: CommitTs) -> Result<BackupReport> {
        let before = self.contents.clone();
        let copied = self.copy_all(io, until).await;
        if copied.is_err() {
            self.drop_log(io).await;
            let files = std::mem::replace(&mut self.contents, before).files;
            let new = files.into_keys();
            let new = new.filter(|name| !self.contents.files.contains_key(name));
            self.remove(io, new.collect()).await;
        }
        copied
    }

    async fn copy_all(&mut self, io: &Rc<IoHandle>, until: CommitTs) -> Result<BackupReport> {
        assert!(
            self.log_hold.is_some(),
            "the log is held until it is copied"
        );
        let before = self.contents.bytes();
        if !self.extend_log(io).await? {
            let wal = self.source.data_dir.join("wal");
            return Err(damaged(&wal, "records are missing in the log"));
        }
        self.release_log_hold();
        let log = self.log.as_ref().expect("a run was begun");
        let (number, mut log_bytes) = (log.run, self.contents.log_bytes(log.run));
        self.contents.files.extend(log.files.iter().copied());
        if log_bytes == 0 {
            // Most of a new run is older than its base, and no restore replays that.
            log_bytes = self.contents.log_bytes(number);
        }
        self.contents.lsns = log.lsns.clone();
        if self.has_base {
            self.check_space(io).await?;
            let last = self.contents.bases.last();
            let base = last.map_or(1, |base| base.number + 1);
            let roots = std::mem::take(&mut self.roots);
            assert_eq!(
                roots.len(),
                usize::from(self.source.shards),
                "a base has every shard"
            );
            for root in &roots {
                self.copy_shard(io, base, root).await?;
            }
            let since = roots.iter().map(|root| root.clock).max();
            self.contents.bases.push(Base {
                number: base,
                run: number,
                since: since.ok_or_else(|| Failure::internal("a node without shards"))?,
                log_bytes,
            });
        }
        self.copy_manifest(io).await?;
        match self
            .contents
            .runs
            .last_mut()
            .filter(|run| run.number == number)
        {
            Some(run) => run.until = until,
            None => self.contents.runs.push(Run { number, until }),
        }
        self.write_contents(io).await?;
        self.free_log(io).await;
        let (since, until) = self.contents.range().expect("there is a base");
        let bytes = self.contents.bytes();
        Ok(BackupReport {
            until,
            since,
            copied_bytes: bytes - before,
            bytes,
        })
    }

    /// Copies a shard's file with this root alone, and checks all that the root names.
    async fn copy_shard(&mut self, io: &Rc<IoHandle>, base: u32, root: &Root) -> Result<()> {
        assert_eq!(
            root.database, self.source.database,
            "the root was checked when it was read"
        );
        let source = self.shard_path(root.shard);
        let reader = Reader::open(io, &source).await?;
        let mut reader = reader.ok_or_else(|| damaged(&source, "the file is missing"))?;
        let name = Name::Shard {
            base,
            shard: root.shard,
        };
        let mut file = self.create(io, name).await?;
        // What is written behind this end from now on belongs to later checkpoints.
        let mut left = reader.size().await?;
        let mut is_first = true;
        while left > 0 {
            check_wanted(&self.cancelled)?;
            let bytes = reader.next().await?;
            if bytes.is_empty() {
                return Err(damaged(&source, "the file has become shorter"));
            }
            if std::mem::take(&mut is_first) {
                put_root(bytes, root)?;
            }
            let len = left.min(bytes.len() as u64);
            file.put(&bytes[..len as usize]).await?;
            left -= len;
        }
        reader.close().await?;
        self.finish(name, file).await?;
        let path = self.target.join(name.to_string());
        let problems = check_shard(io, &path, root.shard, root, &self.cancelled).await?;
        match problems.first() {
            None => Ok(()),
            Some(problem) => Err(damaged(&source, problem)),
        }
    }

    async fn copy_manifest(&mut self, io: &Rc<IoHandle>) -> Result<()> {
        let path = self.source.data_dir.join("manifest");
        let bytes = file::read(io, &path).await?;
        let bytes = bytes.ok_or_else(|| damaged(&path, "the file is missing"))?;
        if bytes != self.source.manifest.as_bytes() {
            return Err(damaged(
                &path,
                "the file has changed since the server read it",
            ));
        }
        if self.contents.files.contains_key(&Name::Manifest) {
            return Ok(());
        }
        let mut file = self.create(io, Name::Manifest).await?;
        file.put(&bytes).await?;
        self.finish(Name::Manifest, file).await
    }

    /// Completes the backup: before this it is not there, or the one before counts.
    async fn write_contents(&self, io: &Rc<IoHandle>) -> Result<()> {
        assert!(
            !self.contents.bases.is_empty(),
            "a complete backup has a base"
        );
        assert!(
            self.contents.files.contains_key(&Name::Manifest),
            "a complete backup has the manifest"
        );
        let (aside, list) = (self.target.join(CONTENTS_NEW), self.target.join(CONTENTS));
        debug_assert!(
            Contents::decode(&list, self.contents.encode().as_bytes())
                .is_ok_and(|read| read == self.contents),
            "the list reads back"
        );
        let mut file = NewFile::create(io, &aside).await?;
        file.put(self.contents.encode().as_bytes()).await?;
        file.finish().await?;
        io.sync_dir(&*self.target).await?;
        io.rename(aside, list).await?;
        Ok(io.sync_dir(&*self.target).await?)
    }

    async fn create(&mut self, io: &Rc<IoHandle>, name: Name) -> Result<NewFile> {
        // It is listed from here on, so that a failure removes it.
        self.contents.files.insert(name, Sum { bytes: 0, crc: 0 });
        NewFile::create(io, &self.target.join(name.to_string())).await
    }

    async fn finish(&mut self, name: Name, file: NewFile) -> Result<()> {
        let sum = file.finish().await?;
        self.contents.files.insert(name, sum);
        Ok(())
    }

    /// All that is needed of the log is copied. It may go on losing its old segments, but for what
    /// the next backup has to copy: that is what comes after the last complete backup, or after this
    /// one where there was none.
    fn release_log_hold(&mut self) {
        let watermarks = &self.source.watermarks;
        if watermarks.backed_up(CoreId(0)).is_none() {
            watermarks.note_backed_up(&self.own_ends());
        }
        self.log_hold = None;
    }

    /// Up to where the chains of this start were copied.
    fn own_ends(&self) -> mark::Ends {
        let log = self.log.as_ref().expect("it was copied");
        let of_now = log
            .ends
            .iter()
            .filter(|(chain, _)| chain.epoch == self.source.epoch);
        of_now.map(|(chain, end)| (*chain, *end)).collect()
    }

    /// What the backup has of the log may go; the rest is kept for the next one.
    async fn free_log(&self, io: &Rc<IoHandle>) {
        let ends = self.own_ends();
        // Without the mark on disk the node keeps more than it has to, or the next backup begins
        // with checkpoints: this one is complete all the same.
        if mark::write(io, &self.source.data_dir, &ends).await.is_ok() {
            self.source.watermarks.note_backed_up(&ends);
        }
    }

    async fn check_space(&self, io: &Rc<IoHandle>) -> Result<()> {
        let mut needed = 0;
        for root in &self.roots {
            let path = self.shard_path(root.shard);
            if let Some(reader) = Reader::open(io, &path).await? {
                needed += reader.size().await?;
                reader.close().await?;
            }
        }
        let free = io.free_space(&*self.target).await?;
        if free >= needed + FREE_BYTES_MIN {
            return Ok(());
        }
        let message = format!(
            "there is no space for a backup in {}",
            self.target.display()
        );
        Err(
            Failure::new(SqlState::DiskFull, message).with_detail(format!(
                "The backup needs {needed} bytes, but only {free} are free."
            )),
        )
    }

    fn shard_path(&self, shard: ShardId) -> PathBuf {
        shard_path(&self.source.data_dir.join("store"), shard)
    }
}

/// Reads what an earlier backup has left in a folder, and removes what is not part of it.
async fn open_target(io: &Rc<IoHandle>, target: &Path, database: u64) -> Result<Contents> {
    let list = target.join(CONTENTS);
    let contents = match file::read(io, &list).await? {
        Some(bytes) => Contents::decode(&list, &bytes)?,
        None => Contents::new(database),
    };
    let refused = |what: &str| {
        let message = format!("{} {what}", target.display());
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
            "Specify a new directory, or one that contains an earlier backup of this node.",
        )
    };
    if contents.database != database {
        return Err(refused("contains a backup of another node"));
    }
    let (mut left, mut is_foreign) = (Vec::new(), false);
    for name in io.list_dir(target).await? {
        match Name::parse(&name) {
            Some(own) if contents.files.contains_key(&own) => {}
            Some(_) => left.push(name),
            None if name == CONTENTS_NEW => left.push(name),
            None => is_foreign |= name != CONTENTS,
        }
    }
    if is_foreign && contents.files.is_empty() {
        return Err(refused("is neither empty nor a backup"));
    }
    for name in left {
        io.unlink(target.join(name)).await?;
    }
    Ok(contents)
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
