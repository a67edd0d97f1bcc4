//! Rules that turn a bound query into a get, a set query or a count, and that plan the scans of a
//! relational plan.
//!
//! The rules match a chain of operators over one collection. The conditions give ranges of the primary
//! key and of ordered indexes (`path`). Each other condition is offered to the
//! collection's indexes through their contracts. A condition that an index accepts becomes an index
//! source, any other an expression source. An ORDER BY becomes a ranking, or the order of the key or of
//! an ordered index. Other queries go to the relational executor, whose scans are planned here too
//! ([`scan`]).

pub(crate) mod buckets;
mod calls;
pub(crate) mod deferred;
pub mod earlier_rows;
pub mod expression_index;
mod extreme;
pub mod grouped;
mod joined_query;
mod kept;
mod key_read;
pub mod lookup;
mod order;
pub mod partitions;
mod path;
mod planned;
pub(crate) mod restriction;
pub mod routing;
pub mod scan;
pub mod selectivity;
pub mod slice;
mod source;
pub(crate) mod stored_calls;
pub(crate) mod template;
mod text;
mod text_prefix;

use std::collections::HashSet;
use std::sync::Arc;

use nodedb_bridge::op::{Argument, Call, IndexRank, contract};
use nodedb_bridge::plan::{Direction, Get, Hints, Order, OutputColumn, RankSpec, SetQuery, Ties};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::compiled::{Compiled, positioned};
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, ColumnId, Query, Rel, Scan, SortKey, hints, row_count, search,
};
use nodedb_types::datatype::table::string::VARCHAR;
use nodedb_types::{DataType, Result, key, vector};

use crate::plan::lazy::LazyQuery;
use crate::plan::relational::RelationalPlan;
use crate::plan::{GetPlan, Merge, MergeKey, Plan, Projection, SetPlan, shard_of};

use path::{Conditions, Tree};
use restriction::within;

pub use deferred::{plan_over_rows, put_unstored};
pub use key_read::{FixedKey, KeyRead};
pub use order::TOP_ROWS_MAX;
pub use planned::{PlannedQuery, SourceQuery};
pub(crate) use scan::ScanPlan;
pub use scan::{ScanRequest, plan_scan};
pub(crate) use source::Sources;
pub(crate) use text::{extra_call, extra_rank};

/// Fills in the parameters of a bound query and plans it.
pub fn plan_query(query: Query, given: &Given<'_>) -> Result<Plan> {
    plan_for(query, given, false)
}

/// Like [`plan_query`]. If `is_paced`, the consumer takes one row at a time, and no effect may run ahead of it.
pub fn plan_for(mut query: Query, given: &Given<'_>, is_paced: bool) -> Result<Plan> {
    let lazy_copy = |query: &Query| {
        let is_lazy = query.rel.laziness().applies(is_paced);
        is_lazy.then(|| Box::new(LazyQuery::new(query.clone(), given)))
    };
    let is_partitioned = fill_in_values(&mut query, given)?;
    // The short path has no effects that a limit could stop, so most queries need not be searched for them.
    let is_searched = is_partitioned || is_paced;
    let mut lazy = is_searched.then(|| lazy_copy(&query)).flatten();
    if is_partitioned {
        let unexpanded = query.rel.has_search().then(|| query.rel.clone());
        expand_partitions(&mut query.rel, given)?;
        // The executor expands a search, once it has evaluated the row policies and the words.
        if let Some(rel) = unexpanded.filter(|_| chain_of(&query.rel).is_none()) {
            query.rel = rel;
        }
    }
    joined_query::inline(&mut query.rel);
    stored_calls::read_from_indexes(&mut query.rel);
    if lazy.is_none()
        && let Some(chain) = chain_of(&query.rel)
        && let Some(plan) = short_path(&query, &chain, given)?
    {
        return Ok(plan);
    }
    if !is_searched {
        lazy = lazy_copy(&query);
    }
    calls::compute_once(&mut query.rel);
    extreme::rewrite_extremes(&mut query.rel);
    number_copies(&mut query);
    let mut plan = RelationalPlan::new(query, given.environment.clone());
    plan.lazy = lazy;
    Ok(Plan::Relational(Box::new(plan)))
}

