//! The views `ndb_groups` and `ndb_databases`.

use std::sync::Weak;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::{DataType, Result, Value};

use super::{Health, Location};
use crate::catalog::directory::{GroupId, GroupNode};
use crate::node::Node;
use crate::node::virtual_table::{batch_of, columns_of};

const TEXT: DataType = DataType::Text(None);
const GROUP_COLUMNS: [(&str, DataType); 9] = [
    ("id", DataType::Int4),
    ("leader", TEXT),
    ("nodes", DataType::Int4),
    ("voters", DataType::Int4),
    ("databases", DataType::Int4),
    ("bytes", DataType::Int8),
    ("directory_version", DataType::Int8),
    ("problem", TEXT),
    ("split", TEXT),
];
const DATABASE_COLUMNS: [(&str, DataType); 7] = [
    ("name", TEXT),
    ("raft_group", DataType::Int4),
    ("state", TEXT),
    ("leader", TEXT),
    ("pg", TEXT),
    ("http", TEXT),
    ("native", TEXT),
];

impl Node {
    /// The nodes of a group. Those of this node's group are as Raft knows them now, and the others as in the directory.
    pub fn nodes_of(&self, group: GroupId) -> Vec<GroupNode> {
        let catalog = self.catalogs.shared();
        let stored = catalog.directory().groups.get(&group);
        let stored = stored.map_or(&[][..], |own| &own.nodes);
        let Some(cluster) = self.cluster().filter(|_| group == self.group()) else {
            return stored.to_vec();
        };
        let nodes = cluster.raft.nodes().into_iter().map(|now| {
            // A node that is down reports no addresses to a new leader.
            let before = stored.iter().find(|own| own.id == now.id).cloned();
            let before = before.unwrap_or_default();
            GroupNode {
                id: now.id,
                peer: now.peer,
                pg: now.pg.unwrap_or(before.pg),
                http: now.http.unwrap_or(before.http),
                native: now.native.unwrap_or(before.native),
                is_voter: ["leader", "follower"].contains(&now.role),
                certificate: cluster.raft.certificate_of(now.id),
            }
        });
        nodes.collect()
    }
}

fn text(text: Option<String>) -> Value {
    text.filter(|own| !own.is_empty())
        .map_or(Value::Null, Value::Text)
}

fn leader_address(health: &Health, nodes: &[GroupNode]) -> Value {
    let leader = nodes.iter().find(|node| Some(node.id) == health.leader);
    text(leader.map(|node| node.pg.clone()))
}

/// The virtual table `ndb_groups`. It is empty on a node without a cluster.
pub struct GroupTable(pub Weak<Node>);

impl VirtualTable for GroupTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&GROUP_COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let Some(node) = self.0.upgrade() else {
            return batch_of(&GROUP_COLUMNS, std::iter::empty());
        };
        let catalog = node.catalogs.shared();
        let row = |health: Health| {
            let nodes = node.nodes_of(health.group);
            let all = catalog.all_databases();
            let own = all.filter(|own| catalog.directory().placement(own.id).group == health.group);
            [
                Value::Int4(health.group.into()),
                leader_address(&health, &nodes),
                Value::Int4(nodes.len() as i32),
                Value::Int4(nodes.iter().filter(|own| own.is_voter).count() as i32),
                Value::Int4(own.count() as i32),
                health.bytes.map_or(Value::Null, Value::Int8),
                match health.version {
                    0 => Value::Null,
                    version => Value::Int8(version.cast_signed()),
                },
                text(health.problem),
                text(health.split.map(|stage| stage.name().to_owned())),
            ]
        };
        batch_of(&GROUP_COLUMNS, node.group_health().into_iter().map(row))
    }
}

/// The virtual table `ndb_databases`. Without a cluster it has no addresses.
pub struct DatabaseTable(pub Weak<Node>);

impl VirtualTable for DatabaseTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&DATABASE_COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let Some(node) = self.0.upgrade() else {
            return batch_of(&DATABASE_COLUMNS, std::iter::empty());
        };
        let (catalog, all) = (node.catalogs.shared(), node.group_health().into_iter());
        let groups = Vec::from_iter(all.map(|own| (node.nodes_of(own.group), own)));
        let unknown = Default::default();
        let rows = catalog.all_databases().map(|database| {
            let group = catalog.directory().placement(database.id).group;
            let found = groups.iter().find(|(_, own)| own.group == group);
            let (nodes, health) = found.unwrap_or(&unknown);
            let list = |of: fn(&GroupNode) -> &str| {
                let known = nodes.iter().map(of).filter(|address| !address.is_empty());
                text(Some(Vec::from_iter(known).join(",")))
            };
            let state = match node.locate(database.id) {
                Location::Unavailable => "closed",
                _ => "open",
            };
            [
                Value::Text(database.name.to_string()),
                Value::Int4(group.into()),
                Value::Text(state.to_owned()),
                leader_address(health, nodes),
                list(|own| &own.pg),
                list(|own| &own.http),
                list(|own| &own.native),
            ]
        });
        batch_of(&DATABASE_COLUMNS, rows)
    }
}
