//! Evaluates a text query for one block of rows, as a stack machine over sets.
//!
//! Between turns it keeps the next step and the stack; a phrase also keeps its current row and
//! word. A row whose columns are all NULL is unknown to every term, and so to the query.

use std::rc::Rc;

use nodedb_bridge::op::text::compiled::{Compiled, Leaf, Node, Phrase, Step, Term, keep_followed};
use nodedb_bridge::op::text::slop::SlopSearch;

use super::corpus::Corpus;
use super::prepared::Prepared;
use super::row_wise::RowWise;
use super::run::PROBED_MAX;
use super::terms::{Terms, estimate_rows};
use crate::index::step::{self, Stop};
use crate::index::{Estimate, Truth};
use crate::pace::{BLOCK_OPERATION, Turn};
use crate::row_set::BlockSet;

/// Units for looking at one row for a phrase, and positions that cost another.
const PHRASE_ROW_UNITS: u32 = 2;
const POSITIONS_PER_UNIT: usize = 32;
/// Rows of words of many forms that are gathered for a unit.
const GATHERED_PER_UNIT: u64 = 8;
/// Rows of the others that are put together for a unit.
const JOINED_PER_UNIT: u64 = 128;
/// Looking one row up costs as much as gathering so many.
const POSTINGS_PER_PROBE: usize = 16;
/// The cost of reading and stemming one token when a row is tested without the index, in work units.
const TOKEN_UNITS: u64 = 2;
/// Rows of a step are brought down to those wanted at once where these are fewer by this factor.
const WANTED_SHARE: usize = 4;
/// Units for finding the tokens of a fuzzy word, about.
const FUZZY_UNITS: u64 = 2000;
/// Above this many leaves the next block is not looked for leaf by leaf.
const LEAVES_MAX: usize = 64;

/// The state of a `text_match` predicate that has been prepared for one full-text index.
pub struct TextSource {
    pub(super) query: Rc<Prepared>,
    pub(super) row_wise: RowWise<bool>,
    terms: Terms,
    evaluation: Option<Evaluation>,
    estimate: Estimate,
    /// The most wanted rows of a block for which only they are gathered, and how often that may still be done.
    few_max: usize,
    few_left: usize,
}

/// A block on its way.
struct Evaluation {
    block: u16,
    wanted: Option<BlockSet>,
    /// The terms for the wanted rows alone, if these are few.
    terms: Option<Terms>,
    /// The next step.
    at: usize,
    stack: Vec<BlockSet>,
    phrase: Option<PhraseCheck>,
}

/// A phrase on its way through the rows that have all its words.
struct PhraseCheck {
    left: Vec<u16>,
    found: Vec<u16>,
    /// Of the last of `left`: the next word, and the starts that the words before it left over.
    word: usize,
    starts: Vec<u32>,
    /// With slop: the positions of those words, and then the search in them.
    search: Option<SlopSearch>,
    columns: u32,
}

impl TextSource {
    pub(super) fn new(prepared: Rc<Prepared>, corpus: &Corpus) -> TextSource {
        let query = &prepared.compiled;
        let terms = Terms::new(&query.terms);
        let of_terms: Vec<u64> = query
            .terms
            .iter()
            .map(|term| estimate_rows(term, corpus))
            .collect();
        let rows = estimate(query, &query.node, &of_terms, corpus.documents().len());
        // Prefixes have many tokens, each of which adds few rows.
        let prefixes = query.terms.iter().zip(&of_terms);
        let prefixes = prefixes.filter(|(term, _)| matches!(term, Term::Prefix(_)));
        let gathered: u64 = prefixes.map(|(_, rows)| rows).sum();
        let documents = corpus.documents().len().max(1);
        let row = corpus.length() / documents * TOKEN_UNITS;
        let fuzzy = query
            .terms
            .iter()
            .filter(|term| matches!(term, Term::Fuzzy(_)));
        let (postings, blocks) = (
            of_terms.iter().sum::<u64>(),
            corpus.documents().blocks().count(),
        );
        let few_max = if query.terms.iter().all(|term| matches!(term, Term::Stem(_))) {
            PROBED_MAX
                .min(postings as usize / (blocks * query.terms.len() * POSTINGS_PER_PROBE).max(1))
        } else {
            0
        };
        // Few rows do not pay for all postings.
        let (joined, deferred) = if few_max == 0 {
            (postings, 0)
        } else {
            (0, postings)
        };
        let estimate = Estimate {
            rows,
            setup: query.terms.len() as u64 * 2
                + fuzzy.count() as u64 * FUZZY_UNITS.min(corpus.length())
                + gathered / GATHERED_PER_UNIT
                + joined / JOINED_PER_UNIT,
            whole: (rows + deferred) / JOINED_PER_UNIT,
            row: row.clamp(10, 1 << 20) as u32,
        };
        TextSource {
            query: prepared,
            row_wise: RowWise::new(|query, _, found| query.holds(found)),
            terms,
            evaluation: None,
            few_max,
            few_left: blocks,
            estimate,
        }
    }

