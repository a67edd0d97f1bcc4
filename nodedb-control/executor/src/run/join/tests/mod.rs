//! Joins of small relations, run as the executor runs them.

mod course;
mod model;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion_execution::TaskContext;
use datafusion_physical_plan::ExecutionPlan;
use futures::executor::block_on;
use futures::{StreamExt, stream};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::batch::{array_of, batch_of};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::{DataType, Failure, Result, Value};

use super::program::Sizes;
use super::{JoinKey, JoinMode, JoinSpec, join_in_steps};
use crate::run::error::unwrap;
use crate::run::parallel::tests::{AMPLE_BYTES, context_with_workers};
use crate::run::session::task;
use crate::run::stream::{Batches, source};
use crate::run::temporary::TemporaryFiles;
use crate::run::temporary::tests::temporary_files;

type Row = Vec<Value>;

#[derive(Clone, Debug)]
struct Relation {
    types: Vec<DataType>,
    rows: Vec<Row>,
}

fn schema_of(types: &[DataType]) -> SchemaRef {
    let fields = types.iter().enumerate();
    let fields = fields.map(|(at, t)| Field::new(at.to_string(), arrow_type(t), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

fn batch(types: &[DataType], rows: &[Row]) -> RecordBatch {
    let column = |(at, t): (usize, &DataType)| array_of(t, rows.iter().map(|row| &row[at]));
    let columns = types.iter().enumerate().map(column);
    let columns = columns
        .collect::<Result<_>>()
        .expect("values of their types");
    batch_of(schema_of(types), columns, rows.len()).expect("a batch")
}

fn values(types: &[DataType], batch: &RecordBatch) -> Vec<Row> {
    let value = |row, (at, t): (usize, &DataType)| value_at(batch.column(at), row, t);
    let row = |row| {
        types
            .iter()
            .enumerate()
            .map(|c| value(row, c).expect("a value"))
            .collect()
    };
    (0..batch.num_rows()).map(row).collect()
}

impl Relation {
    /// With the values as they come back from Arrow.
    fn new(types: Vec<DataType>, rows: Vec<Row>) -> Relation {
        let rows = values(&types, &batch(&types, &rows));
        Relation { types, rows }
    }

    fn numbers(numbers: impl IntoIterator<Item = i32>) -> Relation {
        let rows = numbers.into_iter().map(|n| vec![Value::Int4(n)]).collect();
        Relation::new(vec![DataType::Int4], rows)
    }

    fn plan(&self, rows_per_batch: usize) -> Arc<dyn ExecutionPlan> {
        let pieces = self.rows.chunks(rows_per_batch.max(1));
        let batches: Vec<RecordBatch> = pieces.map(|rows| batch(&self.types, rows)).collect();
        plan_of(&self.types, move || {
            stream::iter(batches.clone().into_iter().map(Ok)).boxed()
        })
    }
}

fn plan_of(
    types: &[DataType],
    make: impl Fn() -> Batches + Send + Sync + 'static,
) -> Arc<dyn ExecutionPlan> {
    source("rows", schema_of(types), make)
}

fn column(at: usize, data_type: DataType) -> Expr {
    Expr::column(ColumnId(at as u32), data_type)
}

fn spec(mode: JoinMode) -> JoinSpec {
    JoinSpec {
        is_right_first: false,
        mode,
        keys: Vec::new(),
        filter: None,
        compare: Vec::new(),
        output: None,
    }
}

/// By the first columns of both sides.
fn by_first(mode: JoinMode) -> JoinSpec {
    JoinSpec {
        keys: vec![JoinKey {
            left: column(0, DataType::Int4),
            right: column(0, DataType::Int4),
            nulls_match: false,
        }],
        ..spec(mode)
    }
}

/// The types of all columns that a join can show.
fn natural_types(mode: JoinMode, left: &[DataType], right: &[DataType]) -> Vec<DataType> {
    match mode {
        JoinMode::LeftSemi | JoinMode::LeftAnti => left.to_vec(),
        JoinMode::RightSemi | JoinMode::RightAnti => right.to_vec(),
        JoinMode::Mark => [left, &[DataType::Bool]].concat(),
        _ => [left, right].concat(),
    }
}

/// What a statement may use.
struct Means {
    account: Arc<MemoryAccount>,
    files: Option<TemporaryFiles>,
    context: Arc<TaskContext>,
}

impl Means {
    /// `file_bytes`: `None` for no temporary files.
    fn new(memory_bytes: usize, file_bytes: Option<u64>) -> Means {
        let account = Arc::new(MemoryAccount::new(memory_bytes));
        let files = file_bytes.map(temporary_files);
        let context = task(&account, files.as_ref()).expect("a context");
        Means {
            account,
            files,
            context,
        }
    }

    fn memory(bytes: usize) -> Means {
        Means::new(bytes, None)
    }

    fn with_workers(is_forced: bool) -> Means {
        let account = Arc::new(MemoryAccount::new(AMPLE_BYTES));
        Means {
            context: context_with_workers(&account, None, is_forced),
            account,
            files: None,
        }
    }

    fn written_bytes(&self) -> u64 {
        self.files.as_ref().map_or(0, TemporaryFiles::written_bytes)
    }

    fn assert_unused(&self) {
        assert_eq!(self.account.used(), 0, "memory stays charged");
        let files = self.files.as_ref().map_or(0, TemporaryFiles::used_bytes);
        assert_eq!(files, 0, "files stay");
    }
}

struct Case {
    left: Relation,
    right: Relation,
    spec: JoinSpec,
    sizes: Sizes,
    rows_per_batch: usize,
}

impl Case {
    fn new(left: Relation, right: Relation, spec: JoinSpec) -> Case {
        Case {
            left,
            right,
            spec,
            sizes: super::SIZES,
            rows_per_batch: usize::MAX,
        }
    }

    fn output_types(&self) -> Vec<DataType> {
        let natural = natural_types(self.spec.mode, &self.left.types, &self.right.types);
        match &self.spec.output {
            Some(shown) => shown.iter().map(|at| natural[*at]).collect(),
            None => natural,
        }
    }

    fn plan(&self) -> Arc<dyn ExecutionPlan> {
        let (left, right) = (&self.left, &self.right);
        join_in_steps(
            left.plan(self.rows_per_batch),
            right.plan(self.rows_per_batch),
            self.spec.clone(),
            schema_of(&self.output_types()),
            self.sizes,
        )
        .expect("a plan")
    }

    /// The rows of a run, which must leave no memory charged.
    fn run(&self, means: &Means) -> Result<Vec<Row>> {
        let types = self.output_types();
        let mut batches = self
            .plan()
            .execute(0, means.context.clone())
            .map_err(unwrap)?;
        let rows = block_on(async {
            let mut rows = Vec::new();
            while let Some(batch) = batches.next().await {
                let batch = batch.map_err(unwrap)?;
                assert!(batch.num_rows() > 0 && batch.num_rows() <= self.sizes.rows);
                rows.extend(values(&types, &batch));
            }
            Ok::<_, Failure>(rows)
        });
        assert!(
            block_on(batches.next()).is_none(),
            "a stream that ended goes on"
        );
        drop(batches);
        means.assert_unused();
        rows
    }
}
