//! Evaluates a compiled expression over a batch.
//!
//! Columns are positions in the batch; there are no parameters, subqueries or unknown literals
//! left. A constant stays one row until it meets a column. A branch of CASE or COALESCE, and a term
//! of AND or OR, can fail only for the rows that reach it, so that a guard guards. A call of
//! constants is not made when there are no rows.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, new_empty_array, new_null_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute;
use arrow::compute::kernels::boolean;
use arrow::datatypes::{Field, Fields, Schema};
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::datatype::table::identifier::{OID, is_identifier};
use nodedb_types::datatype::table::string::VARCHAR;
use nodedb_types::{DataType, Failure, Result, Value, budget};

use super::Expr;
use super::fold::may_be_long;
use super::list::ConstantSet;
use crate::batch::{Evaluated, array_of, arrow_failure, batch_of, nulls_of_any, spread};
use crate::function::caught::{self, ERROR_OF};
use crate::function::compare::{CompareOp, with_one_nan};
use crate::function::mask::MASK;
use crate::function::user_type::EACH_ELEMENT;
use crate::function::{Kernel, cast, decimal};
use crate::routine::not_callable;
use crate::size::null_bytes;
use crate::size::{check_length, heap_bytes};

/// Rows of an operation over whole arrays that count as one unit of work.
const ROWS_PER_UNIT: usize = 16;

/// Evaluates an expression for each row of `batch`.
///
/// For an empty batch, it returns an empty array without evaluating anything, not even constants.
pub fn evaluate(expr: &Expr, batch: &RecordBatch) -> Result<ArrayRef> {
    if batch.num_rows() == 0 {
        return Ok(new_empty_array(&arrow_type(&expr.data_type())));
    }
    if let Expr::Column { id, .. } = expr {
        budget::tick();
        return Ok(batch.column(id.0 as usize).clone());
    }
    budget::scope(|| eval(expr, batch)?.into_array(batch.num_rows()))
}

/// Evaluates a condition and returns a mask, without NULLs, of the rows for which it is true. Once a term of an `AND` has
/// rejected a row, later terms raise no error for that row.
pub fn holds(condition: &Expr, batch: &RecordBatch) -> Result<BooleanArray> {
    let array = match condition {
        Expr::And(terms) => budget::scope(|| junction(terms, batch, Junction::Condition))?.array,
        _ => evaluate(condition, batch)?,
    };
    Ok(true_only(array.as_boolean()))
}

/// Returns the mask with its NULLs replaced by false.
pub fn true_only(mask: &BooleanArray) -> BooleanArray {
    if mask.null_count() == 0 {
        mask.clone()
    } else {
        compute::prep_null_mask_filter(mask)
    }
}

