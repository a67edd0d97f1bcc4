//! What a node knows of the Raft groups of its cluster: where a database is served, and how another group is reached.
//!
//! | file | holds |
//! |---|---|
//! | [`messages`] | the requests between groups |
//! | [`splits`] | what a split needs of its node |
//! | [`versions`] | how group 0 numbers the directory, and waits for the other groups |
//! | `views` | `ndb_groups` and `ndb_databases` |

pub mod messages;
pub mod splits;
pub mod versions;
mod views;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_types::{DatabaseId, Failure, Result, SqlState};

use super::Node;
use crate::catalog::directory::{Directory, Group, GroupId, State};
use crate::catalog::{Published, Snapshot};
pub use messages::{Answer, Health, Message, Sender};
pub(super) use views::{DatabaseTable, GroupTable};

/// Which group serves a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// The group of this node, which may be a follower.
    Here,
    Group(GroupId),
    /// No group does at the moment, as far as this node knows.
    Unavailable,
}

/// How a group is reached.
#[derive(Clone, Debug)]
pub struct Route {
    pub group: GroupId,
    pub generation: u32,
    /// The addresses at which its nodes listen for other nodes.
    pub addresses: Vec<String>,
}

impl Route {
    /// The way from a recovered group 0 to any group that it was told of at its recovery. The transport has these addresses,
    /// and takes the highest number for any group.
    pub fn to_seeds() -> Route {
        Route {
            group: GroupId::MAX,
            generation: 0,
            addresses: Vec::new(),
        }
    }

    pub fn to(group: &Group) -> Route {
        Route {
            group: group.id,
            generation: group.generation,
            addresses: group.nodes.iter().map(|node| node.peer.clone()).collect(),
        }
    }
}

/// What a leader knows of the other groups beside its catalog. It ends with the tenure.
#[derive(Default)]
pub struct Groups {
    pub versions: versions::Versions,
    pub splits: splits::Splits,
    /// Outside of group 0: the state of all groups, as group 0 has last told it.
    told: Mutex<Vec<Health>>,
    /// Outside of group 0: where group 0 has said that it is. The catalog may have only addresses that are gone.
    group_zero: Mutex<Option<Group>>,
    /// The [`Node::routing_catalog`] of the planes that this process had open before.
    pub earlier: OnceLock<Arc<Snapshot>>,
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Groups {
    pub fn note_health(&self, all: Vec<Health>) {
        *locked(&self.told) = all;
    }

    pub fn note_group_zero(&self, group: Group) {
        *locked(&self.group_zero) = Some(group);
    }
}

/// The failure (57P03) of a statement that needs a group which does not answer.
pub fn no_answer(group: GroupId) -> Failure {
    let message = format!("group {group} does not answer");
    Failure::new(SqlState::CannotConnectNow, message)
        .with_hint("The view ndb_groups shows the state of each group.")
}

/// The failure (42704) for the number of a group that the cluster does not have.
pub fn unknown(group: impl std::fmt::Display) -> Failure {
    let message = format!("group {group} does not exist");
    Failure::new(SqlState::UndefinedObject, message)
}

impl Node {
    /// The group of this node with its generation. Both are 0 without a cluster.
    pub fn incarnation(&self) -> (GroupId, u32) {
        self.cluster().map_or((0, 0), |own| own.raft.group())
    }

    /// The Raft group of this node. It is 0 without a cluster.
    pub fn group(&self) -> GroupId {
        self.incarnation().0
    }

    /// Whether this node is known to belong to a cluster with several groups.
    pub fn has_groups(&self) -> bool {
        self.cluster().is_some()
            && (self.group() != 0 || self.routing_catalog().directory().has_groups())
    }

    /// The catalog with which clients are sent to other groups. A leader that has lost its majority reads its catalog again
    /// only after an election. Until then this is the one that it had, which may cost a hop (G2).
    pub fn routing_catalog(&self) -> Arc<Snapshot> {
        let present = self.catalogs.shared();
        let earlier = (self.groups.earlier.get())
            .filter(|own| present.directory().head.is_none() && self.is_own(own.directory()));
        earlier.cloned().unwrap_or(present)
    }

