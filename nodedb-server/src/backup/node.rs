//! The backups of a running node: `BACKUP TO`, and what it shares with the archive.
//!
//! The file `backups` in the data directory has the lines `stored MS` and `archived MS` for the metrics, and `start ID` for
//! each recent server start that has made a backup. A list names the start that wrote it, so a node recognizes its own run.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_bridge::clock::Clock;
use nodedb_bridge::port::{ArchiveCounts, BackupReport, BackupStatus, Backups};
use nodedb_control::worker::pool::Pool;
use nodedb_data::backup::base::{self, NewBase};
use nodedb_data::backup::contents::Contents;
use nodedb_data::backup::make::{BackupWriter, Cut, Source, Task};
use nodedb_data::backup::objects::{Objects, remove_where};
use nodedb_data::backup::{Wanted, check_wanted};
use nodedb_data::core::run::IoChoice;
use nodedb_data::wal::reserve::Reserve;
use nodedb_files::location::Location;
use nodedb_types::Result;

use super::archive::Archive;
use super::cores::NodeCores;
use super::settings::BackupConfig;
use super::storage::{Storage, replace_file, warn_of_skipped};
use super::{Keys, with_time};
use crate::data_dir::{random_word, with_io};

pub(super) const HISTORY: &str = "backups";
/// After so many starts with other backups, a node no longer continues a run.
const STARTS_MAX: usize = 256;

/// Makes the backups of one set of planes.
pub(crate) struct NodeBackups {
    pub(super) source: Source,
    pub(super) config: BackupConfig,
    pub(super) keys: Keys,
    pub(super) cores: Arc<NodeCores>,
    pub(super) reserve: Arc<Reserve>,
    archive_counts: Mutex<ArchiveCounts>,
    /// The archive has every commit from before this time. Before its first success, it is the time of the start.
    pub(super) archived_ms: AtomicU64,
    stored_ms: AtomicU64,
    gaps: AtomicU64,
    starts: Vec<u64>,
    io: IoChoice,
    clock: Arc<Clock>,
    archive: OnceLock<Archive>,
    saving: Mutex<()>,
}

/// Reads the numbers of all lines with this name from the file `backups`. Without the file, the next backup begins a run.
fn history(data_dir: &Path, name: &str) -> Vec<u64> {
    let text = std::fs::read_to_string(data_dir.join(HISTORY)).unwrap_or_default();
    let lines = text.lines().filter_map(|line| line.strip_prefix(name));
    lines
        .filter_map(|number| number.trim().parse().ok())
        .collect()
}

impl NodeBackups {
    pub fn new(
        config: &BackupConfig,
        keys: Keys,
        source: Source,
        reserve: Arc<Reserve>,
        io: IoChoice,
        pool: Pool,
        clock: Arc<Clock>,
    ) -> Result<NodeBackups> {
        let mut starts = history(&source.data_dir, "start");
        starts.drain(..starts.len().saturating_sub(STARTS_MAX));
        starts.push(random_word()?.max(1));
        let time = |name| history(&source.data_dir, name).pop();
        let last_cut = OnceLock::new();
        Ok(NodeBackups {
            keys,
            config: config.clone(),
            cores: Arc::new(NodeCores { pool, last_cut }),
            reserve,
            archive_counts: Mutex::default(),
            archived_ms: time("archived").unwrap_or(clock.time().unix_ms()).into(),
            stored_ms: time("stored").unwrap_or(0).into(),
            gaps: AtomicU64::new(0),
            source,
            starts,
            io,
            clock,
            archive: OnceLock::new(),
            saving: Mutex::new(()),
        })
    }

    /// Starts the archive if one is configured. `node` is the id of this node in its cluster.
    pub fn start_archive(self: &Arc<Self>, node: Option<u64>) -> Result<()> {
        if let Some(location) = &self.config.archive {
            let archive = Archive::start(self.clone(), location.clone(), node)?;
            assert!(self.archive.set(archive).is_ok(), "the archive starts once");
        }
        Ok(())
    }

    /// Ends the archive after the cores have stopped. With `stores_rest`, it first gets a few seconds to store the rest of
    /// the log.
    pub fn stop_archive(&self, stores_rest: bool) {
        let Some(archive) = self.archive.get() else {
            return;
        };
        if stores_rest {
            self.cores.last_cut.get_or_init(|| Cut {
                until: self.clock.next(),
                unix_ms: self.now_ms(),
                is_current: true,
            });
        }
        archive.stop(stores_rest);
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.clock.time().unix_ms()
    }

    pub(super) fn archive_counts(&self) -> MutexGuard<'_, ArchiveCounts> {
        self.archive_counts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn save_history(&self) {
        let _alone = self.saving.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines = vec![format!("stored {}\n", self.stored_ms.load(Relaxed))];
        if self.config.archive.is_some() {
            lines.push(format!("archived {}\n", self.archived_ms.load(Relaxed)));
        }
        lines.extend(self.starts.iter().map(|id| format!("start {id}\n")));
        // A full disk must not stop a backup. At worst the next start begins a new run.
        let _ = replace_file(&self.source.data_dir, HISTORY, lines.concat().as_bytes());
    }

