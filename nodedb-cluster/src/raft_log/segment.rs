//! The files of the Raft log and their records. `docs/format/raft.md` has the bytes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nodedb_encryption::Key;
use serde::{Deserialize, Serialize};

use crate::types::{Entry, LogId, Position, Vote, decode, encode, invalid, version_needed};
use crate::version::{FIRST, NEWEST};

/// The initial size of a Raft log segment file, in bytes. A shorter file is damaged. The last record may extend the file
/// beyond this size.
pub const SEGMENT_BYTES: u32 = 8 << 20;
const MAGIC: [u8; 4] = *b"NDBR";
/// The version in a record's header is the cluster version that the record needs, minus this.
const VERSION_OFFSET: u16 = FIRST - 1;
/// The Raft group. All shards belong to one.
const GROUP: u16 = 0;
const HEADER_BYTES: usize = 20;
/// The context with which an encrypted node seals the body of a record.
const CONTEXT: &[u8] = b"raft log";

/// The metadata that the Raft log stores besides its entries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Marks {
    pub vote: Option<Vote>,
    /// The id of the newest entry that has been purged from the start of the Raft log, if any.
    pub purged: Option<LogId>,
    /// The Raft log position up to which the cores' WALs hold all entries.
    pub saved: Position,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Record {
    /// The first record in each segment file of the Raft log. It holds the valid length of the previous segment, and a copy
    /// of the log's metadata.
    Start {
        previous_bytes: u32,
        marks: Marks,
    },
    Entry(Entry),
    /// Removes all Raft log entries after the entry with the given id. `None` removes all entries.
    Truncate(Option<LogId>),
    Marks(Marks),
}

impl Record {
    /// The cluster version that a program must support in order to read this record.
    pub fn version(&self) -> u16 {
        match self {
            Record::Start { marks, .. } | Record::Marks(marks) => marks.saved.version(),
            Record::Entry(entry) => version_needed(entry),
            Record::Truncate(_) => FIRST,
        }
    }
}

pub fn path(dir: &Path, segment: u32) -> PathBuf {
    dir.join(format!("log-{segment:010}"))
}

/// Adds the name of a segment to an error of reading it. A segment that is missing or too short counts as damage.
pub fn named(file: &Path, error: &io::Error) -> io::Error {
    let (file, kind) = (file.display(), error.kind());
    match kind {
        io::ErrorKind::NotFound => invalid(format!("{file} is missing")),
        io::ErrorKind::UnexpectedEof => invalid(format!("{file}: the file was cut short")),
        _ => io::Error::new(kind, format!("{file}: {error}")),
    }
}

/// Returns the numbers of the Raft log's segment files in `dir`, in ascending order.
pub fn list(dir: &Path) -> io::Result<Vec<u32>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("log-"));
        segments.extend(number.and_then(|number| number.parse::<u32>().ok()));
    }
    segments.sort_unstable();
    Ok(segments)
}

/// Creates an empty segment file of the Raft log, with the number `segment`, and syncs it to disk.
pub fn create(dir: &Path, segment: u32) -> io::Result<File> {
    let aside = dir.join("log.new");
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let file = options.open(&aside)?;
    file.set_len(u64::from(SEGMENT_BYTES))?;
    file.sync_all()?;
    fs::rename(aside, path(dir, segment))?;
    File::open(dir)?.sync_all()?;
    Ok(file)
}

/// Encodes a Raft log record and appends it to `out`. `synced` is the number of bytes of the segment that are known to be
/// durable. It is stored in the record's header. With a `key` the body is sealed, and the checksum covers the result (K1).
pub fn put(record: &Record, synced: u32, key: Option<&Key>, mut out: Vec<u8>) -> Vec<u8> {
    let at = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    let mut out = match key {
        Some(key) => key.seal(CONTEXT, &encode(record, Vec::new()), out),
        None => encode(record, out),
    };
    let bytes = &mut out[at..];
    let length = u32::try_from(bytes.len()).expect("an entry has a few MiB");
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[8..10].copy_from_slice(&(record.version() - VERSION_OFFSET).to_le_bytes());
    bytes[10..12].copy_from_slice(&GROUP.to_le_bytes());
    bytes[12..16].copy_from_slice(&length.to_le_bytes());
    bytes[16..20].copy_from_slice(&synced.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[8..]);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    debug_assert!(
        whole(bytes).is_some(),
        "a record passes the reader's checks"
    );
    out
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// The record at the start of `bytes` with its header, if its checksum holds.
fn whole(bytes: &[u8]) -> Option<&[u8]> {
    let header = bytes.get(..HEADER_BYTES).filter(|h| h[..4] == MAGIC)?;
    let record = bytes.get(..u32_at(header, 12) as usize)?;
    let is_right = record.len() > HEADER_BYTES && u32_at(header, 4) == crc32c::crc32c(&record[8..]);
    is_right.then_some(record)
}

/// Decodes the Raft log record at the start of `bytes`, and returns it with its length in bytes. Returns `None` if
/// there is no complete record.
pub fn get(bytes: &[u8], key: Option<&Key>) -> io::Result<Option<(Record, u32)>> {
    let Some(record) = whole(bytes) else {
        return Ok(None);
    };
    let version = u16::from_le_bytes([record[8], record[9]]);
    let version = version.saturating_add(VERSION_OFFSET);
    if !(FIRST..=NEWEST).contains(&version) {
        let message = format!(
            "it has cluster version {version}, and this program supports at most version {NEWEST}"
        );
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    let body = &record[HEADER_BYTES..];
    let decoded = match key.map(|key| key.open(CONTEXT, body.to_vec())) {
        None => decode(body)?,
        Some(Some(opened)) => decode(&opened)?,
        Some(None) => return Err(invalid("a record was not written with this node's key")),
    };
    Ok(Some((decoded, record.len() as u32)))
}

/// Calls `each` for every record of a segment file, passing the record, its offset and its length. Returns the offset at
/// which the records end.
///
/// An invalid record normally counts as a torn write and ends the segment. But if a later record shows that the invalid one
/// had been synced, the segment is damaged and the call fails.
pub fn read(
    file: &Path,
    key: Option<&Key>,
    mut each: impl FnMut(Record, u32, u32) -> io::Result<()>,
) -> io::Result<u32> {
    let bytes = fs::read(file).map_err(|error| named(file, &error))?;
    let damaged = |what: String| invalid(format!("{}: {what}", file.display()));
    if bytes.len() < SEGMENT_BYTES as usize {
        return Err(damaged("the file was cut short".to_owned()));
    }
    let mut end = 0;
    while let Some((record, length)) = get(&bytes[end as usize..], key)? {
        each(record, end, length)?;
        end += length;
    }
    let rest = &bytes[end as usize..];
    let mut starts = memchr::memmem::find_iter(rest, &MAGIC);
    // Rows may contain anything, so a record counts only if its segment was shorter than its own offset.
    let proves = |at: usize| {
        let synced = whole(&rest[at..]).map(|record| u32_at(record, 16));
        synced.is_some_and(|synced| synced > end && synced as usize <= end as usize + at)
    };
    if starts.any(proves) {
        Err(damaged(format!("the record at byte {end} is damaged")))
    } else {
        Ok(end)
    }
}
