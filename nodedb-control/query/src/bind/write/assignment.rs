//! The `SET` list of an UPDATE, and the columns that it changes.

use std::borrow::Cow;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Scan;
use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast;

use crate::bind::Binder;
use crate::bind::row::{is_constructor, row_of};
use crate::bind::row_subquery::query_in;
use crate::bind::set::scalar_of;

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

/// Flattens a `SET` list, splitting `SET (a, b) = …` into one assignment per column. A subquery on the right side is added
/// to the statement's `row_values`, which the caller must put beside the rows.
pub(super) fn single_assignments<'a>(
    binder: &mut Binder<'_>,
    list: &'a [ast::Assignment],
) -> Result<Vec<(&'a ast::ObjectName, Cow<'a, ast::Expr>)>> {
    let mut single = Vec::new();
    for assignment in list {
        let names = match &assignment.target {
            ast::AssignmentTarget::ColumnName(name) => {
                single.push((name, Cow::Borrowed(&assignment.value)));
                continue;
            }
            ast::AssignmentTarget::Tuple(names) => names,
        };
        let values: Vec<Cow<'a, ast::Expr>> = match row_of(&assignment.value) {
            Some(values) => values.into_iter().map(Cow::Borrowed).collect(),
            None => {
                let fields = fields_of(binder, &assignment.value)?.into_iter();
                fields
                    .map(|e| Cow::Owned(binder.statement.substitutes.syntax_of(e)))
                    .collect()
            }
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

/// The values of a subquery, or of a row constructor with a `.*`.
fn fields_of(binder: &mut Binder<'_>, source: &ast::Expr) -> Result<Vec<Expr>> {
    if is_constructor(source) {
        return binder.constructor_fields(source);
    }
    let Some(query) = query_in(source) else {
        let message =
            "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    };
    let query = binder.inner(query)?;
    let fields = query
        .columns
        .iter()
        .map(|(id, column)| (column.name.clone(), Expr::column(*id, column.data_type)));
    let row = binder.anonymous_row(fields.collect())?;
    let (id, data_type) = (binder.column_id(), row.data_type());
    let row = scalar_of(binder, query.rel, row);
    binder.statement.substitutes.row_values.push((id, row));
    let fields = binder.row_fields(Expr::column(id, data_type))?;
    Ok(fields.into_iter().map(|(_, e)| e).collect())
}
