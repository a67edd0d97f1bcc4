//! The Prepare records of a transaction: writing them, and reading their rows back.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use nodedb_bridge::event::EventOp;
use nodedb_bridge::plan::{LoadRow, RowList};
use nodedb_types::row::stub::is_stub;
use nodedb_types::{CollectionId, Result, ShardId};

use super::large::{Incoming, LargeRows};
use super::record::{fitting, put_participants, room_for_effects};
use super::{Transaction, locked};
use crate::core::commit::{Draft, Part, WorkKind};
use crate::core::full_disk::allowance_of;
use crate::core::state::State;
use crate::fields::{Fields, malformed};
use crate::shard::effect::{self, EFFECT_OVERHEAD, Piece, RowEffect};
use crate::shard::insert::{Inserts, RUN_ROWS_MAX};
use crate::shard::intent::{Dependencies, DependencyState};
use crate::shard::payload::participants;
use crate::store::ids::IdRun;
use crate::wal::reserve::Allowance;
use crate::wal::{Chain, ChainReader, RecordKind};

/// Bytes that cost a unit to copy, and to encode or decode row by row.
const COPY_BYTES_PER_UNIT: usize = 1024;
const ROW_BYTES_PER_UNIT: usize = 256;
/// Bytes of a record that are encoded or decoded without a pause.
const BYTES_AT_ONCE: usize = 8 << 10;

impl State {
    /// Appends a transaction's Prepare records to the WAL, using as many frames as needed.
    pub(super) async fn log_prepare(
        &self,
        transaction: &Rc<Transaction>,
        dependencies: &Dependencies,
        parts: &[Part],
        participants: &[ShardId],
    ) -> Result<()> {
        let begin = |bytes: usize| {
            let mut payload = Vec::with_capacity(6 + 2 * participants.len() + bytes);
            put_participants(&mut payload, participants);
            payload
        };
        let room = room_for_effects(participants.len());
        let mut large = LargeRows {
            state: self,
            transaction,
            dependencies,
            participants,
            bytes: 0,
            allowance: Allowance::Nothing,
        };
        for part in parts {
            large.allowance = allowance_of(part, &part.effects);
            let mut rest = &part.effects[..];
            while let Some(first) = rest.first() {
                if first.is_large() {
                    Box::pin(large.log(part, first.borrowed())).await?;
                    rest = &rest[1..];
                    continue;
                }
                let (now, later) = rest.split_at(fitting(rest, room));
                rest = later;
                let mut payload = begin(now.iter().map(RowEffect::encoded_bytes).sum());
                self.encode(now, &mut payload).await;
                self.append_prepare(
                    transaction,
                    dependencies,
                    part,
                    payload,
                    allowance_of(part, now),
                )
                .await?;
            }
            let bytes = |list: &Inserts| list.bytes() + list.count() * EFFECT_OVERHEAD;
            let bytes = part.loaded.iter().map(bytes).sum::<usize>().min(room);
            let mut rows = part.loaded.iter().flat_map(Inserts::rows).peekable();
            while rows.peek().is_some() {
                if let Some((id, row)) = rows.next_if(|(_, row)| is_stub(row.row)) {
                    Box::pin(large.log(part, effect::insert(id, row.key, row.row))).await?;
                    continue;
                }
                let mut payload = begin(bytes);
                let (count_at, mut count) = (payload.len(), 0_u32);
                effect::encode_count(0, &mut payload);
                let (mut looked, end) = (payload.len(), payload.len() + room);
                while let Some((id, row)) = rows.next_if(|(_, row)| {
                    let bytes = EFFECT_OVERHEAD + row.key.len() + row.row.len();
                    count == 0 || payload.len() + bytes <= end && !is_stub(row.row)
                }) {
                    effect::insert(id, row.key, row.row).encode(&mut payload);
                    count += 1;
                    if payload.len() - looked >= BYTES_AT_ONCE {
                        self.spend(((payload.len() - looked) / ROW_BYTES_PER_UNIT) as u32)
                            .await;
                        looked = payload.len();
                    }
                }
                payload[count_at..][..4].copy_from_slice(&count.to_le_bytes());
                self.append_prepare(transaction, dependencies, part, payload, Allowance::Nothing)
                    .await?;
            }
        }
        Ok(())
    }

