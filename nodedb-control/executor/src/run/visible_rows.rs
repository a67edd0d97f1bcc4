//! Turns a row policy with subqueries or routines into a condition that the cores can test, before a search runs.
//!
//! An index ranks inside a set of rows, and the statistics of a text score must count only visible rows (S1). So the cores
//! need the policy itself. Each step applies to the terms that the steps before it have left:
//!
//! 1. A part that does not depend on the row becomes its value. `IN` and `EXISTS` become sets of values.
//! 2. Terms that read only one column are evaluated for its distinct values.
//! 3. Other terms are evaluated for each row, and become the set of the keys that pass.
//!
//! The scan then is like one under a plain policy. Its copies for fusion and facets share one evaluation.
//!
//! A scan without a search gets only step 1, and only if its hint `has_policy_of_sets` is set.

use futures::FutureExt;
use futures::future::BoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::registry::PARTITION_KEY;
use nodedb_expr::rel::{Extra, JoinKind, Rel, Scan, Subquery, SubqueryKind};
use nodedb_expr::size::heap_bytes;
use nodedb_planner::relational::for_subqueries;
use nodedb_planner::relational::membership::{distinct_values, membership};
use nodedb_planner::relational::search::columns_used;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::key_subquery::is_among;
use super::probe::{self, Apart};
use super::temporary::TemporaryFiles;
use super::{RunContext, key_subquery};

/// The column of a subquery for a part of a policy. Neither the binder nor the planner gives this id.
const VALUE: ColumnId = ColumnId(u32::MAX - 3);

/// A scan whose visible rows the cores cannot tell.
struct Guarded {
    scan: Scan,
    policy: Option<Expr>,
    /// Leakproof conditions of the statement. The policy does not matter for rows that fail them.
    narrowing: Vec<Expr>,
    is_searched: bool,
}

/// Evaluates the row policies of a query's scans.
pub(super) struct Evaluator<'a> {
    environment: &'a Environment,
    context: &'a RunContext,
    files: Option<&'a TemporaryFiles>,
    /// The memory of the values and sets.
    pub charges: Vec<Charge>,
    /// If it is set, subqueries are collected here for `EXPLAIN`, and do not run.
    pub explained: Option<Vec<(String, Apart)>>,
}

fn filtered(input: Rel, terms: Vec<Expr>) -> Rel {
    Rel::Filter {
        input: Box::new(input),
        predicate: Expr::all(terms),
    }
}

/// Whether a core can compute `e` from a stored row of `scan`.
fn is_plain(scan: &Scan, e: &Expr) -> bool {
    e.runs_on_cores() && e.columns().iter().all(|(id, _)| scan.columns.contains(id))
}

/// Returns an expression that encodes the columns of a primary key as one value.
fn encoded(key: &[(ColumnId, DataType)]) -> Expr {
    let no_hash = Expr::Constant(Value::Int8(0), DataType::Int8);
    let columns = key.iter().map(|(id, of)| Expr::column(*id, *of));
    Expr::Call {
        function: &PARTITION_KEY,
        arguments: std::iter::once(no_hash).chain(columns).collect(),
        returns: DataType::Bytea,
    }
}

/// Calls `found` for each scan to evaluate, with the operators of its policy. Below a top-k ranking, `ranked` has the
/// conditions in between.
fn visit(rel: &mut Rel, mut ranked: Option<Vec<Expr>>, found: &mut dyn FnMut(&mut Rel, Guarded)) {
    if let Some(guarded) = guarded(rel, ranked.as_deref()) {
        return found(rel, guarded);
    }
    // A join on an equality hands its keys to the scan, so the policy is tested on few rows.
    let has_join_key = |e: &Expr| e.any(|term| term.equated().is_some());
    ranked = match &*rel {
        top if top.top_k().is_some() => Some(Vec::new()),
        Rel::Project { .. } | Rel::Sort { .. } => ranked,
        Rel::Filter { predicate: on, .. }
        | Rel::Join {
            kind: JoinKind::Inner,
            on,
            ..
        } if !has_join_key(on) => ranked,
        other => ranked.filter(|_| other.base_table().is_some()),
    };
    if let (Rel::Filter { predicate, .. }, Some(terms)) = (&*rel, &mut ranked) {
        terms.extend(
            predicate
                .clone()
                .conjuncts()
                .into_iter()
                .filter(Expr::is_leakproof),
        );
    }
    for input in rel.inputs_mut() {
        visit(input, ranked.clone(), found);
    }
    for_subqueries(rel, &mut |subquery| visit(&mut subquery.rel, None, found));
}

