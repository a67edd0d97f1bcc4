//! Calls of the functions behind PostgreSQL's operators and types, such as `int4pl` and `int4out`. A call becomes the
//! operator or the cast.

use nodedb_expr::coercion::{casts_implicitly, category};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::{CompareOp, order};
use nodedb_expr::function::convert::SEND;
use nodedb_expr::function::hash::{HASH, is_hashed};
use nodedb_expr::function::operator_function::{BY_NAME, Operation, OperatorFunction, type_named};
use nodedb_expr::function::record::internal;
use nodedb_expr::function::resolve::resolve;
use nodedb_expr::function::{Argument, Function, overloads};
use nodedb_sql::extension::SortOperator;
use nodedb_types::datatype::table::range::Kind;
use nodedb_types::datatype::table::string::{ACLITEM, CHAR};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::tokenizer::Span;

use super::operator::{comparison_named, without_negation};
use super::shared::with_shared;
use super::{Binder, byte_order, collation, record, type_of};

const TEXT: DataType = DataType::Text(None);

/// Unlike `GREATEST` and `LEAST`, these return NULL if an argument is NULL.
static LARGER: Function = internal("larger", &[Argument::Same, Argument::Same], |v, _| {
    Ok(v[usize::from(order(&v[0], &v[1])?.is_le())].clone())
});
static SMALLER: Function = internal("smaller", &[Argument::Same, Argument::Same], |v, _| {
    Ok(v[usize::from(order(&v[0], &v[1])?.is_ge())].clone())
});
static ORDER: Function = internal("order", &[Argument::Same, Argument::Same], |v, _| {
    Ok(Value::Int4(order(&v[0], &v[1])? as i32))
});

/// Binds a call of such a function. Returns `None` if there is none for these arguments, or if an ordinary built-in function
/// takes them. Fails with 0A000 for one that only PostgreSQL has.
pub(super) fn call(binder: &mut Binder<'_>, name: &str, given: &[Expr]) -> Result<Option<Expr>> {
    match (name, given.len()) {
        ("position", 2) => return apply(binder, "strpos", given.to_vec()).map(Some),
        ("like", 2) => return apply(binder, "~~", given.to_vec()).map(Some),
        ("jsonb_delete", 3..) if takes_keys(given) => {
            let keys = binder.packed(given[1..].to_vec(), Element::Text(None))?;
            let document = binder.coerce(given[0].clone(), DataType::Jsonb)?;
            return apply(binder, "-", vec![document, keys]).map(Some);
        }
        _ => {}
    }
    let Some(all) = BY_NAME.get(name) else {
        return Ok(None);
    };
    let types: Vec<_> = given.iter().map(type_of).collect();
    let is_undefined = |failure: &Failure| failure.code() == SqlState::UndefinedFunction;
    if !overloads(name).is_empty() && !resolve(name, &types).is_err_and(|own| is_undefined(&own)) {
        return Ok(None);
    }
    // The caller binds the name of a type as a cast.
    let is_type =
        |own: &OperatorFunction| own.operation == Operation::Cast && type_named(name).is_some();
    let Some(function) = all.iter().find(|own| !is_type(own) && takes(own, &types)) else {
        return Ok(None);
    };
    let mut operands = Vec::new();
    for (e, declared) in given.iter().zip(&function.operands) {
        operands.push(match actual(declared, &types) {
            Some(to) => binder.coerce(e.clone(), to)?,
            None => e.clone(),
        });
    }
    match operation(binder, function, operands)? {
        Some(call) => Ok(Some(call)),
        None => Err(Failure::unsupported(format!("{name}()"))),
    }
}

/// Whether these are the arguments of `jsonb_delete(jsonb, VARIADIC text[])`.
fn takes_keys(given: &[Expr]) -> bool {
    let fits = |e: &Expr, to| type_of(e).is_none_or(|from| casts_implicitly(from, to));
    fits(&given[0], DataType::Jsonb) && given[1..].iter().all(|e| fits(e, TEXT))
}

/// The type that a parameter has in a call. `None` leaves it to the operator.
fn actual(declared: &str, types: &[Option<DataType>]) -> Option<DataType> {
    let kind = types.iter().flatten().find_map(|of| Kind::of_either(*of));
    match (declared, kind) {
        ("anyrange", Some(kind)) => Some(kind.range),
        ("anymultirange", Some(kind)) => Some(kind.multirange),
        ("anyelement", Some(kind)) => Some(kind.subtype),
        _ => type_named(declared),
    }
}

fn takes(function: &OperatorFunction, types: &[Option<DataType>]) -> bool {
    let fits = |declared: &str, from: DataType| match (actual(declared, types), declared) {
        (Some(to @ (CHAR | ACLITEM)), _) => from == to,
        (Some(to), _) => casts_implicitly(from, to),
        (None, "any" | "anyelement" | "anycompatible") => true,
        (None, "anynonarray" | "anycompatiblenonarray") => category(from) != "A",
        (None, "anyarray" | "anycompatiblearray") => category(from) == "A",
        (None, "anycompatiblerange" | "anycompatiblemultirange") => category(from) == "R",
        (None, "anyenum") => category(from) == "E",
        (None, "record") => matches!(from, DataType::Record(_)),
        (None, _) => false,
    };
    let mut pairs = function.operands.iter().zip(types);
    function.operands.len() == types.len()
        && pairs.all(|(declared, given)| given.is_none_or(|from| fits(declared, from)))
}

