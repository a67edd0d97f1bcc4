//! The two kinds of storage for a backup: a folder, and a prefix of a bucket.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use nodedb_data::backup::contents::CONTENTS;
use nodedb_data::backup::make::unusable;
use nodedb_data::backup::name::Name;
use nodedb_data::backup::objects::{Object, Objects};
use nodedb_data::backup::restore::Backup;
use nodedb_data::backup::{check_wanted, damaged};
use nodedb_files::location::{Location, Url};
use nodedb_types::{Failure, Result, SqlState};

use super::Warn;
use super::encryption::{Encrypted, Keys};
use crate::bucket::{Bucket, READ_BYTES_MAX};
use crate::data_dir::key::Secret;
use crate::data_dir::{self, random_word};

/// The folder in which each node of a cluster has an archive of its own, named by its id.
const NODES: &str = "nodes";
/// The folder in which each Raft group other than group 0 has its backups, named by its number.
const GROUPS: &str = "groups";
/// Space that a backup leaves on its disk, bytes: the node may write to the same one.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// How often an answer without a checksum is read in order to confirm it.
const CONFIRMATIONS_MAX: usize = 8;

/// The location of a backup, with the keys for it and the flag that cancels requests to it.
#[derive(Clone)]
pub struct Storage {
    pub location: Location,
    pub keys: Keys,
    pub cancelled: Arc<AtomicBool>,
}

impl Storage {
    pub fn new(location: Location, keys: Keys) -> Storage {
        let cancelled = Arc::default();
        Storage {
            location,
            keys,
            cancelled,
        }
    }

    /// Returns the storage for a command that has the secret of a data directory, and no key for backups. The backups there are
    /// of an encrypted node with these master keys, or else of a plain node. Warns if the backups are plain.
    pub fn with_secret(location: Location, secret: &Secret, warn: Warn<'_>) -> Result<Storage> {
        let encrypted = Storage::new(location.clone(), Keys::of_secret(secret));
        let plain = Storage::new(location, Keys::default());
        // One choice for all files, so that no plain file can be slipped into an encrypted backup.
        if !encrypted.backups()?.0.is_empty() || plain.backups()?.0.is_empty() {
            return Ok(encrypted);
        }
        warn(format!("{} is not encrypted", plain.location));
        Ok(plain)
    }

    fn join(&self, name: &str) -> Storage {
        Storage {
            location: self.location.join(name),
            ..self.clone()
        }
    }

    /// The archive that the node with this id keeps here.
    pub(super) fn of_node(&self, id: u64) -> Storage {
        self.join(NODES).join(&id.to_string())
    }

    fn prefix(&self, url: &Url) -> Result<Prefix> {
        let cancelled = self.cancelled.clone();
        Ok(Prefix {
            bucket: Bucket::open(url, Arc::new(move || check_wanted(&cancelled)))?,
            shown: url.to_string().into(),
            url: url.clone(),
        })
    }

    fn with_keys(&self, plain: impl Objects + 'static) -> Arc<dyn Objects> {
        Arc::new(Encrypted::new(Box::new(plain), self.keys.clone()))
    }

    pub(super) fn for_reading(&self) -> Result<Arc<dyn Objects>> {
        Ok(match &self.location {
            Location::Local(path) => self.with_keys(Folder {
                path: path.clone(),
                cancelled: self.cancelled.clone(),
                _lock: None,
            }),
            Location::Bucket(url) => self.with_keys(self.prefix(url)?),
        })
    }

    /// Creates and locks a folder, or checks that a bucket honours conditional writes.
    pub(super) fn for_writing(&self, data_dir: &Path) -> Result<Arc<dyn Objects>> {
        self.keys.check_writable()?;
        match &self.location {
            Location::Local(path) => {
                let (path, lock) = open_target(path, data_dir)?;
                Ok(self.with_keys(Folder {
                    path,
                    cancelled: self.cancelled.clone(),
                    _lock: Some(lock),
                }))
            }
            Location::Bucket(url) => {
                let prefix = self.prefix(url)?;
                prefix.check_conditions()?;
                Ok(self.with_keys(prefix))
            }
        }
    }

