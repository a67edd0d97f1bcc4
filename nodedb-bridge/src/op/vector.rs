//! Contract of the vector index (`hnsw`): the nearest rows inside an allowed set.
//!
//! It ranks columns of `vector`, `halfvec` and `sparsevec`. An index of a `bit` column has no entries, and queries
//! compute the distance of every allowed row.

use std::ops::RangeInclusive;
use std::sync::Arc;

use nodedb_types::datatype::table::sparsevec::{SPARSEVEC, Sparse};
use nodedb_types::schema::{Collection, Index};
use nodedb_types::vector::{Metric, as_elements};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Call, Contract, IndexOptions, IndexRank};

/// A vector search: ranks rows by the distance between a vector column and a constant vector, nearest first. In SQL it
/// is, for example, `ORDER BY column <=> query`.
#[derive(Debug, Clone, PartialEq)]
pub struct Rank {
    pub column: usize,
    pub metric: Metric,
    pub query: Arc<[f32]>,
    /// The strategy of the vector search. The control plane sets it anew for each execution, because the plan is cached.
    pub search: Search,
}

/// Ranks rows by the distance between a `sparsevec` column and a constant, nearest first. The result is always exact.
#[derive(Debug, Clone, PartialEq)]
pub struct SparseRank {
    pub column: usize,
    pub metric: Metric,
    /// The constant in its stored form. It has the dimensions of the column.
    pub query: Arc<[u8]>,
}

/// The strategy of a vector search: exact, approximate, or a trial run that measures recall.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Search {
    #[default]
    Exact,
    /// An approximate vector search through the lists or the graph. How much effort it needs depends on the fraction of rows
    /// that pass the filter, so the array has one entry per range of that fraction ([`filter_class`]). A shard scans its
    /// rows instead if the entry is `None`, or if a scan is cheaper.
    Walk(Arc<[Option<Effort>; FILTER_CLASSES]>),
    /// Measures the recall of the vector index instead of returning rows. The query's report has the [`RecallSample`].
    /// An index that is given this strategy finds the rows with which the sample compares the approximate ones.
    Sample,
}

/// How thorough an approximate vector search (HNSW) is: the number of candidates that it keeps, and the recall that was
/// measured with that number.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Effort {
    /// The number of candidate neighbours that an HNSW vector search keeps. More candidates give better recall, but take
    /// longer. A search of lists derives from it how many lists it reads and how many rows it reranks.
    pub ef: u32,
    /// The recall that was measured with this `ef`: the fraction of the true nearest rows that the vector search found.
    /// `EXPLAIN ANALYZE` shows it.
    pub recall: Option<f32>,
}

impl Search {
    /// Creates an approximate search that keeps `ef` candidates, whatever the selectivity of the filter.
    pub fn with_ef(ef: u32) -> Search {
        Search::Walk(Arc::new(
            [Some(Effort { ef, recall: None }); FILTER_CLASSES],
        ))
    }
}

/// The lower bounds of the selectivity classes for filtered vector searches, in percent. For example, a filter is in
/// class 0 if at least 70% of the indexed rows pass it.
pub const FILTER_PERCENTS: [u64; 4] = [70, 20, 5, 0];
pub const FILTER_CLASSES: usize = FILTER_PERCENTS.len();

/// Returns the selectivity class of a vector search's filter, when `allowed` out of `rows` rows pass it. Filters are
/// classified because recall depends on their selectivity.
pub fn filter_class(allowed: u64, rows: u64) -> usize {
    FILTER_PERCENTS.partition_point(|percent| allowed * 100 < rows * percent)
}

/// The number of steps in measuring a vector index's recall. Each step repeats the search with more candidates
/// (`ef`).
pub const EFFORT_STEPS: usize = 16;

/// Returns the number of HNSW candidates (`ef`) to try at `step` of a recall measurement. The measurement repeats a
/// search for the `k` nearest rows with a growing `ef`, which doubles every two steps.
pub fn ef_of_step(k: u64, step: usize) -> u32 {
    let ef = k.clamp(8, 1 << 16) << (step / 2);
    (ef + step as u64 % 2 * ef * 2 / 5) as u32
}

