//! Text to statements.
//!
//! The tokens of a text are capped and split at semicolons. Each statement keeps its slice of the text, which is its key
//! in the plan cache. Syntax errors get PostgreSQL's message and position.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;

use nodedb_types::quote::quoted;
use nodedb_types::{Failure, Result, SqlState, budget};
use sqlparser::ast;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use crate::dialect::NodeDialect;
use crate::grammar::{Grammar, ParseError, ParseResult, is};
use crate::rewrite::rewrite;
use crate::statement::cursor::CursorStatement;
use crate::statement::object::ObjectStatement;
use crate::statement::schema::SchemaStatement;
use crate::statement::setting::SettingStatement;
use crate::statement::transaction::Control;
use crate::statement::{self, Class, Syntax};
use crate::tokens::{LineStarts, tokenize};
use crate::{limits, query, unsupported};

pub use crate::statement::Statement;

/// How deep the parser may recurse; a nested parenthesis takes several levels. The depth that
/// users meet is `limits::STATEMENT_DEPTH_MAX`.
const PARSER_RECURSION_MAX: usize = 16 * nodedb_types::limits::STATEMENT_DEPTH_MAX;

/// Characters of a token that an error shows: it may be as long as the statement.
const TOKEN_CHARS_SHOWN: usize = 100;

/// One parsed statement, with its text and its position in the input.
#[derive(Debug, Clone)]
pub struct Parsed {
    /// The part of the input text that contains this statement.
    pub text: Arc<str>,
    /// Where this statement's text begins in the parsed SQL string, which may hold several statements. Counted in
    /// characters from 0.
    pub offset: u32,
    pub statement: Statement,
    /// The statement's entry in the table of supported statements.
    pub syntax: &'static Syntax,
    /// The memory reservation for the syntax tree, or `None` if the SQL text was short. Statements that were parsed
    /// together share it.
    pub memory: Option<Arc<TreeMemory>>,
    /// If the server built this statement itself, the names in it that must be tables and not views. Otherwise a user could
    /// replace such a table with a view, and make the server run the view's code (S3).
    pub tables: Vec<nodedb_types::RelationName>,
}

/// A memory reservation for the syntax trees parsed from one SQL text. Dropping it releases the reservation.
#[derive(Debug)]
pub struct TreeMemory {
    pub bytes: usize,
    pub charge: Box<dyn Any + Send + Sync>,
}

impl Parsed {
    /// Creates a `Parsed` for a query or write. `text` is the SQL text of just that statement.
    pub fn new(text: &str, statement: Statement) -> Parsed {
        Parsed {
            text: text.into(),
            offset: 0,
            statement,
            syntax: statement::QUERY,
            memory: None,
            tables: Vec::new(),
        }
    }

    /// Whether the statement makes any durable change.
    pub fn writes(&self) -> bool {
        let writes = |statement: &ast::Statement| match statement {
            ast::Statement::Query(query) => query::writes(query),
            // `EXPLAIN WHY`
            ast::Statement::Explain { .. } => false,
            _ => true,
        };
        match &self.statement {
            Statement::Sql(statement) => writes(statement),
            Statement::Explain { options, statement } => options.analyze && writes(statement),
            Statement::CopyTo(copy) => writes(&copy.query),
            Statement::Copy(_) | Statement::Publish(_) => true,
            _ => self.syntax.class == Class::Schema,
        }
    }

    /// Whether it matters which transaction the statement runs in. True for writes, queries that lock rows, `LISTEN` and
    /// `NOTIFY`, transaction control, and statements such as `EXECUTE` and `COPY` of a query that may run a write.
    pub fn acts(&self) -> bool {
        let locks = matches!(&self.statement, Statement::Sql(statement)
            if matches!(&**statement, ast::Statement::Query(query) if !query.locks.is_empty()));
        locks
            || self.writes()
            || matches!(self.statement, Statement::Notification(_))
            || matches!(&self.statement, Statement::CopyTo(copy) if copy.table.is_none())
            || matches!(self.syntax.class, Class::Transaction | Class::Prepared)
    }

    /// Whether the statement changes transactional session state, as `SET` and `SET LOCAL` do. If so, all statements
    /// sent together with it must run in one transaction.
    pub fn changes_session(&self) -> bool {
        match &self.statement {
            Statement::Setting(setting) => !matches!(
                **setting,
                SettingStatement::Show(_) | SettingStatement::Discard(_)
            ),
            Statement::Transaction(control) => matches!(
                control,
                Control::Set(_)
                    | Control::SetSnapshot(_)
                    | Control::SetSession(_)
                    | Control::SetConstraints { .. }
            ),
            Statement::Cursor(cursor) => {
                matches!(**cursor, CursorStatement::Declare { .. })
            }
            Statement::SetConfig(_) => true,
            _ => false,
        }
    }
}

