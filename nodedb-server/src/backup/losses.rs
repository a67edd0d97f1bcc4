//! The file `accepted-loss`, which tells the next start where its history begins (H1).
//!
//! `ndb accept-loss` makes records void, and they keep their LSNs. A backup that has their commits would pass for an
//! ancestor. So the command first adds a line with the last LSN that each shard keeps, separated by commas. The last line
//! is a checksum. A start removes the file when the row of its history is committed.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use nodedb_types::{Failure, Lsn, Result, SqlState};

use super::storage::replace_file;
use crate::data_dir;

const NAME: &str = "accepted-loss";

fn encode(losses: &[Vec<Lsn>]) -> String {
    let line = |kept: &Vec<Lsn>| Vec::from_iter(kept.iter().map(Lsn::to_string)).join(",") + "\n";
    let lines: String = losses.iter().map(line).collect();
    format!("{lines}crc32c {:08x}\n", crc32c::crc32c(lines.as_bytes()))
}

fn decode(text: &str) -> Option<Vec<Vec<Lsn>>> {
    let parse = |line: &str| -> Option<Vec<Lsn>> {
        line.split(',')
            .map(|lsn| lsn.parse().ok().map(Lsn))
            .collect()
    };
    let losses: Vec<Vec<Lsn>> = text.lines().map_while(parse).collect();
    (encode(&losses) == text).then_some(losses)
}

/// Returns the LSNs that each accepted loss has kept. Fails with XX001 if the file is damaged.
pub(crate) fn read(dir: &Path) -> Result<Vec<Vec<Lsn>>> {
    let path = dir.join(NAME);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(data_dir::io("cannot read", &path, &e)),
    };
    decode(&String::from_utf8_lossy(&bytes)).ok_or_else(|| {
        let message = format!("{}: the file is damaged", path.display());
        Failure::new(SqlState::DataCorrupted, message).with_hint(
            "Remove the file, and make all further backups to a new directory or prefix.",
        )
    })
}

/// Durably adds a loss. The earlier ones stay, because an interrupted command may have made records void already.
pub(crate) fn add(dir: &Path, kept: Vec<Lsn>) -> Result<()> {
    let mut losses = read(dir)?;
    losses.push(kept);
    replace_file(dir, NAME, encode(&losses).as_bytes())
}

/// Removes the file, after a history has begun behind its losses.
pub(crate) fn remove(dir: &Path) {
    // Usually there is none. If it stays, the next start sees from the stored history that it no longer counts.
    let _ = fs::remove_file(dir.join(NAME));
}
