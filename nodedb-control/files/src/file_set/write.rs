//! Writes a file set.
//!
//! 1. Rows are converted and encoded in memory, until they fill a row group.
//! 2. The group's bytes go to the current file. Its chunks get their checksums and statistics in the file's index.
//! 3. A full file gets its footer. The next file begins with the next row.
//! 4. The list is written, and everything is read back (O3).

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field as ArrowField, Schema, SchemaRef};
use nodedb_expr::catalog::file_sets::FileSetWriter;
use nodedb_types::file_set::{Field, FileSet};
use nodedb_types::{Result, budget, threshold};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::{EnabledStatistics, WriterProperties};

use super::folder::{Folder, NewObject, checksum};
use super::list::{self, Chunk, File, Group, LIST_NAME, List};
use super::statistics::{BOUND_BYTES_MAX, Statistics};
use super::types::{Stored, parquet_schema, unexpected};
use super::{check, values};

/// Rows are converted in slices of at most this size, or one at a time.
const SLICE_BYTES_MAX: usize = 2 << 20;
/// A row group ends with so many decoded bytes. The writer and each reader hold one group in memory.
const GROUP_BYTES: usize = 16 << 20;
const FILE_BYTES: u64 = 256 << 20;
/// A column whose distinct values in a row group take more is stored without a dictionary.
const DICTIONARY_BYTES_MAX: usize = 128 << 10;

/// The sizes at which a row group and a file end, if their bytes have not ended them.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub group_rows: usize,
    /// It bounds the size of an index and of a footer.
    pub file_chunks: usize,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            group_rows: threshold(128 << 10, 50),
            file_chunks: threshold(64 << 10, 400),
        }
    }
}

pub(crate) struct Writer {
    folder: Folder,
    fields: Vec<Field>,
    schema: SchemaRef,
    sizes: Sizes,
    rows: u64,
    /// The files that are complete.
    list: List,
    file: Option<OpenFile>,
    /// A fault for tests: the list gives each file's lower bounds as its upper bounds too.
    pub has_wrong_bounds: bool,
}

/// The file that is being written.
struct OpenFile {
    /// Its buffer has the bytes that `object` lacks.
    encoder: ArrowWriter<Vec<u8>>,
    object: NewObject,
    /// The bytes that `object` has.
    bytes: u64,
    groups: Vec<Group>,
    /// The statistics and the decoded size of each column in the unfinished row group.
    pending: Vec<(Statistics, usize)>,
}

impl Writer {
    pub fn new(folder: Folder, fields: Vec<Field>, sizes: Sizes) -> Writer {
        let columns = fields.iter().map(|own| (own.id, Stored::of(own.data_type)));
        let list = List {
            columns: columns.collect(),
            ..List::default()
        };
        let arrow = fields.iter().zip(&list.columns);
        let arrow =
            arrow.map(|(own, (_, stored))| ArrowField::new(&own.name, stored.arrow(), true));
        Writer {
            schema: Arc::new(Schema::new(arrow.collect::<Vec<_>>())),
            folder,
            fields,
            sizes,
            rows: 0,
            list,
            file: None,
            has_wrong_bounds: false,
        }
    }

    fn open_file(&mut self) -> Result<OpenFile> {
        let number = self.list.files.len();
        if let Some(previous) = self.list.files.last_mut() {
            let index = list::encode_index(&std::mem::take(&mut self.list.last_groups))?;
            self.folder.put(&list::index_name(number - 1), &index)?;
            previous.index_checksum = checksum(&index);
        }
        // Spark's vectorized reader lacks the encodings of Parquet's version 2, so these stay the defaults.
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_max_row_group_row_count(None)
            .set_dictionary_page_size_limit(DICTIONARY_BYTES_MAX)
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_statistics_truncate_length(Some(BOUND_BYTES_MAX))
            .set_offset_index_disabled(true);
        let columns = self.fields.iter().zip(&self.list.columns);
        let columns = columns.map(|(field, (id, stored))| (&*field.name, *id, *stored));
        let options = ArrowWriterOptions::new()
            .with_properties(properties.build())
            .with_parquet_schema(parquet_schema(columns)?)
            .with_skip_arrow_metadata(true);
        let encoder = ArrowWriter::try_new_with_options(Vec::new(), self.schema.clone(), options);
        Ok(OpenFile {
            encoder: encoder.map_err(unexpected)?,
            object: self.folder.create(&list::file_name(number))?,
            bytes: 0,
            groups: Vec::new(),
            pending: vec![Default::default(); self.fields.len()],
        })
    }

