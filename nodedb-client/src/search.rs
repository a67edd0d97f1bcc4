//! Search in set queries: rankings and their fusion, facets, the accuracy of a vector search, and `EXPLAIN WHY`.

use nodedb_types::json::Json;
use nodedb_types::wire::{self, Accuracy, Argument, Computed, Fusion, Order};
use nodedb_types::{Failure, Result, SqlState, Value};

use crate::{Channel, IntoValue, Query, Row};

/// A way to order search results with the best match first, such as by vector distance or by BM25 score.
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

    /// Ranks rows by the distance of a column from a value. `operator` is a SQL distance operator, such as `<->` or `<=>`.
    pub fn nearest(column: &str, operator: &str, to: impl IntoValue) -> Ranking {
        let column = Argument::Column(column.to_owned());
        Ranking::new(operator, column, to.into_value())
    }

    /// Ranks rows by BM25 score, for a query in the syntax of [`text_match`](crate::text_match).
    pub fn best_match(query: &str) -> Ranking {
        Ranking::new("bm25_score", Argument::Collection, query.into())
    }

    /// Ranks rows by BM25 score, for a query in the syntax of [`text_search`](crate::text_search).
    pub fn best_search(query: &str) -> Ranking {
        Ranking::new("text_search_score", Argument::Collection, query.into())
    }

    /// Sets the column to rank by. A full-text ranking then uses that column's own index.
    pub fn in_column(mut self, column: &str) -> Ranking {
        self.0.arguments[0] = Argument::Column(column.to_owned());
        self
    }

    /// Sets how much this ranking counts when [`Query::fuse`] combines it with other rankings. The default weight is 1.
    pub fn weight(mut self, weight: f64) -> Ranking {
        self.0.weight = weight;
        self
    }
}

impl Query {
    /// Orders the rows by a ranking, best first. Each row's distance or score is appended as a result column, and `score`
    /// is the name for that column.
    pub fn rank_by(mut self, ranking: Ranking, score: &str) -> Query {
        self.0.order = Order::Rank {
            name: ranking.0.name,
            arguments: ranking.0.arguments,
        };
        self.0.score = Some(score.to_owned());
        self
    }

    /// Orders the rows by reciprocal rank fusion of several rankings, best first, like SQL's `rrf`. The filter applies to
    /// every ranking. The fused score is returned as a last column, whose name is `score`.
    pub fn fuse(self, rankings: impl IntoIterator<Item = Ranking>, score: &str) -> Query {
        self.fuse_with(rankings, None, None, score)
    }

    /// Orders the rows by reciprocal rank fusion, like [`Query::fuse`]. `k` is the constant that is added to each rank, and
    /// `depth` is the number of rows taken from each ranking. `None` selects the default. Each rank counts by the strength
    /// of its match, whatever `k` is. To fuse by ranks alone, use [`Query::fuse_ranks`].
    pub fn fuse_with(
        mut self,
        rankings: impl IntoIterator<Item = Ranking>,
        k: Option<f64>,
        depth: Option<u64>,
        score: &str,
    ) -> Query {
        let rankings = rankings.into_iter().map(|ranking| ranking.0).collect();
        self.0.order = Order::Fusion(Fusion {
            rankings,
            k,
            depth,
            is_by_ranks: false,
        });
        self.0.score = Some(score.to_owned());
        self
    }

    /// Like [`Query::fuse_with`], but only the ranks count, as with `strength => false` in SQL.
    pub fn fuse_ranks(
        self,
        rankings: impl IntoIterator<Item = Ranking>,
        k: Option<f64>,
        depth: Option<u64>,
        score: &str,
    ) -> Query {
        let mut query = self.fuse_with(rankings, k, depth, score);
        if let Order::Fusion(fusion) = &mut query.0.order {
            fusion.is_by_ranks = true;
        }
        query
    }

