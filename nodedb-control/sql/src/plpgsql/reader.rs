//! The state of the parser: tokens, names in scope, and the steps so far. Also cuts embedded SQL out of a body.

use std::ops::Range;
use std::sync::Arc;

use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast::{Expr, Ident};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::{
    Access, Action, Body, Declaration, Embedded, Name, Signature, Slot, SqlId, Step, Target, Type,
};
use crate::grammar::{Grammar, ParseResult, invalid, is, is_any};
use crate::name::lowered;
use crate::parse::{self, Parsed, Source};
use crate::statement::{self, Class, Statement};
use crate::tokens::LineStarts;

/// The token between the bounds of a range.
const DOTS: &str = "..";

pub(super) struct Reader<'a> {
    source: &'a str,
    pub signature: &'a Signature<'a>,
    /// The tokens of the PL/pgSQL source being parsed. The last one marks the end of the input.
    pub tokens: Vec<TokenWithSpan>,
    /// The byte at which each token starts.
    starts: Vec<usize>,
    pub at: usize,
    pub body: Body,
    /// The index in `body.names` of the innermost PL/pgSQL variable name in scope. Name lookup starts there and goes
    /// outward.
    pub scope: Option<usize>,
    /// The PL/pgSQL blocks and loops that enclose the code being parsed.
    pub regions: Vec<Region>,
    /// How many entries the PL/pgSQL interpreter's stack will have when it runs the code being parsed. That stack holds the
    /// state of enclosing loops and of blocks with exception handlers.
    pub height: usize,
    /// How deeply the PL/pgSQL statement being parsed is nested in blocks, loops and branches.
    pub nesting: usize,
    /// The line number and the description of the PL/pgSQL statement being parsed, such as `FOR over SELECT rows`. Run-time
    /// errors show both in their context.
    pub statement: (u32, &'static str),
}

/// A block or a loop that `EXIT` can leave.
pub(super) struct Region {
    pub label: Option<Arc<str>>,
    /// The number of entries on the PL/pgSQL interpreter's stack before this block or loop is entered. Leaving it pops the
    /// stack back to this size.
    pub height: usize,
    /// Where `CONTINUE` goes in this loop: the index of the step to jump to, and the size of the interpreter's stack at
    /// that step. `None` if this is a block and not a loop.
    pub next: Option<(usize, usize)>,
    /// The indexes in `body.steps` of the jumps that leave this block or loop, as `EXIT` does. Their destination is filled
    /// in once its end has been parsed.
    pub exits: Vec<usize>,
}

impl Grammar for Reader<'_> {
    fn ahead(&self, skipped: usize) -> &Token {
        &self.tokens[(self.at + skipped).min(self.tokens.len() - 1)].token
    }

    fn skip(&mut self) {
        self.at = (self.at + 1).min(self.tokens.len() - 1);
    }

    fn unexpected<T>(&self, _expected: &str) -> ParseResult<T> {
        Err(self.syntax("syntax error").into())
    }

    fn name(&mut self) -> ParseResult<Ident> {
        let name = match self.ahead(0) {
            Token::Word(word) => word.quote_style.map_or_else(
                || Ident::new(&word.value),
                |quote| Ident::with_quote(quote, &word.value),
            ),
            Token::Placeholder(number) => Ident::new(number),
            _ => return self.unexpected("a name"),
        };
        self.skip();
        Ok(name)
    }

    fn expr(&mut self) -> ParseResult<Expr> {
        let range = self.until(";")?;
        Ok(self.read(self.tokens[range].to_vec(), |parser| parser.expr())?)
    }
}

/// Whether a token is the word or symbol `wanted`. An earlier pass rewrites `:=` to `=>`, so `":="` matches the token `=>`.
pub(super) fn is_token(token: &Token, wanted: &str) -> bool {
    match token {
        Token::SemiColon => wanted == ";",
        Token::RArrow => wanted == ":=",
        Token::Colon => wanted == ":",
        Token::LBracket => wanted == "[",
        Token::RBracket => wanted == "]",
        Token::ShiftLeft => wanted == "<<",
        Token::ShiftRight => wanted == ">>",
        Token::Sharp => wanted == "#",
        Token::Mod => wanted == "%",
        Token::CustomBinaryOperator(symbol) => symbol == wanted,
        other => is(other, wanted),
    }
}

