//! Text to statements.
//!
//! The text is tokenised ([`crate::tokens`]); the tokens are capped ([`crate::limits`]), cut at semicolons by
//! the parser itself, and each statement keeps its slice of the text, which is its key in the plan
//! cache and what positions of errors count from. What PostgreSQL's grammar does not have
//! (`CREATE COLLECTION`, `CREATE CHANGE STREAM`, `BACKUP TO`, `CHECK COLLECTION`, `CHECK AUDIT`, `SHOW JOBS`) is
//! parsed here from the same tokens, and so is what sqlparser knows other options of: reads of change streams in
//! [`crate::statement::stream`], COPY in [`crate::statement::copy`], transactions in [`crate::statement::transaction`], sequences in
//! [`crate::statement::sequence`]. All else is
//! sqlparser's.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;

use crate::extension::BEFORE_EXPRESSION;
use nodedb_types::budget;
use nodedb_types::quote::quoted;
use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast;
use sqlparser::ast::helpers::stmt_create_table::CreateTableBuilder;
use sqlparser::keywords::Keyword;
use sqlparser::parser::{IsOptional, Parser, ParserError};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use crate::dialect::NodeDialect;
use crate::limits;
use crate::spelling::{is_word, respell};
use crate::statement::access_token::{TokenStatement, access_token};
use crate::statement::comment::{Comment, comment};
use crate::statement::copy::{CopyFrom, CopyTo, copy};
use crate::statement::cursor::{CursorStatement, PreparedStatement, cursor, prepared};
use crate::statement::grant::{GrantStatement, grant};
use crate::statement::policy::{PolicyStatement, policy};
use crate::statement::role::{RoleStatement, role};
use crate::statement::sequence::{SequenceStatement, sequence};
use crate::statement::setting::{SetConfig, set_config};
use crate::statement::stream::{StreamRead, is_stream_read, read_stream};
use crate::statement::transaction::{Control, control};
use crate::tokens::{LineStarts, tokenize};

/// How deep the parser may recurse; a nested parenthesis takes several levels. The depth that
/// users meet is `limits::STATEMENT_DEPTH_MAX`.
const PARSER_RECURSION_MAX: usize = 16 * nodedb_types::limits::STATEMENT_DEPTH_MAX;

/// Characters of a token that an error shows: it may be as long as the statement.
const TOKEN_CHARS_SHOWN: usize = 100;

/// One statement and where it stood.
#[derive(Debug, Clone)]
pub struct Parsed {
    /// The statement's own slice of the text.
    pub text: Arc<str>,
    /// Characters of the whole text before [`Parsed::text`].
    pub offset: u32,
    pub statement: Statement,
    /// Of the trees of a long text, shared by its statements.
    pub memory: Option<Arc<TreeMemory>>,
}

/// The memory that trees take, and what releases its accounting when they are dropped.
#[derive(Debug)]
pub struct TreeMemory {
    pub bytes: usize,
    pub charge: Box<dyn Any + Send + Sync>,
}

impl Parsed {
    /// A statement that is the whole of its text.
    pub fn new(text: &str, statement: Statement) -> Parsed {
        Parsed {
            text: text.into(),
            offset: 0,
            statement,
            memory: None,
        }
    }
}