    /// Opens the backup in `objects`, which are at the location of `storage` or under it.
    pub(super) fn open(
        &self,
        storage: &Storage,
        objects: Arc<dyn Objects>,
    ) -> Result<BackupWriter> {
        let archive = self.config.archive.as_ref();
        let writer = BackupWriter::open(Task {
            source: self.source.clone(),
            cores: self.cores.clone(),
            objects,
            cancelled: storage.cancelled.clone(),
            starts: self.starts.clone(),
            retains_log: archive.is_none_or(|archive| *archive == storage.location),
        })?;
        if writer.contents.bases.is_empty() {
            for failure in storage.check_usable(self.source.database)? {
                // Only a node of a cluster expects the archives of others there.
                if !self.source.is_replica {
                    return Err(failure);
                }
                warn_of_skipped(&failure);
            }
        }
        // No WAL record has the timestamp at which a backup ends. After a restart with an earlier wall clock, new cuts would
        // stay below it, and a restore would leave out their log. In a cluster the logged ceiling prevents that.
        if !self.source.is_replica
            && let Some((_, until)) = writer.contents.range()
        {
            self.clock.observe(until);
        }
        // The id of this start must be durable before a list names it.
        self.save_history();
        Ok(writer)
    }

    pub(super) fn take_base(
        &self,
        task: &Task,
        contents: &Contents,
        wanted: Wanted<'_>,
    ) -> Result<NewBase> {
        with_io(self.io, async |io| {
            base::take(io, task, contents, wanted).await
        })
    }

    /// See [`BackupWriter::is_ahead_of_source`].
    pub(super) fn is_behind(&self, writer: &BackupWriter) -> Result<bool> {
        with_io(self.io, async |io| writer.is_ahead_of_source(io).await)
    }

    /// Continues the last run, as [`BackupWriter::continue_run`] does.
    pub(super) fn continue_run(
        &self,
        writer: &mut BackupWriter,
        new: Option<&NewBase>,
        is_periodic: bool,
    ) -> Result<Option<Cut>> {
        let cut = with_io(self.io, async |io| {
            writer.continue_run(io, new, is_periodic).await
        })?;
        self.stored_ms
            .fetch_max(cut.map_or(0, |cut| cut.unix_ms), Relaxed);
        Ok(cut)
    }

    /// Begins a run with the base `new`, and reports the gap before it.
    pub(super) fn begin_run(&self, writer: &mut BackupWriter, new: &NewBase) -> Result<Cut> {
        let before = writer.contents.runs.last().map(|run| run.until);
        let cut = with_io(self.io, async |io| writer.begin_run(io, new).await)?;
        self.stored_ms.fetch_max(cut.unix_ms, Relaxed);
        if let (Some(until), Some(base)) = (before, writer.contents.bases.last())
            && until < base.since
        {
            self.gaps.fetch_add(1, Relaxed);
            tracing::warn!(
                location = %writer.task.objects.location().display(),
                after = with_time(until),
                before = with_time(base.since),
                "this is a full backup; points in time between the previous backup and this one cannot be restored"
            );
        }
        Ok(cut)
    }
}

/// Makes sure that new log can be restored, as [`BackupWriter::repair`] does, and logs the damage.
pub(super) fn repair(writer: &mut BackupWriter) -> Result<()> {
    for failure in writer.repair()? {
        tracing::warn!(
            detail = failure.message(),
            "a part of the backup is unreadable and will be replaced; earlier points in time may be lost"
        );
    }
    Ok(())
}

/// Removes the files that have expired, or that unfinished backups have left. `contents` must be a list that was stored.
pub(super) fn remove_garbage(objects: &dyn Objects, contents: &Contents) -> Result<()> {
    remove_where(objects, |name, token| contents.is_garbage(name, token))
}

/// Describes the backup, with the bytes that were copied since the last report.
pub(super) fn report(writer: &mut BackupWriter) -> BackupReport {
    let (since, until) = writer
        .contents
        .range()
        .expect("a complete backup has a base");
    BackupReport {
        until,
        since,
        copied_bytes: std::mem::take(&mut writer.copied_bytes),
        bytes: writer.contents.bytes(),
    }
}

impl Backups for NodeBackups {
    fn make(&self, target: &str, cancelled: Arc<AtomicBool>) -> Result<BackupReport> {
        let (location, keys) = (Location::parse(target)?, self.keys.clone());
        if let Some(archive) = self.archive.get()
            && self.config.archive.as_ref() == Some(&location)
        {
            return archive.store_now(&cancelled);
        }
        let storage = Storage {
            location,
            keys,
            cancelled,
        };
        let mut writer = self.open(&storage, storage.for_writing(&self.source.data_dir)?)?;
        repair(&mut writer)?;
        let is_continued = self.continue_run(&mut writer, None, false)?.is_some();
        if !is_continued || writer.is_base_due() {
            let wanted = || check_wanted(&storage.cancelled);
            let new = self.take_base(&writer.task, &writer.contents, &wanted)?;
            if !is_continued || self.continue_run(&mut writer, Some(&new), false)?.is_none() {
                self.begin_run(&mut writer, &new)?;
            }
        }
        self.save_history();
        // The backup is complete. The next one removes what this one cannot.
        let _ = remove_garbage(&*writer.task.objects, &writer.contents);
        Ok(report(&mut writer))
    }

    fn status(&self) -> BackupStatus {
        let lag_ms = self.now_ms().saturating_sub(self.archived_ms.load(Relaxed));
        BackupStatus {
            stored_ms: self.stored_ms.load(Relaxed),
            archive_lag_ms: if self.config.archive.is_some() {
                lag_ms
            } else {
                0
            },
            archive: *self.archive_counts(),
            gaps: self.gaps.load(Relaxed),
        }
    }
}
