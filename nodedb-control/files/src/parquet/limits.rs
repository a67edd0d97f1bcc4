//! Checks the sizes and the nesting that a Parquet file declares, before the decoder sees them (B1).
//!
//! The decoder allocates by declared counts and recurses over the schema. A failed allocation or a stack overflow aborts
//! the process. So the footer and each page header are walked first, in Thrift's compact protocol. The field numbers are
//! those of `parquet.thrift`. [`super::pages`] checks the content of pages.

use std::io::{self, Cursor, Read};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use nodedb_types::budget;
use parquet::basic::Compression;
use parquet::errors::Result;
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::reader::{ChunkReader, Length, SerializedPageReader};

/// The deepest nesting of a schema, and of Thrift values. A list column takes two levels.
const DEPTH_MAX: usize = 128;
/// The longest page header. Its statistics can contain two values.
const HEADER_BYTES_MAX: u64 = 64 << 20;
/// A smaller allocation is not checked against the statement's memory.
const CHECKED_BYTES_MIN: u64 = 16 << 20;
/// A decoded footer takes about so many times its stored size.
const FOOTER_GROWTH: u64 = 4;
/// The memory for a decoded struct of the footer, which may be stored in one byte.
const STRUCT_BYTES: u64 = 128;
/// The memory for a name in the path of a column, beside its characters.
const NAME_BYTES: u64 = 64;
/// The most by which LZ4 expands its input.
const LZ4_GROWTH_MAX: u64 = 255;
/// The length of the footer and the magic.
const TRAILER_BYTES: u64 = 8;

// The types of Thrift's compact protocol.
const STOP: u8 = 0;
const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;

/// Returns the types of the fields of the struct at a path, as one letter for each field number from 1 on: `b`ool, b`y`te,
/// `i`nteger, `d`ouble, `t`ext or `s`truct. A capital letter is a list, and `-` is any type.
///
/// The decoder reads a known field with its proper type, whatever type the file declares. So a wrong declaration would hide
/// the following bytes from the checks. Each release of the decoder may know more fields.
type Layout = fn(&[i16]) -> &'static str;

const STATISTICS: &str = "ttiittbbi";

fn footer_layout(path: &[i16]) -> &'static str {
    match path {
        [] => "iSiSStS",
        // `SchemaElement`, and its `LogicalType`
        [2] => "iiitiiiiis",
        [2, 10] => "ssssssss-ssssssssss",
        [2, 10, 5] => "ii",
        [2, 10, 7 | 8] => "bs",
        [2, 10, 7 | 8, 2] => "sss",
        [2, 10, 10] => "yb",
        [2, 10, 16] => "y",
        [2, 10, 17 | 18] => "ti",
        // `RowGroup`, `ColumnChunk`, and `ColumnMetaData` with its statistics
        [4] => "SiiSiii",
        [4, 1] => "tisiiii",
        [4, 1, 3] => "iITiiiiSiiisSiiss",
        [4, 1, 3, 12] => STATISTICS,
        [4, 1, 3, 13] => "iii",
        [4, 1, 3, 16] => "iII",
        [4, 1, 3, 17] => "sI",
        [4, 1, 3, 17, 1] => "dddddddd",
        // `SortingColumn`, `KeyValue` and `ColumnOrder`
        [4, 4] => "ibb",
        [5] => "tt",
        [7] => "sss",
        _ => "",
    }
}

fn page_layout(path: &[i16]) -> &'static str {
    match path {
        [] => "iiiissss",
        // `DataPageHeader`, `DictionaryPageHeader` and `DataPageHeaderV2`
        [5] => "iiiis",
        [7] => "iib",
        [8] => "iiiiiibs",
        [5, 5] | [8, 8] => STATISTICS,
        _ => "",
    }
}

/// Fails unless a value has the type for which a letter of a [`Layout`] stands.
fn check_type(kind: u8, letter: u8) -> io::Result<()> {
    let fits = matches!(
        (kind, letter),
        (_, b'-')
            | (TRUE | FALSE, b'b')
            | (BYTE, b'y')
            | (I16..=I64, b'i')
            | (DOUBLE, b'd')
            | (BINARY, b't')
            | (STRUCT, b's')
            | (LIST, b'I' | b'S' | b'T')
    );
    require(fits, "a field of the metadata has the wrong type")
}

fn read_byte(input: &mut impl Read) -> io::Result<u8> {
    let mut byte = [0];
    input.read_exact(&mut byte)?;
    Ok(byte[0])
}

/// Reads an integer in LEB128.
pub(super) fn unsigned(input: &mut impl Read) -> io::Result<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = read_byte(input)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(io::Error::other("the file has an invalid integer"))
}

