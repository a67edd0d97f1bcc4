//! Calls that look at all rows of a query and leave its top-k plan alone: `rrf` ([`super::fusion`]) and `facet`
//! ([`super::facet`]).
//!
//! They are collected like window functions, and allowed in the same places. Then each becomes uncorrelated subqueries
//! over copies of the query's rows. The executor evaluates those first, at the statement's snapshot, and the copies share
//! their evaluated set ([`nodedb_expr::rel::hints`]). A copy includes the row policies, so nothing else has to apply them.

use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::search::PAGE_END;
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::search::is_distance;
use nodedb_expr::rel::{Scan, WindowCall, WindowKind};
use nodedb_planner::relational::visible;

use super::*;
use super::{facet, fusion, joined_fusion};
use crate::bind::record::call;
use crate::bind::state::Statement;

/// An operator counts as so many expressions. Nested calls copy copies, and must soon reach the statement's limit.
const OPERATOR_SIZE: usize = 50;

pub(super) type Windows = Vec<(ColumnId, WindowCall)>;

/// The properties of the enclosing `SELECT` that rank fusion (`rrf`) depends on.
pub(super) struct Shape<'a> {
    pub has_where: bool,
    /// Whether the query has no grouping, `DISTINCT`, `QUALIFY` or set-returning function.
    pub is_plain: bool,
    pub is_distinct: bool,
    pub limits: &'a Limits,
}

pub(super) fn bigint(n: i64) -> Expr {
    Expr::Constant(Value::Int8(n), DataType::Int8)
}

pub(super) fn null(data_type: DataType) -> Expr {
    Expr::Constant(Value::Null, data_type)
}

pub(super) fn compared(op: CompareOp, left: Expr, right: Expr) -> Expr {
    Expr::Compare(op, Box::new(left), Box::new(right))
}

pub(super) fn is_null(e: Expr) -> Expr {
    Expr::IsNull(Box::new(e))
}

pub(super) fn filtered(input: Rel, predicate: Expr) -> Rel {
    Rel::Filter {
        input: Box::new(input),
        predicate,
    }
}

pub(in crate::bind) fn ascending(expr: Expr) -> SortKey {
    SortKey {
        expr,
        descending: false,
        nulls_first: false,
    }
}

pub(super) fn aggregate_of(
    kind: AggregateKind,
    arguments: Vec<Expr>,
    returns: DataType,
) -> AggregateCall {
    AggregateCall {
        kind,
        arguments,
        distinct: false,
        filter: None,
        order: Vec::new(),
        returns,
        on_error: OnError::Fail,
    }
}

/// Builds an expression for the greater of `LIMIT + OFFSET` and `least`. The expression is NULL if the query has no limit.
pub(super) fn page_end(limits: &Limits, least: i64) -> Expr {
    let count = |e: &Option<Expr>| e.clone().unwrap_or(null(DataType::Int8));
    let arguments = vec![count(&limits.limit), count(&limits.offset), bigint(least)];
    call(&PAGE_END, arguments, DataType::Int8)
}

/// Returns the scan if the relation is a single table with nothing but filters and row policies above it.
pub(super) fn sole_table(rel: &Rel) -> Option<&Scan> {
    let rel = crate::bind::mask::below(rel);
    match rel {
        Rel::Scan(scan) => Some(scan),
        Rel::Filter { input, .. } => sole_table(input),
        Rel::Limit { input, .. } if rel.is_barrier() => sole_table(input),
        _ => None,
    }
}

/// Calls `f` for each scan in a relational tree, except for the scans in subqueries.
pub(in crate::bind) fn own_scans(rel: &mut Rel, f: &mut dyn FnMut(&mut Scan)) {
    if let Rel::Scan(scan) = rel {
        f(scan);
    }
    for input in rel.inputs_mut() {
        own_scans(input, f);
    }
}

/// Completes the order of a query with a limit, so that its pages neither repeat nor skip rows. `table` is the query's
/// only table, if it has neither a view nor a policy. Other queries get further keys only for a ranking.
pub(super) fn break_ties(
    statement: &Statement,
    rel: &mut Rel,
    table: Option<&Scan>,
    keys: &mut Vec<SortKey>,
) {
    let is_ranking =
        |e: &Expr| statement.searches.is_score(e) || rel.ranking_of(e).is_some_and(is_distance);
    if !keys.first().is_some_and(|first| is_ranking(&first.expr)) {
        return keys.extend(table.map_or_else(Vec::new, |scan| Binder::key_order(scan, keys)));
    }
    add_row_keys(rel, keys);
}

