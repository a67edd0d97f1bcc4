//! Row effects: what a commit does to the rows of one shard, as its log records it.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | number of effects |
//!
//! and for each of them:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | 1 insert, 2 update, 3 delete; 0x10 is added when a before image follows |
//! | 4 | surrogate |
//! | 8 | birth: commit timestamp of the row's insert; 0 for the commit itself |
//! | 2 | bytes of the key |
//! | 4 | bytes of the after image (0 for a delete) |
//! | 4 | bytes of the before image, only when it is there |
//! | | key, after image, before image |
//!
//! After images are whole rows as `nodedb_types::row` encodes them; replaying needs nothing else.
//! Before images stand there only for collections whose changes are emitted as events.
//!
//! The image of a large row is its stub. Such an effect has a Prepare record of its own, which follows one record for
//! each [`Piece`] of its images. In place of the effects, these have:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | 0, the number of effects |
//! | 1 | 0 for the after image, 1 for the before image |
//! | 4 | bytes of all out-of-line values of the image |
//! | 4 | the piece's offset among them, a multiple of 64 KiB |
//! | | the piece |

use std::sync::Arc;

use nodedb_bridge::event::EventOp;
use nodedb_types::limits::{KEY_BYTES_MAX, LARGE_ROW_BYTES_MAX, ROW_BYTES_MAX};
use nodedb_types::row::stub::is_stub;
use nodedb_types::{CommitTs, Result, Surrogate};

use crate::fields::{Fields, malformed};
use crate::store::row_log::pieces::PIECE_BYTES;

const HAS_BEFORE: u8 = 0x10;
/// The maximum size in bytes of an encoded [`RowEffect`], not counting its key and its before and after images.
pub const EFFECT_OVERHEAD: usize = 23;

/// The insert, update or delete of one row by a commit, as the WAL records it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowEffect {
    pub op: EventOp,
    pub surrogate: Surrogate,
    /// The commit timestamp at which the changed row was originally inserted. It is `None` if this change is that insert.
    pub birth: Option<CommitTs>,
    pub key: Arc<[u8]>,
    /// The new row; empty when it is deleted.
    pub after: Arc<[u8]>,
    /// The old row (the before image), if it is logged.
    pub before: Option<Arc<[u8]>>,
}

impl RowEffect {
    /// Whether the row's before or after image has values that are stored out of line.
    pub fn is_large(&self) -> bool {
        is_stub(&self.after) || self.before.as_deref().is_some_and(is_stub)
    }

    pub fn borrowed(&self) -> EffectRef<'_> {
        EffectRef {
            op: self.op,
            surrogate: self.surrogate,
            birth: self.birth,
            key: &self.key,
            after: &self.after,
            before: self.before.as_deref(),
        }
    }

    /// The size in bytes of this row change in a WAL record.
    pub fn encoded_bytes(&self) -> usize {
        EFFECT_OVERHEAD
            + self.key.len()
            + self.after.len()
            + self.before.as_ref().map_or(0, |b| b.len())
    }
}

/// One piece of a large row's data in the WAL. Values that are stored outside their row are logged in several pieces.
/// `is_before` says whether this piece belongs to the row as it was before the change, or to the new row.
pub struct Piece<'a> {
    pub is_before: bool,
    /// The combined size in bytes of all pieces of this version of the large row. The old and the new row count separately.
    pub total: usize,
    pub offset: usize,
    pub bytes: &'a [u8],
}

impl<'a> Piece<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        debug_assert!(
            self.offset.is_multiple_of(PIECE_BYTES),
            "replay accepts the piece"
        );
        encode_count(0, out);
        out.push(self.is_before.into());
        out.extend_from_slice(&(self.total as u32).to_le_bytes());
        out.extend_from_slice(&(self.offset as u32).to_le_bytes());
        out.extend_from_slice(self.bytes);
    }

    /// Decodes one piece of a large row's values, which the WAL stores in several pieces. `fields` is the unread rest of a
    /// transaction's Prepare record. Returns `None` if that record holds ordinary row changes instead.
    pub fn read(mut fields: Fields<'a>) -> Result<Option<Piece<'a>>> {
        if fields.u32()? != 0 || fields.end().is_ok() {
            return Ok(None);
        }
        let (image, total, offset) = (fields.u8()?, fields.u32()? as usize, fields.u32()? as usize);
        if image > 1
            || total > LARGE_ROW_BYTES_MAX
            || offset >= total
            || !offset.is_multiple_of(PIECE_BYTES)
        {
            return Err(malformed("an invalid piece of a large row"));
        }
        let bytes = fields.bytes(PIECE_BYTES.min(total - offset))?;
        fields.end()?;
        let is_before = image == 1;
        Ok(Some(Piece {
            is_before,
            total,
            offset,
            bytes,
        }))
    }
}

/// Appends the number of row changes to `out`. It is the first field of a WAL payload.
pub fn encode_count(effects: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&(effects as u32).to_le_bytes());
}

