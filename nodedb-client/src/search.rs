//! Search in set queries: rankings and their fusion, facets, the accuracy of a vector search, and `EXPLAIN WHY`.

use nodedb_types::json::Json;
use nodedb_types::wire::{self, Accuracy, Argument, Computed, Fusion, Order};
use nodedb_types::{Failure, Result, SqlState, Value};

use crate::{Channel, IntoValue, Query, Row};

/// An order of rows, best first.
#[derive(Clone, Debug, PartialEq)]
pub struct Ranking(wire::Ranking);

impl Ranking {
    fn new(name: &str, target: Argument, value: Value) -> Ranking {
        Ranking(wire::Ranking {
            name: name.to_owned(),
            arguments: vec![target, Argument::Value(value)],
            weight: 1.0,
        })
    }

    /// By the distance of a column from a value. `operator` is SQL's, such as `<->` or `<=>`.
    pub fn nearest(column: &str, operator: &str, to: impl IntoValue) -> Ranking {
        let column = Argument::Column(column.to_owned());
        Ranking::new(operator, column, to.into_value())
    }

    /// By BM25, for a query as [`text_match`](crate::text_match) takes it.
    pub fn best_match(query: &str) -> Ranking {
        Ranking::new("bm25_score", Argument::Collection, query.into())
    }

    /// By BM25, for a query as [`text_search`](crate::text_search) takes it.
    pub fn best_search(query: &str) -> Ranking {
        Ranking::new("text_search_score", Argument::Collection, query.into())
    }

    /// Ranks by this column. A text ranking then uses the column's own index.
    pub fn in_column(mut self, column: &str) -> Ranking {
        self.0.arguments[0] = Argument::Column(column.to_owned());
        self
    }

    /// Its weight in [`Query::fuse`]; 1 by default.
    pub fn weight(mut self, weight: f64) -> Ranking {
        self.0.weight = weight;
        self
    }
}

impl Query {
    /// Best rows first; the distance or score comes back as a last column named `score`.
    pub fn rank_by(mut self, ranking: Ranking, score: &str) -> Query {
        self.0.order = Order::Rank {
            name: ranking.0.name,
            arguments: ranking.0.arguments,
        };
        self.0.score = Some(score.to_owned());
        self
    }

    /// Best rows first by reciprocal rank fusion, as SQL's `rrf`. The filter holds for every ranking. The fused score
    /// comes back as a last column named `score`.
    pub fn fuse(self, rankings: impl IntoIterator<Item = Ranking>, score: &str) -> Query {
        self.fuse_with(rankings, None, None, score)
    }

    /// The same with the constant `k` that is added to each rank, and the number of rows that are taken from each
    /// ranking. `None` is the default.
    pub fn fuse_with(
        mut self,
        rankings: impl IntoIterator<Item = Ranking>,
        k: Option<f64>,
        depth: Option<u64>,
        score: &str,
    ) -> Query {
        let rankings = rankings.into_iter().map(|ranking| ranking.0).collect();
        self.0.order = Order::Fusion(Fusion { rankings, k, depth });
        self.0.score = Some(score.to_owned());
        self
    }

    /// Adds a column `name` with the exact counts of a column's values over all rows of the filter. `limit` keeps the
    /// most frequent values. [`Row::facet`] reads it, from any row.
    pub fn facet(self, column: &str, limit: Option<u64>, name: &str) -> Query {
        let column = column.to_owned();
        self.with_column(name, Computed::Facet { column, limit })
    }

    /// Adds a column `name` with the number of rows of the filter.
    pub fn total(self, name: &str) -> Query {
        self.with_column(name, Computed::Total)
    }

    /// Adds a column `name` with the value of any function of the row.
    pub fn compute(self, function: &str, arguments: Vec<Argument>, name: &str) -> Query {
        let call = Computed::Call {
            name: function.to_owned(),
            arguments,
        };
        self.with_column(name, call)
    }

