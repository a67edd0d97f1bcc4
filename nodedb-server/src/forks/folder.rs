//! The folder with the data directories of a node's forks.
//!
//! A fork is made in `.NAME.new`, and renamed to `NAME` when it is complete. It is renamed to `.NAME.dropped` before it is
//! deleted. A reset does both, the second first. So after a crash `NAME` is whole, and [`Folder::recover`] finishes the
//! rest. Names of forks have no dot. Other entries of the folder are left alone.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_data::backup::Wanted;
use nodedb_types::{Failure, Result, SqlState};

use super::ffi;
use crate::config::Config;
use crate::data_dir::fork::{FOLDER, is_fork};
use crate::data_dir::{self, io, sync_parent};
use crate::{planted, reserve};

/// The bytes that one call clones. The source's reads and writes of that file wait for the call, and its time grows with the
/// fragments in the range (F4).
const CLONE_BYTES: u64 = 1 << 20;

const UNFINISHED: &str = "new";
const DROPPED: &str = "dropped";

pub(super) struct Folder {
    path: PathBuf,
    is_disk_low: AtomicBool,
}

fn remove_all(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(io("cannot remove", path, &e)),
        _ => Ok(()),
    }
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(|e| io("cannot rename", from, &e))
}

impl Folder {
    pub fn new(config: &Config) -> Folder {
        let path = (config.forks.dir.clone()).unwrap_or_else(|| config.data_dir.join(FOLDER));
        Folder {
            // The host of an embedded node may change its working directory.
            path: std::path::absolute(&path).unwrap_or(path),
            is_disk_low: AtomicBool::new(false),
        }
    }

    /// The data directory of a fork.
    pub fn of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn aside(&self, name: &str, suffix: &str) -> PathBuf {
        self.path.join(format!(".{name}.{suffix}"))
    }

    fn create(&self) -> Result<()> {
        let made = (DirBuilder::new().mode(0o700).recursive(true)).create(&self.path);
        made.map_err(|e| io("cannot create", &self.path, &e))?;
        sync_parent(&self.path)
    }

