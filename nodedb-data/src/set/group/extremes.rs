//! `min` and `max` without keys: reads only the zones whose zone maps allow a better value.
//!
//! A zone map may include deleted rows, so the values themselves are always read. `count(*)` beside them reads nothing.

use nodedb_bridge::expression::Input;
use nodedb_bridge::plan::{Grouping, Measure, Operand};
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Collection, Result};

use super::set::GroupingSet;
use super::totals::Totals;
use crate::pace::{CELLS_PER_UNIT, EXPRESSION_CALL};
use crate::set::columns::{Columns, ROWS_MAX};
use crate::set::context::Context;
use crate::set::part::Part;
use crate::set::zones::{Zones, has_zone_maps, position_of};

/// The aggregates of a grouping, in their order. `None` counts rows.
pub(super) struct Extremes(Vec<Option<Extreme>>);

/// The first value of a column in an order.
struct Extreme {
    column: usize,
    order: ColumnOrder,
    reader: Columns,
}

impl Extremes {
    /// Returns `None` unless the grouping has no keys, and zone maps serve each aggregate that reads a value.
    pub(super) fn of(grouping: &Grouping, table: &Collection) -> Result<Option<Extremes>> {
        let is_whole = grouping.keys.is_empty() && grouping.sets.is_empty();
        if !is_whole || grouping.aggregates.iter().any(|own| own.filter.is_some()) {
            return Ok(None);
        }
        let mut all = Vec::new();
        for aggregate in &grouping.aggregates {
            let of = aggregate.of.map(|at| &grouping.values[at]);
            all.push(match (aggregate.measure, of) {
                (Measure::Count, None) => None,
                (Measure::Least | Measure::Greatest, Some(Operand::Column(column)))
                    if has_zone_maps(table, *column) =>
                {
                    Some(Extreme {
                        column: *column,
                        order: ColumnOrder {
                            descending: aggregate.measure == Measure::Greatest,
                            nulls_first: false,
                        },
                        reader: Columns::new(table, &[Input::column(*column)])?,
                    })
                }
                _ => return Ok(None),
            });
        }
        Ok(all.iter().any(Option::is_some).then_some(Extremes(all)))
    }

    /// Adds rows to the only group of `set`, and returns how many values were read. The ids must ascend, and each row must
    /// be visible.
    pub(super) async fn add(
        &mut self,
        cx: &Context,
        part: &Part,
        ids: &[u32],
        set: &mut GroupingSet,
    ) -> Result<u64> {
        let mut read = 0;
        for (extreme, totals) in self.0.iter_mut().zip(set.only_group()) {
            match extreme {
                Some(extreme) => read += extreme.add(cx, part, ids, totals).await?,
                None => totals.count_rows(ids.len()),
            }
        }
        Ok(read)
    }
}

impl Extreme {
    async fn add(
        &mut self,
        cx: &Context,
        part: &Part,
        ids: &[u32],
        totals: &mut Totals,
    ) -> Result<u64> {
        let mut zones = Zones::new(cx, part, ids, self.column, self.order).await?;
        let mut read = 0;
        while let Some(ids) = zones.next_up_to(position_of(totals.extreme(), self.order) - 1) {
            read += ids.len() as u64;
            let mut left = &ids[..];
            while !left.is_empty() {
                let piece = &left[..left.len().min(ROWS_MAX)];
                let batch = part.columns(cx, piece, &mut self.reader).await?;
                let rows = batch.num_rows();
                totals.add(&vec![0; rows], Some(batch.column(0)), None)?;
                left = &left[rows..];
                cx.spend(EXPRESSION_CALL + (rows / CELLS_PER_UNIT) as u32)
                    .await?;
            }
        }
        Ok(read)
    }
}