    fn with_column(mut self, name: &str, column: Computed) -> Query {
        self.0.options.computed.push((name.to_owned(), column));
        self
    }

    /// The mean recall that a vector search aims at, as `vector_recall`; 1 is exact. It overrides the session's
    /// settings for this query.
    pub fn recall(mut self, recall: f64) -> Query {
        self.0.options.accuracy = Some(Accuracy::Recall(recall));
        self
    }

    /// A fixed number of candidates for a vector search, as `hnsw.ef_search`, in place of a recall.
    pub fn ef_search(mut self, candidates: u32) -> Query {
        self.0.options.accuracy = Some(Accuracy::EfSearch(candidates));
        self
    }
}

/// One value of a facet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FacetValue {
    /// A string as it is, and any other value as JSON text; `None` for NULL.
    pub value: Option<String>,
    pub count: u64,
}

impl FacetValue {
    fn of(entry: &Json) -> Option<FacetValue> {
        let value = match entry.get("value")? {
            Json::Null => None,
            Json::String(text) => Some(text.clone()),
            other => {
                let mut text = String::new();
                other.write(&mut text);
                Some(text)
            }
        };
        let Json::Number(count) = entry.get("count")? else {
            return None;
        };
        let count = count.parse().ok()?;
        Some(FacetValue { value, count })
    }
}

impl Row {
    /// The values of a facet, the most frequent first. `None` if the column of that name is no facet.
    pub fn facet(&self, name: &str) -> Option<Vec<FacetValue>> {
        let Value::Jsonb(text) = self.get(name)? else {
            return None;
        };
        match Json::parse(text).ok()? {
            Json::Array(entries) => entries.iter().map(FacetValue::of).collect(),
            _ => None,
        }
    }
}

/// A row of the answer of `EXPLAIN WHY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Such as `condition 1`, `ranking 2` or `order`. The last step is `result`.
    pub step: String,
    /// As SQL, with the query's values as parameters.
    pub expression: Option<String>,
    /// The values that decide the step, or the reason of the result.
    pub value: Option<String>,
    /// `None` where a condition is unknown.
    pub passed: Option<bool>,
    /// From 1.
    pub rank: Option<u64>,
}

impl Step {
    fn of(row: &Row) -> Option<Step> {
        let text = |column| match row.get(column)? {
            Value::Text(text) => Some(text.clone()),
            _ => None,
        };
        Some(Step {
            step: text("step")?,
            expression: text("expression"),
            value: text("value"),
            passed: match row.get("passed")? {
                Value::Bool(passed) => Some(*passed),
                _ => None,
            },
            rank: match row.get("rank")? {
                Value::Int8(rank) => u64::try_from(*rank).ok(),
                _ => None,
            },
        })
    }
}

impl Channel {
    /// Why a query returns the row with this primary key, or does not. `key` has a value for each of its columns.
    pub async fn explain_why(&self, key: Vec<Value>, mut query: Query) -> Result<Vec<Step>> {
        query.0.options.why = Some(key);
        let rows = self.query(query).await?.collect().await?;
        let steps = rows.iter().map(Step::of).collect::<Option<_>>();
        let message = "an explanation came back with other columns";
        steps.ok_or_else(|| Failure::new(SqlState::ProtocolViolation, message))
    }
}

impl Query {
    /// Nearest rows first by pgvector's operators `<->`, `<=>`, `<#>` or `<+>`; the distance comes
    /// back as a last column named `score`.
    pub fn nearest(self, column: &str, operator: &str, to: Vec<f32>, score: &str) -> Query {
        self.rank_by(Ranking::nearest(column, operator, to), score)
    }

    /// Best text matches first by BM25; the score comes back as a last column named `score`.
    pub fn best_match(self, text: &str, score: &str) -> Query {
        self.rank_by(Ranking::best_match(text), score)
    }

    /// The same for a query as [`text_search`] takes it.
    pub fn best_search(self, text: &str, score: &str) -> Query {
        self.rank_by(Ranking::best_search(text), score)
    }
}