    pub(super) fn estimate(&self) -> Estimate {
        self.estimate
    }

    pub(super) fn next_block(
        &mut self,
        corpus: &Corpus,
        from: u16,
        turn: &Turn<'_>,
    ) -> step::Step<Option<u16>> {
        self.terms.gather(corpus, turn.budget)?;
        self.estimate.setup = 0;
        let leaves = self.query.compiled.terms.len();
        let _ = turn.spend(1 + leaves.min(LEAVES_MAX) as u32);
        Ok(if leaves <= LEAVES_MAX {
            self.first_block(&self.query.compiled.node, from, corpus)
        } else {
            corpus.documents().next_block(from)
        })
    }

    /// A block before which the node is true for no row.
    fn first_block(&self, node: &Node, from: u16, corpus: &Corpus) -> Option<u16> {
        let of_term = |term: usize| self.terms.rows(term).next_block(from);
        match node {
            Node::Nothing => None,
            Node::Leaf(Leaf::Term(term)) => of_term(*term),
            Node::Leaf(Leaf::Phrase(phrase)) => {
                let words = self.query.compiled.phrases[*phrase].words.iter();
                latest(words.map(|(_, term)| of_term(*term)))
            }
            Node::And(list) => latest(list.iter().map(|n| self.first_block(n, from, corpus))),
            Node::Or(list) => {
                let list = list.iter();
                list.filter_map(|n| self.first_block(n, from, corpus)).min()
            }
            Node::Not(_) => corpus.documents().next_block(from),
        }
    }

    /// Returns terms for the wanted rows of a block alone, if that is cheaper than gathering all rows.
    fn terms_among(&mut self, corpus: &Corpus, block: u16, wanted: &BlockSet) -> Option<Terms> {
        if wanted.len() > self.few_max || self.terms.is_begun() {
            return None;
        }
        self.few_left = self.few_left.checked_sub(1)?;
        Some(Terms::among(
            &self.query.compiled.terms,
            corpus,
            block,
            wanted,
        ))
    }

