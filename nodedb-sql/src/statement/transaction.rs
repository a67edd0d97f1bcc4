//! The statements that begin, end and shape transactions, with all that PostgreSQL's grammar has.

use nodedb_types::Failure;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::parse::{ParseError, ParseResult, words};

/// How much of others' work a transaction sees while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Isolation {
    /// Each statement reads what is committed when it begins.
    #[default]
    ReadCommitted,
    /// All read what was committed when the first began.
    RepeatableRead,
    /// The same, and those that commit could have run one after the other.
    Serializable,
}

impl Isolation {
    /// By its name in SQL, in lower case.
    pub fn named(name: &str) -> Option<Isolation> {
        match name {
            "read committed" | "read uncommitted" => Some(Isolation::ReadCommitted),
            "repeatable read" => Some(Isolation::RepeatableRead),
            "serializable" => Some(Isolation::Serializable),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Isolation::ReadCommitted => "read committed",
            Isolation::RepeatableRead => "repeatable read",
            Isolation::Serializable => "serializable",
        }
    }
}

/// What a statement asks of a transaction; `None` leaves it as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Modes {
    pub isolation: Option<Isolation>,
    pub is_read_only: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Control {
    /// `BEGIN`, or `START TRANSACTION`, which is its own tag.
    Begin {
        tag: &'static str,
        modes: Modes,
    },
    Commit {
        chain: bool,
    },
    Rollback {
        chain: bool,
    },
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    /// `SET TRANSACTION`.
    Set(Modes),
    /// `SET SESSION CHARACTERISTICS AS TRANSACTION`.
    SetSession(Modes),
    /// `SET CONSTRAINTS`; no names stand for all.
    SetConstraints {
        names: Vec<String>,
        are_deferred: bool,
    },
}

/// Parses one of these statements; `None`, and nothing consumed, when the next is another.
pub(crate) fn control(parser: &mut Parser) -> ParseResult<Option<Control>> {
    if words(parser, &["begin"]) {
        work(parser);
        let modes = modes(parser)?;
        return Ok(Some(Control::Begin {
            tag: "BEGIN",
            modes,
        }));
    }
    if words(parser, &["start", "transaction"]) {
        let modes = modes(parser)?;
        return Ok(Some(Control::Begin {
            tag: "START TRANSACTION",
            modes,
        }));
    }
    if words(parser, &["commit", "prepared"]) || words(parser, &["rollback", "prepared"]) {
        return Err(refused("two-phase commit by statements"));
    }
    if words(parser, &["prepare", "transaction"]) {
        return Err(refused("PREPARE TRANSACTION"));
    }
    if words(parser, &["commit"]) || words(parser, &["end"]) {
        work(parser);
        let chain = chain(parser)?;
        return Ok(Some(Control::Commit { chain }));
    }
    if words(parser, &["rollback"]) || words(parser, &["abort"]) {
        work(parser);
        if words(parser, &["to"]) {
            let _ = words(parser, &["savepoint"]);
            return Ok(Some(Control::RollbackTo(name(parser)?)));
        }
        let chain = chain(parser)?;
        return Ok(Some(Control::Rollback { chain }));
    }
    if words(parser, &["savepoint"]) {
        return Ok(Some(Control::Savepoint(name(parser)?)));
    }
    if words(parser, &["release"]) {
        let _ = words(parser, &["savepoint"]);
        return Ok(Some(Control::Release(name(parser)?)));
    }
    if words(parser, &["set", "transaction", "snapshot"]) {
        return Err(refused("SET TRANSACTION SNAPSHOT"));
    }
    if words(parser, &["set", "transaction"]) || words(parser, &["set", "local", "transaction"]) {
        return Ok(Some(Control::Set(some_modes(parser)?)));
    }
    if words(
        parser,
        &["set", "session", "characteristics", "as", "transaction"],
    ) {
        return Ok(Some(Control::SetSession(some_modes(parser)?)));
    }
    if words(parser, &["set", "constraints"]) {
        let mut names = Vec::new();
        if !words(parser, &["all"]) {
            names = parser
                .parse_comma_separated(|parser| parser.parse_object_name(false))?
                .iter()
                .map(|name| crate::name::relation(name).map(|(_, name)| name))
                .collect::<Result<_, _>>()
                .map_err(ParseError::Refused)?;
        }
        let are_deferred = words(parser, &["deferred"]);
        if !are_deferred && !words(parser, &["immediate"]) {
            parser.expect_token(&Token::make_keyword("IMMEDIATE"))?;
        }
        return Ok(Some(Control::SetConstraints {
            names,
            are_deferred,
        }));
    }
    Ok(None)
}

