//! The data directory: its lock and its manifest.
//!
//! The directory has mode 0700. The process that opens it holds `lock` (flock) and writes its id there. `manifest` holds
//! the format version, the number of shards, the division of row ids among them, the database id, the seed of the key
//! hash, and a checksum. It is written once, at creation: to a temporary file, which is synced and renamed. An empty file
//! `synced` is made before it, so a manifest without that file shows a loss, and not an interrupted first start. An
//! encrypted directory also gets its [`key`] before the manifest.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nodedb_data::core::run::{self, IoChoice};
use nodedb_data::io::{IoHandle, drive};
use nodedb_data::store::ids::IdSpace;
use nodedb_data::verify::Directory;
use nodedb_data::wal::synced;
use nodedb_files::location::refuse_url;
use nodedb_types::failure::OTHER_FORMAT_HINT;
use nodedb_types::{Failure, Result, SqlState, limits};
use serde::{Deserialize, Serialize};

use self::key::{DirectoryKey, Key, Secret};

/// The version of the data directory format that this build reads and writes. It also covers the rows of the catalog.
pub const FORMAT: u32 = 13;
/// The oldest version that this build opens in place. It never rises, because released data opens in every later version. A
/// directory or a backup of a version outside of this range is refused.
pub const OLDEST_FORMAT: u32 = 9;

/// The entries that a file system or a storage system puts into a new volume. A directory with only these counts as empty.
pub(crate) const VOLUME_ENTRIES: [&str; 4] = ["lost+found", ".snapshot", ".snapshots", ".zfs"];

/// The contents of a data directory's `manifest` file: the parameters that the directory was created with.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub format: u32,
    pub shards: u16,
    /// The number of row ids per extent. An extent is a range of ids, and extent `e` belongs to shard `e mod shards`.
    pub extent_ids: u32,
    pub extents: u32,
    /// The random id of this data directory, in hexadecimal. Every WAL contains it, so that a WAL from an unrelated
    /// directory is never replayed.
    pub database: String,
    /// The seed of the hash that spreads keys over shards, in hexadecimal.
    pub seed: String,
    /// Whether the directory was restored from a backup. Its background jobs are then held until they are resumed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restored: bool,
    /// The id of the data key, if the directory is encrypted. It is not carried over by a restore or a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_key: Option<String>,
}

impl Manifest {
    pub fn space(&self) -> IdSpace {
        IdSpace {
            ids_per_range: self.extent_ids,
            id_ranges: self.extents,
        }
    }

    pub fn database_id(&self) -> Result<u64> {
        hexadecimal(&self.database)
    }

    /// Describes the data directory at `path`, which has this manifest, for its verification.
    pub(crate) fn directory(&self, path: &Path, is_replica: bool) -> Result<Directory> {
        Ok(Directory {
            path: path.to_owned(),
            database: self.database_id()?,
            shards: self.shards,
            is_replica,
            has_synced: self.format >= upgrade::SYNCED_FORMAT,
        })
    }

    pub fn key_seed(&self) -> Result<u64> {
        hexadecimal(&self.seed)
    }
}

fn hexadecimal(text: &str) -> Result<u64> {
    u64::from_str_radix(text, 16).map_err(|_| {
        Failure::new(
            SqlState::DataCorrupted,
            "the manifest contains an invalid number",
        )
    })
}

/// An open data directory. The directory stays locked until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    pub path: PathBuf,
    pub manifest: Manifest,
    /// The raw text of the `manifest` file.
    pub text: String,
    /// `None` unless the directory is encrypted.
    pub key: Option<DirectoryKey>,
    _lock: File,
}

pub(crate) fn io(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    let code = match error.kind() {
        ErrorKind::StorageFull => SqlState::DiskFull,
        _ => SqlState::IoError,
    };
    let failure = Failure::new(code, format!("{what} {}: {error}", path.display()));
    match error.kind() {
        ErrorKind::PermissionDenied => {
            failure.with_hint("The files must belong to the user that runs ndb.")
        }
        _ => failure,
    }
}

