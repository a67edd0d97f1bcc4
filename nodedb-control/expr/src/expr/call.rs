//! Evaluates expressions that call routines.
//!
//! A routine runs in the session, so its result is awaited. The operands of a node above a call are computed into
//! columns, and [`super::eval`] then computes the node from these. `CASE`, `COALESCE`, `AND` and `OR` compute an operand only
//! for the rows that reach it, so a routine runs exactly where SQL says. The rows of a batch that give a stable or
//! immutable routine the same arguments share one call.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{concat, filter_record_batch};
use arrow::datatypes::{Field, Fields, Schema};
use arrow::row::{RowConverter, SortField};
use futures::FutureExt;
use futures::future::BoxFuture;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_types::arrow_map::value_at;
use nodedb_types::limits::SCOPE_FREE_BYTES;
use nodedb_types::{Result, Value, budget};

use super::eval::true_only;
use super::fold::may_be_long;
use super::{ColumnId, Expr};
use crate::batch::{array_of, arrow_failure, batch_of, spread};
use crate::function::caught::{REDACTED, redact};
use crate::routine::{Callee, Pieces};
use crate::size::{check_length, heap_bytes};

/// The interface through which a running statement calls user-defined functions. The session implements it.
pub trait Routines: Send + Sync {
    /// Calls a function once for each list of arguments, in order. Returns one result per call or, for a set-returning
    /// function, the rows of all calls.
    fn call(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Vec<Value>>,
    ) -> BoxFuture<'static, Result<Vec<Value>>>;

    /// Starts one call of a set-returning function. Returns a stream that produces its rows in chunks, on demand.
    fn open(
        &self,
        callee: &Arc<Callee>,
        arguments: Vec<Value>,
    ) -> BoxFuture<'static, Result<Pieces>> {
        let rows = self.call(callee, vec![arguments]);
        Box::pin(async move { Ok(Box::pin(futures::stream::once(rows)) as Pieces) })
    }

    /// Evaluates a part of an expression that calls no routine, such as an argument. An implementation for a thread that
    /// must not be held up moves long work to another one.
    fn compute(&self, e: &Expr, batch: &RecordBatch) -> BoxFuture<'static, Result<ArrayRef>> {
        Box::pin(futures::future::ready(super::eval::evaluate(e, batch)))
    }

    /// Whether the query must deliver each row before it makes the calls for the next one.
    fn is_row_by_row(&self) -> bool {
        false
    }

    /// The account that pays for the values that an expression keeps during a call. With `None` they have no limit.
    fn account(&self) -> Option<Arc<MemoryAccount>> {
        None
    }
}

/// Charges the values that one node keeps while it computes others. A budget scope cannot, because it ends at each await.
struct Kept<'a> {
    routines: &'a dyn Routines,
    /// The bytes that may still be kept without a charge.
    free_bytes: usize,
    charge: Option<Charge>,
}

impl Kept<'_> {
    fn new(routines: &dyn Routines, free_bytes: usize) -> Kept<'_> {
        Kept {
            routines,
            free_bytes,
            charge: None,
        }
    }

    /// Fails with 53200 if the statement has no room.
    fn add(&mut self, bytes: usize) -> Result<()> {
        let excess = bytes.saturating_sub(self.free_bytes);
        self.free_bytes -= bytes - excess;
        if excess > 0 && self.charge.is_none() {
            self.charge = self.routines.account().map(Charge::new);
        }
        self.charge.as_mut().map_or(Ok(()), |own| own.add(excess))
    }

    fn array(&mut self, array: ArrayRef) -> Result<ArrayRef> {
        // A large buffer may belong to a batch of which this is a slice.
        self.add(match array.get_buffer_memory_size() {
            bytes @ ..=256 => bytes,
            bytes => array.to_data().get_slice_memory_size().unwrap_or(bytes),
        })?;
        Ok(array)
    }
}