/// Fills in the parameters of a bound query for the lazy executor.
pub fn plan_lazily(mut query: Query, given: &Given<'_>) -> Result<LazyQuery> {
    fill_in_values(&mut query, given)?;
    Ok(LazyQuery::new(query, given))
}

/// Plans a ranking of the small executor for one execution. The rankings of a fusion share their rows through `sets`.
/// Returns `None` unless the cores can rank.
pub fn plan_ranking(
    mut query: Query,
    given: &Given<'_>,
    sets: &hints::SharedSets,
) -> Result<Option<SetPlan>> {
    fill_in_values(&mut query, given)?;
    stored_calls::read_from_indexes(&mut query.rel);
    let Some(mut chain) = chain_of(&query.rel) else {
        return Ok(None);
    };
    chain.scan.hints.sets = chain.scan.hints.is_copied.then(|| sets.clone());
    Ok(match short_path(&query, &chain, given)? {
        Some(Plan::Set(plan)) if matches!(plan.query.order, Order::Rank(_)) => Some(plan),
        _ => None,
    })
}

/// Plans a filtered table scan ([`Chain`]) that has no order, limit or count. The plan returns `columns`.
pub(crate) fn plan_chain(
    chain: &Chain,
    columns: &[(ColumnId, nodedb_expr::catalog::ResultColumn)],
    given: &Given<'_>,
) -> Result<Plan> {
    let shown = columns.iter();
    let shown = shown.map(|(id, c)| (*id, chain.column(*id, c.data_type)));
    let rel = Rel::Project {
        input: Box::new(Rel::Filter {
            input: Box::new(Rel::Scan(chain.scan.clone())),
            predicate: Expr::all(chain.conjuncts.clone()),
        }),
        expressions: shown.collect(),
    };
    let columns = columns.to_vec();
    plan_query(Query { rel, columns }, given)
}

/// Substitutes the parameters and the other values that are fixed for one execution, and folds constants.
pub(crate) fn fill_in(query: &mut Query, given: &Given<'_>) -> Result<()> {
    if fill_in_values(query, given)? {
        expand_partitions(&mut query.rel, given)?;
    }
    Ok(())
}

/// Replaces each scan of a partitioned table with scans of the partitions that can have its rows.
pub(crate) fn expand_partitions(rel: &mut Rel, given: &Given<'_>) -> Result<()> {
    partitions::expand(rel, given)?;
    prepare_scans(rel, given).map(drop)
}

/// Like [`fill_in`], but leaves partitioned tables as they are. Returns whether the query reads one.
pub(crate) fn fill_in_values(query: &mut Query, given: &Given<'_>) -> Result<bool> {
    query.rel.prune();
    if !given.environment.written.is_empty() {
        earlier_rows::fill_in(&mut query.rel, &given.environment.written)?;
    }
    query.rel.map_expressions(&mut |e| given.fold_node(e))?;
    prepare_scans(&mut query.rel, given)
}

/// Gives each scan what is fixed for one execution. Returns whether one is of a partitioned table.
pub(crate) fn prepare_scans(rel: &mut Rel, given: &Given<'_>) -> Result<bool> {
    let shards = Some((given.environment.shards, given.environment.key_seed));
    let (mut folded, mut is_partitioned) = (Ok(()), false);
    let mut sets = None;
    rel.scans_mut(&mut |scan| {
        is_partitioned |= scan.collection.is_partitioned();
        scan.shards = shards;
        if scan.hints.is_copied {
            let sets = sets.get_or_insert_with(hints::SharedSets::default);
            scan.hints.sets = Some(sets.clone());
        }
        for extra in &mut scan.extras {
            if let Err(failure) = text::fix_search(extra, given) {
                folded = Err(failure);
            }
        }
        let computed = scan.computed.iter_mut().map(|(_, indexed)| indexed);
        for indexed in computed.chain(&mut scan.allowed) {
            match given.fold(indexed.clone()) {
                Ok(now) => *indexed = now,
                Err(failure) => folded = Err(failure),
            }
        }
    });
    folded.map(|()| is_partitioned)
}

