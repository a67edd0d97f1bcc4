//! Regular expressions with PostgreSQL's syntax and POSIX's choice among possible matches.
//!
//! The `regex` crate says whether there is a match and where it begins. It prefers the first alternative
//! where POSIX prefers the longest, so the end of a match and its groups come from our own automaton.
//! For most patterns that makes no difference ([`greedy`]), and the crate does all the work.
//!
//! The crate cannot be interrupted, and at worst it takes the product of the sizes of pattern and text. So large
//! patterns, and long texts under patterns that are not simple, are left to our automaton altogether.

mod automaton;
mod dialect;
mod greedy;
mod syntax;

use std::cell::OnceCell;
use std::ops::Range;

use nodedb_types::{Result, budget, threshold};
use regex::{Regex, RegexBuilder};

pub(super) use automaton::Groups;
use automaton::{Automaton, Matcher, lost};
use syntax::{Node, Tree};
pub(super) use syntax::{Options, director, without_director};

/// Memory that one compiled pattern may take, bytes.
const PATTERN_BYTES_MAX: usize = 4 << 20;

/// The largest pattern that the crate compiles, and the largest whose automaton stays small for any text.
const COMPILED_MAX: Size = Size {
    atoms: 2000,
    choices: 64,
};
const SIMPLE_MAX: Size = Size {
    atoms: 64,
    choices: 8,
};
/// Atoms times bytes of text up to which the crate searches for any pattern.
const STEPS_MAX: usize = 1 << 20;
/// Atoms times bytes of text up to which the crate finds groups too. It has no fast automaton for that.
const GROUP_STEPS_MAX: usize = 1 << 16;
/// The most groups that the crate finds. Each state of its automaton needs room for all of them.
const GROUPS_MAX: usize = 16;

/// The size of a pattern with its bounds written out.
#[derive(Clone, Copy, Default)]
struct Size {
    atoms: usize,
    /// Classes and alternatives.
    choices: usize,
}

impl Size {
    fn of(node: &Node) -> Size {
        let sum = |nodes: &[Node], choices| {
            let first = Size { atoms: 1, choices };
            nodes.iter().map(Size::of).fold(first, |a, b| Size {
                atoms: a.atoms.saturating_add(b.atoms),
                choices: a.choices.saturating_add(b.choices),
            })
        };
        match node {
            Node::Char(_) | Node::Assertion(_) | Node::Reference(_) => sum(&[], 0),
            Node::Look { tree, .. } => Size::of(&tree.root),
            // The two cases of a letter.
            Node::Class(class) if class.len() <= 8 && !class.contains(['\\', '^', '-', '.']) => {
                sum(&[], 0)
            }
            Node::Class(class) => sum(&[], 1 + class.len() / 64),
            Node::Capture(_, inner) => Size::of(inner),
            Node::Sequence(items) => sum(items, 0),
            Node::Alternatives(branches) => sum(branches, branches.len().saturating_sub(1)),
            Node::Repeat { body, min, max, .. } => {
                let (body, rounds) = (Size::of(body), max.unwrap_or(*min).max(1) as usize);
                Size {
                    atoms: body.atoms.saturating_mul(rounds),
                    choices: body.choices.saturating_mul(rounds),
                }
            }
        }
    }

    fn is_within(self, most: Size) -> bool {
        self.atoms <= most.atoms && self.choices <= most.choices
    }
}

/// A compiled regular expression.
pub(super) struct Pattern {
    tree: Tree,
    size: Size,
    search: Option<Regex>,
    /// Whether `search` has the pattern's groups, and finds the same matches as the automaton.
    is_posix: bool,
    /// Built when it is first needed.
    automaton: OnceCell<Result<Automaton>>,
}

impl Pattern {
    /// Compiles a regular expression. Fails with 2201B if it is invalid, 0A000 if it is not supported, and 54000 if it is
    /// too big.
    pub(super) fn new(source: &str, options: Options) -> Result<Pattern> {
        let tree = syntax::parse(source, options)?;
        let size = Size::of(&tree.root);
        let is_compiled = tree.is_regular && size.is_within(COMPILED_MAX);
        let is_posix = is_compiled && tree.groups <= GROUPS_MAX && greedy::is_posix(&tree.root);
        let search = is_compiled.then(|| {
            budget::spend(64 * size.atoms + 4096 * size.choices);
            let mut printed = String::new();
            tree.root.print(is_posix, &mut printed);
            let mut builder = RegexBuilder::new(&printed);
            builder.size_limit(PATTERN_BYTES_MAX).build().ok()
        });
        let pattern = Pattern {
            tree,
            size,
            search: search.flatten(),
            is_posix,
            automaton: OnceCell::new(),
        };
        if pattern.search.is_none() {
            pattern.automaton()?;
        }
        Ok(pattern)
    }

