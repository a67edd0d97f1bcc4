//! The backups of a running node: `BACKUP TO`, and what it shares with the archive.
//!
//! The file `backups` in the data directory has the lines `stored MS` and `archived MS` for the metrics, and a line
//! `start ID TS` for each recent server start that has begun a backup. `TS` is the end of its last backup, or 0. A list names
//! the start that wrote it, so a node recognizes the run that its own WAL continues.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_bridge::port::{ArchiveCounts, BackupReport, BackupStatus, Backups};
use nodedb_cluster::admin;
use nodedb_data::backup::base::{self, NewBase};
use nodedb_data::backup::contents::Contents;
use nodedb_data::backup::make::{BackupWriter, Cores, Cut, Source, Task};
use nodedb_data::backup::objects::{Objects, remove_where};
use nodedb_data::backup::restorable::{Fresh, WholeFiles};
use nodedb_data::backup::{Wanted, check_wanted};
use nodedb_data::core::run::IoChoice;
use nodedb_data::wal::reserve::Reserve;
use nodedb_encryption::KeyId;
use nodedb_files::location::Location;
use nodedb_transaction::node::backups::StoredBackup;
use nodedb_types::limits::HISTORIES_MAX;
use nodedb_types::lineage::{Relation, branch_point, is_within};
use nodedb_types::{CommitTs, Failure, Lsn, Result, SqlState};

use super::archive::Archive;
use super::cores::NodeCores;
use super::settings::BackupConfig;
use super::storage::{Storage, replace_file, warn_of_skipped};
use super::{Copies, Keys, TimedCommit, losses};
use crate::data_dir::{fork, random_word, with_io};

pub(super) const HISTORY: &str = "backups";
/// After so many starts with other backups, a node no longer continues a run.
const STARTS_MAX: usize = 256;
/// For so many locations the node remembers which files it has found whole.
const LOCATIONS_MAX: usize = 16;

/// Makes the backups of one set of planes.
pub(crate) struct NodeBackups {
    pub(super) source: Source,
    /// Its archive is that of the group.
    pub(super) config: BackupConfig,
    group: u16,
    pub(super) keys: Keys,
    pub(super) cores: Arc<NodeCores>,
    pub(super) reserve: Arc<Reserve>,
    pub copies: Arc<Copies>,
    archive_counts: Mutex<ArchiveCounts>,
    /// The archive has every commit from before this time. Before its first success, it is the time of the start.
    pub(super) archived_ms: AtomicU64,
    stored_ms: AtomicU64,
    /// Each backup holds a clone while it is written.
    writing: Arc<()>,
    /// The timestamp at which the last backup of this start ends.
    until: AtomicU64,
    gaps: AtomicU64,
    /// For each location, the files that were found whole, and the keys with which they were read.
    whole: Mutex<BTreeMap<PathBuf, (WholeFiles, Vec<KeyId>)>>,
    /// The id of this start.
    start: u64,
    earlier_starts: Vec<Start>,
    /// The last LSNs that each loss has kept, if any was accepted before this start.
    pub losses: Vec<Vec<Lsn>>,
    io: IoChoice,
    pub(super) archive: OnceLock<Archive>,
    saving: Mutex<()>,
}

/// The id of a start, and the end of its last backup.
type Start = (u64, CommitTs);

/// Parses the newest starts in the text of the file `backups`. Old ones without a backup go first, so that a crash loop
/// displaces no other.
fn earlier_starts(text: &str) -> Vec<Start> {
    let parse = |line: &str| {
        let (id, until) = line.strip_prefix("start ")?.split_once(' ')?;
        Some((id.parse().ok()?, CommitTs(until.parse().ok()?)))
    };
    let mut starts: Vec<Start> = text.lines().filter_map(parse).collect();
    while starts.len() > STARTS_MAX {
        let mut older = starts[..STARTS_MAX / 2].iter();
        let unused = older.position(|(_, until)| *until == CommitTs(0));
        starts.remove(unused.unwrap_or(0));
    }
    starts
}

