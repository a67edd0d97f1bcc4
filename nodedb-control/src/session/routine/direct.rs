//! Queries of the form `SELECT routine(arguments)`, as clients and `PERFORM` send them.
//!
//! Such a query needs no plan, no call channel and no Arrow. This module evaluates its arguments and encodes its result.
//! [`super::calling`] makes the call.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::simple::{self, Inputs, value_bytes};
use nodedb_expr::routine::{CallOrigin, Language};
use nodedb_expr::size::check_length;
use nodedb_query::Bound;
use nodedb_transaction::transaction::routine_calls::Invocation;
use nodedb_types::row::{self, EncodedRows};
use nodedb_types::{DataType, Failure, Result, Value, budget};

use crate::session::execution::{Execution, Tag};
use crate::session::utility;

/// The most bytes of the arguments of a direct call, and of a result that is sent as a stored row. Larger values take the
/// paths that limit their memory and time.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// The room that the encoding of a result begins with.
const FIRST_BYTES: usize = 64;

struct Parameters<'a> {
    environment: &'a dyn Fn() -> Environment,
    types: &'a [DataType],
    values: &'a [Value],
}

impl Inputs for Parameters<'_> {
    fn parameter(&self, index: usize) -> Result<Value> {
        match (self.values.get(index), self.types.get(index)) {
            (Some(value), Some(data_type)) => value.clone().coerce(data_type),
            _ => Err(Failure::internal("a parameter without a value")),
        }
    }

    fn environment(&self) -> Environment {
        (self.environment)()
    }
}

/// Whether a result of this type is sent the same from a stored row as from a batch.
fn is_plain(data_type: DataType) -> bool {
    use DataType::{
        Bool, Bytea, Date, Float4, Float8, Int2, Int4, Int8, Jsonb, Numeric, Text, Timestamp,
        TimestampTz, Uuid,
    };
    let is_number = matches!(data_type, Int2 | Int4 | Int8 | Float4 | Float8);
    is_number
        || matches!(data_type, Numeric(None) | Text(None) | Jsonb | Bytea)
        || matches!(data_type, Bool | Uuid | Date | Timestamp | TimestampTz)
}

fn are_small(values: &[Value]) -> bool {
    values.iter().map(value_bytes).sum::<usize>() <= VALUE_BYTES_MAX
}

/// Returns the only call of a query, with the values of its arguments. Returns `None` if the query must be planned. That
/// includes an argument that fails or takes long.
pub(super) fn invocation(
    bound: &Bound,
    values: &[Value],
    environment: &dyn Fn() -> Environment,
) -> Option<Invocation> {
    let ((callee, arguments), types) = (bound.only_call()?, bound.parameters());
    let routine = &callee.routine;
    let is_function = matches!(routine.language, Language::Sql | Language::PlPgSql)
        && !routine.returns_set
        && routine.attributes.aggregate.is_none()
        && callee.origin == CallOrigin::Statement;
    let fits = values.len() == types.len() && are_small(values) && is_plain(callee.returns);
    let is_retyped = |part: &Expr| match part {
        Expr::Parameter(index, data_type) => types.get(*index) != Some(data_type),
        _ => false,
    };
    if !(is_function && fits) || arguments.iter().any(|e| e.any(is_retyped)) {
        return None;
    }
    let inputs = Parameters {
        environment,
        types,
        values,
    };
    let value = |e: &Expr| simple::of_inputs(e, &inputs);
    let all = budget::attempt(|| arguments.iter().map(value).collect::<Result<Vec<_>>>());
    let arguments = all?.ok().filter(|all| are_small(all))?;
    Some(Invocation {
        callee: callee.clone(),
        arguments,
        trigger: None,
        role: None,
    })
}

/// Makes the result of a query from its only value.
pub(super) fn result(
    columns: &Arc<[ResultColumn]>,
    value: Value,
    mut memory: Charge,
) -> Result<Execution> {
    let (size, mut bytes) = (value_bytes(&value), Vec::with_capacity(FIRST_BYTES));
    check_length(size)?;
    // Only a batch converts a value that has another form than its type.
    let is_encoded = size <= VALUE_BYTES_MAX
        && (value.is_null() || row::append(&value, &columns[0].data_type, &mut bytes).is_ok());
    if is_encoded {
        let row_bytes = EncodedRows::row_bytes(1, bytes.len());
        memory.add(row_bytes)?;
        let mut rows = EncodedRows::with_capacity(row_bytes);
        rows.push([(!value.is_null()).then_some(&bytes[..])].into_iter());
        return Ok(Execution::listed(columns.clone(), rows, memory));
    }
    let batches = utility::rows(columns, vec![vec![value]])?;
    memory.add(batches.iter().map(RecordBatch::get_array_memory_size).sum())?;
    Ok(Execution::ready(columns.clone(), Tag::Rows("SELECT"), batches).with_memory(Some(memory)))
}
