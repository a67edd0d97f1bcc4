//! Takes a random sample of a table with an ordinary set query, and summarizes its columns.
//!
//! The query's predicate reads no column and is true at random (Bernoulli sampling). So a core walks its bitmaps of row
//! ids, and fetches only the chosen rows. The same rows in the same places give the same sample.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use nodedb_bridge::expression::{BatchExpression, Input};
use nodedb_bridge::plan::{Output, OutputColumn, SetExpr, SetQuery, Source};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Collection, DataType, Result, budget, key};

use super::{ColumnStatistics, NodeStatistics, VALUE_BYTES_MAX};

/// The number of rows that a sample should have.
pub const SAMPLE_ROWS: u64 = 5000;
/// Most columns of a table that are sampled. Indexed columns come first.
const COLUMNS_MAX: usize = 100;
/// Most bytes of frequent values and histograms for one table. Further columns keep none.
const TABLE_VALUE_BYTES_MAX: usize = 512 << 10;

/// The statistics of a table's columns, computed from a random sample of its rows.
pub struct Sample {
    /// The number of rows that the table had.
    pub table_rows: u64,
    /// The table's definition when the sample was taken.
    pub definition: Arc<Collection>,
    columns: Vec<(usize, ColumnStatistics)>,
    /// This sample's part of `node_bytes`.
    bytes: usize,
    node_bytes: Arc<AtomicUsize>,
}

impl Sample {
    /// Returns the statistics of the column at position `at` of `table`. Returns `None` if the column was not sampled,
    /// or has changed its meaning since.
    pub fn column(&self, table: &Collection, at: usize) -> Option<&ColumnStatistics> {
        let (then, now) = (self.definition.columns.get(at)?, table.columns.get(at)?);
        // The position of a hidden column can be reused for another expression.
        let is_same = (then.data_type, then.is_hidden) == (now.data_type, now.is_hidden)
            && (!now.is_hidden || then.default == now.default);
        let found = self.columns.iter().find(|(own, _)| *own == at);
        found.filter(|_| is_same).map(|(_, column)| column)
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        self.node_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// Builds the queries that sample one table, and turns their rows into a [`Sample`].
pub struct Sampler {
    table: Arc<Collection>,
    rows: u64,
    columns: Vec<usize>,
    node_bytes: Arc<AtomicUsize>,
}

impl Sampler {
    /// Prepares to sample a table of `rows` rows. `indexed` has the positions of the columns of its ordered indexes.
    pub fn new(
        node: &NodeStatistics,
        table: Arc<Collection>,
        rows: u64,
        indexed: &[usize],
    ) -> Sampler {
        let is_indexed = |at: &usize| table.is_key(*at) || indexed.contains(at);
        let is_wanted = |at: &usize| {
            let column = &table.columns[*at];
            let is_bulky = matches!(
                column.data_type,
                DataType::Jsonb | DataType::Bytea | DataType::Geometry(_) | DataType::Geography(_)
            );
            key::is_key_type(&column.data_type)
                && (is_indexed(at) || !column.is_hidden && !is_bulky)
        };
        let mut columns = Vec::from_iter((0..table.columns.len()).filter(is_wanted));
        columns.sort_by_key(|at| !is_indexed(at));
        columns.truncate(COLUMNS_MAX);
        Sampler {
            table,
            rows,
            columns,
            node_bytes: node.value_bytes.clone(),
        }
    }

    /// Builds the query for one core, so that all cores together return about `wanted` rows. Each core needs another `seed`.
    pub fn query(&self, wanted: u64, seed: u16) -> SetQuery {
        let choice = RandomChoice {
            hash_max: (wanted as f64 / self.rows as f64 * u64::MAX as f64) as u64,
            next: AtomicU64::new(u64::from(seed) << 40),
        };
        let (sources, set) = if self.columns.is_empty() {
            (Vec::new(), SetExpr::Nothing)
        } else {
            (
                vec![Source::Expression(Arc::new(choice))],
                SetExpr::Source(0),
            )
        };
        SetQuery {
            output: Output::Rows(
                self.columns
                    .iter()
                    .copied()
                    .map(OutputColumn::Column)
                    .collect(),
            ),
            ..SetQuery::count(self.table.id, sources, set)
        }
    }

    /// Computes the statistics from the rows that the queries have returned. Returns `None` if there are no rows.
    pub fn summarize(self, batches: &[RecordBatch]) -> Result<Option<Sample>> {
        if batches.iter().all(|batch| batch.num_rows() == 0) {
            return Ok(None);
        }
        let mut sample = Sample {
            table_rows: self.rows,
            definition: self.table.clone(),
            columns: Vec::new(),
            bytes: 0,
            node_bytes: self.node_bytes,
        };
        for (place, at) in self.columns.into_iter().enumerate() {
            let data_type = &self.table.columns[at].data_type;
            let values = batches.iter().flat_map(|batch| {
                (0..batch.num_rows()).map(move |row| value_at(batch.column(place), row, data_type))
            });
            let mut column = ColumnStatistics::new(budget::ticking(values), self.rows)?;
            let bytes = column.value_bytes();
            if sample.bytes + bytes > TABLE_VALUE_BYTES_MAX
                || sample.node_bytes.load(Relaxed) + bytes > VALUE_BYTES_MAX
            {
                column.discard_values();
            } else {
                sample.bytes += bytes;
                sample.node_bytes.fetch_add(bytes, Relaxed);
            }
            sample.columns.push((at, column));
        }
        Ok(Some(sample))
    }
}

/// A predicate that numbers the rows that it is asked about, and is true if the hash of the number is small enough.
#[derive(Debug)]
struct RandomChoice {
    hash_max: u64,
    next: AtomicU64,
}

/// The output function of SplitMix64 (Steele, Lea and Flood, 2014).
fn hash(number: u64) -> u64 {
    let x = (number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

impl BatchExpression for RandomChoice {
    fn inputs(&self) -> Vec<Input> {
        Vec::new()
    }

    fn output(&self) -> DataType {
        DataType::Bool
    }

    fn is_light(&self) -> bool {
        true
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let first = self.next.fetch_add(batch.num_rows() as u64, Relaxed);
        let is_chosen = |at: usize| hash(first + at as u64) <= self.hash_max;
        let chosen = BooleanBuffer::collect_bool(batch.num_rows(), is_chosen);
        Ok(Arc::new(BooleanArray::new(chosen, None)))
    }
}