    /// Returns where a client of the database with this name must go, or `None` if this node does not know the name.
    pub fn locate_named(&self, name: &str) -> Option<Location> {
        let catalog = self.routing_catalog();
        Some(self.locate_in(&catalog, catalog.database_named(name).ok()?.id))
    }

    fn is_own(&self, directory: &Directory) -> bool {
        let head = directory.head.as_ref();
        head.map_or((0, 0), |head| (head.group, head.generation)) == self.incarnation()
            && head.is_none_or(|head| !head.is_retired)
    }

    /// Whether the catalog belongs to this node's group. If not, the group is new, recovered or replaced. It then serves
    /// nothing, and its roles must not be trusted.
    pub fn has_directory(&self) -> bool {
        self.is_own(self.catalogs.shared().directory())
    }

    /// Fails with 57P03 unless [`Node::has_directory`], and says why.
    pub fn check_directory(&self) -> Result<()> {
        if self.cluster().is_none() || self.has_directory() {
            return Ok(());
        }
        let (catalog, group) = (self.catalogs.shared(), self.group());
        let message = match &catalog.directory().head {
            Some(head) if head.is_retired && head.generation == self.incarnation().1 => {
                format!("group {group} was removed from its cluster, or has been replaced")
            }
            _ => format!("group {group} has no copy of the directory yet"),
        };
        Err(Failure::new(SqlState::CannotConnectNow, message))
    }

    /// Returns which group serves the clients of a database.
    pub fn locate(&self, database: DatabaseId) -> Location {
        self.locate_in(&self.catalogs.shared(), database)
    }

    fn locate_in(&self, catalog: &Snapshot, database: DatabaseId) -> Location {
        let placement = catalog.directory().placement(database);
        match placement.state {
            _ if !self.is_own(catalog.directory()) => Location::Unavailable,
            State::Open | State::Planned => Location::Here,
            State::Elsewhere | State::Closed if placement.group != self.group() => {
                Location::Group(placement.group)
            }
            _ => Location::Unavailable,
        }
    }

    /// Fails with 57P03 unless this node's group serves the clients of a database (G2).
    pub fn check_served(&self, database: DatabaseId) -> Result<()> {
        let group = match self.locate(database) {
            Location::Here => return Ok(()),
            Location::Group(group) => Some(group),
            Location::Unavailable => None,
        };
        let catalog = self.catalogs.shared();
        let name = catalog.database_by_id(database).map_or("", |own| &own.name);
        let Some(group) = group else {
            let message = format!("database \"{name}\" is not available at the moment");
            return Err(Failure::new(SqlState::CannotConnectNow, message));
        };
        let message = format!("database \"{name}\" is in group {group}");
        let nodes = catalog.directory().groups.get(&group).into_iter();
        let nodes = Vec::from_iter(nodes.flat_map(|own| &own.nodes).map(|node| &*node.pg));
        Err(Failure::new(SqlState::CannotConnectNow, message)
            .with_hint(format!("Its nodes are at {}.", nodes.join(", "))))
    }

    /// Whether this node's group runs the jobs of a database (G2).
    pub fn runs_jobs_of(&self, database: DatabaseId) -> bool {
        let catalog = self.catalogs.shared();
        let directory = catalog.directory();
        let state = directory.placement(database).state;
        let is_planted = state == State::Closed && self.groups.splits.faults().runs_closed_jobs;
        self.is_own(directory) && (state.has_jobs() || is_planted)
    }

    /// The catalogs of the databases whose jobs this group runs. A job that acts for databases uses this list, or
    /// [`Node::runs_jobs_of`].
    pub fn open_catalogs(&self) -> Vec<Arc<Published>> {
        let mut all = self.catalogs.all();
        all.retain(|own| self.runs_jobs_of(own.database));
        all
    }

    /// The catalogs of the databases whose streams, consumers and slots may read this group's WAL again. That includes the
    /// closed databases of a split that is not over.
    pub fn catalogs_with_readers(&self) -> Vec<Arc<Snapshot>> {
        let (mut all, shared) = (self.catalogs.snapshots(), self.catalogs.shared());
        let directory = shared.directory();
        let is_splitting = (directory.split.as_ref()).is_some_and(|own| !own.stage.is_over());
        all.retain(|own| match directory.placement(own.database_id()).state {
            State::Orphaned => false,
            State::Closed => is_splitting,
            _ => true,
        });
        all
    }

