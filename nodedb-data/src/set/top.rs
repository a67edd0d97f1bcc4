//! Top-k without an index: sends only the rows that can be among the first of an order ([`Top`]).
//!
//! 1. The zones of each block are visited in the order of the first term ([`super::zones`]). Zones that cannot reach the
//!    cutoff are skipped before any condition is tested. The cutoff is the last of the best k rows so far.
//! 2. Only the values of the order are read, and are compared with the cutoff a batch at a time.
//! 3. The rows that pass go into a heap, in Arrow's row format.
//! 4. At the end the best rows are read and sent, in no order. The receiver sorts the rows of all cores.
//!
//! A row whose value is too large to compare in a turn is sent at once. So is each row that passes the cutoff after the
//! heap has reached its size limit.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::types::{
    Date32Type, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type, TimestampMicrosecondType,
};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, Scalar, UInt64Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::cmp;
use arrow::compute::{SortOptions, filter};
use arrow::datatypes::DataType as Arrow;
use arrow::row::{RowConverter, SortField};
use nodedb_bridge::expression::Input;
use nodedb_bridge::plan::{Operand, Order, SetQuery, Top};
use nodedb_types::schema::ColumnOrder;
use nodedb_types::value::{one_nan_f32, one_nan_f64};
use nodedb_types::{Result, threshold};

use super::columns::{Columns, ROWS_MAX, failure};
use super::context::Context;
use super::evaluator::Evaluator;
use super::filter::Filters;
use super::group::GroupInputs;
use super::ordered::finish;
use super::part::Part;
use super::scan::Scan;
use super::send::{MemoryCharge, Sender};
use super::sorter::{RUN, Sorter};
use super::zones::{SortPosition, Zones, has_zone_maps, position_of};
use crate::offload::is_large;
use crate::pace::{CELLS_PER_UNIT, EXPRESSION_CALL, ROWS_PER_UNIT};
use crate::rows::Rows;

/// A core that has fewer rows of the table sends all that match, which saves reading the best ones twice.
const TABLE_ROWS_MIN: u64 = 1024;
/// A larger heap takes no more rows. Each core has its own, so long texts would take many times the memory of the sort.
const HEAP_BYTES_MAX: usize = 2 << 20;

/// The values of a row's terms in Arrow's row format, the position of the row's part, and its id.
type Entry = (Box<[u8]>, usize, u32);

/// Returns the query's [`Top`] if the core should use it.
pub(super) fn of<'q>(query: &'q SetQuery, shards: &[Rc<dyn Rows>]) -> Option<&'q Top> {
    let top = query.hints.top.as_deref()?;
    let rows: u64 = shards.iter().map(|rows| rows.rows_alive()).sum();
    let is_plain = matches!(query.order, Order::Any) && query.limit.is_none();
    let is_useful = (1..=RUN).contains(&top.rows) && rows >= threshold(TABLE_ROWS_MIN, 0);
    (is_plain && is_useful && !top.terms.is_empty()).then_some(top)
}

/// Sends the best of the rows that are in the sets of `parts` and meet the row-wise conditions at the positions `sources`.
pub(super) async fn send(
    cx: &Context,
    parts: &[Part],
    sources: &[usize],
    top: &Top,
    sender: &mut Sender<'_>,
) -> Result<()> {
    let Some(first) = parts.first() else {
        return Ok(());
    };
    let mut filters = Filters::new(first, sources)?;
    let mut best = Best::new(cx, top, first)?;
    let zoned = match top.terms[0] {
        (Operand::Column(at), order) if has_zone_maps(&first.collection, at) => Some((at, order)),
        _ => None,
    };
    for (at, part) in parts.iter().enumerate() {
        let mut scan = Scan::new(part, cx, None);
        while let Some(piece) = scan.next().await? {
            let block = piece.block;
            let ids = piece.into_rows().to_surrogates(block);
            let Some((column, order)) = zoned else {
                let ids = filters.select(cx, part, ids).await?;
                best.add(at, part, &ids, sender).await?;
                continue;
            };
            let mut zones = Zones::new(cx, part, &ids, column, order).await?;
            while let Some(ids) = zones.next_up_to(best.last_position()) {
                let ids = filters.select(cx, part, ids).await?;
                best.add(at, part, &ids, sender).await?;
            }
        }
    }
    let entries = finish(cx, best.sorter).await?;
    let mut rows = Vec::from_iter(entries.map(|(_, at, id)| (at, id)));
    rows.sort_unstable();
    for own in rows.chunk_by(|a, b| a.0 == b.0) {
        let ids = Vec::from_iter(own.iter().map(|row| row.1));
        sender.rows(&parts[own[0].0], &ids).await?;
    }
    Ok(())
}

/// Where the values of a term come from, by positions among the columns that are read.
enum Term {
    Column(usize),
    Computed(Evaluator, Vec<usize>),
}

