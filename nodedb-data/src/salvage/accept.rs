//! Makes a data directory start again without what it has lost. Only an operator asks for this.
//!
//! If a chain has lost its end, later commits of other cores may depend on what is gone. So all commits after the last moment
//! that every chain reaches are taken back, as a restore does. The result is the database of that moment.
//!
//! That is impossible if a checkpoint is lost, holds a later commit or needs a lost part of a transaction, or if a later start has built on the lost records.
//!
//! Each file is replaced as a whole, and `synced` comes last. So the work can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nodedb_types::{CommitTs, Failure, Lsn, Result, ShardId, SqlState, TxnId};

use crate::backup::file::{NewFile, exists};
use crate::backup::restore::cut;
use crate::inventory;
use crate::io::IoHandle;
use crate::pace::Budget;
use crate::shard::checkpoint::read_manifest;
use crate::shard::manifest::Root;
use crate::shard::payload::read_decision;
use crate::store::file::{ExtentReader, StoreFile, damaged};
use crate::verify::{self, Depth, Directory, Usage, Verifier};
use crate::wal::codec::FRAME_ALIGNMENT;
use crate::wal::retained::{LogGap, note_left_out};
use crate::wal::{Chain, ChainId, ChainReader, Position, RecordKind, WalError, open_dir, synced};

/// What must change so that a data directory starts.
pub struct Plan {
    verifier: Verifier,
    /// The commits after this one are given up. `None` if no commit is known to be lost.
    pub until: Option<CommitTs>,
    /// The shards that lack records on which a decision depends.
    unprepared: BTreeSet<ShardId>,
    /// The transactions whose part on a shard is in the readable log, with its outcome.
    resolved: BTreeSet<(ShardId, TxnId)>,
    /// The chains that have lost their ends, each with its new end.
    ends: BTreeMap<ChainId, Position>,
    /// For each segment that a start replays: the bytes that it reads, and the newest timestamp in them.
    segments: BTreeMap<(ChainId, u32), (Range<u32>, CommitTs)>,
}

const GOES_ON: &str = "the log goes on behind missing records";

fn impossible(why: &str) -> Failure {
    let message = format!("the server cannot start with this loss: {why}");
    Failure::new(SqlState::DataCorrupted, message)
        .with_hint("Restore a backup, or save the readable rows with ndb salvage.")
}

impl Plan {
    /// Finds out what a stopped data directory has lost. It changes no file.
    pub async fn make(io: &Rc<IoHandle>, directory: Directory) -> Result<Plan> {
        let mut verifier = Verifier::new(io, directory, Usage::Stopped);
        verifier.open().await?;
        let (mut segments, mut decisions) = (BTreeMap::new(), Vec::new());
        let (mut prepared, mut resolved) = (BTreeSet::new(), BTreeSet::new());
        let mut log = verifier.log(Depth::Start);
        while let Some((chain, frame)) = log.next().await? {
            let at = frame.position();
            let known = segments.entry((chain, at.segment()));
            let (bytes, newest) = known.or_insert((at.offset()..0, CommitTs(0)));
            bytes.end = frame.end().offset();
            for record in frame.records() {
                let header = record.header;
                *newest = header.commit_ts.max(*newest);
                match header.kind {
                    RecordKind::Prepare => prepared.extend([(header.shard, header.lsn)]),
                    RecordKind::Decided | RecordKind::Abort => {
                        resolved.insert((header.shard, header.txn));
                    }
                    RecordKind::Decision => {
                        resolved.insert((header.shard, header.txn));
                        decisions.push((
                            header.commit_ts,
                            header.txn,
                            read_decision(record.payload)?,
                        ));
                    }
                    _ => {}
                }
            }
        }
        let undecided = log.finish();
        for (_, txn, needed) in &decisions {
            let whole = needed.iter().filter(|own| prepared.contains(own));
            resolved.extend(whole.map(|(shard, _)| (*shard, *txn)));
        }
        let lacks = |(shard, lsn): &(ShardId, Lsn)| {
            let reached = verifier.reached.get(usize::from(shard.0));
            reached.is_some_and(|reached| reached < lsn)
        };
        decisions.retain(|(.., needed)| needed.iter().any(lacks));
        let needed = decisions.iter().flat_map(|(.., needed)| needed);
        let unprepared = needed.filter(|own| lacks(own)).map(|own| own.0).collect();
        let in_part = decisions
            .iter()
            .map(|(commit, ..)| *commit)
            .chain(undecided);
        let mut plan = Plan {
            until: in_part.min().map(|commit| CommitTs(commit.0 - 1)),
            verifier,
            unprepared,
            resolved,
            ends: BTreeMap::new(),
            segments,
        };
        if !plan.verifier.is_sound() {
            plan.check_possible(io).await?;
            plan.cut_chains(io).await?;
        }
        Ok(plan)
    }

