//! Imports a Parquet file. [`values`] converts its cells.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use arrow::array::{ArrayRef, RecordBatch};
use nodedb_client::{Client, Value};
use nodedb_files::parquet::pages::CheckedBatches;
use nodedb_files::parquet::values::{self, Nanoseconds};
use parquet::arrow::ProjectionMask;
use parquet::file::reader::ChunkReader;

use super::mapping::Mapping;
use super::watch::Progress;
use super::{Loader, Rows};

/// Rows that are decoded at a stretch, in some four microseconds each: meanwhile others wait.
const BATCH_ROWS: usize = 16;

/// Loads a Parquet file; gives the number of rows committed.
pub async fn parquet<R: ChunkReader + 'static>(
    client: &Client,
    source: R,
    collection: &str,
    mapping: &Mapping,
    progress: &Arc<Progress>,
) -> Result<u64> {
    let footer = values::footer(&source)?;
    let total = u64::try_from(footer.metadata().file_metadata().num_rows()).ok();
    let fields = footer.schema().fields();
    let names: Vec<String> = fields.iter().map(|field| field.name().clone()).collect();
    mapping.check_headers(&names)?;
    let loader = Loader::new(client, collection, &mapping.names(&names), total, progress).await?;
    let groups = Vec::from_iter(0..footer.metadata().num_row_groups());
    let batches = CheckedBatches::new(source, &footer, ProjectionMask::all(), groups, BATCH_ROWS)?;
    let mut rows = Batches {
        batches,
        batch: None,
        next: 0,
    };
    loader.load(&mut rows).await
}

struct Batches {
    batches: CheckedBatches,
    batch: Option<RecordBatch>,
    /// The next row of the batch.
    next: usize,
}

impl Rows for Batches {
    fn next(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Option<Value>>>> {
        let batch = loop {
            match &self.batch {
                Some(batch) if self.next < batch.num_rows() => break batch,
                _ => {
                    let Some(batch) = self.batches.next() else {
                        return Ok(None);
                    };
                    let number = loader.row_number();
                    self.batch = Some(batch.map_err(|e| anyhow!("row {number}: {e}"))?);
                    self.next = 0;
                }
            }
        };
        let cell = |(at, column): (usize, &ArrayRef)| {
            values::read(
                column,
                self.next,
                loader.data_type(at),
                Nanoseconds::Refused,
            )
            .map(Some)
            .map_err(|failure| loader.fault(at, &failure))
        };
        let values = batch.columns().iter().enumerate().map(cell);
        let values = values.collect::<Result<_>>()?;
        self.next += 1;
        Ok(Some(values))
    }
}