pub fn eval(expr: &Expr, batch: &RecordBatch) -> Result<Evaluated> {
    let rows = batch.num_rows();
    budget::spend(1 + rows / ROWS_PER_UNIT);
    Ok(match expr {
        Expr::Column { id, .. } => Evaluated::per_row(batch.column(id.0 as usize).clone()),
        Expr::Constant(value, data_type) => Evaluated {
            array: array_of(data_type, [value])?,
            scalar: true,
        },
        Expr::With(value, body) => {
            let value = evaluate(value, batch)?;
            let fields = batch.schema_ref().fields().iter().cloned();
            let field = Field::new("", value.data_type().clone(), true);
            let schema = Schema::new(fields.chain([Arc::new(field)]).collect::<Fields>());
            let columns = [batch.columns(), &[value]].concat();
            eval(body, &batch_of(Arc::new(schema), columns, rows)?)?
        }
        Expr::Shared(_) => Evaluated::per_row(batch.column(batch.num_columns() - 1).clone()),
        Expr::Call {
            function,
            arguments,
            ..
        } if std::ptr::eq(*function, &EACH_ELEMENT) => each_element(arguments, batch)?,
        Expr::Call {
            function,
            arguments,
            ..
        } if std::ptr::eq(*function, &MASK) => {
            null_on_error(&arguments[1], batch, caught::is_caught)?
        }
        Expr::Call { .. } if let Some(inner) = expr.argument_of(&caught::REDACTED) => {
            eval(inner, batch).map_err(caught::redact)?
        }
        Expr::Call { .. } if let Some(inner) = expr.tried() => {
            inner.refuse_calls("here")?;
            null_on_error(inner, batch, Failure::is_catchable)?
        }
        Expr::Call {
            function,
            arguments,
            ..
        } if std::ptr::eq(*function, &ERROR_OF) => errors(&arguments[0], batch)?,
        Expr::Call {
            function,
            arguments,
            returns,
        } => {
            let evaluated = arguments
                .iter()
                .map(|a| eval(a, batch))
                .collect::<Result<Vec<_>>>()?;
            let types: Vec<DataType> = arguments.iter().map(Expr::data_type).collect();
            call(function, &evaluated, &types, returns, rows)?
        }
        Expr::Volatile {
            function,
            arguments,
            returns,
            state,
        } => {
            let state = state
                .as_ref()
                .ok_or_else(|| Failure::internal("a volatile call without its state"))?;
            let values: Vec<Value> = match function.kernel {
                Kernel::Volatile(kernel) => {
                    (0..rows).map(|_| kernel(state.random.draw())).collect()
                }
                Kernel::PerRow(kernel) => {
                    per_row(arguments, batch, |row| kernel(row, &*state.sessions))?
                }
                Kernel::Session(kernel) => {
                    let by = state.role;
                    per_row(arguments, batch, |row| kernel(row, by, &*state.sessions))?
                }
                Kernel::Sequence(kernel) => {
                    let sequences = state.sequences.as_ref();
                    let sequences = sequences
                        .ok_or_else(|| Failure::internal("a call of a sequence without any"))?;
                    per_row(arguments, batch, |row| kernel(row, &**sequences))?
                }
                Kernel::Lock(kernel) => {
                    let locks = state.sequences.as_ref();
                    let locks =
                        locks.ok_or_else(|| Failure::internal("a lock without a session"))?;
                    per_row(arguments, batch, |row| kernel(row, &**locks))?
                }
                Kernel::Notify(kernel) => {
                    let queue = state.sequences.as_ref();
                    let queue = queue.ok_or_else(|| Failure::unsupported("pg_notify() here"))?;
                    let rows = values_of(arguments, batch)?.into_iter();
                    rows.map(|row| kernel(&row, &**queue))
                        .collect::<Result<_>>()?
                }
                _ => return Err(Failure::internal("not a volatile function")),
            };
            Evaluated::per_row(array_of(returns, &values)?)
        }
        Expr::Access {
            function,
            arguments,
            returns,
            lookup,
        } => {
            let Kernel::Access(kernel) = function.kernel else {
                return Err(Failure::internal("not a function of privileges"));
            };
            let values = if function.strict {
                per_row(arguments, batch, |row| kernel(row, &***lookup))?
            } else {
                values_of(arguments, batch)?
                    .iter()
                    .map(|row| kernel(row, &***lookup))
                    .collect::<Result<_>>()?
            };
            Evaluated::per_row(array_of(returns, &values)?)
        }
        Expr::Routine { callee, .. } => return Err(not_callable(callee, "here")),
        Expr::Compare(op, l, r) => compare(*op, l, r, batch)?,
        Expr::Same(l, r) => same(l, r, batch)?,
        Expr::And(terms) => junction(terms, batch, Junction::And)?,
        Expr::Or(terms) => junction(terms, batch, Junction::Or)?,
        Expr::Not(e) => {
            let e = eval(e, batch)?;
            let array = compute::not(e.array.as_boolean()).map_err(arrow_failure)?;
            Evaluated {
                array: Arc::new(array),
                scalar: e.scalar,
            }
        }
        Expr::IsNull(e) => {
            let e = eval(e, batch)?;
            let array = compute::is_null(&e.array).map_err(arrow_failure)?;
            Evaluated {
                array: Arc::new(array),
                scalar: e.scalar,
            }
        }
        Expr::InList(e, list) => in_list(e, list, batch)?,
        Expr::InSet(e, set) => {
            let e = eval(e, batch)?;
            Evaluated {
                array: Arc::new(set.holds(&e.array)?),
                scalar: e.scalar,
            }
        }
        Expr::InArray(operand, array) => in_array(operand, array, batch)?,
        Expr::Case {
            branches,
            otherwise,
            data_type,
        } => case(branches, otherwise, data_type, batch)?,
        Expr::Coalesce(items, data_type) => coalesce(items, data_type, batch)?,
        Expr::Cast {
            operand,
            to,
            explicit,
        } => {
            let from = operand.data_type();
            let operand = eval(operand, batch)?;
            if operand.scalar && rows == 0 {
                return Ok(unasked(to));
            }
            cast_array(operand, &from, to, *explicit)?
        }
        Expr::Parameter(..) | Expr::Unknown(_) | Expr::Subquery(_) => {
            return Err(Failure::internal(format!(
                "an expression that is not ready to be evaluated: {expr:?}"
            )));
        }
    })
}

