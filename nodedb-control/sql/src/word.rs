//! Operands that begin with a word: names, calls and typed literals.
//!
//! sqlparser has a thousand keywords from many dialects, and tries their syntax before it takes one as a name. So it would
//! read `date "d"` as a literal. Here a word is a name, unless PostgreSQL's grammar gives it another meaning at that place.

use sqlparser::ast::{self, Expr};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::data_type::{NATIONAL, data_type};
use crate::grammar::{Grammar, is, is_any};
use crate::query::call;

type Operand = Result<Expr, ParserError>;

/// Words that can stand before a string and are not the name of its type.
const BEFORE_STRINGS: &str = "not case array variadic select with values table default all any some distinct when then \
    else end from where and or null true false";
/// The most tokens of the modifiers in a typed literal, as in `numeric(5, 2) '1.5'`.
const MODIFIER_TOKENS_MAX: usize = 5;

/// Whether sqlparser reads this keyword as the start of one of PostgreSQL's types.
fn is_type(keyword: Keyword) -> bool {
    use Keyword as K;
    #[rustfmt::skip]
    let is_type = matches!(
        keyword,
        K::BIGINT | K::BIT | K::BOOL | K::BOOLEAN | K::BYTEA | K::CHAR | K::CHARACTER | K::DATE | K::DEC | K::DECIMAL
            | K::DOUBLE | K::FLOAT | K::FLOAT4 | K::FLOAT8 | K::INT | K::INT2 | K::INT4 | K::INT8 | K::INTEGER
            | K::INTERVAL | K::JSON | K::JSONB | K::NUMERIC | K::REAL | K::REGCLASS | K::SMALLINT | K::TEXT | K::TIME
            | K::TIMESTAMP | K::TIMESTAMPTZ | K::TIMETZ | K::TRIGGER | K::TSQUERY | K::TSVECTOR | K::UUID | K::VARBIT
            | K::VARCHAR
    );
    is_type
}

/// Whether sqlparser reads this keyword as a type of another dialect, or as a part of one.
fn is_foreign_type(keyword: Keyword) -> bool {
    use Keyword as K;
    #[rustfmt::skip]
    let is_foreign = matches!(
        keyword,
        K::BIGDECIMAL | K::BIGNUMERIC | K::BINARY | K::BLOB | K::BYTES | K::CLOB | K::DATE32 | K::DATETIME
            | K::DATETIME64 | K::ENUM | K::ENUM8 | K::ENUM16 | K::FIXEDSTRING | K::FLOAT32 | K::FLOAT64 | K::HUGEINT
            | K::INT16 | K::INT32 | K::INT64 | K::INT128 | K::INT256 | K::LONGBLOB | K::LONGTEXT | K::MEDIUMBLOB
            | K::MEDIUMINT | K::MEDIUMTEXT | K::NVARCHAR | K::SET | K::SIGNED | K::STRING | K::TIMESTAMP_NTZ
            | K::TINYBLOB | K::TINYINT | K::TINYTEXT | K::UBIGINT | K::UHUGEINT | K::UINT8 | K::UINT16 | K::UINT32
            | K::UINT64 | K::UINT128 | K::UINT256 | K::UNSIGNED | K::USMALLINT | K::UTINYINT | K::VARBINARY
    );
    is_foreign
}

/// Makes plain words of the keywords that sqlparser would misread in places for which it has no hook.
pub(crate) fn clear_keywords(tokens: &mut [TokenWithSpan]) {
    for at in 0..tokens.len() {
        let Token::Word(word) = &tokens[at].token else {
            continue;
        };
        let token = |at: usize| tokens.get(at).map_or(&Token::EOF, |own| &own.token);
        let (before, next) = (|count| token(at.wrapping_sub(count)), token(at + 1));
        let is_name = match word.keyword {
            Keyword::NoKeyword => continue,
            // The window on which another one is based.
            _ if *before(1) == Token::LParen
                && is(before(2), "over")
                && *before(3) == Token::RParen =>
            {
                !begins_window_clause(token(at))
            }
            Keyword::IGNORE | Keyword::RESPECT => !is(next, "nulls"),
            Keyword::EXISTS => is(before(1), "not") && *next != Token::LParen,
            // After a time type it can also begin a clause, as in `::timestamp WITH NO DATA`.
            Keyword::WITH => {
                let type_name = before(if *before(1) == Token::RParen { 4 } else { 1 });
                is_any(type_name, "time timestamp") && is_any(next, "no data check local cascaded")
            }
            // A label follows an expression. The piece of a template between two parts has none.
            Keyword::COLLATE => at > 0 && ends_item(next),
            Keyword::UNBOUNDED => matches!(next, Token::LParen | Token::Period),
            // The schema of a type.
            keyword if is_type(keyword) => {
                *next == Token::Period && matches!(token(at + 2), Token::Word(_))
            }
            keyword => is_foreign_type(keyword),
        };
        if is_name && let Token::Word(word) = &mut tokens[at].token {
            word.keyword = Keyword::NoKeyword;
        }
    }
}

/// Whether the first token in the parentheses of a window begins a clause. Any other word names a window.
pub(crate) fn begins_window_clause(token: &Token) -> bool {
    is_any(token, "partition order rows range groups")
}

