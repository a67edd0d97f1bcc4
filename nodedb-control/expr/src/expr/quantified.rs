//! An operator that is applied to a value and each element of an array, for `ANY` and `ALL`.

use nodedb_types::datatype::table::geometric::is_geometric;
use nodedb_types::{DataType, Result, Value, budget};

use crate::coercion::plain;
use crate::expr::{Expr, simple};
use crate::function::compare::{self, CompareOp};
use crate::function::record::internal;
use crate::function::resolve::resolve;
use crate::function::{Argument, Function, wrong_arguments};

/// The function that applies an operator with `ANY` or `ALL` to an array. Its arguments are the value, the array, the
/// operator's name, whether the operator is negated, and whether the quantifier is `ANY`.
pub static QUANTIFIED: Function = internal("quantified", &[Argument::Any], |values, _| {
    let [
        left,
        array,
        Value::Text(name),
        Value::Bool(is_negated),
        Value::Bool(is_any),
    ] = values
    else {
        return Err(wrong_arguments(values));
    };
    let Value::Array(array) = array else {
        return Ok(Value::Null);
    };
    let mut result = Value::Bool(!is_any);
    for item in budget::ticking(array.items()?) {
        match holds(name, left, item)? {
            Some(truth) if (truth != *is_negated) == *is_any => return Ok(Value::Bool(*is_any)),
            Some(_) => {}
            None => result = Value::Null,
        }
    }
    Ok(result)
})
.variadic()
.sees_null();

fn holds(name: &str, left: &Value, right: Value) -> Result<Option<bool>> {
    use CompareOp::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let types @ [Some(of_left), Some(of_right)] =
        [left, &right].map(|value| value.data_type_hint().map(plain))
    else {
        return Ok(None);
    };
    if let Some(op) = [Eq, NotEq, Lt, LtEq, Gt, GtEq]
        .iter()
        .find(|op| op.symbol() == name && !is_geometric(of_left))
    {
        return Ok(Some(op.holds(compare::order(left, &right)?)));
    }
    let call = Expr::Call {
        function: resolve(name, &types)?.function,
        arguments: vec![
            Expr::Constant(left.clone(), of_left),
            Expr::Constant(right, of_right),
        ],
        returns: DataType::Bool,
    };
    Ok(match simple::of_constants(&call)? {
        Value::Bool(truth) => Some(truth),
        _ => None,
    })
}
