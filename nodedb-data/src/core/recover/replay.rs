//! Applies logged records: those of older chains at a start, and committed ones on a follower.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_bridge::event::EventOp;
use nodedb_types::{
    ActorId, CollectionId, CommitTs, Failure, Result, SchemaVersion, SqlState, TxnId,
};

use super::start::Start;
use crate::core::commit::Part;
use crate::core::state::State;
use crate::core::transaction::Transaction;
use crate::fields::{Fields, malformed};
use crate::shard::apply::Commit;
use crate::shard::effect::RowEffect;
use crate::shard::payload::{PreparedAt, read_effects};
use crate::shard::schema_codec::decode_step;
use crate::shard::table::Table;
use crate::wal::{ChainId, Position, Record, RecordHeader, RecordKind};

/// What is known of a transaction without an outcome.
struct Unresolved {
    actor: ActorId,
    parts: Vec<Part>,
    at: Vec<PreparedAt>,
    is_out: bool,
    decision: Option<CommitTs>,
}

/// The state of WAL replay during recovery. The replay applies the records that were logged before the restart and are not
/// in this core's checkpoints.
pub struct Replay<'a> {
    state: &'a State,
    start: &'a Start,
    /// Of all shards: the decision may stand in a chain of another core.
    decisions: Vec<(TxnId, CommitTs)>,
}

impl<'a> Replay<'a> {
    pub fn new(state: &'a State, start: &'a Start) -> Replay<'a> {
        Replay {
            state,
            start,
            decisions: Vec::new(),
        }
    }

    /// Replays one WAL record during recovery. Changes are skipped if they belong to another core's shard or are already in
    /// a checkpoint. `chain` and `at` locate the record in the WAL.
    pub async fn record(
        &mut self,
        record: &Record<'_>,
        chain: ChainId,
        at: Position,
    ) -> Result<()> {
        let (state, header) = (self.state, &record.header);
        state.clock.observe(header.commit_ts);
        state.clock.observe(CommitTs(header.txn.0));
        match header.kind {
            RecordKind::Seal | RecordKind::ChainEnd | RecordKind::ManifestNote => return Ok(()),
            RecordKind::Decision => self.decisions.push((header.txn, header.commit_ts)),
            _ => {}
        }
        let Some(shard) = state.shards.get(&header.shard) else {
            return Ok(());
        };
        if header.lsn <= self.start.lsn(header.shard) {
            // The checkpoint holds it, but for rows whose outcome was still to come.
            let open = self.start.open.contains(&(header.txn, header.shard));
            return match header.kind {
                RecordKind::Prepare if open => state.replay(record, chain, at).await,
                _ => Ok(()),
            };
        }
        if !shard.advance(header.lsn) {
            return Err(gap(header));
        }
        shard.note_applied(header.lsn);
        state.replay(record, chain, at).await
    }

    /// Ends WAL replay. For each transaction that is still prepared, it records the decision to commit if any core's WAL
    /// had one.
    pub fn finish(self) {
        let mut in_doubt = self.state.in_doubt.borrow_mut();
        for (txn, commit_ts) in self.decisions {
            in_doubt.note_decision(txn, commit_ts, u64::MAX);
        }
    }
}

impl State {
    /// Replays the next WAL record of one of this core's shards. `chain` and `at` locate the frame that contains the
    /// record.
    pub async fn replay(&self, record: &Record<'_>, chain: ChainId, at: Position) -> Result<()> {
        let header = &record.header;
        match header.kind {
            RecordKind::Rows => {
                let (collection, schema) = (header.collection, header.schema_version);
                match read_effects(Fields::new(record.payload)) {
                    Ok(effects) => {
                        self.replay_or_skip(header, header.actor, &[(collection, schema, effects)])
                            .await
                    }
                    Err(failure) => self.set_collection_aside(header.shard, collection, failure),
                }
            }
            RecordKind::Prepare => {
                let may_hold = !self.config.page_faults;
                self.in_doubt.borrow_mut().add(record, chain, at, may_hold);
                Ok(())
            }
            RecordKind::Decided if !self.config.faults.forget_outcomes => {
                let open = self.in_doubt.borrow_mut().take(header);
                let open = open.ok_or_else(|| malformed("an outcome without its Prepare"))?;
                if !open.is_out {
                    return self.replay_or_skip(header, open.actor, &open.parts).await;
                }
                let transaction = Transaction::recovered(header.txn, open.actor, None, open.at);
                for part in self.read_back(&transaction).await? {
                    let loaded = part.loaded.iter().map(|rows| rows.effects().collect());
                    for effects in std::iter::once(part.effects).chain(loaded) {
                        let parts = [(part.table.id, part.schema, effects)];
                        self.replay_or_skip(header, open.actor, &parts).await?;
                    }
                }
                Ok(())
            }
            RecordKind::Decided | RecordKind::Abort => {
                self.in_doubt.borrow_mut().take(header);
                Ok(())
            }
            RecordKind::Schema => match decode_step(record.payload) {
                Ok(step) => self.apply_schema(&[header.shard], &step),
                Err(failure) => self.set_step_aside(header.shard, record.payload, failure),
            },
            RecordKind::Void
            | RecordKind::Decision
            | RecordKind::Seal
            | RecordKind::ChainEnd
            | RecordKind::ManifestNote => Ok(()),
        }
    }

