//! A key of 256 bits, its public id, and the derivation of other keys from it.

use std::fmt;
use std::num::NonZeroU16;
use std::sync::Arc;

use argon2::{Algorithm, Argon2, Block, Params, Version};
use ring::{hkdf, hmac};
use zeroize::Zeroizing;

pub(crate) const KEY_BYTES: usize = 32;

/// The lanes of Argon2id. They are computed one after the other.
const LANES: u32 = 4;

/// What one guess of a passphrase costs, and so also one start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cost {
    /// How often the memory is filled.
    pub passes: NonZeroU16,
    pub memory_mib: NonZeroU16,
}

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

    /// Derives a key with Argon2id (RFC 9106). The passphrase must be shorter than 4 GB.
    pub fn from_passphrase(passphrase: &[u8], salt: &[u8; 16], cost: Cost) -> Key {
        let memory_kib = u32::from(cost.memory_mib.get()) << 10;
        let params = Params::new(memory_kib, u32::from(cost.passes.get()), LANES, None);
        let params = params.expect("every cost is valid");
        // The key can be computed from these blocks, so they are erased too.
        let mut memory = Zeroizing::new(vec![Block::new(); params.block_count()]);
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into_with_memory(passphrase, salt, &mut bytes[..], &mut memory[..])
            .expect("the lengths are valid");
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

    /// The expected values are from Python's `hmac` and `cryptography`.
    #[test]
    fn ids_and_passphrases_follow_the_format() {
        let key = Key::from_bytes(&[1; KEY_BYTES]).unwrap();
        assert_eq!(key.id().to_string(), "cabf582082db256e");
        let [passes, memory_mib] = [3, 2].map(|number| NonZeroU16::new(number).unwrap());
        let derived = Key::from_passphrase(b"open sesame", &[2; 16], Cost { passes, memory_mib });
        assert_eq!(
            *derived.to_hex(),
            "0b779f8ce53bb692ba1d3052a04afaf54c1833549fa51a4f4d26c9b3ddef88b8"
        );
    }
}