    /// Creates and locks a folder that the lock of the data directory does not cover. Fails with 55006 if another server
    /// uses it.
    pub fn lock(&self, data_dir: &Path) -> Result<File> {
        self.create()?;
        let [own, data_dir] =
            [&*self.path, data_dir].map(|own| own.canonicalize().unwrap_or_default());
        // The server clears or replaces the other folders there.
        if own.starts_with(&data_dir) && !own.starts_with(data_dir.join(FOLDER)) {
            let message = "fork_dir must be outside of the data directory, or be its folder forks";
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        let lock = File::open(&self.path).map_err(|e| io("cannot open", &self.path, &e))?;
        if lock.try_lock().is_err() {
            let message = "the folder of forks is locked by another server";
            return Err(Failure::new(SqlState::ObjectInUse, message)
                .with_hint("Give each server its own --fork-dir, and restart this server."));
        }
        Ok(lock)
    }

    fn entries(&self) -> Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| {
            entry.map(|own| own.file_name().to_string_lossy().into_owned())
        };
        match fs::read_dir(&self.path).and_then(|all| all.map(name).collect()) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            names => names.map_err(|e| io("cannot read", &self.path, &e)),
        }
    }

    /// Finishes a reset that a crash has interrupted between its renames, and removes all other work in progress. Returns
    /// the names of the forks.
    pub fn recover(&self) -> Result<Vec<String>> {
        for entry in self.entries()? {
            let parts = entry.strip_prefix('.').and_then(|own| own.split_once('.'));
            let Some((name, UNFINISHED | DROPPED)) = parts else {
                continue;
            };
            let (new, dropped) = (self.aside(name, UNFINISHED), self.aside(name, DROPPED));
            if is_fork(&new) && dropped.exists() && !self.of(name).exists() {
                rename(&new, &self.of(name))?;
            }
            self.remove_aside(name)?;
        }
        let mut names = self.entries()?;
        names.retain(|name| !name.contains('.') && is_fork(&self.of(name)));
        Ok(names)
    }

    /// Makes the renames of a fork durable. It is a step of its own, because they have taken effect even if it fails.
    pub fn sync(&self, name: &str) -> Result<()> {
        planted::fail_at("fork_syncing")?;
        sync_parent(&self.of(name))
    }

    /// Removes what work on a fork has left beside its directory.
    pub fn remove_aside(&self, name: &str) -> Result<()> {
        if self.aside(name, DROPPED).exists() {
            // A crash must not give the fork's name back to a directory that is partly deleted.
            self.sync(name)?;
        }
        remove_all(&self.aside(name, UNFINISHED))?;
        remove_all(&self.aside(name, DROPPED))
    }

    /// Returns the path at which a fork is made. Nothing is there yet.
    pub fn prepare(&self, name: &str) -> Result<PathBuf> {
        self.create()?;
        self.remove_aside(name)?;
        Ok(self.aside(name, UNFINISHED))
    }

    /// Makes the complete copy at the path of [`Folder::prepare`] the directory of the fork. An earlier directory stays until
    /// [`Folder::remove_aside`]. [`Folder::sync`] must follow.
    pub fn install(&self, name: &str) -> Result<()> {
        self.retire(name)?;
        let (path, dropped) = (self.of(name), self.aside(name, DROPPED));
        if dropped.exists() {
            planted::exit_at("fork_swapping");
        }
        rename(&self.aside(name, UNFINISHED), &path).inspect_err(|_| {
            // A failed reset keeps the old fork. Without one there is nothing to rename.
            let _ = fs::rename(&dropped, &path);
        })
    }

    /// Takes a fork's directory out of use, if it exists. Fails with 55006 if a process has it open.
    pub fn retire(&self, name: &str) -> Result<()> {
        let path = self.of(name);
        if !path.exists() {
            return Ok(());
        }
        let _lock = data_dir::lock(&path)?;
        rename(&path, &self.aside(name, DROPPED))
    }

    /// Fails with 53100 once the folder's disk has less free space than a default reserve, and until it has twice as much
    /// again. The rest is left to the source.
    pub fn check_space(&self) -> Result<()> {
        let Ok(disk) = rustix::fs::statvfs(&self.path) else {
            return Ok(());
        };
        let reserves = 1 + u64::from(self.is_disk_low.load(Ordering::Relaxed));
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let is_low = free_bytes < reserves * reserve::default_bytes(&self.path);
        self.is_disk_low.store(is_low, Ordering::Relaxed);
        if is_low {
            let message = "the disk has too little free space for forks";
            return Err(Failure::new(SqlState::DiskFull, message)
                .with_hint("Drop some forks, or free other disk space."));
        }
        Ok(())
    }

    /// Fails with 53100 if a copy of so many bytes would make the disk low, and so stop all forks, or if it exceeds a role's
    /// share (B2). `own_bytes` is what was copied for the forks of that role, and `None` for a superuser.
    pub fn check_room(&self, bytes: u64, own_bytes: Option<u64>) -> Result<()> {
        let Ok(disk) = rustix::fs::statvfs(&self.path) else {
            return Ok(());
        };
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let free = free_bytes.saturating_sub(reserve::default_bytes(&self.path));
        // Half of what it could get. The rest is for the tables of the source.
        let room = own_bytes.map_or(free, |own| free.saturating_sub(own) / 2);
        if bytes <= room {
            return Ok(());
        }
        let (needed, room) = (bytes.div_ceil(1 << 20), room >> 20);
        let message = "the disk has too little free space for this fork";
        Err(Failure::new(SqlState::DiskFull, message)
            .with_detail(format!(
                "The copy needs {needed} MB, and may take {room} MB."
            ))
            .with_hint("Drop some forks, or free other disk space."))
    }
}

/// Returns the space that the file `shard` and the others in its folder take. It leaves out what cannot be read.
pub(super) fn store_bytes(shard: &Path) -> u64 {
    let entries = shard.parent().and_then(|store| fs::read_dir(store).ok());
    let files = entries.into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.blocks() * 512))
        .sum()
}

