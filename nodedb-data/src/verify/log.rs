//! Verifies the log, in one pass over its chains.
//!
//! * A chain must reach its durable end. A later chain or the file `synced` names that end.
//! * A shard's records must follow its checkpoint without a gap, and reach the LSN in the file `synced`.
//! * A transaction over several shards must be whole. Its decision names an LSN for each participant, which that shard must
//!   reach. An outcome must have its decision. These rules also hold where a power loss has left `synced` outdated.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_types::datetime::format_timestamptz;
use nodedb_types::{CommitTs, Lsn, Result, ShardId, TxnId};

use super::{Depth, Verifier, Wanted};
use crate::shard::manifest::Root;
use crate::shard::payload::{check_readable, read_decision};
use crate::shard::schema_codec::placeholder;
use crate::wal::{
    Chain, ChainId, ChainReader, Frame, Position, Record, RecordKind, WalError, segment_name,
};

/// A chain that cannot be read up to its durable end.
#[derive(Clone, Copy, Debug)]
pub struct ShortChain {
    pub id: ChainId,
    /// Whether a later start has logged the chain's end.
    pub is_closed: bool,
    /// Whether the log itself shows that it goes on.
    pub is_corrupt: bool,
}

/// A pass over the log. It adds the problems to the verifier's findings.
pub struct LogScan<'a> {
    verifier: &'a mut Verifier,
    depth: Depth,
    /// The index of the chain that is being read.
    chain: usize,
    /// Its reader, and the position at which that began.
    reader: Option<(ChainReader, Position)>,
    /// For each shard, the highest LSN that a decision depends on, and the newest timestamp that was found.
    shards: Vec<(Lsn, CommitTs)>,
    /// The decision of a commit up to this timestamp may lie before a checkpoint.
    checkpointed: CommitTs,
    decisions: BTreeSet<TxnId>,
    /// The commits whose decisions have not been found so far, each with a shard that has its outcome.
    undecided: BTreeMap<TxnId, (CommitTs, ShardId)>,
}

impl Verifier {
    /// Begins to read the log. Call it after [`Verifier::open`].
    pub fn log(&mut self, depth: Depth) -> LogScan<'_> {
        let clock = |root: &Option<Root>| root.as_ref().map_or(CommitTs(0), |root| root.clock);
        LogScan {
            depth,
            chain: 0,
            reader: None,
            shards: self.roots.iter().map(|r| (Lsn(0), clock(r))).collect(),
            checkpointed: self.roots.iter().map(clock).max().unwrap_or_default(),
            decisions: BTreeSet::new(),
            undecided: BTreeMap::new(),
            verifier: self,
        }
    }

    /// Returns the earliest position in a chain that any shard needs, or `None` if all have later checkpoints.
    ///
    /// A shard without a checkpoint since the chain began needs all segments that exist. A core removes a segment only when
    /// no shard needs it.
    pub fn replay_from(&self, chain: &Chain) -> Option<Position> {
        let epochs = || {
            let roots = self.roots.iter();
            roots.map(|root| root.as_ref().map(|root| root.chain.epoch))
        };
        if epochs().any(|epoch| epoch < Some(chain.id.epoch)) {
            return Some(chain.beginning());
        }
        let roots = self.roots.iter().flatten();
        let own = roots.filter(|root| root.chain == chain.id);
        // The chain's own shards may all have gone on in a later start, while one of another core has not and may have to
        // look up a decision here.
        let is_of_epoch = || epochs().any(|epoch| epoch == Some(chain.id.epoch));
        own.map(|root| root.from)
            .min()
            .or_else(|| is_of_epoch().then(|| chain.beginning()))
    }
}

