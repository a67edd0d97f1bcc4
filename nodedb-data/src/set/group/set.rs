//! The groups of one grouping set: its hash table, the keys of its groups, and their aggregates.
//!
//! Control hashes every group again. So if a full table has combined too few rows, the next rows are sent as groups of
//! their own, without hashing. Then the table is tried again.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int32Array, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{concat, take};
use arrow::datatypes::{DataType as Arrow, Field, Schema, SchemaRef};
use nodedb_bridge::plan::{Measure, PartialAggregate};
use nodedb_bridge::reply::Frame;
use nodedb_types::arrow_map::{arrow_type, field};
use nodedb_types::limits::FRAME_BYTES_MAX;
use nodedb_types::{DataType, Failure, Result};

use super::table::Table;
use super::totals::Totals;
use super::{arrow_failure, truth};
use crate::pace::ROWS_PER_UNIT;
use crate::set::columns::by_value;
use crate::set::context::Context;

/// Groups of a frame.
const FRAME_GROUPS: usize = 1024;
/// A table is not worth its time unless it saves one of this many rows.
const ROWS_PER_SAVED_MAX: usize = 2;
/// The rows that are sent without hashing, for each row of a table that was not worth its time.
const UNHASHED_PER_ROW: usize = 8;

pub(super) struct GroupingSet {
    /// Its position among the query's sets; `None` for a plain grouping.
    number: Option<i32>,
    keys: Vec<usize>,
    aggregates: Vec<(PartialAggregate, Totals)>,
    schema: SchemaRef,
    table: Table,
    /// Keys of the groups in their order, as arrays of some of them each.
    shown: Vec<Vec<ArrayRef>>,
    shown_bytes: usize,
    /// Whether rows were added since groups were sent.
    is_begun: bool,
    /// The rows that were looked up in `table`.
    hashed_rows: usize,
    /// How many more rows are sent without hashing. The set holds no groups meanwhile.
    unhashed_rows: usize,
}

impl GroupingSet {
    /// Creates an empty grouping set. `types` has the type of each input value. The grouping `keys` and the aggregates in
    /// `asked` refer to these values by position.
    pub(super) fn new(
        number: Option<i32>,
        keys: &[usize],
        asked: &[PartialAggregate],
        types: &[DataType],
    ) -> Result<GroupingSet> {
        let type_at = |at: usize| -> Result<DataType> {
            let found = types.get(at).copied();
            found.ok_or_else(|| Failure::internal("a grouping names an unknown value"))
        };
        let mut aggregates = Vec::new();
        for aggregate in asked {
            let of = aggregate.of.map(type_at).transpose()?;
            aggregate.filter.map(type_at).transpose()?;
            let totals = Totals::new(aggregate.measure, of.map(|of| arrow_type(&of)).as_ref())?;
            aggregates.push((*aggregate, totals));
        }
        let mut fields = Vec::new();
        for (at, key) in keys.iter().enumerate() {
            fields.push(field(&format!("key_{at}"), &type_at(*key)?, true));
        }
        for (at, (_, totals)) in aggregates.iter().enumerate() {
            let data_type = totals.values(0..0)?.data_type().clone();
            fields.push(Field::new(format!("aggregate_{at}"), data_type, true));
        }
        fields.extend(number.map(|_| field("set", &DataType::Int4, true)));
        Ok(GroupingSet {
            number,
            keys: keys.to_vec(),
            aggregates,
            schema: Arc::new(Schema::new(fields)),
            table: Table::new(),
            shown: Vec::new(),
            shown_bytes: 0,
            is_begun: false,
            hashed_rows: 0,
            unhashed_rows: 0,
        })
    }

    /// Adds one or more rows to their groups. `values` has one array for each input value that the keys and aggregates use.
    pub(super) async fn add(
        &mut self,
        cx: &Context,
        values: &[ArrayRef],
        rows: usize,
    ) -> Result<()> {
        self.is_begun = true;
        if self.keys.is_empty() && self.aggregates.is_empty() {
            return Ok(());
        }
        let (mut groups, is_unhashed) = (Vec::with_capacity(rows), self.unhashed_rows > 0);
        if self.keys.is_empty() {
            groups.resize(rows, 0);
        } else if is_unhashed {
            debug_assert!(self.shown.is_empty(), "all groups were sent");
            groups.extend(0..rows as u32);
            let keys = self.keys.iter().map(|at| by_value(&values[*at]));
            self.shown.push(keys.collect::<Result<_>>()?);
        } else {
            self.hashed_rows += rows;
            self.table.reserve(rows, cx).await?;
            let keys = self.keys.iter().map(|at| values[*at].clone());
            let keys: Vec<ArrayRef> = keys.collect();
            let mut new = Vec::new();
            self.table.find(&keys, rows, &mut groups, &mut new)?;
            if !new.is_empty() {
                let new = UInt32Array::from(new);
                let begun = keys.iter().map(|key| {
                    let begun = take(key, &new, None).map_err(arrow_failure)?;
                    by_value(&begun)
                });
                let begun = begun.collect::<Result<Vec<_>>>()?;
                let bytes = begun.iter().map(|key| key.get_array_memory_size());
                self.shown_bytes += bytes.sum::<usize>();
                self.shown.push(begun);
            }
        }
        let count = if is_unhashed { rows } else { self.len() };
        for (aggregate, totals) in &mut self.aggregates {
            let filter = aggregate.filter.map(|at| truth(&values[at])).transpose()?;
            totals.grow(count);
            totals.add(&groups, aggregate.of.map(|at| &values[at]), filter.as_ref())?;
        }
        if is_unhashed {
            self.unhashed_rows = self.unhashed_rows.saturating_sub(rows);
            Box::pin(self.send(cx)).await?;
        }
        // The caller pays for each value once, but each grouping set looks its keys up.
        let calls = self.aggregates.len() + self.number.map_or(0, |_| self.keys.len());
        let units = rows * calls / (ROWS_PER_UNIT as usize * 4);
        cx.spend(units as u32).await
    }

