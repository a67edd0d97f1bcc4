//! `rrf` in a query that does more than filter one table.
//!
//! A ranking orders the rows of the tables that it reads. So a row has one rank, however many partners it has in a join.
//!
//! * If all rankings read the same table, the rest of the query becomes a condition on that table. Its indexes then rank as
//!   in [`super::fusion`], and only the best rows are joined.
//! * Otherwise window functions rank all rows of the query.

use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::search::SCORE_OF_RANKS;
use nodedb_expr::rel::{JoinKind, Scan, WindowCall, WindowKind};
use nodedb_planner::relational::search::columns_used;
use nodedb_planner::relational::{Columns, row_number, visible};

use super::search::{
    Shape, Windows, ascending, compared, extended, filtered, is_null, null, own_scans,
};
use super::*;
use crate::bind::collation;
use crate::bind::record::call;
use crate::bind::state::Statement;

/// Removes the `rrf` call from `windows`. Returns those of `rows` that a ranking has, with the call's result as a further
/// column. Completes the order `keys` to break ties.
pub(super) fn bind(
    binder: &mut Binder<'_>,
    mut rows: Rel,
    windows: &mut Windows,
    keys: &mut Vec<SortKey>,
    shape: &Shape<'_>,
) -> Result<Rel> {
    let Some((id, fused)) = fusion::take_call(windows, keys)? else {
        return Ok(rows);
    };
    let (limits, statement) = (shape.limits, &mut binder.statement);
    if limits
        .limit
        .iter()
        .chain(&limits.offset)
        .any(Expr::is_volatile)
    {
        return Err(Failure::unsupported("rrf with a volatile LIMIT or OFFSET"));
    }
    statement.attach_extras(&mut rows);
    let mut read = Columns::from_iter(fused.order.iter().flat_map(|key| columns_used(&key.expr)));
    // The others are columns of an outer query.
    read.retain(|column| rows.expose(*column, true));
    if !limits.with_ties && !shape.is_distinct {
        keys.extend(tie_order(&mut rows, &read));
        search::add_row_keys(&mut rows, keys);
    }
    if !limits.is_computed()
        && let Some((scan, mut table)) = ranked_table(statement, &mut rows, &read)?
        && !fusion::shows_hidden_order(&scan, shape)
    {
        let fusion = fusion::of_table(binder, &mut table, &scan, id, fused, limits)?;
        // Later steps may remove rows, so that the page needs more of them.
        let count = if shape.is_plain {
            search::page_end(limits, 1)
        } else {
            null(DataType::Int8)
        };
        return Ok(extended(
            &binder.statement,
            filtered(rows, fusion.is_among(count)),
            vec![fusion.score()],
        ));
    }
    by_windows(binder, rows, id, fused, limits)
}

fn has(columns: &Columns, id: ColumnId) -> bool {
    columns.iter().any(|own| own.0 == id)
}

fn reads(e: &Expr, columns: &Columns) -> bool {
    columns_used(e).iter().any(|(id, _)| has(columns, *id))
}

/// Returns an order that tells apart the rows of those `FROM` items that have one of the columns `read`. An item without
/// keys, such as a union, is ordered by its columns.
fn tie_order(rows: &mut Rel, read: &Columns) -> Vec<SortKey> {
    if matches!(rows, Rel::Join { .. } | Rel::Filter { .. }) {
        return rows
            .inputs_mut()
            .into_iter()
            .flat_map(|input| tie_order(input, read))
            .collect();
    }
    if !visible(rows).iter().any(|(id, _)| has(read, *id)) {
        return Vec::new();
    }
    let (mut key, mut read) = (Columns::new(), read.clone());
    add_operands(rows, &mut read);
    let read = &read;
    own_scans(rows, &mut |scan| {
        if scan.visible().iter().any(|(id, _)| has(read, *id)) {
            key.extend(scan.tie_columns());
        }
    });
    if key.is_empty() || !key.iter().all(|column| rows.expose(*column, false)) {
        key = rows.columns();
        key.retain(|(_, of)| nodedb_types::key::is_key_type(of) || of.is_dense_vector());
    }
    key.into_iter()
        .map(|(id, of)| ascending(Expr::column(id, of)))
        .collect()
}

