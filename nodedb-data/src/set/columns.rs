//! Reads columns of rows as Arrow arrays, for conditions and aggregates.

use std::sync::Arc;

use arrow::array::types::Int64Type;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions};
use arrow::compute::{interleave, take};
use arrow::datatypes::{DataType as Arrow, Schema};
use nodedb_bridge::expression::{Bounds, Input};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, DataType, Failure, Result};

use super::context::Context;
use super::part::{Expression, Part};
use crate::large::Purpose;
use crate::pace::EXPRESSION_CALL;
use crate::rows::Version;
use crate::store::buffer_pool::PendingRead;
use crate::store::columns::scan::ScanColumn;

/// The maximum number of rows that are read at once. Columnar storage is cheaper to read in large batches.
pub(super) const ROWS_MAX: usize = 4096;
/// Cells of one batch, bytes: what one step may work on.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Rows whose keys are read from the row log before columnar storage is tried again.
const LOGGED_KEYS_MAX: usize = 256;
/// Bytes of a document that are searched for a unit.
const SEARCHED_PER_UNIT: usize = 512;

/// The columns to read from each row, with buffers for their values.
pub(super) struct Columns {
    inputs: Vec<Input>,
    /// Some are fields of documents, which are searched row by row.
    has_fields: bool,
    wanted: Vec<ScanColumn>,
    batch: BatchBuilder,
    purpose: Purpose,
    /// False if the rows were counted as examined when other columns were read for the same test.
    pub(super) counts_as_examined: bool,
}

/// The first of some rows.
enum Leading {
    Rows(RecordBatch),
    /// The first row has a wanted value out of line, which was not read yet.
    Stub(Vec<u8>),
}

/// Returns the name and type of the table column that each input reads.
pub(super) fn named(of: &Collection, inputs: &[Input]) -> Result<Vec<(String, DataType)>> {
    let named = |input: &Input| match of.columns.get(input.column) {
        Some(column) => Ok((column.name.clone(), column.data_type)),
        None => Err(Failure::internal("a scan names an unknown column")),
    };
    inputs.iter().map(named).collect()
}

impl Columns {
    pub(super) fn new(of: &Collection, inputs: &[Input]) -> Result<Columns> {
        let named = named(of, inputs)?;
        let typed = inputs.iter().zip(&named);
        Ok(Columns {
            wanted: typed
                .map(|(input, (_, data_type))| ScanColumn::new(input.column, *data_type))
                .collect(),
            inputs: inputs.to_vec(),
            has_fields: inputs.iter().any(|input| input.path.is_some()),
            batch: BatchBuilder::new(&named),
            purpose: Purpose::Compute,
            counts_as_examined: true,
        })
    }

    /// Prepares to read columns that are sent to the requester unchanged, and not used in a computation.
    pub(super) fn to_send(of: &Collection, inputs: &[Input]) -> Result<Columns> {
        let purpose = Purpose::Send;
        Ok(Columns {
            purpose,
            ..Columns::new(of, inputs)?
        })
    }

    /// Allows the wanted text column at position `at` to be returned as a dictionary array.
    pub(super) fn take_by_word(&mut self, at: usize) {
        self.wanted[at].is_by_word = true;
    }

    /// Tells how many rows are read next, so that no dictionary with more words is copied for them.
    pub(super) fn expect_rows(&mut self, rows: usize) {
        for wanted in &mut self.wanted {
            wanted.rows_expected = rows;
        }
    }

    fn examine(&self, cx: &Context, rows: usize) {
        if self.counts_as_examined {
            cx.examine(rows as u64);
        }
    }

    fn batch_of(&self, arrays: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let mut schema = self.batch.schema().clone();
        if arrays.iter().any(is_by_word) {
            let fields = schema.fields().iter().zip(&arrays);
            let fields = fields.map(|(field, array)| {
                let data_type = array.data_type().clone();
                field.as_ref().clone().with_data_type(data_type)
            });
            schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        }
        RecordBatch::try_new_with_options(schema, arrays, &options)
            .map_err(|error| Failure::internal(format!("columns do not make a batch: {error}")))
    }
}

pub(super) fn failure(error: arrow::error::ArrowError) -> Failure {
    Failure::internal(format!("columns: {error}"))
}

fn is_by_word(array: &ArrayRef) -> bool {
    matches!(array.data_type(), Arrow::Dictionary(..))
}

/// Expands a dictionary array into a plain array of texts. Other arrays are returned unchanged.
pub(super) fn by_value(array: &ArrayRef) -> Result<ArrayRef> {
    if !is_by_word(array) {
        return Ok(array.clone());
    }
    let words = array.as_any_dictionary();
    take(words.values(), words.keys(), None).map_err(failure)
}