impl DataDir {
    /// Opens a data directory, creating it if needed. `shards` is the requested number of shards, if any. For a new
    /// directory, `processors` determines the default number of shards, and `random` supplies the database id and the hash
    /// seed. A new directory is encrypted if there is a `secret`.
    pub fn open(
        path: &Path,
        secret: Option<&Secret>,
        shards: Option<u16>,
        processors: u16,
        random: [u64; 2],
    ) -> Result<DataDir> {
        let file = path.join("manifest");
        // Taking the lock changes a file, so a wrong key must fail before (K2).
        let mut key = if file.exists() {
            DirectoryKey::unlock(path, secret)?
        } else {
            None
        };
        make_folder(path)?;
        refuse_foreign(path)?;
        let lock = lock(path)?;
        let (manifest, text) = match fs::read(&file) {
            Ok(bytes) => {
                // Another process may have created the directory meanwhile.
                if key.is_none() {
                    key = DirectoryKey::unlock(path, secret)?;
                }
                let text = String::from_utf8_lossy(&bytes).into_owned();
                (read_manifest(&file, &text)?, text)
            }
            Err(e) if e.kind() == ErrorKind::NotFound => {
                if path.join("wal").exists() {
                    return Err(Failure::new(
                        SqlState::DataCorrupted,
                        format!("{} has a log but no manifest", path.display()),
                    ));
                }
                let count = shards.unwrap_or_else(|| default_shards(processors));
                let space = IdSpace::default();
                key = secret.map(DirectoryKey::create);
                key::prepare(path, key.as_ref())?;
                let manifest = Manifest {
                    format: FORMAT,
                    shards: count,
                    extent_ids: space.ids_per_range,
                    extents: space.id_ranges,
                    database: format!("{:016x}", random[0]),
                    seed: format!("{:016x}", random[1]),
                    restored: false,
                    data_key: key::manifest_id(key::data_key(key.as_ref())),
                };
                create_synced(path)?;
                let text = write_manifest(path, &manifest)?;
                (manifest, text)
            }
            Err(e) => return Err(io("cannot read", &file, &e)),
        };
        let opened = DataDir::checked(path, key, manifest, text, shards, lock)?;
        if let Some(key) = &opened.key {
            key.refresh(path);
        }
        Ok(opened.with_newest_format())
    }

    /// The key that encrypts the directory's files, if it has one.
    pub fn data_key(&self) -> Option<&Key> {
        key::data_key(self.key.as_ref())
    }

    /// Duplicates the file descriptor that holds the data directory's lock.
    pub(crate) fn duplicate_lock(&self) -> Result<File> {
        let lock = self._lock.try_clone();
        lock.map_err(|e| io("cannot lock", &self.path, &e))
    }

    /// Opens an existing data directory whose lock the caller holds.
    pub(crate) fn under_lock(
        path: &Path,
        key: Option<DirectoryKey>,
        shards: Option<u16>,
        lock: &File,
    ) -> Result<DataDir> {
        let file = path.join("manifest");
        let text = fs::read_to_string(&file).map_err(|e| io("cannot read", &file, &e))?;
        let lock = lock.try_clone().map_err(|e| io("cannot lock", path, &e))?;
        DataDir::checked(path, key, read_manifest(&file, &text)?, text, shards, lock)
    }

    fn checked(
        path: &Path,
        key: Option<DirectoryKey>,
        manifest: Manifest,
        text: String,
        shards: Option<u16>,
        lock: File,
    ) -> Result<DataDir> {
        key::require(path, &manifest, key.as_ref())?;
        require_data(path)?;
        if let Some(asked) = shards
            && asked != manifest.shards
        {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                format!(
                    "{} has {} shards, not {asked}",
                    path.display(),
                    manifest.shards
                ),
            )
            .with_hint("The number of shards is fixed when a data directory is created."));
        }
        let opened = DataDir {
            path: path.to_owned(),
            manifest,
            text,
            key,
            _lock: lock,
        };
        opened.with_synced()
    }
}