    /// Fails unless a file can be written here. A bucket that is away is tried only for `time_max`.
    pub(super) fn probe(&self, data_dir: &Path, time_max: Duration) -> Result<()> {
        match &self.location {
            Location::Local(path) => {
                let (path, _lock) = open_target(path, data_dir)?;
                let allowed = rustix::fs::access(&path, rustix::fs::Access::WRITE_OK);
                allowed.map_err(|e| data_dir::io("cannot write", &path, &e.into()))
            }
            Location::Bucket(url) => {
                let bucket = self.prefix(url)?.bucket.trying_for(time_max);
                let key = url.key_of(&format!("{CONTENTS}.probe"));
                bucket.put(&key, Bytes::from_static(b"probe\n"))
            }
        }
    }

    /// Returns the ids of the nodes that have an archive here.
    pub(super) fn nodes(&self) -> Result<Vec<u64>> {
        // A listing has no checksum, and a name that is missed could be the newest archive.
        let objects = self.join(NODES).for_reading()?;
        let mut names = objects.list()?;
        for _ in 0..CONFIRMATIONS_MAX {
            if std::mem::replace(&mut names, objects.list()?) == names {
                break;
            }
        }
        let mut ids: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns the numbers of the other Raft groups that keep backups at this location, which is that of group 0.
    pub fn other_groups(&self) -> Result<Vec<u16>> {
        let names = self.join(GROUPS).for_reading()?.list()?;
        let mut all: Vec<u16> = names.iter().filter_map(|name| name.parse().ok()).collect();
        all.sort_unstable();
        Ok(all)
    }

    /// Returns this location and the archives of all nodes under it.
    pub(super) fn with_nodes(&self) -> Result<Vec<Storage>> {
        let nodes = self.nodes()?.into_iter().map(|id| self.of_node(id));
        Ok(std::iter::once(self.clone()).chain(nodes).collect())
    }

    /// Opens the complete backups at this location and in the archives of all nodes under it.
    /// Also returns the errors of those whose lists are unreadable.
    pub(super) fn backups(&self) -> Result<(Vec<Backup>, Vec<Failure>)> {
        let (mut backups, mut unreadable) = (Vec::new(), Vec::new());
        let is_folder = matches!(self.location, Location::Local(_));
        let lasting = [
            SqlState::DataCorrupted,
            SqlState::InvalidAuthorization,
            SqlState::InvalidPassword,
        ];
        for storage in self.with_nodes()? {
            match Backup::open(storage.for_reading()?) {
                // An outage of a bucket passes, and must not make a restore choose an older archive.
                Err(failure) if is_folder || lasting.contains(&failure.code()) => {
                    unreadable.push(failure)
                }
                opened => backups.extend(opened?),
            }
        }
        Ok((backups, unreadable))
    }

    /// Fails with 55000 unless this location is empty, or has only backups of this database. Returns the errors of the
    /// backups that cannot be checked because their lists are unreadable.
    pub(super) fn check_usable(&self, database: u64) -> Result<Vec<Failure>> {
        let (objects, (backups, unreadable)) = (self.for_reading()?, self.backups()?);
        if backups
            .iter()
            .any(|backup| backup.contents.database != database)
        {
            return Err(unusable(&*objects, "contains a backup of another node"));
        }
        let is_own = |name: &String| {
            [NODES, GROUPS].contains(&name.as_str())
                || name.starts_with(CONTENTS)
                || Name::parse(name).is_some()
                || data_dir::VOLUME_ENTRIES.contains(&name.as_str())
        };
        if backups.is_empty() && !objects.list()?.iter().all(is_own) {
            Err(unusable(&*objects, "is neither empty nor a backup"))
        } else {
            Ok(unreadable)
        }
    }
}

/// Returns where a Raft group keeps its backups at a location. So groups that share one never touch each other's files.
pub fn of_group(location: &Location, group: u16) -> Location {
    match group {
        0 => location.clone(),
        _ => location.join(GROUPS).join(&group.to_string()),
    }
}

/// Logs that the server goes on without another node's archive.
pub(super) fn warn_of_skipped(failure: &Failure) {
    tracing::warn!(
        detail = failure.message(),
        "the archive of another node is unreadable and is skipped"
    );
}

/// Creates the 55006 error for a backup that another writer is using.
pub(super) fn in_use(location: &Path) -> Failure {
    let message = format!(
        "another backup is being written to \"{}\"",
        location.display()
    );
    Failure::new(SqlState::ObjectInUse, message)
}

struct Prefix {
    bucket: Bucket,
    url: Url,
    shown: PathBuf,
}

impl Prefix {
    /// Fails with 0A000 if the store ignores the condition of a write. Two writers could then lose each other's files (O2).
    fn check_conditions(&self) -> Result<()> {
        let key = self.url.key_of(&format!("{CONTENTS}.probe"));
        let put = |version| {
            self.bucket
                .put_if(&key, Bytes::from_static(b"probe\n"), version)
        };
        // The first write succeeds if the object does not exist yet.
        let ignores_absence = put(None)?.is_some() && put(None)?.is_some();
        if ignores_absence || put(Some("\"00000000000000000000000000000000\""))?.is_some() {
            let what = "an object store that ignores conditional writes";
            return Err(Failure::unsupported(what).with_hint(
                "Use a store that honours If-Match and If-None-Match in PUT requests.",
            ));
        }
        Ok(())
    }
}

impl Objects for Prefix {
    fn location(&self) -> &Path {
        &self.shown
    }

