//! Statements that change a setting and read it.
//!
//! `current_setting` is usually a constant of its statement. If the statement may change a setting, it asks the session
//! instead. When that turns out only after a constant was made, the statement is bound again.
//!
//! The executor starts subqueries first and reads the sides of a join at the same time. So a `set_config` that needs no row
//! becomes a part that runs before the statement.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{Rel, SetCallKind};
use nodedb_expr::routine::{Internal, Language, Routine};
use nodedb_planner::relational::lazy::stands_alone;
use nodedb_sql::normalize::pieces;
use nodedb_types::{CollectionId, Failure, Result, budget};

use super::Binder;
use super::routine::reach;

/// What the binder knows about the settings of a statement.
#[derive(Default)]
pub(super) struct SettingUse {
    /// Whether the statement may change a setting, as far as it is bound. `None` until that matters.
    pub may_change: Option<bool>,
    /// Whether a `current_setting` has become a constant.
    pub has_constant: bool,
    /// The functions of the triggers that fire before the statement has computed all of its values.
    pub early_triggers: Vec<CollectionId>,
}

/// Whether a setting is known to change while the statement runs. [`has_stale_constant`] finds the other cases.
pub(super) fn may_change_settings(binder: &mut Binder<'_>) -> bool {
    let (text, effects) = (binder.context.text, &mut binder.statement.effects);
    let (runs, known) = (effects.is_statement, &mut effects.settings.may_change);
    !binder.statement.routines.is_in_derived_value()
        && *known.get_or_insert_with(|| runs && names_set_config(text))
}

/// Notes that the statement calls `routine`. The source of a built-in one is its name.
pub(super) fn note_call(binder: &mut Binder<'_>, routine: &Routine) {
    let effects = &mut binder.statement.effects;
    if effects.is_statement && names_set_config(&routine.source) {
        effects.settings.may_change = Some(true);
    }
}

/// Whether a bound statement has a setting as a constant, although something that it runs may change settings.
pub(super) fn has_stale_constant(binder: &Binder<'_>) -> bool {
    let (context, statement) = (binder.context, &binder.statement);
    let settings = &statement.effects.settings;
    if !settings.has_constant || !statement.calls.routines {
        return false;
    }
    let triggers = settings.early_triggers.iter().copied();
    let called = statement.routines.called_ids().chain(triggers);
    let called = Vec::from_iter(called.filter_map(|id| context.catalog.routine(id)));
    settings.may_change == Some(true) || reach::may_run(context, &called, changes_settings)
}

fn names_set_config(text: &str) -> bool {
    budget::scan(text.len());
    text.to_ascii_lowercase().contains("set_config")
}

/// Whether a routine's body has `set_config`, or `SET` or `RESET` where a statement can begin.
fn changes_settings(routine: &Routine) -> bool {
    const BEFORE: [&str; 6] = ["", ";", "begin", "then", "else", "loop"];
    let is_any = |word: &str, all: &[&str]| all.iter().any(|own| own.eq_ignore_ascii_case(word));
    let mut before = "";
    let mut all = pieces(&routine.source).filter(|own| !own.is_blank);
    names_set_config(&routine.source)
        || all.any(|own| {
            let before = std::mem::replace(&mut before, own.text);
            is_any(own.text, &["set", "reset"]) && is_any(before, &BEFORE)
        })
}

fn has_set_config(routines: &[Arc<Routine>]) -> bool {
    routines
        .iter()
        .any(|own| own.language == Language::Internal(Internal::SetConfig))
}

/// Whether the binder is in the outermost query of a statement that calls routines. An inner query may never run.
fn is_outermost(binder: &Binder<'_>) -> bool {
    binder.statement.calls.routines
        && binder.statement.effects.is_statement
        && binder.levels.scopes.len() <= 1
}

/// Whether a relation computes a single row without reading any.
fn is_one_row(rel: &Rel) -> bool {
    match rel {
        Rel::Project { input, .. } | Rel::Materialized { input, .. } => is_one_row(input),
        Rel::Limit { input, .. } if rel.is_fence() => is_one_row(input),
        Rel::Values { rows, .. } => rows.len() == 1,
        Rel::Expand { input, calls, .. } => {
            let is_scalar = |kind: &SetCallKind| matches!(kind, SetCallKind::Routine(callee) if !callee.routine.returns_set);
            calls.iter().all(|(_, call)| is_scalar(&call.kind)) && is_one_row(input)
        }
        _ => false,
    }
}

/// Makes the items of a `FROM` clause run before the statement if they call `set_config` for a single row.
pub(super) fn hoist_from(binder: &mut Binder<'_>, rel: &mut Rel) -> Result<()> {
    if !is_outermost(binder) {
        return Ok(());
    }
    if let Rel::Join { left, right, .. } = rel {
        hoist_from(binder, left)?;
        return hoist_from(binder, right);
    }
    if is_one_row(rel) && has_set_config(&rel.routines()) && stands_alone(rel) {
        binder.compute_first(rel)?;
    }
    Ok(())
}

/// Fails with 0A000 if a subquery of a select list may read a setting that an earlier item changes, unless that item runs
/// before the statement. The subquery would run first, and read the old value.
pub(super) fn refuse_late_reads(items: &[(String, Expr)]) -> Result<()> {
    let may_read = |own: &Arc<Routine>| match own.language {
        Language::Internal(function) => function == Internal::CurrentSetting,
        _ => !own.is_immutable(),
    };
    let reads =
        |e: &Expr| matches!(e, Expr::Subquery(own) if own.rel.routines().iter().any(may_read));
    let mut later = items.iter().map(|(_, e)| e);
    if later.any(|e| e.calls_routine() && has_set_config(&e.routines()))
        && later.any(|e| e.any(reads))
    {
        let failure = Failure::unsupported("a subquery that may read a setting after set_config");
        return Err(failure.with_hint("Call set_config in an earlier statement."));
    }
    Ok(())
}

/// Makes the calls at the start of a select list run before the statement, up to the last `set_config`. This is needed only
/// if a subquery calls a routine, or if the single row `from` is that of a view that reads a setting.
pub(super) fn hoist_items(
    binder: &mut Binder<'_>,
    from: &Rel,
    items: &mut [(String, Expr)],
) -> Result<()> {
    let calls_early = |(_, e): &(String, Expr)| e.has_subquery() && e.calls_routine();
    if !is_outermost(binder)
        || !is_one_row(from)
        || !(from.calls_routine() || items.iter().any(calls_early))
    {
        return Ok(());
    }
    let is_read_of_view = |own: &Arc<Routine>| {
        own.language == Language::Internal(Internal::CurrentSetting) && !own.is_volatile()
    };
    if !from.routines().iter().all(is_read_of_view) {
        return Ok(());
    }
    let leading = items
        .iter()
        .take_while(|(_, e)| !super::lock::is_correlated(e))
        .count();
    let sets = |(_, e): &(String, Expr)| has_set_config(&e.routines());
    let count = items[..leading]
        .iter()
        .rposition(sets)
        .map_or(0, |last| last + 1);
    for (_, e) in items[..count]
        .iter_mut()
        .filter(|(_, e)| e.calls_routine() || e.has_effects())
    {
        *e = binder.value_computed_first(e.clone())?;
    }
    Ok(())
}
