//! The keys and ciphers of encrypted data directories and backups. It reads and writes no file.
//!
//! | what is encrypted | type | cipher |
//! |---|---|---|
//! | values that are written once: backups, Raft records, small files | [`Key::seal`] | AES-256-GCM |
//! | files that are overwritten in place: the store and the WAL | [`FileCipher`] | AES-256-XTS |
//! | temporary files | [`TemporaryCipher`] | AES-256-CTR |
//!
//! `docs/format/encryption.md` has the bytes, and `docs/internals/encryption.md` the invariants K1 to K4.

mod file;
mod key;
mod sealed;
mod temporary;
mod xts;

pub use file::{FileCipher, SECTOR_BYTES};
pub use key::{Cost, Key, KeyId, random};
pub use sealed::sealed_by;
pub use temporary::TemporaryCipher;
pub use zeroize::Zeroizing;
