//! `* EXCLUDE (columns)`. The columns are removed before anything notes them, so they need no privilege, and a view does
//! not depend on them.

use super::foreign::refuse_wildcard_options;
use super::*;
use crate::bind::name::NamedRelation;

type Options = ast::WildcardAdditionalOptions;

/// Returns the columns of a `*` that its options leave. `relations` are the items of `FROM` that they come from.
pub(super) fn columns(
    options: &Options,
    relations: &[NamedRelation],
    all: Vec<NamedColumn>,
) -> Result<Vec<NamedColumn>> {
    remaining(options, all, |column, relation, name| {
        let has_it = |r: &NamedRelation| r.columns.iter().any(|own| own.id == column.id);
        let is_in = |called: &str| relations.iter().any(|r| r.name == called && has_it(r));
        column.name == name && relation.is_none_or(is_in)
    })
}

/// Returns the fields of `row.*` that its options leave.
pub(super) fn fields(options: &Options, row: &str, all: Vec<Item>) -> Result<Vec<Item>> {
    remaining(options, all, |(field, _), relation, name| {
        field == name && relation.is_none_or(|called| called == row)
    })
}

/// Removes what `EXCLUDE` names. `is_named` gets an element, and the qualifier and the last part of a name. Fails with
/// 42703 for a name that matches nothing, and with 42601 if nothing remains.
fn remaining<T>(
    options: &Options,
    mut all: Vec<T>,
    is_named: impl Fn(&T, Option<&str>, &str) -> bool,
) -> Result<Vec<T>> {
    refuse_wildcard_options(options)?;
    let names = match &options.opt_exclude {
        None => return Ok(all),
        Some(ast::ExcludeSelectItem::Single(name)) => std::slice::from_ref(name),
        Some(ast::ExcludeSelectItem::Multiple(names)) => &names[..],
    };
    let mut is_kept = vec![true; all.len()];
    for written in names {
        nodedb_types::budget::spend(all.len());
        let (relation, name, _) = schema_and_name(written)?;
        let mut is_found = false;
        for (own, is_kept) in all.iter().zip(&mut is_kept) {
            if is_named(own, relation.as_deref(), &name) {
                (is_found, *is_kept) = (true, false);
            }
        }
        if !is_found {
            let qualifier = relation.map(|own| own + ".").unwrap_or_default();
            let message = format!("column \"{qualifier}{name}\" in EXCLUDE does not exist");
            return Err(Failure::new(SqlState::UndefinedColumn, message));
        }
    }
    let mut is_kept = is_kept.into_iter();
    all.retain(|_| is_kept.next() == Some(true));
    if all.is_empty() {
        let message = "EXCLUDE must leave at least one column";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    Ok(all)
}
