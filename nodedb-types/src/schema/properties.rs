//! The parts of the definitions of tables and indexes that only the control plane reads.

use crate::history::Versioning;
use crate::id::{CollectionId, IndexId};
use crate::partition::{Partition, Partitioning};
use crate::schema::ReferenceTiming;

/// PostgreSQL's storage parameters, as names and values. They are kept for the catalog and for dumps, and have no effect.
pub type StorageParameters = Vec<(String, String)>;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct TableProperties {
    /// Set once the table was rewritten; see [`crate::Collection::first_id`].
    pub first_id: Option<CollectionId>,
    /// `UNLOGGED`. The table is as durable as any other.
    pub is_unlogged: bool,
    pub replica_identity: ReplicaIdentity,
    /// The index that `CLUSTER ON` has named. Rows have no order.
    pub clustered_on: Option<String>,
    pub storage: StorageParameters,
    pub synced: Option<Synced>,
    pub subscribed: Option<Subscribed>,
    pub partitioning: Option<Partitioning>,
    pub partition: Option<Partition>,
    pub embeddings: Vec<Embedding>,
    pub versioning: Option<Versioning>,
    /// Set in the derived definition of a history: the id of its table.
    pub history_of: Option<CollectionId>,
    pub period: Option<Period>,
}

/// `PERIOD FOR name (start, end)`: the valid time of a row, without its end. The table has a check constraint of this name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Period {
    pub name: String,
    /// The positions of the start and the end.
    pub columns: [usize; 2],
}

/// `EMBED (source) USING model` on a vector column. An update that changes the text makes the vector NULL, and a consumer
/// computes the vectors that are NULL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Embedding {
    /// The id of its consumer.
    pub id: CollectionId,
    /// The position of the vector.
    pub column: usize,
    /// The position of the text.
    pub source: usize,
    pub model: CollectionId,
}

/// `WITH (sync = true)`: replicas push changes to the table and pull its rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Synced {
    /// Part of the keys of its rows' stamps. A new epoch makes the old stamps void; 0 asks for one.
    pub epoch: u64,
    /// The positions of the columns whose changes add up.
    pub counters: Vec<usize>,
    /// How long tombstones and conflicts are kept.
    pub retention_seconds: u64,
}

/// The table is a replica of one on another server. All tables of a subscription have the same first four fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscribed {
    pub id: CollectionId,
    pub name: String,
    pub connection: Connection,
    pub is_enabled: bool,
    /// The table's name on the server, as SQL.
    pub remote: String,
    /// Selects the rows on the server, as SQL.
    pub condition: Option<String>,
}

/// A URL that may have a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Connection(pub String);

impl std::fmt::Debug for Connection {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("…")
    }
}

impl TableProperties {
    /// Whether sync must learn the old and new values of every write.
    pub fn takes_part_in_sync(&self) -> bool {
        self.synced.is_some() || self.subscribed.is_some()
    }
}

/// `REPLICA IDENTITY`. It has no effect: change streams always have the whole old row.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum ReplicaIdentity {
    #[default]
    Default,
    Full,
    Nothing,
    Index(String),
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct IndexProperties {
    /// The access method that the definition names, if another one serves it.
    pub method: Option<String>,
    /// The operator class that the definition names for each column. Empty if the index's method knows them.
    pub classes: Vec<Option<String>>,
    pub storage: StorageParameters,
    pub exclusion: Option<Exclusion>,
    /// The same index on the history of a system-versioned table.
    pub history: Option<IndexId>,
}

/// A constraint that no two rows satisfy an operator in each of the index's columns.
#[derive(Clone, PartialEq, Debug)]
pub struct Exclusion {
    pub operators: Vec<String>,
    pub timing: ReferenceTiming,
    /// It is a `UNIQUE` constraint that is deferrable, and all its operators are `=`.
    pub is_unique: bool,
    /// A hidden column that is true for the rows that satisfy the index's condition, and NULL for all others.
    pub guard: Option<usize>,
}
