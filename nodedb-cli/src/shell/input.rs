//! Splits the shell's input into statements and commands.
//!
//! A command begins with a backslash outside of quotes, or with a dot where a statement could begin, and ends with its
//! line. The unfinished statement before it is kept: `\g` runs it, and otherwise it continues on the next line.

use std::borrow::Cow;

use crate::split;

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Piece {
    Statement(String),
    Command(String),
    /// A statement at the end of the input that has no semicolon yet.
    Unfinished(String),
}

pub(super) struct Input<'t> {
    text: Cow<'t, str>,
    /// Where the text that has not run yet begins.
    at: usize,
    /// Bytes from there that stood before the last command.
    pending: usize,
    /// Where the last piece began.
    began: usize,
}

pub(super) fn is_command(text: &str) -> bool {
    let is_name = |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphabetic());
    text.starts_with('\\') || text.strip_prefix('.').is_some_and(is_name)
}

/// Whether pressing Enter should run this text, because it does not end in an unfinished statement.
pub(super) fn is_complete(text: &str) -> bool {
    let mut input = Input::new(text);
    let mut last = None;
    while let Some(piece) = input.next() {
        input.take_pending();
        last = Some(piece);
    }
    !matches!(last, Some(Piece::Unfinished(_)))
}

impl Input<'_> {
    pub(super) fn new(text: &str) -> Input<'_> {
        Input {
            text: Cow::Borrowed(text.strip_prefix('\u{feff}').unwrap_or(text)),
            at: 0,
            pending: 0,
            began: 0,
        }
    }

    pub(super) fn next(&mut self) -> Option<Piece> {
        loop {
            let rest = split::skip_blank(&self.text[self.at..]);
            (self.at, self.pending) = (self.text.len() - rest.len(), 0);
            self.began = self.at;
            if rest.is_empty() {
                return None;
            }
            let boundary = if is_command(rest) {
                Some((0, true))
            } else {
                split::first_boundary(rest, true).map(|t| (t.start, t.is("\\")))
            };
            match boundary {
                None => {
                    self.at = self.text.len();
                    return Some(Piece::Unfinished(rest.trim_end().to_owned()));
                }
                Some((0, false)) => self.at += 1,
                Some((end, false)) => {
                    self.at += end + 1;
                    return Some(Piece::Statement(rest[..=end].to_owned()));
                }
                Some((start, true)) => {
                    let line = rest[start..].split('\n').next().unwrap_or_default();
                    let (line, length) = (line.trim_end().to_owned(), line.len());
                    if start == 0 {
                        self.at += length;
                    } else {
                        let from = self.at + start;
                        self.text.to_mut().replace_range(from..from + length, "");
                        self.pending = start;
                    }
                    return Some(Piece::Command(line));
                }
            }
        }
    }

    /// Removes and returns the unfinished SQL statement that precedes the most recent shell command, such as `\g`.
    pub(super) fn take_pending(&mut self) -> Option<String> {
        let length = std::mem::take(&mut self.pending);
        let sql = self.text[self.at..self.at + length].trim_end().to_owned();
        self.at += length;
        (length > 0).then_some(sql)
    }

    /// Removes and returns the inline data of a `COPY`: the following lines up to `\.`. Returns `None` if no line follows.
    /// The rest of the current line runs afterwards.
    pub(super) fn take_data(&mut self) -> Option<&str> {
        let start = self.at + self.text[self.at..].find('\n')? + 1;
        let (mut end, mut after) = (start, self.text.len());
        for line in self.text[start..].split_inclusive('\n') {
            if line.trim_end_matches(['\r', '\n']) == "\\." {
                after = end + line.len();
                break;
            }
            end += line.len();
        }
        if start == self.text.len() {
            return None;
        }
        let mut moved = 0;
        if !split::is_blank(&self.text[self.at..start]) {
            moved = start - self.at;
            let swapped = [&self.text[start..after], &self.text[self.at..start]].concat();
            self.text.to_mut().replace_range(self.at..after, &swapped);
        }
        self.at = after - moved;
        Some(&self.text[start - moved..end - moved])
    }

    /// Returns the line number at which the most recently read statement or command began, counted from 1.
    pub(super) fn line(&self) -> usize {
        self.text[..self.began].matches('\n').count() + 1
    }
}

/// Splits the arguments of a command at spaces outside of quotes. Single quotes are removed, and double quotes are kept.
pub(super) fn arguments(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    let (mut current, mut quote) = (None::<String>, None);
    let mut characters = text.chars().peekable();
    while let Some(c) = characters.next() {
        if quote.is_none() && c.is_whitespace() {
            all.extend(current.take());
            continue;
        }
        let current = current.get_or_insert_default();
        match (c, quote) {
            ('\'', Some('\'')) if characters.next_if_eq(&'\'').is_some() => current.push(c),
            ('\'' | '"', None) => quote = Some(c),
            (c, Some(open)) if c == open => quote = None,
            _ => {
                current.push(c);
                continue;
            }
        }
        if c == '"' {
            current.push(c);
        }
    }
    all.extend(current);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_continues_after_a_command() {
        let mut input = Input::new("SELECT '\\x';; SELECT (1\n\\x on\n+ 2);\n.tables\nTABLE t");
        let pieces = Vec::from_iter(std::iter::from_fn(|| input.next()));
        let expected = [
            Piece::Statement("SELECT '\\x';".into()),
            Piece::Command("\\x on".into()),
            Piece::Statement("SELECT (1\n\n+ 2);".into()),
            Piece::Command(".tables".into()),
            Piece::Unfinished("TABLE t".into()),
        ];
        assert_eq!(pieces, expected);
    }

    #[test]
    fn enter_runs_only_complete_text() {
        for text in ["", "SELECT 1; -- done", "SELECT 1 \\gx", "\\d t", "-- x"] {
            assert!(is_complete(text), "{text}");
        }
        for text in ["SELECT 1", "SELECT 1; SELECT ';", "SELECT (1;", "/* ;"] {
            assert!(!is_complete(text), "{text}");
        }
    }

    #[test]
    fn arguments_may_be_quoted() {
        let expected = ["a", "it's so", "\"B c\".d", ""];
        assert_eq!(arguments(" a 'it''s so' \"B c\".d ''"), expected);
    }
}
