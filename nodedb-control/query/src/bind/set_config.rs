//! Statements that change a setting and read it.
//!
//! `current_setting` is usually a constant of its statement. Beside `set_config` it asks the session instead. The executor
//! starts subqueries first and reads the sides of a join at the same time. So a `set_config` that needs no row becomes a
//! part that runs before the statement.

use std::collections::HashSet;
use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{Rel, SetCallKind};
use nodedb_expr::routine::{Internal, Language, Routine};
use nodedb_planner::relational::lazy::stands_alone;
use nodedb_types::{Failure, Result, budget};

use super::Binder;
use crate::context::BindContext;

/// Whether a setting may change while the statement runs. In its own text, the call that changes it can come later.
pub(super) fn may_change_settings(binder: &mut Binder<'_>) -> bool {
    let (context, effects) = (binder.context, &mut binder.statement.effects);
    let runs = effects.is_statement;
    !binder.statement.routines.is_in_row_expression()
        && *effects
            .names_set_config
            .get_or_insert_with(|| runs && reaches_change(context, context.text))
}

/// Notes that the statement runs the SQL `text` of a view or a routine, which may change a setting.
pub(super) fn note_settings_in(binder: &mut Binder<'_>, text: &str) {
    let effects = &mut binder.statement.effects;
    if effects.is_statement && names_set_config(text) {
        effects.names_set_config = Some(true);
    }
}

fn names_set_config(text: &str) -> bool {
    budget::scan(text.len());
    text.to_ascii_lowercase().contains("set_config")
}

/// Whether the text of a statement names `set_config`, or a routine that can change a setting, directly or through others.
/// It compares only words, so it can be true for a statement that changes nothing.
fn reaches_change(context: &BindContext<'_>, text: &str) -> bool {
    if names_set_config(text) {
        return true;
    }
    let mut unreached = context.catalog.routines();
    if unreached.is_empty() {
        return false;
    }
    let mut texts = vec![text.to_lowercase()];
    while !texts.is_empty() {
        let words = texts.iter().flat_map(|own| own.split(is_separator));
        let words: HashSet<&str> = budget::ticking(words).collect();
        budget::spend(unreached.len());
        let is_named = |own: &mut Arc<Routine>| {
            let name = own.name.to_lowercase();
            name.split(is_separator).all(|word| words.contains(word))
        };
        let named = unreached.extract_if(.., is_named);
        let sources = Vec::from_iter(named.map(|own| own.source.to_lowercase()));
        if sources
            .iter()
            .any(|own| names_set_config(own) || has_set_statement(own))
        {
            return true;
        }
        texts = sources;
    }
    false
}

fn is_separator(c: char) -> bool {
    !c.is_alphanumeric() && c != '_'
}

/// Whether a routine's body, in lower case, has `SET` or `RESET` where a statement can begin.
fn has_set_statement(body: &str) -> bool {
    const BEFORE: [&str; 8] = [";", "'", "$", "*/", "begin", "then", "else", "loop"];
    body.match_indices("set").any(|(at, word)| {
        let before = &body[..at];
        let before = before.strip_suffix("re").unwrap_or(before);
        if !body[at + word.len()..].starts_with(char::is_whitespace) {
            return false;
        }
        let before = before.trim_end();
        before.is_empty() || BEFORE.iter().any(|end| before.ends_with(end))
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
