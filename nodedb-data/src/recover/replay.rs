//! Replays the records of older chains that this core's checkpoints do not hold.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use nodedb_types::limits::CORE_BUFFER_BYTES;
use nodedb_types::{
    ActorId, CollectionId, CommitTs, Failure, Result, SchemaVersion, ShardId, SqlState, TxnId,
};

use super::start::Start;
use crate::core::commit::Part;
use crate::core::state::State;
use crate::core::transaction::{PreparedAt, Transaction, participants};
use crate::shard::apply::Commit;
use crate::shard::effect::{self, RowEffect};
use crate::shard::fields::{Fields, malformed};
use crate::shard::schema_codec::decode_step;
use crate::wal::{ChainId, Position, Record, RecordHeader, RecordKind};

/// Rows of a transaction that are prepared in one shard.
struct Prepared {
    actor: ActorId,
    parts: Vec<(CollectionId, SchemaVersion, Vec<RowEffect>)>,
    /// One entry, for the one shard.
    at: Vec<PreparedAt>,
    /// Bytes of the rows, as the log has them.
    bytes: usize,
    /// There are too many rows to be held. They are read again when their outcome is found.
    is_out: bool,
}

/// What is known of a transaction without an outcome.
struct InDoubt {
    actor: ActorId,
    parts: Vec<Part>,
    at: Vec<PreparedAt>,
    is_out: bool,
}

/// Bytes of rows that are held until their outcome is found.
const HELD_BYTES_MAX: usize = CORE_BUFFER_BYTES / 4;

/// The state of a replay over all chains.
pub struct Replay<'a> {
    state: Rc<State>,
    start: &'a Start,
    prepared: BTreeMap<(TxnId, ShardId), Prepared>,
    /// Bytes of rows that these hold.
    held_bytes: usize,
    /// Of all shards: the decision may stand in a chain of another core.
    decisions: HashMap<TxnId, CommitTs>,
}

