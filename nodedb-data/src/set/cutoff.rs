//! The score that rows must reach to be among the best, given the shards that a core has ranked so far.

/// For a larger k, the scores of shards are not merged, because that would take too long for one step.
const MERGED_MAX: usize = 1024;

#[derive(Clone, Default)]
pub(super) struct Cutoff {
    /// Rows with worse scores are not wanted.
    pub score: Option<f64>,
    /// The best k scores so far, best first.
    best: Vec<f64>,
}

impl Cutoff {
    pub(super) fn new(score: Option<f64>) -> Cutoff {
        Cutoff {
            score,
            best: Vec::new(),
        }
    }

    /// Takes note of the best rows of a shard, best first, for a query that wants `k` rows.
    pub(super) fn note(&mut self, rows: &[(f64, u32)], k: usize, smallest_first: bool) {
        let order = |a: &f64, b: &f64| {
            if smallest_first {
                a.total_cmp(b)
            } else {
                b.total_cmp(a)
            }
        };
        let kth = match k {
            0 => None,
            1..=MERGED_MAX => {
                let scores = rows.iter().take(k).map(|row| row.0);
                self.best.extend(scores.filter(|score| !score.is_nan()));
                self.best.sort_by(order);
                self.best.truncate(k);
                self.best.get(k - 1).copied()
            }
            _ => rows
                .get(k - 1)
                .map(|row| row.0)
                .filter(|score| !score.is_nan()),
        };
        self.score = self.score.into_iter().chain(kth).min_by(order);
    }
}