    /// The problems for which a start is refused.
    pub fn problems(&self) -> &[String] {
        &self.verifier.findings.problems
    }

    fn roots(&self) -> impl Iterator<Item = &Root> {
        self.verifier.roots.iter().flatten()
    }

    /// The chains that exist, or that some file says should exist.
    fn known_chains(&self) -> BTreeSet<ChainId> {
        let verifier = &self.verifier;
        let synced = verifier.expected.iter().flat_map(|all| all.ends());
        let listed = verifier.chains.iter().map(|chain| chain.id);
        let all = listed.chain(synced.map(|own| own.chain));
        let all = all.chain(self.missing_segments().map(|gap| gap.chain));
        all.chain(self.roots().map(|root| root.chain)).collect()
    }

    fn missing_segments(&self) -> impl Iterator<Item = LogGap> {
        let missing = self.verifier.missing.iter();
        missing.filter_map(|path| LogGap::of_file(path))
    }

    fn is_listed(&self, id: ChainId) -> bool {
        self.verifier.chains.iter().any(|chain| chain.id == id)
    }

    /// Whether a shard may have had records in a missing segment that its checkpoint lacks.
    fn may_need(&self, shard: ShardId, gap: LogGap) -> bool {
        let is_passed = |root: &Root| {
            root.chain.epoch > gap.chain.epoch
                || root.chain.epoch == gap.chain.epoch
                    && (root.chain != gap.chain || root.from.segment() > gap.last)
        };
        let root = self.verifier.roots[usize::from(shard.0)].as_ref();
        // Without the file `synced`, nothing shows that the shard has all its records.
        (self.verifier.expected.is_none() || self.lacks_records(shard))
            && !root.is_some_and(is_passed)
    }

    /// Whether a start before the last one has lost records, on which the last one may have built.
    fn has_earlier_loss(&self) -> bool {
        let last = self.known_chains().last().map_or(0, |id| id.epoch);
        let shards = || (0..self.verifier.directory.shards).map(ShardId);
        let mut short = self.verifier.short_chains.iter();
        // The verifier has compared the chains that exist with their ends.
        let is_lost = |gap: LogGap| {
            gap.chain.epoch < last
                && !self.is_listed(gap.chain)
                && shards().any(|shard| self.may_need(shard, gap))
        };
        short.any(|own| own.is_closed || own.id.epoch < last)
            || self.missing_segments().any(is_lost)
    }

    fn lacks_records(&self, shard: ShardId) -> bool {
        self.verifier.reached[usize::from(shard.0)] < self.verifier.expected_of(shard).lsn
            || self.unprepared.contains(&shard)
    }

    async fn check_possible(&self, io: &IoHandle) -> Result<()> {
        let verifier = &self.verifier;
        let raft = verifier.directory.path.join("raft");
        if verifier.missing.iter().any(|path| path.starts_with(&raft)) {
            return Err(impossible("the directory has lost its cluster's files"));
        }
        for (root, shard) in verifier.roots.iter().zip((0..).map(ShardId)) {
            let path = verifier.directory.shard_path(shard);
            let is_lost = match root {
                Some(root) => {
                    root.sequence < verifier.expected_of(shard).sequence
                        && self.lacks_records(shard)
                }
                None => verifier.missing.contains(&path) || exists(io, &path).await?,
            };
            if is_lost {
                let why = format!("{} has lost its checkpoint", path.display());
                return Err(impossible(&why));
            }
        }
        if verifier.has_gap || self.has_earlier_loss() {
            return Err(impossible(GOES_ON));
        }
        if self.segments.is_empty() && self.roots().next().is_none() {
            return Err(impossible("nothing of the database can be read"));
        }
        Ok(())
    }