    /// The approximate memory of the compiled pattern, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let classes = self.size.choices.min(COMPILED_MAX.choices);
        self.size
            .atoms
            .saturating_mul(256)
            .saturating_add(classes << 15)
    }

    fn automaton(&self) -> Result<&Automaton> {
        let automaton = self.automaton.get_or_init(|| Automaton::new(&self.tree));
        automaton.as_ref().map_err(Clone::clone)
    }

    /// The crate's search, if it is sure to be quick over this text.
    fn search(&self, text: &str) -> Option<&Regex> {
        let steps = text.len().saturating_mul(self.size.atoms);
        let is_simple = self.size.is_within(SIMPLE_MAX);
        budget::scan(if is_simple {
            text.len()
        } else {
            steps.min(STEPS_MAX)
        });
        self.search
            .as_ref()
            .filter(|_| is_simple || steps <= STEPS_MAX)
    }

    pub(super) fn is_match(&self, text: &str) -> bool {
        match self.search(text) {
            Some(search) => search.is_match(text),
            // The automaton exists, or the pattern is far too small to be refused.
            None => self.automaton().is_ok_and(|all| all.over(text).has_match()),
        }
    }

    /// Returns the matches that begin at byte `from` or later. Assertions, such as a lookbehind, can still see the text
    /// before `from`.
    pub(super) fn matches<'a>(&'a self, text: &'a str, from: usize) -> Result<Matches<'a>> {
        let steps = text.len().saturating_mul(self.size.atoms);
        let finder = match self.search(text) {
            Some(search) if self.is_posix && steps <= threshold(GROUP_STEPS_MAX, 64) => {
                Finder::Crate(search)
            }
            search => {
                let mut matcher = self.automaton()?.over(text);
                let starts = match search {
                    Some(search) => Starts::Searched(search),
                    None if !self.tree.referenced.is_empty() => Starts::Tried(None),
                    None => Starts::Marked(matcher.all_starts()),
                };
                Finder::Automaton(starts, matcher)
            }
        };
        Ok(Matches { finder, text, from })
    }

    /// Returns the capture groups of the first match in `text`, or `None` if there is no match.
    pub(super) fn first(&self, text: &str) -> Result<Option<Groups>> {
        let mut matches = self.matches(text, 0)?;
        let found = matches.next_match()?;
        found.map(|found| matches.groups(found)).transpose()
    }
}

/// Tells where matches begin.
enum Starts<'a> {
    Searched(&'a Regex),
    /// For each byte of the text, and for its end.
    Marked(Vec<bool>),
    /// With back references each position is tried. That gives the groups of the last match too.
    Tried(Option<Groups>),
}

impl Starts<'_> {
    /// Returns the first match that begins at byte `from` or later.
    fn find(
        &mut self,
        matcher: &mut Matcher<'_>,
        text: &str,
        from: usize,
    ) -> Result<Option<Range<usize>>> {
        let start = match self {
            Starts::Searched(search) => search.find_at(text, from).map(|m| m.start()),
            Starts::Marked(marks) => (from..marks.len()).find(|at| marks[*at]),
            Starts::Tried(groups) => {
                *groups = matcher.search(from, false);
                return Ok(groups.as_ref().and_then(|groups| groups[0].clone()));
            }
        };
        let Some(start) = start else {
            return Ok(None);
        };
        Ok(Some(start..matcher.end(start)?))
    }
}

/// Finds matches and their groups.
enum Finder<'a> {
    Crate(&'a Regex),
    Automaton(Starts<'a>, Matcher<'a>),
}

/// The non-overlapping matches of a pattern, from left to right. An empty match may directly follow another match.
pub(super) struct Matches<'a> {
    finder: Finder<'a>,
    text: &'a str,
    from: usize,
}

impl Matches<'_> {
    pub(super) fn next_match(&mut self) -> Result<Option<Range<usize>>> {
        let (text, from) = (self.text, self.from);
        if from > text.len() {
            return Ok(None);
        }
        let found = match &mut self.finder {
            Finder::Crate(search) => {
                // Each search may read the rest of the text.
                budget::scan(text.len() - from);
                search.find_at(text, from).map(|found| found.range())
            }
            Finder::Automaton(starts, matcher) => starts.find(matcher, text, from)?,
        };
        if let Some(found) = &found {
            self.from = found.end;
            if found.is_empty() {
                self.from += text[found.end..].chars().next().map_or(1, char::len_utf8);
            }
        }
        Ok(found)
    }

    /// Returns the groups of the match that [`Matches::next_match`] has returned last.
    pub(super) fn groups(&mut self, found: Range<usize>) -> Result<Groups> {
        match &mut self.finder {
            Finder::Crate(search) if search.captures_len() == 1 => Ok(vec![Some(found)]),
            Finder::Crate(search) => {
                budget::spend(found.len());
                let groups = search
                    .captures_at(self.text, found.start)
                    .ok_or_else(lost)?;
                Ok(groups
                    .iter()
                    .map(|own| own.map(|own| own.range()))
                    .collect())
            }
            Finder::Automaton(Starts::Tried(Some(groups)), _) => Ok(groups.clone()),
            Finder::Automaton(_, matcher) => matcher.groups(found),
        }
    }
}