/// Durably creates the file `synced` without content. The first start fills it.
fn create_synced(dir: &Path) -> Result<()> {
    let (path, mut options) = (dir.join(synced::NAME), OpenOptions::new());
    options.write(true).create(true).truncate(true).mode(0o600);
    (options.open(&path)).map_err(|e| io("cannot write", &path, &e))?;
    sync_parent(&path)
}

/// Fails with XX001 if a directory with a manifest has lost so much that the verifier would take it for a new one.
pub(crate) fn require_data(path: &Path) -> Result<()> {
    if path.join(synced::NAME).exists() || path.join("wal").exists() {
        return Ok(());
    }
    let message = format!(
        "{} has a manifest, but its log and its file {} are missing",
        path.display(),
        synced::NAME
    );
    Err(Failure::new(SqlState::DataCorrupted, message)
        .with_hint("Copy the whole data directory again, or restore a backup."))
}

/// Locks a directory, and restricts its permissions to the owner.
pub(crate) fn lock(path: &Path) -> Result<File> {
    if let Err(error) = fs::set_permissions(path, fs::Permissions::from_mode(0o700)) {
        // The root of a volume often belongs to root, and a group gives the server access.
        let is_writable_by_all = |found: fs::Metadata| found.permissions().mode() & 0o002 != 0;
        if error.kind() != ErrorKind::PermissionDenied
            || fs::metadata(path).is_ok_and(is_writable_by_all)
        {
            return Err(io("cannot restrict access to", path, &error).with_hint(
                "Make the server's user the owner of this directory, or specify a new directory inside it.",
            ));
        }
        tracing::warn!(
            "the data directory belongs to another user, so its permissions stay as they are"
        );
    }
    take_lock(path)
}

fn make_folder(path: &Path) -> Result<()> {
    if path.exists() {
        return Ok(());
    }
    refuse_url(path)?;
    let mut make = fs::DirBuilder::new();
    let made = make.mode(0o700).recursive(true).create(path);
    made.map_err(|e| io("cannot make the data directory", path, &e))?;
    sync_parent(path)
}

/// Locks an empty directory that will become a data directory, creating it if needed, and returns the lock. Fails with
/// 55000 if the directory is not empty.
pub(crate) fn open_empty(path: &Path) -> Result<File> {
    make_folder(path)?;
    refuse_foreign(path)?;
    if path.join("manifest").exists() || path.join("wal").exists() {
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            format!("{} is already a data directory", path.display()),
        )
        .with_hint("Specify a new directory."));
    }
    lock(path)
}

/// Locks the data directory of a stopped server, and returns its manifest and the lock. No server can open the directory
/// while the lock is held. `key` is what [`DirectoryKey::unlock`] has returned for it.
pub(crate) fn open_stopped(path: &Path, key: Option<&DirectoryKey>) -> Result<(Manifest, File)> {
    let lock = take_lock(path)?;
    let file = path.join("manifest");
    let bytes = fs::read(&file).map_err(|e| io("cannot read", &file, &e))?;
    let manifest = read_manifest(&file, &String::from_utf8_lossy(&bytes))?;
    key::require(path, &manifest, key)?;
    Ok((manifest, lock))
}

/// Durably removes the inventory, the list of files that must exist in the data directory. Call this before replacing those
/// files.
pub(crate) fn remove_inventory(data_dir: &Path) -> Result<()> {
    let inventory = data_dir.join(nodedb_data::inventory::FOLDER);
    match fs::remove_dir_all(&inventory) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(io("cannot remove", &inventory, &e)),
        _ => sync_parent(&inventory),
    }
}

/// Returns the number of shards of a data directory, even while a server has it open. Returns `None` if the directory does
/// not exist yet.
pub fn shards(path: &Path) -> Result<Option<u16>> {
    Ok(stored_manifest(path)?.map(|manifest| manifest.shards))
}

/// Reads the manifest of a directory without its lock. Returns `None` if there is none.
fn stored_manifest(path: &Path) -> Result<Option<Manifest>> {
    let file = path.join("manifest");
    match fs::read(&file) {
        Ok(bytes) => read_manifest(&file, &String::from_utf8_lossy(&bytes)).map(Some),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(io("cannot read", &file, &e)),
    }
}