/// Evaluates an expression, with NULL for each row for which it fails with an error that `is_null` accepts.
fn null_on_error(
    expr: &Expr,
    batch: &RecordBatch,
    is_null: fn(&Failure) -> bool,
) -> Result<Evaluated> {
    let attempt = |rows: &RecordBatch| match eval(expr, rows) {
        Err(failure) if !is_null(&failure) => Err(failure),
        outcome => Ok(outcome.ok()),
    };
    if let Some(all) = attempt(batch)? {
        return Ok(all);
    }
    let (data_type, mut values) = (expr.data_type(), Vec::new());
    for row in 0..batch.num_rows() {
        values.push(match attempt(&batch.slice(row, 1))? {
            Some(one) => one.value(0, &data_type)?,
            None => Value::Null,
        });
    }
    Ok(Evaluated::per_row(array_of(&data_type, &values)?))
}

/// Computes [`ERROR_OF`]. A part of the batch that fails is halved, so a few failing rows take a few evaluations.
fn errors(expr: &Expr, batch: &RecordBatch) -> Result<Evaluated> {
    let mut errors = vec![Value::Null; batch.num_rows()];
    let mut pending = vec![(0, batch.num_rows())];
    while let Some((first, count)) = pending.pop() {
        match evaluate(expr, &batch.slice(first, count)) {
            Ok(_) => {}
            Err(failure) if !caught::is_caught(&failure) => return Err(failure),
            Err(failure) if count == 1 => errors[first] = Value::Text(caught::describe(&failure)),
            Err(_) => pending.extend([(first, count / 2), (first + count / 2, count - count / 2)]),
        }
    }
    let errors = array_of(&DataType::Text(None), &errors)?;
    Ok(Evaluated::per_row(errors))
}

/// Splits a batch into single rows if the expressions contain more than one call of a sequence function. Otherwise returns
/// `None`. The order of such calls matters, and SQL finishes each row before it starts the next.
pub fn row_by_row<'a>(
    expressions: impl IntoIterator<Item = &'a Expr>,
    batch: &RecordBatch,
) -> Option<impl Iterator<Item = RecordBatch>> {
    let rows = batch.num_rows();
    if rows < 2 {
        return None;
    }
    let calls: usize = expressions.into_iter().map(Expr::sequence_calls).sum();
    (calls > 1).then(|| (0..rows).map(|row| batch.slice(row, 1)))
}

/// A call for each row; NULL for one with a NULL among its arguments.
fn per_row(
    arguments: &[Expr],
    batch: &RecordBatch,
    call: impl Fn(&[Value]) -> Result<Value>,
) -> Result<Vec<Value>> {
    let rows = values_of(arguments, batch)?.into_iter();
    let call = |row: Vec<Value>| {
        if row.iter().any(Value::is_null) {
            Ok(Value::Null)
        } else {
            call(&row)
        }
    };
    rows.map(call).collect()
}

/// The values of several expressions, row by row.
fn values_of(expressions: &[Expr], batch: &RecordBatch) -> Result<Vec<Vec<Value>>> {
    let evaluated = expressions
        .iter()
        .map(|e| Ok((eval(e, batch)?, e.data_type())))
        .collect::<Result<Vec<_>>>()?;
    let row = |row| evaluated.iter().map(|(e, t)| e.value(row, t)).collect();
    (0..batch.num_rows()).map(row).collect()
}