/// The best rows so far.
struct Best<'a> {
    cx: &'a Context,
    top: &'a Top,
    columns: Columns,
    terms: Vec<Term>,
    /// The order of each term, and then that of the hidden key if it breaks ties.
    orders: Vec<ColumnOrder>,
    /// Made for the types of the first batch.
    converter: Option<RowConverter>,
    sorter: Sorter<Entry>,
    /// The values of the last row in a full `sorter`, each as an array of one. Empty before it is full.
    cutoff: Vec<ArrayRef>,
    held: MemoryCharge<'a>,
}

impl<'a> Best<'a> {
    fn new(cx: &'a Context, top: &'a Top, part: &Part) -> Result<Best<'a>> {
        let mut inputs = GroupInputs::default();
        let terms = top.terms.iter().map(|(operand, _)| match operand {
            Operand::Column(at) => Term::Column(inputs.place(Input::column(*at))),
            Operand::Expression(expression) => {
                let own = expression.inputs().into_iter();
                let own = own.map(|input| inputs.place(input)).collect();
                Term::Computed(Evaluator::new(expression.clone()), own)
            }
        });
        let terms = Vec::from_iter(terms);
        // The only input of an expression can stay dictionary codes, unless another term needs its values.
        let mut columns = Columns::new(&part.collection, &inputs.0)?;
        let needs_values = |at: usize| {
            terms.iter().any(|term| match term {
                Term::Column(own) => *own == at,
                Term::Computed(_, own) => own.len() > 1 && own.contains(&at),
            })
        };
        for at in (0..inputs.0.len()).filter(|at| part.evaluates_words() && !needs_values(*at)) {
            columns.take_by_word(at);
        }
        let orders = top.terms.iter().map(|(_, order)| *order);
        let of_key = top.ends_with_hidden_key.then(ColumnOrder::default);
        Ok(Best {
            cx,
            top,
            columns,
            terms,
            orders: orders.chain(of_key).collect(),
            converter: None,
            sorter: Sorter::new(Some(top.rows as u64)),
            cutoff: Vec::new(),
            held: MemoryCharge::new(cx),
        })
    }

    /// The last position in the order of the first term that a wanted row can have. That term must have zone maps.
    fn last_position(&self) -> SortPosition {
        let Some(value) = self.cutoff.first() else {
            return SortPosition::MAX;
        };
        let number = match value.data_type() {
            Arrow::Int16 => i64::from(value.as_primitive::<Int16Type>().value(0)),
            Arrow::Int32 => i64::from(value.as_primitive::<Int32Type>().value(0)),
            Arrow::Date32 => i64::from(value.as_primitive::<Date32Type>().value(0)),
            Arrow::Int64 => value.as_primitive::<Int64Type>().value(0),
            _ => value.as_primitive::<TimestampMicrosecondType>().value(0),
        };
        position_of(value.is_valid(0).then_some(number), self.orders[0])
    }

    /// Reads the order's values of rows of the part at position `at`, and keeps the best rows or sends them.
    async fn add(
        &mut self,
        at: usize,
        part: &Part,
        ids: &[u32],
        sender: &mut Sender<'_>,
    ) -> Result<()> {
        self.columns.expect_rows(ids.len());
        let mut left = ids;
        let rows_max = (4 * ROWS_MAX / self.terms.len()).clamp(1, ROWS_MAX);
        while !left.is_empty() {
            let piece = &left[..left.len().min(rows_max)];
            let batch = part.columns(self.cx, piece, &mut self.columns).await?;
            let (read, rest) = left.split_at(batch.num_rows());
            left = rest;
            part.examined.set(part.examined.get() + read.len() as u64);
            let mut values = self.values(&batch).await?;
            if read.len() == 1 && values.iter().any(is_large) {
                self.cx.task().discard((batch, values));
                sender.rows(part, read).await?;
                continue;
            }
            let units = (read.len() * values.len() / CELLS_PER_UNIT) as u32;
            let mut ids = self.retain_better(&mut values, read)?;
            self.cx.spend(EXPRESSION_CALL + units).await?;
            if self.top.ends_with_hidden_key && !ids.is_empty() {
                let keys = part.hidden_keys(self.cx, &ids).await?;
                values.push(Arc::new(UInt64Array::from(keys)));
                ids = self.retain_better(&mut values, &ids)?;
            }
            if ids.is_empty() {
                continue;
            }
            if self.held.bytes() > threshold(HEAP_BYTES_MAX, 1024) {
                sender.rows(part, &ids).await?;
            } else {
                self.insert(at, &values, &ids).await?;
            }
        }
        Ok(())
    }

    /// Computes the terms for a batch, in a form that Arrow orders as SQL does.
    async fn values(&mut self, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let mut all = Vec::with_capacity(self.orders.len());
        for term in &mut self.terms {
            let values = match term {
                Term::Column(at) => batch.column(*at).clone(),
                Term::Computed(evaluator, columns) => {
                    let own = batch.project(columns).map_err(failure)?;
                    evaluator.evaluate(self.cx, &own).await?
                }
            };
            all.push(canonical(values));
        }
        Ok(all)
    }

    /// Removes the rows from `values` that do not come before the cutoff, and returns the ids of the others. Rows that
    /// equal the cutoff stay if `values` lacks the hidden keys that would decide.
    fn retain_better(&self, values: &mut [ArrayRef], ids: &[u32]) -> Result<Vec<u32>> {
        if self.cutoff.is_empty() {
            return Ok(ids.to_vec());
        }
        let mut better = BooleanBuffer::new_unset(ids.len());
        let mut tied = BooleanBuffer::new_set(ids.len());
        for ((values, cutoff), order) in values.iter().zip(&self.cutoff).zip(&self.orders) {
            let (before, equal) = compare(values, cutoff, *order)?;
            better = &better | &(&tied & &before);
            tied = &tied & &equal;
            if tied.count_set_bits() == 0 {
                break;
            }
        }
        if values.len() < self.cutoff.len() {
            better = &better | &tied;
        }
        let kept = Vec::from_iter(better.set_indices().map(|row| ids[row]));
        let better = BooleanArray::new(better, None);
        for own in values {
            *own = filter(&**own, &better).map_err(failure)?;
        }
        Ok(kept)
    }

    /// Puts rows into the heap, and renews the cutoff.
    async fn insert(&mut self, at: usize, values: &[ArrayRef], ids: &[u32]) -> Result<()> {
        let converter = match &mut self.converter {
            Some(converter) => converter,
            none => none.insert(converter_of(values, &self.orders)?),
        };
        let rows = converter.convert_columns(values).map_err(failure)?;
        let mut chosen = Vec::from_iter(0..ids.len());
        // If the table is stored in the opposite order, each row would otherwise replace one in the heap.
        if chosen.len() > self.top.rows {
            chosen.select_nth_unstable_by_key(self.top.rows, |row| (rows.row(*row).data(), *row));
            chosen.truncate(self.top.rows);
        }
        self.cx.spend(ids.len() as u32 / ROWS_PER_UNIT).await?;
        let size = |entry: &Entry| size_of::<Entry>() + entry.0.len();
        for row in chosen {
            let bytes = rows.row(row).data();
            if !self.sorter.wants(|last| bytes.cmp(&*last.0)) {
                continue;
            }
            let entry: Entry = (bytes.into(), at, ids[row]);
            self.held.add(size(&entry))?;
            let (units, dropped) = self.sorter.push(entry);
            self.held.remove(dropped.as_ref().map_or(0, size))?;
            self.cx.spend(1 + units).await?;
        }
        if let Some((last, ..)) = self.sorter.last_if_full() {
            let parser = converter.parser();
            self.cutoff = converter
                .convert_rows([parser.parse(last)])
                .map_err(failure)?;
        }
        Ok(())
    }
}

