//! Window functions.
//!
//! One operator computes all calls that have the same PARTITION BY and ORDER BY. Its input is sorted by
//! both. [`run`] reads partitions and emits results, [`frame`] finds the rows of each row's frame,
//! [`function`] and [`accumulator`] compute results from them. Arguments such as the offset of `lag` may
//! differ from row to row.
//!
//! * The work grows linearly with the number of rows, however wide the frames are. The exceptions are
//!   `string_agg` and the JSON aggregates, whose results are as long as their frames.
//! * Work is done in steps of about 0.1 ms, and the query can be cancelled between them.
//! * All memory is charged to the statement, which fails with 53200 when it has none left. The operator
//!   holds the rows that are still needed: a block for running totals, the frame for frames that slide,
//!   and the partition where results depend on its end, as those of `ntile` do.

mod accumulator;
mod aggregate;
mod cluster;
mod diversity;
mod frame;
mod function;
mod gather;
mod numbers;
mod output;
mod program;
mod range;
mod run;
mod sliding;
mod store;
#[cfg(test)]
mod tests;
mod values;

use std::sync::Arc;

use arrow::datatypes::{Field, Schema};
use datafusion_common::Result;
use datafusion_execution::memory_pool::MemoryPool;
use datafusion_physical_expr::PhysicalSortExpr;
use datafusion_physical_expr::expressions::Column;
use futures::StreamExt;
use nodedb_expr::rel::{SortKey, WindowCall};
use nodedb_types::DataType;
use nodedb_types::arrow_map::arrow_type;

use super::cell::{Cell, Computed, Form, compute};
use super::emitter::stream_of;
use super::grouping::{Cells, output as column};
use super::operator::{Input, Rows, operator};
use super::sort::{direction, sorted};
use program::{Collector, Program};

/// Creates the operators that compute window functions. They append one column per call to the input's columns. `types` are
/// the types of the input's columns, which the calls refer to by position.
pub(super) fn windows(input: Input, types: &[DataType], calls: &[WindowCall]) -> Result<Input> {
    windows_in_blocks(input, types, calls, BLOCK_ROWS)
}

/// Rows that are read and released together.
const BLOCK_ROWS: usize = 8192;

fn windows_in_blocks(
    mut input: Input,
    types: &[DataType],
    calls: &[WindowCall],
    block_rows: usize,
) -> Result<Input> {
    // The column with the result of each call.
    let mut places = vec![None; calls.len()];
    let mut known = types.to_vec();
    while let Some(first) = places.iter().position(Option::is_none) {
        let together: Vec<usize> = (first..calls.len())
            .filter(|i| places[*i].is_none() && has_same_window(&calls[first], &calls[*i]))
            .collect();
        let chosen: Vec<&WindowCall> = together.iter().map(|i| &calls[*i]).collect();
        input = compute_together(input, &known, &chosen, block_rows);
        for i in together {
            places[i] = Some(known.len());
            known.push(calls[i].returns);
        }
    }
    let places: Vec<usize> = places.into_iter().flatten().collect();
    if places.is_sorted() {
        return Ok(input);
    }
    let own = 0..types.len();
    let cells = own.chain(places);
    let cells = cells.map(|at| Cell::new(column(at, known[at]), Form::Plain));
    let cells = Some(cells.collect());
    let condition = None;
    Ok(compute(input, Computed { condition, cells }))
}

fn has_same_window(a: &WindowCall, b: &WindowCall) -> bool {
    let same = |(a, b): (&SortKey, &SortKey)| {
        a.expr == b.expr && a.descending == b.descending && a.nulls_first == b.nulls_first
    };
    a.partition == b.partition
        && a.order.len() == b.order.len()
        && a.order.iter().zip(&b.order).all(same)
}

/// Returns the columns to compute from the input, and the program for calls with the same PARTITION BY and ORDER BY.
/// The program outputs the first input columns, which have the given `types`, and then one column for each call.
pub(super) fn program_of(
    types: &[DataType],
    calls: &[&WindowCall],
    block_rows: usize,
) -> (Vec<Cell>, Arc<Program>) {
    let mut collector = Collector {
        cells: Cells::default(),
        keys: Vec::new(),
    };
    for (at, data_type) in types.iter().enumerate() {
        collector
            .cells
            .push(Cell::new(column(at, *data_type), Form::Plain));
    }
    let functions = calls.iter().map(|call| collector.call(call)).collect();
    let kept = collector.keys.len();
    let partition: Vec<usize> = calls[0]
        .partition
        .iter()
        .map(|e| collector.key(e))
        .collect();
    let order = calls[0].order.iter();
    let order: Vec<usize> = order.map(|key| collector.key(&key.expr)).collect();
    let results = calls.iter().map(|call| call.returns);
    let fields = types.iter().copied().chain(results).enumerate();
    let fields = fields.map(|(at, t)| Field::new(at.to_string(), arrow_type(&t), true));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let program = Arc::new(Program {
        block_rows,
        width: types.len(),
        schema,
        keys: collector.keys,
        kept,
        partition,
        order,
        calls: functions,
    });
    (collector.cells.into_list(), program)
}

/// Runs a program over the computed columns of rows that are sorted by its partition and order.
pub(super) fn over_sorted(program: Arc<Program>, rows: Rows, pool: Arc<dyn MemoryPool>) -> Rows {
    stream_of(|emitter| run::run(program, rows, pool, emitter)).boxed()
}

/// Appends the columns of calls that have the same PARTITION BY and ORDER BY.
fn compute_together(
    input: Input,
    types: &[DataType],
    calls: &[&WindowCall],
    block_rows: usize,
) -> Input {
    let (cells, program) = program_of(types, calls, block_rows);
    let sort_column = |key: &usize| {
        let at = program.keys[*key].at;
        Arc::new(Column::new(&at.to_string(), at))
    };
    let by_partition = program
        .partition
        .iter()
        .map(|key| PhysicalSortExpr::new_default(sort_column(key)));
    let by_order = program.order.iter().zip(&calls[0].order);
    let by_order = by_order.map(|(key, how)| direction(sort_column(key), how));
    let sort = by_partition.chain(by_order).collect();
    let (cells, schema) = (Some(cells), program.schema.clone());
    let condition = None;
    let rows = sorted(compute(input, Computed { condition, cells }), sort, None);
    operator("Window", vec![rows], schema, move |inputs, context| {
        let rows = inputs[0].execute(0, context.clone())?;
        let pool = context.memory_pool().clone();
        Ok(over_sorted(program.clone(), rows.boxed(), pool))
    })
}
