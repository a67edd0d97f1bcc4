//! The prepared transactions that a replay has seen no outcome of.

use std::collections::BTreeMap;

use nodedb_types::limits::CORE_BUFFER_BYTES;
use nodedb_types::{ActorId, CollectionId, CommitTs, Lsn, SchemaVersion, ShardId, TxnId};

use crate::shard::effect::RowEffect;
use crate::shard::payload::{PreparedAt, read_prepare};
use crate::wal::{ChainId, Position, Record, RecordHeader};

/// Bytes of rows that are held until their outcome is found.
const HELD_BYTES_MAX: usize = CORE_BUFFER_BYTES / 4;

/// The rows that an in-doubt transaction (prepared, but with no known outcome) has logged in one shard.
pub(super) struct Prepared {
    pub actor: ActorId,
    pub parts: Vec<(CollectionId, SchemaVersion, Vec<RowEffect>)>,
    /// Where the transaction's Prepare records for one shard are in the WAL. Although it is a list, it always has exactly
    /// one entry.
    pub at: Vec<PreparedAt>,
    /// Bytes of the rows, as the log has them.
    bytes: usize,
    /// Whether the prepared rows are only in the WAL, because there are too many to keep in memory. They are read back when
    /// the transaction's outcome is found.
    pub is_out: bool,
    pub decision: Option<CommitTs>,
    /// The entry of the Raft log that has the decision, or `u64::MAX` if it came from a WAL.
    decision_entry: u64,
}

/// The prepared transactions for which WAL replay has found no commit or abort yet. Recovery resolves all of them,
/// except on a cluster follower, which waits for the leader's records.
#[derive(Default)]
pub struct InDoubt {
    prepared: BTreeMap<(TxnId, ShardId), Prepared>,
    /// Bytes of rows that these hold.
    held_bytes: usize,
}

impl InDoubt {
    /// Registers a Prepare record that WAL replay has found in the frame at `at`. If `may_hold` is true, the record's rows
    /// may be kept in memory.
    pub(super) fn add(
        &mut self,
        record: &Record<'_>,
        chain: ChainId,
        at: Position,
        may_hold: bool,
    ) {
        let (header, payload) = (&record.header, record.payload);
        let place = (header.txn, header.shard);
        let prepared = self.prepared.entry(place).or_insert_with(|| Prepared {
            actor: header.actor,
            parts: Vec::new(),
            at: Vec::new(),
            bytes: 0,
            is_out: false,
            decision: None,
            decision_entry: u64::MAX,
        });
        PreparedAt::note(&mut prepared.at, header.shard, header.lsn, chain, at);
        let may_hold =
            may_hold && !prepared.is_out && self.held_bytes + payload.len() <= HELD_BYTES_MAX;
        // Large rows, and rows that cannot be read, are dealt with when they are read again for a commit.
        let Some(Ok(Some(effects))) = may_hold.then(|| read_prepare(payload)) else {
            prepared.is_out = true;
            prepared.parts.clear();
            self.held_bytes -= std::mem::take(&mut prepared.bytes);
            return;
        };
        prepared.bytes += payload.len();
        self.held_bytes += payload.len();
        prepared
            .parts
            .push((header.collection, header.schema_version, effects));
    }

    /// Removes and returns the prepared rows of the transaction that the record `outcome` commits or aborts.
    pub(super) fn take(&mut self, outcome: &RecordHeader) -> Option<Prepared> {
        let open = self.prepared.remove(&(outcome.txn, outcome.shard))?;
        self.held_bytes -= open.bytes;
        Some(open)
    }

    pub(super) fn take_all(&mut self) -> BTreeMap<(TxnId, ShardId), Prepared> {
        std::mem::take(self).prepared
    }

    /// Records that `txn` is committed. `entry` is the index of the Raft log entry that holds the commit decision, or
    /// `u64::MAX` if the decision was read from a WAL.
    pub fn note_decision(&mut self, txn: TxnId, commit_ts: CommitTs, entry: u64) {
        let shards = (txn, ShardId(0))..=(txn, ShardId(u16::MAX));
        for (_, prepared) in self.prepared.range_mut(shards) {
            prepared.decision = Some(commit_ts);
            prepared.decision_entry = entry;
        }
    }

    /// Returns the index of the oldest Raft log entry that this core still needs because it holds the commit decision of an
    /// in-doubt transaction. Returns `u64::MAX` if there is none.
    pub fn first_decision_entry(&self) -> u64 {
        let entries = self.prepared.values().map(|p| p.decision_entry);
        entries.min().unwrap_or(u64::MAX)
    }

    /// Returns where each in-doubt transaction's Prepare records begin in the WAL. There is one position per transaction
    /// and shard.
    pub fn first_frames(&self) -> impl Iterator<Item = (ChainId, Position)> {
        let all = self.prepared.values().flat_map(|prepared| &prepared.at);
        all.filter_map(|at| at.frames.first().copied())
    }

    /// Whether any in-doubt transaction was prepared in an earlier server run than the one that writes the WAL `chain`.
    pub fn is_prepared_before(&self, chain: ChainId) -> bool {
        self.first_frames().any(|(of, _)| of != chain)
    }

    /// Returns the transactions in doubt that have prepared rows in `shard`.
    pub fn of_shard(&self, shard: ShardId) -> impl Iterator<Item = TxnId> {
        let places = self.prepared.keys().filter(move |(_, of)| *of == shard);
        places.map(|(txn, _)| *txn)
    }

    /// Builds the payload of the commit or abort record with the header `outcome`. The payload says where the transaction's
    /// Prepare records are in this node's WAL. If none are known, it holds only `lsn`, the LSN of the last Prepare record.
    pub fn outcome_payload(&self, outcome: &RecordHeader, lsn: Lsn) -> Vec<u8> {
        // An abort may follow a Prepare that an earlier abort has ended.
        let none = PreparedAt {
            shard: outcome.shard,
            lsn,
            frames: Vec::new(),
        };
        let prepared = self.prepared.get(&(outcome.txn, outcome.shard));
        let mut payload = Vec::new();
        prepared.map_or(&none, |p| &p.at[0]).encode(&mut payload);
        payload
    }
}