impl Part {
    /// Returns how many leading rows of `ids` can be skipped, because zone maps show that their values are outside
    /// `bounds`.
    pub(super) async fn count_pruned(
        &self,
        cx: &Context,
        ids: &[u32],
        bounds: &[Bounds],
    ) -> Result<usize> {
        if bounds.is_empty() {
            return Ok(0);
        }
        let mut reading = PendingRead::default();
        cx.drive(|turn| {
            self.rows
                .poll_pruned(ids, bounds, cx.snapshot(), &mut reading, turn)
        })
        .await
    }

    /// Reads the wanted columns at the snapshot, for as many leading rows of `ids` as fit a batch of bounded size. A row
    /// with a wanted out-of-line value gets a batch of its own. The ids must ascend, and each row must be visible.
    pub(super) async fn columns(
        &self,
        cx: &Context,
        ids: &[u32],
        columns: &mut Columns,
    ) -> Result<RecordBatch> {
        match self.leading(cx, ids, columns).await? {
            Leading::Rows(batch) => Ok(batch),
            Leading::Stub(stub) => self.columns_of_stub(cx, &stub, columns).await,
        }
    }

    /// Like [`Part::columns`], for rows that may not have passed the row policies yet. Returns `None` instead of reading an
    /// out-of-line value of a hidden row. The caller then skips the first row.
    pub(super) async fn columns_to_test(
        &self,
        cx: &Context,
        ids: &[u32],
        columns: &mut Columns,
    ) -> Result<Option<RecordBatch>> {
        match self.leading(cx, ids, columns).await? {
            Leading::Rows(batch) => Ok(Some(batch)),
            Leading::Stub(stub) if Box::pin(self.is_hidden(cx, &stub)).await? => Ok(None),
            Leading::Stub(stub) => self.columns_of_stub(cx, &stub, columns).await.map(Some),
        }
    }

    /// Reads the hidden keys of rows as numbers, which sort as the keys do. The table must have no primary key. The ids must
    /// ascend, and each row must be visible.
    pub(super) async fn hidden_keys(&self, cx: &Context, ids: &[u32]) -> Result<Vec<u64>> {
        let mut keys: Vec<u64> = Vec::with_capacity(ids.len());
        let mut wanted = [ScanColumn::hidden_key()];
        while keys.len() < ids.len() {
            let (left, mut reading) = (&ids[keys.len()..], PendingRead::default());
            let stretch = cx.drive(|turn| {
                self.rows
                    .poll_columns(left, &mut wanted, cx.snapshot(), &mut reading, turn)
            });
            let Some(stretch) = stretch.await? else {
                let some = &left[..left.len().min(LOGGED_KEYS_MAX)];
                keys.extend(self.keys_by_row(cx, some).await?);
                continue;
            };
            let others = Vec::from_iter(stretch.others.iter().map(|at| left[*at]));
            let logged = self.keys_by_row(cx, &others).await?;
            let stored = stretch.arrays[0].as_primitive::<Int64Type>().values();
            let (begun, mut stored) = (keys.len(), stored.iter().map(|key| *key as u64));
            for (at, key) in stretch.others.iter().zip(logged) {
                let before = begun + at - keys.len();
                keys.extend(stored.by_ref().take(before));
                keys.push(key);
            }
            keys.extend(stored);
        }
        Ok(keys)
    }

    async fn keys_by_row(&self, cx: &Context, ids: &[u32]) -> Result<Vec<u64>> {
        let mut keys = Vec::with_capacity(ids.len());
        self.read_each(cx, ids.iter().copied(), 0, |version, _| {
            keys.extend(
                <[u8; 8]>::try_from(version.key)
                    .ok()
                    .map(u64::from_be_bytes),
            );
            Ok(())
        })
        .await?;
        if keys.len() == ids.len() {
            Ok(keys)
        } else {
            Err(Failure::internal("a row has no visible hidden key"))
        }
    }

    /// Whether the inline values of `stub` show that the row policies hide its row.
    pub(super) async fn is_hidden(&self, cx: &Context, stub: &[u8]) -> Result<bool> {
        let Some(policy) = &self.hints.policy else {
            return Ok(false);
        };
        let (policy, row) = (
            Expression::new(policy, &self.collection)?,
            RowView::new(stub)?,
        );
        if row.has_out_of_line(policy.columns()) {
            return Ok(false);
        }
        let mut batch = policy.batch();
        policy.push(&mut batch, &row)?;
        cx.spend(EXPRESSION_CALL).await?;
        // A policy that fails is left to the query's own conditions, which may never test this row.
        let allowed = policy.evaluate(cx, &mut batch).await;
        Ok(allowed.is_ok_and(|values| values.true_count() == 0))
    }

