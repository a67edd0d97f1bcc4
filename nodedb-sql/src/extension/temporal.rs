//! The clauses of SQL:2011 that follow the name of a table: `FOR SYSTEM_TIME` and `FOR PORTION OF`, and `DELETE HISTORY`.
//!
//! sqlparser has a field for `FOR SYSTEM_TIME AS OF expression`. Each clause is carried there, as a tuple that begins with
//! a tag (see [`crate::extension`]). A token rewrite puts `AS OF` and the tag before every form, and a hook of the dialect
//! reads the rest.

use sqlparser::ast::{Expr, TableFactor, TableVersion, Value};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::extension::Tag;
use crate::grammar::{Grammar, ParseResult, is_any};
use crate::name::fold;

/// A temporal clause on a table reference: `FOR SYSTEM_TIME`, `FOR PORTION OF` or `DELETE HISTORY`.
#[derive(Debug, Clone, PartialEq)]
pub enum Temporal {
    AsOf(Expr),
    /// The row versions that are valid at the first point in time but not at the second. Only the SQL function `diff`
    /// produces this variant.
    AsOfExcept(Expr, Expr),
    /// `FOR SYSTEM_TIME BETWEEN a AND b`. The range includes its end.
    Between(Expr, Expr),
    /// `FOR SYSTEM_TIME FROM a TO b`. The range excludes its end.
    FromTo(Expr, Expr),
    All,
    /// `DELETE HISTORY`, with the point in time from its optional `BEFORE SYSTEM_TIME` clause.
    History(Option<Expr>),
    /// `FOR PORTION OF period FROM start TO end`. The period's name is case-folded.
    Portion(String, Expr, Expr),
}

impl Temporal {
    /// Returns the temporal clause of a table reference, if it has one.
    pub fn of(factor: &TableFactor) -> Option<Temporal> {
        match factor {
            TableFactor::Table {
                version: Some(TableVersion::ForSystemTimeAsOf(carrier)),
                ..
            } => Temporal::read(carrier),
            _ => None,
        }
    }

    pub(crate) fn read(carrier: &Expr) -> Option<Temporal> {
        let Expr::Tuple(items) = carrier else {
            return None;
        };
        let [tag, Expr::Value(kind), moments @ ..] = &items[..] else {
            return None;
        };
        (*tag == Tag::Temporal.expr()).then_some(())?;
        Some(match (&kind.value, moments) {
            (Value::SingleQuotedString(period), [a, b]) => {
                Temporal::Portion(period.clone(), a.clone(), b.clone())
            }
            (Value::Number(kind, _), _) => match (kind.as_str(), moments) {
                ("0", [at]) => Temporal::AsOf(at.clone()),
                ("1", [a, b]) => Temporal::AsOfExcept(a.clone(), b.clone()),
                ("2", [a, b]) => Temporal::Between(a.clone(), b.clone()),
                ("3", [a, b]) => Temporal::FromTo(a.clone(), b.clone()),
                ("4", []) => Temporal::All,
                _ => Temporal::History(moments.first().cloned()),
            },
            _ => return None,
        })
    }

    pub(crate) fn carrier(self) -> Expr {
        let number = |kind: u8| Value::Number(kind.to_string(), false);
        let (kind, moments) = match self {
            Temporal::AsOf(at) => (number(0), vec![at]),
            Temporal::AsOfExcept(a, b) => (number(1), vec![a, b]),
            Temporal::Between(a, b) => (number(2), vec![a, b]),
            Temporal::FromTo(a, b) => (number(3), vec![a, b]),
            Temporal::All => (number(4), Vec::new()),
            Temporal::History(before) => (number(5), Vec::from_iter(before)),
            Temporal::Portion(period, a, b) => (Value::SingleQuotedString(period), vec![a, b]),
        };
        Expr::Tuple(
            [Tag::Temporal.expr(), Expr::value(kind)]
                .into_iter()
                .chain(moments)
                .collect(),
        )
    }

    /// Encodes the clause as the `version` field of a table in sqlparser's tree.
    pub fn version(self) -> TableVersion {
        TableVersion::ForSystemTimeAsOf(self.carrier())
    }
}

/// Parses the clause after `FOR SYSTEM_TIME`. Returns `None` unless the next token is the marker that the token rewrite
/// puts before such a clause.
pub(crate) fn system_time(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    if !Tag::Temporal.is_token(parser.ahead(0)) {
        return None;
    }
    parser.skip();
    let range = |parser: &mut Parser, separator: &str| {
        let from = moment(parser)?;
        match parser.eat(separator) {
            true => Ok((from, moment(parser)?)),
            false => parser.expected_ref(separator, parser.peek_token_ref()),
        }
    };
    let temporal = if parser.eat("as of") {
        moment(parser).map(Temporal::AsOf)
    } else if parser.eat("between") {
        range(parser, "and").map(|(from, to)| Temporal::Between(from, to))
    } else if parser.eat("from") {
        range(parser, "to").map(|(from, to)| Temporal::FromTo(from, to))
    } else if parser.eat("all") {
        Ok(Temporal::All)
    } else {
        parser.expected_ref("AS OF, BETWEEN, FROM or ALL", parser.peek_token_ref())
    };
    Some(temporal.map(Temporal::carrier))
}

/// Parses a point in time: a timestamp or a commit timestamp. As in MariaDB, it may be prefixed with `TIMESTAMP` or
/// `TRANSACTION`.
pub(crate) fn moment(parser: &mut Parser) -> Result<Expr, ParserError> {
    let is_typed_literal = matches!(parser.ahead(1), Token::SingleQuotedString(_))
        || is_any(parser.ahead(1), "with without (");
    if parser.sees("transaction") || parser.sees("timestamp") && !is_typed_literal {
        parser.skip();
    }
    parser.parse_subexpr(PostgreSqlDialect {}.prec_value(Precedence::Between))
}

/// Parses `FOR PORTION OF …`. Returns `None` if that clause does not come next.
pub(crate) fn portion(parser: &mut Parser) -> ParseResult<Option<Temporal>> {
    parser.after("for portion of", |parser| {
        let period = fold(&parser.name()?)?;
        parser.need("from")?;
        let start = parser.expr()?;
        parser.need("to")?;
        Ok(Temporal::Portion(period, start, parser.expr()?))
    })
}
