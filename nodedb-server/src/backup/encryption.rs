//! Encrypts every file of a backup, its lists included, with a key that the operator keeps.
//!
//! | at | size | field |
//! |---:|---:|---|
//! | 0 | 8 | magic and version, `NDBENC01` |
//! | 8 | 8 | id of the operator's key |
//! | 16 | 32 | random salt |
//! | 48 | | AES-256-GCM of the content, then its tag of 16 bytes |
//!
//! HKDF-SHA-256 derives a key for each file from the salt, so the nonce is always zero. The file's name is authenticated, so
//! one file cannot stand in for another.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use nodedb_data::backup::damaged;
use nodedb_data::backup::objects::{Object, Objects};
use nodedb_types::{Failure, Result, SqlState};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::{hkdf, hmac};

const MAGIC: &[u8] = b"NDBENC01";
const KEY_ID: Range<usize> = 8..16;
const SALT: Range<usize> = 16..48;

struct Key([u8; 32]);

impl Key {
    fn id(&self) -> Vec<u8> {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"key id");
        tag.as_ref()[..KEY_ID.len()].to_vec()
    }

    fn of_file(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[MAGIC], &AES_256_GCM);
        let key = LessSafeKey::new(key.expect("the length is valid").into());
        (key, Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }
}

/// The operator's keys for backups. The first one encrypts, and all decrypt. Without any, backups are not encrypted.
#[derive(Clone, Default)]
pub struct Keys(Arc<[Key]>);

impl Keys {
    /// Reads a file in which each line is a key of 64 hexadecimal digits. Fails with 22023 if it has anything else.
    pub fn read(file: Option<&Path>) -> Result<Keys> {
        let Some(file) = file else {
            return Ok(Keys::default());
        };
        let text = std::fs::read(file).map_err(|e| crate::data_dir::io("cannot read", file, &e))?;
        let key = |word: &str| hex::decode(word).ok()?.try_into().ok().map(Key);
        let keys: Option<Arc<[Key]>> = String::from_utf8_lossy(&text)
            .split_whitespace()
            .map(key)
            .collect();
        keys.filter(|keys| !keys.is_empty())
            .map(Keys)
            .ok_or_else(|| {
                let message = format!(
                    "{} does not contain keys of 64 hexadecimal digits",
                    file.display()
                );
                Failure::new(SqlState::InvalidParameterValue, message)
                    .with_hint("Create a key with openssl rand -hex 32.")
            })
    }

    fn encrypt(&self, name: &str, bytes: Vec<u8>) -> Result<Vec<u8>> {
        let Some(key) = self.0.first() else {
            return Ok(bytes);
        };
        let salt: [u8; 32] = nodedb_transaction::random::random()?;
        let (mut bytes, (cipher, nonce)) = (bytes, key.of_file(&salt));
        let tag = cipher.seal_in_place_separate_tag(nonce, Aad::from(name), &mut bytes);
        let tag = tag.map_err(|_| Failure::internal("a file is too large to be encrypted"))?;
        Ok([MAGIC, &key.id()[..], &salt[..], &bytes[..], tag.as_ref()].concat())
    }

    /// The error says what is wrong with the file.
    fn decrypt(&self, name: &str, mut bytes: Vec<u8>) -> Result<Vec<u8>, &'static str> {
        match (
            bytes.starts_with(MAGIC) && bytes.len() > SALT.end,
            self.0.is_empty(),
        ) {
            (false, true) => return Ok(bytes),
            (true, true) => return Err("it is encrypted; specify its key with --backup-key-file"),
            // Otherwise anybody who can write to the storage could supply the content.
            (false, false) => return Err("it is not encrypted, but a key was specified"),
            (true, false) => {}
        }
        let key = self.0.iter().find(|key| key.id() == bytes[KEY_ID]);
        let (cipher, nonce) = key
            .ok_or("it is encrypted with another key")?
            .of_file(&bytes[SALT]);
        let plain = cipher.open_within(nonce, Aad::from(name), &mut bytes, SALT.end..);
        let len = plain.map_err(|_| "its checksum is wrong")?.len();
        bytes.truncate(len);
        Ok(bytes)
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
        let is_plain =
            self.keys.0.is_empty() && !name.starts_with(nodedb_data::backup::contents::CONTENTS);
        match self.stored.get(name, range)? {
            Some(Object { bytes, version }) if !is_plain => match self.keys.decrypt(name, bytes) {
                Ok(bytes) => Ok(Some(Object { bytes, version })),
                Err(what) => Err(damaged(&self.location().join(name), what)),
            },
            other => Ok(other),
        }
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
    fn only_the_unchanged_file_is_decrypted() {
        let keys = |all: &[u8]| Keys(all.iter().map(|byte| Key([*byte; 32])).collect());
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
