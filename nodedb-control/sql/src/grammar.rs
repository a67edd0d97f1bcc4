//! The steps from which the parsers of statements are made.
//!
//! A *phrase* is a string of lower-case words and the symbols `( ) , = . *`, separated by blanks: `"if not exists"`.

use nodedb_types::{Failure, SqlState, budget};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

/// The reason why a statement could not be parsed.
pub enum ParseError {
    /// The statement is not valid SQL.
    Grammar(ParserError),
    /// The statement is valid SQL, but it is unsupported or contradicts itself.
    Refused(Failure),
}

pub type ParseResult<T> = Result<T, ParseError>;

impl From<ParserError> for ParseError {
    fn from(error: ParserError) -> ParseError {
        ParseError::Grammar(error)
    }
}

impl From<Failure> for ParseError {
    fn from(failure: Failure) -> ParseError {
        ParseError::Refused(failure)
    }
}

/// Fails with 0A000: "`what` is not supported".
pub(crate) fn unsupported<T>(what: impl Into<String>) -> ParseResult<T> {
    Err(Failure::unsupported(what.into()).into())
}

/// Fails with the syntax error 42601 and the given message.
pub(crate) fn invalid<T>(message: impl Into<String>) -> ParseResult<T> {
    Err(Failure::new(SqlState::SyntaxError, message.into()).into())
}

/// Whether a token is the unquoted word or the symbol `wanted`.
pub(crate) fn is(token: &Token, wanted: &str) -> bool {
    budget::tick();
    match token {
        Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(wanted),
        Token::LParen => wanted == "(",
        Token::RParen => wanted == ")",
        Token::Comma => wanted == ",",
        Token::Eq => wanted == "=",
        Token::Period => wanted == ".",
        Token::Mul => wanted == "*",
        _ => false,
    }
}

/// Whether a token matches any entry in the space-separated list `words`.
pub(crate) fn is_any(token: &Token, words: &str) -> bool {
    // Most tokens are no words, and the lists can be long.
    let is_plain = matches!(token, Token::Word(word) if word.quote_style.is_none())
        || matches!(
            token,
            Token::LParen | Token::RParen | Token::Comma | Token::Eq | Token::Period | Token::Mul
        );
    is_plain && words.split(' ').any(|word| is(token, word))
}

/// The basic parsing operations over the tokens of one statement. The tokens contain no white space.
pub(crate) trait Grammar: Sized {
    /// Peeks at the token `skipped` positions ahead. 0 is the next token.
    fn ahead(&self, skipped: usize) -> &Token;

    fn skip(&mut self);

    /// Fails with a syntax error at the next token. `expected` describes what should have come there.
    fn unexpected<T>(&self, expected: &str) -> ParseResult<T>;

    fn name(&mut self) -> ParseResult<Ident>;

    fn expr(&mut self) -> ParseResult<Expr>;

    /// Whether the next tokens match `phrase`, a space-separated sequence of words and symbols. Consumes nothing.
    fn sees(&self, phrase: &str) -> bool {
        let mut words = phrase.split(' ').enumerate();
        words.all(|(at, word)| is(self.ahead(at), word))
    }

    /// Consumes the space-separated words of `phrase` if they come next, and returns whether they did.
    fn eat(&mut self, phrase: &str) -> bool {
        let is_next = self.sees(phrase);
        if is_next {
            phrase.split(' ').for_each(|_| self.skip());
        }
        is_next
    }

    /// Consumes the space-separated words of `phrase`. Fails with a syntax error at the first word that does not match.
    fn need(&mut self, phrase: &str) -> ParseResult<()> {
        match phrase.split(' ').find(|word| !self.eat(word)) {
            Some(missing) => self.unexpected(&missing.to_uppercase()),
            None => Ok(()),
        }
    }

    /// Consumes `word`, also if it is in quotes. PostgreSQL's grammar takes some of its fixed words as names.
    fn eat_name(&mut self, word: &str) -> bool {
        let is_next =
            matches!(self.ahead(0), Token::Word(own) if own.value.eq_ignore_ascii_case(word));
        if is_next {
            self.skip();
        }
        is_next
    }

    /// Consumes the first phrase in `choices` that matches the next tokens, and returns the value paired with it.
    fn choose<T: Copy>(&mut self, choices: &[(&str, T)]) -> Option<T> {
        let found = choices.iter().find(|(phrase, _)| self.eat(phrase));
        found.map(|(_, value)| *value)
    }

    /// Fails with 0A000 if one of `phrases` comes next. `place` is appended to the phrase in the message, as in `" in
    /// CREATE TABLE"`.
    fn refuse(&self, phrases: &[&str], place: &str) -> ParseResult<()> {
        match phrases.iter().find(|phrase| self.sees(phrase)) {
            Some(phrase) => {
                let words = phrase.trim_end_matches(" (").to_uppercase();
                unsupported(format!("{words}{place}"))
            }
            None => Ok(()),
        }
    }

