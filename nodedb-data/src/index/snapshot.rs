//! Index snapshots: what a checkpoint saves of an index, and how a start loads it.
//!
//! A snapshot is a small header, parts, and the index's [pages](super::pages). Parts hold what
//! stays in memory, such as page directories and sets of rows. A start reads all parts, and as many
//! pages as fit the buffer pool.
//!
//! **Saving.** Between two commits the checkpoint calls [`super::IndexMethod::save`] of every index
//! in one turn. Parts share memory with the index (`Rc`), which copies what it changes afterwards.
//! They are written in later turns.
//!
//! **Parts** have ids ([`super::pages::Pages::part_id`]). A part whose id the last checkpoint has is not
//! written again, so a part gets a new id whenever its bytes differ.
//!
//! **Loading.** A start opens the index empty. It passes the header to
//! [`super::IndexMethod::load`], each part in order to [`super::IndexMethod::load_part`], and the
//! rest of the log to `apply`.
//!
//! The store checksums every byte, so index methods need not. Formats are little-endian, and the
//! header begins with a version (2 bytes, [`super::IndexMethod::snapshot_version`]). An index with
//! another version is rebuilt from the rows. Invalid bytes give XX001 ([`malformed`]), never a
//! panic, and lengths are checked against the bytes that exist.

use nodedb_types::{Failure, Result, SqlState};

use super::codec::Reader;
use super::step::{Step, pay};
use crate::pace::Budget;

/// The maximum size of an index snapshot's header, in bytes.
pub const SNAPSHOT_HEADER_BYTES_MAX: usize = 64 << 10;
/// The version of the snapshot of an invalid index. No index method uses it.
const INVALID_VERSION: u16 = u16::MAX;
/// Longest cause in that snapshot, bytes.
const CAUSE_BYTES_MAX: usize = 1024;
/// Bytes of a part that are read or written for a unit.
const BYTES_PER_UNIT: usize = 256;

/// The in-memory data of an index as a checkpoint saves it: a small header and a list of parts. It is captured between
/// two commits. The index's pages are saved separately.
pub struct IndexSnapshot {
    /// The header, with the format version, counts and parameters. It has at most [`SNAPSHOT_HEADER_BYTES_MAX`] bytes.
    pub header: Vec<u8>,
    /// The parts of the snapshot, in the order in which they are loaded. Their ids are distinct.
    pub parts: Vec<SnapshotPart>,
}

impl IndexSnapshot {
    /// Creates an index snapshot for a checkpoint. Its header holds the format `version` (2 bytes), the number of parts (4
    /// bytes), and then `more`, the index method's own fields.
    pub fn new(version: u16, more: &[u8], parts: Vec<SnapshotPart>) -> IndexSnapshot {
        let count = parts.len() as u32;
        let header = [&version.to_le_bytes()[..], &count.to_le_bytes(), more].concat();
        IndexSnapshot { header, parts }
    }

    /// Creates the snapshot of an invalid index. It has the version [`INVALID_VERSION`] and no parts, and stores the
    /// SQLSTATE and message of `cause`.
    pub(super) fn of_invalid(cause: &Failure) -> IndexSnapshot {
        let text = format!("{}{}", cause.sqlstate(), cause.message());
        let text = &text[..text.floor_char_boundary(CAUSE_BYTES_MAX)];
        IndexSnapshot::new(INVALID_VERSION, text.as_bytes(), Vec::new())
    }
}

/// Returns the error that made an index invalid, as its snapshot header records it. Returns `None` if the header does not
/// mark the index as invalid.
pub fn invalid_cause(header: &[u8]) -> Option<Failure> {
    let text = header.strip_prefix(&INVALID_VERSION.to_le_bytes())?;
    let text = String::from_utf8_lossy(text.strip_prefix(&[0; 4])?);
    let (sqlstate, message) = text.split_at_checked(5)?;
    Some(Failure::received(sqlstate, message))
}

/// Decodes the header of an index snapshot, and returns the `N` bytes that are specific to the index method. Fails with
/// XX001 unless the header has the expected format `version` and number of `parts`.
pub fn read_header<const N: usize>(header: &[u8], version: u16, parts: usize) -> Result<[u8; N]> {
    let mut reader = Reader::new(header);
    if reader.u16()? != version || reader.u32()? as usize != parts {
        return Err(malformed("another version or number of parts"));
    }
    let more = reader.array()?;
    reader.end()?;
    Ok(more)
}