/// Makes one token of `..`, whose dots the tokenizer has given to the numbers around it.
fn with_ranges(read: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut tokens: Vec<TokenWithSpan> = Vec::with_capacity(read.len() + 1);
    for mut next in read {
        let ends_with_dot = |last: &TokenWithSpan| {
            last.span.end == next.span.start
                && match &last.token {
                    Token::Number(digits, _) => digits.ends_with('.'),
                    other => *other == Token::Period,
                }
        };
        let starts_with_dot = match &next.token {
            Token::Number(digits, _) => digits.starts_with('.'),
            other => *other == Token::Period,
        };
        if !starts_with_dot || !tokens.last().is_some_and(ends_with_dot) {
            tokens.push(next);
            continue;
        }
        if let Some(Token::Number(digits, _)) = tokens.last_mut().map(|last| &mut last.token) {
            digits.pop();
        } else {
            tokens.pop();
        }
        let Location { line, column } = next.span.start;
        let (from, to) = (
            Location::new(line, column - 1),
            Location::new(line, column + 1),
        );
        tokens.push(TokenWithSpan::at(
            Token::CustomBinaryOperator(DOTS.to_owned()),
            from,
            to,
        ));
        if let Token::Number(digits, _) = &mut next.token {
            digits.remove(0);
            next.span.start = to;
            tokens.push(next);
        }
    }
    tokens
}

impl<'a> Reader<'a> {
    pub fn new(source: &'a str, signature: &'a Signature<'a>) -> Result<Reader<'a>> {
        let mut tokens = with_ranges(parse::tokens(source)?);
        let mut lines = LineStarts::new(source);
        let starts = tokens.iter().map(|token| lines.byte(token.span.start));
        let starts = starts.chain([source.len()]).collect();
        let end = tokens
            .last()
            .map_or(Location::new(1, 1), |last| last.span.end);
        tokens.push(TokenWithSpan::at(Token::EOF, end, end));
        Ok(Reader {
            source,
            signature,
            tokens,
            starts,
            at: 0,
            body: Body::default(),
            scope: None,
            regions: Vec::new(),
            height: 0,
            nesting: 0,
            statement: (1, "statement block"),
        })
    }

    /// Returns the line number of the next token within the PL/pgSQL source.
    pub fn line(&self) -> u32 {
        self.tokens[self.at].span.start.line as u32
    }

    /// Builds a syntax error (42601) at the next token.
    pub fn syntax(&self, message: &str) -> Failure {
        let near = parse::near(self.source, &self.tokens[self.at]);
        let message = near.message().replacen("syntax error", message, 1);
        Failure::new(SqlState::SyntaxError, message)
    }

    /// Whether the next token matches any word or symbol in the space-separated list `wanted`.
    pub fn sees_any(&self, wanted: &str) -> bool {
        wanted.split(' ').any(|one| is_token(self.ahead(0), one))
    }

    pub fn eat_any(&mut self, wanted: &str) -> bool {
        let is_next = self.sees_any(wanted);
        if is_next {
            self.skip();
        }
        is_next
    }

    pub fn need_any(&mut self, wanted: &str) -> ParseResult<()> {
        if self.eat_any(wanted) {
            Ok(())
        } else {
            self.unexpected(wanted)
        }
    }

    pub fn folded_name(&mut self) -> ParseResult<String> {
        Ok(lowered(&self.name()?))
    }

    /// Advances to the next token outside parentheses that is in the space-separated list `ends`, without consuming it.
    /// Returns the range of the skipped tokens. Fails if the statement ends first.
    pub fn until(&mut self, ends: &str) -> ParseResult<Range<usize>> {
        let (from, mut depth) = (self.at, 0usize);
        while depth > 0 || !self.sees_any(ends) {
            match self.ahead(0) {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket if depth > 0 => depth -= 1,
                Token::RParen | Token::RBracket => {
                    return Err(self.syntax("mismatched parentheses").into());
                }
                Token::SemiColon | Token::EOF if depth > 0 => {
                    return Err(self.syntax("mismatched parentheses").into());
                }
                Token::SemiColon | Token::EOF => {
                    let end = ends.split(' ').next().unwrap_or_default().to_uppercase();
                    return invalid(format!("missing \"{end}\" at end of SQL expression"));
                }
                _ => {}
            }
            self.skip();
        }
        Ok(from..self.at)
    }

    /// Runs the SQL parser function `rule` on `tokens`, a piece of the PL/pgSQL source that has already been consumed.
    pub fn read<T>(
        &self,
        tokens: Vec<TokenWithSpan>,
        rule: impl FnOnce(&mut Parser) -> ParseResult<T>,
    ) -> Result<T> {
        let source = Source {
            text: self.source,
            end: None,
        };
        source.read(tokens, Vec::new(), rule)
    }

    /// Parses a SQL expression inside PL/pgSQL, and returns its index in `body.sql`. `ends` is a space-separated list of
    /// the tokens that can end the expression.
    pub fn expression(&mut self, ends: &str) -> ParseResult<SqlId> {
        let range = self.until(ends)?;
        self.expression_of(range)
    }

    pub fn expression_of(&mut self, range: Range<usize>) -> ParseResult<SqlId> {
        if range.is_empty() {
            return Err(self.syntax("missing expression").into());
        }
        self.select(&[], range, &[])
    }

    /// Wraps the PL/pgSQL tokens in `range` in the query `SELECT <before> <range> <after>`. Returns the query's index in
    /// `body.sql`.
    pub fn select(
        &mut self,
        before: &[Token],
        range: Range<usize>,
        after: &[Token],
    ) -> ParseResult<SqlId> {
        let before = [&[Token::make_keyword("SELECT")], before].concat();
        let shown = before.iter().map(|token| format!("{token} "));
        let shown = shown.chain([self.text(range.clone()).trim_end().to_owned()]);
        let text: String = shown.chain(after.iter().map(Token::to_string)).collect();
        let mut tokens: Vec<_> = before.into_iter().map(TokenWithSpan::wrap).collect();
        tokens.extend_from_slice(&self.tokens[range]);
        // `SELECT TOP` begins a clause of another dialect.
        if let Some(first) = tokens.get_mut(1).filter(|first| is(&first.token, "top")) {
            first.token = Token::make_word("top", Some('"'));
        }
        tokens.extend(after.iter().cloned().map(TokenWithSpan::wrap));
        let id = self.embed(&text, tokens)?;
        match self.body.sql[id]
            .parsed
            .as_ref()
            .map(|parsed| &parsed.statement)
        {
            Ok(Statement::Schema(_)) => invalid("syntax error at or near \"INTO\""),
            _ => Ok(id),
        }
    }

    /// Parses the tokens in `first` followed by those in `second` as one SQL statement, and returns its index in
    /// `body.sql`. The two ranges let the caller cut out a PL/pgSQL `INTO` clause between them.
    pub fn statement_of(
        &mut self,
        first: Range<usize>,
        second: Range<usize>,
    ) -> ParseResult<SqlId> {
        if first.is_empty() {
            return Err(self.syntax("missing SQL statement").into());
        }
        let text = [self.text(first.clone()), self.text(second.clone())].concat();
        let tokens = [&self.tokens[first], &self.tokens[second]].concat();
        self.embed(text.trim_end(), tokens)
    }

    /// Parses a SQL statement inside PL/pgSQL, and returns its index in `body.sql`. `ends` is a space-separated list of the
    /// tokens that can end the statement.
    pub fn query(&mut self, ends: &str) -> ParseResult<SqlId> {
        let range = self.until(ends)?;
        self.statement_of(range, 0..0)
    }

    fn text(&self, tokens: Range<usize>) -> &'a str {
        &self.source[self.starts[tokens.start]..self.starts[tokens.end]]
    }

