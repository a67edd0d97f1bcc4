//! Reports the disk space that a core's shards and WAL take.

use std::path::PathBuf;

use nodedb_bridge::reply::Frame;
use nodedb_bridge::space::SpaceReport;
use nodedb_types::{CoreId, Result};

use super::reply::Reply;
use super::state::State;
use crate::executor::first_of;
use crate::io::{IoError, OpenMode};
use crate::offload::cancelled;
use crate::wal::{Chain, segment_name, spare_name};

/// The longest wait for earlier commits before sizes are measured without them.
const APPLY_WAIT_NS: u64 = 2_000_000_000;

impl State {
    /// Handles `Op::Space`.
    pub async fn report_space(&self, reply: &Reply) -> Result<()> {
        // A commit may be acknowledged before it is applied.
        self.wal().hurry();
        let now = self.clock.now();
        let applied = async {
            while self.is_open_until(now) {
                self.changed.wait().await;
            }
        };
        first_of(
            applied,
            self.timers
                .until(Some(self.timers.now_ns() + APPLY_WAIT_NS)),
        )
        .await;
        let mut report = Box::<SpaceReport>::default();
        for shard in self.shards.values() {
            shard.add_sizes(&mut report, &self.budget).await;
            if reply.is_cancelled() {
                return Err(cancelled());
            }
        }
        let wal = self.wal();
        report.recovery_log = wal.bytes_live() - wal.bytes_before(self.first_replayed_segment());
        if !self.watermarks.all_checkpointed() {
            report.recovery_log += self.checkpoint.older_bytes.get();
        }
        report.stream_log_max = self.kept_for_streams();
        report.has_backup = self.keeps_log_for_backups();
        reply.send(Frame::Space(report)).await
    }

    /// Whether a backup is running, or WAL is kept for the next one.
    pub(super) fn keeps_log_for_backups(&self) -> bool {
        self.watermarks.backed_up(self.config.core).is_some() || self.watermarks.is_log_held()
    }

    /// Returns the number of the first segment of the current WAL chain that recovery would read.
    pub(super) fn first_replayed_segment(&self) -> u32 {
        let firsts = self
            .shards
            .values()
            .map(|shard| match shard.last_checkpoint() {
                (_, Some((chain, from))) if chain == self.chain() => from.segment(),
                _ => 0,
            });
        firsts.min().unwrap_or(0)
    }

    /// Measures the WAL files of earlier starts, unless the number of their segments is still `known`.
    pub(super) async fn measure_older_log(&self, known: &mut Option<usize>) {
        let (dir, chains) = self.checkpoint.older.borrow().clone();
        let count = chains.iter().map(|chain| chain.segments.len()).sum();
        // The list is absent during recovery, and while a checkpoint removes segments.
        if dir.as_os_str().is_empty() || known.replace(count) == Some(count) {
            return;
        }
        let names = |Chain { id, segments, .. }: Chain| {
            segments.into_iter().map(move |own| segment_name(id, own))
        };
        let spares = (self.config.cores..self.config.shards).map(|core| spare_name(CoreId(core)));
        let mut bytes = 0;
        for name in chains.into_iter().flat_map(names).chain(spares) {
            bytes += self.file_bytes(dir.join(name)).await.unwrap_or(0);
        }
        self.checkpoint.older_bytes.set(bytes);
    }

    async fn file_bytes(&self, path: PathBuf) -> Result<u64, IoError> {
        let file = self.io.open(path, OpenMode::READ).await?;
        let bytes = self.io.size(file).await;
        self.io.close(file).await.and(bytes)
    }
}
