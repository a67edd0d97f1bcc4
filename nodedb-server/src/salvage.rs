//! Makes a data directory of the readable rows of a damaged one, or lets it start with its loss. `nodedb_data::salvage` does
//! the work.

use std::path::Path;

use nodedb_cluster::LogTail;
use nodedb_data::core::run::IoChoice;
use nodedb_data::salvage;
use nodedb_data::salvage::accept::Plan;
pub use nodedb_data::salvage::{Losses, LostRows};
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use crate::data_dir::key::{self, DirectoryKey, data_key};
use crate::data_dir::{self, Manifest, with_io};

/// Copies what can be read of the stopped data directory `from` into the new directory `to`, and returns what is lost. The
/// copy holds its background jobs, as a restored backup does. It is encrypted with `key`, as `from` is.
///
/// Fails with 55006 if a server uses `from`, and with XX001 if its file `manifest` is damaged.
pub fn copy_readable(from: &Path, to: &Path, key: Option<&DirectoryKey>) -> Result<Losses> {
    let (stored, _source_lock) = data_dir::open_stopped(from, key)?;
    let _lock = data_dir::open_empty(to)?;
    let from = stored.directory(from, crate::cluster::is_member(from))?;
    let manifest = Manifest {
        database: format!("{:016x}", data_dir::random_word()?),
        restored: true,
        ..stored
    };
    let to = manifest.directory(to, false)?;
    let raft = from.path.join(nodedb_cluster::FOLDER);
    let (mut tail, mut unknown) = (LogTail::default(), None);
    // A cluster acknowledges a commit before it is in a WAL (R1).
    if from.is_replica {
        unknown = Some(match LogTail::open(&raft, data_key(key)) {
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
    let mut losses = with_io(IoChoice::Threads, data_key(key), async |io| {
        salvage::salvage(io, &from, &replicated, &to, manifest.space()).await
    })?;
    losses.unknown.extend(unknown);
    key::prepare(&to.path, key)?;
    data_dir::write_manifest(&to.path, &manifest)?;
    Ok(losses)
}

/// What a data directory has lost.
pub struct Loss {
    /// The problems for which a start is refused. Without any, nothing is changed.
    pub problems: Vec<String>,
    /// The last commit that is kept. `None` if no commit is known to be lost.
    pub until: Option<CommitTs>,
}

/// Finds out how the stopped data directory `dir` can start without what it has lost. With `applies`, changes it so.
///
/// Fails with XX001 if no consistent database would remain, and with 55000 for a node of a cluster.
pub fn accept_loss(dir: &Path, key: Option<&DirectoryKey>, applies: bool) -> Result<Loss> {
    let (manifest, _lock) = data_dir::open_stopped(dir, key)?;
    if crate::cluster::is_member(dir) {
        let message = format!("{} belongs to a cluster", dir.display());
        return Err(Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
            "Remove this node, wipe its data directory and join it again. If it is the only node, use ndb salvage.",
        ));
    }
    let directory = manifest.directory(dir, false)?;
    with_io(IoChoice::Threads, data_key(key), async |io| {
        let plan = Plan::make(io, directory).await?;
        if applies && !plan.problems().is_empty() {
            // Backups may have the lost records, whose LSNs will be used again.
            crate::backup::forget(dir)?;
            if let Some(until) = plan.until {
                crate::backup::undone::note(dir, until)?;
                crate::backup::losses::add(dir, plan.kept_lsns(io).await?)?;
            }
            plan.apply(io).await?;
        }
        Ok(Loss {
            problems: plan.problems().to_vec(),
            until: plan.until,
        })
    })
}