    fn token(&self) -> Result<Option<u64>> {
        random_word().map(Some)
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Object>> {
        let found = self.bucket.get(&self.url.key_of(name), range)?;
        Ok(found.map(|(bytes, version)| Object {
            bytes: bytes.into(),
            version: version.unwrap_or_default(),
        }))
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.bucket.put(&self.url.key_of(name), bytes.into())
    }

    fn replace(&self, name: &str, bytes: Vec<u8>, version: Option<&str>) -> Result<String> {
        let (key, bytes) = (self.url.key_of(name), Bytes::from(bytes));
        if let Some(version) = self.bucket.put_if(&key, bytes.clone(), version)? {
            return Ok(version);
        }
        // The write may have succeeded without a reply. Its repetition then conflicts with it.
        for _ in 0..CONFIRMATIONS_MAX {
            if let Some(found) = self.get(name, None)?.filter(|found| found.bytes == bytes) {
                return Ok(found.version);
            }
        }
        Err(in_use(&self.shown))
    }

    fn overwrite(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.put(name, bytes)
    }

    fn versions(&self) -> Result<BTreeMap<String, String>> {
        let ((objects, _), prefix) = (self.bucket.list(&self.url.key)?, self.url.key_of(""));
        let named = objects.into_iter().filter_map(|object| {
            let name = object.key.strip_prefix(&prefix)?.to_owned();
            Some((name, object.version.unwrap_or_default()))
        });
        Ok(named.collect())
    }

    fn list(&self) -> Result<Vec<String>> {
        let (objects, folders) = self.bucket.list(&self.url.key)?;
        let keys = objects.into_iter().map(|object| object.key).chain(folders);
        let prefix = self.url.key_of("");
        Ok(keys
            .filter_map(|key| key.strip_prefix(&prefix).map(str::to_owned))
            .collect())
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        self.bucket.delete(&self.url.key, names)
    }
}

struct Folder {
    path: PathBuf,
    /// Once it is set, reads fail with 57014, as those of a bucket do.
    cancelled: Arc<AtomicBool>,
    /// A writer holds this lock, so a file's version need not be compared.
    _lock: Option<File>,
}

/// Returns `None` for a file that does not exist.
fn existing<T>(what: &str, path: &Path, result: io::Result<T>) -> Result<Option<T>> {
    match result {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        other => other.map(Some).map_err(|e| data_dir::io(what, path, &e)),
    }
}

fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // An existing file may be a link or belong to another user. If it cannot be removed, the next call fails.
    let _ = fs::remove_file(path);
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Replaces a file of a folder atomically and durably. The names of the folder's other files become durable first.
pub(super) fn replace_file(folder: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let (aside, path) = (folder.join(format!("{name}.new")), folder.join(name));
    let sync_folder = |()| File::open(folder)?.sync_all();
    write_file(&aside, bytes)
        .and_then(sync_folder)
        .and_then(|()| fs::rename(&aside, &path))
        .and_then(sync_folder)
        .map_err(|e| data_dir::io("cannot write", &path, &e))
}

impl Objects for Folder {
    fn location(&self) -> &Path {
        &self.path
    }

