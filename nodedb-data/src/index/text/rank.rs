//! The best rows by [BM25](super::bm25) within an allowed set.
//!
//! Plain words are ranked from their postings, and most rows are skipped ([`super::max_score`]).
//! Postings lack the frequencies of a prefix, a fuzzy word and a word that is boosted in one column.
//! With such a term, the document of each allowed row that has any term is read and scored.
//!
//! If fewer than k rows have a term, the other allowed rows follow with the score 0.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::plan::TextStatistics;
use nodedb_types::{Failure, Result};

use super::bm25::Weights;
use super::corpus::Corpus;
use super::max_score::{Best, MaxScore, Request};
use super::prepared::{Prepared, Required};
use super::row_wise::RowWise;
use super::statistics::{Counting, ROW_UNITS};
use super::terms::Terms;
use crate::index::Ranked;
use crate::index::step::{Step, paced, pay};
use crate::pace::{BLOCK_OPERATION, Budget, Turn};
use crate::row_set::{BlockSet, RowSet};

/// Units for finding one term in a document.
const TERM_UNITS: u32 = 1;

/// The state of a `bm25_score` ranking that has been prepared for one full-text index.
pub struct TextRanking {
    query: Rc<Prepared>,
    weights: Option<Weights>,
    /// The minimum score. Rows with a lower score need not be returned.
    pub(super) floor: Option<f64>,
    /// Set if only the rows that match the query are wanted.
    required: Option<Required>,
    /// Gathered only if the postings do not suffice.
    terms: Option<Terms>,
    counting: Counting,
    run: Option<Run>,
    /// Finds a row's length, and for each scored term its frequency if the row has the term.
    row_wise: RowWise<(u32, Vec<Option<u32>>)>,
}

/// A ranking in progress.
struct Run {
    best: Best,
    stage: Stage,
}

enum Stage {
    Postings(Box<MaxScore>),
    /// Scoring documents: the next block, or the rows of one and the next of them.
    Block(u16),
    Rows(u16, BlockSet, Option<u16>),
    /// Adding the rows without a term, from this block on. The set has those with a score.
    Rest(RowSet, u16),
    Sorting,
}

impl TextRanking {
    pub(super) fn new(
        query: Rc<Prepared>,
        statistics: Option<&Arc<TextStatistics>>,
    ) -> Result<TextRanking> {
        let weights = statistics.map(|all| Weights::new(&query.compiled, &query.analyzer, all));
        Ok(TextRanking {
            weights: weights.transpose()?,
            floor: None,
            required: None,
            terms: None,
            counting: Counting::default(),
            run: None,
            row_wise: RowWise::new(|query, analyzer, found| {
                let frequencies = query.scored.iter().map(|one| {
                    let positions = &found.positions[one.term];
                    (!positions.is_empty()).then(|| one.frequency(positions, analyzer))
                });
                (found.length, frequencies.collect())
            }),
            query,
        })
    }

    /// Tries to push the full-text filter `condition` down into the ranking. The ranking then skips non-matching rows
    /// itself, so the caller need not compute the set of matching rows. Returns true if it succeeded.
    pub(super) fn restrict(&mut self, condition: &Prepared) -> bool {
        let is_same = self.query.written == condition.written;
        let required = self.query.required().filter(|_| is_same);
        self.required = self.required.or(required);
        required.is_some()
    }

    fn weights(&self) -> Result<&Weights> {
        let weights = self.weights.as_ref();
        weights.ok_or_else(|| Failure::internal("a text ranking without statistics"))
    }

    /// Computes the score of a row from the texts of its columns. A NULL column is an empty text.
    pub(super) fn score(&self, columns: &[&str], budget: &Budget) -> Result<f64> {
        let (length, frequencies) = self.row_wise.get(&self.query, columns, budget)?;
        Ok(self.weights()?.score(
            length,
            frequencies.into_iter().map(Option::unwrap_or_default),
        ))
    }

    /// Computes the BM25 statistics of a single document from the texts of its columns.
    pub(super) fn statistics_of(
        &self,
        columns: &[&str],
        budget: &Budget,
    ) -> Result<TextStatistics> {
        let (length, frequencies) = self.row_wise.get(&self.query, columns, budget)?;
        Ok(TextStatistics {
            documents: 1,
            tokens: length.into(),
            document_frequency: frequencies.iter().map(|own| own.is_some().into()).collect(),
        })
    }

