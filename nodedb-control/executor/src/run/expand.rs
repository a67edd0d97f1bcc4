//! Set-returning functions in a select list. Each input row is repeated for every value of its calls. A
//! call that returns fewer values than another is padded with NULL.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::datatypes::SchemaRef;
use datafusion_common::{DataFusionError, Result};
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::batch::{array_of, arrow_failure, batch_of};
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::{Expr, eval};
use nodedb_expr::function::caught::redact;
use nodedb_expr::rel::SetCallKind;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Value, budget};

use super::call::Port;
use super::cell::single_rows;
use super::copy::take;
use super::error::wrap;
use super::operator::{Input, operator};
use super::series::Series;
use super::size::of_widest;

/// Most values that one call may give for one row, which are in memory at once.
const VALUES_MAX: usize = 1 << 20;
/// Input rows are expanded until they give this many rows. An output batch has at most twice as many.
const BATCH_ROWS: usize = 8192;
/// The most bytes of repeated input columns in one batch, unless a single row has more.
const REPEATED_BYTES_MAX: usize = 1 << 20;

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

/// Creates the operator that expands set-returning calls. It outputs the input's columns at the positions `kept`, followed
/// by one column for each call.
pub(super) fn expand(input: Input, kept: Vec<usize>, calls: Vec<Call>, schema: SchemaRef) -> Input {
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
        let (kept, calls, schema) = (kept.clone(), calls.clone(), given.clone());
        let port = has_routines.then(|| Port::of(&context)).transpose()?;
        let rows = inputs[0].execute(0, context)?;
        let parts = rows.and_then(move |batch| {
            let (rows, port) = (
                Expansion::new(&batch, &kept, calls.clone(), schema.clone()),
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

/// The results of the calls for some input rows.
#[derive(Default)]
struct Piece {
    /// For each output row, the position of its input row.
    rows: Vec<u32>,
    /// For each call, its value in each output row.
    columns: Vec<Vec<Value>>,
    /// The number of rows that were output already.
    emitted: usize,
}

/// The rows that one batch becomes, a piece at a time.
struct Expansion {
    /// The columns of the input that are repeated.
    batch: RecordBatch,
    /// The most rows of an output batch.
    rows_max: usize,
    piece: Piece,
    calls: Arc<Vec<Call>>,
    /// Of each call.
    arguments: Vec<Vec<ArrayRef>>,
    /// For each call that is a routine's, what it has returned. The batch is one row then.
    returned: Vec<Option<Vec<Value>>>,
    schema: SchemaRef,
    next: usize,
}

impl Expansion {
    fn new(
        batch: &RecordBatch,
        kept: &[usize],
        calls: Arc<Vec<Call>>,
        schema: SchemaRef,
    ) -> Result<Expansion> {
        let evaluate = |e: &Expr| eval::evaluate(e, batch);
        let arguments = calls
            .iter()
            .map(|call| call.arguments.iter().map(evaluate).collect());
        let arguments = budget::scope(|| arguments.collect()).map_err(wrap)?;
        let batch = batch.project(kept)?;
        let row_bytes: usize = batch.columns().iter().map(|own| of_widest(own)).sum();
        Ok(Expansion {
            batch,
            rows_max: (REPEATED_BYTES_MAX / row_bytes.max(1)).clamp(1, 2 * BATCH_ROWS),
            piece: Piece::default(),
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
            rows_max: self.rows_max,
            piece: Piece::default(),
            calls: self.calls.clone(),
            arguments: self.arguments.clone(),
            returned: vec![Some(piece)],
            schema: self.schema.clone(),
            next: 0,
        }
    }

    /// Evaluates the calls for the next input rows. The piece is empty at the end of the batch.
    fn next_piece(&mut self) -> nodedb_types::Result<Piece> {
        let mut rows = Vec::new();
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
            budget::reserve(longest * columns.len() * size_of::<Value>());
            rows.extend(std::iter::repeat_n(at as u32, longest));
            for (column, mut list) in columns.iter_mut().zip(lists) {
                list.resize(longest, Value::Null);
                column.append(&mut list);
            }
        }
        Ok(Piece {
            rows,
            columns,
            emitted: 0,
        })
    }

    /// Returns the next rows of the current piece, or of a new one.
    fn next_batch(&mut self) -> nodedb_types::Result<Option<RecordBatch>> {
        let mut piece = std::mem::take(&mut self.piece);
        if piece.rows.is_empty() {
            piece = budget::scope(|| self.next_piece())?;
        }
        let part = piece.emitted..piece.rows.len().min(piece.emitted + self.rows_max);
        if part.is_empty() {
            return Ok(None);
        }
        let rows = UInt32Array::from(piece.rows[part.clone()].to_vec());
        let kept = self.batch.columns().iter();
        let kept = kept.map(|array| take(array, &rows).map_err(arrow_failure));
        let calls = self.calls.iter().zip(&piece.columns);
        let results = calls.map(|(call, values)| array_of(&call.returns, &values[part.clone()]));
        let arrays = budget::scope(|| kept.chain(results).collect())?;
        if part.end < piece.rows.len() {
            self.piece = Piece {
                emitted: part.end,
                ..piece
            };
        }
        batch_of(self.schema.clone(), arrays, rows.len()).map(Some)
    }
}

impl Iterator for Expansion {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        let batch = self.next_batch();
        if batch.is_err() {
            self.next = self.batch.num_rows();
        }
        batch.map_err(wrap).transpose()
    }
}
