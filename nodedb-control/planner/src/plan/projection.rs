//! Computes the select list from the columns that the cores send.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use nodedb_expr::batch::{arrow_failure, batch_of, result_schema};
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{ColumnId, Expr, call, eval};
use nodedb_expr::size::heap_bytes;
use nodedb_types::{DataType, Result, SqlState, budget};

/// The cost class of a list of expressions. It decides on which thread they are evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// The expressions are cheap: evaluating them takes only a few operations per row.
    Small,
    /// The expressions may take long, but have no side effects. So they can be tried on the current thread, and evaluated
    /// again on another thread if they prove slow.
    Unknown,
    /// The expressions may take long and have side effects, such as `nextval` or an advisory lock. So their evaluation must
    /// not be abandoned and restarted on another thread.
    UnknownWithEffects,
}

/// Nodes of expressions with effects up to which they count as small.
const SMALL_NODES_MAX: usize = 64;
/// Bytes of constants and NULL vectors up to which expressions count as small. They are repeated for each row.
const SMALL_BYTES_MAX: usize = 1024;

/// The bytes of each value of a vector type with a fixed size, even of a NULL. 0 for other types.
fn vector_bytes(of: DataType) -> usize {
    match of {
        DataType::Vector(Some(dimensions)) => usize::from(dimensions) * size_of::<f32>(),
        _ => 0,
    }
}

impl Cost {
    pub fn of<'e>(expressions: impl IntoIterator<Item = &'e Expr>) -> Cost {
        let (mut nodes, mut has_effects, mut has_kernels) = (0, false, false);
        let mut bytes = 0;
        for e in expressions {
            e.visit(&mut |node| match node {
                Expr::Column { .. } => {}
                Expr::Constant(value, of) => bytes += heap_bytes(value).max(vector_bytes(*of)),
                node => {
                    bytes += vector_bytes(node.data_type());
                    nodes += 1;
                    has_effects |= matches!(node, Expr::Volatile { function, .. } if function.is_of_sequences());
                    has_kernels |= !matches!(node, Expr::Volatile { .. } | Expr::Cast { .. });
                }
            });
        }
        let is_wide = bytes > SMALL_BYTES_MAX;
        match (
            has_effects,
            has_kernels || is_wide || nodes > SMALL_NODES_MAX,
        ) {
            (true, true) => Cost::UnknownWithEffects,
            (true, false) => Cost::Small,
            (false, _) if nodes == 0 && !is_wide => Cost::Small,
            (false, _) => Cost::Unknown,
        }
    }
}

/// Computes result columns from the columns of a scan's batches.
#[derive(Clone, Debug)]
pub struct Projection {
    columns: Vec<ResultColumn>,
    /// Of `columns`; a plan that is kept makes it once.
    schema: SchemaRef,
    /// Over positions of the input batch.
    expressions: Vec<Expr>,
    cost: Cost,
}

impl Projection {
    pub fn new(columns: Vec<ResultColumn>, expressions: Vec<Expr>) -> Projection {
        debug_assert_eq!(columns.len(), expressions.len());
        Projection {
            schema: result_schema(&columns),
            columns,
            cost: Cost::of(&expressions),
            expressions,
        }
    }

    /// Creates an identity projection, which returns its input columns of the given types unchanged.
    pub fn of_input(types: impl Iterator<Item = DataType>) -> Projection {
        let column = |(data_type, at)| {
            let column = ResultColumn::plain(String::new(), data_type);
            (column, Expr::column(ColumnId(at), data_type))
        };
        let (columns, expressions) = types.zip(0..).map(column).unzip();
        Projection::new(columns, expressions)
    }

    /// Evaluates the projection for each row of `batch`. Unlike [`Projection::apply`], it supports calls of user-defined
    /// functions, which it runs through `routines`.
    pub async fn call(&self, batch: &RecordBatch, routines: &dyn Routines) -> Result<RecordBatch> {
        let arrays = call::evaluate_all(&self.expressions, batch, routines).await?;
        batch_of(self.schema.clone(), arrays, batch.num_rows())
    }

