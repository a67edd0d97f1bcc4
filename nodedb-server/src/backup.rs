//! Backups in folders and buckets: restoring, listing and verifying them.
//!
//! `nodedb_data::backup` does the copying. A location holds one backup, or the archives of several nodes of a cluster.

mod archive;
mod cores;
mod encryption;
mod node;
pub mod settings;
mod storage;

use std::cmp::Reverse;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use nodedb_data::backup::check::{self, Findings};
use nodedb_data::backup::contents::Base;
use nodedb_data::backup::mark::{self, Ends};
use nodedb_data::backup::restore::Backup;
use nodedb_data::core::run::IoChoice;
use nodedb_files::location::{Location, refuse_url};
use nodedb_types::datetime::{format_timestamptz, parse_timestamptz};
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use crate::data_dir::{self, Manifest, with_io};

pub use encryption::Keys;
pub(crate) use node::NodeBackups;
pub use storage::Storage;

/// A restore tries so many bases of each backup. If the log is damaged, all older bases fail too, and each takes longer.
const BASES_TRIED_MAX: usize = 2;

/// Receives the warnings about damage that a command works around.
pub type Warn<'a> = &'a dyn Fn(String);

/// Reads the WAL positions that the last backup of this data directory reached.
pub(crate) fn mark(data_dir: &Path) -> Result<Ends> {
    with_io(IoChoice::Threads, async |io| mark::read(io, data_dir).await)
}

/// Forgets which backups have this data directory's WAL, because that WAL is about to be replaced.
pub(crate) fn forget(data_dir: &Path) -> Result<()> {
    for path in [mark::MARK, node::HISTORY].map(|name| data_dir.join(name)) {
        match fs::remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                return Err(data_dir::io("cannot remove", &path, &e));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Formats the time of a commit timestamp, to the millisecond.
pub fn time_of(commit: CommitTs) -> String {
    let mut text = String::new();
    format_timestamptz(commit.unix_ms() as i64 * 1000, &mut text);
    text
}

fn with_time(commit: CommitTs) -> String {
    format!("commit {commit} at {}", time_of(commit))
}

/// What one backup, or the archive of one node, contains.
pub struct Summary {
    pub location: PathBuf,
    pub bases: usize,
    pub bytes: u64,
    /// The first and the last moment of each period that can be restored.
    pub periods: Vec<(CommitTs, CommitTs)>,
}

/// Opens the backups at a location. Fails with 55000 if there is none, or if they are of different databases.
/// Unreadable ones are skipped, unless there is no other.
fn open_all(storage: &Storage, warn: Warn<'_>) -> Result<Vec<Backup>> {
    let (mut backups, unreadable) = storage.backups()?;
    // The archive of a former node has an empty list while it is removed.
    backups.retain(|backup| backup.contents.manifest().is_some());
    for failure in unreadable {
        if backups.is_empty() {
            return Err(failure);
        }
        warn(format!(
            "{}; skipping this archive, which may have newer commits than the others",
            failure.message()
        ));
    }
    let what = match backups.first().map(|first| first.contents.database) {
        None => "is not a backup, or the backup is incomplete",
        Some(first) if backups.iter().all(|other| other.contents.database == first) => {
            return Ok(backups);
        }
        Some(_) => "contains backups of several databases; specify one of the folders in nodes/",
    };
    let message = format!("{} {what}", storage.location);
    Err(Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        message,
    ))
}

/// Describes the backups at a location. It reads only their main lists.
pub fn summaries(storage: &Storage, warn: Warn<'_>) -> Result<Vec<Summary>> {
    let summary = |Backup { objects, contents }| Summary {
        location: objects.location().to_owned(),
        bases: contents.bases.len(),
        bytes: contents.bytes(),
        periods: contents.ranges(),
    };
    Ok(open_all(storage, warn)?.into_iter().map(summary).collect())
}

/// Joins the periods that overlap, and returns them in their order.
pub fn joined(mut periods: Vec<(CommitTs, CommitTs)>) -> Vec<(CommitTs, CommitTs)> {
    periods.sort_unstable();
    periods.dedup_by(|later, earlier| {
        let overlaps = later.0 <= earlier.1;
        if overlaps {
            earlier.1 = earlier.1.max(later.1);
        }
        overlaps
    });
    periods
}

/// Returns the newest moment in an archive, or `None` if it is still empty. Fails if a server with this data directory
/// could not continue it, or if one of its lists is unreadable.
pub fn newest_archived(storage: &Storage, data_dir: &Path) -> Result<Option<CommitTs>> {
    let database = match fs::read_to_string(data_dir.join("manifest")) {
        Ok(text) => data_dir::read_manifest(data_dir, &text)?.database_id()?,
        Err(_) => 0,
    };
    if let Some(unreadable) = storage.check_usable(database)?.pop() {
        return Err(unreadable);
    }
    let (backups, _) = storage.backups()?;
    let ranges = backups
        .into_iter()
        .filter_map(|backup| backup.contents.range());
    Ok(ranges.map(|(_, until)| until).max())
}

/// The point in time to which a backup is restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// Restores everything in the backup, up to and including its last commit.
    Newest,
    /// Restores all commits up to and including this one.
    Commit(CommitTs),
    /// Restores all commits up to and including this time, in microseconds since 1970. If the value is a whole millisecond,
    /// that entire millisecond is included.
    Time(i64),
}

