//! A compiled text query: its distinct terms, its phrases, its order of evaluation, and its
//! row-wise form.
//!
//! A *term* selects the tokens with one stem, with one prefix, or near one word. A word with one
//! token becomes a term, and a word with several a phrase. A word without a token is ignored, and a query with only
//! such words matches nothing.
//!
//! Every term outside of NOT adds to the score, wherever it occurs in the document: a word's stem,
//! each word of a phrase, and a prefix as one term. A term that the query has twice counts twice.
//! A boost multiplies that. A term with both a boost and a column scores only where it occurs in that column.
//!
//! A [stop word](super::analyze), such as "in", adds nothing if it is written as a plain word: without quotes, a boost or
//! a suffix. In a small table it is rare, and would outweigh the words that matter. If a query has no other term to score,
//! its stop words count.

use std::collections::BTreeMap;

use nodedb_types::{Failure, Result, SqlState, budget};

use super::Query;
use super::analyze::{Analyzer, Positions, Tokenizer};
use super::fuzzy::{EDITS_MAX, Fuzzy};
use super::slop::SlopSearch;
use super::words::{Cursor, Kind, TOKEN_BYTES_MAX, Token};

/// Nesting and words that a query may have, however it came here: it is made ready in one piece.
const DEPTH_MAX: usize = 64;
const WORDS_MAX: usize = 2048;
/// Fuzzy words of a query. Each is compared with every token of a row that is tested alone.
const FUZZY_WORDS_MAX: usize = 32;
/// Words of a phrase with slop. The positions of all of them are held at once.
const SLOP_WORDS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Term {
    Stem(Box<str>),
    Prefix(Box<str>),
    Fuzzy(Box<Fuzzy>),
}

/// A term of a full-text query that contributes to a row's BM25 score.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scored {
    pub term: usize,
    /// The column to which the term is restricted, if any. Occurrences in other columns do not add to the score.
    pub column: Option<u32>,
    /// The factor by which this term's score is multiplied. Each mention of the term in the query adds its boost: 2 for
    /// `word^2`, and 1 for a plain `word`.
    pub weight: f64,
}

impl Scored {
    /// Returns the BM25 term frequency of this query term, given its `positions` in one document. Each occurrence is
    /// weighted by the boost of its column. If the term is restricted to one column, only that column counts.
    pub fn frequency(&self, positions: &[u32], analyzer: &Analyzer) -> u32 {
        let counts = |at: &&u32| {
            self.column
                .is_none_or(|only| *at % analyzer.columns == only)
        };
        let counted = positions.iter().filter(counts);
        counted.map(|at| analyzer.weight(*at)).sum()
    }
}

/// A single term or phrase in a compiled text query. It evaluates to the set of rows that contain it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leaf {
    Term(usize),
    Phrase(usize),
}

/// A sequence of words to match in a compiled full-text query. A single word that is restricted to a column, as in
/// `title:rust`, also becomes a phrase, because only phrases carry a column restriction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Phrase {
    /// The words of the phrase, of which there is at least one. Each pair holds the word's offset from the first word in
    /// token positions, and the word's index in `Compiled::terms`.
    pub words: Vec<(u32, usize)>,
    /// Restricts the phrase to one column of the full-text index. `None` allows any column. The pair is
    /// `(column, column_count)`: a token is in that column if `position % column_count == column`.
    pub column: Option<(u32, u32)>,
    /// The tolerance of a proximity search: the 2 in `"a b"~2`. An extra word inside the phrase needs a slop of 1, and two
    /// swapped neighbours need 2. With 0, the phrase must match exactly.
    pub slop: u32,
}

impl Phrase {
    /// Returns the positions at which the phrase starts in a document, without allowing for slop.
    pub(super) fn starts(&self, found: &Occurrences) -> Vec<u32> {
        let mut starts = found.positions[self.words[0].1].clone();
        self.keep_starts(&mut starts);
        for (offset, term) in &self.words[1..] {
            budget::spend(starts.len() + found.positions[*term].len() / 8);
            keep_followed(&mut starts, *offset, &found.positions[*term]);
        }
        starts
    }

    /// Filters the token positions at which the phrase might start. If the phrase is restricted to a column, as in
    /// `title:"a b"`, only the positions in that column are kept. Otherwise all are kept.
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

/// One instruction of the stack machine that combines the row sets of a text query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Pushes an empty row set onto a full-text query's evaluation stack, for example as the starting value of an OR.
    Nothing,
    /// Pushes the set of rows that contain this term or phrase onto the full-text query's evaluation stack.
    Leaf(Leaf),
    /// Narrows the row set on top of the full-text query's evaluation stack to the rows that contain this term or phrase.
    AndLeaf(Leaf),
    /// Evaluates an AND in a full-text query: replaces the top two row sets on the evaluation stack with their
    /// intersection.
    And,
    Or,
    /// Evaluates a NOT in a full-text query: replaces the row set on top of the evaluation stack with its complement.
    Not,
    /// Short-circuits an AND in a full-text query: jumps ahead to the given step if the row set on top of the evaluation
    /// stack is empty.
    SkipIfEmpty(usize),
}