    /// Applies committed rows. A table that cannot take them is set aside.
    async fn replay_or_skip(
        &self,
        header: &RecordHeader,
        actor: ActorId,
        parts: &[(CollectionId, SchemaVersion, Vec<RowEffect>)],
    ) -> Result<()> {
        for part in parts {
            let table = self.shard(header.shard)?.table(part.0);
            let Some(table) = table.filter(|table| !table.skips_record()) else {
                continue;
            };
            let replayed = match self.planted_failure(&table, &part.2) {
                Ok(()) => {
                    self.replay_rows(header, actor, std::slice::from_ref(part))
                        .await
                }
                Err(failure) => Err(failure),
            };
            replayed.or_else(|failure| self.set_table_aside(&table, failure))?;
        }
        Ok(())
    }

    async fn replay_rows(
        &self,
        header: &RecordHeader,
        actor: ActorId,
        parts: &[(CollectionId, SchemaVersion, Vec<RowEffect>)],
    ) -> Result<()> {
        let shard = self.shard(header.shard)?;
        for (collection, schema, effects) in parts {
            // A collection that was dropped while the rows were on their way has no table.
            let Some(table) = shard.table(*collection) else {
                continue;
            };
            let commit = Commit {
                commit_ts: header.commit_ts,
                actor,
                schema: *schema,
            };
            table.index_fault.set(self.config.faults.in_index);
            for effect in effects {
                self.indexes_ready(&table).await;
                self.free_id(&table, effect).await;
                table.check_replayed(effect).await?;
                self.apply_allowed(&table).await;
                let mut applied = table.paged(|t| t.try_apply(effect, commit)).await;
                if applied.is_err() && self.give_up_damaged_indexes(&table).await? {
                    applied = table.paged(|t| t.try_apply(effect, commit)).await;
                }
                let units = applied??;
                self.checkpoint.note_units(units);
                if effect.op != EventOp::Insert {
                    self.checkpoint.note_rewritten();
                }
                self.spend_large(units).await;
            }
            if self.recovered.get() {
                self.note_followed(&table, header.commit_ts);
                continue;
            }
            // Nobody reads what was before this start.
            let max = effects.len().max(1);
            while table.trim(CommitTs(u64::MAX), None, max).more {
                self.spend(1).await;
            }
        }
        Ok(())
    }

    /// The leader may reuse an id whose deleted row a follower still keeps for a reader. That reader gets 72000.
    async fn free_id(&self, table: &Table, effect: &RowEffect) {
        while effect.op == EventOp::Insert
            && table.has_tombstone(effect.surrogate)
            && let Some(floor) = table.history_end_of(1)
        {
            table.trim(CommitTs(0), Some(floor), 1);
            self.spend(1).await;
        }
    }

    /// Removes and returns the in-doubt transactions: those that lack a commit or abort record in some shard of this core.
    /// Each comes with its commit timestamp, if a commit decision was found.
    pub(super) fn take_in_doubt(&self) -> Result<Vec<(Rc<Transaction>, Option<CommitTs>)>> {
        let mut open: BTreeMap<TxnId, Unresolved> = BTreeMap::new();
        for ((txn, shard), prepared) in self.in_doubt.borrow_mut().take_all() {
            let entry = open.entry(txn).or_insert_with(|| Unresolved {
                actor: prepared.actor,
                parts: Vec::new(),
                at: Vec::new(),
                is_out: false,
                decision: prepared.decision,
            });
            entry.at.extend(prepared.at);
            entry.is_out |= prepared.is_out;
            for (collection, schema, effects) in prepared.parts {
                if let Some(table) = self.shard(shard)?.table(collection) {
                    entry.parts.push(Part {
                        effects,
                        ..Part::new(table, schema)
                    });
                }
            }
        }
        let outcome = |(txn, open): (TxnId, Unresolved)| {
            let parts = (!open.is_out).then_some(open.parts);
            let transaction = Transaction::recovered(txn, open.actor, parts, open.at);
            (transaction, open.decision)
        };
        Ok(open.into_iter().map(outcome).collect())
    }
}

/// Creates the error for a gap in the WAL: a record whose LSN does not directly follow the previous record's LSN.
pub fn gap(header: &RecordHeader) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!(
            "the log of shard {} has a gap before record {}",
            header.shard, header.lsn
        ),
    )
}
