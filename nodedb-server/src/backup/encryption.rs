//! Encrypts every file of a backup, its lists included, with a key that the operator keeps.
//!
//! Each file is a sealed value of `nodedb_encryption`. Its name is the context, so one file cannot stand in for another.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_bridge::reloadable::Reloadable;
use nodedb_data::backup::contents::{CONTENTS, CONTENTS_COPY};
use nodedb_data::backup::damaged;
use nodedb_data::backup::objects::{Object, Objects};
use nodedb_encryption::{Key, KeyId, sealed_by};
use nodedb_types::{Failure, Result, SqlState};

use crate::data_dir::key::{DirectoryKey, Secret, read_keys};

/// The operator's keys for backups. The first one encrypts, and all decrypt. Without any, backups are not encrypted.
#[derive(Clone, Default)]
pub struct Keys {
    all: Reloadable<Vec<Key>>,
    /// The data directory is encrypted, so no plain backup may be written (K4).
    is_required: bool,
    /// A main list was read whose key is not the first.
    has_met_older: Arc<AtomicBool>,
}

impl Keys {
    /// Reads a file in which each line is a key of 64 hexadecimal digits. Fails with 22023 if it has anything else.
    pub fn read(file: Option<&Path>) -> Result<Keys> {
        let all = file.map(read_keys).transpose()?.unwrap_or_default();
        Ok(Keys {
            all: all.into(),
            ..Keys::default()
        })
    }

    /// Returns the keys with which a node writes backups: those in `file`, or else the master keys of its directory. These
    /// follow a rotation.
    pub(crate) fn of_node(file: Option<&Path>, key: Option<&DirectoryKey>) -> Result<Keys> {
        match (file, key) {
            (None, Some(key)) => Ok(Keys {
                all: key.masters().clone(),
                is_required: true,
                ..Keys::default()
            }),
            _ => Keys::read(file),
        }
    }

    /// Returns the keys with which a node that has this secret writes backups, unless it has a key file for them.
    pub fn of_secret(secret: &Secret) -> Keys {
        Keys {
            all: secret.keys().to_vec().into(),
            is_required: true,
            ..Keys::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.get().is_empty()
    }

    pub(super) fn ids(&self) -> Vec<KeyId> {
        self.all.get().iter().map(Key::id).collect()
    }

    /// Whether a backup was read that was last written before the first key became the first.
    pub(super) fn has_met_older(&self) -> bool {
        self.has_met_older.load(Ordering::Relaxed)
    }

    /// Fails with 55000 if a backup would be plain although its data directory is encrypted (K4).
    pub fn check_writable(&self) -> Result<()> {
        if !(self.is_required && self.is_empty()) {
            return Ok(());
        }
        let message = "a data directory with a passphrase needs a key for its backups";
        Err(
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
                "Start the node with --backup-key-file, or with the option backup_key_file.",
            ),
        )
    }

    fn encrypt(&self, name: &str, bytes: Vec<u8>) -> Result<Vec<u8>> {
        match self.all.get().first() {
            Some(key) => Ok(key.seal(name.as_bytes(), &bytes, Vec::new())),
            None => self.check_writable().map(|()| bytes),
        }
    }

    /// Returns the id that a file names as its key, unless it is plain or that key is here.
    fn lacks_key_of(&self, bytes: &[u8]) -> Option<KeyId> {
        sealed_by(bytes).filter(|id| !self.ids().contains(id))
    }

    /// The error says what is wrong with the file.
    fn decrypt(&self, name: &str, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
        let keys = self.all.get();
        let id = match (sealed_by(&bytes), keys.is_empty()) {
            (None, true) => return Ok(bytes),
            (Some(_), true) => {
                return Err(
                    "it is encrypted; specify its key with --key-file or --backup-key-file"
                        .to_owned(),
                );
            }
            // Otherwise anybody who can write to the storage could supply the content.
            (None, false) => return Err("it is not encrypted, but a key was specified".to_owned()),
            (Some(id), false) => id,
        };
        if name == CONTENTS && keys[0].id() != id {
            self.has_met_older.store(true, Ordering::Relaxed);
        }
        let key = keys.iter().find(|key| key.id() == id);
        let key =
            key.ok_or_else(|| format!("it is encrypted with another key, whose id is {id}"))?;
        key.open(name.as_bytes(), bytes)
            .ok_or_else(|| "its checksum is wrong".to_owned())
    }
}

/// Storage whose files are encrypted if there is a key.
pub(super) struct Encrypted {
    stored: Box<dyn Objects>,
    keys: Keys,
}

impl Encrypted {
    pub fn new(stored: Box<dyn Objects>, keys: Keys) -> Encrypted {
        Encrypted { stored, keys }
    }

