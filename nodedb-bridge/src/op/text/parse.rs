//! Parses a text into a [`Query`].
//!
//! The texts come from search boxes, so there are no syntax errors. A misplaced operator is a word
//! or a separator. A text without a word gives a query that matches nothing.
//!
//! Two syntaxes:
//!
//! * [`parse`]: words (side by side they mean AND), `AND`, `OR`, `NOT` in capitals, parentheses,
//!   `"phrases"`, `prefix*`, `column:word`, `fuzzy~1`, `"with slop"~2` and `boosted^3`. NOT binds
//!   tighter than AND, AND tighter than OR.
//! * [`parse_web`]: what web search engines know: `"phrases"`, `-word`, and `or` between two words.
//!   `or` binds tighter than words side by side.

use std::borrow::Cow;

use nodedb_types::budget;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::{Failure, Result, SqlState};

use super::Query;

/// Terms and operators that a query may have, and how deep they may be nested.
const TERMS_MAX: usize = 1024;
const DEPTH_MAX: usize = 48;
/// The bytes that a query may have. A core analyzes them in one step.
const BYTES_MAX: usize = 128 << 10;
/// Work of reading one token, in the units of [`budget`].
const TOKEN_UNITS: usize = 8;
/// A larger number behind `~` or `^` counts as this one. So products of boosts are finite.
const SUFFIX_MAX: f64 = 9999.0;

#[derive(Debug)]
enum Token {
    Open,
    Close,
    And,
    Or,
    Not,
    /// `column:`, for what follows.
    In(usize),
    /// `^2`, for what stands before.
    Boost(f64),
    Leaf(Query),
}

/// Parses a full-text query with operators. `columns` are the column names that may precede `:`.
///
/// Fails with 54001 if the query is too long or nested too deeply.
pub fn parse(text: &str, columns: &[&str]) -> Result<Query> {
    let text = bounded(text)?;
    let mut lexer = Lexer::new(&text);
    let tokens = all_tokens(|| lexer.operator_or_term(columns))?;
    let matched = matched_parentheses(&tokens);
    let mut groups = vec![Group::default()];
    for (token, is_matched) in tokens.into_iter().zip(matched) {
        let group = groups.last_mut().expect("the outermost group stays");
        let last_depth = group.last_depth.take();
        match token {
            Token::And => {}
            Token::Boost(boost) => {
                if let Some(depth) = last_depth
                    && let Some(last) = group.terms.pop()
                {
                    group.add(Query::Boost(boost, Box::new(last)), depth + 1)?;
                }
            }
            Token::Or => group.next_alternative(),
            Token::Not => group.is_not = !group.is_not,
            Token::In(column) => group.column = Some((column, columns[column].to_owned())),
            Token::Leaf(query) => group.add(query, 0)?,
            Token::Open if is_matched => groups.push(Group::default()),
            Token::Close if is_matched => {
                let inner = groups.pop().and_then(Group::finish);
                let group = groups.last_mut().expect("a closed group was opened");
                match inner {
                    Some((query, depth)) => group.add(query, depth)?,
                    None => group.forget_prefix(),
                }
            }
            Token::Open | Token::Close => {}
        }
    }
    let query = groups.pop().and_then(Group::finish);
    Ok(query.map_or(Query::Or(Vec::new()), |(query, _)| query))
}

/// Parses a query in the syntax of web search engines. Fails with 54001 if it is too long.
pub fn parse_web(text: &str) -> Result<Query> {
    let text = bounded(text)?;
    let mut lexer = Lexer::new(&text);
    let mut terms: Vec<Vec<Query>> = Vec::new();
    let mut is_or = false;
    for token in all_tokens(|| lexer.web_term())? {
        match token {
            Token::Leaf(query) => {
                match terms.last_mut() {
                    Some(alternatives) if is_or => alternatives.push(query),
                    _ => terms.push(vec![query]),
                }
                is_or = false;
            }
            _ => is_or = true,
        }
    }
    let terms = terms.into_iter().map(|list| one_or(list, Query::Or));
    let terms: Vec<Query> = terms.collect();
    Ok(if terms.is_empty() {
        Query::Or(terms)
    } else {
        one_or(terms, Query::And)
    })
}

/// Collects the tokens of a query. Fails with 54001 beyond [`TERMS_MAX`].
fn all_tokens(next: impl FnMut() -> Option<Token>) -> Result<Vec<Token>> {
    let tokens = Vec::from_iter(std::iter::from_fn(next).take(TERMS_MAX + 1));
    if tokens.len() > TERMS_MAX {
        return Err(too_complex(format!(
            "a text query may have at most {TERMS_MAX} terms"
        )));
    }
    Ok(tokens)
}

