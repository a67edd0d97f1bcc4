//! `COPY`, in PostgreSQL's present syntax and in the one from before release 9.0.
//!
//! Either way the options become one list of names and values, which `session::copy` understands.

use sqlparser::ast;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use crate::build::Sql;
use crate::grammar::{Grammar, ParseResult, unsupported};
use crate::print::{Literal, Name, Print, Printer, items};
use crate::sql;

/// `COPY relation [(columns)] FROM { STDIN | 'file' } [options]`.
#[derive(Debug, Clone, PartialEq)]
pub struct CopyFrom {
    pub relation: ast::ObjectName,
    pub columns: Vec<ast::Ident>,
    /// The server-side file to read. `None` receives the rows from the client.
    pub file: Option<String>,
    /// The `COPY` options, with their names in lower case.
    pub options: Vec<(String, CopyValue)>,
    /// The `WHERE` condition. Rows for which it is not true are left out.
    pub condition: Option<ast::Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum CopyValue {
    None,
    /// An option value that is written as a word, a string or a number.
    Text(String),
    Columns(Vec<ast::Ident>),
}

/// `COPY relation [(columns)] TO { STDOUT | 'file' } [options]`, or the form with a query instead of a relation.
#[derive(Debug, Clone, PartialEq)]
pub struct CopyTo {
    /// The table to copy, or `None` if the statement copies the result of a query.
    pub table: Option<ast::ObjectName>,
    pub query: ast::Statement,
    /// The server-side file to write to. `None` sends the rows to the client.
    pub file: Option<String>,
    /// The `COPY` options, with their names in lower case.
    pub options: Vec<(String, CopyValue)>,
}

pub(super) fn copy(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("copy")?;
    if parser.sees("(") {
        let query = parser.in_parentheses(super::data::data)?;
        parser.need("to")?;
        return copy_to(parser, None, query, None);
    }
    let binary = parser
        .eat("binary")
        .then(|| ("format".to_owned(), CopyValue::Text("binary".to_owned())));
    let (relation, columns) = (parser.qualified_name()?, parser.optional_names()?);
    if parser.eat("to") {
        let list = if columns.is_empty() {
            sql!("*")
        } else {
            Sql::list(
                columns
                    .iter()
                    .map(|name| Sql::name(&crate::name::field(name))),
            )
        };
        let query = sql!("SELECT {} FROM {}", list, Sql::written(&relation)).tree()?;
        return copy_to(
            parser,
            columns.is_empty().then_some(relation),
            query,
            binary,
        );
    }
    parser.need("from")?;
    let file = if eat_client(parser) {
        None
    } else if parser.eat("program") {
        return unsupported("COPY from anything but STDIN or a file");
    } else {
        Some(parser.string()?)
    };
    let options = binary.into_iter().chain(options(parser)?).collect();
    let condition = parser.eat("where").then(|| parser.expr()).transpose()?;
    Ok(Statement::Copy(Box::new(CopyFrom {
        relation,
        columns,
        file,
        options,
        condition,
    })))
}

fn copy_to(
    parser: &mut Parser,
    table: Option<ast::ObjectName>,
    query: ast::Statement,
    binary: Option<(String, CopyValue)>,
) -> ParseResult<Statement> {
    let file = if eat_client(parser) {
        None
    } else if parser.eat("program") {
        return unsupported("COPY to a program");
    } else {
        Some(parser.string()?)
    };
    let options = binary.into_iter().chain(options(parser)?).collect();
    Ok(Statement::CopyTo(Box::new(CopyTo {
        table,
        query,
        file,
        options,
    })))
}

/// Both words mean the client, in either direction.
fn eat_client(parser: &mut Parser) -> bool {
    parser.eat("stdin") || parser.eat("stdout")
}

fn options(parser: &mut Parser) -> ParseResult<Vec<(String, CopyValue)>> {
    let mut options = Vec::new();
    if parser.eat("using delimiters") || parser.eat("delimiters") {
        options.push(("delimiter".to_owned(), CopyValue::Text(parser.string()?)));
    }
    parser.eat("with");
    options.extend(if parser.sees("(") {
        parser.in_parentheses(|parser| parser.list(option))?
    } else {
        old_options(parser)?
    });
    Ok(options)
}

/// A name in the list of an option, which may be written as a string.
fn listed_name(parser: &mut Parser) -> ParseResult<ast::Ident> {
    match parser.ahead(0) {
        Token::SingleQuotedString(_) => Ok(ast::Ident::with_quote('"', parser.string()?)),
        _ => parser.name(),
    }
}

fn is_end(token: &Token) -> bool {
    matches!(token, Token::Comma | Token::RParen)
}

/// `name`, `name value` or `name (columns)`.
fn option(parser: &mut Parser) -> ParseResult<(String, CopyValue)> {
    let name = parser.name()?.value.to_ascii_lowercase();
    let value = match parser.peek_token_ref().token {
        ref token if is_end(token) => CopyValue::None,
        Token::LParen => {
            CopyValue::Columns(parser.in_parentheses(|parser| parser.list(listed_name))?)
        }
        Token::Mul => CopyValue::Text(parser.next_token().to_string()),
        _ => CopyValue::Text(text(parser)?),
    };
    Ok((name, value))
}

/// A literal or a word.
fn text(parser: &mut Parser) -> ParseResult<String> {
    if let Some(number) = parser.number() {
        return Ok(number);
    }
    let next = parser.next_token();
    match next.token {
        Token::SingleQuotedString(text) => Ok(text),

        Token::Word(word) => Ok(match word.quote_style {
            Some(_) => word.value,
            None => word.value.to_ascii_lowercase(),
        }),
        _ => Ok(parser.expected("a value", next)?),
    }
}

/// Words without parentheses, as they were before release 9.0: `CSV HEADER DELIMITER ';'`.
fn old_options(parser: &mut Parser) -> ParseResult<Vec<(String, CopyValue)>> {
    let mut options = Vec::new();
    let mut add = |name: &str, value| options.push((name.to_owned(), value));
    let word = |word: &str| CopyValue::Text(word.to_owned());
    loop {
        let list = |parser: &mut Parser| -> ParseResult<CopyValue> {
            let columns = parser.list(Grammar::name)?;
            Ok(CopyValue::Columns(columns))
        };
        if parser.eat("csv") {
            add("format", word("csv"));
        } else if parser.eat("binary") {
            add("format", word("binary"));
        } else if parser.eat("header") {
            add("header", word("true"));
        } else if parser.eat("freeze") {
            add("freeze", word("true"));
        } else if parser.eat("force not null") {
            add("force_not_null", list(parser)?);
        } else if parser.eat("force null") {
            add("force_null", list(parser)?);
        } else if parser.eat("force quote") {
            add(
                "force_quote",
                if parser.eat("*") {
                    word("*")
                } else {
                    list(parser)?
                },
            );
        } else {
            let names = ["delimiter", "null", "quote", "escape", "encoding"];
            let Some(name) = names.into_iter().find(|name| parser.eat(name)) else {
                break;
            };
            parser.eat("as");
            add(name, CopyValue::Text(text(parser)?));
        }
    }

    Ok(options)
}

fn put_options(options: &[(String, CopyValue)], out: &mut Printer<'_>) {
    let options = options.iter().map(|(name, value)| (Name(name), value));
    out.put(items(" (", &options.collect::<Vec<_>>(), ")"));
}

impl Print for CopyValue {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            CopyValue::None => {}
            CopyValue::Text(text) => out.put((" ", Literal(text))),
            CopyValue::Columns(columns) => out.put((" (", columns, ")")),
        }
    }
}

impl Print for CopyFrom {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "COPY ",
            &self.relation,
            items(" (", &self.columns, ")"),
            " FROM ",
        ));
        match &self.file {
            Some(file) => out.put(Literal(file)),
            None => out.put("STDIN"),
        }
        put_options(&self.options, out);
        if let Some(condition) = &self.condition {
            out.put((" WHERE ", condition));
        }
    }
}

impl Print for CopyTo {
    fn print(&self, out: &mut Printer<'_>) {
        match &self.table {
            Some(table) => out.put(("COPY ", table, " TO ")),
            None => out.put(("COPY (", &self.query, ") TO ")),
        }
        match &self.file {
            Some(file) => out.put(Literal(file)),
            None => out.put("STDOUT"),
        }
        put_options(&self.options, out);
    }
}
