//! Facts about columns that their data types do not tell.

use std::collections::{HashMap, HashSet};

use nodedb_expr::catalog::{ColumnSource, ResultColumn};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::ColumnId;
use nodedb_expr::user_type::Declared;

/// Facts about the columns of all queries in a statement, by column id.
#[derive(Default)]
pub(in crate::bind) struct ColumnFacts {
    /// The declared type of each column and the table column that it comes from, as far as they are known. The index is
    /// the column's id.
    declarations: Vec<(Option<Declared>, ColumnSource)>,
    /// Maps each column that only stands for an expression to that expression. For example, the column `id` of
    /// `a FULL JOIN b USING (id)` stands for `coalesce(a.id, b.id)`.
    pub merged_values: HashMap<ColumnId, Expr>,
    /// The ids of the query columns whose values are document fields.
    pub fields: HashSet<ColumnId>,
}

impl ColumnFacts {
    fn entry(&mut self, id: ColumnId) -> &mut (Option<Declared>, ColumnSource) {
        let at = id.0 as usize;
        if self.declarations.len() <= at {
            self.declarations.resize(at + 1, Default::default());
        }
        &mut self.declarations[at]
    }

    /// Records the type of a column with its modifier and its domain.
    pub fn declare(&mut self, id: ColumnId, declared: Declared) {
        self.entry(id).0 = Some(declared);
    }

    /// Records that a column has the values of the column at position `at` of the relation with the OID `table`.
    pub fn note_source(&mut self, id: ColumnId, table: i64, at: usize) {
        self.entry(id).1 = ColumnSource {
            table: table as u32,
            number: at as u16 + 1,
        };
    }

    /// Records the declared type and the source of a query's result column.
    pub fn note_result(&mut self, id: ColumnId, column: &ResultColumn) {
        *self.entry(id) = (Some(column.declared()), column.source);
    }

    pub fn declared(&self, id: ColumnId) -> Option<Declared> {
        self.declarations.get(id.0 as usize)?.0
    }

    /// Returns the table column that an expression is, if it is one.
    pub fn source(&self, e: &Expr) -> ColumnSource {
        let known = match e {
            Expr::Column { id, .. } => self.declarations.get(id.0 as usize),
            _ => None,
        };
        known.map(|own| own.1).unwrap_or_default()
    }
}
