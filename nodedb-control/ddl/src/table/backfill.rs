//! The role that evaluates the default of a new column for the existing rows.
//!
//! That is the current role, as in PostgreSQL. But `ndb schema` adds the columns that another role has defined, and that role
//! can make it do so by dropping one. So with the setting `defaults_as_owner` the table's owner evaluates the default (S3).

use std::sync::Arc;

use nodedb_sql::parse;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::snapshot::NodeSequence;
use nodedb_types::access::Access;
use nodedb_types::{Collection, Column};
use sqlparser::ast::Expr;

use super::rewrite;
use crate::change::DdlContext;

fn is_literal(written: &Expr) -> bool {
    match written {
        Expr::Cast { expr, .. } | Expr::Nested(expr) => is_literal(expr),
        other => matches!(other, Expr::Value(_)),
    }
}

/// Returns the context in which the default of `column` is evaluated when it is added to `table`, or `None` if that is `ddl`.
pub(super) fn context(
    ddl: &DdlContext,
    table: &Collection,
    column: &Column,
) -> Option<Box<DdlContext>> {
    let (info, default) = (&ddl.context.info, column.default.as_deref()?);
    // A generated column is a rule of the table. A literal calls nothing, and the owner may lack `USAGE` for its type.
    if !info.has_defaults_as_owner
        || column.is_generated
        || parse::expression(default).is_ok_and(|written| is_literal(&written))
    {
        return None;
    }
    let owner = Box::new(rewrite::owner_of(ddl, table));
    (owner.context.info.role != info.role).then_some(owner)
}

/// In a [`context`], gives its role the sequences that the statement's own role has created in this transaction. A plan creates
/// the sequence of a column first, and changes its owner after it has added the column. `catalog` is a private copy.
pub(super) fn with_new_sequences(ddl: &DdlContext, mut catalog: Snapshot) -> Snapshot {
    let (info, seen) = (&ddl.context.info, ddl.catalog());
    let lender = info.acts_for.as_deref().and_then(|name| seen.role(name));
    let Some(lender) = lender.filter(|_| info.has_defaults_as_owner) else {
        return catalog;
    };
    for sequence in seen.all_sequences() {
        let is_new = (ddl.attempt.start().sequence_by_id(sequence.definition.id)).is_none();
        if is_new && sequence.definition.access.owner == lender.id {
            let mut lent = NodeSequence::clone(sequence);
            Arc::make_mut(&mut lent.definition).access = Access::of(info.role);
            catalog = catalog.with_sequence(lent);
        }
    }
    catalog
}
