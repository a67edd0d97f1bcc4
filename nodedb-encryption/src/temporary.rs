//! Encrypts a temporary file with AES-256-CTR, under a random key that exists only in memory.

use aes::Aes256;
use ctr::Ctr128BE;
use ctr::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};

use crate::key::Key;

/// The cipher of one temporary file. No byte of the file may be written twice, because that would repeat the key stream.
pub struct TemporaryCipher(Key);

impl TemporaryCipher {
    pub fn random() -> TemporaryCipher {
        TemporaryCipher(Key::random())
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
        let (cipher, plain) = (TemporaryCipher::random(), Vec::from_iter(0..100u8));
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
