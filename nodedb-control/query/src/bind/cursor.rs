//! `WHERE CURRENT OF`.
//!
//! The query of a cursor returns three hidden columns for each of its tables: the row's key and id, and the OID of the table
//! or partition that stores it. The session keeps their values for the cursor's position, and follows the row if its
//! transaction changes the key. The condition compares the rows of its target with them.

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::clause::{CURSOR_KEY, CURSOR_PARTITION, CURSOR_ROW_ID};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::registry::TID_OF_ROW;
use nodedb_expr::oid::table_oid;
use nodedb_expr::rel::{Rel, Scan};
use nodedb_types::datatype::table::tid::TID;
use nodedb_types::{DataType, Result, Value};
use sqlparser::ast::Ident;

use super::name::fold_case;
use super::record::call;
use super::state::Levels;
use super::{Binder, variable};

/// The name of a hidden column is this prefix and the OID of its table. No other name has a NUL.
const HIDDEN: &str = "\0table ";

/// Returns the OIDs of the tables whose rows a cursor's query identifies. Each table has three columns at the end of
/// `columns`, which clients must not get: the row's key, the OID of the table or partition that stores it, and its id.
pub fn cursor_tables(columns: &[ResultColumn]) -> Vec<i64> {
    let oids = columns
        .iter()
        .filter_map(|column| column.name.strip_prefix(HIDDEN)?.parse().ok());
    oids.step_by(3).collect()
}

/// Returns the hidden columns for the tables of the innermost query, whose rows are those of `rel`.
pub(super) fn row_keys(levels: &Levels, rel: &Rel) -> Vec<(String, Expr)> {
    let visible = nodedb_planner::relational::visible(rel);
    let relations = levels
        .scopes
        .last()
        .into_iter()
        .flat_map(|scope| &scope.relations);
    let mut columns = Vec::new();
    for scan in relations.filter_map(|relation| relation.scan.as_deref()) {
        if visible.iter().any(|(id, _)| *id == scan.identity[3]) {
            let name = format!("{HIDDEN}{}", table_oid(&scan.collection));
            columns.push((name.clone(), key_of(scan)));
            columns.push((
                name.clone(),
                partition_of(scan).unwrap_or_else(|| oid_of(scan)),
            ));
            columns.push((name, row_id_of(scan)));
        }
    }
    columns
}

fn key_of(scan: &Scan) -> Expr {
    Expr::column(scan.identity[3], DataType::Bytea)
}

fn row_id_of(scan: &Scan) -> Expr {
    Expr::column(scan.identity[0], DataType::Int8)
}

fn partition_of(scan: &Scan) -> Option<Expr> {
    Some(Expr::column(scan.partitions.as_ref()?.oid, DataType::Int8))
}

fn oid_of(scan: &Scan) -> Expr {
    Expr::Constant(Value::Int8(table_oid(&scan.collection)), DataType::Int8)
}

/// Binds the condition `CURRENT OF cursor` on the rows of `scan`. In PL/pgSQL, `cursor` is a variable that has the name.
pub(super) fn condition(binder: &mut Binder<'_>, cursor: &Ident, scan: &Scan) -> Result<Expr> {
    let text = DataType::Text(None);
    let name = if variable::is_variable(&binder.statement, &[fold_case(cursor)]) {
        let variable = binder.column(std::slice::from_ref(cursor))?;
        binder.convert(variable, text, true)?
    } else {
        Expr::Constant(Value::Text(fold_case(cursor)), text)
    };
    let parts = [
        (Some(key_of(scan)), &CURSOR_KEY),
        (partition_of(scan), &CURSOR_PARTITION),
    ];
    let terms = parts.into_iter().filter_map(|(own, function)| {
        let own = own?;
        let current = call(function, vec![name.clone(), oid_of(scan)], own.data_type());
        Some(Expr::Compare(
            CompareOp::Eq,
            Box::new(own),
            Box::new(current),
        ))
    });
    let mut terms: Vec<Expr> = terms.collect();
    // Another transaction may have deleted the row and given its key to a new one.
    let wanted = call(&CURSOR_ROW_ID, vec![name, oid_of(scan)], DataType::Int8);
    let ctid = |id: Expr| call(&TID_OF_ROW, vec![id], TID);
    let wanted = Expr::Coalesce(vec![wanted, row_id_of(scan)], DataType::Int8);
    terms.push(Expr::Compare(
        CompareOp::Eq,
        Box::new(ctid(row_id_of(scan))),
        Box::new(ctid(wanted)),
    ));
    Ok(Expr::all(terms))
}
