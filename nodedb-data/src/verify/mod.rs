//! Verifies the files of a data directory before they become a database (W4, decision 0080).
//!
//! The start, `ndb check`, both sides of a snapshot, the base of a backup, a restore and a salvage all use the
//! [`Verifier`]. It changes no file. Its steps:
//!
//! 1. [`Verifier::open`] reads what must be there: the file `synced` and the inventory. It compares them with the roots of
//!    the checkpoints and with the list of the log's segments.
//! 2. [`Verifier::log`] reads the log. Each shard's records must follow its checkpoint without a gap, and must reach what
//!    was durable. No transaction may be there in part. A start replays the frames in the same pass.
//! 3. [`Verifier::check_pages`] reads every page of a checkpoint. A start leaves this step out, and checks each page when
//!    it reads it.
//!
//! Damage is collected in [`Findings`], so that all of it is reported. Other errors end the verification.

mod findings;
mod log;
mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_types::failure::OTHER_FORMAT_HINT;
use nodedb_types::{Failure, Lsn, Result, ShardId, SqlState};

pub use self::findings::Findings;
pub use self::log::{LogScan, ShortChain};
pub use self::pages::CopyCheck;
use crate::io::{IoErrorKind, IoHandle};
use crate::shard::manifest::{self, Root};
use crate::shard::set_aside;
use crate::store::file::OpenFile;
use crate::wal::retained::{LogGap, left_out};
use crate::wal::synced::{self, SharedSynced, Slot, Synced};
use crate::wal::{
    Chain, ChainId, Position, WalError, all_logged_ends, list_segments, segment_name,
};
use crate::{inventory, store};

/// Long work calls this between its steps, and ends with the error that it returns.
pub type Wanted<'a> = &'a dyn Fn() -> Result<()>;

/// A data directory, with the parameters from its manifest.
#[derive(Clone)]
pub struct Directory {
    pub path: PathBuf,
    pub database: u64,
    pub shards: u16,
    /// Whether the directory belongs to a cluster. Its WAL may then have a part of a transaction, and the Raft log the rest.
    pub is_replica: bool,
    /// Whether the directory's format has the file `synced`. A start adds it to one that lacks it.
    pub has_synced: bool,
}

impl Directory {
    pub fn shard_path(&self, shard: ShardId) -> PathBuf {
        store::file::path(&self.path.join("store"), shard)
    }

    pub fn wal(&self) -> PathBuf {
        self.path.join("wal")
    }

    pub fn segment_path(&self, chain: ChainId, segment: u32) -> PathBuf {
        self.wal().join(segment_name(chain, segment))
    }
}

/// Who else uses a data directory during its verification.
#[derive(Clone)]
pub enum Usage {
    /// A tool is making it. It has no file `synced` yet.
    New,
    Stopped,
    /// The cores of the start with this epoch. Each verifies it, and they do not wait for each other.
    Starting(u32, Arc<SharedSynced>),
    /// The node with this epoch. The caller must hold its log and its extents.
    Running(u32, Arc<SharedSynced>),
}

/// How much of a data directory is read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Depth {
    /// The roots, and the log that a start replays.
    Start,
    /// Every page too.
    Pages,
    /// The log that only change streams and backups need too, and the payloads of the records.
    Full,
}

pub struct Verifier {
    io: Rc<IoHandle>,
    pub directory: Directory,
    usage: Usage,
    /// What is known to have been durable. `None` if the file `synced` is missing, damaged or not used.
    pub expected: Option<Synced>,
    /// The root of each shard's newest checkpoint.
    pub roots: Vec<Option<Root>>,
    /// The chains of the log, oldest first. Each has its end once it has been read.
    pub chains: Vec<Chain>,
    /// The files that must exist and do not.
    pub missing: BTreeSet<PathBuf>,
    /// Segments that the checkpoints have passed, and that are missing or left out. For a server they are gaps, and not among
    /// `missing` (W5).
    pub lost: Vec<LogGap>,
    /// For each shard, the last record that was found in its checkpoint or in the log.
    pub reached: Vec<Lsn>,
    pub short_chains: Vec<ShortChain>,
    /// Whether a shard's log goes on behind missing records.
    pub has_gap: bool,
    pub findings: Findings,
}

