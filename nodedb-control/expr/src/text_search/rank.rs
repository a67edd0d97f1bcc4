//! `ts_rank` and `ts_rank_cd`. The constants and the precision of each step are PostgreSQL's, so ranks are equal.

use std::collections::BTreeMap;

use nodedb_types::budget;
use nodedb_types::datatype::table::tsquery::{Node, Operator, Term};
use nodedb_types::datatype::table::tsvector::{Document, Lexeme, Position};

use super::matching::{Hits, matched};

/// The factors by which ranking multiplies matches with the weight labels D, C, B and A, in this order.
pub(crate) type Weights = [f32; 4];
pub(crate) const DEFAULT_WEIGHTS: Weights = [0.1, 0.2, 0.4, 1.0];

/// The sum of `1 / n²`, with the digits that PostgreSQL uses.
const INVERSE_SQUARES: f64 = 1.644_934_066_85;
/// Occurrences that are farther apart do not count as near.
const NEAR_MAX: u16 = 100;

/// The bits of the normalization argument.
const BY_LOG_LENGTH: i32 = 1;
const BY_LENGTH: i32 = 2;
const BY_COVER_DISTANCE: i32 = 4;
const BY_WORDS: i32 = 8;
const BY_LOG_WORDS: i32 = 16;
const BELOW_ONE: i32 = 32;

pub(crate) struct Ranker<'a> {
    lexemes: Vec<Lexeme<'a>>,
    weights: Weights,
    normalization: i32,
}

/// A lexeme without positions counts as one occurrence at the end.
fn occurrences(lexeme: &Lexeme<'_>) -> Vec<Position> {
    match lexeme.positions().len() {
        0 => vec![Position::new(usize::MAX, 0)],
        _ => lexeme.positions().collect(),
    }
}

