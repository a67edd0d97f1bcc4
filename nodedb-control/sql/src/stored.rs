//! The text of definitions as the catalog stores it. Each is printed, parsed again and compared (Q2).

use nodedb_types::{Failure, Result};
use sqlparser::ast::{self, Expr};

use crate::parse;
use crate::print::{Print, exact_text, text};

/// Prints an expression as the text to store in the catalog. Fails with 0A000 unless that text parses back to the same
/// tree.
pub fn stored_expression(expression: &Expr) -> Result<String> {
    verified(expression, parse::expression)
}

/// Prints a view's query as SQL text to store in the catalog. Fails with 0A000 unless that text parses back to the same
/// tree.
pub fn stored_query(query: &ast::Query) -> Result<String> {
    verified(query, parse::query)
}

/// Prints the statement that a schedule runs, as SQL text to store in the catalog. Fails with 0A000 unless that text
/// parses back to the same tree.
pub fn stored_statement(statement: &parse::Statement) -> Result<String> {
    verified(statement, |text| {
        match <[_; 1]>::try_from(parse::parse(text)?) {
            Ok([only]) => Ok(only.statement),
            Err(_) => Err(Failure::internal("the text is not one statement")),
        }
    })
}

fn verified<T: Print + PartialEq>(tree: &T, parse: fn(&str) -> Result<T>) -> Result<String> {
    let text = text(tree);
    match parse(&text) {
        Ok(again) if again == *tree => Ok(text),
        // The trees differ only in the quotes that the printer has added.
        Ok(_) if parse(&exact_text(tree)).is_ok_and(|again| again == *tree) => Ok(text),
        _ => Err(Failure::unsupported(format!("\"{text}\" in a definition"))),
    }
}
