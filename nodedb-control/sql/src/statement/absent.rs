//! `DROP … IF EXISTS` of the kinds of object that cannot be created, such as rules. Migration scripts have these
//! statements, and there is never anything to drop.

use sqlparser::ast::{DataType, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use super::table::data_type;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer};

#[derive(Debug, Clone, PartialEq)]
pub struct DropAbsent {
    /// The kind of object in lower case, such as `event trigger`.
    pub kind: &'static str,
    pub target: Target,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Target {
    Names(Vec<ObjectName>),
    OnTable(Ident, ObjectName),
    Cast(Box<(DataType, DataType)>),
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    let words = super::find(parser)?.words;
    parser.need(words)?;
    let kind = words
        .trim_start_matches("drop ")
        .trim_end_matches(" if exists");
    let target = match kind {
        "rule" => {
            let (name, table) = parser.name_on_table()?;
            Target::OnTable(name, table)
        }
        "cast" => parser.in_parentheses(|parser| {
            let from = data_type(parser)?;
            parser.need("as")?;
            Ok(Target::Cast(Box::new((from, data_type(parser)?))))
        })?,
        _ => Target::Names(parser.list(Grammar::qualified_name)?),
    };
    parser.cascade();
    Ok(ObjectStatement::DropAbsent(DropAbsent { kind, target }).into())
}

impl Print for DropAbsent {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "DROP ",
            self.kind.to_uppercase().as_str(),
            " IF EXISTS ",
            &self.target,
        ));
    }
}

impl Print for Target {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Target::Names(names) => out.put(names),
            Target::OnTable(name, table) => out.put((name, " ON ", table)),
            Target::Cast(types) => out.put(("(", &types.0, " AS ", &types.1, ")")),
        }
    }
}