/// Returns a text of at most [`BYTES_MAX`], with single spaces if it is longer. Fails with 54001 if its words do not fit.
fn bounded(text: &str) -> Result<Cow<'_, str>> {
    if text.len() <= BYTES_MAX {
        return Ok(text.into());
    }
    budget::scan(text.len());
    let mut words = String::new();
    for word in text.split_whitespace() {
        if words.len() + word.len() >= BYTES_MAX {
            return Err(too_complex(format!(
                "a text query may have at most {BYTES_MAX} bytes"
            )));
        }
        words.extend([word, " "]);
    }
    Ok(words.into())
}

fn too_complex(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::StatementTooComplex, message)
}

/// The only one of a list, or the list joined.
fn one_or(mut list: Vec<Query>, join: fn(Vec<Query>) -> Query) -> Query {
    match list.len() {
        1 => list.remove(0),
        _ => join(list),
    }
}

/// For each token whether it is a parenthesis that has its other half.
fn matched_parentheses(tokens: &[Token]) -> Vec<bool> {
    let mut matched = vec![false; tokens.len()];
    let mut open = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        match token {
            Token::Open => open.push(at),
            Token::Close => {
                if let Some(opened) = open.pop() {
                    (matched[opened], matched[at]) = (true, true);
                }
            }
            _ => {}
        }
    }
    matched
}

/// What stands between two parentheses, or the whole text.
#[derive(Default)]
struct Group {
    alternatives: Vec<Query>,
    /// Of the deepest alternative.
    depth: usize,
    /// The terms of the alternative that is being read, and the depth of the deepest.
    terms: Vec<Query>,
    terms_depth: usize,
    /// The depth of the last term, until the next token is read.
    last_depth: Option<usize>,
    /// What stands before the next term.
    is_not: bool,
    column: Option<(usize, String)>,
}

impl Group {
    fn add(&mut self, mut query: Query, mut depth: usize) -> Result<()> {
        if let Some((column, name)) = self.column.take() {
            query = Query::In(column, name, Box::new(query));
            depth += 1;
        }
        if std::mem::take(&mut self.is_not) {
            query = Query::Not(Box::new(query));
            depth += 1;
        }
        if depth > DEPTH_MAX {
            return Err(too_complex("a text query is nested too deeply"));
        }
        self.terms_depth = self.terms_depth.max(depth);
        self.last_depth = Some(depth);
        self.terms.push(query);
        Ok(())
    }

    /// Drops a NOT or `column:` that no term follows.
    fn forget_prefix(&mut self) {
        (self.is_not, self.column) = (false, None);
    }

    fn next_alternative(&mut self) {
        self.forget_prefix();
        let terms = std::mem::take(&mut self.terms);
        let depth = std::mem::take(&mut self.terms_depth) + usize::from(terms.len() > 1);
        if !terms.is_empty() {
            self.depth = self.depth.max(depth);
            self.alternatives.push(one_or(terms, Query::And));
        }
    }

    /// The query and its depth; none without a term.
    fn finish(mut self) -> Option<(Query, usize)> {
        self.next_alternative();
        let depth = self.depth + usize::from(self.alternatives.len() > 1);
        let is_empty = self.alternatives.is_empty();
        (!is_empty).then(|| (one_or(self.alternatives, Query::Or), depth))
    }
}

/// Cuts a text at spaces, quotes and, for [`parse`], parentheses.
struct Lexer<'a> {
    /// What is left.
    text: &'a str,
    /// A quote that begins a phrase may still come.
    has_phrases: bool,
    /// `column:` was read, so what follows is no operator.
    is_in_column: bool,
    /// The boost behind the token that was read last.
    boost: Option<f64>,
}

/// Straight quotes, and those that phones and word processors put in their place.
fn is_quote(c: char) -> bool {
    matches!(c, '"' | '“' | '”' | '„' | '‟')
}

fn ends_word(c: char) -> bool {
    c.is_whitespace() || is_quote(c) || matches!(c, '(' | ')')
}

