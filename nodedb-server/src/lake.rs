//! Gives the ledger of file sets what only the host knows.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use nodedb_bridge::clock::Snapshots;
use nodedb_transaction::catalog::file_set::Entry;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::ledger::Setup;
use nodedb_transaction::node::space::Copied;
use nodedb_types::Result;

use crate::backup::Copies;
use crate::config::Config;
use crate::data_dir::{DataDir, birth, io, replace_file};

/// The file in which a node of a cluster stores the [`birth`] of its data directory.
const BIRTH: &str = "birth";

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

/// Tells a node of a cluster whether its data directory is a copy. A copy has the cluster's id too, so the writer's id does not
/// show that.
pub(crate) fn detect_copy(node: &Node, dir: &Path) -> Result<()> {
    let (text, path) = (format!("{}\n", birth(dir)?), dir.join(BIRTH));
    let (own, dir) = (text.clone(), dir.to_owned());
    let store = move || replace_file(&dir, BIRTH, own.as_bytes());
    match std::fs::read(&path) {
        Ok(stored) if stored == text.as_bytes() => {}
        Ok(_) => {
            let copied = || Copied {
                is_handled: false.into(),
                note_handled: Box::new(store),
            };
            node.space.copied.get_or_init(copied);
        }
        // A full disk must not prevent the start. The next one tries again.
        Err(error) if error.kind() == ErrorKind::NotFound => drop(store()),
        Err(error) => return Err(io("cannot read", &path, &error)),
    }
    Ok(())
}

/// Lets the ledger of a node ask which moments its backups and copies may have.
pub(crate) fn connect_copies(node: &Node, copies: Arc<Copies>) {
    let test = move |entry: &Entry| copies.may_have(entry.begun, entry.released);
    node.ledger.may_be_copied.get_or_init(|| Box::new(test));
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
