//! Merges the ordered streams of the cores.
//!
//! The cores order as SQL does; keys are compared by Arrow in a form that it orders likewise
//! ([`key_form`]: one NaN above all, -0 is 0, intervals by their length, jsonb and arrays by value).

use std::cmp::Ordering;

use arrow::array::{ArrayRef, DynComparator, RecordBatch, make_comparator};
use arrow::compute::{SortColumn, SortOptions, lexsort_to_indices, take_record_batch};
use arrow::row::{RowConverter, Rows, SortField};
use nodedb_expr::function::compare::key_form;
use nodedb_types::{DataType, Failure, Result};

/// The sort keys by which the cores' replies to a set query are merged. They refer to the query's output columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Merge {
    pub keys: Vec<MergeKey>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MergeKey {
    /// The position of the sort key among the set query's output columns.
    pub column: usize,
    /// The SQL type of the sort key. The Arrow type is not enough: `jsonb` and `text` share one, but sort differently.
    pub data_type: DataType,
    pub descending: bool,
    pub nulls_first: bool,
}

impl MergeKey {
    fn values(self, batch: &RecordBatch) -> ArrayRef {
        key_form(batch.column(self.column), &self.data_type)
    }

    fn options(self) -> SortOptions {
        SortOptions {
            descending: self.descending,
            nulls_first: self.nulls_first,
        }
    }
}

fn internal(error: arrow::error::ArrowError) -> Failure {
    Failure::internal(format!("merging rows: {error}"))
}

impl Merge {
    /// Sorts the rows of one batch by the sort keys in `self.keys`. Returns the first `limit` rows, or all for `None`.
    pub fn sort(&self, batch: &RecordBatch, limit: Option<usize>) -> Result<RecordBatch> {
        let columns: Vec<SortColumn> = self
            .keys
            .iter()
            .map(|key| SortColumn {
                values: key.values(batch),
                options: Some(key.options()),
            })
            .collect();
        let indices = lexsort_to_indices(&columns, limit).map_err(internal)?;
        take_record_batch(batch, &indices).map_err(internal)
    }

    /// Merges several sorted streams of batches into one sorted result of at most `limit` rows.
    pub fn merge(
        &self,
        streams: Vec<Vec<RecordBatch>>,
        limit: Option<usize>,
    ) -> Result<Vec<RecordBatch>> {
        let mut all = Vec::new();
        let mut cursors = Vec::new();
        for batches in streams {
            let mut numbers = Vec::new();
            for batch in batches.into_iter().filter(|b| b.num_rows() > 0) {
                numbers.push(all.len());
                all.push(batch);
            }
            if !numbers.is_empty() {
                cursors.push((numbers, 0usize, 0usize));
            }
        }
        if cursors.len() <= 1 {
            return cut(all, limit);
        }
        let keys: Vec<Keys> = all.iter().map(|batch| self.keys_of(batch)).collect();
        let order = self.order(&keys)?;
        let mut picks: Vec<(usize, usize)> = Vec::new();
        while !cursors.is_empty() && limit.is_none_or(|l| picks.len() < l) {
            let best = (0..cursors.len())
                .min_by(|&a, &b| {
                    let at = |c: &(Vec<usize>, usize, usize)| (c.0[c.1], c.2);
                    order.compare(at(&cursors[a]), at(&cursors[b]))
                })
                .unwrap_or(0);
            let (numbers, batch, row) = &mut cursors[best];
            picks.push((numbers[*batch], *row));
            *row += 1;
            if *row == all[numbers[*batch]].num_rows() {
                (*batch, *row) = (*batch + 1, 0);
            }
            if *batch == numbers.len() {
                cursors.swap_remove(best);
            }
        }
        interleave(&all, &picks)
    }

    /// Whether some streams are sure to have the first `limit` rows, although each was cut after `share` rows. That is so
    /// if `limit` rows come no later than the last row of each cut stream.
    pub fn has_first(
        &self,
        streams: &[Vec<RecordBatch>],
        share: usize,
        limit: usize,
    ) -> Result<bool> {
        let mut all: Vec<&RecordBatch> = Vec::new();
        // For each stream that was cut, the position of its last batch.
        let mut lasts = Vec::new();
        for batches in streams {
            all.extend(batches.iter().filter(|batch| batch.num_rows() > 0));
            if batches.iter().map(RecordBatch::num_rows).sum::<usize>() >= share.max(1) {
                lasts.push(all.len() - 1);
            }
        }
        if lasts.is_empty() {
            return Ok(true);
        }
        let keys: Vec<Keys> = all.iter().map(|batch| self.keys_of(batch)).collect();
        let order = self.order(&keys)?;
        Ok(lasts.into_iter().all(|last| {
            let end = (last, all[last].num_rows() - 1);
            let count = |(at, batch): (usize, &&RecordBatch)| {
                let is_before = |row: &usize| at == last || order.compare((at, *row), end).is_le();
                (0..batch.num_rows()).take_while(is_before).count()
            };
            all.iter().enumerate().map(count).sum::<usize>() >= limit
        }))
    }

