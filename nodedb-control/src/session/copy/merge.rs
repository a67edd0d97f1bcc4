//! Upserts for line protocol: new values replace stored ones, and NULLs keep them.
//!
//! 1. Rows with the same key are merged in memory, in arrival order.
//! 2. The results are written as by `INSERT … ON CONFLICT DO UPDATE`, so constraints and row policies apply.
//! 3. A row that would change nothing is not written. It emits no CDC event, and needs no `UPDATE` privilege unless row
//!    policies apply.
//!
//! Rows are written in the order of cores and keys, so two writers of the same rows do not deadlock.
//!
//! An upsert is several times slower than a load. If the duplicates are all within one request, they are merged as bytes
//! and loaded instead ([`CopyIn::expect_duplicates`]).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{OnConflict, RowAction, RowWrite};
use nodedb_query::NewRow;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::limits::MERGED_POINTS_BYTES_MAX;
use nodedb_types::row::{self, RowView};
use nodedb_types::{Collection, Failure, Result, Value, key, threshold};

use super::{CopyIn, Held, bind_insert, is_of_row};
use crate::session::Session;
use nodedb_dispatch::route::Pace;

/// The extra state that a [`CopyIn`] needs to upsert its rows. The `COPY` must be part of a transaction.
pub struct Merging {
    on_conflict: OnConflict,
    /// Places of the key's columns among the values of a row.
    key_places: Vec<usize>,
    /// Rows that are not written yet, by key, each with the values that it was made from.
    pending: BTreeMap<Vec<u8>, (Vec<Value>, RowWrite)>,
    bytes: usize,
    memory: Charge,
}

/// Merges a proposed row into a stored one, on its core.
#[derive(Debug)]
struct MergeRow {
    /// Positions of the columns that are given, without those of the key.
    columns: Vec<usize>,
    /// Assigns these columns from the proposed row, or says why the role must not.
    update: Result<Arc<dyn RowRewrite>>,
    /// Row policies or masks hold for the role. An equal row must then pass `update` too, or the role could test for it.
    is_guarded: bool,
}

impl RowRewrite for MergeRow {
    fn rewrite(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite> {
        let proposed = proposed.ok_or_else(|| Failure::internal("a merge without a new row"))?;
        let (old, new) = (RowView::new(current)?, RowView::new(proposed)?);
        let mut merged = vec![None; new.columns()];
        let mut is_changed = false;
        for at in &self.columns {
            let stored = old.column_bytes(*at)?;
            merged[*at] = new.column_bytes(*at)?.or(stored);
            is_changed |= merged[*at] != stored;
        }
        if !is_changed && !self.is_guarded {
            return Ok(Rewrite::Keep);
        }
        let update = self.update.as_ref().map_err(Failure::clone)?;
        let rewrite = update.rewrite(current, Some(&row::encode_cells(&merged)?))?;
        Ok(if is_changed { rewrite } else { Rewrite::Keep })
    }
}

/// The `ON CONFLICT` clause that assigns these columns from the proposed row.
fn assigning(collection: &Collection, columns: &[usize]) -> Sql {
    let assignments = columns.iter().map(|at| {
        let column = Sql::name(&collection.columns[*at].name);
        sql!("{} = excluded.{}", column, column)
    });
    sql!(
        "ON CONFLICT ON CONSTRAINT {} DO UPDATE SET {}",
        Sql::name(&collection.key_name()),
        Sql::list(assignments),
    )
}

impl CopyIn {
    /// Tells the bulk write that its input may repeat a primary key. It then buffers more rows, and merges buffered rows
    /// with equal keys, unless the table has values to compute or check. A duplicate that was not merged fails with 23505.
    /// That error is kept out of the server log, because the caller then retries the write as an upsert ([`Merging`]).
    pub fn expect_duplicates(&mut self) {
        self.expects_duplicates = true;
    }