    pub(super) fn block(
        &mut self,
        corpus: &Corpus,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> step::Step<Truth> {
        let evaluation = self.evaluation.take();
        let same = |e: &Evaluation| e.block == block && e.wanted.as_ref() == wanted;
        let mut evaluation = evaluation.filter(same).unwrap_or_else(|| Evaluation {
            block,
            wanted: wanted.cloned(),
            terms: wanted.and_then(|wanted| self.terms_among(corpus, block, wanted)),
            at: 0,
            stack: Vec::new(),
            phrase: None,
        });
        let mut own = evaluation.terms.take();
        let terms = own.as_mut().unwrap_or(&mut self.terms);
        let gathered = terms.gather(corpus, turn.budget);
        if let Err(stop) =
            gathered.and_then(|()| evaluation.advance(&self.query.compiled, terms, corpus, turn))
        {
            evaluation.terms = own;
            self.evaluation = Some(evaluation);
            return Err(stop);
        }
        if own.is_none() {
            self.estimate.setup = 0;
        }
        let mut truth = Truth {
            yes: evaluation.stack.pop().unwrap_or_default(),
            unknown: corpus.nulls().block(block).cloned().unwrap_or_default(),
        };
        // The block is answered; a spent budget stops the next call.
        let _ = turn.spend(BLOCK_OPERATION);
        if let Some(wanted) = wanted {
            truth.yes.intersect(wanted);
        }
        // A row that got or lost its NULL between two turns stands on one side only.
        truth.unknown.subtract(&truth.yes);
        Ok(truth)
    }
}

/// The latest of blocks, if there is one for each.
fn latest(blocks: impl Iterator<Item = Option<u16>>) -> Option<u16> {
    let mut latest = None;
    for block in blocks {
        latest = latest.max(Some(block?));
    }
    latest
}

impl Evaluation {
    fn advance(
        &mut self,
        query: &Compiled,
        terms: &Terms,
        corpus: &Corpus,
        turn: &Turn<'_>,
    ) -> step::Step<()> {
        while let Some(step) = query.steps.get(self.at) {
            let mut units = BLOCK_OPERATION;
            match *step {
                Step::Nothing => self.stack.push(BlockSet::new()),
                Step::Leaf(leaf) | Step::AndLeaf(leaf) => {
                    let within = *step == Step::AndLeaf(leaf);
                    let rows = match leaf {
                        Leaf::Term(term) => {
                            let (rows, cost) = terms.block(term, self.block);
                            units += cost;
                            rows
                        }
                        Leaf::Phrase(phrase) => {
                            let phrase = &query.phrases[phrase];
                            self.phrase_rows(phrase, query.columns, within, terms, turn)?
                        }
                    };
                    self.take_leaf(rows, within);
                }
                Step::And | Step::Or => {
                    let other = self.stack.pop().unwrap_or_default();
                    if let Some(top) = self.stack.last_mut() {
                        match step {
                            Step::And => top.intersect(&other),
                            _ => top.union(&other),
                        }
                    }
                }
                Step::Not => {
                    let documents = corpus.documents().block(self.block);
                    let mut rest = documents.cloned().unwrap_or_default();
                    self.keep_wanted(&mut rest);
                    if let Some(top) = self.stack.last_mut() {
                        rest.subtract(top);
                        *top = rest;
                    }
                }
                Step::SkipIfEmpty(to) => {
                    units = 1;
                    if self.stack.last().is_none_or(BlockSet::is_empty) {
                        self.at = to - 1;
                    }
                }
            }
            self.at += 1;
            if !turn.spend(units) && self.at < query.steps.len() {
                return Err(Stop::Spent);
            }
        }
        Ok(())
    }

    /// Leaves out rows that nobody wants where that spares later steps much; the answer is
    /// brought down to those wanted at the end.
    fn keep_wanted(&self, rows: &mut BlockSet) {
        if let Some(wanted) = &self.wanted
            && wanted.len() < rows.len() / WANTED_SHARE
        {
            rows.intersect(wanted);
        }
    }

    /// Pushes a leaf's rows, or keeps of the top what is in them.
    fn take_leaf(&mut self, mut rows: BlockSet, within: bool) {
        match self.stack.last_mut() {
            Some(top) if within => top.intersect(&rows),
            _ => {
                self.keep_wanted(&mut rows);
                self.stack.push(rows);
            }
        }
    }

