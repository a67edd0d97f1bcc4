//! Reads the end of a stopped node's Raft log for a salvage. It changes no file.

use std::io;
use std::path::{Path, PathBuf};

use nodedb_encryption::Key;
use openraft::EntryPayload;

use super::{Place, State, read_places};
use crate::link::Command;

/// The entries of a Raft log that the node's WALs may lack. The log does not say which are committed, so all count, as
/// they would if the node were elected.
#[derive(Default)]
pub struct LogTail {
    dir: PathBuf,
    key: Option<Key>,
    /// For each segment, the index and the place of each step that counts (R3).
    batches: Vec<Vec<(u64, Place)>>,
}

impl LogTail {
    /// Reads the log in the folder `dir`. Fails if any of it is damaged, because a lost record may have removed
    /// the entries before it.
    pub fn open(dir: &Path, key: Option<&Key>) -> io::Result<LogTail> {
        let state = State::load(dir, key)?;
        let mut position = state.marks.saved.clone();
        let indexes = state.first.max(position.index() + 1)..state.end();
        let places: Vec<(u64, Place)> = indexes.map(|index| (index, state.place(index))).collect();
        let mut batches = Vec::new();
        for places in places.chunk_by(|(_, a), (_, b)| a.segment == b.segment) {
            let mut batch = Vec::new();
            for (entry, place) in read_places(dir, key, places)?.iter().zip(places) {
                position.check_next(entry)?;
                position.advance(entry);
                if let EntryPayload::Normal(command) = &entry.payload
                    && position.sequence.pass(command)
                {
                    batch.push(*place);
                }
            }
            batches.push(batch);
        }
        let (dir, key) = (dir.to_owned(), key.cloned());
        Ok(LogTail { dir, key, batches })
    }

    /// Returns the concatenated WAL records of a batch of entries, or `None` after the last batch. Batches count from 0.
    pub fn records(&self, batch: usize) -> io::Result<Option<Vec<u8>>> {
        let records = self.batches.get(batch).map(|places| self.read(places));
        records.transpose()
    }

    fn read(&self, places: &[(u64, Place)]) -> io::Result<Vec<u8>> {
        let mut records = Vec::new();
        for entry in read_places(&self.dir, self.key.as_ref(), places)? {
            let EntryPayload::Normal(Command::Step { body, .. }) = &entry.payload else {
                continue;
            };
            records.extend_from_slice(&body.records()?);
        }
        Ok(records)
    }
}