/// Builds what a function computes. `None` if that is not supported.
fn operation(
    binder: &mut Binder<'_>,
    function: &OperatorFunction,
    mut operands: Vec<Expr>,
) -> Result<Option<Expr>> {
    let lacks =
        |name: &&str| type_named(name).is_none() && !name.starts_with("any") && *name != "record";
    if function.operands.iter().any(lacks) || lacks(&function.returns) {
        return Ok(None);
    }
    let returns = type_named(function.returns);
    Ok(Some(match (function.operation, returns) {
        (Operation::Call("+"), _) if operands.len() == 1 => operands.remove(0),
        (Operation::Call(symbol), _) => apply(binder, symbol, operands)?,
        (Operation::Order(symbol), _) => three_way(binder, symbol, operands)?,
        (Operation::Larger, _) => extreme(binder, &LARGER, operands)?,
        (Operation::Smaller, _) => extreme(binder, &SMALLER, operands)?,
        (Operation::Add(number), _) => {
            operands.push(Expr::Constant(Value::Int4(number), DataType::Int4));
            apply(binder, "+", operands)?
        }
        (Operation::Cast, Some(to)) => binder.convert(operands.remove(0), to, true)?,
        (Operation::Input, Some(to)) => return input(binder, operands, to),
        (Operation::Output, _) => output(binder, operands.remove(0))?,
        (Operation::Send, Some(to)) => {
            let value = binder.resolve_unknown(operands.remove(0))?;
            let is_byte = Expr::bool(value.data_type() == CHAR);
            record::call(&SEND, vec![binder.padded(value)?, is_byte], to)
        }
        (Operation::Hash, Some(to)) if type_of(&operands[0]).is_some_and(is_hashed) => {
            let hashed = match operands[0].data_type() {
                CHAR => DataType::Int4,
                of if of.is_string() => TEXT,
                of => of,
            };
            collation::refuse_nondeterministic(&binder.statement, "a hash", &operands)?;
            let value = binder.convert(operands.remove(0), hashed, true)?;
            operands.insert(0, value);
            record::call(&HASH, operands, to)
        }
        _ => return Ok(None),
    }))
}

/// Reads a text as a value. Two more operands can follow: the OID of the type, and a modifier, which must be -1.
fn input(binder: &mut Binder<'_>, mut operands: Vec<Expr>, to: DataType) -> Result<Option<Expr>> {
    let text = operands.remove(0);
    let constants: Vec<_> = operands.iter().map(Expr::constant).collect();
    match constants[..] {
        [Some(Value::Null), _] | [_, Some(Value::Null)] => {
            Ok(Some(Expr::Constant(Value::Null, to)))
        }
        [] | [Some(_), Some(Value::Int4(-1))] => binder.convert(text, to, true).map(Some),
        _ => Ok(None),
    }
}

/// The text that a client would get. `concat` writes it, whereas a cast to text differs for some types.
fn output(binder: &mut Binder<'_>, value: Expr) -> Result<Expr> {
    let value = binder.resolve_unknown(value)?;
    let (value, shared) = binder.share(value);
    let is_null = Expr::IsNull(Box::new(binder.copy(&value)?));
    let case = Expr::Case {
        branches: vec![(is_null, Expr::Constant(Value::Null, TEXT))],
        otherwise: Box::new(apply(binder, "concat", vec![value])?),
        data_type: TEXT,
    };
    Ok(with_shared(shared, case))
}

/// Compares two operands in the order of the operator `symbol`, and returns -1, 0 or 1.
fn three_way(binder: &mut Binder<'_>, symbol: &str, mut operands: Vec<Expr>) -> Result<Expr> {
    let (l, r) = binder.unify_operands(CompareOp::Lt, operands.remove(0), operands.remove(0))?;
    let mut both = vec![l, r];
    if let Some(operator) = SortOperator::named(symbol) {
        let key = |e| byte_order::sorted_by(&binder.statement, e, operator);
        both = both.into_iter().map(key).collect::<Result<_>>()?;
    }
    collation::order(&binder.statement, &mut both)?;
    Ok(record::call(&ORDER, both, DataType::Int4))
}

/// Calls [`LARGER`] or [`SMALLER`] under the collation of the operands.
fn extreme(
    binder: &mut Binder<'_>,
    function: &'static Function,
    operands: Vec<Expr>,
) -> Result<Expr> {
    let (mut operands, returns) = binder.unified(function.name, operands)?;
    Ok(if collation::apply(&binder.statement, &mut operands)? {
        let keys = operands[0].data_type();
        collation::text_of_key(record::call(function, operands, keys), returns)
    } else {
        record::call(function, operands, returns)
    })
}

/// Calls a built-in function or operator, which may be a comparison or a negated one such as `!~`.
fn apply(binder: &mut Binder<'_>, name: &str, mut operands: Vec<Expr>) -> Result<Expr> {
    if let Some(op) = comparison_named(name) {
        return binder.compare(op, operands.remove(0), operands.remove(0));
    }
    let (name, is_negated) = without_negation(name);
    let value = binder.call(name, operands, Span::empty())?;
    Ok(if is_negated { value.negate() } else { value })
}
