//! Crash recovery: loads the checkpoints and replays the logs before the first request.
//!
//! Every core verifies the files (`crate::verify`) and loads its own shards. It then reads the chains of
//! earlier starts in order, as far as any shard needs them. It applies the records of its shards
//! that are newer than their checkpoints, with the code that the running server uses (W2). Then it
//! begins its own chain, which logs where the older ones end, and resolves what was left open:
//!
//! * An in-doubt transaction (prepared here, without an outcome) is committed if any chain holds
//!   its decision, and aborted otherwise. The outcome is logged before the first request.
//! * An index that is not public on all shards of the core is dropped. A public index without a
//!   snapshot is rebuilt from the rows, and becomes invalid if that fails.
//!
//! A core of a cluster node resolves nothing: it goes on as a follower (`core::replica`).
//!
//! Recovery is idempotent. It changes files only by records of the new chain, and no checkpoint is
//! made before every core has recovered.
//!
//! A full disk does not prevent a start: the chain begins in the spare segment. If there is none,
//! the chain begins with the first flush that finds space ([`Wal::begun`]). Until then there are no
//! checkpoints and no records, and the pending ones wait in tasks. Meanwhile an abort is visible at
//! once, readers of a committed transaction's rows wait, and an index that is to be dropped is not
//! used.

mod in_doubt;
mod replay;
mod start;

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::plan::Outcome;
use nodedb_types::schema::IndexState;
use nodedb_types::{CommitTs, IndexId, Result, SqlState, TxnId};

use crate::core::state::State;
use crate::core::transaction::Transaction;
use crate::shard::schema_codec::SchemaRecord;
use crate::shard::set_aside::DAMAGE_HINT;
use crate::verify::{Depth, Directory, Usage, Verifier};
use crate::wal::reserve::Reserve;
use crate::wal::synced::{Synced, SyncedFile};
use crate::wal::{Chain, ChainEnd, Position, Wal, WalConfig, open_dir, segment_name};
use crate::{inventory, store};
use replay::Replay;
use start::Start;

pub use in_doubt::InDoubt;
pub use replay::gap;

const LOSS_HINT: &str = "Put the files back, or restore a backup. Otherwise, ndb accept-loss shows how the server can start without what is missing, and ndb salvage saves the readable rows.";

/// Runs crash recovery for the core. If it fails, the core stops.
pub async fn recover(state: Rc<State>, reserve: Option<Arc<Reserve>>) {
    match recover_all(&state, reserve).await {
        Ok(()) => {
            state.recovered.set(true);
            state.watermarks.note_recovered();
            state.spawner.spawn(state.clone().compaction_loop());
            state.spawner.spawn(state.clone().columnar_loop());
            for shard in state.shards.keys() {
                state.spawner.spawn(state.clone().free_pieces_loop(*shard));
            }
            state.spawner.spawn(after_beginning(state.clone()));
        }
        Err(failure) if failure.code() == SqlState::DataCorrupted && failure.hint().is_none() => {
            state.break_with(failure.with_hint(DAMAGE_HINT));
        }
        Err(failure) => state.break_with(failure),
    }
}