    fn is_at_end(&self) -> bool {
        *self.ahead(0) == Token::EOF
    }

    /// Parses a name that may be qualified with a schema.
    fn qualified_name(&mut self) -> ParseResult<ObjectName> {
        self.name_parts().map(ObjectName::from)
    }

    /// Parses names that are separated by periods.
    fn name_parts(&mut self) -> ParseResult<Vec<Ident>> {
        let mut parts = vec![self.name()?];
        while self.eat(".") {
            parts.push(self.name()?);
        }
        Ok(parts)
    }

    /// Parses `name ON table`.
    fn name_on_table(&mut self) -> ParseResult<(Ident, ObjectName)> {
        let name = self.name()?;
        self.need("on")?;
        Ok((name, self.qualified_name()?))
    }

    /// Parses `[ONLY] name [*]` or `ONLY (name)`, and returns the name and whether `ONLY` was given.
    fn table_name(&mut self) -> ParseResult<(ObjectName, bool)> {
        let is_only = self.eat("only");
        if is_only && self.sees("(") {
            return Ok((self.in_parentheses(Self::qualified_name)?, true));
        }
        let name = self.qualified_name()?;
        self.eat("*");
        Ok((name, is_only))
    }

    fn string(&mut self) -> ParseResult<String> {
        let Token::SingleQuotedString(text) = self.ahead(0) else {
            return self.unexpected("a string");
        };
        let text = text.clone();
        self.skip();
        Ok(text)
    }

    /// Consumes a number and returns its text, including any minus sign. Returns `None` if no number comes next.
    fn number(&mut self) -> Option<String> {
        let (number, tokens) = match (self.ahead(0), self.ahead(1)) {
            (Token::Number(digits, _), _) => (digits.clone(), 1),
            (Token::Plus, Token::Number(digits, _)) => (digits.clone(), 2),
            (Token::Minus, Token::Number(digits, _)) => (format!("-{digits}"), 2),
            _ => return None,
        };
        (0..tokens).for_each(|_| self.skip());
        Some(number)
    }

    /// Parses an optional `CASCADE` or `RESTRICT`. Returns true for `CASCADE`.
    fn cascade(&mut self) -> bool {
        self.choose(&[("cascade", true), ("restrict", false)]) == Some(true)
    }

    /// Parses one or more comma-separated items, calling `item` for each.
    fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn in_parentheses<T>(
        &mut self,
        inner: impl FnOnce(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<T> {
        self.need("(")?;
        let inner = inner(self)?;
        self.need(")")?;
        Ok(inner)
    }

    /// Parses a list of names in parentheses: `(name, …)`.
    fn names(&mut self) -> ParseResult<Vec<Ident>> {
        self.in_parentheses(|parser| parser.list(Self::name))
    }

    /// Parses an optional list of names in parentheses. Returns an empty list if there is none.
    fn optional_names(&mut self) -> ParseResult<Vec<Ident>> {
        if self.sees("(") {
            self.names()
        } else {
            Ok(Vec::new())
        }
    }

    /// If `phrase` comes next, consumes it and parses the rest with `clause`. Otherwise returns `None`.
    fn after<T>(
        &mut self,
        phrase: &str,
        clause: impl FnOnce(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Option<T>> {
        self.eat(phrase).then(|| clause(self)).transpose()
    }
}

/// The steps that need the positions of tokens.
pub(crate) trait Keywords {
    /// Consumes the word or symbol `word` and returns its token, as sqlparser's nodes keep their keywords.
    fn keyword(&mut self, word: &str) -> ParseResult<AttachedToken>;
}

impl Keywords for Parser<'_> {
    fn keyword(&mut self, word: &str) -> ParseResult<AttachedToken> {
        let token = self.peek_token();
        self.need(word)?;
        Ok(token.into())
    }
}

impl Grammar for Parser<'_> {
    fn ahead(&self, skipped: usize) -> &Token {
        &self.token_at(self.index() + skipped).token
    }

    fn skip(&mut self) {
        self.advance_token();
    }

    fn unexpected<T>(&self, expected: &str) -> ParseResult<T> {
        Ok(self.expected_ref(expected, self.peek_token_ref())?)
    }

    fn name(&mut self) -> ParseResult<Ident> {
        match self.ahead(0) {
            Token::Word(_) => Ok(self.parse_identifier()?),
            _ => self.unexpected("a name"),
        }
    }

    fn expr(&mut self) -> ParseResult<Expr> {
        Ok(self.parse_expr()?)
    }
}

/// Converts a result of our grammar for a hook of sqlparser. A hook can return only syntax errors, so a refusal ends the
/// whole parse.
pub(crate) fn for_hook<T>(result: ParseResult<T>) -> Result<T, ParserError> {
    result.map_err(|error| match error {
        ParseError::Grammar(error) => error,
        ParseError::Refused(failure) => {
            let message = failure.message().to_owned();
            budget::fail(failure);
            ParserError::ParserError(message)
        }
    })
}