fn guarded(rel: &Rel, ranked: Option<&[Expr]>) -> Option<Guarded> {
    let is_open = |extra: &Extra| !extra.counted.iter().all(Expr::runs_on_cores);
    let (scan, policy) = match rel {
        Rel::Scan(scan) if !scan.is_fenced && scan.extras.iter().any(is_open) => (scan, None),
        Rel::Limit { input, .. }
            if let Rel::Filter { input, predicate } = &**input
                && let Rel::Scan(scan) = &**input
                && scan.is_fenced
                && rel.is_barrier()
                && rel.outer_columns().is_empty() =>
        {
            (scan, Some(predicate))
        }
        _ => return None,
    };
    let needs_all = scan.has_score() || scan.hints.is_copied && rel.is_volatile();
    let is_searched = needs_all || ranked.is_some();
    let has_sets = scan.hints.has_policy_of_sets && policy.is_some();
    if !is_searched && !has_sets {
        return None;
    }
    let mut narrowing = ranked.filter(|_| !needs_all).unwrap_or_default().to_vec();
    let own = scan.visible();
    narrowing.retain(|e| e.columns().iter().all(|column| own.contains(column)));
    Some(Guarded {
        scan: scan.clone(),
        policy: policy.cloned(),
        narrowing,
        is_searched,
    })
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(
        environment: &'a Environment,
        context: &'a RunContext,
        files: Option<&'a TemporaryFiles>,
    ) -> Evaluator<'a> {
        Evaluator {
            environment,
            context,
            files,
            charges: Vec::new(),
            explained: None,
        }
    }

    /// Evaluates the policies of the scans in a query and its subqueries.
    pub(super) async fn evaluate_all(&mut self, rel: &mut Rel) -> Result<()> {
        let (mut distinct, mut places) = (Vec::<(String, Guarded)>::new(), Vec::new());
        let has_sets = |own: &Rel| matches!(own, Rel::Scan(scan) if scan.hints.has_policy_of_sets);
        if rel.has_search() || rel.any_operator(&has_sets) {
            budget::scope(|| {
                visit(rel, None, &mut |_, own| {
                    let shown = probe::identity(&(
                        own.scan.visible(),
                        &own.policy,
                        &own.narrowing,
                        own.is_searched,
                    ));
                    let known = distinct.iter().position(|(known, _)| *known == shown);
                    places.push(known.unwrap_or(distinct.len()));
                    distinct.extend(known.is_none().then_some((shown, own)));
                });
                Ok(())
            })?;
        }
        if places.is_empty() {
            return Ok(());
        }
        let mut results = Vec::new();
        for (_, own) in distinct {
            results.push(self.visible_rows(own).await?);
        }
        let mut places = places.into_iter();
        visit(rel, None, &mut |slot, own| {
            if let Some(rows) = places.next().and_then(|at| results[at].clone()) {
                *slot = rows;
                slot.scans_mut(&mut |scan| {
                    (scan.id, scan.hints) = (own.scan.id, own.scan.hints.clone())
                });
            }
        });
        Ok(())
    }

    /// Returns the scan under conditions that the cores can test, or `None` if the policy must stay a join.
    async fn visible_rows(&mut self, guarded: Guarded) -> Result<Option<Rel>> {
        let Guarded {
            mut scan,
            policy,
            narrowing,
            is_searched,
        } = guarded;
        let earlier = Vec::from_iter(scan.allowed.clone());
        let mut policy = policy.unwrap_or(Expr::bool(true));
        if !is_searched {
            policy = self
                .simplified(policy, &Rel::Scan(scan.clone()), true)
                .await?;
            if !is_plain(&scan, &policy) {
                return Ok(None);
            }
        }
        let Some(terms) = self
            .condition(&scan, [earlier.clone(), narrowing].concat(), policy, false)
            .await?
        else {
            return Ok(None);
        };
        let allowed = [earlier, terms.clone()].concat();
        // An expression cannot read hidden keys, so a barrier must keep the statement's conditions from hidden rows.
        let has_keys = !terms.iter().all(|e| is_plain(&scan, e));
        for at in 0..scan.extras.len() {
            let mut counted = if has_keys { terms.clone() } else { Vec::new() };
            if let Some(of_view) = scan.extras[at].counted.take() {
                match self
                    .condition(&scan, allowed.clone(), of_view, has_keys)
                    .await?
                {
                    Some(more) => counted.extend(more),
                    None => return Ok(None),
                }
            }
            scan.extras[at].counted = scan.extras[at].is_score().then(|| Expr::all(counted));
        }
        scan.is_fenced = false;
        if !has_keys {
            scan.allowed = Some(Expr::all(allowed));
        }
        let rows = filtered(Rel::Scan(scan), terms);
        Ok(Some(if has_keys { rows.barrier() } else { rows }))
    }

    /// Returns terms for the cores that select the same rows as `condition`, among the rows that satisfy `before`.
    /// With `is_leakproof`, the terms can be tested on other rows too.
    async fn condition(
        &mut self,
        scan: &Scan,
        before: Vec<Expr>,
        condition: Expr,
        is_leakproof: bool,
    ) -> Result<Option<Vec<Expr>>> {
        let mut copy = scan.clone();
        copy.extras.retain(|extra| !extra.is_score());
        (
            copy.id,
            copy.hints.is_copied,
            copy.hints.sets,
            copy.is_fenced,
        ) = (0, false, None, false);
        let table = Rel::Scan(copy);
        let terms = self.simplified(condition, &table, true).await?.conjuncts();
        let (mut plain, rest): (Vec<_>, Vec<_>) = terms
            .into_iter()
            .partition(|e| is_plain(scan, e) && (!is_leakproof || e.is_leakproof()));
        if rest.is_empty() {
            return Ok(Some(plain));
        }
        // The cores reorder conditions, so one that can fail must not stand beside those that hide rows (S1).
        let mut rows = if before.is_empty() || plain.iter().all(Expr::is_leakproof) {
            filtered(table, [before, plain.clone()].concat())
        } else {
            filtered(filtered(table, before).barrier(), plain.clone())
        };
        let rest = Expr::all(rest);
        // Equal values of these types cannot be told apart.
        let is_exact = |(id, of): &(ColumnId, DataType)| {
            scan.columns.contains(id)
                && matches!(
                    of,
                    DataType::Int2
                        | DataType::Int4
                        | DataType::Int8
                        | DataType::Text(_)
                        | DataType::Uuid
                )
        };
        let operand = match (&columns_used(&rest)[..], &scan.row_key()[..]) {
            ([only], _) if is_exact(only) && !rest.is_volatile() => {
                let value = Expr::column(only.0, only.1);
                let input = Box::new(Rel::Project {
                    input: Box::new(rows),
                    expressions: vec![(only.0, value.clone())],
                });
                rows = Rel::Distinct {
                    input,
                    on: None,
                    order: Vec::new(),
                };
                value
            }
            (_, [key]) if is_exact(key) => Expr::column(key.0, key.1),
            (_, key) if scan.collection.has_primary_key() => encoded(key),
            _ if scan.has_unique_keys() => Expr::column(scan.identity[3], DataType::Bytea),
            _ => return Ok(None),
        };
        let passing = distinct_values(filtered(rows.barrier(), vec![rest]), operand.clone());
        match self.set(operand, passing, true).await? {
            Some(set) => plain.push(set),
            None if scan.has_score() => {
                let detail = format!(
                    "A text score needs the keys of the visible rows of \"{}\".",
                    scan.name
                );
                return Err(
                    Failure::new(SqlState::OutOfMemory, "out of memory").with_detail(detail)
                );
            }
            None => return Ok(None),
        }
        Ok(Some(plain))
    }

    /// Step 1. `is_term` says that unknown counts as false for `e`. A part that fails stays, because no row may reach it.
    fn simplified<'s>(
        &'s mut self,
        e: Expr,
        table: &'s Rel,
        is_term: bool,
    ) -> BoxFuture<'s, Result<Expr>> {
        async move {
            let found = match &e {
                _ if e.runs_on_cores() => Ok(None),
                _ if !e.is_volatile() && columns_used(&e).is_empty() => {
                    self.value(e.clone()).await.map(Some)
                }
                Expr::Subquery(_) => match membership(&e, table).filter(|_| is_term) {
                    Some((operand, values)) => self.set(operand, values, false).await,
                    None => Ok(None),
                },
                Expr::Case { .. } | Expr::Coalesce(..) | Expr::With(..) | Expr::Volatile { .. } => {
                    Ok(None)
                }
                _ => self
                    .with_simple_operands(&e, table, is_term)
                    .await
                    .map(Some),
            };
            match found {
                Err(failure) if failure.is_catchable() => Ok(e),
                other => Ok(other?.unwrap_or(e)),
            }
        }
        .boxed()
    }

    async fn with_simple_operands(&mut self, e: &Expr, table: &Rel, is_term: bool) -> Result<Expr> {
        let is_junction = matches!(e, Expr::And(_) | Expr::Or(_));
        let mut operands = Vec::from_iter(e.children().cloned());
        for operand in &mut operands {
            *operand = self
                .simplified(operand.clone(), table, is_term && is_junction)
                .await?;
            if is_junction && *operand == Expr::bool(matches!(e, Expr::Or(_))) {
                return Ok(operand.clone());
            }
        }
        let mut operands = operands.into_iter();
        let e = e
            .clone()
            .map_children::<Failure>(&mut |own| Ok(operands.next().unwrap_or(own)))?;
        budget::scope(|| Given::new(&[], self.environment).fold_node(e))
    }

    /// Evaluates an expression that refers to no row.
    async fn value(&mut self, e: Expr) -> Result<Expr> {
        let data_type = e.data_type();
        let input = Box::new(Rel::Values {
            columns: Vec::new(),
            rows: vec![Vec::new()],
        });
        let query = match e {
            Expr::Subquery(own) if own.kind == SubqueryKind::Scalar => *own,
            e => Subquery {
                kind: SubqueryKind::Scalar,
                rel: Rel::Project {
                    input,
                    expressions: vec![(VALUE, e)],
                },
                columns: vec![(VALUE, data_type)],
                operand: None,
            },
        };
        if let Some(found) = &mut self.explained {
            return Ok(probe::stand_in(found, &query, None, data_type));
        }
        let value = probe::evaluate(query, self.environment, self.context, self.files).await?;
        let mut charge = Charge::new(self.context.account.clone());
        charge.add(heap_bytes(&value))?;
        self.charges.push(charge);
        Ok(Expr::Constant(value, data_type))
    }

    /// Returns the condition that `operand` is among the values of `query`, or `None` if they do not fit into memory.
    async fn set(
        &mut self,
        operand: Expr,
        query: Subquery,
        nulls_match: bool,
    ) -> Result<Option<Expr>> {
        if let Some(found) = &mut self.explained {
            let values = probe::stand_in(found, &query, None, operand.data_type());
            return key_subquery::explained(operand, values).map(Some);
        }
        let found = key_subquery::evaluate(query, self.environment, self.context, self.files);
        let Some((values, charge)) = found.await? else {
            return Ok(None);
        };
        self.charges.push(charge);
        let has_null = nulls_match && values.iter().any(Value::is_null);
        let set = is_among(operand.clone(), values)?;
        Ok(Some(if has_null {
            Expr::Or(vec![set, Expr::IsNull(Box::new(operand))])
        } else {
            set
        }))
    }
}
