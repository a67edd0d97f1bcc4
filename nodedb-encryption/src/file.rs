//! Encrypts the files that are overwritten in place, with AES-256-XTS (IEEE 1619) as disk encryption does.
//!
//! Each sector is encrypted alone, with its number as the tweak. Lengths do not change, and there is no nonce that a restore
//! or a fork could repeat. XTS does not authenticate: changed bytes decrypt to noise, which the checksums inside reject.
//!
//! A sector of zeros is stored as zeros. So holes and prepared segments read as they do in a plain file. A disk tears a write
//! only between sectors, so a crash leaves exactly what it would leave in a plain file.

use std::path::Path;

use aes::Aes256;
use aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};

use crate::key::{KEY_BYTES, Key};
use crate::xts::Sectors;

/// The bytes that are encrypted together. Offsets and lengths in an encrypted file are multiples of it.
pub const SECTOR_BYTES: usize = 512;
const AES_BLOCK_BYTES: usize = 16;
const PURPOSE: &[u8] = b"NDBXTS01";

/// The files that stay plain, without their extensions. They hold only numbers. Every other name is encrypted (K1).
const PLAIN: [&str; 3] = ["manifest", "synced", "backed-up"];

/// The cipher of one file of a data directory.
pub struct FileCipher {
    data: Aes256,
    tweak: Aes256,
}

fn is_zeros(bytes: &[u8]) -> bool {
    static ZEROS: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];
    *bytes == ZEROS[..bytes.len()]
}

/// Splits the bytes at `offset` of a file into sectors, each with its number. It leaves out those of zeros.
fn sectors(offset: u64, bytes: &mut [u8]) -> impl Iterator<Item = (u128, &mut [u8])> {
    assert!(
        offset.is_multiple_of(SECTOR_BYTES as u64),
        "the bytes begin with a sector"
    );
    let first = u128::from(offset / SECTOR_BYTES as u64);
    let all = (first..).zip(bytes.chunks_mut(SECTOR_BYTES));
    all.filter(|(_, sector)| !is_zeros(sector))
}

impl FileCipher {
    /// Returns the cipher of the file at `path` under a directory's data key, or `None` if that file stays plain.
    ///
    /// It depends on the file's name without the folder and the extension. So a file may move to another folder, and
    /// `NAME.new` may become `NAME.log`. Only a file of zeros may be renamed in any other way.
    pub fn of(key: &Key, path: &Path) -> Option<FileCipher> {
        let stem = path.file_stem().unwrap_or_default();
        if PLAIN.iter().any(|plain| stem == *plain) {
            return None;
        }
        let derived = key.derive::<{ 2 * KEY_BYTES }>(stem.as_encoded_bytes(), PURPOSE);
        let aes = |half: &[u8]| Aes256::new_from_slice(half).expect("the length is valid");
        let (data, tweak) = derived.split_at(KEY_BYTES);
        Some(FileCipher {
            data: aes(data),
            tweak: aes(tweak),
        })
    }

    /// Encrypts the bytes that will be written at `offset`. Panics unless they are whole sectors.
    pub fn encrypt(&self, offset: u64, bytes: &mut [u8]) {
        assert!(
            bytes.len().is_multiple_of(SECTOR_BYTES),
            "whole sectors are encrypted"
        );
        let (tweak, all) = (&self.tweak, sectors(offset, bytes));
        self.data.encrypt_with_backend(Sectors { tweak, all });
    }

    /// Decrypts the bytes that were read at `offset`. Panics unless a sector begins there.
    ///
    /// A file that was cut short may end inside a sector. Up to 15 of its last bytes then remain noise.
    pub fn decrypt(&self, offset: u64, bytes: &mut [u8]) {
        let whole = bytes.len() - bytes.len() % AES_BLOCK_BYTES;
        let (tweak, all) = (&self.tweak, sectors(offset, &mut bytes[..whole]));
        self.data.decrypt_with_backend(Sectors { tweak, all });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cipher(path: &str) -> Option<FileCipher> {
        FileCipher::of(&Key::from_bytes(&[1; KEY_BYTES]).unwrap(), Path::new(path))
    }

    fn encrypted(path: &str, offset: u64, mut bytes: Vec<u8>) -> Vec<u8> {
        cipher(path).unwrap().encrypt(offset, &mut bytes);
        bytes
    }

    /// The expected values are from Python's `cryptography`.
    #[test]
    fn sectors_follow_the_format() {
        let stored = encrypted("data/store/shard-000.data", 1024, vec![7; 1024]);
        assert_eq!(
            hex::encode(&stored[..16]),
            "7c367db1a5fa6c6cb6375031b7ac3b8c"
        );
        assert_eq!(
            hex::encode(&stored[1008..]),
            "f997523fd0ab22964b87cac78e294108"
        );
    }

    #[test]
    fn only_the_name_and_the_offset_count() {
        let of = |path, offset| encrypted(path, offset, vec![7; SECTOR_BYTES]);
        assert_eq!(of("a/wal/x.log", 0), of("b/x.new", 0));
        assert_ne!(of("wal/x.log", 0), of("wal/y.log", 0));
        assert_ne!(of("wal/x.log", 0), of("wal/x.log", 512));
        assert!(cipher("wal/synced.new").is_none() && cipher("synced/unknown").is_some());
    }

    #[test]
    fn zeros_stay_and_a_short_file_keeps_its_beginning() {
        let plain = [vec![0; SECTOR_BYTES], vec![7; SECTOR_BYTES]].concat();
        let stored = encrypted("x", 0, plain.clone());
        assert!(is_zeros(&stored[..SECTOR_BYTES]));
        for len in 0..=stored.len() {
            let (mut read, whole) = (stored[..len].to_vec(), len - len % AES_BLOCK_BYTES);
            cipher("x").unwrap().decrypt(0, &mut read);
            assert_eq!(read[..whole], plain[..whole], "{len} bytes");
        }
    }
}
