//! The functions that the binder builds `rrf`, `facet` and `EXPLAIN WHY` from. SQL cannot call them: they are in no table.
//!
//! Fusion follows Cormack, Clarke and Büttcher, "Reciprocal Rank Fusion outperforms Condorcet and individual Rank Learning
//! Methods" (2009), with a weight for each ranking: `score = Σ weight / (k + rank)`. The terms are added in the order of
//! the rankings, so a score does not depend on the plan.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array};
use nodedb_types::json::Json;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::json::json;
use super::set::SetFunction;
use super::{Argument, Function, INT8, TEXT_TYPE, array, compare, row, wrong_arguments};
use crate::batch::Evaluated;

/// The SQL type in which a ranked search result is passed to rank fusion (`rrf`): an array of encoded row keys, with
/// the best row first.
pub const KEYS: DataType = DataType::Array(Element::Bytea);
pub const WEIGHTS: DataType = DataType::Array(Element::Float8);

/// The constant of the paper.
const K_DEFAULT: f64 = 60.0;

/// The function that combines a row's ranks in several search rankings into one score, by reciprocal rank fusion:
/// `Σ weight / (k + rank)`. Its arguments are `(key, k, weights, ranking…)`, where `key` identifies the row.
pub static FUSED_SCORE: Function = array(
    "rrf",
    &[Argument::Any],
    DataType::Float8,
    fused_score,
    "the fused score of a row",
)
.variadic()
.sees_null();

/// The function that combines several search rankings by reciprocal rank fusion, and returns the keys of the best rows.
/// Its arguments are `(count, k, weights, ranking…)`. A row scores `weight / (k + rank)` in each ranking. The best
/// `count` rows are taken, plus ties, or all rows if `count` is NULL.
pub static FUSED_KEYS: Function = row(
    "rrf_keys",
    &[Argument::Any],
    KEYS,
    fused_keys,
    "the keys of the best rows, and of those that tie with the last",
)
.variadic()
.sees_null();

/// The function that computes a fused score from a row's ranks. Its arguments are `(k, weights, rank…)`. A rank is NULL if
/// the ranking lacks the row, and the score is NULL if all rankings do.
pub static SCORE_OF_RANKS: Function = row(
    "rrf_of_ranks",
    &[Argument::Any],
    DataType::Float8,
    score_of_ranks,
    "the fused score for some ranks",
)
.variadic()
.sees_null();

/// The function that computes how many top rows a search needs in order to satisfy `LIMIT` and `OFFSET`. Its arguments
/// are `(limit, offset, minimum)`. It returns `max(limit + offset, minimum)`, or NULL if there is no limit.
pub static PAGE_END: Function = row(
    "page_end",
    &[INT8, INT8, INT8],
    DataType::Int8,
    page_end,
    "the position of the last row that a limit admits; NULL without a limit",
)
.sees_null();

/// The function `error_of(subquery)`, which yields the error message of an uncorrelated subquery, or NULL on success.
/// The code here covers only success. On failure, the executor replaces the whole call with the message.
pub static ERROR_OF: Function = row(
    "error_of",
    &[Argument::Any],
    TEXT_TYPE,
    |_| Ok(Value::Null),
    "the error of an uncorrelated subquery; NULL if it has a value",
)
.sees_null();

/// A text match whose query is not known when the statement is planned. Its arguments are the scan's column for the
/// result, and the query. It is replaced before the statement runs: see [`crate::rel::search::deferred`].
pub static DEFERRED_MATCH: Function = row(
    "text_match",
    &[Argument::Any; 2],
    DataType::Bool,
    not_replaced,
    "whether a row matches a computed query",
)
.sees_null();

/// Like [`DEFERRED_MATCH`], for a text score.
pub static DEFERRED_SCORE: Function = row(
    "bm25_score",
    &[Argument::Any; 2],
    DataType::Float8,
    not_replaced,
    "the score of a row for a computed query",
)
.sees_null();

fn not_replaced(_: &[Value]) -> Result<Value> {
    Err(Failure::unsupported(
        "a text search with a computed query in this place",
    ))
}

/// The set-returning function that splits a JSON value into the items to count for a search facet.
///
/// An array yields its distinct elements. Any other value yields itself.
pub static FACET_VALUES: SetFunction = SetFunction {
    name: "facet_values",
    arguments: &[DataType::Jsonb],
    returns: DataType::Jsonb,
    is_strict: true,
    kernel: facet_values,
};

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message.into())
}

fn not_negative(value: &Value, what: &str) -> Result<f64> {
    match value {
        Value::Float8(x) if x.is_finite() && *x >= 0.0 => Ok(*x),
        _ => Err(invalid(format!(
            "{what} of rrf must be finite and not negative"
        ))),
    }
}