/// Adds the columns from which the projections in `rel` compute those in `read`.
fn add_operands(rel: &Rel, read: &mut Columns) {
    if let Rel::Project { expressions, .. } = rel {
        for (id, e) in expressions {
            if has(read, *id) {
                let mut used = columns_used(e);
                used.retain(|(own, _)| !has(read, *own));
                read.extend(used);
            }
        }
    }
    rel.inputs()
        .into_iter()
        .for_each(|input| add_operands(input, read));
}

fn by_windows(
    binder: &mut Binder<'_>,
    mut rows: Rel,
    id: ColumnId,
    mut fused: WindowCall,
    limits: &Limits,
) -> Result<Rel> {
    let (words, depth) = fusion::take_words_and_depth(&mut fused, limits);
    let depth = (
        binder.column_id(),
        binder.call("row_count", vec![depth], Span::empty())?,
    );
    let last = Expr::column(depth.0, DataType::Int8);
    binder.count_expressions(search::expression_size(&depth.1))?;
    let (mut values, mut calls, mut arguments) = (vec![depth], Vec::new(), fused.arguments);
    let mut ends = Vec::new();
    for (ranking, words) in fused.order.into_iter().zip(words) {
        let (value_id, rank_id) = (binder.column_id(), binder.column_id());
        let words_id = binder.column_id();
        let (value, rank) = (
            Expr::column(value_id, DataType::Float8),
            Expr::column(rank_id, DataType::Int8),
        );
        let mut order = vec![SortKey {
            expr: value.clone(),
            ..ranking
        }];
        order.extend(tie_order(&mut rows, &columns_used(&ranking.expr)));
        collation::collate_keys(&binder.statement, &mut order)?;
        let kind = WindowKind::DenseRank;
        calls.push((
            rank_id,
            WindowCall {
                kind,
                ..row_number(Vec::new(), order)
            },
        ));
        let is_within = Expr::Or(vec![
            is_null(last.clone()),
            compared(CompareOp::LtEq, rank.clone(), last.clone()),
        ]);
        let counts = Expr::And(vec![
            fusion::is_ranked(value.clone(), ranking.descending),
            is_within,
        ]);
        let if_counted = |e: Expr| Expr::Case {
            otherwise: Box::new(null(e.data_type())),
            data_type: e.data_type(),
            branches: vec![(counts.clone(), e)],
        };
        arguments.extend([
            if_counted(rank),
            Expr::column(words_id, DataType::Float8),
            value.clone(),
        ]);
        for kind in [AggregateKind::Min, AggregateKind::Max] {
            if ranking.descending {
                arguments.push(null(DataType::Float8));
                continue;
            }
            let end = WindowCall {
                kind: WindowKind::Aggregate(kind),
                arguments: vec![if_counted(value.clone())],
                returns: DataType::Float8,
                ..row_number(Vec::new(), Vec::new())
            };
            let end_id = binder.column_id();
            arguments.push(Expr::column(end_id, DataType::Float8));
            ends.push((end_id, end));
        }
        values.extend([(value_id, ranking.expr), (words_id, words)]);
    }
    let input = Box::new(extended(&binder.statement, rows, values));
    let score = call(&SCORE_OF_RANKS, arguments, DataType::Float8);
    let mut ranked = Rel::Window { input, calls };
    if !ends.is_empty() {
        ranked = Rel::Window {
            input: Box::new(ranked),
            calls: ends,
        };
    }
    let scored = extended(&binder.statement, ranked, vec![(id, score)]);
    Ok(filtered(
        scored,
        is_null(Expr::column(id, DataType::Float8)).negate(),
    ))
}

/// Returns the largest part of `rel` that only filters and projects a table with all of the columns `read`.
fn table_of<'r>(rel: &'r Rel, read: &Columns) -> Option<&'r Rel> {
    match rel.base_table().map(Scan::visible) {
        Some(own) => read.iter().all(|(id, _)| has(&own, *id)).then_some(rel),
        None => rel
            .inputs()
            .into_iter()
            .find_map(|input| table_of(input, read)),
    }
}