    /// Finds the chains of the last start that have lost their ends, and the last moment that they all reach.
    async fn cut_chains(&mut self, io: &Rc<IoHandle>) -> Result<()> {
        let mut chains = self.known_chains();
        let Some(&ChainId { epoch, core }) = chains.last() else {
            return Ok(());
        };
        chains.retain(|id| id.epoch == epoch);
        for id in chains {
            let shards = (0..self.verifier.directory.shards).map(ShardId);
            let own = Vec::from_iter(shards.filter(|shard| shard.core(core.0 + 1) == id.core));
            let lacks_records = own.iter().any(|shard| self.lacks_records(*shard));
            let short = self.verifier.short_chains.iter().find(|own| own.id == id);
            let (is_short, is_corrupt) = (short.is_some(), short.is_some_and(|own| own.is_corrupt));
            let end = self.readable_end(io, id).await?;
            let missing = self.missing_segments().filter(|gap| gap.chain == id);
            let (before, behind): (Vec<LogGap>, Vec<LogGap>) =
                missing.partition(|gap| gap.last < end.segment());
            let is_needed = |gap: LogGap| own.iter().any(|shard| self.may_need(*shard, gap));
            if before.into_iter().any(is_needed) {
                return Err(impossible(GOES_ON));
            }
            let synced = self.verifier.expected.as_ref().map(|all| all.end_of(id));
            let from = self
                .roots()
                .filter(|root| root.chain == id)
                .map(|r| r.from)
                .max();
            let lacks_files = !behind.is_empty() || !self.is_listed(id);
            if !(is_short || lacks_records || lacks_files || Some(end) < synced.max(from)) {
                continue;
            }
            self.ends.insert(id, end);
            let open = self.open_transactions(io, id).await?;
            // Another shard's checkpoint may have its part of such a transaction, which nothing can take back.
            if let Some((shard, _)) = open.iter().find(|own| !self.resolved.contains(own)) {
                return Err(impossible(&format!(
                    "shard {shard} has lost its part of a transaction that other checkpoints may hold"
                )));
            }
            // If none of these holds, the checkpoints contain everything that was in the lost part of the log.
            if lacks_records || is_corrupt || synced.is_none() || !open.is_empty() {
                let reached = self.moment_of(id);
                self.until = Some(self.until.map_or(reached, |until| until.min(reached)));
            }
        }
        let is_later = |root: &&Root| self.until.is_some_and(|until| root.clock > until);
        match self.roots().find(is_later) {
            Some(root) => Err(impossible(&format!(
                "the checkpoint of shard {} may hold commits that depend on the lost ones",
                root.shard
            ))),
            None => Ok(()),
        }
    }

    /// The end of the last valid frame of a chain before its damage.
    async fn readable_end(&self, io: &Rc<IoHandle>, id: ChainId) -> Result<Position> {
        let replayed = self.segments.range((id, 0)..=(id, u32::MAX)).next_back();
        if let Some(((_, segment), (bytes, _))) = replayed {
            return Ok(Position::new(*segment, bytes.end));
        }
        // The damage begins before the position from which a start replays.
        let Some(chain) = self.verifier.chains.iter().find(|chain| chain.id == id) else {
            return Ok(Position::START);
        };
        let (directory, last) = (&self.verifier.directory, chain.end.unwrap_or_default());
        let unbounded = Chain {
            end: None,
            ..chain.clone()
        };
        let earlier = chain.segments.iter().filter(|own| **own <= last.segment());
        for from in earlier.rev().map(|segment| Position::new(*segment, 0)) {
            let (wal, database) = (directory.wal(), directory.database);
            let mut reader = ChainReader::new(io.clone(), &wal, database, &unbounded, Some(from));
            loop {
                match reader.next().await {
                    Ok(Some(_)) => {}
                    Ok(None) | Err(WalError::Corrupt { .. }) => break,
                    Err(error) => return Err(error.into()),
                }
            }
            let end = reader.end();
            reader.close().await?;
            if end > from {
                return Ok(end);
            }
        }
        Ok(Position::START)
    }

    /// The transactions for which checkpoints need Prepare records from this chain.
    async fn open_transactions(
        &self,
        io: &Rc<IoHandle>,
        id: ChainId,
    ) -> Result<Vec<(ShardId, TxnId)>> {
        let (budget, mut open) = (Budget::new(u32::MAX), Vec::new());
        for root in self.roots().filter(|root| root.chain == id) {
            let file = self.open_shard(io, root.shard).await?;
            let manifest = read_manifest(&mut ExtentReader::new(&file, &budget), root).await;
            file.close().await?;
            open.extend(manifest?.open.iter().map(|txn| (root.shard, *txn)));
        }
        Ok(open)
    }

    async fn open_shard(&self, io: &Rc<IoHandle>, shard: ShardId) -> Result<StoreFile> {
        let dir = self.verifier.directory.path.join("store");
        let file = StoreFile::open(io, &dir, shard).await?;
        file.ok_or_else(|| damaged(shard, "its file is gone"))
    }

    /// The newest timestamp that was taken before the lost records of a chain were appended.
    fn moment_of(&self, id: ChainId) -> CommitTs {
        let is_before = |other: ChainId| other == id || other.epoch < id.epoch;
        let logged = self.segments.iter().filter(|(at, _)| is_before(at.0));
        let roots = self.roots().filter(|root| is_before(root.chain));
        let all = logged.map(|(_, (_, newest))| *newest);
        let newest = all.chain(roots.map(|root| root.clock)).max();
        newest.unwrap_or_default()
    }

