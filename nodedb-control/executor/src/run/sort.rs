//! Sorting: the library's external sort over columns that are computed first.

use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use arrow::compute::SortOptions;
use datafusion_common::Result;
use datafusion_execution::TaskContext;
use datafusion_execution::memory_pool::MemoryConsumer;
use datafusion_physical_expr::{LexOrdering, PhysicalExpr, PhysicalSortExpr};
use datafusion_physical_plan::ExecutionPlan;
use datafusion_physical_plan::sorts::sort::SortExec;
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::batch::batch_of;
use nodedb_expr::rel::SortKey;
use nodedb_types::DataType;

use super::cell::{Cell, Computed, Form, compute, in_halves};
use super::error::wrap;
use super::grouping::{Cells, output};
use super::operator::{Input, Rows, operator};
use super::size;

/// A batch of a sort's input may take one part in so many of the statement's memory.
const BATCH_SHARE: usize = 16;
/// Batches up to this size are never cut, bytes.
const UNCUT_BYTES: usize = 1 << 20;

/// Creates a DataFusion sort expression for a computed column, with the direction and NULL order of `key`.
pub(super) fn direction(expr: Arc<dyn PhysicalExpr>, key: &SortKey) -> PhysicalSortExpr {
    let options = SortOptions {
        descending: key.descending,
        nulls_first: key.nulls_first,
    };
    PhysicalSortExpr { expr, options }
}

/// The most bytes of a batch that a sort reads or merges.
fn batch_bytes_max(context: &TaskContext) -> usize {
    let account = context.session_config().get_extension::<MemoryAccount>();
    account.map_or(usize::MAX, |own| {
        (own.limit() / BATCH_SHARE).max(UNCUT_BYTES)
    })
}

/// Cuts batches of more than `most` bytes. The sort can spill only between two batches, and fails without room for one.
fn small_batches(rows: Rows, most: usize) -> Rows {
    in_halves(rows, move |batch| {
        if batch.get_array_memory_size() <= most {
            return Some(Ok(batch.clone()));
        }
        if batch.num_rows() > 1 && size::used(batch.columns()) > most {
            return None;
        }
        // The sort charges a slice for all of its buffers.
        let columns = size::compact(batch.columns().to_vec());
        Some(columns.and_then(|own| batch_of(batch.schema(), own, batch.num_rows()).map_err(wrap)))
    })
}

/// Returns a context whose batches have about `most` bytes at most, if all rows are as wide as those of `sample`.
///
/// DataFusion writes and merges its sorted runs in batches of a fixed number of rows. It needs memory for several of them.
fn for_rows_like(sample: &RecordBatch, most: usize, context: Arc<TaskContext>) -> Arc<TaskContext> {
    let row_bytes = size::used(sample.columns()) / sample.num_rows().max(1);
    let (rows, config) = (most / row_bytes.max(1), context.session_config());
    if rows >= config.batch_size() {
        return context;
    }
    let config = config.clone().with_batch_size(rows.max(1));
    let narrower = TaskContext::default().with_session_config(config);
    Arc::new(narrower.with_runtime(context.runtime_env()))
}

/// Sorts an input by `order`. If `first` is set, the sort keeps only that many rows.
pub(super) fn sorted(input: Input, order: Vec<PhysicalSortExpr>, first: Option<usize>) -> Input {
    let Some(order) = LexOrdering::new(order) else {
        return input;
    };
    let schema = input.schema();
    operator("Sort", vec![input], schema, move |inputs, context| {
        let (order, schema, most) = (order.clone(), inputs[0].schema(), batch_bytes_max(&context));
        let mut rows = small_batches(inputs[0].execute(0, context.clone())?.boxed(), most);
        // Until the sort begins, this makes the operators below it leave it a share of the memory.
        let share = MemoryConsumer::new("Sort").with_can_spill(first.is_none());
        let share = share.register(context.memory_pool());
        let started = async move {
            let Some(head) = rows.try_next().await? else {
                return Ok(stream::empty().boxed());
            };
            drop(share);
            let context = for_rows_like(&head, most, context);
            let rows = Mutex::new(Some(stream::iter([Ok(head)]).chain(rows).boxed()));
            let input = operator("Unsorted", Vec::new(), schema, move |_, _| {
                let rows = rows.lock().unwrap_or_else(PoisonError::into_inner).take();
                Ok(rows.expect("a sort reads its input once"))
            });
            let sort = SortExec::new(order, input).with_fetch(first);
            sort.execute(0, context).map(StreamExt::boxed)
        };
        Ok(stream::once(started).try_flatten().boxed())
    })
}

/// Sorts an input by `keys`, which refer to its columns by position. `types` are the types of the input's columns.
pub(super) fn sort(
    input: Input,
    types: &[DataType],
    keys: &[SortKey],
    first: Option<usize>,
) -> Result<Input> {
    let mut cells = Cells::default();
    for (at, data_type) in types.iter().enumerate() {
        cells.push(Cell::new(output(at, *data_type), Form::Plain));
    }
    let order = keys.iter().map(|key| {
        let form = if nodedb_expr::function::compare::is_its_key(key.expr.data_type()) {
            Form::Plain
        } else {
            Form::Key
        };
        direction(cells.add(&key.expr, form), key)
    });
    let order = order.collect();
    let more = cells.len() > types.len();
    let input = if more {
        compute(input, computed(cells.into_list()))
    } else {
        input
    };
    let rows = sorted(input, order, first);
    if !more {
        return Ok(rows);
    }
    let own = types.iter().enumerate();
    let own = own.map(|(at, data_type)| Cell::new(output(at, *data_type), Form::Plain));
    Ok(compute(rows, computed(own.collect())))
}

fn computed(cells: Vec<Cell>) -> Computed {
    Computed {
        condition: None,
        cells: Some(cells),
    }
}