#[derive(Debug)]
pub struct Compiled {
    pub terms: Vec<Term>,
    pub phrases: Vec<Phrase>,
    pub node: Node,
    pub steps: Vec<Step>,
    /// The query terms that contribute to a row's BM25 score, sorted by their position in `terms`. Their scores are summed
    /// in this order.
    pub scored: Vec<Scored>,
    /// The number of columns in the index.
    pub columns: u32,
    /// First bytes of the terms, ascending, each with the term; terms that any token may meet
    /// come first.
    first: Vec<(Option<u8>, usize)>,
}

/// The token positions at which the terms of a full-text query occur in one document.
pub struct Occurrences {
    /// For each term of the full-text query, the token positions at which it occurs in the document, in ascending order.
    pub positions: Vec<Vec<u32>>,
    pub length: u32,
}

/// A query on its way to [`Compiled`].
struct Compiler<'a> {
    analyzer: &'a Analyzer,
    terms: BTreeMap<Term, usize>,
    /// By term and column.
    weights: BTreeMap<(usize, Option<u32>), f64>,
    /// The weights of plain stop words, which are used only if `weights` is empty.
    stop_word_weights: BTreeMap<(usize, Option<u32>), f64>,
    phrases: Vec<Phrase>,
    words: usize,
    fuzzy_words: usize,
}

/// How the words of a text are looked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// With so much slop.
    Phrase(u32),
    /// The last one is a prefix.
    Prefix,
    /// Each within so many edits.
    Fuzzy(u32),
}

/// Where a part of a query stands.
#[derive(Clone, Copy)]
struct ParseContext {
    scores: bool,
    /// The part is a word without quotes or a boost.
    is_plain_word: bool,
    column: Option<u32>,
    boost: Option<f64>,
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
            Query::Or(list) => self.nodes(list, below, Node::Or)?,
            Query::Not(inner) => {
                let below = ParseContext {
                    scores: false,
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
            Query::Boost(boost, inner) => {
                let boost = Some(boost * place.boost.unwrap_or(1.0));
                self.node(inner, ParseContext { boost, ..below })?
            }
            Query::Prefix(text) => self.words(text, Form::Prefix, place)?,
            Query::Fuzzy(text, edits) => self.words(text, Form::Fuzzy(*edits), place)?,
            Query::Word(text) => {
                let place = ParseContext {
                    is_plain_word: place.boost.is_none(),
                    ..place
                };
                self.with_synonyms(text, 0, place)?
            }
            Query::Phrase(text) => self.with_synonyms(text, 0, place)?,
            Query::Near(text, slop) => self.with_synonyms(text, *slop, place)?,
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

    /// A word or phrase, or any of its synonyms.
    fn with_synonyms(
        &mut self,
        text: &str,
        slop: u32,
        place: ParseContext,
    ) -> Result<Option<Node>> {
        let Some(alternatives) = self.analyzer.alternatives(text) else {
            return self.words(text, Form::Phrase(slop), place);
        };
        let mut nodes = Vec::new();
        for text in alternatives {
            nodes.extend(self.words(text, Form::Phrase(slop), place)?);
        }
        Ok(Some(Node::Or(nodes)))
    }

    /// The term of a token of `text`, if it has one. `starts_word`: no token of its word came before.
    fn term_of(
        &mut self,
        token: &Token<'_>,
        text: &str,
        form: Form,
        starts_word: bool,
    ) -> Result<Option<Term>> {
        let is_last = || {
            let rest = &text[token.span.end..];
            Cursor::default().read(rest, &mut String::new()).is_none()
        };
        let stem = self.analyzer.stem(token.text);
        Ok(match (token.kind, form) {
            (Kind::Word | Kind::Stop, Form::Prefix) if is_last() => {
                // The index has only a hash of the rest of a word.
                if token.text.len() > TOKEN_BYTES_MAX {
                    return Err(too_complex(format!(
                        "a prefix in a text query may have at most {TOKEN_BYTES_MAX} bytes"
                    )));
                }
                Some(Term::Prefix(token.text.into()))
            }
            (Kind::Stop, _) => None,
            (Kind::Word, Form::Fuzzy(1..)) if token.text.len() > TOKEN_BYTES_MAX => {
                return Err(too_complex(format!(
                    "a fuzzy word in a text query may have at most {TOKEN_BYTES_MAX} bytes"
                )));
            }
            (Kind::Word, Form::Fuzzy(edits)) if token.text.len() <= TOKEN_BYTES_MAX => {
                self.fuzzy_words += 1;
                if self.fuzzy_words > FUZZY_WORDS_MAX {
                    return Err(too_complex(format!(
                        "a text query may have at most {FUZZY_WORDS_MAX} fuzzy words"
                    )));
                }
                Some(Term::Fuzzy(Box::new(Fuzzy::new(token.text, edits, &stem))))
            }
            // Other characters may stand behind it.
            (Kind::Last, _) => Some(Term::Prefix(token.text.into())),
            (Kind::Suffix, _) if is_last() => starts_word.then(|| Term::Prefix(token.text.into())),
            _ => Some(Term::Stem(stem.into())),
        })
    }

    /// Words side by side.
    fn words(&mut self, text: &str, form: Form, place: ParseContext) -> Result<Option<Node>> {
        self.check_form(form)?;
        let mut words = Vec::new();
        let mut tokenizer = Tokenizer::default();
        let (mut is_in_pair, mut word_start) = (false, None);
        while let Some(token) = tokenizer.next(text, self.analyzer) {
            let was_in_pair = std::mem::replace(&mut is_in_pair, token.kind == Kind::Pair);
            if was_in_pair && token.kind == Kind::Last {
                continue;
            }
            if self.words == WORDS_MAX {
                return Err(too_many());
            }
            self.words += 1;
            let starts_word = word_start.replace(token.span.start) != Some(token.span.start);
            if let Some(term) = self.term_of(&token, text, form, starts_word)? {
                let is_stop_word =
                    place.is_plain_word && self.analyzer.is_unscored_stop_word(token.text);
                words.push((token.position, self.term(term, place, is_stop_word)));
            }
        }
        let slop = match form {
            Form::Phrase(slop) if words.len() > 1 => slop,
            _ => 0,
        };
        if slop > 0 && words.len() > SLOP_WORDS_MAX {
            return Err(too_complex(format!(
                "a phrase with slop may have at most {SLOP_WORDS_MAX} words"
            )));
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
                self.phrases.push(Phrase {
                    words,
                    column,
                    slop,
                });
                Some(Node::Leaf(Leaf::Phrase(self.phrases.len() - 1)))
            }
        })
    }

