//! Change streams: `CREATE`, `DROP`, and `SELECT columns FROM STREAM name [SINCE ts] [LIMIT n]`.
//!
//! That plain form of a read sends its rows as they arrive. [`source`] has the other forms, which are queries.

use sqlparser::ast;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::table::{Options, options, put_options};
use super::{Statement, source};
use crate::build::Sql;
use crate::grammar::{Grammar, ParseResult, is};
use crate::print::{Print, Printer, clause, items, when};

/// A parsed `SELECT columns FROM STREAM name [SINCE ts] [LIMIT n]`, which reads a change stream.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamRead {
    /// The selected columns, in the order requested. `None` means all columns.
    pub columns: Option<Vec<ast::Ident>>,
    pub name: ast::Ident,
    pub since: Option<ast::Expr>,
    pub limit: Option<ast::Expr>,
}

impl StreamRead {
    /// Returns what the same text means in PostgreSQL: a query of a table named `stream`, with an alias.
    pub fn as_query(&self) -> nodedb_types::Result<ast::Statement> {
        let name = |name: &ast::Ident| Sql::written(&name.clone().into());
        let columns = match &self.columns {
            Some(all) => Sql::list(all.iter().map(name)),
            None => crate::sql!("*"),
        };
        let mut query = crate::sql!(
            "SELECT {} FROM {} AS {}",
            columns,
            Sql::name("stream"),
            name(&self.name)
        );
        if let Some(limit) = &self.limit {
            query.push(crate::sql!(" LIMIT {}", Sql::expression(limit)));
        }
        query.tree()
    }
}

/// Whether the statement is a plain `SELECT … FROM STREAM`. It may select only `*` or column names, and `SINCE` and `LIMIT`
/// may have only constants or parameters.
pub(super) fn is_read(parser: &Parser) -> bool {
    let Some(from) = source::after_from(parser) else {
        return false;
    };
    if !is(parser.ahead(from), "stream") || !source::is_name(parser.ahead(from + 1)) {
        return false;
    }
    let is_column = |at: usize| match at % 2 {
        0 => is(parser.ahead(at), ","),
        _ => matches!(parser.ahead(at), Token::Word(_)),
    };
    let mut end = from + 2;
    for word in ["since", "limit"] {
        let is_constant = matches!(
            parser.ahead(end + 1),
            Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_)
        );
        if is_constant && is(parser.ahead(end), word) {
            end += 2;
        }
    }
    let has_columns = parser.sees("select * from") || from > 2 && (1..from - 1).all(is_column);
    has_columns && *parser.ahead(end) == Token::EOF
}

pub(super) fn read(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("select")?;
    let columns = (!parser.eat("*"))
        .then(|| parser.list(Grammar::name))
        .transpose()?;
    parser.need("from stream")?;
    Ok(Statement::ReadStream(Box::new(StreamRead {
        columns,
        name: parser.name()?,
        since: parser.after("since", Grammar::expr)?,
        limit: parser.after("limit", Grammar::expr)?,
    })))
}

/// A table in the definition of a change stream: `table [(columns)] [WHERE condition]`.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamTable {
    pub name: ast::ObjectName,
    /// The table columns that the stream includes. Empty means all columns.
    pub columns: Vec<ast::Ident>,
    pub filter: Option<ast::Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum StreamStatement {
    Create {
        name: ast::Ident,
        tables: Vec<StreamTable>,
        if_not_exists: bool,
        options: Options,
    },
    Drop {
        names: Vec<ast::Ident>,
        if_exists: bool,
    },
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create change stream")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    parser.need("on")?;
    let tables = parser.list(|parser| {
        Ok(StreamTable {
            name: parser.qualified_name()?,
            columns: parser.optional_names()?,
            filter: parser.after("where", Grammar::expr)?,
        })
    })?;
    let options = parser.after("with", options)?.unwrap_or_default();
    Ok(Statement::Stream(Box::new(StreamStatement::Create {
        name,
        tables,
        if_not_exists,
        options,
    })))
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop change stream")?;
    let (if_exists, names) = (parser.eat("if exists"), parser.list(Grammar::name)?);
    Ok(Statement::Stream(Box::new(StreamStatement::Drop {
        names,
        if_exists,
    })))
}

impl Print for StreamTable {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            &self.name,
            items(" (", &self.columns, ")"),
            clause(" WHERE ", &self.filter),
        ));
    }
}

impl Print for StreamStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            StreamStatement::Create {
                name,
                tables,
                if_not_exists,
                options,
            } => {
                out.put((
                    "CREATE CHANGE STREAM ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    name,
                    " ON ",
                    tables,
                ));
                put_options(" WITH (", options, out);
            }
            StreamStatement::Drop { names, if_exists } => {
                out.put(("DROP CHANGE STREAM ", when(*if_exists, "IF EXISTS "), names));
            }
        }
    }
}

impl Print for StreamRead {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "SELECT ",
            &self.columns,
            when(self.columns.is_none(), "*"),
            " FROM STREAM ",
            &self.name,
        ));
        out.put((
            clause(" SINCE ", &self.since),
            clause(" LIMIT ", &self.limit),
        ));
    }
}
