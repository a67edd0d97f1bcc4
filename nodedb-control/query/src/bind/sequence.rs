//! Sequences in statements: how functions name them, and who may give a value to an identity column.

use nodedb_expr::catalog::Registry;
use nodedb_expr::catalog::lookup::AccessLookup;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::oid::sequence_of_oid;
use nodedb_expr::rel::{ColumnId, Query, Rel};
use nodedb_sql::extension::Overriding;
use nodedb_types::datatype::table::identifier::oid_in;
use nodedb_types::schema::Identity;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::{Binder, catalog, define, resolve};

pub(super) fn is_default(mut e: &ast::Expr) -> bool {
    while let ast::Expr::Nested(inner) = e {
        e = inner;
    }
    matches!(e, ast::Expr::Identifier(ident)
        if ident.quote_style.is_none() && ident.value.eq_ignore_ascii_case("default"))
}

fn always_generated(message: String, column: &str) -> Failure {
    Failure::new(SqlState::GeneratedAlways, message).with_detail(format!(
        "Column \"{column}\" is an identity column defined as GENERATED ALWAYS."
    ))
}

fn generated(message: String, column: &str) -> Failure {
    Failure::new(SqlState::GeneratedAlways, message)
        .with_detail(format!("Column \"{column}\" is a generated column."))
}

/// Moves sequence and routine calls after the query's `ORDER BY` and `LIMIT`, as PostgreSQL does. The calls then run in
/// sort order and not for rows beyond the limit. They still run for rows that `OFFSET` skips.
pub(super) fn called_last(mut query: Query) -> Query {
    if let Rel::Limit {
        input,
        limit,
        offset: offset @ Some(_),
    } = query.rel
    {
        query.rel = *input;
        query = called_last(query);
        query.rel = Rel::Limit {
            input: Box::new(query.rel),
            limit,
            offset,
        };
        return query;
    }
    if matches!(query.rel, Rel::Distinct { .. }) {
        return query;
    }
    let mut used = Vec::new();
    let Some((input, expressions)) = select_list(&mut query.rel, &mut used) else {
        return query;
    };
    let is_last = |(id, e): &(ColumnId, Expr)| {
        (e.sequence_calls() > 0 || e.calls_routine()) && !used.contains(id) && !e.has_subquery()
    };
    if !expressions.iter().any(is_last) {
        return query;
    }
    let (last, mut first): (Vec<_>, Vec<_>) = expressions.drain(..).partition(is_last);
    let given: Vec<ColumnId> = input.columns().into_iter().map(|(id, _)| id).collect();
    for (id, data_type) in last.iter().flat_map(|(_, e)| e.columns()) {
        if given.contains(&id) && !first.iter().any(|(known, _)| *known == id) {
            first.push((id, Expr::column(id, data_type)));
        }
    }
    *expressions = first;
    let shown = query.columns.iter().map(|(id, column)| {
        let found = last.iter().find(|(known, _)| known == id);
        let e = found.map(|(_, e)| e.clone());
        (
            *id,
            e.unwrap_or_else(|| Expr::column(*id, column.data_type)),
        )
    });
    let expressions = shown.collect();
    query.rel = Rel::Project {
        input: Box::new(query.rel),
        expressions,
    };
    query
}

/// The select list below a query's order and limit, if it has any; `used` gets the columns that these
/// refer to.
fn select_list<'a>(
    rel: &'a mut Rel,
    used: &mut Vec<ColumnId>,
) -> Option<(&'a Rel, &'a mut Vec<(ColumnId, Expr)>)> {
    let columns = rel.expressions().into_iter().flat_map(Expr::columns);
    used.extend(columns.map(|(id, _)| id));
    let is_sort = matches!(rel, Rel::Sort { .. });
    let (Rel::Sort { input, .. }
    | Rel::Distinct {
        input, on: Some(_), ..
    }
    | Rel::Limit { input, .. }
    | Rel::Filter { input, .. }
    | Rel::Window { input, .. }) = rel
    else {
        return None;
    };
    match &mut **input {
        Rel::Project { input, expressions } => Some((input, expressions)),
        // Without an order, `DISTINCT ON` chooses among rows that are complete.
        Rel::Distinct { .. } if !is_sort => None,
        other => select_list(other, used),
    }
}

