//! The file `data-key`: the data key of a directory, sealed with a master key.
//!
//! | at | size | field |
//! |---:|---:|---|
//! | 0 | 8 | magic and version, `NDBKEY01` |
//! | 8 | 8 | when the data key was sealed, in seconds since 1970 |
//! | 16 | 4 | the master key: 0 is given, 1 comes from a passphrase by Argon2id |
//! | 20 | 2 | passes of Argon2id, or 0 |
//! | 22 | 2 | memory of Argon2id in MiB, or 0 |
//! | 24 | 16 | salt of Argon2id, or zeros |
//! | 40 | 96 | the sealed data key; its context is bytes 0 to 39 |
//! | 136 | 4 | crc32c of all bytes before |
//!
//! The checksum needs no key. So a damaged file and a wrong key are never mistaken for each other (K2).

use std::num::NonZeroU16;
use std::ops::Range;
use std::time::UNIX_EPOCH;

use nodedb_encryption::{Cost, Key, KeyId, random, sealed_by};

use super::Secret;

const MAGIC: &[u8] = b"NDBKEY01";
const SALT: Range<usize> = 24..40;
const SEALED: Range<usize> = 40..136;
const GIVEN: u32 = 0;
const ARGON2ID: u32 = 1;
/// The cost of a new passphrase. RFC 9106 recommends it where gigabytes are not available.
const COST: Cost = Cost {
    passes: NonZeroU16::new(3).expect("it is not zero"),
    memory_mib: NonZeroU16::new(64).expect("it is not zero"),
};
/// A file that asks for more would keep a start from ending, or exhaust the memory.
const PASSES_MAX: u16 = 64;
const MEMORY_MIB_MAX: u16 = 2048;

/// The contents of a whole file `data-key`.
#[derive(Clone, PartialEq, Debug)]
pub struct KeyFile {
    bytes: Vec<u8>,
    /// The id of the master key.
    pub master: KeyId,
    /// When that master key has sealed the data key, in seconds since 1970.
    pub sealed_s: u64,
    /// `None` unless the master key comes from a passphrase.
    cost: Option<Cost>,
}

impl KeyFile {
    /// Seals `data` with the first master key of `secret`, or with its passphrase.
    pub(super) fn seal(secret: &Secret, data: &Key) -> KeyFile {
        let (master, kind, cost, salt) = match secret {
            Secret::Keys(keys) => (keys[0].clone(), GIVEN, [0, 0], [0; 16]),
            Secret::Passphrase(text) => {
                let (salt, cost) = (random::<16>(), [COST.passes.get(), COST.memory_mib.get()]);
                (
                    Key::from_passphrase(text, &salt, COST),
                    ARGON2ID,
                    cost,
                    salt,
                )
            }
        };
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut head = MAGIC.to_vec();
        head.extend(now_s.to_le_bytes());
        head.extend(kind.to_le_bytes());
        head.extend(cost.into_iter().flat_map(u16::to_le_bytes));
        head.extend(salt);
        let mut bytes = master.seal_key(&head, data, head.clone());
        let crc = crc32c::crc32c(&bytes);
        bytes.extend(crc.to_le_bytes());
        let file = KeyFile::decode(bytes).expect("the file reads back");
        assert!(
            file.open_with(&master).as_ref() == Some(data),
            "the master key opens the file"
        );
        file
    }

    /// Returns `None` if the bytes are damaged.
    pub(super) fn decode(bytes: Vec<u8>) -> Option<KeyFile> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        let is_whole = body.len() == SEALED.end && crc32c::crc32c(body).to_le_bytes() == *crc;
        let fields = body.strip_prefix(MAGIC).filter(|_| is_whole)?;
        let (sealed_s, fields) = fields.split_first_chunk()?;
        let (kind, fields) = fields.split_first_chunk()?;
        let (passes, fields) = fields.split_first_chunk()?;
        let passes = u16::from_le_bytes(*passes);
        let memory_mib = u16::from_le_bytes(*fields.first_chunk()?);
        let cost = match (u32::from_le_bytes(*kind), passes, memory_mib) {
            (GIVEN, 0, 0) => None,
            (ARGON2ID, ..=PASSES_MAX, ..=MEMORY_MIB_MAX) => Some(Cost {
                passes: NonZeroU16::new(passes)?,
                memory_mib: NonZeroU16::new(memory_mib)?,
            }),
            _ => return None,
        };
        Some(KeyFile {
            master: sealed_by(&body[SEALED])?,
            sealed_s: u64::from_le_bytes(*sealed_s),
            cost,
            bytes,
        })
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn has_passphrase(&self) -> bool {
        self.cost.is_some()
    }

    /// Returns the data key, or `None` if the secret is wrong.
    pub(super) fn open(&self, secret: &Secret) -> Option<Key> {
        match (secret, self.cost) {
            (Secret::Keys(keys), None) => keys.iter().find_map(|key| self.open_with(key)),
            (Secret::Passphrase(text), Some(cost)) => {
                let salt = self.bytes[SALT].first_chunk()?;
                self.open_with(&Key::from_passphrase(text, salt, cost))
            }
            _ => None,
        }
    }

    fn open_with(&self, master: &Key) -> Option<Key> {
        master.open_key(&self.bytes[..SEALED.start], &self.bytes[SEALED])
    }
}
