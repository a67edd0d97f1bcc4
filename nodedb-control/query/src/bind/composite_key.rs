//! Equality of composite values by their keys.
//!
//! A core cannot look into a composite value. So an index on one has a hidden column with the value's key
//! ([`COMPOSITE_KEY`]). If a statement reads a table with such a column, it compares the values of that type by their keys
//! too, and the planner can use the index.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::record::{COMPOSITE_KEY, has_composite_key};
use nodedb_types::DataType;
use nodedb_types::datatype::table::pseudo::RECORD;

use super::record::call;
use super::state::Statement;

/// Returns the key of `e` if its type is a composite one that can be indexed, and otherwise `e` itself.
pub(super) fn of(statement: &mut Statement, e: Expr) -> Expr {
    let of = e.data_type();
    if !has_composite_key(of) {
        return e;
    }
    let keyed = &mut statement.rows.collations.keyed_types;
    keyed.extend(of.user_oid());
    call(&COMPOSITE_KEY, vec![e], DataType::Bytea)
}

/// Replaces the operands of `=` with their keys, if both have a type whose keys the statement can look up.
pub(super) fn equate(statement: &Statement, operands: &mut [Expr; 2]) {
    let keyed = &statement.rows.collations.keyed_types;
    let [l, r] = operands.each_ref().map(|e| uncast(e).data_type());
    if l != r || !matches!(l, DataType::Record(row) if keyed.contains(&row.oid())) {
        return;
    }
    for e in operands {
        *e = call(&COMPOSITE_KEY, vec![uncast(e).clone()], DataType::Bytea);
    }
}

/// Returns an operand without its cast to `record`.
fn uncast(e: &Expr) -> &Expr {
    match e {
        Expr::Cast { operand, to, .. } if *to == RECORD => operand,
        other => other,
    }
}
