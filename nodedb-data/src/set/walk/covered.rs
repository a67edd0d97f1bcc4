//! An ordered index-only scan: answers a page that shows only columns of its order, without reading any row.
//!
//! Rows that tie are equal in all these columns, so they need no order. The entries show the applied state, so there is a
//! result only if no row has changed since the snapshot.

use arrow::array::{BinaryBuilder, RecordBatch};
use nodedb_bridge::expression::Input;
use nodedb_bridge::op::ordered::readable_key;
use nodedb_bridge::plan::{Output, OutputColumn, SetQuery};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{Result, threshold};

use super::{LIMIT_MAX, WalkPlan, entries};
use crate::index::{EntrySink, OrderPosition};
use crate::row_set::{RowSet, RowSetBuilder};
use crate::set::columns::{failure, named};
use crate::set::context::Context;
use crate::set::group::GroupInputs;
use crate::set::ordered::OrderSource;
use crate::set::part::{Part, index_of};
use crate::set::send::with_keys;

/// The most bytes of all encoded keys of a page.
const KEY_BYTES_MAX: usize = 128 << 10;

/// A page that the entries of an index can answer.
pub(in crate::set) struct Page {
    /// The table columns with which the entries begin.
    sorted: Vec<usize>,
    /// The table columns of the output.
    shown: Vec<usize>,
    /// The position of the encoded key in the output. The receiver merges the cores' rows by it.
    key_at: Option<usize>,
    limit: usize,
}

impl Page {
    /// Returns `None` unless the ordered query has a short limit, and shows only columns that it is sorted by.
    pub(in crate::set) fn of(query: &SetQuery, parts: &[Part]) -> Result<Option<Page>> {
        let (Output::Rows(output), Some(limit), [part, ..]) = (&query.output, query.limit, parts)
        else {
            return Ok(None);
        };
        let table = &part.collection;
        let (index, count) = match OrderSource::of(&query.order)?.0 {
            OrderSource::Key => (None, table.key.len()),
            OrderSource::Index { index, columns, .. } => (index, columns),
        };
        // An entry of the key index is the encoded key.
        let is_key = |column: &OutputColumn| index.is_none() && *column == OutputColumn::Key;
        let key_at = output.iter().position(is_key);
        if !(1..=count).contains(&(output.len() - usize::from(key_at.is_some())))
            || limit > threshold(LIMIT_MAX, 4)
            || table.engine.has_columns()
            // Changes of hidden rows would decide where its batches end (S1).
            || query.hints.is_oblivious
            || parts.iter().any(|part| part.is_observable)
        {
            return Ok(None);
        }
        let mut sorted = match index {
            Some(index) => index_of(&*part.rows, index)?.borrow().decodable_columns(),
            None if table.has_primary_key() => readable_key(table).to_vec(),
            None => return Ok(None),
        };
        sorted.truncate(count);
        let others = output.iter().enumerate();
        let others = others.filter(|(at, _)| Some(*at) != key_at);
        let shown = others.map(|(_, column)| match column {
            OutputColumn::Column(at) if sorted.contains(at) => Some(*at),
            _ => None,
        });
        let (shown, limit) = (shown.collect::<Option<_>>(), limit as usize);
        Ok(shown.map(|shown| Page {
            sorted,
            shown,
            key_at,
            limit,
        }))
    }

    /// Returns the rows of the page. Returns `None` if the rows must be read, or are too large for one batch.
    pub(in crate::set) async fn rows(
        &self,
        cx: &Context,
        query: &SetQuery,
        parts: &[Part],
    ) -> Result<Option<RecordBatch>> {
        let (by, direction) = OrderSource::of(&query.order)?;
        let ways = parts.iter().map(|part| WalkPlan::new(part, by, direction));
        let ways = ways.collect::<Result<Vec<_>>>()?;
        let (table, mut inputs) = (&parts[0].collection, GroupInputs::default());
        let places = self.shown.iter().map(|at| inputs.place(Input::column(*at)));
        let places = Vec::from_iter(places);
        let mut sink = EntrySink {
            columns: inputs.0.iter().map(|input| input.column).collect(),
            batch: BatchBuilder::new(&named(table, &inputs.0)?),
            rows_max: usize::MAX,
            skipped: RowSet::new(),
            taken: RowSetBuilder::default(),
        };
        let typed = |at: &usize| (*at, table.columns[*at].data_type);
        let fields = sink.fields(self.sorted.iter().map(typed));
        let (mut keys, mut is_full) = (self.key_at.map(|at| (at, BinaryBuilder::new())), false);
        let take = &mut |(entry, _): &OrderPosition| {
            cx.budget().spend(sink.decode(&fields, entry)?);
            is_full = sink.is_full();
            if let Some((_, keys)) = &mut keys {
                keys.append_value(entry);
                is_full |= keys.values_slice().len() > KEY_BYTES_MAX;
            }
            Ok(!is_full)
        };
        if !entries::merge(cx, parts, &ways, self.limit, take).await? || is_full {
            return Ok(None);
        }
        let batch = sink.batch.finish()?.project(&places).map_err(failure)?;
        match keys {
            Some((at, mut keys)) => with_keys(batch, at, keys.finish()).map(Some),
            None => Ok(Some(batch)),
        }
    }
}