    pub(super) async fn append_prepare(
        &self,
        transaction: &Rc<Transaction>,
        dependencies: &Dependencies,
        part: &Part,
        payload: Vec<u8>,
        allowance: Allowance,
    ) -> Result<()> {
        self.spend(1).await;
        let mut draft = Draft {
            txn: transaction.id,
            actor: transaction.actor.get(),
            schema: part.schema,
            collection: part.table.id,
            ..Draft::new(RecordKind::Prepare, part.table.shard, payload)
        };
        let bytes = draft.bytes();
        self.reserve(bytes, allowance).await?;
        if dependencies.state() == DependencyState::Lost {
            return Err(locked());
        }
        draft.commit_ts = self.clock.now();
        let ticket = self.append(&[draft], WorkKind::Prepared(transaction.clone()))?;
        transaction.tickets.borrow_mut().push(ticket);
        self.spend((bytes / COPY_BYTES_PER_UNIT) as u32 + 1).await;
        Ok(())
    }

    /// Reads the rows of a prepared transaction back from the WAL. Values that are too large for a row are copied to
    /// out-of-line storage, where the transaction keeps them from being freed.
    pub async fn read_back(&self, transaction: &Transaction) -> Result<Vec<Part>> {
        let dir = self.config.data_dir.join("wal");
        let prepared = transaction.prepared_at.borrow().clone();
        let frames = prepared.iter().flat_map(|p| p.frames.iter().copied());
        let frames: BTreeSet<_> = frames.collect();
        let mut parts: BTreeMap<(ShardId, CollectionId), (Part, Option<Incoming>)> =
            BTreeMap::new();
        for (id, at) in frames {
            let chain = Chain {
                id,
                segments: Vec::new(),
                end: None,
            };
            let database = self.config.database;
            let mut reader = ChainReader::new(self.io.clone(), &dir, database, &chain, Some(at));
            let frame = reader.next().await?;
            reader.close().await?;
            let frame = frame.filter(|frame| frame.position() == at);
            let frame = frame.ok_or_else(|| malformed("rows of a transaction are gone"))?;
            for record in frame.records() {
                let header = &record.header;
                let is_its = header.kind == RecordKind::Prepare && header.txn == transaction.id;
                if !is_its || !prepared.iter().any(|p| p.shard == header.shard) {
                    continue;
                }
                // A collection that was dropped meanwhile has no table.
                let Some(table) = self.shard(header.shard)?.table(header.collection) else {
                    continue;
                };
                let part = parts.entry((header.shard, header.collection));
                let (part, incoming) =
                    part.or_insert_with(|| (Part::new(table, header.schema_version), None));
                if !part.table.is_set_aside() {
                    let decoded = self
                        .decode_prepare(record.payload, transaction, part, incoming)
                        .await;
                    decoded.or_else(|failure| self.set_table_aside(&part.table, failure))?;
                }
            }
        }
        Ok(parts.into_values().map(|(part, _)| part).collect())
    }

    /// Adds the rows of a Prepare record to a part.
    async fn decode_prepare(
        &self,
        payload: &[u8],
        transaction: &Transaction,
        part: &mut Part,
        incoming: &mut Option<Incoming>,
    ) -> Result<()> {
        let mut fields = Fields::new(payload);
        // Only the chunks of a load name no participants.
        let is_chunk = participants(&mut fields)?.is_empty();
        if let Some(piece) = Piece::read(fields)? {
            return Incoming::add(incoming, self, &part.table, piece).await;
        }
        let (mut rows, mut ids) = (RowList::default(), Vec::<IdRun>::new());
        let (share, mut bytes) = (part.table.share(), 0);
        for _ in 0..fields.u32()? {
            let (mut effect, stub) = (effect::read(&mut fields)?, &mut Vec::new());
            part.has_large |= is_stub(effect.after) || effect.before.is_some_and(is_stub);
            if is_stub(effect.after) {
                *stub = Incoming::finish(incoming.take(), transaction, effect.after)?;
                effect.after = stub;
            }
            bytes += EFFECT_OVERHEAD + effect.key.len() + effect.after.len();
            if is_chunk && effect.op == EventOp::Insert && effect.birth.is_none() {
                let (key, row) = (effect.key, effect.after);
                rows.push(LoadRow { key, row, line: 0 });
                let last = ids
                    .last_mut()
                    .filter(|ids| ids.len() < RUN_ROWS_MAX as usize);
                if !last.is_some_and(|last| last.extend(effect.surrogate, share)) {
                    ids.push(IdRun::one(effect.surrogate));
                }
            } else {
                bytes += effect.before.map_or(0, <[u8]>::len);
                part.effects.push(effect.copied());
            }
            if bytes >= BYTES_AT_ONCE {
                self.spend((bytes / ROW_BYTES_PER_UNIT) as u32).await;
                bytes = 0;
            }
        }
        if !rows.is_empty() {
            part.loaded.push(Inserts::new(rows, ids));
        }
        fields.end()
    }
}
