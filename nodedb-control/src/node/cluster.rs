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

/// Whether a session may run on a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FollowerReads {
    Off,
    /// It sees every commit that was acknowledged before its statement.
    On,
    /// It sees what the follower has, and needs no leader.
    Stale,
}

/// The Raft thread, as the server offers it to sessions.
pub trait Raft: Send + Sync {
    /// The number of this node.
    fn id(&self) -> u64;
    /// Each election raises it.
    fn term(&self) -> u64;
    fn nodes(&self) -> Vec<NodeInfo>;
    /// This follower has applied all commits up to this timestamp.
    fn closed(&self) -> CommitTs;
    /// No entry that was committed since this node started has a later timestamp.
    fn ceiling(&self) -> CommitTs;
    /// Waits until this follower has applied all commits that were acknowledged before the call, and gives a closed
    /// timestamp that covers them. Fails with 57P03 after some seconds.
    fn read_point(&self) -> BoxFuture<'_, Result<CommitTs>>;
    /// Compares the rows of all nodes with those of this leader.
    fn check(&self) -> BoxFuture<'_, Result<Vec<Difference>>>;
}

/// The role of a control plane. It never goes back: a node that loses the lead starts a new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// It relays its clients to the leader, and serves only reads that ask for a follower.
    Following,
    /// It serves nobody while it ends its start.
    Promoting,
    Leading,
}

/// What a row of the catalog belongs to.
#[derive(Clone, Copy, Debug)]
pub enum RowOwner {
    Database(DatabaseId),
    /// The row with this key in this system collection, such as the table of an index.
    Row(CollectionId, i64),
}

/// The rows of the catalog by system collection and key, each with the timestamp of its commit and its owner.
pub type CatalogRows = BTreeMap<(CollectionId, i64), (i64, RowOwner)>;

/// Exists only on a node of a cluster.
pub struct Cluster {
    pub raft: Box<dyn Raft>,
    pub replica: Arc<Replica>,
    role: watch::Sender<Role>,
    /// The snapshot at which a follower last read the catalog. Its holder alone moves the follower's clock.
    pub catalog_read_at: futures::lock::Mutex<Option<CommitTs>>,
    /// The rows of the catalog at that snapshot. It is locked after `catalog_read_at`.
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

    /// Whether this node serves all statements now.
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

/// `ndb_nodes`. It is empty on a node without a cluster.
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
