//! A key of 256 bits, its public id, and the derivation of other keys from it.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use ring::{hkdf, hmac, pbkdf2};
use zeroize::Zeroizing;

pub(crate) const KEY_BYTES: usize = 32;

/// Names a key without revealing it. It is shown as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyId(pub(crate) [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// A secret key. Clones share its bytes, which are erased when the last one is dropped. `Debug` shows only the id (K3).
#[derive(Clone)]
pub struct Key {
    bytes: Arc<Zeroizing<[u8; KEY_BYTES]>>,
    id: KeyId,
}

/// Returns bytes from the operating system's random number generator. Panics if there is none.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system has random numbers");
    bytes
}

/// The length of a derived key, in bytes.
struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

impl Key {
    fn new(bytes: Zeroizing<[u8; KEY_BYTES]>) -> Key {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &bytes[..]), b"key id");
        let id = tag.as_ref().first_chunk().expect("a tag has 32 bytes");
        Key {
            id: KeyId(*id),
            bytes: Arc::new(bytes),
        }
    }

    pub fn random() -> Key {
        Key::new(Zeroizing::new(random()))
    }

    /// Returns `None` unless there are exactly 32 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Key> {
        Some(Key::new(Zeroizing::new(bytes.try_into().ok()?)))
    }

    /// Returns `None` unless there are exactly 64 hexadecimal digits.
    pub fn from_hex(digits: &[u8]) -> Option<Key> {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        hex::decode_to_slice(digits, &mut bytes[..]).ok()?;
        Some(Key::new(bytes))
    }

    /// Derives a key with PBKDF2-HMAC-SHA-512 (RFC 8018). The time grows with `iterations`.
    pub fn from_passphrase(passphrase: &[u8], salt: &[u8], iterations: NonZeroU32) -> Key {
        let (mut bytes, hash) = (Zeroizing::new([0; KEY_BYTES]), pbkdf2::PBKDF2_HMAC_SHA512);
        pbkdf2::derive(hash, iterations, salt, passphrase, &mut bytes[..]);
        Key::new(bytes)
    }

    /// Returns the secret itself, as 64 hexadecimal digits.
    pub fn to_hex(&self) -> Zeroizing<String> {
        Zeroizing::new(hex::encode(self.bytes()))
    }

    pub fn id(&self) -> KeyId {
        self.id
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..]
    }

    /// Derives a key of `N` bytes with HKDF-SHA-256 (RFC 5869). Each use has its own `purpose`.
    pub(crate) fn derive<const N: usize>(&self, salt: &[u8], purpose: &[u8]) -> Zeroizing<[u8; N]> {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(self.bytes());
        let (mut derived, info) = (Zeroizing::new([0; N]), [purpose]);
        let expanded = secret.expand(&info, Length(N));
        let filled = expanded.and_then(|expanded| expanded.fill(&mut derived[..]));
        filled.expect("the length is valid");
        derived
    }
}

/// Compares the ids, so the time reveals nothing about the keys.
impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.id == other.id
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_64_digits_are_a_key() {
        let key = Key::random();
        let digits = key.to_hex();
        assert_eq!(Key::from_hex(digits.as_bytes()), Some(key.clone()));
        assert_eq!(Key::from_hex(&digits.as_bytes()[2..]), None);
        assert_eq!(Key::from_hex(&[b'g'; 64]), None);
        assert_ne!(key, Key::random());
        assert_eq!(format!("{key:?}"), format!("Key({})", key.id()));
    }

    /// The expected values are from Python's `hmac` and `hashlib`.
    #[test]
    fn ids_and_passphrases_follow_the_format() {
        let key = Key::from_bytes(&[1; KEY_BYTES]).unwrap();
        assert_eq!(key.id().to_string(), "cabf582082db256e");
        let derived = Key::from_passphrase(b"open sesame", &[2; 16], NonZeroU32::new(3).unwrap());
        assert_eq!(
            *derived.to_hex(),
            "04c6e7e5026db83ff7114751d7f4d34ee208b6d7e0664030e580a6f80b575db7"
        );
    }
}
