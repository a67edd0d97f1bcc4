//! Makes a stopped node or a restored data directory a lost Raft group again.

use std::fs::File;
use std::path::Path;

use nodedb_cluster::admin::{self, Founding};
use nodedb_cluster::{GroupId, Incarnation};
use nodedb_data::core::run::IoChoice;
use nodedb_data::salvage::catalog_rows;
use nodedb_transaction::catalog::directory::{Entry, is_entry};
use nodedb_transaction::catalog::split::Stage;
use nodedb_transaction::catalog::system;
use nodedb_types::row::RowView;
use nodedb_types::{Failure, Result, SqlState, Value};

use crate::backup::undone;
use crate::data_dir::key::{DirectoryKey, Key, Secret, data_key};
use crate::data_dir::{self, Manifest, with_io};

fn refused(message: String) -> Failure {
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// A locked data directory with the data of a lost group.
struct Survivor<'a> {
    path: &'a Path,
    key: Option<DirectoryKey>,
    cluster: u64,
    /// The group and the generation that have written the data.
    group: Incarnation,
    node: u64,
    _lock: File,
}

/// Reads the directory of groups from a stopped data directory, without changing it.
fn stored_entries(path: &Path, manifest: &Manifest, key: Option<&Key>) -> Result<Vec<Entry>> {
    let directory = manifest.directory(path, admin::is_member(path))?;
    let rows = with_io(IoChoice::Threads, key, async |io| {
        catalog_rows(io, &directory, manifest.space(), system::NAMESPACES).await
    })?;
    let (types, mut entries) = (system::collection(system::NAMESPACES).types(), Vec::new());
    for row in rows {
        let row = RowView::new(&row)?.to_values(&types)?;
        if matches!(row.first(), Some(Value::Int8(key)) if is_entry(*key)) {
            entries.push(Entry::read(&row)?);
        }
    }
    Ok(entries)
}

/// Fails with 55000 if a stopped node belongs to a cluster of several groups, which [`super::recover`] would leave for good.
pub fn check_single_group(data_dir: &Path, key: Option<&DirectoryKey>) -> Result<()> {
    let group = admin::group(data_dir, data_key(key))?;
    let opened = data_dir::open_stopped(data_dir, key);
    let entries =
        opened.and_then(|(manifest, _lock)| stored_entries(data_dir, &manifest, data_key(key)));
    // Damage must not prevent a recovery, and that reports a running or an empty node itself.
    let entries = entries.unwrap_or_default();
    let is_other = |entry: &Entry| matches!(entry, Entry::Group(own) if own.id != 0);
    if group == 0 && !entries.iter().any(is_other) {
        return Ok(());
    }
    let message = format!("this node belongs to group {group} of a cluster with several groups");
    Err(refused(message).with_hint(
        "Put it back with --join, or with --keep-groups if all groups are lost. With --leave it leaves the cluster for good.",
    ))
}

/// Reads from a restored data directory which cluster and group have written it, without changing it. The source of a split
/// that is done also has the data of the new group, and counts as that if it is `expected`.
fn stored_group(
    path: &Path,
    manifest: &Manifest,
    key: Option<&Key>,
    expected: Option<GroupId>,
) -> Result<(u64, Incarnation)> {
    let (mut head, mut founded) = (None, None);
    for entry in stored_entries(path, manifest, key)? {
        match entry {
            Entry::Head(own) => head = Some(own),
            Entry::Split(own) if own.stage == Stage::Done => founded = own.group,
            _ => {}
        }
    }
    let head = head.ok_or_else(|| {
        refused(format!("{} has no directory of groups", path.display()))
            .with_detail("Its backup is from before the cluster had several groups, or it was started alone.")
            .with_hint("Restore a later moment, and do not start it before this command.")
    })?;
    let (group, generation) = match founded {
        Some(new) if founded == expected && new != head.group => (new, 0),
        _ => (head.group, head.generation),
    };
    Ok((head.cluster, Incarnation { group, generation }))
}

impl<'a> Survivor<'a> {
    /// Fails with 55000 unless the data is that of a group, and of `expected` if that is given.
    fn open(path: &'a Path, secret: Option<&Secret>, expected: Option<GroupId>) -> Result<Self> {
        let key = DirectoryKey::unlock(path, secret)?;
        let (manifest, lock) = data_dir::open_stopped(path, key.as_ref())?;
        let (cluster, group, node) = if admin::is_member(path) {
            let key = data_key(key.as_ref());
            let (cluster, node) = (admin::cluster_id(path, key)?, admin::node_id(path, key)?);
            (cluster, admin::incarnation(path, key)?, node)
        } else {
            let (cluster, group) = stored_group(path, &manifest, data_key(key.as_ref()), expected)?;
            (cluster, group, 1)
        };
        if let Some(expected) = expected.filter(|expected| *expected != group.group) {
            return Err(refused(format!(
                "{} has the data of group {}, not of group {expected}",
                path.display(),
                group.group
            )));
        }
        Ok(Survivor {
            path,
            key,
            cluster,
            group,
            node,
            _lock: lock,
        })
    }

    fn key(&self) -> Option<&Key> {
        data_key(self.key.as_ref())
    }

    fn found(&self, founding: Founding) -> Result<()> {
        let was_member = admin::is_member(self.path);
        admin::found(self.path, self.key(), founding)?;
        if was_member {
            // The other nodes may have had later commits.
            undone::note(self.path, undone::END_OF_LOG)?;
        }
        Ok(())
    }
}

/// Makes a stopped node or a restored data directory the only node of its lost group, and returns that group. `contact` has
/// the address of a node of another group, and the join token. Fails with 55000 if the data is not that of `group`, or of
/// that cluster.
pub fn replace_group(
    data_dir: &Path,
    secret: Option<&Secret>,
    contact: (&str, &str),
    group: Option<GroupId>,
) -> Result<GroupId> {
    let survivor = Survivor::open(data_dir, secret, group)?;
    if admin::cluster_of_token(contact.1).is_some_and(|cluster| cluster != survivor.cluster) {
        return Err(refused(format!(
            "{} belongs to a different cluster than the join token",
            data_dir.display()
        )));
    }
    let before = survivor.group;
    loop {
        let founding = admin::replace_group(contact, before.group, survivor.node)?;
        // A rebuilt group 0 may not know of the generation that has written the data. It counts up with each request.
        if before.group == 0 || founding.generation() > before.generation {
            return survivor.found(founding).map(|()| before.group);
        }
    }
}

/// Makes a stopped node or a restored data directory of group 0 the first node of its cluster again, after all other groups
/// are lost too. It keeps the directory and gets new keys. Returns the join token, with which [`replace_group`] puts the
/// other groups back.
pub fn rebuild(data_dir: &Path, secret: Option<&Secret>) -> Result<String> {
    let survivor = Survivor::open(data_dir, secret, Some(0))?;
    let (cluster, generation) = (survivor.cluster, survivor.group.generation + 1);
    let founding = Founding::without_other_groups(cluster, generation, survivor.node)?;
    survivor.found(founding)?;
    admin::token(data_dir, survivor.key())
}
