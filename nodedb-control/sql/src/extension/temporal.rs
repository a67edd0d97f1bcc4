//! The clauses of SQL:2011 that follow the name of a table: `FOR SYSTEM_TIME` and `FOR PORTION OF`, and `DELETE HISTORY`.
//!
//! sqlparser has a field for `FOR SYSTEM_TIME AS OF expression`. Each clause is carried there, as a tuple that begins with
//! a tag (see [`crate::extension`]).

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
    /// `FOR SYSTEM_TIME BETWEEN a AND b`: the row versions that were current at any time from `a` up to and including `b`.
    Between(Expr, Expr),
    /// `FOR SYSTEM_TIME FROM a TO b`: the row versions that were current at any time from `a` up to but excluding `b`.
    FromTo(Expr, Expr),
    All,
    /// `DELETE HISTORY`: deletes past row versions of a system-versioned table. Holds the cutoff time in
    /// `BEFORE SYSTEM_TIME`, if one is given.
    History(Option<Expr>),
    /// `FOR PORTION OF period FROM start TO end`: limits an `UPDATE` or `DELETE` to that part of each row's validity
    /// period. Holds the period's case-folded name, `start` and `end`.
    Portion(String, Expr, Expr),
}

impl Temporal {
    /// Returns the clause such as `FOR SYSTEM_TIME AS OF …` that is attached to a table in a statement, if any.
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

    /// Encodes this clause, such as `FOR SYSTEM_TIME …`, so that sqlparser's tree can carry it in the `version` field of a
    /// table reference. `Temporal::of` decodes it.
    pub fn version(self) -> TableVersion {
        TableVersion::ForSystemTimeAsOf(self.carrier())
    }
}

/// Parses the clause after `FOR SYSTEM_TIME`.
pub(crate) fn system_time(parser: &mut Parser) -> ParseResult<Temporal> {
    let range = |parser: &mut Parser, separator: &str| -> ParseResult<(Expr, Expr)> {
        let from = moment(parser)?;
        parser.need(separator)?;
        Ok((from, moment(parser)?))
    };
    if parser.eat("as of") {
        Ok(Temporal::AsOf(moment(parser)?))
    } else if parser.eat("between") {
        range(parser, "and").map(|(from, to)| Temporal::Between(from, to))
    } else if parser.eat("from") {
        range(parser, "to").map(|(from, to)| Temporal::FromTo(from, to))
    } else if parser.eat("all") {
        Ok(Temporal::All)
    } else {
        parser.unexpected("AS OF, BETWEEN, FROM or ALL")
    }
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