/// Reads an integer in the zigzag encoding.
pub(super) fn signed(input: &mut impl Read) -> io::Result<i64> {
    let zigzag = unsigned(input)?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

pub(super) fn require(holds: bool, problem: &str) -> io::Result<()> {
    if holds {
        Ok(())
    } else {
        Err(io::Error::other(problem.to_owned()))
    }
}

/// Fails if the running statement may not allocate so many bytes.
pub(super) fn check_memory(bytes: u64) -> io::Result<()> {
    if bytes < CHECKED_BYTES_MIN {
        return Ok(());
    }
    let reserved = budget::scope(|| {
        budget::reserve(bytes as usize);
        Ok(())
    });
    reserved.map_err(|failure| io::Error::other(failure.message().to_owned()))
}

/// What [`walk`] reports.
enum Event {
    /// The low 32 bits of an integer. A boolean is 0 or 1.
    Integer(u32),
    /// A string of so many bytes.
    Text(u64),
    StructEnd,
}

struct Walker<R, V> {
    input: R,
    layout: Layout,
    visit: V,
    /// The numbers of the fields that contain the current value.
    path: Vec<i16>,
    read: Vec<u8>,
}

/// Reads one Thrift struct, and returns its bytes. `visit` gets each event with the numbers of the fields around it.
fn walk(
    input: impl Read,
    layout: Layout,
    visit: impl FnMut(&[i16], Event) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut walker = Walker {
        input,
        layout,
        visit,
        path: Vec::new(),
        read: Vec::new(),
    };
    walker.fields(0)?;
    Ok(walker.read)
}

impl<R: Read, V> Read for Walker<R, V> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.input.read(buffer)?;
        self.read.extend_from_slice(&buffer[..bytes]);
        Ok(bytes)
    }
}

impl<R: Read, V: FnMut(&[i16], Event) -> io::Result<()>> Walker<R, V> {
    fn skip(&mut self, bytes: u64) -> io::Result<()> {
        let mut part = self.input.by_ref().take(bytes);
        let found = part.read_to_end(&mut self.read)?;
        require(found as u64 == bytes, "the metadata ends within a value")
    }

    /// Reads a value of the type `kind`. `letter` is its type in the [`Layout`].
    fn value(&mut self, kind: u8, letter: u8, depth: usize) -> io::Result<()> {
        require(depth < DEPTH_MAX, "the metadata is nested too deeply")?;
        check_type(kind, letter)?;
        match kind {
            TRUE | FALSE => (self.visit)(&self.path, Event::Integer(u32::from(kind == TRUE))),
            BYTE => self.skip(1),
            I16..=I64 => {
                let event = Event::Integer(signed(self)? as u32);
                (self.visit)(&self.path, event)
            }
            DOUBLE => self.skip(8),
            BINARY => {
                let bytes = unsigned(self)?;
                self.skip(bytes)?;
                (self.visit)(&self.path, Event::Text(bytes))
            }
            LIST => {
                let header = read_byte(self)?;
                let count = match header >> 4 {
                    0xf => unsigned(self)?,
                    short => u64::from(short),
                };
                let (kind, letter) = (header & 0xf, letter.to_ascii_lowercase());
                // Any other value takes at least a byte, so a list that is shorter than it declares fails.
                require(
                    !matches!(kind, TRUE | FALSE),
                    "the metadata has a list of booleans",
                )?;
                (0..count).try_for_each(|_| self.value(kind, letter, depth + 1))
            }
            STRUCT => self.fields(depth),
            _ => Err(io::Error::other("the metadata has an unknown type")),
        }
    }

    fn fields(&mut self, depth: usize) -> io::Result<()> {
        let (mut number, letters) = (0_i16, (self.layout)(&self.path).as_bytes());
        loop {
            let header = read_byte(self)?;
            let kind = header & 0xf;
            if kind == STOP {
                return (self.visit)(&self.path, Event::StructEnd);
            }
            number = match header >> 4 {
                0 => signed(self)? as i16,
                delta => number.wrapping_add(i16::from(delta)),
            };
            let letter = letters.get(usize::from(number.cast_unsigned().wrapping_sub(1)));
            self.path.push(number);
            self.value(kind, letter.copied().unwrap_or(b'-'), depth + 1)?;
            self.path.pop();
        }
    }
}

