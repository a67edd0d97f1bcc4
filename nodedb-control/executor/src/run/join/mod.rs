//! The join of the relational executor.
//!
//! One operator for all joins: by equal keys, by any condition, semi, anti and mark joins. The right
//! input is kept in memory with a hash table over its keys, the left one is read past it. A join
//! without keys is the same with a single chain of rows. [`run`] has the steps, [`probe`] and
//! [`exists`] find matches, [`column`] says when values are equal, [`spatial`] when shapes meet.
//!
//! * No step takes longer than about a millisecond; after some of them the poll ends ([`emitter`]).
//! * All memory is charged to the memory pool of the task. When the right rows do not fit, both
//!   inputs go to temporary files ([`part`], [`rounds`]). A query that may not use any fails with 53200.
//! * Many left rows are probed on several threads ([`parallel`]).
//! * The rows come in any order.

mod block;
mod exists;
mod extreme;
mod input;
mod pairs;
mod parallel;
mod part;
mod probe;
mod program;
mod rounds;
mod run;
mod spatial;
mod store;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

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
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;

use super::error::wrap;
use super::{column, emitter, size};
use program::{Program, SIZES, Sizes};

pub(crate) use spatial::uses_tree;

/// The kind of a join, which determines the rows that it returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JoinMode {
    Inner,
    Left,
    Right,
    Full,
    /// Returns the left rows that have a match.
    LeftSemi,
    LeftAnti,
    RightSemi,
    RightAnti,
    /// Returns all left rows with an added Boolean column, the mark. `compare` is evaluated for each right row that has
    /// equal keys and passes the filter. The mark is the three-valued `OR` of these results, and false if there are none.
    Mark,
    /// Like `Left`, but fails with 21000 if a left row has more than one match.
    Single,
}

impl JoinMode {
    /// Whether pairs decide what is shown, and not only whether there is one.
    fn is_by_pair(self) -> bool {
        !matches!(
            self,
            JoinMode::LeftSemi | JoinMode::LeftAnti | JoinMode::Mark
        )
    }

    fn shows_unmatched_left(self) -> bool {
        matches!(self, JoinMode::Left | JoinMode::Full | JoinMode::Single)
    }

    fn shows_left(self) -> bool {
        !matches!(self, JoinMode::RightSemi | JoinMode::RightAnti)
    }

    /// Whether right rows are shown for having or not having a match.
    fn asks_for_right_rows(self) -> bool {
        matches!(self, JoinMode::Right | JoinMode::Full) || !self.shows_left()
    }

    /// Whether an empty left input gives an empty result.
    fn needs_left_rows(self) -> bool {
        !matches!(self, JoinMode::Right | JoinMode::Full | JoinMode::RightAnti)
    }

    /// Whether an empty right input gives an empty result.
    pub(super) fn needs_right_rows(self) -> bool {
        matches!(
            self,
            JoinMode::Inner
                | JoinMode::Right
                | JoinMode::LeftSemi
                | JoinMode::RightSemi
                | JoinMode::RightAnti
        )
    }
}