    /// Whether a file with an unknown key shows that the operator's key is missing or wrong (K2). Damage can change the id of a
    /// key too. So only a main list does, and only if the other one is missing or has an unknown key as well.
    fn shows_wrong_key(&self, name: &str) -> Result<bool> {
        let other = match name {
            CONTENTS => CONTENTS_COPY,
            CONTENTS_COPY => CONTENTS,
            _ => return Ok(false),
        };
        let other = self.stored.get(other, None)?;
        Ok(other.is_none_or(|list| self.keys.lacks_key_of(&list.bytes).is_some()))
    }
}

impl Objects for Encrypted {
    fn location(&self) -> &Path {
        self.stored.location()
    }

    fn token(&self) -> Result<Option<u64>> {
        self.stored.token()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Object>> {
        // A later piece of a shard's file may begin with any bytes, also with the magic.
        let is_plain = self.keys.is_empty() && !name.starts_with(CONTENTS);
        let Object { bytes, version } = match self.stored.get(name, range)? {
            Some(object) if !is_plain => object,
            other => return Ok(other),
        };
        let lacks_key = self.keys.lacks_key_of(&bytes).is_some();
        let damage = match self.keys.decrypt(name, bytes) {
            Ok(bytes) => return Ok(Some(Object { bytes, version })),
            Err(what) => damaged(&self.location().join(name), what),
        };
        if !(lacks_key && self.shows_wrong_key(name)?) {
            return Err(damage);
        }
        let code = if self.keys.is_empty() {
            SqlState::InvalidAuthorization
        } else {
            SqlState::InvalidPassword
        };
        Err(Failure::new(code, damage.message().to_owned()))
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.stored.put(name, self.keys.encrypt(name, bytes)?)
    }

    fn replace(&self, name: &str, bytes: Vec<u8>, version: Option<&str>) -> Result<String> {
        self.stored
            .replace(name, self.keys.encrypt(name, bytes)?, version)
    }

    fn overwrite(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.stored.overwrite(name, self.keys.encrypt(name, bytes)?)
    }

    fn versions(&self) -> Result<std::collections::BTreeMap<String, String>> {
        self.stored.versions()
    }

    fn list(&self) -> Result<Vec<String>> {
        self.stored.list()
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        self.stored.delete(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_node_writes_nothing_plain() {
        let keys = Keys::of_secret(&Secret::passphrase(b"open sesame".to_vec()).unwrap());
        let refused = keys.encrypt("a", b"secret".to_vec()).unwrap_err();
        assert_eq!(refused.code(), SqlState::ObjectNotInPrerequisiteState);
    }

    #[test]
    fn a_wrong_key_is_no_damage_and_damage_is_no_wrong_key() {
        let (dir, key) = (nodedb_testing::TempDir::new("backup-key"), Key::random());
        let write = |name: &str, flipped: u8| {
            let mut bytes = key.seal(name.as_bytes(), b"list", Vec::new());
            bytes[8] ^= flipped;
            std::fs::write(dir.0.join(name), bytes).unwrap();
        };
        let refusal = |all: Vec<Key>| {
            let location = nodedb_files::location::Location::Local(dir.0.clone());
            let storage = super::super::Storage::new(location, Keys::of_secret(&Secret::Keys(all)));
            storage
                .for_reading()
                .unwrap()
                .get(CONTENTS, None)
                .err()
                .unwrap()
        };
        write(CONTENTS, 0);
        write(CONTENTS_COPY, 0);
        assert_eq!(refusal(Vec::new()).code(), SqlState::InvalidAuthorization);
        let wrong = refusal(vec![Key::random()]);
        assert_eq!(wrong.code(), SqlState::InvalidPassword);
        assert!(wrong.message().contains(&key.id().to_string()));
        write(CONTENTS, 1);
        assert_eq!(refusal(vec![key.clone()]).code(), SqlState::DataCorrupted);
    }

    #[test]
    fn only_the_unchanged_file_is_decrypted() {
        let key = |byte: &u8| Key::from_bytes(&[*byte; 32]).unwrap();
        let keys = |all: &[u8]| Keys::of_secret(&Secret::Keys(all.iter().map(key).collect()));
        let stored = keys(&[1]).encrypt("a", b"secret".to_vec()).unwrap();
        assert_eq!(
            keys(&[2, 1]).decrypt("a", stored.clone()).unwrap(),
            b"secret"
        );
        assert!(keys(&[2]).decrypt("a", stored.clone()).is_err());
        assert!(keys(&[1]).decrypt("b", stored.clone()).is_err());
        for at in 0..stored.len() {
            let mut changed = stored.clone();
            changed[at] ^= 1;
            assert!(keys(&[1]).decrypt("a", changed).is_err());
            assert!(keys(&[1]).decrypt("a", stored[..at].to_vec()).is_err());
        }
    }
}
