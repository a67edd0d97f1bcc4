//! Clauses of queries that sqlparser does not read, as tokens that it reads.
//!
//! sqlparser has hooks for operands and operators (see `dialect`), but none for clauses. So one pass goes over the tokens
//! of a statement that can hold a query. New tokens take the position of those they replace, so errors point to the text.
//!
//! Prefer a hook or the statement grammar to a new rewrite: `cargo xtask tidy` limits their number.

mod window;

use nodedb_types::budget;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use crate::extension::SortOperator;
use crate::grammar::{is, is_any};

/// Changes the tokens around a word, which is the next of the input.
type Rewrite = fn(&mut Tokens);

/// Each rewrite with the words that start it.
const REWRITES: &[(&str, Rewrite)] = &[
    ("using", sort_operator),
    ("latest", window::latest),
    ("exclude", window::exclusion),
    ("rows range groups", window::quoted_offsets),
];

pub(crate) fn rewrite(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    budget::reserve(size_of_val(&tokens[..]));
    tokens.reverse();
    let mut tokens = Tokens {
        done: Vec::with_capacity(tokens.len()),
        input: tokens,
        open: Vec::new(),
    };
    while !tokens.input.is_empty() {
        if matches!(tokens.ahead(0), Token::Word(_))
            && let Some((_, rewrite)) = REWRITES
                .iter()
                .find(|(words, _)| is_any(tokens.ahead(0), words))
        {
            rewrite(&mut tokens);
        }
        tokens.advance();
    }
    tokens.done
}

/// The tokens of a statement, divided at the position of the pass.
struct Tokens {
    done: Vec<TokenWithSpan>,
    /// In reverse order, so that a change near the position moves few tokens.
    input: Vec<TokenWithSpan>,
    /// Where the open parentheses are in `done`.
    open: Vec<usize>,
}

impl Tokens {
    fn ahead(&self, skipped: usize) -> &Token {
        let token = self.input.iter().nth_back(skipped);
        token.map_or(&Token::EOF, |token| &token.token)
    }

    /// The token before the position, or one of those before it. `EOF` at the start.
    fn behind(&self, skipped: usize) -> &Token {
        let token = self.done.iter().nth_back(skipped);
        token.map_or(&Token::EOF, |token| &token.token)
    }

    /// Whether a phrase begins `from` tokens ahead.
    fn sees(&self, from: usize, phrase: &str) -> bool {
        let mut words = phrase.split(' ').zip(from..);
        words.all(|(word, at)| is(self.ahead(at), word))
    }

    fn span(&self, skipped: usize) -> Span {
        let token = self.input.iter().nth_back(skipped);
        token.map_or(Span::empty(), |token| token.span)
    }

    fn advance(&mut self) {
        match self.ahead(0) {
            Token::LParen => self.open.push(self.done.len()),
            Token::RParen => drop(self.open.pop()),
            _ => {}
        }
        self.done.extend(self.input.pop());
    }

    /// Removes `count` tokens of the input, `from` tokens ahead.
    fn take(&mut self, from: usize, count: usize) -> Vec<TokenWithSpan> {
        budget::spend(from + count);
        let end = self.input.len() - from;
        self.input.drain(end - count..end).rev().collect()
    }

    fn insert(&mut self, at: usize, tokens: Vec<TokenWithSpan>) {
        budget::spend(at + tokens.len());
        let at = self.input.len() - at;
        self.input.splice(at..at, tokens.into_iter().rev());
    }

    /// The first position from `from` on where `is_end` holds outside of parentheses. The end of the statement, or of the
    /// parentheses around `from`, ends the search, too.
    fn find(&self, from: usize, mut is_end: impl FnMut(usize) -> bool) -> usize {
        let mut depth = 0;
        for at in from..self.input.len() {
            budget::tick();
            match self.ahead(at) {
                Token::RParen if depth == 0 => return at,
                _ if depth == 0 && is_end(at) => return at,
                Token::LParen => depth += 1,
                Token::RParen => depth -= 1,
                _ => {}
            }
        }
        self.input.len()
    }
}

/// The tokens of a phrase.
fn phrase(words: &str, span: Span) -> Vec<TokenWithSpan> {
    let token = |word| match word {
        "(" => Token::LParen,
        ")" => Token::RParen,
        "," => Token::Comma,
        "." => Token::Period,
        "*" => Token::Mul,
        "=" => Token::Eq,
        "1" => Token::Number("1".to_owned(), false),
        word => Token::make_keyword(word),
    };
    let tokens = words.split(' ').map(token);
    tokens
        .map(|token| TokenWithSpan::new(token, span))
        .collect()
}

/// Rewrites `ORDER BY a USING <` to `ASC`. The operator may also be a [`SortOperator`], or be written as
/// `OPERATOR(pg_catalog.<)`.
fn sort_operator(tokens: &mut Tokens) {
    let is_spelled_out = tokens.sees(1, "operator (");
    let (at, length) = if is_spelled_out && tokens.sees(3, "pg_catalog .") && tokens.sees(6, ")") {
        (5, 7)
    } else if is_spelled_out && tokens.sees(4, ")") {
        (3, 5)
    } else {
        (1, 2)
    };
    let (is_descending, operator) = match tokens.ahead(at) {
        Token::Lt => (false, None),
        Token::Gt => (true, None),
        Token::CustomBinaryOperator(symbol) if let Some(own) = SortOperator::named(symbol) => {
            (own.is_descending(), Some(own))
        }
        _ => return,
    };
    let span = tokens.span(0);
    tokens.take(0, length);
    tokens.insert(0, phrase(if is_descending { "DESC" } else { "ASC" }, span));
    if let Some(operator) = operator {
        let mut carrier = phrase("WITH FILL FROM", span);
        carrier.push(TokenWithSpan::new(operator.token(), span));
        let has_nulls = tokens.sees(1, "nulls first") || tokens.sees(1, "nulls last");
        tokens.insert(if has_nulls { 3 } else { 1 }, carrier);
    }
}
