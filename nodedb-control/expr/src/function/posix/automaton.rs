//! A Thompson automaton that finds where a match ends and what its groups capture.
//!
//! Every part of the pattern has an entry and an exit state. No edge of a part leads to its entry or
//! away from its exit, so a part can be run alone, forwards or backwards. A match is divided among the
//! parts from left to right: each takes the longest (or shortest) text after which the rest still matches.

mod reference;

use std::collections::HashMap;
use std::ops::Range;

use nodedb_types::budget;
use nodedb_types::{Failure, Result};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, HirKind};

use super::syntax::{Assertion, Node, Preference, Tree, WordEdge, too_big};
use crate::case::Case;

/// Most states: bounds multiply, as in `(a{200}){200}`.
const STATES_MAX: usize = 100_000;

type State = usize;

/// The byte range that each group of a regular expression has captured. The first entry is the whole match.
pub type Groups = Vec<Option<Range<usize>>>;

#[derive(Clone, Copy)]
enum Label {
    Empty,
    Assertion(Assertion),
    /// An index into [`Automaton::classes`].
    Class(usize),
    /// An index into [`Automaton::looks`].
    Look(usize),
    /// These three have the number of a group. Only a pattern with back references has them.
    Open(usize),
    Close(usize),
    Reference(usize),
}

#[derive(Clone, Copy)]
enum Direction {
    Forward,
    Backward,
}

struct Part {
    entry: State,
    exit: State,
    shape: Shape,
}

enum Shape {
    /// Has no group.
    Plain,
    Capture(usize, Box<Part>),
    /// Each part with whether it takes the shortest text.
    Sequence(Vec<(Part, bool)>),
    Alternatives(Vec<Part>),
    /// Zero or more rounds, of which the last captures. An unbounded loop has one body for all rounds.
    Loop {
        rounds: Vec<Part>,
        is_shortest: bool,
    },
}

/// What decides how a node shares a match with its neighbours.
#[derive(Clone, Copy, Default)]
struct Traits {
    preference: Option<Preference>,
    /// It has parts with both preferences.
    is_mixed: bool,
    captures: bool,
}

impl Traits {
    fn of(node: &Node) -> Traits {
        budget::tick();
        let all = |preference, nodes: &[Node]| {
            let first = Traits {
                preference,
                ..Traits::default()
            };
            nodes.iter().map(Traits::of).fold(first, Traits::then)
        };
        match node {
            Node::Char(_)
            | Node::Class(_)
            | Node::Assertion(_)
            | Node::Look { .. }
            | Node::Reference(_) => Traits::default(),
            Node::Repeat { max: Some(0), .. } => Traits::default(),
            Node::Capture(_, inner) => Traits {
                captures: true,
                ..Traits::of(inner)
            },
            Node::Sequence(items) => all(None, items),
            Node::Alternatives(branches) => all(Some(Preference::Longest), branches),
            Node::Repeat {
                body, preference, ..
            } => all(*preference, std::slice::from_ref(body)),
        }
    }

    /// The traits of two nodes in a row. The first preference counts.
    fn then(self, next: Traits) -> Traits {
        let both = self.preference.zip(next.preference);
        Traits {
            preference: self.preference.or(next.preference),
            is_mixed: self.is_mixed || next.is_mixed || both.is_some_and(|(a, b)| a != b),
            captures: self.captures || next.captures,
        }
    }

    fn is_shortest(self) -> bool {
        self.preference == Some(Preference::Shortest)
    }
}

pub(super) struct Automaton {
    /// The edges of each state, in each [`Direction`].
    edges: Vec<[Vec<(Label, State)>; 2]>,
    /// Ascending ranges of characters.
    classes: Vec<Vec<(char, char)>>,
    root: Part,
    is_shortest: bool,
    groups: usize,
    looks: Vec<Look>,
    /// The groups that back references name.
    referenced: Vec<usize>,
    ignored_case: Option<Case>,
}

/// A lookaround constraint.
struct Look {
    automaton: Automaton,
    is_ahead: bool,
    is_negated: bool,
}

impl Look {
    /// For each position of a text, whether it holds there.
    fn over(&self, text: &str) -> Vec<bool> {
        let mut matcher = self.automaton.over(text);
        let mut marks = if self.is_ahead {
            matcher.all_starts()
        } else {
            matcher.all_ends()
        };
        marks.iter_mut().for_each(|mark| *mark ^= self.is_negated);
        marks
    }
}

