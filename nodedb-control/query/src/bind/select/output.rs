//! The end of a SELECT: its select list, DISTINCT and ORDER BY as operators.

use nodedb_expr::function::compare::require_equality;

use super::*;
use crate::bind::{collation, document};

/// Fails with 42P10 unless `ORDER BY` begins with the expressions of `DISTINCT ON`.
pub(super) fn check_distinct_on(on: &[Expr], keys: &[SortKey]) -> Result<()> {
    let leading = keys.iter().take_while(|key| on.contains(&key.expr)).count();
    let is_leading = |e: &Expr| keys[..leading].iter().any(|key| key.expr == *e);
    if leading == keys.len() || on.iter().all(is_leading) {
        return Ok(());
    }
    Err(Failure::new(
        SqlState::InvalidColumnReference,
        "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
    ))
}

impl Binder<'_> {
    /// Appends the input row number to the sort `keys`, so that tied rows stay in the order in which a set-returning
    /// function produced them.
    pub(super) fn keep_set_order(&mut self, rel: Rel, keys: &mut Vec<SortKey>) -> Rel {
        let id = self.column_id();
        keys.push(SortKey {
            expr: Expr::column(id, DataType::Int8),
            descending: false,
            nulls_first: false,
        });
        Rel::Window {
            input: Box::new(rel),
            calls: vec![(
                id,
                nodedb_planner::relational::row_number(Vec::new(), Vec::new()),
            )],
        }
    }

    /// Adds the final operators of a `SELECT`: the projection, `DISTINCT` and `ORDER BY`.
    pub(in crate::bind) fn finish_select(
        &mut self,
        rel: Rel,
        items: Vec<(String, Expr)>,
        keys: Vec<SortKey>,
        is_distinct: bool,
        on: Option<Vec<Expr>>,
    ) -> Result<Query> {
        let declared = items
            .iter()
            .map(|(_, e)| crate::bind::declared::declared_value(self, e))
            .collect();
        self.finish_declared(rel, items, declared, keys, is_distinct, on)
    }

    /// Like [`Binder::finish_select`], for items whose declared types are known.
    pub(in crate::bind) fn finish_declared(
        &mut self,
        mut rel: Rel,
        items: Vec<(String, Expr)>,
        declared: Vec<Declared>,
        mut keys: Vec<SortKey>,
        is_distinct: bool,
        on: Option<Vec<Expr>>,
    ) -> Result<Query> {
        let mut expressions: Vec<(ColumnId, Expr)> = Vec::new();
        let mut columns = Vec::new();
        for ((name, e), declared) in items.into_iter().zip(declared) {
            let column = ResultColumn {
                source: self.statement.columns.source(&e),
                collation: collation::common_name(&self.statement, [&e]),
                ..ResultColumn::new(name, e.data_type(), declared)
            };
            let is_field = document::is_field(&self.statement, &e);
            let placed = expressions.len();
            let mut id = self.place(&mut expressions, e, false);
            // Items with the same values share a column, unless their types differ, as those of `d` and `d::int` do.
            if expressions.len() == placed
                && self.statement.columns.declared(id) != Some(declared)
                && let Some((_, same)) = expressions.iter().find(|(known, _)| *known == id)
            {
                let same = same.clone();
                id = self.column_id();
                collation::inherit(&mut self.statement, id, [&same]);
                expressions.push((id, same));
            }
            document::note_field(&mut self.statement, id, is_field);
            self.statement.columns.note_result(id, &column);
            columns.push((id, column));
        }
        let shown = expressions.len();
        let mut on = on;
        for e in keys
            .iter_mut()
            .map(|k| &mut k.expr)
            .chain(on.iter_mut().flatten())
        {
            let taken = std::mem::replace(e, Expr::bool(true));
            let data_type = taken.data_type();
            let id = self.place(&mut expressions, taken, true);
            *e = Expr::column(id, data_type);
        }
        if is_distinct && on.is_none() && expressions.len() > shown {
            return Err(Failure::new(
                SqlState::InvalidColumnReference,
                "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
            ));
        }
        if is_distinct && on.is_none() {
            require_equality(columns.iter().map(|(_, column)| column.data_type))?;
        }
        if !is_distinct && self.statement.rows.collations.are_used {
            // The clause would hide that a key or an index has the order of `COLLATE "C"`.
            for (id, e) in &mut expressions {
                if keys.iter().any(|key| key.expr.as_column() == Some(*id)) {
                    collation::remove_clause(e);
                }
            }
        }
        rel = Rel::Project {
            input: Box::new(rel),
            expressions,
        };
        if is_distinct {
            rel = self.distinct_rows(rel, on, &keys)?;
        }
        collation::collate_keys(&self.statement, &mut keys)?;
        if !keys.is_empty() {
            rel = Rel::Sort {
                input: Box::new(rel),
                keys,
            };
        }
        Ok(Query { rel, columns })
    }

    /// Keeps one of the rows that are equal, in all columns or in those of `DISTINCT ON`. `keys` is the query's order.
    fn distinct_rows(&mut self, rel: Rel, on: Option<Vec<Expr>>, keys: &[SortKey]) -> Result<Rel> {
        let rel = if self.statement.rows.collations.are_used {
            let all = || {
                rel.columns()
                    .into_iter()
                    .map(|(id, of)| Expr::column(id, of))
                    .collect()
            };
            let (equal, order) = (
                on.clone().unwrap_or_else(all),
                if on.is_some() { keys } else { &[] },
            );
            match collation::distinct(self, rel, &equal, order)? {
                Ok(distinct) => return Ok(distinct),
                Err(rel) => rel,
            }
        } else {
            rel
        };
        // Any order brings equal values together.
        let mut order = keys.to_vec();
        if let Some(on) = &on {
            let others = order.iter_mut().filter(|key| !on.contains(&key.expr));
            collation::collate_keys(&self.statement, others)?;
        }
        let input = Box::new(rel);
        Ok(Rel::Distinct { input, on, order })
    }

    /// The column that holds an expression, added to the list if it is not there yet. A volatile
    /// expression is evaluated for each item that has it, but a sort key shares the value of its item.
    fn place(
        &mut self,
        expressions: &mut Vec<(ColumnId, Expr)>,
        e: Expr,
        is_key: bool,
    ) -> ColumnId {
        if let Expr::Column {
            id, outer: false, ..
        } = &e
        {
            let id = *id;
            if !expressions.iter().any(|(known, _)| *known == id) {
                expressions.push((id, e));
            }
            return id;
        }
        if let Some((id, _)) = expressions
            .iter()
            .find(|(_, known)| *known == e && (is_key || !known.is_volatile()))
        {
            return *id;
        }
        let id = self.column_id();
        collation::inherit(&mut self.statement, id, [&e]);
        expressions.push((id, e));
        id
    }
}