    fn token(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Object>> {
        check_wanted(&self.cancelled)?;
        // A longer file is not one of a backup, and its beginning fails the checksum.
        let (path, range) = (self.path.join(name), range.unwrap_or(0..READ_BYTES_MAX));
        let read = File::open(&path).and_then(|mut file| {
            let (mut bytes, version) = (Vec::new(), String::new());
            file.seek(SeekFrom::Start(range.start))?;
            file.take(range.end - range.start).read_to_end(&mut bytes)?;
            Ok(Object { bytes, version })
        });
        existing("cannot read", &path, read)
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.path);
        let free = disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        if free < bytes.len() as u64 + FREE_BYTES_MIN {
            let message = format!("there is no space for a backup in {}", self.path.display());
            return Err(Failure::new(SqlState::DiskFull, message));
        }
        let path = self.path.join(name);
        write_file(&path, &bytes).map_err(|e| data_dir::io("cannot write", &path, &e))
    }

    fn replace(&self, name: &str, bytes: Vec<u8>, version: Option<&str>) -> Result<String> {
        // The lock does not keep the folder from being emptied or unmounted.
        if version.is_some() && self.get(name, Some(0..0))?.is_none() {
            return Err(damaged(&self.path.join(name), "the file is missing"));
        }
        replace_file(&self.path, name, &bytes).map(|()| String::new())
    }

    fn overwrite(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        replace_file(&self.path, name, &bytes)
    }

    fn versions(&self) -> Result<BTreeMap<String, String>> {
        let mut files = Vec::new();
        for name in self.list()? {
            let path = self.path.join(&name);
            let found = existing("cannot read", &path, fs::metadata(&path))?;
            files.extend(
                found.map(|own| (name, (own.ctime(), own.ctime_nsec()), own.ino(), own.len())),
            );
        }
        // Times of files are coarse. A file may change again within the tick of the newest change, and keep its time.
        let newest = files.iter().map(|(_, changed, ..)| *changed).max();
        let version = |(name, changed, inode, bytes): (String, (i64, i64), u64, u64)| {
            let version = (Some(changed) < newest).then(|| format!("{changed:?} {inode} {bytes}"));
            (name, version.unwrap_or_default())
        };
        Ok(files.into_iter().map(version).collect())
    }

    fn list(&self) -> Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let names = fs::read_dir(&self.path).and_then(|all| {
            all.map(|entry| entry.map(name))
                .collect::<io::Result<Vec<_>>>()
        });
        Ok(existing("cannot read", &self.path, names)?.unwrap_or_default())
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        let mut paths = names.iter().map(|name| self.path.join(name));
        paths
            .try_for_each(|path| existing("cannot remove", &path, fs::remove_file(&path)).map(drop))
    }
}

fn refused(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The directory of a backup, made if it is missing, and its lock.
fn open_target(target: &Path, data_dir: &Path) -> Result<(PathBuf, File)> {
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
        Err(TryLockError::WouldBlock) => Err(in_use(target)),
        Err(TryLockError::Error(e)) => Err(failed(&e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_is_written_through_a_link() {
        let root = std::env::temp_dir().join(format!("ndb-link-{}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        std::os::unix::fs::symlink(root.join("other"), root.join("a.new")).unwrap();
        replace_file(&root, "a", b"content").unwrap();
        assert!(!root.join("other").exists());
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
