//! Subqueries as expressions: scalar, `EXISTS`, `IN`, and compared with `ANY` or `ALL`.

use nodedb_expr::rel::SortKey;
use nodedb_expr::type_name::array_type;

use super::super::row::is_constructor;
use super::*;
use crate::bind::routine::operator;
use crate::bind::{collation, document, row_subquery, shapes};
use nodedb_expr::function::compare::CompareOp;

impl Binder<'_> {
    pub(in crate::bind) fn scalar_subquery(&mut self, query: &ast::Query) -> Result<Expr> {
        let query = self.inner(query)?;
        if query.columns.len() != 1 {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "subquery must return only one column",
            ));
        }
        Ok(subquery(SubqueryKind::Scalar, query, None))
    }

    /// Binds `ARRAY(SELECT …)`, which collects the values of the query's single column in order.
    pub(in crate::bind) fn array_subquery(&mut self, query: &ast::Query) -> Result<Expr> {
        let mut query = self.inner(query)?;
        let order = expose_order(&mut query.rel);
        let [(id, column)] = &query.columns[..] else {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "subquery must return only one column",
            ));
        };
        let element = nodedb_expr::coercion::in_array(column.data_type);
        let declared = column.declared().array();
        let returns = array_type(element)?;
        let DataType::Array(elements) = returns else {
            return Err(Failure::internal("an array of no array type"));
        };
        let call = AggregateCall {
            kind: AggregateKind::ArrayAgg,
            arguments: vec![self.coerce(Expr::column(*id, column.data_type), element)?],
            distinct: false,
            filter: None,
            order,
            returns,
            on_error: OnError::Fail,
        };
        let result = self.column_id();
        collation::inherit(&mut self.statement, result, &call.arguments);
        let column = ResultColumn::new("array".to_owned(), returns, or_plain(declared, returns));
        self.statement.columns.note_result(result, &column);
        let query = Query {
            rel: Rel::Aggregate {
                input: Box::new(query.rel),
                keys: Vec::new(),
                sets: None,
                aggregates: vec![(result, call)],
            },
            columns: vec![(result, column)],
        };
        let collected = subquery(SubqueryKind::Scalar, query, None);
        // Of no rows there is no value to collect.
        let empty = Value::Array(Array::new(elements, &[])?);
        let empty = Expr::Constant(empty, returns);
        Ok(Expr::Coalesce(vec![collected, empty], returns))
    }

    pub(in crate::bind) fn exists(&mut self, query: &ast::Query) -> Result<Expr> {
        let mut query = self.inner(query)?;
        drop_effects(&mut query.rel);
        // Routines with effects are not called after the first row, and a walk stops there.
        let has_effects = query.rel.calls_routine() && query.rel.is_volatile();
        if has_effects || query.rel.has_walk() && query.rel.outer_columns().is_empty() {
            query.rel.mark_walks(true);
            query.rel = Rel::Limit {
                input: Box::new(query.rel),
                limit: Some(Expr::Constant(Value::Int8(1), DataType::Int8)),
                offset: None,
            };
        }
        Ok(subquery(SubqueryKind::Exists, query, None))
    }

    pub(in crate::bind) fn subquery_compare(
        &mut self,
        left: &ast::Expr,
        query: &ast::Query,
        kind: SubqueryKind,
        used: operator::Use<'_>,
    ) -> Result<Expr> {
        if is_constructor(left) {
            return self.row_with_subquery(left, query, kind);
        }
        let span = left.span();
        let operand = self.expr(left)?;
        let op = match kind {
            SubqueryKind::Any(op) | SubqueryKind::All(op) => op,
            SubqueryKind::Scalar | SubqueryKind::Exists | SubqueryKind::In => CompareOp::Eq,
        };
        if shapes::is_shape(&operand) {
            let left = self.statement.substitutes.syntax_of(operand);
            let is_any = !matches!(kind, SubqueryKind::All(_));
            return row_subquery::compare(self, &left, query, Some(is_any), |binder, l, r| {
                binder.compare_ast(op, l, r)
            });
        }
        let mut query = exact(self.inner(query)?);
        let [(id, column)] = &query.columns[..] else {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "subquery has too many columns",
            ));
        };
        let inner = Expr::column(*id, column.data_type);
        if let Some(found) = operator::find(self, used, &[&operand, &inner])? {
            let is_any = !matches!(kind, SubqueryKind::All(_));
            return operator::over_rows(self, (used, &found), operand, query, is_any);
        }
        if operand.data_type().is_blank_padded() && self.is_varchar(&inner) {
            self.cast_output(&mut query, &[DataType::BPCHAR])?;
        }
        let (operand, inner) = match (
            document::is_field(&self.statement, &operand),
            document::is_field(&self.statement, &inner),
        ) {
            (true, false) => {
                let to = document::type_beside(inner.data_type());
                let operand = document::field_as(self, operand, to)?;
                (operand, self.coerce(inner, to)?)
            }
            (false, true) => {
                let operand = self.resolve_unknown(operand)?;
                let to = document::type_beside(operand.data_type());
                let inner = document::field_as(self, inner, to)?;
                (self.coerce_exactly(operand, to)?, inner)
            }
            _ => self
                .unify_operands(op, operand, inner)
                .map_err(|f| self.at(f, span))?,
        };
        let mut keys = [operand.clone(), inner.clone()];
        let is_keyed = match op {
            CompareOp::Eq | CompareOp::NotEq => collation::equate(&self.statement, &mut keys)?,
            _ => collation::order(&self.statement, &mut keys)?,
        };
        if is_keyed {
            let ([operand, mut key], to) = (keys, inner.data_type());
            self.cast_output(&mut query, &[to])?;
            let id = self.column_id();
            if let Expr::Call { arguments, .. } = &mut key {
                arguments[0] = Expr::column(query.columns[0].0, to);
            }
            let column = ResultColumn::new(String::new(), key.data_type(), key.data_type().into());
            let (input, expressions) = (Box::new(query.rel), vec![(id, key)]);
            let (rel, columns) = (Rel::Project { input, expressions }, vec![(id, column)]);
            return Ok(subquery(kind, Query { rel, columns }, Some(operand)));
        }

        let to = inner.data_type();
        self.cast_output(&mut query, &[to])?;
        Ok(subquery(kind, query, Some(operand)))
    }
}

