//! Backups in folders and buckets: restoring, listing and verifying them.
//!
//! `nodedb_data::backup` does the copying. A location holds one backup, or the archives of several nodes of a cluster.

mod archive;
mod cold;
mod copies;
mod cores;
mod encryption;
mod fork;
mod histories;
pub(crate) mod losses;
mod node;
pub(crate) mod retained;
pub mod settings;
mod storage;
pub(crate) mod undone;

use std::cmp::Reverse;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use nodedb_data::backup::check::{self, Findings};
use nodedb_data::backup::contents::Base;
use nodedb_data::backup::mark;
use nodedb_data::backup::restore::Backup;
use nodedb_data::core::run::IoChoice;
use nodedb_files::location::refuse_url;
use nodedb_types::lineage::HistoryId;
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use crate::data_dir::key::{self, DirectoryKey, Secret};
use crate::data_dir::{self, Manifest, with_io};

pub(crate) use copies::Copies;
pub(crate) use cores::NodeCores;
pub use encryption::Keys;
pub(crate) use fork::ForkTarget;
pub use histories::{BackupSummary, HistorySummary, Moment, TimedCommit};
pub(crate) use node::NodeBackups;
pub use storage::{Storage, of_group};

/// A restore tries so many bases of each backup. If the log is damaged, all older bases fail too, and each takes longer.
const BASES_TRIED_MAX: usize = 2;

/// Receives the warnings about damage that a command works around.
pub type Warn<'a> = &'a dyn Fn(String);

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

/// Opens the backups at a location. Fails with 55000 if there is none, or if they are of different databases.
/// Also returns the errors of the lists that may hide newer commits: unreadable ones and outdated ones.
fn open_all(storage: &Storage, warn: Warn<'_>) -> Result<(Vec<Backup>, Vec<Failure>)> {
    let (mut backups, mut hiding) = storage.backups()?;
    // The archive of a former node has an empty list while it is removed.
    backups.retain(|backup| backup.contents.manifest().is_some());
    if backups.is_empty() && !hiding.is_empty() {
        return Err(hiding.swap_remove(0));
    }
    for backup in &mut backups {
        if let Some(problem) = &backup.problem {
            warn(format!("{}; using the other list", problem.message()));
        }
        hiding.extend(backup.outdated.take());
    }
    for failure in &hiding {
        warn(format!(
            "{}; newer commits may be missing",
            failure.message()
        ));
    }
    let what = match backups.first().map(|first| first.contents.database) {
        None => "is not a backup, or the backup is incomplete",
        Some(first) if backups.iter().all(|other| other.contents.database == first) => {
            return Ok((backups, hiding));
        }
        Some(_) => "contains backups of several databases; specify one of the folders in nodes/",
    };
    let message = format!("{} {what}", storage.location);
    Err(Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        message,
    ))
}

/// Describes each history at a location. It reads only the main lists.
pub fn summaries(storage: &Storage, warn: Warn<'_>) -> Result<Vec<HistorySummary>> {
    let (backups, _) = open_all(storage, warn)?;
    let all = histories::group(&backups);
    Ok(all.iter().map(|own| own.summary(&all)).collect())
}

/// Returns the newest moment in an archive, or `None` if it is still empty. Fails if a server with this data directory
/// could not continue it, or if one of its lists is unreadable.
pub fn newest_archived(storage: &Storage, data_dir: &Path) -> Result<Option<TimedCommit>> {
    let database = match fs::read_to_string(data_dir.join("manifest")) {
        Ok(text) => data_dir::read_manifest(data_dir, &text)?.database_id()?,
        Err(_) => 0,
    };
    if let Some(unreadable) = storage.check_usable(database)?.pop() {
        return Err(unreadable);
    }
    let (backups, _) = storage.backups()?;
    let newest = |Backup { contents, .. }: Backup| {
        let (_, until) = contents.range()?;
        Some(TimedCommit::of(&contents.lineage.times(), until))
    };
    Ok(backups
        .into_iter()
        .filter_map(newest)
        .max_by_key(|own| own.commit))
}

/// Restores a backup into a new or empty data directory, and returns the last commit that was restored. Background jobs in
/// the restored copy are held until `RESUME JOBS`.
///
/// `history` selects one of several histories. After damage it tries the other bases and archives of that history that
/// cover the same moment. The new directory is encrypted if there is a `key`, whatever its source was.
pub fn restore(
    storage: &Storage,
    data_dir: &Path,
    key: Option<&DirectoryKey>,
    to: Moment,
    history: Option<HistoryId>,
    warn: Warn<'_>,
) -> Result<TimedCommit> {
    refuse_url(data_dir)?;
    let (backups, mut hiding) = open_all(storage, warn)?;
    let all = histories::group(&backups);
    let (history, until) = histories::choose(&all, to, history).or_else(|failure| {
        // A backup of another format is refused as such.
        manifest_of(&backups[0]).and(Err(failure))
    })?;
    let reaches = |end| {
        let time = history.timed(end).time();
        format!("Another backup here reaches {time}. Restore it with --to {end}.")
    };
    if let Some(failure) = hiding.pop().filter(|_| to == Moment::Newest) {
        return Err(failure.with_hint(reaches(until)));
    }
    let mut candidates = Vec::new();
    for &backup in &history.backups {
        let bases = backup.contents.bases_for(until).rev().take(BASES_TRIED_MAX);
        candidates.extend(bases.map(|base| (backup, base)));
    }
    // The newest base needs the least log.
    candidates.sort_by_key(|(_, base)| Reverse(base.since));
    let (last, last_base) = candidates.pop().expect("the history covers the moment");
    let was_encrypted = || manifest_of(last).is_ok_and(|stored| stored.data_key.is_some());
    if key.is_none() && !storage.keys.is_empty() && was_encrypted() {
        warn("the backup is of an encrypted data directory, but the copy is not encrypted; specify --key-file for that".to_owned());
    }
    for (backup, base) in candidates {
        match restore_base(backup, base, data_dir, key, until) {
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                warn(format!("{}; trying another full backup", failure.message()))
            }
            restored => return restored.map(|until| history.timed(until)),
        }
    }
    let restored = restore_base(last, last_base, data_dir, key, until);
    restored
        .map(|until| history.timed(until))
        .map_err(|failure| {
            // An earlier moment lacks commits, so the operator must choose it.
            let ranges = history
                .backups
                .iter()
                .flat_map(|backup| backup.contents.ranges());
            match ranges.map(|(_, end)| end).filter(|end| *end < until).max() {
                Some(end)
                    if failure.code() == SqlState::DataCorrupted && failure.hint().is_none() =>
                {
                    failure.with_hint(reaches(end))
                }
                _ => failure,
            }
        })
}