/// Makes the empty file `to` share the blocks of `from`, up to `size`. Returns the length of the beginning that is shared.
///
/// It works on the stored bytes. Those of an encrypted file stay valid, because its name and its offsets are the same.
pub(super) fn share_blocks(from: &Path, to: &Path, size: u64, wanted: Wanted<'_>) -> Result<u64> {
    let source = File::open(from).map_err(|e| io("cannot open", from, &e))?;
    // A range of holes may leave the length as it is.
    let target = (OpenOptions::new().write(true).open(to))
        .and_then(|file| file.set_len(size).map(|()| file))
        .map_err(|e| io("cannot write", to, &e))?;
    planted::exit_at("fork_cloning");
    let mut shared = 0;
    while shared < size {
        wanted()?;
        let bytes = CLONE_BYTES.min(size - shared);
        // The caller copies the rest, and so meets any failure that is not about cloning.
        if !ffi::clone_range(&source, &target, shared, bytes) {
            break;
        }
        shared += bytes;
    }
    Ok(shared)
}

/// Gives `to` the downloaded models in the folder `from`, because a fork downloads nothing. Their files never change, so they
/// are linked where that is possible.
pub(super) fn link_models(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_file() {
        return fs::hard_link(from, to).or_else(|_| {
            fs::copy(from, to)?;
            File::open(to)?.sync_all()
        });
    }
    if from.is_dir() {
        nodedb_files::modes::create_folders(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            // A download that is not complete has such a name.
            if !name.as_encoded_bytes().starts_with(b".") {
                link_models(&from.join(&name), &to.join(&name))?;
            }
        }
        File::open(to)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nodedb_testing::TempDir;

    use super::*;

    #[test]
    fn a_copy_that_cannot_fit_is_refused() {
        let root = TempDir::new("fork-room");
        let mut config = Config::default();
        config.forks.dir = Some(root.0.clone());
        for name in ["a", "b"] {
            fs::write(root.0.join(name), nodedb_encryption::random::<8192>()).unwrap();
        }
        let (folder, bytes) = (Folder::new(&config), store_bytes(&root.0.join("a")));
        assert!(bytes >= 2 * 8192, "{bytes}");
        folder.check_room(bytes, Some(0)).unwrap();
        for (bytes, own_bytes) in [(1 << 60, None), (bytes, Some(1 << 60))] {
            let refused = folder.check_room(bytes, own_bytes).unwrap_err();
            assert_eq!(refused.code(), SqlState::DiskFull);
        }
    }

    #[test]
    fn a_crash_leaves_whole_forks_and_foreign_entries() {
        let root = TempDir::new("fork-folder");
        let mut config = Config::default();
        config.forks.dir = Some(root.0.clone());
        let folder = Folder::new(&config);
        for (entry, content) in [
            // A creation, before and after its record.
            (".a.new", None),
            (".b.new", Some("new")),
            // A reset before, between and after its renames.
            ("c", Some("old")),
            (".c.new", Some("new")),
            (".d.dropped", Some("old")),
            (".d.new", Some("new")),
            (".e.dropped", Some("old")),
            ("e", Some("new")),
            // A drop, and what is not the server's.
            (".f.dropped", Some("old")),
            ("g", None),
            (".h.other", Some("old")),
        ] {
            let path = root.0.join(entry);
            fs::create_dir(&path).unwrap();
            if let Some(content) = content {
                fs::write(path.join(data_dir::fork::NAME), content).unwrap();
            }
        }
        let sorted = |mut names: Vec<String>| {
            names.sort();
            names.join(" ")
        };
        assert_eq!(sorted(folder.recover().unwrap()), "c d e");
        assert_eq!(sorted(folder.entries().unwrap()), ".h.other c d e g");
        let content = |name| fs::read_to_string(folder.of(name).join(data_dir::fork::NAME));
        let contents = ["c", "d", "e"].map(|name| content(name).unwrap());
        assert_eq!(contents, ["old", "new", "new"]);
    }
}
