//! `CREATE INDEX` and `ALTER INDEX`.

use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::schema::SchemaStatement;
use super::table::{Options, options, put_options};
use crate::grammar::{Grammar, ParseResult, invalid, is_any};
use crate::print::{Print, Printer, clause, items, when};

#[derive(Debug, Clone, PartialEq)]
pub struct CreateIndex {
    pub name: Option<Ident>,
    pub table: ObjectName,
    pub is_unique: bool,
    pub if_not_exists: bool,
    pub method: Option<Ident>,
    pub elements: Vec<Element>,
    pub included: Vec<Ident>,
    pub options: Options,
    pub condition: Option<Expr>,
}

/// A column or an expression of an index.
#[derive(Debug, Clone, PartialEq)]
pub struct Element {
    pub value: Expr,
    pub operator_class: Option<ObjectName>,
    /// The parameters of the operator class.
    pub class_options: Options,
    pub is_descending: Option<bool>,
    pub are_nulls_first: Option<bool>,
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let is_unique = parser.eat("unique");
    parser.need("index")?;
    // It asks that writes go on meanwhile, which they always do.
    parser.eat("concurrently");
    let if_not_exists = parser.eat("if not exists");
    let name = (!parser.sees("on")).then(|| parser.name()).transpose()?;
    if if_not_exists && name.is_none() {
        return invalid("CREATE INDEX IF NOT EXISTS requires that you name the index");
    }
    parser.need("on")?;
    let table = parser.table_name()?;
    let method = parser.after("using", Grammar::name)?;
    let elements = parser.in_parentheses(|parser| parser.list(element))?;
    let included = parser.after("include", Grammar::names)?.unwrap_or_default();
    parser.refuse(&["nulls not distinct"], "")?;
    parser.eat("nulls distinct");
    let options = parser.after("with", options)?.unwrap_or_default();
    parser.refuse(&["tablespace"], "")?;
    let condition = parser.after("where", Grammar::expr)?;
    let index = CreateIndex {
        name,
        table,
        is_unique,
        if_not_exists,
        method,
        elements,
        included,
        options,
        condition,
    };
    Ok(SchemaStatement::CreateIndex(index).into())
}

pub(super) fn element(parser: &mut Parser) -> ParseResult<Element> {
    let value = parser.expr()?;
    let has_class =
        matches!(parser.ahead(0), Token::Word(_)) && !is_any(parser.ahead(0), "asc desc nulls");
    let operator_class = has_class.then(|| parser.qualified_name()).transpose()?;
    let class_options = (has_class && parser.sees("("))
        .then(|| options(parser))
        .transpose()?;
    Ok(Element {
        value,
        operator_class,
        class_options: class_options.unwrap_or_default(),
        is_descending: parser.choose(&[("desc", true), ("asc", false)]),
        are_nulls_first: parser.choose(&[("nulls first", true), ("nulls last", false)]),
    })
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter index")?;
    parser.refuse(&["all in tablespace"], "")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.qualified_name()?);
    parser.refuse(
        &[
            "alter",
            "attach",
            "depends",
            "no depends",
            "owner to",
            "reset",
            "set",
        ],
        " in ALTER INDEX",
    )?;
    parser.need("rename to")?;
    Ok(SchemaStatement::RenameIndex {
        name,
        to: parser.name()?,
        if_exists,
    }
    .into())
}

impl Print for CreateIndex {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("CREATE ", when(self.is_unique, "UNIQUE "), "INDEX"));
        out.put((
            when(self.if_not_exists, " IF NOT EXISTS"),
            clause(" ", &self.name),
        ));
        out.put((
            " ON ",
            &self.table,
            clause(" USING ", &self.method),
            " (",
            &self.elements,
            ")",
        ));
        out.put(items(" INCLUDE (", &self.included, ")"));
        put_options(" WITH (", &self.options, out);
        out.put(clause(" WHERE ", &self.condition));
    }
}

impl Print for Element {
    fn print(&self, out: &mut Printer<'_>) {
        let order = self
            .is_descending
            .map(|is| if is { " DESC" } else { " ASC" });
        let nulls = self
            .are_nulls_first
            .map(|are| if are { " NULLS FIRST" } else { " NULLS LAST" });
        out.put((&self.value, clause(" ", &self.operator_class)));
        put_options(" (", &self.class_options, out);
        out.put((order, nulls));
    }
}