    /// `text` is shown in failures and is the key in the plan cache. It is not parsed.
    fn embed(&mut self, text: &str, tokens: Vec<TokenWithSpan>) -> ParseResult<SqlId> {
        let parsed = match self.read(tokens, statement::statement) {
            Ok((syntax, statement)) if syntax.class == Class::Data => Ok(Parsed {
                syntax,
                ..Parsed::new(text, statement)
            }),
            Ok((syntax, statement)) => Ok(Parsed {
                syntax,
                ..Parsed::new(&parse::without_secrets(text), statement)
            }),
            Err(failure) if failure.code() == SqlState::FeatureNotSupported => {
                Err(failure.without_position())
            }
            Err(failure) => return Err(failure.into()),
        };
        self.body.sql.push(Embedded {
            parsed: parsed.map(Arc::new),
            scope: self.scope,
        });
        Ok(self.body.sql.len() - 1)
    }

    /// Appends an interpreter step for the statement being parsed, and returns the step's position.
    pub fn emit(&mut self, action: Action) -> usize {
        let (line, what) = self.statement;
        self.body.steps.push(Step { line, what, action });
        self.body.steps.len() - 1
    }

    /// Appends a forward jump to the PL/pgSQL steps, and returns its index. Set its destination later with
    /// [`Reader::land`]. When it runs, the jump pops the interpreter's stack down to `height` entries.
    pub fn emit_jump(&mut self, height: usize) -> usize {
        self.emit(Action::Jump { height, to: 0 })
    }

