//! Writes to a partitioned table, whose rows are divided among its leaves while the statement runs.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_types::{CollectionId, Result};

use super::WritePlan;
use super::trigger::Input;

/// The plan for one execution of a write to a partitioned table. Its fields are steps that run in declaration order, all at
/// the same snapshot.
pub struct PartitionedWrite {
    pub plans: Vec<WritePlan>,
    /// The leaf partitions that an `UPDATE` reads, each with the rows found there. These rows are passed to
    /// [`Router::separate`].
    pub updated: Vec<(usize, Input)>,
    /// The rows to insert. They are passed to [`Router::route`], together with the rows that an `UPDATE` moves between
    /// partitions.
    pub inserted: Option<Input>,
    pub router: Arc<dyn Router>,
}

impl PartitionedWrite {
    /// Returns the leaf partitions that the write can change.
    pub fn leaves(&self) -> Vec<CollectionId> {
        match self.inserted.is_some() || !self.updated.is_empty() {
            true => self.router.leaves(),
            false => self.plans.iter().map(|plan| plan.collection.id).collect(),
        }
    }
}

/// The planned insertion of rows into one leaf partition.
pub struct Routed {
    pub plan: WritePlan,
    /// The positions of this partition's rows among all rows that were routed.
    pub positions: Vec<usize>,
}

/// Divides rows among the leaves of a partitioned table, and plans their writes. The binder implements it.
pub trait Router: Send + Sync {
    /// All leaves of the table.
    fn leaves(&self) -> Vec<CollectionId>;

    /// Returns the names of the constraints, in all leaf partitions, that the write's `ON CONFLICT` handles.
    fn takes_conflicts_of(&self) -> Vec<String>;

    /// Plans the insertion of rows that have the columns of the partitioned table. Fails with 23514 for a row that no
    /// partition takes.
    fn route(&self, batches: &[RecordBatch]) -> Result<Vec<Routed>>;

    /// Splits the rows that an `UPDATE` has read in the leaf partition `at`: some move to another partition, and the others
    /// stay. Returns the plans that delete the moving rows and update the staying rows, without empty plans. Also returns
    /// the new values of the moving rows, for [`Router::route`].
    fn separate(
        &self,
        at: usize,
        batches: &[RecordBatch],
    ) -> Result<(Vec<WritePlan>, Vec<RecordBatch>)>;
}