/// If one table has all of the columns `read`, returns its scan, and the query of its rows that are part of `rows`.
fn ranked_table(
    statement: &mut Statement,
    rows: &mut Rel,
    read: &Columns,
) -> Result<Option<(Scan, Rel)>> {
    let outer = rows.outer_columns();
    let stands_alone = |rel: &Rel| rel.outer_columns().iter().all(|own| outer.contains(own));
    let table = table_of(rows, read).filter(|own| stands_alone(own) && rows.is_repeatable());
    let Some(scan) = table.and_then(Rel::base_table).cloned() else {
        return Ok(None);
    };
    let mut key = scan
        .row_key()
        .into_iter()
        .chain([(scan.identity[3], DataType::Bytea)]);
    if !scan.has_unique_keys() || !key.all(|column| rows.expose(column, false)) {
        return Ok(None);
    }
    let mut copy = search::copy_of_rows(statement, rows)?;
    statement.attach_extras(&mut copy);
    let Some(table) = table_of(&copy, read) else {
        return Ok(None);
    };
    let mut join = InnerJoin::default();
    join.add(&copy, read);
    let is_lateral = !join.inputs.iter().all(|own| stands_alone(own));
    let condition = (!is_lateral)
        .then(|| join.condition_on(statement, table))
        .flatten();
    let condition = condition.or_else(|| search::key_among(statement, &scan, copy.clone()));
    Ok(condition.map(|condition| (scan, filtered(table.clone(), condition))))
}

/// A tree of inner joins as lists. It tells which rows of an input have partners, but not how many.
#[derive(Default)]
struct InnerJoin<'r> {
    inputs: Vec<&'r Rel>,
    terms: Vec<Expr>,
}

impl<'r> InnerJoin<'r> {
    /// Adds a tree. Only the operators above the table with the columns `read` are taken apart.
    fn add(&mut self, rel: &'r Rel, read: &Columns) {
        let is_tested = |columns: &Columns| self.terms.iter().any(|e| reads(e, columns));
        match rel {
            _ if rel.base_table().is_some() || table_of(rel, read).is_none() => {
                self.inputs.push(rel)
            }
            Rel::Filter { predicate: on, .. }
            | Rel::Join {
                kind: JoinKind::Inner,
                on,
                ..
            } => {
                self.terms.splice(..0, on.clone().conjuncts());
                rel.inputs()
                    .into_iter()
                    .for_each(|input| self.add(input, read));
            }
            Rel::Join {
                kind: JoinKind::Left,
                left,
                right,
                ..
            } if !is_tested(&visible(right)) => self.add(left, read),
            Rel::Project { input, .. } => {
                let (mut computed, below) = (rel.columns(), visible(input));
                computed.retain(|(id, _)| !has(&below, *id));
                if is_tested(&computed) {
                    self.inputs.push(rel)
                } else {
                    self.add(input, read)
                }
            }
            _ => self.inputs.push(rel),
        }
    }

    /// Returns the condition that a row of the input `table` has partners, if one equality connects it to the other inputs.
    /// The condition does not read the table a second time.
    fn condition_on(mut self, statement: &mut Statement, table: &Rel) -> Option<Expr> {
        let at = self
            .inputs
            .iter()
            .position(|own| std::ptr::eq(*own, table))?;
        self.inputs.remove(at);
        let others = self
            .inputs
            .into_iter()
            .cloned()
            .reduce(|left, right| Rel::Join {
                kind: JoinKind::Inner,
                left: Box::new(left),
                right: Box::new(right),
                on: Expr::bool(true),
            });
        let Some(others) = others else {
            return Some(Expr::all(self.terms));
        };
        let (own, foreign) = (visible(table), visible(&others));
        let (rest, mut terms): (Vec<_>, Vec<_>) =
            self.terms.into_iter().partition(|e| reads(e, &foreign));
        let (links, of_others): (Vec<_>, Vec<_>) = rest.into_iter().partition(|e| reads(e, &own));
        let [Expr::Compare(CompareOp::Eq, left, right)] = &links[..] else {
            return None;
        };
        let (operand, value) = [(left, right), (right, left)]
            .into_iter()
            .find(|(operand, value)| !reads(operand, &foreign) && !reads(value, &own))?;
        let partners = filtered(others, Expr::all(of_others));
        terms.push(search::among(
            statement,
            (**operand).clone(),
            (**value).clone(),
            partners,
        ));
        Some(Expr::all(terms))
    }
}