/// Adds the keys of the tables in `rel` to the order `keys`.
pub(super) fn add_row_keys(rel: &mut Rel, keys: &mut Vec<SortKey>) {
    let mut columns: Vec<(ColumnId, DataType)> = Vec::new();
    own_scans(rel, &mut |scan| columns.extend(scan.tie_columns()));
    let mut is_complete = true;
    columns.retain(|column| {
        let is_exposed = rel.expose(*column, false);
        is_complete &= is_exposed;
        is_exposed
    });
    // Rows of a union or a grouping have no key, but their first column often is one.
    let first = rel.columns().into_iter().take(usize::from(!is_complete));
    columns.extend(first.filter(|(_, of)| nodedb_types::key::is_key_type(of)));
    for (id, data_type) in columns {
        if keys.iter().all(|key| key.expr.as_column() != Some(id)) {
            keys.push(ascending(Expr::column(id, data_type)));
        }
    }
}

/// Builds `operand IN (SELECT value FROM rows)`.
pub(super) fn among(statement: &mut Statement, operand: Expr, value: Expr, rows: Rel) -> Expr {
    let rel = Rel::Project {
        input: Box::new(rows),
        expressions: vec![(statement.column_id(), value)],
    };
    Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::In,
        columns: rel.columns(),
        rel,
        operand: Some(operand),
    }))
}

/// Builds the condition that a row of `scan` is part of one of `rows`, which read a copy of that scan. Returns `None` if
/// they do not keep its key.
pub(in crate::bind) fn key_among(
    statement: &mut Statement,
    scan: &Scan,
    mut rows: Rel,
) -> Option<Expr> {
    let (id, data_type) = match scan.row_key()[..] {
        [only] => only,
        _ => (scan.identity[3], DataType::Bytea),
    };
    let key = Expr::column(id, data_type);
    (scan.has_unique_keys() && rows.expose((id, data_type), false))
        .then(|| among(statement, key.clone(), key, rows))
}

/// Whether a query calls a volatile function outside of row policies. Copies of a scan share the result of its policy.
pub(in crate::bind) fn is_volatile(rel: &Rel) -> bool {
    let is_policy = matches!(rel, Rel::Filter { input, .. } if matches!(&**input, Rel::Scan(scan) if scan.is_fenced));
    match rel {
        _ if is_policy => false,
        Rel::Expand { input, .. } if !input.is_volatile() => rel.is_volatile(),
        _ => {
            rel.expressions().into_iter().any(Expr::is_volatile)
                || rel.inputs().into_iter().any(is_volatile)
        }
    }
}

/// The size of a tree with its subqueries, in expressions.
fn size(rel: &Rel) -> usize {
    let mut nodes = OPERATOR_SIZE + rel.inputs().into_iter().map(size).sum::<usize>();
    if let Rel::Scan(scan) = rel {
        let counted = scan.extras.iter().filter_map(|own| own.counted.as_ref());
        nodes += counted.map(expression_size).sum::<usize>();
    }
    for e in rel.expressions() {
        nodes += expression_size(e);
    }
    nodes
}

/// The size of an expression with its subqueries.
pub(in crate::bind) fn expression_size(e: &Expr) -> usize {
    let mut nodes = 0;
    e.visit(&mut |part| match part {
        Expr::Subquery(subquery) => nodes += size(&subquery.rel),
        _ => nodes += 1,
    });
    nodes
}

/// Binds a call of `rrf` or `facet`. Returns `None` for any other function.
pub(in crate::bind) fn bind_call(
    binder: &mut Binder<'_>,
    name: &str,
    call: &ast::Function,
) -> Result<Option<Expr>> {
    if !matches!(name, "rrf" | "facet") {
        return Ok(None);
    }
    let span = call.name.span();
    let Some(mut windows) = binder.levels.current.windows.take() else {
        let message = format!("{name} is only allowed in a select list and in ORDER BY");
        return Err(binder.at(Failure::new(SqlState::WindowingError, message), span));
    };
    let bound = binder.without_sets(|binder| match name {
        _ if call.filter.is_some() || !call.within_group.is_empty() => Err(Failure::unsupported(
            format!("FILTER or WITHIN GROUP with {name}"),
        )),
        "rrf" => fusion::bind_call(binder, call),
        _ => facet::call(binder, call),
    });
    let column = bound.map(|bound| {
        let is_same = |(_, known): &&(ColumnId, WindowCall)| {
            known.kind == bound.kind && known.expressions().eq(bound.expressions())
        };
        let known = windows.iter().find(is_same).map(|(id, _)| *id);
        let (id, returns) = (known.unwrap_or_else(|| binder.column_id()), bound.returns);
        windows.extend(known.is_none().then_some((id, bound)));
        Expr::column(id, returns)
    });
    binder.levels.current.windows = Some(windows);
    column.map(Some).map_err(|failure| binder.at(failure, span))
}

