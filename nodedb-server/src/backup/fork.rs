//! Makes the data directory of a fork: from the node's files for the present, and from its archive for the past.
//!
//! The result is a restored copy, with its own database id and with the source's data key.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_data::backup::fork::{self, ForkTask};
use nodedb_data::backup::make::Cores;
use nodedb_data::backup::{Wanted, check_wanted};
use nodedb_data::core::run::IoChoice;
use nodedb_transaction::node::{Node, consumers::has_consumer_groups};
use nodedb_types::lineage::HistoryId;
use nodedb_types::{Failure, Result, SqlState};

use super::node::NodeBackups;
use super::{Moment, Storage, TimedCommit, histories, open_all, undone};
use crate::data_dir::key::DirectoryKey;
use crate::data_dir::{self, Manifest, random_word, with_io};

/// Where a fork is made. After a failure, the caller must remove the directory.
pub(crate) struct ForkTarget<'a> {
    /// A directory that does not exist yet.
    pub path: &'a Path,
    /// The key of the source's data directory.
    pub key: Option<&'a DirectoryKey>,
    pub cancelled: &'a Arc<AtomicBool>,
    /// Fails if the directory's disk has too little space.
    pub check_space: Wanted<'a>,
    /// Fails if that disk has no room for a copy of so many bytes.
    pub check_room: &'a dyn Fn(u64) -> Result<()>,
}

/// Returns the size of the base with which a restore of `moment` begins. The restored directory may be larger.
fn base_bytes(storage: &Storage, moment: Moment, history: HistoryId) -> Result<u64> {
    // The restore gives the warnings.
    let (backups, _) = open_all(storage, &|_| {})?;
    let all = histories::group(&backups);
    let (history, until) = histories::choose(&all, moment, Some(history))?;
    let bases = (history.backups.iter()).filter_map(|backup| backup.contents.base_for(until));
    Ok(bases
        .max_by_key(|base| base.since)
        .map_or(0, |base| base.bytes))
}

impl NodeBackups {
    /// Fails with 53100 while the disk reserve is short. A fork holds blocks that SQL must be able to free then.
    fn check_fork_wanted(&self, target: &ForkTarget<'_>) -> Result<()> {
        check_wanted(target.cancelled)?;
        if self.reserve.is_short() {
            let message = "no fork is made while the disk is full";
            return Err(
                Failure::new(SqlState::DiskFull, message).with_hint("Free some disk space.")
            );
        }
        (target.check_space)()
    }

    /// Makes a data directory with all commits up to now. Returns the last one, and whether blocks are shared. `share` is
    /// [`ForkTask::share`].
    pub fn fork_present(
        &self,
        target: &ForkTarget<'_>,
        node: &Node,
        share: &dyn Fn(&Path, &Path, u64) -> Result<u64>,
    ) -> Result<(TimedCommit, bool)> {
        let (source, wanted) = (&self.source, || self.check_fork_wanted(target));
        wanted()?;
        // It is read before the fork's timestamp is taken, so the fork has the positions that the consumers had saved.
        let consumers = &node.sessions.consumers;
        let read_to = consumers.read_to.load(Ordering::SeqCst);
        let unread_bytes = || {
            (read_to > 0 && !has_consumer_groups(node)).then(|| consumers.logged_bytes() - read_to)
        };
        let (stored, database) = (
            data_dir::read_manifest(&source.data_dir, &source.manifest)?,
            random_word()?,
        );
        let _lock = data_dir::open_empty(target.path)?;
        let task = ForkTask {
            source,
            cores: &*self.cores,
            cancelled: target.cancelled,
            wanted: &wanted,
            target: target.path,
            database,
            unread_bytes: &unread_bytes,
            share,
        };
        let forked = with_io(IoChoice::Threads, source.key.as_ref(), async |io| {
            fork::make(io, &task).await
        })?;
        undone::note(target.path, forked.cut.until)?;
        if let Some(key) = target.key {
            key.store(target.path)?;
        }
        let manifest = Manifest {
            database: format!("{database:016x}"),
            restored: true,
            ..stored
        };
        data_dir::write_manifest(target.path, &manifest)?;
        let until = TimedCommit::of(&self.cores.clock.wall_times(), forked.cut.until);
        Ok((until, forked.is_cloned))
    }

    /// Restores the node's archive up to `moment`, and returns the last commit. Fails with 55000 without an archive, and with
    /// 22023 if the archive does not cover the moment.
    pub fn fork_past(&self, target: &ForkTarget<'_>, moment: Moment) -> Result<TimedCommit> {
        let (Some(location), Some(archive)) = (&self.config.archive, self.archive.get()) else {
            let message = "a fork from the past needs an archive";
            return Err(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
                    "Start the server with --archive. The archive covers the time from then on.",
                ),
            );
        };
        self.check_fork_wanted(target)?;
        let storage = Storage {
            location: location.clone(),
            keys: self.keys.clone(),
            cancelled: target.cancelled.clone(),
        };
        let restore = || {
            // With the node's own history, the commits of no other history or database can be restored.
            let history = self.cores.lineage().newest().unwrap_or_default();
            let warn = |detail: String| tracing::warn!(detail, "a fork works around damage");
            (target.check_room)(base_bytes(&storage, moment, history)?)?;
            super::restore(
                &storage,
                target.path,
                target.key,
                moment,
                Some(history),
                &warn,
            )
        };
        let is_uncovered = |failure: &Failure| {
            matches!(
                failure.code(),
                SqlState::InvalidParameterValue | SqlState::ObjectNotInPrerequisiteState
            )
        };
        match restore() {
            // The moment may be after the archive's last round. Nothing has been written yet.
            Err(failure) if is_uncovered(&failure) => {
                archive.store_now(target.cancelled)?;
                restore()
            }
            restored => restored,
        }
    }
}