/// A statement as it is told apart by its grammar.
#[derive(Debug, Clone)]
pub enum Statement {
    /// PostgreSQL's own grammar.
    Sql(Box<ast::Statement>),
    /// `CREATE CHANGE STREAM [IF NOT EXISTS] name ON collection [WITH (retention_bytes = n)]`.
    CreateStream {
        name: ast::Ident,
        collection: ast::ObjectName,
        if_not_exists: bool,
        options: Vec<ast::SqlOption>,
    },
    /// `DROP CHANGE STREAM [IF EXISTS] name [, …]`.
    DropStream {
        names: Vec<ast::Ident>,
        if_exists: bool,
    },
    /// `SELECT columns FROM STREAM name [SINCE ts] [LIMIT n]`.
    ReadStream(Box<StreamRead>),
    /// `COPY collection FROM STDIN`.
    Copy(Box<CopyFrom>),
    /// `COPY … TO STDOUT`.
    CopyTo(Box<CopyTo>),
    /// `CREATE SEQUENCE` and `ALTER SEQUENCE`.
    Sequence(Box<SequenceStatement>),
    /// `COMMENT ON … IS …`.
    Comment(Box<Comment>),
    /// `CREATE`, `ALTER` and `DROP` of roles.
    Role(Box<RoleStatement>),
    /// `GRANT`, `REVOKE` and what else is about owners and privileges.
    Grant(Box<GrantStatement>),
    /// `CREATE TOKEN`, `DROP TOKEN` and `SHOW TOKENS`.
    AccessToken(Box<TokenStatement>),
    /// `CREATE`, `ALTER` and `DROP POLICY`.
    Policy(Box<PolicyStatement>),
    /// `SELECT set_config(…)`.
    SetConfig(Box<SetConfig>),
    /// `DECLARE`, `FETCH`, `MOVE` and `CLOSE`.
    Cursor(Box<CursorStatement>),
    /// `PREPARE` and `EXECUTE`.
    Prepared(Box<PreparedStatement>),
    /// `BEGIN`, `COMMIT` and their like.
    Transaction(Control),
    /// `VACUUM` or `ANALYZE` of these tables; none stands for all.
    Maintain {
        is_vacuum: bool,
        tables: Vec<ast::ObjectName>,
    },
    /// `BACKUP TO 'directory'`.
    Backup { directory: String },
    /// `CHECK COLLECTION name`.
    Check { collection: ast::ObjectName },
    /// `CHECK AUDIT`.
    CheckAudit,
    /// `SHOW JOBS`.
    ShowJobs,
    /// `SHOW COLLECTIONS`.
    ShowCollections,
    /// `SHOW [CHANGE] STREAMS`.
    ShowStreams,
    /// `DESCRIBE name`.
    Describe { collection: ast::ObjectName },
}

impl Statement {
    /// Whether it matters to it, or to others, which transaction it is part of: it writes, locks, or
    /// begins or ends one.
    pub fn acts(&self) -> bool {
        let locks = matches!(
            self,
            Statement::Sql(statement)
                if matches!(&**statement, ast::Statement::Query(query) if !query.locks.is_empty())
        );
        // What was prepared may write.
        let is_prepared = matches!(self, Statement::Prepared(_));
        locks || is_prepared || self.writes() || matches!(self, Statement::Transaction(_))
    }

    /// Whether it changes anything durable.
    pub fn writes(&self) -> bool {
        match self {
            Statement::Sql(statement) => match &**statement {
                ast::Statement::Insert(_)
                | ast::Statement::Update(_)
                | ast::Statement::Delete(_)
                | ast::Statement::Merge(_)
                | ast::Statement::CreateTable(_)
                | ast::Statement::CreateSchema { .. }
                | ast::Statement::CreateIndex(_)
                | ast::Statement::CreateView(_)
                | ast::Statement::AlterTable(_)
                | ast::Statement::AlterIndex { .. }
                | ast::Statement::Truncate(_)
                | ast::Statement::Lock(_)
                | ast::Statement::Drop { .. } => true,
                ast::Statement::Query(query) => crate::query::writes(query),
                ast::Statement::Explain {
                    statement, analyze, ..
                } => match &**statement {
                    ast::Statement::Query(query) => *analyze && crate::query::writes(query),
                    // It is never run.
                    ast::Statement::AlterTable(_) => false,
                    _ => *analyze,
                },
                _ => false,
            },
            Statement::CreateStream { .. }
            | Statement::DropStream { .. }
            | Statement::Sequence(_)
            | Statement::Comment(_)
            | Statement::Role(_)
            | Statement::Grant(_)
            | Statement::Policy(_)
            | Statement::Copy(_) => true,
            Statement::AccessToken(token) => !matches!(**token, TokenStatement::Show),
            Statement::ReadStream(_)
            | Statement::SetConfig(_)
            | Statement::CopyTo(_)
            | Statement::Transaction(_)
            | Statement::Cursor(_)
            | Statement::Prepared(_)
            | Statement::Maintain { .. }
            | Statement::Backup { .. }
            | Statement::Check { .. }
            | Statement::CheckAudit
            | Statement::ShowJobs
            | Statement::ShowStreams
            | Statement::ShowCollections
            | Statement::Describe { .. } => false,
        }
    }
}