    /// Patches a forward jump so that it lands on the next PL/pgSQL step to be emitted. `jump` is the index of the jump in
    /// `body.steps`.
    pub fn land(&mut self, jump: usize) {
        let here = self.body.steps.len();
        if let Action::Jump { to, .. }
        | Action::JumpUnless { to, .. }
        | Action::Next { end: to, .. } = &mut self.body.steps[jump].action
        {
            *to = here;
        }
    }

    /// Declares a PL/pgSQL variable in the current scope, and returns its index in `body.variables`. `label` is the label
    /// of the declaring block or loop.
    pub fn declare(&mut self, name: &str, label: Option<&Arc<str>>, data_type: Type) -> Slot {
        self.body.variables.push(Declaration {
            name: name.into(),
            line: self.line(),
            data_type,
            collation: None,
            is_constant: false,
            is_not_null: false,
            cursor: None,
        });
        let slot = self.body.variables.len() - 1;
        self.add_name(name, label, slot);
        slot
    }

    pub fn add_name(&mut self, name: &str, label: Option<&Arc<str>>, slot: Slot) {
        self.body.names.push(Name {
            label: label.cloned(),
            name: name.into(),
            slot,
            outer: self.scope,
        });
        self.scope = Some(self.body.names.len() - 1);
    }

    /// Parses a name with one or more dot-separated parts, and returns the parts.
    pub fn dotted_name(&mut self) -> ParseResult<Vec<String>> {
        let mut parts = vec![self.folded_name()?];
        while self.eat(".") {
            parts.push(self.folded_name()?);
        }
        Ok(parts)
    }

    /// Resolves a dotted name such as `rec.a.b` to a variable (`rec`) and a path of fields (`a.b`).
    pub fn find(&self, parts: &[String]) -> Option<Target> {
        let names = || self.body.names_from(self.scope);
        let is_record = |name: &Name| {
            matches!(
                self.body.variables[name.slot].data_type,
                Type::Record | Type::RowOf(_)
            )
        };
        let is_first = |name: &Name| *name.name == *parts[0];
        let is_labeled = |name: &Name| {
            name.label.as_deref() == Some(&*parts[0])
                && parts.get(1).is_some_and(|second| *name.name == **second)
        };
        // Only a record hides a label of the same name.
        let found = names().find(|name| {
            is_labeled(name) || (is_first(name) && (parts.len() == 1 || is_record(name)))
        });
        let found = found.or_else(|| names().find(|name| is_first(name)))?;
        let fields = &parts[1 + usize::from(is_labeled(found))..];
        Some(Target {
            slot: found.slot,
            path: fields.iter().cloned().map(Access::Field).collect(),
        })
    }

    /// Parses a reference to a variable or to one of its fields. Fails with 42601 if there is no such variable.
    pub fn variable(&mut self) -> ParseResult<Target> {
        let parts = self.dotted_name()?;
        match self.find(&parts) {
            Some(target) => Ok(target),
            None => invalid(format!("\"{}\" is not a known variable", parts.join("."))),
        }
    }

    /// Parses a variable or field as the target of an assignment. Fails with 22005 if the variable is a constant.
    pub fn target(&mut self) -> ParseResult<Target> {
        let target = self.variable()?;
        self.body.variables[target.slot].check_assignable()?;
        Ok(target)
    }

    /// Parses a PL/pgSQL variable or record field that stands alone, and not at the start of a longer expression. Returns
    /// `None` unless a token in the space-separated list `ends` directly follows it.
    pub fn only_variable(&mut self, ends: &str) -> Option<Target> {
        let from = self.at;
        let is_name = matches!(self.ahead(0), Token::Word(_) | Token::Placeholder(_))
            && !is_any(self.ahead(0), "null true false");
        let parts = is_name.then(|| self.dotted_name().ok()).flatten();
        let found = parts
            .filter(|_| self.sees_any(ends))
            .and_then(|parts| self.find(&parts));
        if found.is_none() {
            self.at = from;
        }
        found
    }
}

impl Declaration {
    /// Fails with 22005 if the variable is declared `CONSTANT`.
    pub fn check_assignable(&self) -> Result<()> {
        if !self.is_constant {
            return Ok(());
        }
        let message = format!("variable \"{}\" is declared CONSTANT", self.name);
        Err(Failure::new(SqlState::ErrorInAssignment, message))
    }
}