impl Moment {
    /// Parses a restore point, which is either a commit timestamp or a date and time. A time without a zone is taken as
    /// UTC.
    pub fn parse(text: &str) -> Result<Moment> {
        if let Ok(commit) = text.parse() {
            return Ok(Moment::Commit(CommitTs(commit)));
        }
        let micros = parse_timestamptz(text)?;
        Ok(Moment::Time(micros.max(0)))
    }

    fn commit(self, periods: &[(CommitTs, CommitTs)]) -> CommitTs {
        match self {
            Moment::Newest => periods.last().map_or(CommitTs(0), |(_, until)| *until),
            Moment::Commit(commit) => commit,
            Moment::Time(us) => {
                let end =
                    CommitTs::at_unix_us(us.saturating_add(if us % 1000 == 0 { 1000 } else { 1 }));
                let last = CommitTs(end.0 - 1);
                // Nothing is known of the rest of a period's last millisecond.
                let mut ends = periods.iter().map(|(_, until)| *until);
                let end = ends.rfind(|until| until.unix_ms() == last.unix_ms());
                end.map_or(last, |end| last.min(end))
            }
        }
    }
}

/// Restores a backup into a new or empty data directory, and returns the last commit that was restored. Background jobs in
/// the restored copy are held until `RESUME JOBS`.
///
/// After damage it tries the other bases and archives that cover the same moment.
pub fn restore(storage: &Storage, data_dir: &Path, to: Moment, warn: Warn<'_>) -> Result<CommitTs> {
    refuse_url(data_dir)?;
    let backups = open_all(storage, warn)?;
    let periods = joined(
        backups
            .iter()
            .flat_map(|backup| backup.contents.ranges())
            .collect(),
    );
    let until = to.commit(&periods);
    let mut candidates = Vec::new();
    for backup in &backups {
        let bases = backup.contents.bases_for(until).rev().take(BASES_TRIED_MAX);
        candidates.extend(bases.map(|base| (backup, base)));
    }
    // The newest base needs the least log.
    candidates.sort_by_key(|(_, base)| Reverse(base.since));
    let Some((last, last_base)) = candidates.pop() else {
        // A backup of another format is refused as such.
        manifest_of(&backups[0])?;
        let shown = |(since, until)| format!("from {} to {}", with_time(since), with_time(until));
        let periods: Vec<String> = periods.into_iter().map(shown).collect();
        let message = "the backup does not cover the requested point in time";
        let detail = format!("The backup covers the time {}.", periods.join(", and "));
        return Err(Failure::new(SqlState::InvalidParameterValue, message).with_detail(detail));
    };
    for (backup, base) in candidates {
        match restore_base(backup, base, data_dir, until) {
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                warn(format!("{}; trying another full backup", failure.message()))
            }
            restored => return restored,
        }
    }
    restore_base(last, last_base, data_dir, until).map_err(|failure| {
        // An earlier moment lacks commits, so the operator must choose it.
        let ends = backups
            .iter()
            .flat_map(|backup| backup.contents.ranges())
            .map(|(_, end)| end);
        match ends.filter(|end| *end < until).max() {
            Some(end) if failure.code() == SqlState::DataCorrupted && failure.hint().is_none() => {
                failure.with_hint(format!(
                    "Another backup here reaches {}. Restore it with --to {end}.",
                    time_of(end)
                ))
            }
            _ => failure,
        }
    })
}

