//! Sealed values: authenticated encryption of bytes that are written once and read whole.
//!
//! | at | size | field |
//! |---:|---:|---|
//! | 0 | 8 | magic and version, `NDBENC01` |
//! | 8 | 8 | id of the key |
//! | 16 | 32 | random salt |
//! | 48 | | AES-256-GCM of the content, then its tag of 16 bytes |
//!
//! HKDF derives a key for each value from the salt, so the nonce is always zero. The **context** is authenticated and not
//! stored. It says what the value is, so that one value cannot stand in for another.

use std::ops::Range;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use zeroize::Zeroizing;

use crate::key::{KEY_BYTES, Key, KeyId, random};

const MAGIC: &[u8] = b"NDBENC01";
const KEY_ID: Range<usize> = 8..16;
const SALT: Range<usize> = 16..48;
const TAG_BYTES: usize = 16;

/// Returns the id of the key that has sealed these bytes, or `None` if they do not begin like a sealed value.
pub fn sealed_by(bytes: &[u8]) -> Option<KeyId> {
    let is_sealed = bytes.starts_with(MAGIC) && bytes.len() > SALT.end;
    is_sealed.then(|| KeyId(bytes[KEY_ID].try_into().expect("an id has 8 bytes")))
}

impl Key {
    fn of_value(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, &self.derive::<KEY_BYTES>(salt, MAGIC)[..]);
        let key = LessSafeKey::new(key.expect("the length is valid"));
        (key, Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }

    /// Encrypts `content`, and appends the result to `out`. It is 64 bytes longer. Panics above 64 GiB.
    pub fn seal(&self, context: &[u8], content: &[u8], mut out: Vec<u8>) -> Vec<u8> {
        let salt: [u8; 32] = random();
        out.reserve(SALT.end + content.len() + TAG_BYTES);
        let start = out.len() + SALT.end;
        for part in [MAGIC, &self.id().0[..], &salt[..], content] {
            out.extend_from_slice(part);
        }
        let (cipher, nonce) = self.of_value(&salt);
        let tag = cipher.seal_in_place_separate_tag(nonce, Aad::from(context), &mut out[start..]);
        out.extend_from_slice(tag.expect("the length is valid").as_ref());
        out
    }

    /// Decrypts a sealed value. Returns `None` if it has another key or another context, or if it was changed.
    pub fn open(&self, context: &[u8], mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        sealed_by(&sealed).filter(|id| *id == self.id())?;
        let (cipher, nonce) = self.of_value(&sealed[SALT]);
        let content = cipher.open_within(nonce, Aad::from(context), &mut sealed, SALT.end..);
        let len = content.ok()?.len();
        sealed.truncate(len);
        Some(sealed)
    }

    /// Seals another key, as [`Key::seal`] does.
    pub fn seal_key(&self, context: &[u8], key: &Key, out: Vec<u8>) -> Vec<u8> {
        self.seal(context, key.bytes(), out)
    }

    /// The inverse of [`Key::seal_key`].
    pub fn open_key(&self, context: &[u8], sealed: &[u8]) -> Option<Key> {
        Key::from_bytes(&Zeroizing::new(self.open(context, sealed.to_vec())?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unchanged_value_is_opened() {
        let key = Key::random();
        let sealed = key.seal(b"a", b"secret", Vec::new());
        assert_eq!(sealed_by(&sealed), Some(key.id()));
        assert_eq!(key.open(b"a", sealed.clone()).unwrap(), b"secret");
        assert_ne!(sealed, key.seal(b"a", b"secret", Vec::new()));
        assert_eq!(Key::random().open(b"a", sealed.clone()), None);
        assert_eq!(key.open(b"b", sealed.clone()), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(key.open(b"a", changed), None);
            assert_eq!(key.open(b"a", sealed[..at].to_vec()), None);
        }
    }

    /// The value is from Python's `cryptography`.
    #[test]
    fn values_follow_the_format() {
        let sealed = concat!(
            "4e4442454e433031cabf582082db256e03030303030303030303030303030303030303",
            "030303030303030303030303035a318343f7e91df55e7f357953d3ed7391e42e872bc2"
        );
        let key = Key::from_bytes(&[1; KEY_BYTES]).unwrap();
        let content = key.open(b"a", hex::decode(sealed).unwrap());
        assert_eq!(content.unwrap(), b"secret");
    }
}
