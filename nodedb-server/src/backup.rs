//! The file side of backups: target directories and their locks, restore, and verification.
//!
//! `nodedb_data::backup` does the copying.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nodedb_bridge::port::{Backup, BackupReport, Backups};
use nodedb_data::backup::check::{self, Findings};
use nodedb_data::backup::make::{BackupWriter, Source};
use nodedb_data::backup::mark::{self, Ends};
use nodedb_data::backup::restore;
use nodedb_data::core::run::IoChoice;
use nodedb_types::datetime::parse_timestamptz;
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use crate::data_dir::{self, Manifest, refuse_url, with_io};

/// Makes backups of a node that runs in this process.
pub(crate) struct NodeBackups {
    pub source: Source,
    pub io: IoChoice,
}

/// A backup on its way.
struct Running {
    making: BackupWriter,
    io: IoChoice,
    /// Of the directory that it goes to.
    _lock: File,
}

/// Reads the WAL positions that the last backup of this data directory reached.
pub(crate) fn mark(data_dir: &Path) -> Result<Ends> {
    with_io(IoChoice::Threads, async |io| mark::read(io, data_dir).await)
}

impl Backups for NodeBackups {
    fn begin(&self, target: &Path, cancelled: Arc<AtomicBool>) -> Result<Box<dyn Backup>> {
        let (target, lock) = open_target(target, &self.source.data_dir)?;
        let source = self.source.clone();
        let making = with_io(self.io, async |io| {
            BackupWriter::begin(source, io, &target, cancelled).await
        })?;
        Ok(Box::new(Running {
            making,
            io: self.io,
            _lock: lock,
        }))
    }
}

impl Backup for Running {
    fn needs_checkpoint(&self) -> bool {
        self.making.needs_checkpoint()
    }

    fn take_checkpoint(&mut self) -> Result<()> {
        let making = &mut self.making;
        with_io(self.io, async |io| making.take_checkpoint(io).await)
    }

    fn copy(&mut self, until: CommitTs) -> Result<BackupReport> {
        let making = &mut self.making;
        let report = with_io(self.io, async |io| making.copy(io, until).await)?;
        if let Some((after, before)) = making.gap() {
            tracing::warn!(
                after = after.0,
                before = before.0,
                "this is a full backup; points in time between the previous backup and this one cannot be restored"
            );
        }
        Ok(report)
    }
}

