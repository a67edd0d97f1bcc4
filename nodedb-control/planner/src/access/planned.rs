//! Queries that are planned once and executed many times.
//!
//! An execution takes the first of these that fits its values:
//!
//! 1. A read of one row by its key ([`KeyRead`]).
//! 2. The kept get or set query of a read of one table ([`super::kept`]).
//! 3. The cached plan of the small executor, if the last execution succeeded with it.
//! 4. A new plan ([`plan_query`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use nodedb_bridge::plan::OutputColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{Query, Rel, row_count};
use nodedb_types::{DataType, Result, Value, budget};

use super::{
    Chain, KeyRead, chain_of, get_with, is_complete, is_outside, plan_query, prepare_scans,
    short_path,
};
use crate::plan::kept::{KeptQuery, PLAN_BYTES_MAX, if_small};
use crate::plan::relational::{CachedPlan, are_small};
use crate::plan::small::CachedQuery;
use crate::plan::{GetPlan, Merge, Plan, Projection, SetPlan};

/// A bound query with the parts of its plan that do not depend on the values of its parameters.
pub struct PlannedQuery {
    cached: Arc<CachedQuery>,
    key_read: Option<KeyRead>,
    /// Whether an execution has read one table. Only the next one keeps its plan, because many queries run once.
    was_table_read: AtomicBool,
    table_read: OnceLock<Option<Box<TableRead>>>,
}

/// A [`GetPlan`] or a [`SetPlan`] without values.
struct TableRead {
    /// The conditions as they were bound.
    conjuncts: Vec<Expr>,
    /// `LIMIT` and `OFFSET` as they were bound.
    counts: [Option<Expr>; 2],
    access: Access,
    projection: Arc<Projection>,
}

enum Access {
    Get(Box<Chain>, Arc<[OutputColumn]>),
    Set(Box<KeptQuery>, Option<Merge>),
}

impl PlannedQuery {
    pub fn new(query: Query) -> PlannedQuery {
        PlannedQuery {
            key_read: KeyRead::of(&query),
            cached: CachedQuery::new(query),
            was_table_read: AtomicBool::new(false),
            table_read: OnceLock::new(),
        }
    }

    /// Returns the query as it was bound, with its parameters.
    pub fn query(&self) -> &Query {
        &self.cached.query
    }

    /// Returns the query with its cached plans for the small executor.
    pub fn cached(&self) -> &CachedQuery {
        &self.cached
    }

    /// Returns the plan of a query that reads one row by its primary key, or `None` for other queries.
    pub fn key_read(&self) -> Option<&KeyRead> {
        self.key_read.as_ref()
    }

    /// Builds the plan for one execution, with the parameter values of `given`.
    pub fn instantiate(&self, given: &Given<'_>) -> Result<Plan> {
        if let Some(read) = &self.key_read
            && let Some(plan) = read.instantiate(given)?
        {
            return Ok(Plan::Get(plan));
        }
        if let Some(Some(read)) = self.table_read.get()
            && let Some(plan) = read.instantiate(given)?
        {
            return Ok(plan);
        }
        if self.cached.has_succeeded() && are_small(given.parameters) {
            return Ok(Plan::Cached(Box::new(CachedPlan {
                query: self.cached.clone(),
                parameters: given.parameters.to_vec(),
                environment: given.environment.clone(),
            })));
        }
        let mut plan = plan_query(self.query().clone(), given)?;
        match &mut plan {
            Plan::Relational(plan) => plan.use_cache(&self.cached, given.parameters),
            Plan::Get(_) | Plan::Set(_)
                if self.table_read.get().is_none()
                    && self.was_table_read.swap(true, Ordering::Relaxed) =>
            {
                // Planning may be interrupted, so it runs outside of the cell.
                let read = if_small(PLAN_BYTES_MAX, || TableRead::of(self.query(), given));
                let _ = self.table_read.set(read.map(Box::new));
            }
            _ => {}
        }
        Ok(plan)
    }
}

/// Keeps the plan of the query that finds the rows of a write or of `SELECT … FOR UPDATE`, from its second execution on.
#[derive(Default)]
pub struct SourceQuery {
    has_run: AtomicBool,
    /// The limit that the query was planned with, and its plan.
    planned: OnceLock<(Option<u64>, Box<PlannedQuery>)>,
}

impl SourceQuery {
    /// Builds the plan for one execution. `build` must always return the same query for the same `limit`.
    pub fn instantiate(
        &self,
        given: &Given<'_>,
        limit: Option<u64>,
        build: impl Fn() -> Query,
    ) -> Result<Plan> {
        // The rows of the statement's earlier parts become constants of the plan.
        if given.environment.written.is_empty()
            && self.planned.get().is_none()
            && self.has_run.swap(true, Ordering::Relaxed)
        {
            let _ = self
                .planned
                .set((limit, Box::new(PlannedQuery::new(build()))));
        }
        match self.planned.get() {
            Some((known, planned)) if *known == limit && given.environment.written.is_empty() => {
                planned.instantiate(given)
            }
            _ => plan_query(build(), given),
        }
    }
}

