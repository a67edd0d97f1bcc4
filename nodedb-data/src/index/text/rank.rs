//! BM25: Robertson and Zaragoza, "The Probabilistic Relevance Framework: BM25 and Beyond" (2009),
//! section 3.4, with an inverse document frequency that is never negative.
//!
//! `score = Σ over the query's terms of times · idf · tf · (k1 + 1) / (tf + k1 · (1 − b + b ·
//! length / mean length))`, `idf = ln(1 + (N − df + 0.5) / (df + 0.5))`. Lengths are exact, and
//! N, df and the mean are those of the live documents of all shards. A term's tf is the number of
//! the document's tokens that it selects, so a prefix counts as one term. A document without any
//! of the terms has score 0; a row without a document has none.

use std::sync::Arc;

use nodedb_bridge::op::text::compiled::Compiled;
use nodedb_bridge::plan::TextStatistics;
use nodedb_types::{Failure, Result};

use super::corpus::Corpus;
use super::terms::Terms;
use super::top::Top;
use crate::index::Ranked;
use crate::index::step::{Step, paced, pay};
use crate::pace::{BLOCK_OPERATION, Turn};
use crate::set::{BlockSet, RowSet};

const K1: f64 = 1.2;
const B: f64 = 0.75;

/// Units for finding a document, and for one term in it.
const ROW_UNITS: u32 = 3;
const TERM_UNITS: u32 = 1;

/// A prepared `bm25_score`.
pub struct TextRanking {
    pub(super) query: Compiled,
    weights: Option<Weights>,
    terms: Terms,
    run: Option<Run>,
    /// Terms whose rows have been counted.
    frequencies: Vec<u64>,
    counting: Counting,
}

/// What was counted of a set of rows.
#[derive(Default)]
struct Counting {
    /// Of the present term, up to this block.
    frequency: u64,
    block: u32,
    /// Of all rows below this one.
    documents: u64,
    tokens: u64,
    row: u64,
}

impl Counting {
    /// How many rows of a term are in the set.
    fn common(&mut self, term: &RowSet, of: &RowSet, turn: &Turn<'_>) -> Step<u64> {
        while let Some(block) = u16::try_from(self.block)
            .ok()
            .and_then(|b| of.next_block(b))
        {
            if let (Some(term), Some(of)) = (term.block(block), of.block(block)) {
                let mut common = term.clone();
                common.intersect(of);
                self.frequency += common.len() as u64;
            }
            self.block = u32::from(block) + 1;
            pay(turn.budget, 2 * BLOCK_OPERATION)?;
        }
        self.block = 0;
        Ok(std::mem::take(&mut self.frequency))
    }

    /// Counts the documents of the set and their tokens.
    fn add_documents(&mut self, terms: &Terms, of: &RowSet, turn: &Turn<'_>) -> Step<()> {
        while let Ok(from) = u32::try_from(self.row) {
            let Some(block) = of.next_block((from >> 16) as u16) else {
                break;
            };
            let first = if block == (from >> 16) as u16 {
                from as u16
            } else {
                0
            };
            let rows = of.block(block).into_iter();
            let Some(low) = rows.flat_map(|rows| rows.iter_from(first)).next() else {
                self.row = (u64::from(block) + 1) << 16;
                continue;
            };
            let surrogate = u32::from(block) << 16 | u32::from(low);
            if let Some(length) = terms.document(surrogate, |_, document| document.length())? {
                self.documents += 1;
                self.tokens += u64::from(length);
            }
            self.row = u64::from(surrogate) + 1;
            pay(turn.budget, ROW_UNITS)?;
        }
        Ok(())
    }
}

/// What the statistics make of the terms.
struct Weights {
    /// By scored term.
    idf: Vec<f64>,
    mean_length: f64,
}

impl Weights {
    fn new(query: &Compiled, statistics: &TextStatistics) -> Result<Weights> {
        if statistics.document_frequency.len() != query.scored.len() {
            return Err(Failure::internal(
                "text statistics were made for another query",
            ));
        }
        let documents = statistics.documents as f64;
        let scored = query.scored.iter().zip(&statistics.document_frequency);
        let idf = scored.map(|((_, times), df)| {
            // Counts taken in several turns may disagree a little.
            let df = (*df).min(statistics.documents) as f64;
            f64::from(*times) * (1.0 + (documents - df + 0.5) / (df + 0.5)).ln()
        });
        Ok(Weights {
            idf: idf.collect(),
            mean_length: statistics.tokens as f64 / documents.max(1.0),
        })
    }

