//! Decides how a live query is kept up to date.
//!
//! A filter and a select list over one table are tested on each changed row ([`RowQuery`]). Any other query runs again
//! when one of its tables has changed. In both cases [`terms`] describes the rows that can matter, so that other writes
//! cost the query nothing.

mod rows;
mod terms;

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::live::Clause;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::partition::Leaf;
use nodedb_expr::rel::{ColumnId, Query, Rel, Scan, SetCallKind};
use nodedb_expr::routine::Callee;
use nodedb_expr::volatility::Volatility;
use nodedb_types::{CollectionId, Failure, Result};

use crate::access::{chain_of, fill_in_values};

pub use rows::{Matches, RowQuery};

/// 400 days, an hour, a minute and a second: every function of the clock has another value after this time.
const LATER_US: i64 = (400 * 86_400 + 3661) * 1_000_000;

/// The plan for keeping a live query's result up to date: which tables to watch, and how to evaluate their changes.
pub struct LivePlan {
    /// The tables that the live query reads, each with filter conditions. A changed row can affect the query's result only
    /// if it satisfies these conditions. A table that is scanned twice has two entries.
    pub tables: Vec<(CollectionId, Vec<Clause>)>,
    /// Evaluates the live query on just the changed rows. `None` if the whole query must run again after a change.
    pub rows: Option<Arc<RowQuery>>,
    /// The result columns that identify a row from one run of the live query to the next. `None` means all columns.
    pub identity: Option<Arc<[usize]>>,
    /// Whether the live query must be polled, because its result can change without a write to its tables. This is the case
    /// if it depends on the clock or on data that a function reads.
    pub is_polled: bool,
}

/// The rows of a table whose changes concern a live query.
#[derive(Clone, Copy, PartialEq)]
enum Watched {
    All,
    /// The rows that satisfy the conditions right above the scan.
    Matching,
    /// Like `Matching`, but under a row policy only the policy counts. The event plane tests just one condition, and a client
    /// can time the runs of its query. So its own conditions would reveal the values of hidden rows (S1).
    Visible,
}

/// Plans how a live query is kept up to date. `is_ordered` means that the row order is part of the result. Fails with 0A000
/// for a query that cannot be live.
pub fn plan(mut query: Query, given: &Given<'_>, is_ordered: bool) -> Result<LivePlan> {
    if query.rel.is_volatile() {
        return Err(Failure::unsupported("a volatile function in a live query"));
    }
    // Only in one local collection does a stored key identify a row.
    let mut has_keys = true;
    query.rel.scans_mut(&mut |scan| {
        has_keys &= !scan.collection.is_partitioned() && !scan.collection.is_cold();
    });
    let is_polled = reads_clock(&query, given)? || calls_stable_routine(&query.rel);
    // What is folded for this moment does not describe the rows that matter later.
    let unfolded = is_polled.then(|| query.rel.clone());
    fill_in_values(&mut query, given)?;
    let chain = chain_of(&query.rel).filter(|_| has_keys && !is_polled && !is_ordered);
    let rows = chain
        .map(|chain| RowQuery::new(chain, &query))
        .transpose()?
        .flatten();
    let (rel, watched) = match &unfolded {
        Some(rel) => (rel, Watched::All),
        None if rows.is_none() => (&query.rel, Watched::Visible),
        None => (&query.rel, Watched::Matching),
    };
    let mut tables = Vec::new();
    collect_tables(rel, watched, &mut tables)?;
    Ok(LivePlan {
        tables: with_few_watches(tables),
        rows: rows.map(Arc::new),
        identity: identity(&query),
        is_polled,
    })
}

/// Merges the scans of a table that is read many times into one, which every row concerns. The event plane works for each
/// scan and each written row, and no budget counts that (B2).
fn with_few_watches(scans: Vec<(CollectionId, Vec<Clause>)>) -> Vec<(CollectionId, Vec<Clause>)> {
    const SCANS_MAX: usize = 4;
    let mut tables: BTreeMap<CollectionId, Vec<Vec<Clause>>> = BTreeMap::new();
    for (table, clauses) in scans {
        let known = tables.entry(table).or_default();
        if known.len() <= SCANS_MAX && !known.contains(&clauses) {
            known.push(clauses);
        }
    }
    let watches = tables.into_iter().flat_map(|(table, mut scans)| {
        if scans.len() > SCANS_MAX {
            scans = vec![Vec::new()];
        }
        scans.into_iter().map(move |clauses| (table, clauses))
    });
    watches.collect()
}

/// Whether a stable function, such as `now()`, has another value at another time.
fn reads_clock(query: &Query, given: &Given<'_>) -> Result<bool> {
    let later = Environment {
        now_us: given.environment.now_us + LATER_US,
        statement_us: given.environment.statement_us + LATER_US,
        ..given.environment.clone()
    };
    let later = Given::new(given.parameters, &later);
    let mut differs = false;
    query.rel.clone().map_expressions(&mut |e| {
        if !matches!(&e, Expr::Call { function, .. } if function.volatility == Volatility::Stable) {
            return given.fold_node(e);
        }
        let now = given.fold_node(e.clone())?;
        differs |= !now.is_equivalent(&later.fold_node(e)?);
        Ok(now)
    })?;
    Ok(differs)
}

