//! Sorting: the library's external sort over columns that are computed first.

use std::sync::Arc;

use arrow::compute::SortOptions;
use datafusion_common::Result;
use datafusion_physical_expr::{LexOrdering, PhysicalExpr, PhysicalSortExpr};
use datafusion_physical_plan::sorts::sort::SortExec;
use futures::StreamExt;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::batch::batch_of;
use nodedb_expr::rel::SortKey;
use nodedb_types::DataType;

use super::cell::{Cell, Computed, Form, compute, in_halves};
use super::error::wrap;
use super::grouping::{Cells, output};
use super::operator::{Input, operator};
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

/// Cuts large batches. The sort can spill only between two batches, and it fails if there is no room for one.
fn small_batches(input: Input) -> Input {
    let schema = input.schema();
    operator("Parts", vec![input], schema, |inputs, context| {
        let account = context.session_config().get_extension::<MemoryAccount>();
        let most = account.map_or(usize::MAX, |own| {
            (own.limit() / BATCH_SHARE).max(UNCUT_BYTES)
        });
        let rows = inputs[0].execute(0, context)?;
        Ok(in_halves(rows.boxed(), move |batch| {
            if batch.get_array_memory_size() <= most {
                return Some(Ok(batch.clone()));
            }
            if batch.num_rows() > 1 && size::used(batch.columns()) > most {
                return None;
            }
            // The sort charges a slice for all of its buffers.
            let columns = size::compact(batch.columns().to_vec());
            Some(
                columns
                    .and_then(|own| batch_of(batch.schema(), own, batch.num_rows()).map_err(wrap)),
            )
        }))
    })
}

/// Sorts an input by `order`. If `first` is set, the sort keeps only that many rows.
pub(super) fn sorted(input: Input, order: Vec<PhysicalSortExpr>, first: Option<usize>) -> Input {
    match LexOrdering::new(order) {
        Some(order) => Arc::new(SortExec::new(order, small_batches(input)).with_fetch(first)),
        None => input,
    }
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
