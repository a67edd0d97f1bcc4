//! Payloads of a transaction's log records: its participants, and the positions of its Prepare
//! records.

use nodedb_types::{CoreId, Lsn, Result, ShardId};

use crate::core::commit::{Part, RECORDS_BYTES_MAX};
use crate::shard::effect::RowEffect;
use crate::shard::fields::Fields;
use crate::wal::{ChainId, Position};

/// Where the rows of a transaction in one shard stand in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedAt {
    pub shard: ShardId,
    /// Of the last Prepare record.
    pub lsn: Lsn,
    /// Each frame with a Prepare record, in log order. On a follower that was restarted they span several chains.
    pub frames: Vec<(ChainId, Position)>,
}

impl PreparedAt {
    /// The payload of an outcome. For each chain: the LSN (8), epoch (4) and core (2) of the chain, number of frames
    /// (2), position of each (8). Without frames it is the LSN alone.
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

    /// Reads the payload of a Decided record in `shard`.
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

    /// Notes another Prepare record.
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

/// Whether the records of all effects fit one frame, with a decision for so many participants; it is not counted
/// further than that.
pub(super) fn fits_a_frame(parts: &[Part], participants: usize) -> bool {
    let decision = crate::wal::codec::RECORD_HEADER_BYTES + 2 + participants * 2;
    let mut room = RECORDS_BYTES_MAX - decision;
    let mut takes = |bytes: usize| match room.checked_sub(bytes) {
        Some(left) => {
            room = left;
            true
        }
        None => false,
    };
    parts.iter().all(|part| {
        let head = crate::wal::codec::RECORD_HEADER_BYTES + 4;
        !part.has_large && takes(head) && part.effects.iter().all(|e| takes(e.encoded_bytes()))
    })
}

/// Bytes of effects that fit one Prepare record.
pub(super) fn room_for_effects(participants: usize) -> usize {
    RECORDS_BYTES_MAX - (crate::wal::codec::RECORD_HEADER_BYTES + 2 + participants * 2 + 4)
}

/// How many of the effects fit so many bytes; at least one. They end before a large one.
pub(super) fn fitting(effects: &[RowEffect], mut room: usize) -> usize {
    let fits = |effect: &&RowEffect| match room.checked_sub(effect.encoded_bytes()) {
        Some(left) => {
            room = left;
            !effect.is_large()
        }
        None => false,
    };
    effects.iter().take_while(fits).count().max(1)
}

/// Participants: their number (2 bytes), then each shard (2).
pub(super) fn put_participants(out: &mut Vec<u8>, participants: &[ShardId]) {
    let count = u16::try_from(participants.len()).expect("at most 256 shards");
    out.extend_from_slice(&count.to_le_bytes());
    for shard in participants {
        out.extend_from_slice(&shard.0.to_le_bytes());
    }
}

/// Reads participants back.
pub fn participants(fields: &mut Fields<'_>) -> Result<Vec<ShardId>> {
    let count = fields.u16()?;
    (0..count).map(|_| Ok(ShardId(fields.u16()?))).collect()
}