/// Calls that are sent to the session at once.
const CALLS_PER_REQUEST: usize = 64;
/// A request ends early when its arguments have this many bytes.
const REQUEST_BYTES: usize = 1 << 20;
/// The bytes that the operands of one node may have without a charge.
const OPERAND_FREE_BYTES: usize = 256 << 10;
/// Most bytes of arguments that are searched for duplicates.
const COMPARED_BYTES_MAX: usize = 1 << 20;

/// Evaluates each expression for all rows of `batch`, and returns one array per expression. `routines` runs the calls
/// of user-defined functions. If side effects make the order of calls matter, it evaluates one row at a time.
pub async fn evaluate_all(
    expressions: &[Expr],
    batch: &RecordBatch,
    routines: &dyn Routines,
) -> Result<Vec<ArrayRef>> {
    let step = if is_ordered(expressions) {
        1
    } else {
        batch.num_rows().max(1)
    };
    let mut columns = vec![Vec::new(); expressions.len()];
    let mut kept = Kept::new(routines, SCOPE_FREE_BYTES);
    for first in (0..batch.num_rows().max(1)).step_by(step) {
        let rows = batch.slice(first, step.min(batch.num_rows()));
        for (e, parts) in expressions.iter().zip(&mut columns) {
            parts.push(kept.array(evaluate(e, &rows, routines).await?)?);
        }
    }
    let whole = |parts: &Vec<ArrayRef>| match &parts[..] {
        [one] => Ok(one.clone()),
        _ => concat(&parts.iter().map(|part| &**part).collect::<Vec<_>>()).map_err(arrow_failure),
    };
    columns.iter().map(whole).collect()
}

/// Whether the expressions must be evaluated one row at a time, so that their side effects happen in the right order.
/// An example is `nextval('s'), currval('s')`.
///
/// This is true if they contain several calls of user-defined or sequence functions, and at least one call has side
/// effects.
pub fn is_ordered<'e>(expressions: impl IntoIterator<Item = &'e Expr>) -> bool {
    let (mut calls, mut has_effects) = (0, false);
    for e in expressions {
        e.visit(&mut |part| calls += usize::from(matches!(part, Expr::Routine { .. })));
        calls += e.sequence_calls();
        has_effects |= e.has_effects();
    }
    calls > 1 && has_effects
}

/// Whether an expression is cheap enough to evaluate on the session's Tokio worker: it is small, and no built-in
/// function in it handles values that can be long. The cost of user-defined functions is not considered.
pub fn is_light(e: &Expr) -> bool {
    const NODES_MAX: usize = 256;
    let mut nodes = 0;
    !e.any(|part| {
        nodes += 1;
        let is_long = |e: &Expr| may_be_long(&e.data_type());
        let has_kernel = matches!(part, Expr::Call { .. } | Expr::Volatile { .. });
        nodes > NODES_MAX || has_kernel && (is_long(part) || part.children().any(is_long))
    })
}

/// Returns the rows of a batch for which a condition is true. Each term of an `AND` is evaluated only for the rows that
/// passed the earlier terms.
pub async fn filter(
    condition: &Expr,
    mut batch: RecordBatch,
    routines: &dyn Routines,
) -> Result<RecordBatch> {
    let terms = match condition {
        Expr::And(terms) => &terms[..],
        one => std::slice::from_ref(one),
    };
    for term in terms {
        let values = evaluate_all(std::slice::from_ref(term), &batch, routines).await?;
        let mask = true_only(values[0].as_boolean());
        batch = filter_record_batch(&batch, &mask).map_err(arrow_failure)?;
    }
    Ok(batch)
}

