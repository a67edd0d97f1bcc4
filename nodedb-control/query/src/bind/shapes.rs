//! `IN`, `ANY` and `IS DISTINCT FROM` for the geometric types.
//!
//! Their `=` and `<>` are functions with a tolerance, so a shape has no key for a set. Each pair is compared by itself.

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::geometric::NOT_DISTINCT;
use nodedb_types::datatype::table::geometric::is_geometric;
use nodedb_types::{DataType, Failure, Result};

use super::shared::with_shared;
use super::{Binder, record, type_of};

/// Whether an expression is a shape or an array of shapes.
pub(super) fn has_shapes(e: &Expr) -> bool {
    type_of(e).is_some_and(|of| is_geometric(of.element_or_self()))
}

/// Whether an expression is a single shape.
pub(super) fn is_shape(e: &Expr) -> bool {
    type_of(e).is_some_and(is_geometric)
}

/// Builds `operand IN (items)`. `NOT IN` uses `<>`, which a `point` has although it lacks `=`.
pub(super) fn in_list(
    binder: &mut Binder<'_>,
    operand: Expr,
    items: Vec<Expr>,
    is_negated: bool,
) -> Result<Expr> {
    let (op, junction): (_, fn(Vec<Expr>) -> Expr) = if is_negated {
        (CompareOp::NotEq, Expr::And)
    } else {
        (CompareOp::Eq, Expr::Or)
    };
    let (operand, shared) = binder.share(operand);
    let mut terms = Vec::with_capacity(items.len());
    for item in items {
        let operand = binder.copy(&operand)?;
        terms.push(binder.compare(op, operand, item)?);
    }
    Ok(with_shared(shared, junction(terms)))
}

/// Builds `l IS NOT DISTINCT FROM r`. Beside the literal NULL it needs no `=`.
pub(super) fn same(binder: &mut Binder<'_>, l: Expr, r: Expr) -> Result<Expr> {
    Ok(match (l, r) {
        (Expr::Unknown(Unknown::Null), e) | (e, Expr::Unknown(Unknown::Null)) => {
            Expr::IsNull(Box::new(e))
        }
        (l, r) => match binder.compare(CompareOp::Eq, l, r)? {
            Expr::Call { arguments, .. } => record::call(&NOT_DISTINCT, arguments, DataType::Bool),
            _ => return Err(Failure::unsupported("IS DISTINCT FROM for these types")),
        },
    })
}
