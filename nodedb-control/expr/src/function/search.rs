//! The functions that the binder builds `rrf`, `facet` and `EXPLAIN WHY` from. SQL cannot call them: they are in no table.
//!
//! Fusion follows Cormack, Clarke and Büttcher, "Reciprocal Rank Fusion outperforms Condorcet and individual Rank Learning
//! Methods" (2009), with a weight for each ranking: `score = Σ weight / (k + rank)`. The terms are added in the order of
//! the rankings, so a score does not depend on the plan.
//!
//! Ranks alone let the weakest text match outweigh the best vector, which ruins searches of small tables. So unless the call
//! says `strength => false`, we depart from the paper: with several rankings, each term is multiplied by the *strength* of
//! its match. A strength depends only on the query and on the values within the ranking's depth, and so on no hidden row.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, Float64Array};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::Float64Type;
use nodedb_types::json::Json;
use nodedb_types::row::ValueRef;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::json::json;
use super::set::SetFunction;
use super::{Argument, Function, INT8, TEXT_TYPE, array, compare, row, wrong_arguments};
use crate::batch::{Evaluated, nulls_of_any};
use crate::size::check_length;

/// The SQL type in which a ranked search result is passed to rank fusion (`rrf`): an array of results of [`ENTRY`],
/// with the best row first. It is also the type of the fused rows' encoded keys.
pub const KEYS: DataType = DataType::Array(Element::Bytea);
pub const WEIGHTS: DataType = DataType::Array(Element::Float8);

/// The constant of the paper.
const K_DEFAULT: f64 = 60.0;
/// The BM25 score of one word that is in one of 20 rows. Decision 0103 has the measurements.
const WORD_SCORE_OF_FULL_STRENGTH: f64 = 3.0;
/// A shorter query counts as so many words. One word alone is often ambiguous, like "log" in "I can't log in".
const WORDS_MIN: f64 = 2.0;
/// The strength of the last distance of a ranking. It keeps the score of that row above 0.
const DISTANCE_STRENGTH_MIN: f64 = 0.01;

/// The function that packs a row of a ranking into one value. Its arguments are `(words, value, key)`. `words` is
/// the number of [scored words](super::text_index::SCORED_WORDS) for a text score, and 0 for a distance.
pub static ENTRY: Function = row(
    "rrf_entry",
    &[Argument::Any; 3],
    DataType::Bytea,
    entry,
    "a row's key with its distance or text score",
)
.with_fast_path(entries);

/// The function that finds a row in a ranking. Its arguments are `(ranking, key)`.
pub static RANK_OF_KEY: Function = row(
    "rrf_rank",
    &[Argument::Any; 2],
    DataType::Int8,
    rank_of_key,
    "the rank of a row; NULL if the ranking lacks it",
);

/// The function that combines a row's ranks in several search rankings into one score, by reciprocal rank fusion:
/// `Σ weight / (k + rank)`. Its arguments are `(key, k, weights, strength, ranking…)`, where `key` identifies the row.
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
/// Its arguments are `(count, k, weights, strength, ranking…)`. The best `count` rows are taken, plus ties, or all rows
/// if `count` is NULL.
pub static FUSED_KEYS: Function = row(
    "rrf_keys",
    &[Argument::Any],
    KEYS,
    fused_keys,
    "the keys of the best rows, and of those that tie with the last",
)
.variadic()
.sees_null();

/// The function that computes a fused score from a row's ranks. Its arguments are `k`, `weights`, `strength`, and five
/// for each ranking: the row's rank, `words` and the value as for [`ENTRY`], and the first and last distance, which are NULL
/// for text scores. A rank is NULL if the ranking lacks the row, and the score is NULL if all rankings do.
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

