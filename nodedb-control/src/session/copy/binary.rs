//! PostgreSQL's binary format of COPY, big-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 11 | `PGCOPY\n`, `FF`, `\r\n`, `00` |
//! | 4 | flags, 0 |
//! | 4 | length of an extension of the header, which follows |
//!
//! and for each row:
//!
//! | bytes | field |
//! |---|---|
//! | 2 | number of fields; -1 ends the data |
//! | | for each field: its length (4), -1 for NULL, and its bytes as in a result's binary form |

use nodedb_types::text::encoding::Encoding;
use nodedb_types::{DataType, Result, Value};

use super::columns::bad;

/// A function that decodes a value from PostgreSQL's binary format, which the protocol also uses for parameters.
pub type ReadBinary = fn(&[u8], &DataType, Encoding) -> Result<Value>;

/// The header that precedes the first row in the binary `COPY` format.
pub const HEADER: &[u8; 19] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
/// The trailer that follows the last row in the binary `COPY` format.
pub const END: [u8; 2] = (-1_i16).to_be_bytes();

const SIGNATURE_BYTES: usize = 11;
/// Flags of the upper half change the format.
const CRITICAL_FLAGS: u32 = 0xffff_0000;

/// Splits binary `COPY` data, which arrives in arbitrary chunks, into rows.
#[derive(Default)]
pub struct Tuples {
    /// From the first row that was not given yet.
    buffer: Vec<u8>,
    /// Where that row begins.
    start: usize,
    /// How far it is known to be there, counted from its beginning, and how many of its fields.
    known: Option<(usize, usize)>,
    has_begun: bool,
    has_ended: bool,
    rows: u64,
}

impl Tuples {
    pub fn add(&mut self, piece: &[u8]) {
        self.buffer.drain(..self.start);
        self.start = 0;
        self.buffer.extend_from_slice(piece);
    }

    pub fn pending_bytes(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Returns the position of the most recently returned row in the binary `COPY` data. The first row is 1.
    pub fn line(&self) -> u64 {
        self.rows
    }

    fn field<const N: usize>(&self, at: usize) -> Option<[u8; N]> {
        let bytes = self.buffer.get(self.start + at..self.start + at + N)?;
        bytes.try_into().ok()
    }

    /// Returns the next row of binary `COPY` data, starting with its field count. Returns `None` if the data has ended or
    /// the row is still incomplete. `is_last` says that no more data will arrive.
    pub fn next(&mut self, is_last: bool) -> Result<Option<&[u8]>> {
        if !self.has_begun {
            self.begin()?;
        }
        if self.has_begun && !self.has_ended {
            match self.field::<2>(0).map(i16::from_be_bytes) {
                Some(-1) => {
                    self.start += 2;
                    self.has_ended = true;
                }
                Some(count) => {
                    self.rows += u64::from(self.known.is_none());
                    if let Some(length) = self.row_length(count)? {
                        let from = self.start;
                        self.start += length;
                        self.known = None;
                        return Ok(Some(&self.buffer[from..from + length]));
                    }
                }
                None => {}
            }
        }
        if self.has_ended && self.pending_bytes() > 0 {
            return Err(bad("received copy data after EOF marker"));
        }
        if is_last && !self.has_ended {
            if !self.has_begun {
                return Err(bad("COPY file signature not recognized"));
            }
            // As in PostgreSQL, the end of the data may end it too.
            if self.pending_bytes() > 0 {
                return Err(bad("unexpected EOF in COPY data"));
            }
        }
        Ok(None)
    }

    fn begin(&mut self) -> Result<()> {
        let known = self.pending_bytes().min(SIGNATURE_BYTES);
        if self.buffer[..known] != HEADER[..known] {
            return Err(bad("COPY file signature not recognized"));
        }
        let flags = self.field::<4>(SIGNATURE_BYTES).map(u32::from_be_bytes);
        let length = self.field::<4>(SIGNATURE_BYTES + 4).map(i32::from_be_bytes);
        let (Some(flags), Some(length)) = (flags, length) else {
            return Ok(());
        };
        if flags & CRITICAL_FLAGS != 0 {
            return Err(bad("unrecognized critical flags in COPY file header"));
        }
        let length = usize::try_from(length);
        let length = length.map_err(|_| bad("invalid COPY file header (wrong length)"))?;
        if self.pending_bytes() >= HEADER.len() + length {
            self.start += HEADER.len() + length;
            self.has_begun = true;
        }
        Ok(())
    }

    /// How long the row is, once it is all there.
    fn row_length(&mut self, count: i16) -> Result<Option<usize>> {
        let count = usize::try_from(count);
        let count = count.map_err(|_| bad("row field count is negative"))?;
        let (mut at, first) = self.known.unwrap_or((2, 0));
        for field in first..count {
            self.known = Some((at, field));
            let Some(length) = self.field::<4>(at).map(i32::from_be_bytes) else {
                return Ok(None);
            };
            at += 4 + match length {
                -1 => 0,
                _ => usize::try_from(length).map_err(|_| bad("invalid field size"))?,
            };
        }
        self.known = Some((at, count));
        Ok((self.pending_bytes() >= at).then_some(at))
    }
}

/// Decodes one binary `COPY` row, as [`Tuples`] returns it, into `values`.
pub fn read(
    row: &[u8],
    types: impl ExactSizeIterator<Item = DataType>,
    (read_binary, encoding): (ReadBinary, Encoding),
    values: &mut Vec<Value>,
) -> Result<()> {
    let (count, mut rest) = row.split_at(2);
    let (count, expected) = (i16::from_be_bytes([count[0], count[1]]), types.len());
    if usize::try_from(count) != Ok(expected) {
        return Err(bad(format!(
            "row field count is {count}, expected {expected}"
        )));
    }
    for data_type in types {
        let short = || bad("unexpected EOF in COPY data");
        let (length, behind) = rest.split_first_chunk::<4>().ok_or_else(short)?;
        rest = behind;
        // -1 is the only length that is none.
        let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else {
            values.push(Value::Null);
            continue;
        };
        let (field, behind) = rest.split_at_checked(length).ok_or_else(short)?;
        values.push(read_binary(field, &data_type, encoding)?);
        rest = behind;
    }
    Ok(())
}
