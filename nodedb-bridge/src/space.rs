//! Requests and reports about disk space: what a core stores, and the steps of `VACUUM`.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::ops::{Add, AddAssign};
use std::sync::Arc;

use nodedb_types::{CollectionId, CommitTs, IndexId};

/// The size of some pages, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The blocks that the pages take in the shards' files.
    pub stored: u64,
    /// The uncompressed size of the pages that the next checkpoint will write.
    pub unwritten: u64,
}

impl Size {
    pub fn on_disk(stored: u64) -> Size {
        Size {
            stored,
            unwritten: 0,
        }
    }

    pub fn total(self) -> u64 {
        self.stored + self.unwritten
    }

    /// Returns the fraction `part / whole` of this size, or zero if `whole` is 0.
    pub fn scaled(self, part: u64, whole: u64) -> Size {
        let scale = |bytes: u64| {
            let product = u128::from(bytes) * u128::from(part);
            product.checked_div(u128::from(whole)).unwrap_or(0) as u64
        };
        Size {
            stored: scale(self.stored),
            unwritten: scale(self.unwritten),
        }
    }

    pub fn saturating_sub(self, other: Size) -> Size {
        Size {
            stored: self.stored.saturating_sub(other.stored),
            unwritten: self.unwritten.saturating_sub(other.unwritten),
        }
    }
}

impl Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size {
            stored: self.stored + other.stored,
            unwritten: self.unwritten + other.unwritten,
        }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        *self = *self + other;
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::default(), Size::add)
    }
}

/// What one or more cores store.
#[derive(Clone, Debug, Default)]
pub struct SpaceReport {
    /// The live rows of each collection, with their large values, row groups and locations.
    pub rows: BTreeMap<CollectionId, Size>,
    /// The key index of each collection.
    pub keys: BTreeMap<CollectionId, Size>,
    pub indexes: BTreeMap<IndexId, Size>,
    /// The deleted and superseded row versions in the row logs.
    pub dead_rows: Size,
    /// The bytes of WAL that recovery needs or that are preallocated.
    pub recovery_log: u64,
    /// The most bytes of WAL that change streams and consumers retain, over all cores.
    pub stream_log_max: u64,
    /// Whether WAL is retained for the next backup.
    pub has_backup: bool,
}

impl SpaceReport {
    /// The rows and the keys of a collection.
    pub fn collection(&self, id: CollectionId) -> Size {
        [&self.rows, &self.keys]
            .iter()
            .filter_map(|all| all.get(&id).copied())
            .sum()
    }

    /// Adds the report of another core.
    pub fn merge(&mut self, other: SpaceReport) {
        fn add<K: Ord>(all: &mut BTreeMap<K, Size>, more: BTreeMap<K, Size>) {
            for (id, size) in more {
                *all.entry(id).or_default() += size;
            }
        }
        add(&mut self.rows, other.rows);
        add(&mut self.keys, other.keys);
        add(&mut self.indexes, other.indexes);
        self.dead_rows += other.dead_rows;
        self.recovery_log += other.recovery_log;
        self.stream_log_max = self.stream_log_max.max(other.stream_log_max);
        self.has_backup |= other.has_backup;
    }
}

/// The collections that `VACUUM FULL` rewrites, each with the positions of its dropped columns.
pub type VacuumTargets = BTreeMap<CollectionId, Vec<usize>>;

/// One step of `VACUUM`. All cores finish a step before the next one is sent. Each step ends with a checkpoint.
#[derive(Clone, Debug)]
pub enum VacuumStep {
    /// Frees dropped tables and old row versions, and compacts the segments that are mostly dead.
    Compact,
    /// Rewrites the pages of the targets that may hold a value which was erased at or before `since`.
    Rewrite {
        targets: Arc<VacuumTargets>,
        since: CommitTs,
    },
    /// Continues the WAL in a new segment, so that the earlier ones can be removed.
    SwitchLog,
    /// Returns all free blocks to the file system. With `erases`, they are overwritten where that is not possible.
    Release { erases: bool },
}

/// Why a core's files may still hold erased values after a [`VacuumStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Retainer {
    /// A snapshot, a row lock or a running load.
    Transaction,
    /// WAL that change streams or consumers retain.
    Streams,
    /// The blocks of a table or index that this start could not load. Only a later start frees them.
    Unloaded,
    /// WAL that waits for the next backup, or files that are being copied.
    Backup,
    /// Damaged rows and tables that are set aside are not rewritten.
    SetAside,
}