/// Whether it calls a routine that may read tables which the query does not name.
fn calls_stable_routine(rel: &Rel) -> bool {
    let may_read = |callee: &Callee| callee.routine.attributes.volatility != Volatility::Immutable;
    let is_call = |e: &Expr| match e {
        Expr::Routine { callee, .. } => may_read(callee),
        Expr::Subquery(subquery) => calls_stable_routine(&subquery.rel),
        _ => false,
    };
    let expands = matches!(rel, Rel::Expand { calls, .. }
        if calls.iter().any(|(_, call)| matches!(&call.kind, SetCallKind::Routine(callee) if may_read(callee))));
    expands
        || rel.expressions().iter().any(|e| e.any(is_call))
        || rel.inputs().into_iter().any(calls_stable_routine)
}

/// Adds the scans of a tree.
fn collect_tables(
    rel: &Rel,
    watched: Watched,
    tables: &mut Vec<(CollectionId, Vec<Clause>)>,
) -> Result<()> {
    let (mut below, mut conditions) = (rel, Vec::new());
    let mut expressions = rel.expressions();
    while let Rel::Filter { input, predicate } = below {
        conditions.extend(predicate.clone().conjuncts());
        below = input;
        expressions.extend(below.expressions());
    }
    match below {
        Rel::Scan(scan) if scan.collection.id.is_system() => {
            return Err(Failure::unsupported("a live query of a system table"));
        }
        Rel::Scan(scan) if scan.collection.history_columns().is_some() => {
            return Err(Failure::unsupported("a live query of a table's history"));
        }
        Rel::Virtual { table, .. } => {
            let what = format!("a live query of \"{}\"", table.name);
            return Err(
                Failure::unsupported(what).with_hint("A live query reads tables and views.")
            );
        }
        Rel::Scan(scan) => {
            if let (Watched::Visible, Some(policy)) = (watched, &scan.allowed)
                && *policy != Expr::bool(true)
            {
                conditions = policy.clone().conjuncts();
            }
            // A score depends on all rows of the table.
            let is_selective =
                watched != Watched::All && !scan.extras.iter().any(|extra| extra.is_score());
            tables.extend(watches(scan, if is_selective { &conditions } else { &[] }));
        }
        _ => {}
    }
    for input in below.inputs() {
        collect_tables(input, watched, tables)?;
    }
    let mut collected = Ok(());
    for e in expressions {
        e.visit(&mut |part| {
            if let (Expr::Subquery(subquery), Ok(())) = (part, &collected) {
                collected = collect_tables(&subquery.rel, watched, tables);
            }
        });
    }
    collected
}

/// The collections that a scan reads and that can be written, each with the clauses for `conditions`.
///
/// Partitions are not pruned. Under a row policy, the runs of the query would then reveal the keys of hidden rows (S1).
fn watches(scan: &Scan, conditions: &[Expr]) -> Vec<(CollectionId, Vec<Clause>)> {
    let Some(tree) = &scan.partitions else {
        return vec![(scan.collection.id, terms::clauses(scan, conditions))];
    };
    // A partition has its own hidden columns.
    let mut plain = scan.clone();
    plain.computed.clear();
    let clauses = terms::clauses(&plain, conditions);
    let local = tree.leaves.iter();
    let local = local.filter(|leaf| !leaf.scan.collection.is_cold());
    let watch = |leaf: &Leaf| {
        let mut positions = leaf.positions.iter().enumerate();
        let is_in_place = positions.all(|(at, own)| own.is_none_or(|own| own == at));
        let clauses = is_in_place.then(|| clauses.clone());
        (leaf.scan.collection.id, clauses.unwrap_or_default())
    };
    local.map(watch).collect()
}

/// The result columns that show primary keys or the keys of groups. They need not be unique.
fn identity(query: &Query) -> Option<Arc<[usize]>> {
    let keys = key_columns(&query.rel)?;
    let shown = query.columns.iter().enumerate();
    let shown = shown.filter(|(_, (id, _))| keys.contains(id));
    let shown: Arc<[usize]> = shown.map(|(at, _)| at).collect();
    (keys.is_empty() || !shown.is_empty()).then_some(shown)
}

/// No columns for a relation with one row, and `None` if it has no known key.
fn key_columns(rel: &Rel) -> Option<Vec<ColumnId>> {
    match rel {
        Rel::Scan(scan) => {
            let key = scan.collection.key.iter().map(|at| scan.columns[*at]);
            scan.collection.has_primary_key().then(|| key.collect())
        }
        Rel::Aggregate { keys, .. } => Some(keys.iter().map(|(id, _)| *id).collect()),
        Rel::Project { input, expressions } => {
            let keys = key_columns(input)?;
            let is_key = |e: &Expr| e.as_column().is_some_and(|id| keys.contains(&id));
            let kept = expressions.iter().filter(|(_, e)| is_key(e));
            let kept: Vec<_> = kept.map(|(id, _)| *id).collect();
            (keys.is_empty() || !kept.is_empty()).then_some(kept)
        }
        Rel::Join { left, right, .. } => {
            let sides = [left, right].map(|side| key_columns(side));
            sides
                .into_iter()
                .flatten()
                .reduce(|left, right| [left, right].concat())
        }
        Rel::Filter { input, .. }
        | Rel::Sort { input, .. }
        | Rel::Limit { input, .. }
        | Rel::Window { input, .. }
        | Rel::Distinct { input, .. } => key_columns(input),
        _ => None,
    }
}
