//! Properties of parsed queries, and constructors of their nodes.

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{self, Expr};
use sqlparser::tokenizer::Span;

/// Returns the `INSERT`, `UPDATE`, `DELETE` or `MERGE` that is the body of this query, if any. A write is wrapped in a
/// query when it follows a `WITH` clause or is inside one.
pub fn written_in(query: &ast::Query) -> Option<&ast::Statement> {
    match &*query.body {
        ast::SetExpr::Insert(statement)
        | ast::SetExpr::Update(statement)
        | ast::SetExpr::Delete(statement)
        | ast::SetExpr::Merge(statement) => Some(statement),
        _ => None,
    }
}

/// Whether a query writes, either in its body or in one of its `WITH` queries.
pub fn writes(query: &ast::Query) -> bool {
    let tables = query.with.iter().flat_map(|with| &with.cte_tables);
    written_in(query).is_some() || tables.into_iter().any(|t| written_in(&t.query).is_some())
}

/// Whether a query is only `SELECT` and a list of expressions, without `FROM`, `WHERE` or any other clause.
pub fn is_bare_select(query: &ast::Query) -> bool {
    let ast::SetExpr::Select(select) = &*query.body else {
        return false;
    };
    let mut list = String::from("SELECT ");
    list.push_str(&crate::print::text(&select.projection));
    crate::print::text(query) == list
}

/// Wraps `body` in a query that has no `WITH`, `ORDER BY`, `LIMIT` or other clauses.
pub fn of_body(body: ast::SetExpr) -> Box<ast::Query> {
    Box::new(ast::Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    })
}

/// Wraps expressions in parentheses, to form one row of a `VALUES` list.
pub(crate) fn parenthesized(content: Vec<Expr>) -> ast::Parens<Vec<Expr>> {
    ast::Parens {
        opening_token: AttachedToken::empty(),
        content,
        closing_token: AttachedToken::empty(),
    }
}

/// Builds the syntax tree of a function call with positional arguments and no clauses.
pub fn call(function: &str, span: Span, arguments: impl Iterator<Item = Expr>) -> Expr {
    let arguments = arguments.map(|e| ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)));
    Expr::Function(ast::Function {
        name: ast::Ident::with_span(span, function).into(),
        uses_odbc_syntax: false,
        parameters: ast::FunctionArguments::None,
        args: ast::FunctionArguments::List(ast::FunctionArgumentList {
            duplicate_treatment: None,
            args: arguments.collect(),
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

/// Returns the case-folded identifiers in an expression that could be column names.
pub fn names_in(expression: &Expr) -> Vec<String> {
    let mut names = Vec::new();
    crate::print::Edits::default().text_with(expression, &mut |part| {
        match part {
            Expr::Identifier(name) => names.push(crate::name::lowered(name)),
            Expr::CompoundIdentifier(parts) => names.extend(parts.iter().map(crate::name::lowered)),
            _ => {}
        }
        None
    });
    names
}
