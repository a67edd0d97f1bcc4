//! `key IN (subquery)` below a ranking: the subquery is evaluated first, and its keys become a condition of the scan.
//!
//! As a semi join it would stand between the scan and `ORDER BY distance LIMIT k`, so the index could not rank. As a
//! set of constants it is one more set of the set query, and the ranking is inside their intersection. `EXISTS` with
//! one equality to the outer row is treated alike.
//!
//! So is `ctid IN (subquery)` on any table, because a semi join would scan it.
//!
//! The subquery must be a whole term of a condition, where unknown counts as false. So its NULLs are left out. If its
//! keys do not fit into memory, it stays a semi join.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::list::ConstantSet;
use nodedb_expr::rel::{Query, Rel, Subquery};
use nodedb_expr::size::heap_bytes;
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_planner::relational::membership::{KEY, membership};
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::table::tid::TID;
use nodedb_types::{DataType, Result, Value, budget};

use super::probe::{identity, known};
use super::temporary::TemporaryFiles;
use super::{RunContext, session};

/// Memory for a key as a value, in the set and as key bytes, beside three copies of its content.
const BYTES_PER_KEY: usize = 160;
/// The keys of a subquery may take this part of the statement's memory.
const MEMORY_SHARE: usize = 4;

/// What a term of a condition is replaced by, given its operand and the query of its distinct keys.
type Replacement<'a> = dyn FnMut(&Expr, &Subquery) -> Option<Expr> + 'a;

/// Calls `value` for each `key IN (subquery)` condition below a ranking (`ORDER BY distance LIMIT k`), innermost first. If
/// `value` returns an expression, the condition is replaced with that expression.
pub(super) fn replace(rel: &mut Rel, value: &mut Replacement<'_>) {
    for input in rel.inputs_mut() {
        replace(input, value);
    }
    for slot in rel.expressions_mut() {
        if slot.has_subquery() {
            let taken = std::mem::replace(slot, Expr::bool(true));
            let Ok(done) = taken.transform::<!>(&mut |mut e| {
                if let Expr::Subquery(subquery) = &mut e {
                    replace(&mut subquery.rel, value);
                }
                Ok(e)
            });
            *slot = done;
        }
    }
    let table = rel.top_k().and_then(|(rows, _)| rows.base_table());
    if table.is_some_and(|scan| !scan.is_fenced) {
        replace_in_chain(rel, value);
    }
    replace_ctids(rel, value);
}

/// Replaces the terms `ctid IN (subquery)` of a filter on one table.
fn replace_ctids(rel: &mut Rel, value: &mut Replacement<'_>) {
    let Rel::Filter { input, predicate } = rel else {
        return;
    };
    let Some(scan) = input.base_table().filter(|scan| !scan.is_fenced) else {
        return;
    };
    let tests_ctid = |e: &Expr| match e {
        Expr::Subquery(subquery) => subquery.operand.iter().any(|own| scan.is_ctid(own)),
        _ => false,
    };
    if !predicate.any(tests_ctid) {
        return;
    }
    let mut terms = std::mem::replace(predicate, Expr::bool(true)).conjuncts();
    for term in terms.iter_mut().filter(|term| tests_ctid(term)) {
        let found = membership(term, input);
        if let Some(set) = found.and_then(|(operand, keys)| value(&operand, &keys)) {
            *term = set;
        }
    }
    *predicate = Expr::all(terms);
}

fn replace_in_chain(rel: &mut Rel, value: &mut Replacement<'_>) {
    if let Rel::Filter { input, predicate } = rel
        && predicate.has_subquery()
    {
        let mut terms = std::mem::replace(predicate, Expr::bool(true)).conjuncts();
        for term in &mut terms {
            let found = membership(term, input);
            if let Some(set) = found.and_then(|(operand, keys)| value(&operand, &keys)) {
                *term = set;
            }
        }
        *predicate = Expr::all(terms);
    }
    for input in rel.inputs_mut() {
        replace_in_chain(input, value);
    }
}

/// Evaluates the `key IN (subquery)` conditions below a ranking (`ORDER BY distance LIMIT k`), and replaces each subquery
/// with the keys that it returns. Returns the memory charges for the keys.
pub(super) async fn evaluate_all(
    rel: &mut Rel,
    environment: &Environment,
    context: &RunContext,
    files: Option<&TemporaryFiles>,
) -> Result<Vec<Charge>> {
    let mut charges = Vec::new();
    // By what they are. `None`: too many keys.
    let mut terms: BTreeMap<String, Option<Expr>> = BTreeMap::new();
    loop {
        let mut next = None;
        budget::scope(|| {
            replace(rel, &mut |operand, keys| {
                let shown = identity(&(operand, keys));
                let term = terms.get(&shown).cloned();
                if term.is_none() && next.is_none() {
                    next = Some((shown, operand.clone(), keys.clone()));
                }
                term.flatten()
            });
            Ok(())
        })?;
        let Some((shown, operand, keys)) = next else {
            return Ok(charges);
        };
        let found = evaluate(keys, environment, context, files);
        let term = match found.await {
            Ok(None) => None,
            Ok(Some((values, charge))) => {
                charges.push(charge);
                Some(is_among(operand, values)?)
            }
            Err(failure) if failure.is_of_values() => Some(known(Err(failure), DataType::Bool)),
            Err(failure) => return Err(failure),
        };
        terms.insert(shown, term);
    }
}

/// Builds `operand IN (values)`, without the NULLs among the values.
pub(super) fn is_among(operand: Expr, mut values: Vec<Value>) -> Result<Expr> {
    values.retain(|value| !value.is_null());
    let set = ConstantSet::computed(values, operand.data_type())?;
    Ok(Expr::InSet(Box::new(operand), Arc::new(set)))
}

/// Like [`is_among`], for a plan that is only shown. `values` stands for the result of a subquery.
pub(super) fn explained(operand: Expr, values: Expr) -> Result<Expr> {
    match operand.data_type() {
        // The cores take hidden keys and row ids only as constants.
        DataType::Bytea if operand.as_column().is_some() => is_among(operand, Vec::new()),
        of if of == TID && operand.as_column().is_none() => is_among(operand, Vec::new()),
        _ => Ok(Expr::InList(Box::new(operand), vec![values])),
    }
}

/// Runs a subquery that [`distinct_values`] has built. Returns `None` if its values do not fit into memory.
pub(super) async fn evaluate(
    keys: Subquery,
    environment: &Environment,
    context: &RunContext,
    files: Option<&TemporaryFiles>,
) -> Result<Option<(Vec<Value>, Charge)>> {
    let data_type = keys.columns[0].1;
    let column = ResultColumn::plain("key".to_owned(), data_type);
    let query = Query {
        rel: keys.rel,
        columns: vec![(KEY, column)],
    };
    let plan = RelationalPlan::new(query, environment.clone());
    let mut rows = session::run(plan, context.clone(), files.cloned());
    let (mut values, mut charge) = (Vec::new(), Charge::new(context.account.clone()));
    while let Some(batch) = rows.next().await {
        let (batch, mut bytes) = (batch?, 0);
        for row in 0..batch.num_rows() {
            let value = value_at(batch.column(0), row, &data_type)?;
            bytes += BYTES_PER_KEY + 3 * heap_bytes(&value);
            values.push(value);
        }
        if charge.add(bytes).is_err() || charge.bytes() > context.account.limit() / MEMORY_SHARE {
            return Ok(None);
        }
    }
    Ok(Some((values, charge)))
}
