//! Facts about columns that their data types do not tell.

use std::collections::{HashMap, HashSet};

use nodedb_expr::catalog::CatalogType;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, SubqueryKind};
use nodedb_types::Value;

/// Facts about the columns of all queries in a statement, by column id.
#[derive(Default)]
pub(in crate::bind) struct ColumnFacts {
    /// The columns that clients see as a type of the catalog.
    pub catalog_types: HashMap<ColumnId, CatalogType>,
    /// The columns that stand for an expression. For a column of `USING`, that is a cast or the side that is not NULL.
    pub merged_values: HashMap<ColumnId, Expr>,
    /// The columns of queries that hold fields of documents.
    pub fields: HashSet<ColumnId>,
}

impl ColumnFacts {
    /// What clients see a column as, also where a subquery or a CASE passes it on.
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

    /// What clients see all of these as, NULLs apart.
    pub fn shown_in_common(&self, values: &mut dyn Iterator<Item = &Expr>) -> Option<CatalogType> {
        let values = values.filter(|value| value.constant() != Some(&Value::Null));
        let mut shown = values.map(|value| self.shown_as(value));
        let first = shown.next()??;
        shown.all(|other| other == Some(first)).then_some(first)
    }
}
