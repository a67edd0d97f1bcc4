//! The functions that implement PostgreSQL's operators, such as `int4pl` and `texteq`. A call becomes the operator.
//!
//! Such a name begins with the types of the operands, and ends with the operation.

use nodedb_expr::coercion::casts_implicitly;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::{CompareOp, order};
use nodedb_expr::function::record::internal;
use nodedb_expr::function::{Argument, Function};
use nodedb_types::{DataType, Result, Value};
use sqlparser::tokenizer::Span;

use super::{Binder, record, type_of};

/// The beginnings of the names, with the types of the two operands.
const OPERANDS: [(&str, DataType, DataType); 22] = {
    use DataType::{
        Bool, Bytea, Date, Float4, Float8, Int2, Int4, Int8, Interval, Numeric, Text, Timestamp,
        TimestampTz, Uuid,
    };
    [
        ("int2", Int2, Int2),
        ("int4", Int4, Int4),
        ("int8", Int8, Int8),
        ("int24", Int2, Int4),
        ("int28", Int2, Int8),
        ("int42", Int4, Int2),
        ("int48", Int4, Int8),
        ("int82", Int8, Int2),
        ("int84", Int8, Int4),
        ("float4", Float4, Float4),
        ("float8", Float8, Float8),
        ("float48", Float4, Float8),
        ("float84", Float8, Float4),
        ("numeric", Numeric(None), Numeric(None)),
        ("bool", Bool, Bool),
        ("text", Text(None), Text(None)),
        ("bytea", Bytea, Bytea),
        ("uuid", Uuid, Uuid),
        ("date", Date, Date),
        ("timestamp", Timestamp, Timestamp),
        ("timestamptz", TimestampTz, TimestampTz),
        ("interval", Interval, Interval),
    ]
};

/// Unlike `GREATEST` and `LEAST`, these return NULL if an argument is NULL.
static LARGER: Function = internal("larger", &[Argument::Same, Argument::Same], |v, _| {
    Ok(v[usize::from(order(&v[0], &v[1])?.is_le())].clone())
});
static SMALLER: Function = internal("smaller", &[Argument::Same, Argument::Same], |v, _| {
    Ok(v[usize::from(order(&v[0], &v[1])?.is_ge())].clone())
});

/// The operator or the function that an operation stands for, with the number of its operands.
fn counterpart(operation: &str) -> Option<(&'static str, usize)> {
    Some(match operation {
        "pl" | "add" => ("+", 2),
        "mi" | "sub" => ("-", 2),
        "mul" => ("*", 2),
        "div" => ("/", 2),
        "mod" => ("%", 2),
        "and" => ("&", 2),
        "or" => ("|", 2),
        "xor" => ("#", 2),
        "cat" => ("||", 2),
        "like" => ("~~", 2),
        "iclike" => ("~~*", 2),
        "regexeq" => ("~", 2),
        "icregexeq" => ("~*", 2),
        "um" | "uminus" => ("-", 1),
        "abs" => ("abs", 1),
        "len" => ("length", 1),
        _ => return None,
    })
}

fn comparison(operation: &str) -> Option<CompareOp> {
    Some(match operation {
        "eq" => CompareOp::Eq,
        "ne" => CompareOp::NotEq,
        "lt" => CompareOp::Lt,
        "le" => CompareOp::LtEq,
        "gt" => CompareOp::Gt,
        "ge" => CompareOp::GtEq,
        _ => return None,
    })
}

/// Binds a call of a function that implements an operator. Returns `None` if there is no such function for these arguments.
pub(super) fn call(binder: &mut Binder<'_>, name: &str, given: &[Expr]) -> Result<Option<Expr>> {
    let span = Span::empty();
    match (name, given.len()) {
        ("position", 2) => return binder.call("strpos", given.to_vec(), span).map(Some),
        ("like", 2) => return binder.call("~~", given.to_vec(), span).map(Some),
        ("notlike", 2) => return Ok(Some(binder.call("~~", given.to_vec(), span)?.negate())),
        (_, 1 | 2) => {}
        _ => return Ok(None),
    }
    let fitting = OPERANDS
        .iter()
        .filter(|(beginning, ..)| name.starts_with(beginning));
    let Some(&(beginning, left, right)) = fitting.max_by_key(|(beginning, ..)| beginning.len())
    else {
        return Ok(None);
    };
    let mut operands = Vec::new();
    for (e, to) in given.iter().zip([left, right]) {
        if type_of(e).is_some_and(|from| !casts_implicitly(from, to)) {
            return Ok(None);
        }
        operands.push(binder.coerce(e.clone(), to)?);
    }
    Ok(Some(
        match (
            name[beginning.len()..].trim_start_matches('_'),
            operands.len(),
        ) {
            ("larger", 2) if left == right => record::call(&LARGER, operands, left),
            ("smaller", 2) if left == right => record::call(&SMALLER, operands, left),
            ("inc", 1) => {
                operands.push(Expr::Constant(Value::Int4(1), DataType::Int4));
                binder.call("+", operands, span)?
            }
            (operation, 2) if let Some(op) = comparison(operation) => {
                binder.compare(op, operands.remove(0), operands.remove(0))?
            }
            (operation, count) => match counterpart(operation) {
                Some((name, wanted)) if wanted == count => binder.call(name, operands, span)?,
                _ => return Ok(None),
            },
        },
    ))
}