    /// Adds rows that fit into the current row group.
    fn write_slice(&mut self, rows: &RecordBatch) -> Result<()> {
        let arrays = rows.columns().iter().zip(&self.fields);
        let arrays = arrays.map(|(array, field)| values::encode(array, field));
        let arrays = arrays.collect::<Result<Vec<_>>>()?;
        let mut file = match self.file.take() {
            Some(file) => file,
            None => self.open_file()?,
        };
        for (array, (statistics, bytes)) in arrays.iter().zip(&mut file.pending) {
            statistics.count(array);
            *bytes += values::bytes_of(array);
        }
        // The encoder keeps its memory between the calls, so each call charges it again.
        budget::reserve(file.encoder.memory_size() + bytes_of(&arrays));
        budget::scan(bytes_of(&arrays));
        let stored = RecordBatch::try_new(self.schema.clone(), arrays).map_err(unexpected)?;
        file.encoder.write(&stored).map_err(unexpected)?;
        if file.encoder.in_progress_rows() >= self.sizes.group_rows
            || file.pending.iter().map(|(_, bytes)| bytes).sum::<usize>() >= GROUP_BYTES
        {
            file.end_group(&self.list)?;
        }
        let chunks = file.groups.len() * self.fields.len();
        if file.bytes >= FILE_BYTES || chunks >= self.sizes.file_chunks {
            return file.finish(&mut self.list);
        }
        self.file = Some(file);
        Ok(())
    }
}

fn bytes_of(arrays: &[ArrayRef]) -> usize {
    arrays.iter().map(|array| values::bytes_of(array)).sum()
}

impl OpenFile {
    /// Moves the encoder's bytes to the object, and returns them.
    fn drain(&mut self) -> Result<Vec<u8>> {
        self.encoder.sync().map_err(unexpected)?;
        let bytes = std::mem::take(self.encoder.inner_mut());
        self.object.write(&bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(bytes)
    }

    fn end_group(&mut self, list: &List) -> Result<()> {
        let rows = self.encoder.in_progress_rows() as u64;
        if rows == 0 {
            return Ok(());
        }
        self.encoder.flush().map_err(unexpected)?;
        let first = self.bytes;
        let bytes = self.drain()?;
        let encoded = self.encoder.flushed_row_groups()[self.groups.len()].columns();
        let columns = encoded.iter().zip(&mut self.pending).zip(&list.columns);
        let chunks = columns.map(|((encoded, pending), (_, stored))| {
            let (mut statistics, decoded_bytes) = std::mem::take(pending);
            statistics.take_bounds(encoded, *stored);
            let (start, length) = encoded.byte_range();
            Chunk {
                range: start..start + length,
                checksum: checksum(&bytes[(start - first) as usize..][..length as usize]),
                decoded_bytes: decoded_bytes as u64,
                statistics,
            }
        });
        let chunks = chunks.collect();
        self.groups.push(Group { rows, chunks });
        Ok(())
    }

    /// Completes the file and adds it to the list.
    fn finish(mut self, list: &mut List) -> Result<()> {
        self.end_group(list)?;
        self.encoder.finish().map_err(unexpected)?;
        let footer = (self.bytes, checksum(&self.drain()?));
        self.object.finish()?;
        let mut columns = vec![(Statistics::default(), 0); list.columns.len()];
        for group in &self.groups {
            for (at, chunk) in group.chunks.iter().enumerate() {
                let (statistics, bytes) = &mut columns[at];
                statistics.merge(&chunk.statistics, list.columns[at].1.primitive);
                *bytes += chunk.range.end - chunk.range.start;
            }
        }
        list.files.push(File {
            bytes: self.bytes,
            rows: self.groups.iter().map(|group| group.rows).sum(),
            footer,
            index_checksum: 0,
            columns,
        });
        list.last_groups = self.groups;
        Ok(())
    }
}

impl FileSetWriter for Writer {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.num_columns() != self.fields.len() {
            return Err(unexpected("a batch has other columns"));
        }
        self.rows += batch.num_rows() as u64;
        // Parquet cannot hold rows without columns. The catalog has their number.
        let mut first = 0;
        while first < batch.num_rows() && !self.fields.is_empty() {
            let held = (self.file.as_ref()).map_or(0, |file| file.encoder.in_progress_rows());
            let mut rows = batch.slice(
                first,
                (batch.num_rows() - first).min(self.sizes.group_rows - held),
            );
            while rows.num_rows() > 1 && bytes_of(rows.columns()) > SLICE_BYTES_MAX {
                rows = rows.slice(0, rows.num_rows() / 2);
            }
            self.write_slice(&rows)?;
            first += rows.num_rows();
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<FileSet> {
        if let Some(file) = self.file.take() {
            file.finish(&mut self.list)?;
        }
        if self.has_wrong_bounds {
            let columns = (self.list.files.iter_mut()).flat_map(|file| &mut file.columns);
            for (lower, upper) in columns.filter_map(|(own, _)| own.bounds.as_mut()) {
                upper.clone_from(lower);
            }
        }
        let list = self.list.encode()?;
        self.folder.put(LIST_NAME, &list)?;
        let set = FileSet {
            location: self.folder.url().to_owned(),
            fields: self.fields.iter().map(|field| field.id).collect(),
            rows: self.rows,
            files: self.list.files.len() as u32,
            bytes: self.list.files.iter().map(|file| file.bytes).sum(),
            checksum: checksum(&list),
            key: self.folder.key(),
        };
        check::check(self.folder, &set, true)?;
        Ok(set)
    }
}
