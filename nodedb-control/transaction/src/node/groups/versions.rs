//! How the leader of group 0 numbers the directory, and waits for the other groups (G4).
//!
//! A version is the published catalog together with the [`Holds`] of that moment. Its number is a commit timestamp, so it
//! also rises across leaders, and no transaction has to write it.
//!
//! A transaction that needs another group takes a [`Hold`], waits until that group has committed a version with it, and
//! then sends its request. The first later version without the hold shows the transaction's outcome. So the other group
//! can finish or undo its part without the transaction, also after a change of either leader (G7).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nodedb_bridge::runtime;
use nodedb_types::{DatabaseId, Failure, Result, RoleId, SqlState};
use tokio::sync::Notify;

use super::messages::{DirectoryCopy, Health, Row};
use super::{locked, no_answer};
use crate::catalog::Snapshot;
use crate::catalog::directory::{GroupId, Holds};
use crate::node::{Node, Worker};

/// How long a change waits for the other groups.
const WAIT_NS_MAX: u64 = 5_000_000_000;
/// How long a poll waits for a new version.
const POLL_NS_MAX: u64 = 1_000_000_000;
/// A group that has not polled for so long does not answer.
pub const SILENCE_MAX: Duration = Duration::from_secs(4);

/// A role or a database that a transaction works on together with other groups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Held {
    Role(RoleId),
    Database(DatabaseId),
}

/// A version of the directory.
pub struct Version {
    pub number: u64,
    /// Only its roles, databases and directory are used.
    pub catalog: Snapshot,
    holds: Holds,
}

#[derive(Default)]
struct Source {
    held: Vec<Held>,
    newest: Option<Arc<Version>>,
    reports: BTreeMap<GroupId, (Health, Instant)>,
    /// The version that each group has got last. The next copy has only the rows that differ from it.
    sent: BTreeMap<GroupId, Arc<Version>>,
}

/// The versions of the directory, and which group has which.
#[derive(Default)]
pub struct Versions {
    source: Mutex<Source>,
    changed: Notify,
    reported: Notify,
}

impl Versions {
    /// The number of the last version that was made.
    pub fn issued(&self) -> u64 {
        (locked(&self.source).newest.as_ref()).map_or(0, |own| own.number)
    }

    /// The last report of a group, unless it has been silent since.
    pub fn health(&self, group: GroupId) -> Option<Health> {
        let source = locked(&self.source);
        let (health, at) = source.reports.get(&group)?;
        (at.elapsed() < SILENCE_MAX).then(|| health.clone())
    }

    /// Whether a group has committed this version or a later one.
    pub fn has_reached(&self, group: GroupId, version: u64) -> bool {
        let source = locked(&self.source);
        (source.reports.get(&group)).is_some_and(|(health, _)| health.version >= version)
    }

    pub fn note_report(&self, health: Health) {
        let report = (health.group, (health, Instant::now()));
        locked(&self.source).reports.extend([report]);
        self.reported.notify_waiters();
    }

    /// Forgets a group that was removed or replaced.
    pub fn forget(&self, group: GroupId) {
        let mut source = locked(&self.source);
        source.reports.remove(&group);
        source.sent.remove(&group);
    }

    /// Makes the waiting polls look for a new version.
    pub fn wake(&self) {
        self.changed.notify_waiters();
    }
}

/// Returns the present version. Fails with 57P03 unless this node leads: it could not tell the outcome of a commit.
pub fn newest(node: &Node) -> Result<Arc<Version>> {
    // The catalog is loaded under this lock. A hold ends after its transaction is published, so a version without the hold
    // has the change.
    let mut source = locked(&node.groups.versions.source);
    let (catalog, mut holds) = (node.catalogs.shared(), Holds::default());
    if !node.cluster().is_some_and(|own| own.is_leading()) {
        return Err(no_answer(0));
    }
    for held in &source.held {
        match held {
            Held::Role(id) => holds.roles.insert(id.0),
            Held::Database(id) => holds.databases.insert(id.0),
        };
    }
    let is_current = |own: &&Arc<Version>| own.catalog.shares_with(&catalog) && own.holds == holds;
    if let Some(known) = source.newest.as_ref().filter(is_current) {
        return Ok(known.clone());
    }
    let version = Version {
        number: node.clock.next().0,
        catalog: catalog.empty_beside(DatabaseId::DEFAULT),
        holds,
    };
    node.groups.versions.wake();
    Ok(source.newest.insert(Arc::new(version)).clone())
}

/// Encodes the directory of a catalog. The rows that are as in `known` are left out.
pub fn copy_of(catalog: &Snapshot, known: Option<&Snapshot>) -> Result<DirectoryCopy> {
    let directory = catalog.directory();
    let head = directory.head.clone().unwrap_or_default();
    let mut copy = DirectoryCopy {
        version: head.version,
        dropped: directory.dropped.iter().map(|id| id.0).collect(),
        groups: directory.groups.values().cloned().collect(),
        last_group: head.last_group,
        holds: head.holds,
        salt_seed: head.salt_seed,
        ..DirectoryCopy::default()
    };
    for role in catalog.all_roles() {
        if !role.id.is_predefined() {
            let old = known.and_then(|own| own.role_by_id(role.id));
            let is_new = old.is_none_or(|old| !Arc::ptr_eq(&old, &role));
            let row = is_new.then(|| Row::of_role(&role)).transpose()?;
            copy.roles.push((role.id.0, row));
        }
    }
    for database in catalog.all_databases() {
        let old = known.and_then(|own| own.database_by_id(database.id));
        let is_new = old.is_none_or(|old| !Arc::ptr_eq(old, database));
        let row = is_new.then(|| Row::of_database(database)).transpose()?;
        let group = directory.placement(database.id).group;
        copy.databases.push((database.id.0, group, row));
    }
    Ok(copy)
}