    /// Returns a copy of the projection with parameters and stable calls such as `now()` replaced by their values.
    pub fn folded(&self, given: &Given<'_>) -> Result<Projection> {
        let expressions = self.expressions.iter().map(|e| given.fold(e.clone()));
        Ok(Projection {
            cost: self.cost,
            columns: self.columns.clone(),
            schema: self.schema.clone(),
            expressions: expressions.collect::<Result<_>>()?,
        })
    }

    /// Returns a copy in which `value` stands for the input column at `position`.
    pub fn with_value(&self, position: u32, value: &Expr) -> Projection {
        let replaced = |e: &Expr| {
            matches!(e, Expr::Column { id, .. } if id.0 == position).then(|| value.clone())
        };
        let expressions = self
            .expressions
            .iter()
            .map(|e| e.clone().replace(&replaced));
        Projection::new(self.columns.clone(), expressions.collect())
    }

    pub fn columns(&self) -> &[ResultColumn] {
        &self.columns
    }

    /// Returns the expression of each column, over positions of the input batch.
    pub fn expressions(&self) -> &[Expr] {
        &self.expressions
    }

    pub fn cost(&self) -> Cost {
        self.cost
    }

    /// Whether the projection calls a sequence function such as `nextval`, takes an advisory lock or sends a notification.
    pub fn has_effects(&self) -> bool {
        self.expressions.iter().any(|e| e.sequence_calls() > 0)
    }

    /// Whether the projection only selects input columns and computes nothing, so that it cannot fail.
    pub fn is_plain(&self) -> bool {
        let is_column = |e: &Expr| matches!(e, Expr::Column { .. });
        self.expressions.iter().all(is_column)
    }

    /// Whether the projection returns an input column more than once. A result row can then be much larger than the stored
    /// row.
    pub fn repeats_columns(&self) -> bool {
        let mut seen = std::collections::BTreeSet::new();
        let is_repeated = |e: &Expr| matches!(e, Expr::Column { id, .. } if !seen.insert(*id));
        self.expressions.iter().any(is_repeated)
    }

    /// Evaluates the projection's expressions for each row of `batch`, and returns one column per expression. The Arrow
    /// types are those of `nodedb_types::arrow_map`. If an expression fails, its SQLSTATE is passed on.
    pub fn apply(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        budget::scope(|| self.compute(batch))
    }

    fn compute(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        if !self.is_plain()
            && let Some(rows) = eval::row_by_row(&self.expressions, batch)
        {
            let rows = rows
                .map(|row| self.compute(&row))
                .collect::<Result<Vec<_>>>()?;
            return concat_batches(&self.schema, &rows).map_err(arrow_failure);
        }
        let arrays = self
            .expressions
            .iter()
            .map(|e| eval::evaluate(e, batch))
            .collect::<Result<Vec<ArrayRef>>>()?;
        batch_of(self.schema.clone(), arrays, batch.num_rows())
    }

    /// Wraps a row count in a batch with one row and one column, as the input of a projection.
    pub fn count_batch(count: u64) -> Result<RecordBatch> {
        let count = i64::try_from(count).map_err(|_| {
            nodedb_types::Failure::new(SqlState::NumericOutOfRange, "bigint out of range")
        })?;
        let array: ArrayRef = Arc::new(Int64Array::from(vec![count]));
        RecordBatch::try_from_iter_with_nullable([("count", array, false)]).map_err(arrow_failure)
    }

    /// Computes the single result row of a counting query, such as `SELECT count(*) + 1 FROM t`, from the row count
    /// `count`.
    pub fn apply_count(&self, count: u64) -> Result<RecordBatch> {
        self.apply(&Projection::count_batch(count)?)
    }
}
