//! Turns a read into requests for the cores, once the values of its parameters and outer rows are known.

use std::sync::Arc;

use nodedb_bridge::plan::{Get, Order, SetExpr, SetQuery, Source};
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::Rel;
use nodedb_types::{Failure, Result};

use super::operators::references;
use super::term::{is_false, simplified};
use crate::access::routing::split_lists;
use crate::access::{Chain, chain_of, get_of, get_with, plan_scan};
use crate::plan::kept::{KeptQuery, REQUEST_BYTES_MAX, if_small};
use crate::plan::small::{KeptFetch, Read};

/// Up to this length, a list that an index is expected to serve is not converted to a hash set.
const LISTED_MAX: usize = 64;

/// A request of the small executor to the cores.
#[derive(Clone)]
pub enum Request {
    Get(Get),
    Query(Arc<SetQuery>),
}

/// A request with the description of its replies.
pub struct Fetch {
    pub request: Request,
    /// Computes the read's columns from a batch of a reply.
    pub expressions: Arc<[Expr]>,
    /// Whether each core stops at the row goal. Otherwise the result is valid only if it is within the limit of rows.
    pub has_goal: bool,
}

/// Builds the requests of one read.
pub struct Requests<'a> {
    given: &'a Given<'a>,
    read: &'a Read,
    conjuncts: Vec<Expr>,
    /// How many of the conditions are the same in all requests.
    shared: usize,
}

impl<'a> Requests<'a> {
    pub fn new(read: &'a Read, given: &'a Given<'a>) -> Result<Requests<'a>> {
        let mut conjuncts = Vec::new();
        for e in &read.conditions {
            conjuncts.extend(simplified(given.fold(e.clone())?).conjuncts());
        }
        Ok(Requests {
            given,
            read,
            shared: conjuncts.len(),
            conjuncts,
        })
    }

    /// The read with the current conditions, and with the values of this execution in its scan and its order.
    fn chain(&self) -> Result<Chain> {
        let (mut scan, given) = (self.read.scan.clone(), self.given);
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
        chain.conjuncts.clone_from(&self.conjuncts);
        chain.order.clone_from(&self.read.order);
        chain.takes_key_order = true;
        chain.ignores_ties = self.read.ignores_ties;
        for key in &mut chain.order {
            key.expr = given.fold(key.expr.clone())?;
        }
        Ok(chain)
    }

    /// Plans a read by primary key, if the current conditions list whole keys.
    fn get(&self) -> Result<Option<Fetch>> {
        let (read, environment) = (self.read, self.given.environment);
        let found = match read.kept_get.get() {
            Some((output, expressions)) => {
                get_with(&read.scan, &self.conjuncts, output, environment)?
                    .map(|get| (get, expressions.clone()))
            }
            None => get_of(
                &read.scan,
                &self.conjuncts,
                &references(&read.columns),
                environment,
            )?
            .map(|(get, expressions)| (get, expressions.into())),
        };
        Ok(found.map(|(get, expressions)| {
            read.kept_get
                .get_or_init(|| (get.output.clone(), expressions.clone()));
            Fetch {
                request: Request::Get(get),
                expressions,
                has_goal: false,
            }
        }))
    }

    fn routed(&self, mut query: SetQuery) -> Result<Request> {
        let environment = self.given.environment;
        split_lists(
            &self.read.scan,
            &mut query,
            environment.shards,
            environment.key_seed,
        )?;
        Ok(Request::Query(Arc::new(query)))
    }

    /// Plans the request for the rows that also satisfy the folded `lookups`, or returns `None` if no row can. Each core returns
    /// the first `goal` rows in the read's order if it can, and otherwise any rows up to one more than `rows_max`.
    pub fn fetch(
        &mut self,
        lookups: Vec<Expr>,
        goal: Option<usize>,
        rows_max: usize,
    ) -> Result<Option<Fetch>> {
        // A hash join leaves out one lookup. An `OR` of several outer rows' lookups has no shape that is worth keeping.
        let is_hashed = lookups.len() < self.read.lookups.len();
        let is_reusable = !is_hashed || !matches!(lookups[..], [Expr::Or(_)]);
        let is_narrowed = lookups.len() > self.read.lookups.len();
        self.conjuncts.truncate(self.shared);
        for e in lookups {
            let e = super::ranking::with_key_set(&self.read.scan, e)?;
            let e = match &e {
                Expr::InList(_, list) if !self.read.is_seek || list.len() > LISTED_MAX => {
                    self.given.fold_node(e)?
                }
                _ => e,
            };
            self.conjuncts.extend(simplified(e).conjuncts());
        }
        if self.conjuncts.iter().any(is_false) {
            return Ok(None);
        }
        let read = self.read;
        let limit = |goal: Option<usize>| Some(goal.unwrap_or(rows_max + 1) as u64);
        let kept = |goal: Option<usize>| {
            if is_hashed {
                &read.kept.hashed
            } else if is_narrowed {
                &read.kept.narrowed[usize::from(goal.is_some())]
            } else {
                &read.kept.lookups[usize::from(goal.is_some())]
            }
        };
        if let Some(Some(kept)) = kept(goal).get()
            && let Some(query) = kept.query.query(&self.conjuncts, limit(goal))?
        {
            return Ok(Some(Fetch {
                request: self.routed(query)?,
                expressions: kept.expressions.clone(),
                has_goal: goal.is_some(),
            }));
        }
        if let Some(fetch) = self.get()? {
            return Ok(Some(fetch));
        }
        let shown = references(&read.columns);
        let mut chain = self.chain()?;
        for goal in [goal, None] {
            chain.order.retain(|_| goal.is_some());
            chain.limit = limit(goal);
            let Some(planned) = plan_scan(&chain, &shown)? else {
                continue;
            };
            let expressions: Arc<[Expr]> = planned.expressions.into();
            if is_reusable && kept(goal).get().is_none() {
                let is_fixed = read.order.iter().all(|key| key.expr.as_column().is_some());
                let query = if_small(REQUEST_BYTES_MAX, || KeptQuery::of(&chain, &planned.query))
                    .filter(|_| is_fixed);
                let expressions = expressions.clone();
                // Any thread's result is as good.
                let _ =
                    kept(goal).set(query.map(|query| Box::new(KeptFetch { query, expressions })));
            }
            return Ok(Some(Fetch {
                request: self.routed(planned.query)?,
                expressions,
                has_goal: goal.is_some(),
            }));
        }
        Err(Failure::internal("a read without an order has no plan"))
    }
}

impl Request {
    /// Whether the cores examine about as many rows as the request lists or returns. With a filter or a second index, they
    /// may examine any number of rows before they reach the limit.
    pub fn is_bounded(&self) -> bool {
        match self {
            Request::Get(_) => true,
            Request::Query(query) => query.sources.len() <= 1 && self.is_indexed(),
        }
    }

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
