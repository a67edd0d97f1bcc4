//! The window function `mmr`: maximal marginal relevance.
//!
//! It follows Carbonell and Goldstein, "The Use of MMR, Diversity-Based Reranking for Reordering Documents and Producing
//! Summaries" (1998), with cosine similarity. The first row is the one most similar to the query. Each further row has the
//! largest `lambda · similarity to the query − (1 − lambda) · greatest similarity to an earlier row`. Ties follow the order of
//! the window. Each pair of rows is compared once.

use nodedb_types::arrow_map::value_at;
use nodedb_types::vector::{self, Metric};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::function::{Function, Needs, Work};
use super::output::Outcome;
use super::program::Argument;
use super::store::Partition;
use crate::run::error::wrap;

/// Relevance and diversity count alike.
const LAMBDA_DEFAULT: f64 = 0.5;

pub(super) struct MarginalRelevance {
    /// The row's vector, the query's vector, and optionally lambda.
    arguments: Vec<Argument>,
    /// The results for the current partition. Empty until its first row is asked for.
    ranks: Vec<Option<i64>>,
}

/// A row that has no rank yet.
struct Candidate {
    /// The position in the partition.
    row: usize,
    vector: Vec<f32>,
    lambda: f64,
    relevance: f64,
    /// The greatest similarity to a row that has a rank. `None` before the first rank is given.
    redundancy: Option<f64>,
}

impl Candidate {
    fn score(&self) -> f64 {
        self.redundancy.map_or(self.relevance, |redundancy| {
            self.lambda * self.relevance - (1.0 - self.lambda) * redundancy
        })
    }
}

/// NaN if a vector is zero.
fn similarity(a: &[f32], b: &[f32]) -> Result<f64> {
    budget::scan(size_of_val(a));
    Ok(1.0 - vector::distance_checked(Metric::Cosine, a, b)?)
}

impl MarginalRelevance {
    pub(super) fn new(arguments: Vec<Argument>) -> MarginalRelevance {
        let ranks = Vec::new();
        MarginalRelevance { arguments, ranks }
    }

    /// Returns the rows that have a similarity to the query.
    fn candidates(&self, partition: &Partition) -> Result<Vec<Candidate>> {
        let mut near = 0;
        let mut read = |at: usize, row: usize, of: DataType| match self.arguments.get(at) {
            None => Ok(Value::Float8(LAMBDA_DEFAULT)),
            Some(Argument::Constant(value)) => Ok(value.clone()),
            Some(Argument::Column(column)) => {
                let location = partition.rows.location(row, &mut near);
                let column = &partition.rows.block(location.block).columns[*column];
                value_at(column, location.at, &of)
            }
        };
        let mut candidates = Vec::new();
        for row in budget::ticking(partition.start..partition.end) {
            let (Value::Vector(vector), Value::Vector(query), Value::Float8(lambda)) = (
                read(0, row, DataType::Vector(None))?,
                read(1, row, DataType::Vector(None))?,
                read(2, row, DataType::Float8)?,
            ) else {
                continue;
            };
            if !(0.0..=1.0).contains(&lambda) {
                let message = "lambda of mmr must be between 0 and 1";
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            }
            let relevance = similarity(&vector, &query)?;
            if !relevance.is_nan() {
                budget::reserve(size_of_val(&vector[..]) + size_of::<Candidate>());
                candidates.push(Candidate {
                    row: row - partition.start,
                    vector,
                    lambda,
                    relevance,
                    redundancy: None,
                });
            }
        }
        Ok(candidates)
    }

    fn compute(&self, partition: &Partition) -> Result<Vec<Option<i64>>> {
        let mut left = self.candidates(partition)?;
        let mut ranks = vec![None; partition.end - partition.start];
        let order =
            |a: &Candidate, b: &Candidate| a.score().total_cmp(&b.score()).then(b.row.cmp(&a.row));
        let mut rank = 0;
        while let Some(best) = (0..left.len()).max_by(|a, b| order(&left[*a], &left[*b])) {
            let chosen = left.swap_remove(best);
            rank += 1;
            ranks[chosen.row] = Some(rank);
            for other in budget::ticking(&mut left) {
                let new = similarity(&other.vector, &chosen.vector)?;
                other.redundancy = Some(other.redundancy.map_or(new, |old| old.max(new)));
            }
        }
        Ok(ranks)
    }
}

impl Function for MarginalRelevance {
    fn needs(&self) -> Needs {
        Needs::PARTITION
    }

    fn begin(&mut self, _: &Partition) -> datafusion_common::Result<()> {
        self.ranks.clear();
        Ok(())
    }

    fn row(
        &mut self,
        partition: &Partition,
        row: usize,
        _: &mut Work,
    ) -> datafusion_common::Result<Option<Outcome>> {
        if self.ranks.is_empty() {
            self.ranks = budget::scope(|| self.compute(partition)).map_err(wrap)?;
        }
        let rank = self.ranks[row - partition.start];
        Ok(Some(Outcome::Value(rank.map_or(Value::Null, Value::Int8))))
    }

    fn held(&self) -> usize {
        self.ranks.capacity() * size_of::<Option<i64>>()
    }
}
