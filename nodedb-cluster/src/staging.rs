//! The files of a snapshot that is being received, in `raft/incoming`.
//!
//! `raft/incoming-progress` says how many pieces of which transfer are durable there. So a transfer is resumed after a
//! broken connection, and after a restart of the receiver. That file is removed before the others change in any other way.
//! All calls block.
//!
//! Pieces arrive in clear, inside TLS. An encrypted node encrypts each with its own key before it writes it (K1).

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use nodedb_encryption::{FileCipher, Key, SECTOR_BYTES};
use serde::{Deserialize, Serialize};

use crate::identity::{read_file, write_file};
use crate::types::invalid;
use crate::wire::FilePiece;

/// A receiver syncs after so many bytes, so that its log's syncs do not wait for gigabytes.
const SYNC_BYTES: u64 = 16 << 20;

/// The progress of a snapshot transfer that is being received.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Staged {
    transfer: u64,
    pub pieces: u64,
    pub bytes: u64,
}

pub struct Staging {
    data_dir: PathBuf,
    key: Option<Key>,
    pub staged: Staged,
    open: Option<(String, File)>,
    unsynced: u64,
}

pub fn incoming(data_dir: &Path) -> PathBuf {
    data_dir.join(crate::FOLDER).join("incoming")
}

fn progress(data_dir: &Path) -> PathBuf {
    data_dir.join(crate::FOLDER).join("incoming-progress")
}

/// Whether the data directory holds a partly received Raft snapshot whose transfer can be resumed.
pub fn is_resumable(data_dir: &Path) -> bool {
    progress(data_dir).exists()
}

fn forget_progress(data_dir: &Path) -> io::Result<()> {
    if !progress(data_dir).try_exists()? {
        return Ok(());
    }
    fs::remove_file(progress(data_dir))?;
    File::open(data_dir.join(crate::FOLDER))?.sync_all()
}

/// Removes the files of a partly received snapshot.
pub fn discard(data_dir: &Path) -> io::Result<()> {
    forget_progress(data_dir)?;
    remove(&incoming(data_dir))
}

impl Staging {
    /// Starts or resumes receiving a Raft snapshot. `transfer` is the id of the snapshot transfer. Files left by a transfer
    /// with another id are removed.
    pub fn open(data_dir: PathBuf, key: Option<Key>, transfer: u64) -> io::Result<Staging> {
        let saved = read_file::<Staged>(&progress(&data_dir)).ok();
        let saved = saved.filter(|saved| saved.transfer == transfer);
        if saved.is_none() {
            discard(&data_dir)?;
            // A snapshot without checkpoints must replace this node's too.
            create_folder(&incoming(&data_dir).join("store"))?;
        }
        Ok(Staging {
            data_dir,
            key,
            staged: saved.unwrap_or(Staged {
                transfer,
                ..Staged::default()
            }),
            open: None,
            unsynced: 0,
        })
    }

    /// Writes the next received piece of a Raft snapshot to its staging file.
    pub fn write(&mut self, piece: FilePiece) -> io::Result<()> {
        let (name, bytes) = (piece.name, piece.bytes.0);
        if self.open.as_ref().is_none_or(|(open, _)| *open != name) {
            self.sync_file()?;
            let mut parts = Path::new(&name).components();
            if !parts.all(|part| matches!(part, Component::Normal(_))) {
                return Err(invalid(format!("invalid file name in a snapshot: {name}")));
            }
            let path = incoming(&self.data_dir).join(&name);
            create_folder(path.parent().expect("it is in the folder"))?;
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(false).mode(0o600);
            self.open = Some((name, options.open(path)?));
        }
        let (name, file) = self.open.as_ref().expect("it was just opened");
        let key = self.key.as_ref();
        match key.and_then(|key| FileCipher::of(key, Path::new(name))) {
            None => file.write_all_at(&bytes, piece.offset)?,
            Some(_) if !piece.offset.is_multiple_of(SECTOR_BYTES as u64) => {
                return Err(invalid(format!("invalid offset in a snapshot: {name}")));
            }
            Some(cipher) => {
                // The sender's file may have been cut short behind its content.
                let mut sectors = bytes.to_vec();
                sectors.resize(bytes.len().next_multiple_of(SECTOR_BYTES), 0);
                cipher.encrypt(piece.offset, &mut sectors);
                file.write_all_at(&sectors, piece.offset)?;
            }
        }
        self.staged.pieces += 1;
        self.staged.bytes += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_BYTES {
            self.save()
        } else {
            Ok(())
        }
    }

    fn sync_file(&self) -> io::Result<()> {
        self.open.iter().try_for_each(|(_, file)| file.sync_all())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_file()?;
        let dir = incoming(&self.data_dir);
        for entry in fs::read_dir(&dir)? {
            File::open(entry?.path())?.sync_all()?;
        }
        File::open(&dir)?.sync_all()?;
        File::open(self.data_dir.join(crate::FOLDER))?.sync_all()
    }

    /// Syncs the Raft snapshot pieces received so far to disk. If the transfer is interrupted, it resumes after them.
    pub fn save(&mut self) -> io::Result<()> {
        self.unsynced = 0;
        self.sync_all()?;
        write_file(&progress(&self.data_dir), &self.staged)
    }

    /// Syncs a fully received Raft snapshot to disk. The transfer cannot be resumed afterwards, because installing the
    /// snapshot moves its files.
    pub fn finish(&mut self) -> io::Result<()> {
        self.sync_all()?;
        forget_progress(&self.data_dir)
    }
}

/// Creates a folder and its parents. Only the owner can enter them.
pub fn create_folder(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

/// Removes a file or a folder, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
