//! Writes to a partitioned table, whose rows are divided among its leaves while the statement runs.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::expr::Expr;
use nodedb_types::{CollectionId, Result};

use super::WritePlan;
use super::trigger::Input;

/// The name of a leaf's partition constraint if an `UPDATE` chooses the leaf before its `BEFORE` triggers run. A violation
/// is then refused with 0A000, because PostgreSQL would move the row.
pub const ROUTED_BEFORE_TRIGGER: &str = "\0partition";

/// The plan of a write to a partitioned table. Its three parts run in order, on one snapshot: the writes that are
/// already planned (`plans`), the updates that may move rows between partitions (`updated`), and the inserts
/// (`inserted`).
pub struct PartitionedWrite {
    pub plans: Vec<WritePlan>,
    /// The rows that an `UPDATE` changes, as `(position of the leaf partition, its rows)`. [`Router::separate`] decides
    /// which of them stay in their partition and which move to another.
    pub updated: Vec<(usize, Input)>,
    /// The rows to insert. They are passed to [`Router::route`], together with the rows that an `UPDATE` moves between
    /// partitions.
    pub inserted: Option<Input>,
    /// Whether each inserted row must be written before the input makes its calls for the next row.
    pub is_paced: bool,
    pub router: Arc<dyn Router>,
}

impl PartitionedWrite {
    /// Returns the leaf partitions that the write can change.
    pub fn leaves(&self) -> Vec<CollectionId> {
        // So an insertion takes few locks, and does not wait for a change of a partition that it leaves alone.
        if let Some(Input::Ready(batches)) = &self.inserted
            && let [rows] = &batches[..]
            && let Some(reached) = self.router.leaves_for(rows)
        {
            reached
        } else if self.inserted.is_some() || !self.updated.is_empty() {
            self.router.leaves()
        } else {
            self.plans.iter().map(|plan| plan.collection.id).collect()
        }
    }
}

/// The planned insertion of rows into one leaf partition.
pub struct Routed {
    pub plan: WritePlan,
    /// The positions of this partition's rows in the input of `Router::route`, which splits inserted rows by partition.
    pub positions: Vec<usize>,
}

/// Divides rows among the leaves of a partitioned table, and plans their writes. The binder implements it.
pub trait Router: Send + Sync {
    /// Returns the ids of all leaf partitions of the partitioned table.
    fn leaves(&self) -> Vec<CollectionId>;

    /// Returns the ids of the leaf partitions that take new `rows`. `None` if that is not known yet, or if a row fails.
    fn leaves_for(&self, rows: &RecordBatch) -> Option<Vec<CollectionId>>;

    /// Returns the names of the constraints, in all leaf partitions, that the write's `ON CONFLICT` handles.
    fn takes_conflicts_of(&self) -> Vec<String>;

    /// Returns the partition keys that call routines. Their values must be appended to each batch that is passed to
    /// [`Router::route`], for which `leaf` is `None`, or to [`Router::separate`]. They refer to positions in that batch.
    fn calling_keys(&self, leaf: Option<usize>) -> Result<Vec<Expr>>;

    /// Assigns each row of `batches` to its partition, and plans the inserts into those partitions. The rows have the
    /// parent table's columns. Fails with 23514 if a row belongs to no partition.
    fn route(&self, batches: &[RecordBatch]) -> Result<Vec<Routed>>;

    /// Plans the `UPDATE` of the rows `batches` in the leaf partition at position `at`. Rows whose new values belong to
    /// another partition must move there.
    ///
    /// `have_fired` means that the rows have passed the leaf's `BEFORE UPDATE` triggers.
    fn separate(&self, at: usize, batches: &[RecordBatch], have_fired: bool) -> Result<Separated>;
}

/// The result of [`Router::separate`].
pub enum Separated {
    /// `plans` update the rows that stay and delete those that move; empty plans are omitted. `moved` has the new values
    /// of the rows that move. Pass it to [`Router::route`] to insert them.
    Planned {
        plans: Vec<WritePlan>,
        moved: Vec<RecordBatch>,
    },
    /// Rows would move, but `BEFORE UPDATE` triggers can still change or skip them. Fire the triggers of this plan for its
    /// rows, without writing them, and separate the result.
    AfterTriggers(Box<WritePlan>),
}