/// Checks the arguments `(k, weights, ranking…)`, and fills in their defaults.
fn weighted(arguments: &[Value]) -> Result<(f64, Vec<Value>, &[Value])> {
    let [k, weights, rankings @ ..] = arguments else {
        return Err(wrong_arguments(arguments));
    };
    let k = match k {
        Value::Null => K_DEFAULT,
        k => not_negative(k, "the constant k")?,
    };
    let weights = match weights {
        Value::Array(weights) => weights.items()?,
        _ => vec![Value::Float8(1.0); rankings.len()],
    };
    if weights.len() != rankings.len() {
        let (rankings, weights) = (rankings.len(), weights.len());
        return Err(invalid("rrf needs one weight for each ranking")
            .with_detail(format!("Rankings: {rankings}. Weights: {weights}.")));
    }
    Ok((k, weights, rankings))
}

fn score_of_ranks(arguments: &[Value]) -> Result<Value> {
    let (k, weights, ranks) = weighted(arguments)?;
    let mut score = None;
    for (rank, weight) in ranks.iter().zip(&weights) {
        let weight = not_negative(weight, "a weight")?;
        if let Value::Int8(rank) = rank {
            *score.get_or_insert(0.0) += weight / (k + *rank as f64);
        }
    }
    Ok(score.map_or(Value::Null, Value::Float8))
}

/// The score of each key, from `(k, weights, ranking…)`. A ranking without rows is NULL.
fn fuse(arguments: &[Value]) -> Result<HashMap<Vec<u8>, f64>> {
    let (k, weights, rankings) = weighted(arguments)?;
    let mut scores = HashMap::new();
    for (ranking, weight) in rankings.iter().zip(&weights) {
        let weight = not_negative(weight, "a weight")?;
        let Value::Array(keys) = ranking else {
            continue;
        };
        budget::reserve(keys.bytes().len() + keys.len() * 2 * size_of::<Value>());
        for (at, key) in budget::ticking(keys.items()?.into_iter().enumerate()) {
            if let Value::Bytea(key) = key {
                *scores.entry(key).or_insert(0.0) += weight / (k + (at + 1) as f64);
            }
        }
    }
    Ok(scores)
}

fn fused_score(arguments: &[Evaluated], rows: usize, _: &DataType) -> Result<ArrayRef> {
    let Some((keys, fixed)) = arguments.split_first() else {
        return Err(Failure::internal("a fused score without a key"));
    };
    if rows == 0 {
        return Ok(Arc::new(Float64Array::new_null(0)));
    }
    let types = [DataType::Float8, WEIGHTS].into_iter();
    let fixed = fixed.iter().zip(types.chain(std::iter::repeat(KEYS)));
    let fixed = fixed.map(|(argument, data_type)| argument.value(0, &data_type));
    let scores = fuse(&fixed.collect::<Result<Vec<_>>>()?)?;
    let score = |row| match keys.value(row, &DataType::Bytea)? {
        Value::Bytea(key) => Ok(scores.get(&key).copied()),
        _ => Ok(None),
    };
    let all = (0..rows).map(score).collect::<Result<Float64Array>>()?;
    Ok(Arc::new(all))
}

fn fused_keys(arguments: &[Value]) -> Result<Value> {
    let Some((count, fixed)) = arguments.split_first() else {
        return Err(wrong_arguments(arguments));
    };
    let mut scored: Vec<(Vec<u8>, f64)> = fuse(fixed)?.into_iter().collect();
    scored.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    if let Value::Int8(count @ 1..) = count
        && let Some((_, last)) = scored.get(*count as usize - 1)
    {
        let last = *last;
        scored.retain(|(_, score)| *score >= last);
    }
    let keys = scored.into_iter().map(|(key, _)| Value::Bytea(key));
    Array::new(Element::Bytea, &keys.collect::<Vec<_>>()).map(Value::Array)
}

fn page_end(arguments: &[Value]) -> Result<Value> {
    let count = |at: usize| match arguments.get(at) {
        Some(Value::Int8(count)) => Some(*count),
        _ => None,
    };
    // The limit itself reports a negative count.
    let end = count(0).map(|limit| limit.saturating_add(count(1).unwrap_or(0)));
    Ok(end.map(|end| end.max(count(2).unwrap_or(0))).into())
}

fn facet_values(arguments: &[Value]) -> Result<Vec<Value>> {
    if let [Value::Jsonb(text)] = arguments
        && text.starts_with('[')
        && let Json::Array(elements) = Json::parse(text)?
    {
        let mut values: Vec<Value> = elements.iter().map(json).collect();
        // Values of one type always compare.
        let order = |a: &Value, b: &Value| compare::order(a, b).unwrap_or(Ordering::Equal);
        values.sort_by(order);
        values.dedup_by(|a, b| order(a, b).is_eq());
        return Ok(values);
    }
    Ok(arguments.to_vec())
}
