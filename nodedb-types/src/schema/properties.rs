//! The parts of the definitions of tables and indexes that only the control plane reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::file_set::Cold;
use crate::history::Versioning;
use crate::id::{CollectionId, IndexId};
use crate::partition::{Partition, Partitioning};
use crate::schema::ReferenceTiming;
use crate::sharding::Sharding;

/// PostgreSQL's storage parameters, as names and values. They are kept for the catalog and for dumps, and have no effect.
pub type StorageParameters = Vec<(String, String)>;

/// The objects that the stored SQL of a definition was bound to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Used {
    /// The ids of its routines, extensions, types and collations.
    pub ids: BTreeSet<CollectionId>,
    /// The names of the built-in functions that it calls. These have no ids, but a new routine can overload them.
    pub built_in: BTreeSet<String>,
}

/// The record of what a table, a view or a domain uses. It is `None` for a definition without SQL, and until the statement
/// that creates the definition ends.
///
/// The record follows from the rest of the definition, so all records compare as equal.
#[derive(Clone, Debug, Default)]
pub struct Uses(pub Option<Arc<Used>>);

impl PartialEq for Uses {
    fn eq(&self, _: &Uses) -> bool {
        true
    }
}

impl Uses {
    /// Returns the ids in the record.
    pub fn ids(&self) -> impl Iterator<Item = CollectionId> {
        self.0.iter().flat_map(|own| &own.ids).copied()
    }

    /// Whether the definition may use the object with this id.
    pub fn may_use(&self, id: CollectionId) -> bool {
        self.0.as_ref().is_none_or(|own| own.ids.contains(&id))
    }

    /// Whether the definition may use one of these objects.
    pub fn may_use_any(&self, ids: &BTreeSet<CollectionId>) -> bool {
        (self.0.as_ref()).is_none_or(|own| !own.ids.is_disjoint(ids))
    }
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct TableProperties {
    /// What the stored SQL of the table and of its indexes uses.
    pub uses: Uses,
    /// The id that the table was created with, if a table rewrite has since given it a new id. `None` otherwise.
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
    pub sharding: Sharding,
    /// Whether `DISABLE TRIGGER ALL` is in force. Writes to the table then cause no checks and no actions of foreign keys.
    pub ignores_foreign_keys: bool,
    /// The composite type of a typed table (`CREATE TABLE … OF`).
    pub of_type: Option<CollectionId>,
    pub statistics: Vec<ExtendedStatistics>,
    /// The files that hold the table's rows, if it was moved to a tablespace.
    pub cold: Option<Arc<Cold>>,
    /// The option `iceberg`: the name under which the table is published. It is empty for the table's own name.
    pub iceberg: Option<String>,
}

/// An object of `CREATE STATISTICS`. It is kept for the catalog and for dumps. The planner estimates from a sample of
/// whole rows, which already shows how columns depend on each other.
#[derive(Clone, PartialEq, Debug)]
pub struct ExtendedStatistics {
    pub id: CollectionId,
    /// The name, which is unique in the schema of the table.
    pub name: String,
    /// The positions of the columns, in ascending order.
    pub columns: Vec<usize>,
    pub expressions: Vec<String>,
    /// The kinds that the statement has listed, such as `mcv`. Empty means all.
    pub kinds: Vec<String>,
    /// The value of `SET STATISTICS`, or -1.
    pub target: i32,
    pub comment: Option<String>,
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
    /// The id of the background consumer that computes this column's embedding vectors from the source text.
    pub id: CollectionId,
    /// The position in the table of the vector column that receives the embeddings.
    pub column: usize,
    /// The position in the table of the text column from which the embeddings are computed.
    pub source: usize,
    pub model: CollectionId,
}

/// The settings of a table that has `WITH (sync = true)`. Replicas can push changes to such a table and pull its rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Synced {
    /// The generation number of the per-row metadata that offline sync uses to merge changes. The number is part of the
    /// metadata's keys, so a new number invalidates the metadata of all rows. A schema change can set it to 0 to have a
    /// new number assigned.
    pub epoch: u64,
    /// The positions of the table's counter columns. If several replicas change a counter concurrently, offline sync
    /// adds up their changes.
    pub counters: Vec<usize>,
    /// How long offline sync keeps its records of the table's deleted rows (tombstones) and merge conflicts, in
    /// seconds.
    pub retention_seconds: u64,
    /// Whether the option is `sync = 'peers'`. Other nodes can then write the table too, and its tombstones never expire.
    pub has_peers: bool,
    /// The names that the columns of a table with peers have given up: the position of the column, the name, and the commit
    /// timestamp of the change. They tell a column from an earlier one of its name.
    pub former_names: Vec<(usize, String, u64)>,
}