/// Parses all statements in `text`. Returns an empty list if the text is blank.
///
/// Fails with 42601 and a position for a syntax error, with 0A000 for valid SQL that is not supported, and with 54000 or
/// 54001 if the text exceeds the [`limits`].
pub fn parse(text: &str) -> Result<Vec<Parsed>> {
    limits::check_length(text)?;
    budget::scope(|| statements(text))
}

fn statements(text: &str) -> Result<Vec<Parsed>> {
    let mut starts = LineStarts::new(text);
    let mut parsed = Vec::new();
    // Bytes and characters before the last statement.
    let (mut before, mut offset) = (0, 0);
    let mut rest = tokens(text)?.into_iter();
    while let Some(first) = rest.as_slice().first() {
        let from = starts.byte(first.span.start);
        let count = statement_length(rest.as_slice());
        let own: Vec<_> = match count {
            Some(count) => rest.by_ref().take(count).collect(),
            None => std::mem::take(&mut rest).collect(),
        };
        let end = rest.next();
        let to = end
            .as_ref()
            .map_or(text.len(), |end| starts.byte(end.span.start));
        if own.is_empty() {
            continue;
        }
        let source = Source { text, end };
        let (syntax, statement) = source.read(own, Vec::new(), statement::statement)?;
        // The text is a key of the plan cache, and white space beyond ASCII can be a name.
        let own = text[from..to].trim_ascii_end();
        offset += text[before..from].chars().count() as u32;
        before = from;
        parsed.push(Parsed {
            // What runs is shown and logged.
            text: match &statement {
                Statement::Schema(change)
                    if matches!(
                        **change,
                        SchemaStatement::Role(_)
                            | SchemaStatement::Object(
                                ObjectStatement::Webhook(_) | ObjectStatement::EndUser(_)
                            )
                    ) =>
                {
                    without_secrets(own).into()
                }
                Statement::Schema(change)
                    if matches!(**change, SchemaStatement::Object(ObjectStatement::Model(_))) =>
                {
                    match own.split_once('(') {
                        Some((start, _)) => format!("{start}( …").into(),
                        None => own.into(),
                    }
                }
                Statement::Schema(change)
                    if matches!(
                        **change,
                        SchemaStatement::Subscription(_)
                            | SchemaStatement::Object(ObjectStatement::Peer(_))
                    ) =>
                {
                    // However the URL is quoted, it has a colon.
                    match own.split_once(['\'', '$', ':']) {
                        Some((start, _)) => format!("{start}…").into(),
                        None => own.into(),
                    }
                }
                Statement::Do(_) => without_secrets(own).into(),
                _ => own.into(),
            },
            offset,
            statement,
            syntax,
            memory: None,
            tables: Vec::new(),
        });
    }
    Ok(parsed)
}

/// The tokens before the semicolon that ends the first statement. Those between `BEGIN ATOMIC` and its `END` do not.
fn statement_length(tokens: &[TokenWithSpan]) -> Option<usize> {
    let is_end = |token: &TokenWithSpan| token.token == Token::SemiColon;
    let first = tokens.iter().position(is_end)?;
    // The actions of a rule stand in parentheses.
    let mut words = tokens[..first].iter().take(4).skip(1).step_by(2);
    if is(&tokens[0].token, "create") && words.any(|own| is(&own.token, "rule")) {
        let mut depth = 0_usize;
        return tokens.iter().position(|own| {
            depth += usize::from(own.token == Token::LParen);
            depth = depth.saturating_sub(usize::from(own.token == Token::RParen));
            depth == 0 && is_end(own)
        });
    }
    let is_atomic =
        |pair: &[TokenWithSpan]| is(&pair[0].token, "begin") && is(&pair[1].token, "atomic");
    if !is(&tokens[0].token, "create") || !tokens[..first].windows(2).any(is_atomic) {
        return Some(first);
    }
    // No statement of such a body begins with END.
    let closes = |pair: &[TokenWithSpan]| {
        (is_end(&pair[0]) || is(&pair[0].token, "atomic")) && is(&pair[1].token, "end")
    };
    let end = tokens.windows(2).position(closes)? + 1;
    Some(end + tokens[end..].iter().position(is_end)?)
}

/// Fails with 22021 if a client's SQL text contains a NUL. Internal names and plans use it to stay out of a client's reach.
pub fn check_no_nul(text: &str) -> Result<()> {
    if text.contains('\0') {
        return Err(Failure::new(
            SqlState::CharacterNotInRepertoire,
            "invalid byte sequence for encoding \"UTF8\": 0x00",
        ));
    }
    Ok(())
}

