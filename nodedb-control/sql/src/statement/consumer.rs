//! Statements that show and control the consumers of events.

use sqlparser::ast::ObjectName;
use sqlparser::parser::Parser;

use super::Statement;
use super::table::phrase_of;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer, when};

#[derive(Debug, Clone, PartialEq)]
pub enum ConsumerStatement {
    Show,
    ShowModels {
        with_secrets: bool,
    },
    ShowWebhooks {
        with_secrets: bool,
    },
    ShowDeadLetters(Target),
    /// `WAIT FOR CONSUMER name`: waits until the consumer has processed all events committed so far. `None` stands for
    /// `WAIT FOR CONSUMERS`, which waits for all of the role's consumers that are not paused.
    Wait(Option<Target>),
    Alter {
        target: Target,
        action: Action,
        /// The ids of the failed events (dead letters) in `RETRY DEAD LETTERS` or `DISCARD DEAD LETTERS`. Empty means all of
        /// the consumer's dead letters.
        letters: Vec<u32>,
    },
}

/// The name or id by which a statement refers to a consumer, such as a webhook or an async trigger. `SHOW CONSUMERS`
/// lists the consumers.
#[derive(Debug, Clone, PartialEq)]
pub enum Target {
    /// A consumer's name, optionally with its kind to tell apart consumers that share the name.
    Name(ObjectName, Option<&'static str>),
    Id(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Pause,
    Resume,
    /// `RESTART`: the consumer skips all events that have been committed so far.
    Restart,
    Retry,
    Discard,
}

const ACTIONS: [(&str, Action); 5] = [
    ("PAUSE", Action::Pause),
    ("RESUME", Action::Resume),
    ("RESTART", Action::Restart),
    ("RETRY DEAD LETTERS", Action::Retry),
    ("DISCARD DEAD LETTERS", Action::Discard),
];

impl From<ConsumerStatement> for Statement {
    fn from(statement: ConsumerStatement) -> Statement {
        Statement::Consumer(Box::new(statement))
    }
}

fn id(parser: &mut Parser) -> ParseResult<u32> {
    match parser.number().and_then(|digits| digits.parse().ok()) {
        Some(id) => Ok(id),
        None => parser.unexpected("an id"),
    }
}

fn target(parser: &mut Parser) -> ParseResult<Target> {
    match parser.ahead(0) {
        sqlparser::tokenizer::Token::Number(..) => id(parser).map(Target::Id),
        _ => {
            let name = parser.qualified_name()?;
            let kind = parser.sees("(").then(|| parser.in_parentheses(kind));
            Ok(Target::Name(name, kind.transpose()?))
        }
    }
}

fn kind(parser: &mut Parser) -> ParseResult<&'static str> {
    let kinds = [
        "trigger",
        "view",
        "webhook",
        "schedule",
        "group",
        "embedding",
    ];
    match kinds.into_iter().find(|kind| parser.eat(kind)) {
        Some(kind) => Ok(kind),
        None => parser.unexpected("TRIGGER, VIEW, WEBHOOK, SCHEDULE, GROUP or EMBEDDING"),
    }
}

pub(super) fn show(parser: &mut Parser) -> ParseResult<Statement> {
    if parser.eat("show consumers") {
        return Ok(ConsumerStatement::Show.into());
    }
    if parser.eat("show models") {
        let with_secrets = parser.eat("with secrets");
        return Ok(ConsumerStatement::ShowModels { with_secrets }.into());
    }
    if parser.eat("show webhooks") {
        let with_secrets = parser.eat("with secrets");
        return Ok(ConsumerStatement::ShowWebhooks { with_secrets }.into());
    }
    parser.need("show dead letters for")?;
    Ok(ConsumerStatement::ShowDeadLetters(target(parser)?).into())
}

pub(super) fn wait(parser: &mut Parser) -> ParseResult<Statement> {
    if parser.eat("wait for consumers") {
        return Ok(ConsumerStatement::Wait(None).into());
    }
    parser.need("wait for consumer")?;
    Ok(ConsumerStatement::Wait(Some(target(parser)?)).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter consumer")?;
    let target = target(parser)?;
    let Some(action) = parser.choose(&ACTIONS) else {
        return parser.unexpected("PAUSE, RESUME, RESTART, RETRY or DISCARD");
    };
    let letters = if matches!(action, Action::Retry | Action::Discard) && parser.sees("(") {
        parser.in_parentheses(|parser| parser.list(id))?
    } else {
        Vec::new()
    };
    Ok(Statement::from(ConsumerStatement::Alter {
        target,
        action,
        letters,
    }))
}

impl Print for Target {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Target::Name(name, None) => out.put(name),
            Target::Name(name, Some(kind)) => out.put((name, " (", *kind, ")")),
            Target::Id(id) => out.put(id.to_string().as_str()),
        }
    }
}

impl Print for ConsumerStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ConsumerStatement::Show => out.put("SHOW CONSUMERS"),
            ConsumerStatement::ShowDeadLetters(of) => out.put(("SHOW DEAD LETTERS FOR ", of)),
            ConsumerStatement::ShowModels { with_secrets } => {
                out.put(("SHOW MODELS", when(*with_secrets, " WITH SECRETS")))
            }
            ConsumerStatement::ShowWebhooks { with_secrets } => {
                out.put(("SHOW WEBHOOKS", when(*with_secrets, " WITH SECRETS")))
            }
            ConsumerStatement::Wait(None) => out.put("WAIT FOR CONSUMERS"),
            ConsumerStatement::Wait(Some(of)) => out.put(("WAIT FOR CONSUMER ", of)),
            ConsumerStatement::Alter {
                target,
                action,
                letters,
            } => {
                out.put(("ALTER CONSUMER ", target, " ", phrase_of(&ACTIONS, action)));
                if !letters.is_empty() {
                    let ids: Vec<_> = letters.iter().map(u32::to_string).collect();
                    out.put((" (", ids.join(", ").as_str(), ")"));
                }
            }
        }
    }
}
