//! A list of row ids as a source.
//!
//! All shards share the list. So it also has the ids of other shards, and it may have ids that name no row.

use std::sync::Arc;

use nodedb_types::Result;

use super::context::Context;
use crate::index::{Estimate, Truth};
use crate::row_set::BlockSet;
use crate::rows::Rows;

/// Ids that are copied into a set for a unit.
const IDS_PER_UNIT: usize = 16;

/// The ids ascend strictly.
pub(super) struct RowIds(pub(super) Arc<[u32]>);

impl RowIds {
    pub(super) fn holds(&self, id: u32) -> bool {
        self.0.binary_search(&id).is_ok()
    }

    /// Estimates the result size and the cost. `all` is the number of live rows.
    pub(super) fn estimate(&self, all: u64) -> Estimate {
        Estimate {
            rows: all.min(self.0.len() as u64),
            setup: 0,
            whole: 0,
            row: 1,
        }
    }

    /// The number of ids in the blocks before `block`.
    fn count_before(&self, block: u32) -> usize {
        self.0.partition_point(|id| (id >> 16) < block)
    }

    /// Returns the first block from `from` on that has one of the ids.
    pub(super) fn next_block(&self, from: u16) -> Option<u16> {
        let first = self.0.get(self.count_before(from.into()))?;
        Some((first >> 16) as u16)
    }

    /// Returns the listed rows of a block that exist in the applied state.
    pub(super) async fn block(&self, cx: &Context, rows: &dyn Rows, block: u16) -> Result<Truth> {
        let number = u32::from(block);
        let ids = &self.0[self.count_before(number)..self.count_before(number + 1)];
        cx.spend((ids.len() / IDS_PER_UNIT) as u32).await?;
        let listed = BlockSet::from_sorted(ids.iter().map(|id| *id as u16));
        Ok(Truth {
            yes: rows.alive_among(block, listed),
            unknown: BlockSet::new(),
        })
    }
}