/// Whether a value that an INSERT gives for a column counts; if not, its default does.
/// Fails with 428C9 for a column that is always generated.
pub(super) fn takes_value(
    binder: &Binder<'_>,
    collection: &Collection,
    target: usize,
) -> Result<bool> {
    let column = &collection.columns[target];
    let not_default = || {
        let name = &column.name;
        format!("cannot insert a non-DEFAULT value into column \"{name}\"")
    };
    if column.is_generated {
        return Err(generated(not_default(), &column.name));
    }
    match (column.identity, binder.statement.overriding) {
        (None, _) => Ok(true),
        (Some(_), Some(Overriding::User)) => Ok(false),
        (Some(Identity::Always), None) => Err(always_generated(not_default(), &column.name)
            .with_hint("Use OVERRIDING SYSTEM VALUE to override.")),
        (Some(Identity::Always), _) => {
            super::end_user::check_overriding(binder, &collection.name).map(|()| true)
        }
        (Some(_), _) => Ok(true),
    }
}

/// Binds one item in the `VALUES` of an `INSERT`. Uses the default for `DEFAULT`, and for an identity column under
/// `OVERRIDING USER VALUE`.
pub(super) fn inserted_value(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    collection: &Collection,
    target: usize,
) -> Result<Expr> {
    if is_default(e) {
        return define::default_of(binder, collection, target);
    }
    let value = binder.expr(e)?;
    if takes_value(binder, collection, target)? {
        Ok(value)
    } else {
        define::default_of(binder, collection, target)
    }
}

/// Returns the values that `INSERT … SELECT` writes. Under `OVERRIDING USER VALUE`, an identity column gets its default
/// instead of the value from the query.
pub(super) fn inserted_columns(
    binder: &mut Binder<'_>,
    row: Vec<Expr>,
    collection: &Collection,
    targets: &[usize],
) -> Result<Vec<Expr>> {
    let row = row.into_iter().zip(targets);
    row.map(|(e, target)| {
        if takes_value(binder, collection, *target)? {
            Ok(e)
        } else {
            define::default_of(binder, collection, *target)
        }
    })
    .collect()
}

/// Fails if an `UPDATE` sets a `GENERATED ALWAYS` column to anything other than `DEFAULT`. A subscription may set an identity
/// column, because the publisher has drawn its values.
pub(super) fn check_updatable(
    binder: &Binder<'_>,
    value: &ast::Expr,
    collection: &Collection,
    target: usize,
) -> Result<()> {
    let column = &collection.columns[target];
    let is_subscriber = binder.context.session.inputs.is_subscriber;
    let is_always =
        column.is_generated || column.identity == Some(Identity::Always) && !is_subscriber;
    if !is_always || is_default(value) {
        return Ok(());
    }
    let message = format!("column \"{}\" can only be updated to DEFAULT", column.name);
    if column.is_generated {
        return Err(generated(message, &column.name));
    }
    Err(always_generated(message, &column.name))
}

/// Binds a call of `nextval`, `currval` or `setval`. A literal sequence name is looked up now, and a computed name when
/// the statement runs.
pub(super) fn call(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: &[&ast::Expr],
) -> Result<Option<Expr>> {
    let Some((first, rest)) = arguments.split_first() else {
        return Ok(None);
    };
    resolve::note_object_literal(binder, Registry::Relation, first);
    let sequence = match binder.expr(first)? {
        name @ Expr::Unknown(Unknown::Text(..)) if !matches!(first, ast::Expr::Value(_)) => {
            binder.coerce(name, Registry::Relation.data_type())?
        }
        Expr::Unknown(Unknown::Text(text, position)) => {
            let oid = catalog::relation_oid(binder, &text, position)?;
            Expr::Constant(Value::Int8(oid), DataType::Int8)
        }
        Expr::Unknown(unknown) => binder.coerce(Expr::Unknown(unknown), DataType::Text(None))?,
        other => other,
    };
    let sequence = match sequence.constant().and_then(oid_in) {
        Some(oid) => Expr::Constant(Value::Int8(oid), DataType::Int8),
        None => sequence,
    };
    if let Expr::Constant(Value::Int8(oid), _) = &sequence
        && sequence_of_oid(*oid).is_none()
        && !super::end_user::is_restricted(binder)
        && let Some(other) = binder.context.lookup().relation(&Value::Int8(*oid))?
    {
        let message = format!("\"{}\" is not a sequence", other.name);
        return Err(Failure::new(SqlState::WrongObjectType, message));
    }
    if name != "setval" {
        super::end_user::check_sequence(binder, &sequence)?;
    }
    let mut bound = vec![sequence];
    for e in rest {
        bound.push(binder.expr(e)?);
    }
    binder.call(name, bound, Span::empty()).map(Some)
}