/// A row change like [`RowEffect`], but with a borrowed key and borrowed row images.
#[derive(Clone, Copy)]
pub struct EffectRef<'a> {
    pub op: EventOp,
    pub surrogate: Surrogate,
    pub birth: Option<CommitTs>,
    pub key: &'a [u8],
    pub after: &'a [u8],
    pub before: Option<&'a [u8]>,
}

impl EffectRef<'_> {
    pub fn copied(self) -> RowEffect {
        RowEffect {
            op: self.op,
            surrogate: self.surrogate,
            birth: self.birth,
            key: self.key.into(),
            after: self.after.into(),
            before: self.before.map(Into::into),
        }
    }

    /// Encodes this insert, update or delete of a row, and appends it to `out`, the payload of a WAL record.
    #[inline(always)]
    pub fn encode(self, out: &mut Vec<u8>) {
        debug_assert!(
            self.key.len() <= KEY_BYTES_MAX && self.after.len() <= ROW_BYTES_MAX,
            "replay accepts the key and the row"
        );
        let op = match self.op {
            EventOp::Insert => 1,
            EventOp::Update => 2,
            EventOp::Delete => 3,
        };
        let mut head = [0; 19];
        head[0] = op | self.before.map_or(0, |_| HAS_BEFORE);
        head[1..5].copy_from_slice(&self.surrogate.get().to_le_bytes());
        head[5..13].copy_from_slice(&self.birth.unwrap_or_default().0.to_le_bytes());
        head[13..15].copy_from_slice(&(self.key.len() as u16).to_le_bytes());
        head[15..].copy_from_slice(&(self.after.len() as u32).to_le_bytes());
        out.extend_from_slice(&head);
        if let Some(before) = self.before {
            out.extend_from_slice(&(before.len() as u32).to_le_bytes());
        }
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.after);
        if let Some(before) = self.before {
            out.extend_from_slice(before);
        }
    }
}

/// Encodes a row change and appends it to a WAL payload.
pub fn encode(effect: &RowEffect, out: &mut Vec<u8>) {
    effect.borrowed().encode(out);
}

/// Describes the insert of a new row as a row change, the form in which the WAL records it.
pub fn insert<'a>(surrogate: Surrogate, key: &'a [u8], row: &'a [u8]) -> EffectRef<'a> {
    EffectRef {
        op: EventOp::Insert,
        surrogate,
        birth: None,
        key,
        after: row,
        before: None,
    }
}

/// Decodes a list of row changes (inserts, updates and deletes) from the payload of a WAL record, including the count
/// that precedes them.
pub fn decode(fields: &mut Fields<'_>) -> Result<Vec<RowEffect>> {
    let count = fields.u32()?;
    (0..count).map(|_| Ok(read(fields)?.copied())).collect()
}

/// Decodes the next row change (an insert, update or delete) from the payload of a WAL record. The list of changes
/// starts with their count, which the caller must already have read.
pub fn read<'a>(fields: &mut Fields<'a>) -> Result<EffectRef<'a>> {
    let kind = fields.u8()?;
    let op = match kind & !HAS_BEFORE {
        1 => EventOp::Insert,
        2 => EventOp::Update,
        3 => EventOp::Delete,
        _ => return Err(malformed("an unknown row operation")),
    };
    let surrogate = fields.surrogate()?;
    let birth = fields.u64()?;
    let key_len = usize::from(fields.u16()?);
    let after_len = fields.u32()? as usize;
    let before_len = match kind & HAS_BEFORE {
        0 => None,
        _ => Some(fields.u32()? as usize),
    };
    // A before image may be longer, by the defaults of columns that were added later.
    if key_len > KEY_BYTES_MAX || after_len > ROW_BYTES_MAX {
        return Err(malformed("a row beyond the limits"));
    }
    Ok(EffectRef {
        op,
        surrogate,
        birth: (birth != 0).then_some(CommitTs(birth)),
        key: fields.bytes(key_len)?,
        after: fields.bytes(after_len)?,
        before: before_len.map(|n| fields.bytes(n)).transpose()?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn effect() -> impl Strategy<Value = RowEffect> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..40);
        (
            0..3u8,
            1u32..,
            any::<u64>(),
            bytes(),
            bytes(),
            prop::option::of(bytes()),
        )
            .prop_map(|(op, surrogate, birth, key, after, before)| RowEffect {
                op: [EventOp::Insert, EventOp::Update, EventOp::Delete][usize::from(op)],
                surrogate: Surrogate::new(surrogate).unwrap(),
                birth: (birth != 0).then_some(CommitTs(birth)),
                key: key.into(),
                after: after.into(),
                before: before.map(Into::into),
            })
    }

    proptest! {
        #[test]
        fn decoding_inverts_encoding(effects in prop::collection::vec(effect(), 0..8)) {
            let mut payload = Vec::new();
            encode_count(effects.len(), &mut payload);
            effects.iter().for_each(|effect| encode(effect, &mut payload));
            let bound: usize = effects.iter().map(RowEffect::encoded_bytes).sum();
            prop_assert!(payload.len() <= bound + 4);
            let mut fields = Fields::new(&payload);
            prop_assert_eq!(decode(&mut fields).unwrap(), effects);
            fields.end().unwrap();
        }

        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&mut Fields::new(&bytes));
        }
    }
}
