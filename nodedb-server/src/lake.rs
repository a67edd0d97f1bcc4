//! Gives the ledger of file sets what only the host knows.

use std::sync::Arc;

use nodedb_bridge::clock::Snapshots;
use nodedb_transaction::node::ledger::Setup;
use nodedb_types::Result;

use crate::config::Config;
use crate::data_dir::{DataDir, birth};

/// Returns the id under which a node writes folders in tablespaces. It deletes no others (O4).
///
/// A restore gives the database another id. A copied directory has the same one, so the id also depends on what a copy lacks:
/// the id of the cluster, or on a single server the time at which the directory was created.
fn writer_id(data_dir: &DataDir, is_replica: bool) -> Result<u64> {
    /// It is odd, so different places give different products.
    const MIXER: u64 = 0x9e37_79b9_7f4a_7c15;
    let path = &data_dir.path;
    let place = if is_replica {
        nodedb_cluster::admin::cluster_id(path, data_dir.data_key())?
    } else {
        birth(path)?
    };
    Ok(data_dir.manifest.database_id()? ^ place.wrapping_mul(MIXER))
}

/// Returns the setup for the ledger of a new node.
pub(crate) fn ledger(
    config: &Config,
    data_dir: &DataDir,
    snapshots: &Arc<Snapshots>,
    is_replica: bool,
) -> Result<Setup> {
    let backups = config.backups.clone();
    let archive_keep = move || {
        let keep = *backups.archive_keep.get();
        let seconds = keep.map_or(u64::MAX, |keep| keep.as_secs());
        backups.archive.is_some().then_some(seconds)
    };
    Ok(Setup {
        writer: writer_id(data_dir, is_replica)?,
        snapshots: snapshots.clone(),
        archive_keep: Box::new(archive_keep),
        is_encrypted: data_dir.data_key().is_some(),
        ignores_keep: crate::planted::ignores_keep(),
        reuses_stale_copies: crate::planted::reuses_stale_copies(),
    })
}
