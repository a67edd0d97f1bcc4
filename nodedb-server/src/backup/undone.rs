//! The file `undone`, which tells the next start that commits have been undone (H1).
//!
//! A restore, `ndb accept-loss` and `ndb cluster recover` write it. Clients may have seen the commits that these commands
//! give up, so the next history records their timestamps, and change streams refuse them as positions. The file has the last
//! timestamp that is kept, and a line with a checksum. A start removes it when the row of its history is committed.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use nodedb_types::{CommitTs, Result};

use super::storage::replace_file;

const NAME: &str = "undone";

/// Stands for the newest timestamp that the next start finds in its log.
pub(crate) const END_OF_LOG: CommitTs = CommitTs(u64::MAX);

fn encode(kept: CommitTs) -> String {
    let line = format!("{kept}\n");
    format!("{line}crc32c {:08x}\n", crc32c::crc32c(line.as_bytes()))
}

fn decode(text: &str) -> Option<CommitTs> {
    let kept = CommitTs(text.lines().next()?.parse().ok()?);
    (encode(kept) == text).then_some(kept)
}

/// Returns the last timestamp that is kept, or `None` if nothing was undone. An unreadable file counts as [`END_OF_LOG`], so
/// it does not keep a node from starting (N1).
pub(crate) fn read(dir: &Path) -> Option<CommitTs> {
    match fs::read_to_string(dir.join(NAME)) {
        Err(e) if e.kind() == ErrorKind::NotFound => None,
        text => Some(text.ok().as_deref().and_then(decode).unwrap_or(END_OF_LOG)),
    }
}

/// Durably records that the commits after `kept` are undone. An earlier timestamp in the file stays.
pub(crate) fn note(dir: &Path, kept: CommitTs) -> Result<()> {
    let kept = read(dir).map_or(kept, |earlier| earlier.min(kept));
    debug_assert_eq!(decode(&encode(kept)), Some(kept), "the file reads back");
    replace_file(dir, NAME, encode(kept).as_bytes())
}

pub(crate) fn remove(dir: &Path) {
    // Usually there is none. If it stays, the next start sees that a stored history has its timestamp already.
    let _ = fs::remove_file(dir.join(NAME));
}