/// Gives copies of a scan, which rules make, an id of their own: what the cores report is told apart
/// by it. Subqueries inside expressions keep theirs, because two equivalent ones are evaluated once.
fn number_copies(query: &mut Query) {
    fn of_tree(rel: &mut Rel, seen: &mut Vec<u32>, next: &mut u32) {
        if let Rel::Scan(scan) = rel {
            if seen.contains(&scan.id) {
                scan.id = *next;
                *next += 1;
            }
            seen.push(scan.id);
        }
        for input in rel.inputs_mut() {
            of_tree(input, seen, next);
        }
    }
    let mut next = 0;
    query
        .rel
        .scans_mut(&mut |scan| next = next.max(scan.id + 1));
    of_tree(&mut query.rel, &mut Vec::new(), &mut next);
}

/// A query on one table, flattened from a chain of operators into a scan with its conditions, order and limit. All
/// expressions refer to the scan's columns.
#[derive(Clone)]
pub struct Chain {
    pub scan: Scan,
    pub conjuncts: Vec<Expr>,
    pub order: Vec<SortKey>,
    pub limit: Option<u64>,
    pub offset: u64,
    /// The definitions of the query's computed columns, such as `a + b AS c`. Each entry is a column id and its expression,
    /// which refers only to columns of the table scan.
    pub meaning: Vec<(ColumnId, Expr)>,
    /// Set if the query only counts rows, as `SELECT count(*) FROM t` does. Holds the ids of the result columns that
    /// receive the count.
    pub count: Option<Vec<ColumnId>>,
    /// It has a security barrier, so only leakproof conditions may be added.
    has_barrier: bool,
    /// Whether arrays may come in the order of their index keys, which is right only for their first elements.
    pub(crate) takes_key_order: bool,
    /// Whether rows that are equal in `order` may come in any order, instead of that of their keys.
    pub(crate) ignores_ties: bool,
}

impl Chain {
    /// Builds the set query that counts the rows which this single-table query selects.
    pub fn count_query(&self) -> Result<SetQuery> {
        let indexed = expression_index::IndexedExpressions::of(&self.scan, &self.conjuncts);
        let terms = self.conjuncts.iter().map(|e| indexed.term(e.clone()));
        let mut sources = Sources::new(&self.scan);
        let set = sources.set_of_all(terms.collect())?;
        Ok(SetQuery {
            hints: Hints {
                policy: routing::policy_hint(&self.scan),
                ..routing::hints(&self.scan, &self.conjuncts)
            },
            ..SetQuery::count(self.scan.collection.id, sources.list, set)
        })
    }

    fn resolve(&self, e: Expr) -> Expr {
        e.replace(&|part| match part {
            Expr::Column { id, .. } => self
                .meaning
                .iter()
                .find(|(known, _)| known == id)
                .map(|(_, e)| e.clone()),
            _ => None,
        })
    }

    /// Returns the definition of the query's column `id` in terms of the scanned table's columns. For `c` in
    /// `SELECT a + b AS c FROM t`, this is `a + b`.
    pub fn column(&self, id: ColumnId, data_type: DataType) -> Expr {
        self.resolve(Expr::column(id, data_type))
    }
}

