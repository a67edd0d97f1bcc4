//! Plans a chain of operators as one set query, for the short path or for a scan of the relational
//! executor.

use nodedb_bridge::plan::{Hints, Order, Output, OutputColumn, SetExpr, SetQuery};
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::hints::shared_set;
use nodedb_expr::rel::{Scan, SortKey};
use nodedb_types::{DataType, Failure, Result, Value};

use super::expression_index::IndexedExpressions;
use super::lookup::prefer_covering;
use super::order::Wanted;
use super::{Chain, Sources, bare_column, extra_rank, merge_keys, rank_of};
use crate::plan::Merge;

/// The plan of a table scan: what the cores read, how their replies are merged, and what is computed afterwards.
pub struct ScanPlan {
    pub query: SetQuery,
    pub merge: Option<Merge>,
    /// The select list of the scan. It is evaluated on the columns that the cores return for the set query.
    pub expressions: Vec<Expr>,
}

/// The conditions, order and limit of a scan, from which its set query is planned.
pub struct ScanRequest<'a> {
    pub scan: &'a Scan,
    pub conjuncts: Vec<Expr>,
    pub order: Order,
    /// The score or distance expression by which the scan's rows are ranked, if any.
    pub ranked: Option<Expr>,
    pub limit: Option<u64>,
}

/// Plans a single-table query as one set query. `shown` is its select list. Returns `None` if the cores cannot produce
/// the requested row order.
pub fn plan_scan(chain: &Chain, shown: &[Expr]) -> Result<Option<ScanPlan>> {
    let is_sorted = |(id, _): &(ColumnId, DataType)| {
        chain
            .order
            .iter()
            .any(|key| bare_column(&key.expr) == Some(*id))
    };
    // Only the query of a view can name a hidden key. Its order has no ties.
    if chain.scan.hints.is_key_hidden && chain.scan.row_key().iter().all(is_sorted) {
        let mut chain = chain.clone();
        chain.scan.hints.is_key_hidden = false;
        return plan_scan(&chain, shown);
    }
    let limited = chain.limit.is_some();
    let indexed = IndexedExpressions::of(&chain.scan, &chain.conjuncts);
    let keys = chain.order.iter().map(|key| SortKey {
        expr: indexed.value(key.expr.clone()),
        ..key.clone()
    });
    let keys: Vec<SortKey> = keys.collect();
    let Some((order, ranked)) = order_of(chain, &indexed, &keys, shown)? else {
        return Ok(None);
    };
    // A score needs a ranking by it. Another order, a limit or a second score is left to the executor.
    let is_other_score = |(id, _): (ColumnId, DataType)| {
        let mut extras = chain.scan.extras.iter();
        extras.any(|extra| extra.column == id && extra.is_score())
            && ranked.as_ref().and_then(bare_column) != Some(id)
    };
    let mut scores = shown
        .iter()
        .flat_map(Expr::columns)
        .filter(|own| is_other_score(*own));
    if scores
        .next()
        .is_some_and(|first| limited || !keys.is_empty() || scores.any(|own| own != first))
    {
        return Ok(None);
    }
    let request = ScanRequest {
        scan: &chain.scan,
        conjuncts: chain.conjuncts.clone(),
        order,
        ranked,
        limit: chain.limit.map(|l| l.saturating_add(chain.offset)),
    };
    let mut planned = request.plan(shown.to_vec())?;
    planned.query.hints.is_scored_only = chain.scan.hints.is_scored_only;
    Ok(Some(planned))
}

/// Whether the ORDER BY `terms` sort rows as the cores sort ties. Terms after the whole key are ignored, because they cannot
/// affect the order.
fn is_by_key(scan: &Scan, terms: &[SortKey]) -> bool {
    let mut terms = terms.iter().zip(scan.tie_columns());
    terms.all(|(term, (id, _))| bare_column(&term.expr) == Some(id) && !term.descending)
}

