//! Relations whose stream is created when they are read: scans, catalog tables, constant rows and series.

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::SchemaRef;
use futures::StreamExt;
use futures::stream::BoxStream;
use nodedb_types::Failure;

use super::error::wrap;
use super::operator::{Input, operator};

pub(super) type Batches = BoxStream<'static, nodedb_types::Result<RecordBatch>>;

/// Creates an operator without inputs. Each time the operator is read, it calls `make` for a new stream of batches.
pub(super) fn source(
    name: &'static str,
    schema: SchemaRef,
    make: impl Fn() -> Batches + Send + Sync + 'static,
) -> Input {
    let named = schema.clone();
    operator(name, Vec::new(), schema, move |_, _| {
        let schema = named.clone();
        let rows = make().map(move |batch| renamed(&batch.map_err(wrap)?, &schema).map_err(wrap));
        Ok(rows.boxed())
    })
}

/// Returns a batch with the arrays of `batch` and the column names of `schema`.
pub(super) fn renamed(
    batch: &RecordBatch,
    schema: &SchemaRef,
) -> nodedb_types::Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(schema.clone(), batch.columns().to_vec(), &options)
        .map_err(|e| Failure::internal(format!("a relation's rows: {e}")))
}
