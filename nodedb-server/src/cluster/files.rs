//! Reads a running node's files for a snapshot: the checkpoint of each shard, and all WAL that the node keeps.
//!
//! The result is what a crash would have left, and includes the log that change streams need. While it is read, the
//! cores remove no log and overwrite nothing that these checkpoints name.
//!
//! The files are verified first, and exactly those are sent. The snapshot's file `synced` describes them, so the receiver
//! notices if anything is missing. Its inventory lists the retained log that is lost or left out, so change streams on the
//! receiver know of the gap (W5).
//!
//! The pieces of an encrypted node are decrypted, because each node has its own key. TLS protects them on the way.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_cluster::link::Blob;
use nodedb_cluster::{FilePiece, SnapshotFiles};
use nodedb_data::backup::make::{Source, put_root};
use nodedb_data::core::run::IoChoice;
use nodedb_data::inventory;
use nodedb_data::io::IoHandle;
use nodedb_data::shard::manifest::Root;
use nodedb_data::verify::{Depth, Verifier};
use nodedb_data::wal::watermarks::Hold;
use nodedb_data::wal::{segment_name, synced};
use nodedb_encryption::FileCipher;
use nodedb_types::{Failure, Result, SqlState};

use crate::data_dir::{self, Manifest, with_io};

const PIECE_BYTES: u64 = 1 << 20;

struct Part {
    name: String,
    bytes: u64,
    content: Content,
}

enum Content {
    /// A small file, which is sent from memory as one piece.
    Bytes(Vec<u8>),
    /// A shard's file is sent with this root alone.
    Shard(Root),
    /// Only so many bytes of a segment are read. The rest is zeros.
    Segment(u64),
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

    /// Fails once the planes are closed, because the holds end with them.
    fn check_open(&self) -> Result<()> {
        if self.is_open.load(Ordering::SeqCst) {
            Ok(())
        } else {
            let message = "the node has closed its files";
            Err(Failure::new(SqlState::AdminShutdown, message))
        }
    }

    /// Chooses the checkpoints and the log, and reads all of them.
    async fn verify(&mut self, io: &Rc<IoHandle>) -> Result<Verifier> {
        self.source.check_manifest(io).await?;
        let mut has_retained_log = true;
        let mut verifier = loop {
            let mut verifier = self.source.verifier(io);
            verifier.open().await?;
            if !has_retained_log {
                verifier.leave_out_passed_log();
            }
            let log = verifier.log(Depth::Full);
            log.read_all(&|| self.check_open()).await?;
            // This ends: with the hold, the cores begin no further removal.
            if verifier.is_outdated().await? {
                continue;
            }
            // Damage in log that only streams and backups need must not keep nodes from joining (W5).
            match verifier.findings.problems.first() {
                Some(detail) if std::mem::take(&mut has_retained_log) => {
                    tracing::warn!(
                        detail,
                        "the snapshot leaves out the log that checkpoints have passed"
                    );
                }
                _ => break verifier,
            }
        };
        verifier.findings.require_none()?;
        let (watermarks, roots) = (&self.source.watermarks, verifier.roots.iter().flatten());
        self.extent_holds = roots
            .map(|root| watermarks.hold_root(root.shard, root.sequence))
            .collect();
        verifier.check_all_pages(&|| self.check_open()).await?;
        verifier.findings.require_none()?;
        Ok(verifier)
    }

    /// The manifest of the files as they are sent: without a data key.
    fn manifest(&self) -> Result<String> {
        let own = data_dir::read_manifest(&self.source.data_dir, &self.source.manifest)?;
        data_dir::encode_manifest(&Manifest {
            data_key: None,
            ..own
        })
    }

    fn add(&mut self, name: String, content: Content) -> io::Result<()> {
        let bytes = match &content {
            Content::Bytes(bytes) => bytes.len() as u64,
            _ => self.source.data_dir.join(&name).metadata()?.len(),
        };
        let part = Part {
            name,
            bytes,
            content,
        };
        self.parts.push((self.pieces, part));
        self.pieces += bytes.div_ceil(PIECE_BYTES).max(1);
        Ok(())
    }
}

impl SnapshotFiles for Files {
    fn begin(&mut self) -> io::Result<u64> {
        let key = self.source.key.clone();
        let verified = with_io(IoChoice::Threads, key.as_ref(), async |io| {
            let verifier = self.verify(io).await?;
            Ok((
                verifier.found(),
                verifier.roots,
                verifier.chains,
                verifier.lost,
            ))
        });
        self.check_open().map_err(io::Error::other)?;
        let (found, roots, chains, lost) = verified.map_err(|failure| match failure.code() {
            // The process is short of descriptors.
            SqlState::DiskFull => io::Error::other(failure),
            _ => io::Error::new(ErrorKind::InvalidData, failure),
        })?;
        let manifest = self.manifest().map_err(io::Error::other)?.into_bytes();
        self.add("manifest".to_owned(), Content::Bytes(manifest))?;
        let found = found.encode(self.source.database);
        self.add(synced::NAME.to_owned(), Content::Bytes(found))?;
        for name in lost.into_iter().flat_map(|gap| gap.names()) {
            self.add(inventory::left_out_entry(&name), Content::Bytes(Vec::new()))?;
        }
        for root in roots.into_iter().flatten() {
            let name = nodedb_data::store::file::path(Path::new("store"), root.shard);
            self.add(name.to_string_lossy().into_owned(), Content::Shard(root))?;
        }
        for chain in chains {
            for segment in chain.segments {
                let end = chain.end.filter(|end| end.segment() == segment);
                let valid = end.map_or(u64::MAX, |end| u64::from(end.offset()));
                let name = format!("wal/{}", segment_name(chain.id, segment));
                self.add(name, Content::Segment(valid))?;
            }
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
        let mut piece = vec![0; PIECE_BYTES.min(part.bytes - offset) as usize];
        let read = |into: &mut [u8]| {
            let (path, key) = (
                self.source.data_dir.join(&part.name),
                self.source.key.as_ref(),
            );
            File::open(&path)?.read_exact_at(into, offset)?;
            if let Some(cipher) = key.and_then(|key| FileCipher::of(key, &path)) {
                cipher.decrypt(offset, into);
            }
            io::Result::Ok(())
        };
        match &part.content {
            Content::Bytes(bytes) => piece.copy_from_slice(bytes),
            Content::Shard(root) => {
                read(&mut piece)?;
                if offset == 0 {
                    put_root(&mut piece, root).map_err(io::Error::other)?;
                }
            }
            Content::Segment(valid) => {
                let valid = valid.saturating_sub(offset).min(piece.len() as u64);
                read(&mut piece[..valid as usize])?;
            }
        }
        // The holds must have lasted until after the read.
        self.check_open().map_err(io::Error::other)?;
        Ok(Some(FilePiece {
            name: part.name.clone(),
            offset,
            bytes: Blob(piece.into()),
        }))
    }
}
