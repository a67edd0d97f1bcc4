//! Set-returning functions in a select list. Each input row is repeated for every value of its calls. A
//! call that returns fewer values than another is padded with NULL.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion_common::{DataFusionError, Result};
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::{Expr, eval};
use nodedb_expr::function::caught::redact;
use nodedb_expr::rel::SetCallKind;
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::{DataType, Value, budget};

use super::call::Port;
use super::cell::single_rows;
use super::copy::take;
use super::error::wrap;
use super::operator::{Input, operator};
use super::series::Series;

/// Most values that one call may give for one row, which are in memory at once.
const VALUES_MAX: usize = 1 << 20;
/// Rows that a batch has at least before it is given, if there are so many.
const BATCH_ROWS: usize = 8192;

/// A call of a set-returning function. Its arguments refer to the input's columns by position.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub kind: SetCallKind,
    pub arguments: Vec<Expr>,
    pub returns: DataType,
}

/// Returns the values of a built-in set-returning call for one row. A series fails beyond `values_max` values.
pub(super) fn values_of(
    kind: &SetCallKind,
    returns: DataType,
    row: &[Value],
    values_max: usize,
) -> nodedb_types::Result<Vec<Value>> {
    match kind {
        SetCallKind::Routine(_) | SetCallKind::Ordinality | SetCallKind::Subplan(_) => {
            Ok(Vec::new())
        }
        SetCallKind::Series => Series::new(returns, row)?.values(values_max),
        SetCallKind::Function(function) if function.is_strict && row.iter().any(Value::is_null) => {
            Ok(Vec::new())
        }
        SetCallKind::Function(function) => (function.kernel)(row),
        SetCallKind::Redacted(function) => {
            values_of(&SetCallKind::Function(function), returns, row, values_max).map_err(redact)
        }
    }
}

/// Creates the operator that expands set-returning calls. It outputs the input's columns, followed by one column for each
/// call.
pub(super) fn expand(input: Input, calls: Vec<Call>) -> Input {
    let first = input.schema().fields().len();
    let mut fields: Vec<Field> = input
        .schema()
        .fields()
        .iter()
        .map(|f| (**f).clone())
        .collect();
    for (i, call) in calls.iter().enumerate() {
        let name = (first + i).to_string();
        fields.push(Field::new(name, arrow_type(&call.returns), true));
    }
    let schema: SchemaRef = Arc::new(Schema::new(fields));
    let (given, calls) = (schema.clone(), Arc::new(calls));
    let has_routines = calls
        .iter()
        .any(|call| matches!(call.kind, SetCallKind::Routine(_)));
    let input = if has_routines {
        single_rows(input)
    } else {
        input
    };
    operator("Expand", vec![input], schema, move |inputs, context| {
        let (calls, schema) = (calls.clone(), given.clone());
        let port = has_routines.then(|| Port::of(&context)).transpose()?;
        let rows = inputs[0].execute(0, context)?;
        let parts = rows.and_then(move |batch| {
            let (rows, port) = (
                Expansion::new(batch, calls.clone(), schema.clone()),
                port.clone(),
            );
            async move {
                let mut rows = rows?;
                if let Some(port) = port {
                    if let [
                        Call {
                            kind: SetCallKind::Routine(callee),
                            ..
                        },
                    ] = &rows.calls[..]
                        && callee.routine.is_streaming()
                    {
                        let arguments = rows.arguments_of(0, 0).map_err(wrap)?;
                        let pieces = port.open(callee, arguments).await.map_err(wrap)?;
                        let parts = pieces
                            .map_err(wrap)
                            .map_ok(move |piece| rows.with_piece(piece));
                        return Ok(parts.map_ok(stream::iter).try_flatten().boxed());
                    }
                    rows.call_routines(&port).await.map_err(wrap)?;
                }
                Ok::<_, DataFusionError>(stream::iter(rows).boxed())
            }
        });
        Ok(parts.try_flatten().boxed())
    })
}

/// Which row of the batch each row is of, and the calls' values beside it.
type Piece = (Vec<u32>, Vec<Vec<Value>>);

/// The rows that one batch becomes, a piece at a time.
struct Expansion {
    batch: RecordBatch,
    calls: Arc<Vec<Call>>,
    /// Of each call.
    arguments: Vec<Vec<ArrayRef>>,
    /// For each call that is a routine's, what it has returned. The batch is one row then.
    returned: Vec<Option<Vec<Value>>>,
    schema: SchemaRef,
    next: usize,
}

