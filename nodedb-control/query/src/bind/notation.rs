//! `f(t)` and `t.f` are interchangeable: a field can be written as a call, and a call on a whole row as a field. A cast can be
//! written as a call too.
//!
//! The other meaning is tried only after the usual one has failed. A stored definition must use the usual notation,
//! because a new column or function could change its meaning.

use nodedb_expr::expr::Expr;
use nodedb_expr::name::schema_and_name;
use nodedb_types::datatype::oid;
use nodedb_types::datatype::table::range::Kind;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{self, Ident};

use super::Binder;
use super::name::fold_case;

/// Whether the binder is outside of a stored definition.
pub(super) fn is_allowed(binder: &Binder<'_>) -> bool {
    !binder.definition.is_resolving() && !binder.definition.is_row_expression()
}

/// Binds `f(t)` as the field `f` of the row `t`. Returns `failure`, the error of the call, if there is no such field.
pub(super) fn field_by_call(
    binder: &mut Binder<'_>,
    call: &ast::Function,
    failure: Failure,
) -> Result<Expr> {
    let is_plain = call.over.is_none() && call.filter.is_none() && is_allowed(binder);
    if failure.code() == SqlState::UndefinedFunction
        && is_plain
        && let Ok((None, name, _)) = schema_and_name(&call.name)
        && let Ok(arguments) = binder.plain_arguments(call)
        && let [
            row @ (ast::Expr::Identifier(_)
            | ast::Expr::CompoundIdentifier(_)
            | ast::Expr::QualifiedWildcard(..)),
        ] = arguments[..]
        && let Ok(field) = binder
            .expr(row)
            .and_then(|row| binder.row_field(row, &name))
    {
        return Ok(field);
    }
    Err(failure)
}

/// Binds `mood('ok')` as a cast to a user-defined type or a range. Returns `failure`, the error of the call, if there is no such type.
pub(super) fn cast_by_call(
    binder: &mut Binder<'_>,
    call: &ast::Function,
    failure: Failure,
) -> Result<Expr> {
    let to = ast::DataType::Custom(call.name.clone(), Vec::new());
    if failure.code() == SqlState::UndefinedFunction
        && call.over.is_none()
        && call.filter.is_none()
        && let Ok(arguments) = binder.plain_arguments(call)
        && let [operand] = arguments[..]
        && let Ok(found) = binder.declared_type(&to)
        && (found.domain.is_some()
            || found.data_type.is_enum()
            || Kind::of_either(found.data_type).is_some())
    {
        if !is_allowed(binder) {
            return Err(Failure::unsupported(
                "a cast that is written as a call in a definition",
            ));
        }
        let is_range = Kind::of_either(found.data_type).is_some();
        return match binder.cast(operand, &to) {
            Err(own) if is_range && own.code() == SqlState::CannotCoerce => Err(failure),
            other => other,
        };
    }
    Err(failure)
}

/// Binds the field `(row).name`. Fails with 0A000 if the row has no such field, but a function has the name.
pub(super) fn field(binder: &mut Binder<'_>, row: Expr, name: &Ident) -> Result<Expr> {
    match binder.row_field(row, &fold_case(name)) {
        Err(failure)
            if failure.code() == SqlState::UndefinedColumn
                && is_allowed(binder)
                && !binder.routines_called(&name.clone().into())?.is_empty() =>
        {
            let refusal =
                Failure::unsupported("a call that is written as a field of an expression");
            Err(refusal.with_hint(format!(
                "The row has no field {name}. To call the function, write {name}(row)."
            )))
        }
        other => other,
    }
}

/// Whether one of `types` is the row of a typed table. PostgreSQL converts such a row to the table's type.
pub(super) fn has_typed_row(binder: &Binder<'_>, types: &[Option<DataType>]) -> bool {
    types.iter().flatten().any(|of| {
        matches!(of, DataType::Record(_))
            && (binder.context.catalog.collections().iter())
                .any(|own| own.properties.of_type.is_some() && oid::of_type(own.id) == of.oid())
    })
}

/// Binds `t.f` as the call `f(t.*)`. Returns `failure`, the error of the column, if no such function takes the row.
pub(super) fn call_by_field(
    binder: &mut Binder<'_>,
    parts: &[Ident],
    failure: Failure,
) -> Result<Expr> {
    let [relation @ .., name] = parts else {
        return Err(failure);
    };
    if failure.code() != SqlState::UndefinedColumn || relation.is_empty() || !is_allowed(binder) {
        return Err(failure);
    }
    // Most built-in functions are left out, so that a misspelt column such as `t.count` or `t.name` stays an error.
    let makes_json = matches!(
        fold_case(name).as_str(),
        "row_to_json" | "to_json" | "to_jsonb"
    );
    if !makes_json && binder.routines_called(&name.clone().into())?.is_empty() {
        return Err(failure);
    }
    let row = ast::Expr::QualifiedWildcard(relation.to_vec().into(), AttachedToken::empty());
    let mut call = nodedb_sql::query::call(&name.value, name.span, std::iter::once(row));
    if let ast::Expr::Function(function) = &mut call {
        function.name = name.clone().into();
    }
    binder.expr(&call).map_err(|own| match own.code() {
        SqlState::UndefinedFunction => failure,
        _ => own,
    })
}
