//! Decodes verified column chunks to arrays of their stored types. It needs no Parquet footer.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_types::{Result, budget};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, RowGroups};
use parquet::arrow::{FieldLevels, ProjectionMask, parquet_to_arrow_field_levels};
use parquet::basic::{Compression, ZstdLevel};
use parquet::column::page::{PageIterator, PageReader};
use parquet::file::metadata::{
    ColumnChunkMetaData, FileMetaData, ParquetMetaData, RowGroupMetaData,
};
use parquet::file::serialized_reader::SerializedPageReader;

use super::fetch::{Fetched, Fetcher};
use super::types::{Stored, parquet_schema, unexpected};

/// The rows of a batch, and the bytes that it should not exceed.
pub(super) const BATCH_ROWS: usize = 8192;
const BATCH_BYTES: usize = 4 << 20;

/// The batches of all row groups that a [`Fetcher`] gives.
pub(super) struct Batches {
    pub fetcher: Fetcher,
    /// It has only the schema of the wanted columns.
    metadata: ParquetMetaData,
    levels: FieldLevels,
    /// The current row group, with the number of its rows that are left.
    group: Option<(ParquetRecordBatchReader, usize)>,
}

impl Batches {
    /// `columns` has the field id and the type of each column that `fetcher` reads.
    pub fn new(fetcher: Fetcher, columns: &[(u32, Stored)]) -> Result<Batches> {
        let schema = parquet_schema(columns.iter().map(|(id, stored)| ("", *id, *stored)))?;
        let levels = parquet_to_arrow_field_levels(&schema, ProjectionMask::all(), None);
        let file = FileMetaData::new(1, 0, None, None, Arc::new(schema), None);
        Ok(Batches {
            fetcher,
            metadata: ParquetMetaData::new(file, Vec::new()),
            levels: levels.map_err(unexpected)?,
            group: None,
        })
    }

    pub fn next(&mut self) -> Result<Option<RecordBatch>> {
        let (mut reader, left) = match self.group.take() {
            Some(group) => group,
            None => {
                let Some(group) = self.fetcher.next()? else {
                    return Ok(None);
                };
                let row_bytes = group.decoded_bytes.div_ceil(group.rows);
                let rows = (BATCH_BYTES / row_bytes.max(1)).clamp(1, BATCH_ROWS);
                budget::reserve(group.decoded_bytes);
                let pages = Pages(&group, &self.metadata);
                let reader = ParquetRecordBatchReader::try_new_with_row_groups(
                    &self.levels,
                    &pages,
                    rows.min(group.rows),
                    None,
                );
                (reader.map_err(unexpected)?, group.rows)
            }
        };
        let batch = reader.next().transpose().map_err(unexpected)?;
        let batch = batch.filter(|batch| batch.num_rows() <= left);
        let batch = batch.ok_or_else(|| unexpected("a row group has another number of rows"))?;
        budget::spend(batch.num_rows());
        if batch.num_rows() < left {
            self.group = Some((reader, left - batch.num_rows()));
        }
        Ok(Some(batch))
    }
}

/// One row group as Parquet's decoder takes it.
struct Pages<'a>(&'a Fetched, &'a ParquetMetaData);

impl RowGroups for Pages<'_> {
    fn num_rows(&self) -> usize {
        self.0.rows
    }

    fn column_chunks(&self, at: usize) -> parquet::errors::Result<Box<dyn PageIterator>> {
        let (bytes, schema) = (&self.0.chunks[at], self.1.file_metadata().schema_descr());
        let chunk = ColumnChunkMetaData::builder(schema.column(at))
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_total_compressed_size(bytes.len() as i64)
            .build()?;
        let pages = SerializedPageReader::new(Arc::new(bytes.clone()), &chunk, self.0.rows, None)?;
        Ok(Box::new(OneChunk(Some(Box::new(pages)))))
    }

    fn row_groups(&self) -> Box<dyn Iterator<Item = &RowGroupMetaData> + '_> {
        Box::new(std::iter::empty())
    }

    fn metadata(&self) -> &ParquetMetaData {
        self.1
    }
}

struct OneChunk(Option<Box<dyn PageReader>>);

impl Iterator for OneChunk {
    type Item = parquet::errors::Result<Box<dyn PageReader>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.take().map(Ok)
    }
}

impl PageIterator for OneChunk {}