    /// The score of a document from the frequencies of the scored terms.
    fn score(&self, length: u32, frequencies: impl Iterator<Item = u32>) -> f64 {
        let norm = K1 * (1.0 - B + B * f64::from(length) / self.mean_length);
        let terms = self.idf.iter().zip(frequencies).filter(|(_, tf)| *tf > 0);
        let scores = terms.map(|(idf, tf)| {
            let tf = f64::from(tf);
            idf * tf * (K1 + 1.0) / (tf + norm)
        });
        // The sum of nothing must be 0 and not -0.
        scores.fold(0.0, |sum, score| sum + score)
    }
}

impl TextRanking {
    pub(super) fn new(
        query: Compiled,
        statistics: Option<&Arc<TextStatistics>>,
    ) -> Result<TextRanking> {
        let weights = statistics.map(|statistics| Weights::new(&query, statistics));
        Ok(TextRanking {
            weights: weights.transpose()?,
            terms: Terms::new(&query.terms),
            run: None,
            frequencies: Vec::new(),
            counting: Counting::default(),
            query,
        })
    }

    fn weights(&self) -> Result<&Weights> {
        let weights = self.weights.as_ref();
        weights.ok_or_else(|| Failure::internal("a text ranking without statistics"))
    }

    /// The score of a row from its columns, empty ones for NULL.
    pub(super) fn score(
        &self,
        columns: &[&str],
        analyzer: &nodedb_bridge::op::text::analyze::Analyzer,
    ) -> Result<f64> {
        let found = self.query.occurrences(columns, analyzer);
        let scored = self.query.scored.iter();
        let frequencies = scored.map(|(term, _)| found.positions[*term].len() as u32);
        Ok(self.weights()?.score(found.length, frequencies))
    }