/// Flattens a query tree on one table into a [`Chain`]: one scan with its conditions, order and limit. Returns `None`
/// if the tree has another shape, such as a join.
pub fn chain_of(rel: &Rel) -> Option<Chain> {
    match rel {
        Rel::Scan(scan) if needs_executor(scan) => None,
        Rel::Scan(scan) => Some(Chain::of_scan(scan)),
        Rel::Filter { input, predicate } => {
            let mut chain = chain_of(input).filter(Chain::is_open)?;
            let predicate = chain.resolve(predicate.clone());
            let may_leak = chain.has_barrier && !predicate.is_leakproof();
            if may_leak || is_outside(&predicate) || !chain.scan.is_plain(&predicate) {
                return None;
            }
            chain.conjuncts.extend(predicate.conjuncts());
            Some(chain)
        }
        Rel::Project { input, expressions } => {
            let mut chain = chain_of(input).filter(|chain| !chain.is_volatile())?;
            let mut meaning = Vec::with_capacity(expressions.len());
            for (id, e) in expressions {
                let e = chain.resolve(e.clone());
                if e.has_subquery() || e.calls_routine() || e.any(is_deferred) {
                    return None;
                }
                meaning.push((*id, e));
            }
            chain.meaning = meaning;
            Some(chain)
        }
        Rel::Sort { input, keys } => {
            let mut chain = chain_of(input).filter(|c| c.limit.is_none() && c.offset == 0)?;
            if chain.count.is_some() {
                return None;
            }
            let mut order = Vec::with_capacity(keys.len());
            for key in keys {
                let expr = chain.resolve(key.expr.clone());
                if is_outside(&expr) {
                    return None;
                }
                if expr.constant().is_none() {
                    order.push(SortKey {
                        expr,
                        ..key.clone()
                    });
                }
            }
            chain.order = order;
            Some(chain)
        }
        Rel::Limit {
            input,
            limit,
            offset,
        } => {
            let mut chain = chain_of(input).filter(|c| c.limit.is_none() && c.offset == 0)?;
            if chain.count.is_some() {
                return None;
            }
            chain.has_barrier |= rel.is_barrier();
            chain.limit = match limit {
                Some(e) => row_count(e, "LIMIT").ok()?,
                None => None,
            };
            chain.offset = match offset {
                Some(e) => row_count(e, "OFFSET").ok()?.unwrap_or(0),
                None => 0,
            };
            // Calls with effects also run for the rows that an offset skips.
            let has_effects = chain.meaning.iter().any(|(_, e)| e.has_effects());
            (chain.offset == 0 || !has_effects).then_some(chain)
        }
        Rel::Aggregate {
            input,
            keys,
            sets: None,
            aggregates,
        } if keys.is_empty() && !aggregates.is_empty() => {
            let mut chain = chain_of(input).filter(Chain::is_open)?;
            if !aggregates
                .iter()
                .all(|(_, call)| chain.counts_all_rows(call))
            {
                return None;
            }
            chain.count = Some(aggregates.iter().map(|(id, _)| *id).collect());
            chain.meaning = Vec::new();
            Some(chain)
        }
        _ => None,
    }
}

impl Chain {
    /// The chain that reads all rows of a scan.
    fn of_scan(scan: &Scan) -> Chain {
        Chain {
            scan: scan.clone(),
            conjuncts: Vec::new(),
            order: Vec::new(),
            limit: None,
            offset: 0,
            meaning: Vec::new(),
            count: None,
            has_barrier: false,
            takes_key_order: false,
            ignores_ties: false,
        }
    }

    /// Whether the result of an aggregate is the number of the chain's rows.
    fn counts_all_rows(&self, call: &AggregateCall) -> bool {
        call.filter.is_none()
            && !call.distinct
            && match (call.kind, &call.arguments[..]) {
                (AggregateKind::CountStar, []) => true,
                (AggregateKind::Count, [e]) => self.is_never_null(e),
                _ => false,
            }
    }

    /// Conditions may still be added.
    fn is_open(&self) -> bool {
        self.order.is_empty()
            && self.limit.is_none()
            && self.offset == 0
            && self.count.is_none()
            && !self.is_volatile()
    }

    /// Whether a column above the scan is volatile. Its expression cannot replace references to it,
    /// since it would be evaluated once for each of them.
    fn is_volatile(&self) -> bool {
        self.meaning.iter().any(|(_, e)| e.is_volatile())
    }

