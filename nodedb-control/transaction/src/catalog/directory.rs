//! The directory of a cluster with several Raft groups: the groups, and the group and state of each database.
//!
//! Its entries are the rows of `sys.schemas` with negative keys, so a cluster of one group stores nothing. Roles and
//! databases keep their own rows. `docs/internals/groups.md` has the laws G1 to G8.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_types::{DatabaseId, Failure, Result, Value};
use serde::{Deserialize, Serialize};

use super::split::{Reservation, Split};
use super::system;

/// The number of a Raft group. Group 0 writes the directory. Numbers are never reused.
pub type GroupId = u16;

/// The cluster version that introduced groups.
pub const GROUPS_VERSION: u16 = 9;
/// The most groups of a cluster. The leader of each keeps a request open at group 0.
pub const GROUPS_MAX: usize = 64;

/// A node of a group with its addresses. An address is empty until the node has reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupNode {
    pub id: u64,
    pub peer: String,
    pub pg: String,
    pub http: String,
    pub native: String,
    pub is_voter: bool,
    /// The newest generation of keys that the node has confirmed, with the fingerprint of that certificate.
    #[serde(default)]
    pub certificate: Option<(u32, String)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub id: GroupId,
    /// It rises whenever other nodes become this group. Except for group 0, it is 0 until the first node joins.
    pub generation: u32,
    pub nodes: Vec<GroupNode>,
    /// Whether the group may have a copy of the directory. Changes wait only for such groups.
    pub is_started: bool,
    /// The split that is about to found the group.
    #[serde(default)]
    pub reservation: Option<Reservation>,
}

impl Group {
    /// Call it when the group gets other keys, or other nodes take its place. New keys go only to known certificates (R11).
    pub fn forget_certificates(&mut self) {
        for node in &mut self.nodes {
            node.certificate = None;
        }
    }
}

/// What a group's own log says about a database (G2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Open,
    /// It is served, but a split will move it. It cannot be dropped or renamed.
    Planned,
    /// Its data is here, but it has no sessions and no jobs.
    Closed,
    /// Another group has it. Its catalog here is empty.
    Elsewhere,
    /// Group 0 is about to drop or rename it, so clients cannot connect.
    Vacated,
    /// It is complete here, but group 0 has not committed its creation.
    Creating,
    /// It is dropped, and its contents are being deleted.
    Dropping,
    /// A recovered group has its data, but the directory no longer lists it. It is kept, and not served (G5).
    Orphaned,
}

impl State {
    /// Whether the database's name is free, and no list shows it.
    pub fn is_hidden(self) -> bool {
        matches!(self, State::Creating | State::Dropping | State::Orphaned)
    }

    /// Whether this group runs the database's jobs.
    pub fn has_jobs(self) -> bool {
        matches!(self, State::Open | State::Planned | State::Vacated)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Where clients are sent. A database only moves to a newer group, so this never falls.
    pub group: GroupId,
    pub state: State,
}

/// The ids of the roles and databases on which open transactions of group 0 work together with other groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds {
    /// The roles that are being dropped. They get no new objects or privileges.
    pub roles: BTreeSet<u32>,
    /// The databases that are being created, dropped or renamed.
    pub databases: BTreeSet<u32>,
}

/// Says which group a catalog belongs to, and how new its copy of the directory is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub cluster: u64,
    pub group: GroupId,
    pub generation: u32,
    /// The version of the copy. Group 0 does not store its own versions.
    pub version: u64,
    /// The highest group number that was ever assigned.
    pub last_group: GroupId,
    pub holds: Holds,
    /// Whether this generation of the group has learned that it was removed or replaced.
    #[serde(default)]
    pub is_retired: bool,
    /// Whether the group has not heard from group 0 for so long that it admits only superusers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut_off: bool,
    /// A secret from which all groups derive the same salt for an unknown user. Different salts would show that it is unknown.
    pub salt_seed: Option<u64>,
}