    /// Performs one step of merging sorted streams. `heads` has the next batch of each stream; none may be empty. The step
    /// ends when one batch is used up, because the next row in order may be in that stream's following batch. Returns the
    /// merged rows, and how many were taken from each batch.
    pub fn first(&self, heads: &[RecordBatch]) -> Result<(Vec<RecordBatch>, Vec<usize>)> {
        if let [head] = heads {
            return Ok((vec![head.clone()], vec![head.num_rows()]));
        }
        let keys: Vec<Keys> = heads.iter().map(|batch| self.keys_of(batch)).collect();
        let order = self.order(&keys)?;
        let mut given = vec![0; heads.len()];
        let mut picks = Vec::new();
        while let Some(best) =
            (0..heads.len()).min_by(|&a, &b| order.compare((a, given[a]), (b, given[b])))
        {
            picks.push((best, given[best]));
            given[best] += 1;
            if given[best] == heads[best].num_rows() {
                break;
            }
        }
        Ok((interleave(heads, &picks)?, given))
    }

    fn keys_of(&self, batch: &RecordBatch) -> Keys {
        let keys = self.keys.iter();
        keys.map(|key| key.values(batch)).collect()
    }

    /// Rows of few batches are compared where they stand, which is cheaper than to encode their
    /// keys; both give the same order.
    fn order(&self, batches: &[Keys]) -> Result<Order> {
        if batches.len() <= COMPARED_MAX
            && let Some(pairs) = self.pairs(batches)
        {
            return Ok(Order::Compared(pairs));
        }
        Ok(Order::Encoded(self.rows(batches)?))
    }

    /// For each batch, how its rows compare with those of each batch before it; None where a key's
    /// type cannot be compared so.
    fn pairs(&self, batches: &[Keys]) -> Option<Vec<Vec<Comparators>>> {
        let compare = |a: &Keys, b: &Keys| {
            let columns = self.keys.iter().zip(a).zip(b);
            let by_key = |((key, a), b): ((&MergeKey, &ArrayRef), &ArrayRef)| {
                make_comparator(a, b, key.options())
            };
            columns.map(by_key).collect::<Result<_, _>>().ok()
        };
        let before = |(at, batch)| {
            let others = batches[..at].iter();
            others.map(|other| compare(batch, other)).collect()
        };
        batches.iter().enumerate().map(before).collect()
    }

    fn rows(&self, batches: &[Keys]) -> Result<Vec<Rows>> {
        let Some(first) = batches.first() else {
            return Ok(Vec::new());
        };
        let fields = self
            .keys
            .iter()
            .zip(first)
            .map(|(key, column)| {
                SortField::new_with_options(column.data_type().clone(), key.options())
            })
            .collect();
        let converter = RowConverter::new(fields).map_err(internal)?;
        batches
            .iter()
            .map(|keys| converter.convert_columns(keys).map_err(internal))
            .collect()
    }
}

/// Up to so many batches are compared two by two.
const COMPARED_MAX: usize = 4;

/// A batch's key columns in the form in which they are compared.
type Keys = Vec<ArrayRef>;

/// By key, the most significant first.
type Comparators = Vec<DynComparator>;

/// How rows of different batches compare.
enum Order {
    Compared(Vec<Vec<Comparators>>),
    Encoded(Vec<Rows>),
}

impl Order {
    /// Rows by their batch and their position in it; the batches differ.
    fn compare(&self, (batch, row): (usize, usize), (other, there): (usize, usize)) -> Ordering {
        match self {
            Order::Encoded(rows) => rows[batch].row(row).cmp(&rows[other].row(there)),
            Order::Compared(_) if batch < other => {
                self.compare((other, there), (batch, row)).reverse()
            }
            Order::Compared(pairs) => {
                let by_key = pairs[batch][other].iter();
                let mut orders = by_key.map(|compare| compare(row, there));
                orders
                    .find(|order| order.is_ne())
                    .unwrap_or(Ordering::Equal)
            }
        }
    }
}

fn cut(batches: Vec<RecordBatch>, limit: Option<usize>) -> Result<Vec<RecordBatch>> {
    let mut left = limit.unwrap_or(usize::MAX);
    let mut kept = Vec::new();
    for batch in batches {
        if left == 0 {
            break;
        }
        let rows = batch.num_rows().min(left);
        kept.push(if rows == batch.num_rows() {
            batch
        } else {
            batch.slice(0, rows)
        });
        left -= rows;
    }
    Ok(kept)
}

/// Rows that are put into one batch at a time.
const BATCH_ROWS: usize = 1024;

fn interleave(batches: &[RecordBatch], picks: &[(usize, usize)]) -> Result<Vec<RecordBatch>> {
    let refs: Vec<&RecordBatch> = batches.iter().collect();
    picks
        .chunks(BATCH_ROWS)
        .map(|part| arrow::compute::interleave_record_batch(&refs, part).map_err(internal))
        .collect()
}
