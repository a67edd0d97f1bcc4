//! Binds `~<~` and its like between texts, and the sort keys of `ORDER BY … USING ~<~` and `USING *<`.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::byte_order::{ROW_IMAGE, text_comparison};
use nodedb_expr::function::resolve::undefined;
use nodedb_sql::extension::SortOperator;
use nodedb_types::datatype::table::citext::CITEXT;
use nodedb_types::{DataType, Failure, Result};

use super::state::Statement;
use super::{Binder, collation, record, type_of};

fn is_text(of: DataType) -> bool {
    of.is_string() || of == CITEXT
}

/// Binds an operator such as `~<~` as a comparison without a collation, which an index can answer. Returns `None` for any
/// other operator.
pub(super) fn comparison(
    binder: &mut Binder<'_>,
    symbol: &str,
    operands: &[Expr],
) -> Result<Option<Expr>> {
    let (Some(op), [l, r]) = (text_comparison(symbol), operands) else {
        return Ok(None);
    };
    if operands
        .iter()
        .all(|e| matches!(type_of(e), Some(DataType::Record(_))))
    {
        return Err(Failure::unsupported(format!("{symbol} between rows")));
    }
    if !operands.iter().filter_map(type_of).all(is_text) {
        return Ok(None);
    }
    let (l, r) = binder.unify_operands(op, l.clone(), r.clone())?;
    Ok(Some(Expr::Compare(op, Box::new(l), Box::new(r))))
}

/// Returns an expression whose usual order is that of `e` under an ordering operator. Fails with 42883 for a type that lacks
/// the operator.
pub(super) fn sorted_by(statement: &Statement, e: Expr, operator: SortOperator) -> Result<Expr> {
    match e.data_type() {
        DataType::Record(_) if operator.is_of_rows() => {
            Ok(record::call(&ROW_IMAGE, vec![e], DataType::Bytea))
        }
        of if is_text(of) && !operator.is_of_rows() => Ok(collation::by_code_point(statement, e)),
        of => Err(undefined(operator.symbol(), &[Some(of); 2])),
    }
}
