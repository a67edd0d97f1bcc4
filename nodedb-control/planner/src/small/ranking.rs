//! Searches in the small executor: the top-k ranking of one table, and the read of the rows that `rrf` has chosen.

use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::list::ConstantSet;
use nodedb_expr::function::search::FUSED_KEYS;
use nodedb_expr::rel::search::is_distance;
use nodedb_expr::rel::{Query, Rel, Scan};
use nodedb_types::vector::Metric;
use nodedb_types::{DataType, Result, Value};

use super::term::{Ids, free};
use super::{Demand, Planned, Planner};
use crate::access::chain_of;
use crate::plan::small::{Node, Ranking, Read};

/// The estimated number of rows that a search returns.
const ROWS: f64 = 10.0;

/// If `rel` is a top-k ranking that the cores can run on their own, returns its scan.
pub(super) fn ranked_scan(rel: &Rel) -> Option<&Scan> {
    let (rows, ranking) = rel.top_k()?;
    let scan = rows.base_table()?;
    let mut counted = scan
        .extras
        .iter()
        .filter_map(|extra| extra.counted.as_ref());
    let has_subquery = |rel: &Rel| rel.expressions().into_iter().any(Expr::has_subquery);
    let is_large = |e: &Expr| matches!(e.constant(), Some(Value::Int8(rows)) if *rows > Ranking::ROWS_MAX as i64);
    // The cores return the nearest rows first, or the highest scores.
    let is_best_first = matches!(rel.inputs()[..], [Rel::Sort { keys, .. }] if keys[0].descending != is_distance(ranking));
    let is_plain = is_best_first
        && !rel.expressions().into_iter().any(is_large)
        && counted.all(Expr::runs_on_cores)
        && !rel.any_operator(&has_subquery)
        && !rel.is_volatile()
        && !rel.calls_routine()
        && free(rel).is_empty()
        && chain_of(rows).is_some();
    // Other distances are mostly sorted, which a read with a sort above it can do.
    let is_operator = match ranking {
        Expr::Call { function, .. } => Metric::from_operator(function.name).is_some(),
        _ => true,
    };
    (is_plain && is_operator).then_some(scan)
}

/// Whether two rankings are copies of each other. `rrf` has each of its rankings twice.
fn is_same(a: &Rel, b: &Rel) -> bool {
    let is_alike = match (a, b) {
        (Rel::Scan(a), Rel::Scan(b)) => {
            a.id == b.id
                && a.extras
                    .iter()
                    .map(|x| &x.query)
                    .eq(b.extras.iter().map(|x| &x.query))
        }
        (Rel::Sort { keys: a, .. }, Rel::Sort { keys: b, .. }) => {
            let mut both = a.iter().zip(b);
            both.all(|(a, b)| (a.descending, a.nulls_first) == (b.descending, b.nulls_first))
        }
        _ => std::mem::discriminant(a) == std::mem::discriminant(b),
    };
    is_alike
        && a.columns() == b.columns()
        && a.expressions() == b.expressions()
        && a.inputs()
            .into_iter()
            .zip(b.inputs())
            .all(|(a, b)| is_same(a, b))
}

/// Converts a list of a scan's encoded keys to a set, which the cores can look up. Other conditions stay as they are.
pub(super) fn with_key_set(scan: &Scan, e: Expr) -> Result<Expr> {
    if let Expr::InList(key, list) = &e
        && key.as_column() == Some(scan.identity[3])
        && let Some(keys) = list.iter().map(|e| e.constant().cloned()).collect()
    {
        return Ok(Expr::InSet(
            key.clone(),
            Arc::new(ConstantSet::new(keys, DataType::Bytea)?),
        ));
    }
    Ok(e)
}

impl Planner<'_> {
    /// Plans a ranking for which [`ranked_scan`] has returned `scan`.
    pub(super) fn ranking(&mut self, rel: &Rel, scan: &Scan, wanted: &Ids) -> Planned {
        let columns = crate::relational::visible(rel)
            .into_iter()
            .filter(|(id, _)| wanted.contains(id));
        let columns =
            Vec::from_iter(columns.map(|(id, of)| (id, ResultColumn::plain(String::new(), of))));
        let is_known = |known: &&Arc<Ranking>| {
            let ids = known.query.columns.iter().map(|(id, _)| id);
            ids.eq(columns.iter().map(|(id, _)| id)) && is_same(&known.query.rel, rel)
        };
        let ranking = self
            .rankings
            .iter()
            .find(is_known)
            .cloned()
            .unwrap_or_else(|| {
                let query = Query {
                    rel: rel.clone(),
                    columns,
                };
                let new = Arc::new(Ranking {
                    number: self.fresh().0,
                    scan: scan.clone(),
                    query,
                });
                self.rankings.push(new.clone());
                new
            });
        Planned {
            startup: ROWS,
            ..Planned::leaf(Node::Ranking(ranking), ROWS)
        }
    }

    /// Plans the read of the rows that a fusion has chosen, by their keys. Returns `None` for any other use of a scan with
    /// searches, and if a text score is wanted.
    pub(super) fn fused_rows(
        &mut self,
        scan: &Scan,
        own: &Ids,
        demand: &Demand,
    ) -> Option<Planned> {
        let is_chosen = |e: &Expr| {
            matches!(e, Expr::InArray(key, keys) if key.as_column() == Some(scan.identity[3])
                && matches!(&**keys, Expr::Call { function, .. } if std::ptr::eq(*function, &FUSED_KEYS)))
        };
        let (wanted, mut others) = (demand.all_columns(), demand.terms.clone());
        let at = others
            .iter()
            .position(|term| is_chosen(&term.expr) && !term.has_subquery)?;
        let chosen = others.remove(at);
        let needs_index = scan
            .extras
            .iter()
            .any(|extra| wanted.contains(&extra.column));
        if needs_index
            || self
                .overflows
                .iter()
                .any(|overflow| overflow.scan == scan.id)
        {
            return None;
        }
        let mut scan = scan.clone();
        (scan.extras, scan.hints.sets) = (Vec::new(), None);
        let mut columns = scan.visible();
        columns.retain(|(id, _)| own.contains(id) && wanted.contains(id));
        let read = Read {
            columns,
            lookups: vec![(chosen.expr.clone(), None)],
            is_seek: true,
            ..Read::new(scan, ROWS)
        };
        // The rankings have applied the row policy, so the other conditions see no hidden row.
        self.filter(Planned::leaf(Node::Read(Box::new(read)), ROWS), &others)
    }
}
