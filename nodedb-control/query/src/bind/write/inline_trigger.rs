//! Turns `BEFORE UPDATE` row triggers that are only expressions into assignments of the statement.
//!
//! Such an update needs no call to the session, and one by key is computed on its core. The body of each trigger is executed
//! symbolically: every step has the condition under which it is reached, and `NEW.c := e` makes the column's value
//! `CASE WHEN reached THEN e ELSE value END`. If any of the triggers does something else, all of them are interpreted.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Scan;
use nodedb_expr::routine::{Language, plpgsql};
use nodedb_sql::parse::{self, Statement};
use nodedb_sql::plpgsql::{Access, Action, Body, Operand, SqlId, TRIGGER_VARIABLES};
use nodedb_sql::print;
use nodedb_types::trigger::{Event, Timing, Trigger};
use nodedb_types::{Collection, DataType};
use sqlparser::ast;

use super::trigger::{self, Versions, is_fired};
use crate::bind::Binder;

/// The slot of `NEW`.
const NEW: usize = 0;
/// Most nodes in the value of one column. Each substitution can double them.
const NODES_MAX: usize = 512;

/// The row between two steps, as expressions over the statement's scan.
struct Row<'a> {
    scan: &'a Scan,
    /// `None` for a column that keeps its value.
    new: Vec<Option<Expr>>,
}

/// Whether an expression may be computed any number of times, or not at all.
fn is_repeatable(e: &Expr) -> bool {
    !e.has_subquery() && !e.calls_routine() && !e.any(|e| matches!(e, Expr::Volatile { .. }))
}

impl Row<'_> {
    fn value(&self, is_new: bool, at: usize) -> Expr {
        let old = || {
            Expr::column(
                self.scan.columns[at],
                self.scan.collection.columns[at].data_type,
            )
        };
        self.new[at]
            .as_ref()
            .filter(|_| is_new)
            .map_or_else(old, Expr::clone)
    }

    /// An expression over `old` and `new`, with their present values.
    fn substituted(&self, versions: &Versions, e: Expr) -> Option<Expr> {
        for (id, _) in e.columns() {
            let (is_new, at) = versions.find(id)?;
            let is_generated = is_new && self.scan.collection.columns[at].is_generated;
            if is_generated || !is_repeatable(&self.value(is_new, at)) {
                return None;
            }
        }
        let e = e.replace(&|part| match part {
            Expr::Column { id, .. } => versions
                .find(*id)
                .map(|(is_new, at)| self.value(is_new, at)),
            _ => None,
        });
        let nodes = std::cell::Cell::new(0);
        (!e.any(|_| nodes.replace(nodes.get() + 1) > NODES_MAX)).then_some(e)
    }

    /// `reached`: no condition if it is empty.
    fn assign(&mut self, at: usize, value: Expr, reached: &[Expr]) -> Option<()> {
        let (column, before) = (&self.scan.collection.columns[at], self.value(true, at));
        if column.is_generated || !is_repeatable(&before) {
            return None;
        }
        self.new[at] = Some(match reached {
            [] => value,
            _ => Expr::Case {
                branches: vec![(Expr::all(reached.to_vec()), value)],
                otherwise: Box::new(before),
                data_type: column.data_type,
            },
        });
        Some(())
    }
}

/// The conditions under which each step is reached. `None`: never, as far as known.
struct Paths(Vec<Option<Vec<Expr>>>);

impl Paths {
    /// Adds a way from the step `from` to a later one.
    fn add(&mut self, from: usize, to: usize, conditions: Vec<Expr>) -> Option<()> {
        let known = self.0.get_mut(to).filter(|_| to > from)?;
        *known = Some(match known.take() {
            None => conditions,
            Some(other) => vec![Expr::Or(vec![Expr::all(other), Expr::all(conditions)])],
        });
        let nodes = std::cell::Cell::new(0);
        let mut all = known.iter().flatten();
        (!all.any(|e| e.any(|_| nodes.replace(nodes.get() + 1) > NODES_MAX))).then_some(())
    }
}

/// `condition` is tested only where `reached` holds, and NULL counts as false.
fn guarded(reached: &[Expr], condition: Expr) -> Expr {
    let holds = Expr::Coalesce(vec![condition, Expr::bool(false)], DataType::Bool);
    match reached {
        [] => holds,
        _ => Expr::Case {
            branches: vec![(Expr::all(reached.to_vec()), holds)],
            otherwise: Box::new(Expr::bool(false)),
            data_type: DataType::Bool,
        },
    }
}

/// The expression of a step, unless it has the clauses of a query.
fn expression(body: &Body, id: SqlId) -> Option<ast::Expr> {
    let Statement::Sql(statement) = &body.sql[id].parsed.as_ref().ok()?.statement else {
        return None;
    };
    let ast::Statement::Query(query) = &**statement else {
        return None;
    };
    let [ast::SelectItem::UnnamedExpr(e)] = &query.body.as_select()?.projection[..] else {
        return None;
    };
    (print::text(query).strip_prefix("SELECT ") == Some(&print::text(e))).then(|| e.clone())
}

