//! Window calls over small and large relations.

mod float;
mod limits;
mod model;

use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion_execution::TaskContext;
use datafusion_execution::runtime_env::RuntimeEnvBuilder;
use futures::{StreamExt, stream};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::batch::{array_of, batch_of};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{
    AggregateKind, Exclude, Frame, FrameBound, FrameUnits, SortKey, WindowCall, WindowKind,
};
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::{DataType, Result, Value};

use super::{BLOCK_ROWS, windows_in_blocks};
use crate::run::error::unwrap;
use crate::run::grouping::output as column;
use crate::run::memory::AccountPool;
use crate::run::operator::Input;
use crate::run::stream::source;

type Row = Vec<Value>;

fn batch(types: &[DataType], rows: &[Row]) -> RecordBatch {
    let fields = types.iter().enumerate();
    let fields =
        fields.map(|(at, t)| arrow::datatypes::Field::new(at.to_string(), arrow_type(t), true));
    let schema = Arc::new(arrow::datatypes::Schema::new(fields.collect::<Vec<_>>()));
    let columns = types.iter().enumerate();
    let columns = columns.map(|(at, t)| array_of(t, rows.iter().map(|row| &row[at])));
    let columns = columns
        .collect::<Result<_>>()
        .expect("values of their types");
    batch_of(schema, columns, rows.len()).expect("a batch")
}

fn relation(batches: Vec<RecordBatch>) -> Input {
    let schema = batches[0].schema();
    source("rows", schema, move || {
        stream::iter(batches.clone().into_iter().map(Ok)).boxed()
    })
}

fn constant(value: Value, data_type: DataType) -> Expr {
    Expr::Constant(value, data_type)
}

fn ascending(at: usize, data_type: DataType) -> SortKey {
    SortKey {
        expr: column(at, data_type),
        descending: false,
        nulls_first: false,
    }
}

fn call(kind: WindowKind, arguments: Vec<Expr>, returns: DataType) -> WindowCall {
    WindowCall {
        kind,
        arguments,
        filter: None,
        partition: Vec::new(),
        order: Vec::new(),
        frame: None::<Frame>,
        returns,
    }
}

/// The sum of the first column over a frame of ROWS.
fn sum(start: FrameBound, end: FrameBound, exclude: Exclude) -> WindowCall {
    let kind = WindowKind::Aggregate(AggregateKind::Sum);
    WindowCall {
        frame: Some(Frame {
            units: FrameUnits::Rows,
            start,
            end,
            exclude,
        }),
        ..call(kind, vec![column(0, DataType::Int8)], DataType::Int8)
    }
}

struct Means {
    account: Arc<MemoryAccount>,
    context: Arc<TaskContext>,
}

/// A task whose statement may use so much memory.
fn means(memory_bytes: usize) -> Means {
    let account = Arc::new(MemoryAccount::new(memory_bytes));
    let runtime = RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(AccountPool::new(account.clone())))
        .build_arc()
        .expect("an environment");
    Means {
        account,
        context: Arc::new(TaskContext::default().with_runtime(runtime)),
    }
}

fn run(input: Input, types: &[DataType], calls: &[WindowCall], means: &Means) -> Result<Vec<Row>> {
    run_in_blocks(input, types, calls, means, BLOCK_ROWS)
}

/// Runs calls and returns the rows. Checks that no memory stays charged.
fn run_in_blocks(
    input: Input,
    types: &[DataType],
    calls: &[WindowCall],
    means: &Means,
    block_rows: usize,
) -> Result<Vec<Row>> {
    let mut all = types.to_vec();
    all.extend(calls.iter().map(|call| call.returns));
    let plan = windows_in_blocks(input, types, calls, block_rows).map_err(unwrap)?;
    let mut batches = plan.execute(0, means.context.clone()).map_err(unwrap)?;
    let rows = futures::executor::block_on(async {
        let mut rows = Vec::new();
        while let Some(batch) = batches.next().await {
            let batch = batch.map_err(unwrap)?;
            for row in 0..batch.num_rows() {
                let values = batch.columns().iter().zip(&all);
                let values = values.map(|(array, t)| value_at(array, row, t));
                rows.push(values.collect::<Result<Row>>()?);
            }
        }
        Ok(rows)
    });
    drop(batches);
    assert_eq!(means.account.used(), 0, "memory stays charged");
    rows
}
