//! The file `synced`, which says how far the log and the checkpoints are durable (W4, decision 0080).
//!
//! A log that has lost its end looks like a log that ends there, and an older checkpoint looks like the newest one. So a
//! core notes each flush here before it acknowledges the commits, and each checkpoint before it releases log.
//!
//! A note survives a kill. It costs no system call if the file is mapped. It is synced before each checkpoint's root, and
//! within two seconds of a change. After a power loss a word may be outdated. It never says too much.
//!
//! ```text
//!  at      size  header (64 bytes)
//!   0         8  magic "NDBSYNCD"
//!   8         4  version, 1
//!
//!  at      size  slot n, at 64 * (n + 1), for each shard
//!   0         8  LSN of the last durable record of shard n
//!   8         8  sequence of the last checkpoint of shard n
//!  16         8  epoch of the last chain of core n, or 0
//!  24         8  its durable end: low 8 bits of the epoch, segment (28 bits), offset in 4 KiB (12 bits)
//! ```
//!
//! Words reach the disk one by one, so each has a checksum of its own: 48 bits of value, and above them 16 bits that
//! depend on the value, the offset and the database.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use nodedb_types::limits::SHARDS_MAX;
use nodedb_types::{CoreId, Lsn, ShardId};

use super::codec::{ChainEnd, ChainId, FRAME_ALIGNMENT, Position};
use super::signal::Signal;
use crate::io::{Create, FileId, IoError, IoErrorKind, IoHandle, Mapping, OpenMode};

/// The name of the file in a data directory.
pub const NAME: &str = "synced";

const HEADER: &[u8] = b"NDBSYNCD\x01\0\0\0";
/// A cache line, so that cores share none.
const SLOT_BYTES: usize = 64;
const LSN_AT: usize = 0;
const SEQUENCE_AT: usize = 8;
const EPOCH_AT: usize = 16;
const END_AT: usize = 24;
/// A larger value is stored as this one, which is still a lower bound.
const VALUE_MAX: u64 = (1 << 48) - 1;

/// What is durable of one shard, and of the last chain of the core with the same number.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Slot {
    pub lsn: Lsn,
    /// The sequence of the shard's last checkpoint, or 0.
    pub sequence: u64,
    pub epoch: u32,
    pub end: Position,
}

/// The content of the file `synced`: a slot for each shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Synced(pub Vec<Slot>);

fn offset_of(slot: u16, field: usize) -> usize {
    SLOT_BYTES * (usize::from(slot) + 1) + field
}

