//! The operators of a walk, and of the joins that read its rows.

use std::sync::Arc;

use arrow::array::ArrayRef;
use datafusion_common::Result;
use datafusion_execution::{SendableRecordBatchStream, TaskContext};
use datafusion_physical_plan::execution_plan::reset_plan_states;
use futures::StreamExt;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::batch::{rows_only, single};
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_expr::rel::walk::Walk;
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_planner::relational::{Wanted, of_inputs};
use nodedb_types::{DataType, Failure};

use super::{Built, Physical, joined};
use crate::run::emitter::{Emitter, stream_of};
use crate::run::error::wrap;
use crate::run::join::JoinMode;
use crate::run::key_filter::{KeyFilter, below};
use crate::run::operator::{Input, operator};
use crate::run::recursion::Working;
use crate::run::walk::lookup::{LookupJoin, lookup_join};
use crate::run::walk::{self, Reader, WalkPlan, positions_of};

/// A guess at the number of keys of a hop.
const FRONTIER_KEYS: f64 = 100.0;

/// The inputs of a walk as subplans. A lookup gets its keys through a runtime filter for each key column.
struct Subplans {
    seeds: Vec<Input>,
    lookups: Vec<(Input, Vec<KeyFilter>)>,
    account: Arc<MemoryAccount>,
}

/// Runs the subplans for one execution of a walk.
struct SubplanReader(Arc<Subplans>, Arc<TaskContext>);

impl Reader for SubplanReader {
    type Rows = SendableRecordBatchStream;

    fn seed(&self, seed: usize) -> Result<Self::Rows> {
        reset_plan_states(self.0.seeds[seed].clone())?.execute(0, self.1.clone())
    }

    fn look_up(&self, lookup: usize, keys: Vec<ArrayRef>) -> Result<Self::Rows> {
        let (rows, filters) = &self.0.lookups[lookup];
        for (filter, keys) in filters.iter().zip(keys) {
            filter.set(vec![keys], &self.0.account);
        }
        reset_plan_states(rows.clone())?.execute(0, self.1.clone())
    }
}

impl Physical {
    /// Builds a streaming inner join with a graph walk, which returns rows before the walk has ended. Returns `None` if
    /// `rel` is not an inner join with a walk, or if an ordinary join is good enough.
    pub(super) fn after_walk(
        &mut self,
        rel: &Rel,
        wanted: &Wanted,
        filters: &[KeyFilter],
    ) -> Result<Option<Built>> {
        let (sides, on) = match rel {
            Rel::Join {
                kind: JoinKind::Inner,
                left,
                right,
                on,
            } => ([&**left, &**right], on),
            _ => return Ok(None),
        };
        let has_walk = |side: &&Rel| side.joined_walk(&|_| true).is_some();
        let Some(at) = sides.iter().position(has_walk) else {
            return Ok(None);
        };
        let other = sides[1 - at];
        let is_table = is_table(other) && !other.is_volatile();
        if !is_table && !self.is_limited && !matches!(other, Rel::Shared { .. }) {
            return Ok(None);
        }
        let inner = of_inputs(rel, wanted);
        let paths = self.rel(sides[at], &inner[at])?;
        let mut own = Vec::new();
        for (a, b) in on.clone().conjuncts().iter().filter_map(Expr::equated) {
            for (key, column) in [(a, b), (b, a)] {
                let key = paths.columns.iter().position(|(id, _)| *id == key);
                if let Some(key) = key.filter(|_| is_table && inner[1 - at].contains(&column)) {
                    own.push((
                        KeyFilter::new(column, paths.columns[key].1, FRONTIER_KEYS),
                        key,
                    ));
                }
            }
        }
        let mut all = below(rel, other, filters);
        all.extend(own.iter().map(|(filter, _)| filter.clone()));
        let other = self.narrowed(other, &inner[1 - at], &all)?;
        if own.is_empty() {
            return joined(JoinMode::Inner, paths, other, on.clone(), wanted, false).map(Some);
        }
        let chunk = Arc::new(Working::default());
        let right = Built {
            rows: chunk.reader(paths.rows.schema()),
            columns: paths.columns,
        };
        let Built { rows, columns } =
            joined(JoinMode::Inner, other, right, on.clone(), wanted, false)?;
        let rows = lookup_join(LookupJoin {
            paths: paths.rows,
            join: rows,
            chunk,
            filters: own,
            is_limited: self.is_limited,
            account: self.context.account.clone(),
        });
        Ok(Some(Built { rows, columns }))
    }

    pub(super) fn walk(&mut self, walk: &Walk, wanted: &Wanted) -> Result<Built> {
        if walk.seeds.is_empty() {
            return Err(wrap(Failure::internal("a walk has no start")));
        }
        // The inputs are read to their end, whatever is above.
        self.is_limited = false;
        let account = self.context.account.clone();
        let value_of = |e: &Expr| single(&eval::evaluate(e, &rows_only(1)?)?, &DataType::Int8);
        let mut plan = WalkPlan::new(walk, wanted, &value_of, account.clone())?;
        let (mut seeds, mut lookups) = (Vec::new(), Vec::new());
        for seed in &walk.seeds {
            let built = self.exact(&seed.rel)?;
            let [left, right] = seed
                .keys
                .each_ref()
                .map(|key| positions_of(&built.columns, key));
            plan.seeds.push([left?, right?]);
            seeds.push(built.rows);
        }
        for lookup in walk.lookups(walk.seeded_ends(), wanted) {
            let filter = |(id, of): &(ColumnId, DataType)| KeyFilter::new(*id, *of, FRONTIER_KEYS);
            let filters = Vec::from_iter(lookup.key.iter().map(filter));
            let built = self.narrowed(lookup.rel, &lookup.columns, &filters)?;
            plan.add_lookup(walk, lookups.len(), lookup.input, &built.columns)?;
            lookups.push((built.rows, filters));
        }
        let (columns, schema) = (plan.columns.clone(), plan.schema.clone());
        let (plan, subplans) = (
            Arc::new(plan),
            Arc::new(Subplans {
                seeds,
                lookups,
                account,
            }),
        );
        let rows = operator("Walk", Vec::new(), schema, move |_, task| {
            let (plan, reader) = (plan.clone(), SubplanReader(subplans.clone(), task));
            let run =
                |emitter: Arc<Emitter>| async move { walk::run(&plan, reader, &emitter).await };
            Ok(stream_of(run).boxed())
        });
        Ok(Built { rows, columns })
    }
}

/// Whether a relation is some rows of one table, so that a runtime filter reaches its scan.
fn is_table(rel: &Rel) -> bool {
    match rel {
        Rel::Scan(_) => true,
        Rel::Filter { input, .. } | Rel::Project { input, .. } => is_table(input),
        Rel::Limit { input, .. } => rel.is_barrier() && is_table(input),
        _ => false,
    }
}