/// An equi-join key: a left and a right expression of the same type that must be equal.
#[derive(Clone, Debug)]
pub(crate) struct JoinKey {
    /// The left side of the join equality `left = right`. Its column references are positions in the join's left input.
    pub left: Expr,
    /// The right side of the join equality `left = right`. Its column references are positions in the join's right input.
    pub right: Expr,
    /// Whether NULL matches NULL, as in `IS NOT DISTINCT FROM`. Otherwise NULL matches nothing.
    pub nulls_match: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct JoinSpec {
    pub mode: JoinMode,
    pub keys: Vec<JoinKey>,
    /// An additional join condition that must be true for a pair of rows to match. It refers to columns by position, with
    /// the left columns first.
    pub filter: Option<Expr>,
    /// The comparisons that a [`JoinMode::Mark`] join makes for `IN` or `ANY`, combined with `AND`. Each is an operator, an
    /// expression on the left row, and an expression of the same type on the right row. For `EXISTS`, the list is empty and
    /// counts as true.
    pub compare: Vec<(CompareOp, Expr, Expr)>,
    /// The positions of the columns to output, or `None` for all.
    ///
    /// The left columns are numbered first, then the right ones. A semi or anti join has the columns of one side only. A
    /// mark join has the left columns, followed by its Boolean result.
    pub output: Option<Vec<usize>>,
    /// Whether all right rows must be read before the left input starts, because their keys are used to filter the left
    /// input ([`super::key_filter`]).
    pub is_right_first: bool,
}

/// Creates the operator that joins two plans, with one partition. `schema` is the output schema. Fails with XX000 if `spec`
/// is inconsistent.
pub(crate) fn join(
    left: Arc<dyn ExecutionPlan>,
    right: Arc<dyn ExecutionPlan>,
    spec: JoinSpec,
    schema: SchemaRef,
) -> Result<Arc<dyn ExecutionPlan>> {
    join_in_steps(left, right, spec, schema, SIZES)
}

fn join_in_steps(
    left: Arc<dyn ExecutionPlan>,
    right: Arc<dyn ExecutionPlan>,
    spec: JoinSpec,
    schema: SchemaRef,
    sizes: Sizes,
) -> Result<Arc<dyn ExecutionPlan>> {
    let label = label(&spec);
    let program = Program::new(spec, &left.schema(), &right.schema(), schema, sizes);
    let program = Arc::new(program.map_err(wrap)?);
    Ok(Arc::new(JoinExec::new(label, [left, right], program)))
}

fn label(spec: &JoinSpec) -> String {
    let mut label = format!("JoinExec: {:?}", spec.mode);
    let keys = spec.keys.iter().map(|key| {
        if key.nulls_match {
            format!("{:?} IS NOT DISTINCT FROM {:?}", key.left, key.right)
        } else {
            format!("{:?} = {:?}", key.left, key.right)
        }
    });
    let compare = spec.compare.iter();
    let compare = compare.map(|(op, l, r)| format!("{l:?} {} ANY {r:?}", op.symbol()));
    let filter = spec.filter.iter().map(|filter| format!("{filter:?}"));
    for (name, parts) in [
        ("on", keys.collect::<Vec<_>>()),
        ("compare", compare.collect()),
        ("filter", filter.collect()),
    ] {
        if !parts.is_empty() {
            label += &format!(", {name} [{}]", parts.join(", "));
        }
    }
    label
}

struct JoinExec {
    label: String,
    inputs: [Arc<dyn ExecutionPlan>; 2],
    program: Arc<Program>,
    properties: Arc<PlanProperties>,
}

impl JoinExec {
    fn new(label: String, inputs: [Arc<dyn ExecutionPlan>; 2], program: Arc<Program>) -> JoinExec {
        let properties = PlanProperties::new(
            EquivalenceProperties::new(program.schema.clone()),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        JoinExec {
            label,
            inputs,
            program,
            properties: Arc::new(properties),
        }
    }
}

impl fmt::Debug for JoinExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

impl DisplayAs for JoinExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

impl ExecutionPlan for JoinExec {
    fn name(&self) -> &str {
        "JoinExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.inputs.iter().collect()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(match <[Arc<dyn ExecutionPlan>; 2]>::try_from(children) {
            Ok(inputs) => Arc::new(JoinExec::new(
                self.label.clone(),
                inputs,
                self.program.clone(),
            )),
            Err(_) => self,
        })
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let [left, right] = &self.inputs;
        let left = left.execute(0, context.clone())?;
        let right = right.execute(0, context.clone())?;
        let (program, means) = (self.program.clone(), run::Means::new(&context));
        let batches = emitter::stream_of(|emitter| run::run(program, left, right, means, emitter));
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            self.schema(),
            batches,
        )))
    }
}
