//! Reports the disk space that a core's shards and WAL take.

use nodedb_bridge::reply::Frame;
use nodedb_bridge::space::SpaceReport;
use nodedb_types::Result;

use super::reply::Reply;
use super::state::State;
use crate::executor::first_of;
use crate::offload::cancelled;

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
            report.recovery_log += self.retention.older_bytes.get();
        }
        report.stream_log_max = self.kept_for_streams();
        report.has_backup = self.keeps_log_for_backups();
        reply.send(Frame::Space(report)).await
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
}