/// A measurement of a vector index's recall, from one core or from all cores. The same query is answered exactly, and then
/// by approximate searches of increasing effort.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RecallSample {
    /// The results of the exact vector search on each shard that has lists or a graph, as (distance, step) pairs. The
    /// approximate search is repeated in steps, with more candidates each time. `step` is the first one that found the row,
    /// or [`EFFORT_STEPS`] if none did.
    pub rows: Vec<(f64, usize)>,
    /// The ranges of filter selectivity for which recall was measured, with one entry per range of `FILTER_PERCENTS`. An
    /// entry is true if some shard ran an approximate search with a filter in that range.
    pub classes: [bool; FILTER_CLASSES],
    /// The number of vectors in the index's lists or graphs, summed over the measured shards.
    pub nodes: u64,
    /// The number of vectors that were added to or removed from the index's lists or graphs since the server started.
    pub changes: u64,
}

impl RecallSample {
    /// Merges another core's measurement of vector search recall into this one.
    pub fn merge(&mut self, other: RecallSample) {
        self.rows.extend(other.rows);
        for (mine, theirs) in self.classes.iter_mut().zip(other.classes) {
            *mine |= theirs;
        }
        self.nodes += other.nodes;
        self.changes += other.changes;
    }
}

/// The `WITH` options of an HNSW vector index. Their names, defaults and allowed ranges are the same as in pgvector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// The number of links per node on the upper levels of the HNSW graph. The lowest level has twice as many.
    pub m: usize,
    /// The number of candidates from which the links of a new HNSW node are chosen.
    pub ef_construction: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            m: 16,
            ef_construction: 64,
        }
    }
}

impl Options {
    /// Parses the `WITH` options of a vector index, such as `m`. Fails with 22023 for an unknown or invalid option.
    pub fn of(index: &Index) -> Result<Options> {
        let mut options = Options::default();
        for (name, value) in &index.options {
            match name.as_str() {
                "m" => options.m = integer_option(name, value, 2..=100)?,
                "ef_construction" => {
                    options.ef_construction = integer_option(name, value, 4..=1000)?;
                }
                _ => return Err(invalid(format!("unrecognized parameter \"{name}\""))),
            }
        }
        if options.ef_construction < 2 * options.m {
            let message = "ef_construction must be greater than or equal to 2 * m";
            return Err(invalid(message.to_owned()));
        }
        Ok(options)
    }
}