/// Evaluates an expression for all rows of `batch`. `routines` runs its calls.
pub fn evaluate<'a>(
    e: &'a Expr,
    batch: &'a RecordBatch,
    routines: &'a dyn Routines,
) -> BoxFuture<'a, Result<ArrayRef>> {
    let rows = batch.num_rows();
    async move {
        if rows == 0 || !e.calls_routine() {
            return routines.compute(e, batch).await;
        }
        match e {
            Expr::Routine { callee, arguments } => {
                call(callee, arguments, e.is_volatile(), batch, routines).await
            }
            _ if let Some(inner) = e.tried() => null_on_error(inner, batch, routines).await,
            _ if let Some(inner) = e.argument_of(&REDACTED) => {
                evaluate(inner, batch, routines).await.map_err(redact)
            }
            Expr::With(value, body) => {
                let mut kept = Kept::new(routines, OPERAND_FREE_BYTES);
                let value = kept.array(evaluate(value, batch, routines).await?)?;
                let wider = unnamed([batch.columns(), &[value]].concat(), rows)?;
                evaluate(body, &wider, routines).await
            }
            _ => {
                let operands = unnamed(operands(e, batch, routines).await?, rows)?;
                routines.compute(&over_operands(e), &operands).await
            }
        }
    }
    .boxed()
}

/// Evaluates `try(e)`. If the batch fails, each row is evaluated alone.
async fn null_on_error(e: &Expr, batch: &RecordBatch, routines: &dyn Routines) -> Result<ArrayRef> {
    let attempt = async |rows: &RecordBatch| match evaluate(e, rows, routines).await {
        Err(failure) if !failure.is_catchable() => Err(failure),
        outcome => Ok(outcome.ok()),
    };
    if let Some(all) = attempt(batch).await? {
        return Ok(all);
    }
    let (data_type, mut values) = (e.data_type(), vec![Value::Null; batch.num_rows()]);
    if batch.num_rows() > 1 {
        for (row, value) in values.iter_mut().enumerate() {
            if let Some(one) = attempt(&batch.slice(row, 1)).await? {
                *value = budget::scope(|| value_at(&one, 0, &data_type))?;
            }
        }
    }
    budget::scope(|| array_of(&data_type, &values))
}

/// The value of each operand of a node. It is NULL in the rows that do not reach that operand.
async fn operands(e: &Expr, batch: &RecordBatch, routines: &dyn Routines) -> Result<Vec<ArrayRef>> {
    let children: Vec<&Expr> = e.children().collect();
    let mut open = vec![true; batch.num_rows()];
    let mut values: Vec<ArrayRef> = Vec::with_capacity(children.len());
    let mut kept = Kept::new(routines, OPERAND_FREE_BYTES);
    for (at, child) in children.iter().enumerate() {
        let is_result = matches!(e, Expr::Case { .. }) && at % 2 == 1;
        let reached = match values.last().filter(|_| is_result) {
            Some(condition) => true_only(condition.as_boolean()),
            None => BooleanArray::from(open.clone()),
        };
        let value = evaluate_where(&reached, child, batch, routines).await?;
        for (row, is_open) in open.iter_mut().enumerate() {
            let is = |wanted| value.is_valid(row) && value.as_boolean().value(row) == wanted;
            *is_open &= !match e {
                Expr::Case { .. } => is_result && reached.value(row),
                Expr::Coalesce(..) => value.is_valid(row),
                Expr::And(_) => is(false),
                Expr::Or(_) => is(true),
                _ => false,
            };
        }
        values.push(kept.array(value)?);
    }
    Ok(values)
}

/// Evaluates an expression for the rows of `batch` that `mask` selects. The result is NULL for the other rows.
pub async fn evaluate_where(
    mask: &BooleanArray,
    e: &Expr,
    batch: &RecordBatch,
    routines: &dyn Routines,
) -> Result<ArrayRef> {
    if mask.true_count() == mask.len() {
        return evaluate(e, batch, routines).await;
    }
    let rows = filter_record_batch(batch, mask).map_err(arrow_failure)?;
    let values = evaluate(e, &rows, routines).await?;
    budget::scope(|| spread(&values, mask))
}

/// The node with a column in place of each operand. Constants stay, because some kernels require them.
fn over_operands(e: &Expr) -> Expr {
    let mut positions = 0..;
    let Ok(node) = e.clone().map_children::<!>(&mut |child| {
        let id = ColumnId(positions.next().unwrap_or_default());
        Ok(match child {
            Expr::Constant(..) => child,
            other => Expr::column(id, other.data_type()),
        })
    });
    node
}

