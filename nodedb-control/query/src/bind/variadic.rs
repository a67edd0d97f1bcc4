//! `VARIADIC array` in the call of a built-in function: the array's elements are its last arguments.

use nodedb_expr::coercion::casts_implicitly;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::record::internal;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::function::{Argument, Function, Kernel, Returns, overloads};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::{Binder, type_of, zone};

/// Calls the function that the first argument names, with the elements of the last one.
static SPREAD: Function = internal("variadic", &[Argument::Any], |values, _| {
    let wrong = || Failure::internal("a variadic call without its function");
    let [Value::Text(name), fixed @ .., list] = values else {
        return Err(wrong());
    };
    let Some((function, Kernel::Row(kernel))) = variadic(name).map(|f| (f, f.kernel)) else {
        return Err(wrong());
    };
    let mut arguments = fixed.to_vec();
    match list {
        Value::Array(list) => arguments.extend((0..list.len()).map(|at| list.shown(at))),
        _ if name == "format" => {}
        _ => return Ok(Value::Null),
    }
    if function.strict && arguments.iter().any(Value::is_null) {
        Ok(Value::Null)
    } else {
        kernel(&arguments)
    }
})
.variadic()
.sees_null();

fn variadic(name: &str) -> Option<&'static Function> {
    overloads(name)
        .iter()
        .copied()
        .find(|function| function.variadic)
}

/// Binds a call of the form `name(fixed…, VARIADIC list)`.
pub(super) fn call(
    binder: &mut Binder<'_>,
    name: &str,
    fixed: &[&ast::Expr],
    list: &ast::Expr,
    span: Span,
) -> Result<Expr> {
    let given = fixed.iter().copied().chain([list]).map(|e| binder.expr(e));
    let given = given.collect::<Result<Vec<_>>>()?;
    let types: Vec<Option<DataType>> = given.iter().map(type_of).collect();
    let undefined = binder.at(undefined(name, &types), span);
    let Some(function) = variadic(name).filter(|f| f.arguments.len() == given.len()) else {
        return Err(undefined);
    };
    let (Kernel::Row(_), Returns::Is(returns)) = (function.kernel, function.returns) else {
        return Err(Failure::unsupported(format!("VARIADIC in {name}()")));
    };
    let mut arguments = Vec::new();
    for (at, (e, declared)) in given.into_iter().zip(function.arguments).enumerate() {
        let to = match (*declared, types[at]) {
            (Argument::Is(to), _) if at < fixed.len() => to,
            (Argument::Is(element), _) => nodedb_expr::type_name::array_type(element)?,
            (_, Some(array @ DataType::Array(_))) => array,
            _ => {
                let message = "VARIADIC argument must be an array";
                return Err(binder.at(Failure::new(SqlState::DatatypeMismatch, message), span));
            }
        };
        if types[at].is_some_and(|from| !casts_implicitly(from, to)) {
            return Err(undefined);
        }
        arguments.push(binder.coerce(e, to)?);
    }
    if let Some(call) = zone::call_in_zone(binder, function, &mut arguments)? {
        return Ok(call);
    }
    arguments.insert(0, Expr::Constant(name.into(), DataType::Text(None)));
    Ok(super::record::call(&SPREAD, arguments, returns))
}
