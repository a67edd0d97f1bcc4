//! The modes of the files and folders that the server and `ndb` create. By default only their owner can use them, as in the
//! data directory.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

const FILE: u32 = 0o600;
const FOLDER: u32 = 0o700;
/// The mode of a new folder above a tablespace. Others can pass through it, so that `group_read` works whenever it is set.
const PASSAGE: u32 = 0o711;
/// The folders that belong to a tablespace: its own, a writer's and a file set's.
const TABLESPACE_LEVELS: usize = 3;
const GROUP_READS: u32 = 0o040;
const GROUP_ENTERS: u32 = 0o050;
/// With this bit, a folder gives its group to new files. The operator sets it.
const SET_GROUP: u32 = 0o2000;

/// Returns the options for writing a file, which is private if it is new.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(FILE);
    options
}

/// Creates a private file, or empties an existing one.
pub fn create_file(path: &Path) -> io::Result<File> {
    private_file().create(true).truncate(true).open(path)
}

/// Creates a private folder and the missing ones above it.
pub fn create_folders(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(FOLDER).recursive(true).create(path)
}

fn mode_of(path: &Path) -> io::Result<u32> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o7777)
}

/// Creates the folder of a file set and the missing ones above it, and makes the new names durable. With `group_reads`, the
/// group can enter the new folders, whatever the umask is.
pub(crate) fn create_durably(path: &Path, group_reads: bool) -> io::Result<()> {
    create_level(path, 0, group_reads)
}

/// Creates the folder that is `level` folders above that of a file set.
fn create_level(path: &Path, level: usize, group_reads: bool) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else {
        return Ok(());
    };
    create_level(parent, level + 1, group_reads)?;
    create_folders(path)?;
    if level >= TABLESPACE_LEVELS {
        fs::set_permissions(path, Permissions::from_mode(mode_of(path)? | PASSAGE))?;
    } else if group_reads {
        let_group_enter(path)?;
    }
    File::open(parent)?.sync_all()
}

pub(crate) fn let_group_enter(folder: &Path) -> io::Result<()> {
    match mode_of(folder)? {
        mode if mode & GROUP_ENTERS == GROUP_ENTERS => Ok(()),
        mode => fs::set_permissions(folder, Permissions::from_mode(mode | GROUP_ENTERS)),
    }
}

/// Lets the group read a new file if it can read the file's folder.
pub(crate) fn follow_folder(file: &File, folder: &Path) -> io::Result<()> {
    if mode_of(folder)? & GROUP_READS == 0 {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(FILE | GROUP_READS))
}

/// Gives a folder and its files their modes. The folder is last, so one that has its mode is not read.
pub(crate) fn apply(folder: &Path, group_reads: bool) -> io::Result<()> {
    let (old, shared) = (mode_of(folder)?, if group_reads { GROUP_ENTERS } else { 0 });
    let new = old & SET_GROUP | FOLDER | shared;
    if old == new {
        return Ok(());
    }
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::set_permissions(
                entry.path(),
                Permissions::from_mode(FILE | shared & GROUP_READS),
            )?;
        }
    }
    fs::set_permissions(folder, Permissions::from_mode(new))
}