/// The value of what is the same for all rows where there is none: no row asks for it, so it must
/// not fail.
fn unasked(data_type: &DataType) -> Evaluated {
    Evaluated {
        array: new_null_array(&arrow_type(data_type), 1),
        scalar: true,
    }
}

fn call(
    function: &crate::function::Function,
    arguments: &[Evaluated],
    types: &[DataType],
    returns: &DataType,
    rows: usize,
) -> Result<Evaluated> {
    let scalar = arguments.iter().all(|a| a.scalar);
    if scalar && rows == 0 {
        return Ok(unasked(returns));
    }
    let rows = if scalar { 1 } else { rows };
    if let Kernel::Array(kernel) = function.kernel {
        let array = with_one_nan(kernel(arguments, rows, returns)?);
        return Ok(Evaluated { array, scalar });
    }
    // A fast path sees only arrays, which do not tell a logical type from the type that stores it.
    if let Some(fast) = function.fast_path
        && !types.iter().any(|of| matches!(of, DataType::Logical(_)))
        && let Some(array) = fast(arguments, returns)
    {
        return Ok(Evaluated { array, scalar });
    }
    let mut results = Vec::with_capacity(rows);
    let mut values = vec![Value::Null; arguments.len()];
    // Constants are read once.
    for ((value, argument), data_type) in values.iter_mut().zip(arguments).zip(types) {
        if argument.scalar {
            *value = argument.value(0, data_type)?;
        }
    }
    // Many long values may come back as long as they were; what grows has a limit for the whole batch.
    let (is_long, mut made) = (may_be_long(returns), 0usize);
    let given = arguments.iter().filter(|_| is_long);
    let given: usize = given.map(|a| a.array.get_array_memory_size()).sum();
    for row in 0..rows {
        let mut null = false;
        for ((value, argument), data_type) in values.iter_mut().zip(arguments).zip(types) {
            if !argument.scalar {
                *value = argument.value(row, data_type)?;
            }
            null |= value.is_null();
        }
        let result = if null && function.strict {
            Value::Null
        } else {
            pay_for_call(&values);
            match function.kernel {
                Kernel::Row(kernel) => kernel(&values)?,
                Kernel::Typed(kernel) => kernel(&values, returns)?,
                _ => {
                    let message = format!("{} is not computed row by row", function.name);
                    return Err(Failure::internal(message));
                }
            }
        };
        if is_long {
            made += heap_bytes(&result);
            check_length(made.saturating_sub(given))?;
        }
        results.push(result);
    }
    Ok(Evaluated {
        array: returned(results, returns)?,
        scalar,
    })
}

/// Charges a function call to the statement's budget: the time for one pass over the arguments, and the memory for a result
/// twice as large as the arguments. A function that needs more must charge the rest itself.
pub fn pay_for_call(arguments: &[Value]) {
    let size: usize = arguments.iter().map(heap_bytes).sum();
    budget::scan(size);
    budget::reserve(2 * size);
}

/// Row kernels give the plain type; a result type with a size applies it.
fn returned(mut results: Vec<Value>, returns: &DataType) -> Result<ArrayRef> {
    if matches!(returns, DataType::Numeric(Some(_))) {
        for value in &mut results {
            let taken = std::mem::replace(value, Value::Null);
            *value = taken.coerce(returns)?;
        }
    }
    array_of(returns, &results)
}

fn compare(op: CompareOp, l: &Expr, r: &Expr, batch: &RecordBatch) -> Result<Evaluated> {
    let data_type = l.data_type();
    let (l, r) = (eval(l, batch)?, eval(r, batch)?);
    compared(op, &l, &r, &data_type, batch)
}

fn compared(
    op: CompareOp,
    l: &Evaluated,
    r: &Evaluated,
    data_type: &DataType,
    batch: &RecordBatch,
) -> Result<Evaluated> {
    let scalar = l.scalar && r.scalar;
    let rows = if scalar { 1 } else { batch.num_rows() };
    let array = super::super::function::compare::compare(op, l, r, data_type, rows)?;
    Ok(Evaluated {
        array: Arc::new(array),
        scalar,
    })
}