/// The function that computes how many rows `rrf` takes from each ranking. Its arguments are those of [`PAGE_END`], and
/// the call's `depth`. Scores depend on the depth, so it fails with 22023 if the offset would change it.
pub static FUSION_DEPTH: Function = row(
    "fusion_depth",
    &[INT8, INT8, INT8, INT8],
    DataType::Int8,
    fusion_depth,
    "the number of rows that rrf takes from each ranking; NULL for all",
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

/// The checked arguments `k`, `weights` and `strength` of `rrf`.
struct Formula {
    k: f64,
    weights: Vec<f64>,
    uses_strength: bool,
}

impl Formula {
    /// Checks the arguments for a number of rankings, and fills in their defaults.
    fn new(k: &Value, weights: &Value, strength: &Value, rankings: usize) -> Result<Formula> {
        let uses_strength = !matches!(strength, Value::Bool(false)) && rankings > 1;
        let k = match k {
            Value::Null => K_DEFAULT,
            k => not_negative(k, "the constant k")?,
        };
        let weights = match weights {
            Value::Array(weights) => weights.items()?,
            _ => vec![Value::Float8(1.0); rankings],
        };
        if weights.len() != rankings {
            let weights = weights.len();
            return Err(invalid("rrf needs one weight for each ranking")
                .with_detail(format!("Rankings: {rankings}. Weights: {weights}.")));
        }
        let weights = weights.iter().map(|own| not_negative(own, "a weight"));
        Ok(Formula {
            k,
            weights: weights.collect::<Result<_>>()?,
            uses_strength,
        })
    }

    /// Returns what one ranking adds to the score of a row.
    fn term(&self, ranking: usize, rank: f64, strength: f64) -> f64 {
        let strength = if self.uses_strength { strength } else { 1.0 };
        self.weights[ranking] * strength / (self.k + rank)
    }
}

/// The strength of a text match for a query of so many words. BM25 is a sum over the words, so a long query gives high
/// scores to rows that match little of it. The mean does not. It is also lower in a small table, where no word is rare.
fn score_strength(score: f64, words: f64) -> f64 {
    score / words.max(WORDS_MIN) / WORD_SCORE_OF_FULL_STRENGTH
}

/// The strength of a distance in a ranking from `first` to `last`. A row at half of the last distance has about 1. The
/// unit of the distances does not matter, and a ranking whose rows are all about equally far has little influence.
fn distance_strength(distance: f64, first: f64, last: f64) -> f64 {
    if first >= last {
        return 1.0;
    }
    // Inner products are negative.
    let share = (last - distance) / last.abs().max(first.abs());
    let share = if share.is_nan() {
        // A distance is infinite.
        f64::from(u8::from(distance < last))
    } else {
        share
    };
    2.0 * share + DISTANCE_STRENGTH_MIN
}

/// A row in a ranking. Its bytes are 1 for a text score or 0 for a distance, the value in 8 bytes, and the row's key.
struct Entry<'a> {
    is_score: bool,
    /// The distance, or the strength of the text score.
    value: f64,
    key: &'a [u8],
}

impl<'a> Entry<'a> {
    /// The number of bytes before the key.
    const HEAD: usize = 1 + size_of::<f64>();

    /// Creates an entry from the arguments of [`ENTRY`].
    fn new(words: f64, value: f64, key: &'a [u8]) -> Entry<'a> {
        let is_score = words > 0.0;
        let value = if is_score {
            score_strength(value, words)
        } else {
            value
        };
        Entry {
            is_score,
            value,
            key,
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_score));
        out.extend_from_slice(&self.value.to_le_bytes());
        out.extend_from_slice(self.key);
    }