/// A row of the directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    Head(Head),
    Group(Group),
    Placement(#[serde(with = "database_id")] DatabaseId, Placement),
    /// The record on which another group deletes a database (G5). Group 0 keeps it until all groups have seen it.
    Dropped(#[serde(with = "database_id")] DatabaseId),
    /// The state of a split of this group. It is not copied to other groups.
    Split(Split),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Head,
    Group(GroupId),
    Placement(DatabaseId),
    Dropped(DatabaseId),
    Split,
}

mod database_id {
    use nodedb_types::DatabaseId;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(id: &DatabaseId, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u32(id.0)
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<DatabaseId, D::Error> {
        u32::deserialize(from).map(DatabaseId)
    }
}

impl Key {
    /// The primary key of the entry's row in `sys.schemas`.
    pub fn value(self) -> Value {
        let (kind, id): (i64, u32) = match self {
            Key::Head => (1, 0),
            Key::Group(id) => (2, id.into()),
            Key::Placement(id) => (3, id.0),
            Key::Dropped(id) => (4, id.0),
            Key::Split => (5, 0),
        };
        Value::Int8(-(kind << 32 | i64::from(id)))
    }
}

/// Whether the row of `sys.schemas` with this key is an entry of the directory.
pub fn is_entry(key: i64) -> bool {
    key < 0
}

impl Entry {
    pub fn key(&self) -> Key {
        match self {
            Entry::Head(_) => Key::Head,
            Entry::Group(group) => Key::Group(group.id),
            Entry::Placement(id, _) => Key::Placement(*id),
            Entry::Dropped(id) => Key::Dropped(*id),
            Entry::Split(_) => Key::Split,
        }
    }

    /// Encodes the entry as its row in `sys.schemas`.
    pub fn row(&self) -> Result<Vec<Value>> {
        let json = serde_json::to_value(self).map_err(|e| Failure::internal(e.to_string()))?;
        let name = Value::Text(String::new());
        Ok(vec![self.key().value(), name, system::jsonb(json)?])
    }

    pub fn read(row: &[Value]) -> Result<Entry> {
        let json = system::json_of(row.last().unwrap_or(&Value::Null))?;
        serde_json::from_value(json).map_err(|_| system::corrupt("sys.schemas"))
    }
}

/// The entries that a group has stored. It is empty until a second group is added.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    pub head: Option<Head>,
    pub groups: BTreeMap<GroupId, Group>,
    /// The databases without an entry are in group 0. [`Directory::placement`] covers them too.
    pub placements: BTreeMap<DatabaseId, Placement>,
    pub dropped: BTreeSet<DatabaseId>,
    pub split: Option<Split>,
}

impl Directory {
    /// Whether the cluster has more than one group.
    pub fn has_groups(&self) -> bool {
        self.groups.len() > 1
    }

    /// The group that this catalog belongs to.
    pub fn own_group(&self) -> GroupId {
        self.head.as_ref().map_or(0, |head| head.group)
    }

    pub fn placement(&self, database: DatabaseId) -> Placement {
        let state = match self.own_group() {
            0 => State::Open,
            _ => State::Elsewhere,
        };
        let stored = self.placements.get(&database).copied();
        stored.unwrap_or(Placement { group: 0, state })
    }

    /// Whether the nodes of this group and generation belong to the cluster. Those of a removed or a replaced group do not.
    pub fn admits(&self, group: GroupId, generation: u32) -> bool {
        match self.groups.get(&group) {
            Some(known) => generation >= known.generation,
            // This copy may be older than the group.
            None => (self.head.as_ref()).is_some_and(|head| group > head.last_group),
        }
    }

    /// Whether group 0 is about to drop the role with this id.
    pub fn is_dropping_role(&self, role: u32) -> bool {
        (self.head.as_ref()).is_some_and(|head| head.holds.roles.contains(&role))
    }

    /// The keys of all entries. That of the head is the last.
    pub fn keys(&self) -> Vec<Key> {
        let mut keys = Vec::from_iter(self.groups.keys().copied().map(Key::Group));
        keys.extend(self.placements.keys().copied().map(Key::Placement));
        keys.extend(self.dropped.iter().copied().map(Key::Dropped));
        keys.extend([Key::Split, Key::Head]);
        keys
    }

    pub(super) fn put(&mut self, entry: Entry) {
        match entry {
            Entry::Head(head) => self.head = Some(head),
            Entry::Group(group) => drop(self.groups.insert(group.id, group)),
            Entry::Placement(id, placement) => drop(self.placements.insert(id, placement)),
            Entry::Dropped(id) => drop(self.dropped.insert(id)),
            Entry::Split(split) => self.split = Some(split),
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        match key {
            Key::Head => self.head = None,
            Key::Group(id) => drop(self.groups.remove(&id)),
            Key::Placement(id) => drop(self.placements.remove(&id)),
            Key::Dropped(id) => drop(self.dropped.remove(&id)),
            Key::Split => self.split = None,
        }
    }
}
