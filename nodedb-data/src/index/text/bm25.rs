//! BM25: Robertson and Zaragoza, "The Probabilistic Relevance Framework: BM25 and Beyond" (2009),
//! section 3.4, with an inverse document frequency that is never negative.
//!
//! `score = Σ over the query's terms of weight · idf · tf · (k1 + 1) / (tf + k1 · (1 − b + b ·
//! length / mean length))`, `idf = ln(1 + (N − df + 0.5) / (df + 0.5))`. Lengths are exact, and
//! N, df and the mean are those of the live documents of all shards. A term's tf is the number of
//! the document's tokens that it selects, each times its column's boost. So a prefix or a fuzzy word
//! counts as one term. A document without any of the terms has score 0; a row without a document has
//! none.
//!
//! Every score comes from [`Weights::score`], so its bits do not depend on how its row was found (P4).

use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::text::compiled::Compiled;
use nodedb_bridge::plan::TextStatistics;
use nodedb_types::{Failure, Result};

const K1: f64 = 1.2;
const B: f64 = 0.75;

/// The BM25 weights of a query's terms, computed from the corpus statistics.
pub(super) struct Weights {
    /// By scored term.
    idf: Vec<f64>,
    mean_length: f64,
    /// The stored frequency of one occurrence.
    unit: f64,
}

/// An approximation of one term's contribution to a BM25 score, used only to compute bounds. For a stored term frequency
/// `f`, it is `limit · f / (f + base + slope · length)`. It differs from the exact contribution only by rounding.
#[derive(Clone, Copy)]
pub(super) struct Curve {
    limit: f64,
    base: f64,
    slope: f64,
}

impl Weights {
    pub(super) fn new(
        query: &Compiled,
        analyzer: &Analyzer,
        statistics: &TextStatistics,
    ) -> Result<Weights> {
        if statistics.document_frequency.len() != query.scored.len() {
            return Err(Failure::internal(
                "text statistics were made for another query",
            ));
        }
        let documents = statistics.documents as f64;
        let scored = query.scored.iter().zip(&statistics.document_frequency);
        let idf = scored.map(|(scored, df)| {
            // Counts taken in several turns may disagree a little.
            let df = (*df).min(statistics.documents) as f64;
            scored.weight * (1.0 + (documents - df + 0.5) / (df + 0.5)).ln()
        });
        Ok(Weights {
            idf: idf.collect(),
            mean_length: statistics.tokens.max(1) as f64 / documents.max(1.0),
            unit: f64::from(analyzer.frequency_unit),
        })
    }

    /// Computes the BM25 score of a document from its length and the frequencies of the scored terms.
    #[inline]
    pub(super) fn score(&self, length: u32, frequencies: impl Iterator<Item = u32>) -> f64 {
        let norm = K1 * (1.0 - B + B * f64::from(length) / self.mean_length);
        let terms = self.idf.iter().zip(frequencies).filter(|(_, tf)| *tf > 0);
        let scores = terms.map(|(idf, tf)| {
            let tf = f64::from(tf) / self.unit;
            idf * tf * (K1 + 1.0) / (tf + norm)
        });
        // The sum of nothing must be 0 and not -0.
        scores.fold(0.0, |sum, score| sum + score)
    }

    pub(super) fn curve(&self, scored: usize) -> Curve {
        Curve {
            limit: self.idf[scored] * (K1 + 1.0),
            base: self.unit * K1 * (1.0 - B),
            slope: (self.unit * K1 * B / self.mean_length).min(f64::from(f32::MAX)),
        }
    }
}

impl Curve {
    #[inline]
    pub(super) fn at(&self, frequency: u32, length: u32) -> f64 {
        let frequency = f64::from(frequency);
        self.limit * frequency / (frequency + self.base + self.slope * f64::from(length))
    }

    /// Returns an upper bound of the term's BM25 score over a group of postings. `frequency` is the highest term frequency
    /// in the group, and `ratio` is the lowest ratio of document length to term frequency.
    #[inline]
    pub(super) fn bound(&self, (frequency, ratio): (f64, f64)) -> f64 {
        self.limit * frequency / (frequency + self.base + self.slope * ratio * frequency)
    }

    /// Returns a function of frequency and document length that tests whether the term's score is at least `needed`. The
    /// test uses no division.
    #[inline]
    pub(super) fn reaches(&self, needed: f64) -> impl Fn(u32, u32) -> bool {
        let (gain, base, slope) = (self.limit - needed, needed * self.base, needed * self.slope);
        move |frequency, length| gain * f64::from(frequency) >= base + slope * f64::from(length)
    }
}
