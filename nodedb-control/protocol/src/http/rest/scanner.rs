//! Reads a parameter character by character, and remembers what it expected where it failed.
//!
//! A rule that fails after it has read something fails its caller too, unless it runs under [`Scanner::attempt`]. Of the
//! failures since the last accepted character, those at the furthest position make up the error. Clients know these errors
//! from PostgREST, so their wording is part of the protocol.

use nodedb_types::budget;

use super::error::Error;

/// A rule has not matched. The scanner knows why.
pub(super) struct Mismatch;

pub(super) type Scanned<T> = Result<T, Mismatch>;

/// The failures at one position.
#[derive(Default)]
struct Expectation {
    at: usize,
    /// What the first of them found, as the error shows it.
    found: String,
    /// Whether `found` was refused as such, and not for lack of something else. That wording wins.
    is_refusal: bool,
    wanted: Vec<String>,
}

fn furthest(earlier: Option<Expectation>, later: Option<Expectation>) -> Option<Expectation> {
    match (earlier, later) {
        (Some(mut earlier), Some(later)) if earlier.at == later.at => {
            if later.is_refusal && !earlier.is_refusal {
                (earlier.found, earlier.is_refusal) = (later.found, true);
            }
            earlier.wanted.extend(later.wanted);
            Some(earlier)
        }
        (earlier, later) => earlier.into_iter().chain(later).max_by_key(|own| own.at),
    }
}

/// A character between two `quote`s. Those beyond printable ASCII are written as decimal escapes.
fn shown(found: char, quote: char) -> String {
    match found {
        _ if found == quote || found == '\\' => format!("{quote}\\{found}{quote}"),
        ' '..='~' => format!("{quote}{found}{quote}"),
        _ => format!("{quote}\\{}{quote}", u32::from(found)),
    }
}

pub(super) struct Scanner {
    text: Vec<char>,
    at: usize,
    expectation: Option<Expectation>,
}

impl Scanner {
    /// Applies `rule` to the start of `text`. The error is PGRST100, and calls the text `what`.
    pub(super) fn run<T>(
        text: &str,
        what: impl FnOnce() -> String,
        rule: impl FnOnce(&mut Scanner) -> Scanned<T>,
    ) -> Result<T, Error> {
        let mut scanner = Scanner {
            text: text.chars().collect(),
            at: 0,
            expectation: None,
        };
        rule(&mut scanner).map_err(|Mismatch| scanner.error(&what()))
    }

    fn error(self, what: &str) -> Error {
        let failed = self.expectation.unwrap_or_default();
        let before = &self.text[..failed.at];
        let line = 1 + before.iter().filter(|own| **own == '\n').count();
        let column = 1 + before.iter().rev().take_while(|own| **own != '\n').count();
        let mut wanted: Vec<String> = Vec::new();
        for one in failed.wanted {
            if !wanted.contains(&one) {
                wanted.push(one);
            }
        }
        let expecting = match wanted.split_last() {
            None => String::new(),
            Some((only, [])) => format!(" expecting {only}"),
            Some((last, others)) => format!(" expecting {} or {last}", others.join(", ")),
        };
        let message = format!("\"failed to parse {what}\" (line {line}, column {column})");
        Error::new(400, "PGRST100", message)
            .with_details(format!("unexpected {}{expecting}", failed.found))
    }

    /// Notes that the character at `found_at` has kept a rule at the current position from matching.
    fn miss(&mut self, found_at: usize, wanted: impl IntoIterator<Item = String>) -> Mismatch {
        budget::tick();
        let found = self.text.get(found_at);
        let new = Expectation {
            at: self.at,
            found: found.map_or_else(|| "end of input".to_owned(), |own| shown(*own, '"')),
            is_refusal: false,
            wanted: wanted.into_iter().collect(),
        };
        self.expectation = furthest(self.expectation.take(), Some(new));
        Mismatch
    }

    /// Fails at the current position, where only `wanted` would do.
    pub(super) fn fail(&mut self, wanted: &str) -> Mismatch {
        self.expectation = None;
        self.miss(self.at, [wanted.to_owned()])
    }

    fn advance(&mut self, count: usize) {
        if count > 0 {
            self.at += count;
            self.expectation = None;
        }
    }

    /// The number of leading characters of `word` that come next.
    fn shared(&self, word: &str) -> usize {
        let pairs = self.text[self.at..].iter().zip(word.chars());
        pairs.take_while(|(own, wanted)| *own == wanted).count()
    }

    /// Whether the ASCII text `word` comes next. It leaves no trace in an error.
    pub(super) fn is_before(&self, word: &str) -> bool {
        self.shared(word) == word.len()
    }