    /// Sends one row as a partial aggregation group of its own, without hashing or comparing its values. It is used for
    /// values that are too large to process in a turn.
    pub(super) async fn send_row(&self, cx: &Context, values: &[ArrayRef]) -> Result<()> {
        let keys = self.keys.iter().map(|at| by_value(&values[*at]));
        let mut columns = keys.collect::<Result<Vec<_>>>()?;
        for (aggregate, _) in &self.aggregates {
            let filter = aggregate.filter.map(|at| truth(&values[at])).transpose()?;
            let counts = filter.as_ref().is_none_or(|filter| filter.value(0));
            let of = aggregate.of.map(|at| &values[at]);
            columns.push(match (aggregate.measure, of) {
                (Measure::Least | Measure::Greatest, Some(value))
                    if counts && *value.data_type() == Arrow::Utf8 =>
                {
                    value.clone()
                }
                _ => {
                    let mut totals = Totals::new(aggregate.measure, of.map(|of| of.data_type()))?;
                    totals.grow(1);
                    totals.add(&[0], of, filter.as_ref())?;
                    totals.values(0..1)?
                }
            });
        }
        if let Some(number) = self.number {
            columns.push(Arc::new(Int32Array::from_value(number, 1)));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options);
        cx.send(Frame::Batch(batch.map_err(arrow_failure)?)).await
    }

    /// Begins the only group of a set without keys, and returns its aggregates.
    pub(super) fn only_group(&mut self) -> Vec<&mut Totals> {
        debug_assert!(self.keys.is_empty(), "there is one group");
        self.is_begun = true;
        let mut all = Vec::with_capacity(self.aggregates.len());
        for (_, totals) in &mut self.aggregates {
            totals.grow(1);
            all.push(totals);
        }
        all
    }

    /// Groups held.
    fn len(&self) -> usize {
        if self.keys.is_empty() {
            usize::from(self.is_begun)
        } else {
            self.table.len()
        }
    }

    /// Bytes on the heap.
    pub(super) fn bytes(&self) -> usize {
        let totals = self.aggregates.iter().map(|(_, totals)| totals.bytes());
        self.table.bytes() + self.shown_bytes + totals.sum::<usize>()
    }

    /// Sends the partial aggregates of all groups, and then clears the groups.
    pub(super) async fn send(&mut self, cx: &Context) -> Result<()> {
        let shown = std::mem::take(&mut self.shown);
        if self.keys.is_empty() {
            self.send_some(cx, 0..self.len(), &[]).await?;
        }
        let (mut left, mut sent) = (&shown[..], 0);
        while !left.is_empty() {
            // Few groups begin in most batches.
            let (mut taken, mut groups) = (0, 0);
            while taken < left.len()
                && (taken == 0 || groups + left[taken][0].len() <= FRAME_GROUPS)
            {
                groups += left[taken][0].len();
                taken += 1;
            }
            self.send_some(cx, sent..sent + groups, &left[..taken])
                .await?;
            sent += groups;
            left = &left[taken..];
        }
        let rows = std::mem::take(&mut self.hashed_rows);
        if (rows - self.table.len()) * ROWS_PER_SAVED_MAX < rows {
            self.unhashed_rows = rows * UNHASHED_PER_ROW;
        }
        self.table = Table::new();
        self.shown_bytes = 0;
        self.is_begun = false;
        for (_, totals) in &mut self.aggregates {
            totals.clear();
        }
        Ok(())
    }

    /// Sends neighbouring groups, whose keys are in `shown`.
    async fn send_some(
        &self,
        cx: &Context,
        groups: Range<usize>,
        shown: &[Vec<ArrayRef>],
    ) -> Result<()> {
        if groups.is_empty() {
            return Ok(());
        }
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for key in 0..self.keys.len() {
            let parts: Vec<&dyn Array> = shown.iter().map(|keys| &*keys[key]).collect();
            columns.push(concat(&parts).map_err(arrow_failure)?);
        }
        for (_, totals) in &self.aggregates {
            columns.push(totals.values(groups.clone())?);
        }
        if let Some(number) = self.number {
            columns.push(Arc::new(Int32Array::from_value(number, groups.len())));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(groups.len()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options);
        let batch = batch.map_err(arrow_failure)?;
        let mut from = 0;
        while from < batch.num_rows() {
            let mut bytes = 0;
            let fits = |row: &usize| {
                let totals = self
                    .aggregates
                    .iter()
                    .map(|(_, t)| t.width(groups.start + row));
                bytes += totals.sum::<usize>();
                *row == from || bytes <= FRAME_BYTES_MAX / 2
            };
            let count = (from..batch.num_rows()).take_while(fits).count();
            cx.send(Frame::Batch(batch.slice(from, count))).await?;
            from += count;
        }
        let units = groups.len() * self.schema.fields().len() / ROWS_PER_UNIT as usize;
        cx.spend(units as u32).await
    }
}
