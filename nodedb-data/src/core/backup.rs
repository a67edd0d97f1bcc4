//! The requests that a backup sends to a core. Another thread does the copying (`crate::backup`).

use nodedb_types::{CommitTs, Failure, Result, SqlState};

use super::reply::Reply;
use super::state::State;
use crate::executor::first_of;
use crate::offload::cancelled;

impl State {
    /// The number of this core's shards in which a backup keeps checkpoints from freeing space.
    pub(super) fn held_shards(&self) -> usize {
        let shards = self.shards.values();
        shards
            .filter_map(|shard| self.watermarks.newest_held(shard.id))
            .count()
    }

    /// Handles `Op::Checkpoint`: checkpoints all shards of this core for a backup.
    pub async fn checkpoint_for_backup(&self, reply: &Reply) -> Result<()> {
        // Before its log has begun a core makes no checkpoints.
        if !self.wal().has_begun() {
            return Err(Failure::new(SqlState::DiskFull, "the disk is full")
                .with_hint("Free some space first: a backup begins with a checkpoint."));
        }
        self.switch_if_requested().await?;
        self.await_checkpoint(reply).await
    }

    /// Waits until every commit of this core with a timestamp up to `until` is in the WAL, where a backup can copy it.
    /// After that, the core commits only with timestamps above `until`. This is the handler of `Op::WaitLogged`.
    pub async fn wait_logged(&self, until: CommitTs, reply: &Reply) -> Result<()> {
        loop {
            self.read_only.check()?;
            let changed = self.changed.wait();
            if !self.is_open_until(until) {
                break;
            }
            if !first_of(changed, reply.cancelled()).await {
                return Err(cancelled());
            }
        }
        // The backup reads the log up to its published end after this answer.
        self.publish_low();
        self.check_whole_for_backup()
    }

    /// Whether a commit up to this one is still on its way into the log, or may become one.
    pub(super) fn is_open_until(&self, until: CommitTs) -> bool {
        let active = self.active.borrow();
        let mut bounds = active.iter().filter_map(|owner| owner.lower_bound());
        bounds.any(|bound| bound <= until)
    }
}