async fn recover_all(state: &Rc<State>, reserve: Option<Arc<Reserve>>) -> Result<()> {
    let config = &state.config;
    let directory = Directory {
        path: config.data_dir.clone(),
        database: config.database,
        shards: config.shards,
        is_replica: state.replication.is_some(),
        has_synced: true,
    };
    // Every core verifies all files for itself: the end of a chain that one of them logs is final.
    let usage = Usage::Starting(config.epoch, state.watermarks.synced().clone());
    let mut verifier = Verifier::new(&state.io, directory, usage);
    let start = load_and_replay(state, &mut verifier).await?;
    let synced = open_synced(state, &verifier).await?;
    let dir = open_dir(&state.io, &config.data_dir).await?;
    let (chains, lost) = (verifier.chains, verifier.lost);
    let end_of = |chain: &Chain| {
        let (chain, end) = (chain.id, chain.end?);
        Some(ChainEnd { chain, end })
    };
    let ends: Vec<ChainEnd> = chains.iter().filter_map(end_of).collect();
    complete_inventory(state, &start, &dir, &chains).await?;
    note_branch_point(state, state.clock.now());
    let mut wal_config = WalConfig::new(dir.clone(), config.database, state.chain());
    wal_config.reserve = reserve;
    if config.small_segments {
        wal_config.segment_bytes_max = wal_config.first_segment_bytes;
    }
    let wal = Wal::create(state.io.clone(), wal_config, &ends).await?;
    let lsns = state.shards.values().map(|own| (own.id, own.last_lsn()));
    synced.note_flush(wal.durable_end(), lsns);
    assert!(wal.synced.set(synced).is_ok(), "the log is new");
    state.spawner.spawn(wal.clone().prepare_segments());
    assert!(state.wal.set(wal).is_ok(), "the log is opened once");
    state.spawner.spawn(state.clone().flush_loop());
    state.spawner.spawn(state.clone().synced_loop());
    state.spawner.spawn(state.clone().apply_loop());
    state.spawner.spawn(state.clone().space_loop());
    state.spawner.spawn(state.clone().reserve_loop());
    match &state.replication {
        Some(replication) => {
            state.wal().begun().await;
            state.begin_following(replication).await?;
        }
        None => resolve(state).await?,
    }
    for table in state.shards.values().flat_map(|shard| shard.tables()) {
        state.measure(&table);
        state.spend(1).await;
    }
    state.inherit_log(dir, chains, &lost).await
}

/// Publishes the point from which this node's own records go on (H1). `newest` is the newest timestamp before it.
fn note_branch_point(state: &State, newest: CommitTs) {
    for shard in state.shards.values() {
        (state.watermarks).note_inherited(shard.id, shard.last_lsn(), newest);
    }
}

/// Loads the checkpoints, and replays the log while it is verified. Fails with XX001 if anything is missing.
async fn load_and_replay(state: &State, verifier: &mut Verifier) -> Result<Start> {
    let hint = match state.replication {
        Some(_) => DAMAGE_HINT,
        None => LOSS_HINT,
    };
    let require_sound = |verifier: &Verifier| {
        let sound = verifier.findings.require_none();
        sound.map_err(|failure| failure.with_hint(hint))
    };
    verifier.open().await?;
    if !verifier.is_sound() {
        // The log tells which records are missing.
        verifier.log(Depth::Start).read_all(&|| Ok(())).await?;
    }
    require_sound(verifier)?;
    let store_dir = store::file::open_dir(&state.io, &state.config.data_dir).await?;
    let start = Start::load(state, &store_dir, verifier).await?;
    *state.checkpoint.store_dir.borrow_mut() = store_dir;
    let (mut replay, mut log) = (Replay::new(state, &start), verifier.log(Depth::Start));
    while let Some((chain, frame)) = log.next().await? {
        if log.is_sound() {
            for record in frame.records() {
                replay.record(&record, chain, frame.position()).await?;
            }
        }
    }
    log.finish();
    require_sound(verifier)?;
    replay.finish();
    Ok(start)
}

/// Opens the file `synced`. The first start makes it, before there is anything that it could miss.
async fn open_synced(state: &State, verifier: &Verifier) -> Result<SyncedFile> {
    let (io, shared) = (&state.io, state.watermarks.synced());
    let (path, database, shards) = (
        &state.config.data_dir,
        state.config.database,
        state.config.shards,
    );
    // Several cores may get here, and one may write after another has begun its chain. That overwrites no note: a first
    // chain has no frame and its shards have LSN 0 until the first request, which waits for the recovery of all cores.
    if verifier.is_unused() && !shared.is_in_use() {
        Synced::new(shards).write(io, path, database).await?;
    }
    let file = SyncedFile::open(io, path, database, shards, state.chain(), shared).await?;
    for root in verifier.roots.iter().flatten() {
        if state.shards.contains_key(&root.shard) {
            file.note_checkpoint(root.shard, root.sequence);
        }
    }
    Ok(file)
}