impl CachedPlan {
    /// Plans the query again for the values of this execution, without the cached plan of the small executor.
    pub fn plan_again(&self) -> Result<Plan> {
        let given = Given::new(&self.parameters, &self.environment);
        budget::scope(|| plan_query(self.query.query.clone(), &given))
    }
}

impl TableRead {
    /// Returns `None` unless only the query's conditions, limits and select list can differ between executions.
    fn of(query: &Query, given: &Given<'_>) -> Option<TableRead> {
        let mut rel = query.rel.clone();
        prepare_scans(&mut rel, given).ok()?;
        let counts = fill_counts(&mut rel, given).ok()?;
        let mut chain = has_fixed_limits(&rel).then(|| chain_of(&rel))??;
        let mut keys = chain.order.iter().map(|key| &key.expr);
        let is_fixed = keys.all(|e| matches!(e, Expr::Column { .. } | Expr::Constant(..)));
        let mut shown = query
            .columns
            .iter()
            .map(|(id, column)| chain.column(*id, column.data_type));
        if !is_fixed || shown.any(|e| is_outside(&e)) {
            return None;
        }
        let filled = folded(&chain.conjuncts, given).ok()?;
        let conjuncts = std::mem::replace(&mut chain.conjuncts, filled);
        let constant = |rows: u64| Expr::Constant(Value::Int8(rows as i64), DataType::Int8);
        let counts =
            counts.unwrap_or([chain.limit, Some(chain.offset)].map(|rows| rows.map(constant)));
        let (access, projection) = match short_path(query, &chain, given).ok()?? {
            Plan::Set(plan) => {
                let kept = KeptQuery::of(&chain, &plan.query)?;
                (Access::Set(Box::new(kept), plan.merge), plan.projection)
            }
            Plan::Get(plan) if chain.scan.extras.is_empty() => {
                chain.conjuncts.clear();
                (
                    Access::Get(Box::new(chain), plan.get.output),
                    plan.projection,
                )
            }
            _ => return None,
        };
        Some(TableRead {
            conjuncts,
            counts,
            access,
            projection,
        })
    }

    fn instantiate(&self, given: &Given<'_>) -> Result<Option<Plan>> {
        let count = |e: &Option<Expr>| {
            e.clone()
                .map_or(Ok(None), |e| row_count(&given.fold(e)?, ""))
        };
        // A new plan reports an invalid count.
        let [Ok(limit), Ok(offset)] = self.counts.each_ref().map(count) else {
            return Ok(None);
        };
        let (conjuncts, offset) = (folded(&self.conjuncts, given)?, offset.unwrap_or(0));
        let projection = if self.projection.is_plain() {
            self.projection.clone()
        } else {
            Arc::new(self.projection.folded(given)?)
        };
        Ok(match &self.access {
            Access::Get(chain, output) => {
                let get = get_with(&chain.scan, &conjuncts, output, given.environment)?;
                let get = get.filter(|get| offset == 0 && is_complete(get, &chain.order, limit));
                let collection = chain.scan.collection.clone();
                get.map(|get| {
                    Plan::Get(GetPlan {
                        collection,
                        get,
                        projection,
                    })
                })
            }
            Access::Set(kept, merge) => {
                let query =
                    kept.query(&conjuncts, limit.map(|rows| rows.saturating_add(offset)))?;
                query.map(|query| {
                    Plan::Set(SetPlan {
                        collection: kept.scan.collection.clone(),
                        query: Arc::new(query),
                        merge: merge.clone(),
                        offset,
                        limit,
                        projection,
                    })
                })
            }
        })
    }
}

/// Fills in the values of a query's outermost `LIMIT` and `OFFSET`, and returns their former expressions.
fn fill_counts(rel: &mut Rel, given: &Given<'_>) -> Result<Option<[Option<Expr>; 2]>> {
    match rel {
        Rel::Project { input, .. } => fill_counts(input, given),
        Rel::Limit { limit, offset, .. } => {
            let bound = [limit.clone(), offset.clone()];
            for e in limit.iter_mut().chain(offset) {
                *e = given.fold(e.clone())?;
            }
            Ok(Some(bound))
        }
        _ => Ok(None),
    }
}

fn has_fixed_limits(rel: &Rel) -> bool {
    let is_fixed = match rel {
        Rel::Limit { limit, offset, .. } => {
            limit.iter().chain(offset).all(|e| e.constant().is_some())
        }
        _ => true,
    };
    is_fixed && rel.inputs().into_iter().all(has_fixed_limits)
}

fn folded(conjuncts: &[Expr], given: &Given<'_>) -> Result<Vec<Expr>> {
    Ok(given.fold(Expr::And(conjuncts.to_vec()))?.conjuncts())
}
