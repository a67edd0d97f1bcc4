//! Keeps the work that frees space going on a full disk, by means of the disk reserve (`crate::wal::reserve`).
//!
//! The content of a write decides whether it may use the reserve, so every protocol and background job is treated alike.
//! While the disk is full, each change is followed by checkpoints, and these return every free block at once.

use std::rc::Rc;

use nodedb_bridge::event::EventOp;
use nodedb_types::{Result, Value, key};

use super::commit::Part;
use super::state::State;
use crate::shard::effect::RowEffect;
use crate::shard::schema_codec::SchemaRecord;
use crate::wal::reserve::{Allowance, FreeSpaceGuard, MARGIN_BYTES, Reserve};
use crate::wal::{RecordHeader, RecordKind, WalError};

/// The pause between two looks at the free space: while it is ample, and otherwise.
const LOOK_AMPLE_NS: u64 = 1_000_000_000;
const LOOK_NS: u64 = 250_000_000;
/// Checkpoints after a change on a full disk. Each frees what only the one before has named.
const CHECKPOINTS_PER_CHANGE: u32 = 3;
/// Fewer bytes of dirty pages are not worth a checkpoint.
const DIRTY_BYTES_MIN: u64 = 512 << 10;

/// Whether a key in a table's history is that of an ended version. The key of a current version ends with 0.
fn is_ended(version: &[u8]) -> bool {
    key::of(&Value::Int8(0)).is_ok_and(|current| !version.ends_with(&current))
}

/// Returns how much of the disk reserve these row changes of `part` may use.
pub(super) fn allowance_of(part: &Part, effects: &[RowEffect]) -> Allowance {
    if part.table.id.is_system() {
        return Allowance::Everything;
    }
    // A deletion from a system-versioned table inserts the ended version into the history.
    let frees = |effect: &RowEffect| match effect.op {
        EventOp::Delete => true,
        EventOp::Insert => {
            part.table.collection().history_columns().is_some() && is_ended(&effect.key)
        }
        EventOp::Update => false,
    };
    if part.loaded.is_empty() && effects.iter().all(frees) {
        Allowance::Deletion
    } else {
        Allowance::Nothing
    }
}

/// Returns how much of the disk reserve a commit of all these row changes may use.
pub(super) fn allowance_of_parts(parts: &[Part]) -> Allowance {
    let allowances = parts.iter().map(|part| allowance_of(part, &part.effects));
    allowances.min().unwrap_or(Allowance::Everything)
}

/// Returns how much of the disk reserve a follower may use for a record, or `None` if it changes neither rows nor a schema.
///
/// Inserts count as deletions, because a follower must get past them to reach the records that free space.
pub(super) fn allowance_of_followed(header: &RecordHeader) -> Option<Allowance> {
    match header.kind {
        RecordKind::Seal | RecordKind::Decision | RecordKind::Decided | RecordKind::Abort => None,
        RecordKind::Schema => Some(Allowance::Everything),
        RecordKind::Prepare if header.collection.is_system() => Some(Allowance::Everything),
        _ => Some(Allowance::Deletion),
    }
}

impl State {
    /// Returns how much of the disk reserve a schema step may use. Only the build of an index takes much space.
    pub(super) fn allowance_of_step(&self, record: &SchemaRecord) -> Allowance {
        let has_rows = |id| {
            self.shards
                .values()
                .filter_map(|own| own.table(id))
                .any(|own| own.rows() > 0)
        };
        match record {
            SchemaRecord::AddIndex(index) if has_rows(index.collection) => Allowance::Nothing,
            _ => Allowance::Everything,
        }
    }

    /// Whether records with this allowance are appended even if the disk is full. Their flush may still fail.
    pub(super) fn may_use_reserve(&self, allowance: Allowance) -> bool {
        let allows = |reserve: &Reserve| match self.replication {
            // Records that Raft has committed cannot fail any more. They would wait for space.
            Some(_) => reserve.has_piece_for(allowance),
            None => reserve.is_needed(),
        };
        allowance != Allowance::Nothing && self.wal().reserve().is_some_and(allows)
    }

