//! Correlated searches become subplans. Decorrelation would compare each outer row with each row of the table.
//!
//! A subplan is a query of one table that takes its words or its indexed vector from an outer row, or a correlated query
//! with `rrf` or `facet`. Any correlated query could run as one, so this choice never changes a result.

use nodedb_bridge::op::{contract, spatial, vector};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::search::{Subplan, deferred};
use nodedb_expr::rel::{JoinKind, Rel, Scan, SortKey};

use super::branches::first_rows;
use super::{columns_used, for_each_row, is_within, project, reads};
use crate::access::bare_column;
use crate::relational::graph::{
    Columns, Graph, any_scan, column, filter, for_subqueries, join, kept, one_row, substituted,
    visible,
};
use crate::relational::rows_read;

/// Replaces the correlated searches of a tree by subplans.
pub(super) fn isolate(graph: &mut Graph, rel: &mut Rel) {
    if rel.inputs().len() == 1 {
        let outer = Columns::from_iter(graph.free(rel));
        if !outer.is_empty() && is_search(graph, rel, &outer) && can_run_alone(rel, &outer) {
            let shown = kept(&visible(rel));
            let mut body = std::mem::replace(rel, one_row());
            if shown.is_empty() {
                body = project(body, vec![(graph.fresh(), Expr::bool(true))]);
            }
            let (columns, arguments) = (visible(&body), outer.iter().map(column).collect());
            let plan = Subplan {
                rel: body,
                parameters: outer,
                columns: columns.clone(),
                is_tried: false,
            };
            *rel = project(for_each_row(one_row(), plan, arguments, &columns), shown);
            return;
        }
    }
    rank_inside_join(graph, rel);
    for input in rel.inputs_mut() {
        isolate(graph, input);
    }
    for_subqueries(rel, &mut |subquery| isolate(graph, &mut subquery.rel));
}

/// Whether a chain of operators has a search that depends on the columns `outer`.
fn is_search(graph: &Graph, rel: &Rel, outer: &Columns) -> bool {
    let [input] = rel.inputs()[..] else {
        return false;
    };
    let depends = |e: &Expr| deferred(e).is_some_and(|(_, query)| is_within(query, outer));
    let is_indexed = |(rows, by): (&Rel, &Expr)| {
        rows.base_table()
            .is_some_and(|scan| ranks_by(scan, by, outer))
    };
    rel.top_k().is_some_and(is_indexed)
        || rel.expressions().iter().any(|e| e.any(depends))
        || has_correlated_copy(graph, rel)
        || is_search(graph, input, outer)
}

/// Whether an operator has a correlated subquery for `rrf` or `facet`. Such a subquery has the column ids of the operator's
/// input, so it must not become a join.
pub(super) fn has_correlated_copy(graph: &Graph, rel: &Rel) -> bool {
    let has_copy = |rel: &Rel| any_scan(rel, &|scan| scan.hints.is_copied);
    let is_copy = |e: &Expr| matches!(e, Expr::Subquery(own) if has_copy(&own.rel) && !graph.free(&own.rel).is_empty());
    rel.expressions().iter().any(|e| e.any(is_copy)) && has_copy(rel)
}

/// Whether an index of `scan` can rank by a distance or a score once the columns `outer` are known.
fn ranks_by(scan: &Scan, ranking: &Expr, outer: &Columns) -> bool {
    let is_given = |e: &Expr| reads(e, outer) && is_within(e, outer);
    if let Some((id, query)) = deferred(ranking) {
        return is_given(query) && scan.extras.iter().any(|extra| extra.column == id);
    }
    let has_index = |e: &Expr| {
        let stored = scan.computed.iter().find(|(_, own)| own == e);
        let at = stored
            .map(|(id, _)| *id)
            .or(bare_column(e))
            .and_then(|id| scan.position(id));
        let indexes = scan
            .indexes
            .iter()
            .filter(|index| index.columns.first().copied() == at);
        indexes
            .filter_map(|index| contract(&index.method))
            .any(|own| [vector::CONTRACT.method, spatial::CONTRACT.method].contains(&own.method))
    };
    ranking.children().any(has_index) && ranking.children().any(is_given)
}

/// Whether a query needs nothing of the statement around it but the values of `outer`.
fn can_run_alone(rel: &Rel, outer: &Columns) -> bool {
    let is_foreign =
        |e: &Expr| deferred(e).is_some_and(|(id, _)| outer.iter().any(|own| own.0 == id));
    !rel.any_operator(&|own| {
        matches!(own, Rel::Working { .. } | Rel::Materialized { .. })
            || own.expressions().iter().any(|e| e.any(is_foreign))
    })
}

/// Turns `FROM t, q ORDER BY t.v <-> q.v LIMIT k` into a lateral join with the best k rows of `t` for each row of `q`.
/// A join on an equality stays, because each row of `q` has few partners.
fn rank_inside_join(graph: &Graph, rel: &mut Rel) -> Option<()> {
    let ranking = rel.top_k().filter(|_| !rel.is_volatile())?.1.clone();
    let Rel::Limit {
        input,
        limit,
        offset,
    } = rel
    else {
        return None;
    };
    let rows = rows_read(limit.as_ref()?, offset.as_ref())?;
    let Rel::Sort { input, keys } = &mut **input else {
        return None;
    };
    let Rel::Project { input, expressions } = &mut **input else {
        return None;
    };
    let (joined, conditions) = match &**input {
        Rel::Filter { input, predicate } => (&**input, predicate.clone().conjuncts()),
        other => (other, Vec::new()),
    };
    let Rel::Join {
        kind: JoinKind::Inner,
        left,
        right,
        on,
    } = joined
    else {
        return None;
    };
    let (table, other) = [(left, right), (right, left)]
        .into_iter()
        .find(|(table, other)| {
            table
                .base_table()
                .is_some_and(|scan| ranks_by(scan, &ranking, &visible(other)))
        })?;
    let (mut own, terms) = (
        visible(table),
        [on.clone().conjuncts(), conditions].concat(),
    );
    let order = keys.iter().map(|key| SortKey {
        expr: substituted(key.expr.clone(), expressions),
        ..*key
    });
    let mut order = Vec::from_iter(order.filter(|key| reads(&key.expr, &own)));
    if !graph.free(other).is_empty()
        || terms.iter().any(|e| e.equated().is_some())
        || order.iter().any(|key| key.expr.has_subquery())
    {
        return None;
    }
    // The score is computed where the rows are ranked.
    let score = deferred(&ranking).map(|(id, _)| (id, ranking.clone()));
    if let Some((id, _)) = &score {
        let computed = |e: &Expr| (*e == ranking).then(|| Expr::column(*id, e.data_type()));
        let sorted = order.iter_mut().map(|key| &mut key.expr);
        for e in expressions.iter_mut().map(|(_, e)| e).chain(sorted) {
            *e = e.clone().replace(&computed);
        }
    }
    let (inside, before) = terms.into_iter().partition(|e| reads(e, &own));
    let used = Columns::from_iter(expressions.iter().flat_map(|(_, e)| columns_used(e)));
    own.retain(|(id, _)| used.iter().any(|known| known.0 == *id));
    let shown = own
        .iter()
        .map(|own| (own.0, substituted(column(own), score.as_slice())));
    let best = first_rows(
        project(filter((**table).clone(), inside), shown.collect()),
        order,
        rows,
    );
    **input = join(
        JoinKind::Inner,
        filter((**other).clone(), before),
        best,
        Vec::new(),
    );
    Some(())
}