/// Tokenizes a text, and fails if the tokens exceed the limits on nesting and operator chains.
pub(crate) fn tokens(text: &str) -> Result<Vec<TokenWithSpan>> {
    budget::spend(text.len());
    check_no_nul(text)?;
    let tokens =
        tokenize(text).map_err(|e| syntax(text, &e.message, position(text, e.location), None))?;
    limits::check_shape(&tokens)?;
    check_numbers(text, &tokens)?;
    Ok(tokens)
}

/// The SQL text that a list of tokens came from, for error messages.
#[derive(Default)]
pub(crate) struct Source<'a> {
    pub text: &'a str,
    /// The token that terminates the parsed input, such as a semicolon.
    pub end: Option<TokenWithSpan>,
}

impl Source<'_> {
    /// Parses all of `tokens` with one grammar rule. `trees` are the expressions that placeholder tokens stand for.
    pub(crate) fn read<T>(
        &self,
        tokens: Vec<TokenWithSpan>,
        trees: Vec<ast::Expr>,
        rule: impl FnOnce(&mut Parser) -> ParseResult<T>,
    ) -> Result<T> {
        let tokens = rewrite(tokens);
        let dialect = NodeDialect::limited(&tokens, trees);
        let mut parser = Parser::new(&dialect)
            .with_recursion_limit(PARSER_RECURSION_MAX)
            .with_tokens_with_locations(tokens);
        let failure = match rule(&mut parser) {
            Ok(tree) if parser.is_at_end() => return Ok(tree),
            Ok(_) => self.near(parser.peek_token_ref()),
            Err(ParseError::Grammar(error)) => self.failure(&parser, error),
            Err(ParseError::Refused(failure)) => return Err(failure),
        };
        Err(match failure.code() {
            SqlState::SyntaxError => unsupported::find(&parser.into_tokens()).unwrap_or(failure),
            _ => failure,
        })
    }

    fn near(&self, token: &TokenWithSpan) -> Failure {
        match token.token {
            Token::EOF => near(self.text, self.end.as_ref().unwrap_or(token)),
            _ => near(self.text, token),
        }
    }

    /// A parser's error says where it is only in its text, as `… at Line: 1, Column: 8`; without that
    /// it happened at the end or in front of the token that comes next.
    fn failure(&self, parser: &Parser, error: ParserError) -> Failure {
        let text = self.text;
        let message = match error {
            ParserError::RecursionLimitExceeded => {
                return Failure::new(
                    SqlState::StatementTooComplex,
                    "the statement is nested too deeply",
                );
            }
            ParserError::ParserError(message) | ParserError::TokenizerError(message) => message,
        };
        let location = message.rsplit_once(" at Line: ").and_then(|(_, place)| {
            let (line, column) = place.split_once(", Column: ")?;
            Some(Location {
                line: line.parse().ok()?,
                column: column.trim().parse().ok()?,
            })
        });
        let expected = message
            .strip_prefix("Expected: ")
            .and_then(|m| m.split_once(", found: "))
            .map(|(wanted, _)| format!("Expected {wanted}."));
        let failure = match location {
            Some(at) => {
                let found = token_at(parser, at);
                match found {
                    Some(token) => near(text, &token),
                    None => syntax(text, &message, position(text, at), None),
                }
            }
            None if message.ends_with("found: EOF") => self.near(&TokenWithSpan::new_eof()),
            None => self.near(parser.peek_token_ref()),
        };
        match expected {
            Some(expected) => failure.with_detail(expected),
            None if location.is_none() => failure.with_detail(message),
            None => failure,
        }
    }
}

/// 42601 for a word that touches a number: `10k` would otherwise be read as `10 AS k`. A reserved word is no alias,
/// so `a > 0and b` stays valid, and so do stored views that have it.
fn check_numbers(text: &str, tokens: &[TokenWithSpan]) -> Result<()> {
    let is_junk = |pair: &&[TokenWithSpan]| match (&pair[0].token, &pair[1].token) {
        (Token::Number(..), Token::Word(word)) => {
            let is_free = |name: String| quoted(&name) == name || !name.is_ascii();
            word.quote_style.is_none()
                && pair[0].span.end == pair[1].span.start
                && is_free(word.value.to_ascii_lowercase())
        }
        _ => false,
    };
    // The tokenizer reads `0x1F` as `X'1F'`, which is one character longer.
    let is_hexadecimal = |token: &&TokenWithSpan| {
        let (start, end) = (token.span.start, token.span.end);
        matches!(&token.token, Token::HexStringLiteral(digits)
            if start.line == end.line && start.column + 2 + digits.len() as u64 == end.column)
    };
    let number = tokens.windows(2).find(is_junk).map(|pair| &pair[0]);
    let Some(number) = number.or_else(|| tokens.iter().find(is_hexadecimal)) else {
        return Ok(());
    };
    let message = "trailing junk after numeric literal";
    Err(syntax(
        text,
        message,
        position(text, number.span.start),
        None,
    ))
}

