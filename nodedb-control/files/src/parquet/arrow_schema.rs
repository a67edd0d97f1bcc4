//! Checks the Arrow schema that a writer may have put into a footer, before the decoder builds it (B1).
//!
//! It is a flatbuffer, whose parts can refer to one another many times. So a few kilobytes can describe gigabytes of fields.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flatbuffers::VerifierOptions;
use parquet::arrow::ARROW_SCHEMA_META_KEY;
use parquet::file::metadata::ParquetMetaData;

use super::limits::{check_memory, require};

/// The most by which a schema may grow when its shared parts are counted each time. Writers share only layouts and names.
const SHARING_MAX: usize = 8;
/// A table of a flatbuffer and the reference to it take at least so many bytes.
const TABLE_BYTES_MIN: usize = 4;
/// The built schema takes at most about so many times the stored one.
const GROWTH_MAX: u64 = 48;
/// It may begin with these bytes and its length.
const MARKER: [u8; 4] = [0xff; 4];

pub(super) fn check(footer: &ParquetMetaData) -> io::Result<()> {
    let pairs = footer
        .file_metadata()
        .key_value_metadata()
        .into_iter()
        .flatten();
    let schemas = pairs.filter(|pair| pair.key == ARROW_SCHEMA_META_KEY);
    schemas
        .filter_map(|pair| pair.value.as_deref())
        .try_for_each(check_one)
}

fn check_one(text: &str) -> io::Result<()> {
    let bytes = STANDARD.decode(text).unwrap_or_default();
    let has_prefix = bytes.len() > 8 && bytes.starts_with(&MARKER);
    let message = if has_prefix { &bytes[8..] } else { &bytes[..] };
    let options = VerifierOptions {
        max_tables: message.len() / TABLE_BYTES_MIN,
        max_apparent_size: message.len() * SHARING_MAX,
        ..VerifierOptions::default()
    };
    let is_sound = arrow_ipc::root_as_message_with_opts(&options, message).is_ok();
    require(is_sound, "the Arrow schema in the footer is damaged")?;
    check_memory(message.len() as u64 * GROWTH_MAX)
}
