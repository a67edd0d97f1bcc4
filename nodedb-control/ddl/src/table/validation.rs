//! Validates constraints without keeping the writers of a table waiting.
//!
//! A `NOT VALID` constraint holds for every row that was written after it. So `VALIDATE CONSTRAINT` reads the rows while it
//! locks only the table's definition, and takes the exclusive lock afterwards, to change the catalog. A valid check can
//! then spare `SET NOT NULL` its scan.

use nodedb_expr::partition::same_reference;
use nodedb_sql::{name, parse};
use nodedb_transaction::catalog::pending::Change;
use nodedb_types::quote::quoted;
use nodedb_types::{Collection, RelationName, Result};
use sqlparser::ast::{BinaryOperator, Expr};

use super::alter::{holds, refers};
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::index::online;
use crate::stop::Stop;

/// Validates a check or a foreign key of a table and its partitions. It does nothing if writers would wait anyway, or if
/// the statement has an error, which the ordinary `VALIDATE CONSTRAINT` then reports.
pub(crate) async fn beside_writers(
    ddl: &DdlContext,
    table: &RelationName,
    constraint: &str,
    stop: &mut Stop,
) -> Result<()> {
    let (catalog, transaction) = (ddl.catalog(), &ddl.command.transaction);
    let Some(table) = catalog.collection(table) else {
        return Ok(());
    };
    let mut tree = catalog.descendants(table);
    tree.insert(0, table);
    let is_possible = |own: &Collection| {
        own.access.is_owned_by(&ddl.who())
            && !transaction.has_table_lock(own.id, false)
            && !transaction.has_table_lock(own.id, true)
    };
    if ddl.command.transaction_ref.keeps_snapshot || !tree.iter().all(|own| is_possible(own)) {
        return Ok(());
    }
    for own in &tree {
        transaction.check_unused(own.id)?;
        stop.unless(ddl.lock(Definition::Table(own.id))).await??;
    }
    // A partition may have been attached during the wait.
    if ddl.catalog().descendants(table).len() + 1 != tree.len() {
        return Err(ddl.outdated());
    }
    let check = table.checks.iter().find(|own| own.name == constraint);
    let key = table.references.iter().find(|own| own.name == constraint);
    let scanned = match (check, key) {
        (Some(check), _) if !check.is_valid => holds(ddl, table, check).await,
        (_, Some(key)) if !key.is_valid => refers(ddl, table, key).await,
        _ => return Ok(()),
    };
    online::repeat_if_too_old(ddl, table.id, scanned, stop).await?;
    for own in &tree {
        let mut changed = Collection::clone(&*ddl.lock_exclusive(own.id, stop).await?);
        let copy = key.and_then(|key| Some(same_reference(table, key, own)?.name.clone()));
        for check in &mut changed.checks {
            check.is_valid |= key.is_none() && check.name == constraint;
        }
        let name = if own.id == table.id {
            Some(constraint)
        } else {
            copy.as_deref()
        };
        for key in &mut changed.references {
            key.is_valid |= Some(key.name.as_str()) == name;
        }
        ddl.replace(changed).await?;
    }
    Ok(())
}

/// Under `backfill_mode`, keeps older snapshots from reading a table in which a column has been renamed. The column takes
/// the place of another one, and these snapshots may see it before it was filled.
pub(super) fn refuse_older_snapshots(ddl: &DdlContext, table: &Collection) {
    let settings = (ddl.context.settings)();
    if (settings.iter()).any(|own| own.name == "backfill_mode" && own.value == "on") {
        ddl.note(Change::FillCollection(table.id));
    }
}

/// Whether a valid check of the table proves that the column at position `at` has no NULL.
pub(super) fn excludes_nulls(table: &Collection, at: usize) -> bool {
    let column = &table.columns[at];
    let is_column = |value: &Expr| {
        let Expr::Identifier(own) = value else {
            return false;
        };
        // Without quotes, a reserved word such as `current_schema` is not a column.
        (own.quote_style.is_some() || quoted(&column.name) == column.name)
            && name::fold(own).is_ok_and(|own| own == column.name)
    };
    let counted = format!("num_nulls({}) = 0", quoted(&column.name));
    let valid = table.checks.iter().filter(|check| check.is_valid);
    let mut terms = Vec::from_iter(valid.filter_map(|own| parse::expression(&own.condition).ok()));
    while let Some(term) = terms.pop() {
        match term {
            Expr::Nested(inner) => terms.push(*inner),
            Expr::BinaryOp {
                left,
                op: BinaryOperator::And,
                right,
            } => terms.extend([*left, *right]),
            Expr::IsNotNull(value) if is_column(&value) => return true,
            // This form allows a composite value whose fields are NULL.
            other if other.to_string() == counted => return true,
            _ => {}
        }
    }
    false
}