    /// This shard's documents, tokens, and documents by scored term. `of`: the rows that count, if not all.
    pub(super) fn statistics(
        &mut self,
        corpus: &Corpus,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Step<TextStatistics> {
        self.terms.gather(corpus, turn.budget)?;
        while let Some((term, _)) = self.query.scored.get(self.frequencies.len()) {
            let rows = self.terms.rows(*term);
            let frequency = match of {
                Some(of) => self.counting.common(rows, of, turn)?,
                None => rows.len(),
            };
            self.frequencies.push(frequency);
        }
        if let Some(of) = of {
            self.counting.add_documents(&self.terms, of, turn)?;
            return Ok(TextStatistics {
                documents: self.counting.documents,
                tokens: self.counting.tokens,
                document_frequency: self.frequencies.clone(),
            });
        }
        Ok(TextStatistics {
            documents: corpus.documents().len(),
            tokens: corpus.length(),
            document_frequency: self.frequencies.clone(),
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
        self.terms.gather(corpus, turn.budget)?;
        let mut run = self.run.take().unwrap_or_else(|| Run::new(k));
        let ranked = run.advance(self, corpus, allowed, turn);
        ranked.inspect_err(|_| self.run = Some(run))
    }

    /// The score of a row; none for a row without a document.
    fn score_row(&self, surrogate: u32) -> Step<Option<f64>> {
        let weights = self.weights()?;
        self.terms.document(surrogate, |part, document| {
            let scored = self.query.scored.iter();
            weights.score(
                document.length(),
                scored.map(|(term, _)| self.terms.frequency(*term, part, document)),
            )
        })
    }

    /// Rows of a block that have a scored term.
    fn candidates(&self, allowed: &BlockSet, block: u16) -> (BlockSet, u32) {
        let (mut rows, mut units) = (BlockSet::new(), BLOCK_OPERATION);
        for (term, _) in &self.query.scored {
            let (of_term, cost) = self.terms.block(*term, block);
            rows.union(&of_term);
            units += cost + BLOCK_OPERATION;
        }
        rows.intersect(allowed);
        (rows, units)
    }
}

/// A ranking on its way.
struct Run {
    top: Top,
    k: usize,
    scored: u64,
    stage: Stage,
}

enum Stage {
    /// Scoring the rows that have terms: the next block, or the rows of one and the next of them.
    Block(u16),
    Rows(u16, BlockSet, Option<u16>),
    /// Fewer than k had any: the others, whose score is 0, from this block on.
    Rest(RowSet, u16),
    Sorting,
}

impl Run {
    fn new(k: usize) -> Run {
        Run {
            top: Top::new(k),
            k,
            scored: 0,
            stage: match k {
                0 => Stage::Sorting,
                _ => Stage::Block(0),
            },
        }
    }

    fn advance(
        &mut self,
        ranking: &TextRanking,
        corpus: &Corpus,
        allowed: &RowSet,
        turn: &Turn<'_>,
    ) -> Step<Ranked> {
        loop {
            self.score_rows(ranking, turn)?;
            let (next, units) = match std::mem::replace(&mut self.stage, Stage::Sorting) {
                Stage::Block(from) => self.begin_block(ranking, allowed, from),
                Stage::Rows(block, ..) => {
                    (after(block, Stage::Block).unwrap_or_else(|| self.rest()), 1)
                }
                Stage::Rest(positive, from) => self.add_rest(corpus, allowed, positive, from),
                Stage::Sorting => break,
            };
            self.stage = next;
            pay(turn.budget, units)?;
        }
        Ok(Ranked {
            rows: paced(self.top.poll_sorted(turn))?,
            how: "bm25",
            seen: self.scored,
            scored: self.scored,
            walked: None,
        })
    }

    /// Scores the rows that are left of the block under way.
    fn score_rows(&mut self, ranking: &TextRanking, turn: &Turn<'_>) -> Step<()> {
        let Stage::Rows(block, rows, next) = &mut self.stage else {
            return Ok(());
        };
        for low in (*next).into_iter().flat_map(|from| rows.iter_from(from)) {
            let row = u32::from(*block) << 16 | u32::from(low);
            if let Some(score) = ranking.score_row(row)? {
                self.scored += 1;
                if score > 0.0 {
                    self.top.push(score, row);
                }
            }
            *next = low.checked_add(1);
            pay(
                turn.budget,
                ROW_UNITS + ranking.query.scored.len() as u32 * TERM_UNITS,
            )?;
        }
        Ok(())
    }

    fn begin_block(&self, ranking: &TextRanking, allowed: &RowSet, from: u16) -> (Stage, u32) {
        let Some(block) = allowed.next_block(from) else {
            return (self.rest(), 1);
        };
        let allowed = allowed.block(block).cloned().unwrap_or_default();
        let (rows, units) = ranking.candidates(&allowed, block);
        (Stage::Rows(block, rows, Some(0)), units)
    }

    /// What comes after the rows with terms.
    fn rest(&self) -> Stage {
        if self.top.len() >= self.k {
            return Stage::Sorting;
        }
        Stage::Rest(self.top.rows().collect(), 0)
    }

    /// Adds the rows of the next block that have a document and no term.
    fn add_rest(
        &mut self,
        corpus: &Corpus,
        allowed: &RowSet,
        positive: RowSet,
        from: u16,
    ) -> (Stage, u32) {
        let Some(block) = allowed.next_block(from) else {
            return (Stage::Sorting, 1);
        };
        let mut rows = allowed.block(block).cloned().unwrap_or_default();
        match corpus.documents().block(block) {
            Some(documents) => rows.intersect(documents),
            None => rows = BlockSet::new(),
        }
        if let Some(positive) = positive.block(block) {
            rows.subtract(positive);
        }
        for surrogate in rows.surrogates(block) {
            self.top.push(0.0, surrogate);
        }
        let units = BLOCK_OPERATION + rows.len() as u32 / 8;
        let next = after(block, |from| Stage::Rest(positive, from));
        (next.unwrap_or(Stage::Sorting), units)
    }
}

fn after(block: u16, stage: impl FnOnce(u16) -> Stage) -> Option<Stage> {
    block.checked_add(1).map(stage)
}
