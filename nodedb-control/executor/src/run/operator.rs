//! The base of our own operators, and cooperative yielding.
//!
//! Every operator here has one partition. Its stream goes through [`Paced`], which yields after a fixed
//! number of rows. So a query can be cancelled even while an operator above consumes its whole input.
//! Rows are counted instead of time, so that a simulation is deterministic.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion_common::Result;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_execution::{SendableRecordBatchStream, TaskContext};
use datafusion_physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion_physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion_physical_plan::stream::RecordBatchStreamAdapter;
use datafusion_physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties,
};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};

/// Rows that an operator gives before it yields.
const ROWS_PER_TURN: usize = 16 * 1024;
/// What a batch counts for besides its rows.
const ROWS_PER_BATCH: usize = 256;

pub(super) type Rows = BoxStream<'static, Result<RecordBatch>>;
pub(super) type Input = Arc<dyn ExecutionPlan>;

/// Makes the stream of an operator from its inputs.
type Run = dyn Fn(&[Input], Arc<TaskContext>) -> Result<Rows> + Send + Sync;

/// A physical operator whose rows are produced by a function.
pub(super) struct Operator {
    name: &'static str,
    inputs: Vec<Input>,
    run: Arc<Run>,
    properties: Arc<PlanProperties>,
}

/// Creates a physical operator with one partition, whose rows are produced by `run`.
pub(super) fn operator(
    name: &'static str,
    inputs: Vec<Input>,
    schema: SchemaRef,
    run: impl Fn(&[Input], Arc<TaskContext>) -> Result<Rows> + Send + Sync + 'static,
) -> Input {
    let properties = PlanProperties::new(
        EquivalenceProperties::new(schema),
        Partitioning::UnknownPartitioning(1),
        EmissionType::Incremental,
        Boundedness::Bounded,
    );
    Arc::new(Operator {
        name,
        inputs,
        run: Arc::new(run),
        properties: Arc::new(properties),
    })
}

impl fmt::Debug for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl DisplayAs for Operator {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl ExecutionPlan for Operator {
    fn name(&self) -> &str {
        self.name
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Input> {
        self.inputs.iter().collect()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, inputs: Vec<Input>) -> Result<Input> {
        Ok(Arc::new(Operator {
            name: self.name,
            inputs,
            run: self.run.clone(),
            properties: self.properties.clone(),
        }))
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let rows = (self.run)(&self.inputs, context)?;
        let paced = Paced { rows, taken: 0 };
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            self.schema(),
            paced,
        )))
    }
}

/// A stream that yields regularly.
struct Paced {
    rows: Rows,
    taken: usize,
}

impl Stream for Paced {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.taken >= ROWS_PER_TURN {
            self.taken = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let next = std::task::ready!(self.rows.poll_next_unpin(cx));
        if let Some(Ok(batch)) = &next {
            self.taken += batch.num_rows() + ROWS_PER_BATCH;
            nodedb_types::budget::spend(batch.num_rows() + ROWS_PER_BATCH);
        }
        Poll::Ready(next)
    }
}
