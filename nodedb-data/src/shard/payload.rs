//! Reads the payloads of records as a replay does. A writer uses the same code to read a record back before it logs it.

use nodedb_types::{CoreId, Lsn, Result, ShardId};

use crate::fields::Fields;
use crate::shard::effect::{self, Piece, RowEffect};
use crate::shard::schema_codec::decode_step;
use crate::wal::{ChainId, Position, RecordKind};

/// Decodes the row effects that fill the rest of a WAL payload.
pub(crate) fn read_effects(mut fields: Fields<'_>) -> Result<Vec<RowEffect>> {
    let effects = effect::decode(&mut fields)?;
    fields.end()?;
    Ok(effects)
}

/// Decodes the row effects of a Prepare record. Returns `None` if the record holds a piece of a large row instead.
pub(crate) fn read_prepare(payload: &[u8]) -> Result<Option<Vec<RowEffect>>> {
    effects_of_prepare(payload)?.map(read_effects).transpose()
}

fn effects_of_prepare(payload: &[u8]) -> Result<Option<Fields<'_>>> {
    let mut fields = Fields::new(payload);
    participants(&mut fields)?;
    Ok(Piece::read(fields)?.is_none().then_some(fields))
}

/// Checks that WAL replay could decode this payload, and fails with XX001 if it could not. The check copies no rows.
pub fn check_readable(kind: RecordKind, payload: &[u8]) -> Result<()> {
    let effects = match kind {
        RecordKind::Schema => return decode_step(payload).map(drop),
        RecordKind::Rows => Some(Fields::new(payload)),
        RecordKind::Prepare => effects_of_prepare(payload)?,
        // A replay reads only their headers.
        _ => None,
    };
    let Some(mut fields) = effects else {
        return Ok(());
    };
    for _ in 0..fields.u32()? {
        effect::read(&mut fields)?;
    }
    fields.end()
}

/// The location in the WAL of a transaction's Prepare records for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedAt {
    pub shard: ShardId,
    /// The LSN of the last Prepare record that the transaction wrote for this shard, in phase one of two-phase commit.
    pub lsn: Lsn,
    /// Where the transaction's Prepare records are, in log order. Each pair is a WAL chain (one core's log for one run of
    /// the server) and the position of a frame in it. The chains can differ if a follower was restarted between the
    /// records.
    pub frames: Vec<(ChainId, Position)>,
}

impl PreparedAt {
    /// Appends the WAL positions of a transaction's Prepare records to `out`. They form the payload of the record that logs
    /// the outcome of its two-phase commit.
    ///
    /// The positions are grouped by WAL chain (one core's log for one run of the server). Each group has the LSN (8 bytes),
    /// the chain's epoch (4) and core (2), the number of WAL frames (2) and the position of each frame (8). If there are no
    /// frames, only the LSN is written.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if self.frames.is_empty() {
            out.extend_from_slice(&self.lsn.0.to_le_bytes());
        }
        for frames in self.frames.chunk_by(|a, b| a.0 == b.0) {
            let count = u16::try_from(frames.len()).expect("a statement takes some hundred frames");
            let (chain, _) = frames[0];
            out.extend_from_slice(&self.lsn.0.to_le_bytes());
            out.extend_from_slice(&chain.epoch.to_le_bytes());
            out.extend_from_slice(&chain.core.0.to_le_bytes());
            out.extend_from_slice(&count.to_le_bytes());
            for (_, frame) in frames {
                out.extend_from_slice(&frame.to_bits().to_le_bytes());
            }
        }
    }

    /// Decodes where the Prepare records of a two-phase commit are in the WAL. `payload` comes from the Decided record,
    /// which logs the transaction's outcome for `shard`.
    pub fn decode(shard: ShardId, payload: &[u8]) -> Result<PreparedAt> {
        let fields = &mut Fields::new(payload);
        let mut frames = Vec::new();
        loop {
            let lsn = Lsn(fields.u64()?);
            let chain = ChainId {
                epoch: fields.u32()?,
                core: CoreId(fields.u16()?),
            };
            for _ in 0..fields.u16()? {
                frames.push((chain, Position::from_bits(fields.u64()?)));
            }
            if fields.end().is_ok() {
                return Ok(PreparedAt { shard, lsn, frames });
            }
        }
    }

    /// Notes in `all` that a transaction has written a Prepare record (two-phase commit) for `shard`. The record has the
    /// LSN `lsn` and lies at position `at` of the log `chain`. `all` has one entry per shard, which is added if it is
    /// missing.
    pub fn note(all: &mut Vec<PreparedAt>, shard: ShardId, lsn: Lsn, chain: ChainId, at: Position) {
        match all.iter_mut().find(|p| p.shard == shard) {
            Some(known) => {
                known.lsn = lsn;
                if known.frames.last() != Some(&(chain, at)) {
                    known.frames.push((chain, at));
                }
            }
            None => all.push(PreparedAt {
                shard,
                lsn,
                frames: vec![(chain, at)],
            }),
        }
    }
}

/// Decodes the list of shards that take part in a transaction.
pub fn participants(fields: &mut Fields<'_>) -> Result<Vec<ShardId>> {
    let count = fields.u16()?;
    (0..count).map(|_| Ok(ShardId(fields.u16()?))).collect()
}

/// Decodes a Decision record: each participant, with an LSN that was durable there and covers its Prepare records.
/// Format 9 has logged no LSNs, so they are 0 there.
pub fn read_decision(payload: &[u8]) -> Result<Vec<(ShardId, Lsn)>> {
    let fields = &mut Fields::new(payload);
    let shards = participants(fields)?;
    let has_lsns = payload.len() > size_of::<u16>() * (1 + shards.len());
    let with_lsn = |shard| Ok((shard, Lsn(if has_lsns { fields.u64()? } else { 0 })));
    shards.into_iter().map(with_lsn).collect()
}
