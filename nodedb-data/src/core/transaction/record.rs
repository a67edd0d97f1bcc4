//! Payloads of a transaction's log records: its participants, and the positions of its Prepare
//! records.

use nodedb_types::ShardId;

use crate::core::commit::{Part, RECORDS_BYTES_MAX};
use crate::shard::effect::RowEffect;

/// The size of a Decision record's payload: the participants, and an LSN for each.
pub(super) fn decision_bytes(participants: usize) -> usize {
    2 + participants * (2 + 8)
}

/// Whether all row changes in `parts` fit into one WAL frame, together with a commit decision for `participants` shards. It
/// stops adding up sizes once the frame is full.
pub(super) fn fits_a_frame(parts: &[Part], participants: usize) -> bool {
    let decision = crate::wal::codec::RECORD_HEADER_BYTES + decision_bytes(participants);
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

/// Returns how many bytes of row changes fit into one Prepare record of a transaction with `participants` shards.
pub(super) fn room_for_effects(participants: usize) -> usize {
    RECORDS_BYTES_MAX - (crate::wal::codec::RECORD_HEADER_BYTES + 2 + participants * 2 + 4)
}

/// Returns how many of the leading `effects` fit into `room` bytes. The result is at least 1. The count ends at the first
/// change to a row with out-of-line values.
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

/// Encodes the participants of a transaction: their number in 2 bytes, then each shard id in 2 bytes.
pub(super) fn put_participants(out: &mut Vec<u8>, participants: &[ShardId]) {
    let count = u16::try_from(participants.len()).expect("at most 256 shards");
    out.extend_from_slice(&count.to_le_bytes());
    for shard in participants {
        out.extend_from_slice(&shard.0.to_le_bytes());
    }
}