fn refused(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The directory of a backup, made if it is missing, and its lock.
fn open_target(target: &Path, data_dir: &Path) -> Result<(PathBuf, File)> {
    refuse_url(target)?;
    let shown = target.display();
    let is_plain = !target.components().any(|part| part == Component::ParentDir);
    if !target.is_absolute() || !is_plain {
        let message = format!("\"{shown}\" is not an absolute path");
        return Err(refused(message).with_hint("Specify an absolute path without \"..\"."));
    }
    let failed = |e: &std::io::Error| data_dir::io("cannot use", target, e);
    // What exists of the path may lead somewhere else by a link.
    let mut existing = target.ancestors().filter_map(|part| {
        let real = fs::canonicalize(part).ok()?;
        Some((real, target.strip_prefix(part).ok()?))
    });
    let (real, rest) = existing
        .next()
        .ok_or_else(|| refused(format!("could not resolve the path \"{shown}\"")))?;
    let is_there = rest.as_os_str().is_empty();
    let resolved = if is_there { real } else { real.join(rest) };
    let own = fs::canonicalize(data_dir).map_err(|e| failed(&e))?;
    if resolved.starts_with(&own) {
        let message = format!("\"{shown}\" is inside the data directory");
        return Err(refused(message).with_hint("Specify a directory on another disk."));
    }
    let mut make = fs::DirBuilder::new();
    let made = make.mode(0o700).recursive(true).create(&resolved);
    made.map_err(|e| failed(&e))?;
    let lock = File::open(&resolved).map_err(|e| failed(&e))?;
    match lock.try_lock() {
        Ok(()) => Ok((resolved, lock)),
        Err(TryLockError::WouldBlock) => Err(Failure::new(
            SqlState::ObjectInUse,
            format!("another backup is being written to \"{shown}\""),
        )),
        Err(TryLockError::Error(e)) => Err(failed(&e)),
    }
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

    fn commit(self, newest: CommitTs) -> CommitTs {
        match self {
            Moment::Newest => newest,
            Moment::Commit(commit) => commit,
            Moment::Time(us) => {
                let end =
                    CommitTs::at_unix_us(us.saturating_add(if us % 1000 == 0 { 1000 } else { 1 }));
                let last = CommitTs(end.0 - 1);
                // Nothing is known of the rest of the last millisecond.
                if last.unix_ms() == newest.unix_ms() {
                    last.min(newest)
                } else {
                    last
                }
            }
        }
    }
}

/// Restores a backup into a new or empty data directory, and returns the last commit that was restored. Background jobs in
/// the restored copy are held until `RESUME JOBS`.
pub fn restore(backup: &Path, data_dir: &Path, to: Moment) -> Result<CommitTs> {
    refuse_url(backup)?;
    refuse_url(data_dir)?;
    let database = crate::data_dir::random_word()?;
    with_io(IoChoice::Threads, async |io| {
        let folder = backup;
        let backup = restore::Backup::open(io, folder).await?;
        let stored = manifest_of(&backup, folder).await?;
        let until = to.commit(backup.range()?.1);
        backup.base_for(until)?;
        let manifest = Manifest {
            database: format!("{database:016x}"),
            restored: true,
            ..stored
        };
        let _lock = data_dir::open_empty(data_dir)?;
        let restored = backup
            .restore(data_dir, manifest.shards, database, until)
            .await;
        // The manifest comes last: without it no server takes the folder for a data directory.
        match restored.and_then(|()| data_dir::write_manifest(data_dir, &manifest)) {
            Ok(_) => Ok(until),
            Err(failure) => {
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

/// Reads the manifest in the backup in `folder`. Fails with 55N01 if the backup is of a data directory of another format.
async fn manifest_of(backup: &restore::Backup<'_>, folder: &Path) -> Result<Manifest> {
    let bytes = backup.manifest().await?;
    data_dir::read_manifest(folder, &String::from_utf8_lossy(&bytes))
}

/// Verifies a backup or a stopped data directory by reading every byte.
pub fn check(dir: &Path) -> Result<Findings> {
    refuse_url(dir)?;
    if !dir.join("manifest").exists() {
        return with_io(IoChoice::Threads, async |io| {
            let findings = check::check_backup(io, dir).await?;
            if findings.problems.is_empty() {
                manifest_of(&restore::Backup::open(io, dir).await?, dir).await?;
            }
            Ok(findings)
        });
    }
    let (manifest, _lock) = match data_dir::open_stopped(dir) {
        // Without it nothing else is found.
        Err(failure) if failure.code() == SqlState::DataCorrupted => {
            return Ok(Findings {
                problems: vec![failure.message().to_owned()],
                files: 1,
                bytes: 0,
            });
        }
        opened => opened?,
    };
    let database = manifest.database_id()?;
    manifest.key_seed()?;
    with_io(IoChoice::Threads, async |io| {
        check::check_data(io, dir, manifest.shards, database).await
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_commit_or_a_time() {
        let newest = CommitTs(5000 << 16 | 7);
        let commit = |text: &str| Moment::parse(text).expect(text).commit(newest);
        assert_eq!(commit("42"), CommitTs(42));
        assert_eq!(
            commit("1970-01-01 00:00:01.5Z"),
            CommitTs(1500 << 16 | 0xffff)
        );
        assert_eq!(commit("1970-01-01T02:00:05+02:00"), newest);
        assert_eq!(commit("1970-01-01 00:00:01.500007Z").unix_us(), 1_500_007);
        assert_eq!(Moment::Newest.commit(newest), newest);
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
        let restored = restore(&backup, &data, Moment::Newest).map(drop);
        for refused in [restored, check(&backup).map(drop)] {
            let failure = refused.unwrap_err();
            assert_eq!(failure.code(), SqlState::FormatVersion);
            assert!(failure.message().contains(&format!("version {older};")));
            assert!(failure.hint().is_some_and(|hint| hint.starts_with("Dump")));
        }
        assert!(!data.exists());
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn a_backup_goes_to_a_directory_of_its_own() {
        let root = std::env::temp_dir().join(format!("ndb-target-{}", std::process::id()));
        let data = root.join("data");
        fs::create_dir_all(&data).unwrap();
        std::os::unix::fs::symlink(&data, root.join("link")).unwrap();
        let code = |path: &Path| open_target(path, &data).unwrap_err().code();
        for wrong in [
            PathBuf::from("backup"),
            data.clone(),
            data.join("b/c"),
            root.join("link/b"),
            root.join("x/../data/b"),
        ] {
            assert_eq!(code(&wrong), SqlState::InvalidParameterValue, "{wrong:?}");
        }
        let held = open_target(&root.join("b/c"), &data).unwrap();
        assert_eq!(code(&root.join("b/c")), SqlState::ObjectInUse);
        drop(held);
        open_target(&root.join("b/c"), &data).unwrap();
        fs::remove_dir_all(&root).unwrap();
    }
}
