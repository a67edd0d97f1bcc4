//! Facts about columns that their data types do not tell.

use std::collections::{HashMap, HashSet};

use nodedb_expr::catalog::CatalogType;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, SubqueryKind};
use nodedb_types::Value;

/// Facts about the columns of all queries in a statement, by column id.
#[derive(Default)]
pub(in crate::bind) struct ColumnFacts {
    /// The columns that are reported to clients with a PostgreSQL catalog type, such as `oid` or `regclass`.
    pub catalog_types: HashMap<ColumnId, CatalogType>,
    /// Maps each column that only stands for an expression to that expression. For example, the column `id` of
    /// `a FULL JOIN b USING (id)` stands for `coalesce(a.id, b.id)`.
    pub merged_values: HashMap<ColumnId, Expr>,
    /// The ids of the query columns whose values are document fields.
    pub fields: HashSet<ColumnId>,
}

impl ColumnFacts {
    /// Returns the catalog type, such as `oid` or `regclass`, that is reported to clients for an expression. The type
    /// carries through scalar subqueries, `CASE` and `COALESCE`.
    pub fn shown_as(&self, e: &Expr) -> Option<CatalogType> {
        match e {
            Expr::Column { id, .. } => self.catalog_types.get(id).copied(),
            Expr::Subquery(query) if query.kind == SubqueryKind::Scalar => {
                self.catalog_types.get(&query.columns.first()?.0).copied()
            }
            Expr::Case {
                branches,
                otherwise,
                ..
            } => {
                let values = branches.iter().map(|(_, value)| value);
                self.shown_in_common(&mut values.chain([&**otherwise]))
            }
            Expr::Coalesce(values, _) => self.shown_in_common(&mut values.iter()),
            Expr::Call { function, .. } => CatalogType::named(function.name),
            _ => None,
        }
    }

    /// Returns the type to report to clients for an expression that picks one of `values`, such as a `CASE`. The result is
    /// `Some` only if all `values` have the same catalog type, such as `oid`. NULL constants are ignored.
    pub fn shown_in_common(&self, values: &mut dyn Iterator<Item = &Expr>) -> Option<CatalogType> {
        let values = values.filter(|value| value.constant() != Some(&Value::Null));
        let mut shown = values.map(|value| self.shown_as(value));
        let first = shown.next()??;
        shown.all(|other| other == Some(first)).then_some(first)
    }
}