fn converter_of(values: &[ArrayRef], orders: &[ColumnOrder]) -> Result<RowConverter> {
    let fields = values.iter().zip(orders).map(|(values, order)| {
        let options = SortOptions {
            descending: order.descending,
            nulls_first: order.nulls_first,
        };
        SortField::new_with_options(values.data_type().clone(), options)
    });
    RowConverter::new(fields.collect()).map_err(failure)
}

/// Gives equal floats equal bits, because Arrow tells -0 from 0, and NaNs by their signs.
fn canonical(values: ArrayRef) -> ArrayRef {
    if let Some(floats) = values.as_primitive_opt::<Float32Type>() {
        Arc::new(floats.unary::<_, Float32Type>(|float| one_nan_f32(float + 0.0)))
    } else if let Some(floats) = values.as_primitive_opt::<Float64Type>() {
        Arc::new(floats.unary::<_, Float64Type>(|float| one_nan_f64(float + 0.0)))
    } else {
        values
    }
}

/// Returns which values come before the only value of `cutoff` in an order, and which equal it.
fn compare(
    values: &ArrayRef,
    cutoff: &ArrayRef,
    order: ColumnOrder,
) -> Result<(BooleanBuffer, BooleanBuffer)> {
    let known = match values.nulls() {
        Some(nulls) => nulls.inner().clone(),
        None => BooleanBuffer::new_set(values.len()),
    };
    let nulls = !&known;
    if cutoff.is_null(0) && order.nulls_first {
        return Ok((BooleanBuffer::new_unset(values.len()), nulls));
    }
    if cutoff.is_null(0) {
        return Ok((known, nulls));
    }
    let cutoff = Scalar::new(cutoff.clone());
    let before = if order.descending {
        cmp::gt(values, &cutoff)
    } else {
        cmp::lt(values, &cutoff)
    };
    let mut before = before.map_err(failure)?.values() & &known;
    if order.nulls_first {
        before = &before | &nulls;
    }
    let equal = cmp::eq(values, &cutoff).map_err(failure)?;
    Ok((before, equal.values() & &known))
}
