//! Visits the rows of a block in the order of their zone maps, most promising first.
//!
//! A search for the first rows of an order then has a good cutoff early, and skips the zones that cannot reach it.

use std::cmp::Reverse;
use std::ops::Range;

use nodedb_types::datatype::Physical;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Collection, Result};

use super::context::Context;
use super::part::Part;
use crate::store::buffer_pool::PendingRead;

/// Each step takes so many times the zones of the step before, because larger batches are cheaper to read.
const GROWTH: usize = 4;

/// A value of a column with zone maps, as a number that is less for a value that comes earlier in an order.
pub(super) type SortPosition = i128;

/// Returns the position of a value in an order. `None` is NULL.
pub(super) fn position_of(value: Option<i64>, order: ColumnOrder) -> SortPosition {
    match value {
        None if order.nulls_first => SortPosition::MIN,
        None => SortPosition::MAX,
        Some(value) if order.descending => -SortPosition::from(value),
        Some(value) => SortPosition::from(value),
    }
}

/// Whether zone maps bound the values of the table's column at this position.
pub(super) fn has_zone_maps(table: &Collection, column: usize) -> bool {
    use Physical::{Date, Int2, Int4, Int8, Timestamp, TimestampTz};
    let physical = table
        .columns
        .get(column)
        .map(|own| own.data_type.physical());
    table.engine.has_columns()
        && matches!(
            physical,
            Some(Int2 | Int4 | Int8 | Date | Timestamp | TimestampTz)
        )
}

/// The zones of some rows that were not visited yet.
pub(super) struct Zones<'a> {
    ids: &'a [u32],
    /// The earliest position that a row of each zone can have, and the zone's part of `ids`. The best zone is last.
    left: Vec<(SortPosition, Range<usize>)>,
    step: usize,
}

impl<'a> Zones<'a> {
    /// Divides rows into zones for an order by a column that [has zone maps](has_zone_maps). The ids must ascend, and each
    /// row must be visible.
    pub(super) async fn new(
        cx: &Context,
        part: &Part,
        ids: &'a [u32],
        column: usize,
        order: ColumnOrder,
    ) -> Result<Zones<'a>> {
        let (mut left, mut from) = (Vec::new(), 0);
        while from < ids.len() {
            let (rest, mut reading) = (&ids[from..], PendingRead::default());
            let zones = cx.drive(|turn| {
                part.rows
                    .poll_zones(rest, column, cx.snapshot(), &mut reading, turn)
            });
            for zone in zones.await? {
                let first = if order.descending {
                    zone.largest
                } else {
                    zone.least
                };
                let first = (!(zone.has_nulls && order.nulls_first)).then_some(first);
                left.push((position_of(first, order), from..from + zone.rows));
                from += zone.rows;
            }
        }
        left.sort_unstable_by_key(|(first, rows)| Reverse((*first, rows.start)));
        Ok(Zones { ids, left, step: 1 })
    }

    /// Returns the ascending ids of the next few zones, or `None` if no row that is left can come at `last` or earlier.
    pub(super) fn next_up_to(&mut self, last: SortPosition) -> Option<Vec<u32>> {
        let useless = self.left.partition_point(|(first, _)| *first > last);
        let from = useless.max(self.left.len().saturating_sub(self.step));
        let mut some = self.left.split_off(from);
        self.step = self.step.saturating_mul(GROWTH);
        some.sort_unstable_by_key(|(_, rows)| rows.start);
        let some = Vec::from_iter(some.into_iter().map(|(_, rows)| &self.ids[rows]));
        (!some.is_empty()).then(|| some.concat())
    }
}