impl<'a> Ranker<'a> {
    pub(crate) fn new(document: Document<'a>, weights: Weights, normalization: i32) -> Ranker<'a> {
        Ranker {
            lexemes: document.lexemes().collect(),
            weights,
            normalization,
        }
    }

    fn weight(&self, position: Position) -> f32 {
        self.weights[usize::from(position.weight)]
    }

    fn matched(&self, term: &Term) -> &[Lexeme<'a>] {
        &self.lexemes[matched(&self.lexemes, term)]
    }

    /// The divisors that the normalization asks for, given the logarithm of the length and the distance of covers.
    fn divisors(&self, logarithm: fn(f64) -> f64, distance: f64) -> impl Iterator<Item = f64> {
        let length: usize = self
            .lexemes
            .iter()
            .map(|l| l.positions().len().max(1))
            .sum();
        let (length, words) = (length as f64, self.lexemes.len() as f64);
        let all = [
            (BY_LOG_LENGTH, logarithm(length + 1.0)),
            (BY_LENGTH, length),
            (BY_COVER_DISTANCE, distance),
            (BY_WORDS, words),
            (BY_LOG_WORDS, (words + 1.0).log2()),
        ];
        all.into_iter()
            .filter_map(|(bit, divisor)| (self.normalization & bit != 0).then_some(divisor))
    }

    /// Computes `ts_rank`. It ranks by the proximity of the terms if the query requires all of them, and otherwise by their
    /// frequency.
    pub(crate) fn rank(&self, query: &Node) -> f32 {
        if self.lexemes.is_empty() {
            return 0.0;
        }
        let mut terms: Vec<&Term> = query.terms().collect();
        terms.sort_by_key(|term| &term.word);
        terms.dedup_by_key(|term| &term.word);
        let rank = match query {
            Node::Binary(Operator::And | Operator::Phrase(_), ..) if terms.len() > 1 => {
                self.nearness(&terms)
            }
            _ => self.frequency(&terms),
        };
        let divisors = self.divisors(f64::log2, 1.0);
        let rank = divisors.fold(rank, |rank, divisor| (f64::from(rank) / divisor) as f32);
        if self.normalization & BELOW_ONE != 0 {
            rank / (rank + 1.0)
        } else {
            rank
        }
    }

    /// The n-th occurrence of a lexeme counts `1 / n²`, and its heaviest one counts in full.
    fn frequency(&self, terms: &[&Term]) -> f32 {
        let mut rank = 0f32;
        for lexeme in terms.iter().flat_map(|term| self.matched(term)) {
            let (mut sum, mut heaviest, mut its_share) = (0f32, -1f32, 0f32);
            for (n, position) in budget::ticking((1u32..).zip(occurrences(lexeme))) {
                let (weight, share) = (
                    self.weight(position),
                    self.weight(position) / (n * n) as f32,
                );
                sum += share;
                if weight > heaviest {
                    (heaviest, its_share) = (weight, share);
                }
            }
            rank =
                (f64::from(rank) + f64::from(heaviest + sum - its_share) / INVERSE_SQUARES) as f32;
        }
        rank / terms.len() as f32
    }

    /// Each pair of occurrences of two terms is independent evidence, and the nearer the stronger.
    fn nearness(&self, terms: &[&Term]) -> f32 {
        let (mut rank, mut earlier) = (None, Vec::<&Lexeme<'_>>::new());
        for term in terms {
            let matched = self.matched(term);
            let pairs = matched
                .iter()
                .flat_map(|own| earlier.iter().map(move |other| (own, *other)));
            for evidence in pairs.flat_map(|(own, other)| self.evidence(own, other)) {
                let either = |rank: f32| {
                    (1.0 - (1.0 - f64::from(rank)) * (1.0 - f64::from(evidence))) as f32
                };
                rank = Some(rank.map_or(evidence, either));
            }
            earlier.extend(matched.last());
        }
        rank.unwrap_or(1e-20)
    }

    fn evidence(&self, own: &Lexeme<'_>, other: &Lexeme<'_>) -> Vec<f32> {
        let is_stripped = own.positions().len() == 0 || other.positions().len() == 0;
        let (others, mut all) = (occurrences(other), Vec::new());
        for a in occurrences(own) {
            for b in budget::ticking(&others) {
                let nearness = match a.at.abs_diff(b.at) {
                    0 if !is_stripped => continue,
                    apart @ 1..=NEAR_MAX => {
                        (1.0 / (1.005 + 0.05 * (f64::from(apart) / 1.5 - 2.0).exp())) as f32
                    }
                    _ => 1e-30,
                };
                all.push(f64::from(self.weight(a) * self.weight(*b) * nearness).sqrt() as f32);
            }
        }
        all
    }

    /// Computes `ts_rank_cd`, which ranks by cover density (Clarke, Cormack and Tudhope, "Relevance Ranking for One to
    /// Three Term Queries", 1999). A cover is a minimal span of the document that satisfies the query.
    pub(crate) fn cover_density(&self, query: &Node) -> f32 {
        let mut found: BTreeMap<(Position, usize), Vec<&Term>> = BTreeMap::new();
        for term in query.terms() {
            for lexeme in matched(&self.lexemes, term) {
                let allowed = self.lexemes[lexeme]
                    .positions()
                    .filter(|p| term.allows(p.weight));
                budget::ticking(allowed)
                    .for_each(|p| found.entry((p, lexeme)).or_default().push(term));
            }
        }
        let (mut hits, mut items) = (Hits::new(query), Vec::new());
        for ((position, _), terms) in found {
            terms
                .into_iter()
                .for_each(|term| hits.add(term, items.len(), position.at.into()));
            items.push(position);
        }
        if items.is_empty() {
            return 0.0;
        }
        let (mut rank, mut middles, mut from) = (0f64, Vec::new(), 0);
        while let Some(last) = (from..items.len()).find(|last| hits.cover(from, *last)) {
            let first = (from..=last)
                .rfind(|first| hits.cover(*first, last))
                .unwrap_or(from);
            let (begin, end) = (items[first].at, items[last].at);
            let inverses = items[first..=last]
                .iter()
                .map(|p| 1.0 / f64::from(self.weight(*p)));
            let mean = (last - first + 1) as f64 / inverses.sum::<f64>();
            let other_words = usize::from(end - begin).checked_sub(last - first);
            rank += mean / (1 + other_words.unwrap_or((last - first) / 2)) as f64;
            middles.push(f64::from(begin + end) / 2.0);
            from = first + 1;
        }
        let gaps = middles
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .filter(|gap| *gap > 0.0);
        let closeness: f64 = gaps.map(f64::recip).sum();
        let distance = if closeness > 0.0 {
            middles.len() as f64 / closeness
        } else {
            1.0
        };
        let rank = self
            .divisors(f64::ln, distance)
            .fold(rank, |rank, divisor| rank / divisor);
        (if self.normalization & BELOW_ONE != 0 {
            rank / (rank + 1.0)
        } else {
            rank
        }) as f32
    }
}
