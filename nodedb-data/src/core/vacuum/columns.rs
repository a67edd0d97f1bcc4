//! Rewrites row groups that hold dead rows, and erases the values of dropped columns from live rows.

use nodedb_bridge::space::Retainer;
use nodedb_types::row::RowView;
use nodedb_types::row::stub::with_place;
use nodedb_types::{Result, SqlState, Surrogate};

use super::{Vacuum, poll_pause};
use crate::large::piece_of_ranges;
use crate::shard::apply::units_of;
use crate::shard::table::Table;
use crate::shard::vacuum::ReducedVersion;
use crate::store::row_log::Location;
use crate::store::row_log::pieces::PIECE_BYTES;

/// The most passes over a table's rows. A concurrent update may write a dropped value again.
const PASSES_MAX: usize = 8;
/// Rows that are listed at a time.
const ROWS_AT_A_TIME: usize = 128;

/// Returns those of `columns` that are still dropped. A new index may reuse the hidden column of a dropped one.
fn still_dropped(table: &Table, columns: &[usize]) -> Vec<usize> {
    let mut now = table.collection().dropped_columns();
    now.retain(|at| columns.contains(at));
    now
}

impl Vacuum<'_> {
    pub(super) async fn rewrite_columns(&self, table: &Table, dropped: &[usize]) -> Result<()> {
        let state = self.state;
        // A conversion would move rows to where they are not looked for again.
        let _alone = if table.has_columns() {
            Some(self.enter(&state.maintenance.conversions).await?)
        } else {
            None
        };
        self.rewrite_row_groups(table, dropped).await?;
        if dropped.is_empty() {
            return Ok(());
        }
        for _ in 0..PASSES_MAX {
            // A running update may have read a dropped value, and not have locked its row yet.
            let now = state.clock.pass_now();
            self.await_readers(|| !state.snapshots.any_until(now))
                .await?;
            let mut large = Vec::new();
            let has_found = self.erase_from_rows(table, dropped, &mut large).await;
            self.release_later(table, large);
            if !has_found? {
                return Ok(());
            }

            poll_pause(state).await;
        }
        self.report(Retainer::Transaction);
        Ok(())
    }

    async fn rewrite_row_groups(&self, table: &Table, dropped: &[usize]) -> Result<()> {
        let mut from = 0;
        while let Some((id_range, has_dead_rows)) = table.next_columnar_range(from) {
            from = id_range + 1;
            self.pace(1).await?;
            if !has_dead_rows && dropped.is_empty() || table.is_dropped() {
                continue;
            }
            let (old, erased) = (table.row_groups(id_range), still_dropped(table, dropped));
            let first = Some(table.first_ordinal(id_range));
            let make_room = async || self.pace(1).await.map(|()| !table.is_dropped());
            self.state
                .convert_id_range(table, id_range, first, &erased, make_room)
                .await?;
            let is_gone = || {
                table.is_dropped()
                    || !table
                        .row_groups(id_range)
                        .iter()
                        .any(|own| old.contains(own))
            };
            self.await_readers(is_gone).await?;
        }
        Ok(())
    }

    /// Makes one pass over the rows in the row log, and returns whether any had a dropped value. Replaced versions whose
    /// out-of-line values may still be read are added to `large`.
    async fn erase_from_rows(
        &self,
        table: &Table,
        dropped: &[usize],
        large: &mut Vec<Location>,
    ) -> Result<bool> {
        let (state, mut has_found, mut from) = (self.state, false, Some(0));
        while let Some(first) = from.filter(|_| !table.is_dropped()) {
            let rows = table.alive_from(first, ROWS_AT_A_TIME);
            from = rows.last().and_then(|last| last.get().checked_add(1));
            for row in rows {
                state.spend(units_of(1, 0)).await;
                // A writer may have read the row from a row group that was rewritten since.
                has_found |= table
                    .paged(|table| table.has_pending_value(row, dropped))
                    .await?;
                let read = |table: &Table| table.reduced(row, &still_dropped(table, dropped));
                let Some(version) = table.paged(read).await?? else {
                    continue;
                };
                has_found = true;
                if self.replace(table, row, &version).await? {
                    if version.place.is_some() && state.snapshots.any_until(state.clock.now()) {
                        large.push(version.location)
                    } else {
                        table.log.borrow_mut().release(version.location)
                    }
                }
                self.pace(units_of(1, version.location.bytes())).await?;
            }
            self.check()?;
        }
        Ok(has_found)
    }

    /// Stores a reduced version, with a copy of its remaining out-of-line values. Returns false if a writer was first.
    async fn replace(
        &self,
        table: &Table,
        row: Surrogate,
        version: &ReducedVersion,
    ) -> Result<bool> {
        let ReducedVersion {
            location,
            place,
            reduced,
        } = version;
        let Some(place) = place.filter(|_| !reduced.kept.is_empty()) else {
            return table
                .paged(|table| table.replace_version(row, *location, &reduced.row))
                .await;
        };
        let bytes = RowView::new(&reduced.row)?.out_of_line_bytes();
        let reservation = table.log.borrow_mut().reserve(bytes);
        for at in 0..bytes.div_ceil(PIECE_BYTES) {
            let piece = match piece_of_ranges(table, &self.state.budget, (place, at), &reduced.kept)
                .await
            {
                Err(failure) if failure.code() == SqlState::SnapshotTooOld => return Ok(false),
                piece => piece?,
            };
            table.log.borrow_mut().put_piece(&reservation, at, piece);
            self.pace(1).await?;
        }
        let stub = with_place(&reduced.row, reservation.place)?;
        table
            .paged(|table| table.replace_version(row, *location, &stub))
            .await
    }

    /// Releases replaced versions once the running statements have ended, even if this `VACUUM` is cancelled.
    fn release_later(&self, table: &Table, versions: Vec<Location>) {
        if versions.is_empty() {
            return;
        }
        let (state, log, now) = (
            self.state.clone(),
            table.log.clone(),
            self.state.clock.pass_now(),
        );
        self.state.spawner.spawn(async move {
            while state.snapshots.any_until(now) {
                state.pause().await;
            }
            for location in versions {
                log.borrow_mut().release(location);
                state.spend(units_of(1, 0)).await;
            }
        });
    }
}
