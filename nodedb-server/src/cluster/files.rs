//! Reads a running node's files for a snapshot: the checkpoint of each shard, and all WAL that the node keeps.
//!
//! The result is what a crash would have left, and includes the log that change streams need. While it is read, the
//! cores remove no log and overwrite nothing that these checkpoints name.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_cluster::link::Blob;
use nodedb_cluster::{FilePiece, SnapshotFiles};
use nodedb_data::backup::make::{Source, put_root};
use nodedb_data::shard::manifest::Root;
use nodedb_data::store::extent::BLOCK_BYTES;
use nodedb_data::wal::watermarks::Hold;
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
    /// Each with the number of its first piece. An empty file has one piece.
    parts: Vec<(u64, Part)>,
    pieces: u64,
    _log_hold: Hold,
    /// Holds the extents of all checkpoints until the roots are chosen, and then only theirs.
    extent_holds: Vec<Hold>,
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
            _log_hold: watermarks.hold_log(),
            extent_holds: vec![watermarks.hold_extents()],
            source: source.clone(),
            is_open,
            parts: Vec::new(),
            pieces: 0,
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
        let mut parts = vec![Part {
            name: "manifest".to_owned(),
            bytes,
            valid: bytes,
            root: None,
        }];
        let watermarks = &self.source.watermarks;
        // The roots come first: the log must reach them.
        for shard in (0..self.source.shards).map(ShardId) {
            parts.extend(self.shard(shard)?);
        }
        parts.extend(self.segments()?);
        let roots = parts.iter().filter_map(|part| part.root.as_ref());
        self.extent_holds = roots
            .map(|root| watermarks.hold_root(root.shard, root.sequence))
            .collect();
        for part in parts {
            let pieces = part.bytes.div_ceil(PIECE_BYTES).max(1);
            self.parts.push((self.pieces, part));
            self.pieces += pieces;
        }
        Ok(self.parts.iter().map(|(_, part)| part.bytes).sum())
    }

    fn read(&mut self, number: u64) -> io::Result<Option<FilePiece>> {
        if number >= self.pieces {
            return Ok(None);
        }
        let begun = self.parts.partition_point(|(first, _)| *first <= number);
        let (first, part) = &self.parts[begun - 1];
        let offset = (number - first) * PIECE_BYTES;
        let file = File::open(self.source.data_dir.join(&part.name))?;
        let mut piece = vec![0; PIECE_BYTES.min(part.bytes - offset) as usize];
        let valid = piece.len().min(part.valid.saturating_sub(offset) as usize);
        file.read_exact_at(&mut piece[..valid], offset)?;
        // After the read: the holds end with the planes.
        if !self.is_open.load(Ordering::SeqCst) {
            return Err(io::Error::other("the node has closed its files"));
        }
        if let (0, Some(root)) = (offset, &part.root) {
            put_root(&mut piece, root).map_err(io::Error::other)?;
        }
        Ok(Some(FilePiece {
            name: part.name.clone(),
            offset,
            bytes: Blob(piece.into()),
        }))
    }
}
