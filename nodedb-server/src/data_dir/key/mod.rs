//! The data key of an encrypted data directory: its creation, its unlocking, and the rotation of its master key.
//!
//! 1. A new directory gets a random **data key**, which encrypts its files and never changes. The operator's **master key**
//!    seals it in the file `data-key` and in a copy. Then the manifest is written, with the id of the data key.
//! 2. [`DirectoryKey::unlock`] comes before the lock and before any other file is read. So a missing or wrong key changes no
//!    byte, and never looks like damage (K2).
//! 3. A rotation seals the data key again, and replaces one file after the other. Either file unlocks the directory, so
//!    after a crash the old or the new master key does.
//! 4. A start finishes or undoes such a rotation, and replaces a lost or damaged file.

mod file;
mod reload;
mod source;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::reloadable::Reloadable;
use nodedb_data::verify::Findings;
use nodedb_encryption::Zeroizing;
use nodedb_types::{Failure, Result, SqlState};

pub use file::KeyFile;
pub use nodedb_encryption::{Key, StreamCipher};
pub(crate) use reload::KeyReloader;
pub(crate) use source::read_keys;
pub use source::{KeySource, Secret};

use super::{Manifest, io, replace_file, stored_manifest, take_lock};

/// The files with the sealed data key, in the order in which they are written.
pub const NAMES: [&str; 2] = ["data-key", "data-key.copy"];

/// The unlocked data key of a directory. Clones follow the rotations of its master key.
#[derive(Clone)]
pub struct DirectoryKey {
    data: Key,
    /// The lock is held while the files are written.
    sealing: Arc<Mutex<Sealing>>,
    /// The master keys of the present secret, for backups.
    masters: Reloadable<Vec<Key>>,
}

struct Sealing {
    /// It opens `file`.
    secret: Secret,
    file: KeyFile,
}

/// Returns the data key for the layers below, or `None` for a plain directory.
pub fn data_key(key: Option<&DirectoryKey>) -> Option<&Key> {
    key.map(DirectoryKey::data)
}

/// Returns what the manifest of a directory with this key has as `data_key`.
pub(crate) fn manifest_id(key: Option<&Key>) -> Option<String> {
    key.map(|key| key.id().to_string())
}

/// Reads the undamaged key files, without duplicates. It needs no key and no lock. A plain directory has none.
pub fn stored_files(dir: &Path) -> Result<Vec<KeyFile>> {
    let (mut files, mut unreadable) = (Vec::new(), None);
    for path in NAMES.map(|name| dir.join(name)) {
        match fs::read(&path) {
            Ok(bytes) => files.extend(KeyFile::decode(bytes)),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Err(e) => unreadable = Some(io("cannot read", &path, &e)),
        }
    }
    files.dedup();
    unreadable
        .filter(|_| files.is_empty())
        .map_or(Ok(files), Err)
}

/// Reports each of the two files that is missing or damaged. A start would replace it.
pub(crate) fn check_files(dir: &Path, findings: &mut Findings) {
    for path in NAMES.map(|name| dir.join(name)) {
        match fs::read(&path).map(KeyFile::decode) {
            Ok(Some(_)) => {}
            Ok(None) => findings.add(&path, "the file is damaged"),
            Err(e) if e.kind() == ErrorKind::NotFound => findings.add(&path, "the file is missing"),
            Err(e) => findings.add(&path, e),
        }
    }
}

/// Gives a locked directory without data its key, or makes it plain. An interrupted attempt may have left another key.
pub(crate) fn prepare(dir: &Path, key: Option<&DirectoryKey>) -> Result<()> {
    if let Some(key) = key {
        return key.store(dir);
    }
    for path in NAMES.map(|name| dir.join(name)) {
        match fs::remove_file(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            Err(e) => return Err(io("cannot remove", &path, &e)),
            Ok(()) => super::sync_parent(&path)?,
        }
    }
    Ok(())
}

/// Fails with 55000 unless the directory with this manifest is encrypted with `key`, or is plain and there is none.
pub(crate) fn require(dir: &Path, manifest: &Manifest, key: Option<&DirectoryKey>) -> Result<()> {
    if manifest.data_key == manifest_id(data_key(key)) {
        return Ok(());
    }
    let message = format!("the manifest of {} names another data key", dir.display());
    Err(Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        message,
    ))
}

/// Whether `dir` has a readable manifest, and is encrypted with `key`, or is plain and there is none.
pub(crate) fn is_key_of(dir: &Path, key: Option<&DirectoryKey>) -> bool {
    matches!(stored_manifest(dir), Ok(Some(manifest)) if require(dir, &manifest, key).is_ok())
}

