//! `CREATE TOKEN`, `DROP TOKEN` and `SHOW TOKENS`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Literal, Print, Printer, clause, items, when};

/// A statement about access tokens. If it names no role, it applies to the session's role.
#[derive(Debug, Clone, PartialEq)]
pub enum TokenStatement {
    /// `CREATE TOKEN name [FOR role] VALID FOR 'interval' [RESTRICTED …]`.
    Create {
        name: Ident,
        role: Option<Ident>,
        valid_for: String,
        restricted: Option<Restricted>,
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

/// The clause `RESTRICTED [READ ONLY] [ROUTINES (name, …)]` of `CREATE TOKEN`.
#[derive(Debug, Clone, PartialEq)]
pub struct Restricted {
    pub is_read_only: bool,
    pub routines: Vec<ObjectName>,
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
        restricted: parser.after("restricted", restricted)?,
    }
    .into())
}

fn restricted(parser: &mut Parser) -> ParseResult<Restricted> {
    let is_read_only = parser.eat("read only");
    let routines = if parser.eat("routines") {
        parser.in_parentheses(|parser| parser.list(Grammar::qualified_name))?
    } else {
        Vec::new()
    };
    Ok(Restricted {
        is_read_only,
        routines,
    })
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
                restricted,
            } => {
                out.put((
                    "CREATE TOKEN ",
                    name,
                    clause(" FOR ", role),
                    " VALID FOR ",
                    Literal(valid_for),
                ));
                out.put(clause(" ", restricted));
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

impl Print for Restricted {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("RESTRICTED", when(self.is_read_only, " READ ONLY")));
        out.put(items(" ROUTINES (", &self.routines, ")"));
    }
}
