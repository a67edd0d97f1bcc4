//! Makes a data directory of the readable rows of a damaged one. `nodedb_data::salvage` does the copying.

use std::path::Path;

use nodedb_cluster::LogTail;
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
    let raft = from.path.join(nodedb_cluster::FOLDER);
    let (mut tail, mut unknown) = (LogTail::default(), None);
    // A cluster acknowledges a commit before it is in a WAL (R1).
    if crate::cluster::is_member(from.path) {
        unknown = Some(match LogTail::open(&raft) {
            Ok(read) => {
                tail = read;
                "the newest commits, if only other nodes have received them".to_owned()
            }
            Err(error) => format!("the newest commits: cannot use the Raft log: {error}"),
        });
    }
    let replicated = |batch: usize| {
        tail.records(batch)
            .map_err(|error| data_dir::io("cannot read", &raft, &error))
    };
    let mut losses = with_io(IoChoice::Threads, async |io| {
        salvage::salvage(io, from, &replicated, to, stored.space(), stored.shards).await
    })?;
    losses.unknown.extend(unknown);
    let manifest = Manifest {
        database: format!("{:016x}", to.database),
        restored: true,
        ..stored
    };
    data_dir::write_manifest(to.path, &manifest)?;
    Ok(losses)
}
