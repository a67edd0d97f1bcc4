//! Marks the words of a text that a query looks for.
//!
//! The text is analyzed as the index does it. A word is marked if a part of the query outside of NOT
//! selects it. The words of a phrase are marked only where they form the phrase. The text need not
//! satisfy the whole query, because the other columns of its row may hold the rest. A stop word that
//! adds nothing to the score is not marked.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use nodedb_types::{Failure, Result, SqlState, budget};

use super::Query;
use super::analyze::{Analyzer, Tokenizer};
use super::compiled::{Compiled, Leaf, Node, Occurrences, Term};
use super::words::Kind;

/// Stands for the text that a fragment leaves out.
const ELLIPSIS: &str = "…";
/// A fragment begins up to this part of its length before its first mark.
const LEAD_SHARE: usize = 4;

pub struct Highlighter {
    analyzer: Rc<Analyzer>,
    query: Compiled,
    /// The text's position among the columns of the index, if it is one of them.
    column: Option<usize>,
}

/// An excerpt of a text, with the words that are to be highlighted in it.
pub struct Fragment<'a> {
    text: &'a str,
    range: Range<usize>,
    /// Ascending and disjoint.
    marks: Vec<Range<usize>>,
}

/// A word of the text.
struct Word {
    span: Range<usize>,
    /// A term that selects it.
    term: Option<usize>,
}

impl Highlighter {
    /// Creates a highlighter, which marks the words of a text that match a full-text query. `column` is the position of the
    /// text's column in the index, or `None` if the text is not an indexed column. Fails if the query does not compile
    /// ([`Compiled::new`]).
    pub fn new(
        query: &Query,
        analyzer: Rc<Analyzer>,
        column: Option<usize>,
    ) -> Result<Highlighter> {
        let mut query = Compiled::new(query, &analyzer)?;
        if column.is_none() {
            let phrases = query.phrases.iter_mut();
            phrases.for_each(|phrase| phrase.column = None);
        }
        Ok(Highlighter {
            analyzer,
            query,
            column,
        })
    }

    /// Chooses the excerpt of `text` to show. It is the window of `words_max` consecutive words that contains the most
    /// distinct query terms. If `words_max` is `None`, it is the whole text.
    pub fn fragment<'a>(&self, text: &'a str, words_max: Option<usize>) -> Fragment<'a> {
        let words = self.words(text);
        let shown = match words_max {
            Some(count) if count < words.len() => best_window(&words, count.max(1)),
            _ => 0..words.len(),
        };
        let mut range = 0..text.len();
        if shown.start > 0 {
            range.start = words[shown.start].span.start;
        }
        if shown.end < words.len() {
            range.end = words[shown.end - 1].span.end;
        }
        let mut marks: Vec<Range<usize>> = Vec::new();
        for word in words[shown].iter().filter(|word| word.term.is_some()) {
            match marks.last_mut() {
                // Pairs of characters overlap.
                Some(last) if word.span.start <= last.end => last.end = last.end.max(word.span.end),
                _ => marks.push(word.span.clone()),
            }
        }
        Fragment { text, range, marks }
    }

    fn words(&self, text: &str) -> Vec<Word> {
        let columns = self.analyzer.columns;
        if text.len() > (u32::MAX / 2 / columns) as usize {
            let message =
                format!("the text is too long to highlight with an index of {columns} columns");
            budget::fail(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let mut texts = vec![""; columns as usize];
        texts[self.column.unwrap_or(0)] = text;
        let found = self.query.occurrences(&texts, &self.analyzer);
        let mut marked = BTreeMap::new();
        self.mark(&self.query.node, &found, &mut |position, term| {
            budget::tick();
            marked.insert(position / columns, term);
        });
        let (mut words, mut tokenizer) = (Vec::<Word>::new(), Tokenizer::default());
        while let Some(token) = tokenizer.next(text, &self.analyzer) {
            budget::tick();
            let (mut span, term) = (token.span, marked.get(&token.position).copied());
            let is_prefix = |term: usize| matches!(self.query.terms[term], Term::Prefix(_));
            if token.kind == Kind::Pair && term.is_some_and(is_prefix) {
                span.end = tokenizer.at();
            }
            match words.last_mut() {
                // The n-grams of one word.
                Some(last) if last.span == span => last.term = last.term.or(term),
                _ => words.push(Word { span, term }),
            }
        }
        words
    }

    /// Shows each position that a node selects, with a term.
    fn mark(&self, node: &Node, found: &Occurrences, see: &mut dyn FnMut(u32, usize)) {
        match node {
            Node::Nothing | Node::Not(_) => {}
            Node::And(nodes) | Node::Or(nodes) => {
                nodes.iter().for_each(|node| self.mark(node, found, see));
            }
            Node::Leaf(Leaf::Term(term)) => {
                let scored = &self.query.scored;
                if scored.binary_search_by_key(term, |own| own.term).is_ok() {
                    found.positions[*term].iter().for_each(|at| see(*at, *term));
                }
            }
            Node::Leaf(Leaf::Phrase(phrase)) => {
                let phrase = &self.query.phrases[*phrase];
                if phrase.slop > 0 {
                    let mut search = self.query.slop_search(phrase, found);
                    while search.find() {
                        search.take_match(|at| see(at, phrase.words[0].1));
                    }
                    return;
                }
                for start in phrase.starts(found) {
                    let words = phrase.words.iter();
                    words.for_each(|(offset, term)| see(start + offset, *term));
                }
            }
        }
    }
}

/// The first window of `count` words with the most different terms. There are more words than that.
fn best_window(words: &[Word], count: usize) -> Range<usize> {
    let mut times: BTreeMap<usize, usize> = BTreeMap::new();
    let (mut most, mut last) = (0, 0);
    for (at, word) in budget::ticking(words.iter().enumerate()) {
        if let Some(term) = at.checked_sub(count).and_then(|left| words[left].term) {
            times.entry(term).and_modify(|times| *times -= 1);
            if times.get(&term) == Some(&0) {
                times.remove(&term);
            }
        }
        if let Some(term) = word.term {
            *times.entry(term).or_default() += 1;
        }
        if times.len() > most {
            (most, last) = (times.len(), at);
        }
    }
    // The window ends with a mark. It moves right as far as its first mark allows.
    let earliest = (last + 1).saturating_sub(count);
    let first = (earliest..=last).find(|at| words[*at].term.is_some());
    let start = first.map_or(0, |first| first.saturating_sub(count / LEAD_SHARE));
    let start = start.max(earliest).min(words.len() - count);
    start..start + count
}

impl Fragment<'_> {
    /// Returns an upper bound for the excerpt's length in bytes, after each highlighted word is wrapped in the markers
    /// `start` and `stop` by [`Fragment::marked`].
    pub fn marked_bytes(&self, start: &str, stop: &str) -> usize {
        self.range.len() + self.marks.len() * (start.len() + stop.len()) + 2 * ELLIPSIS.len()
    }

    /// Returns the fragment's text, with `start` inserted before each highlighted word and `stop` after it.
    pub fn marked(&self, start: &str, stop: &str) -> String {
        let mut out = String::with_capacity(self.marked_bytes(start, stop));
        let mut at = self.range.start;
        if at > 0 {
            out.push_str(ELLIPSIS);
        }
        for mark in &self.marks {
            out.extend([
                &self.text[at..mark.start],
                start,
                &self.text[mark.clone()],
                stop,
            ]);
            at = mark.end;
        }
        out.push_str(&self.text[at..self.range.end.max(at)]);
        if self.range.end < self.text.len() {
            out.push_str(ELLIPSIS);
        }
        out
    }
}
