//! Index-only reads: decodes the entries of a list of keys into columns.

use super::Composite;
use crate::index::EntrySink;
use crate::index::ordered::values::{ListWalk, Visit};
use crate::index::step::Step;
use crate::pace::{Budget, INDEX_STEP};

impl Composite {
    /// Whether the exact values of all these table columns can be read from the index entries.
    pub(super) fn has_values_of(&self, columns: &[usize]) -> bool {
        let readable = &self.columns[..self.readable];
        let has = |wanted: &usize| readable.iter().any(|column| column.position == *wanted);
        columns.iter().all(has)
    }

    /// Decodes into `sink` the index entries that match the keys listed in `walk`. Returns true when all keys are done, and
    /// false when the sink is full or the budget is spent.
    pub(super) fn decode_entries(
        &self,
        walk: &mut ListWalk,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        let readable = self.columns[..self.readable].iter();
        let fields = sink.fields(readable.map(|column| (column.position, column.data_type)));
        let values = &self.content.values;
        values.scan_listed(walk, budget, |(entry, block), rows, from| {
            let mut next = rows.next(from);
            while let Some(low) = next {
                let units = INDEX_STEP + sink.push(&fields, entry, block << 16 | u32::from(low))?;
                budget.examine(1);
                if !budget.spend(units) || sink.is_full() {
                    return Ok(Visit::StopAt(u32::from(low) + 1));
                }
                next = low.checked_add(1).and_then(|low| rows.next(low));
            }
            Ok(Visit::Next)
        })
    }
}