/// Returns the default number of shards for a new data directory on a machine with this many processors.
pub fn default_shards(processors: u16) -> u16 {
    let enough = processors.min(limits::SHARDS_MAX).next_power_of_two();
    enough.max(limits::SHARDS_MIN)
}

/// What is no data directory, and no empty folder, stays as it is.
fn refuse_foreign(path: &Path) -> Result<()> {
    let refused = |what: &str| {
        Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            format!("{} {what}", path.display()),
        )
    };
    if !path.is_dir() {
        return Err(refused("is not a folder").with_hint("Use ndb import to load a file."));
    }
    if path.join("manifest").exists() || path.join("wal").exists() {
        return Ok(());
    }
    // What an interrupted first start leaves.
    let own = [
        "lock",
        "manifest.new",
        key::NAMES[0],
        key::NAMES[1],
        "data-key.new",
        "data-key.copy.new",
        "spill",
        nodedb_cluster::FOLDER,
        nodedb_cluster::LOG_END_FILE,
    ];
    let entries = fs::read_dir(path).map_err(|e| io("cannot read", path, &e))?;
    for entry in entries {
        let entry = entry.map_err(|e| io("cannot read", path, &e))?;
        let is_known = (own.iter().chain(&VOLUME_ENTRIES)).any(|name| entry.file_name() == *name);
        let is_empty = entry.metadata().is_ok_and(|found| found.len() == 0);
        if !(is_known || entry.file_name() == synced::NAME && is_empty) {
            return Err(refused("is neither a data directory nor empty")
                .with_hint("Specify a new directory, or one that ndb has created."));
        }
    }
    Ok(())
}

fn take_lock(dir: &Path) -> Result<File> {
    let path = dir.join("lock");
    let mut options = OpenOptions::new();
    let opened = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path);
    let mut file = opened.map_err(|e| io("cannot open", &path, &e))?;
    if !ffi::lock_exclusive(file.as_raw_fd()) {
        let mut holder = String::new();
        // The holder wrote its process id; a lock without one is being taken right now.
        let _ = file.read_to_string(&mut holder);
        let holder = if holder.trim().is_empty() {
            "another process"
        } else {
            holder.trim()
        };
        return Err(Failure::new(
            SqlState::ObjectInUse,
            format!("{} is open in {holder}", dir.display()),
        )
        .with_hint("Stop that process, or specify another --data-dir."));
    }
    // Over the old name, whose block there is already: a full disk must not keep a start away, not
    // even where there is no room for the name.
    let name = format!("process {}\n", std::process::id());
    let written = file
        .rewind()
        .and_then(|()| file.write_all(name.as_bytes()))
        .and_then(|()| file.set_len(name.len() as u64));
    match written {
        Err(e) if e.kind() != ErrorKind::StorageFull => Err(io("cannot write", &path, &e)),
        _ => Ok(file),
    }
}

/// The last line of a manifest, with the checksum of those before it.
pub(crate) fn sum_line(lines: &str) -> String {
    format!("crc32c = \"{:08x}\"\n", crc32c::crc32c(lines.as_bytes()))
}