/// Links a local table to the remote table that it replicates. All tables of one subscription have the same `id`,
/// `name`, `connection` and `is_enabled`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscribed {
    pub id: CollectionId,
    pub name: String,
    pub connection: Connection,
    pub is_enabled: bool,
    /// The name of the table on the remote server that this table replicates, written as it would be in a SQL
    /// statement.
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
    /// Whether the table takes part in offline sync: it has `sync = true`, or it subscribes to a table of another
    /// server. Each write to such a table must give sync the row's old and new values.
    pub fn takes_part_in_sync(&self) -> bool {
        self.synced.is_some() || self.subscribed.is_some()
    }

    /// Whether the table has `sync = 'peers'`.
    pub fn has_peers(&self) -> bool {
        self.synced.as_ref().is_some_and(|own| own.has_peers)
    }
}

/// A table's `REPLICA IDENTITY` setting. It selects the old column values that a replication slot sends.
/// Change streams always report the whole old row.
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
    /// The access method that `CREATE INDEX … USING` named, if the server builds an ordered index in its place, as it
    /// does for `hash` and `brin`. `None` otherwise.
    pub method: Option<String>,
    /// The operator class that was declared for each column of an ordered index, such as `text_pattern_ops`. The
    /// classes do not affect how the index sorts. Empty if no column declares one.
    pub classes: Vec<Option<String>>,
    pub storage: StorageParameters,
    pub exclusion: Option<Exclusion>,
    /// For an index of a system-versioned table, the id of the matching index on the table's history.
    pub history: Option<IndexId>,
    /// The number of leading index columns that come from the `WHERE` condition of a partial index. For example, an index
    /// on `(priority) WHERE state = 'new'` is stored as one on `(state, priority)`, and has 1 here.
    pub condition_columns: usize,
    /// Whether an ordered index accepts a row whose entry is too long, and leaves it to queries to test that row. A partial
    /// index does, because it has entries for the rows outside of its condition too.
    pub takes_long_values: bool,
    /// Whether this unique index is a `PRIMARY KEY` with a nondeterministic collation. The bytes of such a key do not
    /// identify a row, so the table stores its rows under hidden keys.
    pub is_collated_key: bool,
}

/// An `EXCLUDE` constraint, which forbids conflicting rows. Each indexed column has an operator. Two rows conflict
/// if all the operators return true for them.
#[derive(Clone, PartialEq, Debug)]
pub struct Exclusion {
    pub operators: Vec<String>,
    pub timing: ReferenceTiming,
    /// Whether the user declared this as a deferrable `UNIQUE` constraint. The server implements that as an exclusion
    /// constraint whose operators are all `=`.
    pub is_unique: bool,
    /// Whether that unique constraint is a deferrable `PRIMARY KEY`. Rows can share its values for a while, so the table
    /// stores them under hidden keys.
    pub is_primary: bool,
    /// For an `EXCLUDE` constraint with a `WHERE` clause, the position of a hidden table column that holds the clause's
    /// result. That column is true for rows that satisfy the clause, and NULL for all others.
    pub guard: Option<usize>,
}