    /// Adds a facet as a result column called `name`. The facet holds the exact count of each value of `column`, over all
    /// rows that match the filter. `limit` keeps only the most frequent values. Read the counts from any row with
    /// [`Row::facet`].
    pub fn facet(self, column: &str, limit: Option<u64>, name: &str) -> Query {
        let column = column.to_owned();
        self.with_column(name, Computed::Facet { column, limit })
    }

    /// Adds a column `name` with the number of rows that match the filter.
    pub fn total(self, name: &str) -> Query {
        self.with_column(name, Computed::Total)
    }

    /// Adds a column `name` that is computed by calling `function` for each row.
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

    /// Sets the target mean recall of a vector search, like `vector_recall`. A recall of 1 makes the search exact. This
    /// overrides the session's settings for this query.
    pub fn recall(mut self, recall: f64) -> Query {
        self.0.options.accuracy = Some(Accuracy::Recall(recall));
        self
    }

    /// Sets how many candidates a vector search considers, like the setting `hnsw.ef_search`. The search then uses this
    /// fixed number instead of aiming for a target recall.
    pub fn ef_search(mut self, candidates: u32) -> Query {
        self.0.options.accuracy = Some(Accuracy::EfSearch(candidates));
        self
    }
}

/// One entry of a search facet: a distinct value of a column, with the number of matching rows that have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FacetValue {
    /// The column value whose occurrences were counted, or `None` for NULL. A string is given as it is, and any other type
    /// as JSON text.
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
    /// Returns the values and counts in the facet column `name`, most frequent first. Returns `None` if that column is not
    /// a facet. `Query::facet` adds such columns.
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

/// One output row of `EXPLAIN WHY`, which explains why a query does or does not return a given row. Each step covers
/// one part of the query, such as a condition or a ranking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The name of this step in the output of `EXPLAIN WHY`, such as `condition 1`, `ranking 2` or `order`. The last step
    /// is named `result`.
    pub step: String,
    /// The SQL expression that this `EXPLAIN WHY` step evaluates. The query's constants appear as parameter placeholders.
    pub expression: Option<String>,
    /// The values that decided the outcome of this `EXPLAIN WHY` step. In the final `result` step, it is the reason why the
    /// query does or does not return the row.
    pub value: Option<String>,
    /// Whether the row passed this `EXPLAIN WHY` step. `None` if the step is a condition that evaluated to NULL.
    pub passed: Option<bool>,
    /// The row's position in the ordering that this `EXPLAIN WHY` step describes, counted from 1.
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
    /// Explains why a query does or does not return the row with this primary key. `key` has one value for each key column.
    pub async fn explain_why(&self, key: Vec<Value>, mut query: Query) -> Result<Vec<Step>> {
        query.0.options.why = Some(key);
        let rows = self.query(query).await?.collect().await?;
        let steps = rows.iter().map(Step::of).collect::<Option<_>>();
        let message = "an explanation came back with other columns";
        steps.ok_or_else(|| Failure::new(SqlState::ProtocolViolation, message))
    }
}

impl Query {
    /// Orders the rows by vector distance, nearest first. `operator` is one of pgvector's `<->`, `<=>`, `<#>` and `<+>`.
    /// The distance is returned as a last column, whose name is `score`.
    pub fn nearest(self, column: &str, operator: &str, to: Vec<f32>, score: &str) -> Query {
        self.rank_by(Ranking::nearest(column, operator, to), score)
    }

    /// Orders the rows by their BM25 score for the full-text query `text`, best first. The score is appended as a result
    /// column, and `score` is the name for that column.
    pub fn best_match(self, text: &str, score: &str) -> Query {
        self.rank_by(Ranking::best_match(text), score)
    }

    /// Orders the rows by BM25 score, best first, for a query in the syntax of [`text_search`]. The score is returned as a
    /// last column, whose name is `score`.
    pub fn best_search(self, text: &str, score: &str) -> Query {
        self.rank_by(Ranking::best_search(text), score)
    }
}
