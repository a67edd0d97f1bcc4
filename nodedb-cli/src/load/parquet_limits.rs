//! Checks the sizes and the nesting that a Parquet file declares, before the decoder sees them (B1).
//!
//! The decoder allocates by declared counts and recurses over the schema. A failed allocation or a stack overflow aborts
//! the process. So the footer and each page header are walked first, in Thrift's compact protocol. The field numbers are
//! those of `parquet.thrift`. Neither the content of pages nor the declared type of a field is checked.

use std::io::{self, Cursor, Read};

use bytes::Bytes;
use nodedb_types::budget;
use parquet::errors::Result;
use parquet::file::reader::{ChunkReader, Length};

/// The deepest nesting of a schema, and of Thrift values. A list column takes two levels.
const DEPTH_MAX: usize = 128;
/// The longest page header. Its statistics can contain two values.
const HEADER_BYTES_MAX: u64 = 64 << 20;
/// A smaller allocation is not checked against the statement's memory.
const CHECKED_BYTES_MIN: u64 = 16 << 20;
/// A decoded footer takes about so many times its stored size.
const FOOTER_GROWTH: u64 = 4;
/// The memory for an entry of a dictionary, beside its value.
const ENTRY_BYTES: u64 = 16;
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

fn require(holds: bool, problem: &str) -> io::Result<()> {
    match holds {
        true => Ok(()),
        false => Err(io::Error::other(problem.to_owned())),
    }
}

/// Fails if the running statement may not allocate so many bytes.
fn check_memory(bytes: u64) -> io::Result<()> {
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
    /// The low 32 bits of an integer.
    Integer(u32),
    StructEnd,
}

struct Walker<R, V> {
    input: R,
    visit: V,
    /// The numbers of the fields that contain the current value.
    path: Vec<i16>,
    read: Vec<u8>,
}

/// Reads one Thrift struct, and returns its bytes. `visit` gets each event with the numbers of the fields around it.
fn walk(
    input: impl Read,
    visit: impl FnMut(&[i16], Event) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut walker = Walker {
        input,
        visit,
        path: Vec::new(),
        read: Vec::new(),
    };
    walker.value(STRUCT, 0)?;
    Ok(walker.read)
}

impl<R: Read, V: FnMut(&[i16], Event) -> io::Result<()>> Walker<R, V> {
    fn byte(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        self.input.read_exact(&mut byte)?;
        self.read.push(byte[0]);
        Ok(byte[0])
    }

    fn skip(&mut self, bytes: u64) -> io::Result<()> {
        let mut part = self.input.by_ref().take(bytes);
        let found = part.read_to_end(&mut self.read)?;
        require(found as u64 == bytes, "the metadata ends within a value")
    }

    fn unsigned(&mut self) -> io::Result<u64> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(io::Error::other("the metadata has an invalid integer"))
    }

    fn signed(&mut self) -> io::Result<i64> {
        let zigzag = self.unsigned()?;
        Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    /// Reads a value of a type. Each takes at least a byte, so a list that is shorter than it declares fails.
    fn value(&mut self, kind: u8, depth: usize) -> io::Result<()> {
        require(depth < DEPTH_MAX, "the metadata is nested too deeply")?;
        match kind {
            TRUE..=BYTE => self.skip(1),
            I16..=I64 => {
                let event = Event::Integer(self.signed()? as u32);
                (self.visit)(&self.path, event)
            }
            DOUBLE => self.skip(8),
            BINARY => self.unsigned().and_then(|bytes| self.skip(bytes)),
            LIST => {
                let header = self.byte()?;
                let count = match header >> 4 {
                    0xf => self.unsigned()?,
                    short => u64::from(short),
                };
                (0..count).try_for_each(|_| self.value(header & 0xf, depth + 1))
            }
            STRUCT => self.fields(depth),
            _ => Err(io::Error::other("the metadata has an unknown type")),
        }
    }

    fn fields(&mut self, depth: usize) -> io::Result<()> {
        let mut number = 0_i16;
        loop {
            let header = self.byte()?;
            let kind = header & 0xf;
            if kind == STOP {
                return (self.visit)(&self.path, Event::StructEnd);
            }
            number = match header >> 4 {
                0 => self.signed()? as i16,
                delta => number.wrapping_add(i16::from(delta)),
            };
            // The type of a boolean field is its value.
            if kind != TRUE && kind != FALSE {
                self.path.push(number);
                self.value(kind, depth + 1)?;
                self.path.pop();
            }
        }
    }
}

/// Checks that the lists of a footer are complete, and that its schema is complete and not too deep.
fn check_footer(footer: &[u8]) -> io::Result<()> {
    // For each group around the current element of the schema, the number of children that have not begun.
    let (mut groups, mut children) = (Vec::<u32>::new(), 0_u32);
    walk(footer, |path, event| {
        match (path, event) {
            // `schema.num_children`
            ([2, 5], Event::Integer(count)) => children = count,
            ([2], Event::StructEnd) => {
                if let Some(missing) = groups.last_mut() {
                    *missing -= 1;
                }
                groups.push(std::mem::take(&mut children));
                while groups.last() == Some(&0) {
                    groups.pop();
                }
            }
            _ => {}
        }
        require(groups.len() < DEPTH_MAX, "the schema is nested too deeply")
    })?;
    require(groups.is_empty(), "the schema is incomplete")
}

/// Reads and checks the header of a page, and returns its bytes.
fn read_page_header(input: impl Read) -> io::Result<Vec<u8>> {
    let (mut bytes, mut entries) = (0_u64, 0_u64);
    let header = walk(input.take(HEADER_BYTES_MAX), |path, event| {
        match (path, event) {
            // `uncompressed_page_size` and `compressed_page_size`
            ([2 | 3], Event::Integer(size)) => bytes = bytes.max(u64::from(size)),
            // `dictionary_page_header.num_values`
            ([7, 1], Event::Integer(count)) => entries = u64::from(count),
            _ => {}
        }
        Ok(())
    })?;
    // A value takes at least one bit.
    require(entries / 8 <= bytes, "a dictionary is larger than its page")?;
    check_memory(bytes + entries * ENTRY_BYTES)?;
    Ok(header)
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

/// A Parquet file whose page headers are checked as the decoder reads them. Its footer must be decoded already.
pub struct CheckedPages<R>(pub(super) R);

impl<R: ChunkReader> Length for CheckedPages<R> {
    fn len(&self) -> u64 {
        self.0.len()
    }
}

impl<R: ChunkReader> ChunkReader for CheckedPages<R> {
    type T = PageHeader<R::T>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        Ok(PageHeader {
            input: Some(self.0.get_read(start)?),
            checked: Cursor::default(),
        })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        self.0.get_bytes(start, length)
    }
}

/// Reads the header of one page. The first read checks it, because the decoder also opens readers that it never uses.
pub struct PageHeader<R> {
    input: Option<R>,
    checked: Cursor<Vec<u8>>,
}

impl<R: Read> Read for PageHeader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(input) = self.input.take() {
            self.checked = Cursor::new(read_page_header(input)?);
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
        let one_entry: &[u8] = b"\x25\x08\x5c\x15\x02\x00\x00data";
        assert_eq!(read_page_header(one_entry).unwrap(), one_entry[..7]);
        let many: &[u8] = b"\x25\x08\x5c\x15\xfe\xff\xff\xff\x0f\x00\x00data";
        assert!(read_page_header(many).is_err());
    }
}