/// Inlines the `BEFORE` row triggers of an `UPDATE` and returns the resulting assignments. Returns `None` if there are
/// no such triggers, or if they must be interpreted. `assigned` is as for [`super::trigger::triggers`].
pub(super) fn as_assignments(
    binder: &mut Binder<'_>,
    scan: &Scan,
    assignments: &[(usize, Expr)],
    assigned: &[usize],
) -> Option<Vec<(usize, Expr)>> {
    let table = &scan.collection;
    let context = binder.context;
    let is_before = |t: &&Trigger| {
        t.timing == Timing::Before
            && t.is_per_row
            && is_fired(context, table, t, Event::Update, assigned)
    };
    let mut triggers = table
        .triggers
        .iter()
        .map(|trigger| &**trigger)
        .filter(is_before)
        .peekable();
    triggers.peek()?;
    // The interpreter replaces the style that the client of a restricted session has set.
    let default = context.session.inputs.default_style.as_ref();
    if default.is_some_and(|style| *style != context.session.inputs.style) {
        return None;
    }
    let mut row = Row {
        scan,
        new: vec![None; table.columns.len()],
    };
    for (at, value) in assignments {
        row.new[*at] = Some(value.clone());
    }
    for trigger in triggers {
        // A binder of its own, because a failure here is none of the statement.
        let mut inner = Binder::new(binder.context, &[]);
        inner.source.ignores_client = context.session.inputs.is_restricted;
        inline_trigger(&mut inner, table, trigger, &mut row)?;
        if inner.statement.reads_catalog || !inner.statement.parameters.types.is_empty() {
            return None;
        }
        binder
            .statement
            .rows
            .pins
            .append(&mut inner.statement.rows.pins);
    }
    // The statement's own value must satisfy the domain of its column, too.
    let is_unchecked = |(at, value): &(usize, Expr)| {
        table.columns[*at].declared().has_domain() && row.new[*at].as_ref() != Some(value)
    };
    if assignments.iter().any(is_unchecked) {
        return None;
    }
    let changed = row.new.into_iter().enumerate();
    Some(
        changed
            .filter_map(|(at, value)| Some((at, value?)))
            .collect(),
    )
}

fn inline_trigger(
    binder: &mut Binder<'_>,
    table: &Collection,
    trigger: &Trigger,
    row: &mut Row<'_>,
) -> Option<()> {
    let routine = trigger::trigger_function(binder.context, trigger).ok()?;
    let attributes = &routine.attributes;
    if routine.language != Language::PlPgSql
        || attributes.is_security_definer
        || !attributes.settings.is_empty()
    {
        return None;
    }
    // Its only other variable is FOUND.
    let body = plpgsql::body(&routine)
        .ok()
        .filter(|body| body.variables.len() == TRIGGER_VARIABLES.len() + 1)?;
    let mut start = Vec::new();
    if let Some(text) = &trigger.condition {
        let (versions, condition) =
            trigger::when(binder, table, &parse::expression(text).ok()?).ok()?;
        start.push(guarded(
            &[],
            row.substituted(&versions, condition)
                .filter(is_repeatable)?,
        ));
    }
    let (versions, scope) = trigger::versions(binder, table).ok()?;
    binder.levels.scopes.push(scope);
    let mut paths = Paths(vec![None; body.steps.len()]);
    *paths.0.first_mut()? = Some(start);
    for (at, step) in body.steps.iter().enumerate() {
        let Some(reached) = paths.0[at].take() else {
            continue;
        };
        match &step.action {
            Action::Assign(target, id) if target.slot == NEW => {
                let [Access::Field(name)] = &target.path[..] else {
                    return None;
                };
                let (column, value) = (table.column(name)?, step_expression(binder, &body, *id)?);
                let value = binder.assigned(table, column, value).ok()?;
                row.assign(column, row.substituted(&versions, value)?, &reached)?;
                paths.add(at, at + 1, reached)?;
            }
            Action::JumpUnless { condition, to } => {
                let condition = step_expression(binder, &body, *condition)?;
                let condition =
                    Some(condition).filter(|e| crate::bind::type_of(e) == Some(DataType::Bool))?;
                let holds = guarded(
                    &reached,
                    row.substituted(&versions, condition)
                        .filter(is_repeatable)?,
                );
                paths.add(
                    at,
                    *to,
                    reached
                        .into_iter()
                        .chain([holds.clone().negate()])
                        .collect(),
                )?;
                paths.add(at, at + 1, vec![holds])?;
            }
            Action::Jump { to, .. } => paths.add(at, *to, reached)?,
            Action::Return(Some(Operand::Variable(NEW))) => {}
            _ => return None,
        }
    }
    Some(())
}

/// An expression of a body, if it needs nothing but the two rows.
fn step_expression(binder: &mut Binder<'_>, body: &Body, id: SqlId) -> Option<Expr> {
    let bound = binder.expr(&expression(body, id)?).ok()?;
    let counts_triggers =
        |e: &Expr| matches!(e, Expr::Call { function, .. } if function.name == "pg_trigger_depth");
    let is_plain = !bound.has_subquery() && !bound.calls_routine() && !bound.has_effects();
    // `currval` and `lastval` depend on what the statement has computed for earlier rows.
    let is_plain = is_plain && bound.sequence_calls() == 0;
    (is_plain && !bound.any(counts_triggers)).then_some(bound)
}