/// The order of a set query for ORDER BY terms, and the expression that is its score.
fn order_of(
    chain: &Chain,
    indexed: &IndexedExpressions<'_>,
    keys: &[SortKey],
    shown: &[Expr],
) -> Result<Option<(Order, Option<Expr>)>> {
    let (scan, limited) = (&chain.scan, chain.limit.is_some());
    let Some((first, rest)) = keys.split_first() else {
        return Ok(Some((Order::Any, None)));
    };
    if limited
        && is_by_key(scan, rest)
        && let Some(spec) = rank_of(scan, first)?
    {
        return Ok(Some((Order::Rank(spec), Some(first.expr.clone()))));
    }
    let conjuncts = Vec::from_iter(chain.conjuncts.iter().map(|e| indexed.term(e.clone())));
    let Some(wanted) = Wanted::new(chain, &conjuncts, keys) else {
        return Ok(None);
    };
    if wanted.is_any() {
        return Ok(Some((Order::Any, None)));
    }
    let order = |walk| Ok((wanted.order(walk, shown)?, None));
    wanted
        .best(chain.limit.map(|limit| limit.saturating_add(chain.offset)))?
        .map(order)
        .transpose()
}

impl ScanRequest<'_> {
    /// Plans this scan as a set query. `shown` is the select list, which determines the columns that the cores must return.
    pub fn plan(mut self, shown: Vec<Expr>) -> Result<ScanPlan> {
        let mut sources = Sources::new(self.scan);
        match self.order {
            Order::Index {
                index: Some(index), ..
            } => sources.walks_index = Some(index),
            Order::Key(_) | Order::Index { .. } => sources.walks_keys = self.limit.is_some(),
            Order::Any | Order::Rank(_) => {}
        }
        sources.stops_early = self.limit.is_some() && !matches!(self.order, Order::Rank(_));
        let hints = hints_of(self.scan, &self.conjuncts);
        let indexed = IndexedExpressions::of(self.scan, &self.conjuncts);
        let shown: Vec<Expr> = shown.into_iter().map(|e| indexed.value(e)).collect();
        let conjuncts = std::mem::take(&mut self.conjuncts).into_iter();
        let conjuncts = conjuncts.map(|e| indexed.term(e)).collect();
        let set = sources.set_of_all(conjuncts)?;
        self.order_for_scores(&shown)?;
        let mut output = Vec::new();
        let mut expressions = Vec::with_capacity(shown.len());
        for e in shown {
            expressions.push(self.output(e, &mut sources, &mut output)?);
        }
        let merge = merge_keys(&self.order, &mut output, self.scan);
        // A score needs its ranking, also of no rows.
        if set == SetExpr::Nothing && !output.contains(&OutputColumn::Score) {
            self.order = Order::Any;
        }
        let mut query = SetQuery {
            collection: self.scan.collection.id,
            shard: None,
            sources: sources.list,
            set,
            order: self.order,
            limit: self.limit,
            output: Output::Rows(output),
            explain: false,
            hints,
        };
        prefer_covering(self.scan, &mut query);
        Ok(ScanPlan {
            query,
            merge,
            expressions,
        })
    }

    /// A score in the output needs a ranking by it.
    fn order_for_scores(&mut self, shown: &[Expr]) -> Result<()> {
        let mut wanted: Option<ColumnId> = None;
        for e in shown {
            for (id, _) in e.columns() {
                let score = self
                    .scan
                    .extras
                    .iter()
                    .any(|x| x.column == id && x.is_score());
                let ranks =
                    |ranked: &Expr| matches!(ranked, Expr::Column { id: by, .. } if *by == id);
                if !score || self.ranked.as_ref().is_some_and(ranks) {
                    continue;
                }
                if wanted.is_some_and(|w| w != id) || self.ranked.is_some() {
                    return Err(Failure::unsupported(
                        "more than one ranking of a collection in one query",
                    ));
                }
                wanted = Some(id);
            }
        }
        let Some(id) = wanted else {
            return Ok(());
        };
        if !matches!(self.order, Order::Any) || self.limit.is_some() {
            return Err(Failure::unsupported(
                "combining a text search score with a different ordering of the same rows",
            ));
        }
        let extra = self
            .scan
            .extras
            .iter()
            .find(|x| x.column == id)
            .ok_or_else(|| Failure::internal("a score without its call"))?;
        if let Some(rank) = extra_rank(self.scan, extra)? {
            self.order = Order::Rank(nodedb_bridge::plan::RankSpec {
                index: Some(extra.index.id),
                rank,
            });
            self.ranked = Some(Expr::column(id, DataType::Float8));
        }
        Ok(())
    }

    /// An expression over the output columns.
    fn output(
        &self,
        e: Expr,
        sources: &mut Sources<'_>,
        output: &mut Vec<OutputColumn>,
    ) -> Result<Expr> {
        // The ranker has computed this one already.
        let score = ColumnId(u32::MAX);
        let e = match &self.ranked {
            Some(ranked) => e.replace(&|part| {
                (matches!(part, Expr::Call { .. } | Expr::Column { .. })
                    && part.is_equivalent(ranked))
                .then(|| Expr::column(score, DataType::Float8))
            }),
            None => e,
        };
        // A NULL text query is unknown for every row, and so is its score.
        let mut nulls = Vec::new();
        for (id, data_type) in e.columns() {
            if let Some(extra) = self.scan.extras.iter().find(|x| x.column == id)
                && extra.query.constant().is_some_and(Value::is_null)
            {
                nulls.push((id, data_type));
            }
        }
        let e = e.replace(&|part| match part {
            Expr::Column { id, .. } => nulls
                .iter()
                .find(|(n, _)| n == id)
                .map(|(_, t)| Expr::Constant(Value::Null, *t)),
            _ => None,
        });
        let mut failure = None;
        let positioned = positioned(e, &mut |id| {
            let wanted = match self.wanted(id, score, sources) {
                Ok(wanted) => wanted?,
                Err(why) => {
                    failure = Some(why);
                    return None;
                }
            };
            Some(output.iter().position(|o| *o == wanted).unwrap_or_else(|| {
                output.push(wanted);
                output.len() - 1
            }))
        });
        match failure {
            Some(failure) => Err(failure),
            None => positioned,
        }
    }

    fn wanted(
        &self,
        id: ColumnId,
        score: ColumnId,
        sources: &mut Sources<'_>,
    ) -> Result<Option<OutputColumn>> {
        if id == score {
            return Ok(Some(OutputColumn::Score));
        }
        if let Some(position) = self.scan.position(id) {
            return Ok(Some(OutputColumn::Column(position)));
        }
        if let Some(at) = self.scan.identity.iter().position(|i| *i == id) {
            return Ok(Some(crate::plan::ROW_IDENTITY[at].clone()));
        }
        Ok(sources.truth(id)?.map(OutputColumn::Truth))
    }
}

/// Builds the execution hints for a set query on `scan` with the conditions `conjuncts`. The hints let several queries with
/// the same conditions share one evaluated row set, and tell which shards have the rows.
pub(super) fn hints_of(scan: &Scan, conjuncts: &[Expr]) -> Hints {
    Hints {
        policy: super::routing::policy_hint(scan),
        ..hints_of_kept(scan, conjuncts)
    }
}

/// Like [`hints_of`], for the scan of a kept plan, whose row policies have the values of an earlier execution.
pub(super) fn hints_of_kept(scan: &Scan, conjuncts: &[Expr]) -> Hints {
    Hints {
        shared: shared_set(scan, conjuncts),
        breaks_ties_by_id: scan.hints.is_key_hidden,
        ..super::routing::hints(scan, conjuncts)
    }
}
