//! `CREATE`, `ALTER` and `DROP` of roles, which users are.

use std::fmt;

use nodedb_types::role::Right;
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::Ident;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::parse::{ParseError, ParseResult, words};

#[derive(Debug, Clone)]
pub enum RoleStatement {
    Create { name: Ident, options: Options },
    Alter { name: Ident, options: Options },
    Rename { name: Ident, to: Ident },
    Drop { names: Vec<Ident>, if_exists: bool },
}

/// What a statement says of a role; the rest stays as it is.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub rights: Vec<(Right, bool)>,
    /// `None` is no limit.
    pub connections_max: Option<Option<u32>>,
    /// `None` takes it away.
    pub password: Option<Option<Secret>>,
    pub valid_until: Option<String>,
    /// Roles that a new one belongs to.
    pub in_roles: Vec<Ident>,
}

impl Options {
    /// Whether nothing else is said than a password.
    pub fn is_password_only(&self) -> bool {
        self.rights.is_empty()
            && self.connections_max.is_none()
            && self.valid_until.is_none()
            && self.in_roles.is_empty()
            && self.password.is_some()
    }
}

/// A text that is never shown.
#[derive(Clone)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Reads a statement about roles; `None` where another one stands.
pub(crate) fn role(parser: &mut Parser) -> ParseResult<Option<RoleStatement>> {
    if let Some(kind) = begins(parser, "create") {
        let name = parser.parse_identifier()?;
        if kind == "user"
            && name.quote_style.is_none()
            && name.value.eq_ignore_ascii_case("mapping")
        {
            return Err(ParseError::Refused(Failure::unsupported(
                "CREATE USER MAPPING",
            )));
        }
        let mut options = options(parser)?;
        let says_login = options
            .rights
            .iter()
            .any(|(right, _)| *right == Right::Login);
        if kind == "user" && !says_login {
            options.rights.push((Right::Login, true));
        }
        return Ok(Some(RoleStatement::Create { name, options }));
    }
    if begins(parser, "alter").is_some() {
        let name = parser.parse_identifier()?;
        if words(parser, &["rename", "to"]) {
            let to = parser.parse_identifier()?;
            return Ok(Some(RoleStatement::Rename { name, to }));
        }
        for refused in ["set", "reset", "in database", "add", "drop"] {
            let named: Vec<&str> = refused.split(' ').collect();
            if words(parser, &named) {
                let what = format!("ALTER ROLE … {}", refused.to_uppercase());
                return Err(ParseError::Refused(Failure::unsupported(what)));
            }
        }
        let options = options(parser)?;
        if !options.in_roles.is_empty() {
            return Err(refused(
                SqlState::SyntaxError,
                "syntax error at or near \"IN\"",
            ));
        }
        return Ok(Some(RoleStatement::Alter { name, options }));
    }
    if begins(parser, "drop").is_some() {
        let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
        let names = parser.parse_comma_separated(|p| p.parse_identifier())?;
        return Ok(Some(RoleStatement::Drop { names, if_exists }));
    }
    Ok(None)
}

/// What a statement is about that begins with this verb.
fn begins(parser: &mut Parser, verb: &str) -> Option<&'static str> {
    let kinds = ["role", "user", "group"];
    kinds.into_iter().find(|kind| words(parser, &[verb, kind]))
}

fn options(parser: &mut Parser) -> ParseResult<Options> {
    let mut options = Options::default();
    words(parser, &["with"]);
    loop {
        let next = match &parser.peek_token_ref().token {
            Token::Word(word) if word.quote_style.is_none() => word.value.to_lowercase(),
            _ => return Ok(options),
        };
        let bare = next.strip_prefix("no").unwrap_or(&next);
        let has_word = |right: &&Right| bare == right.word();
        if let Some(right) = Right::ALL.iter().find(has_word) {
            parser.next_token();
            once(options.rights.iter().all(|(known, _)| known != right))?;
            options.rights.push((*right, next == right.word()));
        } else if words(parser, &["connection", "limit"]) {
            once(options.connections_max.is_none())?;
            let is_unlimited = parser.consume_token(&Token::Minus);
            let most = u32::try_from(parser.parse_literal_uint()?);
            let most =
                most.map_err(|_| refused(SqlState::NumericOutOfRange, "value out of range"))?;
            options.connections_max = Some((!is_unlimited).then_some(most));
        } else if words(parser, &["encrypted", "password"]) || words(parser, &["password"]) {
            once(options.password.is_none())?;
            options.password = Some(match parser.parse_keyword(Keyword::NULL) {
                true => None,
                false => Some(Secret(password(parser)?)),
            });
        } else if words(parser, &["valid", "until"]) {
            once(options.valid_until.is_none())?;
            options.valid_until = Some(parser.parse_literal_string()?);
        } else if words(parser, &["in", "role"]) || words(parser, &["in", "group"]) {
            once(options.in_roles.is_empty())?;
            options.in_roles = parser.parse_comma_separated(|p| p.parse_identifier())?;
        } else if ["in", "role", "admin", "user", "sysid"].contains(&&*next) {
            let what = format!("{} in a statement about a role", next.to_uppercase());
            return Err(ParseError::Refused(Failure::unsupported(what)));
        } else {
            return Ok(options);
        }
    }
}

/// A text in quotes: a word may be the next option.
fn password(parser: &mut Parser) -> ParseResult<String> {
    let next = parser.next_token();
    match next.token {
        Token::SingleQuotedString(text)
        | Token::EscapedStringLiteral(text)
        | Token::UnicodeStringLiteral(text) => Ok(text),
        Token::DollarQuotedString(text) => Ok(text.value),
        _ => Ok(parser.expected("a password in quotes", next)?),
    }
}

fn refused(code: SqlState, message: &str) -> ParseError {
    ParseError::Refused(Failure::new(code, message))
}

fn once(is_first: bool) -> ParseResult<()> {
    match is_first {
        true => Ok(()),
        false => Err(refused(
            SqlState::SyntaxError,
            "conflicting or redundant options",
        )),
    }
}