/// Redacts a statement's text so that others may see it, by cutting it off before the first possible secret. Secrets
/// include a role's password, a webhook's URL and secret, a model's options, and the URL of a subscription or a peer.
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let find = |from: usize, word: &str| {
        let mut places = text.as_bytes()[from..].windows(word.len());
        let at = places.position(|place| place.eq_ignore_ascii_case(word.as_bytes()));
        at.map(|at| from + at + word.len())
    };
    let kinds = ["role", "user", "group"].iter();
    let about = kinds.filter_map(|kind| find(0, kind)).min();
    let password = about.and_then(|about| find(about, "password"));
    // Many URLs are secrets themselves.
    let is_in_word =
        |byte: Option<&u8>| byte.is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_');
    let webhook =
        std::iter::successors(find(0, "webhook"), |end| find(*end, "webhook")).find(|end| {
            let (before, after) = (
                &text.as_bytes()[..end - "webhook".len()],
                text.as_bytes().get(*end),
            );
            !is_in_word(before.last()) && !is_in_word(after)
        });
    let of_webhook = webhook
        .into_iter()
        .flat_map(|about| [find(about, "url"), find(about, "secret"), find(about, "'")]);
    // Columns and tables are often called "model", so only the words of these statements count.
    let statement_on = |kind: &str| {
        std::iter::successors(find(0, kind), |end| find(*end, kind)).find(|end| {
            let before = text[..end - kind.len()].trim_end().as_bytes();
            let ends_with = |word: &[u8]| {
                before[before.len().saturating_sub(word.len())..].eq_ignore_ascii_case(word)
            };
            let is_statement = ends_with(b"create") || ends_with(b"alter") || ends_with(b"*/");
            is_statement && !is_in_word(text.as_bytes().get(*end))
        })
    };
    let of_subscription = ["subscription", "peer"]
        .into_iter()
        .filter_map(statement_on)
        .flat_map(|about| [find(about, "connection"), find(about, "'")]);
    let of_model = statement_on("model")
        .into_iter()
        .flat_map(|about| [find(about, "("), find(about, "'")]);
    // Also in a statement whose first words are mistyped.
    let is_given = |end: &usize| {
        text[*end..]
            .trim_start()
            .trim_start_matches('=')
            .trim_start()
            .starts_with(['\'', '$'])
    };
    let key = std::iter::successors(find(0, "api_key"), |end| find(*end, "api_key")).find(is_given);
    // Such a URL is refused, but other systems take `s3://id:key@bucket`.
    let has_login = |end: &usize| {
        let is_of_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        text[*end..].trim_start_matches(is_of_name).starts_with(':')
    };
    let login = std::iter::successors(find(0, "s3://"), |end| find(*end, "s3://")).find(has_login);
    match of_webhook
        .chain(of_model)
        .chain(of_subscription)
        .chain([
            key,
            login,
            statement_on("auth").and_then(|about| find(about, "secret")),
        ])
        .chain([password, find(0, "whsec_")])
        .flatten()
        .min()
    {
        Some(end) => format!("{} …", &text[..end]).into(),
        None => text.into(),
    }
}

/// Returns the part of the SQL `text` that follows the first keyword `word` outside parentheses. Fails with 42601 if
/// there is no such keyword.
pub fn behind<'a>(text: &'a str, word: &str) -> Result<&'a str> {
    let tokens = budget::scope(|| Ok(tokenize(text).unwrap_or_default()))?;
    let (mut starts, mut depth) = (LineStarts::new(text), 0);
    for token in &tokens {
        match &token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            other if depth == 0 && is(other, word) => {
                return Ok(text[starts.byte(token.span.end)..].trim_ascii());
            }
            _ => {}
        }
    }
    let message = format!("there is no {}", word.to_uppercase());
    Err(Failure::new(SqlState::SyntaxError, message))
}