impl Automaton {
    pub(super) fn new(tree: &Tree) -> Result<Automaton> {
        let mut builder = Builder {
            edges: Vec::new(),
            classes: Vec::new(),
            known: HashMap::new(),
            looks: Vec::new(),
            built: HashMap::new(),
            marks_groups: !tree.referenced.is_empty(),
        };
        let entry = builder.state()?;
        let root = builder.part(&tree.root, entry)?;
        Ok(Automaton {
            edges: builder.edges,
            classes: builder.classes,
            root,
            is_shortest: Traits::of(&tree.root).is_shortest(),
            groups: tree.groups,
            looks: builder.looks,
            referenced: tree.referenced.clone(),
            ignored_case: tree.ignored_case,
        })
    }

    fn has(&self, class: usize, c: char) -> bool {
        let ranges = &self.classes[class];
        let range = ranges.get(ranges.partition_point(|(_, high)| *high < c));
        range.is_some_and(|(low, _)| *low <= c)
    }

    pub(super) fn over<'a>(&'a self, text: &'a str) -> Matcher<'a> {
        budget::spend(self.edges.len() / 8);
        Matcher {
            is_unanchored: false,
            looks: self.looks.iter().map(|look| look.over(text)).collect(),
            automaton: self,
            text,
            seen: vec![0; self.edges.len()],
            step: 0,
            pending: Vec::new(),
            waiting: Vec::new(),
        }
    }
}

struct Builder {
    edges: Vec<[Vec<(Label, State)>; 2]>,
    classes: Vec<Vec<(char, char)>>,
    /// Classes by their source.
    known: HashMap<String, usize>,
    looks: Vec<Look>,
    /// Their indexes by the address of their trees. A bound repeats its body.
    built: HashMap<*const Tree, usize>,
    marks_groups: bool,
}

impl Builder {
    fn state(&mut self) -> Result<State> {
        budget::tick();
        if self.edges.len() == STATES_MAX {
            return Err(too_big());
        }
        self.edges.push(Default::default());
        Ok(self.edges.len() - 1)
    }

    fn link(&mut self, from: State, label: Label, to: State) {
        self.edges[from][Direction::Forward as usize].push((label, to));
        self.edges[to][Direction::Backward as usize].push((label, from));
    }

    /// A new state at the end of a new edge.
    fn after(&mut self, from: State, label: Label) -> Result<State> {
        let to = self.state()?;
        self.link(from, label, to);
        Ok(to)
    }

    fn class(&mut self, node: &Node) -> Result<Label> {
        let mut source = String::new();
        node.print(false, &mut source);
        if let Some(at) = self.known.get(&source) {
            return Ok(Label::Class(*at));
        }
        budget::spend(256 * source.len());
        let mut parser = ParserBuilder::new().build();
        let parsed = parser.parse(&source);
        let parsed = parsed.map_err(|_| Failure::internal("an invalid character class"))?;
        self.classes.push(match parsed.kind() {
            HirKind::Class(Class::Unicode(class)) => {
                class.iter().map(|r| (r.start(), r.end())).collect()
            }
            HirKind::Literal(literal) => {
                let text = String::from_utf8_lossy(&literal.0);
                text.chars().map(|c| (c, c)).collect()
            }
            // The class is empty.
            _ => Vec::new(),
        });
        self.known.insert(source, self.classes.len() - 1);
        Ok(Label::Class(self.classes.len() - 1))
    }