impl LogScan<'_> {
    /// Whether no problem has been found so far.
    pub fn is_sound(&self) -> bool {
        self.verifier.is_sound()
    }

    /// Reads the rest of the log.
    pub async fn read_all(mut self, wanted: Wanted<'_>) -> Result<()> {
        while self.next().await?.is_some() {
            wanted()?;
        }
        self.finish();
        Ok(())
    }

    /// Checks and returns the next valid frame. After damage it goes on with the next chain.
    pub async fn next(&mut self) -> Result<Option<(ChainId, Frame)>> {
        while let Some(chain) = self.verifier.chains.get(self.chain) {
            let id = chain.id;
            let Some((mut reader, from)) = self.reader.take() else {
                match self.first_position(chain) {
                    Some(from) => self.read_from(from),
                    None => self.chain += 1,
                }
                continue;
            };
            let damage = match reader.next().await {
                Ok(Some(frame)) => {
                    assert!(frame.position() >= from, "a reader only moves forward");
                    self.reader = Some((reader, from));
                    self.check_frame(id, &frame);
                    return Ok(Some((id, frame)));
                }
                Ok(None) => None,
                Err(WalError::Corrupt { what, .. }) => Some(what),
                Err(error) => return Err(error.into()),
            };
            let end = reader.end();
            reader.close().await?;
            self.end_chain(from, end, damage);
        }
        Ok(None)
    }

    /// Where to begin to read a chain. `None` if nothing of it is read.
    fn first_position(&self, chain: &Chain) -> Option<Position> {
        let needed = self.verifier.replay_from(chain);
        if self.depth < Depth::Full {
            return needed;
        }
        let is_used = |segment: &u32| chain.end.is_none_or(|end| Position::new(*segment, 0) < end);
        let last = chain.segments.iter().copied().rfind(is_used);
        // Segments before a gap are not read by anything. The inventory tells whether those in the gap are missing.
        let mut first = needed.map(Position::segment).or(last)?;
        while first > 0 && chain.segments.contains(&(first - 1)) {
            first -= 1;
        }
        Some(Position::new(first, 0))
    }

    fn read_from(&mut self, from: Position) {
        let Verifier { io, directory, .. } = &*self.verifier;
        let (wal, chain) = (directory.wal(), &self.verifier.chains[self.chain]);
        let reader = ChainReader::new(io.clone(), &wal, directory.database, chain, Some(from));
        self.reader = Some((reader, from));
    }

    /// Handles the end of a read that began at `from` and found valid frames up to `end`.
    fn end_chain(&mut self, from: Position, end: Position, damage: Option<&str>) {
        let verifier = &mut *self.verifier;
        let chain = &verifier.chains[self.chain];
        let needed = verifier.replay_from(chain).filter(|needed| end < *needed);
        let synced = verifier.expected.as_ref().map(|all| all.end_of(chain.id));
        let durable = chain.end.or(synced).max(needed).unwrap_or_default();
        let is_known = from == end && verifier.short_chains.iter().any(|own| own.id == chain.id);
        if (damage.is_some() || end < durable) && !is_known {
            let (segment, next) = (end.segment(), end.segment() + 1);
            let mut problem = format!("the log is damaged or cut off at byte {}", end.offset());
            if durable.segment() >= next || damage.is_some() && chain.segments.contains(&next) {
                problem += &format!(", or at the start of {}", segment_name(chain.id, next));
            }
            problem += &match damage {
                Some(what) if end >= durable => format!(": {what}"),
                _ => {
                    let last = segment_name(chain.id, durable.segment());
                    format!(
                        ", but it was durable up to byte {} of {last}",
                        durable.offset()
                    )
                }
            };
            let path = verifier.directory.segment_path(chain.id, segment);
            verifier.findings.add(&path, problem);
            verifier.short_chains.push(ShortChain {
                id: chain.id,
                is_closed: chain.end.is_some(),
                is_corrupt: damage.is_some(),
            });
        }
        match needed {
            // The damage lies in log that a start does not replay.
            Some(needed) => self.read_from(needed),
            None => {
                verifier.chains[self.chain].end = Some(end);
                self.chain += 1;
            }
        }
    }

    fn check_frame(&mut self, chain: ChainId, frame: &Frame) {
        let at = frame.position();
        self.verifier.findings.bytes += u64::from(frame.end().offset() - at.offset());
        for record in frame.records() {
            if let Some(problem) = self.check_record(&record).or(self.note_commit(&record)) {
                let path = self.verifier.directory.segment_path(chain, at.segment());
                self.verifier.findings.add(&path, problem);
            }
        }
    }

    /// Checks that a record is the next one of its shard. Returns the problem.
    fn check_record(&mut self, Record { header, payload }: &Record<'_>) -> Option<String> {
        let (lsn, shard) = (header.lsn, header.shard);
        let reached = self.verifier.reached.get_mut(usize::from(shard.0))?;
        if !header.kind.is_numbered() || lsn <= *reached {
            return None;
        }
        let next = std::mem::replace(reached, lsn).0 + 1;
        let newest = &mut self.shards[usize::from(shard.0)].1;
        *newest = header.commit_ts.max(*newest);
        if lsn.0 != next {
            self.verifier.has_gap = true;
            return Some(format!(
                "the log goes on with record {lsn} of shard {shard}, but the records from {next} on are missing"
            ));
        }
        // A start sets the table aside instead.
        if self.depth < Depth::Full {
            return None;
        }
        let failure = check_readable(header.kind, payload).err()?;
        let named = placeholder(payload).filter(|_| header.kind == RecordKind::Schema);
        let of = named.map(|table| format!(", of table \"{}\",", table.name));
        let (of, why) = (of.unwrap_or_default(), failure.message());
        Some(format!(
            "record {lsn} of shard {shard}{of} cannot be replayed: {why}"
        ))
    }

    /// Notes what a record of a two-phase commit needs of other shards. Returns the problem if it cannot be read.
    fn note_commit(&mut self, Record { header, payload }: &Record<'_>) -> Option<String> {
        if self.verifier.directory.is_replica {
            return None;
        }
        let is_recent = header.commit_ts > self.checkpointed;
        match header.kind {
            RecordKind::Decision => {
                let Ok(needed) = read_decision(payload) else {
                    return Some(format!(
                        "the decision of commit {} is malformed",
                        header.commit_ts
                    ));
                };
                for (shard, lsn) in needed {
                    if let Some((known, _)) = self.shards.get_mut(usize::from(shard.0)) {
                        *known = lsn.max(*known);
                    }
                }
                if is_recent {
                    self.undecided.remove(&header.txn);
                    self.decisions.insert(header.txn);
                }
            }
            RecordKind::Decided if is_recent && !self.decisions.contains(&header.txn) => {
                let outcome = (header.commit_ts, header.shard);
                self.undecided.insert(header.txn, outcome);
            }
            _ => {}
        }
        None
    }

    /// Reports the records that were not found. Call it after the last frame. Returns the earliest commit that has an
    /// outcome and no decision.
    pub fn finish(self) -> Option<CommitTs> {
        assert_eq!(
            self.chain,
            self.verifier.chains.len(),
            "all chains were read"
        );
        let verifier = self.verifier;
        let wal = verifier.directory.wal();
        for ((decided, newest), shard) in self.shards.into_iter().zip((0..).map(ShardId)) {
            let reached = verifier.reached[usize::from(shard.0)];
            let durable = verifier.expected_of(shard).lsn.max(decided);
            if reached < durable {
                let mut problem = format!(
                    "the log lacks the records {} to {durable} of shard {shard}",
                    reached.0 + 1
                );
                if newest > CommitTs(0) {
                    problem += &format!(", with its commits after {}", time_of(newest));
                }
                verifier.findings.add(&wal, problem);
            }
        }
        let (commit, shard) = self.undecided.into_values().min()?;
        let problem = format!(
            "the log lacks a part of commit {commit} at {}: shard {shard} has its outcome, but no shard has its decision",
            time_of(commit)
        );
        verifier.findings.add(&wal, problem);
        Some(commit)
    }
}

fn time_of(commit: CommitTs) -> String {
    let mut text = String::new();
    format_timestamptz(commit.unix_ms() as i64 * 1000, &mut text);
    text
}