/// Parses a manifest. Fails with 55N01 if it has another format version, and with XX001 if it is damaged. `path` is used
/// only in error messages.
pub(crate) fn read_manifest(path: &Path, text: &str) -> Result<Manifest> {
    let corrupt = |why: String| {
        Failure::new(
            SqlState::DataCorrupted,
            format!("{}: {why}", path.display()),
        )
    };
    let (lines, sum) = text.split_at(text.find("crc32c").unwrap_or(text.len()));
    if !sum.is_empty() && sum != sum_line(lines) {
        return Err(corrupt("its checksum is wrong".to_owned()));
    }
    let table: toml::Table = lines
        .parse()
        .map_err(|e: toml::de::Error| corrupt(e.message().to_owned()))?;
    // The format is looked at first: what else another one holds is its own business.
    match table.get("format").and_then(toml::Value::as_integer) {
        Some(format) if !(i64::from(OLDEST_FORMAT)..=i64::from(FORMAT)).contains(&format) => {
            let message = format!(
                "{} has format version {format}; this program reads versions {OLDEST_FORMAT} to {FORMAT}",
                path.display()
            );
            return Err(Failure::new(SqlState::FormatVersion, message).with_hint(OTHER_FORMAT_HINT));
        }
        Some(_) if sum.is_empty() => return Err(corrupt("its checksum is missing".to_owned())),
        Some(_) => {}
        None => return Err(corrupt("no format is given".to_owned())),
    }
    let manifest: Manifest = table
        .try_into()
        .map_err(|e: toml::de::Error| corrupt(e.message().to_owned()))?;
    let count = manifest.shards;
    if !count.is_power_of_two() || !(limits::SHARDS_MIN..=limits::SHARDS_MAX).contains(&count) {
        return Err(corrupt(format!("invalid number of shards: {count}")));
    }
    if !manifest.space().is_valid(count) {
        return Err(corrupt("invalid division of row ids".to_owned()));
    }
    Ok(manifest)
}

/// Returns the text of the file `manifest`.
pub(crate) fn encode_manifest(manifest: &Manifest) -> Result<String> {
    let mut text = toml::to_string(manifest).map_err(|e| Failure::internal(e.to_string()))?;
    text.push_str(&sum_line(&text));
    Ok(text)
}

/// Returns a number that a file keeps, and that its copies lack: the time of its creation, or else its inode.
pub(crate) fn birth(path: &Path) -> Result<u64> {
    let found = path.metadata().map_err(|e| io("cannot read", path, &e))?;
    // Not every file system has this time, and some number their inodes at each mount.
    let created = found.created().ok();
    let created = created.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
    let created_ns = created.map(|at| at.as_nanos() as u64);
    let inode = std::os::unix::fs::MetadataExt::ino(&found);
    Ok(created_ns.filter(|ns| *ns > 0).unwrap_or(inode))
}

/// Writes a manifest, and returns its text.
pub(crate) fn write_manifest(dir: &Path, manifest: &Manifest) -> Result<String> {
    let text = encode_manifest(manifest)?;
    replace_file(dir, "manifest", text.as_bytes())?;
    Ok(text)
}

/// Replaces a file of a data directory atomically and durably, by way of `NAME.new`.
pub(crate) fn replace_file(dir: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let (aside, path) = (dir.join(format!("{name}.new")), dir.join(name));
    let write = || -> std::io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&aside)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&aside, &path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|e| io("cannot write", &path, &e))
}

pub(crate) fn sync_parent(path: &Path) -> Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    File::open(parent)
        .and_then(|dir| dir.sync_all())
        .map_err(|e| io("cannot sync", parent, &e))
}

mod ffi;
pub(crate) mod fork;
pub mod key;
pub mod served;
mod upgrade;

/// Runs asynchronous file I/O to completion on the calling thread. `key` is the data key of an encrypted directory.
pub(crate) fn with_io<T>(
    choice: IoChoice,
    key: Option<&Key>,
    work: impl AsyncFnOnce(&Rc<IoHandle>) -> Result<T>,
) -> Result<T> {
    let io = IoHandle::new(run::open_io(choice, key, None)?);
    let gone = || Failure::new(SqlState::IoError, "the disk is gone");
    drive::run(&io, work(&io)).ok_or_else(gone)?
}