    fn part(&mut self, node: &Node, entry: State) -> Result<Part> {
        let (exit, shape) = match node {
            Node::Char(_) | Node::Class(_) => {
                let label = self.class(node)?;
                (self.after(entry, label)?, Shape::Plain)
            }
            Node::Assertion(assertion) => {
                let exit = self.after(entry, Label::Assertion(*assertion))?;
                (exit, Shape::Plain)
            }
            Node::Look {
                tree,
                is_ahead,
                is_negated,
            } => {
                let at = *self.built.entry(&**tree).or_insert(self.looks.len());
                if at == self.looks.len() {
                    self.looks.push(Look {
                        automaton: Automaton::new(tree)?,
                        is_ahead: *is_ahead,
                        is_negated: *is_negated,
                    });
                }
                (self.after(entry, Label::Look(at))?, Shape::Plain)
            }
            Node::Reference(number) => {
                (self.after(entry, Label::Reference(*number))?, Shape::Plain)
            }
            Node::Capture(number, inner) if self.marks_groups => {
                let start = self.after(entry, Label::Open(*number))?;
                let end = self.part(inner, start)?.exit;
                (self.after(end, Label::Close(*number))?, Shape::Plain)
            }
            Node::Capture(number, inner) => {
                let inner = self.part(inner, entry)?;
                (inner.exit, Shape::Capture(*number, Box::new(inner)))
            }
            Node::Sequence(items) => self.sequence(items, entry)?,
            Node::Alternatives(branches) => {
                let exit = self.state()?;
                let mut parts = Vec::new();
                for branch in branches {
                    let start = self.after(entry, Label::Empty)?;
                    let part = self.part(branch, start)?;
                    self.link(part.exit, Label::Empty, exit);
                    parts.push(part);
                }
                (exit, Shape::Alternatives(parts))
            }
            Node::Repeat {
                body, min: 0, max, ..
            } => self.optional_rounds(body, *max, entry, Traits::of(node))?,
            // The last round captures; the others take their text together.
            Node::Repeat { body, min, max, .. } => {
                let mut at = entry;
                for _ in 1..*min {
                    at = self.part(body, at)?.exit;
                }
                let (exit, _) =
                    self.optional_rounds(body, max.map(|max| max - min), at, Traits::of(node))?;
                let shape = Shape::Plain;
                let first = (Part { entry, exit, shape }, Traits::of(node).is_shortest());
                let last = self.part(body, exit)?;
                (last.exit, Shape::Sequence(vec![first, (last, false)]))
            }
        };
        let captures = Traits::of(node).captures;
        let shape = if captures { shape } else { Shape::Plain };
        Ok(Part { entry, exit, shape })
    }

    /// Neighbours without groups that agree in their preference become one part.
    fn sequence(&mut self, items: &[Node], entry: State) -> Result<(State, Shape)> {
        let mut parts: Vec<(Part, bool)> = Vec::new();
        let mut run: Option<Traits> = None;
        let mut exit = self.after(entry, Label::Empty)?;
        for item in items {
            let part = self.part(item, exit)?;
            exit = part.exit;
            let own = Traits::of(item);
            let joined = run.unwrap_or_default().then(own);
            let is_plain = !joined.is_mixed && !joined.captures;
            match parts.last_mut() {
                Some((last, is_shortest)) if is_plain && run.is_some() => {
                    last.exit = exit;
                    *is_shortest = joined.is_shortest();
                }
                _ => parts.push((part, own.is_shortest())),
            }
            run = is_plain.then_some(joined);
        }
        Ok((exit, Shape::Sequence(parts)))
    }

    /// From zero to `max` rounds of a body.
    fn optional_rounds(
        &mut self,
        body: &Node,
        max: Option<u32>,
        entry: State,
        whole: Traits,
    ) -> Result<(State, Shape)> {
        let exit = self.after(entry, Label::Empty)?;
        let (mut rounds, mut at) = (Vec::new(), entry);
        for _ in 0..max.unwrap_or(1) {
            let start = self.after(at, Label::Empty)?;
            let round = self.part(body, start)?;
            at = round.exit;
            self.link(at, Label::Empty, exit);
            if max.is_none() {
                self.link(at, Label::Empty, start);
            }
            rounds.push(round);
        }
        if !whole.is_shortest() {
            // Another round is preferred to the exit.
            for state in rounds.iter().map(|round| round.exit).chain([entry]) {
                self.edges[state][Direction::Forward as usize].reverse();
            }
        }
        let is_shortest = Traits::of(body).is_shortest();
        let shape = Shape::Loop {
            rounds,
            is_shortest,
        };
        Ok((exit, shape))
    }
}

/// Runs an automaton over one text.
pub(super) struct Matcher<'a> {
    automaton: &'a Automaton,
    text: &'a str,
    /// A run begins anew at every position.
    is_unanchored: bool,
    /// For each lookaround constraint and each position, whether it holds.
    looks: Vec<Vec<bool>>,
    /// The step in which each state was last entered.
    seen: Vec<u64>,
    step: u64,
    /// States that are entered at the current position.
    pending: Vec<State>,
    /// Edges that wait for the next character: their class and target.
    waiting: Vec<(usize, State)>,
}

pub(super) fn lost() -> Failure {
    Failure::internal("a match of a regular expression was not found again")
}