    async fn leading(&self, cx: &Context, ids: &[u32], columns: &mut Columns) -> Result<Leading> {
        if columns.wanted.is_empty() {
            return columns.batch_of(Vec::new(), ids.len()).map(Leading::Rows);
        }
        if columns.has_fields {
            return self.columns_of_log(cx, ids, columns).await;
        }
        let mut reading = PendingRead::default();
        let stretch = cx.drive(|turn| {
            let (wanted, snapshot) = (&mut columns.wanted, cx.snapshot());
            self.rows
                .poll_columns(ids, wanted, snapshot, &mut reading, turn)
        });
        let Some(stretch) = stretch.await? else {
            return self.columns_of_log(cx, ids, columns).await;
        };
        columns.examine(cx, stretch.rows.saturating_sub(stretch.others.len()));
        if stretch.others.is_empty() {
            return columns
                .batch_of(stretch.arrays, stretch.rows)
                .map(Leading::Rows);
        }
        let others: Vec<u32> = stretch.others.iter().map(|at| ids[*at]).collect();
        let (apart, stub) = self.columns_by_row(cx, &others, columns).await?;
        if let Some(stub) = stub.filter(|_| stretch.others[0] == 0) {
            return Ok(Leading::Stub(stub));
        }
        // Those that did not fit the batch end the stretch.
        let end = stretch.others.get(apart.num_rows()).copied();
        let end = end.unwrap_or(stretch.rows);
        let mut taken = [0; 2];
        let places = (0..end).map(|at| {
            let from = usize::from(stretch.others.get(taken[1]) == Some(&at));
            taken[from] += 1;
            (from, taken[from] - 1)
        });
        let places: Vec<(usize, usize)> = places.collect();
        let merged = stretch.arrays.iter().zip(apart.columns());
        let merged = merged.map(|(here, there)| {
            let here = by_value(here)?;
            interleave(&[&*here, &**there], &places).map_err(failure)
        });
        let merged = merged.collect::<Result<Vec<_>>>()?;
        columns.batch_of(merged, end).map(Leading::Rows)
    }

    async fn columns_of_log(
        &self,
        cx: &Context,
        ids: &[u32],
        columns: &mut Columns,
    ) -> Result<Leading> {
        let (batch, stub) = self.columns_by_row(cx, ids, columns).await?;
        Ok(stub.map_or(Leading::Rows(batch), Leading::Stub))
    }

    async fn columns_of_stub(
        &self,
        cx: &Context,
        stub: &[u8],
        columns: &Columns,
    ) -> Result<RecordBatch> {
        let named = named(&self.collection, &columns.inputs)?;
        Box::pin(
            cx.task()
                .batch_of(&*self.rows, stub, &columns.inputs, &named, columns.purpose),
        )
        .await
    }

    /// The batch ends before a row with a wanted out-of-line value. If that is the first row, its stub is returned too.
    async fn columns_by_row(
        &self,
        cx: &Context,
        rows: &[u32],
        columns: &mut Columns,
    ) -> Result<(RecordBatch, Option<Vec<u8>>)> {
        let Columns {
            inputs,
            wanted,
            batch,
            ..
        } = columns;
        let (mut done, mut reading) = (0, PendingRead::default());
        let mut stub = None;
        cx.drive(|turn| {
            let mut see = |version: Version<'_>| {
                let row = RowView::new(version.row)?;
                if row.has_out_of_line(inputs.iter().map(|input| input.column)) {
                    stub = (batch.rows() == 0).then(|| version.row.to_vec());
                    return Ok(false);
                }
                for (at, (input, wanted)) in inputs.iter().zip(&*wanted).enumerate() {
                    batch.push_stored(at, input.stored(&row)?, &wanted.data_type)?;
                    if input.path.is_some() {
                        turn.budget
                            .spend((version.row.len() / SEARCHED_PER_UNIT) as u32);
                    }
                }
                batch.end_row();
                Ok(batch.bytes() < BATCH_BYTES_MAX)
            };
            let snapshot = cx.snapshot();
            self.rows
                .poll_each(rows, &mut done, snapshot, &mut reading, turn, &mut see)
        })
        .await?;
        columns.examine(cx, done);
        Ok((columns.batch.finish()?, stub))
    }
}
