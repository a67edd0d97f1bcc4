//! Collects the paths that a walk has found, and turns them into batches.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int32Array, RecordBatch};
use datafusion_common::Result;
use nodedb_expr::batch::{array_of, batch_of};
use nodedb_types::arrow_map::value_at;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, SqlState, Value, budget};

use super::adjacency::Adjacency;
use super::{Reader, WalkPlan};
use crate::run::error::wrap;

/// A batch is full with so many paths, or with so many edges in its arrays.
const ROWS_MAX: usize = 8192;
const STEPS_MAX: usize = 16 * 1024;

/// An output column of a walk.
#[derive(Clone, Copy)]
pub(in crate::run) enum Shown {
    Key {
        side: usize,
        column: usize,
    },
    Length,
    Cost,
    /// With its position in [`super::EdgeRead::elements`].
    Array(usize, Element),
}

/// One edge of a path. `side` says from which end of the graph pattern the search reached it.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub side: u8,
    pub edge: u32,
}

#[derive(Default)]
pub(super) struct Paths {
    /// Whether to record the edges of each path that the graph walk finds. They are needed only if the walk outputs arrays
    /// with one element per edge.
    pub has_steps: bool,
    ends: [Vec<u32>; 2],
    lengths: Vec<i32>,
    costs: Vec<f64>,
    steps: Vec<Step>,
}

impl Paths {
    pub(super) fn new(plan: &WalkPlan) -> Paths {
        Paths {
            has_steps: plan.shown.iter().any(|c| matches!(c, Shown::Array(..))),
            ..Paths::default()
        }
    }

    /// Adds a path. Its end vertices and its edges are given from left to right, as in the graph pattern.
    pub(super) fn push(
        &mut self,
        [left, right]: [u32; 2],
        length: u32,
        cost: f64,
        steps: impl IntoIterator<Item = Step>,
    ) {
        self.ends[0].push(left);
        self.ends[1].push(right);
        self.lengths.push(length as i32);
        self.costs.push(cost);
        if self.has_steps {
            self.steps.extend(steps);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.lengths.len() >= ROWS_MAX || self.steps.len() >= STEPS_MAX
    }

    /// Removes the paths collected so far and returns them as a batch, or `None` if there are none.
    pub(super) fn take<R: Reader>(
        &mut self,
        plan: &WalkPlan,
        graph: &Adjacency<'_, R>,
    ) -> Result<Option<RecordBatch>> {
        if self.lengths.is_empty() {
            return Ok(None);
        }
        let column = |shown: &Shown| -> Result<ArrayRef> {
            Ok(match *shown {
                Shown::Key { side, column } => graph.key_column(&self.ends[side], column)?,
                Shown::Length => Arc::new(Int32Array::from(self.lengths.clone())),
                Shown::Cost => Arc::new(Float64Array::from(self.costs.clone())),
                Shown::Array(at, of) if R::IS_ON_WORKER => {
                    let too_large = || {
                        Err(Failure::new(
                            SqlState::ProgramLimitExceeded,
                            "the paths are too large",
                        ))
                    };
                    budget::attempt(|| self.arrays(at, of, graph))
                        .unwrap_or_else(too_large)
                        .map_err(wrap)?
                }
                Shown::Array(at, of) => {
                    budget::scope(|| self.arrays(at, of, graph)).map_err(wrap)?
                }
            })
        };
        let columns = plan.shown.iter().map(column).collect::<Result<_>>()?;
        let batch = batch_of(plan.schema.clone(), columns, self.lengths.len()).map_err(wrap)?;
        self.ends.iter_mut().for_each(Vec::clear);
        self.lengths.clear();
        self.costs.clear();
        self.steps.clear();
        Ok(Some(batch))
    }

    fn arrays(
        &self,
        at: usize,
        of: Element,
        graph: &Adjacency<'_, impl Reader>,
    ) -> nodedb_types::Result<ArrayRef> {
        let (mut steps, mut arrays) = (self.steps.iter(), Vec::with_capacity(self.lengths.len()));
        for length in &self.lengths {
            let items = steps.by_ref().take(*length as usize).map(|step| {
                let (column, row) = graph.element(at, step.side.into(), step.edge);
                value_at(column, row, &of.into())
            });
            let items = budget::ticking(items).collect::<nodedb_types::Result<Vec<Value>>>()?;
            budget::reserve(items.iter().map(nodedb_expr::size::heap_bytes).sum());
            let array = Array::new(of, &items)?;
            budget::reserve(array.bytes().len());
            arrays.push(Value::Array(array));
        }
        array_of(&DataType::Array(of), &arrays)
    }
}