fn same(l: &Expr, r: &Expr, batch: &RecordBatch) -> Result<Evaluated> {
    let data_type = l.data_type();
    let (l, r) = (eval(l, batch)?, eval(r, batch)?);
    let equal = compared(CompareOp::Eq, &l, &r, &data_type, batch)?;
    let rows = if equal.scalar { 1 } else { batch.num_rows() };
    let known = equal.array.as_boolean();
    let has_value = |e: &Evaluated| match nulls_of_any(std::slice::from_ref(e), rows) {
        Some(nulls) => nulls.into_inner(),
        None => BooleanBuffer::new_set(rows),
    };
    let both_null = !&(&has_value(&l) | &has_value(&r));
    let array = BooleanArray::new(true_only(known).values() | &both_null, None);
    Ok(Evaluated {
        array: Arc::new(array),
        scalar: equal.scalar,
    })
}

/// What several terms are together.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Junction {
    And,
    Or,
    /// An AND of which only matters where it is true.
    Condition,
}

/// Whether a term may also be evaluated for rows that earlier terms have decided, which is faster than selecting the others.
///
/// Such rows may be hidden by a policy. An error for one of them can be discarded, but a limit on time or memory ends the
/// statement (S1). So the term may only compare values, and calculate with numbers and times.
fn is_harmless(term: &Expr) -> bool {
    let is_small = |e: &Expr| {
        use DataType::*;
        let of = e.data_type();
        matches!(of, Bool | Int2 | Int4 | Int8 | Float4 | Float8)
            || matches!(
                of,
                Date | Timestamp | TimestampTz | Interval | Numeric(Some(_))
            )
    };
    !term.any(|e| match e {
        // Each level would try a failing term twice, which takes exponential time.
        Expr::And(_) | Expr::Or(_) => e.may_fail(),
        Expr::Call { function, .. } if !matches!(function.kernel, Kernel::Array(_)) => true,
        Expr::Call { .. } | Expr::Cast { .. } => !is_small(e) || !e.children().all(is_small),
        other => !other.is_comparing(),
    })
}

/// Evaluates AND or OR from left to right. Only the rows that earlier terms have left undecided can make a term fail.
fn junction(terms: &[Expr], batch: &RecordBatch, kind: Junction) -> Result<Evaluated> {
    let and = kind != Junction::Or;
    let open_rows = |so_far: &BooleanArray| {
        let values = so_far.values();
        let open = if and { values.clone() } else { !values };
        match (so_far.nulls(), kind) {
            (None, _) => open,
            (Some(known), Junction::Condition) => &open & known.inner(),
            (Some(known), _) => &open | &!known.inner(),
        }
    };
    let rows = batch.num_rows();
    let mut result: Option<BooleanArray> = None;
    for term in terms {
        let mut next = |batch: &RecordBatch| evaluate(term, batch);
        let value = match &result {
            None => next(batch)?,
            Some(so_far) => match is_harmless(term).then(|| next(batch)) {
                Some(Ok(value)) => value,
                None | Some(Err(_)) => {
                    let open = BooleanArray::new(open_rows(so_far), None);
                    match open.true_count() {
                        0 => break,
                        count if count == rows => next(batch)?,
                        _ => where_true(&open, batch, &mut next)?,
                    }
                }
            },
        };
        let value = value.as_boolean();
        result = Some(match result {
            None => value.clone(),
            Some(so_far) if and => boolean::and_kleene(&so_far, value).map_err(arrow_failure)?,
            Some(so_far) => boolean::or_kleene(&so_far, value).map_err(arrow_failure)?,
        });
    }
    let array = result.unwrap_or_else(|| BooleanArray::from(vec![and; rows]));
    Ok(Evaluated::per_row(Arc::new(array)))
}

/// Evaluates over the rows of a mask; the others are NULL.
fn where_true(
    mask: &BooleanArray,
    batch: &RecordBatch,
    f: &mut dyn FnMut(&RecordBatch) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    if mask.true_count() == mask.len() {
        return f(batch);
    }
    let part = compute::filter_record_batch(batch, mask).map_err(arrow_failure)?;
    spread(&f(&part)?, mask)
}

