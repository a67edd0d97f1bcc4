//! Loads the checkpoints and computes from where each chain must be replayed.

use std::collections::BTreeSet;
use std::path::Path;

use nodedb_types::{Lsn, Result, ShardId, TxnId};

use crate::core::state::State;
use crate::shard::Shard;
use crate::shard::checkpoint::{self, LoadedShard};
use crate::shard::manifest::Root;
use crate::store::file::StoreFile;
use crate::wal::{Chain, Position};

/// The starting point of recovery, as read from the checkpoints of all shards.
#[derive(Default)]
pub struct Start {
    /// By shard; `None` where there is no checkpoint.
    roots: Vec<Option<Root>>,
    /// The transactions that were prepared, but not yet committed or aborted, when a shard of this core was checkpointed.
    /// Each is paired with that shard. The checkpoint lacks their rows, so recovery must replay their Prepare records.
    pub open: BTreeSet<(TxnId, ShardId)>,
}

/// The point from which recovery must replay a WAL chain (one core's log between two restarts).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplayFrom {
    /// Recovery can skip this WAL chain (one core's log between two restarts), because every shard has a later checkpoint.
    Nowhere,
    /// Replay all existing segments of the WAL chain (one core's log between two restarts). This applies if a shard has no
    /// checkpoint since the chain began, or may need a two-phase commit decision from it.
    ///
    /// Deleted segments do not matter, because a core deletes a segment only when no shard needs it for recovery.
    Beginning,
    Position(Position),
}

impl Start {
    /// Loads this core's shards from their checkpoints. For the shards of other cores it reads only the checkpoint's root
    /// record, which tells where their WAL replay must begin.
    pub async fn load(state: &State, dir: &Path) -> Result<Start> {
        if state.config.faults.no_preload {
            state.buffer_pool.end_preload();
        }
        let mut start = Start::default();
        for shard in (0..state.config.shards).map(ShardId) {
            let file = StoreFile::open(&state.io, dir, shard).await?;
            let root = match file {
                Some(file) => start.load_shard(state, file).await?,
                None => None,
            };
            start.roots.push(root);
        }
        Ok(start)
    }

    async fn load_shard(&mut self, state: &State, file: StoreFile) -> Result<Option<Root>> {
        let id = file.shard;
        let Some(root) = checkpoint::read_root(&file, state.config.database).await? else {
            file.close().await?;
            return Ok(None);
        };
        state.clock.observe(root.clock);
        match state.shards.get(&id) {
            Some(shard) => self.load_own(state, shard, file, &root).await?,
            None => file.close().await?,
        }
        Ok(Some(root))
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

    /// Returns where recovery must begin to replay `chain` (one core's WAL between two restarts). This is the earliest
    /// point that any shard needs.
    pub fn from(&self, chain: &Chain) -> ReplayFrom {
        let of_root = |root: &Option<Root>| match root {
            Some(root) if root.chain == chain.id => ReplayFrom::Position(root.from),
            Some(root) if root.chain.epoch >= chain.id.epoch => ReplayFrom::Nowhere,
            Some(_) | None => ReplayFrom::Beginning,
        };
        let least = |a, b| match (a, b) {
            (ReplayFrom::Nowhere, other) | (other, ReplayFrom::Nowhere) => other,
            (ReplayFrom::Position(a), ReplayFrom::Position(b)) => ReplayFrom::Position(a.min(b)),
            (ReplayFrom::Beginning, _) | (_, ReplayFrom::Beginning) => ReplayFrom::Beginning,
        };
        let needed = self
            .roots
            .iter()
            .map(of_root)
            .fold(ReplayFrom::Nowhere, least);
        // Its own shards may all have gone on in a later start, while one of another core has not and may have to
        // look up a decision here.
        let is_of_epoch = |root: &Root| root.chain.epoch == chain.id.epoch;
        if self.roots.iter().flatten().any(is_of_epoch) && needed == ReplayFrom::Nowhere {
            ReplayFrom::Beginning
        } else {
            needed
        }
    }

    /// The LSN of the last record that a shard's checkpoint contains, or 0 without a checkpoint.
    pub fn lsn(&self, shard: ShardId) -> Lsn {
        let root = self.roots.get(usize::from(shard.0));
        root.and_then(Option::as_ref).map_or(Lsn(0), |r| r.lsn)
    }
}
