//! Reads CSV, TSV, NDJSON and JSON arrays, for uploads, `ndb import` and files in queries.
//!
//! Text is UTF-8, with or without a byte order mark. Lines are read as bytes, so an error can name the row with invalid
//! UTF-8. Their length is limited, so an unterminated quote cannot fill the memory. Malformed text fails with 22P04. All of
//! it blocks.

pub mod csv;
pub mod exact;
mod infer;
pub mod names;
pub mod ndjson;
mod notation;
mod objects;
pub mod sample;
pub mod shape;

use std::io::{BufRead, Cursor, Read};

use flate2::read::MultiGzDecoder;
use nodedb_types::limits::{COLUMNS_MAX, MESSAGE_BYTES_MAX};
use nodedb_types::{Failure, Result, SqlState};

pub use infer::Written;
pub use notation::Notation;

/// Fields of a record, members of an object, and columns of a file. They are matched by name, which takes quadratic time.
const FIELDS_MAX: usize = 4 * COLUMNS_MAX;
const MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TextFormat {
    Csv,
    Tsv,
    Ndjson,
}

pub fn malformed(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::BadCopyFormat, message)
}

fn too_many_columns() -> Failure {
    let message = format!("a text file can have at most {FIELDS_MAX} columns");
    Failure::new(SqlState::TooManyColumns, message)
}

fn unreadable(error: std::io::Error) -> Failure {
    error
        .downcast()
        .unwrap_or_else(|error| malformed(error.to_string()))
}

/// Decompresses a file if it begins as gzip or zstd do. With `window_log_max`, zstd may take at most 2 to the power of that
/// for its window, in bytes.
pub fn decompressed(
    mut file: impl Read + Send + 'static,
    window_log_max: Option<u32>,
) -> Result<Box<dyn Read + Send>> {
    let mut first = Vec::new();
    (&mut file)
        .take(Codec::MAGIC_BYTES)
        .read_to_end(&mut first)
        .map_err(unreadable)?;
    let whole = Cursor::new(first.clone()).chain(file);
    Ok(match Codec::of(&first) {
        Some(Codec::Gzip) => Box::new(MultiGzDecoder::new(whole)),
        Some(Codec::Zstd) => {
            let mut decoder = zstd::stream::read::Decoder::new(whole).map_err(unreadable)?;
            if let Some(most) = window_log_max {
                decoder.window_log_max(most).map_err(unreadable)?;
            }
            Box::new(decoder)
        }
        None => Box::new(whole),
    })
}

/// How a file is compressed.
pub enum Codec {
    Gzip,
    Zstd,
}

impl Codec {
    /// The number of bytes that [`Codec::of`] needs.
    pub const MAGIC_BYTES: u64 = 4;

    /// Recognizes a compressed file by its first bytes.
    pub fn of(first: &[u8]) -> Option<Codec> {
        match first {
            [0x1f, 0x8b, ..] => Some(Codec::Gzip),
            // The second is a skippable frame, with which parallel compressors begin.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Codec::Zstd),
            _ => None,
        }
    }
}

/// A reader of the lines of a text file.
pub struct Lines<R> {
    source: R,
    /// The number of the line that was read last, starting at 1.
    pub number: u64,
    /// The size limit in bytes for one record of the file: a line, or a CSV row that spans lines. A longer record is an
    /// error. The default is the maximum size of a message.
    pub record_bytes_max: usize,
    /// How the file writes NULL and dates.
    pub notation: Notation,
    place: objects::Place,
}

impl<R: BufRead> Lines<R> {
    /// Creates a line reader, and skips a UTF-8 byte order mark. Fails if the text begins with a UTF-16 byte order mark.
    pub fn new(mut source: R) -> Result<Lines<R>> {
        let first = source.fill_buf().map_err(unreadable)?;
        if first.starts_with(b"\xff\xfe") || first.starts_with(b"\xfe\xff") {
            return Err(malformed(
                "the text is UTF-16; import reads UTF-8: iconv -f UTF-16 -t UTF-8",
            ));
        }
        if first.starts_with(MARK) {
            source.consume(MARK.len());
        }
        Ok(Lines {
            source,
            number: 0,
            record_bytes_max: MESSAGE_BYTES_MAX,
            notation: Notation::default(),
            place: objects::Place::Start,
        })
    }

    /// Appends the next line to `record`, including its line ending. Returns false at the end of the input.
    pub fn add_to(&mut self, record: &mut Vec<u8>) -> Result<bool> {
        let room = (self.record_bytes_max + 1).saturating_sub(record.len()) as u64;
        let read = (&mut self.source).take(room).read_until(b'\n', record);
        let read = read.map_err(unreadable)?;
        if record.len() > self.record_bytes_max {
            return Err(self.too_long());
        }
        self.number += u64::from(read > 0);
        Ok(read > 0)
    }

    fn too_long(&self) -> Failure {
        malformed(format!("longer than {} MiB", self.record_bytes_max >> 20))
    }
}

/// Decodes a line or field of an imported text file as UTF-8. Fails if the bytes are not valid UTF-8.
pub fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|error| {
        malformed(format!("invalid UTF-8 after {} bytes", error.valid_up_to()))
            .with_hint("Save the file as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_skipped_and_lines_counted() {
        let mut lines = Lines::new(&b"\xef\xbb\xbfa\nb"[..]).expect("a text");
        let mut record = Vec::new();
        assert!(lines.add_to(&mut record).expect("a line"));
        assert_eq!((record.as_slice(), lines.number), (&b"a\n"[..], 1));
        assert!(lines.add_to(&mut record).expect("a line"));
        assert!(!lines.add_to(&mut record).expect("the end"));
        assert_eq!((record.as_slice(), lines.number), (&b"a\nb"[..], 2));
        assert!(Lines::new(&b"\xff\xfea\0"[..]).is_err());
        utf8(b"a\xe9").expect_err("Latin 1");
    }
}