/// Verifies a data directory. The result has the findings.
pub async fn verify(
    io: &Rc<IoHandle>,
    directory: Directory,
    usage: Usage,
    depth: Depth,
) -> Result<Verifier> {
    let mut verifier = Verifier::new(io, directory, usage);
    verifier.open().await?;
    verifier.log(depth).read_all(&|| Ok(())).await?;
    if depth >= Depth::Pages {
        verifier.check_all_pages(&|| Ok(())).await?;
    }
    if depth == Depth::Full {
        verifier.check_unused().await?;
    }
    Ok(verifier)
}

/// Verifies a data directory that a tool has made, and writes its file `synced`. Fails with XX001 if it is not whole.
pub async fn finish_new(io: &Rc<IoHandle>, directory: Directory, depth: Depth) -> Result<()> {
    let verifier = verify(io, directory, Usage::New, depth).await?;
    verifier.findings.require_none()?;
    let Directory { path, database, .. } = &verifier.directory;
    Ok(verifier.found().write(io, path, *database).await?)
}

impl Verifier {
    pub fn new(io: &Rc<IoHandle>, directory: Directory, usage: Usage) -> Verifier {
        Verifier {
            io: io.clone(),
            expected: None,
            roots: Vec::new(),
            chains: Vec::new(),
            missing: BTreeSet::new(),
            lost: Vec::new(),
            reached: Vec::new(),
            short_chains: Vec::new(),
            has_gap: false,
            findings: Findings::default(),
            directory,
            usage,
        }
    }

    pub fn is_sound(&self) -> bool {
        self.findings.problems.is_empty()
    }

    /// Whether no server has logged anything in the directory yet.
    pub fn is_unused(&self) -> bool {
        self.chains.is_empty() && self.missing.is_empty() && self.roots.iter().all(Option::is_none)
    }

    /// Checks which files exist, and reads the roots.
    pub async fn open(&mut self) -> Result<()> {
        let synced_problem = self.read_expected().await?;
        self.missing
            .extend(inventory::missing(&self.io, &self.directory.path).await?);
        // The roots come first: the log must reach them.
        self.read_roots().await?;
        if matches!(self.usage, Usage::Starting(..) | Usage::Running(..)) {
            self.lost = left_out(&self.io, &self.directory.path).await?;
            self.set_lost_aside();
        }
        self.list_chains().await?;
        self.report_missing();
        if let Some(problem) = synced_problem.filter(|_| !self.is_unused()) {
            let problem = format!("{problem}, so nothing shows that the log is complete");
            let path = self.directory.path.join(synced::NAME);
            self.findings.add(&path, problem);
        }
        Ok(())
    }

    /// Does the part of [`Verifier::open`] that concerns the checkpoints, for a caller that does not need the log.
    pub async fn open_store(&mut self) -> Result<()> {
        self.read_expected().await?;
        self.read_roots().await?;
        self.report_missing();
        Ok(())
    }