fn in_list(e: &Expr, list: &[Expr], batch: &RecordBatch) -> Result<Evaluated> {
    let data_type = e.data_type();
    let operand = eval(e, batch)?;
    let mut result: Option<BooleanArray> = None;
    let mut scalar = operand.scalar;
    for item in list {
        let item = eval(item, batch)?;
        scalar &= item.scalar;
        let rows = if operand.scalar && item.scalar {
            1
        } else {
            batch.num_rows()
        };
        let equal = super::super::function::compare::compare(
            CompareOp::Eq,
            &operand,
            &item,
            &data_type,
            rows,
        )?;
        result = Some(match result {
            None => equal,
            Some(so_far) => {
                let rows = so_far.len().max(equal.len());
                let (a, b) = (stretch(so_far, rows)?, stretch(equal, rows)?);
                boolean::or_kleene(&a, &b).map_err(arrow_failure)?
            }
        });
    }
    let array = result.unwrap_or_else(|| BooleanArray::from(vec![false; batch.num_rows()]));
    Ok(Evaluated {
        array: Arc::new(array),
        scalar,
    })
}

/// `operand = ANY (array)` where the array differs from row to row.
fn in_array(operand: &Expr, array: &Expr, batch: &RecordBatch) -> Result<Evaluated> {
    let data_type = operand.data_type();
    let array_type = array.data_type();
    let (operand, array) = (eval(operand, batch)?, eval(array, batch)?);
    let scalar = operand.scalar && array.scalar;
    let rows = if scalar { 1 } else { batch.num_rows() };
    let mut known: Option<(Value, ConstantSet)> = None;
    let mut results = Vec::with_capacity(rows);
    for row in 0..rows {
        let given = array.value(row, &array_type)?;
        if !known.as_ref().is_some_and(|(of, _)| *of == given) {
            let values = match &given {
                Value::Array(array) => array.items()?,
                _ => vec![Value::Null],
            };
            known = Some((given, ConstantSet::new(values, data_type)?));
        }
        let at = operand.array.slice(operand.at(row), 1);
        results.push(match &known {
            // No element of a NULL array is known, of an empty one none is equal.
            Some((_, set)) if set.is_empty() => Some(false),
            Some((_, set)) => set.holds(&at)?.iter().next().flatten(),
            None => None,
        });
    }
    Ok(Evaluated {
        array: Arc::new(BooleanArray::from(results)),
        scalar,
    })
}

fn stretch(array: BooleanArray, rows: usize) -> Result<BooleanArray> {
    if array.len() == rows {
        return Ok(array);
    }
    let value = array.is_valid(0).then(|| array.value(0));
    Ok((0..rows).map(|_| value).collect())
}

fn case(
    branches: &[(Expr, Expr)],
    otherwise: &Expr,
    data_type: &DataType,
    batch: &RecordBatch,
) -> Result<Evaluated> {
    let rows = batch.num_rows();
    let mut open = BooleanBuffer::new_set(rows);
    let mut parts = Parts::new(rows, data_type);
    for (condition, result) in branches {
        if open.count_set_bits() == 0 {
            break;
        }
        let met = at_least_where(&open, condition, batch)?;
        let taken = true_only(met.as_boolean()).values() & &open;
        parts.fill(&taken, batch, result)?;
        open = &open & &!&taken;
    }
    parts.fill(&open, batch, otherwise)?;
    Ok(Evaluated::per_row(parts.finish()?))
}

fn coalesce(items: &[Expr], data_type: &DataType, batch: &RecordBatch) -> Result<Evaluated> {
    let rows = batch.num_rows();
    let mut open = BooleanBuffer::new_set(rows);
    let mut parts = Parts::new(rows, data_type);
    for (at, item) in items.iter().enumerate() {
        if at + 1 == items.len() || open.count_set_bits() == 0 {
            parts.fill(&open, batch, item)?;
            break;
        }
        let values = at_least_where(&open, item, batch)?;
        let found = compute::is_not_null(&values).map_err(arrow_failure)?;
        let found = found.values() & &open;
        parts.put(&found, values, |_, row| row);
        open = &open & &!&found;
    }
    Ok(Evaluated::per_row(parts.finish()?))
}

