//! Regular expressions with PostgreSQL's syntax and POSIX's choice among possible matches.
//!
//! The `regex` crate says whether there is a match and where it begins. It prefers the first alternative
//! where POSIX prefers the longest, so the end of a match and its groups come from our own automaton.

mod automaton;
mod syntax;

use std::cell::OnceCell;
use std::ops::Range;

use nodedb_types::Result;
use regex::{Regex, RegexBuilder};

pub(super) use automaton::Groups;
use automaton::{Automaton, Matcher};
pub(super) use syntax::Options;
use syntax::Tree;

/// Memory that one compiled pattern may take, bytes.
const PATTERN_BYTES_MAX: usize = 4 << 20;

/// A compiled regular expression.
pub(super) struct Pattern {
    tree: Tree,
    search: Regex,
    /// Built when a position is first asked for.
    automaton: OnceCell<Result<Automaton>>,
}

impl Pattern {
    /// 2201B for an invalid pattern, 0A000 for one that is not supported, 54000 for one that is too big.
    pub(super) fn new(source: &str, options: Options) -> Result<Pattern> {
        let tree = syntax::parse(source, options)?;
        let mut printed = String::new();
        tree.root.print(&mut printed);
        let search = RegexBuilder::new(&printed)
            .case_insensitive(tree.ignores_case)
            .size_limit(PATTERN_BYTES_MAX)
            .build()
            .map_err(|_| syntax::too_big())?;
        Ok(Pattern {
            tree,
            search,
            automaton: OnceCell::new(),
        })
    }

    pub(super) fn is_match(&self, text: &str) -> bool {
        self.search.is_match(text)
    }

    /// The matches that begin at byte `from` or later. Assertions see the text before it too.
    pub(super) fn matches<'a>(&'a self, text: &'a str, from: usize) -> Result<Matches<'a>> {
        let automaton = self.automaton.get_or_init(|| Automaton::new(&self.tree));
        Ok(Matches {
            search: &self.search,
            matcher: automaton.as_ref().map_err(Clone::clone)?.over(text),
            text,
            from,
        })
    }

    /// The groups of the first match.
    pub(super) fn first(&self, text: &str) -> Result<Option<Groups>> {
        let mut matches = self.matches(text, 0)?;
        let found = matches.next_match()?;
        found.map(|found| matches.groups(found)).transpose()
    }
}

/// Matches that do not overlap, from left to right. An empty one may follow another directly.
pub(super) struct Matches<'a> {
    search: &'a Regex,
    matcher: Matcher<'a>,
    text: &'a str,
    from: usize,
}

impl Matches<'_> {
    pub(super) fn next_match(&mut self) -> Result<Option<Range<usize>>> {
        if self.from > self.text.len() {
            return Ok(None);
        }
        let Some(found) = self.search.find_at(self.text, self.from) else {
            return Ok(None);
        };
        let start = found.start();
        let end = self.matcher.end(start)?;
        self.from = end;
        if start == end {
            self.from += self.text[end..].chars().next().map_or(1, char::len_utf8);
        }
        Ok(Some(start..end))
    }

    pub(super) fn groups(&mut self, found: Range<usize>) -> Result<Groups> {
        self.matcher.groups(found)
    }
}