impl NodeBackups {
    pub fn new(
        config: &BackupConfig,
        keys: Keys,
        source: Source,
        reserve: Arc<Reserve>,
        io: IoChoice,
        cores: NodeCores,
    ) -> Result<NodeBackups> {
        // Without the file, the next backup begins a run.
        let text = std::fs::read_to_string(source.data_dir.join(HISTORY)).unwrap_or_default();
        let time = |name: &str| -> Option<u64> {
            let number = text.lines().find_map(|line| line.strip_prefix(name))?;
            number.trim().parse().ok()
        };
        // The wall clock may have been ahead at the last backup.
        let now_ms = cores.clock.time().unix_ms();
        let group = if admin::is_member(&source.data_dir) {
            admin::group(&source.data_dir, source.key.as_ref())?
        } else {
            0
        };
        let mut config = config.clone();
        config.archive = config.archive.map(|root| super::of_group(&root, group));
        let (clock, has_archive) = (cores.clock.clone(), config.archive.is_some());
        let copies = Copies::new(&source.data_dir, clock, source.is_replica, has_archive);
        Ok(NodeBackups {
            copies: Arc::new(copies),
            keys,
            config,
            group,
            cores: Arc::new(cores),
            reserve,
            archive_counts: Mutex::default(),
            archived_ms: time("archived").unwrap_or(now_ms).min(now_ms).into(),
            stored_ms: time("stored").unwrap_or(0).min(now_ms).into(),
            writing: Arc::default(),
            until: AtomicU64::new(0),
            whole: Mutex::default(),
            gaps: AtomicU64::new(0),
            losses: losses::read(&source.data_dir)?,
            source,
            start: random_word()?.max(1),
            earlier_starts: earlier_starts(&text),
            io,
            archive: OnceLock::new(),
            saving: Mutex::new(()),
        })
    }