/// Appends the entry at a cursor, which is 0 at first, and returns the next cursor; `None` at the end.
type WriteEntry = Box<dyn Fn(u64, &mut Vec<u8>) -> Option<u64>>;

/// A piece of an index's in-memory data, such as a set of row ids, as a checkpoint saves it. A part that is unchanged
/// since the last checkpoint keeps its id and is not written again.
pub struct SnapshotPart {
    pub id: u64,
    entry: WriteEntry,
}

impl SnapshotPart {
    pub fn new(
        id: u64,
        entry: impl Fn(u64, &mut Vec<u8>) -> Option<u64> + 'static,
    ) -> SnapshotPart {
        SnapshotPart {
            id,
            entry: Box::new(entry),
        }
    }

    /// Creates the part `id` of an index snapshot, as a list of `count` entries. When a checkpoint writes the part,
    /// `entry(i, out)` must append the bytes of entry `i` to `out`.
    pub fn list(
        id: u64,
        count: usize,
        entry: impl Fn(usize, &mut Vec<u8>) + 'static,
    ) -> SnapshotPart {
        SnapshotPart::new(id, move |at, out| {
            ((at as usize) < count).then(|| {
                entry(at as usize, out);
                at + 1
            })
        })
    }

    /// Encodes the next entries of this part of an index snapshot into `out`, until `out` has at least `enough` bytes.
    /// `cursor` keeps the position between calls. Returns false when all entries are written.
    pub fn write(
        &self,
        cursor: &mut u64,
        out: &mut Vec<u8>,
        enough: usize,
        budget: &Budget,
    ) -> Step<bool> {
        while out.len() < enough {
            let before = out.len();
            let Some(next) = (self.entry)(*cursor, out) else {
                return Ok(false);
            };
            *cursor = next;
            pay(budget, 1 + ((out.len() - before) / BYTES_PER_UNIT) as u32)?;
        }
        Ok(true)
    }
}

/// A part of an index snapshot that has been read from disk and is being decoded.
pub struct LoadedPart<'a> {
    /// The position of the part in [`IndexSnapshot::parts`].
    pub number: usize,
    pub id: u64,
    /// The reader over the remaining, not yet decoded bytes of this part of the index snapshot.
    pub reader: Reader<'a>,
}

impl<'a> LoadedPart<'a> {
    pub fn new(number: usize, id: u64, bytes: &'a [u8]) -> LoadedPart<'a> {
        LoadedPart {
            number,
            id,
            reader: Reader::new(bytes),
        }
    }

    /// Decodes the remaining entries of this part of an index snapshot, by calling `entry` once for each. It stops when
    /// `budget` is used up, and the next call continues.
    pub fn entries(
        &mut self,
        budget: &Budget,
        mut entry: impl FnMut(&mut Reader<'a>) -> Result<()>,
    ) -> Step<()> {
        while !self.reader.is_at_end() {
            let before = self.reader.left();
            entry(&mut self.reader)?;
            pay(
                budget,
                1 + ((before - self.reader.left()) / BYTES_PER_UNIT) as u32,
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
thread_local! {
    /// A number that tests add to the format version of each saved index snapshot, so that it appears to come from another
    /// release.
    pub static VERSIONS_AHEAD: std::cell::Cell<u16> = const { std::cell::Cell::new(0) };
}

/// Makes an index snapshot's header look as if another release wrote it, for tests. It adds [`VERSIONS_AHEAD`] to the
/// format version.
#[cfg(test)]
pub fn of_other_version(mut header: Vec<u8>) -> Vec<u8> {
    if let Some(version) = header.first_chunk_mut() {
        let other = u16::from_le_bytes(*version).wrapping_add(VERSIONS_AHEAD.get());
        *version = other.to_le_bytes();
    }
    header
}

/// Creates the XX001 error for a saved index snapshot that cannot be decoded. `what` describes the defect.
pub fn malformed(what: &str) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!("the snapshot of an index is malformed: {what}"),
    )
}