/// Waits a moment for a later version than the one that a group has, and returns it.
pub async fn next_copy(worker: &Worker, group: GroupId, has: u64) -> Result<Option<DirectoryCopy>> {
    let (node, runtime) = (&worker.node, &*worker.runtime);
    let (versions, end) = (&node.groups.versions, runtime.now_ns() + POLL_NS_MAX);
    loop {
        let changed = versions.changed.notified();
        let version = newest(node)?;
        if version.number > has {
            let sent = locked(&versions.source).sent.insert(group, version.clone());
            let known = sent.filter(|sent| sent.number == has);
            return Ok(Some(DirectoryCopy {
                version: version.number,
                holds: version.holds.clone(),
                ..copy_of(&version.catalog, known.as_ref().map(|own| &own.catalog))?
            }));
        }
        if runtime::until(runtime, Some(end), changed).await.is_none() {
            return Ok(None);
        }
    }
}

/// The groups other than group 0 that may have a copy of the directory.
pub fn started(catalog: &Snapshot) -> Vec<GroupId> {
    let all = catalog.directory().groups.values();
    let others = all.filter(|group| group.id != 0 && group.is_started);
    others.map(|group| group.id).collect()
}

/// Waits up to 5 seconds until these groups have committed the present version. Returns those that have not.
pub async fn wait_for(worker: &Worker, mut groups: Vec<GroupId>) -> Vec<GroupId> {
    let (versions, runtime) = (&worker.node.groups.versions, &*worker.runtime);
    let end = runtime.now_ns() + WAIT_NS_MAX;
    let Ok(version) = newest(&worker.node) else {
        return groups;
    };
    loop {
        let reported = versions.reported.notified();
        groups.retain(|group| !versions.has_reached(*group, version.number));
        if groups.is_empty() || runtime::until(runtime, Some(end), reported).await.is_none() {
            return groups;
        }
    }
}

/// Keeps a role or a database in the [`Holds`] of every version until it is dropped.
struct Hold(Arc<Node>, Held);

impl Drop for Hold {
    fn drop(&mut self) {
        let versions = &self.0.groups.versions;
        let mut source = locked(&versions.source);
        if let Some(at) = source.held.iter().position(|held| *held == self.1) {
            source.held.swap_remove(at);
        }
        versions.wake();
    }
}

/// What a transaction of group 0 has done to the directory.
#[derive(Default)]
pub struct DirectoryWork {
    is_changed: Cell<bool>,
    holds: RefCell<Vec<Hold>>,
}

impl DirectoryWork {
    pub fn note_change(&self) {
        self.is_changed.set(true);
    }

    /// Whether [`DirectoryWork::acknowledge`] has anything to do.
    pub fn is_pending(&self) -> bool {
        self.is_changed.get()
    }

    /// Holds a role or a database until the transaction has ended, and waits until `groups` know that. Fails with 57P03 if
    /// one does not answer.
    pub async fn hold(&self, worker: &Worker, held: Held, groups: Vec<GroupId>) -> Result<()> {
        let node = &worker.node;
        locked(&node.groups.versions.source).held.push(held);
        self.holds.borrow_mut().push(Hold(node.clone(), held));
        let missing = wait_for(worker, groups).await;
        missing
            .first()
            .map_or(Ok(()), |group| Err(no_answer(*group)))
    }

    /// Ends the holds of a transaction that is rolled back, and waits until the groups that answer know that.
    pub async fn cancel(&self, worker: &Worker) {
        if !self.holds.take().is_empty() {
            let mut groups = started(&worker.node.catalogs.shared());
            groups.retain(|group| worker.node.groups.versions.health(*group).is_some());
            wait_for(worker, groups).await;
        }
    }

    /// Waits until all groups have the changes of a transaction that is committed and published. Returns a warning that
    /// names the groups that lack them after 5 seconds.
    pub async fn acknowledge(&self, worker: &Worker) -> Option<Failure> {
        self.holds.take();
        if !self.is_changed.take() {
            return None;
        }
        let groups = started(&worker.node.catalogs.shared());
        if groups.is_empty() {
            return None;
        }
        let missing = wait_for(worker, groups).await;
        let names = Vec::from_iter(missing.iter().map(ToString::to_string)).join(", ");
        let message = match missing.len() {
            0 => return None,
            1 => format!("the change is committed, but group {names} does not have it yet"),
            _ => format!("the change is committed, but groups {names} do not have it yet"),
        };
        Some(Failure::new(SqlState::Warning, message).with_detail(
            "Until a group has the change, it accepts the earlier passwords, tokens and privileges.",
        ))
    }
}
