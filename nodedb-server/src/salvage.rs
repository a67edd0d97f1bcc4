//! Makes a data directory of the readable rows of a damaged one. `nodedb_data::salvage` does the copying.

use std::path::Path;

use nodedb_data::core::run::IoChoice;
use nodedb_data::salvage::{self, Directory};
pub use nodedb_data::salvage::{Losses, LostRows};
use nodedb_types::Result;

use crate::data_dir::{self, Manifest, with_io};

/// Copies what can be read of the stopped data directory `from` into the new directory `to`, and returns what is lost. The
/// copy holds its background jobs, as a restored backup does.
///
/// Fails with 55006 if a server uses `from`, and with XX001 if its file `manifest` is damaged.
pub fn copy_readable(from: &Path, to: &Path) -> Result<Losses> {
    let (stored, _source_lock) = data_dir::open_stopped(from)?;
    let _lock = data_dir::open_empty(to)?;
    let from = Directory {
        path: from,
        database: stored.database_id()?,
    };
    let to = Directory {
        path: to,
        database: data_dir::random_word()?,
    };
    let mut losses = with_io(IoChoice::Threads, async |io| {
        salvage::salvage(io, from, to, stored.space(), stored.shards).await
    })?;
    // A cluster acknowledges a commit before it is in a WAL (R1).
    if crate::cluster::is_member(from.path) {
        let what = "the newest commits, which may be only in the Raft log or on other nodes";
        losses.unknown.push(what.to_owned());
    }
    let manifest = Manifest {
        database: format!("{:016x}", to.database),
        restored: true,
        ..stored
    };
    data_dir::write_manifest(to.path, &manifest)?;
    Ok(losses)
}
