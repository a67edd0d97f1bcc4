//! What the control plane knows of its cluster: its node's role, and the view `ndb_nodes`.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use nodedb_bridge::latency::Latencies;
use nodedb_bridge::replica::{Difference, NodeInfo, Replica};
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::{CollectionId, CommitTs, DataType, DatabaseId, Result, Value};
use tokio::sync::watch;

use super::groups::{Route, no_answer};
use super::virtual_table::{batch_of, columns_of};
use crate::catalog::directory::GroupId;

/// The interface through which sessions reach the Raft thread. The server provides it.
pub trait Raft: Send + Sync {
    /// The id of this node within the cluster.
    fn id(&self) -> u64;
    /// The current Raft term. Each election increases it.
    fn term(&self) -> u64;
    fn nodes(&self) -> Vec<NodeInfo>;
    /// The oldest MVCC snapshot that each other node may still use, as it has last reported. It is `None` for a node that
    /// cannot be reached.
    fn oldest_snapshots(&self) -> Vec<Option<CommitTs>> {
        Vec::new()
    }
    /// The closed timestamp: this follower has applied all commits up to it.
    fn closed(&self) -> CommitTs;
    /// How long this node's writes to the Raft log have taken. The histogram is empty if the log is not on a disk.
    fn log_syncs(&self) -> Latencies {
        Latencies::default()
    }
    /// An upper bound for the timestamps of all Raft entries that were committed since this node started.
    fn ceiling(&self) -> CommitTs;
    /// Waits until this follower has applied every commit acknowledged before the call.
    ///
    /// Returns a timestamp that is safe to read at and includes those commits. Fails with 57P03 after a timeout of some
    /// seconds.
    fn read_point(&self) -> BoxFuture<'_, Result<CommitTs>>;
    /// Removes all present entries from the files of this node's Raft log. Returns false if some are still needed after
    /// a while, because another node lacks them.
    fn purge_log(&self) -> BoxFuture<'_, bool>;
    /// Compares the rows on every node with those on this node, the leader, and returns the differences.
    fn check(&self) -> BoxFuture<'_, Result<Vec<Difference>>>;
    /// Replaces the cluster's keys. Returns their new generation, and the nodes and groups that have not taken them yet.
    fn rotate_keys(&self) -> BoxFuture<'_, Result<(u32, Vec<String>)>>;
    /// The newest generation of keys that a node of this group has confirmed, with the fingerprint of that certificate.
    fn certificate_of(&self, _node: u64) -> Option<(u32, String)> {
        None
    }
    /// Whether this is a group 0 that was recovered without another group, and so takes the directory from its own data.
    fn keeps_directory(&self) -> bool {
        false
    }
    /// The id of the cluster, which all its groups share.
    fn cluster_id(&self) -> u64 {
        0
    }
    /// The Raft group of this node, and the generation of that group.
    fn group(&self) -> (GroupId, u32) {
        (0, 0)
    }
    /// Sends a request to the leader of a group, and returns its answer. Fails with 57P03 if the request was not delivered,
    /// and with 40003 if the answer was lost.
    fn ask_group(&self, route: Route, _request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(std::future::ready(Err(no_answer(route.group))))
    }
}

/// Whether this node is a follower, is becoming the leader, or is the leader of its cluster. The value only advances in
/// that order. A leader that loses its leadership restarts its control plane, which begins again as a follower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// The node is a follower. It relays its clients to the leader, and serves only sessions that ask for follower reads.
    Following,
    /// The node is becoming the leader. It serves no clients until it has finished its startup.
    Promoting,
    Leading,
}

/// What a row of a system table belongs to: directly to a database, or to another such row. For example, the row that
/// defines an index belongs to the row that defines its table.
#[derive(Clone, Copy, Debug)]
pub enum RowOwner {
    Database(DatabaseId),
    /// The catalog row belongs to another catalog row, given as (system table id, primary key). For example, the row that
    /// defines an index belongs to the row that defines its table.
    Row(CollectionId, i64),
}

/// The metadata with which a follower detects changes to the catalog. For each row of the system tables, it maps
/// (system table id, primary key) to (commit timestamp, the database or row that it belongs to).
pub type CatalogRows = BTreeMap<(CollectionId, i64), (i64, RowOwner)>;

/// The control plane's cluster state. It exists only on a node that belongs to a cluster.
pub struct Cluster {
    pub raft: Box<dyn Raft>,
    pub replica: Arc<Replica>,
    role: watch::Sender<Role>,
    /// The timestamp at which this follower last loaded the catalog. `None` before the first load, and after a failed or
    /// cancelled one. The mutex must also be held to advance the follower's commit clock.
    pub catalog_read_at: futures::lock::Mutex<Option<CommitTs>>,
    /// The keys and commit timestamps of the system table rows, from when this follower last loaded the catalog. They are
    /// used to detect what has changed since. Lock `catalog_read_at` before this mutex.
    pub catalog_rows: futures::lock::Mutex<CatalogRows>,
}

impl Cluster {
    pub fn new(raft: Box<dyn Raft>, replica: Arc<Replica>) -> Cluster {
        Cluster {
            raft,
            replica,
            role: watch::Sender::new(Role::Following),
            catalog_read_at: futures::lock::Mutex::default(),
            catalog_rows: futures::lock::Mutex::default(),
        }
    }

    pub fn role(&self) -> Role {
        *self.role.borrow()
    }

    pub fn advance(&self, to: Role) {
        self.role.send_modify(|role| *role = to.max(*role));
    }

    /// Whether no node can have a release of format 9 any longer. That supports the cluster versions up to 5.
    pub fn has_left_format_9(&self) -> bool {
        self.replica.active_version() > 5
    }

    /// Whether this node is the leader and holds its lease, so that it can serve all statements.
    pub fn is_leading(&self) -> bool {
        self.role() == Role::Leading && self.replica.holds_lease()
    }
}

const TEXT: DataType = DataType::Text(None);
const COLUMNS: [(&str, DataType); 13] = [
    ("id", DataType::Int8),
    ("role", TEXT),
    ("pg", TEXT),
    ("http", TEXT),
    ("native", TEXT),
    ("peer", TEXT),
    ("lag_entries", DataType::Int8),
    ("lag_seconds", DataType::Float8),
    ("problem", TEXT),
    ("version", TEXT),
    ("active_version", DataType::Int4),
    ("max_version", DataType::Int4),
    ("key_generation", DataType::Int8),
];

/// The virtual table `ndb_nodes`. It is empty on a node without a cluster.
pub(super) struct NodeTable(pub Option<Arc<Cluster>>);

fn row(node: NodeInfo) -> [Value; COLUMNS.len()] {
    let text = |text: Option<String>| text.map_or(Value::Null, Value::Text);
    let number = |number: Option<u16>| number.map_or(Value::Null, |n| Value::Int4(n.into()));
    [
        Value::Int8(node.id as i64),
        Value::Text(node.role.to_owned()),
        text(node.pg),
        text(node.http),
        text(node.native),
        Value::Text(node.peer),
        (node.lag_entries).map_or(Value::Null, |lag| Value::Int8(lag as i64)),
        node.lag_seconds.map_or(Value::Null, Value::Float8),
        text(node.problem),
        text(node.version),
        number(node.active_version),
        number(node.max_version),
        (node.key_generation).map_or(Value::Null, |keys| Value::Int8(keys.into())),
    ]
}

impl VirtualTable for NodeTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let nodes = self.0.iter().flat_map(|cluster| cluster.raft.nodes());
        batch_of(&COLUMNS, nodes.map(row))
    }
}
