//! A compiled text query: its distinct terms, its phrases, its order of evaluation, and its
//! row-wise form.
//!
//! A *term* selects the tokens with one stem, or with one prefix. A word with one token becomes a
//! term, and a word with several a phrase. A word without a token is ignored, and a query with only
//! such words matches nothing.
//!
//! Every term outside of NOT adds to the score, wherever it occurs in the document: a word's stem,
//! each word of a phrase, and a prefix as one term. A term that the query has twice counts twice.

use std::collections::BTreeMap;

use nodedb_types::{Failure, Result, SqlState};

use super::Query;
use super::analyze::{Analyzer, Positions};
use super::words::{Cursor, Kind};

/// Nesting and words that a query may have, however it came here: it is made ready in one piece.
/// Of more words that must all be there the first ones count.
const DEPTH_MAX: usize = 64;
const WORDS_MAX: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Term {
    Stem(Box<str>),
    Prefix(Box<str>),
}

/// What has a set of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leaf {
    Term(usize),
    Phrase(usize),
}

/// Words in a row, or in a certain column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Phrase {
    /// One or more: how far each stands behind the first, and its term.
    pub words: Vec<(u32, usize)>,
    /// The column they must stand in, and how many there are.
    pub column: Option<(u32, u32)>,
}

impl Phrase {
    /// Keeps the positions of the first word at which the phrase may begin.
    pub fn keep_starts(&self, positions: &mut Vec<u32>) {
        if let Some((column, columns)) = self.column {
            positions.retain(|position| position % columns == column);
        }
    }
}

#[derive(Debug)]
pub enum Node {
    Nothing,
    Leaf(Leaf),
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
}

/// One step of putting sets together on a stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Pushes no rows.
    Nothing,
    /// Pushes the leaf's rows.
    Leaf(Leaf),
    /// Keeps of the top what is in the leaf's rows.
    AndLeaf(Leaf),
    /// Puts the two on top together.
    And,
    Or,
    /// The documents that are not on top.
    Not,
    /// Goes on at a later step when the top is empty.
    SkipIfEmpty(usize),
}

#[derive(Debug)]
pub struct Compiled {
    pub terms: Vec<Term>,
    pub phrases: Vec<Phrase>,
    pub node: Node,
    pub steps: Vec<Step>,
    /// Terms that score, ascending, with how often each stands in the query.
    pub scored: Vec<(usize, u32)>,
    /// First bytes of the terms, ascending, each with the term; terms that any token may meet
    /// come first.
    first: Vec<(Option<u8>, usize)>,
}

/// Where the terms stand in one document.
pub struct Occurrences {
    /// By term, ascending.
    pub positions: Vec<Vec<u32>>,
    pub length: u32,
}

/// A query on its way to [`Compiled`].
struct Compiler<'a> {
    analyzer: &'a Analyzer,
    terms: BTreeMap<Term, usize>,
    /// How often each term scores.
    times: Vec<u32>,
    phrases: Vec<Phrase>,
    words: usize,
}

/// Where a part of a query stands.
#[derive(Clone, Copy)]
struct ParseContext {
    scores: bool,
    /// Every row of the answer satisfies the part, so leaving some of it out loses no row.
    is_required: bool,
    column: Option<u32>,
    depth: usize,
}