    fn is_never_null(&self, e: &Expr) -> bool {
        match e {
            Expr::Constant(value, _) => !value.is_null(),
            Expr::Column { id, .. } => self.scan.position(*id).is_some_and(|p| {
                self.scan.collection.columns[p].not_null || self.scan.collection.is_key(p)
            }),
            _ => false,
        }
    }
}

/// Whether the scan reads files, or partitions must be expanded or a row policy evaluated before the cores can run it.
fn needs_executor(scan: &Scan) -> bool {
    let mut scores = scan.extras.iter().filter(|own| own.is_score());
    scan.collection.is_partitioned()
        || scan.collection.is_cold()
        || scores.any(|own| !text::is_countable(scan, own))
}

fn is_deferred(e: &Expr) -> bool {
    search::deferred(e).is_some()
}

/// Not to be evaluated by a core.
fn is_outside(e: &Expr) -> bool {
    use nodedb_expr::function::registry::TID_OF_ROW;
    e.any(|e| {
        matches!(
            e,
            Expr::Subquery(_)
                | Expr::Volatile { .. }
                | Expr::Access { .. }
                | Expr::Routine { .. }
                | Expr::Column { outer: true, .. }
        ) || matches!(e, Expr::Call { function, .. } if std::ptr::eq(*function, &TID_OF_ROW))
            || is_deferred(e)
    })
}

fn short_path(query: &Query, chain: &Chain, given: &Given<'_>) -> Result<Option<Plan>> {
    let shown: Vec<Expr> = query
        .columns
        .iter()
        .map(|(id, c)| match &chain.count {
            Some(_) => chain
                .meaning
                .iter()
                .find(|(known, _)| known == id)
                .map_or_else(|| Expr::column(*id, c.data_type), |(_, e)| e.clone()),
            None => chain.column(*id, c.data_type),
        })
        .collect();
    let columns = query.columns.iter().map(|(_, c)| c.clone()).collect();
    if let Some(count) = &chain.count {
        let counts = count.clone();
        let expressions = shown
            .into_iter()
            .map(|e| positioned(e, &mut |id| counts.contains(&id).then_some(0)))
            .collect::<Result<Vec<_>>>()?;
        return Ok(Some(Plan::Set(SetPlan {
            query: Arc::new(chain.count_query()?),
            collection: chain.scan.collection.clone(),
            merge: None,
            offset: 0,
            limit: None,
            projection: Arc::new(Projection::new(columns, expressions)),
        })));
    }
    if let Some(plan) = get_plan(chain, &shown, &columns, given)? {
        return Ok(Some(plan));
    }
    let Some(planned) = plan_scan(chain, &shown)? else {
        return Ok(None);
    };
    let ScanPlan {
        query,
        merge,
        expressions,
    } = planned;
    Ok(Some(Plan::Set(SetPlan {
        collection: chain.scan.collection.clone(),
        query: Arc::new(query),
        merge,
        offset: chain.offset,
        limit: chain.limit,
        projection: Arc::new(Projection::new(columns, expressions)),
    })))
}

/// Rows by full key, in any order (or there is one at most).
fn get_plan(
    chain: &Chain,
    shown: &[Expr],
    columns: &[nodedb_expr::catalog::ResultColumn],
    given: &Given<'_>,
) -> Result<Option<Plan>> {
    if chain.offset > 0 || chain.limit == Some(0) {
        return Ok(None);
    }
    let found = get_of(&chain.scan, &chain.conjuncts, shown, given.environment)?;
    let Some((get, expressions)) = found else {
        return Ok(None);
    };
    if !is_complete(&get, &chain.order, chain.limit) {
        return Ok(None);
    }
    Ok(Some(Plan::Get(GetPlan {
        collection: chain.scan.collection.clone(),
        get,
        projection: Arc::new(Projection::new(columns.to_vec(), expressions)),
    })))
}

