//! Reads the rows of a Parquet file, and checks each page against the statement's memory before it is decoded (B1).
//!
//! A few bytes of a page can stand for millions of values, and the decoder holds a page and a dictionary of every column.
//! So the pages of all columns are counted together, with the size that they have when they are decoded.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arrow::array::{RecordBatch, RecordBatchReader};
use arrow::datatypes::DataType as Arrow;
use arrow::error::ArrowError;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ParquetRecordBatchReader, RowGroups};
use parquet::arrow::{ProjectionMask, parquet_to_arrow_field_levels};
use parquet::basic::{Encoding, Type as Physical};
use parquet::column::page::{Page, PageIterator, PageMetadata, PageReader};
use parquet::errors::Result;
use parquet::file::metadata::{ParquetMetaData, RowGroupMetaData};
use parquet::file::reader::{ChunkReader, SerializedPageReader};
use parquet::schema::types::{ColumnDescPtr, ColumnDescriptor};

use super::limits::{CheckedPages, check_memory, require, signed, unsigned};

/// The decoded size of a string, beside its characters.
const VIEW_BYTES: u64 = 16;
/// The decoded size of the repetition and the definition level of a value.
const LEVEL_BYTES: u64 = 4;
/// The decoded size of the two lengths of a string in a delta encoding.
const LENGTH_BYTES: u64 = 8;

/// An estimate of the memory that the decoder of one file holds.
#[derive(Default)]
struct Memory {
    bytes: AtomicU64,
    /// The part of `bytes` for pages that were read to their end. The current batch may still have their values.
    finished: AtomicU64,
    /// The most that a check has allowed.
    allowed: AtomicU64,
}

impl Memory {
    fn add(&self, bytes: u64) -> io::Result<()> {
        let total = self.bytes.load(Relaxed).saturating_add(bytes);
        if total > self.allowed.load(Relaxed) {
            // With some room, so that few pages need a check.
            let wanted = total.saturating_add(total / 8);
            check_memory(wanted)?;
            self.allowed.store(wanted, Relaxed);
        }
        self.bytes.store(total, Relaxed);
        Ok(())
    }
}

/// The rows of a Parquet file, in batches.
pub struct CheckedBatches {
    decoder: ParquetRecordBatchReader,
    memory: Arc<Memory>,
}

impl CheckedBatches {
    /// Begins to read the columns of `mask`, in the row groups with these `numbers`.
    pub fn new<R: ChunkReader + 'static>(
        file: R,
        footer: &ArrowReaderMetadata,
        mask: ProjectionMask,
        numbers: Vec<usize>,
        batch_rows: usize,
    ) -> Result<CheckedBatches> {
        let groups = Groups {
            file: Arc::new(file),
            footer: footer.metadata().clone(),
            numbers,
            memory: Arc::default(),
        };
        let batch_rows = batch_rows.min(groups.num_rows()).max(1);
        let columns = footer.parquet_schema().columns().iter().enumerate();
        let columns = columns.filter(|(leaf, _)| mask.leaf_included(*leaf));
        let row_bytes: u64 = columns.map(|(_, column)| value_bytes(column)).sum();
        groups
            .memory
            .add(row_bytes.saturating_mul(batch_rows as u64))?;
        let levels = parquet_to_arrow_field_levels(
            footer.parquet_schema(),
            mask,
            Some(footer.schema().fields()),
        )?;
        let decoder =
            ParquetRecordBatchReader::try_new_with_row_groups(&levels, &groups, batch_rows, None)?;
        let row = Arrow::Struct(decoder.schema().fields().clone());
        check_memory(null_bytes(&row).saturating_mul(batch_rows as u64))?;
        Ok(CheckedBatches {
            decoder,
            memory: groups.memory,
        })
    }
}

impl Iterator for CheckedBatches {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        let finished = self.memory.finished.swap(0, Relaxed);
        self.memory.bytes.fetch_sub(finished, Relaxed);
        self.decoder.next()
    }
}

/// The decoded size of a value, also if it is NULL. The characters of a string stay in its page.
fn value_bytes(column: &ColumnDescriptor) -> u64 {
    let bytes = match column.physical_type() {
        Physical::BOOLEAN | Physical::INT32 | Physical::FLOAT => 4,
        Physical::INT64 | Physical::DOUBLE => 8,
        Physical::INT96 | Physical::BYTE_ARRAY => VIEW_BYTES,
        Physical::FIXED_LEN_BYTE_ARRAY => u64::from(column.type_length().cast_unsigned()),
    };
    bytes + LEVEL_BYTES
}

