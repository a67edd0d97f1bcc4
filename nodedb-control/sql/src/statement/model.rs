//! `CREATE MODEL` and `ALTER MODEL`, and the clause `EMBED` of a column.

use sqlparser::ast::{Expr, Ident};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::object::ObjectStatement;
use super::table::{Options, options, put_options};
use crate::grammar::{Grammar, ParseResult, invalid, is};
use crate::print::{Print, Printer, when};

#[derive(Debug, Clone, PartialEq)]
pub struct ModelStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create {
        if_not_exists: bool,
        options: Options,
    },
    Set(Options),
    Rename(Ident),
    Owner(Ident),
}

/// The column clause `EMBED (source) USING model`. It fills a vector column with embeddings that `model` computes from
/// the text `source`, which is a column or an expression.
#[derive(Debug, Clone, PartialEq)]
pub struct Embed {
    pub source: Box<Expr>,
    pub model: Ident,
}

/// The options that end a statement. The error does not quote what stands there, which may be a secret.
fn hidden_options(parser: &mut Parser) -> ParseResult<Options> {
    match options(parser) {
        Ok(options) if parser.is_at_end() => Ok(options),
        _ => invalid("syntax error: expected options such as (url = '...', dimensions = 384)"),
    }
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create model")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    parser.need("with")?;
    let options = hidden_options(parser)?;
    let action = Action::Create {
        if_not_exists,
        options,
    };
    Ok(ObjectStatement::Model(ModelStatement { name, action }).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter model")?;
    let name = parser.name()?;
    let action = if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else {
        parser.need("set")?;
        Action::Set(hidden_options(parser)?)
    };
    Ok(ObjectStatement::Model(ModelStatement { name, action }).into())
}

/// Parses the rest of a column's `EMBED (source) USING model` clause, after the keyword.
pub(super) fn embed(parser: &mut Parser) -> ParseResult<Embed> {
    // A column may have a name such as `user`, which means something else in an expression.
    let is_name = matches!(parser.ahead(1), Token::Word(_)) && is(parser.ahead(2), ")");
    let source = Box::new(if is_name {
        Expr::Identifier(parser.in_parentheses(Grammar::name)?)
    } else {
        parser.in_parentheses(Grammar::expr)?
    });
    parser.need("using")?;
    let model = parser.name()?;
    Ok(Embed { source, model })
}

impl Print for ModelStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let name = &self.name;
        match &self.action {
            Action::Create {
                if_not_exists,
                options,
            } => {
                out.put((
                    "CREATE MODEL ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    name,
                ));
                put_options(" WITH (", options, out);
            }
            Action::Set(options) => {
                out.put(("ALTER MODEL ", name));
                put_options(" SET (", options, out);
            }
            Action::Rename(to) => out.put(("ALTER MODEL ", name, " RENAME TO ", to)),
            Action::Owner(to) => out.put(("ALTER MODEL ", name, " OWNER TO ", to)),
        }
    }
}

impl Print for Embed {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("EMBED (", &*self.source, ") USING ", &self.model));
    }
}