/// The keys that order a relation. If calls follow its sort, their projection gets the columns of the keys.
fn expose_order(rel: &mut Rel) -> Vec<SortKey> {
    match rel {
        Rel::Sort { keys, .. } => keys.clone(),
        Rel::Project { input, expressions } if let Rel::Sort { keys, .. } = &**input => {
            for (id, data_type) in input.columns() {
                if !expressions.iter().any(|(known, _)| *known == id) {
                    expressions.push((id, Expr::column(id, data_type)));
                }
            }
            keys.clone()
        }
        _ => Vec::new(),
    }
}

/// `EXISTS` does not evaluate the select list of its query.
fn drop_effects(rel: &mut Rel) {
    match rel {
        Rel::Sort { input, .. } | Rel::Limit { input, .. } => drop_effects(input),
        Rel::Project { expressions, .. } => {
            for (_, e) in expressions.iter_mut().filter(|(_, e)| e.is_volatile()) {
                *e = Expr::Constant(Value::Null, e.data_type());
            }
        }
        _ => {}
    }
}

fn subquery(kind: SubqueryKind, query: Query, operand: Option<Expr>) -> Expr {
    let mut query = exact(query);
    query.rel.mark_walks(kind != SubqueryKind::Scalar);
    Expr::Subquery(Box::new(Subquery {
        kind,
        columns: query
            .columns
            .iter()
            .map(|(id, c)| (*id, c.data_type))
            .collect(),
        rel: query.rel,
        operand,
    }))
}