/// The decoded size of a NULL. A list of a fixed size then has all its elements, although no page counts them.
fn null_bytes(of: &Arrow) -> u64 {
    match of {
        Arrow::FixedSizeList(item, count) => {
            null_bytes(item.data_type()).saturating_mul(u64::from(count.cast_unsigned()))
        }
        Arrow::FixedSizeBinary(bytes) => u64::from(bytes.cast_unsigned()),
        Arrow::List(item)
        | Arrow::LargeList(item)
        | Arrow::ListView(item)
        | Arrow::LargeListView(item)
        | Arrow::Map(item, _) => null_bytes(item.data_type()),
        Arrow::Struct(fields) => fields
            .iter()
            .map(|own| null_bytes(own.data_type()))
            .fold(0, u64::saturating_add),
        other => other
            .primitive_width()
            .map_or(VIEW_BYTES, |bytes| bytes as u64),
    }
}

/// The row groups that are read.
struct Groups<R> {
    file: Arc<R>,
    footer: Arc<ParquetMetaData>,
    numbers: Vec<usize>,
    memory: Arc<Memory>,
}

impl<R: ChunkReader + 'static> RowGroups for Groups<R> {
    fn num_rows(&self) -> usize {
        let rows = self
            .row_groups()
            .map(|group| usize::try_from(group.num_rows()).unwrap_or(0));
        rows.fold(0, usize::saturating_add)
    }

    fn column_chunks(&self, leaf: usize) -> Result<Box<dyn PageIterator>> {
        let (file, footer, memory) = (self.file.clone(), self.footer.clone(), self.memory.clone());
        let open = move |number: usize| -> Result<Box<dyn PageReader>> {
            let group = footer.row_group(number);
            Ok(Box::new(Pages {
                stored: CheckedPages::open(file.clone(), group, leaf)?,
                column: group.column(leaf).column_descr_ptr(),
                memory: memory.clone(),
                dictionary_bytes: 0,
                page_bytes: 0,
            }))
        };
        Ok(Box::new(Chunks(self.numbers.clone().into_iter().map(open))))
    }

    fn row_groups(&self) -> Box<dyn Iterator<Item = &RowGroupMetaData> + '_> {
        Box::new(
            self.numbers
                .iter()
                .map(move |number| self.footer.row_group(*number)),
        )
    }

    fn metadata(&self) -> &ParquetMetaData {
        &self.footer
    }
}

/// The chunks of a column, one for each row group.
struct Chunks<I>(I);

impl<I: Iterator> Iterator for Chunks<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.0.next()
    }
}

impl<I: Iterator<Item = Result<Box<dyn PageReader>>> + Send> PageIterator for Chunks<I> {}

/// The pages of one chunk, with what its dictionary and its current data page have added to `memory`.
struct Pages<R: ChunkReader> {
    stored: SerializedPageReader<CheckedPages<R>>,
    column: ColumnDescPtr,
    memory: Arc<Memory>,
    dictionary_bytes: u64,
    page_bytes: u64,
}

impl<R: ChunkReader> PageReader for Pages<R> {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        let Some(page) = self.stored.get_next_page()? else {
            return Ok(None);
        };
        let bytes = decoded_bytes(&page, &self.column)?;
        self.memory.add(bytes)?;
        let held = if page.is_dictionary_page() {
            &mut self.dictionary_bytes
        } else {
            &mut self.page_bytes
        };
        self.memory
            .finished
            .fetch_add(std::mem::replace(held, bytes), Relaxed);
        Ok(Some(page))
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.stored.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.stored.skip_next_page()
    }

    fn at_record_boundary(&mut self) -> Result<bool> {
        self.stored.at_record_boundary()
    }
}

impl<R: ChunkReader> Iterator for Pages<R> {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Result<Page>> {
        self.get_next_page().transpose()
    }
}

impl<R: ChunkReader> Drop for Pages<R> {
    fn drop(&mut self) {
        let bytes = self.dictionary_bytes.saturating_add(self.page_bytes);
        self.memory.finished.fetch_add(bytes, Relaxed);
    }
}

/// The memory that a page can take while it is decoded, beside one value for each row of a batch.
fn decoded_bytes(page: &Page, column: &ColumnDescriptor) -> io::Result<u64> {
    let (mut bytes, values) = (page.buffer().len() as u64, u64::from(page.num_values()));
    // All values of a page may belong to one list.
    if page.is_dictionary_page() || column.max_rep_level() > 0 {
        bytes = bytes.saturating_add(values.saturating_mul(value_bytes(column)));
    }
    let has_prefixes = match page.encoding() {
        Encoding::DELTA_BYTE_ARRAY => true,
        Encoding::DELTA_LENGTH_BYTE_ARRAY => false,
        _ => return Ok(bytes),
    };
    check_memory(values * LENGTH_BYTES)?;
    let mut rest = after_levels(page, column)?;
    if has_prefixes {
        bytes = bytes.saturating_add(Lengths::read(&mut rest, values)?.sum(&mut rest)?);
    }
    Lengths::read(&mut rest, values)?;
    Ok(bytes.saturating_add(values * LENGTH_BYTES))
}