/// Removes the `rrf` and `facet` calls from `windows`, and adds their result columns to the relation.
pub(super) fn bind(
    binder: &mut Binder<'_>,
    mut rel: Rel,
    windows: &mut Windows,
    keys: &mut Vec<SortKey>,
    shape: &Shape<'_>,
) -> Result<Rel> {
    let has = |kind| windows.iter().any(|(_, call)| call.kind == kind);
    if !has(WindowKind::Fusion) && !has(WindowKind::Facet) {
        return Ok(rel);
    }
    if binder.statement.effects.locks_rows {
        return Err(Failure::unsupported("locking rows with rrf or facet")
            .with_hint("Search first, and lock the rows by key in a second statement."));
    }
    let facets = facet::facets(binder, &mut rel, windows)?;
    let is_fusion = |(_, call): &(ColumnId, WindowCall)| call.kind == WindowKind::Fusion;
    if windows.iter().any(is_fusion) && !windows.iter().all(is_fusion) {
        return Err(Failure::unsupported("a window function beside rrf")
            .with_hint("Put the query with rrf into a subquery."));
    }
    if fusion::plain_table(&rel, shape).is_none() {
        rel = joined_fusion::bind(binder, rel, windows, keys, shape)?;
    } else if let Some(fusion) = fusion::bind(binder, &mut rel, windows, keys, shape)? {
        // The rankings have applied the WHERE clause.
        let table = match rel {
            Rel::Filter { input, .. } if shape.has_where => *input,
            table => table,
        };
        let best = filtered(table, fusion.is_among(page_end(shape.limits, 1)));
        rel = extended(&binder.statement, best, vec![fusion.score()]);
    }
    for columns in facets {
        rel = extended(&binder.statement, rel, columns);
    }
    Ok(rel)
}

/// Copies a query's relation, giving each scan in the copy a new id.
pub(super) fn copy_of_rows(statement: &mut Statement, rel: &mut Rel) -> Result<Rel> {
    own_scans(rel, &mut |scan| scan.hints.is_copied = true);
    let (mut copy, mut numbered) = (rel.clone(), Ok(()));
    own_scans(&mut copy, &mut |scan| match statement.relation_id() {
        Ok(id) => {
            if let Some(extras) = statement.searches.extras.get(&scan.id).cloned() {
                statement.searches.extras.insert(id, extras);
            }
            scan.id = id;
        }
        Err(failure) => numbered = Err(failure),
    });
    numbered.map(|()| copy)
}

/// Returns the relation with the computed columns `more` appended.
pub(super) fn extended(statement: &Statement, mut rel: Rel, more: Vec<(ColumnId, Expr)>) -> Rel {
    statement.attach_extras(&mut rel);
    let kept = visible(&rel).into_iter();
    let kept = kept.map(|(id, data_type)| (id, Expr::column(id, data_type)));
    Rel::Project {
        expressions: kept.chain(more).collect(),
        input: Box::new(rel),
    }
}

/// Builds a scalar subquery that computes `value` from the single row of `rel`, before the main query runs. Fails with
/// 0A000 if the subquery would be volatile or part of a recursion. `what` names the feature in that error.
pub(super) fn scalar(binder: &mut Binder<'_>, rel: Rel, value: Expr, what: &str) -> Result<Expr> {
    let column = (binder.column_id(), value.data_type());
    let mut rel = Rel::Project {
        input: Box::new(rel),
        expressions: vec![(column.0, value)],
    };
    binder.count_expressions(size(&rel))?;
    if is_volatile(&rel) {
        return Err(Failure::unsupported(format!(
            "{what} with a volatile function"
        )));
    }
    // A copy has the column ids of the original, so it must never be joined to it. A correlated
    // query runs as a subplan for that reason.
    binder.statement.attach_extras(&mut rel);
    let mut has_table = false;
    own_scans(&mut rel, &mut |_| has_table = true);
    if !has_table && !rel.outer_columns().is_empty() || is_in_recursion(&mut rel, &mut Vec::new()) {
        return Err(Failure::unsupported(format!(
            "{what} in this correlated or recursive query"
        )));
    }
    Ok(Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::Scalar,
        rel,
        columns: vec![column],
        operand: None,
    })))
}

/// Builds a scalar subquery that computes an aggregate over all rows of `rel` before the main query runs.
pub(super) fn total(
    binder: &mut Binder<'_>,
    rel: Rel,
    call: AggregateCall,
    what: &str,
) -> Result<Expr> {
    let (id, returns) = (binder.column_id(), call.returns);
    let rel = Rel::Aggregate {
        input: Box::new(rel),
        keys: Vec::new(),
        sets: None,
        aggregates: vec![(id, call)],
    };
    scalar(binder, rel, Expr::column(id, returns), what)
}