/// Splits `word~1^2` into its parts. `~0` counts as none.
fn split_suffixes(chunk: &str) -> (&str, Option<u32>, Option<f64>) {
    let is_digits = |digits: &str| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let number = |text: &str| Some(text.parse::<f64>().ok()?.min(SUFFIX_MAX));
    let (chunk, boost) = match chunk.rsplit_once('^') {
        Some((rest, boost)) if boost.splitn(2, '.').all(is_digits) => (rest, number(boost)),
        _ => (chunk, None),
    };
    match chunk.rsplit_once('~') {
        Some((rest, distance)) if is_digits(distance) => {
            let distance = number(distance).map(|n| n as u32);
            (rest, distance.filter(|n| *n > 0), boost)
        }
        _ => (chunk, None, boost),
    }
}

fn has_word(text: &str) -> bool {
    text.contains(char::is_alphanumeric)
}

impl<'a> Lexer<'a> {
    fn new(text: &'a str) -> Lexer<'a> {
        Lexer {
            text,
            has_phrases: true,
            is_in_column: false,
            boost: None,
        }
    }

    /// The next character that is no space.
    fn first(&mut self) -> Option<char> {
        budget::spend(TOKEN_UNITS);
        self.text = self.text.trim_start();
        self.text.chars().next()
    }

    /// What stands between the quote that the text begins with and the next one. A quote without
    /// another only separates words.
    fn phrase(&mut self) -> Option<Query> {
        self.pass_character();
        let end = if self.has_phrases {
            self.text.find(is_quote)
        } else {
            None
        };
        let Some(end) = end else {
            self.has_phrases = false;
            return None;
        };
        let phrase = &self.text[..end];
        self.text = &self.text[end..];
        self.pass_character();
        has_word(phrase).then(|| Query::Phrase(phrase.to_owned()))
    }

    fn pass_character(&mut self) {
        let mut chars = self.text.chars();
        chars.next();
        self.text = chars.as_str();
    }

    fn take_until(&mut self, is_end: impl Fn(char) -> bool) -> &'a str {
        let end = self.text.find(is_end).unwrap_or(self.text.len());
        let (taken, rest) = self.text.split_at(end);
        self.text = rest;
        taken
    }

    /// For [`parse`].
    fn operator_or_term(&mut self, columns: &[&str]) -> Option<Token> {
        if let Some(boost) = self.boost.take() {
            return Some(Token::Boost(boost));
        }
        loop {
            let first = self.first()?;
            let is_in_column = std::mem::take(&mut self.is_in_column);
            if is_quote(first) {
                match self.phrase() {
                    Some(phrase) => {
                        return Some(Token::Leaf(match (phrase, self.suffixes()) {
                            (Query::Phrase(words), Some(slop)) => Query::Near(words, slop),
                            (phrase, _) => phrase,
                        }));
                    }
                    None => continue,
                }
            }
            if matches!(first, '(' | ')') {
                self.pass_character();
                if first == '(' {
                    return Some(Token::Open);
                }
                if self.text.starts_with('^') {
                    self.suffixes();
                }
                return Some(Token::Close);
            }
            if !is_in_column && let Some(column) = self.column(columns) {
                self.is_in_column = true;
                return Some(Token::In(column));
            }
            match self.take_until(ends_word) {
                "AND" if !is_in_column => return Some(Token::And),
                "OR" if !is_in_column => return Some(Token::Or),
                "NOT" if !is_in_column => return Some(Token::Not),
                chunk => {
                    let (word, edits, boost) = split_suffixes(chunk);
                    if let Some(query) = word_or_prefix(word) {
                        self.boost = boost;
                        return Some(Token::Leaf(match (query, edits) {
                            (Query::Word(word), Some(edits)) => Query::Fuzzy(word, edits),
                            (query, _) => query,
                        }));
                    }
                    if let Some(query) = word_or_prefix(chunk) {
                        return Some(Token::Leaf(query));
                    }
                }
            }
        }
    }

    /// Takes `~2`, `^3` or both from the start of the text. Keeps the boost, and returns the other number.
    fn suffixes(&mut self) -> Option<u32> {
        if !self.text.starts_with(['~', '^']) {
            return None;
        }
        let text = self.text;
        let (rest, distance, boost) = split_suffixes(self.take_until(ends_word));
        if !rest.is_empty() {
            self.text = text;
            return None;
        }
        self.boost = boost;
        distance
    }