pub(crate) fn random_word() -> Result<u64> {
    nodedb_transaction::random::random().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("ndb-dir-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        path
    }

    #[test]
    fn a_foreign_folder_is_left_alone() {
        let path = fresh("foreign");
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("letter.txt"), "x").unwrap();
        for place in [path.clone(), path.join("letter.txt")] {
            let refused = DataDir::open(&place, None, None, 3, [1, 2]).unwrap_err();
            assert_eq!(refused.code(), SqlState::ObjectNotInPrerequisiteState);
        }
        assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
        fs::remove_file(path.join("letter.txt")).unwrap();
        fs::write(path.join("lock"), "").unwrap();
        DataDir::open(&path, None, None, 3, [1, 2]).unwrap();
        fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn a_directory_keeps_what_it_was_made_as() {
        let path = fresh("keeps");
        let made = DataDir::open(&path, None, None, 3, [1, 2]).unwrap();
        assert_eq!(made.manifest.shards, 4);
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o700
        );
        let manifest = made.manifest.clone();
        let held = DataDir::open(&path, None, None, 3, [1, 2]).unwrap_err();
        assert_eq!(held.code(), SqlState::ObjectInUse);
        assert!(
            held.message()
                .contains(&format!("process {}", std::process::id()))
        );
        drop(made);
        let again = DataDir::open(&path, None, Some(4), 64, [5, 6]).unwrap();
        assert_eq!(again.manifest, manifest);
        drop(again);
        let other = DataDir::open(&path, None, Some(8), 64, [5, 6]).unwrap_err();
        assert_eq!(other.code(), SqlState::InvalidParameterValue);
        fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn a_manifest_alone_is_no_new_database() {
        let path = fresh("alone");
        drop(DataDir::open(&path, None, None, 1, [1, 2]).unwrap());
        fs::remove_file(path.join(synced::NAME)).unwrap();
        let failure = DataDir::open(&path, None, None, 1, [1, 2]).unwrap_err();
        assert_eq!(failure.code(), SqlState::DataCorrupted);
        // A first start that was interrupted before it wrote the manifest.
        fs::remove_file(path.join("manifest")).unwrap();
        fs::write(path.join(synced::NAME), "").unwrap();
        DataDir::open(&path, None, None, 1, [1, 2]).unwrap();
        fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn foreign_formats_are_refused_by_name() {
        let path = fresh("format");
        drop(DataDir::open(&path, None, None, 1, [1, 2]).unwrap());
        let made = fs::read_to_string(path.join("manifest")).unwrap();
        fs::write(path.join("manifest"), "format = 99\nelse = 1\n").unwrap();
        let failure = DataDir::open(&path, None, None, 1, [1, 2]).unwrap_err();
        assert_eq!(failure.code(), SqlState::FormatVersion);
        assert!(failure.message().contains("format version 99"));
        let (lines, _) = made.split_once("crc32c").unwrap();
        for format in 1..OLDEST_FORMAT {
            let older = lines.replace(&format!("format = {FORMAT}"), &format!("format = {format}"));
            let older = older.clone() + &sum_line(&older);
            fs::write(path.join("manifest"), &older).unwrap();
            let failure = DataDir::open(&path, None, None, 1, [1, 2]).unwrap_err();
            assert_eq!(failure.code(), SqlState::FormatVersion);
            assert_eq!(failure.hint(), Some(OTHER_FORMAT_HINT));
            assert_eq!(fs::read_to_string(path.join("manifest")).unwrap(), older);
        }
        let odd = lines.replace("extents = 65536", "extents = 3");
        assert_ne!(odd, lines);
        fs::write(path.join("manifest"), odd.clone() + &sum_line(&odd)).unwrap();
        let failure = DataDir::open(&path, None, None, 1, [1, 2]).unwrap_err();
        assert_eq!(failure.code(), SqlState::DataCorrupted);
        fs::write(path.join("manifest"), "nonsense").unwrap();
        let failure = DataDir::open(&path, None, None, 1, [1, 2]).unwrap_err();
        assert_eq!(failure.code(), SqlState::DataCorrupted);
        fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn no_changed_bit_of_a_manifest_is_missed() {
        let path = fresh("bits");
        let made = DataDir::open(&path, None, None, 1, [1, 2]).unwrap();
        let text = fs::read(path.join("manifest")).unwrap();
        assert_eq!(text, made.text.as_bytes());
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let failure = read_manifest(&path, &String::from_utf8_lossy(&bytes));
            let code = failure.map_err(|failure| failure.code());
            assert_eq!(code, Err(SqlState::DataCorrupted), "bit {bit}");
        }
        fs::remove_dir_all(&path).unwrap();
    }
}