    fn check_form(&self, form: Form) -> Result<()> {
        match form {
            Form::Fuzzy(edits) if edits > EDITS_MAX => Err(Failure::unsupported(format!(
                "a fuzzy word with more than {EDITS_MAX} edits"
            ))),
            Form::Fuzzy(_) | Form::Phrase(1..) if self.analyzer.has_grams() => Err(
                Failure::unsupported("a fuzzy word or slop with the analyzer ngram"),
            ),
            _ => Ok(()),
        }
    }

    fn term(&mut self, term: Term, place: ParseContext, is_stop_word: bool) -> usize {
        let next = self.terms.len();
        let at = *self.terms.entry(term).or_insert(next);
        if place.scores {
            let column = place.column.filter(|_| place.boost.is_some());
            let weights = if is_stop_word {
                &mut self.stop_word_weights
            } else {
                &mut self.weights
            };
            *weights.entry((at, column)).or_default() += place.boost.unwrap_or(1.0);
        }
        at
    }
}

fn too_many() -> Failure {
    too_complex(format!("a text query may have at most {WORDS_MAX} words"))
}

fn too_complex(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::StatementTooComplex, message)
}

impl Compiled {
    /// Compiles a parsed full-text query for an index with this analyzer. Fails with 54001 if the query is too large. Fails
    /// with 0A000 for an unsupported search, such as a fuzzy word with the `ngram` analyzer.
    pub fn new(query: &Query, analyzer: &Analyzer) -> Result<Compiled> {
        let mut compiler = Compiler {
            analyzer,
            terms: BTreeMap::new(),
            weights: BTreeMap::new(),
            stop_word_weights: BTreeMap::new(),
            phrases: Vec::new(),
            words: 0,
            fuzzy_words: 0,
        };
        let place = ParseContext {
            scores: true,
            is_plain_word: false,
            column: None,
            boost: None,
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
            .map(|(at, term)| (term.first_byte(analyzer), *at))
            .collect();
        first.sort_unstable();
        if compiler.weights.is_empty() {
            compiler.weights = compiler.stop_word_weights;
        }
        let scored = compiler.weights.into_iter();
        let scored = scored.map(|((term, column), weight)| Scored {
            term,
            column,
            weight,
        });
        Ok(Compiled {
            terms: terms.into_iter().map(|(_, term)| term).collect(),
            phrases: compiler.phrases,
            node,
            steps,
            scored: scored.collect(),
            columns: analyzer.columns,
            first,
        })
    }

    /// Tokenizes the columns of a row and returns the positions of the query's terms. Pass an empty string for NULL.
    pub fn occurrences(&self, columns: &[&str], analyzer: &Analyzer) -> Occurrences {
        let mut found = Occurrences {
            positions: vec![Vec::new(); self.terms.len()],
            length: 0,
        };
        let mut positions = Positions::new(columns.len() as u32);
        for text in columns {
            analyzer.each_token(text, |token| {
                budget::tick();
                found.length += 1;
                let position = positions.place(token.position);
                self.meet(token.text, analyzer, |term| {
                    found.positions[term].push(position);
                });
            });
            positions.next_column();
        }
        if columns.len() > 1 {
            let lists = found.positions.iter_mut();
            lists.for_each(|list| list.sort_unstable());
        }
        found
    }

    /// Calls `met` for each term that selects the token. A token is stemmed only if its first byte
    /// allows a match.
    fn meet(&self, token: &str, analyzer: &Analyzer, mut met: impl FnMut(usize)) {
        let first = token.bytes().next();
        let from = self.first.partition_point(|(byte, _)| *byte < first);
        let any = self.first.iter().take_while(|(byte, _)| byte.is_none());
        let same = self.first[from..]
            .iter()
            .take_while(|(byte, _)| *byte == first);
        let mut stem = None;
        let mut has_stem =
            |wanted: &str| **stem.get_or_insert_with(|| analyzer.stem(token)) == *wanted;
        for (_, term) in any.chain(same) {
            budget::tick();
            let selects = match &self.terms[*term] {
                Term::Prefix(prefix) => token.starts_with(&**prefix),
                Term::Stem(wanted) => has_stem(wanted),
                Term::Fuzzy(fuzzy) => fuzzy.is_near(token) || has_stem(&fuzzy.stem),
            };
            if selects {
                met(*term);
            }
        }
    }

    /// Whether a document matches this full-text query. `found` tells where the query's terms occur in the document.
    pub fn holds(&self, found: &Occurrences) -> bool {
        self.node_holds(&self.node, found)
    }

    pub(super) fn slop_search(&self, phrase: &Phrase, found: &Occurrences) -> SlopSearch {
        let mut search = SlopSearch::new(phrase, self.columns);
        for (_, term) in &phrase.words {
            budget::reserve(size_of_val(&found.positions[*term][..]));
            search.push(phrase, found.positions[*term].clone());
        }
        search
    }

    fn node_holds(&self, node: &Node, found: &Occurrences) -> bool {
        match node {
            Node::Nothing => false,
            Node::Leaf(Leaf::Term(term)) => !found.positions[*term].is_empty(),
            Node::Leaf(Leaf::Phrase(phrase)) => {
                let phrase = &self.phrases[*phrase];
                match phrase.slop {
                    0 => !phrase.starts(found).is_empty(),
                    _ => self.slop_search(phrase, found).find(),
                }
            }
            Node::And(list) => list.iter().all(|node| self.node_holds(node, found)),
            Node::Or(list) => list.iter().any(|node| self.node_holds(node, found)),
            Node::Not(node) => !self.node_holds(node, found),
        }
    }
}

impl Term {
    /// The first byte of all tokens that it selects, if they share one.
    fn first_byte(&self, analyzer: &Analyzer) -> Option<u8> {
        match self {
            Term::Prefix(text) => text.bytes().next(),
            Term::Stem(text) if analyzer.keeps_first_byte() => text.bytes().next(),
            Term::Stem(_) | Term::Fuzzy(_) => None,
        }
    }
}

/// Narrows down the possible `starts` of a phrase, using the `positions` of a later word. A start is kept if the word
/// occurs at `start + offset`. Both lists are in ascending order.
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
        let scored = query.scored.iter().map(|one| (one.term, one.weight));
        assert!(scored.eq([(0, 2.0), (1, 1.0), (2, 1.0), (3, 1.0), (4, 1.0)]));
        assert_eq!(query.phrases, [phrase(&[(0, 1), (2, 2), (4, 3)])]);
    }

    /// The index has two columns, so neighbours are two positions apart.
    fn phrase(words: &[(u32, usize)]) -> Phrase {
        Phrase {
            words: words.to_vec(),
            column: None,
            slop: 0,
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