impl Expansion {
    fn new(batch: RecordBatch, calls: Arc<Vec<Call>>, schema: SchemaRef) -> Result<Expansion> {
        let evaluate = |e: &Expr| eval::evaluate(e, &batch);
        let arguments = calls
            .iter()
            .map(|call| call.arguments.iter().map(evaluate).collect());
        let arguments = budget::scope(|| arguments.collect()).map_err(wrap)?;
        Ok(Expansion {
            batch,
            returned: vec![None; calls.len()],
            calls,
            arguments,
            schema,
            next: 0,
        })
    }

    /// The arguments of one call in one row.
    fn arguments_of(&self, call: usize, at: usize) -> nodedb_types::Result<Vec<Value>> {
        let values = self.arguments[call].iter().zip(&self.calls[call].arguments);
        values
            .map(|(array, e)| value_at(array, at, &e.data_type()))
            .collect()
    }

    async fn call_routines(&mut self, port: &Port) -> nodedb_types::Result<()> {
        for at in 0..self.calls.len() {
            if let SetCallKind::Routine(callee) = &self.calls[at].kind {
                let values = port.call(callee, vec![self.arguments_of(at, 0)?]);
                self.returned[at] = Some(values.await?);
            }
        }
        Ok(())
    }

    /// Returns an expansion of the same input row that emits `piece`, a part of the result of its only call.
    fn with_piece(&self, piece: Vec<Value>) -> Expansion {
        Expansion {
            batch: self.batch.clone(),
            calls: self.calls.clone(),
            arguments: self.arguments.clone(),
            returned: vec![Some(piece)],
            schema: self.schema.clone(),
            next: 0,
        }
    }

    /// What each copy of an input row takes.
    fn row_bytes(&self, at: usize) -> usize {
        let cells = self.batch.columns().iter();
        let sizes = cells.map(|cells| cells.slice(at, 1).to_data().get_slice_memory_size());
        sizes.flatten().sum()
    }

    fn piece(&mut self) -> nodedb_types::Result<Option<Piece>> {
        let (mut rows, mut copied_bytes) = (Vec::new(), 0);
        let mut columns: Vec<Vec<Value>> = vec![Vec::new(); self.calls.len()];
        while self.next < self.batch.num_rows() && rows.len() < BATCH_ROWS {
            let at = self.next;
            self.next += 1;
            let mut lists = Vec::with_capacity(self.calls.len());
            for (number, call) in self.calls.iter().enumerate() {
                let row = self.arguments_of(number, at)?;
                eval::pay_for_call(&row);
                let returned = self.returned[number].take();
                let computed = || values_of(&call.kind, call.returns, &row, VALUES_MAX);
                lists.push(returned.map_or_else(computed, Ok)?);
            }
            let longest = lists.iter().map(Vec::len).max().unwrap_or(0);
            for (call, list) in self.calls.iter().zip(&mut lists) {
                if matches!(call.kind, SetCallKind::Ordinality) {
                    list.extend((1..=longest as i64).map(Value::Int8));
                }
            }
            if longest > 1 {
                copied_bytes += longest * self.row_bytes(at);
            }
            budget::reserve(copied_bytes + longest * columns.len() * size_of::<Value>());
            rows.extend(std::iter::repeat_n(at as u32, longest));
            for (column, mut list) in columns.iter_mut().zip(lists) {
                list.resize(longest, Value::Null);
                column.append(&mut list);
            }
        }
        Ok((!rows.is_empty()).then_some((rows, columns)))
    }
}

impl Iterator for Expansion {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        let (rows, columns) = match budget::scope(|| self.piece()).map_err(wrap) {
            Ok(piece) => piece?,
            Err(error) => {
                self.next = self.batch.num_rows();
                return Some(Err(error));
            }
        };
        let count = rows.len();
        let rows = UInt32Array::from(rows);
        let make = || -> Result<RecordBatch> {
            let kept = self.batch.columns().iter();
            let mut arrays = kept
                .map(|array| Ok(take(array, &rows)?))
                .collect::<Result<Vec<ArrayRef>>>()?;
            for (call, values) in self.calls.iter().zip(&columns) {
                arrays.push(budget::scope(|| array_of(&call.returns, values)).map_err(wrap)?);
            }
            let options = RecordBatchOptions::new().with_row_count(Some(count));
            Ok(RecordBatch::try_new_with_options(
                self.schema.clone(),
                arrays,
                &options,
            )?)
        };
        Some(make())
    }
}