    /// Returns the entry at a position below the length of `ranking`.
    fn read(ranking: &'a Array, at: usize) -> Result<Entry<'a>> {
        if let ValueRef::Bytea([kind, rest @ ..]) = ranking.view().get(at)?
            && let Some((value, key)) = rest.split_first_chunk()
        {
            return Ok(Entry {
                is_score: *kind == 1,
                value: f64::from_le_bytes(*value),
                key,
            });
        }
        Err(Failure::internal("a malformed entry in a ranking"))
    }
}

fn entry(arguments: &[Value]) -> Result<Value> {
    let [
        Value::Float8(words),
        Value::Float8(value),
        Value::Bytea(key),
    ] = arguments
    else {
        return Err(wrong_arguments(arguments));
    };
    let mut bytes = Vec::with_capacity(Entry::HEAD + key.len());
    Entry::new(*words, *value, key).write(&mut bytes);
    Ok(Value::Bytea(bytes))
}

/// Computes [`entry`] for all rows of a ranking, in one buffer.
fn entries(arguments: &[Evaluated], _: &DataType) -> Option<ArrayRef> {
    let [words, values, keys] = arguments else {
        return None;
    };
    if !words.scalar
        || values.scalar
        || keys.scalar
        || nulls_of_any(arguments, keys.array.len()).is_some()
    {
        return None;
    }
    let words = words.array.as_primitive_opt::<Float64Type>()?.value(0);
    let values = values.array.as_primitive_opt::<Float64Type>()?.values();
    let keys = keys.array.as_binary_opt::<i32>()?;
    let lengths = || keys.offsets().lengths().map(|key| Entry::HEAD + key);
    let size = lengths().sum();
    check_length(size).ok()?;
    budget::reserve(size);
    let mut bytes = Vec::with_capacity(size);
    for (&value, key) in budget::ticking(values.iter().zip(keys.iter().flatten())) {
        Entry::new(words, value, key).write(&mut bytes);
    }
    let offsets = OffsetBuffer::from_lengths(lengths());
    Some(Arc::new(BinaryArray::new(offsets, bytes.into(), None)))
}

fn rank_of_key(arguments: &[Value]) -> Result<Value> {
    let [Value::Array(ranking), Value::Bytea(key)] = arguments else {
        return Err(wrong_arguments(arguments));
    };
    for at in 0..ranking.len() {
        if Entry::read(ranking, at)?.key == &key[..] {
            return Ok(Value::Int8(at as i64 + 1));
        }
    }
    Ok(Value::Null)
}

fn score_of_ranks(arguments: &[Value]) -> Result<Value> {
    let [k, weights, strength, places @ ..] = arguments else {
        return Err(wrong_arguments(arguments));
    };
    let places = places.as_chunks::<5>().0;
    let formula = Formula::new(k, weights, strength, places.len())?;
    let mut score = None;
    for (ranking, place) in places.iter().enumerate() {
        let [
            Value::Int8(rank),
            Value::Float8(words),
            Value::Float8(value),
            first,
            last,
        ] = place
        else {
            continue;
        };
        let strength = match (first, last) {
            (Value::Float8(first), Value::Float8(last)) => distance_strength(*value, *first, *last),
            _ => score_strength(*value, *words),
        };
        *score.get_or_insert(0.0) += formula.term(ranking, *rank as f64, strength);
    }
    Ok(score.map_or(Value::Null, Value::Float8))
}

/// The score of each key, from `(k, weights, strength, ranking…)`. A ranking without rows is NULL.
fn fuse(arguments: &[Value]) -> Result<HashMap<&[u8], f64>> {
    let [k, weights, strength, rankings @ ..] = arguments else {
        return Err(wrong_arguments(arguments));
    };
    let formula = Formula::new(k, weights, strength, rankings.len())?;
    let mut scores = HashMap::new();
    for (ranking, list) in rankings.iter().enumerate() {
        let Value::Array(list) = list else {
            continue;
        };
        let Some(end) = list.len().checked_sub(1) else {
            continue;
        };
        budget::reserve(list.bytes().len() + list.len() * 2 * size_of::<Value>());
        scores.reserve(list.len());
        let (first, last) = (Entry::read(list, 0)?, Entry::read(list, end)?);
        for at in 0..=end {
            let entry = Entry::read(list, at)?;
            let strength = if entry.is_score {
                entry.value
            } else {
                distance_strength(entry.value, first.value, last.value)
            };
            let term = formula.term(ranking, (at + 1) as f64, strength);
            *scores.entry(entry.key).or_insert(0.0) += term;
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
    let types = [DataType::Float8, WEIGHTS, DataType::Bool].into_iter();
    let fixed = fixed.iter().zip(types.chain(std::iter::repeat(KEYS)));
    let fixed = fixed.map(|(argument, data_type)| argument.value(0, &data_type));
    let fixed = fixed.collect::<Result<Vec<_>>>()?;
    let scores = fuse(&fixed)?;
    let score = |row| match keys.value(row, &DataType::Bytea)? {
        Value::Bytea(key) => Ok(scores.get(&key[..]).copied()),
        _ => Ok(None),
    };
    let all = (0..rows).map(score).collect::<Result<Float64Array>>()?;
    Ok(Arc::new(all))
}

fn fused_keys(arguments: &[Value]) -> Result<Value> {
    let Some((count, fixed)) = arguments.split_first() else {
        return Err(wrong_arguments(arguments));
    };
    let mut scored: Vec<(&[u8], f64)> = fuse(fixed)?.into_iter().collect();
    scored.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(b.0)));
    if let Value::Int8(count @ 1..) = count
        && let Some((_, last)) = scored.get(*count as usize - 1)
    {
        let last = *last;
        scored.retain(|(_, score)| *score >= last);
    }
    let keys = scored
        .into_iter()
        .map(|(key, _)| Value::Bytea(key.to_vec()));
    Array::from_values(Element::Bytea, keys).map(Value::Array)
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

fn fusion_depth(arguments: &[Value]) -> Result<Value> {
    match arguments {
        [.., depth @ Value::Int8(_)] => Ok(depth.clone()),
        [
            Value::Int8(limit),
            Value::Int8(offset @ 1..),
            Value::Int8(least),
            _,
        ] if limit.saturating_add(*offset) > *least => {
            let message =
                format!("rrf needs the argument depth for a page that ends after row {least}");
            Err(Failure::new(SqlState::InvalidParameterValue, message)
                .with_detail("Scores depend on the depth, so pages with different depths would repeat or skip rows.")
                .with_hint("Give every page the same depth, as in rrf(…, depth => 1000)."))
        }
        _ => page_end(arguments),
    }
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
