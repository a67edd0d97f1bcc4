//! The `SET` list of an UPDATE, and the columns that it changes.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Scan;
use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast;

use crate::bind::row::row_of;

/// Extends the list of assigned columns with the generated columns that depend on them.
pub(super) fn with_generated(
    mut assigned: Vec<usize>,
    generated: &[(usize, Expr)],
    scan: &Scan,
) -> Vec<usize> {
    let given = assigned.len();
    for (column, e) in generated {
        let mut reads = e.columns().into_iter();
        if reads.any(|(id, _)| {
            scan.position(id)
                .is_some_and(|c| assigned[..given].contains(&c))
        }) {
            assigned.push(*column);
        }
    }
    assigned
}

/// Flattens a `SET` list, splitting `SET (a, b) = (x, y)` into one assignment per column.
pub(super) fn single_assignments(
    list: &[ast::Assignment],
) -> Result<Vec<(&ast::ObjectName, &ast::Expr)>> {
    let mut single = Vec::new();
    for assignment in list {
        let names = match &assignment.target {
            ast::AssignmentTarget::ColumnName(name) => {
                single.push((name, &assignment.value));
                continue;
            }
            ast::AssignmentTarget::Tuple(names) => names,
        };
        let Some(values) = row_of(&assignment.value) else {
            return Err(match &assignment.value {
                ast::Expr::Subquery(_) => Failure::unsupported("SET (columns) = (a query)"),
                _ => Failure::unsupported(
                    "a source for a multiple-column UPDATE item that is not a row of values",
                ),
            });
        };
        if values.len() != names.len() {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "number of columns does not match number of values",
            ));
        }
        single.extend(names.iter().zip(values));
    }
    Ok(single)
}
