//! Copies all readable rows of a damaged data directory into a new one, and lists what is lost.
//!
//! The source is only read. One shard is copied at a time, on the caller's thread:
//!
//! 1. [`checkpoint`] reads the rows of the last checkpoint. A row needs its own page, and its location or its key's entry.
//! 2. [`log`] applies the records that set-aside tables have skipped, the WAL, and the rest of the Raft log. It goes on
//!    behind a damaged frame.
//! 3. [`target`] collects the rows and writes them as a checkpoint.
//!
//! The result is made for a dump. Its secondary indexes are invalid, and its unique entries may name lost rows.

pub mod accept;
mod checkpoint;
mod log;
mod target;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_types::{Collection, CollectionId, CommitTs, CoreId, Result, ShardId, SqlState};

use crate::backup::file::NewFile;
use crate::io::IoHandle;
use crate::shard::checkpoint::CheckpointInfo;
use crate::store::ids::{IdSpace, ShardIds};
use crate::verify::{self, Depth, Directory, Usage, Verifier};
use crate::wal::codec::FRAME_ALIGNMENT;
use crate::wal::{ChainId, Position, segment_name};
use crate::{inventory, store, wal};

/// Returns a batch of the concatenated WAL records at the end of the Raft log, or `None` after the last batch. Batches
/// count from 0.
pub type Replicated<'a> = &'a dyn Fn(usize) -> Result<Option<Vec<u8>>>;

/// What a salvage could not read.
#[derive(Default)]
pub struct Losses {
    /// Damage whose effect on rows is known: it has cost nothing, or the rows are in `rows`.
    pub damage: Vec<String>,
    /// Damage that may have cost rows or changes which cannot be listed.
    pub unknown: Vec<String>,
    pub rows: BTreeMap<CollectionId, LostRows>,
}

/// The lost rows of one table.
pub struct LostRows {
    pub table: Arc<Collection>,
    /// The encoded key of each row, if that could be read.
    pub keys: Vec<Option<Box<[u8]>>>,
}

/// Turns damage and read errors into a line of `list`, which begins with `what`.
fn noted<T>(list: &mut Vec<String>, what: &str, read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(failure) if matches!(failure.code(), SqlState::DataCorrupted | SqlState::IoError) => {
            list.push(format!("{what}: {}", failure.message()));
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// Returns the readable rows that a system table has on the catalog's shard, in the stopped directory `from`. It writes
/// nothing, and does not report damage.
pub async fn catalog_rows(
    io: &Rc<IoHandle>,
    from: &Directory,
    space: IdSpace,
    table: CollectionId,
) -> Result<Vec<Vec<u8>>> {
    let (shard, losses) = (ShardId::CATALOG, &mut Losses::default());
    let mut target = target::Target::new(io, &from.path, ShardIds::new(space, shard, from.shards));
    target.only = Some((table, BTreeMap::new()));
    let mut checkpoint = checkpoint::Checkpoint::open(io, from, shard).await?;
    if let Some(own) = &mut checkpoint {
        (own.manifest.tables).retain(|entry| entry.collection.id == table);
        own.copy_rows(&mut target, losses).await?;
    }
    let log = log::Log::open(io, from, &|_| Ok(None), losses).await?;
    log.replay(checkpoint.as_ref(), &mut target, losses).await?;
    let rows = target.only.into_iter();
    Ok(rows.flat_map(|(_, rows)| rows.into_values()).collect())
}

/// Copies what can be read of the stopped directory `from` into the empty directory `to`. The caller writes its manifest.
/// Fails if `to` cannot be written.
pub async fn salvage(
    io: &Rc<IoHandle>,
    from: &Directory,
    replicated: Replicated<'_>,
    to: &Directory,
    space: IdSpace,
) -> Result<Losses> {
    let (mut losses, shards) = (Losses::default(), from.shards);
    let mut verifier = Verifier::new(io, from.clone(), Usage::Stopped);
    // What keeps the verifier from going on is met again below, and reported there.
    if verifier.open().await.is_ok() {
        let _ = verifier.log(Depth::Start).read_all(&|| Ok(())).await;
    }
    losses.unknown = verifier.findings.problems;
    let mut checkpoints = Vec::new();
    for shard in (0..shards).map(ShardId) {
        let opened = checkpoint::Checkpoint::open(io, from, shard).await;
        checkpoints.push(
            noted(
                &mut losses.unknown,
                &format!("all rows of shard {shard}"),
                opened,
            )?
            .flatten(),
        );
    }
    let log = log::Log::open(io, from, replicated, &mut losses).await?;
    let clocks = checkpoints.iter().flatten().map(|own| own.root.clock);
    let info = CheckpointInfo {
        database: to.database,
        clock: clocks.fold(log.clock, CommitTs::max),
        chain: ChainId {
            epoch: 1,
            core: CoreId(0),
        },
        from: Position::START,
    };
    inventory::create(io, &to.path).await?;
    let store_dir = store::file::open_dir(io, &to.path).await?;
    for (shard, own) in (0..shards).map(ShardId).zip(&checkpoints) {
        let mut target = target::Target::new(io, &store_dir, ShardIds::new(space, shard, shards));
        // Every shard has the same tables.
        if let Some(any) = own.iter().chain(checkpoints.iter().flatten()).next() {
            any.define_tables(&mut target);
        }
        if let Some(own) = own {
            own.copy_rows(&mut target, &mut losses).await?;
        }
        log.replay(own.as_ref(), &mut target, &mut losses).await?;
        target.finish(info, &mut losses).await?;
    }
    let empty_log = wal::open_dir(io, &to.path)
        .await?
        .join(segment_name(info.chain, 0));
    let mut file = NewFile::create(io, &empty_log).await?;
    let written = file.put(&[0; FRAME_ALIGNMENT]).await;
    file.finish_after(written).await?;
    verify::finish_new(io, to.clone(), Depth::Start).await?;
    Ok(losses)
}
