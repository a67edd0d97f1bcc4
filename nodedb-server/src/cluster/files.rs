//! Reads a running node's files for a snapshot: the checkpoint of each shard, and all WAL that the node keeps.
//!
//! The result is what a crash would have left, and includes the log that change streams need. While it is read, the
//! cores remove no log and overwrite nothing that these checkpoints name.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_cluster::SnapshotFiles;
use nodedb_data::backup::make::{Source, put_root};
use nodedb_data::core::watermarks::Hold;
use nodedb_data::shard::manifest::Root;
use nodedb_data::store::extent::BLOCK_BYTES;
use nodedb_data::wal::{Position, parse_segment_name};
use nodedb_types::ShardId;

const PIECE_BYTES: u64 = 1 << 20;

struct Part {
    name: String,
    bytes: u64,
    /// Only so many bytes are read. The rest is zeros.
    valid: u64,
    /// A shard's file is sent with this root alone.
    root: Option<Root>,
}

pub(super) struct Files {
    source: Source,
    is_open: Arc<AtomicBool>,
    parts: VecDeque<Part>,
    /// The first part's file, and the bytes of it that were read.
    reading: Option<(File, u64)>,
    _holds: [Hold; 2],
}

/// `None` for a file that does not exist.
fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl Files {
    pub fn of(source: &Source, is_open: Arc<AtomicBool>) -> Files {
        let watermarks = &source.watermarks;
        Files {
            _holds: [watermarks.hold_log(), watermarks.hold_extents()],
            source: source.clone(),
            is_open,
            parts: VecDeque::new(),
            reading: None,
        }
    }

    /// `None` for a shard without a checkpoint.
    fn shard(&self, shard: ShardId) -> io::Result<Option<Part>> {
        let name = nodedb_data::store::file::path(Path::new("store"), shard);
        let Some(file) = existing(File::open(self.source.data_dir.join(&name)))? else {
            return Ok(None);
        };
        let mut blocks = [vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]];
        for (at, block) in blocks.iter_mut().enumerate() {
            // A new file may be shorter.
            file.read_at(block, (at * BLOCK_BYTES) as u64)?;
        }
        let root = Root::newest(&blocks, self.source.database, shard);
        let bytes = file.metadata()?.len();
        Ok(root.map(|root| Part {
            name: name.to_string_lossy().into_owned(),
            bytes,
            valid: bytes,
            root: Some(root),
        }))
    }

    /// The segments of the WAL. Those of the present chains count as far as they are durable.
    fn segments(&self) -> io::Result<Vec<Part>> {
        let ends = self.source.log_ends.iter();
        let ends: Vec<_> = ends
            .map(|end| Position::from_bits(end.load(Ordering::SeqCst)))
            .collect();
        let mut parts = Vec::new();
        for entry in fs::read_dir(self.source.data_dir.join("wal"))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let (Some((chain, segment)), Some(found)) =
                (parse_segment_name(&name), existing(entry.metadata())?)
            else {
                continue;
            };
            let end = (chain.epoch == self.source.epoch).then(|| ends[usize::from(chain.core.0)]);
            let valid = match end {
                Some(end) if segment > end.segment() => continue,
                Some(end) if segment == end.segment() => u64::from(end.offset()),
                _ => found.len(),
            };
            parts.push(Part {
                name: format!("wal/{name}"),
                bytes: found.len(),
                valid,
                root: None,
            });
        }
        Ok(parts)
    }
}

impl SnapshotFiles for Files {
    fn begin(&mut self) -> io::Result<u64> {
        let bytes = self.source.manifest.len() as u64;
        self.parts.push_back(Part {
            name: "manifest".to_owned(),
            bytes,
            valid: bytes,
            root: None,
        });
        // The roots come first: the log must reach them.
        for shard in (0..self.source.shards).map(ShardId) {
            self.parts.extend(self.shard(shard)?);
        }
        self.parts.extend(self.segments()?);
        Ok(self.parts.iter().map(|part| part.bytes).sum())
    }

    fn read(&mut self) -> io::Result<Option<(String, Vec<u8>)>> {
        if !self.is_open.load(Ordering::SeqCst) {
            return Err(io::Error::other("the node has closed its files"));
        }
        let Some(part) = self.parts.front() else {
            return Ok(None);
        };
        let (file, at) = match self.reading.take() {
            Some(reading) => reading,
            None => (File::open(self.source.data_dir.join(&part.name))?, 0),
        };
        let mut piece = vec![0; PIECE_BYTES.min(part.bytes - at) as usize];
        let valid = piece.len().min(part.valid.saturating_sub(at) as usize);
        file.read_exact_at(&mut piece[..valid], at)?;
        if let (0, Some(root)) = (at, &part.root) {
            put_root(&mut piece, root).map_err(io::Error::other)?;
        }
        let (name, end) = (part.name.clone(), at + piece.len() as u64);
        match end < part.bytes {
            true => self.reading = Some((file, end)),
            false => drop(self.parts.pop_front()),
        }
        Ok(Some((name, piece)))
    }
}
