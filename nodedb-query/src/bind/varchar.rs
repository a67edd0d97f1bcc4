//! Casts and parameters of type `varchar` without a length.
//!
//! They are computed as `text`. The two types differ in a comparison with `char(n)`, which ignores the trailing blanks of
//! a `varchar` and counts those of a `text`.

use nodedb_expr::catalog::CatalogType;
use nodedb_expr::expr::Expr;
use nodedb_expr::type_name::catalog_type;
use nodedb_types::{DataType, Result};
use sqlparser::ast;

use super::Binder;

/// The type with which a caller declares a parameter as `varchar`. No value reaches its length.
pub const VARCHAR_PARAMETER: DataType = DataType::Text(Some(1 << 30));

/// Converts `operand` to `char` if it is a `varchar` cast or parameter and `other` is a `char`. `written` is the syntax
/// that `operand` was bound from.
pub(super) fn beside_char(
    binder: &mut Binder<'_>,
    mut written: &ast::Expr,
    operand: Expr,
    other: &Expr,
) -> Result<Expr> {
    if other.is_unknown() || !matches!(other.data_type(), DataType::Char(_)) {
        return Ok(operand);
    }
    while let ast::Expr::Nested(inner) = written {
        written = inner;
    }
    let shown = &binder.statement.parameters.shown;
    let declared = match (written, &operand) {
        (ast::Expr::Cast { data_type, .. }, _) => catalog_type(data_type),
        (ast::Expr::TypedString(literal), _) => catalog_type(&literal.data_type),
        (_, Expr::Parameter(at, _)) => shown.get(*at).copied().flatten(),
        _ => None,
    };
    match declared {
        Some(CatalogType::Varchar) => binder.coerce(operand, DataType::BPCHAR),
        _ => Ok(operand),
    }
}

/// Applies [`beside_char`] to both operands of a comparison.
pub(super) fn operands(
    binder: &mut Binder<'_>,
    written: [&ast::Expr; 2],
    [left, right]: [Expr; 2],
) -> Result<(Expr, Expr)> {
    let left = beside_char(binder, written[0], left, &right)?;
    let right = beside_char(binder, written[1], right, &left)?;
    Ok((left, right))
}