/// Every statement of `text`; none when it is blank.
pub fn parse(text: &str) -> Result<Vec<Parsed>> {
    limits::check_length(text)?;
    budget::scope(|| statements(text))
}

fn statements(text: &str) -> Result<Vec<Parsed>> {
    budget::spend(text.len());
    if text.contains('\0') {
        return Err(Failure::new(
            SqlState::CharacterNotInRepertoire,
            "invalid byte sequence for encoding \"UTF8\": 0x00",
        ));
    }
    let tokens =
        tokenize(text).map_err(|e| syntax(text, &e.message, position(text, e.location), None))?;
    limits::check_shape(&tokens)?;
    check_numbers(text, &tokens)?;
    let tokens = respell(tokens);
    let mut starts = LineStarts::new(text);
    let dialect = NodeDialect::limited(tokens.len());
    let mut parser = Parser::new(&dialect)
        .with_recursion_limit(PARSER_RECURSION_MAX)
        .with_tokens_with_locations(tokens);
    let mut parsed = Vec::new();
    // Bytes and characters before the last statement.
    let (mut before, mut offset) = (0, 0);
    loop {
        while parser.consume_token(&Token::SemiColon) {}
        let first = parser.peek_token_ref().clone();
        if first.token == Token::EOF {
            return Ok(parsed);
        }
        let from = starts.byte(first.span.start);
        let statement = parse_one(&mut parser).map_err(|wrong| match wrong {
            ParseError::Grammar(error) => failure(text, &parser, error),
            ParseError::Refused(failure) => failure,
        })?;
        let end = parser.peek_token_ref().clone();
        if !matches!(end.token, Token::SemiColon | Token::EOF) {
            return Err(near(text, &end));
        }
        let to = match end.token {
            Token::EOF => text.len(),
            _ => starts.byte(end.span.start),
        };
        let own = text[from..to].trim_end();
        offset += text[before..from].chars().count() as u32;
        before = from;
        budget::tick();
        parsed.push(Parsed {
            // What runs is shown and logged.
            text: match statement {
                Statement::Role(_) => without_secrets(own).into(),
                _ => own.into(),
            },
            offset,
            statement,
            memory: None,
        });
    }
}

/// The statement of a template. `trees` fill the holes among its tokens.
pub(crate) fn built(tokens: Vec<TokenWithSpan>, trees: Vec<ast::Expr>) -> Result<Statement> {
    budget::scope(|| {
        let tokens = respell(tokens);
        let mut dialect = NodeDialect::limited(tokens.len());
        dialect.1 = trees;
        let mut parser = Parser::new(&dialect)
            .with_recursion_limit(PARSER_RECURSION_MAX)
            .with_tokens_with_locations(tokens);
        let statement = parse_one(&mut parser).map_err(|error| match error {
            ParseError::Grammar(error) => failure("", &parser, error),
            ParseError::Refused(failure) => failure,
        })?;
        match &parser.peek_token_ref().token {
            Token::EOF => Ok(statement),
            _ => Err(near("", parser.peek_token_ref())),
        }
    })
}

/// 42601 for a word that touches a number: `10k` would otherwise be read as `10 AS k`. A reserved word is no alias,
/// so `a > 0and b` stays valid, and so do stored views that have it.
fn check_numbers(text: &str, tokens: &[TokenWithSpan]) -> Result<()> {
    let is_junk = |pair: &&[TokenWithSpan]| match (&pair[0].token, &pair[1].token) {
        (Token::Number(..), Token::Word(word)) => {
            let is_free = |name: String| quoted(&name) == name || !name.is_ascii();
            word.quote_style.is_none()
                && pair[0].span.end == pair[1].span.start
                && is_free(word.value.to_lowercase())
        }
        _ => false,
    };
    let Some(pair) = tokens.windows(2).find(is_junk) else {
        return Ok(());
    };
    let message = "trailing junk after numeric literal";
    Err(syntax(
        text,
        message,
        position(text, pair[0].span.start),
        None,
    ))
}