/// Seals the data key of a stopped directory and of the forks inside it with `new`, and returns the new file. Fails as
/// [`DirectoryKey::unlock`] does, and with 55006 if a server has the directory open.
pub fn rotate(dir: &Path, old: Option<&Secret>, new: Secret) -> Result<KeyFile> {
    let key = DirectoryKey::unlock(dir, old)?.ok_or_else(|| not_encrypted(dir, ""))?;
    let _lock = take_lock(dir).map_err(|failure| match failure.code() {
        SqlState::ObjectInUse => failure.with_hint(
            "Stop that process. Or put the new key into the first line of its key file, and reload it.",
        ),
        _ => failure,
    })?;
    key.seal(dir, new)?;
    store_in_forks(&key, &dir.join(super::fork::FOLDER)).map_err(|failure| {
        failure.with_hint("The directory has the new key, but a fork has the old one. Rotate again, from the new key.")
    })?;
    Ok(key.file())
}

/// A fork has the data key of its source. With a fork's file, the old master key would go on opening the source.
fn store_in_forks(key: &DirectoryKey, folder: &Path) -> Result<()> {
    let entries = match fs::read_dir(folder) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|e| io("cannot read", folder, &e))?,
    };
    for entry in entries {
        let fork = entry.map_err(|e| io("cannot read", folder, &e))?.path();
        if is_key_of(&fork, Some(key)) {
            key.store(&fork)?;
        }
    }
    Ok(())
}

fn not_encrypted(dir: &Path, but: &str) -> Failure {
    let message = format!("{} is not encrypted{but}", dir.display());
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
        "To encrypt existing data, make a backup and restore it with a key. In a cluster, replace one node at a time.",
    )
}

fn missing(dir: &Path, file: &KeyFile) -> Failure {
    let message = format!("{} is encrypted, and no key was specified", dir.display());
    Failure::new(SqlState::InvalidAuthorization, message).with_hint(if file.has_passphrase() {
        "Specify its passphrase with --passphrase-file, or with the option passphrase of an embedded node."
    } else {
        "Specify its key with --key-file or --key-command, or with the option key_file of an embedded node."
    })
}

fn wrong(dir: &Path, file: &KeyFile, secret: &Secret) -> Failure {
    let given = Vec::from_iter(secret.keys().iter().map(|key| key.id().to_string())).join(", ");
    let (what, detail) = match (secret, file.has_passphrase()) {
        (Secret::Passphrase(_), true) => ("passphrase", "It needs another passphrase.".to_owned()),
        (Secret::Passphrase(_), false) => (
            "passphrase",
            format!("It needs the key with the id {}.", file.master),
        ),
        (Secret::Keys(_), true) => ("key", "It needs a passphrase.".to_owned()),
        (Secret::Keys(_), false) => (
            "key",
            format!("It needs the key with the id {}, not {given}.", file.master),
        ),
    };
    let message = format!("the {what} does not open {}", dir.display());
    Failure::new(SqlState::InvalidPassword, message).with_detail(detail)
}

fn lost(dir: &Path, what: &str) -> Failure {
    let message = format!("{} and its copy {what}", dir.join(NAMES[0]).display());
    Failure::new(SqlState::DataCorrupted, message).with_hint(
        "Put back one of them from a copy of this directory, or restore a backup. The data cannot be read without it.",
    )
}

impl DirectoryKey {
    /// Creates the data key of a new directory. It writes nothing.
    pub fn create(secret: &Secret) -> DirectoryKey {
        let data = Key::random();
        DirectoryKey::new(KeyFile::seal(secret, &data), data, secret)
    }

    fn new(file: KeyFile, data: Key, secret: &Secret) -> DirectoryKey {
        let (masters, secret) = (secret.keys().to_vec().into(), secret.clone());
        DirectoryKey {
            data,
            sealing: Arc::new(Mutex::new(Sealing { secret, file })),
            masters,
        }
    }

    /// Unlocks an existing data directory, without changing it. Returns `None` for a plain one without a secret.
    ///
    /// Fails with 28000 if the secret is missing, with 28P01 if it is wrong, with 55000 if the directory is plain but there is
    /// a secret, and with XX001 if both files with the data key are lost.
    pub fn unlock(dir: &Path, secret: Option<&Secret>) -> Result<Option<DirectoryKey>> {
        // A node that is joining a cluster has no manifest yet. A damaged one is reported when it is needed.
        let manifest = stored_manifest(dir);
        let (is_encrypted, id) = match &manifest {
            Ok(Some(manifest)) => (manifest.data_key.is_some(), manifest.data_key.clone()),
            _ => (NAMES.iter().any(|name| dir.join(name).exists()), None),
        };
        if !is_encrypted {
            return match secret {
                None => Ok(None),
                Some(_) => manifest.and(Err(not_encrypted(dir, ", but a key was specified"))),
            };
        }
        let files = stored_files(dir)?;
        let Some(first) = files.first() else {
            return Err(lost(dir, "are damaged or missing"));
        };
        let secret = secret.ok_or_else(|| missing(dir, first))?;
        let mut failure = wrong(dir, first, secret);
        for file in &files {
            match file.open(secret) {
                Some(data) if id.is_none() || id == manifest_id(Some(&data)) => {
                    return Ok(Some(DirectoryKey::new(file.clone(), data, secret)));
                }
                Some(_) => failure = lost(dir, "belong to another data directory"),
                None => {}
            }
        }
        Err(failure)
    }