    /// Takes the name of a column and the colon behind it, if a term follows at once.
    fn column(&mut self, columns: &[&str]) -> Option<usize> {
        let mut start = self.text.bytes().take(NAME_BYTES_MAX + 1);
        let colon = start.position(|byte| byte == b':')?;
        let (name, rest) = (&self.text[..colon], &self.text[colon + 1..]);
        let is_term = |c: char| c.is_alphanumeric() || is_quote(c) || c == '(';
        if !rest.starts_with(is_term) {
            return None;
        }
        let mut columns = columns.iter();
        let column = columns.position(|column| column.eq_ignore_ascii_case(name))?;
        self.text = rest;
        Some(column)
    }

    /// For [`parse_web`].
    fn web_term(&mut self) -> Option<Token> {
        loop {
            let first = self.first()?;
            let denied = match self.text.strip_prefix('-') {
                Some(rest) if rest.starts_with(|c: char| c.is_alphanumeric() || is_quote(c)) => {
                    self.text = rest;
                    true
                }
                _ => false,
            };
            let term = if is_quote(first) || denied && self.text.starts_with(is_quote) {
                self.phrase()
            } else {
                let chunk = self.take_until(|c| c.is_whitespace() || is_quote(c));
                if chunk.eq_ignore_ascii_case("or") && !denied {
                    return Some(Token::Or);
                }
                has_word(chunk).then(|| Query::Word(trimmed(chunk).to_owned()))
            };
            if let Some(term) = term {
                return Some(Token::Leaf(if denied {
                    Query::Not(Box::new(term))
                } else {
                    term
                }));
            }
        }
    }
}

/// Without the punctuation around it.
fn trimmed(chunk: &str) -> &str {
    chunk.trim_matches(|c: char| c.is_ascii_punctuation())
}