/// A statement as others may see it: what stands behind the word `password` is left out where the statement may
/// be about a role.
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let find = |from: usize, word: &str| {
        let mut places = text.as_bytes()[from..].windows(word.len());
        let at = places.position(|place| place.eq_ignore_ascii_case(word.as_bytes()));
        at.map(|at| from + at + word.len())
    };
    let kinds = ["role", "user", "group"].iter();
    let about = kinds.filter_map(|kind| find(0, kind)).min();
    match about.and_then(|about| find(about, "password")) {
        Some(end) => format!("{} …", &text[..end]).into(),
        None => text.into(),
    }
}

/// The one statement of a text that was made here.
pub fn one(text: &str) -> Result<ast::Statement> {
    match parse(text)?.pop().map(|parsed| parsed.statement) {
        Some(Statement::Sql(statement)) => Ok(*statement),
        _ => Err(Failure::internal("a statement parsed as something else")),
    }
}

/// What stands behind the first `AS` of a statement that is in no parentheses, or behind another word.
pub fn behind<'a>(text: &'a str, wanted: &str) -> Result<&'a str> {
    let tokens = budget::scope(|| Ok(tokenize(text).unwrap_or_default()))?;
    let (mut starts, mut depth) = (LineStarts::new(text), 0);
    for token in &tokens {
        match &token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            word if depth == 0 && is_word(word, wanted) => {
                return Ok(text[starts.byte(token.span.end)..].trim());
            }
            _ => {}
        }
    }
    let message = format!("there is no {}", wanted.to_uppercase());
    Err(Failure::new(SqlState::SyntaxError, message))
}

/// An expression that stands alone.
pub fn expression(text: &str) -> Result<ast::Expr> {
    let parsed = parse(&format!("{BEFORE_EXPRESSION}{text}"))?;
    let bad = || {
        Failure::new(
            SqlState::SyntaxError,
            format!("\"{text}\" is no expression"),
        )
    };
    let [one] = &parsed[..] else {
        return Err(bad());
    };
    if let Statement::Sql(statement) = &one.statement
        && let ast::Statement::Query(query) = &**statement
        && let ast::SetExpr::Select(select) = &*query.body
        && let [ast::SelectItem::UnnamedExpr(expression)] = &select.projection[..]
    {
        return Ok(expression.clone());
    }
    Err(bad())
}

/// Why a statement was not understood.
pub(super) enum ParseError {
    Grammar(ParserError),
    /// It was understood, and is not supported.
    Refused(Failure),
}

impl From<ParserError> for ParseError {
    fn from(error: ParserError) -> ParseError {
        ParseError::Grammar(error)
    }
}

pub(super) type ParseResult<T> = std::result::Result<T, ParseError>;

/// True when the next tokens are these unquoted words; they are consumed then.
pub(super) fn words(parser: &mut Parser, wanted: &[&str]) -> bool {
    for (i, word) in wanted.iter().enumerate() {
        if !is_word(&parser.peek_nth_token_ref(i).token, word) {
            return false;
        }
    }
    for _ in wanted {
        parser.next_token();
    }
    true
}