/// Returns the problems of the cold tables in a restored data directory: files that are missing, or have other sizes.
pub fn missing_cold_files(data_dir: &Path, key: Option<&DirectoryKey>) -> Vec<String> {
    let mut findings = Findings::default();
    match cold::of_stopped(data_dir, key) {
        Ok(tables) => cold::check(&tables, false, &mut findings),
        Err(failure) => findings.add(data_dir, format!("cold tables were not checked: {failure}")),
    }
    findings.problems
}

/// Restores one base and its log up to `until`. After a failure the data directory is empty again.
fn restore_base(
    backup: &Backup,
    base: Base,
    data_dir: &Path,
    key: Option<&DirectoryKey>,
    until: CommitTs,
) -> Result<CommitTs> {
    let (stored, database) = (manifest_of(backup)?, data_dir::random_word()?);
    with_io(IoChoice::Threads, key::data_key(key), async |io| {
        let manifest = Manifest {
            format: data_dir::FORMAT,
            database: format!("{database:016x}"),
            restored: true,
            data_key: key::manifest_id(key::data_key(key)),
            ..stored
        };
        let _lock = data_dir::open_empty(data_dir)?;
        let restored = backup
            .restore(io, data_dir, manifest.shards, database, base, until)
            .await
            .and_then(|()| undone::note(data_dir, until))
            .and_then(|()| key::prepare(data_dir, key));
        // The manifest comes last: without it no server takes the folder for a data directory.
        match restored.and_then(|()| data_dir::write_manifest(data_dir, &manifest)) {
            Ok(_) => Ok(until),
            Err(failure) => {
                // Usually it does not exist yet.
                let _ = fs::remove_file(data_dir.join(nodedb_data::wal::synced::NAME));
                undone::remove(data_dir);
                // The next attempt replaces what stays.
                let _ = key::prepare(data_dir, None);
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

/// Verifies the data directory of a stopped server by reading every byte, and the files of its cold tables. Returns `None`
/// if `dir` is no data directory. A missing or wrong secret is an error, and not a finding (K2).
pub fn check_data_dir(dir: &Path, secret: Option<&Secret>) -> Result<Option<Findings>> {
    if !crate::verify::is_data_dir(dir) {
        return Ok(None);
    }
    let mut findings = Findings::default();
    let Some(key) = findings.note(DirectoryKey::unlock(dir, secret))? else {
        return Ok(Some(findings));
    };
    let mut findings = crate::verify::stopped(dir, key.as_ref())?;
    if findings.problems.is_empty() {
        let tables = findings.note(cold::of_stopped(dir, key.as_ref()))?;
        cold::check(&tables.unwrap_or_default(), true, &mut findings);
    }
    Ok(Some(findings))
}

/// Verifies the backups at a location by reading every byte. That includes the files of the tables that are cold at the
/// newest moment.
pub fn check(storage: &Storage) -> Result<Findings> {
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
        let (backups, hiding) = open_all(storage, &drop)?;
        all.problems
            .extend(hiding.iter().map(|failure| failure.message().to_owned()));
        for backup in &backups {
            manifest_of(backup)?;
        }
        // The archive of a node that has stopped long ago names tables that were dropped since.
        let newest = |backup: &&Backup| backup.contents.range().map(|(_, until)| until);
        if let Some(backup) = backups.iter().max_by_key(newest) {
            let tables = all.note(backup.cold_tables().and_then(|own| cold::decode(&own)))?;
            cold::check(&tables.unwrap_or_default(), true, &mut all);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use nodedb_files::location::Location;

    use super::*;

    #[test]
    fn a_backup_of_an_older_format_is_refused() {
        let root = std::env::temp_dir().join(format!("ndb-older-{}", std::process::id()));
        let (backup, data) = (root.join("backup"), root.join("data"));
        fs::create_dir_all(&backup).unwrap();
        let sum = |text: &str| format!("{:08x}", crc32c::crc32c(text.as_bytes()));
        let older = data_dir::OLDEST_FORMAT - 1;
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
        let restored = restore(&backup, &data, None, Moment::Newest, None, &drop).map(drop);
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