/// Checks that the lists of a footer are complete, that its schema is complete and not too deep, and that it fits into
/// memory when it is decoded.
fn check_footer(footer: &[u8]) -> io::Result<()> {
    // For each group around the current element of the schema: the children that have not begun, and the size of its path.
    let mut groups = Vec::<(u32, u64)>::new();
    let (mut children, mut name_bytes, mut bytes) = (0_u32, 0_u64, 0_u64);
    walk(footer, footer_layout, |path, event| {
        match (path, event) {
            // `schema.name` and `schema.num_children`
            ([2, 4], Event::Text(length)) => name_bytes = length,
            ([2, 5], Event::Integer(count)) => children = count,
            ([2], Event::StructEnd) => {
                // Each column has a copy of all names above it.
                let mut path_bytes = name_bytes + NAME_BYTES;
                if let Some((missing, above)) = groups.last_mut() {
                    *missing -= 1;
                    path_bytes += *above;
                }
                bytes = bytes.saturating_add(path_bytes + STRUCT_BYTES);
                groups.push((std::mem::take(&mut children), path_bytes));
                while matches!(groups.last(), Some((0, _))) {
                    groups.pop();
                }
            }
            (_, Event::StructEnd) => bytes = bytes.saturating_add(STRUCT_BYTES),
            _ => {}
        }
        require(groups.len() < DEPTH_MAX, "the schema is nested too deeply")
    })?;
    require(groups.is_empty(), "the schema is incomplete")?;
    check_memory(bytes)
}

/// What the header of a page says about its compression.
#[derive(Clone, Copy, Default)]
struct PageSizes {
    uncompressed_bytes: u64,
    /// In version 2, a page begins with its levels, which are not compressed.
    level_bytes: u64,
    /// Whether a page of version 2 is not compressed at all.
    is_plain: bool,
}

/// Reads and checks the header of a page, and also returns its bytes.
fn read_page_header(input: impl Read) -> io::Result<(Vec<u8>, PageSizes)> {
    let (mut sizes, mut stored_bytes, mut entries) = (PageSizes::default(), 0_u64, 0_u64);
    let mut levels = [0_u64; 2];
    let header = walk(input.take(HEADER_BYTES_MAX), page_layout, |path, event| {
        if let Event::Integer(number) = event {
            let number = u64::from(number);
            match path {
                [2] => sizes.uncompressed_bytes = number,
                [3] => stored_bytes = number,
                [7, 1] => entries = number,
                [8, 5] => levels[0] = number,
                [8, 6] => levels[1] = number,
                [8, 7] => sizes.is_plain = number == 0,
                _ => {}
            }
        }
        Ok(())
    })?;
    sizes.level_bytes = levels[0] + levels[1];
    let bytes = sizes.uncompressed_bytes.max(stored_bytes);
    // A value takes at least one bit.
    require(entries / 8 <= bytes, "a dictionary is larger than its page")?;
    check_memory(bytes)?;
    Ok((header, sizes))
}

/// Checks the footer of a Parquet file. A file without one passes, because the decoder has a better message for it.
pub(super) fn check_file(file: &impl ChunkReader) -> Result<()> {
    let Some(end) = file.len().checked_sub(TRAILER_BYTES) else {
        return Ok(());
    };
    let trailer = file.get_bytes(end, TRAILER_BYTES as usize)?;
    let [a, b, c, d, b'P', b'A', b'R', b'1'] = trailer[..] else {
        return Ok(());
    };
    let bytes = u64::from(u32::from_le_bytes([a, b, c, d]));
    if let Some(start) = end.checked_sub(bytes) {
        check_memory(bytes * FOOTER_GROWTH)?;
        check_footer(&file.get_bytes(start, bytes as usize)?)?;
    }
    Ok(())
}

/// One column chunk of a Parquet file, whose page headers are checked as the decoder reads them.
///
/// Pages in gzip and Brotli are decompressed here, because the decoder would not stop at their declared size.
pub(super) struct CheckedPages<R> {
    file: Arc<R>,
    codec: Compression,
    /// The sizes in the last header. The decoder reads its page before another header.
    sizes: Arc<Mutex<PageSizes>>,
}

impl<R: ChunkReader> CheckedPages<R> {
    /// Returns a reader of the decompressed pages of the column `leaf` in a row group.
    pub(super) fn open(
        file: Arc<R>,
        group: &RowGroupMetaData,
        leaf: usize,
    ) -> Result<SerializedPageReader<Self>> {
        let mut chunk = group.column(leaf).clone();
        let codec = chunk.compression();
        if matches!(codec, Compression::GZIP(_) | Compression::BROTLI(_)) {
            chunk = chunk
                .into_builder()
                .set_compression(Compression::UNCOMPRESSED)
                .build()?;
        }
        let pages = CheckedPages {
            file,
            codec,
            sizes: Arc::default(),
        };
        SerializedPageReader::new(Arc::new(pages), &chunk, group.num_rows() as usize, None)
    }
}

impl<R: ChunkReader> Length for CheckedPages<R> {
    fn len(&self) -> u64 {
        self.file.len()
    }
}