pub(super) fn parse_one(parser: &mut Parser) -> ParseResult<Statement> {
    if words(parser, &["create", "change", "stream"]) {
        return create_stream(parser);
    }
    if words(parser, &["drop", "change", "stream"]) {
        let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
        let names = parser.parse_comma_separated(|p| p.parse_identifier())?;
        return Ok(Statement::DropStream { names, if_exists });
    }
    if let Some(control) = control(parser)? {
        return Ok(Statement::Transaction(control));
    }
    if let Some(grant) = grant(parser)? {
        return Ok(Statement::Grant(Box::new(grant)));
    }
    if let Some(sequence) = sequence(parser)? {
        return Ok(Statement::Sequence(Box::new(sequence)));
    }
    if let Some(comment) = comment(parser)? {
        return Ok(Statement::Comment(Box::new(comment)));
    }
    if let Some(role) = role(parser)? {
        return Ok(Statement::Role(Box::new(role)));
    }
    if let Some(token) = access_token(parser)? {
        return Ok(Statement::AccessToken(Box::new(token)));
    }
    if let Some(policy) = policy(parser)? {
        return Ok(Statement::Policy(Box::new(policy)));
    }
    if let Some(cursor) = cursor(parser)? {
        return Ok(Statement::Cursor(Box::new(cursor)));
    }
    if let Some(prepared) = prepared(parser)? {
        return Ok(Statement::Prepared(Box::new(prepared)));
    }
    if words(parser, &["copy"]) {
        return copy(parser);
    }
    if words(parser, &["backup", "to"]) {
        let directory = parser.parse_literal_string()?;
        return Ok(Statement::Backup { directory });
    }
    if words(parser, &["check", "collection"]) || words(parser, &["check", "table"]) {
        let collection = parser.parse_object_name(false)?;
        return Ok(Statement::Check { collection });
    }
    if words(parser, &["check", "audit"]) {
        return Ok(Statement::CheckAudit);
    }
    if words(parser, &["vacuum"]) {
        return maintain(parser, true);
    }
    if words(parser, &["analyze"]) || words(parser, &["analyse"]) {
        return maintain(parser, false);
    }
    if words(parser, &["show", "jobs"]) {
        return Ok(Statement::ShowJobs);
    }
    if words(parser, &["show", "collections"]) {
        return Ok(Statement::ShowCollections);
    }
    if words(parser, &["show", "streams"]) || words(parser, &["show", "change", "streams"]) {
        return Ok(Statement::ShowStreams);
    }
    if words(parser, &["describe"]) || words(parser, &["desc"]) {
        let _ = parser.parse_keyword(Keyword::TABLE) || words(parser, &["collection"]);
        let collection = parser.parse_object_name(false)?;
        return Ok(Statement::Describe { collection });
    }
    if is_stream_read(parser) {
        return Ok(Statement::ReadStream(Box::new(read_stream(parser)?)));
    }
    let statement = into_table(parser.parse_statement()?);
    if let Some(settings) = set_config(&statement) {
        return Ok(Statement::SetConfig(Box::new(settings)));
    }
    Ok(Statement::Sql(Box::new(statement)))
}

/// `SELECT … INTO t` is `CREATE TABLE t AS SELECT …`.
fn into_table(mut statement: ast::Statement) -> ast::Statement {
    let ast::Statement::Query(query) = &mut statement else {
        return statement;
    };
    // Of several queries the first one says it.
    let mut first = &mut *query.body;
    while let ast::SetExpr::SetOperation { left, .. } = first {
        first = left;
    }
    let ast::SetExpr::Select(select) = first else {
        return statement;
    };
    match select.into.take() {
        Some(ast::SelectInto {
            temporary, name, ..
        }) => CreateTableBuilder::new(name)
            .temporary(temporary)
            .query(Some(query.clone()))
            .build()
            .into(),
        None => statement,
    }
}

