//! Refuses clauses that are out of place, or that only other dialects of SQL have.

use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast;

pub(super) fn refuse_clauses(query: &ast::Query) -> Result<()> {
    if query.settings.is_some() {
        let message = "a query with SEARCH or CYCLE must be recursive";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    if query.for_clause.is_some()
        || query.format_clause.is_some()
        || !query.pipe_operators.is_empty()
    {
        return Err(Failure::unsupported("a clause of another SQL dialect"));
    }
    Ok(())
}

pub(super) fn refuse_select_clauses(select: &ast::Select) -> Result<()> {
    if select.into.is_some() {
        return Err(Failure::unsupported("SELECT INTO"));
    }
    let foreign = select.top.is_some()
        || select.exclude.is_some()
        || !select.lateral_views.is_empty()
        || select.prewhere.is_some()
        || !select.connect_by.is_empty()
        || !select.cluster_by.is_empty()
        || !select.distribute_by.is_empty()
        || !select.sort_by.is_empty()
        || select.value_table_mode.is_some()
        || select.select_modifiers.is_some()
        || select.flavor != ast::SelectFlavor::Standard;
    if foreign {
        return Err(Failure::unsupported("a clause of another SQL dialect"));
    }
    Ok(())
}

pub(super) fn refuse_wildcard_options(options: &ast::WildcardAdditionalOptions) -> Result<()> {
    if options.opt_ilike.is_some()
        || options.opt_except.is_some()
        || options.opt_replace.is_some()
        || options.opt_rename.is_some()
        || options.opt_alias.is_some()
    {
        return Err(Failure::unsupported("an option of *"));
    }
    Ok(())
}
