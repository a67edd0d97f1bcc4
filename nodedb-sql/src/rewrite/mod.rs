//! Clauses of queries that sqlparser does not read, as tokens that it reads.
//!
//! sqlparser has hooks for operands and operators (see `dialect`), but none for clauses. So one pass goes over the tokens
//! of a statement that can hold a query. New tokens take the position of those they replace, so errors point to the text.
//!
//! Prefer a hook or the statement grammar to a new rewrite: `cargo xtask tidy` limits their number.

mod join;
mod lock;
mod window;

use nodedb_types::budget;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use crate::extension::Tag;
use crate::grammar::{is, is_any};

/// Changes the tokens around a word, which is the next of the input.
type Rewrite = fn(&mut Tokens);

/// Each rewrite with the words that start it.
const REWRITES: &[(&str, Rewrite)] = &[
    ("table", whole_table),
    ("only", only),
    ("using", join::using),
    ("join", join::nested),
    ("asof", join::asof),
    ("for", after_for),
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

/// `TABLE t` is `SELECT * FROM t`. sqlparser would discard what follows the name.
fn whole_table(tokens: &mut Tokens) {
    let before = tokens.behind(0);
    // `INSERT INTO t TABLE u`: there the name of the target comes before.
    let is_inserted =
        (1..6).any(|at| is(tokens.behind(at), "into") && is(tokens.behind(at + 1), "insert"));
    let may_begin = is_inserted
        || *before == Token::EOF
        || is_any(
            before,
            "( ) as union intersect except all distinct explain analyze verbose for value",
        );
    let mut end = 1 + usize::from(tokens.sees(1, "only"));
    let is_subscribed = is(tokens.behind(4), "subscription") && is(tokens.behind(2), "connection");
    let is_reindexed = tokens
        .done
        .first()
        .is_some_and(|first| is(&first.token, "reindex"));
    if !may_begin || is_subscribed || is_reindexed || !matches!(tokens.ahead(end), Token::Word(_)) {
        return;
    }
    end += if tokens.sees(end + 1, ".") { 3 } else { 1 };
    let after = tokens.ahead(end);
    // After AS it can be the name of a column, which no name follows.
    if *after == Token::EOF
        || is_any(
            after,
            ") union intersect except order limit offset fetch for on returning with",
        )
    {
        let span = tokens.take(0, 1)[0].span;
        tokens.insert(0, phrase("SELECT * FROM", span));
    }
}

/// `FROM ONLY t`, which sqlparser would read as a table with an alias.
fn only(tokens: &mut Tokens) {
    if is_any(tokens.behind(0), "from join using ,") && matches!(tokens.ahead(1), Token::Word(_)) {
        let span = tokens.span(0);
        tokens.take(0, 1);
        let mut end = 1;
        while tokens.sees(end, ".") {
            end += 2;
        }
        tokens.insert(
            end.min(tokens.input.len()),
            phrase(crate::grammar::ONLY, span),
        );
    }
}

/// `FOR SYSTEM_TIME …` becomes the one form that sqlparser knows (see [`crate::temporal`]). Anything else may be a lock.
fn after_for(tokens: &mut Tokens) {
    if !tokens.sees(1, "system_time") || !is_any(tokens.ahead(2), "as all between from") {
        return lock::row_lock(tokens);
    }
    let span = tokens.span(1);
    let mut words = phrase("AS OF", span);
    words.push(TokenWithSpan::new(Tag::Temporal.token(), span));
    tokens.insert(2, words);
}