/// Evaluates an expression for the rows of a mask. Only these can make it fail, but the others may have values too.
fn at_least_where(mask: &BooleanBuffer, expr: &Expr, batch: &RecordBatch) -> Result<ArrayRef> {
    if !matches!(expr, Expr::Constant(..))
        && is_harmless(expr)
        && let Ok(all) = evaluate(expr, batch)
    {
        return Ok(all);
    }
    let mask = BooleanArray::new(mask.clone(), None);
    where_true(&mask, batch, &mut |part| evaluate(expr, part))
}

/// Puts rows together from several arrays; rows that no array fills are NULL.
struct Parts {
    arrays: Vec<ArrayRef>,
    choice: Vec<(usize, usize)>,
    /// The bytes that the copies of all constants will take in the result.
    repeated_bytes: usize,
}

impl Parts {
    fn new(rows: usize, data_type: &DataType) -> Parts {
        Parts {
            arrays: vec![new_null_array(&arrow_type(data_type), 1)],
            choice: vec![(0, 0); rows],
            repeated_bytes: 0,
        }
    }

    /// Fills the rows of a mask with the values of an expression, which is evaluated only for them.
    fn fill(&mut self, mask: &BooleanBuffer, batch: &RecordBatch, expr: &Expr) -> Result<()> {
        match (expr, mask.count_set_bits()) {
            (_, 0) => {}
            (Expr::Constant(value, data_type), count) => {
                self.repeated_bytes += heap_bytes(value) * count;
                self.put(mask, array_of(data_type, [value])?, |_, _| 0);
            }
            (_, count) if count == mask.len() || matches!(expr, Expr::Column { .. }) => {
                self.put(mask, evaluate(expr, batch)?, |_, row| row);
            }
            _ => {
                let selected = BooleanArray::new(mask.clone(), None);
                let part = compute::filter_record_batch(batch, &selected).map_err(arrow_failure)?;
                self.put(mask, evaluate(expr, &part)?, |number, _| number);
            }
        }
        Ok(())
    }

    /// Fills the rows of a mask from `values`. `position` gets a row's number among these rows and among all.
    fn put(
        &mut self,
        mask: &BooleanBuffer,
        values: ArrayRef,
        position: impl Fn(usize, usize) -> usize,
    ) {
        let part = self.arrays.len();
        self.arrays.push(values);
        for (number, row) in mask.set_indices().enumerate() {
            self.choice[row] = (part, position(number, row));
        }
    }

    fn finish(self) -> Result<ArrayRef> {
        let arrays: Vec<&dyn Array> = self.arrays.iter().map(|a| a.as_ref()).collect();
        let fixed_bytes = null_bytes(arrays[0].data_type()) * self.choice.len();
        budget::reserve(fixed_bytes + self.repeated_bytes);
        compute::interleave(&arrays, &self.choice).map_err(arrow_failure)
    }
}

fn cast_array(
    operand: Evaluated,
    from: &DataType,
    to: &DataType,
    explicit: bool,
) -> Result<Evaluated> {
    if from == to {
        return Ok(operand);
    }
    let fast = || cast::fast_path(*from, *to)?(&operand, to);
    if let Some(array) = quick_cast(&operand.array, from, to).or_else(fast) {
        return Ok(Evaluated {
            array,
            scalar: operand.scalar,
        });
    }
    let mut values = Vec::with_capacity(operand.array.len());
    for row in 0..operand.array.len() {
        let value = value_at(&operand.array, row, from)?;
        pay_for_call(std::slice::from_ref(&value));
        values.push(cast::cast(value, to, explicit)?);
    }
    Ok(Evaluated {
        array: array_of(to, &values)?,
        scalar: operand.scalar,
    })
}