impl<R: ChunkReader> ChunkReader for CheckedPages<R> {
    type T = PageHeader<R::T>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        Ok(PageHeader {
            input: Some(self.file.get_read(start)?),
            checked: Cursor::default(),
            sizes: self.sizes.clone(),
        })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        let stored = self.file.get_bytes(start, length)?;
        let sizes = *self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
        let page = decompressed(&stored, self.codec, sizes)?;
        Ok(page.map_or(stored, Bytes::from))
    }
}

/// Decompresses a page in gzip or Brotli. Returns `None` for any other page.
fn decompressed(
    stored: &[u8],
    codec: Compression,
    sizes: PageSizes,
) -> io::Result<Option<Vec<u8>>> {
    let fits = sizes.level_bytes <= sizes.uncompressed_bytes.min(stored.len() as u64);
    require(fits, "the levels are larger than their page")?;
    let (levels, values) = stored.split_at(sizes.level_bytes as usize);
    let input: Box<dyn Read + '_> = match (codec, values) {
        // The decoder also takes the two frame formats of LZ4, and reads a frame to its end.
        (Compression::LZ4, [0x04, 0x22, 0x4d, 0x18, ..] | [0x02, 0x21, 0x4c, 0x18, ..]) => {
            return check_memory(values.len() as u64 * LZ4_GROWTH_MAX).map(|()| None);
        }
        _ if sizes.is_plain => return Ok(None),
        (Compression::GZIP(_), _) => Box::new(MultiGzDecoder::new(values)),
        // This extension of RFC 7932 allows a window of 1 GiB.
        (Compression::BROTLI(_), [0x11, ..]) => {
            return Err(io::Error::other("a page has a large Brotli window"));
        }
        (Compression::BROTLI(_), _) => Box::new(brotli::Decompressor::new(values, values.len())),
        _ => return Ok(None),
    };
    let mut page = Vec::with_capacity(sizes.uncompressed_bytes as usize + 1);
    page.extend_from_slice(levels);
    // A page of NULLs need not have a compressed stream.
    if let bytes @ 1.. = sizes.uncompressed_bytes - sizes.level_bytes {
        input.take(bytes + 1).read_to_end(&mut page)?;
    }
    require(
        page.len() as u64 == sizes.uncompressed_bytes,
        "a page does not have its declared size",
    )?;
    Ok(Some(page))
}

/// Reads the header of one page. The first read checks it, because the decoder also opens readers that it never uses.
pub(super) struct PageHeader<R> {
    input: Option<R>,
    checked: Cursor<Vec<u8>>,
    sizes: Arc<Mutex<PageSizes>>,
}

impl<R: Read> Read for PageHeader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(input) = self.input.take() {
            let (header, sizes) = read_page_header(input)?;
            self.checked = Cursor::new(header);
            *self.sizes.lock().unwrap_or_else(PoisonError::into_inner) = sizes;
        }
        self.checked.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A footer whose schema has elements with these numbers of children.
    fn footer(children: &[u8]) -> Vec<u8> {
        let count = children.len();
        let mut bytes = vec![0x29, 0xfc, count as u8 | 0x80, (count >> 7) as u8];
        bytes.extend(children.iter().flat_map(|own| [0x55, own * 2, STOP]));
        bytes.push(STOP);
        bytes
    }

    #[test]
    fn a_schema_is_complete_and_shallow() {
        let nested = |depth: usize| footer(&[vec![1_u8; depth], vec![0]].concat());
        assert!(check_footer(&footer(&[2, 1, 0, 0])).is_ok());
        assert!(check_footer(&footer(&[3, 1, 0, 0])).is_err());
        assert!(check_footer(&nested(DEPTH_MAX - 1)).is_ok());
        assert!(check_footer(&nested(DEPTH_MAX)).is_err());
    }

    #[test]
    fn declared_counts_are_checked() {
        assert!(check_footer(b"\x49\xfc\xff\xff\xff\xff\x07\x00").is_err());
        // The same list, declared as an integer.
        assert!(check_footer(b"\x46\xfc\xff\xff\xff\xff\x07\x00").is_err());
        let one_entry: &[u8] = b"\x25\x08\x5c\x15\x02\x00\x00data";
        assert_eq!(read_page_header(one_entry).unwrap().0, one_entry[..7]);
        let many: &[u8] = b"\x25\x08\x5c\x15\xfe\xff\xff\xff\x0f\x00\x00data";
        assert!(read_page_header(many).is_err());
    }

    #[test]
    fn a_field_cannot_hide_bytes_behind_another_type() {
        // The count of NaNs in the statistics of a data page, as an integer and as a string.
        let integer: &[u8] = b"\x25\x08\x3c\x5c\x96\x00\x00\x00\x00data";
        let string: &[u8] = b"\x25\x08\x3c\x5c\x98\x00\x00\x00\x00data";
        assert!(read_page_header(integer).is_ok() && read_page_header(string).is_err());
    }
}