/// Makes the inventory if there is none. One core enters the files that this start has found in use.
async fn complete_inventory(
    state: &State,
    start: &Start,
    dir: &std::path::Path,
    chains: &[Chain],
) -> Result<()> {
    let data_dir = &state.config.data_dir;
    inventory::create(&state.io, data_dir).await?;
    if state.config.core.0 != 0 {
        return Ok(());
    }
    let store_dir = state.checkpoint.store_dir.borrow().clone();
    let shards = start
        .roots()
        .map(|root| store::file::path(&store_dir, root.shard));
    let mut files: Vec<_> = shards.collect();
    for chain in chains {
        let has_frames = |segment: &&u32| chain.end > Some(Position::new(**segment, 0));
        let used = chain.segments.iter().filter(has_frames);
        files.extend(used.map(|&segment| dir.join(segment_name(chain.id, segment))));
    }
    Ok(inventory::complete(&state.io, data_dir, &files).await?)
}

/// Runs the last phase of recovery: commits or aborts the transactions that are still prepared after WAL replay, and
/// recovers the indexes. A cluster node does this only when it becomes the leader.
pub async fn resolve(state: &Rc<State>) -> Result<()> {
    if let Some(replication) = &state.replication {
        note_branch_point(state, replication.newest());
    }
    resolve_in_doubt(state, state.take_in_doubt()?).await?;
    recover_indexes(state).await
}

/// Makes checkpoints from the chain's beginning on: before, a later start could take the number of
/// this one, and a checkpoint would name positions of another chain than its own.
async fn after_beginning(state: Rc<State>) {
    let wal = state.wal().clone();
    wal.begun().await;
    state.checkpoint_loop().await;
}

/// Logs and applies the outcome of every transaction that is prepared here without one.
async fn resolve_in_doubt(
    state: &Rc<State>,
    open: Vec<(Rc<Transaction>, Option<CommitTs>)>,
) -> Result<()> {
    let ids: Vec<(TxnId, Outcome)> = open
        .into_iter()
        .map(|(transaction, decision)| {
            let id = transaction.id;
            state.transactions.borrow_mut().insert(id, transaction);
            (id, decision.map_or(Outcome::Aborted, Outcome::Committed))
        })
        .collect();
    for (txn, outcome) in ids {
        let finish = nodedb_bridge::plan::Finish { txn, outcome };
        if state.wal().has_begun() {
            state.finish_transaction(finish).await?;
            continue;
        }
        if outcome != Outcome::Aborted {
            let transaction = state.transactions.borrow().get(&txn).cloned();
            if let Some(transaction) = transaction {
                state.bring_back(&transaction).await?;
                state.hold(&transaction);
            }
        }
        let waiting = state.clone();
        state.spawner.spawn(async move {
            if let Err(failure) = waiting.finish_transaction(finish).await {
                waiting.break_with(failure);
            }
        });
    }
    Ok(())
}

/// Drops indexes that were not finished and builds those that were not loaded.
async fn recover_indexes(state: &Rc<State>) -> Result<()> {
    for index in state.known_indexes() {
        if index.state == IndexState::WriteOnly {
            drop_index(state, index.id).await?;
            continue;
        }
        let parts = state.index_parts(index.id)?;
        // A table that is set aside may lack indexes that it had.
        let is_set_aside = parts
            .iter()
            .any(|(table, _)| state.damage.set_aside.contains(table.id));
        if parts.len() < state.shards.len() && !is_set_aside {
            // Some shard never got it, so it was never public as a whole; or some shard has dropped the
            // collection already, and the others are about to.
            drop_index(state, index.id).await?;
            continue;
        }
        state.build_or_invalidate(index.id).await?;
    }
    Ok(())
}

/// Drops an index now, or once there is space for the record.
async fn drop_index(state: &Rc<State>, id: IndexId) -> Result<()> {
    if state.wal().has_begun() {
        let logged = state.log_schema(SchemaRecord::DropIndex(id)).await;
        if !logged
            .as_ref()
            .is_err_and(|f| f.code() == SqlState::DiskFull)
        {
            return logged;
        }
    }
    let waiting = state.clone();
    state.spawner.spawn(async move {
        waiting.wal().until_full(false).await;
        // What fails here is found and dropped by the next start.
        let _ = waiting.log_schema(SchemaRecord::DropIndex(id)).await;
    });
    Ok(())
}
