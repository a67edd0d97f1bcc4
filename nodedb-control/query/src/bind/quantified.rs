//! `ANY` and `ALL` over an array with another operator than `= ANY` and `<> ALL`.

use std::borrow::Cow;

use nodedb_expr::coercion::plain;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::quantified::QUANTIFIED;
use nodedb_expr::type_name::array_type;
use nodedb_expr::volatility::Volatility;
use nodedb_types::datatype::table::tsquery::TSQUERY;
use nodedb_types::datatype::table::tsvector::TSVECTOR;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, BinaryOperator};
use sqlparser::tokenizer::Span;

use super::operator::{comparison, symbol, without_negation};
use super::record::call;
use super::{Binder, array, type_of};

/// Recognizes `LIKE ANY (array)` and `LIKE ALL (array)`. Returns the array, and a flag that is true for `ANY`. For `ALL`,
/// `pattern` is a function call, because the parser reads `ALL (…)` as one.
pub(super) fn quantifier(pattern: &ast::Expr, is_any: bool) -> Option<(&ast::Expr, bool)> {
    let ast::Expr::Function(ast::Function {
        name,
        args: ast::FunctionArguments::List(list),
        ..
    }) = pattern
    else {
        return is_any.then_some((pattern, true));
    };
    match (
        name.to_string().to_ascii_lowercase().as_str(),
        &list.args[..],
    ) {
        (
            word @ ("all" | "some"),
            [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(array))],
        ) => Some((array, word == "some")),
        _ => is_any.then_some((pattern, true)),
    }
}

pub(super) fn not_boolean() -> Failure {
    Failure::new(
        SqlState::WrongObjectType,
        "op ANY/ALL (array) requires operator to yield boolean",
    )
}

/// Returns the elements of a one-dimensional `ARRAY[…]` constructor. Returns `None` for a nested array or any other
/// expression.
pub(super) fn written_scalars<'e>(e: &'e ast::Expr) -> Option<Cow<'e, [ast::Expr]>> {
    let inner = match e {
        ast::Expr::Cast { expr, .. } => expr,
        other => other,
    };
    let is_nested = array::items_of(inner)?
        .iter()
        .any(|item| array::items_of(item).is_some());
    array::written_elements(e).filter(|_| !is_nested)
}

/// Binds `left op ANY (right)` or `left op ALL (right)`, where `right` is an array.
pub(super) fn over_elements(
    binder: &mut Binder<'_>,
    left: Expr,
    op: &BinaryOperator,
    right: Expr,
    any: bool,
) -> Result<Expr> {
    let element = match (type_of(&right), type_of(&left)) {
        (Some(DataType::Array(element)), _) => plain(element.into()),
        // These operators take another type on their right side.
        (None, Some(own)) if own == TSVECTOR && symbol(op)? == "@@" => TSQUERY,
        (None, Some(DataType::Jsonb)) if symbol(op)? == "?" => DataType::Text(None),
        (None, own) => own.map_or(DataType::Text(None), plain),
        (Some(_), _) => {
            let message = "op ANY/ALL (array) requires array on right side";
            return Err(Failure::new(SqlState::WrongObjectType, message));
        }
    };
    // The operator is bound for one element, to learn the types that it takes.
    let (symbol, element) = (symbol(op)?, Expr::Shared(element));
    let (symbol, is_negated) = without_negation(&symbol);
    let test = match comparison(op) {
        Some(op) => binder.compare(op, left, element)?,
        None => binder.call(symbol, vec![left, element], Span::empty())?,
    };
    let (name, [left, element]) = match test {
        test if test.data_type() != DataType::Bool => return Err(not_boolean()),
        Expr::Compare(op, left, element) => (op.symbol(), [*left, *element]),
        Expr::Call {
            function,
            arguments,
            ..
        } if function.volatility == Volatility::Immutable
            && let Ok(both) = <[Expr; 2]>::try_from(arguments.clone()) =>
        {
            (function.name, both)
        }
        _ => return Err(Failure::unsupported(format!("{op} over an array"))),
    };
    let to = plain(element.data_type());
    if !matches!(element, Expr::Shared(_) | Expr::Cast { .. }) || matches!(to, DataType::Array(_)) {
        return Err(Failure::unsupported(format!(
            "{op} over an array of this type"
        )));
    }
    let arguments = vec![
        left,
        binder.coerce(right, array_type(to)?)?,
        Expr::Constant(Value::from(name), DataType::Text(None)),
        Expr::bool(is_negated),
        Expr::bool(any),
    ];
    Ok(call(&QUANTIFIED, arguments, DataType::Bool))
}
