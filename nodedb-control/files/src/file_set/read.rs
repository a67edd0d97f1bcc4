//! Scans a file set.
//!
//! 1. The first piece is empty. It requests the list.
//! 2. The second is empty too. It waits for the list, and requests the first row group if that is small.
//! 3. The others have rows.
//!
//! So a caller with many small sets can take the first steps of the next ones early, and their round trips overlap.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::{Schema, SchemaRef};
use nodedb_expr::catalog::file_sets::CountBytes;
use nodedb_expr::catalog::pruning::{Bounds, Pruning};
use nodedb_types::file_set::{Field, FileSet};
use nodedb_types::{DataType, Failure, Result, SqlState, arrow_map};

use super::decode::{BATCH_ROWS, Batches};
use super::fetch::{Fetcher, Filter};
use super::folder::{Folder, Request};
use super::list::{LIST_NAME, List};
use super::types::unexpected;
use super::values;

/// A larger first row group is requested only when its rows are asked for.
const EARLY_BYTES_MAX: u64 = 1 << 20;

enum Step {
    /// No wanted column is stored, so only this number of rows is left to give.
    Count(u64),
    /// The list with this checksum must be requested.
    Begin(u64),
    AwaitList(Request),
    /// With each field's position in the batches, if the set has the field.
    Rows(Box<Batches>, Vec<Option<usize>>),
    End,
}

pub(crate) struct Scan {
    folder: Folder,
    fields: Vec<Field>,
    schema: SchemaRef,
    pruning: Pruning,
    count: CountBytes,
    step: Step,
}

impl Scan {
    pub fn new(
        folder: Folder,
        set: &FileSet,
        fields: Vec<Field>,
        pruning: Pruning,
        count: CountBytes,
    ) -> Scan {
        let is_stored = |field: &Field| set.fields.contains(&field.id);
        let step = if set.rows > 0 && fields.iter().any(is_stored) {
            Step::Begin(set.checksum)
        } else {
            Step::Count(set.rows)
        };
        let arrow = fields.iter();
        let arrow = arrow.map(|field| arrow_map::field(&field.name, &field.data_type, true));
        Scan {
            schema: Arc::new(Schema::new(arrow.collect::<Vec<_>>())),
            folder,
            fields,
            pruning,
            count,
            step,
        }
    }

    fn open(&mut self, list: List) -> Result<Step> {
        let places = self.fields.iter().map(|field| list.position(field));
        let places = places.collect::<Result<Vec<_>>>()?;
        let mut columns = Vec::from_iter(places.iter().flatten().copied());
        columns.sort_unstable();
        columns.dedup();
        let positions = places.iter();
        let positions = positions.map(|place| columns.binary_search(&(*place)?).ok());
        let positions = positions.collect();
        let types = Vec::from_iter(columns.iter().map(|at| list.columns[*at]));
        let pruning = std::mem::replace(&mut self.pruning, Pruning::NONE);
        let filter = filter(pruning, &self.fields, &places);
        let (folder, count) = (self.folder.clone(), self.count.clone());
        let mut batches = Batches::new(Fetcher::new(folder, list, columns, filter, count), &types)?;
        batches.fetcher.begin(EARLY_BYTES_MAX)?;
        Ok(Step::Rows(Box::new(batches), positions))
    }

    /// Makes a piece. `stored` gives the stored array of the field at a position, if there is one.
    fn piece<'a>(
        &self,
        rows: usize,
        stored: impl Fn(usize) -> Option<&'a ArrayRef>,
    ) -> Result<RecordBatch> {
        let arrays = self
            .fields
            .iter()
            .enumerate()
            .map(|(at, field)| match stored(at) {
                Some(array) => values::decode(array, field.data_type).map_err(|failure| {
                    let (name, url) = (&field.name, self.folder.url());
                    let message = format!("could not read column \"{name}\" from \"{url}\"");
                    match failure.code() {
                        SqlState::QueryCanceled | SqlState::OutOfMemory => failure,
                        _ => Failure::new(SqlState::DataCorrupted, message),
                    }
                }),
                None => Ok(new_null_array(self.schema.field(at).data_type(), rows)),
            });
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let arrays = arrays.collect::<Result<_>>()?;
        RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options).map_err(unexpected)
    }

    /// After a failure the scan has ended.
    fn advance(&mut self) -> Result<Option<RecordBatch>> {
        let mut rows = 0;
        self.step = match std::mem::replace(&mut self.step, Step::End) {
            Step::End | Step::Count(0) => return Ok(None),
            Step::Count(left) => {
                // A NULL vector takes the room of a whole one.
                let widths = self.fields.iter().map(|field| field.data_type.length());
                let widest = widths.flatten().max().unwrap_or(0) as usize;
                rows = left.min((BATCH_ROWS / (1 + widest / 128)).max(1) as u64);
                Step::Count(left - rows)
            }
            Step::Begin(checksum) => {
                Step::AwaitList(self.folder.send_verified(LIST_NAME, checksum)?)
            }
            Step::AwaitList(request) => {
                let list = request.wait()?;
                (self.count)(list.len() as u64)?;
                self.open(List::decode(&list)?)?
            }
            Step::Rows(mut batches, positions) => {
                let Some(batch) = batches.next()? else {
                    return Ok(None);
                };
                let piece =
                    self.piece(batch.num_rows(), |at| Some(batch.column(positions[at]?)))?;
                self.step = Step::Rows(batches, positions);
                return Ok(Some(piece));
            }
        };
        self.piece(rows as usize, |_| None).map(Some)
    }
}

impl Iterator for Scan {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Result<RecordBatch>> {
        self.advance().transpose()
    }
}

/// `places` has the position of each field in the list.
fn filter(pruning: Pruning, fields: &[Field], places: &[Option<usize>]) -> Filter {
    let mut tested = Vec::new();
    pruning.add_columns(&mut tested);
    // The caller may give a column that the set lacks a default, so nothing is known about it.
    let tested: Vec<(usize, usize, DataType)> = tested
        .into_iter()
        .filter_map(|at| Some((at, places[at]?, fields[at].data_type)))
        .collect();
    let width = fields.len();
    Box::new(move |statistics| {
        let mut bounds = vec![Bounds::default(); width];
        for (at, place, data_type) in &tested {
            bounds[*at] = statistics(*place).for_pruning(*data_type);
        }
        pruning.may_match(&bounds)
    })
}
