//! `LISTEN`, `UNLISTEN` and `NOTIFY`.

use sqlparser::parser::Parser;

use super::Statement;
use crate::grammar::{Grammar, ParseResult};
use crate::name::fold;
use crate::print::{Literal, Name, Print, Printer};

/// A `LISTEN`, `UNLISTEN` or `NOTIFY` statement. Channel names are case-folded.
#[derive(Debug, Clone, PartialEq)]
pub enum NotificationStatement {
    Listen(String),
    /// `UNLISTEN channel`, or `UNLISTEN *` (all channels) if `None`.
    Unlisten(Option<String>),
    Notify {
        channel: String,
        payload: String,
    },
}

impl From<NotificationStatement> for Statement {
    fn from(statement: NotificationStatement) -> Statement {
        Statement::Notification(Box::new(statement))
    }
}

fn channel(parser: &mut Parser) -> ParseResult<String> {
    Ok(fold(&parser.name()?)?)
}

pub(super) fn listen(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("listen")?;
    Ok(NotificationStatement::Listen(channel(parser)?).into())
}

pub(super) fn unlisten(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("unlisten")?;
    let channel = (!parser.eat("*")).then(|| channel(parser)).transpose()?;
    Ok(NotificationStatement::Unlisten(channel).into())
}

pub(super) fn notify(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("notify")?;
    let channel = channel(parser)?;
    let payload = parser.after(",", Grammar::string)?.unwrap_or_default();
    Ok(NotificationStatement::Notify { channel, payload }.into())
}

impl Print for NotificationStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            NotificationStatement::Listen(channel) => out.put(("LISTEN ", Name(channel))),
            NotificationStatement::Unlisten(Some(channel)) => out.put(("UNLISTEN ", Name(channel))),
            NotificationStatement::Unlisten(None) => out.put("UNLISTEN *"),
            NotificationStatement::Notify { channel, payload } => {
                out.put(("NOTIFY ", Name(channel), ", ", Literal(payload)));
            }
        }
    }
}
