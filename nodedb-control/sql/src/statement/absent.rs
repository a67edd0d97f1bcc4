//! `DROP … IF EXISTS` of the kinds of object that cannot be created, such as servers. Migration scripts have these
//! statements, and there is never anything to drop.

use sqlparser::ast::ObjectName;
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer};

#[derive(Debug, Clone, PartialEq)]
pub struct DropAbsent {
    /// The kind of object in lower case, such as `event trigger`.
    pub kind: &'static str,
    pub names: Vec<ObjectName>,
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    let words = super::find(parser)?.words;
    parser.need(words)?;
    let kind = words
        .trim_start_matches("drop ")
        .trim_end_matches(" if exists");
    let names = parser.list(Grammar::qualified_name)?;
    parser.cascade();
    Ok(ObjectStatement::DropAbsent(DropAbsent { kind, names }).into())
}

impl Print for DropAbsent {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "DROP ",
            self.kind.to_uppercase().as_str(),
            " IF EXISTS ",
            &self.names,
        ));
    }
}
