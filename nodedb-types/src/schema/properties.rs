//! The parts of the definitions of tables and indexes that only the control plane reads.

use crate::history::Versioning;
use crate::id::{CollectionId, IndexId};
use crate::partition::{Partition, Partitioning};
use crate::schema::ReferenceTiming;

/// PostgreSQL's storage parameters, as names and values. They are kept for the catalog and for dumps, and have no effect.
pub type StorageParameters = Vec<(String, String)>;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct TableProperties {
    /// The table's original id, set once the table has been rewritten. See [`crate::Collection::first_id`].
    pub first_id: Option<CollectionId>,
    /// Whether the table was declared `UNLOGGED`. It is still as durable as any other table.
    pub is_unlogged: bool,
    pub replica_identity: ReplicaIdentity,
    /// The index named in `CLUSTER ON`. It does not affect the order of the rows.
    pub clustered_on: Option<String>,
    pub storage: StorageParameters,
    pub synced: Option<Synced>,
    pub subscribed: Option<Subscribed>,
    pub partitioning: Option<Partitioning>,
    pub partition: Option<Partition>,
    pub embeddings: Vec<Embedding>,
    pub versioning: Option<Versioning>,
    /// If this collection is the history of a system-versioned table, the id of that table.
    pub history_of: Option<CollectionId>,
    pub period: Option<Period>,
}

/// An application-time period, declared as `PERIOD FOR name (start, end)`. It is the time during which a row is valid,
/// excluding the end. The table also gets a check constraint with the period's name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Period {
    pub name: String,
    /// The positions of the period's start and end columns.
    pub columns: [usize; 2],
}

/// The `EMBED (source) USING model` clause of a vector column. An update of the source text sets the vector to NULL. A
/// background consumer computes the missing vectors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Embedding {
    /// The id of the consumer that computes the vectors.
    pub id: CollectionId,
    /// The position of the vector column.
    pub column: usize,
    /// The position of the source text column.
    pub source: usize,
    pub model: CollectionId,
}

/// The settings of a table that has `WITH (sync = true)`. Replicas can push changes to such a table and pull its rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Synced {
    /// The table's sync epoch. Sync keys its per-row merge metadata (stamps) by the epoch, so changing the epoch
    /// invalidates all of that metadata. The value 0 requests a new epoch.
    pub epoch: u64,
    /// The positions of the counter columns, whose concurrent changes are added together.
    pub counters: Vec<usize>,
    /// How long tombstones and conflicts are kept.
    pub retention_seconds: u64,
}

/// The subscription by which a table replicates a table on another server. All tables of one subscription have the same
/// `id`, `name`, `connection` and `is_enabled`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscribed {
    pub id: CollectionId,
    pub name: String,
    pub connection: Connection,
    pub is_enabled: bool,
    /// The name of the replicated table on the remote server, as SQL.
    pub remote: String,
    /// The SQL condition that selects the rows to replicate from the server.
    pub condition: Option<String>,
}

/// The connection URL of a subscription's server. It may contain a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Connection(pub String);

impl std::fmt::Debug for Connection {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("…")
    }
}

impl TableProperties {
    /// Whether the table is synced to replicas or subscribes to another server. If so, sync needs the old and new values of
    /// every write.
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
    /// The access method named in the index definition, if a different method implements the index.
    pub method: Option<String>,
    /// The operator class that the index definition names for each column. It is filled only if a substitute method
    /// implements the index and does not support these classes.
    pub classes: Vec<Option<String>>,
    pub storage: StorageParameters,
    pub exclusion: Option<Exclusion>,
    /// For an index of a system-versioned table, the id of the matching index on the table's history.
    pub history: Option<IndexId>,
}

/// An exclusion constraint: no two rows may satisfy the given operators in all of the index's columns.
#[derive(Clone, PartialEq, Debug)]
pub struct Exclusion {
    pub operators: Vec<String>,
    pub timing: ReferenceTiming,
    /// Whether this implements a deferrable `UNIQUE` constraint. All its operators are then `=`.
    pub is_unique: bool,
    /// For a partial exclusion constraint, the position of a hidden column that is true for the rows that satisfy its
    /// condition, and NULL for all others.
    pub guard: Option<usize>,
}
