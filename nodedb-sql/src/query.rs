//! Properties of parsed queries.

use sqlparser::ast;

/// The INSERT, UPDATE, DELETE or MERGE that a query is when it stands behind WITH, or in it.
pub fn written_in(query: &ast::Query) -> Option<&ast::Statement> {
    match &*query.body {
        ast::SetExpr::Insert(statement)
        | ast::SetExpr::Update(statement)
        | ast::SetExpr::Delete(statement)
        | ast::SetExpr::Merge(statement) => Some(statement),
        _ => None,
    }
}

/// Whether a query writes: itself, behind its WITH clause, or in it.
pub fn writes(query: &ast::Query) -> bool {
    let tables = query.with.iter().flat_map(|with| &with.cte_tables);
    written_in(query).is_some() || tables.into_iter().any(|t| written_in(&t.query).is_some())
}