/// Whether the rows of a get need neither a sort nor a cut.
fn is_complete(get: &Get, order: &[SortKey], limit: Option<u64>) -> bool {
    let keys = get.keys.len() as u64;
    (keys <= 1 || order.is_empty()) && limit.is_none_or(|limit| limit >= keys)
}

/// Plans a read by primary key. Returns `None` unless the conditions in `conjuncts` give a value for every key
/// column. `shown` is the select list; it is returned rewritten to use the read's output columns.
pub fn get_of(
    scan: &Scan,
    conjuncts: &[Expr],
    shown: &[Expr],
    environment: &Environment,
) -> Result<Option<(Get, Vec<Expr>)>> {
    let Some(mut get) = get_with(scan, conjuncts, &Arc::default(), environment)? else {
        return Ok(None);
    };
    let mut output = Vec::new();
    let mut expressions = Vec::new();
    for e in shown {
        let Some(e) = output_positions(e.clone(), scan, &mut output) else {
            return Ok(None);
        };
        expressions.push(e);
    }
    get.output = output.into();
    Ok(Some((get, expressions)))
}

/// Like [`get_of`], for a read whose output columns are known.
pub(crate) fn get_with(
    scan: &Scan,
    conjuncts: &[Expr],
    output: &Arc<[OutputColumn]>,
    environment: &Environment,
) -> Result<Option<Get>> {
    let Some((mut keys, rest)) = keys_of(scan, conjuncts.to_vec())? else {
        return Ok(None);
    };
    let filter = if rest.is_empty() {
        None
    } else {
        let rest = Expr::all(rest);
        if rest
            .columns()
            .iter()
            .any(|(id, _)| scan.position(*id).is_none())
        {
            return Ok(None);
        }
        let compiled = Compiled::condition(&rest, scan)?;
        Some(Arc::new(compiled) as Arc<dyn nodedb_bridge::expression::BatchExpression>)
    };
    if !keys.is_sorted_by(|a, b| a < b) {
        let mut known = HashSet::with_capacity(keys.len());
        let is_first = Vec::from_iter(keys.iter().map(|key| known.insert(key)));
        let mut is_first = is_first.into_iter();
        keys.retain(|_| is_first.next() == Some(true));
    }
    let located = keys
        .into_iter()
        .map(|key| (shard_of(&scan.collection, &key, environment), key));
    Ok(Some(Get {
        collection: scan.collection.id,
        keys: located.collect(),
        filter,
        output: output.clone(),
    }))
}

/// Replaces columns by positions in `output`, adding those that are new. `None` when a column is
/// not one that any read of rows gives.
fn output_positions(e: Expr, scan: &Scan, output: &mut Vec<OutputColumn>) -> Option<Expr> {
    positioned(e, &mut |id| {
        let wanted = if let Some(position) = scan.position(id) {
            OutputColumn::Column(position)
        } else {
            let identity = scan.identity.iter().position(|i| *i == id)?;
            crate::plan::ROW_IDENTITY[identity].clone()
        };
        Some(output.iter().position(|o| *o == wanted).unwrap_or_else(|| {
            output.push(wanted);
            output.len() - 1
        }))
    })
    .ok()
}

/// Finds the primary keys that a scan's conditions select, such as 1 and 2 for `id IN (1, 2)`. Returns the encoded keys
/// and the conditions that must still be checked. Returns `None` if `conjuncts` gives no values for some key column, or
/// if the values combine into too many keys.
#[allow(clippy::type_complexity)]
pub fn keys_of(
    scan: &Scan,
    mut conjuncts: Vec<Expr>,
) -> Result<Option<(Vec<Box<[u8]>>, Vec<Expr>)>> {
    if !scan.collection.has_key() || scan.collection.is_cold() {
        return Ok(None);
    }
    let path = Conditions::on_key(scan, &conjuncts).path(Tree::key(scan))?;
    let Some(path) =
        path.filter(|path| path.is_key_list() && !path.is_computed && !path.used.is_empty())
    else {
        return Ok(None);
    };
    let mut keys = path.keys()?;
    // No row has a longer key.
    keys.retain(|key| key::check_length(key).is_ok());
    let mut answered = path.answered.iter();
    conjuncts.retain(|_| answered.next() != Some(&true));
    Ok(Some((keys, conjuncts)))
}