/// Finds the typed string literals in SQL text: `'a'::t`, `CAST('a' AS t)` and `t 'a'`. Returns
/// `(type name, string)` pairs, with the name in lower case. The search is approximate: it misses multi-word type
/// names, and takes any word before a string for a type.
pub fn typed_literals(text: &str) -> Vec<(String, String)> {
    let tokens = budget::scope(|| Ok(tokenize(text).unwrap_or_default())).unwrap_or_default();
    let tokens = Vec::from_iter(tokens.iter().map(|token| &token.token));
    let mut all = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let (Token::SingleQuotedString(string) | Token::EscapedStringLiteral(string)) = token
        else {
            continue;
        };
        let (before, after) = (&tokens[..at], &tokens[at + 1..]);
        let is_cast = match after.first() {
            Some(Token::DoubleColon) => true,
            Some(word) => {
                is(word, "as") && matches!(before, [.., cast, Token::LParen] if is(cast, "cast"))
            }
            None => false,
        };
        let name = match after.get(1..).filter(|_| is_cast) {
            Some([_, Token::LBracket, ..] | [_, Token::Period, _, Token::LBracket, ..]) => None,
            Some([_, Token::Period, name, ..] | [name, ..]) => Some(name),
            _ => before.last(),
        };
        if let Some(Token::Word(name)) = name {
            all.push((name.value.to_ascii_lowercase(), string.clone()));
        }
    }
    all
}

/// Parses a text that consists of one expression, such as a stored default.
pub fn expression(text: &str) -> Result<ast::Expr> {
    part(text, |parser| parser.expr())
}

/// The positions in a [`copied_expression`] have lines above this one, which no statement can reach.
const COPIED_LINE: u64 = 1 << 31;

/// Parses a stored expression that becomes a part of a client's statement, as with `LIKE`. Its operators are resolved
/// already, which [`is_copied`] tells by the position of an operand.
pub fn copied_expression(text: &str) -> Result<ast::Expr> {
    limits::check_length(text)?;
    budget::scope(|| {
        let mut tokens = tokens(text)?;
        for token in tokens.iter_mut().filter(|own| own.span.start.line > 0) {
            token.span.start.line += COPIED_LINE;
            token.span.end.line += COPIED_LINE;
        }
        Source { text, end: None }.read(tokens, Vec::new(), |parser| parser.expr())
    })
}

/// Whether a position lies in a [`copied_expression`].
pub fn is_copied(at: Location) -> bool {
    at.line > COPIED_LINE
}

/// Parses a comma-separated list of names, such as the value of an option.
pub fn names(text: &str) -> Result<Vec<ast::Ident>> {
    part(text, |parser| parser.list(Grammar::name))
}

/// Parses a text that consists of one query, such as a view's definition.
pub fn query(text: &str) -> Result<ast::Query> {
    part(text, |parser| Ok(*crate::select::query(parser)?))
}

pub(crate) fn part<T>(text: &str, rule: impl FnOnce(&mut Parser) -> ParseResult<T>) -> Result<T> {
    limits::check_length(text)?;
    budget::scope(|| Source { text, end: None }.read(tokens(text)?, Vec::new(), rule))
}

/// 1-based position in characters; `None` where the tokenizer knew none.
fn position(text: &str, at: Location) -> Option<u32> {
    if at.line == 0 {
        return None;
    }
    let byte = LineStarts::new(text).byte(at);
    Some(text[..byte].chars().count() as u32 + 1)
}

fn syntax(text: &str, message: &str, position: Option<u32>, near: Option<&str>) -> Failure {
    let message = match near {
        Some(near) => match near.char_indices().nth(TOKEN_CHARS_SHOWN) {
            Some((end, _)) => format!("syntax error at or near \"{}…\"", &near[..end]),
            None => format!("syntax error at or near \"{near}\""),
        },
        None if position.is_some_and(|p| p as usize > text.chars().count()) => {
            "syntax error at end of input".to_owned()
        }
        None => message.to_owned(),
    };
    let failure = Failure::new(SqlState::SyntaxError, message);
    match position {
        Some(position) => failure.at(position),
        None => failure,
    }
}

pub(crate) fn near(text: &str, token: &TokenWithSpan) -> Failure {
    match token.token {
        Token::EOF => Failure::new(SqlState::SyntaxError, "syntax error at end of input").at(text
            .chars()
            .count()
            as u32
            + 1),
        _ => syntax(
            text,
            "syntax error",
            position(text, token.span.start),
            Some(&token.token.to_string()),
        ),
    }
}

/// The token that starts at a location: the next one or one of the few read last.
fn token_at(parser: &Parser, at: Location) -> Option<TokenWithSpan> {
    let index = parser.get_current_index();
    let around = index.saturating_sub(8)..index + 8;
    around
        .map(|i| parser.token_at(i))
        .find(|t| t.span.start == at)
        .cloned()
}
