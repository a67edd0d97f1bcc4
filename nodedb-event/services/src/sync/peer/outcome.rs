//! What the merge of one row writes: the row, its stamps and its conflicts (M4).

use nodedb_sync::merge::Stamps;
use nodedb_sync::peer::{Cell, Loss, Row};
use nodedb_transaction::catalog::sync::Conflict;
use nodedb_transaction::write::peer::Merged;
use nodedb_transaction::write::sync::stamps_entry;
use nodedb_types::{Result, Value, json, key};

use super::malformed;
use super::table::{Compared, Stored};
use crate::sync::failure_of;

/// Stands for the role of a write that was made on another node.
const NO_ROLE: u32 = u32::MAX;

/// A row that a peer has sent.
pub(super) struct Incoming {
    pub key: Vec<Value>,
    row: Row,
}

impl Incoming {
    /// Parses a line of a reply. Fails with 08P01 if it is no valid row.
    pub fn parse(compared: &Compared, line: &[u8], now_us: u64) -> Result<Incoming> {
        let row: Row = serde_json::from_slice(line).map_err(|_| malformed())?;
        let counters =
            Vec::from_iter((compared.counters.iter()).map(|own| own.map(|own| own.value_max)));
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
    pub conflicts: Vec<Conflict>,
}

impl Outcome {
    /// Merges a peer's row into the stored one. Returns `None` if that changes nothing.
    pub fn new(
        compared: &Compared,
        (index, theirs): (usize, &Incoming),
        stored: Stored,
        now_us: u64,
    ) -> Result<Option<Outcome>> {
        let (old, mut stamps) = compared.state(&stored)?;
        let mut new = old.clone();
        let losses = new.merge(&theirs.row).map_err(failure_of)?;
        if new == old {
            return Ok(None);
        }
        let value = |(at, cell): (usize, &Cell)| compared.value(at, &cell.plain());
        let (mut insert, mut update) = (None, None);
        match stored.values {
            Some(mut values) if new.life == old.life => {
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
            None if new.life == old.life => {}
            None => begin_life(
                &mut stamps,
                new.exists().then_some(&compared.fields),
                now_us,
            ),
        }
        stamps.peers.store(&new, &compared.fields);
        let conflicts = losses
            .iter()
            .map(|loss| conflict(compared, &stored.key, loss));
        Ok(Some(Outcome {
            index,
            has_row: old.exists(),
            deletes: old.exists() && new.life != old.life,
            insert,
            update,
            conflicts: conflicts.collect::<Result<_>>()?,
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

fn conflict(compared: &Compared, key: &[Value], loss: &Loss) -> Result<Conflict> {
    let (table, value) = (&compared.table, compared.value(loss.cell, &loss.value)?);
    let names = table.key.iter().map(|at| &*table.columns[*at].name);
    let mut written = String::new();
    json::write_value(&value, &mut written);
    let reason = if loss.is_deleted {
        "deleted"
    } else {
        "overwritten"
    };
    Ok(Conflict {
        key: json::object(names.zip(key)),
        column: Some(compared.fields[loss.cell]),
        value: (!value.is_null()).then_some(written),
        reason: reason.to_owned(),
        replica: format!("{:016x}", loss.stamp.1),
        role: NO_ROLE,
        is_pushed: false,
        written_us: loss.stamp.0,
        detail: None,
    })
}
