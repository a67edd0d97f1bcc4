//! The file `url` of a data directory, which tells `ndb` where the server of that directory listens.
//!
//! The server holds a lock on the file. So the file of a killed server is recognized, and is ignored.

use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};

const NAME: &str = "url";

/// The published URL of a running server. Dropping it removes the file.
pub(crate) struct Served {
    path: PathBuf,
    _locked: File,
}

impl Served {
    /// Publishes a URL. Returns `None` if that fails, because a full disk must not prevent a start.
    pub fn publish(data_dir: &Path, url: &str) -> Option<Served> {
        let path = data_dir.join(NAME);
        let mut file = nodedb_files::modes::create_file(&path).ok()?;
        file.write_all(url.as_bytes()).ok()?;
        file.try_lock().ok()?;
        Some(Served {
            path,
            _locked: file,
        })
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        // A file that is left has no lock.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the URL of the server that has a data directory open, if there is one.
pub fn url(data_dir: &Path) -> Option<String> {
    let file = File::open(data_dir.join(NAME)).ok()?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => std::io::read_to_string(file).ok(),
        _ => None,
    }
}