/// Parses `value` as the integer option `name` of a vector index. Fails with 22023 unless it is an integer in `range`.
pub fn integer_option(name: &str, value: &str, range: RangeInclusive<i64>) -> Result<usize> {
    let Ok(number) = value.trim().parse::<i64>() else {
        let message = format!("invalid value for integer option \"{name}\": {value}");
        return Err(invalid(message));
    };
    if !range.contains(&number) {
        let (least, most) = range.into_inner();
        let failure = invalid(format!("value {value} out of bounds for option \"{name}\""));
        let detail = format!("Valid values are between \"{least}\" and \"{most}\".");
        return Err(failure.with_detail(detail));
    }
    Ok(number as usize)
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The name of pgvector's IVFFlat index method. NodeDB accepts `USING ivfflat`, but builds an HNSW index for it.
pub const IVFFLAT: &str = "ivfflat";

pub static CONTRACT: Contract = Contract {
    method: "hnsw",
    aliases: &[IVFFLAT],
    sorts: false,
    check_index,
    predicate: |_, _, _| Ok(None),
    both: |_, _| None,
    rank,
};

/// The operator classes of the type with this name in `pg_type`.
fn classes_of(type_name: &str) -> Vec<String> {
    let distances: &[&str] = match type_name {
        "vector" | "halfvec" | "sparsevec" => &["l2", "cosine", "ip", "l1"],
        "bit" => &["hamming", "jaccard"],
        _ => &[],
    };
    let class = |distance| format!("{type_name}_{distance}_ops");
    distances.iter().map(class).collect()
}

/// Returns the column type for a vector operator class, such as `halfvec` for `halfvec_l2_ops`. Returns `None` for an
/// unknown operator class.
pub fn type_of_class(class: &str) -> Option<DataType> {
    let (type_name, _) = class.split_once('_')?;
    let exists = classes_of(type_name).iter().any(|own| own == class);
    DataType::from_spelling(type_name).filter(|_| exists)
}

fn check_index(collection: &Collection, index: &Index) -> Result<IndexOptions> {
    let [column] = index.columns[..] else {
        return Err(Failure::unsupported("an hnsw index over several columns"));
    };
    let data_type = collection.columns[column].data_type;
    let (name, class) = (data_type.catalog_name(), index.operator_class.as_deref());
    let own = classes_of(&name);
    let hint = || format!("Its operator classes are {}.", own.join(", "));
    if own.is_empty() {
        let name = data_type.name();
        let message = format!("data type {name} has no operator class for access method \"hnsw\"");
        return Err(Failure::new(SqlState::UndefinedObject, message));
    }
    if data_type.length().is_none() {
        let failure = invalid("column does not have dimensions".to_owned());
        let hint = format!("Declare it as {name}(n), or index a cast to that type.");
        return Err(failure.with_hint(hint));
    }
    let refusal = match class {
        None if data_type.is_dense_vector() => None,
        None => Some((
            SqlState::UndefinedObject,
            format!("data type {name} has no default operator class for access method \"hnsw\""),
        )),
        Some(class) if own.iter().any(|own| own == class) => None,
        Some(class) if type_of_class(class).is_some() => Some((
            SqlState::DatatypeMismatch,
            format!("operator class \"{class}\" does not accept data type {name}"),
        )),
        Some(class) => Some((
            SqlState::UndefinedObject,
            format!("operator class \"{class}\" does not exist for access method \"hnsw\""),
        )),
    };
    if let Some((code, message)) = refusal {
        return Err(Failure::new(code, message).with_hint(hint()));
    }
    Options::of(index)?;
    Ok(index.options.clone())
}

/// Returns the distance metric of a vector index. Its operator class sets the metric, and the default is Euclidean
/// distance.
pub fn metric_of(index: &Index) -> Metric {
    index
        .operator_class
        .as_deref()
        .and_then(Metric::from_operator_class)
        .unwrap_or(Metric::L2)
}

/// Converts a distance call into a nearest-first ranking, which needs no index. Returns `None` unless the call computes the
/// distance between a column and a `vector` or `halfvec` constant.
pub fn rank_of(call: &Call) -> Option<Rank> {
    let (column, metric, query) = operands(call)?;
    Some(Rank {
        column,
        metric,
        query: Arc::from(&*as_elements(query)?),
        search: Search::Exact,
    })
}

/// The column, the metric and the constant of a call that computes the distance between a column and a constant.
fn operands(call: &Call) -> Option<(usize, Metric, &Value)> {
    let ([Argument::Column(column), Argument::Constant(query)]
    | [Argument::Constant(query), Argument::Column(column)]) = &call.arguments[..]
    else {
        return None;
    };
    Some((*column, Metric::from_operator(&call.name)?, query))
}

/// Returns the column of a vector index, if it has the type `sparsevec`.
pub fn sparse_column(collection: &Collection, index: &Index) -> Option<usize> {
    let is_sparse =
        |column: &usize| collection.columns[*column].data_type.without_length() == SPARSEVEC;
    index.columns.first().copied().filter(is_sparse)
}

/// A constant of other dimensions gets no ranking, so that the operator reports the error.
fn sparse_rank(collection: &Collection, index: &Index, call: &Call) -> Option<SparseRank> {
    let (column, metric, query) = operands(call)?;
    let (query, dimensions) = (
        Sparse::of(query).ok()?,
        collection.columns[column].data_type.length()?,
    );
    let is_own = index.columns == [column] && metric_of(index) == metric;
    (is_own && query.dimensions() == dimensions as usize).then(|| SparseRank {
        column,
        metric,
        query: query.0.into(),
    })
}

fn rank(collection: &Collection, index: &Index, call: &Call) -> Result<Option<IndexRank>> {
    if sparse_column(collection, index).is_some() {
        return Ok(sparse_rank(collection, index, call).map(IndexRank::Sparse));
    }
    let is_own = |rank: &Rank| index.columns == [rank.column] && metric_of(index) == rank.metric;
    Ok(rank_of(call).filter(is_own).map(IndexRank::Vector))
}
