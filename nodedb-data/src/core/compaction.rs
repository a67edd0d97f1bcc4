//! Compaction of the row logs: moves live rows out of sparse segments, so that these can be freed.
//!
//! One task takes the sparse segments of all shards (`crate::store::fill`) and appends the newest
//! version of each live row to the end of the log. A row and its entry in the location table move
//! in one turn. Older versions stay until no snapshot reads them, because version chains point to
//! them. Compaction is not logged: a start finds the rows where the last checkpoint has them and
//! replays the log.

use std::rc::Rc;

use nodedb_types::Result;

use super::state::State;
use crate::executor::next_turn;
use crate::pace::{ROW_READ, UNITS_PER_TURN};
use crate::shard::Shard;

/// Units of a turn after which compaction leaves the rest to others.
const STEP_UNITS: u32 = UNITS_PER_TURN / 4;
/// Units for moving a row, and bytes of it that cost another.
const MOVE_UNITS: u32 = 10;
const COPY_BYTES_PER_UNIT: usize = 512;

impl State {
    /// The core's background task that compacts the row store. It rewrites segments that have few live rows.
    pub async fn compaction_loop(self: Rc<State>) {
        loop {
            let released = self.maintenance.released.wait();
            for shard in self.shards.values() {
                while let Some(segment) = shard.take_sparse() {
                    self.until_written(|| false).await;
                    // A segment that cannot be read stays as it is. Reading a row of it fails.
                    let _ = self.compact(shard, segment).await;
                }
            }
            released.await;
        }
    }

    /// Waits until a checkpoint has written most of the dirty pages. Compaction calls this because the rows that it has
    /// moved cannot be evicted from memory until they are written. Returns false if `gives_up` has ended the wait.
    pub(super) async fn until_written(&self, gives_up: impl Fn() -> bool) -> bool {
        while self.buffer_pool.wants_checkpoint()
            || self.is_out_of_space() && self.has_too_much_for_disk()
        {
            self.want_checkpoint();
            if gives_up() {
                return false;
            }
            self.pause().await;
        }
        true
    }

    /// Moves the newest versions of live rows out of a segment.
    pub(super) async fn compact(&self, shard: &Shard, segment: u32) -> Result<()> {
        let (mut offset, mut spent) = (0, 0);
        loop {
            let (bytes, is_moved) = match shard.compact(segment, offset) {
                Ok(Some(done)) => done,
                Ok(None) => return Ok(()),
                Err(miss) => {
                    miss.fetch().await?;
                    continue;
                }
            };
            offset += bytes;
            let units = if is_moved {
                MOVE_UNITS + (bytes / COPY_BYTES_PER_UNIT) as u32
            } else {
                ROW_READ
            };
            spent += units;
            self.spend(units).await;
            if spent >= STEP_UNITS {
                spent = 0;
                next_turn().await;
            }
        }
    }
}