/// What follows `VACUUM` or `ANALYZE`: options, then tables, each with columns or without.
fn maintain(parser: &mut Parser, is_vacuum: bool) -> ParseResult<Statement> {
    let mut tables = Vec::new();
    let has_list = parser.consume_token(&Token::LParen);
    if has_list {
        // Each is a word, with a value or without.
        while !parser.consume_token(&Token::RParen) {
            let next = parser.next_token();
            if !matches!(
                next.token,
                Token::Word(_) | Token::Number(..) | Token::Comma
            ) {
                return Ok(parser.expected("an option", next)?);
            }
        }
    }
    let old = ["full", "freeze", "verbose", "analyze", "analyse"];
    while !has_list && old.iter().any(|word| words(parser, &[word])) {}
    while matches!(parser.peek_token_ref().token, Token::Word(_)) {
        tables.push(parser.parse_object_name(false)?);
        parser.parse_parenthesized_column_list(IsOptional::Optional, false)?;
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    Ok(Statement::Maintain { is_vacuum, tables })
}

fn create_stream(parser: &mut Parser) -> ParseResult<Statement> {
    let if_not_exists = parser.parse_keywords(&[Keyword::IF, Keyword::NOT, Keyword::EXISTS]);
    let name = parser.parse_identifier()?;
    parser.expect_keyword(Keyword::ON)?;
    let collection = parser.parse_object_name(false)?;
    let options = parser.parse_options(Keyword::WITH)?;
    Ok(Statement::CreateStream {
        name,
        collection,
        if_not_exists,
        options,
    })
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

fn near(text: &str, token: &TokenWithSpan) -> Failure {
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

/// A parser's error says where it is only in its text, as `… at Line: 1, Column: 8`; without that
/// it happened at the end or in front of the token that comes next.
fn failure(text: &str, parser: &Parser, error: ParserError) -> Failure {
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
        .map(|(wanted, _)| format!("expected {wanted}"));
    let failure = match location {
        Some(at) => {
            let found = token_at(parser, at);
            match found {
                Some(token) => near(text, &token),
                None => syntax(text, &message, position(text, at), None),
            }
        }
        None => near(text, parser.peek_token_ref()),
    };
    match expected {
        Some(expected) => failure.with_detail(expected),
        None if location.is_none() => failure.with_detail(message),
        None => failure,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_keep_their_slices() {
        let all = parse(" SELECT 1;;\n -- note\n CREATE COLLECTION t (a int) ; ").expect("parses");
        assert_eq!(all.len(), 2);
        assert_eq!(&*all[0].text, "SELECT 1");
        assert_eq!(all[0].offset, 1);
        assert_eq!(&*all[1].text, "CREATE COLLECTION t (a int)");
        assert!(matches!(
            &all[1].statement,
            Statement::Sql(s) if matches!(**s, ast::Statement::CreateTable(_))
        ));
        assert!(parse(" ; -- nothing\n").expect("parses").is_empty());
    }

    #[test]
    fn syntax_errors_say_where() {
        let error = parse("SELECT 1 +").expect_err("incomplete");
        assert_eq!(error.code(), SqlState::SyntaxError);
        assert_eq!(error.position(), Some(11), "{error:?}");
        let error = parse("SELECT\n 1 FROM ) t").expect_err("no table");
        assert_eq!(error.message(), "syntax error at or near \")\"");
        assert_eq!(error.position(), Some(16));
        let error = parse("SELEC 1").expect_err("a slip");
        assert_eq!(error.message(), "syntax error at or near \"SELEC\"");
        assert_eq!(error.position(), Some(1));
        let error = parse(&"x".repeat(10_000)).expect_err("no statement");
        assert!(error.message().len() < 200, "{error}");
        let error = parse("SELECT 'é' 'x").expect_err("unterminated");
        assert_eq!(error.code(), SqlState::SyntaxError);
    }

    #[test]
    fn our_own_statements_parse() {
        let one = |text: &str| parse(text).expect(text).remove(0).statement;
        assert!(matches!(
            one("CREATE CHANGE STREAM IF NOT EXISTS s ON c WITH (retention_bytes = 5)"),
            Statement::CreateStream { if_not_exists: true, options, .. } if options.len() == 1
        ));
        assert!(matches!(one("check collection c"), Statement::Check { .. }));
        assert!(matches!(one("CHECK AUDIT"), Statement::CheckAudit));
        assert!(matches!(
            one("BACKUP TO '/var/backups/it''s'"),
            Statement::Backup { directory } if directory == "/var/backups/it's"
        ));
        assert!(matches!(one("SHOW JOBS"), Statement::ShowJobs));
        for streams in ["SHOW STREAMS", "show change streams"] {
            assert!(matches!(one(streams), Statement::ShowStreams));
        }
        assert!(matches!(one("DESCRIBE t"), Statement::Describe { .. }));
        assert!(matches!(
            one("DROP CHANGE STREAM a, b"),
            Statement::DropStream { names, if_exists: false } if names.len() == 2
        ));
    }

    #[test]
    fn deep_and_long_texts_are_refused_or_parsed_but_never_overflow() {
        let run = || {
            let deep = format!("SELECT {}1{}", "(".repeat(250), ")".repeat(250));
            parse(&deep).expect("within the limit");
            parse(&format!("SELECT {}", "(".repeat(100_000))).expect_err("too deep");
            let long = vec!["1"; 10_000].join("+");
            parse(&format!("SELECT {long}")).expect("within the limit");
        };
        std::thread::Builder::new()
            .stack_size(256 << 20)
            .spawn(run)
            .expect("thread")
            .join()
            .expect("no overflow");
    }
}
