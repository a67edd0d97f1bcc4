//! Tells the parts of a statement that lock rows what their readers want.
//!
//! As in PostgreSQL, a subquery takes the conditions of the query around it, and a `WITH` query does not. A part whose
//! reader may stop early becomes lazy. The others lock all their rows before the rest of the statement, which is cheaper.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::{ColumnId, JoinKind, Rel, VirtualRef};
use nodedb_planner::relational::lazy::narrow;

use crate::bind::with::Part;
use crate::bind::{PartKind, Template};

/// Conditions on the rows of a part: its position, the ids of its columns, and the conditions.
type Conditions = Vec<(usize, Vec<ColumnId>, Vec<Expr>)>;

/// `parts` must have their positions.
pub(in crate::bind) fn note_demand(parts: &mut [Part], main: &Template) {
    for at in 0..parts.len() {
        let has_effects = match &parts[at].template {
            Template::Query(planned) => {
                let rel = &planned.query().rel;
                let mut reads_lazy = false;
                rel.partial_reads(true, &mut |read| {
                    reads_lazy |= read
                        .table
                        .written_by()
                        .is_some_and(|at| parts[at].may_be_lazy);
                });
                reads_lazy || rel.laziness() != Laziness::Never
            }
            _ => true,
        };
        let is_query = matches!(parts[at].kind, PartKind::Locking | PartKind::Shared);
        let part = &mut parts[at];
        part.may_be_lazy = is_query && has_effects;
        let is_alone = part.kind == PartKind::Locking && part.has_one_reader();
        if let Template::Lock(lock) = &mut part.template {
            lock.takes_conditions = is_alone && lock.limit.is_none() && lock.offset.is_none();
        }
    }
    // A part reads only earlier ones, so its own demand is known when its turn comes.
    for reader in (0..=parts.len()).rev() {
        let (earlier, rest) = parts.split_at_mut(reader);
        let (template, is_partial) = match rest.first() {
            Some(own) => (
                &own.template,
                own.is_lazy || own.kind == PartKind::Correlated,
            ),
            None => (main, false),
        };
        let (rel, values, has_limit) = match template {
            Template::Query(planned) => (Some(&planned.query().rel), Vec::new(), false),
            Template::Lock(lock) => (Some(&lock.query.rel), Vec::new(), lock.limit.is_some()),
            Template::Write(write) => {
                let (rel, values) = write.reads();
                (rel, values, false)
            }
            Template::Parts(..) => continue,
        };
        let mut note = |read: &VirtualRef| {
            if let Some(part) = read.table.written_by().and_then(|at| earlier.get_mut(at)) {
                part.is_lazy = part.may_be_lazy;
            }
        };
        for value in values {
            value.partial_reads(true, &mut note);
        }
        let Some(rel) = rel else {
            continue;
        };
        rel.partial_reads(is_partial || has_limit, &mut note);
        let mut found = Conditions::new();
        find_conditions(rel, Vec::new(), &mut found);
        for (at, ids, terms) in found {
            if let Some(part) = earlier.get_mut(at)
                && let Template::Lock(lock) = &mut part.template
                && lock.takes_conditions
            {
                narrow(Arc::make_mut(&mut lock.query), &ids, terms);
            }
        }
    }
}

/// Finds the conditions that each row of a part must satisfy to matter. `terms` are those on the rows of `rel`.
fn find_conditions(rel: &Rel, mut terms: Vec<Expr>, found: &mut Conditions) {
    for e in rel.expressions() {
        e.visit_subqueries(true, &mut |own, _| {
            find_conditions(&own.rel, Vec::new(), found)
        });
    }
    let movable = |e: &Expr| {
        e.clone()
            .conjuncts()
            .into_iter()
            .filter(Expr::runs_on_cores)
    };
    match rel {
        Rel::Virtual { table, columns } => {
            terms.retain(|e| e.columns().iter().all(|(id, _)| columns.contains(id)));
            if let Some(at) = table.table.written_by().filter(|_| !terms.is_empty()) {
                found.push((at, columns.clone(), terms));
            }
        }
        Rel::Filter { input, predicate } => {
            terms.extend(movable(predicate));
            find_conditions(input, terms, found);
        }
        Rel::Sort { input, .. } => find_conditions(input, terms, found),
        Rel::Project { input, expressions } => {
            let meaning = |part: &Expr| match part {
                Expr::Column { id, .. } => {
                    let own = expressions.iter().find(|(own, _)| own == id);
                    own.map(|(_, e)| e.clone())
                }
                _ => None,
            };
            let terms = terms.into_iter().map(|e| e.replace(&meaning));
            find_conditions(input, terms.filter(Expr::runs_on_cores).collect(), found);
        }
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => {
            let all = || terms.iter().cloned().chain(movable(on)).collect();
            let (of_left, of_right): (Vec<Expr>, Vec<Expr>) = match kind {
                JoinKind::Inner => (all(), all()),
                JoinKind::Left => (terms.clone(), movable(on).collect()),
                JoinKind::Right => (movable(on).collect(), terms.clone()),
                _ => (Vec::new(), Vec::new()),
            };
            find_conditions(left, of_left, found);
            find_conditions(right, of_right, found);
        }
        _ => {
            for input in rel.inputs() {
                find_conditions(input, Vec::new(), found);
            }
        }
    }
}
