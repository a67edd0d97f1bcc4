//! The query that an aggregate belongs to: the innermost one whose columns it names.

use super::*;
use crate::bind::state::Levels;
use crate::bind::text_search::Searches;

/// Returns the columns that the expressions refer to, including outer references from their subqueries.
pub(super) fn named_columns<'e>(list: impl Iterator<Item = &'e Expr>) -> Vec<ColumnId> {
    let mut used = Vec::new();
    for e in list {
        e.visit(&mut |part| match part {
            Expr::Column { id, .. } => used.push(*id),
            Expr::Subquery(subquery) => {
                used.extend(subquery.rel.outer_columns().into_iter().map(|(id, _)| id));
            }
            _ => {}
        });
    }
    used
}

/// Whether `id` is a column of one of a scope's relations, or a text search of one.
fn is_in(scope: &Scope, searches: &Searches, id: ColumnId) -> bool {
    scope
        .relations
        .iter()
        .any(|own| searches.belongs_to(own, id))
}

/// Determines which query an aggregate call belongs to, from the columns that its expressions (`list`) reference. Returns
/// the scope of that outer query, or `None` if the call belongs to the current query.
pub(super) fn outer_owner<'e>(
    levels: &Levels,
    searches: &Searches,
    list: impl Iterator<Item = &'e Expr>,
) -> Option<usize> {
    let used = named_columns(list);
    let has_one = |scope| used.iter().any(|id| is_in(scope, searches, *id));
    // An aggregate inside the call counts as a column of its query.
    let has_call =
        |(_, grouping): &(usize, &Grouping)| grouping.calls.iter().any(|(id, _)| used.contains(id));
    let of_call = levels.outer_groupings().rfind(has_call);
    let of_call = of_call.and_then(|(scopes, _)| scopes.checked_sub(1));
    let owner = levels.scopes.iter().rposition(has_one).max(of_call)?;
    (owner + 1 < levels.scopes.len()).then_some(owner)
}

/// Rewrites an aggregate call so that it belongs to the outer query whose scope is `owner`. Returns that query's list
/// of aggregates, or `None` if it cannot have aggregates at this point.
pub(super) fn grouping_around<'l>(
    levels: &'l mut Levels,
    searches: &Searches,
    owner: usize,
    call: &mut AggregateCall,
) -> Result<Option<&'l mut Grouping>> {
    let scope = &levels.scopes[owner];
    let order = call.order.iter_mut().map(|key| &mut key.expr);
    for e in call
        .arguments
        .iter_mut()
        .chain(&mut call.filter)
        .chain(order)
    {
        let taken = std::mem::replace(e, Expr::bool(true));
        *e = taken.replace(&|part| match part {
            Expr::Column { id, data_type, .. } if is_in(scope, searches, *id) => {
                Some(Expr::column(*id, *data_type))
            }
            _ => None,
        });
    }
    let grouping = levels.outer_grouping_mut(owner);
    let used = named_columns(call.expressions());
    let mut calls = grouping.iter().flat_map(|grouping| &grouping.calls);
    if calls.any(|(id, _)| used.contains(id)) {
        let message = "aggregate function calls cannot be nested";
        return Err(Failure::new(SqlState::GroupingError, message));
    }
    Ok(grouping)
}