/// Returns the column that an expression refers to, looking through casts that keep distinct values distinct.
pub(crate) fn bare_column(e: &Expr) -> Option<ColumnId> {
    match e.without_widening() {
        Expr::Column {
            id, outer: false, ..
        } => Some(*id),
        Expr::Cast { operand, to, .. } => {
            let from = operand.data_type();
            // A length or a scale cuts or rounds, unless the values have it already.
            let keeps = from == *to
                || nodedb_expr::coercion::plain(*to) == *to
                || to.element_or_self() == VARCHAR;
            let widening = nodedb_expr::coercion::is_integer(from)
                && (nodedb_expr::coercion::is_integer(*to)
                    || keeps && matches!(to, DataType::Numeric(_)))
                || keeps
                    && nodedb_expr::coercion::plain(from) == nodedb_expr::coercion::plain(*to)
                    && nodedb_expr::coercion::passes_as_plain(from)
                    && matches!(
                        from,
                        DataType::Text(_)
                            | DataType::Char(_)
                            | DataType::Numeric(_)
                            | DataType::Vector(_)
                            | DataType::Logical(_)
                            | DataType::Array(_)
                            | DataType::Geometry(_)
                            | DataType::Geography(_)
                    );
            widening.then(|| bare_column(operand)).flatten()
        }
        _ => None,
    }
}

/// Converts an ORDER BY term into a ranking by text score or by distance. Returns `None` if the term is not such a ranking.
pub(crate) fn rank_of(scan: &Scan, key: &SortKey) -> Result<Option<RankSpec>> {
    if let Expr::Column { id, .. } = &key.expr
        && let Some(extra) = scan.extras.iter().find(|e| e.column == *id && e.is_score())
    {
        // Best first is DESC for a score.
        if !key.descending || key.nulls_first {
            return Ok(None);
        }
        return Ok(extra_rank(scan, extra)?.map(|rank| RankSpec {
            index: Some(extra.index.id),
            rank,
        }));
    }
    if key.descending || key.nulls_first {
        return Ok(None);
    }
    let Some(call) = call_of(scan, &key.expr) else {
        return Ok(None);
    };
    check_dimensions(scan, &call)?;
    for index in scan.indexes.iter() {
        let Some(contract) = contract(&index.method) else {
            continue;
        };
        if let Some(rank) = (contract.rank)(&scan.collection, index, &call)? {
            return Ok(Some(RankSpec {
                index: Some(index.id),
                rank,
            }));
        }
    }
    // Without an index every allowed row is scored from its column.
    let rank = nodedb_bridge::op::vector::rank_of(&call);
    Ok(rank.map(|rank| RankSpec {
        index: None,
        rank: IndexRank::Vector(rank),
    }))
}

/// A distance between vectors of other dimensions fails here, before a core is asked for it.
fn check_dimensions(scan: &Scan, call: &Call) -> Result<()> {
    let (mut declared, mut given) = (None, None);
    for argument in &call.arguments {
        match argument {
            Argument::Column(c) => declared = Some(scan.collection.columns[*c].data_type),
            Argument::Constant(query) => given = vector::as_elements(query).map(|v| v.len()),
            Argument::Relation => {}
        }
    }
    match (declared, given) {
        (Some(of), Some(given)) if let Some(length) = of.length() => {
            vector::check_same_as(&of.catalog_name(), length as usize, given)
        }
        _ => Ok(()),
    }
}