/// Consumes and returns the first bytes of `rest`.
fn front<'a>(rest: &mut &'a [u8], bytes: u64) -> io::Result<&'a [u8]> {
    require(bytes <= rest.len() as u64, "a page ends within a value")?;
    let (first, others) = (*rest).split_at(bytes as usize);
    *rest = others;
    Ok(first)
}

/// Reads a number of up to eight bytes.
fn little_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rfold(0, |number: u64, byte| (number << 8) | u64::from(*byte))
}

/// The encoded values of a page, which follow its repetition and definition levels.
fn after_levels<'a>(page: &'a Page, column: &ColumnDescriptor) -> io::Result<&'a [u8]> {
    let mut rest: &[u8] = page.buffer();
    match page {
        Page::DataPage {
            rep_level_encoding,
            def_level_encoding,
            ..
        } => {
            for (level_max, encoding) in [
                (column.max_rep_level(), *rep_level_encoding),
                (column.max_def_level(), *def_level_encoding),
            ] {
                let bytes = match u64::from(i16::BITS - level_max.leading_zeros()) {
                    0 => 0,
                    _ if encoding == Encoding::RLE => little_endian(front(&mut rest, 4)?),
                    bits => (bits * u64::from(page.num_values())).div_ceil(8),
                };
                front(&mut rest, bytes)?;
            }
        }
        Page::DataPageV2 {
            rep_levels_byte_len,
            def_levels_byte_len,
            ..
        } => {
            front(
                &mut rest,
                u64::from(*rep_levels_byte_len) + u64::from(*def_levels_byte_len),
            )?;
        }
        Page::DictionaryPage { .. } => {}
    }
    Ok(rest)
}

/// The header of the lengths of strings, in the encoding `DELTA_BINARY_PACKED`. The decoder allocates by its count.
struct Lengths {
    block_values: u64,
    miniblocks: u64,
    count: u64,
    first: i32,
}

impl Lengths {
    /// Consumes a header. Fails if it has more lengths than its page has `values`.
    fn read(rest: &mut &[u8], values: u64) -> io::Result<Lengths> {
        let header = Lengths {
            block_values: unsigned(rest)?,
            miniblocks: unsigned(rest)?,
            count: unsigned(rest)?,
            first: signed(rest)? as i32,
        };
        require(
            header.count <= values,
            "a page has more lengths than values",
        )?;
        require(header.miniblocks > 0, "a page has an invalid block size")?;
        Ok(header)
    }

    /// Consumes the blocks after the header, and returns the sum of all lengths.
    fn sum(&self, rest: &mut &[u8]) -> io::Result<u64> {
        let (mut length, mut left) = (self.first, self.count.saturating_sub(1));
        let mut sum = u64::from(length.unsigned_abs());
        let miniblock_values = self.block_values / self.miniblocks;
        while left > 0 {
            let delta_min = signed(rest)? as i32;
            for width in front(rest, self.miniblocks)? {
                // The widths of the unused miniblocks at the end are arbitrary.
                let bits = if left > 0 { u64::from(*width) } else { 0 };
                require(bits <= 32, "a page has an invalid bit width")?;
                let packed = front(rest, bits.saturating_mul(miniblock_values).div_ceil(8))?;
                let values = left.min(miniblock_values);
                for start in (0..values).map(|at| at * bits) {
                    let bytes = &packed[(start / 8) as usize..(start + bits).div_ceil(8) as usize];
                    let delta = (little_endian(bytes) >> (start % 8)) & ((1_u64 << bits) - 1);
                    length = length.wrapping_add(delta_min).wrapping_add(delta as i32);
                    sum += u64::from(length.unsigned_abs());
                }
                left -= values;
            }
        }
        Ok(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_added_up() {
        // 5, 6 and 9: the deltas are 1 + 0 and 1 + 2, in two bits each.
        let encoded: &[u8] = b"\x80\x01\x04\x03\x0a\x02\x02\xff\xff\xff\x08\0\0\0\0\0\0\0next";
        let (mut rest, mut again) = (encoded, encoded);
        let header = Lengths::read(&mut rest, 3).unwrap();
        assert_eq!(header.sum(&mut rest).unwrap(), 20);
        assert_eq!(rest, b"next");
        assert!(Lengths::read(&mut again, 2).is_err());
    }
}
