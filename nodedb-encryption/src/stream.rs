//! Encrypts a file that is written once with AES-256-CTR, under a key that no other file has.

use aes::Aes256;
use ctr::Ctr128BE;
use ctr::cipher::{KeyIvInit, StreamCipher as _, StreamCipherSeek};

use crate::key::{KEY_BYTES, Key};

/// The cipher of one file. No byte of the file may be written twice, because that would repeat the key stream.
pub struct StreamCipher(Key);

impl StreamCipher {
    /// For a temporary file. Its key exists only in memory.
    pub fn random() -> StreamCipher {
        StreamCipher(Key::random())
    }

    /// For the file `name` of a folder that has its own `key`.
    pub fn named(key: &Key, name: &str) -> StreamCipher {
        let own = key.derive::<KEY_BYTES>(name.as_bytes(), b"NDBCTR01");
        StreamCipher(Key::from_bytes(&own[..]).expect("the length is valid"))
    }

    /// Encrypts or decrypts the bytes at `offset` of the file. Both are the same operation.
    pub fn apply(&self, offset: u64, bytes: &mut [u8]) {
        let stream = Ctr128BE::<Aes256>::new_from_slices(self.0.bytes(), &[0; 16]);
        let mut stream = stream.expect("the lengths are valid");
        stream.seek(offset);
        stream.apply_keystream(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_is_read_back() {
        let (cipher, plain) = (StreamCipher::random(), Vec::from_iter(0..100u8));
        let mut stored = plain.clone();
        cipher.apply(0, &mut stored[..33]);
        cipher.apply(33, &mut stored[33..]);
        assert_ne!(stored, plain);
        for start in 0..plain.len() {
            let mut read = stored[start..].to_vec();
            cipher.apply(start as u64, &mut read);
            assert_eq!(read, plain[start..]);
        }
    }
}
