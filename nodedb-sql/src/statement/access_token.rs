//! `CREATE TOKEN`, `DROP TOKEN` and `SHOW TOKENS`.

use sqlparser::ast::Ident;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;

use crate::parse::{ParseResult, words};

/// A statement about access tokens. Without a role it means the session's own.
#[derive(Debug, Clone)]
pub enum TokenStatement {
    /// `CREATE TOKEN name [FOR role] VALID FOR 'interval'`.
    Create {
        name: Ident,
        role: Option<Ident>,
        valid_for: String,
    },
    /// `DROP TOKEN [IF EXISTS] name [FOR role]`.
    Drop {
        name: Ident,
        role: Option<Ident>,
        if_exists: bool,
    },
    /// `SHOW TOKENS`.
    Show,
}

/// Reads a statement about access tokens; `None` where another one stands.
pub(crate) fn access_token(parser: &mut Parser) -> ParseResult<Option<TokenStatement>> {
    if words(parser, &["create", "token"]) {
        let name = parser.parse_identifier()?;
        let role = role(parser)?;
        if !words(parser, &["valid", "for"]) {
            let next = parser.peek_token();
            return Ok(parser.expected("VALID FOR", next)?);
        }
        let valid_for = parser.parse_literal_string()?;
        return Ok(Some(TokenStatement::Create {
            name,
            role,
            valid_for,
        }));
    }
    if words(parser, &["drop", "token"]) {
        let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
        let name = parser.parse_identifier()?;
        let role = role(parser)?;
        return Ok(Some(TokenStatement::Drop {
            name,
            role,
            if_exists,
        }));
    }
    Ok(words(parser, &["show", "tokens"]).then_some(TokenStatement::Show))
}

fn role(parser: &mut Parser) -> ParseResult<Option<Ident>> {
    Ok(match words(parser, &["for"]) {
        true => Some(parser.parse_identifier()?),
        false => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Statement, parse};

    fn one(text: &str) -> TokenStatement {
        match parse(text).expect(text).remove(0).statement {
            Statement::AccessToken(statement) => *statement,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn statements_about_tokens() {
        assert!(matches!(
            one("CREATE TOKEN ci VALID FOR '30 days'"),
            TokenStatement::Create { name, role: None, valid_for }
                if name.value == "ci" && valid_for == "30 days"
        ));
        assert!(matches!(
            one("create token \"CI 2\" for ada valid for '1 year'"),
            TokenStatement::Create { name, role: Some(role), .. }
                if name.value == "CI 2" && role.value == "ada"
        ));
        assert!(matches!(
            one("DROP TOKEN ci"),
            TokenStatement::Drop {
                role: None,
                if_exists: false,
                ..
            }
        ));
        assert!(matches!(
            one("DROP TOKEN IF EXISTS ci FOR ada"),
            TokenStatement::Drop {
                role: Some(_),
                if_exists: true,
                ..
            }
        ));
        assert!(matches!(one("SHOW TOKENS"), TokenStatement::Show));
    }

    #[test]
    fn a_token_needs_an_end() {
        for text in [
            "CREATE TOKEN",
            "CREATE TOKEN ci",
            "CREATE TOKEN ci FOR ada",
            "CREATE TOKEN ci VALID FOR",
            "CREATE TOKEN ci VALID FOR 30",
            "CREATE TOKEN ci VALID FOR '30 days' FOR ada",
        ] {
            parse(text).expect_err(text);
        }
    }
}
