//! The inventory of a data directory: which files of the log and of the store must exist (W4).
//!
//! Nothing in a log says that a later segment follows, and a shard without a file looks like one
//! without a checkpoint. So the folder `inventory` has an empty file, an **entry**, for each of them:
//! `inventory/wal.NAME` stands for `wal/NAME`. In a cluster, `raft/identity` has one too.
//! So have the files in `set-aside`, which only a salvage needs and an operator may delete.
//!
//! 1. An entry is made when its file is durable, and before a commit depends on that file.
//! 2. It is removed durably before its file is.
//!
//! So after any crash every entry has its file. A file may lack its entry: after a full disk, or a
//! crash between the two. A start adds these.
//!
//! An entry `left-out.NAME` has no file. It stands for a segment of retained log that a restore, a snapshot or an accepted
//! loss has left out because of a gap (W5). The directory is whole without that segment, but change streams are not.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::io::{Create, IoError, IoErrorKind, IoHandle, OpenMode};

/// The name of the inventory folder in a data directory. The inventory lists the WAL and shard files that must exist.
pub const FOLDER: &str = "inventory";
/// The prefix of the entries for segments that were left out. No folder has this name.
pub(crate) const LEFT_OUT: &str = "left-out";

/// The inventory's folder, and the entry of a file that lies in a folder of a data directory.
fn entry_of(file: &Path) -> Option<(PathBuf, PathBuf)> {
    let folder = file.parent()?;
    let name = format!(
        "{}.{}",
        folder.file_name()?.display(),
        file.file_name()?.display()
    );
    let inventory = folder.parent()?.join(FOLDER);
    let entry = inventory.join(name);
    Some((inventory, entry))
}

/// The path under which the inventory lists the segment with this file name as left out.
pub(crate) fn left_out(data_dir: &Path, segment: &str) -> PathBuf {
    data_dir.join(LEFT_OUT).join(segment)
}

/// The entry that lists the segment with this file name as left out, relative to the data directory.
pub fn left_out_entry(segment: &str) -> String {
    format!("{FOLDER}/{LEFT_OUT}.{segment}")
}

/// Ignores a full disk and an absent inventory. Neither may keep a commit or a start from going on.
fn optional(result: Result<(), IoError>) -> Result<(), IoError> {
    match result {
        Err(error) if error.is_no_space() || error.kind == IoErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Creates the folder for the data directory's file inventory, unless it already exists.
pub async fn create(io: &IoHandle, data_dir: &Path) -> Result<(), IoError> {
    match io.create_dir(data_dir.join(FOLDER)).await {
        Ok(()) => io.sync_dir(data_dir).await,
        // A killed process may have removed an entry without a sync, and this start may remove its file.
        Err(error) if error.kind == IoErrorKind::Exists => io.sync_dir(data_dir.join(FOLDER)).await,
        failed => optional(failed),
    }
}

/// Adds a file to the inventory (the list of files that must exist in the data directory). The file must be durable and not
/// empty.
pub async fn add(io: &IoHandle, file: &Path) -> Result<(), IoError> {
    let Some((inventory, entry)) = entry_of(file) else {
        return Ok(());
    };
    let mode = OpenMode {
        create: Create::IfMissing,
        ..OpenMode::WRITE
    };
    let added = async {
        io.close(io.open(entry, mode).await?).await?;
        io.sync_dir(inventory).await
    };
    optional(added.await)
}

/// Adds these files to the inventory (the list of files that must exist in the data directory). Files that are already
/// listed are skipped.
pub async fn complete(io: &IoHandle, data_dir: &Path, files: &[PathBuf]) -> Result<(), IoError> {
    let known: BTreeSet<PathBuf> = list(io, data_dir).await?.into_iter().collect();
    for file in files.iter().filter(|file| !known.contains(*file)) {
        add(io, file).await?;
    }
    Ok(())
}

/// Removes these files from the inventory (the list of files that must exist), so that the caller may then delete them.
/// They must all belong to one data directory.
pub async fn forget(io: &IoHandle, files: &[PathBuf]) -> Result<(), IoError> {
    let mut changed = None;
    for (inventory, entry) in files.iter().filter_map(|file| entry_of(file)) {
        match io.unlink(entry).await {
            Ok(()) => changed = Some(inventory),
            Err(error) if error.kind == IoErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    match changed {
        Some(inventory) => io.sync_dir(inventory).await,
        None => Ok(()),
    }
}

/// The files that have an entry, and that a start requires.
pub(crate) async fn list(io: &IoHandle, data_dir: &Path) -> Result<Vec<PathBuf>, IoError> {
    list_of(io, data_dir, &["wal", "store", "raft"]).await
}

/// The files of these folders that have an entry.
pub(crate) async fn list_of(
    io: &IoHandle,
    data_dir: &Path,
    folders: &[&str],
) -> Result<Vec<PathBuf>, IoError> {
    let names = match io.list_dir(data_dir.join(FOLDER)).await {
        Err(error) if error.kind == IoErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    let entries = names.iter().filter_map(|name| name.split_once('.'));
    let own = entries.filter(|(folder, _)| folders.contains(folder));
    Ok(own
        .map(|(folder, name)| data_dir.join(folder).join(name))
        .collect())
}

async fn has_content(io: &IoHandle, path: &Path) -> Result<bool, IoError> {
    let file = match io.open(path, OpenMode::READ).await {
        Err(error) if error.kind == IoErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let bytes = io.size(file).await;
    io.close(file).await?;
    Ok(bytes? > 0)
}

/// Returns the WAL and shard files that must exist, according to the data directory's inventory, but are absent or
/// empty.
pub async fn missing(io: &IoHandle, data_dir: &Path) -> Result<Vec<PathBuf>, IoError> {
    let mut missing = Vec::new();
    for file in list(io, data_dir).await? {
        if !has_content(io, &file).await? {
            missing.push(file);
        }
    }
    if !missing.is_empty() {
        // Another core of this start may have removed a file together with its entry.
        let still: BTreeSet<PathBuf> = list(io, data_dir).await?.into_iter().collect();
        missing.retain(|file| still.contains(file));
    }
    Ok(missing)
}