/// Widening casts, which cannot fail.
fn quick_cast(array: &ArrayRef, from: &DataType, to: &DataType) -> Option<ArrayRef> {
    use arrow::array::types::{Float32Type, Int16Type, Int32Type, Int64Type};
    use arrow::array::{Float64Array, Int32Array, Int64Array};
    Some(match (from, to) {
        (DataType::Int2, DataType::Int4) => {
            let wide: Int32Array = array.as_primitive::<Int16Type>().unary(i32::from);
            Arc::new(wide)
        }
        (DataType::Int2, DataType::Int8) => {
            let wide: Int64Array = array.as_primitive::<Int16Type>().unary(i64::from);
            Arc::new(wide)
        }
        (DataType::Int4, DataType::Int8) => {
            let wide: Int64Array = array.as_primitive::<Int32Type>().unary(i64::from);
            Arc::new(wide)
        }
        (DataType::Int2, DataType::Float8) => {
            let wide: Float64Array = array.as_primitive::<Int16Type>().unary(f64::from);
            Arc::new(wide)
        }
        (DataType::Int4, DataType::Float8) => {
            let wide: Float64Array = array.as_primitive::<Int32Type>().unary(f64::from);
            Arc::new(wide)
        }
        (DataType::Int8, DataType::Float8) => {
            let wide: Float64Array = array.as_primitive::<Int64Type>().unary(|v| v as f64);
            Arc::new(wide)
        }
        (DataType::Float4, DataType::Float8) => {
            let wide: Float64Array = array.as_primitive::<Float32Type>().unary(f64::from);
            Arc::new(wide)
        }
        (_, DataType::Numeric(Some(_))) => decimal::cast(array, from, to)?,
        (DataType::Text(_) | DataType::Char(_), DataType::Text(None) | &VARCHAR) => array.clone(),
        (from, DataType::Int8 | &OID) if is_identifier(*from) && !from.is_named_form() => {
            array.clone()
        }
        (DataType::Geometry(_), DataType::Geometry(None))
        | (DataType::Geography(_), DataType::Geography(None)) => array.clone(),
        _ => return None,
    })
}

/// Evaluates a call of [`EACH_ELEMENT`].
fn each_element(arguments: &[Expr], batch: &RecordBatch) -> Result<Evaluated> {
    let [arrays, check] = arguments else {
        return Err(Failure::internal("each_element needs two arguments"));
    };
    let (of, arrays) = (arrays.data_type(), eval(arrays, batch)?);
    for row in 0..batch.num_rows().min(arrays.array.len()) {
        if let Value::Array(array) = arrays.value(row, &of)? {
            let elements = array_of(&of.element_or_self(), &array.items()?)?;
            let elements = RecordBatch::try_from_iter_with_nullable([("", elements, true)]);
            evaluate(check, &elements.map_err(arrow_failure)?)?;
        }
    }
    Ok(arrays)
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::expr::ColumnId;

    /// Grants at most this many bytes.
    struct Limit(usize);

    impl budget::Governor for Limit {
        fn review(&self, demand: budget::Demand) -> Result<usize> {
            if demand.bytes > self.0 {
                return Err(Failure::internal("too much memory"));
            }
            Ok(self.0)
        }

        fn release(&self) {}
    }

    #[test]
    fn the_constants_of_all_branches_are_reserved_together() {
        let text = DataType::Text(None);
        // Each of four branches gives 64 kB to 16 rows.
        let columns = (0..4).map(|at| {
            let is_taken = BooleanArray::from(Vec::from_iter((0..64).map(|row| row % 4 == at)));
            (at.to_string(), Arc::new(is_taken) as ArrayRef)
        });
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let branches = (0..4).map(|at| {
            let long = Expr::Constant(Value::Text("x".repeat(64 << 10)), text);
            (Expr::column(ColumnId(at), DataType::Bool), long)
        });
        let expr = Expr::Case {
            branches: branches.collect(),
            otherwise: Box::new(Expr::Constant(Value::Null, text)),
            data_type: text,
        };
        for (bytes, fits) in [(3 << 20, false), (5 << 20, true)] {
            let _governed = budget::govern(Rc::new(Limit(bytes)));
            assert_eq!(evaluate(&expr, &batch).is_ok(), fits, "{bytes}");
        }
    }
}
