//! Calls of the functions behind PostgreSQL's operators, such as `int4pl` and `texteq`. A call becomes the operator.

use nodedb_expr::coercion::casts_implicitly;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::order;
use nodedb_expr::function::operator_function::{BY_NAME, Operation};
use nodedb_expr::function::record::internal;
use nodedb_expr::function::{Argument, Function};
use nodedb_types::{DataType, Result, Value};
use sqlparser::tokenizer::Span;

use super::operator::without_negation;
use super::{Binder, collation, record, type_of};

/// Unlike `GREATEST` and `LEAST`, these return NULL if an argument is NULL.
static LARGER: Function = internal("larger", &[Argument::Same, Argument::Same], |v, _| {
    Ok(v[usize::from(order(&v[0], &v[1])?.is_le())].clone())
});
static SMALLER: Function = internal("smaller", &[Argument::Same, Argument::Same], |v, _| {
    Ok(v[usize::from(order(&v[0], &v[1])?.is_ge())].clone())
});

/// Binds a call of a function that implements an operator. Returns `None` if there is no such function for these arguments.
pub(super) fn call(binder: &mut Binder<'_>, name: &str, given: &[Expr]) -> Result<Option<Expr>> {
    match (name, given.len()) {
        ("position", 2) => return apply(binder, "strpos", given.to_vec()).map(Some),
        ("like", 2) => return apply(binder, "~~", given.to_vec()).map(Some),
        ("notlike", 2) => return apply(binder, "!~~", given.to_vec()).map(Some),
        _ => {}
    }
    let Some(function) = BY_NAME
        .get(name)
        .filter(|own| own.operands.len() == given.len())
    else {
        return Ok(None);
    };
    let mut operands = Vec::new();
    for (e, &to) in given.iter().zip(function.operands) {
        if type_of(e).is_some_and(|from| !casts_implicitly(from, to)) {
            return Ok(None);
        }
        operands.push(binder.coerce(e.clone(), to)?);
    }
    Ok(Some(match function.operation {
        Operation::Call("+") if operands.len() == 1 => operands.remove(0),
        Operation::Call(symbol) => apply(binder, symbol, operands)?,
        Operation::Compare(op) => binder.compare(op, operands.remove(0), operands.remove(0))?,
        Operation::Larger => extreme(binder, &LARGER, operands, function.returns)?,
        Operation::Smaller => extreme(binder, &SMALLER, operands, function.returns)?,
        Operation::Add(number) => {
            operands.push(Expr::Constant(Value::Int4(number), DataType::Int4));
            apply(binder, "+", operands)?
        }
    }))
}

/// Calls [`LARGER`] or [`SMALLER`] under the collation of the operands.
fn extreme(
    binder: &Binder<'_>,
    function: &'static Function,
    mut operands: Vec<Expr>,
    returns: DataType,
) -> Result<Expr> {
    Ok(if collation::apply(&binder.statement, &mut operands)? {
        collation::text_of_key(record::call(function, operands, DataType::Bytea), returns)
    } else {
        record::call(function, operands, returns)
    })
}

/// Calls a built-in function or operator, which may be a negated one such as `!~`.
fn apply(binder: &mut Binder<'_>, name: &str, operands: Vec<Expr>) -> Result<Expr> {
    let (name, is_negated) = without_negation(name);
    let value = binder.call(name, operands, Span::empty())?;
    Ok(if is_negated { value.negate() } else { value })
}
