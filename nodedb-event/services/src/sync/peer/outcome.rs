//! What the merge of one row writes: the row, its stamps and its conflicts (M4).

use nodedb_bridge::plan::{OnConflict, RowWrite};
use nodedb_sync::merge::Stamps;
use nodedb_sync::peer::{Cell, Loss, Row};
use nodedb_sync::to_json;
use nodedb_transaction::catalog::sync::{Conflict, Kind};
use nodedb_transaction::persist::sync::Entry;
use nodedb_transaction::write::peer::Merged;
use nodedb_transaction::write::sync::stamps_entry;
use nodedb_types::{Result, Value, json, key};
use xxhash_rust::xxh3::xxh3_128;

use super::malformed;
use super::table::{Compared, Stored};
use crate::sync::change::{DELETED, OMITTED, OVERWRITTEN};
use crate::sync::failure_of;

/// Stands for the role of a write that was made on another node.
const NO_ROLE: u32 = u32::MAX;
/// The longest JSON of a value in a conflict. It is escaped once more when it is stored, and must then fit into a value.
const KEPT_BYTES_MAX: usize = nodedb_types::limits::VALUE_BYTES_MAX / 4;

/// A row that a peer has sent.
pub(super) struct Incoming {
    pub key: Vec<Value>,
    row: Row,
}

impl Incoming {
    /// Parses a line of a reply. Fails with 08P01 if it is no valid row.
    pub fn parse(compared: &Compared, line: &[u8], now_us: u64) -> Result<Incoming> {
        let row: Row = serde_json::from_slice(line).map_err(|_| malformed())?;
        let counters = compared.counter_limits();
        let columns = &compared.table.key;
        row.check(columns.len(), &counters, now_us)
            .map_err(failure_of)?;
        let key = (columns.iter().zip(&row.key)).map(|(at, text)| compared.parse(*at, text));
        let key = key.collect::<Result<Vec<_>>>()?;
        key::check_length(&key::of_all(&key)?)?;
        Ok(Incoming { key, row })
    }
}

/// The change of one key.
pub(super) struct Outcome {
    /// Its place in the page.
    pub index: usize,
    pub has_row: bool,
    /// Whether the stored row is deleted. A row of a later life may take its place.
    pub deletes: bool,
    /// The values of a new row: the key and the compared columns.
    pub insert: Option<Vec<Value>>,
    /// The positions of the changed columns, and the row's new values in the columns [`Compared::selected`].
    pub update: Option<(Vec<usize>, Vec<Value>)>,
    pub merged: Merged,
}

impl Outcome {
    /// Merges a peer's row into the stored one. Returns `None` if that changes nothing. The values that lose are added to
    /// `conflicts` in either case.
    pub fn new(
        compared: &Compared,
        (index, theirs): (usize, &Incoming),
        stored: Stored,
        now_us: u64,
        conflicts: &mut Vec<(usize, RowWrite)>,
    ) -> Result<Option<Outcome>> {
        let (old, mut stamps) = compared.state(&stored, compared.fields.len())?;
        let mut new = old.clone();
        let mut losses = new.merge(&theirs.row).map_err(failure_of)?;
        let is_kept = old.survives(&theirs.row);
        let stays_deleted = old.life > 0 && !old.exists() && !new.exists();
        if old.exists() && !is_kept {
            // The deletion also takes the columns that the peer lacks.
            let (whole, _) = compared.state(&stored, compared.selected.len())?;
            losses = whole.deleted_by(&theirs.row);
        }
        for loss in &losses {
            conflicts.push((index, conflict(compared, &stored.key, loss, now_us)?));
        }
        if new == old {
            return Ok(None);
        }
        let value = |(at, cell): (usize, &Cell)| compared.value(at, &cell.plain());
        let (mut insert, mut update) = (None, None);
        match stored.values {
            Some(mut values) if is_kept => {
                let mut changed = Vec::new();
                for (at, cell) in new.cells.iter().enumerate() {
                    if !cell.has_value_of(&old.cells[at]) {
                        values[stored.key.len() + at] = value((at, cell))?;
                        changed.push(compared.fields[at]);
                    }
                }
                update = (!changed.is_empty()).then_some((changed, values));
            }
            _ if new.exists() => {
                let key = stored.key.iter().cloned().map(Ok);
                let values = key.chain(new.cells.iter().enumerate().map(value));
                insert = Some(values.collect::<Result<_>>()?);
            }
            _ => {}
        }
        // For the replicas of this node, a merge is a write of the server.
        match &update {
            Some((changed, _)) => stamps.write(changed, None, NO_ROLE, now_us),
            None if is_kept || stays_deleted => {}
            None => begin_life(
                &mut stamps,
                new.exists().then_some(&compared.fields),
                now_us,
            ),
        }
        stamps.peers.store(&new, &compared.fields, !is_kept);
        Ok(Some(Outcome {
            index,
            has_row: old.exists(),
            deletes: old.exists() && !is_kept,
            insert,
            update,
            merged: Merged {
                stamps: stamps_entry(compared.stamps_key(&stored.key)?, &stamps),
                read: stored.stamps.map(|entry| entry.data),
                key: stored.key,
            },
        }))
    }
}

/// Stamps an insert of these columns, or a deletion.
fn begin_life(stamps: &mut Stamps, inserted: Option<&Vec<usize>>, now_us: u64) {
    match inserted {
        Some(fields) => {
            stamps.insert(now_us);
            stamps.write(fields, None, NO_ROLE, now_us);
        }
        None => stamps.delete(now_us),
    }
}

/// Builds the row that lists a loss. A peer sends its losing value until it has the winner, so the row's key identifies the
/// loss, and the row is written only once.
fn conflict(compared: &Compared, key: &[Value], loss: &Loss, now_us: u64) -> Result<RowWrite> {
    let (table, value) = (&compared.table, compared.value(loss.cell, &loss.value)?);
    let names = table.key.iter().map(|at| &*table.columns[*at].name);
    let mut written = String::new();
    json::write_value(&value, &mut written);
    let is_kept = written.len() <= KEPT_BYTES_MAX;
    let reason = match loss.is_deleted {
        _ if !is_kept => OMITTED,
        true => DELETED,
        false => OVERWRITTEN,
    };
    let conflict = Conflict {
        key: json::object(names.zip(key)),
        column: Some(compared.position(loss.cell)),
        value: (is_kept && !value.is_null()).then_some(written),
        reason: reason.to_owned(),
        replica: format!("{:016x}", loss.stamp.1),
        role: NO_ROLE,
        is_pushed: false,
        written_us: loss.stamp.0,
        detail: None,
    };
    let hash = xxh3_128(
        to_json(&(&conflict.key, conflict.column, &conflict.value, loss.stamp)).as_bytes(),
    );
    let rest = [&loss.stamp.0.to_be_bytes()[..], &hash.to_be_bytes()].concat();
    let key = Kind::Conflict.key(compared.database, table.first_id(), &rest);
    Entry::new(key, now_us, true, &conflict).insert(OnConflict::Nothing)
}
