//! `CREATE WEBHOOK` and `ALTER WEBHOOK`.

use nodedb_types::secret::Secret;
use sqlparser::ast::Ident;
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use super::role::secret_or_hidden;
use super::table::{Options, options, put_options};
use super::topic::GroupSource;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Literal, Print, Printer, when};

#[derive(Debug, Clone, PartialEq)]
pub struct WebhookStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create {
        if_not_exists: bool,
        source: GroupSource,
        delivery: Delivery,
    },
    Alter(Delivery),
    Owner(Ident),
}

/// The clauses of a webhook that say where and how events are sent. `CREATE WEBHOOK` always has a URL and a secret.
/// The word `HIDDEN` in their place gives `Some(None)`, and changes nothing.
#[derive(Debug, Clone, PartialEq)]
pub struct Delivery {
    pub url: Option<Option<Secret>>,
    pub secret: Option<Option<Secret>>,
    pub options: Options,
}

/// A string after a keyword. The error does not quote what stands there, which may be a secret.
fn hidden_string(
    parser: &mut Parser,
    word: &str,
    is_required: bool,
) -> ParseResult<Option<Option<Secret>>> {
    if !is_required && !parser.sees(word) {
        return Ok(None);
    }
    match parser
        .need(word)
        .and_then(|()| secret_or_hidden(parser, word))
    {
        Ok(text) => Ok(Some(text)),
        Err(_) => crate::grammar::invalid(format!(
            "syntax error: expected {} and a string",
            word.to_uppercase()
        )),
    }
}

fn delivery(parser: &mut Parser, is_new: bool) -> ParseResult<Delivery> {
    let delivery = Delivery {
        url: hidden_string(parser, "url", is_new)?,
        secret: hidden_string(parser, "secret", is_new)?,
        options: parser.after("with", options)?.unwrap_or_default(),
    };
    if parser.is_at_end()
        && (delivery.url.is_some() || delivery.secret.is_some() || !delivery.options.is_empty())
    {
        Ok(delivery)
    } else {
        crate::grammar::invalid("syntax error: expected URL, SECRET and WITH, in this order")
    }
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create webhook")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    parser.need("on")?;
    let source = if parser.eat("topic") {
        GroupSource::Topic(parser.qualified_name()?)
    } else {
        GroupSource::Stream(parser.need("stream").and_then(|()| parser.name())?)
    };
    let action = Action::Create {
        if_not_exists,
        source,
        delivery: delivery(parser, true)?,
    };
    Ok(ObjectStatement::Webhook(WebhookStatement { name, action }).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter webhook")?;
    let name = parser.name()?;
    let action = if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else {
        Action::Alter(delivery(parser, false)?)
    };
    Ok(ObjectStatement::Webhook(WebhookStatement { name, action }).into())
}

impl Print for WebhookStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match &self.action {
            Action::Create {
                if_not_exists,
                source,
                delivery,
            } => {
                out.put((
                    "CREATE WEBHOOK ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    &self.name,
                ));
                match source {
                    GroupSource::Topic(name) => out.put((" ON TOPIC ", name, delivery)),
                    GroupSource::Stream(name) => out.put((" ON STREAM ", name, delivery)),
                }
            }
            Action::Alter(delivery) => out.put(("ALTER WEBHOOK ", &self.name, delivery)),
            Action::Owner(to) => out.put(("ALTER WEBHOOK ", &self.name, " OWNER TO ", to)),
        }
    }
}

impl Print for Delivery {
    fn print(&self, out: &mut Printer<'_>) {
        for (word, value) in [(" URL ", &self.url), (" SECRET ", &self.secret)] {
            match value {
                Some(Some(Secret(text))) => out.put((word, Literal(text))),
                Some(None) => out.put((word, "HIDDEN")),
                None => {}
            }
        }
        put_options(" WITH (", &self.options, out);
    }
}