impl Compiler<'_> {
    /// None for a part without words.
    fn node(&mut self, query: &Query, place: ParseContext) -> Result<Option<Node>> {
        if place.depth > DEPTH_MAX {
            return Err(too_complex("a text query is nested too deeply"));
        }
        let below = ParseContext {
            depth: place.depth + 1,
            ..place
        };
        Ok(match query {
            Query::And(list) => self.nodes(list, below, Node::And)?,
            Query::Or(list) => {
                let is_required = below.is_required && list.len() == 1;
                let below = ParseContext {
                    is_required,
                    ..below
                };
                self.nodes(list, below, Node::Or)?
            }
            Query::Not(inner) => {
                let below = ParseContext {
                    scores: false,
                    is_required: false,
                    ..below
                };
                let inner = self.node(inner, below)?;
                inner.map(|inner| Node::Not(Box::new(inner)))
            }
            Query::In(column, _, inner) => {
                // There is nothing to tell where there is one column.
                let column = (self.analyzer.columns > 1).then_some(*column as u32);
                self.node(inner, ParseContext { column, ..below })?
            }
            Query::Prefix(text) => self.words(text, true, place)?,
            Query::Word(text) | Query::Phrase(text) => self.words(text, false, place)?,
        })
    }

    fn nodes(
        &mut self,
        list: &[Query],
        place: ParseContext,
        join: fn(Vec<Node>) -> Node,
    ) -> Result<Option<Node>> {
        let mut nodes = Vec::with_capacity(list.len());
        for query in list {
            nodes.extend(self.node(query, place)?);
        }
        Ok(match nodes.len() {
            0 => None,
            1 => nodes.pop(),
            _ => Some(join(nodes)),
        })
    }

    /// Words side by side, the last one perhaps a prefix.
    fn words(&mut self, text: &str, is_prefix: bool, place: ParseContext) -> Result<Option<Node>> {
        let mut words = Vec::new();
        let (mut cursor, mut buffer) = (Cursor::default(), String::new());
        let mut is_in_pair = false;
        while let Some(token) = cursor.next(text, &mut buffer) {
            let was_in_pair = std::mem::replace(&mut is_in_pair, token.kind == Kind::Pair);
            if was_in_pair && token.kind == Kind::Last {
                continue;
            }
            if self.words == WORDS_MAX {
                match place.is_required {
                    true => break,
                    false => return Err(too_many()),
                }
            }
            let is_last = || {
                let mut rest = cursor;
                rest.next(text, &mut String::new()).is_none()
            };
            let term = match token.kind {
                Kind::Word if is_prefix && is_last() => Term::Prefix(token.beginning().into()),
                Kind::Word | Kind::Pair => Term::Stem(self.analyzer.stem(token.text).into()),
                // Other characters may stand behind it.
                Kind::Last => Term::Prefix(token.text.into()),
            };
            words.push((token.position, self.term(term, place.scores)));
        }
        Ok(match (&words[..], place.column) {
            ([], _) => None,
            ([(_, only)], None) => Some(Node::Leaf(Leaf::Term(*only))),
            ([(first, _), ..], column) => {
                let (first, columns) = (*first, self.analyzer.columns);
                for (offset, _) in &mut words {
                    *offset = (*offset - first) * columns;
                }
                let column = column.map(|column| (column, columns));
                self.phrases.push(Phrase { words, column });
                Some(Node::Leaf(Leaf::Phrase(self.phrases.len() - 1)))
            }
        })
    }

    fn term(&mut self, term: Term, scores: bool) -> usize {
        self.words += 1;
        let next = self.terms.len();
        let at = *self.terms.entry(term).or_insert(next);
        if at == next {
            self.times.push(0);
        }
        self.times[at] += u32::from(scores);
        at
    }
}

fn too_many() -> Failure {
    too_complex(format!(
        "a text query with OR or NOT may have at most {WORDS_MAX} words"
    ))
}

fn too_complex(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::StatementTooComplex, message)
}

impl Compiled {
    /// Fails with 54001 for a query that is too large.
    pub fn new(query: &Query, analyzer: &Analyzer) -> Result<Compiled> {
        let mut compiler = Compiler {
            analyzer,
            terms: BTreeMap::new(),
            times: Vec::new(),
            phrases: Vec::new(),
            words: 0,
        };
        let place = ParseContext {
            scores: true,
            is_required: true,
            column: None,
            depth: 0,
        };
        let node = compiler.node(query, place)?.unwrap_or(Node::Nothing);
        let mut steps = Vec::new();
        emit(&node, &mut steps);
        let mut terms: Vec<(usize, Term)> = compiler
            .terms
            .into_iter()
            .map(|(term, at)| (at, term))
            .collect();
        terms.sort_unstable_by_key(|(at, _)| *at);
        let first = terms.iter();
        let mut first: Vec<_> = first
            .map(|(at, term)| (term.text().bytes().next(), *at))
            .collect();
        first.sort_unstable();
        let scored = compiler.times.iter().copied().enumerate();
        Ok(Compiled {
            terms: terms.into_iter().map(|(_, term)| term).collect(),
            phrases: compiler.phrases,
            node,
            steps,
            scored: scored.filter(|(_, times)| *times > 0).collect(),
            first,
        })
    }

    /// Reads a row's columns, empty ones for NULL.
    pub fn occurrences(&self, columns: &[&str], analyzer: &Analyzer) -> Occurrences {
        let mut found = Occurrences {
            positions: vec![Vec::new(); self.terms.len()],
            length: 0,
        };
        let mut positions = Positions::new(columns.len() as u32);
        let mut buffer = String::new();
        for text in columns {
            let mut cursor = Cursor::default();
            while let Some(token) = cursor.next(text, &mut buffer) {
                found.length += 1;
                let position = positions.place(token.position);
                self.meet(token.text, analyzer, |term| {
                    found.positions[term].push(position);
                });
            }
            positions.next_column();
        }
        if columns.len() > 1 {
            let lists = found.positions.iter_mut();
            lists.for_each(|list| list.sort_unstable());
        }
        found
    }

