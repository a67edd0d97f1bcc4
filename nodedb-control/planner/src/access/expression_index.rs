//! Expressions that are read from hidden columns, and equal calls of an index as one column.
//!
//! An index over an expression is over a hidden column that holds its value. For a partial index that column
//! holds `CASE WHEN condition THEN expression END`. It stands for the expression only in queries that have
//! the condition among their own.

use nodedb_expr::expr::fold::fold_try;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::Scan;
use nodedb_types::Value;

/// The indexed expressions of a scan that a query can read from hidden columns instead of computing them.
pub(crate) struct IndexedExpressions<'a> {
    scan: &'a Scan,
    partial: Vec<Partial<'a>>,
}

struct Partial<'a> {
    column: ColumnId,
    expression: &'a Expr,
    /// Terms that are all true of the query's rows.
    condition: Vec<Expr>,
}

/// Splits the expression of a partial index, `CASE WHEN condition THEN expression END`, into the condition and the
/// expression. `None` for any other form.
pub fn partial(indexed: &Expr) -> Option<(&Expr, &Expr)> {
    let Expr::Case {
        branches,
        otherwise,
        data_type,
    } = indexed
    else {
        return None;
    };
    let is_null = otherwise.constant().is_some_and(Value::is_null);
    match &branches[..] {
        [(condition, e)] if is_null && e.data_type() == *data_type => Some((condition, e)),
        _ => None,
    }
}

impl<'a> IndexedExpressions<'a> {
    /// Collects the indexed expressions that are usable for a scan. `terms` are conditions that all rows of the query
    /// satisfy; they decide which partial indexes apply.
    pub(crate) fn of(scan: &'a Scan, terms: &[Expr]) -> IndexedExpressions<'a> {
        let known = |(column, indexed): &'a (ColumnId, Expr)| {
            let (condition, expression) = partial(indexed)?;
            let condition = condition.clone().conjuncts();
            let is_known = |part: &Expr| terms.iter().any(|term| term.is_equivalent(part));
            // What guards a unique index is a constant, which stands for nothing.
            let stands = expression.constant().is_none() && condition.iter().all(is_known);
            stands.then_some(Partial {
                column: *column,
                expression,
                condition,
            })
        };
        IndexedExpressions {
            scan,
            partial: scan.computed.iter().filter_map(known).collect(),
        }
    }

    /// Returns the hidden columns of the partial indexes that apply.
    pub(crate) fn partial_columns(&self) -> impl Iterator<Item = ColumnId> {
        self.partial.iter().map(|partial| partial.column)
    }

    /// Rewrites a query condition so that it reads indexed expressions from the hidden columns that store them. If `e`
    /// occurs in the predicate of a partial index, no partial index is used. The reason is that a partial index's hidden
    /// column is NULL where its predicate is false.
    pub(crate) fn term(&self, e: Expr) -> Expr {
        let mut conditions = self.partial.iter().flat_map(|partial| &partial.condition);
        if conditions.any(|term| term.is_equivalent(&e)) {
            self.replaced(e, &[])
        } else {
            self.replaced(e, &self.partial)
        }
    }

    /// Rewrites an expression to read indexed expressions from their hidden columns. The result is valid only for rows that
    /// satisfy the query's conditions.
    pub(crate) fn value(&self, e: Expr) -> Expr {
        self.replaced(e, &self.partial)
    }

    /// Calls of an index may differ as written, such as by the number of a parameter, and be equal once
    /// parameters are filled in.
    fn replaced(&self, e: Expr, partial: &[Partial<'_>]) -> Expr {
        let scan = self.scan;
        e.replace(&|part| {
            // A stored value cannot fail.
            if let Some(inner) = part.tried() {
                return Some(fold_try(self.replaced(inner.clone(), partial).into_try()));
            }
            let part = part
                .argument_of(&nodedb_expr::function::caught::REDACTED)
                .unwrap_or(part);
            let whole = scan
                .computed
                .iter()
                .find(|(_, indexed)| indexed.is_equivalent(part));
            if let Some((id, indexed)) = whole {
                return Some(Expr::column(*id, indexed.data_type()));
            }
            if let Some(found) = partial.iter().find(|p| p.expression.is_equivalent(part)) {
                return Some(Expr::column(found.column, part.data_type()));
            }
            let Expr::Column { id, data_type, .. } = part else {
                return None;
            };
            let extra = scan.extras.iter().find(|extra| extra.column == *id)?;
            let first = scan
                .extras
                .iter()
                .find(|other| other.is_equivalent(extra))?;
            (first.column != *id).then(|| Expr::column(first.column, *data_type))
        })
    }
}