fn unnamed(columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let field = |column: &ArrayRef| Field::new("", column.data_type().clone(), true);
    let fields: Fields = columns.iter().map(field).collect();
    batch_of(Arc::new(Schema::new(fields)), columns, rows)
}

/// Returns for each row the position of the first row with the same bits in all `columns`, or `None` if the rows are not
/// compared.
fn first_equal_rows(columns: &[Option<ArrayRef>]) -> Option<Vec<usize>> {
    let columns = Vec::from_iter(columns.iter().flatten().cloned());
    let bytes = columns.iter().map(|column| column.get_buffer_memory_size());
    if columns.first()?.len() < 2 || bytes.sum::<usize>() > COMPARED_BYTES_MAX {
        return None;
    }
    let fields = columns
        .iter()
        .map(|column| SortField::new(column.data_type().clone()));
    let keys = RowConverter::new(fields.collect())
        .ok()?
        .convert_columns(&columns)
        .ok()?;
    let mut firsts = HashMap::new();
    let first = |(at, key)| *firsts.entry(key).or_insert(at);
    Some(keys.iter().enumerate().map(first).collect())
}

/// Takes the arguments of as many calls as one request may have.
fn next_request(calls: impl Iterator<Item = Result<Vec<Value>>>) -> Result<Vec<Vec<Value>>> {
    let (mut request, mut bytes) = (Vec::new(), 0);
    for arguments in calls.take(CALLS_PER_REQUEST) {
        let arguments = arguments?;
        bytes += arguments.iter().map(heap_bytes).sum::<usize>();
        request.push(arguments);
        if bytes >= REQUEST_BYTES {
            break;
        }
    }
    Ok(request)
}

async fn call(
    callee: &Arc<Callee>,
    arguments: &[Expr],
    is_volatile: bool,
    batch: &RecordBatch,
    routines: &dyn Routines,
) -> Result<ArrayRef> {
    let mut columns = Vec::with_capacity(arguments.len());
    let mut kept = Kept::new(routines, OPERAND_FREE_BYTES);
    for argument in arguments {
        columns.push(match argument {
            Expr::Constant(..) => None,
            Expr::Column { .. } => Some(evaluate(argument, batch, routines).await?),
            other => Some(kept.array(evaluate(other, batch, routines).await?)?),
        });
    }
    let row = |row: usize| -> Result<Vec<Value>> {
        let value = |(e, column): (&Expr, &Option<ArrayRef>)| match column {
            Some(column) => value_at(column, row, &e.data_type()),
            None => Ok(e.constant().cloned().unwrap_or(Value::Null)),
        };
        budget::ticking(arguments)
            .zip(&columns)
            .map(value)
            .collect()
    };
    let firsts = (!is_volatile).then(|| first_equal_rows(&columns)).flatten();
    let first = |at: usize| firsts.as_ref().map_or(at, |firsts| firsts[at]);
    let (called, repeated): (Vec<usize>, Vec<usize>) =
        (0..batch.num_rows()).partition(|at| first(*at) == *at);
    let (mut results, mut size) = (vec![Value::Null; batch.num_rows()], 0);
    let mut left = &called[..];
    while !left.is_empty() {
        let given = budget::scope(|| next_request(left.iter().copied().map(row)))?;
        let rows;
        (rows, left) = left.split_at(given.len());
        let values = routines.call(callee, given).await?;
        size += values.iter().map(heap_bytes).sum::<usize>();
        check_length(size)?;
        for (at, value) in rows.iter().zip(values) {
            results[*at] = value;
        }
    }
    budget::scope(|| {
        for at in repeated {
            let bytes = heap_bytes(&results[first(at)]);
            budget::reserve(bytes);
            size += bytes;
            check_length(size)?;
            results[at] = results[first(at)].clone();
        }
        array_of(&callee.returns, &results)
    })
}