fn encode_word(database: u64, offset: usize, value: u64) -> u64 {
    let value = value.min(VALUE_MAX);
    // The key is odd, so that zeros are no valid word.
    let key = ((database ^ offset as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) | 1;
    value | ((value ^ (value >> 16) ^ (value >> 32) ^ key) << 48)
}

fn encode_end(epoch: u32, end: Position) -> u64 {
    let segment = u64::from(end.segment()).min((1 << 28) - 1);
    let block = (u64::from(end.offset()) / FRAME_ALIGNMENT as u64).min((1 << 12) - 1);
    (u64::from(epoch as u8) << 40) | (segment << 12) | block
}

/// An end of another epoch says nothing about this one.
fn decode_end(epoch: u32, value: u64) -> Position {
    if value >> 40 != u64::from(epoch as u8) {
        return Position::START;
    }
    let (segment, block) = ((value >> 12) % (1 << 28), value % (1 << 12));
    Position::new(segment as u32, block as u32 * FRAME_ALIGNMENT as u32)
}

impl Synced {
    /// Says that nothing is durable.
    pub fn new(shards: u16) -> Synced {
        Synced(vec![Slot::default(); usize::from(shards)])
    }

    /// The chains that have durable frames, each with the end of these.
    pub fn ends(&self) -> impl Iterator<Item = ChainEnd> {
        let of_core = |(slot, core): (&Slot, u16)| ChainEnd {
            chain: ChainId {
                epoch: slot.epoch,
                core: CoreId(core),
            },
            end: slot.end,
        };
        let all = self.0.iter().zip(0..).map(of_core);
        all.filter(|own| own.end > Position::START)
    }

    /// The position up to which a chain is known to be durable.
    pub fn end_of(&self, chain: ChainId) -> Position {
        let known = self.ends().find(|own| own.chain == chain);
        known.map_or(Position::START, |own| own.end)
    }

    pub fn encode(&self, database: u64) -> Vec<u8> {
        let mut bytes = HEADER.to_vec();
        bytes.resize(offset_of(self.0.len() as u16, 0), 0);
        for (slot, number) in self.0.iter().zip(0..) {
            for (field, value) in [
                (LSN_AT, slot.lsn.0),
                (SEQUENCE_AT, slot.sequence),
                (EPOCH_AT, u64::from(slot.epoch)),
                (END_AT, encode_end(slot.epoch, slot.end)),
            ] {
                let at = offset_of(number, field);
                bytes[at..at + 8].copy_from_slice(&encode_word(database, at, value).to_le_bytes());
            }
        }
        debug_assert!(
            Synced::decode(&bytes, database, self.0.len() as u16).is_some(),
            "the file reads back"
        );
        bytes
    }

    /// Returns `None` if the bytes are damaged, or are those of another database.
    pub fn decode(bytes: &[u8], database: u64, shards: u16) -> Option<Synced> {
        if !bytes.starts_with(HEADER) || bytes.len() != offset_of(shards, 0) {
            return None;
        }
        let slot = |number| {
            let value = |field| {
                let at = offset_of(number, field);
                let word = u64::from_le_bytes(*bytes[at..].first_chunk()?);
                (encode_word(database, at, word & VALUE_MAX) == word).then_some(word & VALUE_MAX)
            };
            let epoch = u32::try_from(value(EPOCH_AT)?).ok()?;
            Some(Slot {
                lsn: Lsn(value(LSN_AT)?),
                sequence: value(SEQUENCE_AT)?,
                epoch,
                end: decode_end(epoch, value(END_AT)?),
            })
        };
        (0..shards).map(slot).collect::<Option<_>>().map(Synced)
    }

    /// Writes the whole file of a data directory in place, and makes it durable.
    pub async fn write(
        &self,
        io: &IoHandle,
        data_dir: &Path,
        database: u64,
    ) -> Result<(), IoError> {
        let mode = OpenMode {
            create: Create::IfMissing,
            ..OpenMode::WRITE
        };
        let (bytes, file) = (
            self.encode(database),
            io.open(data_dir.join(NAME), mode).await?,
        );
        let mut buf = io.buffer(bytes.len());
        buf.copy_from_slice(&bytes);
        let (written, buf) = io.write_synced(file, 0, buf).await;
        io.recycle(buf);
        io.close(file).await?;
        written?;
        io.sync_dir(data_dir).await
    }
}

#[derive(Default, Debug)]
#[repr(align(64))]
struct SharedSlot {
    lsn: AtomicU64,
    sequence: AtomicU64,
    epoch: AtomicU32,
    end: AtomicU64,
}

/// What the cores of a running node have noted in the file `synced`, for the other threads of the process.
#[derive(Debug)]
pub struct SharedSynced {
    slots: Box<[SharedSlot]>,
    is_in_use: AtomicBool,
    /// The number of periodic syncs that have begun.
    syncs: AtomicU64,
}

impl Default for SharedSynced {
    fn default() -> SharedSynced {
        SharedSynced {
            slots: (0..SHARDS_MAX).map(|_| SharedSlot::default()).collect(),
            is_in_use: AtomicBool::new(false),
            syncs: AtomicU64::new(0),
        }
    }
}

impl SharedSynced {
    /// Whether a core of this start has verified the data directory, and may have changed the file since.
    pub fn is_in_use(&self) -> bool {
        self.is_in_use.load(SeqCst)
    }

    /// The LSN of a shard's last durable record.
    pub fn lsn(&self, shard: ShardId) -> Lsn {
        Lsn(self.slots[usize::from(shard.0)].lsn.load(Acquire))
    }

    /// Reads the slots one by one. The ends of a later call cover the LSNs of an earlier one.
    pub fn load(&self, shards: u16) -> Synced {
        let load = |slot: &SharedSlot| Slot {
            lsn: Lsn(slot.lsn.load(Acquire)),
            sequence: slot.sequence.load(Acquire),
            epoch: slot.epoch.load(Acquire),
            end: Position::from_bits(slot.end.load(Acquire)),
        };
        Synced(self.slots[..usize::from(shards)].iter().map(load).collect())
    }
}

/// One core's access to the file `synced`. The core writes only the words of its chain and its shards.
pub struct SyncedFile {
    io: Rc<IoHandle>,
    file: FileId,
    mapping: Box<dyn Mapping>,
    database: u64,
    chain: ChainId,
    shared: Arc<SharedSynced>,
    /// The number of periodic syncs that had begun at the last change. `None` if [`SyncedFile::changed`] has returned it.
    changed_after: Cell<Option<u64>>,
    changed: Signal,
}

impl SyncedFile {
    /// Opens the file of a verified data directory for the core that writes `chain`.
    pub async fn open(
        io: &Rc<IoHandle>,
        data_dir: &Path,
        database: u64,
        shards: u16,
        chain: ChainId,
        shared: &Arc<SharedSynced>,
    ) -> Result<SyncedFile, IoError> {
        assert!(chain.core.0 < shards, "each core has a slot");
        let file = io.open(data_dir.join(NAME), OpenMode::WRITE).await?;
        shared.is_in_use.store(true, SeqCst);
        Ok(SyncedFile {
            io: io.clone(),
            file,
            mapping: io.map(file, offset_of(shards, 0)),
            database,
            chain,
            shared: shared.clone(),
            changed_after: Cell::new(None),
            changed: Signal::default(),
        })
    }

    fn store(&self, slot: u16, field: usize, value: u64) {
        let at = offset_of(slot, field);
        self.mapping
            .store(at, encode_word(self.database, at, value));
    }

    fn note_change(&self) {
        let syncs = self.shared.syncs.load(SeqCst);
        if self.changed_after.replace(Some(syncs)).is_none() {
            self.changed.notify();
        }
    }

    /// Notes that the core's chain is durable up to `end`, and each of these shards up to its LSN.
    pub fn note_flush(&self, end: Position, lsns: impl Iterator<Item = (ShardId, Lsn)> + Clone) {
        let (core, epoch) = (self.chain.core.0, self.chain.epoch);
        // Until the chain has a frame, the slot guards the chain of the last start.
        if end > Position::START {
            let shared = &self.shared.slots[usize::from(core)];
            shared.end.store(end.to_bits(), Release);
            self.store(core, END_AT, encode_end(epoch, end));
            if shared.epoch.load(Acquire) != epoch {
                shared.epoch.store(epoch, Release);
                self.store(core, EPOCH_AT, u64::from(epoch));
            }
        }
        for (shard, lsn) in lsns.clone() {
            debug_assert!(self.shared.lsn(shard) <= lsn, "a durable LSN only grows");
            let shared = &self.shared.slots[usize::from(shard.0)];
            shared.lsn.store(lsn.0, Release);
        }
        // Without a mapping each word is a system call, so only the last LSN of a shard is written.
        for (shard, lsn) in lsns.filter(|(shard, lsn)| self.shared.lsn(*shard) == *lsn) {
            self.store(shard.0, LSN_AT, lsn.0);
        }
        self.note_change();
    }

    /// Notes that the root of a shard's checkpoint number `sequence` is durable.
    pub fn note_checkpoint(&self, shard: ShardId, sequence: u64) {
        let shared = &self.shared.slots[usize::from(shard.0)];
        let before = shared.sequence.swap(sequence, Release);
        assert!(before <= sequence, "the sequence of checkpoints only grows");
        self.store(shard.0, SEQUENCE_AT, sequence);
        self.note_change();
    }

    /// Waits for a change since the last call. The result is for [`SyncedFile::sync_after`].
    pub async fn changed(&self) -> u64 {
        self.changed.until(|| self.changed_after.take()).await
    }

    /// Syncs the file, unless another core has begun to since the change that [`SyncedFile::changed`] has returned.
    pub async fn sync_after(&self, change: u64) -> Result<(), IoError> {
        let syncs = &self.shared.syncs;
        match syncs.compare_exchange(change, change + 1, SeqCst, SeqCst) {
            Ok(_) => self.sync().await,
            Err(_) => Ok(()),
        }
    }

    /// Makes the notes of all cores durable, unless a copy-on-write file system is full. That must not make the node
    /// read-only (W1), and only leaves the file outdated.
    pub async fn sync(&self) -> Result<(), IoError> {
        match self.io.sync(self.file).await {
            Err(error) if error.kind == IoErrorKind::NoSpace => Ok(()),
            synced => synced,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_word_is_noticed_and_an_outdated_one_says_less() {
        let slot = |epoch| Slot {
            lsn: Lsn(1 << 40),
            sequence: 9,
            epoch,
            end: Position::new(70_000, 4 << 20),
        };
        let synced = Synced(vec![slot(300), Slot::default()]);
        let bytes = synced.encode(5);
        assert_eq!(Synced::decode(&bytes, 5, 2), Some(synced));
        assert_eq!(Synced::decode(&bytes, 6, 2), None);
        assert_eq!(Synced::decode(&bytes[..bytes.len() - 1], 5, 2), None);
        for bit in 0..32 * 8 {
            let mut other = bytes.clone();
            other[SLOT_BYTES + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Synced::decode(&other, 5, 2), None, "bit {bit}");
        }
        let mut zeroed = bytes.clone();
        zeroed[offset_of(1, END_AT)..].fill(0);
        assert_eq!(Synced::decode(&zeroed, 5, 2), None);
        // The next start's epoch has reached the disk, and its end has not.
        let mut mixed = Synced(vec![slot(301), Slot::default()]).encode(5);
        let at = offset_of(0, END_AT);
        mixed[at..at + 8].copy_from_slice(&bytes[at..at + 8]);
        assert_eq!(Synced::decode(&mixed, 5, 2).unwrap().ends().count(), 0);
    }
}
