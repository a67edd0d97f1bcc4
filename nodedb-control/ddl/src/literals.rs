//! Gives the dates and times in new definitions the values that they have now, in this session.

use std::sync::Arc;

use nodedb_expr::user_type::Domain;
use nodedb_query::{Operands, Place};
use nodedb_sql::parse;
use nodedb_sql::statement::index::CreateIndex;
use nodedb_sql::stored::stored_expression;
use nodedb_types::{Collection, Result};
use sqlparser::ast::Expr;

use super::change::DdlContext;

fn fixed(ddl: &DdlContext, place: Place<'_>, text: &str) -> Result<Option<String>> {
    let now_us = ddl.command.transaction.now_us;
    ddl.bind(|context| {
        Ok(nodedb_query::with_fixed_literals(
            place, text, now_us, context,
        ))
    })
}

fn fix_text(ddl: &DdlContext, place: Place<'_>, text: &mut String) -> Result<()> {
    if let Some(fixed) = fixed(ddl, place, text)? {
        *text = fixed;
    }
    Ok(())
}

/// Fixes the literals of one expression, such as the condition of a trigger.
pub(super) fn fix_expression(ddl: &DdlContext, place: Place<'_>, e: &mut Expr) -> Result<()> {
    if let Some(fixed) = fixed(ddl, place, &stored_expression(e)?)? {
        *e = parse::expression(&fixed)?;
    }
    Ok(())
}

/// Fixes the literals in the defaults, generated columns and check constraints of a new or changed table.
pub(super) fn fix_table(ddl: &DdlContext, table: &mut Collection) -> Result<()> {
    let written = Arc::new(table.clone());
    for column in table.columns.iter_mut().filter(|column| !column.is_hidden) {
        let place = if column.is_generated {
            Place::Row(&written, Some(column.data_type))
        } else {
            Place::Default(column.data_type)
        };
        if let Some(text) = &mut column.default {
            fix_text(ddl, place, text)?;
        }
    }
    for check in &mut table.checks {
        fix_text(ddl, Place::Row(&written, None), &mut check.condition)?;
    }
    Ok(())
}

/// Fixes the literals in the default and the check constraints of a domain.
pub(super) fn fix_domain(ddl: &DdlContext, domain: &mut Domain) -> Result<()> {
    let of = domain.base.data_type;
    if let Some(text) = &mut domain.default {
        fix_text(ddl, Place::Default(of), text)?;
    }
    for check in &mut domain.checks {
        fix_text(ddl, Place::Constraint(of), &mut check.condition)?;
    }
    Ok(())
}

/// Returns an expression over the rows of `table` as a definition stores it: with schemas, and with fixed literals.
pub(super) fn fixed_over(ddl: &DdlContext, table: &Arc<Collection>, e: &Expr) -> Result<Expr> {
    let catalog = ddl.catalog();
    let mut e = catalog.with_routine_schemas(e, Operands::Row(table))?;
    fix_expression(ddl, Place::Row(table, None), &mut e)?;
    nodedb_transaction::catalog::type_use::with_schemas(&catalog, e)
}

/// Returns a `CREATE INDEX` whose expressions and condition have fixed literals.
pub(super) fn fixed_index(ddl: &DdlContext, create: &CreateIndex) -> Result<CreateIndex> {
    let (mut create, catalog) = (create.clone(), ddl.catalog());
    let table = catalog.require(&catalog.relation(&create.table)?)?;
    let elements = create.elements.iter_mut().map(|element| &mut element.value);
    for e in elements.chain(&mut create.condition) {
        // An invalid expression is reported when the index is defined.
        let stored = catalog.with_routine_schemas(e, Operands::Row(table));
        if let Ok(text) = stored.and_then(|e| stored_expression(&e))
            && let Some(text) = fixed(ddl, Place::Row(table, None), &text)?
        {
            *e = catalog.parse_stored(&text, Operands::Row(table))?;
        }
    }
    Ok(create)
}
