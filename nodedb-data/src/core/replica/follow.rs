//! A follower's core: logs the committed records of its shards, and applies them as a replay does.
//!
//! The leader may have another number of cores, so its frames mean nothing here. After a crash the Raft log completes
//! what is missing, and records that the WAL has are recognized by their LSNs. The Raft thread has made sure that the
//! WAL and the Raft log have one history (R9).

use std::rc::Rc;

use bytes::Bytes;
use nodedb_types::limits::REPLICA_UNAPPLIED_BYTES_MAX;
use nodedb_types::schema::IndexState;
use nodedb_types::{CommitTs, IndexId, Lsn, Result};

use super::{OUTCOME_LSN_BYTES, Replication, followed, is_outcome};
use crate::core::commit::{FRAME_RECORDS_BYTES_MAX, Ticket};
use crate::core::recover::gap;
use crate::core::state::State;
use crate::fields::{Fields, malformed};
use crate::shard::schema_codec::{SchemaRecord, decode_step};
use crate::wal::codec::{decode_record, records_of};
use crate::wal::{Position, Record, RecordHeader, RecordKind};

/// Bytes of records that cost a unit to copy.
const COPY_BYTES_PER_UNIT: usize = 1024;

impl State {
    /// Starts this core as a follower, after its local WAL has been replayed.
    pub async fn begin_following(self: &Rc<State>, replication: &Replication) -> Result<()> {
        replication.newest.set(self.clock.now());
        for shard in self.shards.values() {
            replication.note_durable(shard.id, shard.last_lsn());
        }
        let has_inherited = self.in_doubt.borrow().is_prepared_before(self.chain());
        replication.has_inherited.set(has_inherited);
        for index in self.known_indexes() {
            match index.state {
                IndexState::WriteOnly => self.build_in_background(index.id),
                _ => self.build_or_invalidate(index.id).await?,
            }
        }
        self.spawner.spawn(self.clone().replicate());
        Ok(())
    }

    /// Appends the records of a Raft log entry that concern this core's shards to the local WAL.
    pub(super) async fn follow(
        &self,
        replication: &Replication,
        index: u64,
        entry: Bytes,
    ) -> Result<()> {
        assert!(
            !replication.is_leading.get(),
            "a core that has led never follows"
        );
        while replication.unapplied_bytes.get() > REPLICA_UNAPPLIED_BYTES_MAX {
            self.until_advanced(replication).await;
        }
        let (mut own, mut decisions) = (Vec::new(), Vec::new());
        let mut rest = &entry[..];
        while !rest.is_empty() {
            let decoded = decode_record(rest);
            let (record, bytes) = decoded.ok_or_else(|| malformed("an entry of the Raft log"))?;
            rest = &rest[bytes..];
            let header = &record.header;
            let newest = header.commit_ts.max(CommitTs(header.txn.0));
            replication.newest.update(|known| known.max(newest));
            if header.kind == RecordKind::Decision {
                decisions.push((header.txn, header.commit_ts));
            }
            self.take_record(replication, record, &mut own).await?;
            self.spend(1 + (bytes / COPY_BYTES_PER_UNIT) as u32).await;
        }
        self.push_followed(replication, &mut own);
        self.end_entry(replication, index, decisions);
        Ok(())
    }

    /// Adds a record to `own` if it is the next one of a shard here.
    async fn take_record(
        &self,
        replication: &Replication,
        mut record: Record<'_>,
        own: &mut Vec<u8>,
    ) -> Result<()> {
        let header = record.header;
        let shard = self.shards.get(&header.shard);
        let Some(shard) = shard.filter(|shard| header.lsn > shard.last_lsn()) else {
            return Ok(());
        };
        if header.lsn != shard.take_lsn() {
            return Err(gap(&header));
        }
        let positions;
        if is_outcome(header.kind) {
            // An outcome names the frames of its Prepare records in this WAL, so these must be written first.
            let prepared = record.payload.get(..OUTCOME_LSN_BYTES).unwrap_or_default();
            let prepared = Lsn(Fields::new(prepared).u64()?);
            if prepared >= header.lsn {
                return Err(malformed("an outcome before its Prepare"));
            }
            while shard.applied_lsn() < prepared {
                self.push_followed(replication, own);
                self.until_advanced(replication).await;
            }
            positions = self.in_doubt.borrow().outcome_payload(&header, prepared);
            record = Record {
                header,
                payload: &positions,
            };
        }
        if own.len() + record.encoded_bytes() > FRAME_RECORDS_BYTES_MAX {
            self.push_followed(replication, own);
        }
        if own.is_empty() {
            // The commits of several leader cores meet in this chain out of order. Change streams need to know what
            // all earlier frames are older than (`emit::index`).
            let header = RecordHeader {
                commit_ts: replication.newest.get(),
                ..RecordHeader::of_log(RecordKind::Seal)
            };
            let payload = &[];
            Record { header, payload }.append_to(own);
        }
        record.append_to(own);
        Ok(())
    }

    fn push_followed(&self, replication: &Replication, own: &mut Vec<u8>) {
        if !own.is_empty() {
            replication.unapplied_bytes.update(|all| all + own.len());
            replication.push_committed(followed(std::mem::take(own)));
            self.log_committed(replication);
        }
    }

    /// Appends a record that belongs to no shard to this node's WAL only.
    pub(in crate::core) fn append_local(
        &self,
        replication: &Replication,
        record: &Record<'_>,
    ) -> Rc<Ticket> {
        let mut own = Vec::new();
        record.append_to(&mut own);
        replication.unapplied_bytes.update(|all| all + own.len());
        let work = followed(own);
        let ticket = work.ticket.clone();
        replication.push_committed(work);
        self.log_committed(replication);
        ticket
    }

    /// Applies replicated records on a follower, once they are durable in the WAL frame at `at`.
    pub async fn apply_followed(self: &Rc<State>, records: &[u8], at: Position) -> Result<()> {
        for record in records_of(records) {
            let step = match record.header.kind {
                // The replay deals with a step that cannot be read.
                RecordKind::Schema => decode_step(record.payload).ok(),
                _ => None,
            };
            // The leader logs no build.
            if let Some(SchemaRecord::PublishIndex(id)) = step {
                self.build_or_invalidate(id).await?;
            }
            self.replay(&record, self.chain(), at).await?;
            if let Some(SchemaRecord::AddIndex(index)) = step {
                self.build_in_background(index.id);
            }
        }
        Ok(())
    }

    /// Builds an index while the leader does. Several tasks may work on one index.
    fn build_in_background(self: &Rc<State>, id: IndexId) {
        let state = self.clone();
        self.spawner.spawn(async move {
            // The leader's build fails too, and drops the index. If not, the build is repeated before it is public.
            let _ = state.build_whole(id).await;
        });
    }

    /// Does the bookkeeping after a follower has applied a commit to a table. It queues the table for background
    /// maintenance, reports indexes that became invalid, and records that the collection changed at `commit_ts`.
    pub fn note_followed(&self, table: &Rc<crate::shard::table::Table>, commit_ts: CommitTs) {
        self.maintenance.changed(table);
        self.report_invalid(table);
        if let Some(replication) = &self.replication {
            replication.shared.note_changed(table.id, commit_ts);
        }
    }
}