    /// Calls `met` for each term that selects the token. Few tokens begin as a term does, so few
    /// are stemmed.
    fn meet(&self, token: &str, analyzer: &Analyzer, mut met: impl FnMut(usize)) {
        let first = token.bytes().next();
        let from = self.first.partition_point(|(byte, _)| *byte < first);
        let any = self.first.iter().take_while(|(byte, _)| byte.is_none());
        let same = self.first[from..]
            .iter()
            .take_while(|(byte, _)| *byte == first);
        let mut stem = None;
        for (_, term) in any.chain(same) {
            let selects = match &self.terms[*term] {
                Term::Prefix(prefix) => token.starts_with(&**prefix),
                Term::Stem(wanted) => {
                    **stem.get_or_insert_with(|| analyzer.stem(token)) == **wanted
                }
            };
            if selects {
                met(*term);
            }
        }
    }

    /// The query's value for a document.
    pub fn holds(&self, found: &Occurrences) -> bool {
        self.node_holds(&self.node, found)
    }

    fn node_holds(&self, node: &Node, found: &Occurrences) -> bool {
        match node {
            Node::Nothing => false,
            Node::Leaf(Leaf::Term(term)) => !found.positions[*term].is_empty(),
            Node::Leaf(Leaf::Phrase(phrase)) => {
                let phrase = &self.phrases[*phrase];
                let mut starts = found.positions[phrase.words[0].1].clone();
                phrase.keep_starts(&mut starts);
                for (offset, term) in &phrase.words[1..] {
                    keep_followed(&mut starts, *offset, &found.positions[*term]);
                }
                !starts.is_empty()
            }
            Node::And(list) => list.iter().all(|node| self.node_holds(node, found)),
            Node::Or(list) => list.iter().any(|node| self.node_holds(node, found)),
            Node::Not(node) => !self.node_holds(node, found),
        }
    }
}

impl Term {
    fn text(&self) -> &str {
        match self {
            Term::Stem(text) | Term::Prefix(text) => text,
        }
    }
}

/// Keeps the starts that have a position `offset` behind them. All lists are ascending.
pub fn keep_followed(starts: &mut Vec<u32>, offset: u32, positions: &[u32]) {
    let mut at = 0;
    starts.retain(|start| {
        let wanted = start + offset;
        while positions.get(at).is_some_and(|position| *position < wanted) {
            at += 1;
        }
        positions.get(at) == Some(&wanted)
    });
}

