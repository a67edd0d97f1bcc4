//! What the control plane knows of its cluster: its node's role, and the view `ndb_nodes`.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use nodedb_bridge::replica::{Difference, NodeInfo, Replica};
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::{CollectionId, CommitTs, DataType, DatabaseId, Result, Value};
use tokio::sync::watch;

use super::recall_table::{batch_of, columns_of};

/// The interface through which sessions reach the Raft thread. The server provides it.
pub trait Raft: Send + Sync {
    /// The number of this node.
    fn id(&self) -> u64;
    /// The current Raft term. Each election increases it.
    fn term(&self) -> u64;
    fn nodes(&self) -> Vec<NodeInfo>;
    /// The closed timestamp: this follower has applied all commits up to it.
    fn closed(&self) -> CommitTs;
    /// An upper bound for the timestamps of all Raft entries that were committed since this node started.
    fn ceiling(&self) -> CommitTs;
    /// Waits until this follower has applied all commits that were acknowledged before the call. Returns a closed
    /// timestamp, up to which the follower has applied everything, that includes these commits. Fails with 57P03 after a
    /// timeout of some seconds.
    fn read_point(&self) -> BoxFuture<'_, Result<CommitTs>>;
    /// Compares the rows on every node with those on this node, the leader, and returns the differences.
    fn check(&self) -> BoxFuture<'_, Result<Vec<Difference>>>;
}

/// Whether a control plane follows or leads in its cluster. The role never changes back from leader to follower: a node
/// that loses the leadership starts a new control plane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// The node is a follower. It relays its clients to the leader, and serves only sessions that ask for follower reads.
    Following,
    /// The node is becoming the leader. It serves no clients until it has finished its startup.
    Promoting,
    Leading,
}

/// The owner of a catalog row: a database, or another catalog row.
#[derive(Clone, Copy, Debug)]
pub enum RowOwner {
    Database(DatabaseId),
    /// The owner is the row with this key in this system collection. For example, a table's row owns the rows of its
    /// indexes.
    Row(CollectionId, i64),
}

/// An overview of the catalog's rows. It maps a system collection and a key to the row's commit timestamp and the row's
/// owner.
pub type CatalogRows = BTreeMap<(CollectionId, i64), (i64, RowOwner)>;

/// The control plane's cluster state. It exists only on a node that belongs to a cluster.
pub struct Cluster {
    pub raft: Box<dyn Raft>,
    pub replica: Arc<Replica>,
    role: watch::Sender<Role>,
    /// The snapshot at which a follower last read the catalog. Only the holder of this lock may advance the follower's
    /// clock.
    pub catalog_read_at: futures::lock::Mutex<Option<CommitTs>>,
    /// The catalog's rows as of `catalog_read_at`. Lock `catalog_read_at` before this mutex.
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

    /// Whether this node is the leader and holds its lease, so that it can serve all statements.
    pub fn is_leading(&self) -> bool {
        self.role() == Role::Leading && self.replica.holds_lease()
    }
}

const TEXT: DataType = DataType::Text(None);
const COLUMNS: [(&str, DataType); 10] = [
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
];

/// The virtual table `ndb_nodes`. It is empty on a node without a cluster.
pub(super) struct NodeTable(pub Option<Arc<Cluster>>);

fn row(node: NodeInfo) -> [Value; COLUMNS.len()] {
    let text = |text: Option<String>| text.map_or(Value::Null, Value::Text);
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