    /// Merges the rows with equal keys in the buffer of the `COPY`.
    pub(super) async fn merge_held(&mut self) -> Result<()> {
        if !self.expects_duplicates || !self.takes_cells() {
            return Ok(());
        }
        let rows = &self.held.rows;
        let mut first_of_key = HashMap::with_capacity(rows.len());
        // By position: what takes the place of a row. `None` for one that was merged into an earlier row.
        let mut changed: HashMap<usize, Option<Vec<u8>>> = HashMap::new();
        for (at, row) in rows.iter().enumerate() {
            let first = *first_of_key.entry(row.key).or_insert(at);
            if first != at {
                let earlier = changed.remove(&first).flatten();
                let merged = overlaid(earlier.as_deref().unwrap_or(rows.get(first).row), row.row)?;
                changed.extend([(first, Some(merged)), (at, None)]);
            }
            if (at + 1).is_multiple_of(Held::ROWS_AT_A_TIME) {
                tokio::task::yield_now().await;
            }
        }
        drop(first_of_key);
        if changed.is_empty() {
            return Ok(());
        }
        let mut held = Held::new(self.context.account());
        for (at, (shard, old)) in self.held.iter().enumerate() {
            if let Some(row) = changed.get(&at).map_or(Some(old.row), Option::as_deref) {
                let (key, values) = (old.key, None);
                held.push(
                    NewRow {
                        shard,
                        key,
                        row,
                        values,
                    },
                    old.line,
                )?;
            }
        }
        self.held = held;
        Ok(())
    }
}

/// A later row with the values of an earlier one in the place of its NULLs.
fn overlaid(earlier: &[u8], later: &[u8]) -> Result<Vec<u8>> {
    let (earlier, later) = (RowView::new(earlier)?, RowView::new(later)?);
    let cell = |at| Ok(later.column_bytes(at)?.or(earlier.column_bytes(at)?));
    row::encode_cells(&(0..later.columns()).map(cell).collect::<Result<Vec<_>>>()?)
}

impl Merging {
    /// Creates the state that makes the bulk write `copy` an upsert: a row whose key already exists updates the existing
    /// row. The columns of `copy` must include the whole primary key.
    pub fn new(session: &Session, copy: &CopyIn) -> Result<Merging> {
        let (table, positions) = (&copy.columns.collection, &copy.columns.positions);
        let place = |column: &usize| positions.iter().position(|at| at == column);
        let key_places: Option<Vec<usize>> = table.key.iter().map(place).collect();
        let mut columns = positions.clone();
        columns.retain(|at| !table.is_key(*at));
        let bound = bind_insert(
            &session.worker,
            (&session.info, &copy.settings),
            table,
            positions,
            Some(assigning(table, &columns)),
            session.catalog(),
        );
        let update = bound.and_then(|bound| match bound.on_conflict(&session.environment())? {
            OnConflict::Rewrite(update) => Ok(update),
            OnConflict::Fail | OnConflict::Nothing => Err(Failure::internal("no update")),
        });
        let is_guarded = table.policies.hold_for(&table.access, &session.who())
            || table.masks_any(&session.who());
        Ok(Merging {
            on_conflict: OnConflict::Rewrite(Arc::new(MergeRow {
                columns,
                update,
                is_guarded,
            })),
            key_places: key_places.ok_or_else(|| Failure::internal("a merge without a key"))?,
            pending: BTreeMap::new(),
            bytes: 0,
            memory: Charge::new(session.account()),
        })
    }

    /// Buffers a row to be upserted. If a buffered row has the same key, the two are merged, and the new row's non-NULL
    /// values win. `values` and the result are as for `CopyIn::push`.
    pub async fn push(
        &mut self,
        copy: &mut CopyIn,
        values: &mut [Value],
    ) -> Result<std::result::Result<(), Failure>> {
        let key = key::of_all(self.key_places.iter().map(|at| &values[*at]))?;
        if let Some((earlier, _)) = self.pending.get(&key) {
            let both = values.iter_mut().zip(earlier);
            for (value, earlier) in both.filter(|(value, _)| value.is_null()) {
                value.clone_from(earlier);
            }
        }
        let merged = values.to_vec();
        match copy.make(values).await {
            Err(failure) if is_of_row(&failure) => return Ok(Err(failure)),
            made => made?,
        }
        let made = copy.maker.last();
        let bytes = 2 * (key.len() + made.row.len()) + size_of_val(&merged[..]);
        let bytes = bytes + size_of::<(Vec<u8>, Vec<Value>, RowWrite)>();
        self.memory.add(bytes)?;
        self.bytes += bytes;
        let write = RowWrite {
            shard: made.shard,
            key: made.key.into(),
            action: RowAction::Insert {
                row: made.row.into(),
                on_conflict: self.on_conflict.clone(),
            },
        };
        self.pending.insert(key, (merged, write));
        Ok(Ok(()))
    }

    /// Whether so many rows are buffered that the caller should call [`Merging::flush`].
    pub fn is_full(&self) -> bool {
        self.bytes >= threshold(MERGED_POINTS_BYTES_MAX, 128)
    }

    /// Writes the buffered rows as upserts.
    pub async fn flush(&mut self, copy: &mut CopyIn) -> Result<()> {
        let worker = copy.context.worker.clone();
        let pending = std::mem::take(&mut self.pending).into_values();
        let parts = worker.dispatcher.scatter(pending.map(|(_, write)| write));
        let rows: Vec<RowWrite> = parts.into_iter().flat_map(|(_, rows)| rows).collect();
        // So many rows are locked core after core.
        for rows in rows.chunks(Pace::CORE_BY_CORE_ROWS_MAX) {
            // A statement of its own sees what earlier ones have written.
            copy.context.command = copy.context.command.as_ref().map(|command| command.again());
            let written = copy.write_keyed(rows.to_vec()).await;
            written.map_err(|failure| copy.redacted(failure))?;
        }
        (self.bytes, self.memory) = (0, Charge::new(copy.context.account()));
        Ok(())
    }
}