    /// Requires that the ASCII text `word` comes next, and does not read it.
    pub(super) fn peek(&mut self, word: &str) -> Scanned<()> {
        match self.shared(word) {
            all if all == word.len() => Ok(()),
            some => Err(self.miss(self.at + some, [format!("\"{word}\"")])),
        }
    }

    /// Reads the ASCII text `word`, or nothing.
    pub(super) fn word(&mut self, word: &str) -> Scanned<()> {
        self.peek(word).map(|()| self.advance(word.len()))
    }

    /// Like [`Scanner::word`], in any letter case.
    pub(super) fn keyword(&mut self, word: &str) -> Scanned<()> {
        for wanted in word.chars() {
            match self.text.get(self.at) {
                Some(own) if own.eq_ignore_ascii_case(&wanted) => self.advance(1),
                _ => return Err(self.miss(self.at, [])),
            }
        }
        Ok(())
    }

    /// Requires the end of the text, or one of `words` next.
    pub(super) fn end_or(&mut self, words: &[&str]) -> Scanned<()> {
        if words.iter().any(|word| self.peek(word).is_ok()) {
            return Ok(());
        }
        let Some(found) = self.text.get(self.at) else {
            return Ok(());
        };
        let refusal = Expectation {
            at: self.at,
            found: shown(*found, '\''),
            is_refusal: true,
            wanted: vec!["end of input".to_owned()],
        };
        self.expectation = furthest(self.expectation.take(), Some(refusal));
        Err(Mismatch)
    }

    /// Reads as many characters as `accepts` takes, perhaps none. `wanted` describes them.
    pub(super) fn many(&mut self, accepts: impl Fn(char) -> bool, wanted: &[&str]) -> String {
        let rest = self.text[self.at..].iter().copied();
        let taken: String = rest.take_while(|own| accepts(*own)).collect();
        budget::scan(taken.len());
        self.advance(taken.chars().count());
        self.miss(self.at, wanted.iter().map(|own| (*own).to_owned()));
        taken
    }

    /// Like [`Scanner::many`], but needs at least one character.
    pub(super) fn some(
        &mut self,
        accepts: impl Fn(char) -> bool,
        wanted: &[&str],
    ) -> Scanned<String> {
        let taken = self.many(accepts, wanted);
        Some(taken).filter(|own| !own.is_empty()).ok_or(Mismatch)
    }

    /// Reads any one character.
    pub(super) fn any(&mut self) -> Scanned<char> {
        let next = self.text.get(self.at).copied();
        let next = next.ok_or_else(|| self.miss(self.at, []))?;
        self.advance(1);
        Ok(next)
    }

    /// Runs `rule`, and goes back to the current position if it fails.
    pub(super) fn attempt<T>(&mut self, rule: impl FnOnce(&mut Self) -> Scanned<T>) -> Scanned<T> {
        let (start, earlier) = (self.at, self.expectation.take());
        let result = rule(self);
        if result.is_err() {
            self.at = start;
        }
        if self.at == start {
            self.expectation = furthest(earlier, self.expectation.take());
        }
        result
    }

    /// Runs `rule`. Returns `None` if it fails without having read anything.
    pub(super) fn optional<T>(
        &mut self,
        rule: impl FnOnce(&mut Self) -> Scanned<T>,
    ) -> Scanned<Option<T>> {
        let start = self.at;
        match rule(self) {
            Err(Mismatch) if self.at == start => Ok(None),
            result => result.map(Some),
        }
    }

    /// Runs `rule`. If that reads nothing, an error says that `label` was expected instead of its parts.
    pub(super) fn labelled<T>(
        &mut self,
        label: &str,
        rule: impl FnOnce(&mut Self) -> Scanned<T>,
    ) -> Scanned<T> {
        let (start, earlier) = (self.at, self.expectation.take());
        let result = rule(self);
        if self.at == start {
            if let Some(own) = &mut self.expectation {
                own.wanted = vec![label.to_owned()];
            }
            self.expectation = furthest(earlier, self.expectation.take());
        }
        result
    }

    /// Reads one or more of `rule`, with `separator` between them.
    pub(super) fn list<T>(
        &mut self,
        separator: impl Fn(&mut Self) -> Scanned<()>,
        mut rule: impl FnMut(&mut Self) -> Scanned<T>,
    ) -> Scanned<Vec<T>> {
        let mut all = vec![rule(self)?];
        while self.optional(&separator)?.is_some() {
            all.push(rule(self)?);
        }
        Ok(all)
    }

    /// Runs `rule` between blanks.
    pub(super) fn padded<T>(&mut self, rule: impl FnOnce(&mut Self) -> Scanned<T>) -> Scanned<T> {
        let is_blank = |own| matches!(own, ' ' | '\t');
        self.many(is_blank, &[]);
        let result = rule(self)?;
        self.many(is_blank, &[]);
        Ok(result)
    }
}
