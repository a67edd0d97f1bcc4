//! Turns a read into requests for the cores, once the values of its parameters and outer rows are known.

use std::sync::Arc;

use nodedb_bridge::plan::{Get, Order, SetExpr, SetQuery, Source};
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{Rel, SortKey};
use nodedb_types::{Failure, Result};

use super::operators::references;
use super::term::{is_false, simplified};
use crate::access::{Chain, chain_of, get_of, plan_scan};
use crate::plan::small::Read;

/// A request of the small executor to the cores.
pub enum Request {
    Get(Get),
    Query(Arc<SetQuery>),
}

/// A request with the description of its replies.
pub struct Fetch {
    pub request: Request,
    /// Computes the read's columns from a batch of a reply.
    pub expressions: Vec<Expr>,
    /// Whether each core stops at the row goal. Otherwise the result is valid only if it is within the limit of rows.
    pub has_goal: bool,
}

/// Builds the requests of one read.
pub struct Requests<'a> {
    given: &'a Given<'a>,
    chain: Chain,
    /// How many conditions of the chain are the same in all requests.
    shared: usize,
    order: Vec<SortKey>,
    shown: Vec<Expr>,
}

impl<'a> Requests<'a> {
    pub fn new(read: &Read, given: &'a Given<'a>) -> Result<Requests<'a>> {
        let mut scan = read.scan.clone();
        if scan.shards.is_none() {
            scan.shards = Some((given.environment.shards, given.environment.key_seed));
            for e in scan
                .computed
                .iter_mut()
                .map(|(_, e)| e)
                .chain(&mut scan.allowed)
            {
                *e = given.fold(e.clone())?;
            }
        }
        let chain = chain_of(&Rel::Scan(scan));
        let mut chain = chain.ok_or_else(|| Failure::internal("a read of no plain table"))?;
        for e in &read.conditions {
            chain
                .conjuncts
                .extend(simplified(given.fold(e.clone())?).conjuncts());
        }
        let mut order = read.order.clone();
        for key in &mut order {
            key.expr = given.fold(key.expr.clone())?;
        }
        Ok(Requests {
            given,
            shared: chain.conjuncts.len(),
            chain,
            order,
            shown: references(&read.columns),
        })
    }

    /// Plans the request for the rows that also satisfy `lookups`, or returns `None` if no row can. Each core returns
    /// the first `goal` rows in the read's order if it can, and otherwise any rows up to one more than `rows_max`.
    pub fn fetch(
        &mut self,
        lookups: Vec<Expr>,
        goal: Option<usize>,
        rows_max: usize,
    ) -> Result<Option<Fetch>> {
        let chain = &mut self.chain;
        chain.conjuncts.truncate(self.shared);
        for e in lookups {
            chain
                .conjuncts
                .extend(simplified(self.given.fold(e)?).conjuncts());
        }
        if chain.conjuncts.iter().any(is_false) {
            return Ok(None);
        }
        let by_key = get_of(
            &chain.scan,
            &chain.conjuncts,
            &self.shown,
            self.given.environment,
        )?;
        if let Some((get, expressions)) = by_key {
            return Ok(Some(Fetch {
                request: Request::Get(get),
                expressions,
                has_goal: false,
            }));
        }
        for goal in [goal, None] {
            chain.order = goal.map_or_else(Vec::new, |_| self.order.clone());
            chain.limit = Some(goal.unwrap_or(rows_max + 1) as u64);
            if let Some(planned) = plan_scan(chain, &self.shown)? {
                return Ok(Some(Fetch {
                    request: Request::Query(Arc::new(planned.query)),
                    expressions: planned.expressions,
                    has_goal: goal.is_some(),
                }));
            }
        }
        Err(Failure::internal("a read without an order has no plan"))
    }
}

impl Request {
    /// Whether a key or an index restricts the rows that the cores examine.
    pub fn is_indexed(&self) -> bool {
        fn restricts(set: &SetExpr, sources: &[Source]) -> bool {
            match set {
                SetExpr::Nothing => true,
                SetExpr::Source(at) => !matches!(sources[*at], Source::Expression(_)),
                SetExpr::And(all) => all.iter().any(|set| restricts(set, sources)),
                SetExpr::Or(any) => any.iter().all(|set| restricts(set, sources)),
                SetExpr::All | SetExpr::Not(_) | SetExpr::IsUnknown(_) => false,
            }
        }
        match self {
            Request::Get(_) => true,
            Request::Query(query) => {
                matches!(
                    query.order,
                    Order::Index {
                        within: Some(_),
                        ..
                    }
                ) || restricts(&query.set, &query.sources)
            }
        }
    }
}