/// A word as typed, with `*` behind it a prefix; none where there is no letter or digit.
fn word_or_prefix(chunk: &str) -> Option<Query> {
    if !has_word(chunk) {
        return None;
    }
    let word = trimmed(chunk);
    // What is left of a sentence may stand behind the star.
    let end = chunk.trim_end_matches(|c: char| c.is_ascii_punctuation() && c != '*');
    Some(if end.ends_with('*') {
        Query::Prefix(word.to_owned())
    } else {
        Query::Word(word.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const COLUMNS: [&str; 2] = ["title", "body"];

    fn w(word: &str) -> Query {
        Query::Word(word.to_owned())
    }

    fn phrase(words: &str) -> Query {
        Query::Phrase(words.to_owned())
    }

    fn not(query: Query) -> Query {
        Query::Not(Box::new(query))
    }

    fn parsed(text: &str) -> Query {
        parse(text, &COLUMNS).unwrap()
    }

    #[test]
    fn precedence_and_side_by_side() {
        let expected = Query::Or(vec![
            Query::And(vec![w("a"), w("b")]),
            Query::And(vec![not(w("c")), Query::Prefix("d".to_owned())]),
        ]);
        assert_eq!(parsed("a b OR NOT c AND d*"), expected);
        assert_eq!(parsed("((a))"), w("a"));
        assert_eq!(parsed("\"x y\""), phrase("x y"));
        assert_eq!(parsed("and"), w("and"));
        let group = Query::Or(vec![w("b"), w("c")]);
        assert_eq!(parsed("a (b OR c)"), Query::And(vec![w("a"), group]));
    }

    #[test]
    fn columns() {
        let within =
            |column: usize, query| Query::In(column, COLUMNS[column].to_owned(), Box::new(query));
        assert_eq!(parsed("title:x"), within(0, w("x")));
        assert_eq!(parsed("Body:x*"), within(1, Query::Prefix("x".to_owned())));
        assert_eq!(parsed("NOT body:\"x y\""), not(within(1, phrase("x y"))));
        let either = Query::Or(vec![w("a"), w("b")]);
        assert_eq!(parsed("title:(a OR b)"), within(0, either));
        assert_eq!(parsed("title:OR"), within(0, w("OR")));
        assert_eq!(parsed("title:body:x"), within(0, w("body:x")));
        // No column, or nothing in it: words.
        assert_eq!(parsed("author:x"), w("author:x"));
        assert_eq!(parsed("title:"), w("title"));
        assert_eq!(parsed("title: x"), Query::And(vec![w("title"), w("x")]));
    }

    #[test]
    fn suffixes() {
        for text in [
            "a~1",
            "a~2^0.5",
            "a*^2",
            "\"a b\"~3",
            "\"a b\"~3^2",
            "title:a^3",
            "(a OR b)^2",
        ] {
            assert_eq!(parsed(text).to_string(), text);
        }
        assert_eq!(parsed("a~1"), Query::Fuzzy("a".to_owned(), 1));
        for (text, same) in [("a~0", "a"), ("a~", "a"), ("a ^2", "a 2"), ("a ()^2", "a")] {
            assert_eq!(parsed(text), parsed(same), "{text}");
        }
        assert_eq!(parsed("a^b"), w("a^b"));
    }

    /// What is no operator where it stands is a word, or separates words.
    #[test]
    fn texts_as_people_type_them() {
        for (text, same) in [
            ("a AND", "a"),
            ("OR a", "a"),
            ("a OR OR b", "a OR b"),
            ("a NOT", "a"),
            ("NOT AND a", "NOT a"),
            ("NOT NOT a", "a"),
            ("(a", "a"),
            ("a) b", "a b"),
            (")a( b", "a b"),
            ("a () b", "a b"),
            ("\"a b", "a b"),
            ("5\" pipe", "5 pipe"),
            ("“a b”", "\"a b\""),
            ("a & b", "a b"),
            ("x + y", "x y"),
            ("C++ templates", "C templates"),
            ("what is it?", "what is it"),
            ("error: disk", "error disk"),
            ("f(x)", "f x"),
            ("* a **", "a"),
            ("a*, b", "a* b"),
            ("-a - b", "a b"),
            ("5 €", "5"),
            ("a 🎉 b", "a b"),
            ("a \"\" b", "a b"),
        ] {
            assert_eq!(parsed(text), parsed(same), "{text}");
        }
        assert_eq!(parsed("a*b"), w("a*b"));
        for text in [
            "", "  ", "!?", "()", "\"", "\"\"", "*", "-", ":", "AND", "NOT", "OR ()", "🎉",
        ] {
            assert_eq!(parsed(text), Query::Or(Vec::new()), "{text}");
            assert_eq!(
                parse_web(text).unwrap(),
                match text {
                    "AND" | "NOT" => w(text),
                    _ => Query::Or(Vec::new()),
                },
                "{text}"
            );
        }
    }

    #[test]
    fn web_syntax() {
        for (text, expected) in [
            ("a b", Query::And(vec![w("a"), w("b")])),
            ("a -b", Query::And(vec![w("a"), not(w("b"))])),
            ("-\"a b\"", not(phrase("a b"))),
            ("a or b", Query::Or(vec![w("a"), w("b")])),
            (
                "london paris OR rome -\"by air\"",
                Query::And(vec![
                    w("london"),
                    Query::Or(vec![w("paris"), w("rome")]),
                    not(phrase("by air")),
                ]),
            ),
            ("or a or", w("a")),
            ("a-b --c", Query::And(vec![w("a-b"), w("c")])),
            ("-\"!\" a", w("a")),
            (
                "a* (b) title:c",
                Query::And(vec![w("a"), w("b"), w("title:c")]),
            ),
            ("a AND b", Query::And(vec![w("a"), w("AND"), w("b")])),
        ] {
            assert_eq!(parse_web(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn long_and_deep_texts() {
        let Query::And(terms) = parsed(&"a ".repeat(TERMS_MAX)) else {
            panic!("words side by side mean AND")
        };
        assert_eq!(terms.len(), TERMS_MAX);
        assert_eq!(parsed(&"(".repeat(1000)), Query::Or(Vec::new()));
        assert_eq!(
            parsed(&format!("{}a{}", "(".repeat(400), ")".repeat(400))),
            w("a")
        );
        let code = |text: &str| parse(text, &COLUMNS).unwrap_err().code();
        let many = format!("{}OR b", "a ".repeat(2000));
        assert_eq!(code(&many), SqlState::StatementTooComplex);
        let deep = format!("{}a{}", "(a OR (b ".repeat(40), ")".repeat(80));
        assert_eq!(code(&deep), SqlState::StatementTooComplex);
        for long in ["a ".repeat(TERMS_MAX + 1), "a".repeat(BYTES_MAX) + " b"] {
            assert_eq!(code(&long), SqlState::StatementTooComplex);
            let refusal = parse_web(&long).unwrap_err();
            assert_eq!(refusal.code(), SqlState::StatementTooComplex);
        }
    }

    proptest! {
        #[test]
        fn no_text_fails(text in "(AND|OR|NOT|or|title:|[ab1 \"()*:\u{2d}\u{201c}é雨🎉\u{301}\\[^~+&|]){0,40}") {
            let query = parse(&text, &COLUMNS);
            prop_assert!(query.is_ok());
            let _ = (query.unwrap().to_string(), parse_web(&text).unwrap().to_string());
        }
    }
}