impl Matcher<'_> {
    /// Whether an edge that takes no character can be taken at a position.
    fn allows(&self, label: Label, at: usize) -> bool {
        match label {
            Label::Assertion(assertion) => holds(assertion, self.text, at),
            Label::Look(look) => self.looks[look][at],
            _ => true,
        }
    }

    /// Returns the groups of the first match that begins at `from` or later. It is used for patterns with back references.
    pub(super) fn search(&self, from: usize, takes_any: bool) -> Option<Groups> {
        let mut starts = (from..=self.text.len()).filter(|at| self.text.is_char_boundary(*at));
        starts.find_map(|start| self.search_at(start, takes_any))
    }

    /// For each position of the text, whether a match ends there.
    fn all_ends(&mut self) -> Vec<bool> {
        budget::reserve(self.text.len());
        let (root, mut ends) = (&self.automaton.root, vec![false; self.text.len() + 1]);
        self.is_unanchored = true;
        let states = [root.entry, root.exit, root.exit];
        let ran = self.run(Direction::Forward, states, 0..self.text.len(), &mut |at| {
            ends[at] = true;
            true
        });
        ran.map(|()| ends).unwrap_or_default()
    }

    pub(super) fn has_match(mut self) -> bool {
        if !self.automaton.referenced.is_empty() {
            return self.search(0, true).is_some();
        }
        self.is_unanchored = true;
        let end = self.choose(&self.automaton.root, 0..self.text.len(), true, |_| true);
        matches!(end, Ok(Some(_)))
    }

    /// For each position of the text, whether a match begins there.
    pub(super) fn all_starts(&mut self) -> Vec<bool> {
        let root = &self.automaton.root;
        self.is_unanchored = true;
        let starts = self.starts(root.entry, root, 0..self.text.len());
        self.is_unanchored = false;
        starts.unwrap_or_default()
    }

    /// Returns the byte offset at which the regular expression match that begins at `start` ends. A match must begin there.
    pub(super) fn end(&mut self, start: usize) -> Result<usize> {
        let automaton = self.automaton;
        let span = start..self.text.len();
        let end = self.choose(&automaton.root, span, automaton.is_shortest, |_| true)?;
        end.ok_or_else(lost)
    }

    pub(super) fn groups(&mut self, found: Range<usize>) -> Result<Groups> {
        let automaton = self.automaton;
        let mut groups = vec![None; automaton.groups + 1];
        groups[0] = Some(found.clone());
        self.divide(&automaton.root, found, &mut groups)?;
        Ok(groups)
    }

    /// Assigns the groups of a part that matches exactly `span`.
    fn divide(&mut self, part: &Part, span: Range<usize>, groups: &mut Groups) -> Result<()> {
        let Range { start, end } = span;
        match &part.shape {
            Shape::Plain => {}
            Shape::Capture(number, inner) => {
                groups[*number] = Some(start..end);
                self.divide(inner, start..end, groups)?;
            }
            Shape::Alternatives(branches) => {
                for branch in branches {
                    if self.covers(branch, start..end)? {
                        return self.divide(branch, start..end, groups);
                    }
                }
            }
            Shape::Sequence(parts) => {
                let mut from = start;
                for (item, is_shortest) in parts {
                    let to = if item.exit == part.exit {
                        end
                    } else {
                        let rest = self.starts(item.exit, part, from..end)?;
                        let to = self.choose(item, from..end, *is_shortest, |to| rest[to - from]);
                        to?.ok_or_else(lost)?
                    };
                    self.divide(item, from..to, groups)?;
                    from = to;
                }
            }
            Shape::Loop {
                rounds,
                is_shortest,
            } => {
                if let Some((round, from)) = self.last_round(part, rounds, *is_shortest, span)? {
                    self.divide(round, from..end, groups)?;
                }
            }
        }
        Ok(())
    }

    /// The last round of a loop that matches exactly `span`, and where that round begins.
    fn last_round<'p>(
        &mut self,
        whole: &Part,
        rounds: &'p [Part],
        is_shortest: bool,
        span: Range<usize>,
    ) -> Result<Option<(&'p Part, usize)>> {
        let Range { start, end } = span;
        let (mut rounds, mut last) = (rounds.iter(), None);
        if start == end {
            // A body that prefers long matches runs once if it can.
            let first = rounds.next().filter(|_| !is_shortest);
            return Ok(match first {
                Some(first) if self.covers(first, span)? => Some((first, start)),
                _ => None,
            });
        }
        let (mut from, mut rest) = (start, Vec::new());
        while from < end {
            let round = match (rounds.next(), last) {
                (Some(round), _) => {
                    rest = self.starts(round.exit, whole, start..end)?;
                    round
                }
                (None, Some((round, _))) => round,
                (None, None) => return Err(lost()),
            };
            last = Some((round, from));
            let fits = |to: usize| to > from && rest[to - start];
            from = (self.choose(round, from..end, is_shortest, fits)?).ok_or_else(lost)?;
        }
        Ok(last)
    }

    fn covers(&mut self, part: &Part, span: Range<usize>) -> Result<bool> {
        let end = span.end;
        Ok(self.choose(part, span, true, |to| to == end)?.is_some())
    }

    /// The first or the last fitting position at which a part ends that begins at the start of `span`.
    fn choose(
        &mut self,
        part: &Part,
        span: Range<usize>,
        is_shortest: bool,
        fits: impl Fn(usize) -> bool,
    ) -> Result<Option<usize>> {
        let mut chosen = None;
        let states = [part.entry, part.exit, part.exit];
        self.run(Direction::Forward, states, span, &mut |at| {
            chosen = Some(at).filter(|at| fits(*at)).or(chosen);
            !is_shortest || chosen.is_none()
        })?;
        Ok(chosen)
    }

    /// For each position of `span`, whether the text from there on leads from `state` to the exit of `whole`.
    fn starts(&mut self, state: State, whole: &Part, span: Range<usize>) -> Result<Vec<bool>> {
        budget::reserve(span.len());
        let mut found = vec![false; span.len() + 1];
        let start = span.start;
        let states = [whole.exit, state, whole.entry];
        self.run(Direction::Backward, states, span, &mut |at| {
            found[at - start] = true;
            true
        })?;
        Ok(found)
    }

    /// Runs over `span` from the state `first` and follows no edge of `last`. Calls `reached` with each
    /// position at which `wanted` is entered, until that returns false.
    fn run(
        &mut self,
        direction: Direction,
        [first, wanted, last]: [State; 3],
        span: Range<usize>,
        reached: &mut dyn FnMut(usize) -> bool,
    ) -> Result<()> {
        let (automaton, text) = (self.automaton, self.text);
        let mut chars = text[span.clone()].chars();
        self.pending.clear();
        self.pending.push(first);
        while !self.pending.is_empty() {
            let at = match direction {
                Direction::Forward => span.end - chars.as_str().len(),
                Direction::Backward => span.start + chars.as_str().len(),
            };
            self.step += 1;
            self.waiting.clear();
            while let Some(state) = self.pending.pop() {
                budget::tick();
                if std::mem::replace(&mut self.seen[state], self.step) == self.step {
                    continue;
                }
                if state == wanted && !reached(at) {
                    return Ok(());
                }
                if state == last {
                    continue;
                }
                for (label, to) in &automaton.edges[state][direction as usize] {
                    match label {
                        Label::Class(class) => self.waiting.push((*class, *to)),
                        _ if self.allows(*label, at) => self.pending.push(*to),
                        _ => {}
                    }
                }
            }
            let next = match direction {
                Direction::Forward => chars.next(),
                Direction::Backward => chars.next_back(),
            };
            let Some(c) = next else { break };
            if self.is_unanchored {
                self.pending.push(first);
            }
            for (class, to) in &self.waiting {
                if automaton.has(*class, c) {
                    self.pending.push(*to);
                }
            }
        }
        Ok(())
    }
}

fn holds(assertion: Assertion, text: &str, at: usize) -> bool {
    let (before, after) = (text[..at].chars().next_back(), text[at..].chars().next());
    match assertion {
        Assertion::TextStart => before.is_none(),
        Assertion::TextEnd => after.is_none(),
        Assertion::LineStart => before.is_none_or(|c| c == '\n'),
        Assertion::LineEnd => after.is_none_or(|c| c == '\n'),
        Assertion::Word { edge, is_ascii } => {
            let is_word =
                |c: char| regex_syntax::is_word_character(c) && (c.is_ascii() || !is_ascii);
            let (ends, starts) = (before.is_some_and(is_word), after.is_some_and(is_word));
            match edge {
                WordEdge::Start => !ends && starts,
                WordEdge::End => ends && !starts,
                WordEdge::Either => ends != starts,
                WordEdge::Neither => ends == starts,
            }
        }
    }
}