impl<'a> Replay<'a> {
    pub fn new(state: &Rc<State>, start: &'a Start) -> Replay<'a> {
        Replay {
            state: state.clone(),
            start,
            prepared: BTreeMap::new(),
            held_bytes: 0,
            decisions: HashMap::new(),
        }
    }

    /// Applies one record, if it is of this core's business.
    pub async fn record(
        &mut self,
        record: &Record<'_>,
        chain: ChainId,
        at: Position,
    ) -> Result<()> {
        let header = &record.header;
        self.state.clock.observe(header.commit_ts);
        self.state.clock.observe(CommitTs(header.txn.0));
        match header.kind {
            RecordKind::Seal | RecordKind::ChainEnd | RecordKind::ManifestNote => return Ok(()),
            RecordKind::Decision => {
                self.decisions.insert(header.txn, header.commit_ts);
            }
            _ => {}
        }
        let state = self.state.clone();
        let Some(shard) = state.shards.get(&header.shard) else {
            return Ok(());
        };
        if header.lsn <= self.start.lsn(header.shard) {
            // The checkpoint holds it, but for rows whose outcome was still to come.
            let open = self.start.open.contains(&(header.txn, header.shard));
            return match header.kind {
                RecordKind::Prepare if open => self.prepare(header, record.payload, chain, at),
                _ => Ok(()),
            };
        }
        if !shard.advance(header.lsn) {
            return Err(gap(header));
        }
        shard.note_applied(header.lsn);
        match header.kind {
            RecordKind::Rows => {
                let mut fields = Fields::new(record.payload);
                let effects = effect::decode(&mut fields)?;
                fields.end()?;
                let (collection, schema) = (header.collection, header.schema_version);
                self.apply(header, header.actor, &[(collection, schema, effects)])
                    .await
            }
            RecordKind::Prepare => self.prepare(header, record.payload, chain, at),
            RecordKind::Decided if state.config.faults.forget_outcomes => {
                self.take(header);
                Ok(())
            }
            RecordKind::Decided => {
                let open = self.take(header);
                let open = open.ok_or_else(|| malformed("an outcome without its Prepare"))?;
                if !open.is_out {
                    return self.apply(header, open.actor, &open.parts).await;
                }
                let transaction = Transaction::recovered(header.txn, open.actor, None, open.at);
                for part in state.read_back(&transaction).await? {
                    let loaded = part.loaded.iter().map(|rows| rows.effects().collect());
                    for effects in std::iter::once(part.effects).chain(loaded) {
                        let parts = [(part.table.id, part.schema, effects)];
                        self.apply(header, open.actor, &parts).await?;
                    }
                }
                Ok(())
            }
            RecordKind::Abort => {
                self.take(header);
                Ok(())
            }
            RecordKind::Schema => {
                let step = decode_step(record.payload)?;
                state.apply_schema(&[header.shard], &step)
            }
            RecordKind::Void
            | RecordKind::Decision
            | RecordKind::Seal
            | RecordKind::ChainEnd
            | RecordKind::ManifestNote => Ok(()),
        }
    }

    /// What was prepared for this outcome.
    fn take(&mut self, outcome: &RecordHeader) -> Option<Prepared> {
        let open = self.prepared.remove(&(outcome.txn, outcome.shard))?;
        self.held_bytes -= open.bytes;
        Some(open)
    }

    fn prepare(
        &mut self,
        header: &RecordHeader,
        payload: &[u8],
        chain: ChainId,
        at: Position,
    ) -> Result<()> {
        let place = (header.txn, header.shard);
        let prepared = self.prepared.entry(place).or_insert_with(|| Prepared {
            actor: header.actor,
            parts: Vec::new(),
            at: Vec::new(),
            bytes: 0,
            is_out: false,
        });
        PreparedAt::note(&mut prepared.at, header.shard, header.lsn, chain, at);
        let is_much = self.held_bytes + payload.len() > HELD_BYTES_MAX;
        if prepared.is_out || is_much || self.state.config.page_faults {
            prepared.is_out = true;
            prepared.parts.clear();
            self.held_bytes -= std::mem::take(&mut prepared.bytes);
            return Ok(());
        }
        prepared.bytes += payload.len();
        self.held_bytes += payload.len();
        let mut fields = Fields::new(payload);
        participants(&mut fields)?;
        let effects = effect::decode(&mut fields)?;
        fields.end()?;
        prepared
            .parts
            .push((header.collection, header.schema_version, effects));
        Ok(())
    }

    async fn apply(
        &mut self,
        header: &RecordHeader,
        actor: ActorId,
        parts: &[(CollectionId, SchemaVersion, Vec<RowEffect>)],
    ) -> Result<()> {
        for (collection, schema, effects) in parts {
            // A collection that was dropped while the rows were on their way has no table.
            let Some(table) = self.state.shard(header.shard)?.table(*collection) else {
                continue;
            };
            let commit = Commit {
                commit_ts: header.commit_ts,
                actor,
                schema: *schema,
            };
            for effect in effects {
                self.state.indexes_ready(&table).await;
                table.check_replayed(effect).await?;
                let mut applied = table.paged(|t| t.try_apply(effect, commit)).await;
                if applied.is_err()
                    && self
                        .state
                        .shard(header.shard)?
                        .reset_damaged_indexes(&table)
                        .await?
                {
                    applied = table.paged(|t| t.try_apply(effect, commit)).await;
                }
                let units = applied??;
                self.state.checkpoint.note_units(units);
                self.state.spend_large(units).await;
            }
            // Nobody reads what was before this start.
            let max = effects.len().max(1);
            while table.trim(CommitTs(u64::MAX), None, max).more {
                self.state.spend(1).await;
            }
        }
        Ok(())
    }

    /// The transactions that have no outcome in some shard here, each with its decision if there is
    /// one.
    pub fn finish(self) -> Result<Vec<(Rc<Transaction>, Option<CommitTs>)>> {
        let state = &self.state;
        let mut open: BTreeMap<TxnId, InDoubt> = BTreeMap::new();
        for ((txn, shard), prepared) in self.prepared {
            let entry = open.entry(txn).or_insert_with(|| InDoubt {
                actor: prepared.actor,
                parts: Vec::new(),
                at: Vec::new(),
                is_out: false,
            });
            entry.at.extend(prepared.at);
            entry.is_out |= prepared.is_out;
            for (collection, schema, effects) in prepared.parts {
                if let Some(table) = state.shard(shard)?.table(collection) {
                    entry.parts.push(Part {
                        effects,
                        ..Part::new(table, schema)
                    });
                }
            }
        }
        let outcome = |(txn, open): (TxnId, InDoubt)| {
            let parts = (!open.is_out).then_some(open.parts);
            let transaction = Transaction::recovered(txn, open.actor, parts, open.at);
            (transaction, self.decisions.get(&txn).copied())
        };
        Ok(open.into_iter().map(outcome).collect())
    }
}

fn gap(header: &RecordHeader) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!(
            "the log of shard {} has a gap before record {}",
            header.shard, header.lsn
        ),
    )
}