    /// The key that encrypts the directory's files.
    pub fn data(&self) -> &Key {
        &self.data
    }

    pub(crate) fn masters(&self) -> &Reloadable<Vec<Key>> {
        &self.masters
    }

    fn sealing(&self) -> MutexGuard<'_, Sealing> {
        self.sealing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The data key as it is sealed now.
    pub fn file(&self) -> KeyFile {
        self.sealing().file.clone()
    }

    /// Durably writes the sealed data key and its copy into a directory, unless they are there already. Fails with 55000 if its
    /// manifest names another data key or none, because that key would be lost.
    pub fn store(&self, dir: &Path) -> Result<()> {
        self.store_as(dir, &self.sealing())
    }

    fn store_as(&self, dir: &Path, sealing: &Sealing) -> Result<()> {
        if let Ok(Some(manifest)) = stored_manifest(dir) {
            require(dir, &manifest, Some(self))?;
        }
        write_files(dir, &sealing.file)
    }

    /// Stores the key in `dir`, and returns an option of `ndb serve` and the contents of the file that it names. With them
    /// another process opens `dir`, also if a rotation comes in between. The file should be a pipe (K3), which may stay open.
    pub fn for_child(&self, dir: &Path) -> Result<(&'static str, Zeroizing<Vec<u8>>)> {
        let sealing = self.sealing();
        self.store_as(dir, &sealing)?;
        let lines = |line: &[u8]| Zeroizing::new([line, &b"\n\n"[..]].concat());
        Ok(match &sealing.secret {
            Secret::Passphrase(text) => ("--passphrase-file", lines(text)),
            Secret::Keys(keys) => {
                let key = keys.iter().find(|key| key.id() == sealing.file.master);
                let digits = key.expect("the secret opens the file").to_hex();
                ("--key-file", lines(digits.as_bytes()))
            }
        })
    }

    /// Makes the files of a directory that was just locked agree with the secret that has unlocked it. A failure is only
    /// logged, because a full disk must not prevent a start (N1).
    pub(crate) fn refresh(&self, dir: &Path) {
        let secret = self.sealing().secret.clone();
        let refreshed = match secret {
            Secret::Keys(_) => self.adopt(dir, secret),
            Secret::Passphrase(_) => self.store(dir),
        };
        if let Err(failure) = refreshed {
            let hint = "Keep all lines of the key file, and reload or restart the server later.";
            tracing::warn!(hint, "the data key was not stored again: {failure}");
        }
    }

    /// Switches to the reloaded master keys, and rotates if the first one is new.
    ///
    /// Fails with 28P01 if they lack the present one. The key source may then be the wrong one, whose key nobody keeps.
    fn adopt(&self, dir: &Path, secret: Secret) -> Result<()> {
        let (file, keys) = (self.file(), secret.keys());
        match keys.iter().position(|key| key.id() == file.master) {
            None => Err(wrong(dir, &file, &secret)
                .with_hint("Put the new key into the first line, and keep the old one below it.")),
            Some(0) => self.switch(dir, secret, file),
            Some(_) => self.seal(dir, secret),
        }
    }

    fn seal(&self, dir: &Path, secret: Secret) -> Result<()> {
        let file = KeyFile::seal(&secret, &self.data);
        let key = file.master.to_string();
        self.switch(dir, secret, file)?;
        tracing::info!(key, "the master key was rotated");
        Ok(())
    }

    /// The metric names the new master key only when both files are durable. Only backups need the old one then.
    fn switch(&self, dir: &Path, secret: Secret, file: KeyFile) -> Result<()> {
        let mut sealing = self.sealing();
        write_files(dir, &file)?;
        self.masters.set(Arc::new(secret.keys().to_vec()));
        *sealing = Sealing { secret, file };
        Ok(())
    }
}

/// Each file is replaced atomically, so one that was whole stays whole.
fn write_files(dir: &Path, file: &KeyFile) -> Result<()> {
    for name in NAMES {
        if !fs::read(dir.join(name)).is_ok_and(|stored| stored == file.bytes()) {
            replace_file(dir, name, file.bytes())?;
        }
    }
    Ok(())
}

impl fmt::Debug for DirectoryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.data, f)
    }
}
