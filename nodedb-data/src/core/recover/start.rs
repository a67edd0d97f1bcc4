//! Loads the checkpoints of a core's shards.

use std::collections::BTreeSet;
use std::path::Path;

use nodedb_types::{Lsn, Result, ShardId, TxnId};

use crate::core::state::State;
use crate::shard::Shard;
use crate::shard::checkpoint::{self, LoadedShard};
use crate::shard::manifest::Root;
use crate::store::file::{StoreFile, damaged};
use crate::verify::Verifier;

/// The starting point of recovery, as read from the checkpoints of all shards.
pub struct Start {
    /// By shard; `None` where there is no checkpoint.
    roots: Vec<Option<Root>>,
    /// The transactions that were prepared, but not yet committed or aborted, when a shard of this core was checkpointed.
    /// Each is paired with that shard. The checkpoint lacks their rows, so recovery must replay their Prepare records.
    pub open: BTreeSet<(TxnId, ShardId)>,
}

impl Start {
    /// Loads this core's shards from the checkpoints that `verifier` has found.
    pub async fn load(state: &State, dir: &Path, verifier: &Verifier) -> Result<Start> {
        if state.config.faults.no_preload {
            state.buffer_pool.end_preload();
        }
        let mut start = Start {
            roots: verifier.roots.clone(),
            open: BTreeSet::new(),
        };
        for root in verifier.roots.iter().flatten() {
            state.clock.observe(root.clock);
            if let Some(shard) = state.shards.get(&root.shard) {
                let file = StoreFile::open(&state.io, dir, root.shard).await?;
                let file = file.ok_or_else(|| damaged(root.shard, "its file is gone"))?;
                // A killed process may have written the root without a sync, and this start builds on it.
                if root.sequence > verifier.expected_of(root.shard).sequence {
                    file.sync().await?;
                }
                start.load_own(state, shard, file, root).await?;
            }
        }
        Ok(start)
    }

    async fn load_own(
        &mut self,
        state: &State,
        shard: &Shard,
        file: StoreFile,
        root: &Root,
    ) -> Result<()> {
        let loaded = checkpoint::load(shard, file, root, &state.budget).await?;
        let LoadedShard {
            manifest,
            index_snapshots,
            dropped,
        } = loaded;
        state.count(|stats| stats.index_snapshots += index_snapshots);
        for table in shard.tables() {
            state.announce_set_aside(&table);
        }
        let mut catalog = state.catalog.borrow_mut();
        for table in manifest.tables.iter().filter(|t| !t.dropped) {
            catalog.insert(table.collection.id, table.collection.clone());
        }
        self.open
            .extend(manifest.open.iter().map(|&txn| (txn, shard.id)));
        dropped
            .into_iter()
            .for_each(|t| state.maintenance.dropped(t));
        Ok(())
    }

    /// Iterates over the root records of the shards' checkpoints. Shards without a checkpoint are skipped.
    pub fn roots(&self) -> impl Iterator<Item = &Root> {
        self.roots.iter().flatten()
    }

    /// The LSN of the last record that a shard's checkpoint contains, or 0 without a checkpoint.
    pub fn lsn(&self, shard: ShardId) -> Lsn {
        let root = self.roots.get(usize::from(shard.0));
        root.and_then(Option::as_ref).map_or(Lsn(0), |r| r.lsn)
    }
}