    /// Returns the last LSN of each shard before the records that are lost or given up. Void records keep their LSNs, so the
    /// next history must begin here (H1). Call it before [`Plan::apply`].
    pub async fn kept_lsns(&self, io: &Rc<IoHandle>) -> Result<Vec<Lsn>> {
        let until = self.until.unwrap_or(CommitTs(u64::MAX));
        let mut kept = self.verifier.reached.clone();
        let mut verifier = Verifier::new(io, self.verifier.directory.clone(), Usage::Stopped);
        verifier.open().await?;
        let mut log = verifier.log(Depth::Start);
        while let Some((_, frame)) = log.next().await? {
            for header in frame.records().map(|record| record.header) {
                if header.kind.is_numbered()
                    && header.commit_ts > until
                    && let Some(last) = kept.get_mut(usize::from(header.shard.0))
                {
                    *last = Lsn(header.lsn.0.saturating_sub(1).min(last.0));
                }
            }
        }
        Ok(kept)
    }

    /// Changes the files. Afterwards a server starts on them.
    pub async fn apply(&self, io: &Rc<IoHandle>) -> Result<()> {
        let directory = &self.verifier.directory;
        let wal = open_dir(io, &directory.path).await?;
        let until = self.until.unwrap_or(CommitTs(u64::MAX));
        for (&(chain, segment), (range, newest)) in &self.segments {
            if *newest > until {
                let path = directory.segment_path(chain, segment);
                let mut bytes = io.read_file(path.clone()).await?.unwrap_or_default();
                let frames = &mut bytes[range.start as usize..range.end as usize];
                let from = Position::new(segment, range.start);
                cut(&path, frames, from, directory.database, until)?;
                // The segment may have been cut inside a block, which then holds no frame and cannot be encrypted.
                bytes.truncate(bytes.len() - bytes.len() % FRAME_ALIGNMENT);
                replace(io, &path, &bytes).await?;
            }
        }
        // The commits must be void before the evidence of the loss goes.
        io.sync_dir(&*wal).await?;
        // Change streams must still learn of retained log that is lost (W5).
        let is_retained =
            |gap: &LogGap| !self.ends.contains_key(&gap.chain) && self.verifier.is_passed(gap);
        let gaps = Vec::from_iter(self.missing_segments().filter(is_retained));
        note_left_out(io, &directory.path, &gaps).await?;
        let missing = Vec::from_iter(self.verifier.missing.iter().cloned());
        inventory::forget(io, &missing).await?;
        for (&id, &end) in &self.ends {
            self.end_chain(io, id, end).await?;
        }
        io.sync_dir(wal).await?;
        let verifier = verify::verify(io, directory.clone(), Usage::New, Depth::Start).await?;
        verifier.findings.require_none()?;
        let bytes = verifier.found().encode(directory.database);
        replace(io, &directory.path.join(synced::NAME), &bytes).await?;
        Ok(io.sync_dir(&*directory.path).await?)
    }

    /// Makes a chain end at `end`, and its checkpoints need nothing behind that.
    async fn end_chain(&self, io: &Rc<IoHandle>, id: ChainId, end: Position) -> Result<()> {
        let directory = &self.verifier.directory;
        for root in self.roots().filter(|r| r.chain == id && r.from > end) {
            let root = Root {
                sequence: root.sequence + 1,
                from: end,
                ..root.clone()
            };
            let file = self.open_shard(io, root.shard).await?;
            file.write_root(root.sequence, &root.encode()?).await?;
            file.sync().await?;
            file.close().await?;
        }
        let chain = self.verifier.chains.iter().filter(|chain| chain.id == id);
        let later = chain.flat_map(|chain| &chain.segments);
        let later = later.filter(|segment| **segment > end.segment());
        let later: Vec<PathBuf> = later.map(|own| directory.segment_path(id, *own)).collect();
        inventory::forget(io, &later).await?;
        for path in later {
            io.remove(path).await?;
        }
        let path = directory.segment_path(id, end.segment());
        let mut bytes = io.read_file(path.clone()).await?.unwrap_or_default();
        bytes.truncate(end.offset() as usize);
        // An empty file would count as missing.
        bytes.resize(bytes.len().max(FRAME_ALIGNMENT), 0);
        replace(io, &path, &bytes).await
    }
}

/// Replaces a file as a whole. The caller syncs its folder.
async fn replace(io: &Rc<IoHandle>, path: &Path, bytes: &[u8]) -> Result<()> {
    let new = path.with_extension("new");
    io.remove(new.clone()).await?;
    let mut file = NewFile::create(io, &new).await?;
    let written = file.put(bytes).await;
    file.finish_after(written).await?;
    Ok(io.rename(new, path).await?)
}
