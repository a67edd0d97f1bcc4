//! The keys and ciphers of encrypted data directories and backups. It reads and writes no file.
//!
//! | what is encrypted | type | cipher |
//! |---|---|---|
//! | values that are written once: backups, Raft records, small files | [`Key::seal`] | AES-256-GCM |
//! | files that are overwritten in place: the store and the WAL | [`FileCipher`] | AES-256-XTS |
//! | files that are written once and read in ranges: temporary and cold files | [`StreamCipher`] | AES-256-CTR |
//!
//! `docs/format/encryption.md` has the bytes, and `docs/internals/encryption.md` the invariants K1 to K4.

mod file;
mod key;
mod sealed;
mod stream;
mod xts;

pub use file::{FileCipher, SECTOR_BYTES};
pub use key::{Cost, Key, KeyId, random};
pub use sealed::sealed_by;
pub use stream::StreamCipher;
pub use zeroize::Zeroizing;