    /// Starts the archive if one is configured. `node` is the id of this node in its cluster.
    pub fn start_archive(self: &Arc<Self>, node: Option<u64>) -> Result<()> {
        if let Some(location) = &self.config.archive {
            self.keys.check_writable()?;
            self.publish(location, &Contents::default());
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
                until: self.cores.clock.next(),
                unix_ms: self.now_ms(),
                is_current: true,
            });
        }
        archive.stop(stores_rest);
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.cores.clock.time().unix_ms()
    }

    /// The timestamp at which the last backup of this data directory ends. No WAL record has it, and new commits must be
    /// above it.
    pub fn until(&self) -> CommitTs {
        let ends = self.starts().map(|(_, until)| until);
        ends.max().unwrap_or_default()
    }

    /// The starts that have written this WAL, oldest first. The last one is the present start.
    fn starts(&self) -> impl Iterator<Item = Start> {
        let own = (self.start, CommitTs(self.until.load(Relaxed)));
        self.earlier_starts.iter().copied().chain([own])
    }

    /// Records that a list has been written, or has been found up to date.
    fn note_stored(&self, writer: &BackupWriter, cut: Cut) {
        note_time(&self.stored_ms, cut);
        let until = writer.contents.range().map_or(0, |(_, until)| until.0);
        self.until.fetch_max(until, Relaxed);
    }

    /// Shows in the view `ndb_backups` what is stored at a location.
    pub(super) fn publish(&self, location: &Location, contents: &Contents) {
        let times = contents.lineage.times();
        let period =
            |(since, until): (CommitTs, CommitTs)| (times.unix_us(since), times.unix_us(until));
        self.cores.monitor.backups.publish(StoredBackup {
            location: location.to_string(),
            is_archive: self.config.archive.as_ref() == Some(location),
            bytes: contents.bytes(),
            periods: contents.ranges().into_iter().map(period).collect(),
        });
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
        lines.extend(
            self.starts()
                .map(|(id, until)| format!("start {id} {until}\n")),
        );
        // A full disk must not stop a backup. At worst the next start begins a new run.
        let _ = replace_file(&self.source.data_dir, HISTORY, lines.concat().as_bytes());
    }

    /// Opens the backup in `objects`, which are at the location of `storage` or under it. [`NodeBackups::adopt`] must follow.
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
            starts: self.starts().map(|(id, _)| id).collect(),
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
        Ok(writer)
    }

    /// Prepares to write to a backup. Fails with 55000 if it has commits that this node's history lacks (H1), and with 57P03
    /// if this follower cannot know that yet.
    pub(super) fn adopt(&self, writer: &mut BackupWriter) -> Result<()> {
        self.cores.load_lineage(&writer.task.cancelled, false)?;
        if !self.continues(writer, false) {
            let is_current = self.cores.load_lineage(&writer.task.cancelled, true)?;
            match (self.continues(writer, is_current), is_current) {
                (true, _) => {}
                (false, true) => return Err(self.other_history(writer)),
                (false, false) => {
                    let message =
                        "this follower must reach a leader before it can continue its archive";
                    return Err(Failure::new(SqlState::CannotConnectNow, message));
                }
            }
        }
        if let Some(problem) = writer.problem.take() {
            warn_of_damage(&problem);
        }
        // The file `backups` may be outdated. With an earlier wall clock, new cuts would stay below the end of the backup,
        // and a restore would leave out their log. In a cluster the logged ceiling prevents that.
        if !self.source.is_replica
            && let Some((_, until)) = writer.contents.range()
        {
            self.cores.clock.skip_to(until);
        }
        // The id of this start must be durable before a list names it.
        self.save_history();
        Ok(())
    }

    /// Whether the backup is known to have only commits of this node's history. `is_current` says that this history is the
    /// one that is being written.
    fn continues(&self, writer: &BackupWriter, is_current: bool) -> bool {
        let (own, stored) = (self.cores.lineage(), &writer.contents);
        let lsns = stored.end.by_shard();
        match own.relation(&stored.lineage, &lsns) {
            _ if self.start == stored.writer => true,
            // Format 9 recorded no histories. Its backup must end before the first one begins, or this is an older copy.
            Relation::Ancestor
                if stored.lineage.histories.is_empty()
                    && !own.contains(stored.lineage.present)
                    && !self.source.is_replica =>
            {
                (own.histories.first()).is_none_or(|first| is_within(&lsns, &first.from))
            }
            Relation::Ancestor => true,
            Relation::Same => {
                let (at_start, _) = self.source.watermarks.branch_point(self.source.shards);
                let at_start = branch_point(own.histories.last(), at_start, &self.losses);
                is_within(&lsns, &at_start) || is_current && own.present == stored.lineage.present
            }
            Relation::Forgotten => {
                // An older copy knows the start too, but not its later backups.
                let end = stored.range().map_or(CommitTs(0), |(_, until)| until);
                self.starts()
                    .any(|(id, until)| id == stored.writer && end <= until)
            }
            Relation::Other => false,
        }
    }

    fn other_history(&self, writer: &BackupWriter) -> Failure {
        let (own, stored) = (self.cores.lineage(), &writer.contents);
        let until = stored.range().map_or(CommitTs(0), |(_, until)| until);
        let until = TimedCommit::of(&stored.lineage.times(), until);
        let location = writer.task.objects.location().display();
        let (theirs, ours) = (stored.lineage.newest().unwrap_or_default(), own.present);
        if own.relation(&stored.lineage, &stored.end.by_shard()) == Relation::Forgotten {
            return Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                format!("{location} is older than all histories that this node remembers"),
            )
            .with_detail(format!("It has history {theirs} up to {until}. At least {HISTORIES_MAX} starts or elections have followed."))
            .with_hint("Move it away, or specify a new directory or prefix. The archive goes on after a restart.");
        }
        Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            format!("{location} has another history, with commits that this data directory lacks"),
        )
        .with_detail(format!("It has history {theirs} up to {until}. This node has history {ours}, which began with an older copy of the data."))
        .with_hint("Restore the backup to get its commits, or specify a new directory or prefix. A new --archive needs a restart.")
    }

    /// Checks the files that a restore of the newest moment needs, and logs the damage that it returns. A new base is then
    /// due. With `fresh` it reads the older files, unless they are unchanged since it has. Otherwise they only must exist.
    pub(super) fn find_damage(
        &self,
        writer: &mut BackupWriter,
        fresh: Option<Fresh>,
    ) -> Result<Option<Failure>> {
        writer.repair_manifest()?.iter().for_each(warn_of_damage);
        let all = || self.whole.lock().unwrap_or_else(PoisonError::into_inner);
        let location = writer.task.objects.location().to_owned();
        let (known, keys) = (all().remove(&location), self.keys.ids());
        // After a reload, a file may have a key that the operator has discarded.
        let known = known.filter(|(_, before)| before.iter().all(|id| keys.contains(id)));
        let mut whole = known.map(|(whole, _)| whole).unwrap_or_default();
        let damage = writer.find_damage(fresh.map(|fresh| (&mut whole, fresh)))?;
        let mut all = all();
        if all.len() >= LOCATIONS_MAX {
            all.pop_first();
        }
        all.insert(location, (whole, keys));
        Ok(damage.inspect(warn_of_damage))
    }

    pub(super) fn take_base(
        &self,
        task: &Task,
        contents: &Contents,
        wanted: Wanted<'_>,
    ) -> Result<NewBase> {
        with_io(self.io, self.source.key.as_ref(), async |io| {
            base::take(io, task, contents, wanted).await
        })
    }

    /// Continues the last run, as [`BackupWriter::continue_run`] does.
    pub(super) fn continue_run(
        &self,
        writer: &mut BackupWriter,
        new: Option<&NewBase>,
        is_periodic: bool,
    ) -> Result<Option<Cut>> {
        let cut = with_io(self.io, self.source.key.as_ref(), async |io| {
            writer.continue_run(io, new, is_periodic).await
        })?;
        Ok(cut.inspect(|cut| self.note_stored(writer, *cut)))
    }

    /// Begins a run with the base `new`, and reports the gap before it.
    pub(super) fn begin_run(&self, writer: &mut BackupWriter, new: &NewBase) -> Result<Cut> {
        let before = writer.contents.runs.last().map(|run| run.until);
        let cut = with_io(self.io, self.source.key.as_ref(), async |io| {
            writer.begin_run(io, new).await
        })?;
        self.note_stored(writer, cut);
        if let (Some(until), Some(base)) = (before, writer.contents.bases.last())
            && until < base.since
        {
            self.gaps.fetch_add(1, Relaxed);
            let times = writer.contents.lineage.times();
            tracing::warn!(
                location = %writer.task.objects.location().display(),
                after = %TimedCommit::of(&times, until),
                before = %TimedCommit::of(&times, base.since),
                "this is a full backup; points in time between the previous backup and this one cannot be restored"
            );
        }
        Ok(cut)
    }
}