    /// The rows of a phrase among those wanted, and, `within` an AND, among those on top.
    fn phrase_rows(
        &mut self,
        phrase: &Phrase,
        columns: u32,
        within: bool,
        terms: &Terms,
        turn: &Turn<'_>,
    ) -> step::Step<BlockSet> {
        let mut check = match self.phrase.take() {
            Some(check) => check,
            None => {
                let (mut rows, mut units) = terms.block(phrase.words[0].1, self.block);
                // Each row that is left has its positions read.
                if let Some(wanted) = &self.wanted {
                    rows.intersect(wanted);
                }
                if let Some(top) = self.stack.last().filter(|_| within) {
                    rows.intersect(top);
                }
                for (_, term) in &phrase.words[1..] {
                    if rows.is_empty() {
                        break;
                    }
                    let (others, cost) = terms.block(*term, self.block);
                    rows.intersect(&others);
                    units += cost;
                }
                let mut left: Vec<u16> = rows.iter().collect();
                left.reverse();
                let check = PhraseCheck {
                    left,
                    found: Vec::new(),
                    word: 0,
                    starts: Vec::new(),
                    search: None,
                    columns,
                };
                if !turn.spend(units) {
                    self.phrase = Some(check);
                    return Err(Stop::Spent);
                }
                check
            }
        };
        let advanced = match phrase.slop {
            0 => check.advance(phrase, self.block, terms, turn),
            _ => check.advance_with_slop(phrase, self.block, terms, turn),
        };
        if let Err(stop) = advanced {
            self.phrase = Some(check);
            return Err(stop);
        }
        Ok(BlockSet::from_sorted(check.found))
    }
}

impl PhraseCheck {
    fn advance_with_slop(
        &mut self,
        phrase: &Phrase,
        block: u16,
        terms: &Terms,
        turn: &Turn<'_>,
    ) -> step::Step<()> {
        while let Some(low) = self.left.last() {
            let search = self
                .search
                .get_or_insert_with(|| SlopSearch::new(phrase, self.columns));
            let (is_found, units) = match phrase.words.get(self.word) {
                Some((_, term)) => {
                    let row = u32::from(block) << 16 | u32::from(*low);
                    let positions = terms
                        .document(row, |part, document| terms.positions(*term, part, document))?;
                    let positions = positions.unwrap_or_default();
                    let units = PHRASE_ROW_UNITS + (positions.len() / POSITIONS_PER_UNIT) as u32;
                    search.push(phrase, positions);
                    self.word += 1;
                    (None, units)
                }
                None => (search.step(), 1 + phrase.words.len() as u32 / 8),
            };
            if let Some(is_found) = is_found {
                self.found.extend(is_found.then_some(*low));
                self.left.pop();
                (self.word, self.search) = (0, None);
            }
            step::pay(turn.budget, units)?;
        }
        Ok(())
    }

    fn advance(
        &mut self,
        phrase: &Phrase,
        block: u16,
        terms: &Terms,
        turn: &Turn<'_>,
    ) -> step::Step<()> {
        while let Some(low) = self.left.last() {
            let surrogate = u32::from(block) << 16 | u32::from(*low);
            let mut units = PHRASE_ROW_UNITS;
            let (offset, term) = phrase.words[self.word];
            let positions = terms.document(surrogate, |part, document| {
                terms.positions(term, part, document)
            })?;
            // A row that changed since the turn before may be gone.
            if let Some(positions) = positions {
                units += (positions.len() / POSITIONS_PER_UNIT) as u32;
                match self.word {
                    0 => {
                        self.starts = positions;
                        phrase.keep_starts(&mut self.starts);
                    }
                    _ => keep_followed(&mut self.starts, offset, &positions),
                }
            } else {
                self.starts.clear();
            }
            self.word += 1;
            if self.starts.is_empty() || self.word == phrase.words.len() {
                if !self.starts.is_empty() {
                    self.found.push(*low);
                }
                self.left.pop();
                self.word = 0;
            }
            if !turn.spend(units) && !self.left.is_empty() {
                return Err(Stop::Spent);
            }
        }
        Ok(())
    }
}

/// Rows for which a node may be true, roughly. `terms`: the rows of each term; `documents`: all.
fn estimate(query: &Compiled, node: &Node, terms: &[u64], documents: u64) -> u64 {
    let of = |node: &Node| estimate(query, node, terms, documents);
    match node {
        Node::Nothing => 0,
        Node::Leaf(Leaf::Term(term)) => terms[*term].min(documents),
        Node::Leaf(Leaf::Phrase(phrase)) => {
            let words = query.phrases[*phrase].words.iter();
            words.map(|(_, term)| terms[*term]).min().unwrap_or(0) / 2
        }
        Node::And(list) => list.iter().map(of).min().unwrap_or(0),
        // As if they had nothing to do with one another.
        Node::Or(list) => list.iter().map(of).fold(0, |rows, more| {
            let both = rows as u128 * u128::from(more) / u128::from(documents.max(1));
            (rows + more - both as u64).min(documents)
        }),
        Node::Not(node) => documents - of(node).min(documents),
    }
}
