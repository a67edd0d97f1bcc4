//! `CREATE TOKEN`, `DROP TOKEN` and `SHOW TOKENS`.

use sqlparser::ast::Ident;
use sqlparser::parser::Parser;

use super::Statement;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Literal, Print, Printer, clause, when};

/// A statement about access tokens. If it names no role, it applies to the session's role.
#[derive(Debug, Clone, PartialEq)]
pub enum TokenStatement {
    /// `CREATE TOKEN name [FOR role] VALID FOR 'interval'`.
    Create {
        name: Ident,
        role: Option<Ident>,
        valid_for: String,
    },
    /// `DROP TOKEN [IF EXISTS] name [FOR role]`: deletes an access token.
    Drop {
        name: Ident,
        role: Option<Ident>,
        if_exists: bool,
    },
    /// `SHOW TOKENS`: lists access tokens.
    Show,
}

impl From<TokenStatement> for Statement {
    fn from(statement: TokenStatement) -> Statement {
        Statement::AccessToken(Box::new(statement))
    }
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create token")?;
    let (name, role) = (parser.name()?, parser.after("for", Grammar::name)?);
    parser.need("valid for")?;
    Ok(TokenStatement::Create {
        name,
        role,
        valid_for: parser.string()?,
    }
    .into())
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop token")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.name()?);
    Ok(TokenStatement::Drop {
        name,
        role: parser.after("for", Grammar::name)?,
        if_exists,
    }
    .into())
}

pub(super) fn show(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("show tokens")?;
    Ok(TokenStatement::Show.into())
}

impl Print for TokenStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            TokenStatement::Create {
                name,
                role,
                valid_for,
            } => {
                out.put((
                    "CREATE TOKEN ",
                    name,
                    clause(" FOR ", role),
                    " VALID FOR ",
                    Literal(valid_for),
                ));
            }
            TokenStatement::Drop {
                name,
                role,
                if_exists,
            } => {
                out.put((
                    "DROP TOKEN ",
                    when(*if_exists, "IF EXISTS "),
                    name,
                    clause(" FOR ", role),
                ));
            }
            TokenStatement::Show => out.put("SHOW TOKENS"),
        }
    }
}