    pub(super) fn is_reserve_short(&self) -> bool {
        self.wal().reserve().is_some_and(Reserve::is_short)
    }

    /// Whether a node with a disk reserve refuses writes for lack of space.
    pub(super) fn is_out_of_space(&self) -> bool {
        let wal = self.wal();
        wal.reserve()
            .is_some_and(|reserve| reserve.is_short() || wal.is_full())
    }

    /// Completes the disk reserve, or fails with 53100.
    pub(super) async fn require_reserve(&self) -> Result<()> {
        if let Some(reserve) = self.wal().reserve() {
            reserve.refill(&self.io, false).await;
        }
        if self.is_reserve_short() {
            Err(WalError::NoSpace.into())
        } else {
            Ok(())
        }
    }

    /// Whether a checkpoint might not fit on the disk if more pages became dirty.
    pub(super) fn has_too_much_for_disk(&self) -> bool {
        self.wal().reserve().is_some_and(|reserve| {
            let room = (reserve.free_bytes() / 4).max(reserve.piece_bytes);
            let own = room / u64::from(self.config.cores);
            self.buffer_pool.dirty() as u64 > own.max(DIRTY_BYTES_MIN)
        })
    }

    /// Frees space for the next attempt after a checkpoint has found the disk full.
    pub(super) async fn make_room_for_checkpoint(&self) -> Option<FreeSpaceGuard<'_>> {
        let reserve = self.wal().reserve()?;
        for shard in self.shards.values() {
            // The next checkpoint reports a disk that does not work.
            let _ = shard.release_free_blocks(&self.budget, false).await;
        }
        let allowance = match &self.replication {
            Some(replication) if !replication.is_leading.get() => Allowance::FollowerCheckpoint,
            _ => Allowance::Checkpoint,
        };
        Some(reserve.claim(&self.io, allowance).await)
    }

    /// The core's background task that requests checkpoints on a full disk. On core 0 it also maintains the reserve.
    pub async fn reserve_loop(self: Rc<State>) {
        let wal = self.wal();
        let Some(reserve) = wal.reserve() else {
            return;
        };
        let (mut was_short, mut older_segments) = (false, None);
        let (mut seen, mut checkpoints) = (None, 0);
        loop {
            if self.config.core.0 == 0 {
                // A running checkpoint may need the free space. One that has failed, on any core, holds a claim on it.
                reserve.refill(&self.io, self.checkpoint.is_idle()).await;
                if reserve.is_short() != was_short {
                    was_short = !was_short;
                    self.report_disk(was_short);
                }
                self.measure_older_log(&mut older_segments).await;
            }
            // The Raft log waits for space, and cannot take it from the reserve itself.
            let keeps_raft_going = self.config.core.0 == 0 && self.replication.is_some();
            if !wal.has_begun() || keeps_raft_going && reserve.free_bytes() < MARGIN_BYTES / 2 {
                reserve.take(&self.io, Allowance::Checkpoint).await;
            }
            // The progress of a backup lets checkpoints free more, like a change.
            let progress = || {
                (
                    wal.stats().bytes,
                    self.held_shards(),
                    self.watermarks.retained().backed_up(self.config.core),
                )
            };
            let now = (self.is_out_of_space() && wal.has_begun()).then(progress);
            let has_changed = std::mem::replace(&mut seen, now) != now;
            if has_changed || self.maintenance.is_freeing() || self.buffer_pool.dirty() > 0 {
                checkpoints = CHECKPOINTS_PER_CHANGE;
            }
            if now.is_some() && checkpoints > 0 && self.checkpoint.is_idle() {
                checkpoints -= 1;
                self.want_checkpoint();
            }
            let is_calm = self.recovered.get() && !reserve.is_needed();
            let pause_ns = if is_calm { LOOK_AMPLE_NS } else { LOOK_NS };
            self.timers
                .until(Some(self.timers.now_ns() + pause_ns))
                .await;
        }
    }
}