/// Moves a time of the metrics to a cut. It goes back with the wall clock, but not for a follower that is behind.
pub(super) fn note_time(unix_ms: &AtomicU64, cut: Cut) {
    if cut.is_current {
        unix_ms.store(cut.unix_ms, Relaxed);
    } else {
        unix_ms.fetch_max(cut.unix_ms, Relaxed);
    }
}

fn warn_of_damage(damage: &Failure) {
    tracing::warn!(
        detail = damage.message(),
        "a part of the backup is unreadable and will be replaced; earlier points in time may be lost"
    );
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
    let times = writer.contents.lineage.times();
    BackupReport {
        until,
        until_ms: times.unix_ms(until),
        since_ms: times.unix_ms(since),
        copied_bytes: std::mem::take(&mut writer.copied_bytes),
        bytes: writer.contents.bytes(),
    }
}

impl Backups for NodeBackups {
    fn make(&self, target: &str, cancelled: Arc<AtomicBool>) -> Result<BackupReport> {
        let _writing = self.writing.clone();
        let location = super::of_group(&Location::parse(target)?, self.group);
        let keys = self.keys.clone();
        if fork::is_fork(&self.source.data_dir) {
            return Err(fork::refusal("write a backup"));
        }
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
        self.adopt(&mut writer)?;
        let mut pending = self.copies.begin_backup();
        let fresh = Some(Fresh::after(&writer.contents));
        let is_continued = self.continue_run(&mut writer, None, false)?.is_some();
        if !is_continued || writer.is_base_due() || self.find_damage(&mut writer, fresh)?.is_some()
        {
            let wanted = || check_wanted(&storage.cancelled);
            let new = self.take_base(&writer.task, &writer.contents, &wanted)?;
            if !is_continued || self.continue_run(&mut writer, Some(&new), false)?.is_none() {
                self.begin_run(&mut writer, &new)?;
            }
            self.find_damage(&mut writer, fresh)?.map_or(Ok(()), Err)?;
        }
        pending.range = writer.contents.range();
        drop(pending);
        self.save_history();
        self.publish(&storage.location, &writer.contents);
        // The backup is complete. The next one removes what this one cannot.
        let _ = remove_garbage(&*writer.task.objects, &writer.contents);
        Ok(report(&mut writer))
    }

    fn status(&self) -> BackupStatus {
        let lag_ms = self.now_ms().saturating_sub(self.archived_ms.load(Relaxed));
        // In this order, a backup that ends meanwhile is in one of the two fields.
        BackupStatus {
            is_writing: Arc::strong_count(&self.writing) > 1,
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

    fn log_gaps(&self) -> Vec<(String, u64)> {
        let gaps = self.source.watermarks.retained().gaps().into_iter();
        gaps.map(|(gap, ms)| (gap.to_string(), ms)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_without_a_backup_displace_no_other() {
        let line = |id: u64| format!("start {id} {}\n", u64::from(id == 1));
        let starts = earlier_starts(&(1..1000).map(line).collect::<Vec<_>>().concat());
        assert_eq!(starts.len(), STARTS_MAX);
        assert_eq!(starts[0], (1, CommitTs(1)));
        assert_eq!(starts[STARTS_MAX - 1], (999, CommitTs(0)));
    }
}
