//! The names of operators.
//!
//! As in PostgreSQL, any run of [`CHARACTERS`] is one operator. sqlparser splits some runs, so the module `tokens` joins
//! them again. [`token`] gives each name its one token.

use sqlparser::ast::{BinaryOperator, Expr, Ident, Spanned};
use sqlparser::tokenizer::{Location, Span, Token};

use crate::extension::Tag;
use crate::name::lowered;

/// The characters of which the name of an operator consists.
pub const CHARACTERS: &str = "+-*/<>=~!@#%^&|`?";

/// The operators for which sqlparser has a token and PostgreSQL's grammar. All others are a `CustomBinaryOperator`.
#[rustfmt::skip]
static TOKENS: &[(&str, Token)] = &[
    ("=", Token::Eq), ("*", Token::Mul), ("+", Token::Plus), ("-", Token::Minus), ("<", Token::Lt), (">", Token::Gt),
    ("<=", Token::LtEq), (">=", Token::GtEq), ("<>", Token::Neq), ("!=", Token::Neq), ("/", Token::Div), ("%", Token::Mod),
    ("^", Token::Caret), ("=>", Token::RArrow), ("||", Token::StringConcat), ("->", Token::Arrow), ("->>", Token::LongArrow),
    ("#>", Token::HashArrow), ("#>>", Token::HashLongArrow), ("#-", Token::HashMinus), ("#", Token::Sharp),
    ("##", Token::DoubleSharp), ("@", Token::AtSign), ("@>", Token::AtArrow), ("<@", Token::ArrowAt), ("@@", Token::AtAt),
    ("@?", Token::AtQuestion), ("@-@", Token::AtDashAt), ("^@", Token::CaretAt), ("!!", Token::DoubleExclamationMark),
    ("~", Token::Tilde), ("~*", Token::TildeAsterisk), ("~=", Token::TildeEqual), ("~~", Token::DoubleTilde),
    ("~~*", Token::DoubleTildeAsterisk), ("!~", Token::ExclamationMarkTilde), ("!~*", Token::ExclamationMarkTildeAsterisk),
    ("!~~", Token::ExclamationMarkDoubleTilde), ("!~~*", Token::ExclamationMarkDoubleTildeAsterisk),
    ("&", Token::Ampersand), ("&&", Token::Overlap), ("&<", Token::AmpersandLeftAngleBracket),
    ("&>", Token::AmpersandRightAngleBracket), ("&<|", Token::AmpersandLeftAngleBracketVerticalBar), ("|", Token::Pipe),
    ("|/", Token::PGSquareRoot), ("||/", Token::PGCubeRoot), ("|&>", Token::VerticalBarAmpersandRightAngleBracket),
    ("|>>", Token::VerticalBarShiftRight), ("<<", Token::ShiftLeft), (">>", Token::ShiftRight),
    ("<<|", Token::ShiftLeftVerticalBar), ("<->", Token::TwoWayArrow), ("<^", Token::LeftAngleBracketCaret),
    (">^", Token::RightAngleBracketCaret), ("?", Token::Question), ("?&", Token::QuestionAnd), ("?|", Token::QuestionPipe),
    ("?||", Token::QuestionMarkDoubleVerticalBar), ("?-", Token::QuestionMarkDash),
    ("?-|", Token::QuestionMarkDashVerticalBar), ("?#", Token::QuestionMarkSharp),
];

/// Whether a name consists of the characters of operators.
pub fn is_symbol(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| CHARACTERS.contains(c))
}

/// The characters of a token, if it is an operator.
pub(crate) fn symbol(token: &Token) -> Option<&str> {
    match token {
        Token::Word(_)
        | Token::Whitespace(_)
        | Token::Number(..)
        | Token::SingleQuotedString(_)
        | Token::Comma
        | Token::Period
        | Token::LParen
        | Token::RParen => None,
        Token::CustomBinaryOperator(own) | Token::Placeholder(own) => {
            is_symbol(own).then_some(&**own)
        }
        Token::DoubleEq => Some("=="),
        Token::ExclamationMark => Some("!"),
        Token::Spaceship => Some("<=>"),
        Token::Char('`') => Some("`"),
        other => TOKENS.iter().find(|own| own.1 == *other).map(|own| own.0),
    }
}

/// The token of an operator.
pub(crate) fn token(symbol: &str) -> Token {
    match TOKENS.iter().find(|own| own.0 == symbol) {
        Some((_, token)) => token.clone(),
        None => Token::CustomBinaryOperator(symbol.to_owned()),
    }
}

/// Builds a prefix operator that sqlparser's tree lacks, as a binary one whose left operand is a tag.
pub(crate) fn prefixed(op: BinaryOperator, span: Span, operand: Expr) -> Expr {
    let tag = Ident {
        span,
        ..Tag::NoOperand.ident()
    };
    Expr::BinaryOp {
        left: Box::new(Expr::Identifier(tag)),
        op,
        right: Box::new(operand),
    }
}

/// Whether the left operand of a binary operator says that it is a prefix operator.
pub fn is_prefix(left: &Expr) -> bool {
    Tag::NoOperand.is_expr(left)
}

/// The schema in `OPERATOR(schema.symbol)`.
pub fn schema(op: &BinaryOperator) -> Option<String> {
    let BinaryOperator::PGCustomBinaryOperator(parts) = op else {
        return None;
    };
    let written = parts.iter().rev().nth(1)?;
    let quoted = written
        .strip_prefix('"')
        .and_then(|own| own.strip_suffix('"'));
    Some(match quoted {
        Some(name) => name.replace("\"\"", "\""),
        None => lowered(&Ident::new(written)),
    })
}

/// The name of a binary operator, without its schema.
pub(crate) fn name(op: &BinaryOperator) -> String {
    match op {
        BinaryOperator::PGCustomBinaryOperator(parts) => parts.last().cloned().unwrap_or_default(),
        other => other.to_string(),
    }
}

/// Identifies an operator in a text. It has no position of its own, but no other one has its right operand.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    operand: (Location, Location),
    symbol: String,
    is_prefix: bool,
}

impl Site {
    /// `None` if the operand has no position either.
    pub fn new(symbol: &str, is_prefix: bool, right: &Expr) -> Option<Site> {
        let span = right.span();
        (span != Span::empty()).then(|| Site {
            operand: (span.start, span.end),
            symbol: symbol.to_owned(),
            is_prefix,
        })
    }
}