/// Restores one base and its log up to `until`. After a failure the data directory is empty again.
fn restore_base(backup: &Backup, base: Base, data_dir: &Path, until: CommitTs) -> Result<CommitTs> {
    let (stored, database) = (manifest_of(backup)?, data_dir::random_word()?);
    with_io(IoChoice::Threads, async |io| {
        let manifest = Manifest {
            database: format!("{database:016x}"),
            restored: true,
            ..stored
        };
        let _lock = data_dir::open_empty(data_dir)?;
        let restored = backup
            .restore(io, data_dir, manifest.shards, database, base, until)
            .await;
        // The manifest comes last: without it no server takes the folder for a data directory.
        match restored.and_then(|()| data_dir::write_manifest(data_dir, &manifest)) {
            Ok(_) => Ok(until),
            Err(failure) => {
                // Usually it does not exist yet.
                let _ = fs::remove_file(data_dir.join(nodedb_data::wal::synced::NAME));
                for made in ["store", "wal", nodedb_data::inventory::FOLDER] {
                    match fs::remove_dir_all(data_dir.join(made)) {
                        Err(e) if e.kind() != ErrorKind::NotFound => {
                            return Err(failure.with_hint(format!("Remove {made} by hand: {e}.")));
                        }
                        _ => {}
                    }
                }
                Err(failure)
            }
        }
    })
}

/// Reads the manifest in a backup. Fails with 55N01 if the backup is of a data directory of another format.
fn manifest_of(backup: &Backup) -> Result<Manifest> {
    let bytes = backup.manifest()?;
    data_dir::read_manifest(backup.objects.location(), &String::from_utf8_lossy(&bytes))
}

/// Verifies the backups at a location, or a stopped data directory, by reading every byte.
pub fn check(storage: &Storage) -> Result<Findings> {
    if let Location::Local(dir) = &storage.location
        && crate::verify::is_data_dir(dir)
    {
        return crate::verify::stopped(dir);
    }
    let mut all = Findings::default();
    for own in storage.with_nodes()? {
        let findings = check::check_backup(&*own.for_reading()?)?.unwrap_or_default();
        all.problems.extend(findings.problems);
        all.files += findings.files;
        all.bytes += findings.bytes;
    }
    if all.files == 0 {
        let message = format!(
            "{} is neither a data directory nor a backup",
            storage.location
        );
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    }
    if all.problems.is_empty() {
        for backup in open_all(storage, &drop)? {
            manifest_of(&backup)?;
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_commit_or_a_time() {
        let newest = CommitTs(5000 << 16 | 7);
        let commit = |text: &str| {
            Moment::parse(text)
                .expect(text)
                .commit(&[(CommitTs(1), newest)])
        };
        assert_eq!(commit("42"), CommitTs(42));
        assert_eq!(
            commit("1970-01-01 00:00:01.5Z"),
            CommitTs(1500 << 16 | 0xffff)
        );
        assert_eq!(commit("1970-01-01T02:00:05+02:00"), newest);
        assert_eq!(commit("1970-01-01 00:00:01.500007Z").unix_us(), 1_500_007);
        assert_eq!(Moment::Newest.commit(&[(CommitTs(1), newest)]), newest);
        assert!(Moment::parse("yesterday evening").is_err());
    }

    #[test]
    fn a_backup_of_an_older_format_is_refused() {
        let root = std::env::temp_dir().join(format!("ndb-older-{}", std::process::id()));
        let (backup, data) = (root.join("backup"), root.join("data"));
        fs::create_dir_all(&backup).unwrap();
        let sum = |text: &str| format!("{:08x}", crc32c::crc32c(text.as_bytes()));
        let older = data_dir::FORMAT - 1;
        let manifest = format!("format = {older}\n");
        let list = format!(
            "nodedb backup 1\ndatabase 00000000000000aa\nfile {} {} data-manifest\n",
            manifest.len(),
            sum(&manifest)
        );
        let list = format!("{list}crc32c {}\n", sum(&list));
        fs::write(backup.join("data-manifest"), manifest).unwrap();
        fs::write(backup.join("backup.list"), list).unwrap();
        let backup = Storage::new(Location::Local(backup), Keys::default());
        let restored = restore(&backup, &data, Moment::Newest, &drop).map(drop);
        for refused in [restored, check(&backup).map(drop)] {
            let failure = refused.unwrap_err();
            assert_eq!(failure.code(), SqlState::FormatVersion);
            assert!(failure.message().contains(&format!("version {older};")));
            assert!(failure.hint().is_some_and(|hint| hint.starts_with("Dump")));
        }
        assert!(!data.exists());
        fs::remove_dir_all(&root).unwrap();
    }
}