/// Converts an expression to a [`Call`], which indexes can be asked to evaluate. The expression must be a comparison, list,
/// range or function call whose operands are one table column and constants.
pub(crate) fn call_of(scan: &Scan, e: &Expr) -> Option<Call> {
    let argument = |e: &Expr| match e {
        Expr::Constant(value, _) => Some(Argument::Constant(value.clone())),
        other => bare_column(other)
            .and_then(|id| scan.position(id))
            .map(Argument::Column),
    };
    let (name, arguments) = match e {
        Expr::Compare(op, l, r) => {
            let (l, r) = (argument(l)?, argument(r)?);
            if matches!(l, Argument::Column(_)) {
                (op.symbol().to_owned(), vec![l, r])
            } else {
                (op.flipped().symbol().to_owned(), vec![r, l])
            }
        }
        Expr::InList(operand, list) => {
            let mut arguments = vec![argument(operand)?];
            for item in list {
                arguments.push(argument(item)?);
            }
            ("in".to_owned(), arguments)
        }
        // A NULL in it makes unknown what is not found, which an index does not say.
        Expr::InSet(operand, set) if !set.has_null() && !set.is_computed() => {
            let mut arguments = vec![argument(operand)?];
            arguments.extend(set.values().iter().cloned().map(Argument::Constant));
            ("in".to_owned(), arguments)
        }
        Expr::IsNull(operand) => ("is null".to_owned(), vec![argument(operand)?]),
        Expr::Call {
            function,
            arguments,
            ..
        } => {
            let arguments = arguments.iter().map(argument).collect::<Option<Vec<_>>>()?;
            (function.name.to_owned(), arguments)
        }
        _ => return None,
    };
    let columns = arguments
        .iter()
        .filter(|a| matches!(a, Argument::Column(_)))
        .count();
    (columns == 1).then_some(Call { name, arguments })
}

/// Returns the sort keys for merging the cores' result streams into `order`, or `None` if any order will do. Adds the
/// columns that these keys need to `output`.
pub(crate) fn merge_keys(
    order: &Order,
    output: &mut Vec<OutputColumn>,
    scan: &Scan,
) -> Option<Merge> {
    let mut place = |wanted: OutputColumn| {
        output.iter().position(|o| *o == wanted).unwrap_or_else(|| {
            output.push(wanted);
            output.len() - 1
        })
    };
    let (last, data_type) = if scan.hints.is_key_hidden && !matches!(order, Order::Key(_)) {
        (OutputColumn::Surrogate, DataType::Int8)
    } else {
        (OutputColumn::Key, DataType::Bytea)
    };
    let key = |place: &mut dyn FnMut(OutputColumn) -> usize, descending: bool| MergeKey {
        column: place(last.clone()),
        data_type,
        descending,
        nulls_first: false,
    };
    let keys = match order {
        Order::Any => return None,
        Order::Key(direction) => vec![key(&mut place, *direction == Direction::Descending)],
        Order::Index {
            index,
            columns,
            direction,
            ties,
            ..
        } => {
            let tree = Tree::all(scan).find(|tree| tree.id() == *index)?;
            let sorted = (0..*columns).map(|at| match direction {
                Direction::Ascending => (tree.columns[at], tree.order(at)),
                Direction::Descending => (tree.columns[at], tree.order(at).reversed()),
            });
            let further = match ties {
                Ties::Any => &[][..],
                Ties::By(columns) => columns,
            };
            let keys = sorted
                .chain(further.iter().copied())
                .map(|(column, order)| MergeKey {
                    column: place(OutputColumn::Column(column)),
                    data_type: scan.collection.columns[column].data_type.unrounded(),
                    descending: order.descending,
                    nulls_first: order.nulls_first,
                });
            let mut keys = Vec::from_iter(keys);
            keys.extend((*ties != Ties::Any).then(|| key(&mut place, false)));
            keys
        }
        Order::Rank(spec) => {
            let descending = matches!(spec.rank, IndexRank::Text(_));
            vec![
                MergeKey {
                    column: place(OutputColumn::Score),
                    data_type: DataType::Float8,
                    descending,
                    nulls_first: false,
                },
                key(&mut place, false),
            ]
        }
    };
    Some(Merge { keys })
}