fn refused(what: &str) -> ParseError {
    ParseError::Refused(Failure::unsupported(what))
}

/// Words without a meaning.
fn work(parser: &mut Parser) {
    let _ = words(parser, &["work"]) || words(parser, &["transaction"]);
}

fn name(parser: &mut Parser) -> ParseResult<String> {
    let ident = parser.parse_identifier()?;
    crate::name::fold(&ident).map_err(ParseError::Refused)
}

/// `AND [NO] CHAIN`.
fn chain(parser: &mut Parser) -> ParseResult<bool> {
    if words(parser, &["and", "no", "chain"]) {
        return Ok(false);
    }
    Ok(words(parser, &["and", "chain"]))
}

fn some_modes(parser: &mut Parser) -> ParseResult<Modes> {
    let found = modes(parser)?;
    if found == Modes::default() && matches!(parser.peek_token_ref().token, Token::EOF) {
        // As the parser says it where a mode is missing.
        parser.expect_token(&Token::make_keyword("ISOLATION"))?;
    }
    Ok(found)
}

/// Modes with or without commas between them.
fn modes(parser: &mut Parser) -> ParseResult<Modes> {
    let mut modes = Modes::default();
    loop {
        if words(parser, &["isolation", "level"]) {
            modes.isolation = Some(isolation(parser)?);
        } else if words(parser, &["read", "only"]) {
            modes.is_read_only = Some(true);
        } else if words(parser, &["read", "write"]) {
            modes.is_read_only = Some(false);
        } else if words(parser, &["not", "deferrable"]) || words(parser, &["deferrable"]) {
            // A read-only transaction never waits for a snapshot, nor fails at one.
        } else {
            return Ok(modes);
        }
        let _ = parser.consume_token(&Token::Comma);
    }
}

fn isolation(parser: &mut Parser) -> ParseResult<Isolation> {
    let levels: [(&[&str], Isolation); 4] = [
        (&["read", "uncommitted"], Isolation::ReadCommitted),
        (&["read", "committed"], Isolation::ReadCommitted),
        (&["repeatable", "read"], Isolation::RepeatableRead),
        (&["serializable"], Isolation::Serializable),
    ];
    let found = levels.into_iter().find(|(level, _)| words(parser, level));
    match found {
        Some((_, isolation)) => Ok(isolation),
        None => Err(parser
            .expect_token(&Token::make_keyword("SERIALIZABLE"))
            .map_or_else(ParseError::Grammar, |_| refused("this isolation level"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Statement, parse};

    fn one(text: &str) -> Control {
        match parse(text).expect(text).remove(0).statement {
            Statement::Transaction(control) => control,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn every_form_is_understood() {
        let none = Modes::default();
        let begin = |modes| Control::Begin {
            tag: "BEGIN",
            modes,
        };
        assert_eq!(one("begin"), begin(none));
        assert_eq!(one("BEGIN WORK"), begin(none));
        let modes = Modes {
            isolation: Some(Isolation::Serializable),
            is_read_only: Some(true),
        };
        let text = "BEGIN TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY, NOT DEFERRABLE";
        assert_eq!(one(text), begin(modes));
        assert_eq!(
            one("begin isolation level serializable read only"),
            begin(modes)
        );
        assert_eq!(one("END"), Control::Commit { chain: false });
        assert_eq!(one("COMMIT AND CHAIN"), Control::Commit { chain: true });
        assert_eq!(
            one("ABORT WORK AND NO CHAIN"),
            Control::Rollback { chain: false }
        );
        let a = || "a".to_owned();
        assert_eq!(one("ROLLBACK TO SAVEPOINT A"), Control::RollbackTo(a()));
        assert_eq!(one("rollback work to a"), Control::RollbackTo(a()));
        assert_eq!(one("SAVEPOINT a"), Control::Savepoint(a()));
        assert_eq!(one("RELEASE a"), Control::Release(a()));
        let level = Modes {
            isolation: Some(Isolation::RepeatableRead),
            is_read_only: None,
        };
        assert_eq!(
            one("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"),
            Control::Set(level)
        );
        assert_eq!(
            one("SET CONSTRAINTS ALL DEFERRED"),
            Control::SetConstraints {
                names: Vec::new(),
                are_deferred: true
            }
        );
        parse("SET CONSTRAINTS a").expect_err("no timing");
        parse("BEGIN ISOLATION LEVEL chaos").expect_err("no such level");
        parse("BEGIN nonsense").expect_err("no such mode");
        parse("SET TRANSACTION").expect_err("no mode");
    }
}