    /// Computes this shard's BM25 statistics: the number of documents, the number of tokens, and the document frequency of
    /// each scored term. If `of` is given, only the rows in that set are counted.
    pub(super) fn statistics(
        &mut self,
        corpus: &Corpus,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Step<TextStatistics> {
        let (query, counting) = (&self.query.compiled, &mut self.counting);
        let (mut documents, mut tokens) = (corpus.documents().len(), corpus.length());
        if let (Some(keys), None) = (&self.query.keys, of) {
            counting.add_stems(keys, corpus, turn.budget)?;
        } else {
            let terms = self.terms.get_or_insert_with(|| Terms::new(&query.terms));
            terms.gather(corpus, turn.budget)?;
            while let Some(scored) = query.scored.get(counting.frequencies.len()) {
                counting.add_term(terms.rows(scored.term), of, turn.budget)?;
            }
            if let Some(of) = of {
                counting.add_documents(terms, of, turn.budget)?;
                (documents, tokens) = (counting.documents, counting.tokens);
            }
        }
        Ok(TextStatistics {
            documents,
            tokens,
            document_frequency: counting.frequencies.clone(),
        })
    }

    pub(super) fn rank(
        &mut self,
        corpus: &Corpus,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Step<Ranked> {
        self.weights()?;
        if self.query.keys.is_none() {
            let list = &self.query.compiled.terms;
            let terms = self.terms.get_or_insert_with(|| Terms::new(list));
            terms.gather(corpus, turn.budget)?;
        }
        let mut run = self.run.take().unwrap_or_else(|| Run {
            best: Best::new(k, self.floor, self.required.is_some()),
            stage: match &self.query.keys {
                _ if k == 0 || allowed.is_empty() => Stage::Sorting,
                Some(keys) => Stage::Postings(Box::new(MaxScore::new(corpus, keys.len()))),
                None => Stage::Block(0),
            },
        });
        let advanced = self.advance(&mut run, corpus, allowed, turn.budget);
        let mut rows = match advanced.and_then(|()| paced(run.best.top.poll_sorted(turn))) {
            Ok(rows) => rows,
            Err(stop) => {
                self.run = Some(run);
                return Err(stop);
            }
        };
        rows.iter_mut().for_each(|(score, _)| *score = -*score);
        Ok(Ranked {
            rows,
            how: "bm25",
            seen: allowed.len(),
            scored: run.best.scored,
            ..Ranked::default()
        })
    }

    /// Goes on until only sorting is left.
    fn advance(
        &self,
        Run { best, stage }: &mut Run,
        corpus: &Corpus,
        allowed: &RowSet,
        budget: &Budget,
    ) -> Step<()> {
        loop {
            let mut units = 1;
            *stage = match stage {
                Stage::Postings(search) => {
                    let request = Request {
                        keys: self.query.keys.as_deref().unwrap_or_default(),
                        weights: self.weights()?,
                        allowed,
                        needs_all: self.required == Some(Required::All),
                    };
                    search.advance(&request, best, budget)?;
                    self.after_terms(best)
                }
                Stage::Block(from) => match allowed.next_block(*from) {
                    Some(block) => {
                        units = BLOCK_OPERATION * (1 + 2 * self.query.compiled.scored.len() as u32);
                        Stage::Rows(block, self.candidates(allowed, block), Some(0))
                    }
                    None => self.after_terms(best),
                },
                Stage::Rows(block, rows, next) => {
                    self.score_documents(*block, rows, next, best, budget)?;
                    let next = block.checked_add(1);
                    next.map_or_else(|| self.after_terms(best), Stage::Block)
                }
                Stage::Rest(scored, from) => match allowed.next_block(*from) {
                    Some(block) => {
                        units = add_rest(corpus, allowed, scored, block, best);
                        let next = block.checked_add(1);
                        next.map_or(Stage::Sorting, |next| {
                            Stage::Rest(std::mem::take(scored), next)
                        })
                    }
                    None => Stage::Sorting,
                },
                Stage::Sorting => return Ok(()),
            };
            pay(budget, units)?;
        }
    }

    /// The stage after the rows with terms. Without a bound none of these was skipped.
    fn after_terms(&self, best: &Best) -> Stage {
        if self.required.is_some() || best.top.has_bound() {
            Stage::Sorting
        } else {
            Stage::Rest(best.top.rows().collect(), 0)
        }
    }

    /// The allowed rows of a block that have a scored term.
    fn candidates(&self, allowed: &RowSet, block: u16) -> BlockSet {
        let mut rows = BlockSet::new();
        if let (Some(terms), Some(allowed)) = (&self.terms, allowed.block(block)) {
            let scored = self.query.compiled.scored.iter();
            let of_terms = scored.filter_map(|scored| terms.rows(scored.term).block(block));
            of_terms.for_each(|of_term| rows.union(of_term));
            rows.intersect(allowed);
        }
        rows
    }

    /// Scores the rows of a block from `next` on.
    fn score_documents(
        &self,
        block: u16,
        rows: &BlockSet,
        next: &mut Option<u16>,
        best: &mut Best,
        budget: &Budget,
    ) -> Step<()> {
        let (Some(terms), Some(from)) = (&self.terms, *next) else {
            return Ok(());
        };
        let (weights, scored) = (self.weights()?, &self.query.compiled.scored);
        let analyzer = &*self.query.analyzer;
        for low in rows.iter_from(from) {
            let row = u32::from(block) << 16 | u32::from(low);
            let score = terms.document(row, |part, document| {
                let frequencies = scored.iter().map(|one| match one.column {
                    None => terms.frequency(one.term, part, document, analyzer),
                    Some(_) => one.frequency(&terms.positions(one.term, part, document), analyzer),
                });
                weights.score(document.length(), frequencies)
            })?;
            if let Some(score) = score {
                best.offer(score, row);
            }
            *next = low.checked_add(1);
            pay(budget, ROW_UNITS + scored.len() as u32 * TERM_UNITS)?;
        }
        Ok(())
    }
}

/// Adds the allowed rows of a block that have a document and no score. Returns the units that it took.
fn add_rest(
    corpus: &Corpus,
    allowed: &RowSet,
    scored: &RowSet,
    block: u16,
    best: &mut Best,
) -> u32 {
    let mut rows = allowed.block(block).cloned().unwrap_or_default();
    rows.intersect(corpus.documents().block(block).unwrap_or(&BlockSet::new()));
    if let Some(scored) = scored.block(block) {
        rows.subtract(scored);
    }
    for row in rows.surrogates(block) {
        best.top.offer(-0.0, row);
    }
    BLOCK_OPERATION + rows.len() as u32 / 8
}
