//! Contract of the vector index (`hnsw`): the nearest rows inside an allowed set.

use std::ops::RangeInclusive;
use std::sync::Arc;

use nodedb_types::schema::{Collection, Index};
use nodedb_types::vector::Metric;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Call, Contract, IndexOptions, IndexRank};

/// `ORDER BY column <=> query`, nearest first.
#[derive(Debug, Clone, PartialEq)]
pub struct Rank {
    pub column: usize,
    pub metric: Metric,
    pub query: Arc<[f32]>,
    /// Plans are cached, so control sets this for each execution.
    pub search: Search,
}

/// How an index looks for the nearest rows.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Search {
    #[default]
    Exact,
    /// A shard walks its graph where that is cheaper than a scan, with the effort of its
    /// [`filter_class`]. It scans where there is none.
    Walk(Arc<[Option<Effort>; FILTER_CLASSES]>),
    /// No rows are sent. The query's report has a [`RecallSample`].
    Sample,
}

/// The effort of a walk.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Effort {
    /// The number of candidates that it keeps.
    pub ef: u32,
    /// The recall that was measured with it, for `EXPLAIN ANALYZE`.
    pub recall: Option<f32>,
}

impl Search {
    /// The same effort under every filter.
    pub fn with_ef(ef: u32) -> Search {
        Search::Walk(Arc::new(
            [Some(Effort { ef, recall: None }); FILTER_CLASSES],
        ))
    }
}

/// The least share of an index's rows that the filters of each class allow, percent.
pub const FILTER_PERCENTS: [u64; 4] = [70, 20, 5, 0];
pub const FILTER_CLASSES: usize = FILTER_PERCENTS.len();

/// Filters are classed by their selectivity, because recall depends on it.
pub fn filter_class(allowed: u64, rows: u64) -> usize {
    FILTER_PERCENTS.partition_point(|percent| allowed * 100 < rows * percent)
}

/// The number of efforts that a sample tries.
pub const EFFORT_STEPS: usize = 16;

/// The `ef` of one of these steps, for a query that wants `k` rows. It doubles every two steps.
pub fn ef_of_step(k: u64, step: usize) -> u32 {
    let ef = k.clamp(8, 1 << 16) << (step / 2);
    (ef + step as u64 % 2 * ef * 2 / 5) as u32
}

/// One query, answered exactly and by walks of growing effort, on one core or on all.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RecallSample {
    /// The exact best rows of each shard that has a graph: the distance, and the first step of
    /// effort that found the row ([`EFFORT_STEPS`] if none did).
    pub rows: Vec<(f64, usize)>,
    /// The filter classes in which shards walked.
    pub classes: [bool; FILTER_CLASSES],
    /// Nodes of the graphs.
    pub nodes: u64,
    /// Nodes that were added to them or removed since the server started.
    pub changes: u64,
}

impl RecallSample {
    /// Adds another core's part.
    pub fn merge(&mut self, other: RecallSample) {
        self.rows.extend(other.rows);
        for (mine, theirs) in self.classes.iter_mut().zip(other.classes) {
            *mine |= theirs;
        }
        self.nodes += other.nodes;
        self.changes += other.changes;
    }
}

/// The options of an index, with pgvector's names, defaults and ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Links of a node on the upper levels of the graph. The lowest level has twice as many.
    pub m: usize,
    /// Candidates from which the links of a new node are chosen.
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
    /// Fails with 22023 for an unknown or invalid option.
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

/// The value of an option; fails with 22023 unless it is an integer in the range.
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

/// pgvector's other access method. It gives the same index.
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

fn check_index(collection: &Collection, index: &Index) -> Result<IndexOptions> {
    let [column] = index.columns[..] else {
        return Err(Failure::unsupported("an hnsw index over several columns"));
    };
    let column = &collection.columns[column];
    if column.data_type == DataType::Vector(None) {
        let failure = invalid("column does not have dimensions".to_owned());
        return Err(failure.with_hint("Declare it as VECTOR(n), or index a cast to that type."));
    }
    if !matches!(column.data_type, DataType::Vector(_)) {
        return Err(Failure::new(
            SqlState::UndefinedObject,
            format!(
                "data type {} has no operator class for access method \"hnsw\"",
                column.data_type.name()
            ),
        ));
    }
    match &index.operator_class {
        Some(class) if Metric::from_operator_class(class).is_none() => {
            return Err(Failure::new(
                SqlState::UndefinedObject,
                format!("operator class \"{class}\" does not exist for access method \"hnsw\""),
            )
            .with_hint(
                "The operator classes are vector_l2_ops, vector_cosine_ops, vector_ip_ops and vector_l1_ops.",
            ));
        }
        _ => {}
    }
    Options::of(index)?;
    Ok(index.options.clone())
}

/// The metric of an index: that of its operator class, else the Euclidean distance.
pub fn metric_of(index: &Index) -> Metric {
    index
        .operator_class
        .as_deref()
        .and_then(Metric::from_operator_class)
        .unwrap_or(Metric::L2)
}

fn rank(_: &Collection, index: &Index, call: &Call) -> Result<Option<IndexRank>> {
    let (column, query) = match &call.arguments[..] {
        [
            Argument::Column(column),
            Argument::Constant(Value::Vector(query)),
        ]
        | [
            Argument::Constant(Value::Vector(query)),
            Argument::Column(column),
        ] => (*column, query),
        _ => return Ok(None),
    };
    let Some(metric) = Metric::from_operator(&call.name) else {
        return Ok(None);
    };
    if index.columns != [column] || metric_of(index) != metric {
        return Ok(None);
    }
    Ok(Some(IndexRank::Vector(Rank {
        column,
        metric,
        query: query.as_slice().into(),
        search: Search::Exact,
    })))
}