/// Writes the steps of a node. In an AND, plain terms come first and phrases last, since a phrase
/// looks at each row that is left.
fn emit(node: &Node, steps: &mut Vec<Step>) {
    match node {
        Node::Nothing => steps.push(Step::Nothing),
        Node::Leaf(leaf) => steps.push(Step::Leaf(*leaf)),
        Node::Not(inner) => {
            emit(inner, steps);
            steps.push(Step::Not);
        }
        Node::Or(list) => {
            steps.push(Step::Nothing);
            for node in list {
                emit(node, steps);
                steps.push(Step::Or);
            }
        }
        Node::And(list) => {
            let cost = |node: &&Node| match node {
                Node::Nothing | Node::Leaf(Leaf::Term(_)) => 0,
                Node::And(_) | Node::Or(_) | Node::Not(_) => 1,
                Node::Leaf(Leaf::Phrase(_)) => 2,
            };
            let mut order: Vec<&Node> = list.iter().collect();
            order.sort_by_key(cost);
            let mut skips = Vec::new();
            for (at, node) in order.into_iter().enumerate() {
                if at > 0 {
                    skips.push(steps.len());
                    steps.push(Step::SkipIfEmpty(0));
                }
                match node {
                    Node::Leaf(leaf) if at > 0 => steps.push(Step::AndLeaf(*leaf)),
                    node => {
                        emit(node, steps);
                        if at > 0 {
                            steps.push(Step::And);
                        }
                    }
                }
            }
            let end = steps.len();
            for skip in skips {
                steps[skip] = Step::SkipIfEmpty(end);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    fn analyzer(name: &str) -> Analyzer {
        Analyzer::named(name, 2).unwrap()
    }

    fn compiled(text: &str) -> Compiled {
        Compiled::new(
            &parse(text, &["title", "body"]).unwrap(),
            &analyzer("english"),
        )
        .unwrap()
    }

    #[test]
    fn terms_are_counted_and_what_is_denied_does_not_score() {
        let query =
            compiled("debugging OR (debug \"profile the debugger\" mem*) NOT slow NOT mem*");
        let stem = |text: &str| Term::Stem(text.into());
        let terms = [
            stem("debug"),
            stem("profil"),
            stem("the"),
            stem("debugg"),
            Term::Prefix("mem".into()),
            stem("slow"),
        ];
        assert_eq!(query.terms, terms);
        assert_eq!(query.scored, [(0, 2), (1, 1), (2, 1), (3, 1), (4, 1)]);
        assert_eq!(query.phrases, [phrase(&[(0, 1), (2, 2), (4, 3)])]);
    }

    /// The index has two columns, so neighbours are two positions apart.
    fn phrase(words: &[(u32, usize)]) -> Phrase {
        Phrase {
            words: words.to_vec(),
            column: None,
        }
    }

    #[test]
    fn words_that_are_several_tokens_or_none() {
        let query = compiled("a-b ... x-a*");
        assert_eq!(
            query.phrases,
            [phrase(&[(0, 0), (2, 1)]), phrase(&[(0, 2), (2, 3)])]
        );
        assert_eq!(query.terms[3], Term::Prefix("a".into()));
        let of = |words: &[&str]| {
            let list = words.iter().map(|word| Query::Word((*word).to_owned()));
            Compiled::new(&Query::And(list.collect()), &analyzer("simple")).unwrap()
        };
        assert!(matches!(of(&["a", "..."]).node, Node::Leaf(_)));
        assert!(matches!(of(&["-", "..."]).node, Node::Nothing));
        let denied = Query::Not(Box::new(Query::Phrase("!".to_owned())));
        let denied = Compiled::new(&denied, &analyzer("simple")).unwrap();
        assert!(matches!(denied.node, Node::Nothing));
    }

    #[test]
    fn characters_without_spaces() {
        let query = compiled("東京都 京 2024年");
        let stem = |text: &str| Term::Stem(text.into());
        let prefix = |text: &str| Term::Prefix(text.into());
        let terms = [
            stem("東京"),
            stem("京都"),
            prefix("京"),
            stem("2024"),
            prefix("年"),
        ];
        assert_eq!(query.terms, terms);
        assert_eq!(
            query.phrases,
            [phrase(&[(0, 0), (2, 1)]), phrase(&[(0, 3), (2, 4)])]
        );
    }

    #[test]
    fn words_within_a_column() {
        let query = compiled("body:(a \"b c\") d");
        let within = |words: &[(u32, usize)]| Phrase {
            column: Some((1, 2)),
            ..phrase(words)
        };
        assert_eq!(
            query.phrases,
            [within(&[(0, 0)]), within(&[(0, 1), (2, 2)])]
        );
        let mut positions = vec![0, 1, 3, 4];
        query.phrases[0].keep_starts(&mut positions);
        assert_eq!(positions, [1, 3]);
    }

    #[test]
    fn an_and_asks_for_phrases_last_and_stops_when_nothing_is_left() {
        let steps = compiled("\"a b\" (c OR d) e").steps;
        let term = |at| Leaf::Term(at);
        let expected = [
            Step::Leaf(term(4)),
            Step::SkipIfEmpty(10),
            Step::Nothing,
            Step::Leaf(term(2)),
            Step::Or,
            Step::Leaf(term(3)),
            Step::Or,
            Step::And,
            Step::SkipIfEmpty(10),
            Step::AndLeaf(Leaf::Phrase(0)),
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn a_query_too_deep_is_refused() {
        let deep = (0..100).fold(Query::Word("a".to_owned()), |query, _| {
            Query::Not(Box::new(query))
        });
        let refused = Compiled::new(&deep, &analyzer("simple"));
        assert_eq!(
            refused.err().map(|failure| failure.code()),
            Some(SqlState::StatementTooComplex)
        );
    }

    #[test]
    fn starts_that_are_followed() {
        let mut starts = vec![1, 4, 6, 9];
        keep_followed(&mut starts, 2, &[0, 3, 5, 8, 11]);
        assert_eq!(starts, [1, 6, 9]);
        keep_followed(&mut starts, 1, &[]);
        assert!(starts.is_empty());
    }
}