/// Parses a word next to a period, where no word is a keyword. sqlparser joins the parts.
pub(crate) fn part(parser: &mut Parser) -> Option<Operand> {
    if !matches!(parser.ahead(0), Token::Word(_)) {
        return None;
    }
    let before = parser.index().checked_sub(1);
    if before.is_some_and(|at| parser.token_at(at).token == Token::Period) {
        return Some(name_or_call(parser));
    }
    let length = name_length(parser);
    if length > 1 && *parser.ahead(length) == Token::LParen {
        // sqlparser would fail at a `COLLATE` behind the call.
        return Some(typed_literal(parser).unwrap_or_else(|| {
            let name = parser.parse_object_name(false)?;
            parser.parse_function(name)
        }));
    }
    (*parser.ahead(1) == Token::Period)
        .then(|| typed_literal(parser).unwrap_or_else(|| name_or_call(parser)))
}

/// The number of tokens of the name that comes next, which has at most three parts.
fn name_length(parser: &Parser) -> usize {
    let continues = |at: &usize| {
        *parser.ahead(*at) == Token::Period && matches!(parser.ahead(at + 1), Token::Word(_))
    };
    1 + 2 * [1, 3].into_iter().take_while(continues).count()
}

/// Parses the operand that begins with the next word. Returns `None` for the syntax that is left to sqlparser.
pub(crate) fn operand(parser: &mut Parser) -> Option<Operand> {
    use Keyword as K;
    let Token::Word(word) = parser.ahead(0) else {
        return None;
    };
    let next = parser.ahead(1);
    let is_special = match word.keyword {
        K::TRUE | K::FALSE | K::NULL | K::NOT | K::CASE | K::CAST | K::ARRAY => true,
        K::CURRENT_CATALOG | K::CURRENT_USER | K::SESSION_USER | K::USER => true,
        K::CURRENT_DATE | K::CURRENT_TIME | K::CURRENT_TIMESTAMP => true,
        K::LOCALTIME | K::LOCALTIMESTAMP => true,
        K::CURRENT_ROLE => return Some(Ok(session_value(parser))),
        K::EXTRACT | K::OVERLAY | K::POSITION => *next == Token::LParen,
        K::SUBSTRING | K::TRIM | K::EXISTS => *next == Token::LParen,
        // sqlparser would take the argument of a call for a width.
        K::INT2 | K::INT4 | K::INT8 if *next == Token::LParen => false,
        K::CHAR | K::CHARACTER if matches!(next, Token::SingleQuotedString(_)) => false,
        keyword if is_type(keyword) => {
            is_any(next, "( precision varying with without")
                || matches!(
                    next,
                    Token::SingleQuotedString(_) | Token::Number(..) | Token::Placeholder(_)
                )
        }
        _ => false,
    };
    (!is_special).then(|| typed_literal(parser).unwrap_or_else(|| name_or_call(parser)))
}

/// Whether the next word is an operator that lacks its right side in a select list. It is a label then, as in
/// `SELECT 1 like`.
pub(crate) fn is_operator_as_label(parser: &Parser) -> bool {
    if !ends_item(parser.ahead(1))
        || !is_any(parser.ahead(0), "and or is in like ilike similar between")
    {
        return false;
    }
    let mut depth = 0isize;
    let mut before = (0..parser.index())
        .rev()
        .map(|at| &parser.token_at(at).token);
    let start = before.find(|token| {
        depth += isize::from(is(token, ")")) - isize::from(is(token, "("));
        depth < 0 || depth == 0 && is_any(token, "select returning from where having by")
    });
    start.is_some_and(|token| is_any(token, "select returning"))
}

fn ends_item(next: &Token) -> bool {
    matches!(next, Token::EOF | Token::SemiColon) || is_any(next, ", ) from")
}

fn name_or_call(parser: &mut Parser) -> Operand {
    let name = parser.parse_identifier()?;
    if *parser.ahead(0) == Token::LParen {
        parser.parse_function(name.into())
    } else {
        Ok(Expr::Identifier(name))
    }
}

/// A call without parentheses, as sqlparser makes it for `CURRENT_USER`.
fn session_value(parser: &mut Parser) -> Expr {
    let word = parser.next_token();
    let mut value = call(&word.token.to_string(), word.span, std::iter::empty());
    if let Expr::Function(function) = &mut value {
        function.args = ast::FunctionArguments::None;
    }
    value
}

/// `type 'text'` for a type that is no keyword of sqlparser. It may have a schema and modifiers.
fn typed_literal(parser: &mut Parser) -> Option<Operand> {
    let mut length = name_length(parser);
    if is_any(parser.ahead(0), "national nchar") {
        let spelling = NATIONAL.iter().find(|(words, _)| parser.sees(words));
        length = spelling.map_or(length, |(words, _)| words.split(' ').count());
    }
    if *parser.ahead(length) == Token::LParen {
        let is_modifier = |at: &usize| {
            matches!(
                parser.ahead(*at),
                Token::Number(..) | Token::Word(_) | Token::Comma
            )
        };
        let modifiers = (length + 1..).take(MODIFIER_TOKENS_MAX);
        let end = length + 1 + modifiers.take_while(is_modifier).count();
        if *parser.ahead(end) != Token::RParen {
            return None;
        }
        length = end + 1;
    }
    if !matches!(parser.ahead(length), Token::SingleQuotedString(_))
        || is_any(parser.ahead(0), BEFORE_STRINGS)
    {
        return None;
    }
    Some(data_type(parser).and_then(|data_type| {
        Ok(Expr::TypedString(ast::TypedString {
            data_type: match data_type {
                // Before a literal, `char` has no length.
                ast::DataType::Char(None) | ast::DataType::Character(None) => {
                    ast::DataType::Custom(crate::name::ident("bpchar").into(), Vec::new())
                }
                other => other,
            },
            value: parser.parse_value()?,
            uses_odbc_syntax: false,
        }))
    }))
}
