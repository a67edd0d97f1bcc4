//! Keeps an uncorrelated `IN` or `EXISTS` from failing a query whose rows do not need it.
//!
//! Such a subquery is a join, which reads it whether or not a row reaches it. So if a query fails on a value before it has
//! returned a row, each of these subqueries is run alone. One that fails is replaced by an expression that raises its
//! error, and the query runs once more. A query with effects is never repeated.

use std::collections::BTreeMap;

use futures::StreamExt;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{Query, Rel, Subquery, SubqueryKind};
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_planner::relational::may_fail_unneeded;
use nodedb_types::{DataType, Result, budget};

use super::probe::{identity, known};
use super::temporary::TemporaryFiles;
use super::{RunContext, session};

/// Returns a copy of a plan if it may have to run again.
pub(super) fn spare(plan: &RelationalPlan, context: &RunContext) -> Option<RelationalPlan> {
    let is_one = |e: &Expr| matches!(e, Expr::Subquery(own) if may_fail_unneeded(own));
    let has_one = |rel: &Rel| rel.expressions().iter().any(|e| e.any(is_one));
    let rel = &plan.query.rel;
    let may_repeat = context.explain.is_none()
        && rel.any_operator(&has_one)
        && !rel.is_volatile()
        && !rel.calls_routine();
    may_repeat.then(|| RelationalPlan::new(plan.query.clone(), plan.environment.clone()))
}

/// Replaces the subqueries that fail by themselves. Returns whether there are any.
pub(super) async fn defer_errors(
    plan: &mut RelationalPlan,
    context: &RunContext,
    files: Option<&TemporaryFiles>,
) -> Result<bool> {
    let mut found = BTreeMap::new();
    replace(&mut plan.query.rel, &mut |subquery| {
        found.insert(identity(subquery), subquery.clone());
        None
    })?;
    let mut failures = BTreeMap::new();
    for (
        shown,
        Subquery {
            kind, rel, columns, ..
        },
    ) in found
    {
        let plain = |(id, of)| (id, ResultColumn::plain(String::new(), of));
        let columns = columns.into_iter().map(plain).collect();
        let alone = RelationalPlan::new(Query { rel, columns }, plan.environment.clone());
        let mut rows = session::run(alone, context.clone(), files.cloned());
        while let Some(batch) = rows.next().await {
            match batch {
                Ok(batch) if kind == SubqueryKind::Exists && batch.num_rows() > 0 => break,
                Ok(_) => {}
                Err(failure) if failure.is_of_values() => {
                    _ = failures.insert(shown.clone(), failure)
                }
                Err(failure) => return Err(failure),
            }
        }
    }
    replace(&mut plan.query.rel, &mut |subquery| {
        let failure = failures.get(&identity(subquery))?;
        Some(known(Err(failure.clone()), DataType::Bool))
    })?;
    Ok(!failures.is_empty())
}

/// Replaces the outermost subqueries of this kind by what `value` gives for them.
fn replace(rel: &mut Rel, value: &mut dyn FnMut(&Subquery) -> Option<Expr>) -> Result<()> {
    budget::scope(|| {
        replace_in(rel, value);
        Ok(())
    })
}

fn replace_in(rel: &mut Rel, value: &mut dyn FnMut(&Subquery) -> Option<Expr>) {
    for input in rel.inputs_mut() {
        replace_in(input, value);
    }
    for slot in rel.expressions_mut() {
        let taken = std::mem::replace(slot, Expr::bool(true));
        let Ok(replaced) = taken.transform::<!>(&mut |mut e| {
            if let Expr::Subquery(own) = &mut e {
                if !may_fail_unneeded(own) || is_in_recursion(&mut own.rel, &mut Vec::new()) {
                    replace_in(&mut own.rel, value);
                } else if let Some(new) = value(own) {
                    return Ok(new);
                }
            }
            Ok(e)
        });
        *slot = replaced;
    }
}
