//! `FOR PORTION OF` in `UPDATE` and `DELETE`.
//!
//! The statement changes the rows whose period overlaps the portion, and an update also cuts their period to it. The write
//! pipeline then inserts what the old rows had outside of the portion.

use nodedb_expr::function::compare::CompareOp;
use nodedb_types::access::{Part, Privilege};

use super::trigger;
use super::*;
use crate::bind::{define, end_user, history};
use crate::restricted::closed;

/// Fails with 42501 in a restricted session, unless the table is opened and the role may insert into it. The remainders are
/// new rows that no policy checks, so a client could multiply its rows and what their triggers do.
fn check_restricted(binder: &mut Binder<'_>, target: &Target) -> Result<()> {
    let table = &target.scan.collection;
    if !end_user::is_restricted(binder) {
        return Ok(());
    }
    if !table.access.opened.contains(&Part::Whole) {
        return Err(closed("FOR PORTION OF table", &table.name));
    }
    let columns = Vec::from_iter(table.shown().map(|(at, _)| at));
    binder.may_write_target(target, Privilege::Insert, &columns)
}

/// Restricts a write to the rows that overlap its `FOR PORTION OF` range, and returns the range's start and end.
/// `assignments` is the `SET` list of an `UPDATE`.
pub(super) fn portion(
    binder: &mut Binder<'_>,
    target: &Target,
    temporal: Option<Temporal>,
    rel: &mut Rel,
    assignments: Option<&mut Vec<(usize, Expr)>>,
) -> Result<Option<[Expr; 2]>> {
    let Some(Temporal::Portion(name, from, to)) = temporal else {
        return Ok(None);
    };
    let (scan, table) = (&target.scan, &*target.scan.collection);
    if target.is_view() {
        return Err(Failure::unsupported("FOR PORTION OF on a view"));
    }
    let Some(period) = table
        .properties
        .period
        .as_ref()
        .filter(|period| period.name == name)
    else {
        let message = format!(
            "period \"{name}\" of relation \"{}\" does not exist",
            table.name
        );
        return Err(Failure::new(SqlState::UndefinedObject, message));
    };
    check_restricted(binder, target)?;
    let referred = binder.context.catalog.referred(table.id);
    if referred.iter().any(|at| period.columns.contains(at)) {
        // Its actions would take a row that is only cut for one that is gone.
        return Err(Failure::unsupported(
            "FOR PORTION OF a period whose columns a foreign key refers to",
        ));
    }
    // The rows that remain outside of the portion keep all other values, whatever the statement assigns.
    crate::bind::mask::guard::check_updated(binder, scan, &period.columns)?;
    crate::bind::mask::guard::check_reinserted(binder, scan, "FOR PORTION OF")?;
    let mut bound = |written: &ast::Expr, at: usize| {
        let value = binder.seeing(0, |binder| {
            history::fixed_value(binder, written, "FOR PORTION OF")
        })?;
        if value.has_subquery() || value.calls_routine() {
            return Err(Failure::unsupported(
                "a subquery or a function that is not inlined in FOR PORTION OF",
            ));
        }
        binder.assigned(table, at, value)
    };
    let from = bound(&from, period.columns[0])?;
    let to = bound(&to, period.columns[1])?;
    let [start, end] = period
        .columns
        .map(|at| Expr::column(scan.columns[at], table.columns[at].data_type.unrounded()));
    period
        .columns
        .iter()
        .for_each(|at| binder.statement.permissions.names(scan.columns[*at]));
    let overlaps = vec![
        binder.compare(CompareOp::Lt, from.clone(), to.clone())?,
        binder.compare(CompareOp::Lt, start.clone(), to.clone())?,
        binder.compare(CompareOp::Gt, end.clone(), from.clone())?,
    ];
    *rel = Rel::Filter {
        input: Box::new(rel.clone()),
        predicate: Expr::all(overlaps),
    };
    if let Some(assignments) = assignments {
        if let Some((at, _)) = assignments
            .iter()
            .find(|(at, _)| period.columns.contains(at))
        {
            let message = format!(
                "cannot assign to column \"{}\" of period \"{name}\" with FOR PORTION OF",
                table.columns[*at].name
            );
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        for (at, own, beyond, limit) in [
            (period.columns[0], start, CompareOp::Lt, &from),
            (period.columns[1], end, CompareOp::Gt, &to),
        ] {
            let cut = Expr::Case {
                branches: vec![(
                    binder.compare(beyond, own.clone(), limit.clone())?,
                    limit.clone(),
                )],
                data_type: own.data_type(),
                otherwise: Box::new(own),
            };
            assignments.push((at, binder.assigned(table, at, cut)?));
        }
    }
    // The inserts fire these, and may compute generated columns and checks with routines.
    trigger::triggers(binder, table, &[Event::Insert], &[], false)?;
    define::checks_of(binder, table, &target.table)?;
    define::generated_of(binder, table, &target.table)?;
    Ok(Some([from, to]))
}
