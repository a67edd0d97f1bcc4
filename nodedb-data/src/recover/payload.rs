//! Reads the payloads of records as a replay does. A writer uses the same code to read a record back before it logs it.

use nodedb_types::Result;

use crate::core::transaction::participants;
use crate::shard::effect::{self, Piece, RowEffect};
use crate::shard::fields::Fields;
use crate::shard::schema_codec::decode_step;
use crate::wal::RecordKind;

/// The effects that fill the rest of a payload.
pub(super) fn read_effects(mut fields: Fields<'_>) -> Result<Vec<RowEffect>> {
    let effects = effect::decode(&mut fields)?;
    fields.end()?;
    Ok(effects)
}

/// The effects of a Prepare record. `None` if it has a piece of a large row.
pub(super) fn read_prepare(payload: &[u8]) -> Result<Option<Vec<RowEffect>>> {
    effects_of_prepare(payload)?.map(read_effects).transpose()
}

fn effects_of_prepare(payload: &[u8]) -> Result<Option<Fields<'_>>> {
    let mut fields = Fields::new(payload);
    participants(&mut fields)?;
    Ok(Piece::read(fields)?.is_none().then_some(fields))
}

/// Fails with XX001 if a replay cannot read this payload. It copies no rows.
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