    /// Returns how a group is reached. Fails with 42704 if the directory does not have it.
    pub fn route(&self, group: GroupId) -> Result<Route> {
        let catalog = self.routing_catalog();
        let directory = catalog.directory();
        // The old data of a recovered group may name a group 0 that was replaced since.
        let is_outdated = directory.own_group() == self.group() && !self.is_own(directory);
        let known = directory.groups.get(&group);
        let mut route = match known.filter(|_| group != 0 || !is_outdated) {
            Some(known) => Route::to(known),
            // The transport knows the addresses that a new group was given.
            None if group == 0 => Route::to(&Group::default()),
            None => return Err(unknown(group)),
        };
        let told = locked(&self.groups.group_zero).as_ref().map(Route::to);
        match told.filter(|_| group == 0) {
            Some(told) if told.generation > route.generation => route = told,
            Some(told) => route.addresses.extend(told.addresses),
            None => {}
        }
        if let Some(cluster) = self.cluster().filter(|_| group == self.group()) {
            route.generation = self.incarnation().1;
            route.addresses = Vec::from_iter(cluster.raft.nodes().into_iter().map(|n| n.peer));
        }
        Ok(route)
    }

    /// Sends a request to the leader of a group. Fails with 57P03 if it was not delivered, with 40003 if the answer was
    /// lost, and otherwise as the request has failed there.
    pub async fn ask(&self, group: GroupId, message: &Message) -> Result<Answer> {
        self.ask_at(self.route(group)?, message).await
    }

    /// Like [`Node::ask`], for a group that the catalog may not have.
    pub async fn ask_at(&self, route: Route, message: &Message) -> Result<Answer> {
        let cluster = self.cluster().ok_or_else(|| unknown(route.group))?;
        Answer::decode(&cluster.raft.ask_group(route, message.encode()).await?)
    }

    /// What this node would report about its group. `version` is that of its directory.
    pub fn own_health(&self, version: u64) -> Health {
        let nodes = self.cluster().map(|own| own.raft.nodes());
        let nodes = nodes.unwrap_or_default();
        let leader = nodes.iter().find(|node| node.role == "leader");
        let voters = nodes.iter().filter(|node| node.role != "replica");
        let mut problems = voters.filter_map(|node| Some((node.id, node.problem.as_ref()?)));
        Health {
            group: self.group(),
            leader: leader.map(|node| node.id),
            version,
            cluster_version: self.cluster().map(|own| own.replica.active_version()),
            has_forks: false,
            bytes: Some(self.monitor.stored_bytes()),
            split: (self.catalogs.shared().directory().split.as_ref()).map(|own| own.stage),
            problem: (problems.next()).map(|(node, problem)| format!("node {node}: {problem}")),
        }
    }

    /// The state of each group. Only leaders know that of other groups than their own.
    pub fn group_health(&self) -> Vec<Health> {
        let catalog = self.catalogs.shared();
        let directory = catalog.directory();
        let is_source = self.group() == 0 && !self.is_following() && self.is_own(directory);
        let stored = directory.head.as_ref().map_or(0, |head| head.version);
        let of = |group: &Group| {
            let known = match group.id {
                0 if is_source => Some(self.own_health(self.groups.versions.issued())),
                id if id == self.group() => Some(self.own_health(stored)),
                id if is_source => self.groups.versions.health(id),
                id => (locked(&self.groups.told).iter())
                    .find(|told| told.group == id)
                    .cloned(),
            };
            let problem = match group.id {
                _ if group.nodes.is_empty() && !group.is_started => "it has no nodes",
                _ if self.is_following() => "only the leader knows its state",
                1.. if !is_source => "its state is unknown without group 0",
                _ => "it does not answer",
            };
            known.unwrap_or_else(|| Health {
                group: group.id,
                problem: Some(problem.to_owned()),
                ..Health::default()
            })
        };
        match self.cluster() {
            Some(_) if directory.groups.is_empty() => vec![self.own_health(0)],
            _ => directory.groups.values().map(of).collect(),
        }
    }
}
