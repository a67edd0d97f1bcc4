//! Keeps a table rewrite from calling routines for values that do not change.
//!
//! As in PostgreSQL, such a generated value is copied, and such a constraint is not tested again. Its function may be
//! slow, or may read tables whose rows have changed since. Nor is a domain tested again that has a
//! constraint that is `NOT VALID`.

use std::sync::Arc;

use nodedb_query::RowRule;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::{Collection, Result};

use super::rewrite::Values;
use crate::change::DdlContext;
use crate::object::user_type::domain::may_violate;

/// Removes the rules that call routines and read only unchanged columns from `target`, the definition with which the rows
/// of `old` are copied into `new`. `source` is the definition with which they are read. Returns `values` together with the
/// generated values to copy.
pub(super) fn keep(
    ddl: &DdlContext,
    (old, new): (&Collection, &Collection),
    values: &Values,
    source: &mut Collection,
    target: &mut Collection,
) -> Result<Values> {
    let mut all = values.clone();
    let is_copied = |(at, value): &(usize, Sql)| {
        old.columns.get(*at).is_some_and(|own| {
            own.data_type == new.columns[*at].data_type
                && value.cache_key() == Sql::name(&own.name).cache_key()
        })
    };
    let catalog = ddl.catalog();
    for (at, _) in values.iter().filter(|own| is_copied(own)) {
        if old.columns[*at].domain == new.columns[*at].domain
            && may_violate(&catalog, &new.columns[*at])
        {
            target.columns[*at].domain = None;
        }
    }
    if !catalog.has_routines() {
        return Ok(all);
    }
    let has_same_expression = |at: usize| {
        let now = &new.columns[at];
        old.columns.get(at).is_some_and(|own| {
            own.is_generated && (own.data_type, &own.default) == (now.data_type, &now.default)
        })
    };
    let is_unchanged = |at: &usize| {
        if new.columns[*at].is_generated {
            has_same_expression(*at) && values.iter().all(is_copied)
        } else {
            values.iter().any(|own| own.0 == *at && is_copied(own))
        }
    };
    let bound = Arc::new(target.clone());
    let rules = ddl.bind(|context| nodedb_query::calling_rules(&bound, context))?;
    for (rule, _) in rules
        .iter()
        .filter(|(_, reads)| reads.iter().all(is_unchanged))
    {
        match *rule {
            RowRule::Check(at) if old.checks.contains(&bound.checks[at]) => {
                target.checks.retain(|own| *own != bound.checks[at]);
            }
            RowRule::Domain(at) if old.columns[at].domain == new.columns[at].domain => {
                target.columns[at].domain = None;
            }
            // Files have no hidden columns.
            RowRule::Generated(at) if old.is_cold() && new.columns[at].is_hidden => {}
            RowRule::Generated(at) if has_same_expression(at) => {
                for column in [&mut source.columns[at], &mut target.columns[at]] {
                    (column.is_generated, column.default) = (false, None);
                    if std::mem::take(&mut column.is_hidden) {
                        // No name of a user has a NUL.
                        column.name = format!("\0stored {at}");
                    }
                }
                // The query may join another table that has this column.
                let column = Sql::name(&source.columns[at].name);
                all.push((at, sql!("{}.{}", Sql::name(&old.name), column)));
            }
            _ => {}
        }
    }
    Ok(all)
}
