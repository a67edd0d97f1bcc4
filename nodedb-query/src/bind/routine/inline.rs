//! Inlining: a function in SQL whose body is one expression is replaced by that expression.
//!
//! The cores can then evaluate it and indexes can answer it. A function is not inlined if that could change a result:
//! it has other rights or settings than its caller, or an argument could not be evaluated once for each use.

use std::sync::Arc;

use nodedb_expr::coercion::casts_on_assignment;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::routine::{Callee, Form, Language};
use nodedb_sql::parse::Statement;
use nodedb_sql::query::is_bare_select;
use nodedb_types::name::{PUBLIC, SearchPath};
use nodedb_types::{DataType, Result, Value};
use sqlparser::ast::{self, SelectItem, SetExpr};

use crate::bind::Binder;
use crate::bind::from::named;
use crate::bind::name::{NamedColumn, Scope};

/// Levels of functions that are inlined into each other. Deeper ones are called.
const DEPTH_MAX: usize = 8;

impl Binder<'_> {
    /// Inlines a SQL function: returns its body with the arguments substituted. Returns `None` if the function must be
    /// called instead.
    pub(super) fn inlined(&mut self, callee: &Callee, arguments: &[Expr]) -> Result<Option<Expr>> {
        let (routine, inlining) = (&callee.routine, &self.statement.routines.inlining);
        let attributes = &routine.attributes;
        let is_copied = |e: &Expr| {
            let is_costly = e.is_volatile() || e.has_subquery() || e.calls_routine();
            !is_costly && !self.is_field(e) && self.statement.columns.shown_as(e).is_none()
        };
        if routine.language != Language::Sql
            || attributes.is_security_definer
            || !attributes.settings.is_empty()
            || matches!(callee.returns, DataType::Record(_))
            || inlining.len() >= DEPTH_MAX
            || inlining.contains(&routine.id)
            || !arguments.iter().all(is_copied)
        {
            return Ok(None);
        }
        let Some(body) = self.body_expression(callee) else {
            return Ok(None);
        };
        let mut body = body.transform(&mut |part| match part {
            Expr::Parameter(at, _) => self.copy(&arguments[at]),
            Expr::Column { id, .. } => self.copy(&arguments[id.0 as usize]),
            other => Ok(other),
        })?;
        if attributes.is_strict && !arguments.is_empty() {
            let nulls = arguments.iter().map(|e| Expr::IsNull(Box::new(e.clone())));
            let null = Expr::Constant(Value::Null, callee.returns);
            body = Expr::Case {
                branches: vec![(Expr::Or(nulls.collect()), null)],
                otherwise: Box::new(body),
                data_type: callee.returns,
            };
        }
        // The result has the declared type, and is no field or object identifier any more.
        if body.data_type() != callee.returns
            || self.is_field(&body)
            || self.statement.columns.shown_as(&body).is_some()
        {
            body = Expr::Cast {
                operand: Box::new(body),
                to: callee.returns,
                explicit: true,
            };
        }
        Ok(Some(body))
    }

    /// The only expression of a body. Parameters and columns in it stand for the arguments at their positions.
    ///
    /// A body that does not bind gives `None` too: the call then reports the error, with its context.
    fn body_expression(&mut self, callee: &Callee) -> Option<Expr> {
        let routine = &callee.routine;
        let statements = routine.statements().ok()?;
        let written = match &statements[..] {
            [only] => only_expression(&only.statement)?,
            _ => return None,
        };
        let types: Vec<_> = callee
            .inputs()
            .map(|(_, data_type)| Some(data_type))
            .collect();
        let mut binder = Binder::new(self.context, &types);
        (binder.statement.expressions, binder.depth) = (self.statement.expressions, self.depth);
        binder.statement.routines.inlining =
            [&self.statement.routines.inlining[..], &[routine.id]].concat();
        binder.statement.routines.is_resolved = routine.form != Form::Quoted;
        binder.statement.routines.is_of_row = self.statement.routines.is_of_row;
        binder.source.has_default_formats = self.source.has_default_formats;
        binder.statement.routines.is_unchecked =
            self.statement.routines.is_unchecked || self.definition.is_view();
        binder.statement.routines.ignores_session_path =
            self.statement.routines.ignores_session_path;
        if self.statement.routines.is_of_row || self.statement.routines.ignores_session_path {
            // Every session must compute the same for a row.
            let schemas = vec![routine.name.schema().into(), PUBLIC.into()];
            binder.source.path = Arc::new(SearchPath::of(schemas));
        }
        let columns = callee
            .inputs()
            .zip(0..)
            .map(|((name, data_type), at)| NamedColumn {
                name: name.to_owned(),
                id: ColumnId(at),
                data_type,
            });
        let relation = named(routine.name.to_string(), columns.collect(), None).ok()?;
        binder.statement.last_column = types.len() as u32;
        binder.levels.scopes.push(Scope {
            relations: vec![relation],
            merged: Vec::new(),
        });
        let body = binder.typed(written);
        self.statement.expressions = binder.statement.expressions;
        let body = body.ok().filter(|body| {
            binder.statement.parameters.types.len() == types.len()
                && !body.has_subquery()
                && (routine.is_volatile() || !body.is_volatile())
                && casts_on_assignment(body.data_type(), callee.returns)
        })?;
        let body = binder.coerce_exactly(body, callee.returns).ok()?;
        self.statement.calls.routines |= binder.statement.calls.routines;
        self.statement.calls.sequences |= binder.statement.calls.sequences;
        self.statement.calls.locks |= binder.statement.calls.locks;
        self.statement.reads_catalog |= binder.statement.reads_catalog;
        self.statement.has_passing_constants |= binder.statement.has_passing_constants;
        self.statement.effects.shows_row_counts |= binder.statement.effects.shows_row_counts;
        self.statement
            .effects
            .owners
            .extend(binder.statement.effects.owners);
        self.statement
            .routines
            .called
            .extend(binder.statement.routines.called);
        Some(body)
    }
}

/// The value of `SELECT value`.
fn only_expression(statement: &Statement) -> Option<&ast::Expr> {
    let Statement::Sql(statement) = statement else {
        return None;
    };
    let ast::Statement::Query(query) = &**statement else {
        return None;
    };
    let SetExpr::Select(select) = &*query.body else {
        return None;
    };
    match &select.projection[..] {
        [SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }]
            if is_bare_select(query) =>
        {
            Some(expr)
        }
        _ => None,
    }
}