    /// Returns what is wrong with the file `synced`.
    async fn read_expected(&mut self) -> Result<Option<&'static str>> {
        let directory = &self.directory;
        match &self.usage {
            Usage::New => return Ok(None),
            Usage::Stopped if !directory.has_synced => return Ok(None),
            Usage::Running(_, shared) => {
                self.expected = Some(shared.load(directory.shards));
                return Ok(None);
            }
            Usage::Stopped | Usage::Starting(..) => {}
        }
        let bytes = self.io.read_file(directory.path.join(synced::NAME)).await?;
        // Another core has found the same files whole, and the file may already count its new records.
        if matches!(&self.usage, Usage::Starting(_, shared) if shared.is_in_use()) {
            return Ok(None);
        }
        let Some(bytes) = bytes else {
            return Ok(Some("the file is missing"));
        };
        self.expected = Synced::decode(&bytes, directory.database, directory.shards);
        let problem = "the file is damaged, or the manifest is that of another database";
        Ok(self.expected.is_none().then_some(problem))
    }

    /// What is known to have been durable of a shard.
    pub fn expected_of(&self, shard: ShardId) -> Slot {
        let expected = self.expected.as_ref();
        expected.map_or_else(Slot::default, |all| all.0[usize::from(shard.0)])
    }

    async fn read_roots(&mut self) -> Result<()> {
        assert!(self.roots.is_empty(), "the roots are read once");
        for shard in (0..self.directory.shards).map(ShardId) {
            let path = self.directory.shard_path(shard);
            let blocks = read_root_blocks(&self.io, &path, shard).await?;
            let root = match &blocks {
                Some(blocks) => newest_root(blocks, self.directory.database, shard)?,
                None => None,
            };
            let expected = self.expected_of(shard).sequence;
            match (&blocks, &root) {
                (None, _) if expected > 0 => drop(self.missing.insert(path)),
                (_, None) if expected > 0 && !self.missing.contains(&path) => {
                    let problem = format!(
                        "the file has no valid checkpoint header, but checkpoint {expected} of shard {shard} was durable"
                    );
                    self.findings.add(&path, problem);
                }
                (_, Some(Root { sequence, .. })) if *sequence < expected => {
                    let problem = format!(
                        "the file is outdated: it has checkpoint {sequence} of shard {shard}, but checkpoint {expected} was durable"
                    );
                    self.findings.add(&path, problem);
                }
                _ => {}
            }
            self.findings.files += u64::from(blocks.is_some());
            self.reached
                .push(root.as_ref().map_or(Lsn(0), |root| root.lsn));
            self.roots.push(root);
        }
        Ok(())
    }

    async fn segments(&self) -> Result<BTreeMap<ChainId, Vec<u32>>> {
        match list_segments(&self.io, &self.directory.wal()).await {
            Err(WalError::Io(error)) if error.kind == IoErrorKind::NotFound => Ok(BTreeMap::new()),
            segments => Ok(segments?),
        }
    }

    async fn list_chains(&mut self) -> Result<()> {
        let present = match &self.usage {
            Usage::Running(epoch, shared) => Some((*epoch, shared.load(self.directory.shards))),
            _ => None,
        };
        let (wal, segments) = (self.directory.wal(), self.segments().await?);
        let ends = all_logged_ends(&self.io, &wal, self.directory.database, &segments).await;
        let ends = self.findings.note(ends.map_err(Into::into))?;
        for (id, mut segments) in segments {
            let mut end = ends.as_ref().and_then(|ends| ends.get(&id).copied());
            if matches!(self.usage, Usage::Starting(epoch, _) if id.epoch >= epoch) {
                continue;
            }
            // A chain that is being written counts as far as it is durable now.
            if let Some((_, durable)) = present.as_ref().filter(|(epoch, _)| id.epoch == *epoch) {
                let last = end.insert(durable.end_of(id)).segment();
                segments.retain(|segment| *segment <= last);
            }
            self.findings.files += segments.len() as u64;
            self.chains.push(Chain { id, segments, end });
        }
        let has_later = |id: ChainId| self.chains.iter().any(|chain| chain.id.epoch > id.epoch);
        let mut needed = Vec::new();
        // A later start removes a chain that has no frames, and any chain once no checkpoint needs it.
        for root in self.roots.iter().flatten() {
            if root.from > Position::START || !has_later(root.chain) {
                needed.push((root.chain, root.from.segment()));
            }
        }
        let last_ends = self.expected.iter().flat_map(|expected| expected.ends());
        for own in last_ends.filter(|own| !has_later(own.chain)) {
            // An outdated file `synced` may name a segment that the checkpoints have released since.
            let roots = self.roots.iter().flatten();
            let roots = roots.filter(|root| root.chain == own.chain);
            if roots.map(|root| root.from.segment()).min() <= Some(own.end.segment()) {
                needed.push((own.chain, own.end.segment()));
            }
        }
        for (id, segment) in needed {
            let has = |chain: &Chain| chain.id == id && chain.segments.contains(&segment);
            if !self.chains.iter().any(has) {
                self.missing
                    .insert(self.directory.segment_path(id, segment));
            }
        }
        Ok(())
    }

    /// Whether the checkpoints have passed the segments of a gap, so that no start needs them.
    pub fn is_passed(&self, gap: &LogGap) -> bool {
        let whole = Chain {
            id: gap.chain,
            segments: Vec::new(),
            end: None,
        };
        (self.replay_from(&whole)).is_none_or(|from| gap.last < from.segment())
    }

    /// Moves the segments that no start needs from `missing` to `lost`.
    fn set_lost_aside(&mut self) {
        for path in self.missing.clone() {
            if let Some(gap) = LogGap::of_file(&path).filter(|gap| self.is_passed(gap)) {
                self.missing.remove(&path);
                self.lost.push(gap);
            }
        }
    }

    /// Leaves out the segments that the checkpoints have passed, and adds those with frames to `lost`. Call it after
    /// [`Verifier::open`].
    pub fn leave_out_passed_log(&mut self) {
        for mut chain in std::mem::take(&mut self.chains) {
            let needed = self.replay_from(&chain);
            for &segment in &chain.segments {
                if needed.is_none_or(|from| segment < from.segment())
                    && chain.end.is_none_or(|end| Position::new(segment, 0) < end)
                {
                    self.lost.push(LogGap::of_segment(chain.id, segment));
                }
            }
            if let Some(from) = needed {
                chain.segments.retain(|segment| *segment >= from.segment());
                self.chains.push(chain);
            }
        }
    }

    fn report_missing(&mut self) {
        for path in &self.missing {
            self.findings.add(path, "the file is missing or empty");
        }
    }

    /// Whether a listed segment is gone. A running node may have been removing it when the caller began to hold the log.
    pub async fn is_outdated(&self) -> Result<bool> {
        let now = self.segments().await?;
        let is_whole = |chain: &Chain| {
            let left = now.get(&chain.id).map_or(&[][..], Vec::as_slice);
            chain.segments.iter().all(|segment| left.contains(segment))
        };
        Ok(!self.chains.iter().all(is_whole))
    }

    /// Checks what a start does without: the second copy of each root, and the records of tables that are set aside.
    async fn check_unused(&mut self) -> Result<()> {
        for shard in (0..self.directory.shards).map(ShardId) {
            let path = self.directory.shard_path(shard);
            let blocks = read_root_blocks(&self.io, &path, shard).await?;
            for (n, block) in blocks.iter().flatten().enumerate() {
                let is_used = block.iter().any(|byte| *byte != 0);
                if is_used && Root::decode(block, self.directory.database, shard).is_none() {
                    let problem = format!(
                        "checkpoint header {n} is invalid: it is damaged, or a power failure interrupted its write"
                    );
                    self.findings.add(&path, problem);
                }
            }
        }
        for path in set_aside::copies(&self.io, &self.directory.path).await? {
            let bytes = self.io.read_file(path.clone()).await?.unwrap_or_default();
            self.findings.files += 1;
            self.findings.bytes += bytes.len() as u64;
            if set_aside::records_of_copy(&bytes).is_none() {
                self.findings.add(&path, "checksum mismatch");
            }
        }
        Ok(())
    }

    /// Describes what was found, as the file `synced` of these files. The log must have been read.
    pub fn found(&self) -> Synced {
        let slot = |(root, lsn): (&Option<Root>, &Lsn)| Slot {
            lsn: *lsn,
            sequence: root.as_ref().map_or(0, |root| root.sequence),
            ..Slot::default()
        };
        let mut slots: Vec<Slot> = self.roots.iter().zip(&self.reached).map(slot).collect();
        for chain in &self.chains {
            if let (Some(slot), Some(end)) =
                (slots.get_mut(usize::from(chain.id.core.0)), chain.end)
            {
                (slot.epoch, slot.end) = (chain.id.epoch, end);
            }
        }
        Synced(slots)
    }
}

/// Returns `None` if the file does not exist.
async fn read_root_blocks(
    io: &Rc<IoHandle>,
    path: &Path,
    shard: ShardId,
) -> Result<Option<[Vec<u8>; 2]>> {
    let Some(file) = OpenFile::open_existing(io, path, shard).await? else {
        return Ok(None);
    };
    let blocks = file.read_roots().await;
    file.close().await?;
    blocks.map(Some)
}

/// Returns the newest valid root. Fails with 55N01 if an incompatible release wrote the file.
fn newest_root(blocks: &[Vec<u8>; 2], database: u64, shard: ShardId) -> Result<Option<Root>> {
    let newest = Root::newest(blocks, database, shard);
    for (version, is_whole) in blocks.iter().filter_map(|block| Root::other_version(block)) {
        // Beside a root of this version, one that is not whole is damaged.
        if is_whole || newest.is_none() {
            let message = format!(
                "the store of shard {shard} has format version {version}; this program reads version {}",
                manifest::VERSION
            );
            return Err(Failure::new(SqlState::FormatVersion, message).with_hint(OTHER_FORMAT_HINT));
        }
    }
    Ok(newest)
}
