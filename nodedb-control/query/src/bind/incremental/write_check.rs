//! Refuses the row of an end user if an incremental view of one table could not process it.
//!
//! Such a row would make its group stale, and other subjects may share the group. The check covers what the view computes
//! from one row: its conditions, its keys, and the arguments of its aggregates. A row that the view's conditions or its
//! owner's policies exclude passes. The error is that of a check constraint, so it shows nothing of the view's query.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::catalog::SessionInfo;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::cast_constant;
use nodedb_expr::rel::{ColumnId, Rel, Scan};
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::{Collection, DataType, Value};

use super::tolerant::{Errors, first, is_set};
use super::{Incremental, OF_OWNER};
use crate::bind::Binder;
use crate::context::BindContext;

/// The end of the names of these checks.
const SUFFIX: &str = "_computable";

/// What a query computes from each row of its only scan, in terms of that scan's columns.
#[derive(Default)]
struct PerRow {
    /// The values of the columns that projections have added.
    columns: BTreeMap<ColumnId, Expr>,
    conditions: Vec<Expr>,
    /// The errors of a grouping's keys and operands. It is set once rows were grouped.
    grouped: Option<Vec<Option<Expr>>>,
}

impl PerRow {
    fn of(rel: &Rel) -> PerRow {
        let mut own = rel.inputs().pop().map(PerRow::of).unwrap_or_default();
        let errors = Errors::default();
        match rel {
            _ if own.grouped.is_some() => {}
            Rel::Filter { predicate, .. } => {
                let terms = own.inline(predicate).conjuncts();
                own.conditions.extend(terms);
            }
            Rel::Project { expressions, .. } => {
                let all = Vec::from_iter(expressions.iter().map(|(id, e)| (*id, own.inline(e))));
                own.columns.extend(all);
            }
            Rel::Aggregate {
                keys, aggregates, ..
            } => {
                let mut all = Vec::from_iter(keys.iter().map(|(_, e)| errors.of(&own.inline(e))));
                for (_, call) in aggregates {
                    let mut call = call.clone();
                    let order = call.order.iter_mut().map(|key| &mut key.expr);
                    for e in call
                        .arguments
                        .iter_mut()
                        .chain(&mut call.filter)
                        .chain(order)
                    {
                        *e = own.inline(e);
                    }
                    all.push(errors.of_operands(&call));
                }
                own.grouped = Some(all);
            }
            _ => {}
        }
        own
    }

    fn inline(&self, e: &Expr) -> Expr {
        e.clone().replace(&|part| match part {
            Expr::Column { id, .. } => self.columns.get(id).cloned(),
            _ => None,
        })
    }
}

fn has_join(rel: &Rel) -> bool {
    matches!(rel, Rel::Join { .. }) || rel.inputs().into_iter().any(has_join)
}

/// Returns a condition that holds for the rows on which the view's query fails. `None` if no row can fail alone, or if
/// that depends on a join.
fn fails(view: &Incremental) -> Option<Expr> {
    if has_join(&view.query.rel) {
        return None;
    }
    let (mut row, errors) = (PerRow::of(&view.query.rel), Errors::default());
    let mut all = row.grouped.take().unwrap_or_else(|| {
        let columns = view.query.columns.iter();
        let columns = columns.map(|(id, own)| row.inline(&Expr::column(*id, own.data_type)));
        columns.map(|e| errors.of(&e)).collect()
    });
    all.extend(row.conditions.iter().map(|term| errors.of(term)));
    Some(Expr::And(vec![
        is_set(first(all)?),
        errors.passes(&row.conditions),
    ]))
}

/// Returns the checks that a restricted session's new rows of `target` must pass, each with its name. `keeps_values` says
/// that a new row can have values of an old one.
pub(in crate::bind) fn write_checks(
    binder: &mut Binder<'_>,
    target: &Scan,
    keeps_values: bool,
) -> Vec<(String, Expr)> {
    if !binder.context.session.inputs.is_restricted {
        return Vec::new();
    }
    let catalog = binder.context.catalog.clone();
    let above = std::iter::successors(Some(target.collection.clone()), |own| catalog.parent(own));
    let names = Vec::from_iter(above.map(|own| own.name.clone()));
    let reads_target = |view: &Arc<Collection>| {
        view.materialized.as_ref().is_some_and(|own| {
            let is_source = matches!(&own.reads[..], [(name, _)] if names.contains(name));
            own.consumer.is_some() && own.is_populated && is_source
        })
    };
    let views = binder.context.catalog.collections().into_iter();
    let check = |view: Arc<Collection>| {
        let holds = check(binder, &view, target)?;
        // Several updates could find a hidden value by the overflows that it causes (S1).
        let is_safe = !keeps_values || may_read(binder, target, &holds);
        is_safe.then(|| (format!("{}{SUFFIX}", view.name), holds))
    };
    views.filter(reads_target).filter_map(check).collect()
}

/// Whether a check of a write to `table` is one of [`write_checks`].
pub(in crate::bind) fn is_write_check(table: &Collection, name: &str) -> bool {
    name.ends_with(SUFFIX) && table.checks.iter().all(|own| own.name != name)
}

/// Whether the session's role may read the plain values of the columns of `target` that `e` reads. Through a
/// view with its owner's rights, it can update rows that the table hides from it.
fn may_read(binder: &Binder<'_>, target: &Scan, e: &Expr) -> bool {
    let (table, who) = (&target.collection, binder.who());
    let mut read = e
        .columns()
        .into_iter()
        .filter_map(|(id, _)| target.position(id));
    table
        .access
        .allows(ObjectKind::Table, &who)
        .has(Privilege::Select)
        && crate::restricted::is_table_open(table, &who)
        && !binder.statement.effects.writes_through_barrier
        && read.all(|at| !table.masks_column(at, &who))
}

/// Builds the check for one view, over the columns of `target`. `None` if the view needs none. A view whose query does not
/// bind has none either: its consumer reports that.
fn check(binder: &mut Binder<'_>, view: &Collection, target: &Scan) -> Option<Expr> {
    let catalog = binder.context.catalog.clone();
    let mut roles = catalog.roles().into_iter();
    let owner = roles.find(|role| role.id == view.access.owner)?;
    let context = BindContext {
        catalog,
        session: &SessionInfo::new(owner.id),
        text: "",
    };
    let mut view = Incremental::of(&Arc::new(view.defining_view()?), &context).ok()?;
    let fails = fails(&view)?;
    binder.statement.rows.pins.append(&mut view.types);
    let scan = &view.scans.first()?.0;
    // The target may be a partition of the view's source.
    let position = |id: ColumnId| match scan.position(id)? {
        at if scan.collection.id == target.collection.id => Some(at),
        at => target.collection.column(&scan.collection.columns[at].name),
    };
    let is_stored = |(id, _): &(ColumnId, DataType)| position(*id).is_some();
    if !fails.columns().iter().all(is_stored) {
        return None;
    }
    Some(fails.negate().replace(&|part| match part {
        Expr::Column { id, data_type, .. } => {
            Some(Expr::column(target.columns[position(*id)?], *data_type))
        }
        Expr::Call {
            function, returns, ..
        } if OF_OWNER.contains(&function.name) => {
            let name = Expr::Constant(Value::Text(owner.name.to_string()), DataType::Text(None));
            Some(cast_constant(Box::new(name), *returns, true))
        }
        _ => None,
    }))
}
